//! Plans the transfers that even out the numbers of leaders.
//!
//! Each step finds a chain of transfers from a host to one with at least two leaders fewer, as an augmenting path does in a
//! matching. A chain is needed where the two have no group in common.
//!
//! Each pass of a balancing plans from a new inventory (`leadership.rs`). It carries out the plan for `Targets::Fit`, and only
//! reports the one for `Targets::Answering` as the work that is left.
//!
//! Invariant: each step lowers the sum of the squares of these numbers, and no group moves twice in one plan.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use crate::collections::VecMap;
use crate::primitives::{GroupId, NodeId};

use super::inventory::{Inventory, Leader, Stores};
use super::transfers::Transfer;

/// The most transfers in one plan, which limits the time for making it.
const TRANSFERS_MAX: usize = 2_048;
/// The least difference between the numbers of leaders of two hosts that a chain reduces. With 1, it would only swap them.
const DIFFERENCE_MIN: usize = 2;

/// The voters that a plan may give leadership to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Targets {
    /// Those that are healthy and up to date.
    Fit,
    /// All on hosts that answer. Such a plan shows whether anything is left to do.
    Answering,
}

/// The state of a plan in the making.
struct Planner {
    /// The number of groups that each host leads after the transfers so far.
    leaders: VecMap<NodeId, usize>,
    /// For each host and each other one, the groups that the first can give to the second.
    offers: VecMap<NodeId, VecMap<NodeId, Vec<GroupId>>>,
    /// The groups that the plan already moves. They may still be listed in `offers`.
    moved: BTreeSet<GroupId>,
}

/// A possible transfer.
#[derive(Clone, Copy)]
struct Offer {
    group: GroupId,
    from: NodeId,
    to: NodeId,
}

/// Returns the transfers that make the numbers of leaders as even as possible, or about [`TRANSFERS_MAX`] of them.
pub(super) fn plan(inventory: &Inventory, targets: Targets) -> Vec<Transfer> {
    let mut planner = Planner::new(inventory, targets);
    let mut transfers = Vec::new();
    // The hosts that may still be able to give a leadership away.
    let mut givers = Vec::from_iter(planner.offers.keys().copied());
    while transfers.len() < TRANSFERS_MAX
        && let Some(&busiest) = givers.iter().max_by_key(|host| planner.leaders_of(**host))
    {
        match planner.find_chain(busiest) {
            Some(chain) => planner.add_chain(&chain, &mut transfers),
            None => givers.retain(|host| *host != busiest),
        }
    }
    transfers
}

/// Returns the hosts that may take over a group. Any with less than the highest priority would be asked to give it back.
fn successors(stores: &Stores, leader: Leader<'_>, targets: Targets) -> Vec<NodeId> {
    let mut candidates = Vec::new();
    // The leader's own priority counts, too. A node of priority 0 leads only if it has to.
    let mut highest = leader.view.priority.max(1);
    for voter in &leader.view.configuration.voters {
        let Some(view) = stores.at(voter.node) else {
            continue;
        };
        let is_target = match targets {
            Targets::Fit => view.is_fit && leader.leading.has_successor(*voter),
            Targets::Answering => true,
        };
        if is_target && voter.node != leader.host {
            candidates.push((voter.node, view.priority));
            highest = highest.max(view.priority);
        }
    }

    let best = candidates
        .into_iter()
        .filter(|(_, priority)| *priority == highest);
    best.map(|(host, _)| host).collect()
}

impl Planner {
    /// Counts the leaders of each host, and collects the transfers that are possible.
    fn new(inventory: &Inventory, targets: Targets) -> Self {
        let mut planner = Self {
            leaders: inventory.answered.keys().map(|host| (*host, 0)).collect(),
            offers: VecMap::new(),
            moved: BTreeSet::new(),
        };
        for (group, stores) in &inventory.groups {
            let Some(leader) = stores.leader() else {
                continue;
            };
            *planner.leaders.get_or_default(leader.host) += 1;
            let offers = planner.offers.get_or_default(leader.host);
            for host in successors(stores, leader, targets) {
                offers.get_or_default(host).push(*group);
            }
        }
        planner
    }

    fn leaders_of(&self, host: NodeId) -> usize {
        self.leaders.get(&host).copied().unwrap_or(0)
    }

    /// Returns the shortest chain from `start` to a host with at least two leaders fewer, with its last transfer first.
    fn find_chain(&mut self, start: NodeId) -> Option<Vec<Offer>> {
        // A breadth-first search: each round reaches the hosts that are one more transfer away.
        let mut reached_by: VecMap<NodeId, Offer> = VecMap::new();
        let mut frontier = Vec::from([start]);
        let end = loop {
            let mut next = Vec::new();
            for from in frontier {
                for offer in self.offers_of(from) {
                    if offer.to != start && !reached_by.contains_key(&offer.to) {
                        reached_by.insert(offer.to, offer);
                        next.push(offer.to);
                    }
                }
            }
            // There is no chain if a round reaches no further host.
            let idlest = *next.iter().min_by_key(|host| self.leaders_of(**host))?;
            if self.leaders_of(idlest) + DIFFERENCE_MIN <= self.leaders_of(start) {
                break idlest;
            }
            frontier = next;
        };

        // The way back ends at `start`, which no offer has reached.
        let mut chain = Vec::new();
        let mut host = end;
        while let Some(offer) = reached_by.get(&host) {
            chain.push(*offer);
            host = offer.from;
        }
        Some(chain)
    }

    /// Appends the transfers of a chain to `transfers`, and counts them as done. A host in its middle gets one group and gives
    /// another, so only the numbers at its ends change.
    fn add_chain(&mut self, chain: &[Offer], transfers: &mut Vec<Transfer>) {
        for &Offer { group, from, to } in chain {
            *self.leaders.get_or_default(from) -= 1;
            *self.leaders.get_or_default(to) += 1;
            self.moved.insert(group);
            transfers.push(Transfer {
                group,
                from,
                to: Some(to),
            });
        }
    }

    /// Returns one possible transfer from a host to each other one. It drops the groups that have moved from the offers on its way.
    fn offers_of(&mut self, from: NodeId) -> Vec<Offer> {
        let mut offers = Vec::new();
        let Some(by_receiver) = self.offers.get_mut(&from) else {
            return offers;
        };
        for (&to, groups) in by_receiver {
            while groups
                .last()
                .is_some_and(|group| self.moved.contains(group))
            {
                groups.pop();
            }
            if let Some(&group) = groups.last() {
                offers.push(Offer { group, from, to });
            }
        }
        offers
    }
}
