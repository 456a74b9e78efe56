//! The table of pending requests: those of a node's own callers, and those that other nodes
//! forwarded to it as their leader.
//!
//! Invariant: each request has one deadline, and leaves the table once.

use alloc::boxed::Box;
use alloc::collections::{BTreeSet, VecDeque};
use core::hash::{Hash, Hasher};

use serde::{Deserialize, Serialize};

use crate::message::Session;
use crate::primitives::{Member, NodeId, RequestId, Time};

/// Handle of an admitted request until it has an outcome.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Ticket {
    /// Identifier that the requester uses.
    name: u64,
    /// Position in the table, counted from the first request ever admitted.
    number: u64,
}

impl Ticket {
    /// Returns its number, which no other request has.
    pub(in crate::node) const fn number(self) -> u64 {
        self.number
    }
}

/// The number is not hashed, because the count of earlier requests does not affect behavior.
impl Hash for Ticket {
    fn hash<H: Hasher>(&self, state: &mut H) {
        let Self { name, number: _ } = self;
        name.hash(state);
    }
}

/// The requester, which waits for the outcome.
#[derive(Clone, Debug, Hash, Serialize, Deserialize)]
pub(in crate::node) enum Asker {
    /// A caller of this node.
    Here(RequestId),
    /// Another node, in this session.
    There(Box<(Member, Session)>),
}

/// Progress of a request, which decides its outcome if it expires.
#[derive(Clone, Copy, Debug, Hash, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::node) enum Stage {
    /// No leader has received it, so it never takes effect.
    Waiting,
    /// A leader may have received it, so it may have taken effect or may still do so.
    Handed,
    /// A read, which changes nothing.
    Read,
}

#[derive(Clone, Debug, Hash, Serialize, Deserialize)]
pub(super) struct Admitted {
    pub(super) asker: Asker,
    pub(super) stage: Stage,
    pub(super) deadline: Time,
}

/// All requests without an outcome.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(in crate::node) struct Table {
    /// In order of arrival. `None` stands for a request that was closed before an older one.
    admitted: VecDeque<Option<Admitted>>,
    /// Number of the first element of `admitted`.
    first: u64,
    /// Open requests in `admitted` from this node's own callers, and from other nodes.
    own: u32,
    others: u32,
    /// Number of the first open request from which on the deadlines ascend, because none of them
    /// was changed.
    ascending: u64,
    /// Deadlines and numbers of the open requests before `ascending`.
    unordered: BTreeSet<(Time, u64)>,
}

/// Only the open requests are hashed. The other fields count earlier requests, or help to find the
/// next deadline.
impl Hash for Table {
    fn hash<H: Hasher>(&self, state: &mut H) {
        let Self {
            admitted,
            first: _,
            own,
            others,
            ascending: _,
            unordered: _,
        } = self;
        (own, others).hash(state);
        for request in admitted.iter().flatten() {
            request.hash(state);
        }
    }
}

impl Table {
    pub(in crate::node) const fn new() -> Self {
        Self {
            admitted: VecDeque::new(),
            first: 0,
            own: 0,
            others: 0,
            ascending: 0,
            unordered: BTreeSet::new(),
        }
    }

    pub(in crate::node) fn is_empty(&self) -> bool {
        self.admitted.is_empty()
    }

    /// Frees the memory of an empty table, which goes on with its numbers.
    pub(in crate::node) fn shrink_to_fit(&mut self) {
        *self = Self {
            first: self.first,
            ascending: self.ascending,
            ..Self::new()
        };
    }

    /// Returns how many requests of this node's own callers are pending.
    pub(in crate::node) const fn own(&self) -> u32 {
        self.own
    }

    /// Returns how many requests of other nodes are pending.
    pub(super) const fn others(&self) -> u32 {
        self.others
    }

    /// Returns the node and session of a forwarded request; `None` for one of this node's callers.
    pub(super) fn asked_from(&self, ticket: Ticket) -> Option<(Member, Session)> {
        match &self.get(ticket)?.asker {
            Asker::Here(_) => None,
            Asker::There(exchange) => Some(**exchange),
        }
    }

    /// Returns the node whose caller made a request. The table is that of `me`.
    pub(in crate::node) fn asked_at(&self, ticket: Ticket, me: Member) -> NodeId {
        self.asked_from(ticket)
            .map_or(me, |(member, _)| member)
            .node
    }

    /// Returns the session in which another node sent a control request, if that is still open.
    pub(super) fn open_control_of(&self, member: Member, session: Session) -> Option<Session> {
        self.admitted.iter().flatten().find_map(|request| {
            let Asker::There(exchange) = &request.asker else {
                return None;
            };
            let (asker, asked) = **exchange;
            let is_same = request.stage == Stage::Handed
                && asker == member
                && (asked.term, asked.counter) == (session.term, session.counter);
            is_same.then_some(asked)
        })
    }

    pub(super) fn set_stage(&mut self, ticket: Ticket, stage: Stage) {
        if let Some(admitted) = self.get_mut(ticket) {
            admitted.stage = stage;
        }
    }

    /// Removes a proposal that gets a log position, and returns its request id and deadline.
    pub(super) fn take_proposal(&mut self, ticket: Ticket) -> Option<(RequestId, Time)> {
        let admitted = self.close(ticket)?;
        match admitted.asker {
            Asker::Here(request) => Some((request, admitted.deadline)),
            Asker::There(_) => None,
        }
    }

    pub(super) fn into_open(self) -> impl Iterator<Item = Admitted> {
        self.admitted.into_iter().flatten()
    }

    /// Returns the number of the next request.
    fn end(&self) -> u64 {
        self.first + self.admitted.len() as u64
    }

    pub(super) fn admit(&mut self, asker: Asker, stage: Stage, deadline: Time) -> Ticket {
        let name = match &asker {
            Asker::Here(request) => {
                self.own += 1;
                request.0
            }
            Asker::There(exchange) => {
                self.others += 1;
                let (_, session) = **exchange;
                session.counter
            }
        };
        let number = self.end();
        self.admitted.push_back(Some(Admitted {
            asker,
            stage,
            deadline,
        }));
        Ticket { name, number }
    }

    fn position(&self, number: u64) -> Option<usize> {
        usize::try_from(number.checked_sub(self.first)?).ok()
    }

    fn slot(&self, number: u64) -> Option<&Option<Admitted>> {
        self.admitted.get(self.position(number)?)
    }

    fn get(&self, ticket: Ticket) -> Option<&Admitted> {
        self.slot(ticket.number)?.as_ref()
    }

    fn get_mut(&mut self, ticket: Ticket) -> Option<&mut Admitted> {
        let position = self.position(ticket.number)?;
        self.admitted.get_mut(position)?.as_mut()
    }

    pub(super) fn is_open(&self, ticket: Ticket) -> bool {
        self.get(ticket).is_some()
    }

    /// Removes a request that has an outcome or a log position.
    pub(super) fn close(&mut self, ticket: Ticket) -> Option<Admitted> {
        assert!(
            ticket.number < self.end(),
            "no later request gets the number of a ticket"
        );
        let position = self.position(ticket.number)?;
        let closed = self.admitted.get_mut(position)?.take()?;
        match closed.asker {
            Asker::Here(_) => self.own -= 1,
            Asker::There(_) => self.others -= 1,
        }
        if ticket.number < self.ascending {
            self.unordered.remove(&(closed.deadline, ticket.number));
        }
        self.ascend_from(self.ascending);
        while let Some(None) = self.admitted.front() {
            self.admitted.pop_front();
            self.first += 1;
        }
        Some(closed)
    }

    /// Moves `ascending` to the first open request from `number` on.
    fn ascend_from(&mut self, number: u64) {
        while let Some(slot) = self.slot(self.ascending) {
            match slot {
                Some(_) if self.ascending >= number => return,
                Some(open) => _ = self.unordered.insert((open.deadline, self.ascending)),
                None => {}
            }
            self.ascending += 1;
        }
    }

    pub(super) fn set_deadline(&mut self, ticket: Ticket, deadline: impl FnOnce(Time) -> Time) {
        self.ascend_from(ticket.number + 1);
        if let Some(admitted) = self.get_mut(ticket) {
            let old = admitted.deadline;
            let new = deadline(admitted.deadline);
            admitted.deadline = new;
            self.unordered.remove(&(old, ticket.number));
            self.unordered.insert((new, ticket.number));
        }
    }

    /// Returns the earliest deadline.
    pub(in crate::node) fn next_deadline(&self) -> Option<Time> {
        self.next_admitted().map(|(deadline, _)| deadline)
    }

    /// Returns the earliest deadline in `admitted`, and the number of its request.
    fn next_admitted(&self) -> Option<(Time, u64)> {
        let ascending = self.slot(self.ascending).and_then(Option::as_ref);
        let ascending = ascending.map(|open| (open.deadline, self.ascending));
        let unordered = self.unordered.first().copied();
        ascending.into_iter().chain(unordered).min()
    }

    /// Removes and returns the next expired request.
    pub(super) fn expired(&mut self, now: Time) -> Option<(Asker, Stage)> {
        let (_, number) = self.next_admitted().filter(|(next, _)| *next <= now)?;
        let expired = self.close(Ticket { name: 0, number })?;
        Some((expired.asker, expired.stage))
    }
}

#[cfg(test)]
#[path = "../tests/requests.rs"]
mod tests;
