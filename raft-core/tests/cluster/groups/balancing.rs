//! The automatic balancing of leaders: when a host begins it, and when it does not.

use raft_core::{Input, NodeId, Span, Time};

use super::world::World;

/// Returns hosts of which only the first balances the leaders, at an interval of one second.
fn with_one_balancer(hosts: u64) -> World {
    World::with(hosts, |host, program| {
        program.replica.check_invariants = false;
        if host == 1 {
            program.host.balance_interval = Span::from_millis(1_000);
        }
    })
}

/// Makes host 1 the leader of the first `led` groups, and host 2 that of the others.
fn elect(world: &mut World, groups: u64, led: u64) {
    for group in 1..=groups {
        let host = if group <= led { 1 } else { 2 };
        world.tell(host, group, Input::Campaign);
    }
}

/// Runs until so many milliseconds have passed since the start of the hosts.
fn run_to(world: &mut World, millis: u64) {
    let left = Time(0) + Span::from_millis(millis) - world.now;
    world.run(left.0 / Span::from_millis(1).0);
}

#[test]
fn a_host_balances_after_one_interval_and_again_after_twice_as_long() {
    let mut world = with_one_balancer(3);
    world.create_all(6, &[1, 2, 3]);
    elect(&mut world, 6, 4);
    world.run(50);
    for look in [1_000, 3_000] {
        for (group, host) in (1..).zip([1, 1, 1, 1, 2, 2]) {
            if world.leaders(group) != [host] {
                let to = Some(NodeId(host));
                world.order(host, group, |request| Input::TransferLeadership {
                    request,
                    to,
                });
            }
        }
        run_to(&mut world, look - 50);
        assert_eq!(world.leaders_by_host(6), [4, 2, 0], "before {look} ms");
        run_to(&mut world, look + 500);
        assert_eq!(world.leaders_by_host(6), [2, 2, 2], "after {look} ms");
    }
}

#[test]
fn a_host_tolerates_two_percent_more_leaders_than_its_share() {
    let mut world = with_one_balancer(2);
    // Its share is 75.5 groups, and the tolerance 1.51.
    world.create_all(151, &[1, 2]);
    elect(&mut world, 151, 77);
    run_to(&mut world, 1_200);
    assert_eq!(world.leaders_by_host(151), [77, 74]);
    assert_eq!(world.count_sent(1, 2, "Inspect"), 0);
}
