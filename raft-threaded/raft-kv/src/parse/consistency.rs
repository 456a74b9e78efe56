//! The read consistency of a connection: `RAFT.READS`, `RAFT.STALE`, `READONLY` and `READWRITE`.
//!
//! By default, reads are linearizable: they see every write that was acknowledged before, at any node. `RAFT.READS`
//! changes this for all read commands on its connection:
//!
//! - `RAFT.READS LINEARIZABLE`, or `READWRITE`: the default.
//! - `RAFT.READS LEASE`: linearizable if the speeds of the clocks differ by no more than configured, without a round
//!   trip to a majority while the leader has a lease (`raft-kv serve --lease-ms`). Without a lease, the same as the
//!   default.
//! - `RAFT.READS STALE [ms]`, or `READONLY`: from the state of this node, without any message to others. If there is a
//!   limit, a state that is older or of unknown age is refused.
//!
//! `RAFT.READS` without arguments returns the current choice. `RAFT.STALE command [argument …]` reads once from the
//! state of this node, and also returns its age.
//!
//! Every read sees the earlier writes of its own connection if they are acknowledged. While some are pending, a stale
//! read waits for them, and any other read follows them through the log (`logged_reads.rs`). It does not wait for the
//! writes of other connections, and a stale read may see an earlier state than a linearizable read at another node.

use std::time::Duration;

use bytes::Bytes;
use raft_core::Consistency;

use super::admin_words::number;
use super::table::{self, is, shown};
use super::{Local, Parsed, Reads, Routine};

/// Parses `RAFT.READS [LINEARIZABLE | LEASE | STALE [ms]]`.
pub(crate) fn reads(arguments: &[Bytes]) -> Result<Parsed, String> {
    let reads = match &arguments[1..] {
        [] => None,
        [word] if is(word, "LINEARIZABLE") => Some(Reads::Fresh(Consistency::Linearizable)),
        [word] if is(word, "LEASE") => Some(Reads::Fresh(Consistency::Lease)),
        [word] if is(word, "STALE") => Some(Reads::Stale(None)),
        [word, age_max] if is(word, "STALE") => {
            let age_max = number(age_max).map(Duration::from_millis).ok_or_else(|| {
                let word = shown(age_max);
                format!("ERR '{word}' is not an age, expected a number of milliseconds")
            })?;
            Some(Reads::Stale(Some(age_max)))
        }
        [word, ..] => {
            let word = shown(word);
            return Err(format!(
                "ERR unknown consistency '{word}': RAFT.READS [LINEARIZABLE | LEASE | STALE [milliseconds]]"
            ));
        }
    };
    Ok(Parsed::Local(Local::Reads(reads)))
}

/// Parses `RAFT.STALE command [argument …]`.
pub(crate) fn stale(arguments: &[Bytes]) -> Result<Parsed, String> {
    let name = &arguments[1];
    let refusal = |why| format!("ERR '{}' {why}: send it without RAFT.STALE", shown(name));
    let other = || refusal("reads nothing from the store");
    // Checked before the nested command is parsed, so that a request cannot cause deep recursion.
    if is(name, "RAFT.STALE") || is(name, "RAFT.ONCE") {
        return Err(other());
    }
    match table::parse(&mut arguments[1..].to_vec())? {
        Parsed::Read(query) => Ok(Parsed::StaleRead(query)),
        Parsed::Routine(routine) if routine.only_reads() => {
            Ok(Parsed::Routine(Routine::Stale(Box::new(routine))))
        }
        Parsed::Routine(_) => Err(refusal("may write")),
        Parsed::Write(_)
        | Parsed::Session
        | Parsed::Once(..)
        | Parsed::StaleRead(_)
        | Parsed::Watch(_)
        | Parsed::Exec
        | Parsed::Wait(_)
        | Parsed::Admin(_)
        | Parsed::Local(_) => Err(other()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::parse::table::{check_transcript, parse_text, says};

    #[test]
    fn parsed_consistency_levels_print_the_same_text() {
        for words in ["LINEARIZABLE", "LEASE", "STALE", "STALE 250"] {
            let parsed = parse_text(&format!("RAFT.READS {words}"));
            let Ok(Parsed::Local(Local::Reads(Some(chosen)))) = parsed else {
                panic!("{words} is a choice");
            };
            assert_eq!(chosen.to_string(), words);
        }
        assert_eq!(Reads::default().to_string(), "LINEARIZABLE");
        assert_eq!(says("READONLY"), says("raft.reads stale"));
        assert_eq!(says("READWRITE"), says("raft.reads linearizable"));
    }

    #[test]
    fn invalid_consistency_levels_and_stale_writes_are_refused() {
        check_transcript(
            "> RAFT.READS dirty
             ERR unknown consistency 'dirty': RAFT.READS [LINEARIZABLE | LEASE | STALE [milliseconds]]
             > RAFT.READS LEASE 5
             ERR unknown consistency 'LEASE': RAFT.READS [LINEARIZABLE | LEASE | STALE [milliseconds]]
             > RAFT.READS STALE -1
             ERR '-1' is not an age, expected a number of milliseconds
             > RAFT.STALE SET a 1
             ERR 'SET' reads nothing from the store: send it without RAFT.STALE
             > RAFT.STALE PING
             ERR 'PING' reads nothing from the store: send it without RAFT.STALE
             > RAFT.STALE GET
             ERR wrong number of arguments for 'get' command
             > RAFT.STALE
             ERR wrong number of arguments for 'raft.stale' command",
        );
    }

    #[test]
    fn computed_commands_may_be_stale_unless_they_write() {
        let told = says("RAFT.STALE GETRANGE a 0 1");
        let expected = "Routine(Stale(Computed(GetRange";
        assert!(told.starts_with(expected), "{told}");
        let refused = "ERR 'GETEX' may write: send it without RAFT.STALE";
        assert_eq!(says("RAFT.STALE GETEX a PERSIST"), refused);
    }

    /// Each nested command would use stack space, and a request can hold a million of them.
    #[test]
    fn nested_stale_commands_are_refused() {
        let nested = "RAFT.STALE ".repeat(100_000) + "GET a";
        let refused = "ERR 'RAFT.STALE' reads nothing from the store: send it without RAFT.STALE";
        assert_eq!(says(&nested), refused);
    }
}
