//! Limits on the numbers in messages, which are checked before any arithmetic on them (S57).
//!
//! Invariant: an accepted number leaves enough of its range to count on from it.

use crate::action::Refusal;
use crate::codec::session::{ForwardExchange, Forwarder};
use crate::message::{Body, Envelope};
use crate::primitives::Term;

/// Largest accepted jump of the term. No correct node misses so many terms, and larger jumps could
/// exhaust them.
const TERMS_MISSED_MAX: u64 = 1 << 32;

/// Limit of all numbers in messages: boots, terms, rounds, and messages of one boot. No correct
/// node counts so far.
pub(crate) const NUMBER_MAX: u64 = 1 << 62;

/// Checks the numbers in a message to a node with this term. A reply must not be for an earlier
/// run of it.
#[inline(always)]
pub(crate) fn check_numbers(
    envelope: &Envelope,
    term: Term,
    receiver: Forwarder,
) -> Result<(), Refusal> {
    let body = &envelope.body;
    let last_round = matches!(
        body,
        Body::Heartbeat { round, .. } | Body::TimeoutNow { round, .. } if round.0 > NUMBER_MAX
    );
    let numbered = matches!(
        body,
        Body::ForwardProposals { .. } | Body::ForwardControl { .. }
    );
    let first = envelope.boot.first_number();
    let last_number = numbered && envelope.session.counter.saturating_sub(first) > NUMBER_MAX;
    if last_round || last_number || leaps(term, envelope.term) {
        return Err(Refusal::Malformed);
    }
    let replies = matches!(
        body,
        Body::ForwardProposalsReply { .. }
            | Body::ProposalsReceipt
            | Body::ControlUnderWay
            | Body::ForwardReadReply { .. }
            | Body::ForwardControlReply { .. }
    );
    if replies && !ForwardExchange::decode(envelope.session).is_of(receiver) {
        return Err(Refusal::StaleSession);
    }
    Ok(())
}

/// Returns whether the `found` term is further ahead than that of any correct node. A new store has
/// missed all terms.
#[inline]
pub(crate) const fn leaps(own: Term, found: Term) -> bool {
    found.0.saturating_sub(own.0) > TERMS_MISSED_MAX && (own.0 > 0 || found.0 > NUMBER_MAX)
}
