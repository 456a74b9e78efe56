//! The routines of one client, and their stage.
//!
//! ```text
//!          ┌─> Forwarded ─────────────────────┐
//! Unrouted ┼─> Confirming ────────────────────┼─> answered, or Unrouted again
//!          └─> Ready ─> Running ─> Proposed ──┘
//! ```
//!
//! A stage *claims* the first routines of the client. Results name their [`Claim`], and are ignored if it has ended.
//!
//! Invariant: a client in the table has a routine, except between [`Routines::answer`] and [`Routines::release`].

use std::collections::VecDeque;
use std::sync::Arc;

use mio::Token;
use raft_core::{Consistency, Index, Member, Time};

use super::Routines;
use super::outcome::Outcome;
use crate::parse::{Reads, Routine};
use crate::port::connection::Slot;
use crate::port::errors::refusal_of_later_writes;
use crate::resp::Reply;

/// The source of routines that are executed in their order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Origin {
    /// A connection to this node. Its routines are executed even if it is closed, like other writes.
    Connection(Token),
    Peer(Forwarded),
}

/// The routines of one message of a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Forwarded {
    pub(super) peer: Member,
    /// Their connection at the node that forwards them. It is no `Token`, which may have fewer bits here than there.
    pub(super) token: u64,
    /// The number of their claim there.
    pub(super) number: u64,
    /// Whether the peer can decode a [`Reply::Typed`].
    pub(super) takes_types: bool,
}

/// The routines that can run together.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Queue {
    Reads(Work),
    Usual(Work),
    /// Others changed a key that the last run had read. These routines delay no others.
    Contended(Work),
    /// These run one at a time, on another executor.
    Long,
}

/// The content of a short routine. Each has an executor, so that commands never wait for scripts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Work {
    Commands,
    Scripts,
}

impl Queue {
    /// Whether a later routine of a client can join a job of this queue, for which it has to wait anyway.
    pub(super) fn takes(self, later: Self) -> bool {
        match (self, later) {
            (Self::Reads(own), Self::Reads(work))
            | (Self::Usual(own), Self::Usual(work))
            | (Self::Contended(own), Self::Usual(work) | Self::Contended(work)) => work <= own,
            _ => self == later,
        }
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Stage {
    #[default]
    Unrouted,
    /// A read confirms that the state is fresh.
    Confirming,
    Ready(Queue),
    Running,
    Proposed,
    /// This leader has the routines.
    Forwarded(Member),
}

/// One stage of one client.
#[derive(Clone, Copy, Debug)]
pub(super) struct Claim {
    pub(super) origin: Origin,
    pub(super) number: u64,
}

#[derive(Debug, Default)]
pub(super) struct Client {
    pub(super) tasks: VecDeque<Task>,
    pub(super) stage: Stage,
    /// The number of the stage's claim.
    claim: u64,
    /// The number of tasks that it has, and that are not answered.
    pub(super) claimed: usize,
    /// The leader's answers to the first of them, each with the entry that this node has to apply first.
    pub(super) answers: VecDeque<(Index, Outcome)>,
    /// For a connection, the number of the leader's answers to the claim. For a peer, the number of answers to it.
    pub(super) answered: u64,
    /// Whether a task has succeeded since the deadlines of the others were set.
    pub(super) has_progressed: bool,
    /// When to stop waiting for a node that no longer leads.
    pub(super) give_up: Option<Time>,
    /// The error for the tasks that remain after this stage, because a write before them has failed.
    refusal: Option<&'static str>,
}

impl Client {
    /// Gives the tasks this much time again if an earlier one has succeeded: a pipeline may take longer than one command.
    pub(super) fn renew(&mut self, deadline: Time) {
        if core::mem::take(&mut self.has_progressed) {
            self.tasks
                .iter_mut()
                .for_each(|task| task.deadline = deadline);
        }
    }

    /// Returns the time by which the first task has to be answered.
    pub(super) fn deadline(&self) -> Time {
        let deadline = self.tasks[0].deadline;
        self.give_up.map_or(deadline, |early| early.min(deadline))
    }

    pub(super) fn claimed_tasks(&mut self) -> impl Iterator<Item = &mut Task> {
        self.tasks.iter_mut().take(self.claimed)
    }
}

/// A routine of a client.
#[derive(Debug)]
pub(super) struct Task {
    pub(super) number: u64,
    slot: Slot,
    pub(super) routine: Arc<Routine>,
    /// The memory that `Admission` has counted.
    pub(super) counted_bytes: usize,
    work: Work,
    /// The consistency, if it only reads.
    pub(super) reads: Option<Reads>,
    pub(super) deadline: Time,
    /// Whether the state of this node includes all that was acknowledged before the routine arrived, or need not.
    pub(super) is_fresh: bool,
    /// Whether the next run needs that.
    pub(super) needs_fresh: bool,
    pub(super) is_long: bool,
    pub(super) is_contended: bool,
    /// Whether its worker has failed once.
    pub(super) has_crashed: bool,
    /// The leader that does not take it.
    pub(super) declined_by: Option<Member>,
}

impl Task {
    pub(super) fn new(
        number: u64,
        slot: Slot,
        routine: Routine,
        counted_bytes: usize,
        reads: Option<Reads>,
        deadline: Time,
    ) -> Self {
        Self {
            number,
            slot,
            work: if routine.has_script() {
                Work::Scripts
            } else {
                Work::Commands
            },
            routine: Arc::new(routine),
            counted_bytes,
            reads,
            deadline,
            is_fresh: matches!(reads, Some(Reads::Stale(_))),
            needs_fresh: reads.is_some(),
            is_long: false,
            is_contended: false,
            has_crashed: false,
            declined_by: None,
        }
    }

    pub(super) const fn queue(&self) -> Queue {
        if self.is_long {
            Queue::Long
        } else if self.reads.is_some() {
            Queue::Reads(self.work)
        } else if self.is_contended {
            Queue::Contended(self.work)
        } else {
            Queue::Usual(self.work)
        }
    }

    /// Returns the read that has to precede the next run, if any. There is no time to run a long routine twice.
    pub(super) const fn confirmation(&self) -> Option<Consistency> {
        if self.is_fresh || !(self.needs_fresh || self.is_long) {
            None
        } else if let Some(Reads::Fresh(consistency)) = self.reads {
            Some(consistency)
        } else {
            Some(Consistency::Linearizable)
        }
    }
}

impl Routines {
    /// Begins a stage for the first tasks of a client, as long as `takes` accepts them.
    pub(super) fn claim(
        &mut self,
        origin: Origin,
        stage: Stage,
        mut takes: impl FnMut(&Task) -> bool,
    ) -> Claim {
        self.last_number += 1;
        let number = self.last_number;
        if let Some(client) = self.clients.get_mut(&origin) {
            client.stage = stage;
            client.claim = number;
            client.claimed = client.tasks.iter().take_while(|task| takes(task)).count();
        }
        Claim { origin, number }
    }

    /// Returns the client of a claim, unless that has ended.
    pub(super) fn claimed(&mut self, claim: Claim) -> Option<&mut Client> {
        let client = self.clients.get_mut(&claim.origin)?;
        (client.claim == claim.number && client.stage != Stage::Unrouted).then_some(client)
    }

    /// Answers the first task of a client with its result at a worker or at the leader.
    pub(super) fn answer(&mut self, origin: Origin, outcome: Outcome) {
        match outcome {
            Outcome::Replied(reply) => self.finish_task(origin, reply),
            Outcome::Refused(error) => self.fail(origin, error),
        }
    }

    /// Answers the first task of a client with an error of this node.
    pub(super) fn fail(&mut self, origin: Origin, error: Reply) {
        let Some(client) = self.clients.get_mut(&origin) else {
            return;
        };
        let Some(task) = client.tasks.front() else {
            return;
        };
        if task.reads.is_none() {
            client.refusal = client.refusal.or(refusal_of_later_writes(&error));
        }
        if let Origin::Connection(token) = origin {
            self.failures.push((token, task.slot));
            self.stopped
                .extend(client.refusal.map(|refusal| (token, refusal)));
        }
        self.finish_task(origin, error);
    }

    fn finish_task(&mut self, origin: Origin, reply: Reply) {
        let Some(client) = self.clients.get_mut(&origin) else {
            return;
        };
        let Some(task) = client.tasks.pop_front() else {
            return;
        };
        self.admission.release(task.counted_bytes);
        client.claimed = client.claimed.saturating_sub(1);
        // A script that fails may have used up the time of the commands after it.
        let next_work = client.tasks.front().map(|next| next.work);
        let ends_scripts = task.work == Work::Scripts && next_work == Some(Work::Commands);
        client.has_progressed |= ends_scripts || !matches!(reply, Reply::Error(_));
        match origin {
            Origin::Connection(token) => {
                self.cache.note_reply(&task.routine, &reply);
                self.replies.push((token, task.slot, reply));
            }
            Origin::Peer(_) => {
                self.peer_replies
                    .push((origin, client.answered, Some(reply)));
                client.answered += 1;
            }
        }
    }

    /// Answers all claimed tasks of a client with an error.
    pub(super) fn fail_claimed(&mut self, origin: Origin, error: &Reply) {
        for _ in 0..self.clients.get(&origin).map_or(0, |client| client.claimed) {
            self.fail(origin, error.clone());
        }
    }

    /// Ends the stage of a client.
    pub(super) fn release(&mut self, origin: Origin) {
        self.catching_up.remove(&origin);
        while let Some(client) = self.clients.get(&origin)
            && let Some(refusal) = client.refusal
            && !client.tasks.is_empty()
        {
            self.fail(origin, Reply::Error(refusal.to_string()));
        }
        let Some(client) = self.clients.get_mut(&origin) else {
            return;
        };
        if client.tasks.is_empty() {
            self.clients.remove(&origin);
            return;
        }
        client.stage = Stage::Unrouted;
        client.claimed = 0;
        client.give_up = None;
        client.answers.clear();
        self.unrouted.push(origin);
    }
}
