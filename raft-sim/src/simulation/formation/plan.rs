//! The choices of a seed for its formation, in addition to the plan of every run.

use raft_core::{NodeId, Span};

use crate::draw::Draw;
use crate::simulation::plan::fault::FaultKind;
use crate::simulation::plan::profile::Profile;
use crate::simulation::plan::{FORMATION, Plan, Scope};

/// The most requests of a run. More would only make it slower.
const REQUESTS_MAX: usize = 100;

#[derive(Clone, Copy, Debug)]
pub(super) struct FormationPlan {
    node_count: u64,
    /// The node that never loses its disk. All lists include it.
    pub(super) keeper: NodeId,
    /// The node that has a cluster from the start. All lists include it, and it keeps its disk
    /// until the keeper knows of that cluster.
    pub(super) importer: Option<NodeId>,
    /// Whether that cluster comes from an import, rather than from `init`.
    pub(super) imports: bool,
    pub(super) replaces_lost: bool,
    pub(super) has_different_lists: bool,
    /// Whether a disk is lost only while all nodes say that they are ready.
    pub(super) waits_for_ready: bool,
    /// Whether an operator has yet to call `init` at a wrong moment.
    pub(super) has_stray_init: bool,
    /// Whether the disk of the keeper is slow in such a run, until it knows of a cluster.
    pub(super) has_slow_keeper: bool,
    /// Whether one of the first voters has yet to miss the beginning of the cluster.
    pub(super) delays_founder: bool,
    /// Whether an operator removes nodes from the complete cluster, and adds them again.
    pub(super) scales: bool,
    /// The probability of a fault right at a step of the formation.
    pub(super) strike_percent: u64,
    /// The share of the faults of a machine that destroy its disk.
    pub(super) disk_percent: u64,
    /// The share of the questions and answers that are late.
    pub(super) late_percent: u64,
}

impl FormationPlan {
    /// Returns it with the plan of the run, and the generator for later choices.
    pub(super) fn draw(seed: u64) -> (Self, Plan, Draw) {
        let mut draw = Draw::new(seed, FORMATION);
        let node_count = draw.pick(&[1, 2, 3, 3, 3, 3, 3, 4, 5, 5]);
        let importer = NodeId(draw.between(1, node_count));
        let importer = draw.percent(25).then_some(importer);
        let plan = Self {
            node_count,
            keeper: NodeId(draw.between(1, node_count)),
            importer,
            imports: importer.is_some() && draw.percent(50),
            replaces_lost: draw.percent(75),
            has_different_lists: draw.percent(25),
            waits_for_ready: draw.percent(40),
            has_stray_init: draw.percent(40),
            has_slow_keeper: draw.percent(60),
            delays_founder: draw.percent(40),
            scales: draw.percent(50),
            strike_percent: draw.pick(&[0, 5, 15, 40]),
            disk_percent: draw.pick(&[10, 30, 60]),
            late_percent: draw.pick(&[0, 20, 80]),
        };
        let scope = Scope {
            nodes: Some(node_count),
            time: Span::from_secs(draw.pick(&[3, 10, 20, 40])),
            profile: draw.pick(&[Profile::Tolerated, Profile::Detected]),
        };
        (plan, of_run(seed, &scope), draw)
    }

    pub(super) fn nodes(self) -> impl Iterator<Item = NodeId> {
        (1..=self.node_count).map(NodeId)
    }
}

/// Returns the plan of the main simulation, without the parts that the formation replaces.
fn of_run(seed: u64, scope: &Scope) -> Plan {
    let mut plan = Plan::draw(seed, scope);
    plan.spares = 0;
    // The formation has its own operator, and decides itself which disks may be lost.
    plan.faults.retain(|fault| {
        let is_of_operator = matches!(
            fault.kind,
            FaultKind::Order { .. } | FaultKind::SoloStopped { .. }
        );
        !is_of_operator && !fault.kind.ends_a_store() && fault.target.is_among(plan.nodes)
    });
    plan.requests
        .retain(|asked| asked.target.is_among(plan.nodes));
    let stride = plan.requests.len().div_ceil(REQUESTS_MAX).max(1);
    plan.requests = plan.requests.into_iter().step_by(stride).collect();
    plan
}
