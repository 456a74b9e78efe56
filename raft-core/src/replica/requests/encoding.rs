//! The encoding of replicated requests: the user's command, preceded by instructions for the replica.
//!
//! The first byte is the kind. A command outside of a session has no other overhead. In a session, the session id and
//! the sequence follow, as little-endian integers in a fixed layout. The other kinds are requests of the replicas
//! themselves, which no state machine receives.
//!
//! Invariant: equal requests have equal bytes, and all other bytes are refused.

use alloc::string::ToString;
use alloc::vec::Vec;

use bytes::{Buf, BufMut, Bytes};

use crate::entry::{Entry, Payload};
use crate::primitives::Span;
use crate::state::sessions::client::{SESSION_WINDOW, Sequence, Serial, SessionId};
use crate::state::sessions::encoding::{get_entry_id, put_entry_id};

use crate::replica::RequestError;
use crate::replica::machine::command::{Command, CommandError};

pub(crate) const PLAIN: u8 = 0;
const IN_SESSION: u8 = 1;
const REGISTER: u8 = 2;
const ELAPSED: u8 = 3;
/// Kind 4 is an agreement, see `membership::versions`. Kind 6 begins a session, see `mark`.
const END: u8 = 5;

/// Size of the header of a command outside of a session.
pub(crate) const PLAIN_BYTES: usize = 1;
/// Size of the header in a session, after the kind: session, sequence, and the distance to the lowest sequence without
/// a reply.
pub(crate) const IN_SESSION_BYTES: usize = 25;
const REGISTER_BYTES: usize = 8;
/// Valid sizes: the span, with or without the session timeout.
const ELAPSED_BYTES: [usize; 2] = [8, 16];

/// The request to a replica in a command entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReplicatedRequest {
    /// Execute a command of the state machine.
    Plain(Bytes),
    /// Execute a command of the state machine once, even if it is sent several times.
    InSession {
        /// The session and the sequence of the command.
        serial: Serial,
        /// The command.
        command: Bytes,
    },
    /// Begin a session.
    Register {
        /// Limit for the number of sessions, including this one.
        sessions_max: u32,
        /// Limit for the bytes of replies that the session keeps.
        reply_bytes_max: u32,
    },
    /// Advance the replicated clock.
    Elapsed {
        /// The time that has passed.
        span: Span,
        /// Sessions without a command for this long end. Without it, no session ends, and only the state machine is
        /// notified.
        session_timeout: Option<Span>,
    },
}

/// Appends a command outside of a session.
pub(crate) fn put_plain<C: Command>(command: &C, out: &mut Vec<u8>) {
    out.push(PLAIN);
    command.encode_into(out);
}

/// Appends a command in a session.
pub(crate) fn put_in_session<C: Command>(serial: Serial, command: &C, out: &mut Vec<u8>) {
    let behind = serial.sequence.0.checked_sub(serial.lowest.0);
    let behind = behind.filter(|behind| *behind < SESSION_WINDOW);
    let behind = behind.and_then(|behind| u8::try_from(behind).ok());
    let behind = behind.unwrap_or_else(|| unreachable!("a serial is checked before it is sent"));
    out.put_u8(IN_SESSION);
    put_entry_id(out, serial.session.0);
    out.put_u64_le(serial.sequence.0);
    out.put_u8(behind);
    command.encode_into(out);
}

impl ReplicatedRequest {
    /// Returns the encoded request.
    ///
    /// # Panics
    ///
    /// If the sequence of a serial is below the lowest one, or [`SESSION_WINDOW`] or more above it.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let mut out = Vec::new();
        match self {
            Self::Plain(command) => put_plain(command, &mut out),
            Self::InSession { serial, command } => put_in_session(*serial, command, &mut out),
            Self::Register {
                sessions_max,
                reply_bytes_max,
            } => {
                out.put_u8(REGISTER);
                out.put_u32_le(*sessions_max);
                out.put_u32_le(*reply_bytes_max);
            }
            Self::Elapsed {
                span,
                session_timeout,
            } => {
                out.put_u8(ELAPSED);
                out.put_u64_le(span.0);
                if let Some(session_timeout) = session_timeout {
                    out.put_u64_le(session_timeout.0);
                }
            }
        }
        Bytes::from(out)
    }

    /// Decodes a request. The command remains a slice of `bytes`.
    ///
    /// # Errors
    ///
    /// If the bytes are not a request of this version.
    pub fn decode(bytes: &Bytes) -> Result<Self, CommandError> {
        let malformed = |what: &str| Err(CommandError(what.to_string()));
        let Some(tag) = bytes.first() else {
            return malformed("a request has at least one byte");
        };
        let mut rest = bytes.slice(1..);
        match *tag {
            PLAIN => Ok(Self::Plain(rest)),
            IN_SESSION => {
                if rest.len() < IN_SESSION_BYTES {
                    return malformed("a request in a session is longer than its header");
                }
                let session = SessionId(get_entry_id(&mut rest));
                let sequence = Sequence(rest.get_u64_le());
                let behind = u64::from(rest.get_u8());
                let lowest = sequence.0.checked_sub(behind).map(Sequence);
                let Some(lowest) = lowest.filter(|_| behind < SESSION_WINDOW) else {
                    return malformed("a sequence is less than a window above the lowest");
                };
                let serial = Serial {
                    session,
                    sequence,
                    lowest,
                };
                let command = rest;
                Ok(Self::InSession { serial, command })
            }
            REGISTER if rest.len() == REGISTER_BYTES => Ok(Self::Register {
                sessions_max: rest.get_u32_le(),
                reply_bytes_max: rest.get_u32_le(),
            }),
            ELAPSED if ELAPSED_BYTES.contains(&rest.len()) => Ok(Self::Elapsed {
                span: Span(rest.get_u64_le()),
                session_timeout: rest.try_get_u64_le().ok().map(Span),
            }),
            REGISTER | ELAPSED => malformed("a request of a replica is of a fixed length"),
            found => Err(CommandError(alloc::format!(
                "request kind {found}, expected 0 to {ELAPSED}"
            ))),
        }
    }

    /// Returns the command of the state machine, or `None` for requests of the replicas themselves.
    #[must_use]
    pub const fn command(&self) -> Option<&Bytes> {
        match self {
            Self::Plain(command) | Self::InSession { command, .. } => Some(command),
            Self::Register { .. } | Self::Elapsed { .. } => None,
        }
    }
}

impl Serial {
    /// Returns why no command can have this serial, if so. Such a serial has no encoding.
    pub(crate) const fn refusal(self) -> Option<RequestError> {
        let lowest = self.lowest;
        match self.sequence.0.checked_sub(lowest.0) {
            None => Some(RequestError::SequencePassed { lowest }),
            Some(SESSION_WINDOW..) => Some(RequestError::WindowFull { lowest }),
            Some(_) => None,
        }
    }
}

impl SessionId {
    /// Returns the contents of the entry that ends this session.
    pub(crate) fn to_ending(self) -> Bytes {
        let mut out = Vec::from([END]);
        put_entry_id(&mut out, self.0);
        Bytes::from(out)
    }

    /// Returns the session that a command entry ends; `None` if it contains something else.
    #[must_use]
    pub fn of_ending(command: &[u8]) -> Option<Self> {
        let mut id = command.strip_prefix(&[END]).filter(|id| id.len() == 16)?;
        Some(Self(get_entry_id(&mut id)))
    }
}

/// Returns the encoded commands of the state machine in some entries, without sharing ownership of the bytes.
pub(crate) fn commands_of(entries: &[Entry]) -> impl Iterator<Item = &[u8]> {
    entries.iter().filter_map(|entry| match &entry.payload {
        Payload::Command(command) => match command.split_first()? {
            (&PLAIN, rest) => Some(rest),
            (&IN_SESSION, rest) => rest.get(IN_SESSION_BYTES..),
            _ => None,
        },
        Payload::Noop | Payload::Configuration(_) => None,
    })
}

/// Returns the state machine's command from the bytes of an entry, for tools that inspect logs or messages.
///
/// Returns `None` for a request of the replicas themselves, and for bytes that are not a request.
#[must_use]
pub fn command_of(bytes: &Bytes) -> Option<Bytes> {
    let request = ReplicatedRequest::decode(bytes).ok()?;
    request.command().cloned()
}
