//! One function makes each call of `ClusterClient`, on real hosts and on simulated ones.

use std::net::TcpListener;

use raft_core::remote::{ClusterClient, TaskError};
use raft_core::replica::{Command, Described, Filter, Simple};
use raft_core::{GroupId, NodeId, Span};
use raft_sim::client::{ClientSimulation, Environment};

use super::fixture::{Hosts, List, Lists};

async fn use_two_groups(first: impl ClusterClient<Simple<List>>) -> Result<(), TaskError> {
    let second = first.group(GroupId(1));
    let mut after = second.position().await?;
    // Both are under way before the first is awaited.
    let calls = [
        first.propose(&Described(10)),
        second.propose(&Described(20)),
    ];
    for (call, number) in calls.into_iter().zip([10, 20]) {
        assert_eq!(call.await?, [number]);
    }
    assert_eq!(second.group(GroupId(0)).query(&Described(())).await?, [10]);
    let (list, position) = second.query_with_position(&Described(())).await?;
    assert!(list == [20] && position > after);
    assert!([20].starts_with(&second.query_stale(&Described(())).await?.reply));

    let events = loop {
        let batch = second.events(after, Filter::ALL).await?.unwrap();
        after = batch.end;
        if !batch.events.is_empty() {
            break batch.events;
        }
    };
    let values = events
        .iter()
        .map(|event| Described::<u64>::decode(&event.value).unwrap().0);
    assert_eq!(Vec::from_iter(values), [20]);

    let missing = first.group(GroupId(9)).propose(&Described(1)).await;
    assert!(matches!(missing, Err(TaskError::Refused(_))), "{missing:?}");

    let before = first.now();
    let pause = Span::from_millis(5);
    first.sleep(pause).await;
    assert!(first.now() >= before + pause);
    Ok(())
}

#[test]
fn real_and_simulated_hosts_give_the_same_results() {
    let hosts = Hosts::start(3, false);
    hosts.create(0, &[1, 2]);
    hosts.create(1, &[2, 3]);
    let client = hosts.client(0).to_async();
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let task = runtime.spawn(use_two_groups(client.clone()));
    runtime.block_on(task).unwrap().unwrap();

    let simulation = ClientSimulation::new(|environment: &Environment| {
        let hosts = environment.remote_hosts(2, || List::at(NodeId(1)));
        let result = environment.block_on(use_two_groups(hosts.client()));
        result.map_err(|error| error.to_string())
    });
    simulation.check(0..1);
}

#[test]
fn calls_that_each_name_their_group_share_its_limit() {
    let hosts = Hosts::start(1, false);
    let mut options = hosts.options(0);
    options.requests_max = 1;
    // This address never answers, so the calls wait.
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    options.nodes = vec![silent.local_addr().unwrap().to_string()];
    let client = Lists::new(options).unwrap().to_async();
    let propose = |group| ClusterClient::propose(&client.group(GroupId(group)), &Described(1));
    let _waiting = [propose(8), propose(9)];
    let refused = propose(8).wait().unwrap_err();
    assert!(refused.to_string().contains("wait already"), "{refused}");
}
