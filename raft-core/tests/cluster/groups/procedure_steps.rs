//! The single steps of procedures: their inventories, their orders, and the pauses between them.

use raft_core::groups::Procedure;
use raft_core::{NodeId, Span};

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
