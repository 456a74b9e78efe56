//! Pipelines of commands at a follower, whose messages or replies are lost.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;

use raft_core::replica::RequestError;
use raft_core::{Body, Envelope, Input, RequestId, Span};
use rand_chacha::ChaCha8Rng;
use rand_core::{Rng, SeedableRng};

use super::world::{World, member};

const FOLLOWER: usize = 1;

fn has_proposals(envelope: &Envelope) -> bool {
    matches!(&envelope.body, Body::ForwardProposals { commands } if !commands.is_empty())
}

fn has_outcomes(envelope: &Envelope) -> bool {
    matches!(envelope.body, Body::ForwardProposalsReply { .. })
}

/// Loses the message with this place among those of a kind.
fn lose_one(world: &mut World, is_of_kind: fn(&Envelope) -> bool, place: u64) {
    let mut places = 0..;
    world.lose(move |envelope| is_of_kind(envelope) && places.next() == Some(place));
}

/// Sends commands without waiting for their replies.
fn pipeline(world: &mut World, commands: u64, pause_millis: u64) -> Vec<RequestId> {
    let write = |_| {
        let request = world.write(FOLLOWER, 10);
        world.run(pause_millis);
        request
    };
    (0..commands).map(write).collect()
}

/// Checks that each command was applied once and in its order, and has its own reply.
#[track_caller]
fn check_all_applied(world: &World, requests: &[RequestId]) {
    for (count, request) in (1..).zip(requests) {
        let result = world.replies.get(request).map(|(_, result)| result);
        assert_eq!(result, Some(&Ok(count)));
    }
    assert_eq!(
        world.replica(0).unchecked_machine().count,
        requests.len() as u64
    );
}

#[test]
fn any_one_message_or_reply_of_a_pipeline_may_be_lost() {
    for defers_calls in [false, true] {
        for is_of_kind in [has_proposals, has_outcomes] {
            for place in 0..3 {
                let mut world = World::new(3);
                world.defers_calls = defers_calls;
                world.start(FOLLOWER);
                world.run(200);
                lose_one(&mut world, is_of_kind, place);
                let requests = pipeline(&mut world, 3, 0);
                world.run(600);
                check_all_applied(&world, &requests);
            }
        }
    }
}

/// Regression: 11 % of the commands failed. On the long link, each round trip has several losses.
#[test]
fn no_command_fails_if_a_twentieth_of_all_messages_is_lost() {
    for (delay, pause) in [(0, 20), (40, 1)] {
        let mut world = World::new(3);
        world.servers[FOLLOWER].delay = Span::from_millis(delay);
        let mut random = ChaCha8Rng::seed_from_u64(1);
        world.lose(move |_| random.next_u64() % 20 == 0);
        let requests = pipeline(&mut world, 1_000, pause);
        world.run(5_000);
        check_all_applied(&world, &requests);
    }
}

#[test]
fn a_command_on_a_failed_connection_is_repeated_on_the_next_one() {
    let mut world = World::new(3);
    lose_one(&mut world, has_proposals, 0);
    let requests = pipeline(&mut world, 1, 1);
    world.tell(FOLLOWER, |_| Input::PeerUnreachable { peer: member(0) });
    world.run(100);
    check_all_applied(&world, &requests);
}

#[test]
fn nothing_is_repeated_without_a_receipt() {
    let mut world = World::new(3);
    let sent = Rc::new(Cell::new(0));
    let counter = sent.clone();
    world.lose(move |envelope| {
        counter.set(counter.get() + u64::from(has_proposals(envelope)));
        has_proposals(envelope) || envelope.body == Body::ProposalsReceipt
    });
    let request = world.write(FOLLOWER, 10);
    world.run(6_000);
    assert_eq!(world.replies[&request].1, Err(RequestError::Unknown));
    assert_eq!(sent.get(), 1);
}

#[test]
fn nothing_is_repeated_to_another_leader() {
    let mut world = World::new(3);
    lose_one(&mut world, has_proposals, 0);
    let request = world.write(FOLLOWER, 10);
    world.tell(0, |request| Input::StepDown { request });
    world.run(6_000);
    assert_eq!(world.replies[&request].1, Err(RequestError::Unknown));
    assert_eq!(world.replica(0).unchecked_machine().count, 0);
}

#[test]
fn a_command_that_never_arrives_does_not_hold_up_the_later_ones() {
    let mut world = World::new(3);
    world.lose(|envelope| {
        matches!(&envelope.body, Body::ForwardProposals { commands }
            if commands.iter().any(|command| command.len() > 1_000))
    });
    let large = world.write(FOLLOWER, 2_000);
    let requests = pipeline(&mut world, 3, 0);
    world.run(50);
    check_all_applied(&world, &requests);
    world.run(6_000);
    assert_eq!(world.replies[&large].1, Err(RequestError::Unknown));
}

/// Regression: it got the reply to a command from before the rollback, which had the same number.
#[test]
fn a_rolled_back_follower_gets_no_reply_to_an_earlier_command() {
    for millis in [60, 300] {
        let mut world = World::new(3);
        world.kill(FOLLOWER);
        let image = world.servers[FOLLOWER].disk.image();
        world.start(FOLLOWER);
        world.run(300);
        world.write(FOLLOWER, 10);
        world.kill(FOLLOWER);
        world.run(20);

        world.servers[FOLLOWER].disk.become_image(&image);
        world.start(FOLLOWER);
        world.run(millis);
        let request = world.write(FOLLOWER, 20);
        world.run(6_000);
        assert_eq!(world.replica(0).unchecked_machine().count, 1);
        assert_eq!(world.replies[&request].1, Err(RequestError::Unknown));
    }
}

/// Regression: the leader saw no sign of the rollback, because the first message was lost.
#[test]
fn another_seed_tells_the_commands_after_a_rollback_from_those_before() {
    let mut world = World::new(3);
    world.kill(FOLLOWER);
    let image = world.servers[FOLLOWER].disk.image();
    world.start(FOLLOWER);
    world.run(300);
    pipeline(&mut world, 1, 100);
    world.kill(FOLLOWER);
    world.servers[FOLLOWER].disk.become_image(&image);
    world.start(FOLLOWER);

    world.lose(|envelope| envelope.from.member == member(FOLLOWER));
    world.write(0, 10);
    world.run(1);
    let requests = pipeline(&mut world, 1, 249);
    world.lose(|_| false);
    world.run(6_000);
    assert_eq!(world.replica(0).unchecked_machine().count, 2);
    assert_eq!(world.replies[&requests[0]].1, Err(RequestError::Unknown));
}

/// Regression: an idle follower kept the results of all commands since its lost one.
#[test]
fn results_of_other_commands_are_dropped_when_the_lost_one_has_expired() {
    let mut world = World::new(3);
    let kept =
        |world: &World| Arc::strong_count(&world.replica(FOLLOWER).unchecked_machine().token) - 1;
    world.lose(|envelope| matches!(envelope.body, Body::ForwardProposals { .. }));
    pipeline(&mut world, 1, 0);
    for _ in 0..20 {
        world.write(0, 10);
    }
    world.run(200);
    assert_eq!(kept(&world), 20);
    world.run(6_000);
    assert_eq!(kept(&world), 0);
}
