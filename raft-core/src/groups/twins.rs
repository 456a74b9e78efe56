//! The search for twins: replicas on other hosts that have the id of a group here, but belong to another cluster.
//!
//! A host asks about all of its groups when a link comes up, and about one group when its configuration changes. It asks
//! again while it knows a twin, so it also learns of its deletion. Idle groups without a twin cause no messages.
//!
//! Invariant: a group stays in the queue of a host until that host has answered for it, or its link goes down.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use rand_core::Rng;

use crate::replica::StateMachine;
use crate::types::{ClusterId, GroupId, Identity, NodeId, Time};

use super::Groups;
use super::link::Link;
use super::packet::Content;

/// The most groups in one question, which then has less than 30 kB.
const GROUPS_MAX: usize = 1_000;
/// Link timeouts between two questions about a known twin.
const RECHECK_TIMEOUTS: u64 = 4;

#[derive(Debug, Default)]
pub(super) struct Twins {
    /// The groups that have a twin, each with a host that has one.
    known: BTreeSet<(GroupId, NodeId)>,
    recheck_due: Time,
    /// The stores of this host that have no replica.
    pub(super) unopened: BTreeMap<GroupId, Identity>,
    /// The hosts that have to answer.
    queues: BTreeMap<NodeId, Queue>,
}

/// The groups about which one host has to be asked.
#[derive(Debug, Default)]
struct Queue {
    waiting: BTreeSet<GroupId>,
    /// All groups from this id on wait, too.
    all_from: Option<GroupId>,
    asked: Option<Question>,
}

#[derive(Debug)]
struct Question {
    call: u64,
    groups: Vec<GroupId>,
    /// When it is repeated.
    again: Time,
}

impl<S: StateMachine> Groups<S> {
    /// Returns a linked host whose replica of a group belongs to another cluster than the replica here. The two have the same
    /// id and different contents, so clients get answers of either. Delete one of the two groups.
    ///
    /// It is known a few pulses after the link has come up. Hosts of release 951e40cc are not asked.
    #[must_use]
    pub fn twin(&self, group: GroupId) -> Option<NodeId> {
        let all_hosts = (group, NodeId(0))..=(group, NodeId(u64::MAX));
        let first = self.twins.known.range(all_hosts).next();
        first.map(|(_, host)| *host)
    }

    /// Returns the cluster of this host's store of a group, unless there is none or it is blank.
    pub(super) fn cluster_here(&self, group: GroupId) -> Option<ClusterId> {
        let identity = match self.slots.of_group(group) {
            Some(place) => self.slots[place].replica.identity(),
            None => *self.twins.unopened.get(&group)?,
        };
        Some(identity.cluster).filter(|cluster| *cluster != ClusterId::NONE)
    }

    pub(super) fn on_store_without_replica(&mut self, identity: Identity) {
        self.twins.unopened.insert(identity.group, identity);
        self.compare_cluster(identity.group);
    }

    /// Asks a host about all groups, because its link has come up.
    pub(super) fn compare_all_clusters(&mut self, host: NodeId) {
        let queue = Queue {
            all_from: Some(GroupId(0)),
            ..Queue::default()
        };
        self.twins.queues.insert(host, queue);
    }

    /// Asks all linked hosts about a group, because its replica may have joined a cluster.
    #[cold]
    pub(super) fn compare_cluster(&mut self, group: GroupId) {
        for (host, _) in self.links.iter().filter(|(_, link)| link.is_up()) {
            self.twins.queue(*host, group);
        }
    }

    /// Forgets the twins of a replica that is removed.
    pub(super) fn forget_twins(&mut self, group: GroupId) {
        self.twins.known.retain(|(known, _)| *known != group);
    }

    /// Sends each host its next question. It is called with each pulse.
    pub(super) fn look_for_twins(&mut self) {
        let twins = &mut self.twins;
        let links = &self.links;
        if self.now >= twins.recheck_due {
            twins.recheck_due = self.now + self.options.link_timeout.times(RECHECK_TIMEOUTS);
            // A twin on a host that is down still exists, so it is kept until the link ends.
            twins.known.retain(|(_, host)| links.contains_key(host));
            for (group, host) in twins.known.clone() {
                twins.queue(host, group);
            }
        }
        twins.queues.retain(|host, queue| {
            let link = links.get(host);
            let can_answer = link.is_some_and(Link::can_answer);
            if can_answer
                && queue.asked.is_none()
                && queue.waiting.len() < GROUPS_MAX
                && let Some(from) = queue.all_from
            {
                let unopened = twins.unopened.range(from..).map(|(group, _)| *group);
                queue.refill(self.slots.groups_from(from), unopened);
            }
            can_answer && (queue.asked.is_some() || !queue.waiting.is_empty())
        });
        for host in Vec::from_iter(twins.queues.keys().copied()) {
            self.ask_about_twins(host);
        }
    }

    fn ask_about_twins(&mut self, host: NodeId) {
        let Some(queue) = self.twins.queues.get_mut(&host) else {
            return;
        };
        let question = queue.asked.get_or_insert_with(|| {
            let next = core::iter::from_fn(|| queue.waiting.pop_first());
            Question {
                call: self.random.next_u64(),
                groups: next.take(GROUPS_MAX).collect(),
                again: self.now,
            }
        });
        if self.now < question.again {
            return;
        }
        question.again = self.now + self.options.link_timeout;
        let call = question.call;
        let groups = question.groups.clone();
        let with_cluster = |group| Some((group, self.cluster_here(group)?));
        let groups = groups.into_iter().filter_map(with_cluster).collect();
        self.send(host, Content::AskClusters { call, groups });
    }

    pub(super) fn on_ask_clusters(
        &mut self,
        host: NodeId,
        call: u64,
        asked: &[(GroupId, ClusterId)],
    ) {
        let mut groups = Vec::new();
        for &(group, theirs) in asked {
            let Some(own) = self.cluster_here(group).filter(|own| *own != theirs) else {
                continue;
            };
            groups.push((group, own));
            // The question may be old, so only an answer counts as a finding.
            if theirs != ClusterId::NONE && !self.twins.known.contains(&(group, host)) {
                self.twins.queue(host, group);
            }
        }
        self.send(host, Content::OtherClusters { call, groups });
    }

    /// Handles an answer if it belongs to the search for twins.
    pub(super) fn note_twins(&mut self, host: NodeId, call: u64, found: &[(GroupId, ClusterId)]) {
        let queue = self.twins.queues.get_mut(&host);
        let question = queue.and_then(|queue| queue.asked.take_if(|asked| asked.call == call));
        let Some(question) = question else {
            return;
        };
        for group in question.groups {
            self.twins.known.remove(&(group, host));
        }
        for &(group, theirs) in found {
            // The replica here may have been replaced since the question.
            if self.cluster_here(group).is_some_and(|own| own != theirs) {
                self.twins.known.insert((group, host));
            }
        }
    }
}

impl Queue {
    /// Moves the groups for one question to `waiting`. Both lists ascend from `all_from`.
    fn refill(
        &mut self,
        opened: impl Iterator<Item = GroupId>,
        unopened: impl Iterator<Item = GroupId>,
    ) {
        let lowest = opened
            .take(GROUPS_MAX + 1)
            .chain(unopened.take(GROUPS_MAX + 1));
        let mut ascending = BTreeSet::from_iter(lowest).into_iter();
        self.waiting.extend(ascending.by_ref().take(GROUPS_MAX));
        self.all_from = ascending.next();
    }
}

impl Twins {
    fn queue(&mut self, host: NodeId, group: GroupId) {
        self.queues.entry(host).or_default().waiting.insert(group);
    }
}
