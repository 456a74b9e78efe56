//! The limit on the memory of the routines of all connections and peers.
//!
//! The budget for clients only holds back pipelines: each connection may begin one routine, and routines outlast their connections.
//! Forwarded routines count both at the node of their client and at the leader.
//! The port extends the limit for as long as the process has enough memory.

/// The memory by which routines may exceed the budget for clients, which ordinary pipelines can fill.
const MARGIN_BYTES: usize = 32 << 20;
/// The size below which a routine has twice that margin, so that large routines do not keep locks from being released.
const LARGE_BYTES: usize = 16 << 10;

#[derive(Debug, Default)]
pub(crate) struct Admission {
    budget_bytes: usize,
    /// The memory beyond the budget that the process had room for. It shrinks with the routines.
    extension_bytes: usize,
    /// The memory of the routines without a reply.
    bytes: usize,
}

impl Admission {
    pub(super) const fn new(budget_bytes: usize) -> Self {
        Self {
            budget_bytes,
            extension_bytes: 0,
            bytes: 0,
        }
    }

    /// Whether a routine of this size may begin. The last one may exceed the limit, so none is too large.
    pub(super) const fn admits(&self, bytes: usize) -> bool {
        let margins = if bytes < LARGE_BYTES { 2 } else { 1 };
        self.excess_bytes() - self.extension_bytes < margins * MARGIN_BYTES
    }

    /// Returns the memory that routines could take after `extend`, if any would be refused now.
    pub(crate) fn next_limit(&self) -> Option<usize> {
        (!self.admits(LARGE_BYTES)).then(|| self.bytes.saturating_add(2 * MARGIN_BYTES))
    }

    /// Lets the margins begin at the memory that is in use.
    pub(crate) const fn extend(&mut self) {
        self.extension_bytes = self.excess_bytes();
    }

    pub(super) const fn add(&mut self, bytes: usize) {
        self.bytes += bytes;
    }

    pub(super) fn release(&mut self, bytes: usize) {
        self.bytes -= bytes;
        self.extension_bytes = self.extension_bytes.min(self.excess_bytes());
    }

    const fn excess_bytes(&self) -> usize {
        self.bytes.saturating_sub(self.budget_bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_extension_keeps_the_margin_of_small_routines_and_ends_with_its_routines() {
        let mut admission = Admission::new(0);
        for _ in 0..2 {
            assert_eq!(admission.next_limit(), None);
            admission.add(MARGIN_BYTES);
            assert_eq!(admission.next_limit(), Some(3 * MARGIN_BYTES));
            admission.extend();
            assert!(admission.admits(LARGE_BYTES));
            admission.add(MARGIN_BYTES);
            assert!(!admission.admits(LARGE_BYTES));
            assert!(admission.admits(1));
            admission.release(2 * MARGIN_BYTES);
        }
    }
}
