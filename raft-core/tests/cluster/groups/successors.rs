//! An idle leader knows the priorities of its followers, although they repeat nothing.

use raft_core::{Body, Input};

use super::world::{Work, World};

const ALL: &[u64] = &[1, 2, 3];

fn is_report(work: &Work) -> bool {
    matches!(work.body(), Some(Body::Fitness { .. }))
}

/// Host 2 would be the successor if the priorities were equal.
fn avoiding_host_2() -> World {
    World::with(3, |host, program| {
        program.replica.priority = u32::from(host != 2)
    })
}

fn successor(world: &mut World) -> Vec<u64> {
    world.order(1, 1, |request| Input::TransferLeadership {
        request,
        to: None,
    });
    world.run(20);
    world.leaders(1)
}

/// Regression: the group went idle without the report, and the leader chose the voter of priority 0.
#[test]
fn a_lost_report_is_repeated_before_the_group_goes_idle() {
    for lost_millis in [0, 100, 3_000] {
        let mut world = avoiding_host_2();
        world.lose(is_report);
        world.create(1, 1, ALL).unwrap();
        world.tell(1, 1, Input::Campaign);
        world.run(lost_millis);
        world.heal();
        world.settle();
        world.run(60_000);
        assert_eq!(successor(&mut world), [3], "after {lost_millis} ms");
    }
}

#[test]
fn a_report_still_counts_when_the_group_wakes() {
    let mut world = avoiding_host_2().with_groups(1, ALL);
    world.run(60_000);
    world.lose(is_report);
    world.write(1, 1, 7).unwrap();
    world.run(100);
    assert_eq!(successor(&mut world), [3]);
}

#[test]
fn a_report_ends_with_the_boot_of_its_sender() {
    let mut world = avoiding_host_2().with_groups(1, ALL);
    world.host(2).program.replica.priority = 1;
    world.restart(2);
    world.settle();
    assert_eq!(successor(&mut world), [2]);
}

#[test]
fn a_group_goes_idle_even_if_no_report_is_ever_confirmed() {
    let mut world = avoiding_host_2();
    world.lose(is_report);
    assert!(world.with_groups(1, ALL).is_silent());
}
