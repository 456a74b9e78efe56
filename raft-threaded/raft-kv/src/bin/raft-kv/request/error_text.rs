//! Translation of the server's errors for people: command names become those of `raft-kv`, error prefixes go.

use raft_core::codec::UPGRADE_ADVICE;

use super::{PASSWORD, TLS_CA};

/// RESP commands, and the `raft-kv` commands that send them.
const VERBS: [(&str, &str); 19] = [
    ("RAFT.INIT", "init"),
    ("RAFT.ATTACH", "attach"),
    ("RAFT.REPLACE", "replace"),
    ("RAFT.DETACH", "detach"),
    ("RAFT.PROMOTE", "promote"),
    ("RAFT.DEMOTE", "demote"),
    ("RAFT.ALLOWWRITES", "allow-writes"),
    ("RAFT.MOVE", "move"),
    ("RAFT.TRANSFER", "transfer"),
    ("RAFT.STEPDOWN", "step-down"),
    ("RAFT.CAMPAIGN", "campaign"),
    ("RAFT.SNAPSHOT", "snapshot"),
    ("RAFT.AGREE", "agree"),
    ("RAFT.RECORD", "record"),
    ("RAFT.HISTORY", "record"),
    ("RAFT.SOLO", "solo"),
    ("RAFT.RESET", "reset"),
    ("RAFT.MEMBERS", "members"),
    ("RAFT.STATUS", "status"),
];

/// Returns the `raft-kv` command for a RESP command.
pub(crate) fn verb(command: &str) -> &'static str {
    let known = VERBS.iter().find(|(name, _)| *name == command);
    known.map_or("the request", |(_, verb)| verb)
}

/// Rewrites an error of the server for people: without the prefix `ERR`, and with commands that they can type.
pub(super) fn for_people(error: &str) -> String {
    let error = error.strip_prefix("ERR ").unwrap_or(error);
    if error.starts_with("NOAUTH ") || error.starts_with("WRONGPASS ") {
        return format!("the node requires a password, and {PASSWORD} is not set to the right one");
    }
    if error.starts_with("this port is encrypted") {
        return format!(
            "the node encrypts its connections: set {TLS_CA} to the file with its authority's certificates"
        );
    }
    let is_unknown = |command: &str| error.starts_with(&format!("unknown command '{command}'"));
    if let Some((_, verb)) = VERBS.iter().find(|(command, _)| is_unknown(command)) {
        return format!("that node runs a release without `raft-kv {verb}`: {UPGRADE_ADVICE}");
    }
    let mut text = error.replace(" (FORCE)", " (--force)");
    for (command, verb) in VERBS {
        text = text.replace(command, &format!("`raft-kv {verb}`"));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_name_verbs_and_flags_instead_of_resp_commands() {
        let told = for_people("ERR look at it with RAFT.MEMBERS and RAFT.STATUS, and try again");
        let expected = "look at it with `raft-kv members` and `raft-kv status`, and try again";
        assert_eq!(told, expected);
        let told = for_people("ERR nobody answers at db7:7103 (FORCE)");
        assert_eq!(told, "nobody answers at db7:7103 (--force)");
        let told = for_people("ERR unknown command 'RAFT.REPLACE', with args beginning with: '3'");
        assert!(told.starts_with("that node runs a release without `raft-kv replace`"));
        assert!(for_people("BUSY it is").starts_with("BUSY "));
        assert!(for_people("NOAUTH Authentication required.").contains("REDISCLI_AUTH"));
    }
}
