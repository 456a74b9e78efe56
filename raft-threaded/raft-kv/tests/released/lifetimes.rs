//! Data of `raft-kv` with the commands of version 2 in the log: lifetimes that were copied from another key.

use std::path::Path;

use super::kv::{ask, carry_out, is_about, start};
use super::support::free_port;
use super::{begin, bytes, options};

/// The commands before the snapshot.
const EARLIER: &str = r#"
    SET first 1 EX 1000000000 -> OK
    COPY first early -> (integer) 1
"#;

/// The commands after it.
const LATER: &str = r#"
    COPY first late -> (integer) 1
    RENAME first renamed -> OK
"#;

const STATE: &str = r#"
    MGET first early late renamed -> [(nil) "1" "1" "1"]
"#;

pub(super) fn write(folder: &Path) {
    let (_server, mut client) = start(begin(folder.join("node-1")));
    ask(&mut client, "RAFT.AGREE");
    carry_out(&mut client, EARLIER);
    ask(&mut client, "RAFT.SNAPSHOT");
    carry_out(&mut client, LATER);
}

pub(super) fn check(folder: &Path) {
    assert_eq!(bytes::check(folder), 2, "the version of the commands");
    let (_server, mut client) = start(options(&folder.join("node-1"), free_port()));
    carry_out(&mut client, STATE);
    for key in ["early", "late", "renamed"] {
        let left = ask(&mut client, &format!("TTL {key}"));
        assert!(is_about("1000000000", &left), "{key} has {left}");
    }
}
