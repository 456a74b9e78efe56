//! Instructions and time of a SET in raft-kv's state machine as the number of keys grows.
//!
//! `cargo bench -p raft-kv --bench keys` prints the table, and exits with 1 if a SET among a million keys takes
//! more than `MOST` percent of the instructions of a SET among a thousand. The rest of a commit does not depend on
//! keys.

#[path = "../../../raft-core/benches/callgrind/mod.rs"]
mod callgrind;

use std::process::ExitCode;
use std::time::Instant;

use bytes::Bytes;
use raft_core::EntryId;
use raft_core::replica::{Command, StateMachine};
use raft_kv::{Condition, Expiry, KvCommand, KvStore};

use crate::callgrind::{instructions, profile};

const VALUE_BYTES: usize = 128;
/// Commands that are prepared and applied in one batch.
const TOGETHER: usize = 64;
/// SETs that are measured.
const COUNTED: usize = 65_536;
/// Numbers of keys that have a value before the measurement.
const KEYS: [u64; 4] = [1_024, 32_768, 262_144, 1_048_576];
/// Largest accepted cost of a SET among the most keys, in percent of that among the fewest. It may grow, because the
/// number of shards is fixed and a lookup in a larger shard takes more steps.
const MOST: u64 = 140;

fn set(key: u64) -> Bytes {
    let command = KvCommand::Set {
        key: Bytes::from(format!("key:{key:012}")),
        value: Bytes::from(vec![b'x'; VALUE_BYTES]),
        condition: Condition::Always,
        get: false,
        expiry: Expiry::Never,
    };
    command.encode()
}

/// Gives every key a value, then runs `sets` SETs on distant keys and returns their duration in nanoseconds.
#[expect(clippy::disallowed_methods, reason = "a benchmark measures time")]
fn run(keys: u64, sets: usize) -> u128 {
    let mut store = KvStore::default();
    for key in 0..keys {
        store.apply_encoded(EntryId::ZERO, &set(key));
    }
    let commands = (0..COUNTED as u64).map(|n| set(n * 7_919 % keys));
    let commands: Vec<Bytes> = commands.collect();
    let begin = Instant::now();
    for together in commands[..sets].chunks(TOGETHER) {
        store.prepare(together.iter().map(|command| &**command));
        for command in together {
            store.apply_encoded(EntryId::ZERO, command);
        }
    }
    let taken = begin.elapsed().as_nanos();
    assert_eq!(store.len() as u64, keys);
    taken
}

fn count(keys: u64, sets: usize) -> Result<u64, String> {
    instructions(&profile(&[keys.to_string(), sets.to_string()])?)
}

fn check() -> Result<(), String> {
    println!("     keys  instructions/SET  ns/SET");
    let mut by_keys = Vec::new();
    for keys in KEYS {
        let counted = (count(keys, COUNTED)? - count(keys, 0)?) / COUNTED as u64;
        let nanos = run(keys, COUNTED) / COUNTED as u128;
        println!("{keys:>9}  {counted:>16}  {nanos:>6}");
        by_keys.push(counted);
    }
    let percent = by_keys[KEYS.len() - 1] * 100 / by_keys[0].max(1);
    println!("{percent} % of the first count; the limit is {MOST} %");
    let holds = percent <= MOST;
    holds.then_some(()).ok_or_else(|| {
        format!(
            "keys: a SET takes {percent} % of the instructions of the smallest store, expected at most {MOST} %"
        )
    })
}

fn main() -> ExitCode {
    let arguments = std::env::args().filter_map(|argument| argument.parse().ok());
    if let [keys, sets] = arguments.collect::<Vec<usize>>()[..] {
        run(keys as u64, sets);
    } else if let Err(said) = check() {
        eprintln!("{said}");
        return ExitCode::FAILURE;
    }
    ExitCode::SUCCESS
}
