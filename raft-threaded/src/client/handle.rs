//! The handle that all clients of a replica share.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use raft_core::replica::StateMachine;

use crate::client::feed::Feed;
use crate::ports::Counts;
use crate::runtime::group::calls::CallOutlet;
use crate::runtime::main_loop::shared::SharedThread;

/// The client's side of a server.
pub(crate) struct ServerHandle<S: StateMachine> {
    pub(crate) calls: CallOutlet<S>,
    /// The thread whose servers clients can drive, if any.
    pub(crate) shared: Option<Arc<SharedThread>>,
    /// Counters of the ports for clients in other processes.
    pub(crate) counts: Arc<Counts>,
    pub(crate) feed: Arc<Feed>,
    /// Whether a planned stop has closed `calls`.
    pub(crate) is_closed: Arc<AtomicBool>,
}

impl<S: StateMachine> Clone for ServerHandle<S> {
    fn clone(&self) -> Self {
        Self {
            calls: self.calls.clone(),
            shared: self.shared.clone(),
            counts: Arc::clone(&self.counts),
            feed: Arc::clone(&self.feed),
            is_closed: Arc::clone(&self.is_closed),
        }
    }
}
