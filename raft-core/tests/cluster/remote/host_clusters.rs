//! A client of hosts, at whose addresses hosts of another cluster answer.

use raft_core::remote::{AdminRequest, Task, TaskError};
use raft_core::replica::Serde;
use raft_core::{Bytes, ClusterId, NodeId, Span};

use super::network::query;
use super::script::{Kind, NOT_DONE, OTHER, OWN, REPLY, Script, TIMEOUT};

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
