//! An operator who goes by what the nodes say, and makes common mistakes.
//!
//! Invariant: no action depends on a fact that a real operator could not see.

use raft_core::engine::AdminRequest;
use raft_core::replica::FormationWait;
use raft_core::{MemberChange, MembershipChange, NodeId, RoleKind};

use super::{Formation, Outcome};

/// The longest time for one step of scaling, which has no faults, in election timeouts.
const STEP_TIMEOUTS: u64 = 240;
/// The pause between two attempts of the operator, in election timeouts.
pub(super) const PAUSE_TIMEOUTS: u64 = 4;

impl Formation {
    /// Empties the disk of a node, or starts the node without its volume.
    pub(super) fn wipe(&mut self, node: NodeId) {
        let volume = self.lose_disk(node);
        if self.draw.percent(40) {
            self.tell(node, "only lacks its volume");
            self.checker.absent_stores.insert(volume.member);
            self.unmounted = Some(volume);
        }
    }

    /// May mount a missing volume, most often during the replacement of its store.
    pub(super) fn mount_late(&mut self) {
        let Some(node) = self.unmounted.as_ref().map(|volume| volume.member.node) else {
            return;
        };
        let new = self.member(node);
        let leader = self
            .statuses()
            .find(|status| status.role == RoleKind::Leader && status.configuration.contains(new))
            .map(|status| status.identity.member.node);
        let per_mille = if leader.is_some() { 400 } else { 2 };
        if self.draw.below(1_000) >= per_mille {
            return;
        }
        self.crash(node);
        self.tell(node, "gets its volume back");
        let volume = self.unmounted.take().expect("it lacked one");
        self.run.cluster.world.mount(volume);
        if let Some(leader) = leader.filter(|_| self.draw.percent(80)) {
            self.crash(leader);
        }
    }

    /// May call `init` on a node while the cluster is forming, as an old start script would.
    pub(super) fn init_by_mistake(&mut self, node: NodeId) {
        // A node that another list omits could not be known to have a cluster.
        let is_planned = self.plan.has_stray_init && !self.plan.has_different_lists;
        if !self.has_faults || !is_planned || self.world().formed().is_some() {
            return;
        }
        // The call is no mistake at a node that asks for it.
        if self
            .waiting_for(node)
            .is_some_and(|wait| !matches!(wait, FormationWait::Interrupted(_)))
            && self.draw.percent(10)
        {
            self.init(node);
        }
    }

    /// Tells a running node to create a cluster, unless an earlier call may still do so.
    pub(super) fn init(&mut self, node: NodeId) {
        let is_called = |(_, member, boot)| {
            let mut statuses = self.statuses();
            statuses.any(|status| status.identity.member == member && status.boot == boot)
        };
        let is_creating = self
            .plan
            .nodes()
            .any(|other| self.world().is_leaving(other));
        if is_creating || self.initializing.is_some_and(is_called) || !self.is_awake(node) {
            return;
        }
        self.tell(node, "is told to create a cluster");
        let address = self.addresses[&node].clone();
        let request = self
            .run
            .cluster
            .administer(node, AdminRequest::Init { address });
        let called = self.status(node);
        self.initializing = called.map(|own| (request, own.identity.member, own.boot));
    }

    pub(super) fn waiting_for(&self, node: NodeId) -> Option<&FormationWait> {
        self.world().engine(node)?.waiting_for()
    }

    /// May remove the last two nodes from a complete cluster and add them again, as the manual
    /// says. Returns the outcome of the whole run.
    pub(super) fn scale(&mut self, so_far: Outcome) -> Outcome {
        let nodes: Vec<NodeId> = self.plan.nodes().collect();
        let is_planned = self.plan.scales && self.plan.waits_for_ready && nodes.len() >= 3;
        let is_plain = self.detaching.is_none() && !self.plan.has_different_lists;
        if !is_planned || !is_plain || self.run.is_over() {
            return so_far;
        }
        let (kept, leaving) = nodes.split_at(nodes.len() - 2);
        self.detach_all(kept, leaving);
        self.list_length = kept.len();
        for node in leaving {
            self.lose_disk(*node);
            // This keeps it from starting.
            self.run.damaged_mut().lost.insert(*node);
        }
        self.restart_in_turn(kept);
        self.list_length = nodes.len();
        self.restart_in_turn(kept);
        self.run.damaged_mut().lost.clear();
        for node in leaving {
            self.crash(*node);
        }
        self.has_faults = true;
        self.run_with_faults();
        self.heal().max(Outcome::Scaled)
    }

    fn detach_all(&mut self, kept: &[NodeId], leaving: &[NodeId]) {
        let removals = leaving
            .iter()
            .map(|node| MemberChange::Remove { node: *node });
        let order = AdminRequest::Change(MembershipChange::new(removals));
        self.repeat_until("the detachment", |formation| {
            formation.run.cluster.administer(kept[0], order.clone());
            kept.iter().all(|node| {
                formation.status(*node).is_some_and(|status| {
                    status.configuration.members().len() == kept.len()
                        && status.configured.index <= status.commit_index
                })
            })
        });
    }

    /// Restarts nodes with the present list, each once the others are ready.
    fn restart_in_turn(&mut self, nodes: &[NodeId]) {
        for node in nodes {
            self.crash(*node);
            self.repeat_until("a restart", |formation| formation.are_ready(nodes.len()));
            self.run_for(PAUSE_TIMEOUTS);
        }
    }

    fn repeat_until(&mut self, goal: &str, mut is_reached: impl FnMut(&mut Self) -> bool) {
        let end = self.run.cluster.now() + self.timeouts(STEP_TIMEOUTS) + self.run.patience();
        while self.run.cluster.now() < end {
            if is_reached(self) || self.run.is_over() {
                return;
            }
            self.run_for(PAUSE_TIMEOUTS);
        }
        self.fail_to_complete(goal);
    }
}
