//! Decides the next step that brings one group to its goal, from an inventory alone.
//!
//! The order is: create the missing stores, exchange the members in one joint change, delete the stores that are left over. A
//! joint change (§6) keeps the old voters until the new ones have caught up, so the group never survives fewer failures than
//! both before and after.
//!
//! `relocation.rs` sends the orders of the step, takes a new inventory, and asks again. `Stores` has the `View` of each host
//! that has reported the group, each from another moment. A store is *blank* while it belongs to no cluster, and *runs* unless
//! its replica has halted or could not be started. *Twins* are different clusters with the same group id.
//!
//! Invariant: only a store that is missing from a committed configuration is deleted, unless the whole group is removed.

use alloc::collections::BTreeSet;
use alloc::string::String;
use alloc::vec::Vec;

use crate::groups::interface::procedures::{GroupHosts, ProcedureError};
use crate::groups::protocol::messages::{Membership, StoreState, View};
use crate::membership::change::{MemberChange, MembershipChange};
use crate::membership::configuration::Configuration;
use crate::membership::versions::Versions;
use crate::primitives::{Member, NodeId};
use crate::quorum::Tally;

use super::inventory::{Inventory, Leader, Stores, hosts_of};

/// The wanted state of a group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Goal {
    /// The group has members on exactly these hosts, and no stores elsewhere.
    Hosts(GroupHosts),
    /// The member on `from` gives its place to the first suitable host. This goal is relative to the present members, so two
    /// calls that prefer different hosts do not undo each other's work.
    Exchange {
        from: NodeId,
        to: Vec<NodeId>,
        /// The hosts of `to` that have failed to take the replica.
        passed_over: Vec<PassedOver>,
    },
    /// No host has a store of the group.
    Removed,
}

/// A host that an exchange has given up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct PassedOver {
    pub(super) host: NodeId,
    pub(super) learner: Learner,
}

/// The future of a learner on a host that an exchange has given up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Learner {
    /// It was a member before the exchange.
    Stays,
    /// It was to become a voter.
    IsRemoved,
    /// It succeeds a learner. A change does not wait for learners, so its predecessor may be gone.
    IsExchanged,
}

/// The next thing to do for a group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// The goal is reached.
    Done,
    /// Give up at once, because waiting does not help.
    Fail(ProcedureError),
    /// Look again soon. This is the error if nothing changes.
    Wait(ProcedureError),
    /// Look again, for as long as the leader lets new voters catch up.
    WaitForCatchUp,
    /// Ask these hosts for a blank store each.
    CreateStores(Vec<NodeId>),
    /// Ask the leader for a change of members.
    Reconfigure {
        leader: Member,
        change: MembershipChange,
        /// The versions of the members that the change adds.
        newcomers: Vec<(Member, Versions)>,
    },
    /// Delete these stores.
    Discard(Vec<Unwanted>),
}

/// A store to delete, in the state in which the inventory has seen it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Unwanted {
    pub(super) host: NodeId,
    pub(super) store: StoreState,
}

impl Goal {
    /// Returns whether it may put a replica on a host, or empties that host.
    pub(super) fn involves(&self, host: NodeId) -> bool {
        match self {
            Self::Hosts(hosts) => hosts.iter().any(|wanted| wanted == host),
            Self::Exchange { from, to, .. } => *from == host || to.contains(&host),
            Self::Removed => false,
        }
    }

    /// Returns the next step towards this goal for the group with these `stores`. The `inventory` tells the state of the hosts.
    pub(super) fn next_step(&self, stores: &Stores, inventory: &Inventory) -> Step {
        let planned = match self {
            Self::Hosts(hosts) => place(stores, inventory, &[], |_present| Ok(hosts.clone())),
            Self::Exchange {
                from,
                to,
                passed_over,
            } => place(stores, inventory, passed_over, |present| {
                exchange_passing_over(present, *from, to, passed_over, inventory)
            }),
            Self::Removed => remove(stores, inventory),
        };
        planned.unwrap_or_else(Step::Fail)
    }
}

/// Returns the next step of a removal, which needs no leader, and deletes members, too. Fails if a member on a host that was not
/// asked would go on serving the group.
fn remove(stores: &Stores, inventory: &Inventory) -> Result<Step, ProcedureError> {
    // This comes before any deletion, because a repetition learns of that member only from the configurations of these stores.
    for (_, view) in stores.iter() {
        for member in view.configuration.members() {
            if inventory.has_overlooked(member.node) {
                return Err(ProcedureError::UnknownHost(member.node));
            }
        }
    }
    Ok(discard(stores, |_host| true).unwrap_or(Step::Done))
}

/// Does the same as [`exchange_preferring_space`], without the hosts that have failed.
fn exchange_passing_over(
    mut present: GroupHosts,
    mut from: NodeId,
    to: &[NodeId],
    passed_over: &[PassedOver],
    inventory: &Inventory,
) -> Result<GroupHosts, ProcedureError> {
    let mut to = to.to_vec();
    for &PassedOver { host, learner } in passed_over {
        to.retain(|other| *other != host);
        let is_exchanged = present.iter().all(|member| member != from);
        match learner {
            Learner::Stays => {}
            Learner::IsExchanged if is_exchanged && present.learners.contains(&host) => from = host,
            Learner::IsExchanged | Learner::IsRemoved => {
                present.learners.retain(|other| *other != host)
            }
        }
    }
    exchange_preferring_space(present, from, &to, inventory)
}

/// Does the same as [`exchange`], but chooses a host with a full disk only if no other one is suitable.
fn exchange_preferring_space(
    present: GroupHosts,
    from: NodeId,
    to: &[NodeId],
    inventory: &Inventory,
) -> Result<GroupHosts, ProcedureError> {
    let has_space = |host: &NodeId| !inventory.full.contains(host);
    let with_space = Vec::from_iter(to.iter().copied().filter(has_space));
    exchange(present.clone(), from, &with_space).or_else(|_| exchange(present, from, to))
}

/// Returns the hosts after the member on `from` has given its place to the first suitable one of `to`. They stay the same if `from`
/// has no member. Fails if no host is suitable.
fn exchange(
    mut hosts: GroupHosts,
    from: NodeId,
    to: &[NodeId],
) -> Result<GroupHosts, ProcedureError> {
    if to.contains(&from) {
        // The host keeps its id, and gets new stores.
        return Ok(hosts);
    }
    let is_outsider = |host: &NodeId| !hosts.iter().any(|member| member == *host);
    let outsider = to.iter().copied().find(is_outsider);

    if hosts.voters.contains(&from) {
        // An interrupted attempt leaves its successor as a learner, so a learner comes first.
        let is_learner = |host: &NodeId| hosts.learners.contains(host);
        let learner = to.iter().copied().find(is_learner);
        let successor = learner.or(outsider).ok_or(ProcedureError::NoSuccessor)?;
        hosts.voters.retain(|host| *host != from);
        hosts.voters.push(successor);
        hosts.learners.retain(|host| *host != successor);
    } else if hosts.learners.contains(&from) {
        let successor = outsider.ok_or(ProcedureError::NoSuccessor)?;
        hosts.learners.retain(|host| *host != from);
        hosts.learners.push(successor);
    }
    Ok(hosts)
}

/// Returns the next step towards the hosts that `wanted` derives from the present ones. It waits until the group has a leader whose
/// configuration is committed and the latest.
fn place(
    stores: &Stores,
    inventory: &Inventory,
    passed_over: &[PassedOver],
    wanted: impl FnOnce(GroupHosts) -> Result<GroupHosts, ProcedureError>,
) -> Result<Step, ProcedureError> {
    // The stores of one twin would look like leftovers of the other.
    if let Some((first, second)) = stores.twins() {
        return Err(ProcedureError::Twins(first, second));
    }
    let Some(leader) = stores.leader() else {
        check_election(stores, inventory)?;
        return Ok(Step::Wait(ProcedureError::NoLeader));
    };
    // `committed` is the last entry that the leader had committed when it answered.
    let committed = match leader.leading.members {
        Membership::Settled(committed) => committed,
        Membership::CatchingUp => return Ok(Step::WaitForCatchUp),
        Membership::Changing => return Ok(Step::Wait(ProcedureError::NoLeader)),
    };
    // The leader may be a deposed one, or the members have changed since it answered.
    if stores.iter().any(|(_, view)| view.configured() > committed) {
        return Ok(Step::Wait(ProcedureError::NoLeader));
    }

    let wanted = wanted(hosts_of(&leader.view.configuration))?;
    step_towards(stores, inventory, leader, &wanted, passed_over)
}

/// Returns the next step from the committed configuration of `leader` to the `wanted` hosts: create stores, change the members, or
/// delete stores, in this order.
fn step_towards(
    stores: &Stores,
    inventory: &Inventory,
    leader: Leader<'_>,
    wanted: &GroupHosts,
    passed_over: &[PassedOver],
) -> Result<Step, ProcedureError> {
    let present = &leader.view.configuration;
    // A new store on the host of a member is not that member.
    let is_member = |host| {
        let member = stores.at(host).and_then(|view| view.member(host));
        member.is_some_and(|member| present.contains(member))
    };

    // A configuration names stores, so each wanted host needs one first.
    let mut missing = Vec::new();
    let mut target = Configuration::default();
    for host in wanted.iter() {
        // A closed host refuses only new stores, and an interrupted call may have left one there.
        if inventory.closed.contains(&host) && !is_member(host) {
            return Err(ProcedureError::Closed(host));
        }
        let member = match stores.at(host).and_then(|view| view.store) {
            // A store that has halted before it became a member has to make way for a new one.
            Some(store) if !store.is_running && !is_member(host) => {
                return Ok(Step::Discard(Vec::from([Unwanted { host, store }])));
            }
            Some(store) => Member {
                node: host,
                store: store.id,
            },
            // The host is new to the group, or has lost its store.
            None if inventory.has_answered(host) => {
                missing.push(host);
                continue;
            }
            // A silent host keeps the member that it has, but cannot get a new one.
            None => present
                .member_of(host)
                .ok_or(ProcedureError::NoAnswer(host))?,
        };
        if wanted.voters.contains(&host) {
            target.voters.insert(member);
        } else {
            target.learners.insert(member);
        }
    }
    if !missing.is_empty() {
        return Ok(Step::CreateStores(missing));
    }

    // A host that was passed over may never finish its work on a store. A later call deletes that.
    let is_stuck = |host| {
        let is_passed_over = passed_over.iter().any(|failed| failed.host == host);
        is_passed_over && stores.has_at(host, |view| view.store.is_none())
    };
    let has_wanted_members = target.voters == present.voters && target.learners == present.learners;
    let step = if !has_wanted_members {
        reconfigure(stores, leader, &target)
    } else if let Some(step) = discard(stores, |host| !is_member(host) && !is_stuck(host)) {
        step
    } else {
        return check_members(stores, is_member);
    };

    // The replicas that the step gives up may be the only usable ones.
    if let Some(host) = needed_voter(stores, &target, |view| !view.is_machine_sound) {
        return Ok(Step::Wait(ProcedureError::Unsound(host)));
    }
    check_space(stores, present, &target)?;
    // The leader has waited for the new voters, but one may have restarted since, and be loading
    // again.
    let cannot_serve = |view: &View| !view.is_fit && !view.is_disk_full;
    if has_wanted_members && let Some(host) = needed_voter(stores, &target, cannot_serve) {
        return Ok(Step::Wait(ProcedureError::Unfit(host)));
    }
    Ok(step)
}

/// Returns the step that replaces a deletion while a learner that may succeed the deleted replicas
/// lacks the data. A change waits only for new voters. `former` has the hosts whose members succeed
/// none.
pub(super) fn await_new_learners(
    stores: &Stores,
    inventory: &Inventory,
    former: &[NodeId],
) -> Option<Step> {
    let leader = stores.leader()?.view;
    for learner in &leader.configuration.learners {
        let host = learner.node;
        if former.contains(&host) {
            continue;
        }
        if !inventory.has_answered(host) {
            return Some(Step::Fail(ProcedureError::NoAnswer(host)));
        }
        let Some(view) = stores.at(host) else {
            continue;
        };
        // A replica that has the latest configuration has all entries before it.
        if view.is_fit && view.configured() >= leader.configured() {
            continue;
        }
        return Some(if !view.is_running() {
            Step::Fail(ProcedureError::Halted(host))
        } else if view.is_disk_full {
            Step::Wait(ProcedureError::NoSpace(host))
        } else {
            Step::Wait(ProcedureError::Slow(host))
        });
    }
    None
}

/// Fails if the majority of `target` would need a full disk, unless the group is no worse off than with `present`.
fn check_space(
    stores: &Stores,
    present: &Configuration,
    target: &Configuration,
) -> Result<(), ProcedureError> {
    let is_full = |view: &View| view.is_disk_full;
    let Some(host) = needed_voter(stores, target, is_full) else {
        return Ok(());
    };

    // A group that already depends on a full disk may try any way out that keeps its fit voters.
    let already_depends = needed_voter(stores, present, is_full).is_some();
    let mut leaving = present.voters.difference(&target.voters);
    let loses_fit_voter = leaving.any(|voter| stores.has_at(voter.node, |view| view.is_fit));
    if already_depends && !loses_fit_voter {
        Ok(())
    } else {
        Err(ProcedureError::NoSpace(host))
    }
}

/// Returns the host of a voter that runs and is unhealthy, if the voters that run and are healthy are no majority.
fn needed_voter(
    stores: &Stores,
    configuration: &Configuration,
    is_unhealthy: fn(&View) -> bool,
) -> Option<NodeId> {
    let runs_unhealthy = |host| stores.has_at(host, |view| view.is_running() && is_unhealthy(view));
    let runs_well = |host| stores.has_at(host, |view| view.is_running() && !is_unhealthy(view));

    let mut hosts = configuration.voters.iter().map(|voter| voter.node);
    let unhealthy = hosts.find(|host| runs_unhealthy(*host))?;
    let has_majority = configuration.tally(|voter| Some(runs_well(voter.node))) == Tally::Won;
    (!has_majority).then_some(unhealthy)
}

/// Checks that a group without a known leader can get one that this host reaches. Otherwise there is no use in waiting.
fn check_election(stores: &Stores, inventory: &Inventory) -> Result<(), ProcedureError> {
    let Some(latest) = stores.latest().filter(|view| view.cluster().is_some()) else {
        // The hosts that answer have at most blank stores. A silent one may have the group.
        return Err(match inventory.silent.first() {
            Some(host) => ProcedureError::NoAnswer(*host),
            None => ProcedureError::NoGroup,
        });
    };
    // The group follows a leader that this host does not reach, so it holds no election.
    if let Some(leader) = latest.leader
        && !inventory.has_answered(leader)
    {
        return Err(ProcedureError::NoAnswer(leader));
    }

    let runs = |member: Member| {
        stores.has_at(member.node, |view| {
            view.is_running() && view.member(member.node) == Some(member)
        })
    };
    let can_elect = |known: &Configuration| {
        !known.voters.is_empty() && known.tally(|voter| Some(runs(voter))) == Tally::Won
    };
    // The latest configuration may be one that is lost, so any that a replica has will do.
    if stores
        .iter()
        .any(|(_, view)| can_elect(&view.configuration))
    {
        return Ok(());
    }

    // `NoMajority` advises `solo`, which splits a group whose other voters still run.
    if let Some(host) = inventory.cut_off {
        return Err(ProcedureError::CutOff(host));
    }
    let mut hosts = latest.configuration.voters.iter().map(|voter| voter.node);
    let runs_unheard =
        |host: &NodeId| !inventory.has_answered(*host) && inventory.is_reached_by_others(*host);
    Err(match hosts.find(runs_unheard) {
        Some(host) if inventory.has_overlooked(host) => ProcedureError::UnknownHost(host),
        Some(host) => ProcedureError::NoAnswer(host),
        None => ProcedureError::NoMajority,
    })
}

/// Returns the step that asks the leader for the change from its configuration to `target`.
fn reconfigure(stores: &Stores, leader: Leader<'_>, target: &Configuration) -> Step {
    let Some(leader_member) = leader.view.member(leader.host) else {
        return Step::Wait(ProcedureError::NoLeader);
    };
    let present = &leader.view.configuration;
    let changed = changed_hosts(present, target);

    // A removal names only a host, which may have two members. So all members of such a host go, and the wanted one returns.
    let mut changes = Vec::new();
    for Member { node, .. } in present.members() {
        if changed.contains(&node) {
            changes.push(MemberChange::Remove { node });
        }
    }
    let mut newcomers = Vec::new();
    for member in target.members() {
        if !changed.contains(&member.node) {
            continue;
        }
        // Addresses belong to hosts, not to thousands of configurations.
        let address = String::new();
        changes.push(if target.is_voter(member) {
            MemberChange::AddVoter { member, address }
        } else {
            MemberChange::AddLearner { member, address }
        });
        if let Some(view) = stores.at(member.node) {
            newcomers.push((member, view.versions));
        }
    }

    // The order may be late or repeated. The leader refuses it once it has another configuration.
    let mut change = MembershipChange::new(changes);
    change.expect = Some(leader.view.configured());
    Step::Reconfigure {
        leader: leader_member,
        change,
        newcomers,
    }
}

/// Returns the hosts on which a member joins, leaves, or changes between voter and learner.
fn changed_hosts(present: &Configuration, target: &Configuration) -> BTreeSet<NodeId> {
    let mut hosts = BTreeSet::new();
    for member in present.members().into_iter().chain(target.members()) {
        let joins_or_leaves = present.contains(member) != target.contains(member);
        let changes_vote = present.is_voter(member) != target.is_voter(member);
        if joins_or_leaves || changes_vote {
            hosts.insert(member.node);
        }
    }
    hosts
}

/// Returns the step that removes the stores of the chosen hosts; `None` once they are gone.
fn discard(stores: &Stores, is_chosen: impl Fn(NodeId) -> bool) -> Option<Step> {
    let mut unwanted = Vec::new();
    let mut busy_host = None;
    for (host, view) in stores.iter().filter(|(host, _)| is_chosen(*host)) {
        match view.store {
            Some(store) => unwanted.push(Unwanted { host, store }),
            // The host is creating or deleting a store, or may still create one. No order can name that store.
            None => busy_host = busy_host.or(Some(host)),
        }
    }

    if unwanted.is_empty() {
        busy_host.map(|host| Step::Wait(ProcedureError::Slow(host)))
    } else {
        Some(Step::Discard(unwanted))
    }
}

/// Returns the last step, when only members have stores: it is done once all of them run, and none is blank. A change does not
/// ensure that, because it waits neither for learners nor for voters that it keeps.
fn check_members(
    stores: &Stores,
    is_member: impl Fn(NodeId) -> bool,
) -> Result<Step, ProcedureError> {
    let members = || stores.iter().filter(|(host, _)| is_member(*host));
    if let Some((host, _)) = members().find(|(_, view)| !view.is_running()) {
        return Err(ProcedureError::Halted(host));
    }
    let blank = members().find(|(_, view)| view.cluster().is_none());
    Ok(match blank {
        Some((host, view)) if view.is_disk_full => Step::Wait(ProcedureError::NoSpace(host)),
        Some((host, _)) => Step::Wait(ProcedureError::Slow(host)),
        None => Step::Done,
    })
}
