//! Typed requests: what the parsers return. Higher folders execute them.

use std::fmt;
use std::time::Duration;

use bytes::Bytes;
use raft_core::replica::Serial;
use raft_core::{Consistency, Span};
use raft_threaded::front::AdminOp;

use super::ReplySize;
use super::table::{COMMANDS, is};
use crate::compute::commands::Computed;
use crate::resp::Reply;
use crate::store::{KvCommand, KvQuery, Step, Watched};

/// A parsed request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Parsed {
    /// A write, to be replicated.
    Write(KvCommand),
    /// The registration of a session.
    Session,
    /// A write in a session, which takes effect once.
    Once(Serial, KvCommand),
    /// A read with the connection's consistency.
    Read(KvQuery),
    /// The start of watching these keys for writes.
    Watch(Vec<Bytes>),
    /// The execution of the queued transaction.
    Exec,
    /// A read from the state of this node, whose reply includes its age.
    StaleRead(KvQuery),
    /// A wait for the progress of nodes.
    Wait(Wait),
    /// A command whose writes one node computes.
    Routine(Routine),
    /// An administrative request.
    Admin(AdminOp),
    /// A command that this node answers alone.
    Local(Local),
}

impl Parsed {
    /// Returns the request in a form that can be sent to the leader, if it is a command that the log does not know and that
    /// may be part of a routine that writes.
    pub(crate) fn with_words(self, words: &[Bytes], is_queued: bool) -> Self {
        let is_needed = if let Self::Routine(Routine::Computed(computed)) = &self {
            is_queued || !computed.only_reads()
        } else {
            is_queued && matches!(self, Self::Read(KvQuery::Scan { .. }))
        };
        if is_needed {
            Self::Routine(Routine::Command(words.to_vec()))
        } else {
            self
        }
    }
}

/// A command that a node answers without a message to others.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Local {
    Ping(Option<Bytes>),
    Echo(Bytes),
    Hello(Vec<Bytes>),
    Auth(Vec<Bytes>),
    Select(i64),
    Quit,
    Reset,
    Command(Vec<Bytes>),
    Config(Vec<Bytes>),
    Client(Vec<Bytes>),
    SlowLog(Vec<Bytes>),
    Function(Vec<Bytes>),
    /// A command with invalid arguments in a transaction; `EXEC` returns this error for it.
    Invalid(String),
    /// Sets the connection's read consistency, or returns it if there is none given.
    Reads(Option<Reads>),
    /// The names of the sections.
    Info(Vec<Bytes>),
    Role,
    RaftStatus,
    RaftMembers,
    RaftCluster,
    Multi,
    Discard,
    Unwatch,
    Time,
}

impl Local {
    /// Returns the names of a `COMMAND INFO` that has more of them than there are commands.
    pub(crate) fn many_command_names(&self) -> Option<&[Bytes]> {
        let Self::Command(words) = self else {
            return None;
        };
        let (sub, names) = words.split_first()?;
        (is(sub, "INFO") && names.len() > COMMANDS.len()).then_some(names)
    }

    /// Returns the size of the arguments.
    pub(crate) fn bytes(&self) -> usize {
        match self {
            Self::Ping(message) => message.as_ref().map_or(0, Bytes::len),
            Self::Echo(message) => message.len(),
            Self::Invalid(error) => error.len(),
            Self::Hello(words)
            | Self::Auth(words)
            | Self::Command(words)
            | Self::Config(words)
            | Self::Client(words)
            | Self::SlowLog(words)
            | Self::Function(words)
            | Self::Info(words) => words
                .iter()
                .map(|word| size_of::<Bytes>() + word.len())
                .sum(),
            Self::Select(_)
            | Self::Quit
            | Self::Reset
            | Self::Reads(_)
            | Self::Role
            | Self::RaftStatus
            | Self::RaftMembers
            | Self::RaftCluster
            | Self::Multi
            | Self::Discard
            | Self::Unwatch
            | Self::Time => 0,
        }
    }
}

/// The read consistency of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reads {
    /// Sees everything that was acknowledged before.
    Fresh(Consistency),
    /// Reads the state of this node, with an optional limit of its age.
    Stale(Option<Duration>),
}

impl Default for Reads {
    fn default() -> Self {
        Self::Fresh(Consistency::Linearizable)
    }
}

/// Formats the choice as `RAFT.READS` accepts it.
impl fmt::Display for Reads {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Fresh(Consistency::Linearizable) => f.write_str("LINEARIZABLE"),
            Self::Fresh(Consistency::Lease) => f.write_str("LEASE"),
            Self::Stale(None) => f.write_str("STALE"),
            Self::Stale(Some(age_max)) => write!(f, "STALE {}", age_max.as_millis()),
        }
    }
}

/// The condition and the timeout of a waiting client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Wait {
    pub(crate) until: Until,
    /// The timeout; none to wait forever.
    pub(crate) timeout: Option<Span>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Until {
    /// This many other members have all committed entries on disk.
    Replicas(u64),
    /// The state of this node contains this entry.
    Applied(u64),
}

/// A command whose reply and writes one node computes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Routine {
    Computed(Computed),
    /// The words of a valid command that is parsed again where it runs, which may be at another node.
    Command(Vec<Bytes>),
    /// A transaction that contains other routines.
    Batch(Batch),
    /// A routine that only reads, from the state of this node. The reply includes the age of that state.
    Stale(Box<Self>),
    Script(Script),
}

impl Routine {
    /// Whether the routine never writes.
    pub(crate) const fn only_reads(&self) -> bool {
        match self {
            Self::Computed(computed) => computed.only_reads(),
            Self::Command(_) | Self::Batch(_) => false,
            Self::Stale(_) => true,
            Self::Script(script) => script.only_reads(),
        }
    }

    /// Whether the routine contains `SCAN` or `KEYS` outside of scripts.
    pub(crate) fn lists_keys(&self) -> bool {
        let lists_keys =
            |item: &Item| matches!(item, Item::Routine(routine) if routine.lists_keys());
        match self {
            Self::Computed(computed) => matches!(computed, Computed::Keys(_)),
            Self::Command(words) => {
                words[0].eq_ignore_ascii_case(b"SCAN") || words[0].eq_ignore_ascii_case(b"KEYS")
            }
            Self::Batch(batch) => batch.items.iter().any(lists_keys),
            Self::Stale(routine) => routine.lists_keys(),
            Self::Script(_) => false,
        }
    }

    pub(crate) fn has_script(&self) -> bool {
        let has_script = |item: &Item| matches!(item, Item::Routine(it) if it.has_script());
        match self {
            Self::Computed(_) | Self::Command(_) => false,
            Self::Batch(batch) => batch.items.iter().any(has_script),
            Self::Stale(routine) => routine.has_script(),
            Self::Script(_) => true,
        }
    }

    /// Returns the approximate size in memory.
    pub(crate) fn bytes(&self) -> usize {
        match self {
            Self::Computed(computed) => computed.bytes(),
            Self::Command(words) => words.iter().map(Bytes::len).sum(),
            Self::Batch(batch) => batch.bytes(),
            Self::Stale(routine) => routine.bytes(),
            Self::Script(script) => script.bytes(),
        }
    }
}

/// A request about scripts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Script {
    Run {
        code: Code,
        keys: Vec<Bytes>,
        arguments: Vec<Bytes>,
        may_write: bool,
    },
    Load(Bytes),
    Exists(Vec<Bytes>),
    Flush,
}

/// The script to run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Code {
    Text(Bytes),
    /// The digest of a script that was sent before.
    Digest(Bytes),
}

impl Script {
    /// Returns the text of the script, if the request has it.
    pub(crate) const fn text(&self) -> Option<&Bytes> {
        match self {
            Self::Load(text)
            | Self::Run {
                code: Code::Text(text),
                ..
            } => Some(text),
            Self::Run { .. } | Self::Exists(_) | Self::Flush => None,
        }
    }

    /// Whether the request needs a fresh state and never writes.
    pub(crate) const fn only_reads(&self) -> bool {
        matches!(self, Self::Run { may_write, .. } if !*may_write)
    }

    /// Returns the approximate size in memory.
    pub(crate) fn bytes(&self) -> usize {
        let sum = |words: &[Bytes]| words.iter().map(Bytes::len).sum::<usize>();
        match self {
            Self::Run {
                code: Code::Text(code) | Code::Digest(code),
                keys,
                arguments,
                ..
            } => code.len() + sum(keys) + sum(arguments),
            Self::Load(code) => code.len(),
            Self::Exists(digests) => sum(digests),
            Self::Flush => 0,
        }
    }
}

/// A transaction that a single node computes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Batch {
    pub(crate) watched: Watched,
    pub(crate) items: Vec<Item>,
    /// The memory of the commands, as their connection has counted it.
    pub(crate) queued_bytes: usize,
    /// The size of the replies that [`Self::answer`] has kept.
    pub(crate) answered: ReplySize,
}

impl Batch {
    /// Returns the memory of the commands, of the watched keys, and of the replies that are known.
    pub(crate) fn bytes(&self) -> usize {
        let watched = self.watched.0.iter();
        let watched = watched.map(|pair @ (key, _)| size_of_val(pair) + key.len());
        self.queued_bytes + watched.sum::<usize>() + self.answered.bytes
    }

    /// Answers the commands that this node answers alone, until `answer` returns `None`. Returns whether all have their replies.
    pub(crate) fn answer(&mut self, mut answer: impl FnMut(&Local) -> Option<Reply>) -> bool {
        for item in &mut self.items {
            let Item::Local(local) = item else {
                continue;
            };
            let Some(reply) = answer(local) else {
                return false;
            };
            // The first reply beyond the limit is kept, so that the execution refuses those of other commands from there on, too.
            if self.answered.refusal().is_some() {
                *item = Item::Known(Reply::Null);
            } else {
                self.answered.add(&reply);
                *item = Item::Known(reply);
            }
        }
        true
    }
}

/// A queued command of a transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Item {
    /// A command that the log knows.
    Step(Step),
    Routine(Routine),
    /// A command that this node answers at `EXEC`.
    Local(Local),
    /// The answer to such a command.
    Known(Reply),
}

impl Item {
    /// Returns its step, if the log knows the command.
    pub(crate) const fn step(&self) -> Option<&Step> {
        match self {
            Self::Step(step) => Some(step),
            Self::Routine(_) | Self::Local(_) | Self::Known(_) => None,
        }
    }

    /// Converts a request, or returns the reason why it cannot be part of a transaction.
    pub(crate) fn of(parsed: Parsed) -> Result<Self, &'static str> {
        match parsed {
            Parsed::Write(command) => Ok(Self::Step(Step::Write(command))),
            Parsed::Read(query) => Ok(Self::Step(Step::Read(query))),
            Parsed::Routine(routine) if !matches!(routine, Routine::Stale(_)) => {
                Ok(Self::Routine(routine))
            }
            Parsed::Local(
                local @ (Local::Ping(_)
                | Local::Echo(_)
                | Local::Select(_)
                | Local::Client(_)
                | Local::Command(_)
                | Local::Config(_)
                | Local::SlowLog(_)
                | Local::Info(_)
                | Local::Role
                | Local::Time
                | Local::Function(_)
                | Local::Invalid(_)
                | Local::Unwatch),
            ) => Ok(Self::Local(local)),
            Parsed::Session
            | Parsed::Once(..)
            | Parsed::StaleRead(_)
            | Parsed::Routine(_)
            | Parsed::Watch(_)
            | Parsed::Exec
            | Parsed::Wait(_)
            | Parsed::Admin(_)
            | Parsed::Local(_) => Err("the command does not read or write the store"),
        }
    }

    /// Returns the approximate size in memory.
    pub(crate) fn bytes(&self) -> usize {
        size_of::<Self>()
            + match self {
                Self::Step(step) => step.encode().len(),
                Self::Routine(routine) => routine.bytes(),
                Self::Local(local) => local.bytes(),
                Self::Known(_) => 0,
            }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::REPLY_BYTES_MAX;

    /// Regression: a transaction of `CLIENT LIST` could take any amount of memory.
    #[test]
    fn a_transaction_is_answered_in_parts_and_keeps_only_one_reply_beyond_its_limit() {
        let half = Reply::Bulk(vec![0; REPLY_BYTES_MAX / 2].into());
        let mut batch = Batch {
            items: vec![Item::Local(Local::Time); 4],
            ..Batch::default()
        };
        for part in 1..=4 {
            let mut reply = Some(half.clone());
            assert_eq!(batch.answer(|_| reply.take()), part == 4);
        }
        let is_kept = |item: &Item| matches!(item, Item::Known(Reply::Bulk(_)));
        let kept = Vec::from_iter(batch.items.iter().map(is_kept));
        assert_eq!(kept, [true, true, false, false]);
    }

    #[test]
    fn watched_keys_count_as_memory_of_their_transaction() {
        let watched = (Bytes::from(vec![b'k'; 1_000]), raft_core::Index(1));
        let batch = Batch {
            watched: Watched(vec![watched; 3]),
            ..Batch::default()
        };
        assert!((3_001..3_200).contains(&batch.bytes()));
    }
}
