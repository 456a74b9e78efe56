//! The sessions of a client: together they allow more commands in flight than one.

use std::collections::BTreeMap;

use raft_core::replica::{ClientSession, Serial, SessionId};

/// The maximum number of sessions, each of which allows [`raft_core::replica::SESSION_WINDOW`] commands in flight.
const SESSIONS_MAX: usize = 64;

#[derive(Debug, Default)]
pub(super) struct Sessions {
    open: BTreeMap<SessionId, ClientSession>,
    /// Whether another session was requested.
    pub(super) is_opening: bool,
}

impl Sessions {
    /// Returns the serial number of a new command, or `None` if all sessions are full.
    ///
    /// The oldest session is used first, so a client with one command at a time uses one session.
    pub(super) fn begin(&mut self) -> Option<Serial> {
        self.open.values_mut().find_map(ClientSession::begin)
    }

    /// Returns whether another session would allow more commands.
    pub(super) fn may_open(&self) -> bool {
        !self.is_opening && self.open.len() < SESSIONS_MAX
    }

    pub(super) fn opened(&mut self, session: SessionId) {
        self.open.insert(session, ClientSession::new(session));
    }

    /// Returns the serial number with which to send a command again.
    pub(super) fn again(&self, serial: Serial) -> Serial {
        let session = self.open.get(&serial.session);
        // A session that has ended refuses the command, whatever is lowest.
        let again = session.and_then(|session| session.again(serial.sequence));
        again.unwrap_or(serial)
    }

    /// Notes that a command is complete, or is not sent again.
    pub(super) fn answered(&mut self, serial: Serial) {
        if let Some(session) = self.open.get_mut(&serial.session) {
            session.answered(serial.sequence);
        }
    }

    /// Removes all sessions, and returns them.
    pub(super) fn take(&mut self) -> Vec<SessionId> {
        core::mem::take(&mut self.open).into_keys().collect()
    }

    /// Removes a session that has ended.
    pub(super) fn ended(&mut self, session: SessionId) {
        self.open.remove(&session);
    }
}
