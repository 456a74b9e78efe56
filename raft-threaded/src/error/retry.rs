//! Whether a failed request may be sent again. The rules of the clients are in `raft_core::remote`.

pub(crate) use raft_core::remote::Failure;
pub(crate) use raft_core::remote::internal::Attempts;

/// Whether a request may be sent again after an error.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Retry {
    /// The request had no effect and never will. It may succeed later, or at another node.
    Safe,
    /// The request may have taken effect, or may still do so. Send it again only if a repetition does no harm: a query,
    /// an idempotent command, or a command with the same serial number in its session.
    IfIdempotent,
    /// The same request would fail again, or it already took effect.
    Never,
}

impl Retry {
    /// Returns the rule after an attempt that has failed in this way.
    #[must_use]
    pub const fn after(failure: Failure) -> Self {
        if matches!(failure, Failure::NotDone | Failure::NotHere) {
            Self::Safe
        } else if failure.is_in_doubt() {
            Self::IfIdempotent
        } else {
            Self::Never
        }
    }
}

/// Returns a random number for the pause between two attempts.
pub(crate) fn jitter() -> u64 {
    getrandom::u64().unwrap_or(0)
}
