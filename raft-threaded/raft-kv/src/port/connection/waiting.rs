//! The kinds of pending requests, by which a connection keeps the order of its commands.

use crate::kv::parse::{Parsed, Program, Script};

/// The kind of the pending requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Waiting {
    Reads,
    /// Reads of `RAFT.STALE`. They are answered at once, so they would overtake other reads.
    StaleReads,
    /// The same for programs, which confirm no state either.
    StalePrograms,
    /// Programs that only read. They run on other threads, so a later plain read would overtake them.
    ReadPrograms,
    Writes,
    /// Commands that a single node computes, and that may write.
    Programs,
    /// A query that must be pending alone.
    SingleQuery,
    /// An administrative request or a wait. It must be pending alone, and may outlast the request timeout.
    Admin,
}

impl Waiting {
    pub(crate) const fn may_write(self) -> bool {
        matches!(self, Self::Writes | Self::Programs)
    }

    /// Returns the requests with which a program may be pending.
    pub(crate) const fn of_program(program: &Program) -> Self {
        if let Program::Stale(_) = program {
            Self::StalePrograms
        } else if program.only_reads() {
            Self::ReadPrograms
        } else if let Program::Script(Script::Exists(_)) = program {
            // Earlier scripts are forgotten if they do not compile.
            Self::SingleQuery
        } else {
            Self::Programs
        }
    }

    /// Returns the kind of a request; none if this node answers it alone.
    pub(crate) const fn of(parsed: &Parsed) -> Option<Self> {
        match parsed {
            Parsed::Write(_) | Parsed::Session | Parsed::Once(..) | Parsed::Exec => {
                Some(Self::Writes)
            }
            Parsed::Read(_) => Some(Self::Reads),
            Parsed::StaleRead(_) => Some(Self::StaleReads),
            // Later commands depend on the result.
            Parsed::Watch(_) => Some(Self::SingleQuery),
            Parsed::Admin(_) | Parsed::Wait(_) => Some(Self::Admin),
            Parsed::Program(program) => Some(Self::of_program(program)),
            Parsed::Local(_) => None,
        }
    }
}
