//! The limit on the work for all clients together in one turn of the server.
//!
//! The driving thread sends no heartbeat while it serves clients. With only a limit for each connection, a turn would grow with the
//! number of connections, until the node loses its leadership.

use raft_core::Span;

/// The limit on commands, or on connections that are written to. Most of the work for a request follows later in the turn, so the
/// port cannot measure its time.
pub(super) const ITEMS_MAX: usize = 2_048;
/// The limit on the bytes that are read, or written.
pub(super) const BYTES_MAX: usize = 4 << 20;
/// The limit on the time for commands that the port executes itself. Some are slow: `INFO` reads files, and `CLIENT LIST` visits all
/// connections.
pub(super) const TIME_MAX: Span = Span::from_millis(10);

/// The work of a turn for input, or for output. The port checks it between connections, so the last one can exceed a limit.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct TurnBudget {
    pub(super) items: usize,
    pub(super) bytes: usize,
    pub(super) time: Span,
    /// TLS handshakes. Too many delay only further handshakes.
    pub(super) handshakes: usize,
}

impl TurnBudget {
    pub(super) fn is_spent(self) -> bool {
        self.items >= ITEMS_MAX || self.bytes >= BYTES_MAX || self.is_overtime()
    }

    /// Whether even the present connection has to stop.
    pub(super) fn is_overtime(self) -> bool {
        self.time >= TIME_MAX
    }
}
