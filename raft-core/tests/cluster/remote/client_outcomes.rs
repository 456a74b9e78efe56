//! How the requests of a client end: after failed attempts, and when the client closes.

use raft_core::Span;
use raft_core::remote::{AdminRequest, Subscriber, Task, TaskError};
use raft_core::replica::{Filter, Position, Serde, WatchRefusal};

use super::network::{position, query};
use super::script::{Kind, NOT_DONE, OTHER, OWN, REGISTERED, REPLY, Script, TIMEOUT, encode};

/// Lets a server answer a poll with the end of a batch without events, or with a refusal.
fn answer_poll(script: &mut Script, node: u64, end: Result<Position, WatchRefusal>) {
    let poll = script.receive(node, Kind::Events);
    script.answer(node, poll, REPLY, &encode(&end));
}

#[test]
fn closing_ends_a_poll_at_once() {
    let mut script = Script::new(1);
    let poll = script.ask(None, Subscriber::new(position(0), Filter::ALL).poll());
    script.welcome_to_server(1, OWN);
    script.receive(1, Kind::Events);

    script.close();
    let closing = TaskError::NotDone("the client is closing".into());
    assert_eq!(script.results.get(&poll), Some(&Err(closing)));
    assert!(script.client.is_closed());
}

#[test]
fn closing_ends_the_session_after_the_last_command() {
    let mut script = Script::new(1);
    let command = script.ask(None, Task::command(&Serde(1)));
    script.welcome_to_server(1, OWN);
    let register = script.receive(1, Kind::Register);
    let session = [1; 16];
    script.answer(1, register, REGISTERED, &session);
    let attempt = script.receive(1, Kind::Command);

    script.close();
    assert!(script.requests(1).is_empty());
    script.answer(1, attempt, REPLY, &[]);
    assert!(script.results[&command].is_ok());

    let end = script.receive(1, Kind::End);
    assert!(!script.client.is_closed());
    script.answer(1, end, REPLY, &[]);
    assert!(script.client.is_closed());
}

#[test]
fn an_error_names_a_server_of_another_cluster_rather_than_a_missing_leader() {
    let mut script = Script::new(1);
    let request = script.ask(None, query(1));
    script.welcome_to_server(1, OWN);
    let attempt = script.receive(1, Kind::Query);
    script.answer(1, attempt, NOT_DONE, b"no leader");
    script.welcome_to_server(2, OTHER);

    script.pass(TIMEOUT);
    let error = script.results[&request].clone().unwrap_err().to_string();
    assert!(error.contains("db2: expected a member of"), "{error}");
}

#[test]
fn an_error_says_that_an_answer_was_invalid() {
    let mut script = Script::new(1);
    let request = script.ask(Some(0), query(1));
    script.welcome_to_host(1, 0);
    let attempt = script.receive(1, Kind::Query);
    let unknown_kind = 200;
    script.answer(1, attempt, unknown_kind, &[]);

    script.pass(TIMEOUT);
    let why =
        "db1: the server sent an invalid answer: a message is incomplete or has an invalid field";
    assert_eq!(
        script.results[&request],
        Err(TaskError::NotDone(why.into()))
    );
}

#[test]
fn a_subscriber_gets_no_gap_if_a_member_with_its_events_returns_within_the_patience() {
    let gap = WatchRefusal::Behind {
        after: position(0),
        start: position(1),
    };
    let mut subscriber = Subscriber::new(position(0), Filter::ALL);
    let mut script = Script::new(2);
    let poll = script.ask(None, subscriber.poll());
    script.welcome_to_server(1, OWN);
    answer_poll(&mut script, 1, Err(gap));
    script.fail(2);
    assert!(script.results.is_empty());

    script.pass(Span::from_millis(100));
    answer_poll(&mut script, 1, Err(gap));
    script.welcome_to_server(2, OWN);
    answer_poll(&mut script, 2, Ok(position(2)));
    let reply = script.results[&poll].clone().unwrap();
    let batch = subscriber.advance(reply).unwrap().unwrap();
    assert_eq!(batch.end, position(2));
}

/// The welcome of a host names no cluster, so the client has to ask for the position of the group first.
#[test]
fn a_change_in_doubt_is_repeated_only_in_the_cluster_that_got_it_first() {
    for cluster in [OWN, OTHER] {
        let mut script = Script::with(2, |options| options.follows_recovery = true);
        script.group_cluster = None;
        script.ask(Some(0), Task::order(None, AdminRequest::AgreeVersion(1)));
        script.welcome_to_host(1, 0);
        let question = script.receive(1, Kind::Position);
        script.answer(1, question, REPLY, &encode(&position(1)));
        script.receive(1, Kind::Order);
        script.fail(1);

        script.welcome_to_host(2, 0);
        let question = script.receive(2, Kind::Position);
        let found = Position {
            cluster,
            ..position(1)
        };
        script.answer(2, question, REPLY, &encode(&found));
        let is_repeated = !script.requests(2).is_empty();
        assert_eq!(is_repeated, cluster == OWN);
    }
}
