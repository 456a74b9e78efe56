//! The limit on the memory of the programs of all connections.
//!
//! The budget for clients only holds back pipelines: each connection may begin one program, and programs outlast their connections.
//! Forwarded programs count at the node of their client.

/// The memory by which programs may exceed the budget for clients, which ordinary pipelines can fill.
const MARGIN_BYTES: usize = 32 << 20;
/// The size below which a program has twice that margin, so that large programs do not keep locks from being released.
const LARGE_BYTES: usize = 16 << 10;

#[derive(Debug, Default)]
pub(super) struct Admission {
    budget_bytes: usize,
    /// The memory of the programs without a reply.
    bytes: usize,
}

impl Admission {
    pub(super) const fn new(budget_bytes: usize) -> Self {
        Self {
            budget_bytes,
            bytes: 0,
        }
    }

    /// Whether a program of this size may begin. The last one may exceed the limit, so none is too large.
    pub(super) const fn admits(&self, bytes: usize) -> bool {
        let margins = if bytes < LARGE_BYTES { 2 } else { 1 };
        self.bytes.saturating_sub(self.budget_bytes) < margins * MARGIN_BYTES
    }

    pub(super) const fn add(&mut self, bytes: usize) {
        self.bytes += bytes;
    }

    pub(super) const fn release(&mut self, bytes: usize) {
        self.bytes -= bytes;
    }
}
