//! Mistakes in a `SimpleMachine` that compile.

#![cfg(feature = "tls")]

use std::time::Duration;

use raft_core::replica::{Applied, Deadlines, Described, Simple, SimpleMachine};
use raft_core::{GroupId, NodeId, Span};
use raft_threaded::{ClientPort, Network, NetworkOptions, RemoteClient, RemoteOptions, Server};
use serde_json::Value;

use crate::host_remote::fixture::{STAYS_DUE, init_single_host, start_single_host};
use crate::support::{eventually, log};

const LONG: Duration = Duration::from_secs(60);

/// It lacks `elapsed`, and its reply to queries has no encoding.
#[derive(Default)]
struct Leases(Deadlines<u64>);

impl SimpleMachine for Leases {
    type Command = u64;
    type Query = ();
    type Reply = Option<Value>;
    type Image = Deadlines<u64>;

    fn apply(&mut self, entry: Applied<u64>) -> Option<Value> {
        self.0.set(entry.command, Span::from_millis(60_000));
        None
    }

    fn query(&self, (): &()) -> Option<Value> {
        Some(Value::Null)
    }

    fn image(&self) -> Deadlines<u64> {
        self.0.clone()
    }

    fn restore(&mut self, image: Deadlines<u64>) {
        self.0 = image;
    }

    fn next_deadline(&self) -> Option<Span> {
        self.0.next_deadline()
    }
}

fn start() -> (Network, Server<Simple<Leases>>) {
    let network = Network::new().unwrap();
    let disk = Network::init(&[NodeId(1)]).unwrap().remove(0);
    let server = network
        .start(NetworkOptions::default(), disk, Simple::default())
        .unwrap();
    (network, server)
}

fn check_warns_once(group: u64) {
    let line = format!("move or remove the deadline group={group}");
    eventually("the warning", || log().contains(&line).then_some(()));
    assert_eq!(log().matches(&line).count(), 1);
}

/// An idle leader wrote 5,000 entries a second, and nothing said why.
#[test]
fn a_server_names_a_deadline_that_stays_due() {
    log();
    let (_network, server) = start();
    server
        .client()
        .with_timeout(LONG)
        .propose(Described(1))
        .unwrap();
    check_warns_once(0);
}

#[test]
fn a_host_names_the_group_whose_deadline_stays_due() {
    log();
    let folder = tempfile::tempdir().unwrap();
    let host = start_single_host(&init_single_host(folder.path())).unwrap();
    host.create(GroupId(7), &[NodeId(1)]).unwrap();
    host.client(GroupId(7))
        .unwrap()
        .with_timeout(LONG)
        .propose(Described(STAYS_DUE))
        .unwrap();
    check_warns_once(7);
}

/// The error advised to run the same version, which client and server did.
#[test]
fn a_reply_without_an_encoding_names_the_cause() {
    let (_network, server) = start();
    let address = server
        .serve_clients(ClientPort::new("127.0.0.1:0".parse().unwrap()))
        .unwrap();
    let client =
        RemoteClient::<Simple<Leases>>::new(RemoteOptions::new([address.to_string()])).unwrap();
    let error = client.query(&Described(())).unwrap_err().to_string();
    assert!(
        error.contains("the server could not encode the reply"),
        "{error}"
    );
}
