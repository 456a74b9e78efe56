//! Messages whose fields have reserved values, because `Body` is closed.
//!
//! Read first: the page on the peer protocol, which lists all such values.
//!
//! Invariant: no other module of the node reads or builds these values.

use crate::message::{Body, DiskHealth, Envelope, Session};
use crate::types::{Index, Round, Span, Term};

/// A member's report of its disk to members that do not lead. It travels as the reply to no
/// heartbeat, which the first release ignores.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct DiskReport(pub(crate) DiskHealth);

impl DiskReport {
    #[inline]
    pub(crate) fn decode(envelope: &Envelope) -> Option<Self> {
        let Body::HeartbeatReply { disk, .. } = envelope.body else {
            return None;
        };
        // The session of a real reply has the leader's term, which is never 0.
        (envelope.session == Session::default()).then_some(Self(disk))
    }

    /// Puts the report into an envelope that has its sender and its receiver.
    pub(crate) fn encode(self, envelope: &mut Envelope) {
        // The report must not change the receiver's term.
        envelope.term = Term(0);
        envelope.session = Session::default();
        envelope.body = Body::HeartbeatReply {
            round: Round(0),
            received: Index(0),
            matched: Index(0),
            promised: Span(0),
            disk: self.0,
        };
    }
}
