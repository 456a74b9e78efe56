//! The sessions of a client: together they allow more commands in flight than one.
//!
//! A cluster applies each serial number of a session once, and keeps the reply, so a command can be sent again. Each group has its own
//! sessions.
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
    open: BTreeMap<SessionKey, ClientSession>,
    /// Whether another session was requested.
    pub(super) is_opening: bool,
}

/// A session, and the cluster in which its id is valid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct SessionKey {
    pub(super) cluster: ClusterId,
    pub(super) session: SessionId,
}

/// The place of a command in a session.
#[derive(Clone, Copy, Debug)]
pub(super) struct Place {
    pub(super) cluster: ClusterId,
    pub(super) serial: Serial,
}

impl Sessions {
    /// Takes a place for a new command, or returns `None` if all sessions are full.
    ///
    /// The first session with room is used, so a client with one command at a time uses one session.
    pub(super) fn begin(&mut self) -> Option<Place> {
        for (key, session) in &mut self.open {
            if let Some(serial) = session.begin() {
                let cluster = key.cluster;
                return Some(Place { cluster, serial });
            }
        }
        None
    }

    /// Returns whether the client may request another session: no such request is under way, and the limit is not reached.
    pub(super) fn may_open(&self) -> bool {
        !self.is_opening && self.open.len() < SESSIONS_MAX
    }

    pub(super) fn opened(&mut self, cluster: ClusterId, session: SessionId) {
        self.open
            .insert(SessionKey { cluster, session }, ClientSession::new(session));
    }

    /// Returns the serial number with which to send a command now. Its `lowest`, the first sequence number without a reply, is brought
    /// up to date, so that the cluster can drop the replies that have arrived since.
    pub(super) fn again(&self, cluster: ClusterId, serial: Serial) -> Serial {
        let session = self.open.get(&SessionKey {
            cluster,
            session: serial.session,
        });
        // A session that has ended refuses the command, whatever is lowest.
        let again = session.and_then(|session| session.again(serial.sequence));
        again.unwrap_or(serial)
    }

    /// Notes that a command is complete, or is not sent again.
    pub(super) fn answered(&mut self, cluster: ClusterId, serial: Serial) {
        if let Some(session) = self.open.get_mut(&SessionKey {
            cluster,
            session: serial.session,
        }) {
            session.answered(serial.sequence);
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.open.is_empty()
    }

    /// Removes all sessions, and returns them.
    pub(super) fn take(&mut self) -> Vec<SessionKey> {
        core::mem::take(&mut self.open).into_keys().collect()
    }

    /// Removes a session that has ended.
    pub(super) fn ended(&mut self, cluster: ClusterId, session: SessionId) {
        self.open.remove(&SessionKey { cluster, session });
    }

    /// Removes the sessions of a cluster that the client has left. They expire there.
    pub(super) fn leave(&mut self, cluster: ClusterId) {
        self.open.retain(|key, _| key.cluster != cluster);
    }
}
