//! Reasons for changes of leader, so that operators can find the cause on the old leader and on the
//! new one.
//!
//! Invariant: a node that has lost its leader knows why. Nothing here affects consensus.

use alloc::boxed::Box;
use core::hash::{Hash, Hasher};

use serde::{Deserialize, Serialize};

use crate::action::HandOverReason;
use crate::message::Cause;
use crate::node::peers::LeaderView;
use crate::node::{Node, Role};
use crate::options::Options;
use crate::primitives::{Member, NodeId, Span, Term, Time};

/// A change of leader as one node has seen it. The first leader since the start of the node is no
/// change.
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
    /// The driver called this node too late by this long. Its process was paused, its machine was
    /// overloaded, or its state machine was slow.
    Delayed(Span),
    /// The leader transferred leadership or stepped down.
    Transferred(TransferCause),
    /// Another node was in a later term, because an election was held there. `None` if only a
    /// snapshot showed the term.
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
    /// Commands between the leader and a majority of the voters kept getting lost, although
    /// heartbeats arrived.
    LostMessages,
    /// The leader had a long backlog to apply, as after a start, while another voter could serve.
    Loading,
    /// The leader's writes kept taking several times as long as those of a majority.
    SlowDisk,
}

/// Not part of a node's hash, because it does not affect its behavior.
impl Hash for LeaderChange {
    fn hash<H: Hasher>(&self, _state: &mut H) {}
}

/// Not part of a node's hash, for the same reason.
impl Hash for TransferCause {
    fn hash<H: Hasher>(&self, _state: &mut H) {}
}

/// An event that costs a node its leader, and whose reason depends on the node's state.
#[derive(Clone, Copy, Debug)]
pub(in crate::node) enum LeaderLoss {
    /// A message of this member has a later term.
    LaterTerm(Member),
    /// This member requests a vote in a later term.
    VoteRequest(Member, Cause),
    ElectionTimeout,
    NoMajority,
}

impl Role {
    /// Returns by how much the driver is late, if that alone can cause an election.
    fn delay(&self, now: Time, options: &Options) -> Option<Span> {
        let (due, early) = match self {
            Self::Follower(follower) => (follower.deadline, Span(0)),
            Self::PreCandidate(_) | Self::Candidate(_) => return None,
            // Followers wait for an election timeout after the last heartbeat, not after the next.
            Self::Leader(leader) => (leader.heartbeat_due, options.heartbeat_interval),
        };
        let is_long = now + early >= due + options.election_timeout;
        is_long.then(|| now - due)
    }
}

impl Node {
    /// Records that the leader is about to be lost. Without effect if none is known.
    #[cold]
    pub(in crate::node) fn note_leader_lost(&mut self, reason: LeaderChangeReason) {
        if let Some(leader) = self.leader() {
            self.diagnostics.make_mut().note_leader_lost(LeaderChange {
                at: self.now,
                from: leader.node,
                to: None,
                term: self.hard_state.term,
                reason,
            });
        }
    }

    /// Records that this leader's timer is late. Messages that have arrived in the meantime may be
    /// read later, among them those of the next leader.
    pub(in crate::node) fn note_delay(&mut self) {
        if let Some(late) = self.role.delay(self.now, &self.options) {
            let diagnostics = self.diagnostics.make_mut();
            diagnostics.note_delay(late, self.now, self.options.election_timeout);
        }
    }

    /// Returns the reason for an event. A pause of this node explains most of them best.
    #[cold]
    pub(in crate::node) fn reason_for(&self, loss: LeaderLoss) -> LeaderChangeReason {
        let delay = self.role.delay(self.now, &self.options);
        let delay = delay.map(LeaderChangeReason::Delayed);
        match loss {
            LeaderLoss::VoteRequest(_, Cause::Transfer(_)) if !self.role.is_leader() => {
                LeaderChangeReason::Transferred(TransferCause::Unknown)
            }
            LeaderLoss::LaterTerm(from) | LeaderLoss::VoteRequest(from, _) => {
                let later = LeaderChangeReason::LaterTerm(Some(from.node));
                let Some(leader) = self.role.as_leader() else {
                    return later;
                };
                let transfer = leader.transfer.as_ref();
                let cause = transfer.and_then(|transfer| transfer.cause_if_notified());
                let transferred = cause.map(LeaderChangeReason::Transferred);
                let recent_delay = self.diagnostics.recent_delay(self.now);
                transferred.or(delay).or(recent_delay).unwrap_or(later)
            }
            LeaderLoss::ElectionTimeout => {
                let follower = self.role.as_follower();
                let contact = follower.map_or(self.now, |follower| follower.contact);
                delay.unwrap_or(LeaderChangeReason::Silence(self.now - contact))
            }
            LeaderLoss::NoMajority => {
                let missing = self.leader_view().map(silent_voters).unwrap_or_default();
                delay.unwrap_or(LeaderChangeReason::NoMajority { missing })
            }
        }
    }
}

/// Returns the voters that a leader has not heard for longer than its contact timeout.
fn silent_voters(view: LeaderView<'_>) -> Box<[NodeId]> {
    let is_silent = |member: &Member| {
        view.peer(*member)
            .is_none_or(|peer| peer.contact(view.now) + view.contact_timeout() < view.now)
    };
    let voters = view.log.voters_except(view.me).into_iter();
    voters.filter(is_silent).map(|member| member.node).collect()
}
