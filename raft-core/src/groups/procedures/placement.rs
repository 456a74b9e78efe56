//! Decides the next step that brings one group to its goal, from an inventory alone.
//!
//! The order is: create the missing stores, exchange the members in one joint change, delete the stores that are left over. A
//! joint change (§6) keeps the old voters until the new ones have caught up, so the group never survives fewer failures than
//! both before and after.
//!
//! Invariant: only a store that is missing from a committed configuration is deleted, unless the whole group is removed.

use alloc::collections::BTreeSet;
use alloc::string::String;
use alloc::vec::Vec;

use crate::membership::change::{MemberChange, MembershipChange};
use crate::membership::configuration::Configuration;
use crate::quorum::Tally;
use crate::types::{Member, NodeId};
use crate::versions::Versions;

use super::interface::{GroupHosts, Obstacle};
use super::inventory::{Inventory, Leader, Stores, hosts_of};
use super::messages::{Membership, StoreState, View};

/// The wanted state of a group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Goal {
    Hosts(GroupHosts),
    /// The member on `from` gives its place to the first suitable host. This goal is relative to the present members, so two
    /// calls that prefer different hosts do not undo each other's work.
    Exchange {
        from: NodeId,
        to: Vec<NodeId>,
    },
    Removed,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Step {
    Done,
    Fail(Obstacle),
    /// Look again soon. This is the error if nothing changes.
    Wait(Obstacle),
    /// Look again, for as long as the leader lets new voters catch up.
    WaitForCatchUp,
    CreateStores(Vec<NodeId>),
    Reconfigure {
        leader: Member,
        change: MembershipChange,
        newcomers: Vec<(Member, Versions)>,
    },
    Discard(Vec<(NodeId, StoreState)>),
}

impl Goal {
    /// Returns whether it may put a replica on a host, or empties that host.
    pub(super) fn involves(&self, host: NodeId) -> bool {
        match self {
            Self::Hosts(hosts) => hosts.iter().any(|wanted| wanted == host),
            Self::Exchange { from, to } => *from == host || to.contains(&host),
            Self::Removed => false,
        }
    }

    pub(super) fn next_step(&self, stores: &Stores, inventory: &Inventory) -> Step {
        let planned = match self {
            Self::Hosts(hosts) => place(stores, inventory, |_| Ok(hosts.clone())),
            Self::Exchange { from, to } => {
                let has_room = |host: &NodeId| !inventory.full.contains(host);
                let roomy = Vec::from_iter(to.iter().copied().filter(has_room));
                place(stores, inventory, |present| {
                    exchange(present.clone(), *from, &roomy)
                        .or_else(|_| exchange(present, *from, to))
                })
            }
            Self::Removed => Ok(discard(stores, |_| true).unwrap_or(Step::Done)),
        };
        planned.unwrap_or_else(Step::Fail)
    }
}

/// Returns the hosts after the member on `from` has given its place to one of `to`.
fn exchange(mut hosts: GroupHosts, from: NodeId, to: &[NodeId]) -> Result<GroupHosts, Obstacle> {
    if to.contains(&from) {
        // The host keeps its id, and gets new stores.
        return Ok(hosts);
    }
    let mut candidates = to.iter().copied();
    let outsider = candidates.find(|host| !hosts.iter().any(|member| member == *host));
    // An interrupted attempt leaves its successor as a learner.
    let learner = to.iter().copied().find(|to| hosts.learners.contains(to));
    if hosts.voters.contains(&from) {
        let successor = learner.or(outsider).ok_or(Obstacle::NoSuccessor)?;
        hosts.voters.retain(|host| *host != from);
        hosts.voters.push(successor);
        hosts.learners.retain(|host| *host != successor);
    } else if hosts.learners.contains(&from) {
        hosts.learners.retain(|host| *host != from);
        hosts.learners.push(outsider.ok_or(Obstacle::NoSuccessor)?);
    }
    Ok(hosts)
}

/// Returns the next step towards the hosts that `wanted` derives from the present ones.
fn place(
    stores: &Stores,
    inventory: &Inventory,
    wanted: impl FnOnce(GroupHosts) -> Result<GroupHosts, Obstacle>,
) -> Result<Step, Obstacle> {
    if let Some((first, second)) = stores.twins() {
        return Err(Obstacle::Twins(first, second));
    }
    let Some(leader) = stores.leader() else {
        check_election(stores, inventory)?;
        return Ok(Step::Wait(Obstacle::NoLeader));
    };
    let committed = match leader.leading.members {
        Membership::Settled(committed) => committed,
        Membership::CatchingUp => return Ok(Step::WaitForCatchUp),
        Membership::Changing => return Ok(Step::Wait(Obstacle::NoLeader)),
    };
    // The leader may be a deposed one, or the members have changed since it answered.
    if stores.iter().any(|(_, view)| view.configured() > committed) {
        return Ok(Step::Wait(Obstacle::NoLeader));
    }
    let present = &leader.view.configuration;
    let wanted = wanted(hosts_of(present))?;
    let is_member = |host| {
        let member = stores.at(host).and_then(|view| view.member(host));
        member.is_some_and(|member| present.contains(member))
    };
    let mut missing = Vec::new();
    let mut target = Configuration::default();
    for host in wanted.iter() {
        let member = match stores.at(host).and_then(|view| view.store) {
            // A store that has halted before it became a member has to make way for a new one.
            Some(store) if !store.is_running && !is_member(host) => {
                return Ok(Step::Discard(Vec::from([(host, store)])));
            }
            Some(store) => Some(Member {
                node: host,
                store: store.id,
            }),
            None if inventory.has_answered(host) => None,
            None => Some(present.member_of(host).ok_or(Obstacle::NoAnswer(host))?),
        };
        match member {
            Some(member) if wanted.voters.contains(&host) => _ = target.voters.insert(member),
            Some(member) => _ = target.learners.insert(member),
            None => missing.push(host),
        }
    }
    if !missing.is_empty() {
        return Ok(Step::CreateStores(missing));
    }
    let step = if (&target.voters, &target.learners) == (&present.voters, &present.learners) {
        discard(stores, |host| !is_member(host))
    } else {
        Some(reconfigure(stores, leader, &target))
    };
    let Some(step) = step else {
        return check_members(stores);
    };
    // The replicas that the step gives up may be the only usable ones.
    if let Some(host) = needed_voter(stores, &target, |view| !view.is_machine_sound) {
        return Ok(Step::Wait(Obstacle::Unsound(host)));
    }
    // A group that already depends on a full disk may try any way out that keeps its fit voters.
    let needed_full = |voters| needed_voter(stores, voters, |view| view.is_disk_full);
    let mut leaving = present.voters.difference(&target.voters);
    let loses_fit = leaving.any(|voter| stores.at(voter.node).is_some_and(|view| view.is_fit));
    match needed_full(&target) {
        Some(host) if loses_fit || needed_full(present).is_none() => Err(Obstacle::NoSpace(host)),
        Some(_) | None => Ok(step),
    }
}

/// Returns one of the sick voters, if the others that run are no majority.
fn needed_voter(
    stores: &Stores,
    configuration: &Configuration,
    is_sick: fn(&View) -> bool,
) -> Option<NodeId> {
    let is_sick = |voter: &Member| {
        stores
            .at(voter.node)
            .is_some_and(|view| view.is_running() && is_sick(view))
    };
    let sick = configuration.voters.iter().find(|voter| is_sick(voter))?;
    let runs = |voter: Member| stores.at(voter.node).is_some_and(View::is_running);
    (configuration.tally(|voter| Some(runs(voter) && !is_sick(&voter))) != Tally::Won)
        .then_some(sick.node)
}

/// Checks that a group without a known leader can get one that this host reaches.
fn check_election(stores: &Stores, inventory: &Inventory) -> Result<(), Obstacle> {
    let Some(latest) = stores.latest().filter(|view| view.cluster().is_some()) else {
        let silent = inventory.silent.first();
        return Err(silent.map_or(Obstacle::NoGroup, |host| Obstacle::NoAnswer(*host)));
    };
    if let Some(leader) = latest.leader.filter(|host| !inventory.has_answered(*host)) {
        return Err(Obstacle::NoAnswer(leader));
    }
    let runs = |member: Member| {
        let view = stores.at(member.node);
        Some(view.is_some_and(|view| view.is_running() && view.member(member.node) == Some(member)))
    };
    // The latest configuration may be one that is lost, so any that a replica has will do.
    let mut configurations = stores.iter().map(|(_, view)| &view.configuration);
    if configurations.any(|known| !known.voters.is_empty() && known.tally(runs) == Tally::Won) {
        return Ok(());
    }
    Err(Obstacle::NoMajority)
}

/// Returns the change from the leader's configuration to `target`.
fn reconfigure(stores: &Stores, leader: Leader<'_>, target: &Configuration) -> Step {
    let present = &leader.view.configuration;
    let members = present.members().into_iter().chain(target.members());
    let differs = |member: &Member| {
        present.contains(*member) != target.contains(*member)
            || present.is_voter(*member) != target.is_voter(*member)
    };
    let hosts = BTreeSet::from_iter(members.filter(differs).map(|member| member.node));
    // A removal names only a host, which may have two members. So all members of such a host go, and the wanted one returns.
    let mut changes = Vec::new();
    for Member { node, .. } in present.members() {
        changes.extend(
            hosts
                .contains(&node)
                .then_some(MemberChange::Remove { node }),
        );
    }
    let mut newcomers = Vec::new();
    for member in target.members() {
        if !hosts.contains(&member.node) {
            continue;
        }
        // Addresses belong to hosts, not to thousands of configurations.
        let address = String::new();
        changes.push(if target.is_voter(member) {
            MemberChange::AddVoter { member, address }
        } else {
            MemberChange::AddLearner { member, address }
        });
        newcomers.extend(stores.at(member.node).map(|view| (member, view.versions)));
    }
    let mut change = MembershipChange::new(changes);
    change.expect = Some(leader.view.configured());
    let Some(leader) = leader.view.member(leader.host) else {
        return Step::Wait(Obstacle::NoLeader);
    };
    Step::Reconfigure {
        leader,
        change,
        newcomers,
    }
}

/// Returns the step that removes the stores of the chosen hosts; `None` once they are gone.
fn discard(stores: &Stores, is_chosen: impl Fn(NodeId) -> bool) -> Option<Step> {
    let chosen = || stores.iter().filter(|(host, _)| is_chosen(*host));
    let (first, _) = chosen().next()?;
    let existing = Vec::from_iter(chosen().filter_map(|(host, view)| Some((host, view.store?))));
    Some(if existing.is_empty() {
        Step::Wait(Obstacle::Slow(first))
    } else {
        Step::Discard(existing)
    })
}

/// Returns the last step, when only members have stores. A change does not wait for learners, nor for voters that it keeps.
fn check_members(stores: &Stores) -> Result<Step, Obstacle> {
    if let Some((host, _)) = stores.iter().find(|(_, view)| !view.is_running()) {
        return Err(Obstacle::Halted(host));
    }
    Ok(
        match stores.iter().find(|(_, view)| view.cluster().is_none()) {
            Some((host, view)) if view.is_disk_full => Step::Wait(Obstacle::NoSpace(host)),
            Some((host, _)) => Step::Wait(Obstacle::Slow(host)),
            None => Step::Done,
        },
    )
}
