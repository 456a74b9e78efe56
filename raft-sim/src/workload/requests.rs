//! Draws the requests of a run.

use std::collections::BTreeMap;
use std::sync::Arc;

use raft_core::Bytes;
use raft_core::replica::StateMachine;

use super::Workload;
use super::answers::{Answers, RequestOf};
use super::machine::{Machine, OpId};
use crate::draw::Draw;

/// The random numbers from which the requests of a run are drawn.
#[derive(Clone)]
pub(crate) struct RequestSource {
    pub(crate) seed: u64,
    /// The bytes of a fuzzer's input that determine each request.
    pub(crate) inputs: Arc<BTreeMap<OpId, Bytes>>,
}

/// The clients of one group: they remember requests and replies, and draw further requests.
///
/// It is a trait so that [`Answers`] keeps the workload's own types while the machine is erased.
pub(crate) trait Requester<S: StateMachine> {
    /// Returns a new request, given the replies so far.
    fn draw(&self, draw: &mut Draw) -> RequestOf<S>;
    /// Returns a request that was sent.
    fn request(&self, op: OpId) -> Option<RequestOf<S>>;
    /// Returns all requests in words.
    fn texts(&self) -> BTreeMap<OpId, String>;
    fn proposed(&mut self, op: OpId, encoded: &Bytes);
    fn queried(&mut self, op: OpId, query: &S::Query);
    fn answered(&mut self, op: OpId, reply: &S::Reply);
}

pub(super) struct WorkloadClients<W: Workload> {
    pub(super) workload: Arc<W>,
    pub(super) answers: Answers<W::Machine>,
}

impl RequestSource {
    /// Returns the request for a number.
    pub(crate) fn request<S: Machine>(
        &self,
        op: OpId,
        requester: &dyn Requester<S>,
    ) -> RequestOf<S> {
        let mut draw = Draw::new(self.seed, op);
        *draw.input() = self.inputs.get(&op).cloned().unwrap_or_default();
        requester.draw(&mut draw)
    }
}

impl<S: Machine, W: Workload<Machine = S>> Requester<S> for WorkloadClients<W> {
    fn draw(&self, draw: &mut Draw) -> RequestOf<S> {
        self.workload.request_after(draw, &self.answers)
    }

    fn request(&self, op: OpId) -> Option<RequestOf<S>> {
        self.answers.request(op)
    }

    fn texts(&self) -> BTreeMap<OpId, String> {
        self.answers.texts()
    }

    fn proposed(&mut self, op: OpId, encoded: &Bytes) {
        self.answers.proposed(op, encoded);
    }

    fn queried(&mut self, op: OpId, query: &S::Query) {
        self.answers.queried(op, query);
    }

    fn answered(&mut self, op: OpId, reply: &S::Reply) {
        self.answers.answered(op, reply);
    }
}
