//! Client sessions as separate records in a machine's own store, so that a batch writes only those
//! that it has changed.
//!
//! Invariant: after each `settle`, the machine was given exactly one record for each session.

use alloc::vec::Vec;

use crate::primitives::Index;
use crate::replica::StateMachine;
use crate::replica::machine::panics::named;
use crate::state::sessions::client::SessionId;
use crate::state::sessions::table::Sessions;

/// The difference between the sessions and the records that the machine has.
#[derive(Debug)]
pub(crate) struct SessionRecords {
    /// The entry up to which the machine has all changes; `None` if its records may be any.
    stored: Option<Index>,
    /// The sessions that have ended since.
    ended: Vec<SessionId>,
}

impl SessionRecords {
    pub(super) const fn new(stored: Option<Index>) -> Self {
        Self {
            stored,
            ended: Vec::new(),
        }
    }

    pub(super) fn note_ended(&mut self, sessions: impl IntoIterator<Item = SessionId>) {
        self.ended.extend(sessions);
    }

    /// Notes that a snapshot replaces these sessions. The store may keep their records, or get
    /// those of the node that made the image.
    pub(super) fn note_replaced(&mut self, former: &Sessions) {
        self.note_ended(former.sessions.keys().copied());
        self.stored = None;
    }

    /// Passes the changes up to the entry `applied` to the machine.
    pub(super) fn store(
        &mut self,
        sessions: &Sessions,
        applied: Index,
        machine: &mut impl StateMachine,
    ) {
        let mut obsolete = Vec::from_iter(self.ended.drain(..).map(SessionId::key));
        if self.stored.is_none() {
            let ask = || machine.stored_sessions().unwrap_or_default();
            let found = named("StateMachine::stored_sessions", Some(applied), ask);
            obsolete.extend(found.into_iter().map(|(key, _)| key));
        }
        let changed = sessions.records_after(self.stored.unwrap_or_default());
        named("StateMachine::store_session", Some(applied), || {
            for key in obsolete {
                machine.store_session(key, None);
            }
            for (key, record) in changed {
                machine.store_session(key, Some(&record));
            }
        });
        self.stored = Some(applied);
    }
}
