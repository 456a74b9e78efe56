//! The refusal of a request whose id is in use, because its reply could reach the wrong client.
//!
//! Invariant: an id is in use until the driver has drained the outcome of its request.

use crate::action::{Quota, Rejection};
use crate::primitives::RequestId;
use crate::replica::{Output, Replica, RequestError, StateMachine};

const REPEATED: RequestError = RequestError::Rejected(Rejection::Busy(Quota::RequestId));

impl<S: StateMachine> Replica<S> {
    /// Takes the id of a new request, or refuses the request. Each way of making a request calls this once.
    #[inline]
    pub(crate) fn takes_id(&mut self, request: RequestId) -> bool {
        if self.requests.pending_ids.insert(request) {
            return true;
        }
        // It comes first, so that a driver that keeps only the latest client of an id gives it the refusal.
        self.requests
            .refused
            .insert(0, Output::failed(request, REPEATED));
        self.expect_rare_work();
        false
    }

    /// Frees the ids of the requests that end with these outputs.
    pub(crate) fn release_ids(&mut self, outputs: &[Output<S>]) {
        for output in outputs {
            let is_refusal = matches!(
                output,
                Output::Reply {
                    result: Err(REPEATED),
                    ..
                }
            );
            if let Output::Reply { request, .. }
            | Output::Done { request, .. }
            | Output::Registered { request, .. }
            | Output::Snapshot { request, .. } = output
                && !is_refusal
            {
                self.requests.pending_ids.remove(*request);
            }
        }
    }
}
