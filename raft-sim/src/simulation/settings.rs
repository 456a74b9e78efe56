//! The settings of a simulation, and the plans and clusters that follow from them.

use std::collections::BTreeMap;
use std::sync::Arc;

use raft_core::{Bytes, GroupId, Options, Span};

use super::extension::Extension;
use super::plan::profile::Profile;
use super::plan::{Plan, Scope};
use crate::workload::Hooks;
use crate::workload::machine::Machine;
use crate::workload::registers::{RegisterWorkload, Registers};
use crate::world::{CLUSTER, Setup};

/// All of a [`Simulation`](super::Simulation) but its workload.
#[derive(Clone, Debug)]
pub(crate) struct Settings {
    pub(crate) scope: Scope,
    pub(crate) compare_interval: Span,
    /// The fewest and the most groups, if the machines host many.
    pub(crate) groups: Option<(u64, u64)>,
    /// Whether the replicas of a host share one log.
    pub(crate) shares_log: bool,
    pub(crate) runs_procedures: bool,
    /// The options of the user's program.
    pub(crate) options: Option<Options>,
    /// Otherwise all requests go straight to the state machine.
    pub(crate) has_nodes: bool,
    /// The plan of every seed, if a fuzzer's input determines it.
    pub(super) fixed: Option<Plan>,
    /// The requests that follow that plan.
    pub(super) fixed_extension: Extension,
    /// The bytes of that input for each request.
    pub(super) inputs: Arc<BTreeMap<u64, Bytes>>,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            scope: Scope {
                nodes: None,
                time: Span(60_000_000_000),
                profile: Profile::Tolerated,
            },
            compare_interval: Span(0),
            groups: None,
            shares_log: false,
            runs_procedures: false,
            options: None,
            has_nodes: true,
            fixed: None,
            fixed_extension: Extension::SHORT,
            inputs: Arc::default(),
        }
    }
}

impl Settings {
    pub(super) fn plan(&self, seed: u64, has_old_program: bool) -> Plan {
        let mut plan = match (&self.fixed, self.groups) {
            (Some(fixed), _) => fixed.clone(),
            (None, _) if !self.has_nodes => return self.plain_plan(seed, 1).without_nodes(),
            (None, Some(groups)) => Plan::draw_on_hosts(seed, &self.scope, groups),
            (None, None) => Plan::draw(seed, &self.scope),
        };
        if self.fixed.is_none() {
            self.apply_options(&mut plan);
            if has_old_program {
                plan.draw_rolling_upgrade(self.groups.map_or(1, |groups| plan.group_count(groups)));
            }
        }
        if let Some(groups) = self.groups.filter(|_| self.runs_procedures) {
            plan.draw_procedures(plan.group_count(groups));
        }
        if self.shares_log {
            plan.share_logs();
        }
        plan
    }

    /// Returns a plan without faults and requests, on a reliable network.
    pub(crate) fn plain_plan(&self, seed: u64, nodes: u64) -> Plan {
        let mut plan = Plan::plain(seed, nodes);
        self.apply_options(&mut plan);
        plan
    }

    pub(crate) const fn is_fuzzed(&self) -> bool {
        self.fixed.is_some()
    }

    /// Returns the group for which the single node of a plan stands.
    pub(super) fn lone_group(&self, plan: &Plan) -> Option<GroupId> {
        let (_, most) = self.groups.filter(|_| plan.is_lone())?;
        Some(GroupId(plan.seed % most))
    }

    fn apply_options(&self, plan: &mut Plan) {
        if let Some(options) = self.options {
            plan.use_options(options);
        }
    }

    pub(super) fn setup<S: Machine>(&self, plan: &Plan, mut hooks: Hooks<S>) -> Setup<S> {
        let is_plain = plan.is_lone();
        let groups = self.groups.filter(|_| !is_plain);
        if let Some(group) = self.lone_group(plan) {
            hooks = hooks.of_group(group);
        }
        let latest = hooks.fresh().commands_version().max(1);
        let old_version = hooks.old_version();
        // An old node alone would refuse the commands of new clients.
        let program = match old_version {
            Some(old) => (!is_plain).then_some(old),
            None => (plan.has_upgrades() && groups.is_none()).then_some(latest - 1),
        };
        Setup {
            old_version,
            agrees_unasked: plan.seed % 2 == 1,
            damages_logs: matches!(plan.profile, Profile::Detected | Profile::Outside),
            seed: plan.seed,
            cluster: CLUSTER,
            hosting: groups.map(|groups| plan.hosting(groups, self.shares_log)),
            forms_cluster: false,
            nodes: plan.nodes,
            spares: plan.spares,
            options: plan.options,
            priorities: plan.priorities.clone(),
            wal_options: plan.wal_options,
            hooks,
            keeps_state: plan.keeps_state(),
            slow_calls: plan.slow_calls(),
            snapshot_distance_factor: plan.snapshot_distance_factor(),
            methods: plan.methods(),
            compare_interval: plan.compare_interval(self.compare_interval),
            program,
            disk_traits: plan.disk_traits(),
            checks_images: true,
            frequent_changes: Extension::of_seed(plan.seed)
                .frequent_changes
                .filter(|_| self.has_nodes && !self.is_fuzzed()),
        }
    }
}

/// Returns the cluster in which schedule files are played.
pub(crate) fn register_setup(plan: &Plan) -> Setup<Registers> {
    Settings::default().setup(plan, Arc::new(RegisterWorkload))
}
