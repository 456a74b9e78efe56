//! The message that tells a leader how much of a snapshot has arrived from another node.
//!
//! `Body` has no variant for it. It is a `FetchSnapshot` that names a snapshot and has the zero
//! session. No request has that session, because tickets begin at 1.

use crate::message::{Body, Session};
use crate::types::{EntryId, Index};

/// The progress of a transfer. It requests nothing, and only keeps the leader's offer alive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ProgressReport {
    /// The snapshot that is being received.
    pub(super) id: EntryId,
    /// The lowest acceptable index of a snapshot.
    pub(super) at_least: Index,
    pub(super) received_bytes: u64,
}

impl ProgressReport {
    pub(super) fn encode(self) -> (Session, Body) {
        let body = Body::FetchSnapshot {
            id: Some(self.id),
            at_least: self.at_least,
            offset: self.received_bytes,
        };
        (Session::default(), body)
    }

    /// Returns the report in a message, if the message is one.
    pub(super) fn decode(session: Session, body: &Body) -> Option<Self> {
        let &Body::FetchSnapshot {
            id: Some(id),
            at_least,
            offset,
        } = body
        else {
            return None;
        };
        (session == Session::default()).then_some(Self {
            id,
            at_least,
            received_bytes: offset,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::Term;

    #[test]
    fn only_a_fetch_with_a_snapshot_and_the_zero_session_is_a_report() {
        let report = ProgressReport {
            id: EntryId {
                term: Term(1),
                index: Index(5),
            },
            at_least: Index(3),
            received_bytes: 7,
        };
        let (session, body) = report.encode();
        assert_eq!(ProgressReport::decode(session, &body), Some(report));

        let of_request = Session {
            counter: 1,
            ..session
        };
        assert_eq!(ProgressReport::decode(of_request, &body), None);
        let for_latest = Body::FetchSnapshot {
            id: None,
            at_least: Index(3),
            offset: 0,
        };
        assert_eq!(ProgressReport::decode(session, &for_latest), None);
    }
}
