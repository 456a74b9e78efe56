//! Requests of clients: their encoding in the log, their sessions, and the queues in which they wait.

mod admission;
pub(crate) mod arena;
pub(crate) mod barriers;
pub(crate) mod cancellation;
pub(crate) mod encoding;
mod entry_points;
pub(crate) mod held_commands;
mod ids;
pub(crate) mod known_variants;
pub(crate) mod mark;
pub(crate) mod positions;
mod resources;
pub(crate) mod sessions;
pub(crate) mod stale_reads;
#[cfg(test)]
pub(crate) mod tests;
pub(crate) mod waiting;

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use self::arena::Arena;
use self::barriers::Barriers;
use self::cancellation::Cancellable;
use self::known_variants::KnownVariants;
use self::sessions::SessionRequest;
use crate::collections::pending_ids::PendingIds;
use crate::primitives::RequestId;
use crate::replica::{Output, StateMachine};

/// The requests that a replica has taken, until they wait for the state machine.
pub(super) struct Requests<S: StateMachine> {
    /// Queries whose read index is not known yet, and refused ones until the driver takes them back.
    pub(super) asked: BTreeMap<RequestId, Cancellable<S::Query>>,
    /// Number of queries and read barriers without a reply.
    pub(super) queries: usize,
    /// Replies to requests that were refused immediately.
    pub(super) refused: Vec<Output<S>>,
    /// Requests in sessions that are not committed yet.
    pub(super) in_sessions: BTreeMap<RequestId, SessionRequest>,
    /// Memory for the bytes of commands.
    pub(super) arena: Arena,
    pub(super) barriers: Option<Box<Barriers>>,
    pub(super) pending_ids: PendingIds,
    variants: KnownVariants,
}

impl<S: StateMachine> Requests<S> {
    pub(super) fn new() -> Self {
        Self {
            asked: BTreeMap::new(),
            queries: 0,
            refused: Vec::new(),
            in_sessions: BTreeMap::new(),
            arena: Arena::default(),
            barriers: None,
            pending_ids: PendingIds::default(),
            variants: KnownVariants::of::<S::Command>(),
        }
    }

    /// Drops a query that was refused, unless the driver takes it back.
    pub(super) fn keep_if_lent(&mut self, request: RequestId, query: Cancellable<S::Query>) {
        if query.is_lent {
            self.asked.insert(request, query);
        }
    }
}
