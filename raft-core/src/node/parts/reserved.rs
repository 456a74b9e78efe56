//! Messages whose fields have reserved values, because `Body` is closed.
//!
//! Read first: the page on the peer protocol, which lists all such values.
//!
//! Invariant: no other module of the node reads or builds these values.

use alloc::vec::Vec;

use bytes::Bytes;

use crate::message::{Body, DiskHealth, Envelope, Session};
use crate::types::{Boot, Index, Round, Span, Term};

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

/// The session of a message that a node forwards to its leader, and of the reply.
///
/// The numbers of a boot begin 2^32 above those of the boot before. A long boot reaches the numbers
/// of later ones, so the epoch counts how often it has used 2^32 of them. The epoch and the mark
/// share [`Session::added`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ForwardSession {
    /// The term of the leader.
    term: Term,
    epoch: u64,
    number: u64,
    pub(crate) mark: Mark,
}

/// The part of a message in the repetition of a control request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mark {
    None = 0,
    /// The sender has repeated the request. The network may duplicate unmarked ones, too.
    Repeated = 1,
    /// The reply to a repetition: the request is still in progress, and the outcome means nothing.
    UnderWay = 2,
}

/// The mark takes the lowest bits of [`Session::added`].
const MARK_BITS: u32 = 2;

impl ForwardSession {
    /// Returns the session of the message with this number, which the sender used in `boot`.
    pub(crate) const fn new(term: Term, boot: Boot, number: u64) -> Self {
        Self {
            term,
            epoch: number.saturating_sub(boot.first_number()) >> 32,
            number,
            mark: Mark::None,
        }
    }

    pub(crate) const fn decode(session: Session) -> Self {
        let mark = match session.added.0 % (1 << MARK_BITS) {
            1 => Mark::Repeated,
            2 => Mark::UnderWay,
            _ => Mark::None,
        };
        Self {
            term: session.term,
            epoch: session.added.0 >> MARK_BITS,
            number: session.counter,
            mark,
        }
    }

    pub(crate) const fn encode(self) -> Session {
        Session {
            term: self.term,
            added: Index(self.epoch << MARK_BITS | self.mark as u64),
            counter: self.number,
        }
    }

    pub(crate) const fn marked(self, mark: Mark) -> Self {
        Self { mark, ..self }
    }

    /// Returns whether this boot of the sender has made the session, and no earlier one.
    pub(crate) const fn is_of(self, boot: Boot) -> bool {
        self.epoch == Self::new(self.term, boot, self.number).epoch
    }
}

/// The content of `Body::ForwardProposals`.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Forwarded<'a> {
    Proposals(&'a [Bytes]),
    /// A message without proposals. It only shows the leader whether the one before has arrived.
    GapProbe,
}

impl<'a> Forwarded<'a> {
    pub(crate) const GAP_PROBE: Body = Body::ForwardProposals {
        commands: Vec::new(),
    };

    pub(crate) const fn decode(commands: &'a [Bytes]) -> Self {
        if commands.is_empty() {
            Self::GapProbe
        } else {
            Self::Proposals(commands)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_epoch_and_the_mark_share_a_field_without_mixing() {
        let boot = Boot(7);
        let number = boot.first_number() + (5 << 32) + 9;
        for (mark, added) in [(Mark::None, 20), (Mark::Repeated, 21), (Mark::UnderWay, 22)] {
            let session = ForwardSession::new(Term(3), boot, number).marked(mark);
            assert_eq!(session.encode().added, Index(added));
            assert_eq!(ForwardSession::decode(session.encode()), session);
            assert!(session.is_of(boot) && !session.is_of(Boot(8)));
        }
    }

    #[test]
    fn only_a_reply_without_a_session_reports_a_disk() {
        let report = DiskReport(DiskHealth::Full);
        let mut envelope = Envelope::blank();
        envelope.term = Term(3);
        assert_eq!(DiskReport::decode(&envelope), None);
        report.encode(&mut envelope);
        assert_eq!(envelope.term, Term(0));
        assert_eq!(DiskReport::decode(&envelope), Some(report));
        envelope.session.term = Term(3);
        assert_eq!(DiskReport::decode(&envelope), None);
    }
}
