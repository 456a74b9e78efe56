//! The hosts to which a client connects, and how it uses its links.

use raft_core::Span;

use super::network::query;
use super::script::{Kind, NOT_DONE, OWN, REPLY, Script, TIMEOUT, encode, roster};

/// Checks the addresses that a client of the first host tries for a query, after that host has sent these lists of hosts.
fn check_discovery(lists: &[&[u64]], expected: &[&str]) {
    let mut script = Script::new(1);
    script.ask(Some(0), query(1));
    script.welcome_to_host(1, 0);
    for hosts in lists {
        script.name_hosts(1, hosts);
    }
    let attempt = script.receive(1, Kind::Query);
    script.answer(1, attempt, NOT_DONE, b"no leader");
    assert_eq!(script.dialed, expected, "{lists:?}");
}

#[test]
fn a_host_is_asked_for_as_long_as_another_one_names_it() {
    check_discovery(&[&[1]], &["db1"]);
    check_discovery(&[&[1, 2]], &["db1", "db2"]);
    check_discovery(&[&[1, 2], &[1, 2, 3]], &["db1", "db2"]);
    check_discovery(&[&[1, 2], &[1]], &["db1"]);
    check_discovery(&[&[1, 2], &[1], &[1, 2]], &["db1", "db2"]);
}

/// Otherwise, the client would grow with each host that is replaced.
#[test]
fn a_new_host_takes_the_place_of_a_forgotten_one() {
    check_discovery(&[&[1, 2, 3], &[1, 3, 4]], &["db1", "db4"]);
    check_discovery(&[&[1, 2, 3], &[1, 2, 4]], &["db1", "db2"]);
}

#[test]
fn all_groups_share_one_link_to_a_host() {
    let mut script = Script::new(1);
    script.ask(Some(0), query(1));
    script.ask(Some(1), query(1));
    script.welcome_to_host(1, 0);
    script.ask(Some(2), query(1));
    assert_eq!(script.dialed, ["db1"]);
    assert_eq!(script.requests(1).len(), 3);
}

#[test]
fn a_group_avoids_a_host_that_another_group_could_not_reach() {
    let mut script = Script::new(2);
    script.ask(Some(0), query(1));
    script.fail(1);
    script.welcome_to_host(2, 0);
    script.receive(2, Kind::Query);

    script.ask(Some(1), query(1));
    assert_eq!(script.dialed, ["db1", "db2"]);
    script.receive(2, Kind::Query);
}

/// Each waiting request has its own timer. Those of later requests must not restart the wait for a sign of life.
#[test]
fn a_silent_host_gets_one_ping_and_is_left_after_the_patience() {
    let quarter_patience = Span::from_millis(500);
    let mut script = Script::new(2);
    script.ask(Some(0), query(1));
    script.welcome_to_host(1, 0);
    script.receive(1, Kind::Query);
    script.pass(quarter_patience);
    script.ask(Some(0), query(1));
    script.receive(1, Kind::Query);

    script.pass(quarter_patience);
    script.pass(quarter_patience);
    assert_eq!(script.receive(1, Kind::Withdraw), 0);
    assert_eq!(script.dialed, ["db1"]);

    script.pass(quarter_patience);
    assert_eq!(script.dialed, ["db1", "db2"]);
}

#[test]
fn a_request_behind_a_large_one_is_sent_as_soon_as_that_is_written() {
    let mut script = Script::new(1);
    script.ask(Some(0), query(300_000));
    script.ask(Some(0), query(1));
    script.welcome_to_host(1, 0);
    let large = script.receive(1, Kind::Query);
    let small = script.receive(1, Kind::Query);
    assert_ne!(large, small);
}

/// Regression: a burst of queries left a node whose state machine hung only a few at a time,
/// because each failure counted as progress.
#[test]
fn queued_requests_leave_a_node_that_only_fails_others() {
    let mut script = Script::new(2);
    script.requests_max = 1;
    for _ in 0..5 {
        script.ask(Some(0), query(1));
    }
    script.welcome_to_host(1, 0);
    let first = script.receive(1, Kind::Query);
    script.pass(Span::from_millis(900));
    script.answer(1, first, NOT_DONE, b"no leader");
    // The second query now has the only place at host 1. The others have waited for the patience.
    script.pass(Span::from_millis(1_100));
    script.requests_max = 100;
    script.welcome_to_host(2, 0);
    assert_eq!(script.requests(2).len(), 4);
}

/// A client forgets the groups that were idle for an hour when it begins to use a new one.
#[test]
fn an_unanswered_attempt_counts_for_the_limit_of_a_host_even_after_an_idle_hour() {
    let mut script = Script::new(1);
    script.requests_max = 1;
    let expired = script.ask(Some(0), query(1));
    script.welcome_to_host(1, 0);
    let unanswered = script.receive(1, Kind::Query);
    script.pass(TIMEOUT);
    assert!(script.results[&expired].is_err());
    let ping = script.receive(1, Kind::Withdraw);
    script.answer(1, ping, REPLY, &[]);

    script.pass(Span::from_millis(3_600_000));
    script.ask(Some(1), query(1));
    script.receive(1, Kind::Query);
    let request = script.ask(Some(0), query(1));
    assert!(script.requests(1).is_empty());

    script.answer(1, unanswered, REPLY, &[]);
    let attempt = script.receive(1, Kind::Query);
    script.answer(1, attempt, REPLY, &[]);
    assert!(script.results[&request].is_ok());
}

/// An idle connection would occupy a connection slot of its server.
#[test]
fn a_list_of_members_closes_the_link_to_a_former_server_unless_an_answer_is_due() {
    for (queries, is_closed) in [(1, true), (2, false)] {
        let mut script = Script::new(2);
        for _ in 0..queries {
            script.ask(None, query(1));
        }
        script.welcome_to_server(1, OWN);
        let requests = script.requests_and_polls(1);
        let first = |kind| requests.iter().find(|request| request.kind == kind);
        script.answer(1, first(Kind::Query).unwrap().id, NOT_DONE, b"no leader");
        script.welcome_to_server(2, OWN);
        let attempt = script.receive(2, Kind::Query);
        script.answer(2, attempt, REPLY, &[]);
        assert!(!script.has_closed(1));

        let poll = first(Kind::Roster).unwrap().id;
        script.answer(1, poll, REPLY, &encode(&roster(OWN)));
        assert_eq!(script.has_closed(1), is_closed, "{queries}");
        assert!(!script.has_closed(2));
    }
}

/// With a timeout below the patience, each request waited for the same silent server.
#[test]
fn the_next_request_leaves_a_server_whose_welcome_has_not_come_within_the_timeout() {
    let mut script = Script::with(2, |options| options.patience = TIMEOUT.times(2));
    let first = script.ask(None, query(1));
    script.pass(TIMEOUT);
    assert!(script.results[&first].is_err());

    script.ask(None, query(1));
    assert_eq!(script.dialed, ["db1", "db2"]);
}
