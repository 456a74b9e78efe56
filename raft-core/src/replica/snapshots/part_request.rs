//! The request for a part of a snapshot, with the length that the receiver wants.
//!
//! `Body::FetchSnapshot` has no field for a length, so it travels in the session. The carrier of
//! extensions does not suit: the first request has to be small already, and a separate message with
//! the length could be lost or overtaken.

use crate::message::{Body, Session};
use crate::types::{EntryId, Index, SnapshotTicket, Term};

/// A request for one part.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct PartRequest {
    /// The snapshot; `None` for the source's latest one.
    pub(super) id: Option<EntryId>,
    pub(super) at_least: Index,
    pub(super) offset: u64,
    pub(super) length: u64,
}

impl PartRequest {
    /// Returns the message. The number of its session is the ticket, so that replies to an earlier
    /// fetch are recognized.
    pub(super) const fn encode(self, ticket: SnapshotTicket) -> (Session, Body) {
        let session = Session {
            term: Term(0),
            added: Index(self.length),
            counter: ticket.0,
        };
        let body = Body::FetchSnapshot {
            id: self.id,
            at_least: self.at_least,
            offset: self.offset,
        };
        (session, body)
    }
}

/// Returns the length that a request with this session asks for.
pub(super) const fn wanted_length(session: Session) -> u64 {
    session.added.0
}
