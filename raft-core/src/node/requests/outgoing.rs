//! Requests that wait for a leader, and messages to one that have no reply yet.
//!
//! Read first: `forwarding.rs`, which has the invariants.

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec::Vec;
use core::hash::{Hash, Hasher};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::codec::outline;
use crate::entry::OVERHEAD_BYTES;
use crate::event::Consistency;
use crate::message::{Control, Session};
use crate::primitives::{Index, Member, Span, Term, Time};

use super::repetition::Passes;
use super::table::Ticket;

/// The failed checks from one alarm to the next. Each costs the leader a heartbeat, and it may only
/// be slow.
const ALARM_CHECKS: u8 = 4;

/// How often the interval between repetitions of a read may double.
const DOUBLINGS_MAX: u8 = 3;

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
pub(in crate::node) enum Kind {
    Proposals,
    Reads,
    Control,
}

/// A message without a reply.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Sent {
    /// The leader that it was sent to.
    pub(super) leader: Member,
    /// The term of that leader.
    pub(super) term: Term,
    pub(super) tickets: Vec<Ticket>,
    /// The proposed commands, in case they are lost or returned; empty if they would take too much
    /// memory, or were lost too often.
    #[serde(with = "outline::commands")]
    pub(super) commands: Vec<Bytes>,
    /// The last entry that the leader was known to have. It appends the proposals after that.
    pub(super) after: Index,
    /// A control request, and when it is repeated.
    pub(super) control: Option<(Control, Time)>,
}

impl Hash for Sent {
    fn hash<H: Hasher>(&self, state: &mut H) {
        let Self {
            leader,
            term,
            tickets,
            commands,
            // It only exposes replies that no correct run has.
            after: _,
            control,
        } = self;
        (leader, term, tickets, commands, control).hash(state);
    }
}

/// Requests that wait for a leader, and messages to one that have no reply yet.
#[derive(Clone, Debug, Hash, Default, Serialize, Deserialize)]
pub(in crate::node) struct Outgoing {
    /// Proposals that were not sent yet. Each drain sends them together.
    proposals: VecDeque<Unsent>,
    proposals_bytes: u64,
    /// How many of them, at the front, were returned by a leader.
    returned: usize,
    /// Number of the message that contained the last returned proposal.
    returned_in: u64,
    /// Reads that were not sent yet. Each drain sends one message for each consistency.
    reads: Vec<(Ticket, Consistency)>,
    /// Requests for this node to lead that arrived while there was no leader.
    campaigns: Vec<Ticket>,
    pub(super) sent: BTreeMap<(Kind, u64), Sent>,
    /// The bytes of all commands in `sent`.
    pub(super) kept_bytes: u64,
    pub(super) passes: Passes,
    look: Option<Look>,
    check: Option<Box<Check>>,
}

/// The next check for messages of any kind that have no reply.
#[derive(Clone, Copy, Debug, Default, Hash, Serialize, Deserialize)]
struct Check {
    at: Time,
    /// The numbers of the latest messages when it was scheduled, for each kind.
    known: [u64; 3],
    /// Until when the node withholds its claim, because the check before has found an overdue
    /// message.
    alarm_ends: Option<Time>,
    /// The number of checks in a row that have found one.
    failures: u8,
}

/// The next look for reads without an answer. Those in messages after `after`, up to `known`, have
/// waited since the look before. They include all earlier ones, which were repeated together.
#[derive(Clone, Copy, Debug, Hash, Serialize, Deserialize)]
struct Look {
    at: Time,
    after: u64,
    known: u64,
    /// The number of looks in a row that have found such reads.
    repetitions: u8,
}

impl Outgoing {
    pub(in crate::node) const fn new() -> Self {
        Self {
            proposals: VecDeque::new(),
            proposals_bytes: 0,
            returned: 0,
            returned_in: 0,
            reads: Vec::new(),
            campaigns: Vec::new(),
            sent: BTreeMap::new(),
            kept_bytes: 0,
            passes: Passes::NONE,
            look: None,
            check: None,
        }
    }

    pub(in crate::node) fn shrink_to_fit(&mut self) {
        self.proposals.shrink_to_fit();
        self.reads.shrink_to_fit();
        // An empty map keeps its last node.
        if self.sent.is_empty() {
            self.sent = BTreeMap::new();
            self.check = None;
        }
    }

    #[inline]
    pub(in crate::node) fn has_proposals(&self) -> bool {
        !self.proposals.is_empty()
    }

    /// Returns whether proposals or reads wait to be sent.
    #[inline]
    pub(in crate::node) fn has_unsent(&self) -> bool {
        self.has_proposals() || self.has_reads()
    }

    #[inline]
    pub(super) const fn has_reads(&self) -> bool {
        !self.reads.is_empty()
    }

    /// Returns when the next message is repeated or checked.
    pub(in crate::node) fn next_deadline(&self) -> Option<Time> {
        let look = self.look.map(|look| look.at);
        let deadlines = [self.next_repetition(), look, self.next_check()];
        deadlines.into_iter().flatten().min()
    }

    /// Queues reads until they can be sent to a leader.
    pub(super) fn push_reads(
        &mut self,
        tickets: impl IntoIterator<Item = Ticket>,
        consistency: Consistency,
    ) {
        let reads = tickets.into_iter().map(|ticket| (ticket, consistency));
        self.reads.extend(reads);
    }

    /// Lets the queued reads ask for no lease, because the next leader has none at first.
    pub(super) fn forgo_leases(&mut self) {
        for (_, consistency) in &mut self.reads {
            *consistency = Consistency::Linearizable;
        }
    }

    pub(super) fn take_reads(&mut self) -> Vec<(Ticket, Consistency)> {
        core::mem::take(&mut self.reads)
    }

    /// Queues the reads again that were sent to leaders of terms before `before`.
    pub(in crate::node) fn ask_reads_again(&mut self, before: Term) {
        let asked = self.take(Kind::Reads, before);
        self.push_reads(asked, Consistency::Linearizable);
    }

    pub(super) fn push_campaign(&mut self, ticket: Ticket) {
        self.campaigns.push(ticket);
    }

    pub(super) fn take_campaigns(&mut self) -> Vec<Ticket> {
        core::mem::take(&mut self.campaigns)
    }

    /// Removes the proposals for one message: at least one, and at most `bytes_max` otherwise.
    pub(super) fn pop_batch(&mut self, bytes_max: u64) -> (Vec<Ticket>, Vec<Bytes>) {
        let mut tickets = Vec::new();
        let mut commands = Vec::new();
        let mut bytes = 0;
        while let Some(next) = self.proposals.front() {
            bytes += next.command.len() as u64;
            if bytes > bytes_max && !commands.is_empty() {
                break;
            }
            if let Some(Unsent { ticket, command }) = self.pop() {
                tickets.push(ticket);
                commands.push(command);
            }
        }
        (tickets, commands)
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

    /// Returns whether the proposals that a leader returned from this message can be queued again
    /// in their original order.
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

    /// Returns the commands to keep for a message, in case they are lost or returned: all of them,
    /// or none if the kept ones would take more than `bytes_max`.
    pub(super) fn commands_to_keep(&self, commands: &[Bytes], bytes_max: u64) -> Vec<Bytes> {
        if self.kept_bytes + bytes_of(commands) <= bytes_max {
            commands.to_vec()
        } else {
            Vec::new()
        }
    }

    /// Records a message with the next number of its kind.
    pub(super) fn send(&mut self, kind: Kind, number: u64, sent: Sent) {
        self.kept_bytes += bytes_of(&sent.commands);
        self.sent.insert((kind, number), sent);
    }

    /// Schedules a check of a new message, unless an earlier one waits for its check.
    pub(super) fn watch(&mut self, kind: Kind, number: u64, at: Time) {
        if self.next_check().is_none() {
            let mut known = [0; 3];
            known[kind as usize] = number;
            **self.check.get_or_insert_default() = Check {
                at,
                known,
                ..Check::default()
            };
        }
    }

    pub(super) fn next_check(&self) -> Option<Time> {
        self.check
            .as_ref()
            .filter(|_| !self.sent.is_empty())
            .map(|check| check.at.min(check.alarm_ends.unwrap_or(check.at)))
    }

    /// Returns whether a message to the leader of a term has had no reply since the last check.
    fn check(&mut self, now: Time, term: Term, interval: Span) -> bool {
        let Some(check) = &mut self.check else {
            return false;
        };
        check.alarm_ends = None;
        if now < check.at {
            return false;
        }
        check.at = now + interval;
        let before = check.known;
        let mut is_overdue = false;
        for (&(kind, number), sent) in &self.sent {
            check.known[kind as usize] = number;
            is_overdue |= sent.term == term && number <= before[kind as usize];
        }
        check.failures = if is_overdue {
            check.failures.wrapping_add(1)
        } else {
            0
        };
        if check.failures % ALARM_CHECKS == 1 {
            // Long enough for a pulse, and too short to cost a slow leader its majority.
            check.alarm_ends = Some(now + Span(interval.0 / 2));
        }
        is_overdue
    }

    /// Returns whether a check has just found such a message.
    pub(in crate::node) fn is_overdue(&self) -> bool {
        !self.sent.is_empty()
            && self
                .check
                .as_ref()
                .is_some_and(|check| check.alarm_ends.is_some())
    }

    /// Checks for messages without a reply, which also decides whether this node withholds its
    /// claim. Returns the leader to which a gap probe is due, because proposals are overdue.
    pub(super) fn check_replies(
        &mut self,
        term: Term,
        now: Time,
        interval: Span,
    ) -> Option<Member> {
        let newest = self.check.as_ref()?.known[Kind::Proposals as usize];
        let is_overdue = self.check(now, term, interval);
        let (_, sent) = self
            .proposals_before(newest.saturating_add(1))
            .next_back()?;
        (is_overdue && sent.term == term).then_some(sent.leader)
    }

    /// Lets the next check come by `at`, and find all proposals, because the connection on which
    /// they were sent has failed.
    pub(super) fn check_soon(&mut self, at: Time) {
        let newest = self.proposals_before(u64::MAX).next_back();
        if let Some(newest) = newest.map(|(number, _)| number)
            && let Some(check) = &mut self.check
        {
            check.at = check.at.min(at);
            check.known[Kind::Proposals as usize] = newest;
        }
    }

    /// Returns the message that a reply belongs to, if the reply comes from the leader that
    /// received the message.
    pub(super) fn asked(&self, kind: Kind, from: Member, session: Session) -> Option<&Sent> {
        let sent = self.sent.get(&(kind, session.counter))?;
        (sent.leader == from && sent.term == session.term).then_some(sent)
    }

    /// Removes and returns the message that a reply belongs to, if its leader sent the reply and
    /// the number of requests `fits`.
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
            repetitions: 0,
        };
        self.look.get_or_insert(first);
    }

    /// Returns whether it is time to look for reads without an answer.
    pub(super) fn is_look_due(&self, now: Time) -> bool {
        self.look.is_some_and(|look| look.at <= now)
    }

    /// Postpones the next look.
    pub(super) fn postpone_look(&mut self, at: Time) {
        if let Some(look) = &mut self.look {
            look.at = at;
        }
    }

    /// Lets the next look find all reads, because the connection on which they were sent has
    /// failed.
    pub(super) fn look_soon(&mut self, now: Time) {
        let newest = self.newest_read();
        if let (Some(look), Some(newest)) = (&mut self.look, newest) {
            look.at = now;
            look.known = newest;
        }
    }

    fn newest_read(&self) -> Option<u64> {
        let mut reads = self.sent.range((Kind::Reads, 0)..=(Kind::Reads, u64::MAX));
        reads.next_back().map(|((_, number), _)| *number)
    }

    /// Queues the reads again that have had no answer since the look before. Schedules the next
    /// look if any reads wait: after `interval`, which doubles with each repetition if it
    /// `backs_off`.
    pub(super) fn repeat_overdue_reads(&mut self, now: Time, interval: Span, backs_off: bool) {
        let (Some(look), Some(newest)) = (self.look.take(), self.newest_read()) else {
            return;
        };
        let doublings = if backs_off {
            look.repetitions.saturating_add(1).min(DOUBLINGS_MAX)
        } else {
            0
        };
        let overdue = (Kind::Reads, look.after + 1)..=(Kind::Reads, look.known.max(look.after + 1));
        let overdue = each_once(self.sent.range(overdue));
        self.look = Some(Look {
            at: now + interval.times(1 << doublings),
            after: look.known,
            known: newest + u64::from(!overdue.is_empty()),
            repetitions: if overdue.is_empty() {
                0
            } else {
                look.repetitions.saturating_add(1)
            },
        });
        self.push_reads(overdue, Consistency::Linearizable);
    }

    /// Removes the messages to leaders of terms before `before`, whose replies do not matter any
    /// more, and returns their requests.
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
    #[inline]
    fn next_repetition(&self) -> Option<Time> {
        if self.sent.is_empty() {
            return None;
        }
        let sent = self.sent.range((Kind::Control, 0)..);
        let controls = sent.filter_map(|(_, sent)| sent.control.as_ref());
        controls.map(|(_, again)| *again).min()
    }

    /// Returns the control requests to repeat to `leader` in `term`, and schedules their next
    /// repetition at `next`.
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
#[path = "../tests/outgoing.rs"]
mod tests;
