//! Reasons for changes of leader, so that operators can find the cause on the old leader and on the new one.
//!
//! Invariant: a node that has lost its leader knows why. Of several reasons the first one counts: the others follow
//! from it. Nothing here affects consensus.

use alloc::boxed::Box;
use core::hash::{Hash, Hasher};

use serde::{Deserialize, Serialize};

use crate::action::HandOverReason;
use crate::message::Cause;
use crate::node::{Node, Role};
use crate::types::{Member, NodeId, Span, Term, Time};

/// Election timeouts for which a delay of a leader can explain that another node has taken over.
const DELAY_TIMEOUTS: u64 = 4;

/// A change of leader as one node has seen it. The first leader since the start of the node is no change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct LeaderChange {
    /// When this node lost the former leader.
    pub at: Time,
    /// The former leader, which may be this node.
    pub from: NodeId,
    /// The new leader, which may be this node; `None` while none is known.
    pub to: Option<NodeId>,
    /// The term of the new leader, or that of the former one while there is no new one.
    pub term: Term,
    /// The reason why this node lost the former leader.
    pub reason: LeaderChangeReason,
}

/// The reason why a node lost its leader, or its own leadership.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum LeaderChangeReason {
    /// No message of the leader arrived for this long.
    Silence(Span),
    /// The driver reported `Input::PeerDown` for the leader.
    LeaderDown,
    /// This node led, and lost contact with a majority of the voters.
    NoMajority {
        /// The voters that were silent for longer than an election timeout.
        missing: Box<[NodeId]>,
    },
    /// The driver called this node too late by this long. Its process was paused, its machine was overloaded, or its
    /// state machine was slow.
    Delayed(Span),
    /// The leader transferred leadership or stepped down.
    Transferred(TransferCause),
    /// Another node was in a later term, because an election was held there. `None` if only a snapshot showed the term.
    LaterTerm(Option<NodeId>),
    /// This node received `Input::Campaign`, or a request to lead.
    Campaign,
    /// This node halted, was reset, or left the cluster of the leader.
    Left,
}

/// The cause of a leadership transfer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum TransferCause {
    /// `Input::TransferLeadership`, received by this node.
    Requested(NodeId),
    /// `Input::StepDown`, received by this node.
    StepDown(NodeId),
    /// The leader's own decision.
    HandOver(HandOverReason),
    /// The leader was removed from the voters.
    Removed,
    /// Only the former leader knows the cause.
    Unknown,
    /// The leader's state differs from that of the majority.
    WrongState,
    /// A call of the leader's state machine did not return within `request_timeout`.
    MachineHangs,
    /// Commands between the leader and a majority of the voters kept getting lost, although heartbeats arrived.
    LostMessages,
}

/// Not part of a node's hash, because it does not affect its behavior.
impl Hash for LeaderChange {
    fn hash<H: Hasher>(&self, _state: &mut H) {}
}

/// Not part of a node's hash, for the same reason.
impl Hash for TransferCause {
    fn hash<H: Hasher>(&self, _state: &mut H) {}
}

impl Node {
    /// Records that the leader is about to be lost. Without effect if none is known.
    #[cold]
    pub(in crate::node) fn lose_leader(&mut self, reason: LeaderChangeReason) {
        let Some(leader) = self.leader() else {
            return;
        };
        let at = self.now;
        let from = leader.node;
        let term = self.hard_state.term;
        let reports = self.reports.get_or_insert_default();
        reports.leader_lost.get_or_insert_with(|| {
            Box::new(LeaderChange {
                at,
                from,
                to: None,
                term,
                reason,
            })
        });
    }

    pub(in crate::node) fn knows_why_leader_is_lost(&self) -> bool {
        let reports = self.reports.as_ref();
        reports.is_some_and(|reports| reports.leader_lost.is_some())
    }

    /// Completes the record once a leader is known. A leader that was only out of reach is no change.
    pub(super) fn note_leader(&mut self) {
        if let Some(leader) = self.leader()
            && let Some(reports) = &mut self.reports
            && let Some(mut lost) = reports.leader_lost.take()
        {
            let to = leader.node;
            let term = self.hard_state.term;
            if (lost.from, lost.term) != (to, term) {
                lost.to = Some(to);
                lost.term = term;
                reports.leader_change = Some(lost);
            }
        }
    }

    /// Returns why a message of `from`, which is in a later term, ends the leadership that this node knows.
    pub(in crate::node) fn overtaken_by(&self, from: Member) -> LeaderChangeReason {
        let later = LeaderChangeReason::LaterTerm(Some(from.node));
        let Some(leader) = self.role.as_leader() else {
            return later;
        };
        let transfer = leader
            .transfer
            .as_ref()
            .filter(|transfer| transfer.notified);
        let transferred = transfer.map(|transfer| LeaderChangeReason::Transferred(transfer.cause));
        let delay = || self.delay().or_else(|| self.recent_delay());
        transferred.or_else(delay).unwrap_or(later)
    }

    /// Records that this leader's timer is late. Messages that have arrived in the meantime may be read later, among
    /// them those of the next leader.
    pub(in crate::node) fn note_delay(&mut self) {
        if let Some(delay) = self.delay() {
            let until = self.now + self.options.election_timeout.times(DELAY_TIMEOUTS);
            self.reports.get_or_insert_default().delayed = Some(Box::new((until, delay)));
        }
    }

    fn recent_delay(&self) -> Option<LeaderChangeReason> {
        let (until, delay) = self.reports.as_ref()?.delayed.as_deref()?;
        (self.now < *until).then(|| delay.clone())
    }

    /// The same for the request of a candidate.
    pub(in crate::node) fn outvoted_by(
        &self,
        candidate: Member,
        cause: Cause,
    ) -> LeaderChangeReason {
        match (&*self.role, cause) {
            (Role::Leader(_), _) | (_, Cause::Timeout) => self.overtaken_by(candidate),
            (_, Cause::Transfer(_)) => LeaderChangeReason::Transferred(TransferCause::Unknown),
        }
    }

    /// Returns why the election timeout of this follower has expired.
    pub(in crate::node) fn silence(&self) -> LeaderChangeReason {
        let contact = match &*self.role {
            Role::Follower(follower) => follower.contact,
            Role::PreCandidate(_) | Role::Candidate(_) | Role::Leader(_) => self.now,
        };
        let silence = LeaderChangeReason::Silence(self.now - contact);
        self.delay().unwrap_or(silence)
    }

    /// Returns why this leader has lost its majority.
    pub(in crate::node) fn no_majority(&self) -> LeaderChangeReason {
        let Some(leader) = self.role.as_leader() else {
            return LeaderChangeReason::Left;
        };
        let silent = |member: &Member| {
            let peer = leader.peers.get(*member);
            peer.is_none_or(|peer| {
                peer.contact(self.now) + self.options.election_timeout < self.now
            })
        };
        let missing = self.log.voters_except(self.me()).into_iter().filter(silent);
        let missing = missing.map(|member| member.node).collect();
        self.delay()
            .unwrap_or(LeaderChangeReason::NoMajority { missing })
    }

    /// Returns by how much the driver is late, if that alone can cause an election.
    fn delay(&self) -> Option<LeaderChangeReason> {
        let (due, early) = match &*self.role {
            Role::Follower(follower) => (follower.deadline, Span(0)),
            Role::PreCandidate(_) | Role::Candidate(_) => return None,
            // Followers wait for an election timeout after the last heartbeat, not after the next one.
            Role::Leader(leader) => (leader.heartbeat_due, self.options.heartbeat_interval),
        };
        let is_long = self.now + early >= due + self.options.election_timeout;
        is_long.then(|| LeaderChangeReason::Delayed(self.now - due))
    }
}
