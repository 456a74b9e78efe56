//! Groups under a steady load: their heartbeats, the age of their states, and the inputs that need no turn.

use raft_core::{Body, DiskHealth, Input, Span};

use super::world::{Fate, World};

fn world() -> World {
    World::with(3, |_, program| program.holds_back = true).with_groups(1, &[1, 2, 3])
}

fn acknowledgements_of(world: &World, host: u64) -> usize {
    world
        .envelopes()
        .filter(|envelope| {
            envelope.from.member.node.0 == host && matches!(envelope.body, Body::AppendReply(_))
        })
        .count()
}

/// Proposes a command every 10 ms, and looks at the world before each.
fn stream(world: &mut World, commands: u64, check: impl Fn(&World)) {
    for value in 0..commands {
        check(world);
        world.propose(1, 1, value);
        world.run(10);
    }
}

/// Returns a world in which only host 2 has got an append, and its write is not complete.
fn with_pending_write() -> World {
    let mut world = world();
    world.write(1, 1, 7).unwrap();
    world.run(5);
    world.sent.clear();
    world.hold(|work| {
        (work.host == 2 && work.writes().is_some()) || (work.touches(3) && work.body().is_some())
    });
    world.propose(1, 1, 8);
    world.run(5);
    world.held.retain(|work| work.writes().is_some());
    assert_eq!(world.held.len(), 1);
    world
}

#[test]
fn acknowledged_appends_replace_most_heartbeats_however_long_their_round_trip_is() {
    for delay in [1, 40] {
        let mut world = world();
        world
            .set_rule(move |work| Fate::After(vec![if work.body().is_some() { delay } else { 1 }]));
        stream(&mut world, 50, |_| {});
        world.sent.clear();
        stream(&mut world, 180, |_| {});
        let heartbeats = world
            .envelopes()
            .filter(|envelope| matches!(envelope.body, Body::Heartbeat { .. }))
            .count();
        assert_eq!(
            heartbeats,
            2 * 4,
            "one in nine rounds, with a delay of {delay} ms"
        );
        // The followers learn the last commit, and the group becomes idle.
        world.run(3 * delay + 100);
        assert_eq!([2, 3].map(|host| world.values(host, 1).len()), [230; 2]);
        world.settle();
    }
}

#[test]
fn appends_keep_the_age_of_all_states_below_two_heartbeat_intervals() {
    let mut world = world();
    let age = |world: &World, host| world.replica(host, 1).staleness(world.now).unwrap();
    stream(&mut world, 20, |_| {});
    stream(&mut world, 100, |world| {
        for host in 1..=3 {
            assert!(age(world, host) <= Span::from_millis(100), "host {host}");
        }
    });
    // Pulses still arrive, and the leader still appends.
    world.lose(|work| work.body().is_some());
    stream(&mut world, 20, |_| {});
    for host in 1..=3 {
        assert!(age(&world, host) >= Span::from_millis(200), "host {host}");
    }
}

#[test]
fn a_leader_knows_its_age_if_a_commit_takes_longer_than_a_heartbeat_interval() {
    let mut world = world();
    world.set_rule(|work| Fate::After(vec![if work.body().is_some() { 40 } else { 1 }]));
    stream(&mut world, 100, |_| {});
    stream(&mut world, 100, |world| {
        let age = world.replica(1, 1).staleness(world.now).unwrap();
        assert!(age <= Span::from_millis(200), "{age:?}");
    });
}

#[test]
fn a_replica_whose_writes_are_complete_is_served_while_others_fill_the_budget() {
    for holds_back in [false, true] {
        let mut world = World::with(3, |_, program| {
            program.holds_back = holds_back;
            program.host.undurable_bytes_max = 1_024;
        })
        .with_groups(30, &[1, 2, 3]);
        world.write(1, 1, 0).unwrap();
        world.run(3);
        world.hold(|work| (work.writes().is_some() && work.host == 1) || work.body().is_some());
        world.propose(1, 1, 1);
        world.run(1);
        for group in 2..=30 {
            world.propose(1, group, 1);
        }
        world.run(1);
        let position = world
            .held
            .iter()
            .position(|work| work.writes() == Some(1))
            .unwrap();
        let write = world.held.remove(position);
        world.perform(write);
        let request = world.propose(1, 1, 2);
        world.run(1);
        world.release();
        assert_eq!(world.reply(request), Ok(3));
    }
}

#[test]
fn the_loss_of_the_last_append_of_a_stream_is_repaired_within_an_election_timeout() {
    let mut world = world();
    stream(&mut world, 33, |_| {});
    world.lose(|work| matches!(work.body(), Some(Body::AppendEntries { .. })));
    let request = world.propose(1, 1, 0);
    world.run(2);
    world.heal();
    assert!(world.run_until(250, |world| world.replies.contains_key(&request)));
}

#[test]
fn a_prepared_reply_is_sent_once_after_the_write_and_without_a_turn() {
    let mut world = with_pending_write();
    assert_eq!(acknowledgements_of(&world, 2), 0);
    world.turns.clear();
    world.release();
    world.run(5);
    assert_eq!(world.values(1, 1), [7, 8]);
    assert!(!world.turns.contains(&(2, 1)));
    world.settle();
    assert_eq!(acknowledgements_of(&world, 2), 1);
    assert_eq!(world.values(2, 1), [7, 8]);
}

#[test]
fn a_new_term_a_halt_or_a_deletion_discards_a_prepared_reply() {
    let new_term = |world: &mut World| {
        let mut envelope = world
            .envelopes()
            .find(|envelope| envelope.to.node.0 == 2)
            .unwrap()
            .clone();
        envelope.term = envelope.term.next();
        envelope.body = Body::StaleTerm;
        world.tell(2, 1, Input::Receive(Box::new(envelope)));
    };
    let halt = |world: &mut World| world.tell(2, 1, Input::StorageFailed);
    let deletion = |world: &mut World| world.delete(2, 1, true).unwrap();
    for event in [new_term, halt, deletion] {
        for is_drained in [false, true] {
            let mut world = with_pending_write();
            event(&mut world);
            if is_drained {
                world.drain(2);
            }
            world.release();
            world.run(5);
            assert_eq!(acknowledgements_of(&world, 2), 0);
        }
    }
}

#[test]
fn a_completion_that_waits_is_delivered_without_another_input() {
    let mut world = with_pending_write();
    world.release();
    world.lose(|work| work.body().is_some());
    world.run(5);
    assert!(world.groups(2).status().undurable_bytes > 0);
    world.run(250);
    assert_eq!(world.groups(2).status().undurable_bytes, 0);
    assert_eq!(world.status(2, 1).disk, DiskHealth::Healthy);
}
