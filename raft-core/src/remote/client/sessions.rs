//! The sessions of a client: together they allow more commands in flight than one.
//!
//! Invariant: a session is known only together with its cluster, because another one may have a session with the same id.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use crate::ClusterId;
use crate::replica::{ClientSession, Serial, SessionId};

/// The maximum number of sessions, each of which allows [`crate::replica::SESSION_WINDOW`] commands in flight.
const SESSIONS_MAX: usize = 64;

#[derive(Debug, Default)]
pub(super) struct Sessions {
    open: BTreeMap<(ClusterId, SessionId), ClientSession>,
    /// Whether another session was requested.
    pub(super) is_opening: bool,
}

impl Sessions {
    /// Returns the cluster and the serial number of a new command, or `None` if all sessions are full.
    ///
    /// The oldest session is used first, so a client with one command at a time uses one session.
    pub(super) fn begin(&mut self) -> Option<(ClusterId, Serial)> {
        let mut sessions = self.open.iter_mut();
        sessions.find_map(|((cluster, _), session)| Some((*cluster, session.begin()?)))
    }

    /// Returns whether another session would allow more commands.
    pub(super) fn may_open(&self) -> bool {
        !self.is_opening && self.open.len() < SESSIONS_MAX
    }

    pub(super) fn opened(&mut self, cluster: ClusterId, session: SessionId) {
        self.open
            .insert((cluster, session), ClientSession::new(session));
    }

    /// Returns the serial number with which to send a command again.
    pub(super) fn again(&self, cluster: ClusterId, serial: Serial) -> Serial {
        let session = self.open.get(&(cluster, serial.session));
        // A session that has ended refuses the command, whatever is lowest.
        let again = session.and_then(|session| session.again(serial.sequence));
        again.unwrap_or(serial)
    }

    /// Notes that a command is complete, or is not sent again.
    pub(super) fn answered(&mut self, cluster: ClusterId, serial: Serial) {
        if let Some(session) = self.open.get_mut(&(cluster, serial.session)) {
            session.answered(serial.sequence);
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.open.is_empty()
    }

    /// Removes all sessions, and returns them.
    pub(super) fn take(&mut self) -> Vec<(ClusterId, SessionId)> {
        core::mem::take(&mut self.open).into_keys().collect()
    }

    /// Removes a session that has ended.
    pub(super) fn ended(&mut self, cluster: ClusterId, session: SessionId) {
        self.open.remove(&(cluster, session));
    }

    /// Removes the sessions of a cluster that the client has left. They expire there.
    pub(super) fn leave(&mut self, cluster: ClusterId) {
        self.open.retain(|(own, _), _| *own != cluster);
    }
}
