//! The metadata of snapshots (§7): the position in the log, and the membership there. The node knows nothing of their contents.

use alloc::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::membership::configuration::Configuration;
use crate::primitives::{EntryId, Term};

/// The metadata of a snapshot.
///
/// The snapshot replaces every entry up to and including `id`. The configuration is the latest one up to that entry,
/// so it is committed (S61).
#[derive(Clone, Debug, Hash, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotMeta {
    /// The last entry that the snapshot contains.
    pub id: EntryId,
    /// The term in which the node that took the snapshot knew the entry to be committed. A node that installs the
    /// snapshot enters at least this term, so that it cannot follow an earlier leader that may lack the entry.
    pub term: Term,
    /// The entry that made the configuration.
    pub configured: EntryId,
    /// The members at `id`.
    pub configuration: Arc<Configuration>,
}

/// The snapshot that a store relies on from now on. Part of a [`crate::Persist`].
#[derive(Clone, Debug, Hash, PartialEq, Eq, Serialize, Deserialize)]
pub enum SnapshotMark {
    /// A snapshot of this node's own state machine. The log stays unchanged.
    Taken(SnapshotMeta),
    /// A snapshot received from another node. The whole log is discarded and restarts after it.
    Installed(SnapshotMeta),
}

impl SnapshotMark {
    /// Returns the metadata of the snapshot.
    #[must_use]
    pub const fn meta(&self) -> &SnapshotMeta {
        match self {
            Self::Taken(meta) | Self::Installed(meta) => meta,
        }
    }
}
