//! The metrics and probes of a host.

#![cfg(all(feature = "metrics", feature = "tls"))]

use std::collections::BTreeSet;

use raft_core::GroupId;
use raft_core::replica::Described;
use raft_threaded::prometheus_client::encoding::text::encode;
use raft_threaded::prometheus_client::registry::Registry;

use crate::host_remote::fixture::{Hosts, POISON};
use crate::support::{eventually, free_port, get};

/// Starts two hosts, and returns the port for the metrics of the first.
fn start(is_protected: bool) -> (Hosts, u16) {
    let hosts = Hosts::start_with(2, is_protected, |options| {
        options.metrics = Some(([127, 0, 0, 1], free_port()).into());
    });
    let (options, _) = &hosts.settings[0];
    let port = options.metrics.unwrap().port();
    (hosts, port)
}

/// Returns the value of a sample.
fn sample(port: u16, name: &str) -> Option<u64> {
    let (_, text) = get(port, "/metrics")?;
    let prefix = format!("raft_{name} ");
    text.lines()
        .find_map(|line| line.strip_prefix(&prefix)?.parse().ok())
}

/// Waits for a response with this code and text.
fn wait_for(port: u16, path: &str, code: &str, text: &str) {
    let is_expected = |(line, body): &(String, String)| line.contains(code) && body.contains(text);
    eventually(text, || get(port, path).filter(is_expected));
}

#[test]
fn the_metrics_are_those_of_the_page_and_do_not_grow_with_the_groups() {
    let (hosts, port) = start(true);
    hosts.create(1, &[1, 2]);
    hosts.client(1).propose(&Described(1)).unwrap();
    // The free space is measured on another thread.
    eventually("the free space", || sample(port, "disk_free_bytes"));
    let (_, text) = get(port, "/metrics").unwrap();
    let names = text
        .lines()
        .filter_map(|line| line.strip_prefix("# TYPE raft_")?.split(' ').next());

    let page = include_str!("../../docs/monitoring.md");
    let section = page
        .split("\n## ")
        .find(|section| section.starts_with("Hosts"))
        .unwrap();
    let (_, table) = section.split_once("| metric |").unwrap();
    let cells = table.lines().filter_map(|row| row.split('|').nth(1));
    let listed = cells.flat_map(|cell| cell.split('`').skip(1).step_by(2));
    assert_eq!(BTreeSet::from_iter(names), BTreeSet::from_iter(listed));

    (2..=5).for_each(|group| hosts.create(group, &[1]));
    eventually("leaders", || {
        sample(port, "leaders").filter(|leaders| *leaders >= 4)
    });
    assert_eq!(sample(port, "replicas"), Some(5));
    assert_eq!(sample(port, "peer_reachable{peer=\"2\"}"), Some(1));
    let version = concat!("build_info{version=\"", env!("CARGO_PKG_VERSION"), "\"}");
    assert_eq!(sample(port, version), Some(1));
    assert!(sample(port, "log_sync_seconds_count") > Some(0));
    let (_, later) = get(port, "/metrics").unwrap();
    assert_eq!(later.lines().count(), text.lines().count());
}

#[test]
fn a_host_is_ready_until_none_of_its_replicas_can_serve() {
    let (mut hosts, port) = start(false);
    wait_for(port, "/ready", "200", "ok\n");
    hosts.create(1, &[1]);
    hosts.create(2, &[1, 2]);
    let client = hosts.hosts[0].client(GroupId(1)).unwrap();
    hosts.client(1).query(&Described(())).unwrap();
    client.propose(Described(POISON)).unwrap_err();
    wait_for(port, "/ready", "200", "ok, but 1 of 2 replicas");
    assert_eq!(sample(port, "halted_replicas"), Some(1));

    drop(hosts.hosts.pop());
    wait_for(port, "/ready", "503", "1 without a leader, 1 halted");
    wait_for(port, "/metrics", "200", "raft_peer_reachable{peer=\"2\"} 0");
    wait_for(port, "/health", "200", "ok\n");

    drop(hosts.hosts.pop());
    assert_eq!(get(port, "/health"), None, "the port closes with its host");
}

#[test]
fn the_metrics_go_into_the_registry_of_the_program() {
    let (hosts, port) = start(false);
    hosts.create(1, &[1]);
    let mut registry = Registry::default();
    hosts.hosts[0].register_metrics(&mut registry);
    let mut text = String::new();
    encode(&mut text, &registry).unwrap();
    assert!(text.contains("\nraft_replicas 1\n"), "{text}");
    assert_eq!(sample(port, "replicas"), Some(1));
}
