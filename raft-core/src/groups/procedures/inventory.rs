//! Collects what the hosts have of a range of groups. Every procedure decides from such an inventory.
//!
//! A procedure polls its `Collector` after each answer and at the times that it has scheduled in the `Context`. A `View` is the
//! state of one group on one host, and a `Page` has some of a host's views. A store is *blank* while it belongs to no cluster.
//!
//! Invariant: a host counts as having no store of a group only if it has answered for the whole range.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use core::ops::RangeInclusive;

use crate::collections::{IdMap, VecMap};
use crate::groups::interface::procedures::{GroupHosts, GroupInfo};
use crate::groups::protocol::messages::{Claim, Leading, Order, Page, View};
use crate::membership::configuration::Configuration;
use crate::primitives::{ClusterId, GroupId, NodeId, Time};

use super::context::Context;

/// Link timeouts for which an inventory waits for a page, and for a link that is new or has just gone down. That allows for a few
/// lost messages, and for the restart of a host.
const WAIT_TIMEOUTS: u64 = 8;
/// Link timeouts for which a new procedure waits for a host that has long been silent. An operator may just have started it.
const GRACE_TIMEOUTS: u64 = 4;

pub(super) const ALL_GROUPS: RangeInclusive<GroupId> = GroupId(0)..=GroupId(u64::MAX);

/// An inventory in progress. It asks each host for one page of stores after the other, in one round or in two.
#[derive(Debug)]
pub(super) struct Collector {
    /// The number in the orders of this round.
    call: u64,
    groups: RangeInclusive<GroupId>,
    /// The work that each order takes from the older procedures of its receiver.
    claim: Option<Claim>,
    /// The hosts that have not sent their last page, and are still waited for.
    awaited: VecMap<NodeId, Cursor>,
    /// Whether it also asks the hosts that become known meanwhile, as from the answers of others.
    asks_all_hosts: bool,
    found: Inventory,
    has_next_round: bool,
    /// The groups that the first of two rounds has found.
    earlier: IdMap<GroupId, Stores>,
}

/// The next page of one host.
#[derive(Debug)]
struct Cursor {
    first: GroupId,
    /// When it was first due.
    since: Time,
    /// When it is asked for, or asked for again.
    ask_at: Time,
}

/// The stores that the hosts have of a range of groups.
#[derive(Debug, Default)]
pub(super) struct Inventory {
    pub(super) groups: IdMap<GroupId, Stores>,
    /// The hosts that have answered, each with the hosts to which its links are up.
    pub(super) answered: VecMap<NodeId, Vec<NodeId>>,
    /// The hosts that have not sent all pages in time.
    pub(super) silent: BTreeSet<NodeId>,
    /// The hosts whose disks are full, whether or not a replica has noticed it.
    pub(super) full: BTreeSet<NodeId>,
    /// The hosts that are closed to new replicas.
    pub(super) closed: BTreeSet<NodeId>,
    /// Whether a host has kept it waiting for a link timeout, in which the answers of the others have aged.
    pub(super) has_aged: bool,
    /// This host, if those that have answered are no majority of the hosts.
    pub(super) cut_off: Option<NodeId>,
}

/// The stores of one group, by their hosts. Each was looked at at another moment.
#[derive(Debug, Default)]
pub(super) struct Stores {
    views: VecMap<NodeId, View>,
}

/// The leader of a group.
#[derive(Clone, Copy, Debug)]
pub(super) struct Leader<'a> {
    pub(super) host: NodeId,
    pub(super) view: &'a View,
    pub(super) leading: &'a Leading,
}

impl Cursor {
    /// Returns the cursor for a page that is due now.
    const fn new(first: GroupId, now: Time) -> Self {
        Self {
            first,
            since: now,
            ask_at: now,
        }
    }

    /// Returns when its host counts as silent, unless the page arrives before.
    fn deadline(&self, context: &Context<'_>, host: NodeId) -> Time {
        // `heard` is the last time at which the link was known to work. `context.begun` is the start of the whole procedure.
        let alive_at = match context.links.get(&host) {
            Some(link) => link.heard.max(link.created),
            // This host has no link to itself.
            None => context.now,
        };
        // A host that was silent before the page was due has used up some of the timeout, or all of it.
        let silent_since = self.since.min(alive_at);
        let wait_ends = silent_since + context.link_timeouts(WAIT_TIMEOUTS);
        let grace_ends = context.begun + context.link_timeouts(GRACE_TIMEOUTS);
        wait_ends.max(grace_ends)
    }
}

impl Collector {
    /// Begins an inventory of all linked hosts.
    pub(super) fn of_all_hosts(context: &mut Context<'_>, groups: RangeInclusive<GroupId>) -> Self {
        Self {
            asks_all_hosts: true,
            ..Self::new(context, &[], groups)
        }
    }

    /// Begins an inventory of all linked hosts, which also supersedes their older procedures.
    pub(super) fn claiming(context: &mut Context<'_>, claim: Claim) -> Self {
        let groups = match claim {
            Claim::Group(group) => group..=group,
            Claim::Host(_) => ALL_GROUPS,
        };
        Self {
            claim: Some(claim),
            ..Self::of_all_hosts(context, groups)
        }
    }

    /// Begins an inventory of these hosts. The first [`Collector::poll`] asks them.
    pub(super) fn new(
        context: &mut Context<'_>,
        hosts: &[NodeId],
        groups: RangeInclusive<GroupId>,
    ) -> Self {
        let cursor = || Cursor::new(*groups.start(), context.now);
        Self {
            awaited: hosts.iter().map(|host| (*host, cursor())).collect(),
            call: context.new_call(),
            groups,
            claim: None,
            asks_all_hosts: false,
            found: Inventory::default(),
            has_next_round: false,
            earlier: IdMap::new(),
        }
    }

    /// Lets it ask the hosts a second time, after their first answers.
    ///
    /// A group that moves can be on none of its hosts when they answer, and an older procedure moves groups until the claim reaches
    /// it. The second round sees the result of both.
    pub(super) const fn twice(mut self) -> Self {
        self.has_next_round = true;
        self
    }

    pub(super) const fn call(&self) -> u64 {
        self.call
    }

    /// Takes a page with the number of this call, unless it is a repetition or its host is no longer waited for.
    pub(super) fn add(&mut self, now: Time, host: NodeId, page: Page) {
        let Some(cursor) = self.awaited.get_mut(&host) else {
            return;
        };
        if cursor.first != page.first {
            return;
        }

        if page.is_disk_full {
            self.found.full.insert(host);
        }
        if page.is_closed {
            self.found.closed.insert(host);
        }
        for (group, view) in page.views {
            let stores = self.found.groups.get_or_default(group);
            stores.views.insert(host, view);
        }

        if let Some(next) = page.next {
            *cursor = Cursor::new(next, now);
        } else {
            self.awaited.remove(&host);
            self.found.answered.insert(host, page.linked);
        }
    }

    /// Asks for the pages that are due, and returns the inventory once no host is worth waiting for.
    pub(super) fn poll(&mut self, context: &mut Context<'_>) -> Option<Inventory> {
        self.ask_hosts(context);
        if !self.awaited.is_empty() {
            return None;
        }

        let mut found = core::mem::take(&mut self.found);
        if self.has_next_round {
            self.begin_next_round(context, found);
            return self.poll(context);
        }
        // A group that only the first round has seen may have been moving during the second.
        for (group, stores) in core::mem::take(&mut self.earlier) {
            found.groups.get_or_insert_with(group, || stores);
        }
        if context.is_minority(|host| found.has_answered(host)) {
            found.cut_off = Some(context.node);
        }
        Some(found)
    }

    /// Sends the orders for the pages that are due, and stops waiting for hosts that have left or are silent.
    fn ask_hosts(&mut self, context: &mut Context<'_>) {
        if self.asks_all_hosts {
            self.await_new_hosts(context);
        }
        // A host that is gone for good does not count as silent, or no procedure would ever be complete.
        self.awaited.retain(|host, _| !context.has_left(*host));

        let timeout = context.link_timeouts(1);
        for (&host, cursor) in &mut self.awaited {
            if context.now >= cursor.since + timeout {
                self.found.has_aged = true;
            }

            let deadline = cursor.deadline(context, host);
            if context.is_due_or_schedule(deadline) {
                self.found.silent.insert(host);
            } else if context.knows_version_of(host) && context.is_due_or_schedule(cursor.ask_at) {
                // The order or its answer may be lost, so it is repeated.
                cursor.ask_at = context.now + timeout;
                context.schedule(cursor.ask_at);
                let age = context.now - context.begun;
                let order = Order::Inspect {
                    call: self.call,
                    first: cursor.first,
                    last: *self.groups.end(),
                    claim: self.claim.map(|claim| (claim, age)),
                };
                context.send(host, order);
            }
        }

        self.awaited
            .retain(|host, _| !self.found.silent.contains(host));
    }

    /// Begins to wait for each linked host that this round has not asked yet.
    fn await_new_hosts(&mut self, context: &Context<'_>) {
        for host in context.hosts() {
            if !self.found.has_answered(host) && !self.found.silent.contains(&host) {
                let cursor = Cursor::new(*self.groups.start(), context.now);
                self.awaited.get_or_insert(host, cursor);
            }
        }
    }

    /// Starts over with a new call, for the second and last round. `first` is the result of the first one.
    fn begin_next_round(&mut self, context: &mut Context<'_>, first: Inventory) {
        // A silent host stays so. The claim would reach it only after the others have answered again. Without a claim, too, a host
        // that answers in only one round could miss a moving group.
        *self = Self {
            claim: self.claim,
            ..Self::of_all_hosts(context, self.groups.clone())
        };
        self.found.silent = first.silent;
        // Once a claim has stopped the moves of a group, its absence means that it was removed.
        if self.claim.is_none() {
            self.earlier = first.groups;
        }
    }
}

impl Inventory {
    /// Returns whether a host has sent all of its pages.
    pub(super) fn has_answered(&self, host: NodeId) -> bool {
        self.answered.contains_key(&host)
    }

    /// Returns whether a host was not asked although it runs, as the link of another host shows. The lists of hosts differ then.
    pub(super) fn has_overlooked(&self, host: NodeId) -> bool {
        let was_asked = self.has_answered(host) || self.silent.contains(&host);
        !was_asked && self.is_reached_by_others(host)
    }

    /// Returns whether a host runs, as the link of one that has answered shows.
    pub(super) fn is_reached_by_others(&self, host: NodeId) -> bool {
        self.answered.values().any(|linked| linked.contains(&host))
    }

    /// Marks all replicas of a host as unfit, whatever they know themselves.
    pub(super) fn mark_unfit(&mut self, host: NodeId) {
        for stores in self.groups.values_mut() {
            if let Some(view) = stores.views.get_mut(&host) {
                view.is_fit = false;
            }
        }
    }
}

impl Stores {
    /// Returns the hosts that have the group, each with its view of it.
    pub(super) fn iter(&self) -> impl Iterator<Item = (NodeId, &View)> {
        self.views.iter().map(|(host, view)| (*host, view))
    }

    /// Returns the view of a host; `None` if it lacks the group, or has not answered.
    pub(super) fn at(&self, host: NodeId) -> Option<&View> {
        self.views.get(&host)
    }

    /// Returns whether a host has the group, and its view fulfills a condition.
    pub(super) fn has_at(&self, host: NodeId, condition: impl FnOnce(&View) -> bool) -> bool {
        self.at(host).is_some_and(condition)
    }

    /// Returns whether any store is more than blank. A group that has only blank stores is being created.
    pub(super) fn has_cluster(&self) -> bool {
        self.views.values().any(|view| view.cluster().is_some())
    }

    /// Returns the leader with the highest term. It may have been deposed since.
    pub(super) fn leader(&self) -> Option<Leader<'_>> {
        let leaders = self.iter().filter_map(|(host, view)| {
            let leading = view.leading.as_ref()?;
            Some(Leader {
                host,
                view,
                leading,
            })
        });
        leaders.max_by_key(|leader| leader.leading.term)
    }

    /// Returns the view with the latest configuration: that of the leader, if there is one.
    pub(super) fn latest(&self) -> Option<&View> {
        if let Some(leader) = self.leader() {
            return Some(leader.view);
        }
        // Any store of a cluster comes before a blank one.
        let views = self.views.values();
        views.max_by_key(|view| (view.cluster().is_some(), view.configured()))
    }

    /// Returns two hosts whose stores belong to different clusters.
    pub(super) fn twins(&self) -> Option<(NodeId, NodeId)> {
        let mut clusters = self
            .iter()
            .filter_map(|(host, view)| Some((host, view.cluster()?)));
        let (first, cluster) = clusters.next()?;
        let (second, _) = clusters.find(|(_, other)| *other != cluster)?;
        Some((first, second))
    }

    /// Describes the group for a list.
    pub(super) fn info(&self, group: GroupId) -> GroupInfo {
        let latest = self.latest();
        GroupInfo {
            group,
            cluster: latest.and_then(View::cluster).unwrap_or(ClusterId::NONE),
            hosts: latest.map_or_else(GroupHosts::default, |view| hosts_of(&view.configuration)),
            leader: self.leader().map(|leader| leader.host),
            stores: self.views.keys().copied().collect(),
        }
    }
}

/// Returns the hosts of the members. A host whose lost voter is being replaced also has a learner, and counts as a voter.
pub(super) fn hosts_of(configuration: &Configuration) -> GroupHosts {
    let mut hosts = GroupHosts::of_voters(configuration.voters.iter().map(|voter| voter.node));
    for learner in &configuration.learners {
        if !hosts.iter().any(|host| host == learner.node) {
            hosts.learners.push(learner.node);
        }
    }
    hosts
}
