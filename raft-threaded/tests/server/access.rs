//! Ports of servers and hosts admit no stranger, and a running cluster changes its secret.

#![cfg(feature = "tls")]

use std::net::SocketAddr;

use raft_core::replica::{Described, Serde};
use raft_core::{GroupId, NodeId};
use raft_threaded::{
    ClientPort, InitialMember, Joiner, MemberRole, Password, RemoteClient, RemoteOptions, Secret,
    SecretRound, Server, ServerOptions, StartError, Transport, init, init_joiner,
};
use tempfile::TempDir;

use crate::host_remote::fixture::{Hosts, Lists, init_single_host, start_single_host};
use crate::support::{Authority, Counter, SECRETS, add, elect, free_port, server_options};

/// The ways to listen on all interfaces, and an address that only other machines could have.
const BEYOND_LOOPBACK: [&str; 4] = ["0.0.0.0:0", "[::]:0", "[::ffff:0.0.0.0]:0", "192.0.2.1:0"];

fn secret(number: usize) -> Secret {
    SECRETS[number].parse().unwrap()
}

fn everywhere(port: u16) -> SocketAddr {
    ([0, 0, 0, 0], port).into()
}

/// Creates a cluster whose nodes listen on loopback, and returns their options.
fn create(folder: &TempDir, count: u64) -> Vec<ServerOptions> {
    let member = |id| InitialMember {
        node: NodeId(id),
        data: folder.path().join(format!("node-{id}")),
        address: format!("127.0.0.1:{}", free_port()),
    };
    let members: Vec<_> = (1..=count).map(member).collect();
    init(&members).unwrap();
    let options =
        |member: &InitialMember| server_options(&member.data, member.address.parse().unwrap());
    members.iter().map(options).collect()
}

fn start(options: &ServerOptions) -> Result<Server<Counter>, StartError> {
    Server::start(options.clone(), Counter::default())
}

/// Regression: any machine could act as a node.
#[test]
fn an_unprotected_port_for_peers_does_not_open_beyond_loopback() {
    let folder = tempfile::tempdir().unwrap();
    let mut server = create(&folder, 1).remove(0);
    let mut host = init_single_host(folder.path());
    let first_secret = |round| Some(secret(0).in_round(round, None));
    for address in BEYOND_LOOPBACK {
        for secret in [
            None,
            first_secret(SecretRound::Accept),
            first_secret(SecretRound::Dial),
        ] {
            server.listen = address.parse().unwrap();
            server.secret.clone_from(&secret);
            host.listen = server.listen;
            host.secret = secret;
            for error in [start(&server).err(), start_single_host(&host).err()] {
                let is_refused = matches!(error, Some(StartError::OpenPeerPort { .. }));
                assert!(is_refused, "{address}: {error:?}");
            }
        }
    }
    server.listen = everywhere(free_port());
    server.trusts_network = true;
    start(&server).unwrap();
    host.listen = everywhere(free_port());
    host.trusts_network = true;
    start_single_host(&host).unwrap();
}

fn joiner(node: u64, address: String) -> Vec<Joiner> {
    vec![Joiner {
        node: NodeId(node),
        address,
        part: MemberRole::Learner,
    }]
}

/// Regression: any cluster could attach a node that waited for its own.
#[test]
fn a_port_with_a_secret_tells_a_stranger_only_why_it_is_refused() {
    let folder = tempfile::tempdir().unwrap();
    let mut server = server_options(&folder.path().join("waiting"), everywhere(free_port()));
    init_joiner(NodeId(2), &server.data).unwrap();
    server.secret = Some(secret(0));
    let mut host = init_single_host(folder.path());
    host.listen = everywhere(free_port());
    host.secret = Some(secret(0));
    let _running = (start(&server).unwrap(), start_single_host(&host).unwrap());

    let mut options = create(&folder, 1).remove(0);
    for (secret, expected) in [
        (None, "only one of the two nodes uses a secret"),
        (Some(secret(1)), "the two nodes have different secrets"),
    ] {
        options.secret = secret;
        let stranger = start(&options).unwrap();
        add(&stranger.client(), 1);
        for port in [server.listen.port(), host.listen.port()] {
            let waiting = joiner(2, format!("127.0.0.1:{port}"));
            let error = stranger.client().attach(waiting).unwrap_err();
            assert!(error.to_string().contains(expected), "{error}");
        }
    }
}

/// Regression: any machine could send commands, also if the port had TLS or a password for
/// administrators.
#[test]
fn a_port_for_clients_needs_a_password_beyond_loopback() {
    let folder = tempfile::tempdir().unwrap();
    let mut options = create(&folder, 1).remove(0);
    let authority = Authority::new(folder.path(), "ca");
    options.tls = Some(authority.certify(&options.data, &["raft-node-1"]));
    // This concerns only the peers.
    options.trusts_network = true;
    let server = start(&options).unwrap();
    let host = start_single_host(&init_single_host(folder.path())).unwrap();
    host.create(GroupId(1), &[NodeId(1)]).unwrap();
    let mut port = ClientPort::new(everywhere(0));
    port.admin_password = Some(Password::from_secret("admin").unwrap());
    for address in BEYOND_LOOPBACK {
        port.listen = address.parse().unwrap();
        for result in [
            server.serve_clients(port.clone()),
            host.serve_clients(port.clone()),
        ] {
            let is_refused = matches!(result, Err(StartError::OpenClientPort { .. }));
            assert!(is_refused, "{address}: {result:?}");
        }
    }

    port.listen = everywhere(0);
    port.password = Some(Password::from_secret("client").unwrap());
    let stranger = |open: SocketAddr| RemoteOptions::new([format!("127.0.0.1:{}", open.port())]);
    let mut of_server = stranger(server.serve_clients(port.clone()).unwrap());
    of_server.tls_ca = Some(authority.file);
    let mut of_host = stranger(host.serve_clients(port.clone()).unwrap());
    of_host.group = Some(GroupId(1));
    let counter = RemoteClient::<Counter>::new(of_server).unwrap();
    let list = Lists::new(of_host).unwrap();
    for error in [
        counter.propose(&Serde(1)).unwrap_err(),
        list.query(&Described(())).unwrap_err(),
    ] {
        assert!(error.to_string().contains("a password is required"));
    }

    port.password = None;
    port.trusts_network = true;
    let mut trusted = stranger(host.serve_clients(port).unwrap());
    trusted.group = Some(GroupId(1));
    let list = Lists::new(trusted).unwrap();
    assert_eq!(list.propose(&Described(1)).unwrap(), [1]);
}

#[test]
fn neither_password_may_be_a_secret() {
    let folder = tempfile::tempdir().unwrap();
    let mut options = create(&folder, 1).remove(0);
    options.secret = Some(secret(0).in_round(SecretRound::Dial, Some(secret(1))));
    let server = start(&options).unwrap();
    for text in SECRETS {
        let mut for_clients = ClientPort::new("127.0.0.1:0".parse().unwrap());
        let mut for_administrators = for_clients.clone();
        for_clients.password = Some(Password::from_secret(text).unwrap());
        for_administrators.admin_password = for_clients.password.clone();
        for port in [for_clients, for_administrators] {
            let result = server.serve_clients(port);
            assert!(matches!(result, Err(StartError::SecretIsPassword)));
        }
    }
}

struct Nowhere;

impl Transport for Nowhere {
    fn send(&mut self, _address: &str, _message: raft_core::Bytes) {}
}

/// Regression: the client port was not encrypted, although the options had certificates.
#[test]
fn a_custom_transport_drops_no_credentials() {
    let folder = tempfile::tempdir().unwrap();
    let mut options = create(&folder, 1).remove(0);
    options.listen = everywhere(0);
    let authority = Authority::new(folder.path(), "ca");
    options.tls = Some(authority.certify(&options.data, &["localhost"]));
    let start =
        |options| Server::start_with_transport(options, Counter::default(), |_| Ok(Nowhere));

    let server = start(options.clone()).unwrap();
    let port = ClientPort::new("127.0.0.1:0".parse().unwrap());
    let port = server.serve_clients(port).unwrap().port();
    let mut remote = RemoteOptions::new([format!("localhost:{port}")]);
    remote.tls_ca = Some(authority.file);
    let client = RemoteClient::<Counter>::new(remote).unwrap();
    assert_eq!(client.propose(&Serde(2)).unwrap(), (2, 1));

    options.secret = Some(secret(0));
    assert!(matches!(
        start(options),
        Err(StartError::SecretWithTransport)
    ));
}

#[test]
fn hosts_replicate_with_a_secret() {
    let hosts = Hosts::start_with(2, false, |options| options.secret = Some(secret(0)));
    hosts.create(1, &[1, 2]);
    assert_eq!(hosts.client(1).propose(&Described(7)).unwrap(), [7]);
}

/// Takes two servers through the rounds to secret 1. Each write needs both, and so a connection in
/// each direction. Afterwards, a node that has only the old credentials is refused.
fn check_rounds(equip: impl Fn(&mut ServerOptions, u64)) {
    let folder = tempfile::tempdir().unwrap();
    let mut options = create(&folder, 2);
    (1..).zip(&mut options).for_each(|(id, one)| equip(one, id));
    let old = options[0].secret.clone();
    let mut servers: Vec<_> = options.iter().map(|one| start(one).unwrap()).collect();
    elect(&servers[0]);
    for round in [SecretRound::Accept, SecretRound::Dial, SecretRound::Require] {
        for options in &mut options {
            drop(servers.remove(0));
            options.secret = Some(secret(1).in_round(round, old.clone()));
            servers.push(start(options).unwrap());
            elect(&servers[0]);
            add(&servers[0].client(), 1);
        }
    }

    let address = format!("127.0.0.1:{}", free_port());
    let mut outdated = server_options(&folder.path().join("node-3"), address.parse().unwrap());
    init_joiner(NodeId(3), &outdated.data).unwrap();
    equip(&mut outdated, 3);
    let _outdated = start(&outdated).unwrap();
    let error = servers[0].client().attach(joiner(3, address)).unwrap_err();
    assert!(error.to_string().contains("secret"), "{error}");
}

#[test]
fn a_cluster_gets_its_first_secret_in_rounds() {
    check_rounds(|_, _| {});
}

#[test]
fn a_cluster_changes_its_secret_in_rounds() {
    check_rounds(|options, _| options.secret = Some(secret(0)));
}

#[test]
fn a_secret_replaces_certificates_in_rounds() {
    let folder = tempfile::tempdir().unwrap();
    let authority = Authority::new(folder.path(), "ca");
    check_rounds(|options, id| {
        let name = format!("raft-node-{id}");
        options.tls = Some(authority.certify(&options.data, &[&name]));
    });
}
