//! Disks that fill up one after the other under load, and stay full.
//!
//! Random runs check the same way out, but their commands are too small to exhaust most logs.

use raft_core::{DiskHealth, NodeId, Status};

use super::gray_failure::FILLING_TIMEOUTS;
use super::testbed::{Checked, FOLLOWER, LAGGARD, LEADER, Testbed};
use crate::events::order::AdminCommand;
use crate::workload::machine::Machine;
use crate::world::Deletion;

/// The election timeouts for which commands go on against full disks.
const PRESSED_TIMEOUTS: u64 = 20;

pub(super) fn check<S: Machine>(testbed: &mut Testbed<S>) -> Checked {
    testbed.clients.nodes.retain(|node| *node != FOLLOWER);
    fill(testbed, &[FOLLOWER])?;
    testbed.order_all(AdminCommand::Transfer { to: Some(LAGGARD) }, |leader| {
        leader.identity.member.node == LAGGARD
    })?;
    testbed.run_for(1)?;
    testbed.wait_for("durable terms and votes on the full disk", |testbed| {
        holds_in_all_groups(testbed, FOLLOWER, |status| status.is_hard_state_durable())
    })?;
    testbed.cluster.lose_power(FOLLOWER);
    testbed.start_node(FOLLOWER)?;
    if !holds_in_all_groups(testbed, FOLLOWER, |status| status.recovering.is_none()) {
        return Err("a node takes entries that never had space for lost ones".to_string());
    }
    let others = testbed.clients.nodes.clone();
    fill(testbed, &others)?;
    let terms = testbed.terms();
    // A leader answers queries once an entry of its term is committed.
    testbed.order_all(AdminCommand::StepDown, |leader| {
        !terms.contains(&(leader.identity.group, Some(leader.term)))
    })?;
    testbed.wait_for("leaders that answer queries on full disks", |testbed| {
        let can_answer = testbed.of_groups(|world| {
            let leader = world.leader().and_then(|(node, _)| world.status(node));
            leader
                .is_some_and(|leader| leader.terms().term(leader.commit_index) == Some(leader.term))
        });
        !can_answer.contains(&false)
    })?;
    if testbed.shape.is_hosted {
        testbed.cluster.delete(LEADER, Deletion::Forced);
        testbed.wait_for("a deletion on a full disk", |testbed| {
            !testbed.cluster.world.has_store(LEADER)
        })?;
    }
    Ok(())
}

/// Takes each free block of these disks until one of their nodes has no space for commands, and lets the load go on.
fn fill<S: Machine>(testbed: &mut Testbed<S>, nodes: &[NodeId]) -> Checked {
    testbed.wait_at_most(
        testbed.timeouts(FILLING_TIMEOUTS),
        "a full disk",
        |testbed| {
            nodes
                .iter()
                .for_each(|node| testbed.cluster.share_space(*node, Some(0)));
            nodes.iter().any(|node| {
                !holds_in_all_groups(testbed, *node, |status| status.disk != DiskHealth::Full)
            })
        },
    )?;
    testbed.run_for(PRESSED_TIMEOUTS)
}

fn holds_in_all_groups<S: Machine>(
    testbed: &mut Testbed<S>,
    node: NodeId,
    holds: impl Fn(&Status<'_>) -> bool,
) -> bool {
    let results =
        testbed.of_groups(|world| world.status(node).is_some_and(|status| holds(&status)));
    !results.contains(&false)
}
