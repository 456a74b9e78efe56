//! The search for twins: replicas on other hosts that have the id of a group here, but belong to another cluster.
//!
//! A host asks about all of its groups when a link comes up, and about one group when its configuration changes. It asks
//! again while it knows a twin, so it also learns of its deletion. Idle groups without a twin cause no messages.
//!
//! Invariant: a group stays in the queue of a host until that host has answered for it, or its link goes down.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use rand_core::Rng;

use crate::collections::{IdMap, VecMap, set_of};
use crate::groups::Groups;
use crate::groups::protocol::link::Link;
use crate::groups::protocol::packet::Content;
use crate::primitives::{ClusterId, GroupId, Identity, NodeId, Time};
use crate::replica::StateMachine;

/// The most groups in one question, which then has less than 30 kB.
const GROUPS_MAX: usize = 1_000;
/// Link timeouts between two questions about a known twin.
const RECHECK_TIMEOUTS: u64 = 4;

/// The twins that a host knows, and the state of its search for others.
#[derive(Debug, Default)]
pub(in crate::groups) struct Twins {
    known: BTreeSet<Twin>,
    /// When the hosts are asked about the known twins again.
    recheck_due: Time,
    /// The stores of this host whose replicas the driver could not start.
    pub(in crate::groups) unopened: IdMap<GroupId, Identity>,
    /// The stores that the driver is making, after it has reserved their group ids.
    pub(in crate::groups) reserved: IdMap<GroupId, Identity>,
    /// The hosts that have to answer.
    queues: VecMap<NodeId, Queue>,
}

/// A replica on another host whose cluster differs from that of the group here. Twins are ordered by their group first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Twin {
    group: GroupId,
    host: NodeId,
}

/// The groups about which one host has to be asked.
#[derive(Debug, Default)]
struct Queue {
    waiting: BTreeSet<GroupId>,
    /// All groups from this id on wait, too. Copying their ids at once would delay the pulses of a host with many groups.
    all_from: Option<GroupId>,
    /// The question that has no answer yet. There is one at a time.
    asked: Option<Question>,
}

#[derive(Debug)]
struct Question {
    /// The random number that the answer repeats.
    call: u64,
    groups: Vec<GroupId>,
    /// When it is sent next.
    due: Time,
}

impl<S: StateMachine> Groups<S> {
    /// Returns a linked host whose replica of a group belongs to another cluster than the replica here. The two have the same
    /// id and different contents, so clients get answers of either. Delete one of the two groups.
    ///
    /// It is known a few pulses after the link has come up.
    #[must_use]
    pub fn twin(&self, group: GroupId) -> Option<NodeId> {
        let lowest = Twin {
            group,
            host: NodeId(0),
        };
        let highest = Twin {
            group,
            host: NodeId(u64::MAX),
        };
        let first = self.twins.known.range(lowest..=highest).next()?;
        Some(first.host)
    }

    /// Returns the cluster of this host's store of a group, unless there is none or it is blank.
    pub(super) fn cluster_here(&self, group: GroupId) -> Option<ClusterId> {
        let identity = match self.slots.of_group(group) {
            Some(slot_index) => self.slots[slot_index].replica.identity(),
            None => {
                let unopened = self.twins.unopened.get(&group);
                *unopened.or_else(|| self.twins.reserved.get(&group))?
            }
        };
        (identity.cluster != ClusterId::NONE).then_some(identity.cluster)
    }

    /// Records a store whose replica the driver could not start. Its group id counts as used, and it can have twins.
    pub(in crate::groups) fn on_store_without_replica(&mut self, identity: Identity) {
        self.twins.reserved.remove(&identity.group);
        self.twins.unopened.insert(identity.group, identity);
        self.compare_cluster(identity.group);
    }

    /// Queues all groups for questions to a host, because its link has come up. That replaces its earlier queue.
    pub(in crate::groups) fn compare_all_clusters(&mut self, host: NodeId) {
        let queue = Queue {
            all_from: Some(GroupId(0)),
            ..Queue::default()
        };
        self.twins.queues.insert(host, queue);
    }

    /// Queues a group for a question to each host whose link is up, because its replica may have joined a cluster.
    #[cold]
    pub(in crate::groups) fn compare_cluster(&mut self, group: GroupId) {
        for (host, link) in &self.links {
            if link.is_up() {
                self.twins.enqueue(*host, group);
            }
        }
    }

    /// Forgets the twins of a replica that is removed.
    pub(in crate::groups) fn forget_twins(&mut self, group: GroupId) {
        self.twins.known.retain(|twin| twin.group != group);
    }

    /// Sends each host its next question. It is called once in each `pulse_interval`.
    pub(in crate::groups) fn look_for_twins(&mut self) {
        if self.now >= self.twins.recheck_due {
            self.recheck_known_twins();
        }
        self.update_twin_queues();
        for host in Vec::from_iter(self.twins.queues.keys().copied()) {
            self.ask_about_twins(host);
        }
    }

    /// Queues the groups with known twins for another question, which shows whether the twins still exist.
    fn recheck_known_twins(&mut self) {
        let twins = &mut self.twins;
        twins.recheck_due = self.now + self.options.link_timeout.times(RECHECK_TIMEOUTS);
        // A twin on a host that is down still exists, so it is kept until the link ends.
        twins
            .known
            .retain(|twin| self.links.contains_key(&twin.host));
        for twin in twins.known.clone() {
            twins.enqueue(twin.host, twin.group);
        }
    }

    /// Fills each queue for its next question. Removes the queues that are finished, or whose host cannot answer.
    fn update_twin_queues(&mut self) {
        let twins = &mut self.twins;
        twins.queues.retain(|host, queue| {
            // The host is asked about all groups when its link comes up again.
            if !self.links.get(host).is_some_and(Link::is_up) {
                return false;
            }

            let needs_groups = queue.asked.is_none() && queue.waiting.len() < GROUPS_MAX;
            if needs_groups && let Some(from) = queue.all_from {
                let unopened = twins.unopened.keys_from(from);
                queue.refill(self.slots.groups_from(from), unopened);
            }
            queue.asked.is_some() || !queue.waiting.is_empty()
        });
    }

    /// Sends a host a new question about its waiting groups, or repeats one that has had no answer for a link timeout.
    fn ask_about_twins(&mut self, host: NodeId) {
        let Some(queue) = self.twins.queues.get_mut(&host) else {
            return;
        };
        let question = queue.asked.get_or_insert_with(|| {
            let lowest_first = core::iter::from_fn(|| queue.waiting.pop_first());
            Question {
                call: self.random.next_u64(),
                groups: lowest_first.take(GROUPS_MAX).collect(),
                due: self.now,
            }
        });
        if self.now < question.due {
            return;
        }
        question.due = self.now + self.options.link_timeout;

        // A group that is blank or gone here has no twin, so the message leaves it out.
        let call = question.call;
        let mut groups = Vec::new();
        for group in question.groups.clone() {
            if let Some(cluster) = self.cluster_here(group) {
                groups.push((group, cluster));
            }
        }
        self.send(host, Content::AskClusters { call, groups });
    }

    /// Answers a host with those of the `asked` groups that belong to another cluster here than the question names.
    ///
    /// A survey before a creation (`survey.rs`) names `ClusterId::NONE`, so it learns of any cluster. A ping, which only
    /// measures the delay (`campaigns/admission.rs`), names no groups.
    pub(in crate::groups) fn on_ask_clusters(
        &mut self,
        host: NodeId,
        call: u64,
        asked: &[(GroupId, ClusterId)],
    ) {
        if let [(group, ClusterId::NONE)] = *asked
            && self.withholds_answer(host, group)
        {
            return;
        }

        let mut groups = Vec::new();
        for &(group, their_cluster) in asked {
            let Some(own_cluster) = self.cluster_here(group) else {
                continue;
            };
            if own_cluster == their_cluster {
                continue;
            }
            groups.push((group, own_cluster));

            // The asking host seems to have a twin. Its question may be old, so this host asks back: only an answer counts.
            let is_twin = their_cluster != ClusterId::NONE;
            if is_twin && !self.twins.known.contains(&Twin { group, host }) {
                self.twins.enqueue(host, group);
            }
        }
        self.send(host, Content::OtherClusters { call, groups });
    }

    /// Updates the known twins if an answer belongs to the open question to its host. `found` has the groups that belong to
    /// another cluster there.
    pub(in crate::groups) fn note_twins(
        &mut self,
        host: NodeId,
        call: u64,
        found: &[(GroupId, ClusterId)],
    ) {
        let Some(queue) = self.twins.queues.get_mut(&host) else {
            return;
        };
        let Some(question) = queue.asked.take_if(|asked| asked.call == call) else {
            return;
        };

        // The answer replaces all that was known about the groups of the question.
        for group in question.groups {
            self.twins.known.remove(&Twin { group, host });
        }
        for &(group, their_cluster) in found {
            // The replica here may have been replaced since the question.
            if self
                .cluster_here(group)
                .is_some_and(|own| own != their_cluster)
            {
                self.twins.known.insert(Twin { group, host });
            }
        }
    }
}

impl Queue {
    /// Moves the lowest [`GROUPS_MAX`] groups from `all_from` on to `waiting`, and advances `all_from` to the next one.
    ///
    /// `opened` has the groups with a replica, and `unopened` those with only a store. Both ascend from `all_from`.
    fn refill(
        &mut self,
        opened: impl Iterator<Item = GroupId>,
        unopened: impl Iterator<Item = GroupId>,
    ) {
        // One more group than fits is the next value of `all_from`.
        let opened = opened.take(GROUPS_MAX + 1);
        let unopened = unopened.take(GROUPS_MAX + 1);
        let mut ascending = set_of(opened.chain(unopened)).into_iter();

        self.waiting.extend(ascending.by_ref().take(GROUPS_MAX));
        self.all_from = ascending.next();
    }
}

impl Twins {
    /// Notes that a host has to be asked about a group.
    fn enqueue(&mut self, host: NodeId, group: GroupId) {
        self.queues.get_or_default(host).waiting.insert(group);
    }
}
