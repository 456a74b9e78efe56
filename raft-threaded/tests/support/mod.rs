//! Helpers shared by the tests.

#![allow(
    dead_code,
    unreachable_pub,
    unused_imports,
    reason = "each test file uses its own part of this"
)]

mod counter;
mod elections;
mod ledger;
#[cfg(feature = "raft-kv")]
mod log;
mod mounts;
mod needs;
mod ports;
#[cfg(feature = "raft-kv")]
mod raft_kv;
mod scarce;
#[path = "../sizes/mod.rs"]
pub(crate) mod sizes;

use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use raft_core::replica::StateMachine;

pub use self::counter::{Counter, add, leader, sum};
pub use self::elections::{LONG_ELECTION_TIMEOUT, elect, network_options, server_options};
pub use self::ledger::*;
#[cfg(feature = "raft-kv")]
pub use self::log::log;
pub use self::mounts::{
    FEW_INODES, NO_INODES, fill_file_system, mount_small_disk, own_file_system, take_inodes,
};
pub(crate) use self::needs::{lacks_programs, skip_for_lack_of};
pub use self::ports::{free_port, free_ports};
#[cfg(feature = "raft-kv")]
pub use self::raft_kv::*;
pub use self::scarce::{Scarce, lose_follower, scarce_cluster};

/// Time limit after which a test fails. No other result depends on it.
pub const PATIENCE: Duration = Duration::from_secs(60);
/// Two secrets for peers.
pub const SECRETS: [&str; 2] = [
    "9d61b19deffd5a60ba844af492ec2cc44449c5697b326919703bac031cae7f60",
    "4ccd089b28ff96da9db6c346ec114e0f5b8a319f35aba624da8cf6ed4fb8a6fb",
];
/// The bounds of the pause between two questions of [`eventually`].
const PAUSE_MIN: Duration = Duration::from_millis(5);
const PAUSE_MAX: Duration = Duration::from_millis(100);

/// Returns whether the running test has its short size.
fn is_short() -> bool {
    // The other programs have no short size, and run releases, which lack some flags.
    matches!(env!("CARGO_CRATE_NAME"), "raft_kv" | "server") && sizes::sized(true, false)
}

/// Returns the size of log segments in short tests, or `None` for the default. With the default,
/// each start of a node writes or reads up to 64 MiB of zeros.
fn short_segment_bytes() -> Option<u64> {
    is_short().then_some(2 << 20)
}

/// A state machine that a server can run.
pub trait SendMachine:
    StateMachine<Command: Send, Query: Send, Reply: Send> + Send + 'static
{
}
impl<S: StateMachine<Command: Send, Query: Send, Reply: Send> + Send + 'static> SendMachine for S {}

/// Calls `ask` until it returns a value.
pub fn eventually<T>(what: &str, mut ask: impl FnMut() -> Option<T>) -> T {
    #[expect(
        clippy::disallowed_methods,
        reason = "the time only limits how long a failing test runs"
    )]
    let start = Instant::now();
    loop {
        if let Some(answer) = ask() {
            return answer;
        }
        assert!(start.elapsed() < PATIENCE, "never came: {what}");
        // Each question takes CPU time from the servers, so a long wait asks less often.
        thread::park_timeout((start.elapsed() / 8).clamp(PAUSE_MIN, PAUSE_MAX));
    }
}

/// Copies a folder with everything in it.
pub fn copy(from: &Path, to: &Path) {
    std::fs::create_dir_all(to).unwrap();
    for entry in std::fs::read_dir(from).unwrap() {
        let (from, to) = (
            entry.as_ref().unwrap().path(),
            to.join(entry.unwrap().file_name()),
        );
        if from.is_dir() {
            copy(&from, &to);
        } else {
            std::fs::copy(from, to).unwrap();
        }
    }
}

/// A guarantee to users, printed if any check of its test fails.
#[derive(Debug)]
pub struct Promise(pub String);

impl Drop for Promise {
    fn drop(&mut self) {
        if thread::panicking() {
            eprintln!("\nBroken promise: {}\n", self.0);
        }
    }
}
