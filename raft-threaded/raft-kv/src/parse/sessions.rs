//! Client sessions for RESP clients: a write that is sent again, to any node, takes effect once.
//!
//! Read first: dissertation §6.3. `RAFT.SESSION` creates a session and returns its id. The client numbers its writes in
//! the session with increasing sequences, and sends `RAFT.ONCE session sequence command [argument …]`. Without a reply,
//! it sends the same again, to any node. Every repetition gets the reply of the first execution.
//!
//! Another command with the same sequence is not executed and fails with `REUSED`: the session keeps a digest of each
//! command with its reply. If the reply was too large to keep, the digest is missing, too, and `REPLYLOST` may refer to
//! another command.
//!
//! A sequence also acknowledges the replies to all lower ones: these are deleted, and their commands are never executed
//! again. A client therefore waits for each reply before its next command. A client with several concurrent commands
//! sends `RAFT.ONCE session sequence LOWEST lowest command [argument …]`, where `lowest` is the lowest sequence without
//! a reply, less than [`SESSION_WINDOW`] below the command's own.

use bytes::Bytes;
use raft_core::replica::{SESSION_WINDOW, Sequence, Serial, SessionId};

use super::Parsed;
use super::admin_words::{entry_id, number};
use super::table::{self, is, shown, wrong_arity};
use crate::store::KvCommand;

/// Parses `RAFT.ONCE session sequence [LOWEST lowest] command [argument …]`.
pub(crate) fn once(arguments: &[Bytes]) -> Result<Parsed, String> {
    let session = entry_id(&arguments[1]).map(SessionId).ok_or_else(|| {
        let word = shown(&arguments[1]);
        format!("ERR '{word}' is not a session, expected TERM.INDEX as returned by RAFT.SESSION")
    })?;
    let sequence = sequence(&arguments[2])?;
    let (lowest, command) = match &arguments[3..] {
        [option, lowest, command @ ..] if is(option, "LOWEST") => {
            (self::sequence(lowest)?, command)
        }
        command => (sequence, command),
    };
    check_lowest(sequence, lowest)?;
    let serial = Serial {
        session,
        sequence,
        lowest,
    };
    Ok(Parsed::Once(serial, write(command)?))
}

fn sequence(word: &Bytes) -> Result<Sequence, String> {
    match number(word) {
        Some(u64::MAX) => Err(format!(
            "ERR sequence {} is the highest possible number, so no new command could follow: use a lower one",
            u64::MAX
        )),
        Some(sequence) => Ok(Sequence(sequence)),
        None => {
            let word = shown(word);
            Err(format!(
                "ERR '{word}' is not a sequence, expected a number that is higher for each new command"
            ))
        }
    }
}

fn check_lowest(sequence: Sequence, lowest: Sequence) -> Result<(), String> {
    match sequence.0.checked_sub(lowest.0) {
        None => Err(format!(
            "ERR LOWEST is {lowest}, above sequence {sequence}; it is the lowest sequence without a reply, including \
             this one"
        )),
        Some(behind) if behind >= SESSION_WINDOW => Err(format!(
            "ERR LOWEST is {lowest}, {behind} below sequence {sequence}, expected less than {SESSION_WINDOW}; send \
             sequence {lowest} again and wait for its reply first"
        )),
        Some(_) => Ok(()),
    }
}

/// Parses the command to execute once.
fn write(words: &[Bytes]) -> Result<KvCommand, String> {
    let Some(name) = words.first() else {
        return Err(wrong_arity("raft.once"));
    };
    let refusal = |why| format!("ERR '{}' {why}: send it without RAFT.ONCE", shown(name));
    let other = || refusal("does not write to the store");
    // Checked before the nested command is parsed, so that a request cannot cause deep recursion.
    if is(name, "RAFT.ONCE") {
        return Err(other());
    }
    match table::parse(&mut words.to_vec())? {
        Parsed::Write(command) => Ok(command),
        // A repetition would be computed again, with another result.
        Parsed::Routine(routine) if !routine.only_reads() => Err(refusal(
            "is computed from the state of one node, and cannot be repeated",
        )),
        Parsed::Read(_) | Parsed::StaleRead(_) | Parsed::Routine(_) => {
            Err(refusal("only reads and can be repeated"))
        }
        Parsed::Session
        | Parsed::Once(..)
        | Parsed::Watch(_)
        | Parsed::Exec
        | Parsed::Wait(_)
        | Parsed::Admin(_)
        | Parsed::Local(_) => Err(other()),
    }
}

#[cfg(test)]
mod tests {
    use crate::parse::table::{check_transcript, says};

    #[test]
    fn lowest_defaults_to_the_sequence_of_the_command() {
        let once = says("RAFT.ONCE 3.17 5 INCR n");
        assert!(once.starts_with("Once("), "{once}");
        assert_eq!(once, says("raft.once 3.17 5 lowest 5 incr n"));
        assert!(once.contains("lowest: Sequence(5)"), "{once}");
        let open = says("RAFT.ONCE 3.17 5 LOWEST 2 INCR n");
        assert!(open.contains("lowest: Sequence(2)"), "{open}");
    }

    #[test]
    fn invalid_session_commands_are_refused_with_advice() {
        check_transcript(
            "> RAFT.ONCE x 1 INCR n
             ERR 'x' is not a session, expected TERM.INDEX as returned by RAFT.SESSION
             > RAFT.ONCE 3.17 -1 INCR n
             ERR '-1' is not a sequence, expected a number that is higher for each new command
             > RAFT.ONCE 3.17 18446744073709551615 INCR n
             ERR sequence 18446744073709551615 is the highest possible number, so no new command could follow: \
               use a lower one
             > RAFT.ONCE 3.17 5 LOWEST x INCR n
             ERR 'x' is not a sequence, expected a number that is higher for each new command
             > RAFT.ONCE 3.17 5 LOWEST 6 INCR n
             ERR LOWEST is 6, above sequence 5; it is the lowest sequence without a reply, including this one
             > RAFT.ONCE 3.17 17 LOWEST 1 INCR n
             ERR LOWEST is 1, 16 below sequence 17, expected less than 16; send sequence 1 again and wait for its \
               reply first
             > RAFT.ONCE 3.17 5 LOWEST 5
             ERR wrong number of arguments for 'raft.once' command
             > RAFT.ONCE 3.17 5
             ERR wrong number of arguments for 'raft.once' command
             > RAFT.ONCE 3.17 5 INCR
             ERR wrong number of arguments for 'incr' command
             > RAFT.ONCE 3.17 5 get n
             ERR 'get' only reads and can be repeated: send it without RAFT.ONCE
             > RAFT.ONCE 3.17 5 expireat n 7
             ERR 'expireat' is computed from the state of one node, and cannot be repeated: send it without \
               RAFT.ONCE
             > RAFT.ONCE 3.17 5 RAFT.SNAPSHOT
             ERR 'RAFT.SNAPSHOT' does not write to the store: send it without RAFT.ONCE
             > RAFT.ONCE 3.17 5 PING
             ERR 'PING' does not write to the store: send it without RAFT.ONCE",
        );
    }

    /// Each nested command would use stack space, and a request can hold a million of them.
    #[test]
    fn nested_session_commands_are_refused() {
        let nested = "RAFT.ONCE 1.2 3 ".repeat(100_000) + "INCR n";
        let refused = "ERR 'RAFT.ONCE' does not write to the store: send it without RAFT.ONCE";
        assert_eq!(says(&nested), refused);
    }
}
