//! The refusal of a request whose id is in use, because the driver could not tell the two outcomes apart.
//!
//! Invariant: an id is in use until the driver has drained the outcome of its request.

use crate::action::{Action, Outcome, Quota, Rejection};
use crate::node::Node;
use crate::primitives::RequestId;

const REPEATED: Outcome = Outcome::Rejected(Rejection::Busy(Quota::RequestId));

impl Node {
    /// Takes the id of a new request, or refuses the request. A replica does that itself, because
    /// its requests last longer.
    #[inline(always)]
    pub(in crate::node) fn takes_id(&mut self, request: RequestId) -> bool {
        let is_free =
            self.has_replica() || self.pending_ids.get_or_insert_default().insert(request);
        if !is_free {
            self.refuse_repeated(request);
        }
        is_free
    }

    #[cold]
    fn refuse_repeated(&mut self, request: RequestId) {
        // It comes first, so that a driver that keeps only the latest client of an id gives it the refusal.
        let outcome = REPEATED;
        self.outbox.insert(0, Action::Resolve { request, outcome });
    }

    /// Frees the ids of the requests that end with these actions.
    pub(in crate::node) fn release_ids(&mut self, actions: &[Action]) {
        let Some(pending) = &mut self.pending_ids else {
            return;
        };
        for action in actions {
            if let Action::Resolve { request, outcome } = action
                && !matches!(*outcome, REPEATED)
            {
                pending.remove(*request);
            }
        }
    }
}
