//! Passwords and places of a client port.

use raft_core::NodeId;
use raft_core::replica::Filter;
use raft_threaded::{ClientPort, Password, RemoteAdmin, RemoteError, RemoteOptions, WatchError};
use std::time::Duration;

use crate::ledgers::Ledgers;
use crate::support::{LedgerClient, Numbers, append, eventually, log};

fn secret(text: &'static str) -> Option<Password> {
    Some(Password::from_secret(text).unwrap())
}

/// Clients that follow the members are never idle, so they kept the administrator out for good.
#[test]
fn an_administrator_reaches_a_full_port() {
    let cluster = Ledgers::with(1, |port| {
        port.clients_max = 1;
        port.admin_password = secret("admin");
    });
    let client = cluster.remote(1);
    client.position().unwrap();
    cluster.admin(1).status(NodeId(1)).unwrap();
}

/// Otherwise a proxy or a sidecar would make all of its clients administrators.
#[test]
fn a_local_client_of_an_open_port_needs_the_password_for_orders_and_reserved_places() {
    let cluster = Ledgers::with(1, |port| {
        port.clients_max = 1;
        port.password = None;
        port.admin_password = secret("admin");
    });
    let without_password = |timeout| {
        let mut options = cluster.options(1);
        options.password = None;
        options.timeout = timeout;
        RemoteAdmin::new(options).unwrap()
    };
    let first = without_password(Duration::from_secs(60));
    let error = first.members().unwrap_err().to_string();
    assert!(error.contains("administration"), "{error}");
    let second = without_password(Duration::from_millis(200));
    eventually("a refusal by the full port", || {
        let error = second.members().unwrap_err().to_string();
        error.contains("the server is full").then_some(())
    });
}

/// A port had lost its password, and its clients worked as if it checked theirs.
#[test]
fn a_port_without_its_password_is_noticed() {
    let before = log().len();
    let cluster = Ledgers::with(1, |port| port.password = None);
    let mut options = cluster.options(1);
    options.password = secret("sesame");
    LedgerClient::new(options).unwrap().position().unwrap();
    assert!(log()[before..].contains("this port admits everybody"));
}

/// A client with a leaked password went on writing and watching.
#[test]
fn a_removed_password_ends_its_connections() {
    let cluster = Ledgers::with(1, |_| ());
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, "leaked").unwrap();
    let mut port = ClientPort::new("127.0.0.1:0".parse().unwrap());
    port.password = Some(Password::from_file(file.path()).unwrap());
    let address = cluster.servers[&1].serve_clients(port).unwrap();
    let mut options = RemoteOptions::new([address.to_string()]);
    options.password = secret("leaked");
    options.follows_members = false;
    let client = LedgerClient::new(options).unwrap();
    let mut numbers: Numbers = client.watch(client.position().unwrap(), Filter::ALL);

    std::fs::write(&file, "the present one").unwrap();
    let event = numbers.wait_timeout(Duration::from_secs(60));
    assert!(
        matches!(&event, Err(WatchError::Refused(why)) if why.contains("password")),
        "{event:?}"
    );
    let written = client.propose(&append("", 1));
    assert!(
        matches!(written, Err(RemoteError::Refused(_))),
        "{written:?}"
    );
}

/// Guesses of the password for administration left no trace.
#[test]
fn refused_orders_are_counted_and_logged_at_a_limited_rate() {
    const ORDERS: usize = 20;
    let before = log().len();
    let cluster = Ledgers::with(1, |port| port.admin_password = secret("another"));
    for _ in 0..ORDERS {
        cluster.admin(1).detach(&[NodeId(1)]).unwrap_err();
    }
    eventually("all refusals to be counted", || {
        let refused = cluster.servers[&1].status().unwrap().refused_clients;
        (refused >= Some(ORDERS as u64)).then_some(())
    });
    // Other tests write a few such lines into the same log.
    let lines = log()[before..]
        .matches("not the one for administration client=")
        .count();
    assert!((1..ORDERS / 2).contains(&lines), "{lines} lines");
}
