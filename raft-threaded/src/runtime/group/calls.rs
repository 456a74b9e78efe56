//! Calls from other threads to a group.

use bytes::Bytes;
use raft_core::replica::StateMachine;
use raft_core::{ClusterId, RequestId};

use super::machine_calls::Inspect;
use super::membership::Asked;
use super::publisher::Update;
use super::replies::{Completion, Waiter};
use super::{Group, Hosted};
use crate::runtime::front::Front;
use crate::runtime::host::io::Io;
use crate::runtime::leadership::Subscriber;
use crate::runtime::request::{AdminOutcome, Request};
use crate::types::status::ServerStatus;

/// A call from another thread.
pub(crate) enum Call<S: StateMachine> {
    /// A request of a client in this process.
    Request(Request<S>, Waiter<S::Reply>),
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
    /// Shut down cleanly.
    Shutdown,
}

impl<S: Hosted, F: Front<S>> Group<S, F> {
    pub(super) fn on_call(&mut self, io: &mut Io, call: Call<S>) {
        match call {
            Call::Request(request, waiter) => {
                let id = self.wait_for(waiter);
                self.on_request(io, id, request);
            }
            Call::Inspect(inspect) => self.reads.inspections.push(inspect),
            Call::Asked(request, cluster, asked) => self.on_asked(io, request, cluster, asked),
            Call::Read(request, pieces) => {
                self.answer_admin(io, request, Ok(AdminOutcome::Recorded(pieces)))
            }
            Call::Status(answer) => {
                let (served, needed) = (self.front.served(), self.backoff.needed_bytes());
                let replica = (&self.replica).into();
                answer.end(Ok(self.reporter.status(io, replica, served, needed)));
            }
            Call::ReportLeadership(subscriber) => self.leadership.add(subscriber),
            Call::Publish(answer) => self.publisher.waiting = Some(answer),
            Call::Advertise(address) => self.replica.advertise(io.now, address),
            Call::Shutdown => io.stopping = Some(Ok(())),
        }
    }

    pub(super) fn wait_for(&mut self, waiter: Waiter<S::Reply>) -> RequestId {
        let id = self.ids.next();
        self.waiters.insert(id, waiter);
        id
    }
}
