//! The hosts that a host knows: they outlast restarts, and reach the hosts that were down.

use raft_core::groups::{GroupsError, Report};
use raft_core::{GroupId, NodeId};

use super::procedures::{LIST, drain};
use super::wire::encoded;
use super::world::{World, nodes};

fn known(world: &World, host: u64) -> Vec<u64> {
    Vec::from_iter(world.groups(host).roster().known().map(|host| host.0))
}

fn silent(report: &Report) -> Vec<u64> {
    Vec::from_iter(report.silent.iter().map(|host| host.0))
}

/// Returns three hosts, of which only the last one lists itself, as if it had been added later.
fn with_a_later_host() -> World {
    World::with(3, |host, program| {
        program.listed.retain(|listed| host == 3 || listed.0 != 3)
    })
}

/// Regression: a backup then succeeded without the groups of the added host.
#[test]
fn hosts_that_restart_with_their_old_list_still_miss_an_added_host() {
    let mut world = with_a_later_host();
    world.run(500);
    world.create(1, 7, &[3]).unwrap();
    [1, 2, 3].into_iter().for_each(|host| world.crash(host));
    [1, 2].into_iter().for_each(|host| world.restart(host));
    assert_eq!(silent(&world.call(1, LIST).unwrap()), [3]);
    let unanswered = Err(GroupsError::NotSurveyed(NodeId(3)));
    assert_eq!(world.create(2, 7, &[2]), unanswered);
}

#[test]
fn a_host_that_was_down_learns_of_an_added_host_from_the_first_answer() {
    for asks_for_list in [true, false] {
        let mut world = with_a_later_host();
        world.crash(1);
        world.run(500);
        world.crash(3);
        // The link never comes up, so only the answers can have the roster.
        world.lose(|work| work.host == 1 && work.packet().is_some_and(|packet| packet.is_pulse()));
        world.restart(1);
        assert_eq!(known(&world, 1), [1, 2]);
        if asks_for_list {
            assert!(silent(&world.call(1, LIST).unwrap()).contains(&3));
        } else {
            let unanswered = Err(GroupsError::NotSurveyed(NodeId(3)));
            assert_eq!(world.create(1, 7, &[1]), unanswered);
        }
    }
}

#[test]
fn a_host_is_forgotten_on_all_hosts_despite_old_lists_and_one_that_was_down() {
    let mut world = World::new(4);
    world.run(500);
    [3, 4].into_iter().for_each(|host| world.crash(host));
    world.groups_mut(1).set_hosts(&nodes(&[1, 2, 3]));
    world.run(500);

    [1, 2, 3].into_iter().for_each(|host| world.restart(host));
    assert_eq!(known(&world, 2), [1, 2, 3]);
    world.run(500);
    for host in [1, 2, 3] {
        world.complete(host, LIST);
        assert_eq!(world.create(host, host, &[host]), Ok(()));
    }
}

#[test]
fn a_forgotten_host_that_runs_can_be_drained_and_gets_no_replica_until_it_is_listed_again() {
    let mut world = World::new(3).with_groups(1, &[3]);
    world.groups_mut(1).set_hosts(&nodes(&[1, 2]));
    world.restart(3);
    world.run(1_000);
    assert_eq!([1, 2].map(|host| known(&world, host)), [[1, 2], [1, 2]]);
    let closed = Err(GroupsError::Closed(NodeId(3)));
    assert_eq!(world.create(2, 7, &[3]), closed);
    world.complete(2, drain(3, &[1]));

    world.groups_mut(2).set_hosts(&nodes(&[1, 2, 3]));
    world.run(500);
    assert_eq!(known(&world, 1), [1, 2, 3]);
    assert_eq!(world.create(1, 7, &[3]), Ok(()));
}

#[test]
fn a_forgotten_host_cannot_make_the_others_forget_each_other() {
    let mut world = World::new(3);
    world.groups_mut(1).set_hosts(&nodes(&[1, 2]));
    world.run(500);
    world.groups_mut(3).set_hosts(&nodes(&[1, 3]));
    world.run(500);
    assert_eq!([1, 2].map(|host| known(&world, host)), [[1, 2], [1, 2]]);
}

/// Regression: the host that was down took the empty list, and passed it on. All hosts were closed.
#[test]
fn a_forgotten_host_passes_its_list_to_no_host_that_has_missed_the_change() {
    let mut world = World::new(3);
    world.run(500);
    world.crash(2);
    world.groups_mut(1).set_hosts(&nodes(&[1, 2]));
    world.run(500);
    world.groups_mut(3).set_hosts(&[]);

    world.lose(|work| work.touches(1));
    world.restart(2);
    world.run(500);
    world.heal();
    world.run(1_000);
    assert_eq!([1, 2].map(|host| known(&world, host)), [[1, 2], [1, 2]]);
}

#[test]
fn a_host_that_is_listed_again_does_not_pass_on_the_list_that_it_got_meanwhile() {
    let mut world = World::new(3);
    world.groups_mut(1).set_hosts(&nodes(&[1, 2]));
    world.run(500);
    world.groups_mut(3).set_hosts(&[]);
    world.run(500);
    world.groups_mut(1).set_hosts(&nodes(&[1, 2, 3]));
    world.run(1_000);
    assert_eq!(known(&world, 1), [1, 2, 3]);
}

/// Regression: it took new groups, which the others left out of their backups once it was down.
#[test]
fn a_forgotten_host_cannot_list_itself_again_while_it_keeps_other_hosts() {
    let mut world = World::new(3);
    world.groups_mut(1).set_hosts(&nodes(&[1, 2]));
    world.run(500);
    world.groups_mut(3).set_hosts(&nodes(&[1, 2, 3]));
    world.run(500);
    assert_eq!([1, 3].map(|host| known(&world, host)), [[1, 2], [1, 2]]);
    let closed = Err(GroupsError::Closed(NodeId(3)));
    assert_eq!(world.create(3, 7, &[3]), closed);

    [1, 2].into_iter().for_each(|host| world.crash(host));
    world.groups_mut(3).set_hosts(&nodes(&[3]));
    world.run(1_000);
    assert_eq!(world.create(3, 7, &[3]), Ok(()));
}

/// Regression: it took new groups, which the others omitted from backups and created a second time.
#[test]
fn a_forgotten_host_that_was_alone_is_closed_again_when_it_lists_the_others() {
    for meanwhile in [&[][..], &[3]] {
        let mut world = World::new(3);
        world.groups_mut(1).set_hosts(&nodes(&[1, 2]));
        world.run(500);
        world.groups_mut(3).set_hosts(&nodes(meanwhile));
        world.run(2_000);
        world.groups_mut(3).set_hosts(&nodes(&[1, 2, 3]));
        let closed = Err(GroupsError::Closed(NodeId(3)));
        assert_eq!(world.create(3, 7, &[3]), closed, "{meanwhile:?}");

        world.groups_mut(1).set_hosts(&nodes(&[1, 2, 3]));
        world.run(1_000);
        assert_eq!(world.create(3, 7, &[3]), Ok(()), "{meanwhile:?}");
        assert_eq!(known(&world, 2), [1, 2, 3]);
    }
}

#[test]
fn equal_rosters_are_not_sent() {
    let mut world = with_a_later_host();
    world.run(500);
    world.sent.clear();
    world.complete(1, LIST);
    world.run(500);
    assert!(!format!("{:?}", world.sent).contains("Roster {"));
}

#[test]
fn hosts_of_version_3_get_no_packets_of_a_later_kind_also_after_a_rollback() {
    let has_later_kind = |world: &World| world.sent.iter().any(|packet| encoded(packet)[0] > 1);
    let mut world = with_a_later_host();
    world.run(500);
    assert!(has_later_kind(&world));

    world.is_rolled_back = true;
    [1, 2, 3].into_iter().for_each(|host| world.crash(host));
    world.run(10);
    [1, 2, 3].into_iter().for_each(|host| world.restart(host));
    world.sent.clear();
    world.create(1, 7, &[3]).unwrap();
    assert_eq!(world.complete(2, LIST).groups[0].group, GroupId(7));
    assert!(!has_later_kind(&world));
}
