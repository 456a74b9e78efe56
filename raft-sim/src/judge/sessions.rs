//! Model of the client sessions that result from the committed log.
//!
//! It shares no code with the sessions of a replica, and uses plain lists to decide whether a request is executed,
//! repeated or refused.
//!
//! Invariant: it contains only data that can still matter.

use raft_core::replica::{ReplicatedRequest, Sequence, Serial, SessionId};
use raft_core::{Bytes, EntryId, Index, Span};

use crate::workload::machine::{OpId, tag_of};

/// The effect of a committed entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Deed {
    /// No effect that clients can see.
    Nothing,
    /// An operation is executed.
    Executes(OpId),
    /// The replicated clock has this value from now on.
    Tells(Span),
    /// The members agree on this version of the commands.
    Agrees(u32),
    /// A configuration is committed.
    Configures,
    /// An operation is not executed, because it repeats an earlier one.
    Repeats { op: OpId, first: OpId, at: Index },
}

#[derive(Debug)]
struct GhostSession {
    id: SessionId,
    last: Index,
    /// The clock at the first check for idle sessions after the entry `last`.
    idle_since: Option<u64>,
    lowest: Sequence,
    executed: Vec<(Sequence, OpId, Index)>,
}

/// All client sessions.
#[derive(Debug, Default)]
pub(super) struct GhostSessions {
    sessions: Vec<GhostSession>,
    clock: u64,
    /// The largest number of sessions so far. A snapshot may still have those that have ended.
    pub(super) most: u64,
}

impl GhostSessions {
    /// Applies the next committed command, and returns its effect.
    pub(super) fn committed(&mut self, id: EntryId, command: &Bytes) -> Deed {
        let (id, request) = match SessionId::of_beginning(id, command) {
            Some((session, register)) => (session.0, Ok(register)),
            None => (id, ReplicatedRequest::decode(command)),
        };
        let Ok(request) = request else {
            let ended = SessionId::of_ending(command);
            self.sessions.retain(|session| Some(session.id) != ended);
            return Deed::Nothing;
        };
        match request {
            ReplicatedRequest::Plain(command) => {
                tag_of(&command).map_or(Deed::Nothing, Deed::Executes)
            }
            ReplicatedRequest::InSession { serial, command } => {
                tag_of(&command).map_or(Deed::Nothing, |op| self.in_session(id.index, serial, op))
            }
            ReplicatedRequest::Register { sessions_max, .. } => {
                self.register(id, sessions_max);
                Deed::Nothing
            }
            ReplicatedRequest::Elapsed {
                span,
                session_timeout,
            } => {
                self.clock += span.0;
                if let Some(session_timeout) = session_timeout {
                    self.silence(session_timeout);
                }
                Deed::Tells(Span(self.clock))
            }
        }
    }

    fn in_session(&mut self, index: Index, serial: Serial, op: OpId) -> Deed {
        let mut sessions = self.sessions.iter_mut();
        let Some(session) = sessions.find(|session| session.id == serial.session) else {
            return Deed::Nothing;
        };
        session.last = index;
        session.idle_since = None;
        session.lowest = session.lowest.max(serial.lowest);
        let lowest = session.lowest;
        session.executed.retain(|(known, ..)| *known >= lowest);
        if serial.sequence < lowest {
            return Deed::Nothing;
        }
        let earlier = session
            .executed
            .iter()
            .find(|(sequence, ..)| *sequence == serial.sequence);
        if let Some(&(_, first, at)) = earlier {
            return Deed::Repeats { op, first, at };
        }
        session.executed.push((serial.sequence, op, index));
        Deed::Executes(op)
    }

    fn register(&mut self, id: EntryId, sessions_max: u32) {
        while self.sessions.len() >= sessions_max.max(1) as usize {
            let sessions = self.sessions.iter().enumerate();
            let silent = sessions.min_by_key(|(_, session)| session.last);
            let Some((place, _)) = silent else { break };
            self.sessions.remove(place);
        }
        self.sessions.push(GhostSession {
            id: SessionId(id),
            last: id.index,
            idle_since: None,
            lowest: Sequence(0),
            executed: Vec::new(),
        });
        self.most = self.most.max(self.sessions.len() as u64);
    }

    /// Removes sessions that were idle for the timeout.
    fn silence(&mut self, session_timeout: Span) {
        let now = self.clock;
        self.sessions.retain_mut(|session| {
            let since = session.idle_since;
            session.idle_since.get_or_insert(now);
            since.is_none_or(|since| now - since < session_timeout.0)
        });
    }
}
