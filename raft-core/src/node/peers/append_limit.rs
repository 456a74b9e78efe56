//! The size limit of one append, which shrinks with each term that has passed without a commit.
//!
//! An append that takes longer than the election timeout holds up the heartbeats behind it. Each
//! new leader would send one to the followers that lag, and lose its majority before its first
//! commit.

use super::leader_view::LeaderView;
use super::progress::Progress;
use crate::message::DiskHealth;

/// Each term without a commit divides the size of appends by 2 to the power of this.
const FRUITLESS_SHIFT: u64 = 2;
/// The number of such terms that reduces every limit to the minimum.
const FRUITLESS_TERMS_MAX: u64 = 16;
const REDUCED_BYTES_MIN: u64 = 16 << 10;

/// Returns the limit for the next append to a peer.
#[inline(always)]
pub(crate) fn append_bytes_max(view: LeaderView<'_>, peer: &Progress) -> u64 {
    let usual = view.options.append_bytes_max;
    if view.knows_commit_index() {
        return peer.share_of(usual).max(1);
    }
    // A full disk takes earlier entries only together with the first one of this term.
    if peer.disk == DiskHealth::Full {
        return usual;
    }
    let fruitless = (view.term.0 - view.log.committed().term.0).saturating_sub(1);
    let reduced = usual >> (fruitless.min(FRUITLESS_TERMS_MAX) * FRUITLESS_SHIFT);
    peer.share_of(reduced.max(usual.min(REDUCED_BYTES_MIN)))
        .max(1)
}
