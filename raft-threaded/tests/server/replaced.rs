//! Clients that outlive their cluster: another one answers at its address, and has sessions at the same entries.

use std::time::Duration;

use raft_core::NodeId;
use raft_core::replica::{ClientSession, Filter, RequestError, Serde};
use raft_threaded::{
    ClientError, ClientPort, Force, InitialMember, Network, NetworkOptions, Password, RemoteAdmin,
    RemoteClient, RemoteError, RemoteOptions, Server, ServerOptions, init, init_joiner,
    restore_backup,
};

use crate::support::{Counter, check_names_both, eventually, free_port, sum};

const PATIENCE: Duration = Duration::from_secs(60);

/// Starts a cluster of one node, and waits until it leads.
fn new_cluster() -> Server<Counter> {
    let disk = Network::init(&[NodeId(1)]).unwrap().remove(0);
    let network = Network::new().unwrap();
    let server = network.start(NetworkOptions::default(), disk, Counter::default());
    let server = server.unwrap();
    sum(&server.client());
    server
}

fn new_port() -> ClientPort {
    ClientPort::new(([127, 0, 0, 1], free_port()).into())
}

fn options_of(port: &ClientPort) -> RemoteOptions {
    let mut options = RemoteOptions::new([port.listen.to_string()]);
    options.timeout = PATIENCE;
    options
}

/// Returns a client that moves on to the next cluster at its address.
fn client_of(port: &ClientPort) -> RemoteClient<Counter> {
    let mut options = options_of(port);
    options.follows_recovery = true;
    RemoteClient::new(options).unwrap()
}

/// While its own cluster was down, a client read and wrote an unrelated one, and stayed there.
#[test]
fn a_client_waits_for_its_own_cluster_while_another_one_has_its_address() {
    let (folder, mut port) = (tempfile::tempdir().unwrap(), new_port());
    let password = Password::from_secret("admin").unwrap();
    port.admin_password = Some(password.clone());
    let seat = InitialMember {
        node: NodeId(1),
        data: folder.path().join("node"),
        address: format!("127.0.0.1:{}", free_port()),
    };
    init(std::slice::from_ref(&seat)).unwrap();
    let start = || {
        let options = ServerOptions::new(&seat.data, seat.address.parse().unwrap());
        let server = Server::start(options, Counter::default()).unwrap();
        server.serve_clients(port.clone()).unwrap();
        server
    };
    let server = start();
    let own = server.identity().cluster;
    let mut options = options_of(&port);
    options.password = Some(password);
    let client = RemoteClient::<Counter>::new(options.clone()).unwrap();
    let admin = RemoteAdmin::new(options).unwrap();
    assert_eq!(client.propose(&Serde(100)), Ok((100, 1)));
    admin.members().unwrap();
    let position = client.position().unwrap();
    drop(server);

    let foreign = new_cluster();
    let other = foreign.identity().cluster;
    // It would refuse the password, so the errors show that it has got none.
    let mut foreign_port = port.clone();
    foreign_port.admin_password = None;
    foreign_port.password = Some(Password::from_secret("another").unwrap());
    foreign.serve_clients(foreign_port).unwrap();
    check_names_both(client.query(&()), own, other);
    check_names_both(client.query_stale(&()), own, other);
    check_names_both(client.propose(&Serde(1)), own, other);
    check_names_both(client.to_async().propose(&Serde(1)).wait(), own, other);
    check_names_both(
        client.watch::<Serde<u64>>(position, Filter::ALL).wait(),
        own,
        other,
    );
    check_names_both(admin.status(NodeId(1)), own, other);
    check_names_both(
        admin.backup_stale(NodeId(1), &folder.path().join("backup")),
        own,
        other,
    );
    assert_eq!(sum(&foreign.client()), (0, 0));
    drop(foreign);

    let _server = start();
    assert_eq!(client.propose(&Serde(1)), Ok((101, 2)));
}

#[test]
fn a_client_does_not_follow_its_node_into_solo() {
    let (server, port) = (new_cluster(), new_port());
    server.serve_clients(port.clone()).unwrap();
    let client = RemoteClient::<Counter>::new(options_of(&port)).unwrap();
    assert_eq!(client.propose(&Serde(1)), Ok((1, 1)));
    let own = server.identity().cluster;
    server.client().solo(own, Force::No).unwrap();
    let other = server.client().position().unwrap().cluster;
    check_names_both(client.propose(&Serde(1)), own, other);
    check_names_both(client.query(&()), own, other);
    assert_eq!(sum(&server.client()), (1, 1));
}

/// The error was that of the blank node, and advised `init`.
#[test]
fn a_blank_node_does_not_hide_that_the_cluster_is_another_one() {
    let (server, ports) = (new_cluster(), [new_port(), new_port()]);
    server.serve_clients(ports[0].clone()).unwrap();
    let mut options = RemoteOptions::new(ports.iter().map(|port| port.listen.to_string()));
    options.timeout = PATIENCE;
    let client = RemoteClient::<Counter>::new(options).unwrap();
    assert_eq!(client.propose(&Serde(1)), Ok((1, 1)));

    let folder = tempfile::tempdir().unwrap();
    let data = folder.path().join("blank");
    init_joiner(NodeId(2), &data).unwrap();
    let options = ServerOptions::new(&data, ([127, 0, 0, 1], free_port()).into());
    let blank = Server::start(options, Counter::default()).unwrap();
    blank.serve_clients(ports[1].clone()).unwrap();
    let own = server.identity().cluster;
    server.client().solo(own, Force::No).unwrap();
    let other = server.client().position().unwrap().cluster;
    let client = client.with_timeout(Duration::from_secs(2));
    check_names_both(client.propose(&Serde(1)), own, other);
    check_names_both(client.query(&()), own, other);
}

/// The old client's write was acknowledged with the reply to another client, and never applied.
#[test]
fn a_client_opens_another_session_in_a_cluster_that_was_created_again() {
    let (server, port) = (new_cluster(), new_port());
    server.serve_clients(port.clone()).unwrap();
    let old = client_of(&port);
    assert_eq!(old.propose(&Serde(1)), Ok((1, 1)));
    drop(server);

    let server = new_cluster();
    server.serve_clients(port.clone()).unwrap();
    let new = client_of(&port);
    assert_eq!(new.propose(&Serde(10)), Ok((10, 1)));
    assert_eq!(new.propose(&Serde(10)), Ok((20, 2)));
    // A command on the closed connection would have an unknown outcome.
    assert_eq!(old.query(&()), Ok((20, 2)));
    assert_eq!(old.propose(&Serde(2)), Ok((22, 3)));
}

/// The old client used the session of a new one, whose commands were then refused or dropped.
#[test]
fn a_client_does_not_disturb_others_after_a_second_restore() {
    let (folder, port) = (tempfile::tempdir().unwrap(), new_port());
    let seat = InitialMember {
        node: NodeId(1),
        data: folder.path().join("node"),
        address: format!("127.0.0.1:{}", free_port()),
    };
    let start = || {
        let options = ServerOptions::new(&seat.data, seat.address.parse().unwrap());
        let server = Server::start(options, Counter::default()).unwrap();
        server.serve_clients(port.clone()).unwrap();
        sum(&server.client());
        server
    };
    init(std::slice::from_ref(&seat)).unwrap();
    let (server, backup) = (start(), folder.path().join("backup"));
    server.client().backup(&backup).unwrap();
    let restore = |server: Server<Counter>| {
        drop(server);
        std::fs::remove_dir_all(&seat.data).unwrap();
        restore_backup(&backup, (seat.node, &seat.address), &seat.data).unwrap();
        start()
    };
    let (server, old) = (restore(server), client_of(&port));
    for times in 1..=3 {
        assert_eq!(old.propose(&Serde(1)), Ok((times, times)));
    }

    let (_server, new) = (restore(server), client_of(&port));
    assert_eq!(new.propose(&Serde(0)), Ok((0, 1)));
    assert_eq!(old.query(&()), Ok((0, 1)));
    assert_eq!(old.propose(&Serde(0)), Ok((0, 2)));
    for times in 3..=5 {
        assert_eq!(new.propose(&Serde(0)), Ok((0, times)));
    }
}

/// The other cluster cannot tell whether the command took effect. It answered with the reply to another client.
#[test]
fn a_command_in_doubt_ends_as_unknown_at_another_cluster() {
    let (server, port) = (new_cluster(), new_port());
    server.serve_clients(port.clone()).unwrap();
    // The state machine panics, so the server stops without a reply.
    let pending = client_of(&port).to_async().propose(&Serde(1_000));
    server.wait().unwrap_err();

    let server = new_cluster();
    let client = server.client().with_timeout(PATIENCE);
    client.propose(Serde(10)).unwrap();
    server.serve_clients(port).unwrap();
    let result = pending.wait();
    assert!(
        matches!(result, Err(RemoteError::Unknown { .. })),
        "{result:?}"
    );
    assert_eq!(sum(&server.client()), (10, 1));
}

/// `solo` replaces the cluster behind an open connection, whose client would take new sessions for those of the old one.
#[test]
fn a_connection_ends_when_its_node_begins_another_cluster() {
    let (server, port) = (new_cluster(), new_port());
    server.serve_clients(port.clone()).unwrap();
    let (client, local) = (client_of(&port), server.client());
    let patient = local.with_timeout(PATIENCE);
    assert_eq!(client.propose(&Serde(1)), Ok((1, 1)));
    assert_eq!(patient.propose(Serde(1)), Ok((2, 2)));
    local.solo(server.identity().cluster, Force::No).unwrap();
    // The node has applied the beginning of a local session, so the new cluster has it, too.
    assert_eq!(patient.propose(Serde(1)), Ok((3, 3)));
    // The command was refused before it could take effect, so it goes on in a session of the new cluster.
    assert_eq!(client.propose(&Serde(1)), Ok((4, 4)));
    assert!(server.status().unwrap().refused_clients >= Some(1));
}

/// Clients of earlier releases, and programs that keep a `SessionId`, do not know the cluster of their session.
#[test]
fn a_session_is_expired_in_other_clusters() {
    let [(_, mut old), (server, mut new)] = [(); 2].map(|()| {
        let server = new_cluster();
        let session = eventually("a session", || server.client().register().ok());
        (server, ClientSession::new(session))
    });
    let client = server.client();
    let result = client.propose_in(old.begin().unwrap(), Serde(1));
    let expired = ClientError::Request(RequestError::SessionExpired);
    assert_eq!(result, Err(expired));
    client.end_session(old.id()).unwrap();
    let (sum, _) = client.propose_in(new.begin().unwrap(), Serde(10)).unwrap();
    assert_eq!(sum, 10);
}
