//! Real processes of `raft-kv`, and clients for them.
//!
//! The helpers that know nothing of `raft-kv` are links to those of `raft-threaded`.

#![allow(
    dead_code,
    unreachable_pub,
    unused_imports,
    reason = "each test file uses its own part of this"
)]

mod assertions;
mod authority;
mod client;
mod cluster;
mod counter;
mod credentials;
mod crowd;
mod elections;
mod folders;
mod frames;
mod gate;
mod http;
mod mounts;
mod needs;
mod node;
mod ports;
mod quota;
mod secrets;
mod short;
#[path = "../sizes/mod.rs"]
pub(crate) mod sizes;
mod tls;
mod waiting;

use std::path::{Path, PathBuf};
use std::process::Command;

pub use self::assertions::{Promise, check_names_both};
pub use self::authority::Authority;
pub use self::client::{Client, Value, request, shown};
pub use self::cluster::Cluster;
pub use self::counter::{Counter, add, leader, sum};
pub use self::credentials::{password_in, shell, start_with_tls};
pub use self::crowd::crowd;
pub use self::elections::{
    LONG_ELECTION_TIMEOUT, SendMachine, elect, network_options, server_options,
};
pub use self::folders::{copy, lock_as_other_machine};
pub use self::frames::{HEADER_BYTES, PREFIX_BYTES, first_frame};
pub use self::gate::{Gate, Held};
pub use self::http::{asked, get, metrics_as};
pub use self::mounts::{
    FEW_INODES, NO_INODES, fill_file_system, mount_small_disk, own_file_system, take_inodes,
};
pub(crate) use self::needs::{lacks_programs, skip_for_lack_of};
pub use self::node::Node;
pub use self::ports::{free_port, free_ports};
pub use self::quota::{limit_memory, says, with_little_memory};
pub use self::secrets::SECRETS;
pub use self::waiting::{PATIENCE, eventually};

/// The program under test.
pub const RAFT_KV: &str = env!("CARGO_BIN_EXE_raft-kv");

/// Turns off huge pages. Clearing them takes a sixth of the processor time of short tests.
const SMALL_PAGES: (&str, &str) = ("MIMALLOC_ALLOW_THP", "0");

pub fn raft_kv() -> Command {
    command_of(Path::new(RAFT_KV))
}

fn command_of(program: &Path) -> Command {
    let mut command = Command::new(program);
    command.envs([SMALL_PAGES]);
    command
}

/// Output and exit status of a run.
pub struct Ran {
    pub success: bool,
    pub code: Option<i32>,
    pub out: String,
    pub err: String,
}

pub fn run(arguments: &[&str]) -> Ran {
    run_with(Path::new(RAFT_KV), arguments)
}

fn run_with(program: &Path, arguments: &[&str]) -> Ran {
    let output = command_of(program).args(arguments).output().unwrap();
    Ran {
        success: output.status.success(),
        code: output.status.code(),
        out: String::from_utf8(output.stdout).unwrap(),
        err: String::from_utf8(output.stderr).unwrap(),
    }
}

/// Runs a command, and repeats it as long as the error is temporary.
pub fn order(arguments: &[&str]) -> Ran {
    order_with(Path::new(RAFT_KV), arguments)
}

fn order_with(program: &Path, arguments: &[&str]) -> Ran {
    eventually("an order to be taken", || {
        let ran = run_with(program, arguments);
        let later = ["BUSY ", "CLUSTERDOWN ", "NOTLEADER "];
        let later = later.iter().any(|kind| ran.err.contains(kind));
        (!later).then_some(ran)
    })
}

/// Runs a command that has to succeed, and returns its output.
pub fn done(arguments: &[&str]) -> String {
    done_with(Path::new(RAFT_KV), arguments)
}

/// [`done`] with any version of `raft-kv`.
pub fn done_with(program: &Path, arguments: &[&str]) -> String {
    let ran = order_with(program, arguments);
    assert!(ran.success, "{arguments:?}: {}{}", ran.out, ran.err);
    ran.out
}

/// Runs a command that has to be refused, and returns its error output.
pub fn refused(arguments: &[&str]) -> String {
    let ran = order(arguments);
    assert_eq!(ran.code, Some(1), "{arguments:?}: {}{}", ran.out, ran.err);
    ran.err
}

/// Runs a command that fails only at its timeout, which is set to a second. Repeats it until the error
/// contains `cause`, because a busy node may not answer in that time. It must never succeed.
pub fn times_out(arguments: &[&str], cause: &str) -> Ran {
    eventually(cause, || {
        let ran = run(&[arguments, &["--timeout=1"]].concat());
        assert!(!ran.success, "{arguments:?}: {}", ran.out);
        println!("{arguments:?}: {}", ran.err);
        ran.err.contains(cause).then_some(ran)
    })
}

/// Returns the first reply of a node that does not ask for another attempt.
pub fn reply_to(cluster: &Cluster, node: usize, words: &[&str]) -> String {
    ask(cluster, node, words, |reply| {
        (!reply.says_again()).then(|| shown(&reply))
    })
}

/// Sends a command to a node until `take` accepts the reply.
pub fn ask<T>(
    cluster: &Cluster,
    node: usize,
    words: &[&str],
    take: impl Fn(Value) -> Option<T>,
) -> T {
    let port = cluster.nodes[node].client;
    eventually("an answer", || {
        take(Client::connect(port).ok()?.call(words).ok()?)
    })
}

/// Waits until the log of a node contains `words`.
pub fn wait_for_log(cluster: &Cluster, node: usize, words: &str) {
    eventually(words, || {
        cluster.nodes[node].log().contains(words).then_some(())
    });
}

/// Transfers leadership to a node, with a command to the node `by`. On a busy machine, the node may take over too late,
/// and the command is repeated.
pub fn transfer(cluster: &Cluster, by: usize, node: usize) {
    let (to, id) = (cluster.nodes[by].to(), cluster.nodes[node].id.to_string());
    eventually("the transfer of leadership", || {
        let ran = run(&["transfer", "--to", &to, "--node", &id]);
        (ran.success || ran.err.contains("leads already")).then_some(())
    });
}

/// The same, until the node leads. With a busy disk, it may lose the election.
pub fn let_lead(cluster: &Cluster, by: usize, node: usize) {
    eventually("the node to lead", || {
        transfer(cluster, by, node);
        (cluster.wait_for_leader() == node).then_some(())
    });
}

pub fn set(cluster: &Cluster, node: usize, key: &str) {
    let words = ["SET", key, key];
    ask(cluster, node, &words, |reply| {
        (reply == Value::ok()).then_some(())
    });
}

/// Checks a value with a linearizable read at a node.
pub fn check(cluster: &Cluster, node: usize, key: &str) {
    let found = ask(cluster, node, &["GET", key], |reply| match reply {
        Value::Bulk(found) => Some(found),
        Value::Simple(_) | Value::Error(_) | Value::Integer(_) | Value::Array(_) => None,
    });
    let expected = Some(key.as_bytes().to_vec());
    assert_eq!(found, expected, "{key} at node {}", node + 1);
}

/// Returns the newest segment of a data folder.
pub fn newest_segment(data: &Path) -> PathBuf {
    let files = std::fs::read_dir(data)
        .unwrap()
        .map(|entry| entry.unwrap().path());
    files
        .filter(|path| path.extension().is_some_and(|e| e == "wal"))
        .max()
        .unwrap()
}

/// Returns whether a data folder has the mark of an unfinished restore or salvage, and no files.
pub fn has_only_mark(data: &Path) -> bool {
    let count = |folder: &Path| std::fs::read_dir(folder).map(Iterator::count).ok();
    count(data) == Some(1) && count(&data.join("salvaging")) == Some(0)
}
