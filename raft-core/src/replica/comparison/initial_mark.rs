//! The entry in which the first leader states the data that its cluster begins with.
//!
//! Read first: `initial_state.rs`. Peers can only show how their programs create a machine today. This
//! entry shows the state on which the log builds, to a member that replays it at any later start.
//! It has the form of the end of a session that cannot exist, so release 0.1.2 applies it without effect.
//!
//! Invariant: only the first mark of a log counts, and no entry after it is applied to another state.

use crate::entry::{Entry, Payload};
use crate::replica::{Replica, StateMachine};
use crate::state::sessions::client::SessionId;
use crate::types::{EntryId, Index, Term};

/// The last index at which a log can have its mark. Failed elections may put entries before it.
const MARK_INDEX_MAX: Index = Index(64);
/// The index of the session in a mark. No log reaches it.
const TAG: Index = Index(u64::MAX);

/// What a replica has to do about the mark.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum MarkState {
    /// It checks the first one that it applies, and appends one if it leads with data.
    Awaited,
    /// It has appended one, which need not be the first.
    Appended,
    /// It has applied one, or its state does not build on the initial one.
    #[default]
    Passed,
}

/// Returns the hash in an entry, if it is a mark.
fn hash_in(entry: &Entry) -> Option<u64> {
    let Payload::Command(command) = &entry.payload else {
        return None;
    };
    let SessionId(mark) = SessionId::of_ending(command)?;
    (mark.index == TAG).then_some(mark.term.0)
}

impl<S: StateMachine> Replica<S> {
    /// Appends the mark, if this replica has just become the leader of a new cluster with data.
    /// It is called after each event, so that no command comes first.
    pub(crate) fn append_initial_mark(&mut self) {
        if self.initial.mark == MarkState::Awaited
            && self.initial.is_unconfirmed()
            && self.node.leads().is_some()
            && self.status().last.index < MARK_INDEX_MAX
            && let Some(hash) = self.initial.hash()
        {
            let mark = SessionId(EntryId {
                term: Term(hash),
                index: TAG,
            })
            .to_ending();
            if self.node.append_unasked(self.now, mark).is_some() {
                self.initial.mark = MarkState::Appended;
            }
        }
    }

    /// Returns whether committed entries may be applied. If they have the mark of another initial
    /// state, the replica halts instead.
    #[inline]
    pub(crate) fn fits_initial_mark(&mut self, entries: &[Entry]) -> bool {
        let is_early = |entry: &Entry| entry.id.index <= MARK_INDEX_MAX;
        !entries.first().is_some_and(is_early) || self.check_initial_mark(entries)
    }

    #[cold]
    fn check_initial_mark(&mut self, entries: &[Entry]) -> bool {
        if self.initial.mark == MarkState::Passed {
            return true;
        }
        let (Some(own), Some(found)) = (self.initial.hash(), entries.iter().find_map(hash_in))
        else {
            return true;
        };
        // Another version of the program may only describe the same state differently. That cannot
        // be told from another state, and few nodes are upgraded before their early snapshot.
        if found != own {
            self.halt_for_initial_state("the cluster at its start");
            return false;
        }
        self.initial.mark = MarkState::Passed;
        true
    }
}
