//! Requests of operators. [`Admin`] decides on their repetitions, and `introductions` on addresses.
//!
//! Invariant: each request ends in one output.

mod introductions;
pub(super) mod request;

use alloc::boxed::Box;
use alloc::vec::Vec;

use self::introductions::{Asking, Goal};
use self::request::{AdminError, AdminRequest};
use super::Engine;
use super::options::EngineOptions;
use super::output::{Notice, Output};
use crate::action::{HaltReason, Outcome, Quota, Rejection};
use crate::collections::IdMap;
use crate::event::Input;
use crate::membership::change::MembershipChange;
use crate::membership::configuration::Configuration;
use crate::primitives::{EntryId, Member, RequestId, Span, Time};
use crate::replica::{Admin, AdminStep, RequestError, StateMachine};

/// How long an attachment waits for a leader.
const LEADER_TIMEOUT: Span = Span::from_millis(30_000);

/// The administrative requests without a result.
pub(super) struct Requests {
    admin: Admin,
    open: IdMap<RequestId, Origin>,
    asking: IdMap<RequestId, Asking>,
    /// Steps that a drain has caused, and that wait for the next tick.
    steps: Vec<(Time, RequestId, AdminStep)>,
    /// The id of the last request of the formation. These count down, away from those of clients.
    last_own: u64,
    /// The time until which a cluster counts as looking for an earlier store of this node.
    wanted_until: Option<Time>,
    request_timeout: Span,
    is_reachable: fn(&str) -> bool,
    /// The leader, if the driver knows that it has no connection to it.
    leader_out_of_reach: Option<Member>,
    is_halted: bool,
    /// The reason, until the end of the drain.
    untold_halt: Option<HaltReason>,
}

#[derive(Clone, Copy)]
enum Origin {
    Driver,
    Formation,
}

impl Requests {
    pub(super) fn new(options: &EngineOptions) -> Self {
        let node = &options.replica.node;
        Self {
            admin: Admin::new(node, LEADER_TIMEOUT),
            open: IdMap::new(),
            asking: IdMap::new(),
            steps: Vec::new(),
            last_own: u64::MAX,
            wanted_until: None,
            request_timeout: node.request_timeout,
            is_reachable: options.is_reachable,
            leader_out_of_reach: None,
            is_halted: false,
            untold_halt: None,
        }
    }

    #[inline]
    pub(super) fn is_open(&self, request: RequestId) -> bool {
        self.open.contains_key(&request)
    }

    #[inline]
    pub(super) fn next_deadline(&self) -> Option<Time> {
        let step = self.steps.first().map(|(at, ..)| *at);
        step.or_else(|| self.admin.next_deadline())
    }

    pub(super) fn configured(&mut self, id: EntryId, configuration: &Configuration) {
        self.admin.configured(id, configuration);
    }

    pub(super) const fn note_halt(&mut self, reason: HaltReason) {
        self.untold_halt = Some(reason);
        self.is_halted = true;
    }

    /// Forgets a request, and returns the output with its result.
    fn end<S: StateMachine>(
        &mut self,
        request: RequestId,
        result: Result<Outcome, AdminError>,
    ) -> Output<S> {
        self.admin.cancel(request);
        match (self.open.remove(&request), result) {
            (Some(Origin::Formation), Ok(outcome)) => Notice::Changed(request, Ok(outcome)).into(),
            (Some(Origin::Formation), Err(AdminError::Request(error))) => {
                Notice::Changed(request, Err(error)).into()
            }
            (_, result) => {
                let result = result.map_err(Box::new);
                Output::Admin { request, result }
            }
        }
    }
}

impl<S: StateMachine> Engine<S> {
    /// Begins a request of an operator, which ends in [`Output::Admin`]. Its id must differ from
    /// those of all pending requests, also of commands and queries.
    pub fn admin(&mut self, now: Time, request: RequestId, order: AdminRequest) {
        self.now = self.now.max(now);
        if self.requests.is_open(request) {
            let result = Err(Box::new(Rejection::Busy(Quota::RequestId).into()));
            return self.pending.push(Output::Admin { request, result });
        }
        self.requests.open.insert(request, Origin::Driver);
        let begun = self.begin(request, order);
        self.end_if_failed(request, begun);
    }

    /// Reports that the members of a cluster look for an earlier store of this node. A transport
    /// that refuses their connections calls it, because the engine then sees no message.
    #[doc(hidden)]
    pub fn report_wanted(&mut self, until: Time) {
        self.requests.wanted_until = self.requests.wanted_until.max(Some(until));
    }

    /// Reports whether the transport is connected to the leader. If not, a change is refused at once:
    /// the answer might not arrive for minutes, and the outcome would then be unknown.
    #[doc(hidden)]
    pub fn report_reach(&mut self, reaches: impl FnOnce(Member) -> bool) {
        let status = self.replica.status();
        let remote = status
            .leader
            .filter(|leader| *leader != status.identity.member);
        self.requests.leader_out_of_reach = remote.filter(|leader| !reaches(*leader));
    }

    /// Returns whether a request of an operator has no result yet.
    #[doc(hidden)]
    #[inline]
    pub fn has_open_requests(&self) -> bool {
        !self.requests.open.is_empty()
    }

    /// Notes the recipient of a message to a node without a cluster.
    pub(super) fn note_recipient(&mut self, to: Member) {
        let own = self.replica.identity().member;
        if to.node == own.node && to != own {
            self.report_wanted(self.now + self.requests.request_timeout);
        }
    }

    /// Requests a change for the formation.
    pub(super) fn change_unasked(&mut self, change: MembershipChange) {
        self.requests.last_own -= 1;
        let request = RequestId(self.requests.last_own);
        self.requests.open.insert(request, Origin::Formation);
        let notice = Notice::Changing(request, change.clone());
        self.pending.push(notice.into());
        self.tell(Input::ChangeMembership { request, change });
    }

    /// Takes the result that the replica has for a request. Returns the output, if that ends it.
    pub(super) fn finished(
        &mut self,
        request: RequestId,
        result: Result<Outcome, RequestError>,
    ) -> Option<Output<S>> {
        let status = self.replica.status();
        let step = (self.requests.admin).finished(self.now, &status, request, result)?;
        if let AdminStep::Answer(result) = step {
            return Some(self.requests.end(request, result.map_err(AdminError::from)));
        }
        self.requests.steps.push((self.now, request, step));
        None
    }

    /// Continues with the requests that wait for a leader or for its configuration.
    pub(super) fn poll_requests(&mut self) {
        for (_, request, step) in core::mem::take(&mut self.requests.steps) {
            let taken = self.take_step(request, step);
            self.end_if_failed(request, taken);
        }
        while let Some((request, step)) = self.requests.admin.poll(self.now, &self.replica.status())
        {
            let taken = self.repeat(request, step);
            self.end_if_failed(request, taken);
        }
    }

    /// Ends the requests that no timer will continue. The halt comes last, because drivers exit there.
    #[inline]
    pub(super) fn end_if_halted(&mut self, outputs: &mut Vec<Output<S>>) {
        if !self.requests.is_halted {
            return;
        }
        self.requests.steps.clear();
        let open: Vec<RequestId> = self.requests.open.keys().copied().collect();
        for request in open {
            let error = match self.requests.asking.remove(&request) {
                Some(_) => Rejection::Halted.into(),
                None => RequestError::Unknown.into(),
            };
            outputs.push(self.requests.end(request, Err(error)));
        }
        outputs.extend(self.requests.untold_halt.take().map(Output::Halt));
    }

    fn begin(&mut self, request: RequestId, order: AdminRequest) -> Result<(), AdminError> {
        let status = self.replica.status();
        let own = status.identity;
        let input = match order {
            AdminRequest::Init { address } => {
                self.check_unwanted()?;
                return self.ask_first(request, own.member.node, address, Goal::Init(own));
            }
            AdminRequest::Attach { joiners, expect } => {
                self.check_leader_address()?;
                return self.attach(request, joiners, Vec::new(), expect);
            }
            AdminRequest::Replace {
                node,
                address,
                expect,
            } => {
                self.check_leader_address()?;
                return self.ask_first(request, node, address, Goal::Replace(expect));
            }
            AdminRequest::Move {
                node,
                address,
                expect,
            } => {
                let admin = &mut self.requests.admin;
                let step = admin.move_member(self.now, &status, request, (node, address), expect);
                return self.take_step(request, step);
            }
            AdminRequest::Change(change) => {
                if adds_nodes(&change) {
                    self.check_leader_address()?;
                }
                Input::ChangeMembership { request, change }
            }
            AdminRequest::Transfer(to) => Input::TransferLeadership { request, to },
            AdminRequest::Solo {
                expect,
                force,
                calendar,
            } => {
                force.check(Admin::check_solo(&status))?;
                Input::Solo {
                    request,
                    expect: expect.unwrap_or(own.cluster),
                    cluster: self.ids.cluster(),
                    store: self.ids.store(),
                    term_min: status.term.after_recovery(calendar),
                }
            }
            AdminRequest::Reset(force) => {
                force.check(Admin::check_reset(&status))?;
                let store = self.ids.store();
                Input::Reset { request, store }
            }
        };
        self.tell(input);
        Ok(())
    }

    fn repeat(&mut self, request: RequestId, step: AdminStep) -> Result<(), AdminError> {
        if let AdminStep::Change(change) = &step
            && adds_nodes(change)
        {
            // There may have been no leader at first.
            self.check_leader_address()?;
            let notice = Notice::Repeating(request, change.expect);
            self.pending.push(notice.into());
        }
        self.take_step(request, step)
    }

    fn take_step(&mut self, request: RequestId, step: AdminStep) -> Result<(), AdminError> {
        match step {
            AdminStep::Change(_)
                if let Some(leader) = self.requests.leader_out_of_reach
                    && self.replica.status().leader == Some(leader) =>
            {
                let leader = Some(leader.node);
                let answer = self.finished(request, Err(Rejection::NotLeader { leader }.into()));
                self.pending.extend(answer);
            }
            AdminStep::Change(change) => self.tell(Input::ChangeMembership { request, change }),
            AdminStep::Verify {
                member,
                address,
                change,
            } => self.ask_first(
                request,
                member.member.node,
                address,
                Goal::Move(member, change),
            )?,
            AdminStep::Answer(result) => {
                let answer = self.requests.end(request, Ok(result?));
                self.pending.push(answer);
            }
        }
        Ok(())
    }

    fn end_if_failed(&mut self, request: RequestId, result: Result<(), AdminError>) {
        if let Err(error) = result {
            let answer = self.requests.end(request, Err(error));
            self.pending.push(answer);
        }
    }

    /// Refuses to add nodes that could not reply to the leader.
    fn check_leader_address(&self) -> Result<(), AdminError> {
        let status = self.replica.status();
        let Some(leader) = status.leader else {
            return Ok(());
        };
        let address = status.configuration.addresses.get(&leader);
        if (self.requests.is_reachable)(address.map_or("", |address| address)) {
            return Ok(());
        }
        Err(AdminError::NoAddress(leader.node))
    }

    /// Refuses a new cluster on a node whose disk is probably not mounted.
    fn check_unwanted(&self) -> Result<(), AdminError> {
        if Some(self.now) <= self.requests.wanted_until {
            return Err(AdminError::Wanted(self.replica.identity().member.node));
        }
        Ok(())
    }
}

fn adds_nodes(change: &MembershipChange) -> bool {
    change.changes.iter().any(|step| step.added().is_some())
}
