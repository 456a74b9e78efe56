//! Requests that wait for a leader, and messages to one that have no reply yet.
//!
//! Read first: `forwarding.rs`, which has the invariants.

use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec::Vec;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::codec::outline;
use crate::entry::OVERHEAD_BYTES;
use crate::event::Consistency;
use crate::message::{Control, Session};
use crate::types::{Member, Term, Time};

use super::requests::Ticket;

/// A proposal that was not sent to a leader yet.
#[derive(Clone, Debug, Hash, Serialize, Deserialize)]
pub(super) struct Unsent {
    pub(super) ticket: Ticket,
    #[serde(with = "outline::command")]
    pub(super) command: Bytes,
}

impl Unsent {
    const fn bytes(&self) -> u64 {
        self.command.len() as u64 + OVERHEAD_BYTES
    }
}

/// The kind of a message to the leader. Each kind is numbered separately.
#[derive(Clone, Copy, Debug, Hash, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) enum Kind {
    Proposals,
    Reads,
    Control,
}

/// A message without a reply.
#[derive(Clone, Debug, Hash, Serialize, Deserialize)]
pub(super) struct Sent {
    /// The leader that it was sent to.
    pub(super) leader: Member,
    /// The term of that leader.
    pub(super) term: Term,
    pub(super) tickets: Vec<Ticket>,
    /// The proposed commands, in case the leader returns them; empty if they would take too much memory.
    #[serde(with = "outline::commands")]
    pub(super) commands: Vec<Bytes>,
    /// A control request, and when it is repeated.
    pub(super) control: Option<(Control, Time)>,
}

/// Requests that wait for a leader, and messages to one that have no reply yet.
#[derive(Clone, Debug, Hash, Default, Serialize, Deserialize)]
pub(super) struct Outgoing {
    /// Proposals that were not sent yet. Each drain sends them together.
    proposals: VecDeque<Unsent>,
    proposals_bytes: u64,
    /// How many of them, at the front, were returned by a leader.
    returned: usize,
    /// Number of the message that contained the last returned proposal.
    returned_in: u64,
    /// Reads that were not sent yet. Each drain sends one message for each consistency.
    pub(super) reads: Vec<(Ticket, Consistency)>,
    /// Requests for this node to lead that arrived while there was no leader.
    pub(super) campaigns: Vec<Ticket>,
    sent: BTreeMap<(Kind, u64), Sent>,
    /// The bytes of all commands in `sent`.
    kept_bytes: u64,
    look: Option<Look>,
}

/// The next look for reads without an answer. Those in messages after `after`, up to `known`, have waited since the look
/// before. They include all earlier ones, which were repeated together.
#[derive(Clone, Copy, Debug, Hash, Serialize, Deserialize)]
struct Look {
    at: Time,
    after: u64,
    known: u64,
}

impl Outgoing {
    pub(super) const fn new() -> Self {
        Self {
            proposals: VecDeque::new(),
            proposals_bytes: 0,
            returned: 0,
            returned_in: 0,
            reads: Vec::new(),
            campaigns: Vec::new(),
            sent: BTreeMap::new(),
            kept_bytes: 0,
            look: None,
        }
    }

    pub(super) fn give_back(&mut self) {
        self.proposals.shrink_to_fit();
        self.reads.shrink_to_fit();
        // An empty map keeps its last node.
        if self.sent.is_empty() {
            self.sent = BTreeMap::new();
        }
    }

    pub(super) fn has_proposals(&self) -> bool {
        !self.proposals.is_empty()
    }

    pub(super) fn push(&mut self, unsent: Unsent) {
        self.proposals_bytes += unsent.bytes();
        self.proposals.push_back(unsent);
    }

    pub(super) fn pop(&mut self) -> Option<Unsent> {
        let unsent = self.proposals.pop_front()?;
        self.proposals_bytes -= unsent.bytes();
        self.returned = self.returned.saturating_sub(1);
        Some(unsent)
    }

    /// Removes and returns the newest proposal if all of them take more than `bytes_max`.
    pub(super) fn pop_beyond(&mut self, bytes_max: u64) -> Option<Unsent> {
        if self.proposals_bytes <= bytes_max {
            return None;
        }
        let unsent = self.proposals.pop_back()?;
        self.proposals_bytes -= unsent.bytes();
        self.returned = self.returned.min(self.proposals.len());
        Some(unsent)
    }

    /// Returns whether the proposals that a leader returned from this message can be queued again in their original
    /// order.
    pub(super) const fn takes_back(&self, message: u64) -> bool {
        self.returned == 0 || message > self.returned_in
    }

    /// Queues returned proposals before all others, but after those returned earlier.
    pub(super) fn put_back(&mut self, message: u64, unsent: Vec<Unsent>) {
        self.returned_in = message;
        self.proposals_bytes += unsent.iter().map(Unsent::bytes).sum::<u64>();
        // One insertion after the other would move the same proposals again and again.
        self.proposals.rotate_left(self.returned);
        self.returned += unsent.len();
        self.proposals.extend(unsent);
        self.proposals.rotate_right(self.returned);
    }

    pub(super) const fn kept_bytes(&self) -> u64 {
        self.kept_bytes
    }

    /// Records a message with the next number of its kind.
    pub(super) fn send(&mut self, kind: Kind, number: u64, sent: Sent) {
        self.kept_bytes += bytes_of(&sent.commands);
        self.sent.insert((kind, number), sent);
    }

    /// Returns the message that a reply belongs to, if the reply comes from the leader that received the message.
    pub(super) fn asked(&self, kind: Kind, from: Member, session: Session) -> Option<&Sent> {
        let sent = self.sent.get(&(kind, session.counter))?;
        (sent.leader == from && sent.term == session.term).then_some(sent)
    }

    /// Removes and returns the message that a reply belongs to, if its leader sent the reply and the number of requests
    /// `fits`.
    pub(super) fn answered(
        &mut self,
        kind: Kind,
        from: Member,
        session: Session,
        fits: impl FnOnce(usize) -> bool,
    ) -> Option<Sent> {
        let asked = self.asked(kind, from, session)?;
        if !fits(asked.tickets.len()) {
            return None;
        }
        let sent = self.sent.remove(&(kind, session.counter))?;
        self.kept_bytes -= bytes_of(&sent.commands);
        Some(sent)
    }

    /// Returns the requests of one kind that were sent to leaders of terms before `before`.
    pub(super) fn tickets(&self, kind: Kind, before: Term) -> Vec<Ticket> {
        let sent = self.sent.range((kind, 0)..=(kind, u64::MAX));
        each_once(sent.filter(|(_, sent)| sent.term < before))
    }

    /// Schedules a look for reads without an answer, unless there is one.
    pub(super) fn look_at(&mut self, at: Time) {
        let first = Look {
            at,
            after: 0,
            known: 0,
        };
        self.look.get_or_insert(first);
    }

    /// Returns when to look for reads without an answer.
    pub(super) fn next_look(&self) -> Option<Time> {
        self.look.map(|look| look.at)
    }

    /// Postpones the next look.
    pub(super) fn postpone_look(&mut self, at: Time) {
        if let Some(look) = &mut self.look {
            look.at = at;
        }
    }

    /// Lets the next look find all reads, because the connection on which they were sent has failed.
    pub(super) fn look_soon(&mut self, now: Time) {
        let newest = self.newest_read();
        if let (Some(look), Some(newest)) = (&mut self.look, newest) {
            (look.at, look.known) = (now, newest);
        }
    }

    fn newest_read(&self) -> Option<u64> {
        let mut reads = self.sent.range((Kind::Reads, 0)..=(Kind::Reads, u64::MAX));
        reads.next_back().map(|((_, number), _)| *number)
    }

    /// Returns the reads that have had no answer since the look before, to be sent in the next message. Schedules the
    /// next look if any reads wait.
    pub(super) fn overdue_reads(&mut self, next: Time) -> Vec<Ticket> {
        let (Some(look), Some(newest)) = (self.look.take(), self.newest_read()) else {
            return Vec::new();
        };
        let overdue = (Kind::Reads, look.after + 1)..=(Kind::Reads, look.known.max(look.after + 1));
        let overdue = each_once(self.sent.range(overdue));
        self.look = Some(Look {
            at: next,
            after: look.known,
            known: newest + u64::from(!overdue.is_empty()),
        });
        overdue
    }

    /// Removes the messages to leaders of terms before `before`, whose replies do not matter any more, and returns
    /// their requests.
    pub(super) fn take(&mut self, kind: Kind, before: Term) -> Vec<Ticket> {
        let tickets = self.tickets(kind, before);
        self.sent
            .retain(|(other, _), sent| *other != kind || sent.term >= before);
        self.count_kept();
        tickets
    }

    fn count_kept(&mut self) {
        let sent = self.sent.values();
        self.kept_bytes = sent.map(|sent| bytes_of(&sent.commands)).sum();
    }

    /// Keeps only requests that are still open.
    pub(super) fn retain(&mut self, is_open: impl Fn(&Ticket) -> bool) {
        let returned = self.proposals.iter().take(self.returned);
        self.returned = returned.filter(|unsent| is_open(&unsent.ticket)).count();
        self.proposals.retain(|unsent| is_open(&unsent.ticket));
        self.proposals_bytes = self.proposals.iter().map(Unsent::bytes).sum();
        self.reads.retain(|(ticket, _)| is_open(ticket));
        self.campaigns.retain(&is_open);
        self.sent
            .retain(|_, sent| sent.tickets.iter().any(&is_open));
        self.count_kept();
    }

    /// Returns when the next control request is repeated.
    pub(super) fn next_repetition(&self) -> Option<Time> {
        let sent = self.sent.range((Kind::Control, 0)..);
        let controls = sent.filter_map(|(_, sent)| sent.control.as_ref());
        controls.map(|(_, again)| *again).min()
    }

    /// Returns the control requests to repeat to `leader` in `term`, and schedules their next repetition at `next`.
    pub(super) fn repetitions(
        &mut self,
        (leader, term): (Option<Member>, Term),
        now: Time,
        next: Time,
    ) -> Vec<(Member, u64, Control)> {
        let mut due = Vec::new();
        for ((_, number), sent) in self.sent.range_mut((Kind::Control, 0)..) {
            let Some((control, again)) = sent.control.as_mut().filter(|(_, at)| *at <= now) else {
                continue;
            };
            *again = next;
            if leader == Some(sent.leader) && term == sent.term {
                due.push((sent.leader, *number, control.clone()));
            }
        }
        due
    }
}

/// Returns the requests in some messages. Reads can be in several.
fn each_once<'a>(sent: impl Iterator<Item = (&'a (Kind, u64), &'a Sent)>) -> Vec<Ticket> {
    let tickets = sent.flat_map(|(_, sent)| &sent.tickets);
    let mut tickets: Vec<Ticket> = tickets.copied().collect();
    tickets.sort_unstable_by_key(|ticket| ticket.number());
    tickets.dedup_by_key(|ticket| ticket.number());
    tickets
}

/// Returns how many bytes the commands take, in memory and later in a log.
pub(super) fn bytes_of(commands: &[Bytes]) -> u64 {
    let sizes = commands.iter().map(|command| command.len() as u64);
    sizes.map(|size| size + OVERHEAD_BYTES).sum()
}

#[cfg(test)]
#[path = "tests/outgoing.rs"]
mod tests;
