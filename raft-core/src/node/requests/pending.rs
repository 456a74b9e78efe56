//! Pending requests: their admission, their deadlines and their outcomes.
//!
//! A request waits in the `Table`. A proposal leaves it once it has a log position, and then waits
//! in `Node::appended`.
//!
//! Invariant: each request waits in one place, and ends in exactly one outcome.

use alloc::boxed::Box;

use crate::action::{Action, Outcome, Quota, Rejection};
use crate::message::{ControlOutcome, Envelope};
use crate::node::{Node, Role};
use crate::primitives::RequestId;

use super::table::{Asker, Stage, Ticket};

impl Role {
    /// Returns the outcome of a request that only a leader can carry out.
    pub(super) fn not_leader(&self) -> Outcome {
        let leader = self.as_follower().and_then(|follower| follower.leader);
        Outcome::Rejected(Rejection::NotLeader {
            leader: leader.map(|member| member.node),
        })
    }

    /// Returns the outcome of a proposal that no leader received.
    pub(super) fn unserved(&self) -> Outcome {
        if self.hands_over() {
            return Outcome::Rejected(Rejection::Transferring);
        }
        self.not_leader()
    }
}

impl Node {
    /// Returns how many requests of this node's own callers are pending.
    #[inline]
    pub(in crate::node) fn own_requests(&self) -> u32 {
        u32::try_from(self.appended.len())
            .map_or(u32::MAX, |appended| appended + self.cold.table.own())
    }

    /// Returns whether another request of this node's callers can be admitted, and refuses it if
    /// not.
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
    pub(in crate::node) fn admit(&mut self, request: RequestId, stage: Stage) -> Option<Ticket> {
        let deadline = self.now + self.options.request_timeout;
        let room = self.has_room_for(request);
        room.then(|| {
            self.cold
                .make_mut()
                .table
                .admit(Asker::Here(request), stage, deadline)
        })
    }

    /// Admits a request that another node sent to this leader, unless too many are pending.
    pub(super) fn admit_from(&mut self, request: &Envelope, stage: Stage) -> Option<Ticket> {
        if self.cold.table.others() >= self.options.requests_max {
            return None;
        }
        let asker = Asker::There(Box::new((request.from.member, request.session)));
        let deadline = self.now + self.options.request_timeout;
        Some(self.cold.make_mut().table.admit(asker, stage, deadline))
    }

    /// Restarts the timeout of a request that is making progress.
    pub(in crate::node) fn renew(&mut self, ticket: Ticket) {
        let deadline = self.now + self.options.request_timeout;
        self.cold
            .make_mut()
            .table
            .set_deadline(ticket, |_| deadline);
    }

    /// Reports the outcome of a request to its caller at this node.
    #[inline]
    pub(in crate::node) fn report_outcome(&mut self, request: RequestId, outcome: Outcome) {
        self.outbox.push(Action::Resolve { request, outcome });
    }

    /// Closes a request of this node's own caller with `outcome`, unless it has expired.
    pub(in crate::node) fn resolve(&mut self, ticket: Ticket, outcome: Outcome) {
        if let Some(closed) = self.cold.make_mut().table.close(ticket)
            && let Asker::Here(request) = closed.asker
        {
            self.report_outcome(request, outcome);
        }
    }

    /// Ends the expired requests.
    pub(in crate::node) fn expire_requests(&mut self) {
        let now = self.now;
        while self
            .appended
            .deadline()
            .is_some_and(|deadline| deadline <= now)
            && let Some((request, _)) = self.appended.pop()
        {
            self.report_outcome(request, Outcome::Unknown);
        }
        let mut expired = false;
        while let Some(cold) = self.cold.existing_mut()
            && let Some((asker, stage)) = cold.table.expired(now)
        {
            expired = true;
            let outcome = match stage {
                Stage::Waiting => self.role.unserved(),
                Stage::Handed => Outcome::Unknown,
                Stage::Read => Outcome::Rejected(Rejection::NoQuorum),
            };
            match asker {
                Asker::Here(request) => self.report_outcome(request, outcome),
                Asker::There(exchange) if stage == Stage::Handed => {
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
        if let Some(solos) = cold.solo.existing_mut() {
            solos.retain(|solo| is_open(&solo.ticket));
        }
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

    /// Ends all requests because the node halts. Each outcome holds regardless of what others do.
    pub(in crate::node) fn fail_requests(&mut self) {
        while let Some((request, _)) = self.appended.pop() {
            self.report_outcome(request, Outcome::Unknown);
        }
        let Some(cold) = self.cold.existing_mut() else {
            return;
        };
        for admitted in core::mem::take(&mut cold.table).into_open() {
            let outcome = match admitted.stage {
                Stage::Waiting | Stage::Read => Outcome::Rejected(Rejection::Halted),
                Stage::Handed => Outcome::Unknown,
            };
            if let Asker::Here(request) = admitted.asker {
                self.report_outcome(request, outcome);
            }
        }
        self.forget_closed();
    }
}
