//! The data of every release of `raft-kv` opens whole, and the flags, commands and metrics of the
//! latest one work.
//!
//! Each folder in `data` is named after the commit that wrote it. `.ci/compat/record` adds one at a release.

#![expect(
    clippy::unwrap_used,
    clippy::wildcard_enum_match_arm,
    reason = "a test that cannot go on has failed, and looks only at what it is about"
)]

mod agreed;
mod backups;
mod breaks;
mod bytes;
mod command_lines;
mod histories;
#[expect(dead_code, reason = "`raft-threaded` checks the contents")]
mod hosts;
mod kv;
mod lifetimes;
mod lists;
mod names;
mod nodes;
mod recent_writes;
#[expect(
    dead_code,
    reason = "each package uses its own part of the lists of releases"
)]
mod releases;
#[path = "../support/mod.rs"]
mod support;
mod verified_hosts;

use nodes::{begin, options, verify};
use releases::{BEFORE_9B253B3, BEFORE_951E40C, BEFORE_C518E6F, Data};

/// The root of the repository, relative to this package.
const REPOSITORY: &str = "../..";

const DATA: [Data; 6] = [
    Data {
        folder: "kv",
        title: "the log and the snapshots of raft-kv",
        lacking: &[],
        write: kv::write,
        check: kv::check,
    },
    Data {
        folder: "agreed",
        title: "version 1 of the commands of raft-kv",
        lacking: BEFORE_9B253B3,
        write: agreed::write,
        check: agreed::check,
    },
    Data {
        folder: "backups",
        title: "backups",
        lacking: BEFORE_9B253B3,
        write: backups::write,
        check: backups::check,
    },
    Data {
        folder: "lifetimes",
        title: "version 2 of the commands of raft-kv",
        lacking: BEFORE_951E40C,
        write: lifetimes::write,
        check: lifetimes::check,
    },
    Data {
        folder: "histories",
        title: "histories",
        lacking: BEFORE_951E40C,
        write: histories::write,
        check: histories::check,
    },
    Data {
        folder: "recent-writes",
        title: "version 3 of the commands of raft-kv",
        lacking: BEFORE_C518E6F,
        write: recent_writes::write,
        check: recent_writes::check,
    },
];
