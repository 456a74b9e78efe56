//! Data of `raft-kv` after `agree`, with the commands of version 1 in the snapshot and in the log.

use std::path::Path;

use super::kv::{ask, carry_out, start};
use super::support::free_port;
use super::{begin, bytes, options};

/// The commands before the snapshot.
const EARLIER: &str = r#"
    SET forgotten 1 -> OK
    FLUSHALL -> OK
    SET early 1 PXAT 4102444800123 -> OK
    RAFT.ONCE SESSION 1 LOWEST 1 INCR visits -> (integer) 1
"#;

/// The commands after it.
const LATER: &str = r#"
    SET late 2 -> OK
    PEXPIREAT late 4102444800456 -> (integer) 1
    SET old name -> OK
    RENAME old new -> OK
    INCRBYFLOAT float 1.5 -> "1.5"
"#;

/// The resulting state. Only an agreed version keeps the exact time of a new key.
const STATE: &str = r#"
    DBSIZE -> (integer) 5
    MGET early late visits new float -> ["1" "2" "1" "name" "1.5"]
    PEXPIRETIME early -> (integer) 4102444800123
    PEXPIRETIME late -> (integer) 4102444800456
    SET next 3 PXAT 4102444800789 -> OK
    PEXPIRETIME next -> (integer) 4102444800789
"#;

pub(super) fn write(folder: &Path) {
    let (_server, mut client) = start(begin(folder.join("node-1")));
    ask(&mut client, "RAFT.AGREE");
    carry_out(&mut client, EARLIER);
    ask(&mut client, "RAFT.SNAPSHOT");
    carry_out(&mut client, LATER);
}

pub(super) fn check(folder: &Path) {
    bytes::check(folder);
    let data = folder.join("node-1");
    let (_server, mut client) = start(options(&data, free_port()));
    carry_out(&mut client, STATE);
}
