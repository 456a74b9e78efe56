//! The versions with which groups begin, and their automatic agreements.

use raft_core::{Body, ClusterId, GroupId, Identity, Member, NodeId, StorageId};

use super::host::{NEW_COMMAND, Program, Store};
use super::world::World;

/// Restarts a host with another program.
fn install(world: &mut World, host: u64, change: impl FnOnce(&mut Program)) {
    change(&mut world.host(host).program);
    world.restart(host);
    world.settle();
}

fn upgrade(program: &mut Program) {
    program.version = 1;
    program.automatic = 1;
}

fn agreed(world: &World, group: u64) -> u32 {
    world.replica(1, group).agreed_versions().commands
}

#[test]
fn a_new_group_begins_with_all_versions() {
    let world = World::with(3, |_, program| program.version = 2).with_groups(1, &[1, 2, 3]);
    for host in 1..=3 {
        let replica = world.replica(host, 1);
        assert_eq!(replica.agreed_versions(), replica.known_versions());
    }
}

#[test]
fn a_new_group_begins_with_what_its_oldest_founder_knows() {
    for old in 1..=3 {
        let world = World::with(3, |host, program| {
            program.version = 2 - u32::from(host == old)
        });
        let world = world.with_groups(1, &[1, 2, 3]);
        assert_eq!(
            world.replica(old, 1).agreed_versions().commands,
            1,
            "host {old}"
        );
    }
}

/// The group may move there.
#[test]
fn a_new_group_begins_with_what_a_linked_host_knows() {
    let mut world = World::with(4, |host, program| {
        program.version = 2 - u32::from(host == 4)
    });
    world.create(4, 1, &[4]).unwrap();
    world.settle();
    world.create(1, 2, &[1, 2, 3]).unwrap();
    world.settle();
    assert_eq!(agreed(&world, 2), 1);
    assert_eq!(world.attach(1, 2, 4), Ok(()));
}

#[test]
fn a_hold_on_any_host_limits_new_groups_to_what_others_have_enabled() {
    let mut world = World::with(4, |_, program| program.version = 1).with_groups(1, &[1, 2, 3]);
    for host in 1..=4 {
        install(&mut world, host, |program| program.version = 2);
    }
    world.groups_mut(4).hold_versions();
    world.run(200);
    world.create(1, 2, &[1, 2, 3]).unwrap();
    world.settle();
    assert_eq!(agreed(&world, 2), 1);

    world.restart(4);
    world.settle();
    world.create(1, 3, &[1, 2, 3]).unwrap();
    world.settle();
    assert_eq!(agreed(&world, 3), 2);
    // The program has not asked for the version in its running groups.
    assert_eq!((agreed(&world, 1), agreed(&world, 2)), (1, 1));
}

/// Regression: the group began with version 0, refused its commands, and could not agree.
#[test]
fn a_founder_without_replicas_learns_what_others_have_enabled_before_a_hold() {
    let mut world = World::with(4, |_, program| program.version = 1).with_groups(1, &[1, 2, 3]);
    world.groups_mut(1).hold_versions();
    world.run(500);
    world.create(1, 2, &[2, 3, 4]).unwrap();
    world.settle();
    assert_eq!(world.write(2, 2, NEW_COMMAND), Ok(1));
}

/// Regression: the host could not return to its former program.
#[test]
fn an_agreement_elsewhere_does_not_raise_the_new_groups_of_a_host_with_a_hold() {
    let mut world = World::with(2, |_, program| program.version = 1).with_groups(1, &[1]);
    world.create(2, 2, &[2]).unwrap();
    for host in 1..=2 {
        install(&mut world, host, |program| program.version = 2);
    }
    world.groups_mut(2).hold_versions();
    let request = world.request(1, 1, |replica, at, id| replica.agree_version(at, id, 2));
    world.reply(request).unwrap();
    world.run(500);
    world.create(1, 3, &[1, 2]).unwrap();
    world.settle();
    assert_eq!((agreed(&world, 1), agreed(&world, 3)), (2, 1));

    // Its replicas apply nothing after this restart, so it cannot tell what they have enabled.
    world.host(2).program.replica.holds_versions = true;
    world.hold(|work| work.host == 2 && work.packet().is_none());
    world.restart(2);
    world.run(500);
    assert_eq!(world.groups(1).versions_for_new_groups().commands, 1);
}

#[test]
fn a_new_group_begins_with_its_own_version_beside_a_kind_of_machine_that_has_none() {
    let mut world = World::new(3).with_groups(1, &[1, 2, 3]);
    for host in 1..=3 {
        world.host(host).program.version = 1;
    }
    world.create(1, 2, &[1, 2, 3]).unwrap();
    world.settle();
    assert_eq!(world.write(1, 2, NEW_COMMAND), Ok(1));
    assert_eq!(agreed(&world, 1), 0);
}

#[test]
fn groups_agree_by_themselves_a_few_at_a_time_once_no_host_holds() {
    const GROUPS: u64 = 40;
    let mut world = World::new(4).with_groups(GROUPS, &[1, 2, 3]);
    world.create(4, GROUPS + 1, &[4]).unwrap();
    install(&mut world, 4, |program| {
        upgrade(program);
        program.replica.holds_versions = true;
    });
    for host in 1..=3 {
        install(&mut world, host, upgrade);
    }
    world.run(5_000);
    let count = |world: &World| {
        (1..=GROUPS)
            .filter(|group| agreed(world, *group) == 1)
            .count()
    };
    assert_eq!(count(&world), 0);
    assert!(world.is_silent(), "a hold keeps no group awake");

    // No attempt can end, so all that have begun are in progress together.
    world.hold(|work| matches!(work.body(), Some(Body::AskVersions)));
    world.host(4).program.replica.holds_versions = false;
    world.restart(4);
    assert!(world.run_until(5_000, |world| !world.held.is_empty()));
    world.run(200);
    for host in 1..=3 {
        let questions = world.held.iter().filter(|work| work.host == host);
        assert!(questions.count() <= 8 * 2, "host {host}");
    }
    world.release();
    assert!(world.run_until(10_000, |world| count(world) == 40));
    world.settle();
}

/// Followers refuse new commands until then, so the notice of its commit must not be deferred.
#[test]
fn followers_learn_of_an_agreement_within_two_heartbeats() {
    let mut world = World::new(3).with_groups(1, &[1, 2, 3]);
    for host in 1..=3 {
        install(&mut world, host, |program| program.version = 1);
    }
    let leader = world.leaders(1)[0];
    world.write(leader, 1, 7).unwrap();
    world.run(100);
    assert_eq!(agreed(&world, 1), 0);
    let request = world.request(leader, 1, |replica, at, id| {
        replica.agree_version(at, id, 1)
    });
    world.reply(request).unwrap();
    world.run(100);
    assert!((1..=3).all(|host| world.replica(host, 1).agreed_versions().commands == 1));
}

/// Restores a group on the first host, as a cluster of one.
fn restore(world: &mut World, group: u64) {
    let identity = Identity {
        group: GroupId(group),
        cluster: ClusterId(group.into()),
        member: Member {
            node: NodeId(1),
            store: StorageId(group.into()),
        },
    };
    let (mut store, now) = (Store::restored(identity), world.now);
    let replica = store.open(now, &world.host(1).program);
    world.host(1).stores.insert(identity.group, store);
    world.groups_mut(1).insert(now, replica).unwrap();
}

#[test]
fn a_restored_group_begins_with_the_automatic_versions() {
    let mut world = World::with(2, |_, program| upgrade(program));
    world.run(500);
    restore(&mut world, 1);
    assert_eq!(world.write(1, 1, NEW_COMMAND), Ok(1));
    // The snapshot stands for entry 1, and no other entry comes before the agreement.
    assert_eq!(world.status(1, 1).last.index.0, 3);
}

/// Regression: its first leader looked only at its own options.
#[test]
fn a_restored_group_obeys_the_hold_of_another_host() {
    for restarts in [false, true] {
        let mut world = World::with(2, |_, program| upgrade(program));
        world.groups_mut(2).hold_versions();
        world.run(500);
        restore(&mut world, 1);
        if restarts {
            world.restart(1);
        }
        world.run(5_000);
        world.write(1, 1, 7).unwrap();
        assert_eq!(agreed(&world, 1), 0, "restarts: {restarts}");

        world.restart(2);
        assert!(world.run_until(5_000, |world| agreed(world, 1) == 1));
    }
}

#[test]
fn a_restored_group_can_move_to_a_host_with_an_older_program() {
    let mut world = World::new(2);
    world.create(2, 2, &[2]).unwrap();
    install(&mut world, 1, upgrade);
    restore(&mut world, 1);
    world.run(5_000);
    world.write(1, 1, 7).unwrap();
    assert_eq!(world.attach(1, 1, 2), Ok(()));
}

#[test]
fn each_member_takes_the_latest_commands_right_after_a_creation_and_a_restart() {
    for defers_calls in [false, true] {
        for host in 1..=3 {
            let mut world = World::with(3, |_, program| {
                program.version = 1;
                program.defers_calls = defers_calls;
            });
            world.create(1, 1, &[1, 2, 3]).unwrap();
            assert_eq!(world.write(host, 1, NEW_COMMAND), Ok(1), "host {host}");
            world.settle();
            world.restart(host);
            assert_eq!(world.write(host, 1, NEW_COMMAND), Ok(2), "host {host}");
        }
    }
}
