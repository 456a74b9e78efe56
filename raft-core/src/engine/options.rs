//! The options of an engine, and the reasons why it does not start.

use alloc::string::String;
use alloc::sync::Arc;

use crate::error::RestoreError;
use crate::membership::configuration::Configuration;
use crate::membership::peer_list::{PeerList, PeerListError};
use crate::primitives::{Identity, NodeId, Span};
use crate::replica::ReplicaOptions;
use crate::wal::{DiskError, RecoveryError};

/// The options of an [`Engine`](super::Engine).
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct EngineOptions {
    /// The id of this node.
    pub id: NodeId,
    /// All nodes of the cluster, with their addresses. If the list says so, empty nodes form a
    /// cluster or join it, and lost disks are replaced: see [the guide](crate::guide::forming).
    ///
    /// Without a list, an empty node waits for an [`AdminRequest`](super::AdminRequest).
    pub peers: Option<PeerList>,
    /// The options of the replica and its node; `Options` converts into them. The engine sets
    /// `stored_verdict` and `applies_from_memory` itself.
    pub replica: ReplicaOptions,
    /// The interval at which the engine looks for the file of the latest snapshot, and replaces one
    /// that was deleted. Otherwise only the next start would notice, and fail. With 0, it does not.
    ///
    /// Default: 1 second.
    pub snapshot_check_interval: Span,
    /// The store that an empty storage gets, for the conformance test. A real node would return
    /// from the loss of its disk as the same voter.
    #[doc(hidden)]
    pub first_store: Option<(Identity, Arc<Configuration>)>,
    /// The seed that the conformance test has given to the driver.
    #[doc(hidden)]
    pub expected_seed: Option<u128>,
    /// Whether the driver answers each question exactly once, at about its timeout at the latest.
    /// Its errors say more than a timeout of the engine.
    #[doc(hidden)]
    pub answers_all_questions: bool,
    /// Returns whether a new node could reply to a leader with this address.
    #[doc(hidden)]
    pub is_reachable: fn(&str) -> bool,
}

/// The reason why an [`Engine`](super::Engine) does not start.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum OpenError {
    /// The seed is small, or has created this store. With a repeated seed, a node that loses its
    /// disk would get its old store id again, and could vote twice in a term.
    #[error(
        "expected a seed of at least 64 random bits that is new at each start, found a constant \
         one (`engine.md`, duty 1: Pass a new random seed at each start)"
    )]
    Seed,
    /// The storage has the store of another node.
    #[error("expected the storage of node {expected}, found that of node {found}")]
    OtherNode {
        /// The node in the options.
        expected: NodeId,
        /// The node in the storage.
        found: NodeId,
    },
    /// The storage has only a part of a store, which may be the last copy of its data.
    #[error(
        "expected a whole store or an empty storage, found {found}; put the rest back, finish the \
         import or salvage, or empty the storage to join as a new member"
    )]
    Incomplete {
        /// The part.
        found: String,
    },
    /// The storage has failed, or is damaged.
    #[error(transparent)]
    Storage(#[from] RecoveryError),
    /// An option is invalid, or the contents of the storage do not fit each other or the state machine.
    #[error(transparent)]
    Restore(#[from] RestoreError),
    /// The list of peers is invalid.
    #[error(transparent)]
    Peers(#[from] PeerListError),
}

impl EngineOptions {
    /// Creates options with every tunable at its default.
    pub fn new(id: NodeId, peers: impl Into<Option<PeerList>>) -> Self {
        Self {
            id,
            peers: peers.into(),
            replica: ReplicaOptions::default(),
            snapshot_check_interval: Span::from_millis(1_000),
            first_store: None,
            expected_seed: None,
            answers_all_questions: false,
            is_reachable: |address| !address.is_empty(),
        }
    }

    /// Makes the checks that need no storage, so that a mistake leaves it unchanged.
    pub(super) fn check(&self, seed: u128) -> Result<(), OpenError> {
        if u32::try_from(seed).is_ok() || self.expected_seed.is_some_and(|other| other != seed) {
            return Err(OpenError::Seed);
        }
        self.replica.node.validate().map_err(RestoreError::from)?;
        if let Some(peers) = &self.peers {
            peers.check(self.id)?;
        }
        Ok(())
    }
}

impl From<DiskError> for OpenError {
    fn from(error: DiskError) -> Self {
        Self::Storage(error.into())
    }
}
