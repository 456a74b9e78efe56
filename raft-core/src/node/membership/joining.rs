//! The choice of the cluster that a blank store listens to.
//!
//! A store without a cluster has made no promises, so it may still join any cluster.
//!
//! Invariant: it neither votes nor campaigns, and replies to one cluster at a time: the first whose
//! leader sent it a message, until that leader falls silent.

use alloc::boxed::Box;

use serde::{Deserialize, Serialize};

use crate::message::{Body, Envelope};
use crate::primitives::{ClusterId, Identity, Span, Time};

/// Election timeouts of silence after which a blank store may listen to another cluster.
const SILENCE_TIMEOUTS: u64 = 4;

/// The cluster that a blank store replies to, if any.
#[derive(Clone, Debug, Hash, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::node) struct Joining(Option<Box<Contact>>);

#[derive(Clone, Copy, Debug, Hash, PartialEq, Eq, Serialize, Deserialize)]
struct Contact {
    cluster: ClusterId,
    /// Time of the last message from its leader.
    heard: Time,
}

/// A message as a blank store sees it.
#[derive(Clone, Copy, Debug)]
pub(super) enum Arrival {
    Foreign,
    /// A message that the store handles, but that does not bind it to a cluster.
    Other,
    /// A leader replicates to the store, which has to listen to its cluster.
    Leader,
}

impl Identity {
    /// Returns whether the store belongs to no cluster.
    #[inline]
    pub(in crate::node) fn is_blank(&self) -> bool {
        self.cluster == ClusterId::NONE
    }
}

impl Joining {
    pub(in crate::node) const NONE: Self = Self(None);

    /// Returns the state after a message from the leader of a cluster.
    pub(super) fn heard(cluster: ClusterId, heard: Time) -> Self {
        Self(Some(Box::new(Contact { cluster, heard })))
    }

    pub(super) fn cluster(&self) -> ClusterId {
        self.0
            .as_ref()
            .map_or(ClusterId::NONE, |contact| contact.cluster)
    }

    /// Returns the cluster, unless its leader has been silent for long.
    pub(super) fn live_cluster(&self, now: Time, election_timeout: Span) -> Option<ClusterId> {
        let contact = self.0.as_deref()?;
        (now < contact.heard + election_timeout.times(SILENCE_TIMEOUTS)).then_some(contact.cluster)
    }

    /// Classifies a message that is addressed to the store.
    pub(super) fn classify(
        &self,
        envelope: &Envelope,
        now: Time,
        election_timeout: Span,
    ) -> Arrival {
        let cluster = envelope.from.cluster;
        let live = self.live_cluster(now, election_timeout);
        if cluster == ClusterId::NONE || live.is_some_and(|live| live != cluster) {
            return Arrival::Foreign;
        }
        let replicates = matches!(
            envelope.body,
            Body::AppendEntries { .. } | Body::Heartbeat { .. } | Body::InstallSnapshot { .. }
        );
        // A blank store has no vote, because no configuration makes it a voter (contrast S22).
        let asks_for_vote = matches!(
            envelope.body,
            Body::RequestPreVote { .. } | Body::RequestVote { .. }
        );
        if replicates {
            Arrival::Leader
        } else if self.0.is_some() && !asks_for_vote {
            Arrival::Other
        } else {
            Arrival::Foreign
        }
    }
}
