//! A client of hosts, at whose addresses other hosts or other groups answer.

use raft_core::remote::{AdminRequest, Subscriber, Task, TaskError};
use raft_core::replica::{Filter, Position, Serde, WatchRefusal};
use raft_core::{Bytes, ClusterId, NodeId, RequestId, Span};

use super::network::{position, query};
use super::script::{Kind, NOT_DONE, OTHER, OWN, REPLY, Script, TIMEOUT, encode};

/// Returns whether a query goes on from host 1 to the host `id` at the address of host 2.
fn uses_second(given: u64, id: u64, second: Option<ClusterId>) -> bool {
    let mut script = Script::new(given);
    script.ask(Some(0), query(1));
    script.welcome_as(1, 1, Some(OWN));
    script.name_hosts(1, &[1, 2]);
    let attempt = script.receive(1, Kind::Query);
    script.answer(1, attempt, NOT_DONE, b"no leader");
    script.welcome_as(2, id, second);
    !script.requests(2).is_empty()
}

/// Another cluster took over the address of a stopped host, and acknowledged the client's writes.
#[test]
fn given_and_learned_addresses_serve_only_the_first_cluster() {
    for given in [1, 2] {
        // A host may be replaced by one with another id.
        for id in [2, 9] {
            assert!(uses_second(given, id, Some(OWN)));
            assert!(!uses_second(given, id, Some(OTHER)));
        }
    }
}

#[test]
fn a_host_that_names_no_cluster_gets_no_request() {
    for given in [1, 2] {
        assert!(!uses_second(given, 2, None));
    }
}

#[test]
fn after_a_reconnect_no_request_of_any_group_reaches_another_cluster() {
    for task in [
        Task::command(&Serde(1)),
        query(1),
        Task::query_stale(&()),
        Task::position(),
        Task::order(None, AdminRequest::Host(Bytes::new())),
        Task::order(Some(NodeId(1)), AdminRequest::Snapshot),
    ] {
        let mut script = Script::with(1, |options| options.follows_members = false);
        script.ask(Some(0), query(1));
        script.welcome_as(1, 1, Some(OWN));
        let attempt = script.receive(1, Kind::Query);
        script.answer(1, attempt, REPLY, &[]);
        script.fail(1);

        let requests = [0, 1].map(|group| script.ask(Some(group), task.clone()));
        script.welcome_as(1, 1, Some(OTHER));
        assert!(script.requests(1).is_empty(), "{task:?}");
        script.pass(TIMEOUT);
        for request in requests {
            let result = &script.results[&request];
            let cause = format!("cluster {OWN}, found one of cluster {OTHER}");
            assert!(
                matches!(result, Err(TaskError::NotDone(why)) if why.contains(&cause)),
                "{task:?}: {result:?}"
            );
        }
    }
}

#[test]
fn a_client_that_is_given_its_cluster_waits_for_a_host_that_names_it() {
    let mut script = Script::with(1, |options| options.host_cluster = Some(OWN));
    script.ask(Some(0), query(1));
    for cluster in [Some(OTHER), None] {
        script.welcome_as(1, 1, cluster);
        assert!(script.requests(1).is_empty());
        script.pass(Span::from_millis(1_000));
    }
    script.welcome_as(1, 1, Some(OWN));
    script.receive(1, Kind::Query);
}

/// Returns a client that has used group 0 at its only host. That host has restarted since, and has
/// another group under this id.
fn with_replaced_group(follows_recovery: bool) -> Script {
    let mut script = Script::with(1, |options| options.follows_recovery = follows_recovery);
    script.ask(Some(0), query(1));
    script.welcome_to_host(1, 0);
    let attempt = script.receive(1, Kind::Query);
    script.answer(1, attempt, REPLY, &[]);
    script.fail(1);
    script.group_cluster = Some(OTHER);
    script
}

#[track_caller]
fn check_names_both(script: &Script, request: RequestId) {
    let result = &script.results[&request];
    let cause = format!("cluster {OWN}, found one of cluster {OTHER}");
    assert!(
        matches!(result, Err(TaskError::Refused(why)) if why.contains(&cause)),
        "{result:?}"
    );
}

/// A group was removed and created again. Its former clients read and wrote the new one.
#[test]
fn another_group_with_the_same_id_gets_requests_only_by_choice() {
    for task in [
        Task::command(&Serde(1)),
        query(1),
        Task::query_stale(&()),
        Task::order(None, AdminRequest::AgreeVersion(1)),
        Task::order(Some(NodeId(1)), AdminRequest::Status),
        Task::order(Some(NodeId(1)), AdminRequest::Snapshot),
    ] {
        for follows_recovery in [false, true] {
            let mut script = with_replaced_group(follows_recovery);
            let request = script.ask(Some(0), task.clone());
            script.welcome_to_host(1, 0);
            assert_eq!(!script.requests(1).is_empty(), follows_recovery, "{task:?}");
            if !follows_recovery {
                check_names_both(&script, request);
            }
        }
    }
}

#[test]
fn a_request_that_names_the_new_cluster_reaches_it_but_takes_no_others_along() {
    let mut script = with_replaced_group(false);
    script.ask(Some(0), query(1).only_in(OTHER));
    script.welcome_to_host(1, 0);
    script.receive(1, Kind::Query);

    let request = script.ask(Some(0), query(1));
    assert!(script.requests(1).is_empty());
    check_names_both(&script, request);
}

/// A client forgets its other state of an unused group when it begins to use a new one.
#[test]
fn a_client_stays_with_a_group_that_it_has_not_used_for_hours() {
    let mut script = with_replaced_group(false);
    script.pass(Span::from_millis(7_200_000));
    script.ask(Some(1), query(1));
    script.welcome_to_host(1, 1);
    script.receive(1, Kind::Query);

    let request = script.ask(Some(0), query(1));
    assert!(script.requests(1).is_empty());
    check_names_both(&script, request);
}

/// After a gap, the subscriber would read the state of the other group.
#[test]
fn a_subscriber_stays_with_the_group_of_its_first_batch() {
    let after = position(0);
    let start = Position {
        cluster: OTHER,
        ..after
    };
    let mut script = Script::new(1);
    script.ask(Some(0), Subscriber::new(after, Filter::ALL).poll());
    script.welcome_to_host(1, 0);
    let poll = script.receive(1, Kind::Events);
    script.answer(1, poll, REPLY, &encode(&Ok::<_, WatchRefusal>(after)));

    let request = script.ask(Some(0), Subscriber::new(after, Filter::ALL).poll());
    let poll = script.receive(1, Kind::Events);
    let gap = Err::<Position, _>(WatchRefusal::OtherCluster { after, start });
    script.answer(1, poll, REPLY, &encode(&gap));
    check_names_both(&script, request);
}
