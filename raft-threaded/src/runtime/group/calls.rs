//! Calls from other threads to a group.

use bytes::Bytes;
use crossbeam_channel::TrySendError;
use raft_core::engine::AskError;
use raft_core::groups::ReplicaId;
use raft_core::remote::{Response, Work};
use raft_core::replica::{Position, ReplicaInput, StateMachine};
use raft_core::{ClusterId, PeerList, RequestId, Time};

use super::machine_calls::Inspect;
use super::publisher::Update;
use super::replies::{Completion, Waiter};
use super::requests::discard;
use super::retries::Repeatable;
use super::{Group, SendMachine};
use crate::error::ClientError;
use crate::runtime::front::Front;
use crate::runtime::leadership::Subscriber;
use crate::runtime::main_loop::io::Io;
use crate::runtime::request::{AdminOutcome, Request};
use crate::status::ServerStatus;
use crate::threads::inbox::Outlet;
use crate::threads::serving::Service;
use crate::transport::Reported;

/// A call from another thread.
pub(crate) enum Call<S: StateMachine> {
    /// A request of a client in this process.
    Request(Request<S>, Waiter<S::Reply>),
    /// The same, to be repeated until this time.
    Retried(Repeatable<S>, Waiter<S::Reply>, Time),
    /// A request of a remote client.
    Remote(Box<Work<S::Query>>, Completion<Response<S::Reply>>),
    /// An order of a remote client that takes the node for a member of this cluster. If it is not, the request ends as
    /// [`ClientError::NoCluster`]. Only the thread of the node can check that without a race against `solo` and `reset`.
    InCluster(ClusterId, Request<S>, Waiter<S::Reply>),
    /// Call a function with the state machine.
    Inspect(Inspect<S>),
    /// Answer a request with these pieces of the history.
    Read(RequestId, Vec<Bytes>),
    /// Return the status.
    Status(Completion<ServerStatus>),
    /// Report changes of leadership from now on.
    ReportLeadership(Subscriber),
    /// Return the next update for subscribers, whose copy of the events ends at this position.
    Publish(Option<Position>, Completion<Update>),
    /// Tell the other members this address of a client port.
    Advertise(String),
    /// Work with other nodes outside of consensus, which only servers have.
    Peers(PeersCall),
}

impl<S: StateMachine> Call<S> {
    /// Tells the client of a request that a planned stop has not accepted it. Any other call is
    /// dropped, which says that the server has stopped.
    pub(crate) fn refuse(self) {
        if let Self::Request(request, waiter) | Self::InCluster(_, request, waiter) = self {
            waiter.end(Err(ClientError::Closed));
            discard(request);
        } else if let Self::Retried(request, waiter, _) = self {
            waiter.end(Err(ClientError::Closed));
            discard(request);
        } else if let Self::Remote(work, done) = self {
            done.end(Err(ClientError::Closed));
            discard(work);
        }
    }
}

/// A call about other nodes.
pub(crate) enum PeersCall {
    /// Use this list from now on.
    Begin(PeerList, Completion<Result<(), ClientError>>),
    /// Continue with the answer to the question with this id.
    Answered(u64, Box<Result<Reported, AskError>>),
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
            Call::Retried(request, waiter, deadline) => {
                self.on_retried(io, request, waiter, deadline);
            }
            Call::Remote(work, done) => self.on_work(io, *work, done),
            Call::Inspect(inspect) => self.state.reads.inspections.push(inspect),
            Call::Read(request, pieces) => {
                self.answer_admin(io, request, Ok(AdminOutcome::Recorded(pieces)))
            }
            Call::Status(answer) => {
                let served = self.state.front.status();
                let replica = (&*self.replica).into();
                let process = io.status(self.replica.diagnostics().needed_bytes);
                answer.end(Ok(self.state.reporter.status(process, replica, served)));
            }
            Call::ReportLeadership(subscriber) => self.state.leadership.add(subscriber),
            Call::Publish(received, answer) => {
                self.state.publisher.received = received;
                self.state.publisher.waiting = Some(answer);
            }
            Call::Advertise(address) => self
                .replica
                .report(io.now, ReplicaInput::ClientAddress(address)),
            Call::Peers(_) => unreachable!("a server takes these calls itself"),
        }
    }

    pub(crate) fn wait_for(&mut self, waiter: Waiter<S::Reply>) -> RequestId {
        let id = self.state.ids.next();
        self.state.waiters.insert(id, waiter);
        id
    }
}
