//! Plain commands and reads among the routines of one connection: they *join* the routines.
//!
//! Routines and requests to the replica take different ways, so each change between them would
//! wait for a commit. A joining command becomes a transaction with one item instead, and shares the
//! job and the entry of the routines around it.
//!
//! Read first: `logged_reads.rs`. A joining read that fails is repeated in the same way.
//!
//! Invariant: a command joins only if a transaction gives it the same reply and the same limits.

use bytes::Bytes;
use raft_threaded::front::Request;

use super::logged_reads::{self, Read};
use super::{Connection, Slot, Waiting};
use crate::compute::commands::{Computed, SECOND};
use crate::parse::{Batch, Item, Parsed, Reads, Routine};
use crate::store::{KvCommand, KvQuery, KvStore, MOVED_BYTES_MAX, Step, VALUE_BYTES_MAX};

/// The most commands in a row that join. They cost more CPU time than on their own way, and a run
/// of this length is worth a commit.
const RUN_MAX: usize = 256;
/// The number of commands that an `APPEND` counts as in such a run, because a job takes only eight.
const APPEND_WEIGHT: usize = RUN_MAX / 8;
/// The maximum size of a joining command.
pub(super) const BYTES_MAX: usize = 256 << 10;

/// A command as a routine, and the relation of their replies.
#[derive(Debug)]
pub(crate) struct Joining {
    pub(crate) routine: Routine,
    kind: Kind,
}

#[derive(Debug)]
enum Kind {
    /// The reply is that of the only item.
    Write,
    /// The same, and the command is repeated if the cluster refuses the routine.
    Read(Read),
    /// The command is a transaction itself.
    Transaction,
}

/// Whether a step can join. `FLUSHALL` and `DBSIZE` concern the keys of all routines in a job.
fn fits(step: &Step) -> bool {
    match step {
        Step::Write(KvCommand::FlushAll) | Step::Read(KvQuery::DbSize) => false,
        Step::Write(command) => command.bytes() <= BYTES_MAX,
        Step::Read(query) => logged_reads::fits(query),
    }
}

/// Whether the steps of a transaction can join. Routines may copy half as much as plain commands.
pub(super) fn all_fit<'a>(mut steps: impl Iterator<Item = &'a Step> + Clone) -> bool {
    appends(steps.clone()) * VALUE_BYTES_MAX <= MOVED_BYTES_MAX / 2 && steps.all(fits)
}

fn appends<'a>(steps: impl Iterator<Item = &'a Step>) -> usize {
    let is_append = |step: &&Step| matches!(step, Step::Write(KvCommand::Append { .. }));
    steps.filter(is_append).count()
}

impl Joining {
    fn new(item: Item, bytes: usize, kind: Kind) -> Self {
        let routine = Routine::Batch(Batch {
            items: vec![item],
            queued_bytes: size_of::<Item>() + bytes,
            ..Batch::default()
        });
        Self { routine, kind }
    }

    /// Returns what the command counts towards [`RUN_MAX`].
    fn weight(&self) -> usize {
        let Routine::Batch(batch) = &self.routine else {
            return 1;
        };
        (appends(batch.items.iter().filter_map(Item::step)) * APPEND_WEIGHT).max(1)
    }

    fn of_write(command: &KvCommand) -> Option<Self> {
        let KvCommand::All { watched, steps } = command else {
            let step = Step::Write(command.clone());
            return fits(&step).then(|| Self::new(Item::Step(step), command.bytes(), Kind::Write));
        };
        let bytes = command.bytes();
        (bytes <= BYTES_MAX && all_fit(steps.iter())).then(|| Self {
            routine: Routine::Batch(Batch {
                watched: watched.clone(),
                items: steps.iter().cloned().map(Item::Step).collect(),
                queued_bytes: steps.len() * size_of::<Item>() + bytes,
                ..Batch::default()
            }),
            kind: Kind::Transaction,
        })
    }

    fn of_query(query: &KvQuery) -> Option<Self> {
        let step = Step::Read(query.clone());
        let bytes = query.keys().iter().map(Bytes::len).sum();
        let kind = Kind::Read(Read::Query(query.clone()));
        fits(&step).then(|| Self::new(Item::Step(step), bytes, kind))
    }

    fn of_read_only(routine: &Routine) -> Option<Self> {
        // Commands travel to the leader as their words.
        let sendable = match routine {
            Routine::Computed(Computed::GetRange { key, first, last }) => Routine::Command(vec![
                "GETRANGE".into(),
                key.clone(),
                first.to_string().into(),
                last.to_string().into(),
            ]),
            Routine::Computed(Computed::ExpireTime { key, unit }) => {
                let is_seconds = *unit == SECOND;
                let name = if is_seconds {
                    "EXPIRETIME"
                } else {
                    "PEXPIRETIME"
                };
                Routine::Command(vec![name.into(), key.clone()])
            }
            Routine::Script(script) if script.only_reads() => routine.clone(),
            Routine::Computed(_)
            | Routine::Command(_)
            | Routine::Batch(_)
            | Routine::Stale(_)
            | Routine::Script(_) => return None,
        };
        let bytes = routine.bytes();
        let kind = Kind::Read(Read::Routine(routine.clone()));
        (bytes <= BYTES_MAX).then(|| Self::new(Item::Routine(sendable), bytes, kind))
    }

    /// Converts a request that was not sent yet, if it can join.
    fn of_request(request: &Request<KvStore>) -> Option<Self> {
        if let Request::Propose(command) = request {
            Self::of_write(command)
        } else if let Request::Query(_, query) = request {
            Self::of_query(query)
        } else {
            None
        }
    }
}

impl Connection {
    /// Converts a command that follows pending routines, if it can join them.
    pub(crate) fn join(&mut self, parsed: &Parsed) -> Option<Joining> {
        if !self.is_waiting_for(Waiting::Routines) || self.joined_in_a_row >= RUN_MAX {
            return None;
        }
        // A read that may be stale must also work without a leader.
        let is_fresh = matches!(self.reads, Reads::Fresh(_));
        match parsed {
            Parsed::Write(command) => Joining::of_write(command),
            Parsed::Read(query) if is_fresh => Joining::of_query(query),
            Parsed::Routine(routine) if is_fresh => Joining::of_read_only(routine),
            Parsed::Exec => self.transaction.take_joining().map(|routine| Joining {
                routine,
                kind: Kind::Transaction,
            }),
            Parsed::Read(_)
            | Parsed::Routine(_)
            | Parsed::Session
            | Parsed::Once(..)
            | Parsed::Watch(_)
            | Parsed::StaleRead(_)
            | Parsed::Wait(_)
            | Parsed::Admin(_)
            | Parsed::Local(_) => None,
        }
    }

    /// Converts a read that follows routines that only read, if it can join them. Unlike a
    /// transaction, it stays at this node, so it does not share the fate of the leader.
    pub(crate) fn join_reads(&self, parsed: &Parsed) -> Option<Routine> {
        let Parsed::Read(query) = parsed else {
            return None;
        };
        let may_join = self.is_waiting_for(Waiting::ReadRoutines)
            && self.joined_in_a_row < RUN_MAX
            && matches!(self.reads, Reads::Fresh(_))
            && fits(&Step::Read(query.clone()));
        may_join.then(|| Routine::Computed(Computed::Query(query.clone())))
    }

    /// Makes way for a routine: converts the requests before it, which were not sent yet. Returns
    /// none if other requests are pending, or if that would save no commit.
    pub(crate) fn let_routine<'a>(
        &self,
        routine: &Routine,
        unsent: impl ExactSizeIterator<Item = &'a Request<KvStore>>,
    ) -> Option<Vec<Joining>> {
        let can_follow = match Waiting::of_routine(routine) {
            Waiting::Routines => true,
            Waiting::ReadRoutines => {
                matches!(self.reads, Reads::Fresh(_)) && Joining::of_read_only(routine).is_some()
            }
            Waiting::Reads
            | Waiting::StaleReads
            | Waiting::StaleRoutines
            | Waiting::Writes
            | Waiting::SingleQuery
            | Waiting::Admin => false,
        };
        // Commands never wait for the scripts after them, so those need a job of their own. A script
        // that may write then has the following commands join it; one that only reads does not.
        let is_worth_it = (routine.only_reads() || !routine.has_script())
            && can_follow
            && unsent.len() <= RUN_MAX;
        let are_plain = self.is_waiting_for(Waiting::Writes) || self.is_waiting_for(Waiting::Reads);
        if !is_worth_it || !are_plain || self.pending != unsent.len() {
            return None;
        }
        let converted: Vec<_> = unsent.map(Joining::of_request).collect::<Option<_>>()?;
        let weight: usize = converted.iter().map(Joining::weight).sum();
        (weight <= RUN_MAX).then_some(converted)
    }

    /// Notes that the pending command in `slot` runs as a routine. Returns that with its memory.
    pub(crate) fn joined(&mut self, slot: Slot, joining: Joining) -> (Routine, usize) {
        self.joined_in_a_row += joining.weight();
        match joining.kind {
            Kind::Write => self.replies.wrap_write(slot),
            Kind::Read(read) => self.replies.log(slot, read),
            Kind::Transaction => {}
        }
        self.waiting = Some(Waiting::Routines);
        let bytes = joining.routine.bytes();
        self.routines.add(slot, bytes);
        (joining.routine, bytes)
    }
}
