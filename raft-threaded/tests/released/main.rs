//! The data of every release opens whole, and the flags, metrics and fields of its hosts work.
//!
//! Each folder in `data` is named after the commit that wrote it. `.ci/compat/record` adds one at a release.

#![expect(clippy::unwrap_used, reason = "a test may panic")]

#[cfg(all(feature = "metrics", feature = "tls"))]
mod breaks;
#[cfg(all(feature = "metrics", feature = "raft-hosts"))]
mod command_lines;
mod database;
mod formation;
mod host_backups;
mod hosts;
#[cfg(all(feature = "metrics", feature = "tls"))]
mod lists;
#[cfg(all(feature = "metrics", feature = "tls"))]
mod names;
mod nodes;
mod processors;
mod program;
#[expect(
    dead_code,
    reason = "each package uses its own part of the lists of releases"
)]
mod releases;
mod stores;
#[path = "../support/mod.rs"]
mod support;

use nodes::{begin, options, verify};
use releases::{BEFORE_951E40C, BEFORE_A9A3493, BEFORE_C518E6F, Data};

/// The root of the repository, relative to this package.
#[cfg(all(feature = "metrics", feature = "tls"))]
const REPOSITORY: &str = "..";

const DATA: [Data; 8] = [
    Data {
        folder: "program",
        title: "the data of a program with serde types",
        lacking: &[],
        write: program::write,
        check: program::check,
    },
    Data {
        folder: "processors",
        title: "the data of named processors",
        lacking: &[],
        write: processors::write,
        check: processors::check,
    },
    Data {
        folder: "hosts",
        title: "the shared log and the snapshots of a host",
        lacking: BEFORE_951E40C,
        write: hosts::write,
        check: hosts::check,
    },
    Data {
        folder: "host-backups",
        title: "the folders of backup_all",
        lacking: BEFORE_A9A3493,
        write: host_backups::write,
        check: host_backups::check,
    },
    Data {
        folder: "interrupted-backup",
        title: "the clusters in the list of an interrupted backup_all",
        lacking: BEFORE_C518E6F,
        write: host_backups::write_interrupted,
        check: host_backups::check_interrupted,
    },
    Data {
        folder: "formation",
        title: "the records of nodes with a list of peers",
        lacking: BEFORE_C518E6F,
        write: formation::write,
        check: formation::check,
    },
    Data {
        folder: "stores",
        title: "the sessions and the cluster in a state machine's own store",
        lacking: BEFORE_C518E6F,
        write: stores::write,
        check: stores::check,
    },
    Data {
        folder: "database",
        title: "the rows of a log in a database",
        lacking: BEFORE_C518E6F,
        write: database::write,
        check: database::check,
    },
];
