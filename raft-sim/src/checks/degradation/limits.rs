//! The limits of the first promise: bare majorities, faulty replicas on a healthy host, and trouble below the thresholds.

use raft_core::{GroupId, Index, NodeId, Span};

use super::case::{Limit, Shape};
use super::testbed::{Checked, FOLLOWER, FOREVER, LEADER, Population, Subject, Testbed, is_voter};
use crate::events::order::AdminCommand;
use crate::workload::machine::Machine;
use crate::world::Loss;

const OBSERVED_TIMEOUTS: u64 = 40;

pub(super) fn check<S: Machine>(subject: &Subject<S>, shape: Shape, limit: Limit) -> Checked {
    let mut testbed = Testbed::start(subject, shape, Population::Few, 0)?;
    testbed.begin_load()?;
    let terms = testbed.terms();
    let now = testbed.now();
    let options = testbed.options;
    let percent = testbed.draw.between(60, 90);
    let just_below = |threshold: Span| Span(threshold.0 / 100 * percent);
    match limit {
        Limit::BareMajorityStalls => return stall_bare_majority(&mut testbed),
        Limit::BareMajorityIsSlow => {
            return remove_dead_voter(&mut testbed, just_below(options.disk_stall_timeout));
        }
        Limit::ImagesHang => return hang_images(&mut testbed),
        Limit::DisksStayFull => return super::full_disks::check(&mut testbed),
        Limit::SlowDisks => {
            // A write may wait for the sync before its own.
            let lag = Span(just_below(options.disk_stall_timeout).0 / 2);
            // The small logs of these hosts would fill up before a snapshot is marked.
            testbed.clients.padding_bytes = 0;
            testbed.clients.interval.0 *= 2;
            for node in testbed.voters() {
                testbed.cluster.set_disk_lag(node, lag);
            }
        }
        Limit::SlowLinks => {
            let slack = options.election_timeout.0 - options.heartbeat_interval.0;
            testbed.cluster.network.delay_min = just_below(Span(slack / 2)).0;
        }
        Limit::ShortStall => {
            testbed.clients.padding_bytes = 0;
            testbed
                .cluster
                .stall_disk(LEADER, now + just_below(options.disk_stall_timeout));
        }
        Limit::ShortHang => {
            testbed.clients.padding_bytes = 0;
            testbed.clients.interval.0 *= 4;
            testbed.cluster.hangs(LEADER).calls = now + just_below(options.request_timeout);
        }
        Limit::ShortLoss => {
            set_loss(&mut testbed, Some(Loss::Large));
            testbed.run_to(now + just_below(testbed.timeouts(2)))?;
            set_loss(&mut testbed, None);
        }
    }
    testbed.run_to(now + options.request_timeout.max(options.disk_stall_timeout))?;
    testbed.run_for(OBSERVED_TIMEOUTS)?;
    testbed.check_terms(&terms)?;
    check_progress(&mut testbed)
}

fn set_loss<S: Machine>(testbed: &mut Testbed<S>, loss: Option<Loss>) {
    let capacity = testbed.cluster.capacity(LEADER);
    capacity.inbound_loss = loss;
    capacity.outbound_loss = loss;
}

/// Checks that each group with clients commits another entry, and that the follower applies it.
fn check_progress<S: Machine>(testbed: &mut Testbed<S>) -> Checked {
    let mut goals = testbed.commit_indexes();
    goals.retain(|(group, _)| group.0 < testbed.clients.groups);
    testbed.wait_for("a new entry of each group at the follower", |testbed| {
        testbed.has_reached(FOLLOWER, &goals, |status| status.last_applied.previous())
    })
}

fn leave_bare_majority<S: Machine>(testbed: &mut Testbed<S>) {
    let majority = testbed.shape.voters / 2 + 1;
    for node in majority + 1..=testbed.shape.voters {
        testbed.cluster.kill(NodeId(node));
    }
    testbed.clients.nodes = vec![LEADER];
}

/// Nothing commits, and the leaders stay within the budget of their host. Afterwards, the follower catches up.
fn stall_bare_majority<S: Machine>(testbed: &mut Testbed<S>) -> Checked {
    leave_bare_majority(testbed);
    let until = testbed.now() + testbed.timeouts(OBSERVED_TIMEOUTS);
    testbed.cluster.stall_disk(FOLLOWER, until);
    testbed.run_to(until)?;
    testbed.check_memory(LEADER)?;
    check_progress(testbed)
}

fn remove_dead_voter<S: Machine>(testbed: &mut Testbed<S>, sync: Span) -> Checked {
    leave_bare_majority(testbed);
    testbed.clients.next = None;
    testbed.run_for(1)?;
    testbed.cluster.set_disk_lag(FOLLOWER, sync);
    let node = NodeId(testbed.shape.voters);
    testbed.order_all(AdminCommand::Remove { node }, |leader| {
        !is_voter(leader, node)
    })
}

/// As many state machines as the host has permits hang in their snapshots. The other groups still take theirs.
fn hang_images<S: Machine>(testbed: &mut Testbed<S>) -> Checked {
    testbed.clients.next = None;
    testbed.run_for(1)?;
    for group in testbed.cluster.groups() {
        testbed.write(group, LEADER);
    }
    testbed.run_for(2)?;
    let hosting = testbed.cluster.world.setup.hosting;
    let first_spared =
        GroupId(hosting.map_or(0, |hosting| hosting.options.snapshots_taken_max.into()));
    let hangs = testbed.cluster.hangs(LEADER);
    hangs.calls = FOREVER;
    hangs.first_spared = Some(first_spared);
    let mut goals = testbed.commit_indexes();
    goals.retain(|(group, _)| *group >= first_spared);
    for group in testbed.cluster.groups() {
        testbed
            .cluster
            .in_group(group, |cluster| _ = cluster.snapshot(LEADER));
    }
    let patience = Span(testbed.options.request_timeout.0 + testbed.timeouts(10).0);
    testbed.wait_at_most(patience, "a snapshot of each healthy group", |testbed| {
        testbed.has_reached(LEADER, &goals, |status| {
            status.snapshot.map_or(Index(0), |id| id.index)
        })
    })
}
