//! The whole state of a node as bytes, so that a recording can be replayed from there.
//!
//! Invariant: every field is included. The compiler checks this: `Saved` has to name all fields of
//! `Node`, and their types derive their form.

use crate::codec::{DecodeError, decode_large, encode_value};
use crate::node::*;

/// The form of a saved node. It is defined apart from `Node`, so that it is not part of the public
/// interface.
#[derive(Serialize, Deserialize)]
#[serde(remote = "Node")]
struct Saved {
    options: Arc<Options>,
    identity: Identity,
    boot: Boot,
    now: Time,
    hard_state: CurrentHardState,
    role: CurrentRole,
    attempt: u64,
    seed: Seed,
    skipped_elections: SkippedElections,
    timeout: Span,
    log: CurrentLog,
    persistence: Persistence,
    promise: Promise,
    freshness: Freshness,
    apply: ApplyLane,
    appended: Appended,
    snapshots: LazyBox<Snapshots>,
    counters: Option<Box<Counters>>,
    cold: LazyBox<ColdState>,
    diagnostics: LazyBox<Diagnostics>,
    agreed_records: AgreedRecords,
    pending_ids: Option<Box<PendingIds>>,
    boots: ByMember<Boot>,
    disk: DiskState,
    claim: LeaderClaim,
    is_stopped: bool,
    is_known_voter: bool,
    #[serde(skip)]
    outbox: Vec<Action>,
}

#[derive(Serialize)]
struct ToSave<'a>(#[serde(with = "Saved")] &'a Node);

#[derive(Deserialize)]
struct Loaded(#[serde(with = "Saved")] Node);

impl Node {
    /// Returns whether all actions were drained. Only then can the state be saved.
    pub(crate) const fn is_drained(&self) -> bool {
        self.outbox.is_empty()
    }

    /// Returns the latest time that the node knows.
    pub(crate) const fn now(&self) -> Time {
        self.now
    }

    /// Appends the state to `out`, with sizes instead of commands.
    pub(crate) fn save(&self, out: &mut Vec<u8>) {
        assert!(self.is_drained(), "a node is saved after it was drained");
        encode_value(&ToSave(self), out);
    }

    /// Returns a saved node. Its commands are stand-ins of the same size.
    // Only programs that read recordings compile the decoder.
    #[inline]
    pub(crate) fn load(bytes: &[u8]) -> Result<Self, DecodeError> {
        decode_large(bytes).map(|Loaded(node)| node)
    }
}
