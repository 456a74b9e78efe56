//! Plans the transfers that even out the numbers of leaders.
//!
//! Each step finds a chain of transfers from a host to one with at least two leaders fewer, as an augmenting path does in a
//! matching. A chain is needed where the two have no group in common.
//!
//! Invariant: each step lowers the sum of the squares of these numbers, and no group moves twice in one plan.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use crate::types::{GroupId, Member, NodeId};

use super::inventory::{Inventory, Leader, Stores};
use super::transfers::Transfer;

/// The most transfers in one plan, which limits the time for making it.
const TRANSFERS_MAX: usize = 2_048;

/// The voters that a plan may give leadership to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Targets {
    /// Those that are healthy and up to date.
    Fit,
    /// All on hosts that answer. Such a plan shows whether anything is left to do.
    Answering,
}

struct Planner {
    leaders: BTreeMap<NodeId, usize>,
    /// For each host and each other one, the groups that the first can give to the second.
    offers: BTreeMap<NodeId, BTreeMap<NodeId, Vec<GroupId>>>,
    moved: BTreeSet<GroupId>,
}

pub(super) fn plan(inventory: &Inventory, targets: Targets) -> Vec<Transfer> {
    let mut planner = Planner {
        leaders: inventory.answered.keys().map(|host| (*host, 0)).collect(),
        offers: BTreeMap::new(),
        moved: BTreeSet::new(),
    };
    for (group, stores) in &inventory.groups {
        let Some(leader) = stores.leader() else {
            continue;
        };
        *planner.leaders.entry(leader.host).or_default() += 1;
        let offers = planner.offers.entry(leader.host).or_default();
        for host in successors(stores, leader, targets) {
            offers.entry(host).or_default().push(*group);
        }
    }
    let mut transfers = Vec::new();
    let mut givers = Vec::from_iter(planner.offers.keys().copied());
    while transfers.len() < TRANSFERS_MAX
        && let Some(&busiest) = givers.iter().max_by_key(|host| planner.leaders_of(**host))
    {
        match planner.take_chain(busiest) {
            Some(chain) => transfers.extend(chain),
            None => givers.retain(|host| *host != busiest),
        }
    }
    transfers
}

/// Returns the hosts that may take over a group. Any with less than the highest priority would be asked to give it back.
fn successors(stores: &Stores, leader: Leader<'_>, targets: Targets) -> Vec<NodeId> {
    let priority_of = |voter: &Member| {
        let view = stores.at(voter.node)?;
        let mut up_to_date = leader.leading.successors.iter();
        let is_fit = view.is_fit && up_to_date.any(|(member, _)| member == voter);
        let is_target = voter.node != leader.host && (is_fit || targets == Targets::Answering);
        is_target.then_some((voter.node, view.priority))
    };
    let voters = leader.view.configuration.voters.iter();
    let voters = Vec::from_iter(voters.filter_map(priority_of));
    // A node of priority 0 leads only if it has to.
    let lowest = leader.view.priority.max(1);
    let highest = voters
        .iter()
        .map(|(_, priority)| *priority)
        .fold(lowest, u32::max);
    let best = voters
        .into_iter()
        .filter(|(_, priority)| *priority == highest);
    best.map(|(host, _)| host).collect()
}

impl Planner {
    fn leaders_of(&self, host: NodeId) -> usize {
        self.leaders.get(&host).copied().unwrap_or(0)
    }

    /// Finds the shortest chain from a host to one with at least two leaders fewer, and counts it as done.
    fn take_chain(&mut self, start: NodeId) -> Option<Vec<Transfer>> {
        let mut reached_by: BTreeMap<NodeId, Transfer> = BTreeMap::new();
        let mut frontier = Vec::from([start]);
        let end = loop {
            let mut next = Vec::new();
            for transfer in frontier.iter().flat_map(|from| self.offers_of(*from)) {
                if let Some(to) = transfer.to
                    && to != start
                    && !reached_by.contains_key(&to)
                {
                    reached_by.insert(to, transfer);
                    next.push(to);
                }
            }
            let idlest = *next.iter().min_by_key(|host| self.leaders_of(**host))?;
            if self.leaders_of(idlest) + 2 <= self.leaders_of(start) {
                break idlest;
            }
            frontier = next;
        };
        *self.leaders.entry(start).or_default() -= 1;
        *self.leaders.entry(end).or_default() += 1;
        let earlier = |transfer: &Transfer| reached_by.get(&transfer.from).copied();
        let chain = Vec::from_iter(core::iter::successors(
            reached_by.get(&end).copied(),
            earlier,
        ));
        self.moved
            .extend(chain.iter().map(|transfer| transfer.group));
        Some(chain)
    }

    /// Returns one possible transfer from a host to each other one.
    fn offers_of(&mut self, from: NodeId) -> Vec<Transfer> {
        let mut transfers = Vec::new();
        for (to, groups) in self.offers.get_mut(&from).into_iter().flatten() {
            while groups.pop_if(|group| self.moved.contains(group)).is_some() {}
            transfers.extend(groups.last().map(|group| Transfer {
                group: *group,
                from,
                to: Some(*to),
            }));
        }
        transfers
    }
}
