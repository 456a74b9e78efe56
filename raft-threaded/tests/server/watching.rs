//! Subscribers of events, in the same process and in others.

use std::time::Duration;

use raft_core::NodeId;
use raft_core::replica::{Described, Filter, Position, Serde, Simple, WatchRefusal};
use raft_threaded::{
    ClientPort, Force, Network, NetworkOptions, RemoteClient, RemoteOptions, WatchError,
};

use crate::ledgers::{Ledgers, short_timeouts};
use crate::support::{
    Counter, Ledger, LedgerClient, Numbers, append, eventually, network_options, next_number,
    padded,
};

/// Returns a subscriber of each kind at a node.
fn both(cluster: &Ledgers, node: u64, after: Position, filter: &Filter) -> [Numbers; 2] {
    [
        cluster.local(node).watch(after, filter.clone()),
        cluster.remote(node).watch(after, filter.clone()),
    ]
}

#[test]
fn subscribers_get_the_selected_events_after_their_position() {
    let cluster = Ledgers::start(3);
    let client = cluster.remote(1);
    client.propose(&append("a", 0)).unwrap();
    let start = client.position().unwrap();
    for (number, key) in (1..).zip(["a", "ab", "b", "a"]) {
        client.propose(&append(key, number)).unwrap();
    }
    for (filter, expected) in [
        (Filter::ALL, &[1, 2, 3, 4][..]),
        (Filter::prefix("a"), &[1, 2, 4]),
        (Filter::key("a"), &[1, 4]),
    ] {
        for mut numbers in both(&cluster, 2, start, &filter) {
            assert_eq!(next_number(&mut numbers), expected[0]);
            // Another subscriber continues it, at another node.
            for mut rest in both(&cluster, 3, numbers.position(), &filter) {
                let found: Vec<_> = expected[1..]
                    .iter()
                    .map(|_| next_number(&mut rest))
                    .collect();
                assert_eq!(found, expected[1..], "{filter:?}");
                assert_eq!(rest.wait_timeout(Duration::ZERO), Ok(None));
            }
        }
    }
}

#[test]
fn a_read_and_the_events_after_it_have_each_change_once() {
    const WRITES: u64 = 300;
    let cluster = Ledgers::start(3);
    let (writer, remote) = (cluster.remote(1).to_async(), cluster.remote(2));
    let (mut writes, mut reads) = (Vec::new(), Vec::new());
    for number in 0..WRITES {
        writes.push(writer.propose(&append("", number)));
        if number % 30 == 0 {
            reads.push(remote.query_with_position(&Described(())).unwrap());
            reads.push(eventually("a read", || {
                cluster.local(3).query_with_position(Described(())).ok()
            }));
        }
    }
    writes
        .into_iter()
        .for_each(|write| drop(write.wait().unwrap()));
    let all = remote.query(&Described(())).unwrap();
    for (mut known, position) in reads {
        let mut numbers = remote.watch(position, Filter::ALL);
        known.resize_with(all.len(), || next_number(&mut numbers));
        assert_eq!(known, all);
    }
}

#[test]
fn subscribers_can_be_awaited_and_cancelled() {
    let cluster = Ledgers::start(1);
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .build()
        .unwrap();
    let (local, remote) = (cluster.local(1).to_async(), cluster.remote(1).to_async());
    runtime.block_on(async {
        let start = remote.position().await.unwrap();
        let subscribers: [Numbers; 2] = [
            local.watch(start, Filter::ALL),
            remote.watch(start, Filter::ALL),
        ];
        let tasks = subscribers.map(|mut numbers| {
            tokio::spawn(async move {
                let mut found = Vec::new();
                while found.len() < 20 {
                    if let Ok(event) =
                        tokio::time::timeout(Duration::from_millis(1), numbers.next()).await
                    {
                        found.push(event.unwrap().value.0);
                    }
                }
                found
            })
        });
        for number in 0..20 {
            remote.propose(&append("", number)).await.unwrap();
        }
        for task in tasks {
            assert_eq!(task.await.unwrap(), Vec::from_iter(0..20));
        }
    });
}

/// The node still answers, so nothing but the age of its state tells that it lacks events.
#[test]
fn subscribers_leave_a_node_that_is_cut_off() {
    let cluster = Ledgers::with_short_timeout(3);
    let writer = cluster.remote(2);
    let start = writer.position().unwrap();
    let [mut alone, mut remote] = both(&cluster, 1, start, &Filter::ALL);
    let [local, fallback] = both(&cluster, 1, start, &Filter::ALL);
    let mut local = local.or(fallback);
    writer.propose(&append("", 1)).unwrap();
    for numbers in [&mut alone, &mut remote, &mut local] {
        assert_eq!(next_number(numbers), 1);
    }
    cluster.network.cut_off(NodeId(1));
    writer.propose(&append("", 2)).unwrap();
    assert_eq!([&mut remote, &mut local].map(next_number), [2, 2]);
    let error = alone.wait().unwrap_err();
    assert_eq!(error, WatchRefusal::CutOff.into());
    cluster.network.reconnect(NodeId(1));
    assert_eq!(eventually("the event", || alone.wait().ok()).value.0, 2);
}

#[test]
fn a_subscriber_is_too_far_behind_only_if_it_is_for_every_node() {
    // Each node has room for as many events as its id says.
    let cluster = Ledgers::with_event_bytes(network_options(), &[5_000, 10_000, 14_000]);
    let client = cluster.remote(1);
    let start = client.position().unwrap();
    let write = |number| client.propose(&padded("", number, 4_000)).unwrap();
    let is_behind = |numbers: &mut Numbers| matches!(numbers.wait(), Err(WatchError::Gap(WatchRefusal::Behind { after, .. })) if after == start);
    let overflow = |node, number| {
        write(number);
        let subscribe = || cluster.local(node).watch(start, Filter::ALL);
        eventually("old events to go", || {
            is_behind(&mut subscribe()).then_some(())
        });
    };
    write(0);
    overflow(1, 1);
    overflow(2, 2);
    assert_eq!(
        next_number(&mut cluster.remote(1).watch(start, Filter::ALL)),
        0
    );
    overflow(3, 3);
    // It does not wait for its timeout.
    let patient = cluster.remote(1).with_timeout(Duration::MAX);
    let mut numbers = patient.watch(start, Filter::ALL);
    assert!(is_behind(&mut numbers));
    let advice = numbers.wait().unwrap_err().to_string();
    assert!(advice.contains("read the state again"), "{advice}");
}

/// Its position advances with the log, although it gets no event.
#[test]
fn a_subscriber_of_a_quiet_key_does_not_fall_behind() {
    let cluster = Ledgers::with_event_bytes(network_options(), &[2_000]);
    let mut options = cluster.options(1);
    options.patience = Duration::from_millis(200);
    let client = LedgerClient::new(options).unwrap();
    let mut subscribers: [Numbers; 2] = [
        cluster
            .local(1)
            .watch(client.position().unwrap(), Filter::key("quiet")),
        client.watch(client.position().unwrap(), Filter::key("quiet")),
    ];
    for number in 0..8 {
        client.propose(&append("busy", number)).unwrap();
        let written = client.position().unwrap();
        for numbers in &mut subscribers {
            eventually("progress", || {
                assert_eq!(numbers.wait_timeout(Duration::ZERO), Ok(None));
                (numbers.position() >= written).then_some(())
            });
        }
    }
    client.propose(&append("quiet", 99)).unwrap();
    assert_eq!(subscribers.each_mut().map(next_number), [99, 99]);
}

#[test]
fn a_position_of_another_cluster_is_refused() {
    let (cluster, other) = (Ledgers::start(3), Ledgers::start(1));
    let is_foreign = |mut numbers: Numbers| {
        matches!(
            numbers.wait(),
            Err(WatchError::Gap(WatchRefusal::OtherCluster { .. }))
        )
    };
    let foreign = other.remote(1).position().unwrap();
    assert_eq!(
        both(&cluster, 1, foreign, &Filter::ALL).map(is_foreign),
        [true; 2]
    );

    // The history of a node that leaves its cluster may differ from that of the others.
    let before = cluster.remote(1).position().unwrap();
    let numbers = cluster.local(1).watch(before, Filter::ALL);
    cluster.local(1).solo(before.cluster, Force::Yes).unwrap();
    assert!(is_foreign(numbers));
}

/// After all disks were restored from copies, subscribers skipped the new events up to their old position.
#[test]
fn a_position_beyond_the_log_is_a_gap_for_good() {
    let cluster = Ledgers::start(1);
    let client = cluster.remote(1);
    let mut lost = client.position().unwrap();
    lost.index.0 += 3;
    let mut subscribers = both(&cluster, 1, lost, &Filter::ALL);
    subscribers.iter_mut().for_each(check_lost);
    for number in 0..5 {
        client.propose(&append("", number)).unwrap();
    }
    subscribers.iter_mut().for_each(check_lost);
}

#[cfg(feature = "tls")]
#[test]
fn a_position_beyond_the_log_of_a_group_is_a_gap() {
    let hosts = crate::host_remote::fixture::Hosts::start(1, false);
    hosts.create(7, &[1]);
    let remote = hosts.client(7);
    let local = hosts.hosts[0].client(raft_core::GroupId(7)).unwrap();
    let mut lost = remote.position().unwrap();
    lost.index.0 += 100;
    check_lost(&mut local.watch(lost, Filter::ALL));
    check_lost(&mut remote.watch(lost, Filter::ALL));
}

/// Regression: each replica kept only 256 KiB, so the subscriber got a gap.
#[cfg(feature = "tls")]
#[test]
fn a_subscriber_at_a_host_survives_a_large_event_of_another_key() {
    let folder = tempfile::tempdir().unwrap();
    let options = crate::host_remote::fixture::init_single_host(folder.path());
    let host = raft_threaded::Host::start(options, |_| Some(Simple(Ledger::default()))).unwrap();
    let group = raft_core::GroupId(1);
    host.create(group, &[NodeId(1)]).unwrap();
    let client = host.client(group).unwrap();
    let start = eventually("a leader", || client.position().ok());

    let mut quiet: Numbers = client.watch(start, Filter::key("quiet"));
    let patient = client.with_timeout(crate::support::PATIENCE);
    patient.propose(padded("other", 1, 300_000)).unwrap();
    patient.propose(append("quiet", 2)).unwrap();
    assert_eq!(next_number(&mut quiet), 2);
}

#[test]
fn a_subscriber_gets_old_events_after_their_copy_was_dropped() {
    let disk = Network::init(&[NodeId(1)]).unwrap().remove(0);
    let network = Network::new().unwrap();
    let machine = Simple(Ledger::default());
    let server = network
        .start(NetworkOptions::default(), disk, machine)
        .unwrap();
    let client = server.client();
    let start = eventually("a leader", || client.position().ok());
    client.propose(append("", 1)).unwrap();
    assert_eq!(next_number(&mut client.watch(start, Filter::ALL)), 1);

    // The copy lasts for a second after its last subscriber.
    crossbeam_channel::after(Duration::from_secs(2))
        .recv()
        .unwrap();
    client.propose(append("", 2)).unwrap();
    let mut numbers = client.watch(start, Filter::ALL);
    assert_eq!([(); 2].map(|()| next_number(&mut numbers)), [1, 2]);
}

fn check_lost(numbers: &mut Numbers) {
    let error = numbers.wait_timeout(Duration::from_secs(60)).unwrap_err();
    assert!(matches!(error, WatchError::Gap(_)), "{error}");
    assert!(error.to_string().contains("the cluster only at"), "{error}");
}

#[test]
fn a_position_beyond_the_log_of_a_lagging_node_is_no_gap() {
    let cluster = Ledgers::start(3);
    let leads = |node: &u64| cluster.servers[node].status().unwrap().is_leader();
    let lagging = (1..=3).find(|node| !leads(node)).unwrap();
    let writer = cluster.remote(lagging % 3 + 1);
    cluster.network.cut_off(NodeId(lagging));
    writer.propose(&append("", 1)).unwrap();
    let mut numbers: Numbers = cluster
        .local(lagging)
        .watch(writer.position().unwrap(), Filter::ALL);
    let early = numbers.wait_timeout(Duration::from_millis(20));
    assert!(
        matches!(early, Ok(None) | Err(WatchError::Unavailable(_))),
        "{early:?}"
    );
    cluster.network.reconnect(NodeId(lagging));
    writer.propose(&append("", 2)).unwrap();
    assert_eq!(eventually("the event", || numbers.wait().ok()).value.0, 2);
}

#[test]
fn a_subscriber_of_a_stopped_server_continues_elsewhere() {
    let mut cluster = Ledgers::with_short_timeout(3);
    let start = cluster.remote(1).position().unwrap();
    let mut numbers: Numbers = cluster.local(1).watch(start, Filter::ALL);
    cluster.remote(1).propose(&append("", 1)).unwrap();
    assert_eq!(next_number(&mut numbers), 1);
    cluster.servers.remove(&1);
    assert_eq!(numbers.wait(), Err(WatchError::Stopped));
    cluster.remote(2).propose(&append("", 2)).unwrap();
    assert_eq!(
        next_number(&mut numbers.or(cluster.local(2).watch(start, Filter::ALL))),
        2
    );
}

#[test]
fn mistakes_of_a_subscriber_are_named() {
    let cluster = Ledgers::start(1);
    let client = cluster.remote(1);
    let start = client.position().unwrap();
    client.propose(&append("key", 1)).unwrap();
    let mut texts = client.watch::<Described<String>>(start, Filter::ALL);
    assert!(
        matches!(texts.wait(), Err(WatchError::Unreadable { event, .. }) if event.key == "key")
    );
    assert!(texts.position() > start, "it stays at the event");
    let mut long: Numbers = client.watch(start, Filter::key([0; 5_000]));
    let error = long.wait().unwrap_err().to_string();
    assert!(
        error.contains("5000 bytes exceeds the limit of 4096"),
        "{error}"
    );

    let (network, disk) = (
        Network::new().unwrap(),
        Network::init(&[NodeId(1)]).unwrap().remove(0),
    );
    let silent = network
        .start(NetworkOptions::default(), disk, Counter::default())
        .unwrap();
    let address = silent
        .serve_clients(ClientPort::new("127.0.0.1:0".parse().unwrap()))
        .unwrap();
    let remote = RemoteClient::<Counter>::new(RemoteOptions::new([address.to_string()])).unwrap();
    let (_, start) = remote.query_with_position(&()).unwrap();
    for mut events in [
        silent.client().watch::<Serde<()>>(start, Filter::ALL),
        remote.watch(start, Filter::ALL),
    ] {
        let refusal = events.wait();
        assert!(
            matches!(&refusal, Err(WatchError::Refused(why)) if why.contains("`outbox`")),
            "{refusal:?}"
        );
    }
}

#[test]
fn a_subscriber_without_servers_can_wait_again() {
    let mut cluster = Ledgers::start(1);
    let client = cluster.remote(1).with_timeout(Duration::from_millis(50));
    let start = cluster.remote(1).position().unwrap();
    cluster.servers.clear();
    let mut numbers: Numbers = client.watch(start, Filter::ALL);
    for _ in 0..2 {
        assert!(matches!(numbers.wait(), Err(WatchError::Unavailable(_))));
    }
    assert_eq!(numbers.position(), start);
}

/// The poll that a subscriber sends ahead failed while the program did something else. The next call returned that error without
/// an attempt, however long the servers had been back.
#[test]
fn a_subscriber_asks_again_after_a_failure_for_which_it_has_not_waited() {
    let mut cluster = Ledgers::start(1);
    let writer = cluster.remote(1);
    let client = writer.with_timeout(Duration::from_millis(500));
    let start = writer.position().unwrap();
    writer.propose(&append("", 1)).unwrap();
    let mut numbers: Numbers = client.watch(start, Filter::ALL);
    eventually("the event", || numbers.wait().ok());
    cluster.servers.clear();
    // These polls begin later, so they end later.
    let mut later: Numbers = client.watch(start, Filter::ALL);
    for _ in 0..2 {
        assert!(matches!(later.wait(), Err(WatchError::Unavailable(_))));
    }
    assert_eq!(numbers.wait_timeout(Duration::ZERO), Ok(None));
    assert!(matches!(numbers.wait(), Err(WatchError::Unavailable(_))));
}

/// Polls wait at the server for long, so they must not use up the places of commands.
#[test]
fn subscribers_do_not_delay_the_commands_of_their_client() {
    let cluster = Ledgers::with(1, |port| port.requests_max = 2);
    let mut options = cluster.options(1);
    (options.patience, options.requests_max) = (Duration::from_secs(600), 2);
    let client = LedgerClient::new(options)
        .unwrap()
        .with_timeout(Duration::from_secs(20));
    let start = client.position().unwrap();
    let mut subscribers: Vec<Numbers> = (0..50).map(|_| client.watch(start, Filter::ALL)).collect();
    for numbers in &mut subscribers {
        assert_eq!(numbers.wait_timeout(Duration::ZERO), Ok(None));
    }
    client.propose(&append("", 7)).unwrap();
    assert!(
        subscribers
            .iter_mut()
            .all(|numbers| next_number(numbers) == 7)
    );
}

#[test]
fn large_events_for_many_subscribers_share_the_memory_of_the_port() {
    const EVENT_BYTES: usize = 1 << 20;
    let cluster = Ledgers::with(1, |port| {
        (port.memory_bytes_max, port.request_bytes_max) = (4 << 20, 1 << 10)
    });
    let clients: Vec<_> = (0..4).map(|_| cluster.remote(1)).collect();
    let start = clients[0].position().unwrap();
    clients[0].propose(&padded("", 7, EVENT_BYTES)).unwrap();
    let subscribers = clients
        .iter()
        .cycle()
        .map(|client| client.watch(start, Filter::ALL));
    let mut waiting: Vec<Numbers> = subscribers.take(60).collect();
    eventually("all events", || {
        waiting.retain_mut(|numbers| numbers.wait_timeout(Duration::ZERO).unwrap().is_none());
        let used = cluster.servers[&1]
            .status()
            .unwrap()
            .client_memory_bytes
            .unwrap();
        // One batch for each client may exceed the limit, however many subscribers it has.
        let excess_max = (clients.len() * EVENT_BYTES) as u64;
        assert!(used < (4 << 20) + excess_max, "{used} bytes");
        waiting.is_empty().then_some(())
    });
}

/// Without a message for the commit, a follower would apply the last entry only with the next heartbeat.
#[test]
fn subscribers_of_followers_do_not_wait_for_a_heartbeat() {
    let (network, mut options) = (Network::new().unwrap(), NetworkOptions::default());
    let hours = |hours: u64| raft_core::Span::from_millis(hours * 3_600_000);
    let node = &mut options.node;
    (node.heartbeat_interval, node.election_timeout) = (hours(1), hours(2));
    (
        node.request_timeout,
        node.session_timeout,
        node.catch_up_timeout,
        node.disk_stall_timeout,
    ) = (hours(4), hours(4), hours(4), hours(4));
    let disks = Network::init(&[1, 2, 3].map(NodeId)).unwrap().into_iter();
    let start = |disk| {
        network
            .start(options, disk, Simple(Ledger::default()))
            .unwrap()
    };
    let servers: Vec<_> = disks.map(start).collect();
    let (leader, follower) = (servers[0].client(), servers[2].client());
    eventually("a leader", || leader.campaign().ok());
    let start = eventually("a position", || {
        follower.query_with_position(Described(())).ok()
    })
    .1;
    let mut numbers = follower.watch(start, Filter::ALL);
    for number in 0..3 {
        leader.propose(append("", number)).unwrap();
        assert_eq!(next_number(&mut numbers), number);
    }
}

/// A node that did not know the ports of the others counted as the whole cluster, and its subscribers had to read again.
#[test]
fn a_member_with_an_unknown_port_may_have_the_events() {
    let cluster = Ledgers::with_event_bytes(short_timeouts(), &[0, 1 << 20, 1 << 20]);
    let writer = cluster.remote(2);
    let start = writer.position().unwrap();
    writer.propose(&append("", 1)).unwrap();
    let mut local: Numbers = cluster.local(1).watch(start, Filter::ALL);
    assert!(matches!(local.wait(), Err(WatchError::Gap(_))));
    cluster.isolate(1);
    let mut options = cluster.options(1);
    options.nodes.push(cluster.addresses[&2].clone());
    let client = LedgerClient::new(options).unwrap();
    assert_eq!(next_number(&mut client.watch(start, Filter::ALL)), 1);
}
