//! The question to all linked hosts whether a group id is in use, before a group is created with it.
//!
//! The hosts answer at different times. A group that moves meanwhile can be on none of them when it answers. So a survey that finds
//! nothing asks again. A group escapes both rounds only if it leaves all of its hosts during each.
//!
//! Invariant: a survey that ends without an answer of some host has waited for it while it could still answer in time.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use crate::types::{ClusterId, NodeId, Span, Time};

use super::GroupsError;
use super::link::{Link, Peer};
use super::options::GroupsOptions;

/// Link timeouts for which a survey waits for a host. That allows for a few lost questions, and for the first connection after
/// a start.
const PATIENCE_TIMEOUTS: u64 = 8;

#[derive(Debug)]
pub(super) struct Survey {
    /// When this round has begun, and the hosts that have answered in it.
    begun: Time,
    answered: BTreeSet<NodeId>,
    /// The number of this round among those of its call. Questions carry it, so that a late answer counts for no later round.
    pub(super) round: u64,
    /// The hosts that were linked and silent in the first round, once the second one has begun. It does not wait for them again.
    silent: Option<BTreeSet<NodeId>>,
    /// The hosts that have a replica of the group, with its cluster.
    found: BTreeMap<NodeId, ClusterId>,
    /// When it has ended. Later answers do not count.
    pub(super) ended: Option<Time>,
}

/// Returns how long a survey waits for a host. The rest of the call needs time, too.
fn patience(options: &GroupsOptions) -> Span {
    let usual = options.link_timeout.times(PATIENCE_TIMEOUTS);
    usual.min(Span(options.call_timeout.0 / 2))
}

impl Survey {
    pub(super) const fn new(now: Time, round: u64) -> Self {
        Self {
            begun: now,
            answered: BTreeSet::new(),
            round,
            silent: None,
            found: BTreeMap::new(),
            ended: None,
        }
    }

    /// Records the answer of a host: the cluster of its replica, if it has one.
    pub(super) fn add(&mut self, host: NodeId, cluster: Option<ClusterId>) {
        if self.answered.insert(host) {
            self.found.extend(cluster.map(|cluster| (host, cluster)));
        }
    }

    /// Begins the second round if the first one has found nothing, and returns whether it does.
    pub(super) fn repeat(&mut self, now: Time, links: &BTreeMap<NodeId, Link>) -> bool {
        let is_needed = self.silent.is_none() && self.found.is_empty();
        if is_needed {
            let linked = links.iter().filter(|(_, link)| link.is_up());
            let silent = linked
                .map(|(host, _)| *host)
                .filter(|host| !self.answered.contains(host));
            self.silent = Some(silent.collect());
            self.answered.clear();
            self.begun = now;
            self.round += 1;
        }
        is_needed
    }

    /// Returns the hosts whose answers are missing and worth waiting for.
    pub(super) fn awaited(
        &self,
        now: Time,
        links: &BTreeMap<NodeId, Link>,
        options: &GroupsOptions,
    ) -> Vec<NodeId> {
        let patience = patience(options);
        let may_answer = |link: &Link| {
            // A new link has had no time to come up. Programs often create their groups right after a start.
            let is_new = now < link.created + patience;
            link.peer != Peer::Older && (link.is_up() || is_new) && now < self.begun + patience
        };
        let is_missing = |host: &NodeId| {
            let silent = self.silent.as_ref();
            !self.answered.contains(host) && silent.is_none_or(|silent| !silent.contains(host))
        };
        let missing = links.iter().filter(|(host, _)| is_missing(host));
        let awaited = missing.filter(|(_, link)| options.requires_all_answers || may_answer(link));
        awaited.map(|(host, _)| *host).collect()
    }

    /// Returns whether the answers are so old that hosts may have returned since.
    pub(super) fn is_outdated(&self, now: Time, options: &GroupsOptions) -> bool {
        self.ended
            .is_some_and(|ended| now >= ended + options.link_timeout)
    }

    /// Checks that no host has the group in another cluster than this one.
    pub(super) fn check(&self, cluster: ClusterId) -> Result<(), GroupsError> {
        match self.found.iter().find(|(_, found)| **found != cluster) {
            Some((&host, &found)) => Err(GroupsError::OtherCluster { host, found }),
            None => Ok(()),
        }
    }
}
