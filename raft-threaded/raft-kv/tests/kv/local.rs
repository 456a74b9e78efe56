//! `raft-kv local`: a cluster on this machine.

#![expect(
    clippy::wildcard_enum_match_arm,
    reason = "a test handles only the cases that it checks"
)]

use std::io::{BufRead, BufReader, Read};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::path::Path;
use std::process::Stdio;

use crate::support::{Client, Value, done, eventually, free_ports, raft_kv, run};

/// Returns a base port for four nodes. Their ports for peers are 100 above those for clients.
fn free_base_port() -> u16 {
    free_ports(105)
}

#[test]
fn a_local_cluster_keeps_data_and_members_across_restarts() {
    let folder = tempfile::tempdir().unwrap();
    let dir = folder.path().join("data");
    let base = free_base_port();
    for round in 0..2 {
        let mut child = raft_kv()
            .args(["local", "--dir"])
            .arg(&dir)
            .args((round == 0).then(|| format!("--base-port={base}")))
            .args((round == 0).then_some("--spare=1"))
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let mut lines = BufReader::new(child.stdout.take().unwrap())
            .lines()
            .map(Result::unwrap);
        lines
            .find(|line| line.contains("leads, term"))
            .expect("the leader is shown");
        for node in 1..=3 {
            let mut client = Client::connect(base + node).unwrap();
            let counted = eventually("the node to know the leader", || {
                match client.call(&["INCR", "n"]).unwrap() {
                    Value::Integer(n) => Some(n),
                    _ => None,
                }
            });
            assert_eq!(counted, i64::from(round * 3 + node));
        }
        if round == 0 {
            let (to, place) = (base + 1, base + 104);
            let (to, place) = (format!("127.0.0.1:{to}"), format!("4=127.0.0.1:{place}"));
            done(&["attach", "--to", &to, &place]);
        }
        let spare = eventually("the spare node to know", || {
            let reply = Client::connect(base + 4).ok()?.call(&["GET", "n"]).ok()?;
            (!matches!(reply, Value::Error(_))).then_some(reply)
        });
        assert_eq!(spare, Value::bulk(&(round * 3 + 3).to_string()));
        let id = i32::try_from(child.id()).unwrap();
        let process = rustix::process::Pid::from_raw(id).unwrap();
        rustix::process::kill_process(process, rustix::process::Signal::TERM).unwrap();
        assert!(child.wait().unwrap().success());
        let mut rest = String::new();
        lines.for_each(|line| rest.push_str(&line));
        assert!(rest.contains("Stopping."), "{rest}");
        assert!(TcpStream::connect((Ipv4Addr::LOCALHOST, base + 1)).is_err());
    }
    let said = run(&["local", "--dir", dir.to_str().unwrap(), "--nodes", "5"]).err;
    assert!(said.contains("holds a cluster of 3 nodes"), "{said}");
    crate::secrets::check_private(&dir);
    let mut log = String::new();
    let file = std::fs::File::open(dir.join("node-1.log")).unwrap();
    BufReader::new(file).read_to_string(&mut log).unwrap();
    assert!(log.contains("stopped"), "{log}");
}

/// Runs a cluster of one node; returns whether it keeps the exact time of an expiry, which needs an agreement.
fn has_agreed(dir: &Path, base: u16) -> bool {
    // So late that the lifetime is shortened: a time that is computed from it is another one.
    const TIME: &str = "4503599627370123";
    let mut child = raft_kv()
        .args([
            "local",
            "--nodes=1",
            &format!("--base-port={base}"),
            "--dir",
        ])
        .arg(dir)
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
    lines.find(|line| line.as_ref().unwrap().contains("leads, term"));
    let mut client = Client::connect(base + 1).unwrap();
    eventually("a read", || {
        (!client.call(&["GET", "a"]).unwrap().says_again()).then_some(())
    });
    client.call(&["SET", "a", "1", "PXAT", TIME]).unwrap();
    let time = client.call(&["PEXPIRETIME", "a"]).unwrap();
    let process = rustix::process::Pid::from_child(&child);
    rustix::process::kill_process(process, rustix::process::Signal::TERM).unwrap();
    assert!(child.wait().unwrap().success());
    time == Value::Integer(TIME.parse().unwrap())
}

#[test]
fn a_new_local_cluster_has_all_features() {
    let folder = tempfile::tempdir().unwrap();
    assert!(has_agreed(&folder.path().join("new"), free_base_port()));
}

/// A data folder keeps its ports, so it must not be created with ports that are in use.
#[test]
fn a_local_cluster_without_free_ports_creates_no_folder() {
    let folder = tempfile::tempdir().unwrap();
    let dir = folder.path().join("data");
    let base = free_base_port();
    let _taken = TcpListener::bind((Ipv4Addr::LOCALHOST, base + 102)).unwrap();
    let port = base.to_string();
    let ran = run(&[
        "local",
        "--dir",
        dir.to_str().unwrap(),
        "--base-port",
        &port,
    ]);
    assert_eq!(ran.code, Some(1), "{}", ran.err);
    let expected = format!("port {} of node 2 cannot be used", base + 102);
    assert!(ran.err.contains(&expected), "{}", ran.err);
    assert!(!dir.exists(), "nothing was made");
}

#[test]
fn a_local_cluster_of_too_many_nodes_is_refused() {
    let ran = run(&["local", "--dir", "/nowhere", "--nodes", "5", "--spare", "5"]);
    assert_eq!(ran.code, Some(2), "{}", ran.err);
    assert!(
        ran.err
            .contains("expected at most 9 nodes, spare ones included, found 10"),
        "{}",
        ran.err
    );
}
