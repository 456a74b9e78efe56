//! One call starts a server that forms its cluster, joins it, or takes the place of its lost disk.

use std::fs;
use std::path::Path;

use raft_core::{NodeId, PeerListError};
use raft_threaded::{ClientError, Server, ServerOptions, StartError};

use crate::support::{Counter, eventually, free_port, kill, server_options};

fn peers(count: u64) -> Vec<(NodeId, String)> {
    let peer = |node| (NodeId(node), format!("127.0.0.1:{}", free_port()));
    (1..=count).map(peer).collect()
}

fn options(data: &Path, node: u64, peers: &[(NodeId, String)]) -> ServerOptions {
    let mut options = ServerOptions::with_peers(NodeId(node), data, peers.to_vec());
    options.log = server_options(data, options.listen).log;
    options
}

#[test]
fn the_same_call_forms_a_cluster_extends_it_and_replaces_a_disk() {
    let folder = tempfile::tempdir().unwrap();
    let all = peers(4);
    let data = |node| folder.path().join(format!("node-{node}"));
    let start = |node, count| {
        Server::start(
            options(&data(node), node, &all[..count]),
            Counter::default(),
        )
        .unwrap()
    };
    let first = start(1, 3);
    // It waits for the others.
    let early = first.client().to_async().propose(5);
    let second = start(2, 3);
    let third = start(3, 3);
    assert_eq!(early.wait(), Ok((5, 1)));
    assert_eq!(third.client().propose(1), Ok((6, 2)));

    let lost = third.identity();
    kill(third);
    fs::remove_dir_all(data(3)).unwrap();
    let third = start(3, 3);
    assert_eq!(third.client().propose(1), Ok((7, 3)));

    drop((first, second, third));
    let [first, _second, _third, fourth] = [1, 2, 3, 4].map(|node| start(node, 4));
    assert_eq!(fourth.client().query(()), Ok((7, 3)));
    eventually("four voters", || {
        let voters = first.status()?.node.configuration.voters;
        (voters.len() == 4 && !voters.contains(&lost.member)).then_some(())
    });
}

#[test]
fn a_start_with_a_wrong_list_or_folder_creates_nothing() {
    let folder = tempfile::tempdir().unwrap();
    let peers = peers(2);
    let start = |data: &Path, node| Server::start(options(data, node, &peers), Counter::default());
    let data = folder.path().join("node");
    let unlisted = start(&data, 3).unwrap_err();
    let missing = ClientError::PeerList(PeerListError::OwnNodeMissing(NodeId(3)));
    assert!(matches!(unlisted, StartError::Peers(error) if error == missing));
    let unmounted = start(&folder.path().join("volume/node"), 1).unwrap_err();
    assert!(
        unmounted.to_string().contains("mount its volume"),
        "{unmounted}"
    );
    let no_port = options(&data, 1, &[(NodeId(1), "127.0.0.1".to_string())]);
    let no_port = Server::start(no_port, Counter::default()).unwrap_err();
    assert!(matches!(
        no_port,
        StartError::Peers(ClientError::Address { .. })
    ));
    let unprotected = options(&data, 1, &[(NodeId(1), "db1:7100".to_string())]);
    let unprotected = Server::start(unprotected, Counter::default()).unwrap_err();
    assert!(matches!(unprotected, StartError::OpenPeerPort { .. }));
    assert_eq!(folder.path().read_dir().unwrap().count(), 0);

    drop(start(&data, 1).unwrap());
    let other = start(&data, 2).unwrap_err();
    assert!(matches!(other, StartError::WrongNode { .. }), "{other}");
}

#[cfg(feature = "metrics")]
#[test]
fn the_port_for_metrics_opens_and_closes_with_its_server() {
    use raft_threaded::prometheus_client::{encoding::text::encode, registry::Registry};

    use crate::support::get;

    let folder = tempfile::tempdir().unwrap();
    let mut options = options(folder.path(), 1, &peers(1));
    let port = free_port();
    options.metrics = Some(([127, 0, 0, 1], port).into());
    for _ in 0..2 {
        let server = Server::start(options.clone(), Counter::default()).unwrap();
        eventually("the readiness", || {
            get(port, "/ready").filter(|(_, text)| text == "ok\n")
        });
        let mut registry = Registry::default();
        server.register_metrics(&mut registry);
        let scrape = || {
            let mut text = String::new();
            encode(&mut text, &registry).unwrap();
            text
        };
        let (_, served) = get(port, "/metrics").unwrap();
        for text in [served, scrape()] {
            assert!(text.contains("\nraft_writes_fail 0\n"), "{text}");
        }

        server.shutdown().unwrap();
        assert_eq!(get(port, "/health"), None);
        assert_eq!(scrape(), "# EOF\n");
    }
}
