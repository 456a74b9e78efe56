//! The client's side of a session: sequences for its commands, so that a repeated command takes effect once.
//!
//! Read first: dissertation §6.3.

use core::fmt;

use serde::{Deserialize, Serialize};

use crate::primitives::EntryId;

/// Number of commands in a session that may be without a reply at a time.
///
/// A replica stores the results of this many commands for each session, which limits its memory.
pub const SESSION_WINDOW: u64 = 16;

/// The id of a client's session. Treat it as opaque.
///
/// It has a mark of its cluster in the term, so other clusters and groups find the session expired. Only a session
/// that a node of an earlier release has begun may lack the mark.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct SessionId(pub EntryId);

impl SessionId {
    /// Returns the key of the session's record in a machine's own store.
    pub(crate) const fn key(self) -> u64 {
        self.0.index.0
    }
}

impl fmt::Display for SessionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// The number of a command in a session, chosen by the client.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct Sequence(pub u64);

impl fmt::Display for Sequence {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// Identifies a command: the session and the sequence. It is the same each time the command is sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Serial {
    /// The session.
    pub session: SessionId,
    /// The command's number.
    pub sequence: Sequence,
    /// The lowest sequence without a reply. Results for lower sequences are discarded, and commands with lower
    /// sequences are not executed.
    ///
    /// It is at most `sequence`, and less than [`SESSION_WINDOW`] below it. It is the only part that may differ when a
    /// command is sent again.
    pub lowest: Sequence,
}

/// The client's state of its session.
///
/// ```
/// use raft_core::replica::{ClientSession, Sequence, SessionId};
/// # use raft_core::{EntryId, Index, Term};
/// # let id = SessionId(EntryId { term: Term(1), index: Index(2) });
///
/// let mut session = ClientSession::new(id);
/// let first = session.begin().expect("no command is without a reply");
/// let second = session.begin().expect("one command is without a reply");
/// assert_eq!((first.sequence, second.sequence), (Sequence(1), Sequence(2)));
/// // The reply to the first was lost: send the same command with the same sequence.
/// assert_eq!(session.again(Sequence(1)), Some(first));
///
/// session.answered(Sequence(1));
/// assert_eq!(session.again(Sequence(1)), None);
/// assert_eq!(session.again(Sequence(2)).map(|serial| serial.lowest), Some(Sequence(2)));
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClientSession {
    id: SessionId,
    next: u64,
    /// A bit for each command without a reply. The lowest bit stands for the sequence before `next`.
    open: u64,
}

impl ClientSession {
    /// Creates the state of a session that has just begun.
    #[must_use]
    pub const fn new(id: SessionId) -> Self {
        Self {
            id,
            next: 1,
            open: 0,
        }
    }

    /// Returns the id of the session.
    #[must_use]
    pub const fn id(&self) -> SessionId {
        self.id
    }

    /// Returns the serial for a new command, or `None` while the window is full.
    pub fn begin(&mut self) -> Option<Serial> {
        let sequence = Sequence(self.next);
        if self.next - self.lowest().0 >= SESSION_WINDOW {
            return None;
        }
        self.next = self.next.checked_add(1)?;
        self.open = self.open << 1 | 1;
        self.again(sequence)
    }

    /// Returns the serial with which to send a command again, or `None` if the command has a reply or never began.
    #[must_use]
    pub fn again(&self, sequence: Sequence) -> Option<Serial> {
        let session = self.id;
        let lowest = self.lowest();
        (self.open & self.bit_of(sequence) != 0).then_some(Serial {
            session,
            sequence,
            lowest,
        })
    }

    /// Marks a command as finished: it has a reply, or the client does not need one. It will not be sent again.
    pub fn answered(&mut self, sequence: Sequence) {
        self.open &= !self.bit_of(sequence);
    }

    /// Returns whether all commands have a reply.
    pub(crate) const fn is_idle(&self) -> bool {
        self.open == 0
    }

    fn lowest(&self) -> Sequence {
        Sequence(self.next - u64::from(self.open.bit_width()))
    }

    /// Returns the bit of a sequence in `open`, or 0 if it is outside of the window.
    fn bit_of(&self, sequence: Sequence) -> u64 {
        match (self.next - 1).checked_sub(sequence.0) {
            Some(age @ ..SESSION_WINDOW) => 1 << age,
            Some(_) | None => 0,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replica::RequestError;
    use alloc::string::ToString;

    fn id() -> SessionId {
        SessionId(EntryId::of(1, 2))
    }

    #[test]
    fn a_session_allows_one_window_of_unanswered_commands() {
        let mut session = ClientSession::new(id());
        for sequence in 1..=SESSION_WINDOW {
            let serial = session.begin().unwrap();
            assert_eq!(
                (serial.sequence, serial.lowest),
                (Sequence(sequence), Sequence(1))
            );
        }
        assert_eq!(session.begin(), None);
        // Only the oldest one keeps the window closed.
        session.answered(Sequence(2));
        assert_eq!(session.begin(), None);
        session.answered(Sequence(1));
        let next = session.begin().unwrap();
        assert_eq!(next.sequence, Sequence(SESSION_WINDOW + 1));
        assert_eq!(next.lowest, Sequence(3));
    }

    #[test]
    fn a_client_that_awaits_each_reply_never_fills_the_window() {
        let mut session = ClientSession::new(id());
        for sequence in (1..=100).map(Sequence) {
            let serial = session.begin().unwrap();
            assert_eq!((serial.sequence, serial.lowest), (sequence, sequence));
            session.answered(sequence);
            assert_eq!(session.again(sequence), None);
        }
    }

    #[test]
    fn sessions_and_sequences_are_named_in_messages() {
        assert_eq!(id().to_string(), "1.2");
        let lowest = Sequence(3);
        let passed = RequestError::SequencePassed { lowest }.to_string();
        assert!(passed.ends_with("sequences below 3"), "{passed}");
    }
}
