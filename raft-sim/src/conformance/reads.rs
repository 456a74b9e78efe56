//! The check of linearizable reads. The answer to a read is the number of commands in the state that it has seen.
//!
//! Invariant: a command that any node has applied is committed, so every read that begins later has to see it.

use std::collections::BTreeMap;

use raft_core::RequestId;

const ASK: &str = "pass every read to the node with `Consistency::Linearizable`, even on a leader: use `Input::Read` or \
    `Replica::query`";
const WAIT: &str = "without a replica, hold the read until the index of `Outcome::ReadReady` is applied, and answer after \
    no other outcome";

/// The reads of one cluster.
#[derive(Default)]
pub(super) struct Reads {
    open: BTreeMap<RequestId, Read>,
    /// The latest read that a node has answered.
    pub(super) answered: Option<RequestId>,
}

struct Read {
    /// The number of commands that were applied when it began.
    applied: usize,
    /// Whether its node has been cut off since then.
    is_cut_off: bool,
}

impl Reads {
    pub(super) fn begin(&mut self, request: RequestId, applied: usize, is_cut_off: bool) {
        self.open.insert(
            request,
            Read {
                applied,
                is_cut_off,
            },
        );
    }

    /// Records that all nodes can reach a majority again.
    pub(super) fn reconnect(&mut self) {
        for read in self.open.values_mut() {
            read.is_cut_off = false;
        }
    }

    /// Checks an answer. `proposed` is the number of commands that the cluster was ever given.
    pub(super) fn check(
        &mut self,
        request: RequestId,
        found: usize,
        proposed: usize,
    ) -> Result<(), String> {
        let Read {
            applied,
            is_cut_off,
        } = self.open.remove(&request).ok_or_else(|| unknown(request))?;
        self.answered = self.answered.max(Some(request));
        Err(if is_cut_off {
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

/// Describes an answer to something else than a pending read.
pub(super) fn unknown(request: RequestId) -> String {
    let advice = "call `Out::answer` once for a read, and `Out::acknowledge` for a command";
    format!(
        "answers request {}, which is no pending read: {advice}",
        request.0
    )
}
