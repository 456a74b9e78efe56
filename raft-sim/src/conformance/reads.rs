//! The check of linearizable reads. The answer to a read is the number of commands in the state that it has seen.
//!
//! Invariant: a command that any node has applied is committed, so every read that begins later has to see it.

use raft_core::Identity;

const ASK: &str = "pass every read to the node with `Consistency::Linearizable`, even on a leader: use `Input::Read` or \
    `Replica::query`";
const WAIT: &str = "without a replica, hold the read until the index of `Outcome::ReadReady` is applied, and answer after \
    no other outcome";

/// A read that was not answered.
pub(super) struct Read {
    pub(super) replica: Identity,
    /// The number of commands that were applied when it began.
    pub(super) applied: usize,
    /// Whether its node has been cut off since then.
    pub(super) is_cut_off: bool,
}

impl Read {
    /// Checks an answer. `proposed` is the number of commands that the cluster was ever given.
    pub(super) fn check(&self, found: usize, proposed: usize) -> Result<(), String> {
        let applied = self.applied;
        Err(if self.is_cut_off {
            format!(
                "answers a read while it cannot reach a majority: {ASK}, and do not answer one that fails"
            )
        } else if found < applied {
            format!(
                "answers a read with {found} commands, although {applied} were applied before it began: {ASK}; {WAIT}"
            )
        } else if found > proposed {
            format!(
                "answers a read with {found} commands, although only {proposed} were proposed: answer with the length of `applied`"
            )
        } else {
            return Ok(());
        })
    }
}
