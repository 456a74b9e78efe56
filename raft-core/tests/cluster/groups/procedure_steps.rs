//! The single steps of procedures: their inventories, their orders, and the pauses between them.

use raft_core::groups::{GroupsOutput, Procedure, ProcedureError};
use raft_core::{ClusterId, Configuration, GroupId, Identity, Member, NodeId, Span, StorageId};

use super::host::Store;
use super::procedures::{LIST, set_hosts, with_learners};
use super::world::{Fate, World, nodes};

#[test]
fn a_check_takes_one_inventory_if_all_hosts_answer_at_once() {
    let mut world = World::new(3).with_groups(1, &[1, 2, 3]);
    world.complete(1, Procedure::CheckStop(NodeId(2)));
    assert_eq!(world.count_sent(1, 2, "Inspect"), 1);
}

#[test]
fn a_hand_over_ends_about_one_pulse_interval_after_its_transfers() {
    let mut world = World::new(3).with_groups(2, &[1, 2, 3]);
    let begun = world.now;
    world.complete(1, Procedure::HandOver(Span::from_millis(5_000)));
    assert!(world.now - begun < Span::from_millis(100));
}

#[test]
fn a_balancing_does_not_wait_for_a_group_that_is_being_created() {
    let mut world = World::new(2);
    world.lose(|work| work.is_kind("Bootstrap"));
    world.begin_create(1, 1, &[2]);
    world.run(300);
    assert_eq!(world.hosts_with(1), [2]);
    world.complete(1, Procedure::Balance);
}

#[test]
fn a_list_has_a_group_with_more_learners_than_voters() {
    let mut world = World::new(3).with_groups(1, &[1]);
    world.complete(1, with_learners(&[1], &[2, 3]));
    let listed = world.complete(2, LIST).groups;
    assert_eq!(listed[0].hosts.learners, nodes(&[2, 3]));
}

#[test]
fn a_move_asks_each_new_host_once_although_one_answers_after_the_other() {
    let mut world = World::new(3).with_groups(1, &[1]);
    world.set_rule(|work| {
        let is_slow = work.touches(3) && work.is_kind("Prepare");
        Fate::After(vec![if is_slow { 6 } else { 1 }])
    });
    world.complete(1, set_hosts(1, &[1, 2, 3]));
    for host in [2, 3] {
        assert_eq!(world.count_sent(1, host, "Prepare"), 1, "host {host}");
    }
}

/// Returns the number of groups in each page of a host whose groups have so many members. Half of
/// them are learners, and the hosts of all other members are gone.
fn page_sizes(groups: u64, members: u64) -> Vec<usize> {
    let member = |node| Member {
        node: NodeId(node),
        store: StorageId(1),
    };
    let configuration = Configuration {
        learners: (members / 2 + 2..=members + 1).map(member).collect(),
        ..Configuration::of_voters((2..=members / 2 + 1).map(member))
    };
    let mut world = World::new(2);
    world.lose(|work| work.packet().is_some_and(|packet| packet.to().0 > 2));
    for group in (1..=groups).map(GroupId) {
        let identity = Identity {
            group,
            cluster: ClusterId(group.0.into()),
            member: member(2),
        };
        let store = Store::new(identity, configuration.clone());
        world.host(2).stores.insert(group, store);
    }
    world.restart(2);
    world.run(120);

    world.sent.clear();
    let listed = world.call(1, LIST).unwrap().groups;
    assert!(listed.iter().map(|info| info.group.0).eq(1..=groups));
    let packets = world.sent.iter().map(|packet| format!("{packet:?}"));
    let pages = packets.filter(|packet| packet.contains("Page {"));
    pages.map(|page| page.matches("View {").count()).collect()
}

/// A large message would delay the pulses, which keep the links up.
#[test]
fn a_page_ends_early_if_its_groups_have_many_members() {
    assert_eq!(page_sizes(40, 4), [40, 40]);
    assert_eq!(page_sizes(40, 32), [32, 8, 32, 8]);
}

#[test]
fn a_move_of_a_group_without_any_store_fails_at_once() {
    let mut world = World::new(2);
    world.run(300);
    let begun = world.now;
    let report = world.call(1, set_hosts(1, &[1])).unwrap();
    assert_eq!(report.unfinished, [(GroupId(1), ProcedureError::NoGroup)]);
    assert!(world.now - begun < Span::from_millis(100));
}

/// Returns two hosts, and a group that has a blank store on host 2 until the held work is released.
fn creating_a_group() -> World {
    let mut world = World::new(2);
    world.hold(|work| work.is_kind("Bootstrap"));
    world.begin_create(1, 1, &[2]);
    world.run(300);
    assert_eq!(world.hosts_with(1), [2]);
    world
}

#[test]
fn a_move_waits_for_a_group_that_is_being_created() {
    let mut world = creating_a_group();
    let request = world.begin(1, set_hosts(1, &[1, 2]));
    world.run(500);
    world.release();
    assert!(world.ending(request).unwrap().is_complete());
    assert_eq!(world.voters(2, 1), [1, 2]);
}

#[test]
fn a_move_waits_only_a_few_link_timeouts_for_a_creation_that_does_not_end() {
    let mut world = creating_a_group();
    let begun = world.now;
    let report = world.call(1, set_hosts(1, &[1, 2])).unwrap();
    assert_eq!(report.unfinished, [(GroupId(1), ProcedureError::NoGroup)]);
    assert!(world.now - begun < Span::from_millis(2_000));
}

#[test]
fn a_move_gives_up_if_another_caller_keeps_changing_the_members() {
    let mut world = World::new(3).with_groups(1, &[1]);
    world.lose(|work| work.is_kind("Reconfigure"));
    let request = world.begin(2, set_hosts(1, &[1, 2]));
    // The move takes an inventory after each change.
    let change_back_and_forth = |world: &mut World| {
        for _ in 0..10 {
            world.attach(1, 1, 3).unwrap();
            world.run(300);
            world.detach(1, 1, 3).unwrap();
            world.run(300);
        }
    };
    change_back_and_forth(&mut world);
    assert!(!world.ended.contains_key(&request));
    change_back_and_forth(&mut world);
    let report = world.ending(request).unwrap();
    assert_eq!(report.unfinished, [(GroupId(1), ProcedureError::Contended)]);
}

/// The store that is left over may have the only usable state.
#[test]
fn a_move_deletes_no_store_while_the_remaining_voter_replays_its_log() {
    let world = World::with(2, |_, program| program.defers_calls = true);
    let mut world = world.with_groups(1, &[1, 2]);
    world.write(1, 1, 7).unwrap();
    world.detach(1, 1, 2).unwrap();
    world.settle();
    world.hold(|work| work.host == 1 && matches!(work.output, GroupsOutput::Task(..)));
    world.restart(1);

    let request = world.begin(2, set_hosts(1, &[1]));
    world.run(2_000);
    assert_eq!(world.leaders(1), [1]);
    assert!(!world.status(1, 1).can_serve());
    assert_eq!(world.hosts_with(1), [1, 2]);

    world.release();
    assert!(world.ending(request).unwrap().is_complete());
    assert_eq!(world.hosts_with(1), [1]);
}
