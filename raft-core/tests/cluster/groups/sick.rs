//! Hosts and replicas that are half alive, and work that comes in bulk: neither stops the healthy groups.

use raft_core::groups::{GroupsError, GroupsOutput, Packet};
use raft_core::replica::{Replica, ReplicaInput, SnapshotJob};
use raft_core::{Body, Index, Quota, Rejection, RequestId, Span};
use rand_chacha::ChaCha8Rng;
use rand_core::{Rng, SeedableRng};

use super::scenarios;
use super::world::{Fate, Work, World};

const ALL: &[u64] = &[1, 2, 3];

const fn is_task(work: &Work, host: u64, group: u64) -> bool {
    work.host == host && matches!(&work.output, GroupsOutput::Task(id, _) if id.group.0 == group)
}

const fn writes_image(work: &Work) -> bool {
    matches!(
        work.output,
        GroupsOutput::Snapshot(_, SnapshotJob::Take(..))
    )
}

fn snapshot(world: &mut World, host: u64, group: u64) -> RequestId {
    world.request(host, group, Replica::snapshot)
}

/// Returns one host with two groups, whose state machines run in tasks, and with one permit to take snapshots.
fn two_groups_with_one_permit() -> World {
    let world = World::with(1, |_, program| {
        program.defers_calls = true;
        program.host.snapshots_taken_max = 1;
    });
    world.with_groups(2, &[1])
}

/// Regression: the leader stayed idle and its followers had no timers, so their requests failed for ever.
#[test]
fn requests_at_followers_replace_an_idle_leader_that_gets_only_pulses() {
    let mut world = World::new(3).with_groups(1, ALL);
    world.lose(|work| {
        work.packet()
            .is_some_and(|packet| packet.to().0 == 1 && !packet.is_pulse())
    });
    world.propose(2, 1, 7);
    assert!(world.run_until(4_000, |world| matches!(world.leaders(1)[..], [2 | 3])));
    world.run(100);
    world.write(2, 1, 8).unwrap();
}

/// Regression: fetches from a dead host kept the permits, and the groups took no writes for minutes.
#[test]
fn a_dead_host_does_not_delay_the_snapshots_of_another_one() {
    const GROUPS: u64 = 100;
    let mut world = World::with(3, |_, program| program.replica.compact_keep_bytes = 0)
        .with_groups(GROUPS, ALL);
    world.crash(3);
    world.run(2_000);
    for group in 1..=GROUPS {
        world.write(1, group, 7).unwrap();
    }
    world.run(1_000);
    for group in 1..=GROUPS {
        snapshot(&mut world, 1, group);
        snapshot(&mut world, 2, group);
    }
    world.run(3_000);
    assert!((1..=GROUPS).all(|group| world.status(1, group).first > Index(3)));
    world.restart(3);
    world.run(100);
    world.crash(2);
    let is_filled = |world: &World| (1..=GROUPS).all(|group| world.values(3, group) == [7]);
    assert!(!is_filled(&world));
    assert!(world.run_until(2_000, is_filled));
}

/// Regression: each leader kept up to `uncommitted_bytes_max` in memory, whatever the budget of its host.
#[test]
fn uncommitted_entries_stay_within_the_budget_of_the_host() {
    const GROUPS: u64 = 4;
    const BUDGET: u64 = 4 << 10;
    let world = World::with(3, |_, program| {
        program.host.tail_bytes_max = BUDGET;
        program.host.undurable_bytes_max = BUDGET;
    });
    let mut world = world.with_groups(GROUPS, ALL);
    world.crash(3);
    world.hold(|work| work.host == 2 && work.writes().is_some());
    for value in 0..200 {
        for group in 1..=GROUPS {
            world.propose(1, group, value);
        }
        world.run(5);
    }
    assert!(world.groups(1).status().tail_bytes <= BUDGET);
    assert_eq!(
        world.write(1, 1, 7),
        Err(Rejection::Busy(Quota::UncommittedBytes).into())
    );
    world.release();
    world.settle();
    world.write(1, 1, 7).unwrap();
}

/// Regression: it led for ever, and held all forwarded commands.
#[test]
fn a_leader_whose_state_machine_hangs_hands_over() {
    let mut world = World::with(3, |_, program| program.defers_calls = true).with_groups(1, ALL);
    world.hold(|work| is_task(work, 1, 1));
    assert_eq!(world.write(2, 1, 7), Ok(1));
    world.run(4_000);
    assert_eq!(world.leaders(1), [1]);
    world.run(2_000);
    assert!(matches!(world.leaders(1)[..], [2 | 3]));
    assert_eq!(world.write(2, 1, 8), Ok(2));
    world.release();
    world.settle();
    assert_eq!(world.values(1, 1), [7, 8]);
}

/// Regression: tasks that hung with their images ended the snapshots of the whole host.
#[test]
fn a_hanging_task_loses_its_permit_and_its_late_image_waits_for_a_new_one() {
    let mut world = two_groups_with_one_permit();
    world.hold(|work| is_task(work, 1, 1) || writes_image(work));
    let late = snapshot(&mut world, 1, 1);
    world.run(100);
    let healthy = snapshot(&mut world, 1, 2);
    let images = |world: &World| world.held.iter().filter(|work| writes_image(work)).count();
    assert!(world.run_until(6_000, |world| images(world) == 1));

    world.hold(writes_image);
    let task = world.held.remove(0);
    assert!(is_task(&task, 1, 1));
    world.perform(task);
    world.run(10_000);
    assert_eq!(images(&world), 1);
    world.release();
    world.reply(healthy).unwrap();
    world.reply(late).unwrap();
}

fn pause_image(world: &mut World, group: u64, pause: Span) {
    world.request(1, group, |replica, at, _| {
        replica.report(at, ReplicaInput::ImagePaused(pause))
    });
    world.run(10);
}

/// Regression: images that hung kept their permits for the request timeout, and the log refused the writes of all groups.
#[test]
fn an_image_that_pauses_lends_its_permit() {
    let world = World::with(1, |_, program| program.host.snapshots_taken_max = 1);
    let mut world = world.with_groups(6, &[1]);
    let timeout = world.hosts[&1].program.replica.election_timeout;
    world.hold(writes_image);
    for group in 1..=6 {
        snapshot(&mut world, 1, group);
        world.run(1);
    }
    pause_image(&mut world, 1, Span(timeout.0 - 1));
    assert_eq!(world.held.len(), 1);
    pause_image(&mut world, 1, timeout);
    assert_eq!(world.held.len(), 2);

    pause_image(&mut world, 1, Span(0));
    pause_image(&mut world, 2, timeout);
    assert_eq!(world.held.len(), 2, "the first image writes again");
    for group in [1, 3, 4] {
        pause_image(&mut world, group, timeout);
    }
    assert_eq!(world.held.len(), 4, "a permit has at most four holders");
    let hang = world.hosts[&1].program.replica.request_timeout;
    pause_image(&mut world, 1, hang);
    assert_eq!(world.held.len(), 5);
}

/// Regression: replicas that waited for their slow state machines had all permits, and the log refused the writes of the others.
#[test]
fn slow_state_machines_leave_a_permit_to_the_others() {
    const SLOW: u64 = 10;
    let world = World::with(1, |_, program| program.defers_calls = true);
    let mut world = world.with_groups(SLOW + 1, &[1]);
    // They ask for their permits while others write, and their calls begin before their turn.
    world.hold(writes_image);
    let mut requests = Vec::from_iter((1..=SLOW).map(|group| snapshot(&mut world, 1, group)));
    world.run(10);
    let writes = std::mem::take(&mut world.held);
    world.hold(|work| (1..=SLOW).any(|group| is_task(work, 1, group)));
    for group in 1..=SLOW {
        world.propose(1, group, 7);
    }
    world.run(10);
    writes.into_iter().for_each(|work| world.perform(work));
    let healthy = snapshot(&mut world, 1, SLOW + 1);
    assert!(world.run_until(500, |world| world.replies.contains_key(&healthy)));
    world.release();
    requests.push(healthy);
    for request in requests {
        world.reply(request).unwrap();
    }
}

/// Regression: the check before the removal gave up after four election timeouts, every time.
#[test]
fn a_group_with_a_slow_disk_can_remove_a_dead_voter() {
    let mut world = World::new(3).with_groups(1, ALL);
    world.crash(3);
    world.set_rule(|work| {
        let is_slow = work.host == 2 && work.writes().is_some();
        Fate::After(vec![if is_slow { 1_100 } else { 1 }])
    });
    world.run(3_000);
    assert_eq!(world.detach(1, 1, 3), Ok(()));
    assert_eq!(world.voters(1, 1), [1, 2]);
}

#[test]
fn each_change_of_a_link_gives_turns_only_to_the_replicas_behind_it() {
    scenarios::changes_of_one_link().unwrap();
}

#[test]
fn groups_without_links_to_a_majority_delay_no_election() {
    scenarios::election_behind_hopeless_groups(|world| world.crash(4), 1_000).unwrap();
}

#[test]
fn groups_whose_other_stores_are_gone_delay_an_election_for_a_bounded_time() {
    scenarios::voters_without_stores().unwrap();
}

#[test]
fn a_small_window_of_campaigns_grows_by_one_in_each_round_trip() {
    scenarios::campaigns_after_a_stall().unwrap();
}

#[test]
fn more_creations_than_the_window_of_calls_all_succeed() {
    scenarios::many_creations().unwrap();
}

#[test]
fn calls_to_a_dead_host_leave_the_window_to_later_ones() {
    let mut world = World::with(3, |_, program| {
        program.host.call_timeout = Span::from_millis(4_000);
        program.host.requires_all_answers = false;
    });
    world.run(500);
    world.crash(3);
    let futile = Vec::from_iter((1..=550).map(|group| world.begin_create(1, group, &[3])));
    assert_eq!(world.create(1, 551, &[1, 2]), Ok(()));
    assert_eq!(world.done.len(), 1);
    for request in futile {
        assert!(matches!(
            world.result(request),
            Err(GroupsError::NoAnswer(_))
        ));
    }
}

/// Regression: the pauses between heartbeats grew so fast that three losses in a row deposed a healthy leader.
#[test]
fn a_leader_with_a_bare_majority_survives_a_few_lost_heartbeats() {
    for losses in 1..=8 {
        let mut world = World::new(2).with_groups(1, &[1, 2]);
        let term = world.status(1, 1).term;
        let mut sent = 0;
        world.set_rule(move |work| {
            let is_heartbeat = matches!(work.body(), Some(Body::Heartbeat { .. }));
            sent += u32::from(is_heartbeat);
            Fate::After(if is_heartbeat && sent <= losses {
                vec![]
            } else {
                vec![1]
            })
        });
        world.write(1, 1, 7).unwrap();
        world.run(5_000);
        assert_eq!(world.status(1, 1).term, term, "{losses} losses");
    }
}

/// Regression: lost heartbeats counted as a slow peer, so few were sent to repair lost appends. A
/// tenth of the commands failed.
#[test]
fn linked_hosts_repair_losses_soon() {
    let mut world = World::new(3).with_groups(1, ALL);
    let mut random = ChaCha8Rng::seed_from_u64(1);
    world.set_rule(move |work| {
        let is_lost = work.packet().is_some() && random.next_u64() % 5 == 0;
        Fate::After(if is_lost { vec![] } else { vec![1] })
    });
    let mut requests = Vec::new();
    let mut late = 0;
    for value in 0..1_000 {
        let leader = world.leaders(1).first().copied().unwrap_or(1);
        requests.push(world.propose(leader, 1, value));
        world.run(20);
        // This one is a second old.
        if let Some(request) = requests.iter().rev().nth(50) {
            late += u64::from(!matches!(world.replies.get(request), Some(Ok(_))));
        }
    }
    assert!(late <= 10, "{late} commands failed or took over a second");
}

#[test]
fn a_host_with_a_slow_disk_hands_its_groups_over_at_a_limited_pace() {
    const GROUPS: u64 = 48;
    let mut world = World::new(3).with_groups(GROUPS, ALL);
    world.set_rule(|work| {
        let is_slow = work.host == 1 && work.writes().is_some();
        Fate::After(vec![if is_slow { 900 } else { 1 }])
    });
    let led = |world: &World| {
        (1..=GROUPS)
            .filter(|group| world.leaders(*group) == [1])
            .count()
    };
    let mut before = led(&world);
    for step in 0..400 {
        if step % 20 == 0 {
            (1..=GROUPS).for_each(|group| _ = world.propose(2, group, step));
        }
        world.run(25);
        let now = led(&world);
        assert!(before <= now + 16, "from {before} groups to {now}");
        before = now;
    }
    assert_eq!(before, 0);
}

/// Only the pulses of one host were lost. Its replicas never learned of their idle leaders.
#[test]
fn a_follower_without_pulses_finds_its_idle_leader() {
    let mut world = World::new(3).with_groups(1, ALL);
    world.crash(3);
    world.run(2_000);
    world.lose(|work| work.packet().is_some_and(Packet::is_pulse) && work.touches(3));
    world.restart(3);
    world.run(5_000);
    assert_eq!(world.read(3, 1), Ok(0));
}

/// A host that only followed kept all uncommitted entries in memory, whatever its budget was.
#[test]
fn uncommitted_entries_stay_within_the_budget_of_a_following_host() {
    const GROUPS: u64 = 4;
    const BUDGET: u64 = 2_000;
    let world = World::with(5, |host, program| {
        if host == 2 {
            program.host.tail_bytes_max = BUDGET;
        }
    });
    let mut world = world.with_groups(GROUPS, &[1, 2, 3, 4, 5]);
    world.crash(4);
    world.crash(5);
    world.hold(|work| work.host == 3 && work.writes().is_some());
    for value in 0..100 {
        (1..=GROUPS).for_each(|group| _ = world.propose(1, group, value));
        world.run(5);
        assert!(world.groups(2).status().tail_bytes <= 2 * BUDGET);
    }
    assert!(world.groups(1).status().tail_bytes > 4 * BUDGET);

    world.release();
    world.run(2_000);
    assert!((1..=GROUPS).all(|group| world.values(2, group) == Vec::from_iter(0..100)));
}

/// A few stores whose jobs hung kept all permits, so their host received no further snapshot.
#[test]
fn snapshot_jobs_that_hang_keep_no_permit_to_receive() {
    const HANGING: u64 = 6;
    let world = World::with(4, |_, program| {
        program.host.snapshots_received_max = 1;
        program.replica.request_timeout = Span::from_millis(2_000);
    });
    let mut world = world.with_groups(HANGING + 1, ALL);
    world.hold(|work| {
        work.host == 4
            && matches!(work.output, GroupsOutput::Snapshot(id, _) if id.group.0 <= HANGING)
    });
    (1..=HANGING).for_each(|group| _ = world.begin_attach(1, group, 4));
    world.run(1_000);
    assert_eq!(world.attach(1, HANGING + 1, 4), Ok(()));

    world.release();
    world.run(5_000);
    for group in 1..=HANGING {
        assert_eq!(world.attach(1, group, 4), Ok(()));
    }
}

#[test]
fn a_host_whose_snapshot_disk_stalls_begins_a_limited_number_of_transfers() {
    const GROUPS: u64 = 12;
    let world = World::with(2, |_, program| {
        program.host.snapshots_received_max = 1;
        program.replica.request_timeout = Span::from_millis(1_000);
    });
    let mut world = world.with_groups(GROUPS, &[1]);
    world.hold(|work| work.host == 2 && matches!(work.output, GroupsOutput::Snapshot(..)));
    (1..=GROUPS).for_each(|group| _ = world.begin_attach(1, group, 2));
    world.run(40_000);
    assert_eq!(world.held.len(), 8);
}

#[test]
fn uncommitted_entries_that_were_evicted_can_be_replaced_or_committed() {
    for are_replaced in [false, true] {
        let world = World::with(5, |_, program| program.host.tail_bytes_max = 500);
        let mut world = world.with_groups(1, &[1, 2, 3, 4, 5]);
        world.lose(|work| (3..=5).any(|host| work.touches(host)));
        for value in 0..50 {
            world.propose(1, 1, value);
            world.run(2);
        }
        world.crash(1);
        if are_replaced {
            world.lose(|work| work.touches(2));
            world.run(5_000);
            world.write(3, 1, 99).unwrap();
        }
        world.heal();
        world.tell(2, 1, raft_core::Input::Campaign);
        world.run(5_000);
        world.write(2, 1, 100).unwrap();
        world.run(1_000);
        assert_eq!(world.values(2, 1), world.values(3, 1));
    }
}
