//! The kinds of pending requests, by which a connection keeps the order of its commands.

use crate::parse::{Parsed, Routine, Script};

/// The kind of the pending requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Waiting {
    Reads,
    /// Reads of `RAFT.STALE`. They are answered at once, so they would overtake other reads.
    StaleReads,
    /// The same for routines, which confirm no state either.
    StaleRoutines,
    /// Routines that only read. They run on other threads, so a later plain read would overtake them.
    ReadRoutines,
    Writes,
    /// Commands that a single node computes, and that may write.
    Routines,
    /// A query that must be pending alone.
    SingleQuery,
    /// An administrative request or a wait. It must be pending alone, and may outlast the request timeout.
    Admin,
}

impl Waiting {
    pub(crate) const fn may_write(self) -> bool {
        matches!(self, Self::Writes | Self::Routines)
    }

    /// Returns the requests with which a routine may be pending.
    pub(crate) const fn of_routine(routine: &Routine) -> Self {
        if let Routine::Stale(_) = routine {
            Self::StaleRoutines
        } else if routine.only_reads() {
            Self::ReadRoutines
        } else if let Routine::Script(Script::Exists(_)) = routine {
            // Earlier scripts are forgotten if they do not compile.
            Self::SingleQuery
        } else {
            Self::Routines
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
            Parsed::Routine(routine) => Some(Self::of_routine(routine)),
            Parsed::Local(_) => None,
        }
    }
}
