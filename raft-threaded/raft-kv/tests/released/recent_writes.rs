//! Data of `raft-kv` with version 3 of its commands: the snapshot has the recent writes, and they
//! decide whether the transactions in the log are executed.

use std::path::Path;

use raft_core::{Bytes, Index};
use raft_kv::{KvCommand, KvStore, Step, Watched};
use raft_threaded::Server;

use super::kv::{carry_out, start};
use super::support::{eventually, free_port};
use super::{begin, bytes, options};

/// This key is watched, and never written.
const SPARED: &str = "spared";
/// It shares the version of [`SPARED`]. Only the recent writes tell the two apart.
const TWIN: &str = "twin88226";
/// This key is watched, and then written.
const TOUCHED: &str = "touched";

const STATE: &str = r#"
    MGET twin88226 touched -> ["1" "1"]
    MGET after-spared after-touched -> ["1" (nil)]
    DBSIZE -> (integer) 3
"#;

fn set(key: &str) -> KvCommand {
    KvCommand::MSet(vec![(key.to_string().into(), Bytes::from("1"))])
}

/// Returns a transaction that has watched a key since before all writes.
fn transaction(watched: &'static str) -> KvCommand {
    KvCommand::All {
        watched: Watched(vec![(Bytes::from(watched), Index(0))]),
        steps: vec![Step::Write(set(&format!("after-{watched}")))],
    }
}

pub(super) fn write(folder: &Path) {
    // The port for clients would renew the watched versions, so the replay would decide nothing.
    let server = Server::start(begin(folder.join("node-1")), KvStore::default()).unwrap();
    let client = server.client();
    eventually("the agreement", || client.agree_version(3).ok());
    client.propose(set(TWIN)).unwrap();
    client.propose(set(TOUCHED)).unwrap();
    client.snapshot().unwrap();
    client.propose(transaction(SPARED)).unwrap();
    client.propose(transaction(TOUCHED)).unwrap();
    server.shutdown().unwrap();
}

pub(super) fn check(folder: &Path) {
    bytes::check(folder);
    let mut options = options(&folder.join("node-1"), free_port());
    // Otherwise the node would enable a later version by itself.
    options.node.holds_versions = true;
    let (server, mut client) = start(options);
    carry_out(&mut client, STATE);
    let stored = server.status().unwrap().node.agreed_version;
    assert!(stored >= 3, "version {stored} of the commands");
}
