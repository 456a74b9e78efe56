//! Calls from other threads to the replica thread.

use std::thread;

use raft_core::replica::StateMachine;
use raft_core::{ClusterId, EntryId, Member, RequestId};
use tracing::warn;

use crate::net::dns::{Found, Names};
use crate::runtime::front::Front;
use crate::runtime::group::admin::Asked;
use crate::runtime::group::machine_calls::Inspect;
use crate::runtime::group::replies::{Completion, Waiter};
use crate::runtime::group::{Hosted, ReplicaThread};
use crate::runtime::leadership::Reporter;
use crate::runtime::request::Request;
use crate::transport::identify::IDENTIFY_TIMEOUT;
use crate::types::status::ServerStatus;

/// Calls from other threads to the replica thread.
pub(crate) enum Call<S: StateMachine> {
    /// A request of a client in this process.
    Request(Request<S>, Waiter<S::Reply>),
    /// Call a function with the state machine.
    Inspect(Inspect<S>),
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

impl<S: Hosted, F: Front<S>> ReplicaThread<S, F> {
    pub(super) fn on_call(&mut self, call: Call<S>) {
        match call {
            Call::Request(request, waiter) => {
                let id = self.wait_for(waiter);
                self.on_request(id, request);
            }
            Call::Inspect(look) => self.state.reads.inspections.push(look),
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
                let writes_fail = self.state.outage.writes_fail();
                let (replica, changes) = (&self.replica, (&self.state.leader_changes, writes_fail));
                let status =
                    ServerStatus::new(replica, changes, stored, served, measured, transport);
                answer.end(Ok(status));
            }
            Call::ReportLeadership(reporter) => self.state.leadership.add(reporter),
            Call::Resolved(member, name, addresses) => self.resolved(member, &name, &addresses),
            Call::Identified(member, at) => self.transport.found(member, &at, self.state.now),
            Call::Shutdown => self.state.stopping = Some(Ok(())),
        }
    }

    pub(crate) fn wait_for(&mut self, waiter: Waiter<S::Reply>) -> RequestId {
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
            let found = inquiry.who_is(&address, IDENTIFY_TIMEOUT);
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
