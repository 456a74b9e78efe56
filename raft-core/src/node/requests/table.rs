//! The table of pending requests: those of this node's own callers, and those that other nodes forwarded to it as their
//! leader. `forwarding` and `reads` decide what becomes of them when the leader is lost.
//!
//! Invariant: each request has one deadline, waits in one place, and ends in exactly one outcome. No request waits for
//! a leader longer than an election timeout after the last one was lost, because its caller can ask another node.

use alloc::boxed::Box;
use alloc::collections::{BTreeSet, VecDeque};
use core::hash::{Hash, Hasher};

use serde::{Deserialize, Serialize};

use crate::action::{Action, Outcome, Quota, Rejection};
use crate::message::{ControlOutcome, Session};
use crate::node::Node;
use crate::node::parts::proposal_queue::Decided;
use crate::types::{EntryId, Member, NodeId, RequestId, Term, Time};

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
pub(in crate::node) enum Standing {
    /// No leader has received it, so it never takes effect.
    Waiting,
    /// A leader may have received it, so it may have taken effect or may still do so.
    Handed,
    /// A read, which changes nothing.
    Read,
}

#[derive(Clone, Debug, Hash, Serialize, Deserialize)]
struct Admitted {
    asker: Asker,
    standing: Standing,
    deadline: Time,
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
    /// Number of the first open request from which on the deadlines ascend, because none of them was changed.
    ascending: u64,
    /// Deadlines and numbers of the open requests before `ascending`.
    unordered: BTreeSet<(Time, u64)>,
}

/// Only the open requests are hashed. The other fields count earlier requests, or help to find the next deadline.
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

    /// Returns the number of the next request.
    fn end(&self) -> u64 {
        self.first + self.admitted.len() as u64
    }

    fn admit(&mut self, asker: Asker, standing: Standing, deadline: Time) -> Ticket {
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
            standing,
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

    fn is_open(&self, ticket: Ticket) -> bool {
        self.get(ticket).is_some()
    }

    /// Removes a request that has an outcome or a log position.
    fn close(&mut self, ticket: Ticket) -> Option<Admitted> {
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

    fn set_deadline(&mut self, ticket: Ticket, deadline: impl FnOnce(Time) -> Time) {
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
    fn next_deadline(&self) -> Option<Time> {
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
    fn expired(&mut self, now: Time) -> Option<(Asker, Standing)> {
        let (_, number) = self.next_admitted().filter(|(next, _)| *next <= now)?;
        let expired = self.close(Ticket { name: 0, number })?;
        Some((expired.asker, expired.standing))
    }
}

/// The wait for a new leader.
#[derive(Clone, Copy, Debug, Hash, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::node) struct Vacancy {
    /// End of the wait. Later requests are refused.
    until: Time,
    /// Whether the leader returned proposals because it stepped down, or is unreachable. It is sent no more until its
    /// next message arrives.
    proposals_returned: bool,
    /// The same for reads.
    reads_returned: bool,
}

impl Vacancy {
    pub(in crate::node) const fn new() -> Self {
        Self {
            until: Time(0),
            proposals_returned: false,
            reads_returned: false,
        }
    }

    /// Returns whether this state has no effect any more.
    pub(in crate::node) fn is_over(self, now: Time) -> bool {
        let Self {
            until,
            proposals_returned,
            reads_returned,
        } = self;
        until <= now && !proposals_returned && !reads_returned
    }

    /// Returns whether requests are held back until the next message of the leader.
    pub(in crate::node) const fn holds_requests(self) -> bool {
        self.proposals_returned || self.reads_returned
    }
}

impl Node {
    pub(super) fn request_deadline(&self) -> Time {
        self.now + self.options.request_timeout
    }

    /// Returns how many requests of this node's own callers are pending.
    #[inline]
    pub(in crate::node) fn own_requests(&self) -> u32 {
        u32::try_from(self.appended.len())
            .map_or(u32::MAX, |appended| appended + self.cold.table.own())
    }

    /// Returns when the first proposal with a log position expires. Their deadlines follow the order of these positions, except
    /// after late replies of earlier leaders. Those proposals expire slightly late.
    #[inline]
    pub(in crate::node) fn appended_deadline(&self) -> Option<Time> {
        self.appended.first().map(|(_, (_, deadline))| deadline)
    }

    /// Reports the outcome of a request to its caller at this node.
    #[inline]
    pub(in crate::node) fn report_outcome(&mut self, request: RequestId, outcome: Outcome) {
        self.outbox.push(Action::Resolve { request, outcome });
    }

    /// Returns whether another request of this node's own callers can be admitted, and refuses it if not.
    #[inline]
    pub(super) fn has_room_for(&mut self, request: RequestId) -> bool {
        let room = self.own_requests() < self.options.requests_max;
        if !room {
            let full = Rejection::Busy(Quota::Requests);
            self.report_outcome(request, Outcome::Rejected(full));
        }
        room
    }

    /// Admits a request of this node's own caller, or refuses it if too many are pending.
    pub(in crate::node) fn admit(
        &mut self,
        request: RequestId,
        standing: Standing,
    ) -> Option<Ticket> {
        let room = self.has_room_for(request);
        room.then(|| self.issue_ticket(Asker::Here(request), standing))
    }

    fn issue_ticket(&mut self, asker: Asker, standing: Standing) -> Ticket {
        let deadline = self.request_deadline();
        self.cold.make_mut().table.admit(asker, standing, deadline)
    }

    /// Records the log position of a proposal of this node's own caller.
    #[inline]
    pub(in crate::node) fn track_proposal(
        &mut self,
        id: EntryId,
        request: RequestId,
        deadline: Time,
    ) {
        self.appended.push(id, (request, deadline));
    }

    /// Removes an admitted proposal from the table, and returns its request id and deadline.
    pub(super) fn take_proposal(&mut self, ticket: Ticket) -> Option<(RequestId, Time)> {
        let admitted = self.cold.existing_mut()?.table.close(ticket)?;
        match admitted.asker {
            Asker::Here(request) => Some((request, admitted.deadline)),
            Asker::There(_) => None,
        }
    }

    /// Returns the entry of the first proposal with a known log position.
    #[inline]
    pub(super) fn first_appended(&self) -> Option<EntryId> {
        self.appended.first().map(|(id, _)| id)
    }

    /// Returns the next proposal that the committed log decides, with its outcome.
    #[inline(always)]
    pub(super) fn next_decided(&mut self, committed: EntryId) -> Option<(RequestId, Outcome)> {
        let appended = &mut self.appended;
        if let Some(((request, _), id)) = appended.committed(committed) {
            return Some((request, Outcome::Committed(id)));
        }
        let log = &self.log;
        let base = self.log.base();
        let ((request, _), id, decided) =
            appended.decided(committed, base, |index| log.term(index))?;
        let outcome = match decided {
            Decided::Committed => Outcome::Committed(id),
            Decided::Superseded => Outcome::Superseded(id),
            Decided::Unknown => Outcome::Unknown,
        };
        Some((request, outcome))
    }

    /// Admits a request that another node sent to this leader, unless too many are pending.
    pub(super) fn admit_from(
        &mut self,
        member: Member,
        session: Session,
        standing: Standing,
    ) -> Option<Ticket> {
        let room = self.cold.table.others < self.options.requests_max;
        room.then(|| self.issue_ticket(Asker::There(Box::new((member, session))), standing))
    }

    /// Closes a request and returns its requester; `None` if the request has expired.
    pub(in crate::node) fn close(&mut self, ticket: Ticket) -> Option<Asker> {
        assert!(
            ticket.number < self.cold.table.end(),
            "no later request gets the number of a ticket"
        );
        let closed = self.cold.existing_mut()?.table.close(ticket)?;
        Some(closed.asker)
    }

    /// Closes a request of this node's own caller with `outcome`.
    pub(in crate::node) fn resolve(&mut self, ticket: Ticket, outcome: Outcome) {
        if let Some(Asker::Here(request)) = self.close(ticket) {
            self.report_outcome(request, outcome);
        }
    }

    /// Returns the node and session of a forwarded request; `None` for a request of this node's own caller.
    pub(super) fn asked_from(&self, ticket: Ticket) -> Option<(Member, Session)> {
        match &self.cold.table.get(ticket)?.asker {
            Asker::Here(_) => None,
            Asker::There(exchange) => Some(**exchange),
        }
    }

    /// Returns the node whose caller made a request.
    pub(in crate::node) fn asked_at(&self, ticket: Ticket) -> NodeId {
        let there = self.asked_from(ticket);
        there.map_or(self.me(), |(member, _)| member).node
    }

    /// Returns whether this node, as the leader, is still working on a request of another node.
    pub(super) fn works_for(&self, member: Member, session: Session) -> bool {
        let mut admitted = self.cold.table.admitted.iter().flatten();
        admitted.any(|request| {
            let Asker::There(exchange) = &request.asker else {
                return false;
            };
            let (asker, asked) = **exchange;
            request.standing == Standing::Handed
                && asker == member
                && (asked.term, asked.counter) == (session.term, session.counter)
        })
    }

    pub(super) fn set_standing(&mut self, ticket: Ticket, standing: Standing) {
        let table = self.cold.existing_mut().map(|cold| &mut cold.table);
        if let Some(admitted) = table.and_then(|table| table.get_mut(ticket)) {
            admitted.standing = standing;
        }
    }

    /// Changes the deadline of a request.
    pub(in crate::node) fn set_deadline(
        &mut self,
        ticket: Ticket,
        deadline: impl FnOnce(Time) -> Time,
    ) {
        if let Some(cold) = self.cold.existing_mut() {
            cold.table.set_deadline(ticket, deadline);
        }
    }

    /// Restarts the timeout of a request that is making progress.
    pub(in crate::node) fn renew(&mut self, ticket: Ticket) {
        let deadline = self.request_deadline();
        self.set_deadline(ticket, |_| deadline);
    }

    /// Returns when the next request in the table expires or is repeated.
    pub(in crate::node) fn requests_deadline(&self) -> Option<Time> {
        let cold = self.cold.existing()?;
        let again = cold.outgoing.next_repetition();
        let look = cold.outgoing.next_look();
        let next = cold.table.next_deadline();
        let check = cold.outgoing.next_check();
        next.into_iter().chain(again).chain(look).chain(check).min()
    }

    /// Ends the expired requests.
    pub(in crate::node) fn expire_requests(&mut self) {
        let now = self.now;
        while self
            .appended_deadline()
            .is_some_and(|deadline| deadline <= now)
            && let Some((request, _)) = self.appended.pop()
        {
            self.report_outcome(request, Outcome::Unknown);
        }
        let mut expired = false;
        while let Some(cold) = self.cold.existing_mut()
            && let Some((asker, standing)) = cold.table.expired(now)
        {
            expired = true;
            let outcome = match standing {
                Standing::Waiting => self.unserved(),
                Standing::Handed => Outcome::Unknown,
                Standing::Read => Outcome::Rejected(Rejection::NoQuorum),
            };
            match asker {
                Asker::Here(request) => self.report_outcome(request, outcome),
                Asker::There(exchange) if standing == Standing::Handed => {
                    let (member, session) = *exchange;
                    self.answer_control(member, session, ControlOutcome::Unknown);
                }
                // A forwarded read expires at the node that sent it.
                Asker::There(_) => {}
            }
        }
        if expired {
            self.forget_closed();
        }
    }

    /// Removes closed requests from the queues.
    pub(super) fn forget_closed(&mut self) {
        let Some(cold) = self.cold.existing_mut() else {
            return;
        };
        let table = &cold.table;
        let is_open = |ticket: &Ticket| table.is_open(*ticket);
        cold.outgoing.retain(is_open);
        cold.solo.retain(|solo| is_open(&solo.ticket));
        let Some(leader) = self.role.as_leader_mut() else {
            return;
        };
        leader.reads.retain(is_open);
        if let Some(change) = &mut leader.change {
            change.asker = change.asker.filter(is_open);
        }
        if let Some(transfer) = &mut leader.transfer {
            transfer.asker = transfer.asker.filter(is_open);
        }
    }

    /// Ends all requests because the node halts. Each outcome holds regardless of what other nodes do.
    pub(in crate::node) fn fail_requests(&mut self) {
        while let Some((request, _)) = self.appended.pop() {
            self.report_outcome(request, Outcome::Unknown);
        }
        let Some(cold) = self.cold.existing_mut() else {
            return;
        };
        let table = core::mem::take(&mut cold.table);
        for admitted in table.admitted.into_iter().flatten() {
            let outcome = match admitted.standing {
                Standing::Waiting | Standing::Read => Outcome::Rejected(Rejection::Halted),
                Standing::Handed => Outcome::Unknown,
            };
            if let Asker::Here(request) = admitted.asker {
                self.report_outcome(request, outcome);
            }
        }
        self.forget_closed();
    }

    /// Returns whether requests should wait, because the leader was lost recently and a new one is expected.
    pub(super) fn awaits_leader(&self) -> bool {
        self.now < self.cold.vacancy.until && self.log.configuration().contains(self.me())
    }

    pub(super) fn leader_for_proposals(&self) -> Option<Member> {
        let leader = self.leader_that_answers();
        leader.filter(|_| !self.cold.vacancy.proposals_returned)
    }

    pub(super) fn leader_for_reads(&self) -> Option<Member> {
        let leader = self.leader_that_answers();
        leader.filter(|_| !self.cold.vacancy.reads_returned)
    }

    /// Starts the wait for a new leader if the leader was lost since the last drain.
    pub(in crate::node) fn note_vacancy(&mut self) {
        let led = self
            .cold
            .reported_role
            .is_some_and(|reported_role| reported_role.leader.is_some());
        if led && self.leader().is_none() {
            self.begin_vacancy();
        }
    }

    /// Allows requests to the leader again after a message from it, even if it returned some before.
    pub(in crate::node) fn end_vacancy(&mut self) {
        if let Some(cold) = self.cold.existing_mut() {
            cold.vacancy.proposals_returned = false;
            cold.vacancy.reads_returned = false;
        }
    }

    /// Holds proposals back from the leader of `term`, which returned one.
    pub(super) fn leader_resigned(&mut self, leader: Member, term: Term) {
        if self.is_present_leader(leader, term) {
            self.begin_vacancy().proposals_returned = true;
        }
    }

    /// Holds reads back from the leader of `term`, which refused one: it stepped down, or has too many.
    pub(super) fn leader_returned_read(&mut self, leader: Member, term: Term) {
        if self.is_present_leader(leader, term) {
            self.begin_vacancy().reads_returned = true;
        }
    }

    /// Holds requests back from an unreachable leader until its next message, or until there is a new leader.
    pub(in crate::node) fn leader_unreachable(&mut self) {
        let vacancy = self.begin_vacancy();
        vacancy.proposals_returned = true;
        vacancy.reads_returned = true;
    }

    /// Returns whether `leader` still leads `term`, and that is the current term.
    fn is_present_leader(&self, leader: Member, term: Term) -> bool {
        self.hard_state.term == term && self.leader() == Some(leader)
    }

    fn begin_vacancy(&mut self) -> &mut Vacancy {
        let vacancy = &mut self.cold.make_mut().vacancy;
        vacancy.until = self.now + self.options.election_timeout;
        vacancy
    }

    /// Returns when the requests that wait for a leader will be refused.
    pub(in crate::node) fn vacancy_deadline(&self) -> Option<Time> {
        let follows = !self.role.is_leader();
        let cold = self.cold.existing()?;
        let outgoing = &cold.outgoing;
        let waits = outgoing.has_proposals() || !outgoing.reads.is_empty();
        // Requests that are still queued after this time wait for a drain, not for a leader.
        let open = self.now < cold.vacancy.until;
        (follows && waits && open).then_some(cold.vacancy.until)
    }
}

#[cfg(test)]
#[path = "../tests/requests.rs"]
mod tests;
