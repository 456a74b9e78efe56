//! The second check: a trigger overloads a cluster for a while, and the overload has to end with it.

use std::ops::Range;

use raft_core::{NodeId, Span, Time};

use super::case::{Shape, Trigger};
use super::clients::{PADDING_BYTES, share};
use super::gray_failure::FILLING_TIMEOUTS;
use super::report::Times;
use super::testbed::{
    Checked, FOLLOWER, LAGGARD, LEADER, Population, Subject, Testbed, UPLINK_FACTOR,
};
use crate::workload::machine::{Machine, PADDING_BYTES_MAX, image_bytes};
use crate::world::{Loss, time_of};

/// The election timeouts that a recovery may take beyond its work.
const GRACE_TIMEOUTS: u64 = 30;
/// The time of the recovery as a multiple of its necessary work. The load takes half of the processor meanwhile.
const WORK_FACTOR: u64 = 3;
const OBSERVED_TIMEOUTS: u64 = 40;
/// The election timeouts in which the leaders find that the laggard is back.
const RETURN_TIMEOUTS: u64 = 8;
/// The exchanges of a new leader with each peer: a pre-vote, a vote, its first entry, three heartbeats until pulses have carried
/// both claims, and a last one.
const ELECTION_EXCHANGES: u64 = 7;
/// The messages to the receiver of a snapshot: a probe, an offer, a part, and the next entries.
const SNAPSHOT_MESSAGES: u64 = 4;
/// Large commands need twice the speed of the uplink, or more.
const LARGE_FACTOR: u64 = 8 * UPLINK_FACTOR;

pub(super) fn check<S: Machine>(
    subject: &Subject<S>,
    shape: Shape,
    trigger: Trigger,
    timeouts: u64,
) -> Checked<Times> {
    let mut testbed = Testbed::start(subject, shape, Population::Many, 0)?;
    if trigger == Trigger::Refill {
        prepare_refill(&mut testbed)?;
    } else {
        testbed.begin_load()?;
    }
    testbed.clients.repeats_failures = true;
    let duration = testbed.timeouts(timeouts);
    begin(&mut testbed, trigger, duration)?;
    let triggered = testbed.now()..testbed.now() + duration;
    testbed.run_to(triggered.end)?;

    let work = necessary_work(&mut testbed, trigger, &triggered);
    end(&mut testbed, trigger)?;

    let allowed = Span(testbed.timeouts(GRACE_TIMEOUTS).0 + WORK_FACTOR * work.0);
    let recovery = triggered.end..triggered.end + allowed;
    let observed = recovery.end..recovery.end + testbed.timeouts(OBSERVED_TIMEOUTS);
    testbed.run_to(observed.end + testbed.timeouts(1))?;
    // Queues take a while to build up, and queries need no disk.
    let second_half = triggered.start + Span(duration.0 / 2)..triggered.end;
    let requests = testbed.clients.during(&second_half).iter();
    let during = share(requests.filter(|asked| asked.is_command));
    if during > 50 {
        return Err(format!(
            "expected the trigger to halve the successes, but {during} % of the commands succeed within T"
        ));
    }
    let after = share(testbed.clients.during(&observed));
    if after < 99 {
        let allowed = allowed.0 / testbed.timeouts(1).0;
        return Err(format!(
            "{allowed} T after the trigger, only {after} % of the requests succeed within T"
        ));
    }
    Ok(Times {
        outage: testbed.clients.outage(&recovery),
        allowed,
        ..Times::default()
    })
}

/// Returns the voters that fail for good during a refill. The others are a bare majority, with the laggard.
fn lost_voters(shape: Shape) -> impl Iterator<Item = NodeId> {
    [FOLLOWER].into_iter().chain((5..=shape.voters).map(NodeId))
}

fn prepare_refill<S: Machine>(testbed: &mut Testbed<S>) -> Checked {
    for lost in lost_voters(testbed.shape) {
        testbed.clients.nodes.retain(|node| *node != lost);
    }
    // The laggard can win no election, so the load has to fit one leader of all groups.
    testbed.gather_leaders()?;
    testbed.begin_load()?;
    testbed.leave_behind()?;
    testbed.compact()
}

fn begin<S: Machine>(testbed: &mut Testbed<S>, trigger: Trigger, duration: Span) -> Checked {
    let until = testbed.now() + duration;
    let voters = testbed.voters().into_iter();
    let cluster = &mut testbed.cluster;
    match trigger {
        Trigger::Outage => {
            voters.for_each(|node| cluster.capacity(node).inbound_loss = Some(Loss::All))
        }
        Trigger::Restart => voters.for_each(|node| cluster.kill(node)),
        // Commands that wait for less than an election timeout still succeed, so the stall lasts that much longer.
        Trigger::StalledDisks => voters
            .for_each(|node| cluster.stall_disk(node, until + testbed.options.election_timeout)),
        Trigger::FullDisks => return fill_disks(testbed),
        Trigger::Refill => return begin_refill(testbed, until),
        Trigger::LargeCommands => {
            let legal = (testbed.options.command_bytes_max / 2).min(PADDING_BYTES_MAX);
            testbed.clients.padding_bytes = (LARGE_FACTOR * testbed.command_bytes).min(legal);
        }
        Trigger::FivefoldLoad => testbed.clients.interval.0 /= 5,
    }
    Ok(())
}

/// Lets the laggard return with snapshot jobs that wait, and then makes it necessary. The leaders stay, and know that the lost
/// voters have the snapshots.
fn begin_refill<S: Machine>(testbed: &mut Testbed<S>, until: Time) -> Checked {
    testbed.cluster.hangs(LAGGARD).snapshots = until + testbed.timeouts(RETURN_TIMEOUTS + 1);
    testbed.start_node(LAGGARD)?;
    testbed.run_for(RETURN_TIMEOUTS)?;
    lost_voters(testbed.shape).for_each(|node| testbed.cluster.kill(node));
    Ok(())
}

/// Takes the free space of all disks, and runs until the logs have used up their segments.
fn fill_disks<S: Machine>(testbed: &mut Testbed<S>) -> Checked {
    for node in testbed.voters() {
        testbed.cluster.share_space(node, Some(0));
    }
    let mut begun = testbed.now();
    testbed.wait_at_most(
        testbed.timeouts(FILLING_TIMEOUTS),
        "full disks",
        |testbed| {
            let latest = testbed.clients.during(&(begun..testbed.now()));
            if latest
                .iter()
                .any(|asked| asked.is_command && asked.succeeded.is_some())
            {
                begun = testbed.now();
            }
            testbed.cluster.world.counts.full > 0 && testbed.now() >= begun + testbed.timeouts(1)
        },
    )
}

fn end<S: Machine>(testbed: &mut Testbed<S>, trigger: Trigger) -> Checked {
    let mut voters = testbed.voters().into_iter();
    let cluster = &mut testbed.cluster;
    match trigger {
        Trigger::Outage => voters.for_each(|node| cluster.capacity(node).inbound_loss = None),
        Trigger::Restart => return voters.try_for_each(|node| testbed.start_node(node)),
        Trigger::StalledDisks | Trigger::Refill => {}
        Trigger::FullDisks => voters.for_each(|node| cluster.share_space(node, None)),

        Trigger::LargeCommands => testbed.clients.padding_bytes = PADDING_BYTES,
        Trigger::FivefoldLoad => testbed.clients.interval.0 *= 5,
    }
    Ok(())
}

/// Returns the time that a machine needs for its part of a recovery: a full queue, an election in each group, the requests
/// from the time of the trigger, and any snapshots.
fn necessary_work<S: Machine>(
    testbed: &mut Testbed<S>,
    trigger: Trigger,
    triggered: &Range<Time>,
) -> Span {
    let requests = testbed.clients.during(triggered);
    let commands = requests.iter().filter(|asked| asked.is_command).count() as u64;
    let groups = testbed.cluster.groups().count() as u64;
    let peers = testbed.shape.voters - 1;
    let command_bytes = testbed.command_bytes - PADDING_BYTES + testbed.clients.padding_bytes;
    let mut messages = (groups * ELECTION_EXCHANGES + requests.len() as u64) * peers;
    let mut bytes = commands * command_bytes * peers;
    if trigger == Trigger::Refill {
        messages += groups * SNAPSHOT_MESSAGES;
        let sizes = testbed.of_groups(|world| {
            let replica = world
                .replica(LEADER)
                .filter(|replica| !replica.is_calling())?;
            Some(image_bytes(&replica.unchecked_machine().machine.image()).len() as u64)
        });
        bytes += sizes.into_iter().flatten().sum::<u64>();
    } else if testbed.shape.is_hosted {
        // The hosts share the leaders, and each also gets the requests of the other leaders.
        messages = 2 * messages / testbed.shape.voters;
        bytes /= testbed.shape.voters;
    }
    let capacity = testbed.cluster.capacity(LEADER);
    // Each message in the queue causes a reply.
    let backlog = capacity.queue_max.times(2);
    Span(backlog.0 + capacity.input_time.times(messages).0 + time_of(bytes, capacity.uplink_time).0)
}
