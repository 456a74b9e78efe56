//! Settings that make servers start faster in short tests.

use super::sizes;

/// Returns whether the running test has its short size.
pub(super) fn is_short() -> bool {
    // The other programs have no short size, and run releases, which lack some flags.
    matches!(env!("CARGO_CRATE_NAME"), "kv" | "server") && sizes::sized(true, false)
}

/// Returns the size of log segments in short tests, or `None` for the default. With the default,
/// each start of a node writes or reads up to 64 MiB of zeros.
pub(super) fn short_segment_bytes() -> Option<u64> {
    is_short().then_some(2 << 20)
}
