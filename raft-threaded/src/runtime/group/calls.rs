//! Calls from other threads to a group.

use bytes::Bytes;
use crossbeam_channel::TrySendError;
use raft_core::groups::ReplicaId;
use raft_core::remote::{Response, Work};
use raft_core::replica::StateMachine;
use raft_core::{ClusterId, NodeId, PeerList, RequestId};

use super::machine_calls::Inspect;
use super::membership::Asked;
use super::publisher::Update;
use super::replies::{Completion, Waiter};
use super::{Group, SendMachine};
use crate::base::inbox::Outlet;
use crate::base::serving::Service;
use crate::runtime::front::Front;
use crate::runtime::leadership::Subscriber;
use crate::runtime::main_loop::io::Io;
use crate::runtime::request::{AdminOutcome, Request};
use crate::types::error::ClientError;
use crate::types::peers_error::PeersError;
use crate::types::status::ServerStatus;

/// A call from another thread.
pub(crate) enum Call<S: StateMachine> {
    /// A request of a client in this process.
    Request(Request<S>, Waiter<S::Reply>),
    /// A request of a remote client.
    Remote(Box<Work<S::Query>>, Completion<Response<S::Reply>>),
    /// An order of a remote client that takes the node for a member of this cluster. If it is not, the request ends as
    /// [`ClientError::NoCluster`]. Only the thread of the node can check that without a race against `solo` and `reset`.
    InCluster(ClusterId, Request<S>, Waiter<S::Reply>),
    /// Call a function with the state machine.
    Inspect(Inspect<S>),
    /// Continue with an administrative request after this node, then in this cluster, has asked others for their identity.
    Asked(RequestId, ClusterId, Asked),
    /// Answer a request with these pieces of the history.
    Read(RequestId, Vec<Bytes>),
    /// Return the status.
    Status(Completion<ServerStatus>),
    /// Report changes of leadership from now on.
    ReportLeadership(Subscriber),
    /// Return the next update for subscribers.
    Publish(Completion<Update>),
    /// Tell the other members this address of a client port.
    Advertise(String),
    /// Work with the list of peers, which only servers have.
    Formation(FormationCall),
    /// Shut down cleanly.
    Shutdown,
}

/// A call about the list of peers.
pub(crate) enum FormationCall {
    /// Use this list from now on.
    Begin(PeerList, Completion<Result<(), PeersError>>),
    /// Continue with the reports of the listed nodes.
    Answered(Answers),
}

/// The result of one round of questions to the listed nodes.
#[derive(Default)]
pub(crate) struct Answers {
    pub(crate) reports: Vec<(NodeId, Vec<u8>)>,
    /// The nodes without a report, each with a sentence that has its address and the cause.
    pub(crate) failures: Vec<(NodeId, String)>,
}

/// A call, and the replica that it is for.
pub(crate) type Addressed<S> = (ReplicaId, Call<S>);

/// The sending side of the calls to one replica. All replicas of a host share the channel.
pub(crate) struct CallOutlet<S: StateMachine> {
    pub(crate) outlet: Outlet<Addressed<S>>,
    pub(crate) to: ReplicaId,
}

impl<S: StateMachine> Clone for CallOutlet<S> {
    fn clone(&self) -> Self {
        let outlet = self.outlet.clone();
        let to = self.to;
        Self { outlet, to }
    }
}

impl<S: StateMachine> CallOutlet<S> {
    /// As [`Outlet::send`].
    pub(crate) fn send(&self, call: Call<S>) -> bool {
        self.outlet.send((self.to, call))
    }

    /// As [`Outlet::put`].
    #[expect(clippy::result_large_err, reason = "it returns the call")]
    pub(crate) fn put(&self, call: Call<S>) -> Result<(), TrySendError<Addressed<S>>> {
        self.outlet.put((self.to, call))
    }

    pub(crate) fn notify(&self) {
        self.outlet.notify();
    }

    pub(crate) fn service(&self) -> Service {
        self.outlet.service()
    }
}

impl<S: SendMachine, F: Front<S>> Group<'_, S, F> {
    pub(crate) fn on_call(&mut self, io: &mut Io, call: Call<S>) {
        match call {
            Call::InCluster(cluster, _, waiter) if cluster != self.replica.identity().cluster => {
                let node = self.replica.identity().member.node;
                waiter.end(Err(ClientError::NoCluster { node }));
            }
            Call::Request(request, waiter) | Call::InCluster(_, request, waiter) => {
                let id = self.wait_for(waiter);
                self.on_request(io, id, request);
            }
            Call::Remote(work, done) => self.on_work(io, *work, done),
            Call::Inspect(inspect) => self.state.reads.inspections.push(inspect),
            Call::Asked(request, cluster, asked) => self.on_asked(io, request, cluster, asked),
            Call::Read(request, pieces) => {
                self.answer_admin(io, request, Ok(AdminOutcome::Recorded(pieces)))
            }
            Call::Status(answer) => {
                let served = self.state.front.served();
                let replica = (&*self.replica).into();
                let process = io.status(self.state.needed_bytes);
                answer.end(Ok(self.state.reporter.status(process, replica, served)));
            }
            Call::ReportLeadership(subscriber) => self.state.leadership.add(subscriber),
            Call::Publish(answer) => self.state.publisher.waiting = Some(answer),
            Call::Advertise(address) => self.replica.advertise(io.now, address),
            Call::Formation(_) => unreachable!("a server takes these calls itself"),
            Call::Shutdown => io.stopping = Some(Ok(())),
        }
    }

    pub(crate) fn wait_for(&mut self, waiter: Waiter<S::Reply>) -> RequestId {
        let id = self.state.ids.next();
        self.state.waiters.insert(id, waiter);
        id
    }
}
