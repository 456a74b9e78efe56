//! Settings of `serve` that are given more than once.
//!
//! Lists add up. The last value of a tunable counts, so that a script can put defaults before the
//! flags of its user. Any other repetition is refused if it would lose a value.

use std::ffi::OsString;
use std::net::SocketAddr;
use std::path::PathBuf;

use clap::{ArgAction, ArgMatches, Args as _};
use raft_core::NodeId;
use raft_threaded::List;

use super::serve::Arguments;
use super::settings::Round;
use crate::failure::{Failure, not_understood};

/// A node of `--peers`, and its address.
pub(super) type Peer = (NodeId, String);

/// Refuses repeated flags that contradict each other. The first word is the name of the command.
pub(super) fn check(words: impl IntoIterator<Item = OsString>) -> Result<(), Failure> {
    // `Arguments` has only the last value of each flag, so parse again and keep all.
    let command = Arguments::augment_args(clap::Command::new("serve"));
    let command = command.mut_args(|flag| {
        if flag.get_action().takes_values() {
            flag.action(ArgAction::Append)
        } else {
            flag
        }
    });
    let matches = command.try_get_matches_from(words)?;
    for id in matches.ids().map(clap::Id::as_str) {
        if id == "id" {
            check_values(&matches, id, u64::eq)?;
        }
        check_values(&matches, id, PathBuf::eq)?;
        check_values(&matches, id, Round::eq)?;
        check_values(&matches, id, is_covered)?;
    }
    Ok(())
}

/// Adds the peers of the file to those of the flags. A flag overrides the address of its node.
pub(super) fn add_peers(mut flags: Vec<List<Peer>>, file: &[List<Peer>]) -> Vec<List<Peer>> {
    let named = flags.concat();
    let mut others = file.concat();
    others.retain(|(node, _)| named.iter().all(|(named, _)| named != node));
    flags.push(others);
    flags
}

/// Checks that the last value of a flag may replace the others, if the flag has this type.
fn check_values<T: Clone + Send + Sync + 'static>(
    matches: &ArgMatches,
    id: &str,
    is_replaceable: fn(&T, &T) -> bool,
) -> Result<(), Failure> {
    let Ok(Some(values)) = matches.try_get_many::<T>(id) else {
        return Ok(());
    };
    let typed = matches.get_raw(id).into_iter().flatten();
    let mut values = Vec::from_iter(values.zip(typed));
    let Some((last, last_typed)) = values.pop() else {
        return Ok(());
    };
    let Some((_, lost)) = values
        .iter()
        .find(|(value, _)| !is_replaceable(value, last))
    else {
        return Ok(());
    };
    Err(not_understood(format!(
        "expected one --{}, found {} and {}",
        id.replace('_', "-"),
        lost.display(),
        last_typed.display()
    )))
}

/// Returns whether a listener at the last address also gets all connections to an earlier one.
fn is_covered(earlier: &SocketAddr, last: &SocketAddr) -> bool {
    // `[::]` also accepts IPv4, but 0.0.0.0 accepts no IPv6.
    let has_ip = last.ip().is_unspecified() && (last.is_ipv6() || earlier.is_ipv4());
    earlier == last || (has_ip && earlier.port() == last.port())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refusal(flags: &str) -> Option<String> {
        let line = format!("serve {flags}");
        let checked = check(line.split(' ').map(OsString::from));
        checked.err().map(|error| error.to_string())
    }

    /// Regression: all but the last value were dropped in silence.
    #[test]
    fn a_repetition_that_loses_a_value_is_refused() {
        for (flag, first, last) in [
            ("id", "1", "2"),
            ("data", "a", "b"),
            ("config", "a", "b"),
            ("require-pass-file", "a", "b"),
            ("secret-file", "a", "b"),
            ("old-secret-file", "a", "b"),
            ("secret-round", "require", "accept"),
            ("tls-ca", "a", "b"),
            ("tls-cert", "a", "b"),
            ("tls-key", "a", "b"),
            ("peer-addr", "10.0.0.1:7101", "127.0.0.1:7101"),
            ("client-addr", "0.0.0.0:6379", "0.0.0.0:6380"),
            ("peer-addr", "[::]:7101", "0.0.0.0:7101"),
            ("metrics-addr", "0.0.0.0:9121", "[::1]:9121"),
        ] {
            let flags = format!("--{flag} {first} --{flag} {last} --{flag} {last}");
            let expected = format!("expected one --{flag}, found {first} and {last}");
            assert_eq!(refusal(&flags), Some(expected));
        }
    }

    #[test]
    fn a_default_can_be_overridden_or_repeated() {
        for flags in [
            "--trusted-network --trusted-network --id 1 --id node-1 --data a --data a/",
            "--heartbeat-ms 50 --heartbeat-ms 100 --log-format json --log-format text",
            "--client-addr 127.0.0.1:6379 --client-addr 0.0.0.0:6379",
            "--peer-addr 0.0.0.0:7101 --peer-addr [::]:7101",
        ] {
            assert_eq!(refusal(flags), None, "{flags}");
        }
    }
}
