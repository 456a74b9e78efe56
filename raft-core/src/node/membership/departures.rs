//! Removed members: those that a leader still notifies, and a node's report of its own removal.
//!
//! Invariant: a removed member counts for no majority, and only its own log tells it that it is
//! one.

use alloc::boxed::Box;

use serde::{Deserialize, Serialize};

use crate::log::raft_log::RaftLog;
use crate::node::peers::{ByMember, Progress};
use crate::primitives::{EntryId, Index, Time};

/// Election timeouts for which a leader notifies a removed member, and for which that member waits
/// for the leader's reply to its control requests.
pub(super) const LINGER_TIMEOUTS: u64 = 4;

/// The removed members that are still among a leader's peers, so that they learn of their removal.
#[derive(Clone, Debug, Default, Hash, Serialize, Deserialize)]
pub(in crate::node) struct Departures(ByMember<Departure>);

#[derive(Clone, Copy, Debug, Hash, Serialize, Deserialize)]
struct Departure {
    /// The configuration without this member.
    index: Index,
    /// When the leader stops notifying it.
    until: Time,
}

impl Departures {
    pub(in crate::node) const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Begins the departure of the peers that the latest configuration lacks. Drops those that it
    /// has added again: they get a new session, so that late replies of the old one are recognized.
    pub(super) fn update(&mut self, peers: &mut ByMember<Progress>, log: &RaftLog, until: Time) {
        let index = log.configurations.latest_index();
        peers.retain(|member, peer| {
            if log.configuration().contains(member) {
                return self.0.remove(member).is_none();
            }
            self.0.get_or_insert(member, Departure { index, until });
            peer.commit_wanted = peer.commit_wanted.max(index);
            true
        });
    }

    /// Drops the peers that know of their removal, or whose time is over.
    #[inline]
    pub(in crate::node) fn drop_finished(&mut self, peers: &mut ByMember<Progress>, now: Time) {
        if self.is_empty() {
            return;
        }
        self.0.retain(|member, departure| {
            let notified = peers.get(member).is_none_or(|peer| {
                peer.match_index >= departure.index && peer.commit_sent >= departure.index
            });
            let stays = !notified && now < departure.until;
            if !stays {
                peers.remove(member);
            }
            stays
        });
    }
}

/// The latest committed configuration without this node that another node has reported.
#[derive(Clone, Debug, Hash, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::node) struct ReportedRemoval(Option<Box<EntryId>>);

impl ReportedRemoval {
    pub(in crate::node) const NONE: Self = Self(None);

    pub(super) fn new(configured: EntryId) -> Self {
        Self(Some(Box::new(configured)))
    }

    /// Returns that configuration, unless the log has a later one or knows that it is committed.
    pub(in crate::node) fn ahead_of(&self, log: &RaftLog) -> Option<EntryId> {
        let reported = self.0.as_deref().copied();
        reported.filter(|reported| is_ahead_of(log, *reported))
    }

    /// Returns whether a report says more than this one and the log. Other nodes may know of
    /// different changes.
    pub(super) fn is_superseded_by(&self, configured: EntryId, log: &RaftLog) -> bool {
        is_ahead_of(log, configured) && Some(configured) > self.ahead_of(log)
    }
}

/// Returns whether a log has neither a later configuration than this committed one, nor its commit.
fn is_ahead_of(log: &RaftLog, committed: EntryId) -> bool {
    let known = log.configurations.latest_id();
    committed > known || (committed == known && !log.is_configuration_committed())
}
