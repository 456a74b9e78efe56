//! Remote clients that learn the members of their cluster, and stale reads.

use std::net::TcpListener;
use std::time::Duration;

use raft_core::NodeId;
use raft_core::RoleKind;
use raft_core::replica::{Described, Filter, Interface, Serde};
use raft_threaded::{
    ClientPort, InitialMember, Network, NetworkOptions, RemoteClient, RemoteError, RemoteOptions,
    Server, ServerOptions, WatchError, init,
};

use crate::ledgers::Ledgers;
use crate::support::{Counter, LedgerClient, Numbers, append, eventually, free_port, next_number};

/// Returns a client with little patience that knows node 1, and a socket that never answers.
fn client_with_a_silent_server(cluster: &Ledgers) -> (LedgerClient, TcpListener) {
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    silent.set_nonblocking(true).unwrap();
    let mut options = cluster.options(1);
    options.nodes.push(silent.local_addr().unwrap().to_string());
    options.patience = Duration::from_millis(500);
    (LedgerClient::new(options).unwrap(), silent)
}

#[test]
fn an_idle_client_survives_the_replacement_of_all_servers() {
    let mut cluster = Ledgers::start(1);
    let (client, admin) = (cluster.remote(1), cluster.admin(1));
    client.propose(&append("", 1)).unwrap();
    let mut options = cluster.options(1);
    (options.follows_members, options.timeout) = (false, Duration::from_millis(200));
    let staying = LedgerClient::new(options).unwrap();
    eventually("a reply", || staying.position().ok());
    let subscriber = cluster.remote(1);
    let mut numbers = subscriber.watch(client.position().unwrap(), Filter::ALL);
    for node in 2..=4 {
        let attached = admin.attach(vec![cluster.joiner(node)]).unwrap();
        // The new member begins with a snapshot, and has no earlier events.
        eventually("the subscriber to pass the snapshot", || {
            assert_eq!(numbers.wait_timeout(Duration::ZERO), Ok(None));
            (numbers.position().index >= attached.index).then_some(())
        });
        // On a busy machine, the new member may have won an election, and the transfer is then refused.
        eventually("the new member to lead", || {
            if let Err(error) = admin.transfer_leadership(Some(NodeId(node))) {
                println!("the transfer to node {node} is repeated if it does not lead: {error}");
            }
            (cluster.servers[&node].status().unwrap().role == RoleKind::Leader).then_some(())
        });
        admin.detach(&[NodeId(node - 1)]).unwrap();
        // The administrator, the subscriber, and the idle client.
        eventually("the clients to leave the former member", || {
            (cluster.servers[&node].status().unwrap().clients >= 3).then_some(())
        });
        cluster.servers.remove(&(node - 1));
    }
    client.propose(&append("", 2)).unwrap();
    assert_eq!(next_number(&mut numbers), 2);
    assert!(matches!(
        staying.position(),
        Err(RemoteError::NotDone { .. })
    ));
}

/// For example, a node advertises a loopback address, and the client's machine runs another cluster there.
#[test]
fn a_learned_address_is_not_used_for_another_cluster() {
    let (mut cluster, other) = (Ledgers::start(1), Ledgers::start(1));
    let mut port = ClientPort::new("127.0.0.1:0".parse().unwrap());
    port.advertise = Some(other.addresses[&1].clone());
    cluster.servers[&1].serve_clients(port).unwrap();
    let admin = cluster.admin(1);
    eventually("the new address", || {
        (admin.members().unwrap()[0].client_address.as_ref() == other.addresses.get(&1))
            .then_some(())
    });
    // Even this client changes its cluster only at an address that it was given.
    let mut options = cluster.options(1);
    options.follows_recovery = true;
    let client = LedgerClient::new(options).unwrap();
    client.propose(&append("", 1)).unwrap();
    let start = client.position().unwrap();
    cluster.servers.clear();
    // The other cluster may have been restored from a backup, so a subscriber must not wait for ever.
    let mut numbers: Numbers = client
        .with_timeout(Duration::ZERO)
        .watch(start, Filter::ALL);
    eventually("a gap", || {
        matches!(numbers.wait(), Err(WatchError::Gap(_))).then_some(())
    });
    let error = eventually("an attempt at the other cluster", || {
        let error = client
            .with_timeout(Duration::from_millis(200))
            .propose(&append("", 2))
            .unwrap_err();
        error
            .to_string()
            .contains("found one of cluster")
            .then_some(error)
    });
    assert!(matches!(error, RemoteError::NotDone { .. }), "{error}");
    assert_eq!(other.remote(1).query(&Described(())), Ok(Vec::new()));
}

#[test]
fn a_port_on_all_interfaces_is_advertised_with_the_host_for_peers() {
    let folder = tempfile::tempdir().unwrap();
    let (data, peers) = (folder.path().join("node"), free_port());
    let (node, address) = (NodeId(1), format!("localhost:{peers}"));
    init(&[InitialMember {
        node,
        data: data.clone(),
        address,
    }])
    .unwrap();
    let options = ServerOptions::new(data, ([127, 0, 0, 1], peers).into());
    let server = Server::start(options, Counter::default()).unwrap();
    let mut port = ClientPort::new("0.0.0.0:0".parse().unwrap());
    port.password = Some(raft_threaded::Password::from_secret("client").unwrap());
    port.admin_password = Some(raft_threaded::Password::from_secret("admin").unwrap());
    let clients = server.serve_clients(port.clone()).unwrap().port();
    let mut options = RemoteOptions::new([format!("127.0.0.1:{clients}")]);
    options.password = port.admin_password;
    let admin = raft_threaded::RemoteAdmin::new(options).unwrap();
    let advertised = eventually("an address", || {
        admin.members().unwrap().remove(0).client_address
    });
    assert_eq!(advertised, format!("localhost:{clients}"));
}

#[test]
fn a_stale_read_needs_no_leader() {
    let mut cluster = Ledgers::with_short_timeout(3);
    let client = cluster.remote(1);
    client.propose(&append("", 1)).unwrap();
    eventually("the entry at node 1", || {
        cluster.local(1).query(Described(())).ok()
    });
    cluster.servers.retain(|node, _| *node == 1);
    let stale = eventually("an old state", || {
        let stale = client
            .to_async()
            .query_stale(&Described(()))
            .wait()
            .unwrap();
        (stale.age?.0 > 500_000_000).then_some(stale)
    });
    assert_eq!(stale.reply, [1]);
    assert_eq!(client.query_stale(&Described(())).unwrap().reply, [1]);
}

#[test]
fn a_client_needs_only_the_types_of_a_state_machine() {
    let (network, disk) = (
        Network::new().unwrap(),
        Network::init(&[NodeId(1)]).unwrap().remove(0),
    );
    let server = network
        .start(NetworkOptions::default(), disk, Counter::default())
        .unwrap();
    let address = server
        .serve_clients(ClientPort::new("127.0.0.1:0".parse().unwrap()))
        .unwrap();
    let options = RemoteOptions::new([address.to_string()]);
    let client =
        RemoteClient::<Interface<Serde<u64>, (), Serde<(u64, u64)>>>::new(options).unwrap();
    assert_eq!(client.propose(&Serde(5)), Ok(Serde((5, 1))));
    assert_eq!(client.query(&()), Ok(Serde((5, 1))));
}

/// An idle client went back and forth between two such servers without a pause, and never tried another one again.
#[test]
fn servers_without_a_leader_that_know_different_ports_do_not_hold_a_client() {
    let mut cluster = Ledgers::with_short_timeout(3);
    let (client, silent) = client_with_a_silent_server(&cluster);
    client.position().unwrap();
    cluster.isolate(1);
    cluster.servers.remove(&3);
    for _ in 0..4 {
        eventually("an attempt at the other server", || silent.accept().ok());
    }
}

/// The client's search for a leader directed new requests to unreachable servers, so stale reads took seconds.
#[test]
fn stale_reads_do_not_wait_for_unreachable_servers() {
    let mut cluster = Ledgers::with_short_timeout(3);
    let (client, silent) = client_with_a_silent_server(&cluster);
    client.position().unwrap();
    cluster.servers.retain(|node, _| *node == 1);
    eventually("a read without a retry", || {
        let _attempt = silent.accept().ok()?;
        let before = client.retries();
        client.query_stale(&Described(())).unwrap();
        (client.retries() == before).then_some(())
    });
}

/// A client was also given the address of a second cluster. When its server stopped, its writes went there.
#[test]
fn a_client_that_follows_a_recovery_changes_its_cluster_only_if_its_own_is_gone() {
    let (mut cluster, other) = (Ledgers::with_short_timeout(3), Ledgers::start(1));
    let mut options = cluster.options(1);
    options.nodes.push(other.addresses[&1].clone());
    options.follows_recovery = true;
    let client = LedgerClient::new(options).unwrap();
    client.propose(&append("", 1)).unwrap();
    cluster.servers.remove(&1);
    client.propose(&append("", 2)).unwrap();
    assert_eq!(cluster.remote(2).query(&Described(())), Ok(vec![1, 2]));
    // As after a restore at a given address.
    cluster.servers.clear();
    assert_eq!(client.query(&Described(())), Ok(Vec::new()));
}

/// The search for a node with a leader took all further requests to another server, although none had failed.
#[test]
fn following_the_members_does_not_change_the_server_of_requests() {
    let cluster = Ledgers::with_short_timeout(3);
    let (client, writer) = (cluster.remote(1), cluster.remote(2));
    client.position().unwrap();
    cluster.network.cut_off(NodeId(1));
    writer.propose(&append("", 1)).unwrap();
    drop(writer);
    eventually("an old state, and a connection to another node", || {
        let stale = client.query_stale(&Described(())).unwrap();
        assert!(stale.reply.is_empty(), "the reply is not from node 1");
        let others = [2, 3].map(|node| cluster.servers[&node].status().unwrap().clients);
        (stale.age?.0 > 2_000_000_000 && others != [0, 0]).then_some(())
    });
}
