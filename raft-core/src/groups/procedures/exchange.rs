//! Finds the groups of a drain or a replacement, and checks at the end that none is left.
//!
//! It works in *rounds*: an inventory of all groups, then the relocations that follow from it.
//! Groups come and go meanwhile, so it ends only with a round that finds no further work.
//!
//! Invariant: it moves no group that a later procedure has claimed, in any round.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use crate::collections::{IdMap, set_of};
use crate::groups::interface::procedures::{ProcedureError, Report};
use crate::groups::protocol::messages::Claim;
use crate::primitives::{GroupId, NodeId};

use super::context::Context;
use super::inventory::{ALL_GROUPS, Collector, Inventory, Stores};
use super::placement::Goal;
use super::relocations::Relocations;
use super::targets::Targets;

/// The most rounds with relocations. A host that gets new replicas in each has to be closed.
const ROUNDS_MAX: u32 = 8;

/// A drain or a replacement.
#[derive(Debug)]
pub(super) struct Exchange {
    /// The host that gives up its replicas.
    from: NodeId,
    /// The hosts that may take them.
    to: Vec<NodeId>,
    /// A host that need not answer, because another one replaces it.
    pub(super) lost: Option<NodeId>,
    /// The goals that the operator has given for some groups. They override the exchange.
    wanted: IdMap<GroupId, Goal>,
    /// The claims of later procedures. They also hold for groups that a later round finds.
    pub(super) claims: BTreeSet<Claim>,
    /// The groups on which other procedures have worked, of any age. Only such a group counts as
    /// removed if it is gone. Any other was lost.
    pub(super) shared: BTreeSet<GroupId>,
    /// The groups that the report counts.
    counted: BTreeSet<GroupId>,
    /// The number of rounds that were planned.
    rounds: u32,
}

impl Exchange {
    /// Returns the exchange that moves all replicas off `from`. Fails if that host is unknown, or
    /// `to` names no other one.
    pub(super) fn drain(
        context: &Context<'_>,
        from: NodeId,
        to: &[NodeId],
    ) -> Result<Self, ProcedureError> {
        context.check_known(from)?;
        let others = set_of(to.iter().copied().filter(|host| *host != from));
        if others.is_empty() {
            return Err(ProcedureError::InvalidHosts);
        }
        Ok(Self {
            from,
            to: others.into_iter().collect(),
            lost: None,
            wanted: IdMap::new(),
            claims: BTreeSet::new(),
            shared: BTreeSet::new(),
            counted: BTreeSet::new(),
            rounds: 0,
        })
    }

    /// Returns the exchange that gives `new` the places of `old`, apart from the groups with a
    /// `wanted` goal.
    pub(super) fn replacement(old: NodeId, new: NodeId, wanted: IdMap<GroupId, Goal>) -> Self {
        Self {
            from: old,
            to: Vec::from([new]),
            // A successor with the same id has to answer like any other host.
            lost: (old != new).then_some(old),
            wanted,
            claims: BTreeSet::new(),
            shared: BTreeSet::new(),
            counted: BTreeSet::new(),
            rounds: 0,
        }
    }

    /// Begins the inventory of a round. The first one fails if a host that may take replicas is not
    /// known.
    pub(super) fn begin_round(
        &self,
        context: &mut Context<'_>,
    ) -> Result<Collector, ProcedureError> {
        if self.rounds > 0 {
            return Ok(Collector::of_all_hosts(context, ALL_GROUPS).twice());
        }
        for host in &self.to {
            context.check_known(*host)?;
        }
        // An older procedure may move groups until the claim reaches it. Asking twice shows the result.
        Ok(Collector::claiming(context, Claim::Host(self.from)).twice())
    }

    /// Returns the relocations of a round, or `None` if the procedure ends with this inventory.
    pub(super) fn plan(
        &mut self,
        inventory: &Inventory,
        report: &mut Report,
    ) -> Option<Relocations> {
        // A silent host may have further groups.
        let mut silent = inventory.silent.clone();
        // A host that no list names any more is not waited for, but may still have its stores.
        if !inventory.has_answered(self.from) {
            silent.insert(self.from);
        }
        silent.retain(|host| Some(*host) != self.lost);
        if silent.is_empty() {
            self.finish_removed_groups(inventory, report);
        }
        report.silent.append(&mut silent);

        let goals = self.goals(inventory, report);
        if goals.is_empty() {
            return None;
        }
        for group in goals.keys() {
            // A group returns if `from` was silent during its move, and has kept its store. It was
            // not finished after all, and this round counts it again.
            if !self.counted.insert(*group) {
                report.total -= 1;
                report.finished -= 1;
            }
        }
        if self.rounds == ROUNDS_MAX {
            report.total += goals.len();
            let error = ProcedureError::Refilled(self.from);
            report
                .unfinished
                .extend(goals.keys().map(|group| (*group, error)));
            return None;
        }

        self.rounds += 1;
        let mut relocations = Relocations::new(goals, Targets::new(inventory), report);
        for claim in &self.claims {
            relocations.give_up(*claim, report);
        }
        Some(relocations)
    }

    /// Counts the groups as finished that were given up because they were being removed, and are gone.
    fn finish_removed_groups(&self, inventory: &Inventory, report: &mut Report) {
        let before = report.unfinished.len();
        report.unfinished.retain(|(group, error)| {
            let is_gone = !inventory.groups.contains_key(group) && !self.wanted.contains_key(group);
            let may_be_removal =
                matches!(error, ProcedureError::Superseded | ProcedureError::NoGroup);
            !(is_gone && may_be_removal && self.shared.contains(group))
        });
        report.finished += before - report.unfinished.len();
    }

    /// Returns the goal of each group that this round has to work on.
    fn goals(&self, inventory: &Inventory, report: &Report) -> IdMap<GroupId, Goal> {
        let is_first = self.rounds == 0;
        let given_up = set_of(report.unfinished.iter().map(|(group, _)| *group));
        let mut goals = IdMap::new();
        for (group, stores) in &inventory.groups {
            let has_work = if is_first {
                self.may_concern(stores)
            } else {
                self.is_left(stores, inventory)
                    && !given_up.contains(group)
                    && !self.wanted.contains_key(group)
            };
            if has_work {
                let goal = Goal::Exchange {
                    from: self.from,
                    to: self.to.clone(),
                    passed_over: Vec::new(),
                };
                goals.insert(*group, goal);
            }
        }
        if is_first {
            for (group, goal) in &self.wanted {
                goals.insert(*group, goal.clone());
            }
        }
        goals
    }

    /// Returns whether a group may have to give up `from`, or an earlier attempt has left a store of
    /// it on one of `to`.
    fn may_concern(&self, stores: &Stores) -> bool {
        // A replica may have an old configuration, or one that is lost. The relocation finds out
        // from the leader.
        let mut configurations = stores.iter().map(|(_, view)| &view.configuration);
        let names_host = configurations.any(|known| known.member_of(self.from).is_some());
        names_host || stores.at(self.from).is_some() || has_leftover(stores, &self.to)
    }

    /// Returns whether a group still needs the exchange, according to its latest configuration.
    /// Followers may not have heard of the change that an earlier round has made.
    fn is_left(&self, stores: &Stores, inventory: &Inventory) -> bool {
        let latest = stores.latest();
        let member = latest.and_then(|view| view.configuration.member_of(self.from));
        let view = stores.at(self.from);
        if self.to.contains(&self.from) {
            // The host keeps its id, so only a member without its store needs a successor.
            let present = view.and_then(|view| view.member(self.from));
            inventory.has_answered(self.from) && member.is_some() && member != present
        } else {
            member.is_some() || view.is_some()
        }
    }
}

/// Returns whether one of `hosts` has a store of the group although it has no member, as after an
/// interrupted attempt.
fn has_leftover(stores: &Stores, hosts: &[NodeId]) -> bool {
    let latest = stores.latest();
    let is_member = |host| latest.is_some_and(|view| view.configuration.member_of(host).is_some());
    let is_left_over = |host: &NodeId| stores.at(*host).is_some() && !is_member(*host);
    // A group that has only blank stores is being created.
    stores.has_cluster() && hosts.iter().any(is_left_over)
}
