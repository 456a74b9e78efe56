//! Collects what the hosts have of a range of groups. Every procedure decides from such an inventory.
//!
//! Invariant: a host counts as having no store of a group only if it has answered for the whole range.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use core::ops::RangeInclusive;

use crate::membership::configuration::Configuration;
use crate::types::{ClusterId, GroupId, NodeId, Time};

use super::context::Context;
use super::interface::{GroupHosts, GroupInfo, Obstacle};
use super::messages::{Claim, Leading, Order, Page, View};

/// Link timeouts for which an inventory waits for a page, and for a link that is new or has just gone down. That allows for a few
/// lost messages, and for the restart of a host.
const PATIENCE_TIMEOUTS: u64 = 8;
/// Link timeouts for which a new procedure waits for a host that has long been silent. An operator may just have started it.
const GRACE_TIMEOUTS: u64 = 4;

pub(super) const ALL_GROUPS: RangeInclusive<GroupId> = GroupId(0)..=GroupId(u64::MAX);

/// An inventory in progress.
#[derive(Debug)]
pub(super) struct Collector {
    call: u64,
    groups: RangeInclusive<GroupId>,
    claim: Option<Claim>,
    awaited: BTreeMap<NodeId, Cursor>,
    found: Inventory,
    has_next_round: bool,
    /// The groups that the first of two rounds has found.
    earlier: BTreeMap<GroupId, Stores>,
}

/// The next page of one host.
#[derive(Debug)]
struct Cursor {
    first: GroupId,
    /// When it was first due.
    since: Time,
    ask_at: Time,
}

#[derive(Debug, Default)]
pub(super) struct Inventory {
    pub(super) groups: BTreeMap<GroupId, Stores>,
    /// The hosts that have answered, each with the hosts to which its links are up.
    pub(super) answered: BTreeMap<NodeId, Vec<NodeId>>,
    pub(super) silent: BTreeSet<NodeId>,
    /// The hosts whose disks are full, whether or not a replica has noticed it.
    pub(super) full: BTreeSet<NodeId>,
    /// Whether a host has kept it waiting for a link timeout, in which the answers of the others have aged.
    pub(super) has_aged: bool,
}

/// The stores of one group, by their hosts. Each was looked at at another moment.
#[derive(Debug, Default)]
pub(super) struct Stores(pub(super) BTreeMap<NodeId, View>);

/// The leader of a group.
#[derive(Clone, Copy, Debug)]
pub(super) struct Leader<'a> {
    pub(super) host: NodeId,
    pub(super) view: &'a View,
    pub(super) leading: &'a Leading,
}

impl Collector {
    /// Begins an inventory of all linked hosts.
    pub(super) fn of_all_hosts(context: &mut Context<'_>, groups: RangeInclusive<GroupId>) -> Self {
        let hosts = Vec::from_iter(context.hosts());
        Self::new(context, &hosts, groups)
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

    pub(super) fn new(
        context: &mut Context<'_>,
        hosts: &[NodeId],
        groups: RangeInclusive<GroupId>,
    ) -> Self {
        let cursor = || Cursor {
            first: *groups.start(),
            since: context.now,
            ask_at: context.now,
        };
        Self {
            awaited: hosts.iter().map(|host| (*host, cursor())).collect(),
            call: context.new_call(),
            groups,
            claim: None,
            found: Inventory::default(),
            has_next_round: false,
            earlier: BTreeMap::new(),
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

    /// Takes a page with the number of this call, unless it is a repetition.
    pub(super) fn add(&mut self, now: Time, host: NodeId, page: Page) {
        let cursor = self.awaited.get_mut(&host);
        let Some(cursor) = cursor.filter(|cursor| cursor.first == page.first) else {
            return;
        };
        self.found.full.extend(page.is_disk_full.then_some(host));
        for (group, view) in page.views {
            let stores = self.found.groups.entry(group).or_default();
            stores.0.insert(host, view);
        }
        if let Some(first) = page.next {
            *cursor = Cursor {
                first,
                since: now,
                ask_at: now,
            };
        } else {
            self.awaited.remove(&host);
            self.found.answered.insert(host, page.linked);
        }
    }

    /// Asks for the pages that are due, and returns the inventory once no host is worth waiting for.
    ///
    /// # Errors
    ///
    /// If a host cannot be asked, because it runs an earlier release.
    pub(super) fn poll(
        &mut self,
        context: &mut Context<'_>,
    ) -> Result<Option<Inventory>, Obstacle> {
        let patience = context.timeouts(PATIENCE_TIMEOUTS);
        self.awaited.retain(|host, _| !context.has_left(*host));
        for (&host, cursor) in &mut self.awaited {
            context.check_version(host)?;
            let link = context.links.get(&host);
            let alive_at = link.map_or(context.now, |link| link.heard.max(link.created));
            self.found.has_aged |= context.now >= cursor.since + context.timeouts(1);
            let grace_ends = context.begun + context.timeouts(GRACE_TIMEOUTS);
            if context.has_reached(grace_ends.max(cursor.since.min(alive_at) + patience)) {
                self.found.silent.insert(host);
            } else if context.has_reached(cursor.ask_at) {
                cursor.ask_at = context.now + context.timeouts(1);
                context.has_reached(cursor.ask_at);
                let order = Order::Inspect {
                    call: self.call,
                    first: cursor.first,
                    last: *self.groups.end(),
                    claim: self.claim.map(|claim| (claim, context.now - context.begun)),
                };
                context.send(host, order);
            }
        }
        self.awaited
            .retain(|host, _| !self.found.silent.contains(host));
        if !self.awaited.is_empty() {
            return Ok(None);
        }
        let mut found = core::mem::take(&mut self.found);
        if self.has_next_round {
            self.begin_next_round(context, found);
            return self.poll(context);
        }
        for (group, stores) in core::mem::take(&mut self.earlier) {
            found.groups.entry(group).or_insert(stores);
        }
        Ok(Some(found))
    }

    fn begin_next_round(&mut self, context: &mut Context<'_>, first: Inventory) {
        // A silent host stays so: the claim would reach it only after the others have answered again.
        let hosts = Vec::from_iter(context.hosts().filter(|host| !first.silent.contains(host)));
        *self = Self {
            claim: self.claim,
            ..Self::new(context, &hosts, self.groups.clone())
        };
        self.found.silent = first.silent;
        // Once a claim has stopped the moves of a group, its absence means that it was removed.
        if self.claim.is_none() {
            self.earlier = first.groups;
        }
    }
}

impl Inventory {
    pub(super) fn has_answered(&self, host: NodeId) -> bool {
        self.answered.contains_key(&host)
    }
}

impl Stores {
    pub(super) fn iter(&self) -> impl Iterator<Item = (NodeId, &View)> {
        self.0.iter().map(|(host, view)| (*host, view))
    }

    pub(super) fn at(&self, host: NodeId) -> Option<&View> {
        self.0.get(&host)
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
        let of_leader = self.leader().map(|leader| leader.view);
        of_leader.or_else(|| {
            let views = self.0.values();
            views.max_by_key(|view| (view.cluster().is_some(), view.configured()))
        })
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

    pub(super) fn info(&self, group: GroupId) -> GroupInfo {
        let latest = self.latest();
        GroupInfo {
            group,
            cluster: latest.and_then(View::cluster).unwrap_or(ClusterId::NONE),
            hosts: latest.map_or_else(GroupHosts::default, |view| hosts_of(&view.configuration)),
            leader: self.leader().map(|leader| leader.host),
            stores: self.0.keys().copied().collect(),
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
