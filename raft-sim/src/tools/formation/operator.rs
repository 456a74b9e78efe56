//! An operator who goes by what the nodes say, and makes common mistakes.
//!
//! Invariant: no action depends on a fact that a real operator could not see.

use raft_core::replica::FormationWait;
use raft_core::{
    ClusterId, Input, MemberChange, MembershipChange, RequestId, RoleKind, StorageId, Time,
};

use super::world::{Machine, World};
use super::{Outcome, Rule, seconds};

/// The longest time for one step of scaling, which has no faults.
const STEP_SECONDS: u64 = 60;

impl World {
    /// Returns whether there are at least three nodes, and all of them say that they are ready.
    pub(super) fn are_all_ready(&self) -> bool {
        let deployed = &self.machines[..self.list_length];
        deployed.len() >= 3 && self.detaching.is_none() && self.are_ready(deployed)
    }

    /// Checks the promise of readiness: if all nodes are ready, no vote belongs to a lost disk.
    pub(super) fn check_readiness(&mut self) {
        if self.lost_disks == 0 || !self.are_all_ready() {
            return;
        }
        let statuses = self.machines.iter().filter_map(Machine::status);
        let Some(latest) = statuses.max_by_key(|status| status.last) else {
            return;
        };
        let configuration = latest.configuration;
        let mut voters = configuration.voters.iter().chain(&configuration.outgoing);
        if let Some(lost) = voters.find(|voter| !self.has_store(**voter)) {
            let text = format!("all are ready, but a lost disk of node {} votes", lost.node);
            self.checker.fail(Rule::ReadyIsSafe, text);
        }
    }

    /// Empties the disk of a node, or starts the node without its volume.
    pub(super) fn wipe(&mut self, at: usize) {
        let volume = (self.machines[at].member, self.machines[at].disk.clone());
        self.lose_disk(at);
        if self.draw.percent(40) {
            self.tell(at, "only lacks its volume");
            self.absent_stores.insert(volume.0);
            self.machines[at].unmounted = Some(volume);
        }
    }

    /// May mount a missing volume, most often during the replacement of its store.
    pub(super) fn mount_late(&mut self) {
        let lacks_volume = |machine: &Machine| machine.unmounted.is_some();
        let Some(at) = self.machines.iter().position(lacks_volume) else {
            return;
        };
        let new = self.machines[at].member;
        let adds_it = |machine: &Machine| {
            machine.status().is_some_and(|status| {
                status.role == RoleKind::Leader && status.configuration.contains(new)
            })
        };
        let leader = self.machines.iter().position(adds_it);
        let per_mille = if leader.is_some() { 400 } else { 2 };
        if self.draw.below(1_000) >= per_mille {
            return;
        }
        self.crash(at);
        self.tell(at, "gets its volume back");
        let machine = &mut self.machines[at];
        (machine.member, machine.disk) = machine.unmounted.take().expect("it lacked one");
        if let Some(leader) = leader.filter(|_| self.draw.percent(80)) {
            self.crash(leader);
        }
    }

    /// May call `init` on a node while the cluster is forming, as an old start script would.
    pub(super) fn init_by_mistake(&mut self, at: usize) {
        // A node that another list omits could not be known to have a cluster.
        let is_planned = self.plan.has_stray_init && !self.plan.has_different_lists;
        if !self.has_faults || !is_planned || self.checker.cluster.is_some() {
            return;
        }
        let wait = self.machines[at].waiting_for();
        // The call is no mistake at a node that asks for it.
        if wait.is_some_and(|wait| !matches!(wait, FormationWait::Interrupted(_)))
            && self.draw.percent(10)
        {
            self.init(at);
        }
    }

    /// Tells a running node to create a cluster.
    pub(super) fn init(&mut self, at: usize) {
        let member = self.machines[at].member;
        let store = StorageId(self.draw_id());
        let input = Input::Init {
            request: RequestId(self.next_id()),
            cluster: ClusterId(self.draw_id()),
            store,
            address: self.machines[at].address.clone(),
        };
        self.tell(at, "is told to create a cluster");
        let server = self.machines[at].server.as_mut().expect("it runs");
        server.input(self.now, input);
        let created = server.replica.identity().member;
        if created != member {
            self.plan.has_stray_init = false;
            // Like an import, it has the only evidence of its cluster.
            self.plan.importer = Some(member.node);
            self.checker.first_voters = vec![created];
        }
        if self.settle(at).is_err() {
            self.crash(at);
        }
    }

    /// May remove the last two nodes from a complete cluster and add them again, as the manual
    /// says. Returns the outcome of the whole run.
    pub(super) fn scale(&mut self, so_far: Outcome) -> Outcome {
        let all = self.machines.len();
        let is_planned = self.plan.scales && self.plan.waits_for_ready && all >= 3;
        let is_plain = self.detaching.is_none() && !self.plan.has_different_lists;
        if !is_planned || !is_plain || self.checker.has_failed() {
            return so_far;
        }
        let kept = all - 2;
        self.detach_from(kept);
        self.list_length = kept;
        for at in kept..all {
            self.lose_disk(at);
            self.machines[at].start_at = Time(u64::MAX);
        }
        self.restart_in_turn(kept);
        self.list_length = all;
        self.restart_in_turn(kept);
        for at in kept..all {
            self.crash(at);
        }
        self.has_faults = true;
        self.run_with_faults();
        self.heal().max(Outcome::Scaled)
    }

    /// Detaches the nodes from this position on.
    fn detach_from(&mut self, kept: usize) {
        let leaving = self.machines[kept..].iter();
        let leaving = leaving.map(|machine| machine.member.node);
        let change = MembershipChange::new(leaving.map(|node| MemberChange::Remove { node }));
        self.repeat_until("the detachment", |world| {
            world.request_change(0, change.clone());
            world.machines[..kept].iter().all(|machine| {
                machine.status().is_some_and(|status| {
                    status.configuration.members().len() == kept
                        && status.configured.index <= status.commit_index
                })
            })
        });
    }

    /// Restarts the first nodes with the present list, each once the others are ready.
    fn restart_in_turn(&mut self, count: usize) {
        for at in 0..count {
            self.crash(at);
            self.repeat_until("a restart", |world| {
                world.are_ready(&world.machines[..count])
            });
            self.run_for(seconds(1));
        }
    }

    fn repeat_until(&mut self, goal: &str, mut is_reached: impl FnMut(&mut Self) -> bool) {
        for _ in 0..STEP_SECONDS {
            if is_reached(self) || self.checker.has_failed() {
                return;
            }
            self.run_for(seconds(1));
        }
        self.fail_to_complete(goal);
    }

    fn are_ready(&self, machines: &[Machine]) -> bool {
        let mut servers = machines.iter().map(|machine| machine.server.as_ref());
        servers.all(|server| server.is_some_and(|server| server.is_ready(self.now)))
    }
}
