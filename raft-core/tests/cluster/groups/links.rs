//! Links between hosts, and the pulses that keep them up.

use raft_core::groups::{GroupsError, GroupsInput, Packet, Procedure, ProcedureError};
use raft_core::{Input, NodeId, Span};

use super::wire::encoded;
use super::world::{World, nodes};

const ALL: &[u64] = &[1, 2, 3];

fn pulses(world: &World, from: u64, to: u64) -> Vec<Packet> {
    let is_meant =
        |packet: &&Packet| packet.is_pulse() && (packet.sender().0, packet.to().0) == (from, to);
    world.sent.iter().filter(is_meant).cloned().collect()
}

#[test]
fn each_host_sends_each_other_one_pulse_in_an_interval() {
    let mut world = World::new(3).with_groups(3, ALL);
    world.sent.clear();
    world.run(1_000);
    assert_eq!((world.sent.len(), pulses(&world, 1, 2).len()), (120, 20));
}

#[test]
fn two_hosts_have_a_link_while_either_lists_the_other() {
    let mut world = World::with(2, |host, program| program.listed.retain(|_| host == 1));
    world = world.with_groups(1, &[1, 2]);
    assert_eq!((world.linked(1), world.linked(2)), (vec![2], vec![1]));
    world.groups_mut(1).set_hosts(&[]);
    assert!(world.is_silent());

    world.groups_mut(2).set_hosts(&[]);
    world.run(1_000);
    assert!(
        [1, 2]
            .iter()
            .all(|host| world.groups(*host).links().count() == 0)
    );
    assert!(!world.is_silent(), "heartbeats replace the claims");
    assert_eq!(world.leaders(1), [1]);
    world.groups_mut(1).set_hosts(&[NodeId(2)]);
    world.settle();
}

#[test]
fn a_link_that_works_in_one_direction_is_down_at_both_ends() {
    for (from, to) in [(1, 2), (2, 1)] {
        let mut world = World::new(3).with_groups(1, ALL);
        world.lose(move |work| work.host == from && work.touches(to));
        world.run(2_000);
        assert_eq!((world.linked(1), world.linked(2)), (vec![3], vec![3]));
        assert_eq!((world.leaders(1), world.write(1, 1, 7)), (vec![1], Ok(1)));
        world.heal();
        world.settle();
        assert_eq!(world.values(2, 1), [7]);
    }
}

#[test]
fn a_restart_within_the_link_timeout_ends_the_claims_of_the_host() {
    for host in [1, 2] {
        let mut world = World::new(3).with_groups(1, ALL);
        world.write(1, 1, 7).unwrap();
        world.settle();
        world.restart(host);
        world.settle();
        assert_eq!(
            (world.leaders(1).len(), world.values(host, 1)),
            (1, &[7][..])
        );
    }
}

#[test]
fn a_pulse_delayed_across_a_restart_changes_nothing() {
    for restarted in [1, 2] {
        let mut world = World::new(3).with_groups(1, ALL);
        world.hold(|work| work.host == 1 && work.touches(2));
        world.run(100);
        let late = pulses(&world, 1, 2);
        world.heal();
        world.restart(restarted);
        world.settle();
        let turns = world.turns.len();
        for pulse in late {
            world.handle(2, GroupsInput::Receive(pulse));
            world.run(5);
            assert_eq!(world.linked(2), [1, 3]);
        }
        assert!(world.is_silent());
        assert_eq!(world.turns.len(), turns);
    }
}

#[test]
fn a_pulse_for_an_earlier_start_brings_no_link_up() {
    let mut world = World::new(3).with_groups(1, ALL);
    world.crash(1);
    world.restart(2);
    world.run(5_000);
    for pulse in pulses(&world, 1, 2) {
        world.handle(2, GroupsInput::Receive(pulse));
        assert_eq!(world.linked(2), [3]);
    }
}

#[test]
fn old_echoes_keep_no_link_up() {
    let mut world = World::new(3).with_groups(1, ALL);
    // Host 1 hears nothing, and is too patient to notice: its new pulses repeat its last echo.
    world.host(1).program.host.link_timeout = world.hosts[&1].program.host.call_timeout;
    world.restart(1);
    world.settle();
    world.lose(|work| work.host != 1 && work.touches(1));
    world.run(400);
    assert_eq!((world.linked(1), world.linked(2)), (vec![2, 3], vec![3]));
}

#[test]
fn repeated_pulses_keep_no_link_up() {
    let mut world = World::new(3).with_groups(1, ALL);
    world.crash(1);
    for _ in 0..20 {
        for host in [2, 3] {
            let last = pulses(&world, 1, host).pop().unwrap();
            world.handle(host, GroupsInput::Receive(last));
        }
        world.run(50);
    }
    assert_eq!((world.linked(2), world.leaders(1).len()), (vec![3], 1));
}

#[test]
fn more_claims_than_one_pulse_holds_arrive_in_pulses_below_60_kb() {
    // The largest ids have the longest encoding.
    let groups = u64::MAX - 949..=u64::MAX;
    let mut world = World::with(2, |_, program| program.replica.check_invariants = false);
    for group in groups.clone() {
        world.begin_create(1, group, &[1, 2]);
    }
    world.run(110);
    for group in groups.clone() {
        world.tell(1, group, Input::Campaign);
    }
    world.settle();
    assert!(groups.into_iter().all(|group| world.leaders(group) == [1]));
    let longest = pulses(&world, 1, 2)
        .iter()
        .map(|pulse| encoded(pulse).len())
        .max();
    // Each of the 900 boots and terms can take eight more bytes.
    assert!((40_000..60_000 - 900 * 16).contains(&longest.unwrap()));
}

/// Regression: the leaders did not learn of the new link, and sent heartbeats until the host returned.
#[test]
fn groups_fall_silent_when_a_host_that_is_down_is_listed() {
    let mut world = World::new(3).with_groups(1, ALL);
    world.crash(3);
    world.groups_mut(1).set_hosts(&nodes(&[1, 2]));
    world.run(1_000);
    assert!(!world.is_silent());
    world.groups_mut(1).set_hosts(&nodes(ALL));
    world.settle();
}

#[test]
fn a_late_pulse_of_an_earlier_start_that_repeats_the_newest_echo_takes_no_link_down() {
    let mut world = World::new(2);
    world.lose(|_| true);
    world.run(10);
    // Host 2 gets the same pulse before and after its restart, and echoes it both times.
    let pulse = pulses(&world, 1, 2).pop().unwrap();
    let echo = |world: &mut World| {
        world.handle(2, GroupsInput::Receive(pulse.clone()));
        world.run(60);
        pulses(world, 2, 1).pop().unwrap()
    };
    let late = echo(&mut world);
    world.restart(2);
    let current = echo(&mut world);
    for packet in [current, late] {
        world.handle(1, GroupsInput::Receive(packet));
        assert_eq!(world.linked(1), [2]);
    }
}

fn knows_address(world: &World, host: u64, of: u64) -> bool {
    let mut addresses = world.groups(host).client_addresses();
    addresses.any(|known| known == (NodeId(of), "db"))
}

#[test]
fn a_host_repeats_its_address_only_until_it_is_confirmed() {
    let mut world = World::new(2);
    world.lose(|work| work.packet().is_some_and(|packet| !packet.is_pulse()));
    world.groups_mut(1).advertise("db".into());
    world.run(500);
    assert!(!knows_address(&world, 2, 1));

    world.heal();
    world.run(200);
    assert!(knows_address(&world, 2, 1));
    assert!(world.is_silent());

    world.restart(2);
    world.run(1_000);
    assert!(knows_address(&world, 2, 1));
    assert!(world.is_silent());
}

#[test]
fn a_host_sends_no_address_over_a_link_that_is_down() {
    let mut world = World::new(2);
    world.run(500);
    world.crash(2);
    world.run(1_000);
    assert!(world.linked(1).is_empty());
    world.groups_mut(1).advertise("db".into());
    assert!(world.is_silent());
}

#[test]
fn an_outdated_host_is_refused_until_it_is_upgraded() {
    let mut world = World::new(3).with_groups(1, &[1, 2, 3]);
    world.outdated = Some(3);
    world.restart(3);
    world.run(3_000);
    assert!(world.groups(1).is_outdated(NodeId(3)) && !world.groups(1).is_outdated(NodeId(2)));
    assert_eq!(world.linked(1), [2]);

    // The messages of its replica are dropped, so that has no majority together with host 1.
    world.crash(2);
    world.tell(3, 1, Input::Campaign);
    world.run(5_000);
    assert_eq!(world.leaders_by_host(1), [0, 0, 0]);
    world.restart(2);
    // It may have any group, although it gives no answer.
    let unanswered = Err(GroupsError::NotSurveyed(NodeId(3)));
    assert_eq!(world.create(1, 2, &[1]), unanswered);

    world.crash(2);
    world.outdated = None;
    world.restart(3);
    world.run(5_000);
    assert_eq!(world.linked(1), [3]);
    assert_eq!(world.leaders_by_host(1).iter().sum::<usize>(), 1);
    world.restart(2);
    assert_eq!(world.create(1, 2, &[1, 3]), Ok(()));
}

/// Regression: procedures advised to take it off the list of hosts, as if it were dead.
#[test]
fn procedures_name_an_outdated_host_for_as_long_as_it_runs() {
    let mut world = World::new(3).with_groups(1, &[1, 2]);
    world.outdated = Some(3);
    world.restart(3);
    world.run(3_000);
    let refusal = world.call(1, Procedure::Balance).unwrap_err();
    assert_eq!(refusal, ProcedureError::Outdated(NodeId(3)));
    assert!(refusal.to_string().ends_with("to 0.1.2 first"));
    world.complete(1, Procedure::HandOver(Span::from_millis(5_000)));

    world.crash(3);
    world.run(3_000);
    assert!(!world.groups(1).is_outdated(NodeId(3)));
    let report = world.call(1, Procedure::Balance).unwrap();
    assert_eq!(report.silent, [NodeId(3)].into());
}
