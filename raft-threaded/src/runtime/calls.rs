//! Calls from other threads to the replica thread.

use std::thread;

use raft_core::replica::{Serial, SessionId, Stale, StateMachine};
use raft_core::{ClusterId, Consistency, EntryId, Member, RequestId, Term};
use tracing::warn;

use crate::leadership::Reporter;
use crate::membership::PATIENCE;
use crate::names::{Found, Names};
use crate::runtime::front::{Front, Request};
use crate::runtime::machine_job::Look;
use crate::runtime::order::{Asked, Carried, Order};
use crate::runtime::replica_thread::{Hosted, ReplicaThread};
use crate::runtime::waiter::{Completion, Waiter};
use crate::status::ServerStatus;

/// Calls from other threads to the replica thread.
pub(crate) enum Call<S: StateMachine> {
    /// Replicate a command.
    Propose(S::Command, Completion<S::Reply>),
    /// Replicate a command in this term or not at all.
    ProposeInTerm(Term, S::Command, Completion<S::Reply>),
    /// Open a session.
    Register(Completion<SessionId>),
    /// Replicate a command of a session.
    ProposeIn(Serial, S::Command, Completion<S::Reply>),
    /// Answer a query with the given consistency.
    Query(Consistency, S::Query, Completion<S::Reply>),
    /// Answer a query immediately from the state of this node, which may be stale.
    QueryStale(S::Query, Completion<Stale<S::Reply>>),
    /// Call a function with the state machine.
    Look(Look<S>),
    /// Carry out an administrative request.
    Order(Order, Completion<Carried>),
    /// Continue with an administrative request after other nodes were asked for their identity.
    Asked {
        request: RequestId,
        /// The cluster of this node when it asked.
        cluster: ClusterId,
        asked: Asked,
        expect: Option<EntryId>,
    },
    /// Return the status.
    Status(Completion<ServerStatus>),
    /// Report changes of leadership from now on.
    ReportLeadership(Reporter),
    /// The result of resolving a name.
    Resolved(Member, String, Found),
    /// A member has identified itself at this address.
    Identified(Member, String),
    /// Shut down cleanly.
    Shutdown,
}

impl<S: StateMachine> Call<S> {
    /// Drops a call that was not accepted, without running a completion: the caller receives an error instead.
    pub(crate) fn forget(self) {
        match self {
            Self::Propose(_, answer)
            | Self::ProposeInTerm(_, _, answer)
            | Self::ProposeIn(_, _, answer)
            | Self::Query(_, _, answer) => {
                answer.forget();
            }
            Self::Register(answer) => answer.forget(),
            Self::QueryStale(..)
            | Self::Look(_)
            | Self::Order(..)
            | Self::Asked { .. }
            | Self::Status(_)
            | Self::ReportLeadership(_)
            | Self::Resolved(..)
            | Self::Identified(..)
            | Self::Shutdown => {}
        }
    }
}

impl<S: Hosted, F: Front<S>> ReplicaThread<S, F> {
    pub(super) fn on_call(&mut self, call: Call<S>) {
        match call {
            Call::Propose(command, answer) => {
                let id = self.wait_for(Waiter::Reply(answer));
                self.on_request(Request::Propose(id, command));
            }
            Call::ProposeInTerm(term, command, answer) => {
                let id = self.wait_for(Waiter::Reply(answer));
                self.on_request(Request::ProposeInTerm(id, term, command));
            }
            Call::Register(answer) => {
                let id = self.wait_for(Waiter::Session(answer));
                self.on_request(Request::Register(id));
            }
            Call::ProposeIn(serial, command, answer) => {
                let id = self.wait_for(Waiter::Reply(answer));
                self.on_request(Request::ProposeIn(id, serial, command));
            }
            Call::Query(consistency, query, answer) => {
                let id = self.wait_for(Waiter::Reply(answer));
                self.on_request(Request::Query(id, consistency, query));
            }
            Call::QueryStale(query, answer) => {
                let id = self.wait_for(Waiter::Stale(answer));
                self.on_request(Request::QueryStale(id, query));
            }
            Call::Look(look) => self.state.visits.looks.push(look),
            Call::Order(order, answer) => {
                let id = self.wait_for(Waiter::Order(answer));
                self.on_request(Request::Order(id, order));
            }
            Call::Asked {
                request,
                cluster,
                asked,
                expect,
            } => self.on_asked(request, cluster, asked, expect),
            Call::Status(answer) => {
                let untaken = self.snapshots.untaken.as_deref();
                let stored = (self.state.log_stats, self.state.disk_losses, untaken);
                let served = self.front.served();
                let (measured, transport) =
                    (self.resources.latest(self.needed_bytes()), &*self.transport);
                let writes_fail = self.state.vacancy.writes_fail();
                let (replica, changes) = (&self.replica, (&self.state.leader_changes, writes_fail));
                let status =
                    ServerStatus::new(replica, changes, stored, served, measured, transport);
                answer.end(Ok(status));
            }
            Call::ReportLeadership(reporter) => self.state.leadership.add(reporter),
            Call::Resolved(member, name, addresses) => self.resolved(member, &name, &addresses),
            Call::Identified(member, address) => {
                self.transport.found(member, &address, self.state.now);
            }
            Call::Shutdown => self.state.stopping = Some(Ok(())),
        }
    }

    pub(super) fn wait_for(&mut self, waiter: Waiter<S::Reply>) -> RequestId {
        let id = self.state.ids.next();
        self.state.answers.insert(id, waiter);
        id
    }

    /// Looks up the name of a peer. The result arrives as [`Call::Resolved`].
    pub(super) fn look_up(&mut self, member: Member, name: &str) {
        let (outlet, wanted) = (self.outlet.clone(), name.to_string());
        let asked = Names::of_system().look_up(name, move |addresses| {
            outlet.send(Call::Resolved(member, wanted, addresses));
        });
        if let Err(error) = asked {
            self.resolved(member, name, &Err(error));
        }
    }

    /// Asks the node at an address whether it is the member. If it is, [`Call::Identified`] follows.
    pub(super) fn identify(&self, member: Member, address: String) {
        let (outlet, inquiry) = (self.outlet.clone(), self.transport.inquiry());
        let asking = thread::Builder::new().name("raft-asking".to_string());
        let spawned = asking.spawn(move || {
            let found = inquiry.who_is(&address, PATIENCE);
            if found.is_ok_and(|found| found.identity.member == member) {
                outlet.send(Call::Identified(member, address));
            }
        });
        if let Err(error) = spawned {
            warn!(%error, "cannot start a thread to ask another node for its identity");
        }
    }

    fn resolved(&mut self, member: Member, name: &str, addresses: &Found) {
        let (now, registry) = (self.state.now, &self.registry);
        self.transport
            .resolved((member, name), addresses, now, registry);
    }
}
