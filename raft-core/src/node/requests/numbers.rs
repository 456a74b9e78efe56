//! The numbers of forwarded messages, by which leaders recognize repetitions and senders recognize replies.
//!
//! The numbers of a boot begin 2^32 above those of the boot before. A long boot reaches the numbers of later ones, so
//! [`Session::added`] counts how often it has used 2^32 of them. Its lowest two bits are the marks of `control`.
//!
//! Invariant: no two messages of one kind have the same session, even across boots.

use alloc::boxed::Box;

use serde::{Deserialize, Serialize};

use crate::action::Refusal;
use crate::message::{Body, ControlOutcome, Envelope, Session};
use crate::node::Node;
use crate::node::parts::by_member::ByMember;
use crate::types::{Boot, Index, Member, Term};

use super::forwarding::ForwardWindows;
use super::outgoing::{Kind, Sent};

/// The number of marks that fit into [`Session::added`].
const MARKS: u64 = 4;
/// The most numbers that are skipped at once: more than a century needs, and few enough to leave room.
const SKIPPED_MAX: u64 = 1 << 52;

impl Session {
    pub(super) const fn mark(self) -> u64 {
        self.added.0 % MARKS
    }

    pub(in crate::node) const fn marked(self, mark: u64) -> Self {
        let added = Index(self.added.0 - self.mark() + mark);
        Self { added, ..self }
    }
}

/// Counters and windows for requests that this node forwarded, or received from others. Once allocated, they are kept,
/// so that no number is used twice and no forwarded message is accepted twice.
#[derive(Clone, Debug, Default, Hash, Serialize, Deserialize)]
pub(in crate::node) struct ForwardCounters {
    /// Number of the last message with proposals.
    pub(in crate::node) proposals: u64,
    /// Number of the last message with reads.
    pub(in crate::node) reads: u64,
    /// Number of the last control request to the leader.
    pub(in crate::node) controls: u64,
    /// Number of the last ticket, for a log read or a snapshot.
    pub(in crate::node) ticket: u64,
    /// Term of the leader that received the latest proposal of this node; it may be this node.
    pub(in crate::node) handed_in: Term,
    /// Last term that this node led in this boot; `None` while it leads.
    pub(in crate::node) led: Option<Term>,
    /// Numbers of the forwarded proposals and control requests that this node has accepted.
    pub(in crate::node) proposals_seen: ForwardWindows,
    pub(in crate::node) controls_seen: ForwardWindows,
    /// The latest reply to a control request of each node, kept in case it is lost.
    pub(in crate::node) controls_answered: ByMember<(Session, ControlOutcome)>,
}

impl ForwardCounters {
    fn new(boot: Boot) -> Self {
        let first = boot.first_number();
        Self {
            proposals: first,
            reads: first,
            controls: first,
            ticket: first,
            ..Self::default()
        }
    }

    /// Returns the number for a read of the log or a fetch of a snapshot.
    pub(in crate::node) const fn next_ticket(&mut self) -> u64 {
        self.ticket += 1;
        self.ticket
    }

    /// Forgets the messages of a member whose disk went back in time, because it will use their boots and numbers again.
    #[cold]
    pub(in crate::node) fn forget(&mut self, member: Member) {
        self.proposals_seen.forget(member);
        self.controls_seen.forget(member);
        self.controls_answered.remove(member);
    }
}

impl Node {
    pub(in crate::node) fn counters(&mut self) -> &mut ForwardCounters {
        let boot = self.boot;
        self.counters
            .get_or_insert_with(|| Box::new(ForwardCounters::new(boot)))
    }

    /// Sends a message with the next number of its kind to a leader, and remembers it for the reply.
    pub(super) fn send_numbered(&mut self, kind: Kind, sent: Sent, body: Body) {
        let counters = self.counters();
        let last = match kind {
            Kind::Proposals => &mut counters.proposals,
            Kind::Reads => &mut counters.reads,
            Kind::Control => &mut counters.controls,
        };
        *last += 1;
        let number = *last;
        self.send(sent.leader, self.session_of(number), body);
        let overdue = self.now + self.options.overdue_after();
        let outgoing = &mut self.cold.make_mut().outgoing;
        outgoing.watch(kind, number, overdue);
        outgoing.send(kind, number, sent);
    }

    /// Removes the message that a reply belongs to, if its number of requests `fits`. Refuses the reply otherwise.
    pub(super) fn take_answered(
        &mut self,
        kind: Kind,
        reply: &Envelope,
        fits: impl FnOnce(usize) -> bool,
    ) -> Option<Sent> {
        let from = reply.from.member;
        let cold = self.cold.existing_mut();
        let sent = cold.and_then(|cold| cold.outgoing.answered(kind, from, reply.session, fits));
        if sent.is_none() {
            self.refuse(from, Refusal::StaleSession);
        }
        sent
    }

    /// Returns the session of this node's message with this number, in the current term.
    pub(in crate::node) fn session_of(&self, number: u64) -> Session {
        let used = number.saturating_sub(self.boot.first_number());
        Session {
            term: self.hard_state.term,
            added: Index((used >> 32) * MARKS),
            counter: number,
        }
    }

    /// Returns whether a reply has the session of a message of this boot.
    pub(in crate::node) fn is_of_this_boot(&self, session: Session) -> bool {
        session.marked(0).added == self.session_of(session.counter).added
    }

    /// Skips numbers, as if this node had forwarded so many messages of each kind.
    pub(crate) fn skip_numbers(&mut self, count: u64) {
        let counters = self.counters();
        let count = count.min(SKIPPED_MAX);
        counters.proposals += count;
        counters.reads += count;
        counters.controls += count;
    }
}
