//! Fuzzes a simulated cluster: the bytes choose the events, and the simulator checks its invariants.

use arbitrary::Unstructured;
use raft_core::{NodeId, Options, Span};
use raft_sim::{AdminCommand, Cluster, Network, RegisterCommand, RegisterQuery, Registers};

const VOTERS: u64 = 3;
const SPARES: u64 = 1;
/// Longest time between two events.
const PAUSE_MAX_MILLIS: u64 = 400;

/// Checks that no invariant of Raft is violated by failures of processes, machines and links or by membership changes,
/// and that the cluster elects a leader after all faults are repaired.
pub fn cluster(bytes: &[u8]) {
    let mut choices = Unstructured::new(bytes);
    let mut stage = Stage::new(&mut choices);
    while !choices.is_empty() && stage.happen(&mut choices).is_ok() {}
    stage.heal();
}

struct Stage {
    cluster: Cluster<Registers>,
}

impl Stage {
    fn new(choices: &mut Unstructured<'_>) -> Self {
        let seed = choices.int_in_range(0..=u8::MAX).unwrap_or(0);
        let network = if seed & 1 == 0 {
            Network::default()
        } else {
            Network::bad()
        };
        let options = Options {
            // Small enough that logs are compacted and snapshots are sent.
            snapshot_log_bytes: 2_000,
            compact_keep_bytes: 500,
            tail_bytes_max: 1_000,
            ..Options::default()
        };
        Self {
            cluster: Cluster::with_spares(VOTERS, SPARES, seed.into(), network, options),
        }
    }

    fn happen(&mut self, choices: &mut Unstructured<'_>) -> arbitrary::Result<()> {
        let kind = choices.int_in_range(0..=11)?;
        let node = NodeId(choices.int_in_range(1..=VOTERS + SPARES)?);
        let other = NodeId(choices.int_in_range(1..=VOTERS + SPARES)?);
        let cluster = &mut self.cluster;
        match kind {
            0 => cluster.kill(node),
            1 => cluster.lose_power(node),
            2 if !cluster.is_running(node) => self.start(node),
            3 if node != other => cluster.cut(node, other),
            4 => cluster.heal(),
            5 if cluster.is_running(node) => {
                cluster.order(node, order(choices, node, other)?);
            }
            6 if cluster.is_running(node) => {
                cluster.snapshot(node);
            }
            7 if cluster.is_running(node) => {
                cluster.query(node, query());
            }
            8 | 9 if cluster.is_running(node) => {
                let amount: u8 = choices.arbitrary()?;
                cluster.propose(node, command(amount));
            }
            _ => {
                let millis = choices.int_in_range(0..=PAUSE_MAX_MILLIS)?;
                cluster.run_for(Span::from_millis(millis));
            }
        }
        Ok(())
    }

    fn start(&mut self, node: NodeId) {
        if let Err(error) = self.cluster.start(node) {
            panic!("node {node} cannot start from its disk: {error}");
        }
    }

    fn heal(&mut self) {
        self.cluster.heal();
        for node in self.cluster.nodes() {
            if !self.cluster.is_running(node) && self.cluster.halted(node).is_none() {
                self.start(node);
            }
        }
        self.cluster.elect();
    }
}

fn command(amount: u8) -> RegisterCommand {
    format!("a+={amount}").parse().expect("a valid command")
}

fn query() -> RegisterQuery {
    "a".parse().expect("a valid query")
}

fn order(
    choices: &mut Unstructured<'_>,
    node: NodeId,
    other: NodeId,
) -> arbitrary::Result<AdminCommand> {
    Ok(match choices.int_in_range(0..=6)? {
        0 => AdminCommand::Add { node: other },
        1 => AdminCommand::Learner { node: other },
        2 => AdminCommand::Promote { node: other },
        3 => AdminCommand::Demote { node: other },
        4 => AdminCommand::Replace {
            old: other,
            new: node,
        },
        5 => AdminCommand::StepDown,
        _ => AdminCommand::Transfer { to: Some(other) },
    })
}
