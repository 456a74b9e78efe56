//! Checks that nodes form one cluster from a list of peers, and replace lost disks.
//!
//! Each seed is a run of the main simulation, with its drawn options, network, faults and requests,
//! and all its invariants. But its one to five servers begin empty. They also crash and lose their
//! disks right at the steps of the formation. Answers come late, lists differ, and all addresses
//! change. An operator detaches nodes, wipes disks when all nodes are ready, mounts volumes late,
//! calls `init` by mistake, and scales the cluster down and up. One node keeps its disk. Then the
//! faults end, and the cluster has to complete. The invariants F1 to F7 concern only these runs.
//!
//! ```
//! let outcome = raft_sim::checks::formation::run(7).expect("no invariant is broken");
//! println!("{outcome}");
//! ```

mod checker;
mod faults;
mod heal;
mod operator;
mod plan;

use std::collections::BTreeMap;
use std::fmt;

use raft_core::{Boot, Member, NodeId, RequestId, Span, Status};

use self::checker::Checker;
use self::plan::FormationPlan;
use super::run::{Keep, Run};
use super::settings::register_setup;
use crate::draw::Draw;
use crate::judge::{Invariant, Violation};
use crate::panics::caught;
use crate::workload::registers::Registers;
use crate::workload::requests::RequestSource;
use crate::world::{Volume, World};

/// A broken invariant.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("seed {seed}: {violation}\n{story}")]
#[non_exhaustive]
pub struct Failure {
    /// The seed of the run.
    pub seed: u64,
    /// The violation.
    pub violation: Violation,
    /// The events before it.
    pub story: String,
}

/// The end of a run that has broken no invariant.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Outcome {
    /// The cluster is complete, and has needed no replacement.
    Formed,
    /// It is complete after lost disks were replaced automatically.
    Replaced,
    /// It is complete after an operator has replaced lost disks.
    ReplacedByOperator,
    /// Lost disks have interrupted its creation. A node said so, and an operator created it.
    CreatedByOperator,
    /// It is complete after an operator has removed nodes, and has added them again.
    Scaled,
    /// At least half of the voters have lost their disks, so the nodes wait.
    MajorityLost,
    /// The only voter has lost its disk, so the nodes wait instead of forming an empty cluster.
    OnlyVoterLost,
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Formed => "complete without a replacement",
            Self::Replaced => "complete after automatic replacements",
            Self::ReplacedByOperator => "complete after replacements by an operator",
            Self::CreatedByOperator => "complete after an operator created the cluster",
            Self::Scaled => "complete after scaling down and up",
            Self::MajorityLost => {
                "waiting, because at least half of the voters have lost their disks"
            }
            Self::OnlyVoterLost => "waiting, because the only voter has lost its disk",
        })
    }
}

/// Runs one seed.
///
/// # Errors
///
/// The first invariant that it breaks.
pub fn run(seed: u64) -> Result<Outcome, Failure> {
    let mut formation = Formation::new(seed);
    let ended = caught(|| {
        formation.launch();
        formation.run_with_faults();
        let outcome = formation.heal();
        formation.scale(outcome)
    });
    let outcome = ended.unwrap_or_else(|panic| {
        formation.fail(Invariant::NothingPanics, panic);
        Outcome::MajorityLost
    });
    match formation.run.cluster.violation().cloned() {
        Some(violation) => Err(Failure {
            seed,
            violation,
            story: formation.story(),
        }),
        None => Ok(outcome),
    }
}

/// A run whose nodes form their cluster, and its operator.
struct Formation {
    run: Run<Registers>,
    plan: FormationPlan,
    draw: Draw,
    checker: Checker,
    has_faults: bool,
    lost_disks: u64,
    /// The disk of a node that runs on an empty folder instead.
    unmounted: Option<Volume>,
    /// The number of nodes in a complete list.
    list_length: usize,
    /// Whether the node that keeps its disk has met a cluster, and has had time to store that.
    keeper_knows_cluster: bool,
    /// The first voter that was delayed, until it hears of a term.
    late_founder: Option<NodeId>,
    /// The request that detaches a node. Its outcome may never be known.
    detaching: Option<(RequestId, NodeId)>,
    /// A call of `init` without an answer, and the process that has it.
    initializing: Option<(RequestId, Member, Boot)>,
    /// The address of each machine.
    addresses: BTreeMap<NodeId, String>,
}

impl Formation {
    fn new(seed: u64) -> Self {
        let (plan, of_run, draw) = FormationPlan::draw(seed);
        let mut setup = register_setup(&of_run);
        setup.forms_cluster = true;
        setup.program = None;
        // An import into a store of the state machine is a test of that store.
        setup.keeps_state &= !plan.imports;
        let source = RequestSource {
            seed,
            inputs: Default::default(),
        };
        let mut run = Run::new(source, setup, of_run, Keep::default());
        run.cluster.keeps_replies = true;
        run.cluster.world.group.judge.fills_newcomers = true;
        // A volume may return with any of the entries.
        run.cluster.world.group.judge.forget_nothing();
        Self {
            run,
            plan,
            draw,
            checker: Checker::default(),
            has_faults: true,
            lost_disks: 0,
            unmounted: None,
            list_length: plan.nodes().count(),
            keeper_knows_cluster: false,
            late_founder: None,
            detaching: None,
            initializing: None,
            addresses: plan
                .nodes()
                .map(|node| (node, format!("net0-{node}")))
                .collect(),
        }
    }

    fn world(&self) -> &World<Registers> {
        &self.run.cluster.world
    }

    fn status(&self, node: NodeId) -> Option<Status<'_>> {
        self.world().status(node)
    }

    /// Returns the statuses of the running nodes.
    fn statuses(&self) -> impl Iterator<Item = Status<'_>> {
        self.plan.nodes().filter_map(|node| self.status(node))
    }

    /// Returns a node with the store that is on its disk now.
    fn member(&self, node: NodeId) -> Member {
        self.world().server(node).member
    }

    fn has_store(&self, member: Member) -> bool {
        self.member(member.node) == member
    }

    /// Returns the length of so many election timeouts.
    fn timeouts(&self, count: u64) -> Span {
        self.run.plan.options.election_timeout.times(count)
    }
}
