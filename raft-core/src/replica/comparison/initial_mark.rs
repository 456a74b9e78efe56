//! The entry in which the first leader states the data that its cluster begins with.
//!
//! Read first: `initial_state.rs`. Peers can only show how their programs create a machine today. This
//! entry shows the state on which the log builds, to a member that replays it at any later start.
//! It has the form of the end of a session that cannot exist, so release 0.1.2 applies it without effect.
//!
//! Invariant: only the first mark of a log counts, and no entry after it is applied to another state.

use crate::entry::{Entry, Payload};
use crate::primitives::{EntryId, Index, Term};
use crate::replica::{Replica, StateMachine};
use crate::state::sessions::client::SessionId;

/// The last index at which a log can have its mark. Failed elections may put entries before it.
const MARK_INDEX_MAX: Index = Index(64);
/// The upper half of the index in a mark. No log reaches it.
const TAG: u64 = 0xFFFF_FFFF << 32;

/// What a replica has to do about the mark.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum MarkState {
    /// It checks the first one that it applies, and appends one if it leads with data.
    Awaited,
    /// It only checks: it has appended one, which need not be the first, or the cluster may have
    /// begun with another state than its own.
    CheckOnly,
    /// It has applied one, or its state does not build on the initial one.
    #[default]
    Passed,
}

/// Returns the mark for a state with this hash. The size of the image stands for its type.
fn mark_of<S: StateMachine>(hash: u64) -> EntryId {
    EntryId {
        term: Term(hash),
        index: Index(TAG | size_of::<S::Image>() as u64),
    }
}

/// Returns the mark in an entry, if it is one.
fn mark_in(entry: &Entry) -> Option<EntryId> {
    let Payload::Command(command) = &entry.payload else {
        return None;
    };
    let session = SessionId::of_ending(command)?;
    session.is_initial_mark().then_some(session.0)
}

impl SessionId {
    /// Returns whether the end of this session would be taken for a mark. No client may request it.
    pub(crate) const fn is_initial_mark(self) -> bool {
        self.0.index.0 >= TAG
    }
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
            let mark = SessionId(mark_of::<S>(hash)).to_ending();
            if self.node.append_unasked(self.now, mark).is_some() {
                self.initial.mark = MarkState::CheckOnly;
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
        let (Some(own), Some(found)) = (self.initial.hash(), entries.iter().find_map(mark_in))
        else {
            return true;
        };
        // Another type of image may describe the same data differently, and the former type may have
        // been unable to make a snapshot. A blank state lacks the data in any case.
        let is_comparable = own == 0 || found.index == mark_of::<S>(own).index;
        if is_comparable && found.term != Term(own) {
            self.halt_for_initial_state("the cluster at its start");
            return false;
        }
        self.initial.mark = MarkState::Passed;
        true
    }
}
