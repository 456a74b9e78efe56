//! Rolling upgrades: operators replace the programs of single nodes, also by older ones, and let the members agree on new
//! commands.
//!
//! In runs with upgrades, every third command needs a version that the first programs do not know. If the state machine has
//! versions of its own, they are used instead. In half of the other runs, the members also agree by themselves.
//!
//! Invariant: the simulated operators know no more than real ones, so they also upgrade too late and return too late.

use raft_core::{NodeId, Span, Time};

use super::agenda::Act;
use super::plan::fault::FaultKind;
use super::plan::profile::Profile;
use super::plan::{MILLI, Plan, SECOND, Target, UPGRADE};
use super::run::{OPERATOR_DELAY, Run};
use crate::draw::Draw;
use crate::events::order::AdminCommand;
use crate::workload::machine::{Machine, Methods, uses};

/// The time that a node is down for the user's other program. A run has many such restarts.
const INSTALLATION: Span = Span::from_millis(50);
/// The longest time between two steps of an upgrade beside clients.
const STEP_WAIT: Span = Span::from_millis(5_000);

impl Plan {
    /// Whether the programs of the nodes change during the run: in every eleventh one.
    pub(crate) fn has_upgrades(&self) -> bool {
        let drawn = self.profile.is_swarm() && self.seed % 11 == 7;
        uses(self.methods(), Methods::VERSIONS).unwrap_or(drawn)
    }

    /// Whether a rolling upgrade agrees only after the nodes have stopped, so that both programs reach distant deadlines.
    fn agrees_late(&self) -> bool {
        self.seed % 4 == 3 && !matches!(self.profile, Profile::Reference | Profile::Outside)
    }

    /// Draws new programs for the nodes, and attempts to agree on the new commands. Version 1 stands for the latest one of
    /// the workload, and version 0 for the one before.
    pub(super) fn draw_upgrades(&mut self) {
        if !self.has_upgrades() {
            return;
        }
        let mut draw = Draw::new(self.seed, UPGRADE);
        let gap = draw.pick(&[300 * MILLI, SECOND, 3 * SECOND]);
        let mut at = draw.below(self.time.0 / 3);
        while at < self.time.0 {
            let order = match draw.below(10) {
                0..=5 => AdminCommand::Install { version: 1 },
                6 => AdminCommand::Install { version: 0 },
                _ => AdminCommand::Agree { version: 1 },
            };
            let node = NodeId(draw.between(1, self.servers()));
            self.push_order(at, Target::Node(node), order);
            at += draw.below(2 * gap) + 1;
        }
        self.end_orders();
    }

    /// Replaces those orders by a whole upgrade: each node gets the new program, some go back and forth, and the members of each
    /// group agree.
    pub(super) fn draw_rolling_upgrade(&mut self, groups: u64) {
        self.faults.retain(|fault| {
            !matches!(
                fault.kind,
                FaultKind::Order {
                    order: AdminCommand::Install { .. } | AdminCommand::Agree { .. }
                }
            )
        });
        let mut draw = Draw::new(self.seed, UPGRADE);
        let steps = self.draw_installations(&mut draw);
        let end = self.time.0 / 4 * 3;
        let gap = end / (steps.len() as u64 + 2);
        for ((node, version), number) in steps.into_iter().zip(1..) {
            self.push_order(
                number * gap + draw.below(gap / 2),
                Target::Node(node),
                AdminCommand::Install { version },
            );
        }
        if self.agrees_late() {
            return self.end_orders();
        }
        // The group of an order follows from its time.
        for at in [end, end.midpoint(self.time.0)] {
            (0..groups).for_each(|group| {
                self.push_order(
                    at + group,
                    Target::Leader,
                    AdminCommand::Agree { version: 1 },
                )
            });
        }
        self.end_orders();
    }

    /// Draws the nodes of an upgrade in order, each with its next program.
    fn draw_installations(&self, draw: &mut Draw) -> Vec<(NodeId, u32)> {
        let nodes = (1..=self.servers()).map(NodeId);
        let returning = nodes.clone().filter(|node| node.0 == 1 || draw.percent(40));
        let returning = Vec::from_iter(returning);
        let mut steps = Vec::from_iter(nodes.map(|node| (node, 1)));
        for version in [0, 1] {
            steps.extend(returning.iter().map(|node| (*node, version)));
        }
        steps
    }
}

/// The progress of an upgrade.
#[derive(Debug, Default)]
pub(super) struct Rollout {
    /// Whether any group was asked to agree on the new version.
    is_final: bool,
    /// The calls of clients so far, and the installations that they have caused.
    calls: u64,
    installed: usize,
    /// The time of the last of these, or of the last request for the agreement.
    last_step: Time,
}

impl<S: Machine + 'static> Run<S> {
    pub(super) fn own_version(&self) -> u32 {
        self.judge().machines.original().commands_version()
    }

    /// Whether the agreement on the new program is left to the requests that go straight to the state machine.
    pub(super) fn defers_agreement(&self) -> bool {
        self.cluster.world.setup.old_version.is_some() && self.plan.agrees_late()
    }

    /// Returns the version on which the members agree as soon as they can.
    pub(crate) fn early_version(&self) -> u32 {
        self.cluster
            .world
            .setup
            .old_version
            .unwrap_or(u32::MAX)
            .min(self.own_version())
    }

    /// Returns the version that stands for the latest program. It is above that of the earlier one, even if the commands have no new version.
    fn latest_version(&self) -> u32 {
        self.own_version()
            .max(self.cluster.world.setup.old_version.unwrap_or(0) + 1)
    }

    /// Returns the version on which the members can agree when all have the latest program.
    fn agreeable_version(&self) -> u32 {
        self.cluster
            .world
            .setup
            .old_version
            .map_or(self.latest_version(), |_| self.own_version())
    }

    /// Returns the version that a plan means.
    fn version_of(&self, planned: u32) -> u32 {
        let old = self
            .cluster
            .world
            .setup
            .old_version
            .filter(|_| planned == 0);
        old.unwrap_or((self.latest_version() + planned).saturating_sub(1))
    }

    /// Replaces a node's program, and schedules its start.
    pub(super) fn install(&mut self, node: NodeId, planned: u32) -> bool {
        let is_refused = if self.cluster.world.is_hosted() {
            // A replica of any group may move to this host.
            planned == 0 && self.rollout.is_final
        } else {
            self.is_lost(node)
        };
        if is_refused {
            return false;
        }
        let version = self.version_of(planned);
        self.install_version(node, version);
        true
    }

    /// Replaces the program of a node that does not know the version on which the members have agreed.
    pub(super) fn install_version(&mut self, node: NodeId, version: u32) {
        if self.cluster.world.is_hosted() {
            self.cluster.install_on_host(node, version);
        } else {
            self.cluster.order(node, AdminCommand::Install { version });
        }
        let takes = self
            .cluster
            .world
            .setup
            .old_version
            .map_or(OPERATOR_DELAY, |_| INSTALLATION);
        self.after(takes, Act::Restart(node));
    }

    /// Asks for an agreement on a version.
    pub(super) fn agree(&mut self, node: NodeId, planned: u32) -> bool {
        // A group asks only its present members. So the operator of hosts has to upgrade all of them first.
        let is_early = self.cluster.world.is_hosted() && self.has_old_node();
        let takes = self.cluster.is_running(node) && !self.is_stranger(node) && !is_early;
        if takes {
            self.rollout.is_final = true;
            let version = self.version_of(planned).min(self.agreeable_version());
            self.cluster.order(node, AdminCommand::Agree { version });
        }
        takes
    }

    /// If the state machine has versions of its own, lets the members agree on the latest one that all programs know, so
    /// that its commands are accepted.
    pub(super) fn agree_early(&mut self) {
        let own = self.early_version();
        let world = &self.cluster.world;
        let versions = world.nodes().map(|node| world.server(node).program.version);
        let known = versions
            .map(|version| version.unwrap_or(own).min(own))
            .min();
        let Some(version) = known.filter(|_| own > 0 && !self.is_agreed(own)) else {
            return;
        };
        let leader = self.cluster.leader();
        if let Some(leader) = leader.filter(|leader| !self.cluster.is_paused(*leader))
            && !self.is_agreed(version)
        {
            self.cluster.order(leader, AdminCommand::Agree { version });
        }
        self.after(Span(SECOND), Act::Agree);
    }

    /// Whether the members have agreed on this version or a later one.
    pub(super) fn is_agreed(&self, version: u32) -> bool {
        let world = &self.cluster.world;
        let mut nodes = world.nodes().filter(|node| !self.is_stranger(*node));
        let agreed = |node| Some(world.replica(node)?.agreed_versions().commands);
        nodes.any(|node| agreed(node) >= Some(version))
    }

    /// Whether a node's program does not know the latest version.
    fn is_old(&self, node: NodeId) -> bool {
        let program = self.cluster.world.server(node).program.version;
        program.is_some_and(|version| version < self.latest_version())
    }

    fn has_old_node(&self) -> bool {
        self.cluster.world.nodes().any(|node| self.is_old(node))
    }

    /// Whether each group accepts the commands that all programs know.
    pub(crate) fn has_agreed_early(&self) -> bool {
        let old = self.cluster.world.setup.old_version.unwrap_or(u32::MAX);
        self.cluster.world.groups().all(|group| {
            let machines = &group.judge.machines;
            machines.agreed_version() >= old.min(machines.original().commands_version())
        })
    }

    /// Continues an upgrade beside the user's clients, and returns the node that it has stopped.
    ///
    /// Nobody knows how long they will run, so their calls set the pace: `calls` is the number of new ones. The upgrade
    /// also goes on while they wait.
    pub(crate) fn upgrade_beside_clients(&mut self, calls: u64) -> Option<NodeId> {
        if self.cluster.world.setup.old_version.is_none() || self.is_over() {
            return None;
        }
        if self.rollout.calls == 0 {
            self.rollout.last_step = self.cluster.now();
        }
        self.rollout.calls += calls;
        let waited = self.cluster.now() - self.rollout.last_step;
        if self.rollout.calls == 0 || (calls == 0 && waited < STEP_WAIT) {
            return None;
        }
        let mut draw = Draw::new(self.plan.seed, UPGRADE);
        let mut steps = self.plan.draw_installations(&mut draw);
        // Short programs reach the agreement only without rollbacks.
        if draw.percent(50) {
            steps.truncate(self.cluster.nodes().len());
        }
        let first_call = draw.pick(&[1, 3, 6, 12, 30]);
        let calls_per_step = draw.pick(&[1, 1, 2, 5]);
        let Some((node, version)) = steps.get(self.rollout.installed).copied() else {
            if waited >= INSTALLATION {
                self.agree_beside_clients();
            }
            return None;
        };
        let due_call = first_call + calls_per_step * self.rollout.installed as u64;
        if self.rollout.calls < due_call && waited < STEP_WAIT {
            return None;
        }
        self.rollout.installed += 1;
        self.rollout.last_step = self.cluster.now();
        self.watch(|run| _ = run.install(node, version));
        Some(node)
    }

    fn agree_beside_clients(&mut self) {
        self.rollout.last_step = self.cluster.now();
        self.watch(|run| {
            run.in_each_group(|run| {
                let is_agreed = run.is_agreed(run.own_version());
                let leader = run.cluster.leader().filter(|_| !is_agreed);
                if let Some(leader) = leader.filter(|leader| !run.cluster.is_paused(*leader)) {
                    run.agree(leader, 1);
                }
            });
        });
    }

    /// Gives the latest program to a node that is to become a member. The members may have agreed on its version.
    pub(super) fn upgrade_joiner(&mut self, node: NodeId) {
        if self.is_old(node) {
            self.install_version(node, self.latest_version());
            self.patiently(|run| run.cluster.is_running(node));
        }
    }

    /// Checks that an upgrade can be completed in a healed cluster: all nodes get the latest program, one after another, and
    /// the members agree on its commands.
    pub(super) fn complete_upgrade(&mut self) {
        if self.cluster.world.setup.program.is_none() || self.is_over() {
            return;
        }
        let latest = self.latest_version();
        for node in self.cluster.nodes() {
            // The second installation ends a hold that the first one has begun.
            for _ in 0..2 {
                let holds = self.cluster.world.server(node).program.holds_versions;
                let takes_part = !self.is_lost(node) && !self.is_stranger(node);
                if (self.is_old(node) || holds) && takes_part {
                    self.install_version(node, latest);
                    self.patiently(|run| run.cluster.is_running(node) && run.has_converged());
                }
            }
        }
        // A member whose store is lost cannot confirm anything.
        let whole = self.leader_status().is_some_and(|status| {
            let mut members = status.configuration.members().into_iter();
            members.all(|member| self.takes_part(member))
        });
        if whole && !self.defers_agreement() {
            self.carry_out(AdminCommand::Agree {
                version: self.agreeable_version(),
            });
        }
    }
}
