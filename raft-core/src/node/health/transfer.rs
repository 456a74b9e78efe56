//! Leadership transfer (dissertation §3.10): on request, to a node that is better suited, and by a
//! leader that was removed (§4.2.2). `successors.rs` chooses the target.
//!
//! Invariant: during a transfer the leader appends nothing for callers, so that the target's log
//! can become complete. Proposals wait until this leader resumes or the next one takes over. The
//! leader sends `TimeoutNow` only once the target's log is complete, and the target campaigns only
//! if its log is also durable (S41) and its state machine is not loading.

use alloc::boxed::Box;

use serde::{Deserialize, Serialize};

use crate::action::TransferRefusal;
use crate::entry::Payload;
use crate::message::{Body, ControlOutcome, DiskHealth, Envelope, LeaderRound};
use crate::node::peers::LeaderView;
use crate::node::reports::leader_change::{LeaderChangeReason, TransferCause};
use crate::node::requests::table::Ticket;
use crate::node::{Node, Role};
use crate::primitives::{EntryId, Member, NodeId, Round, Time};

use super::readiness::may_take_over;
use super::successors::Ranking;

/// A leadership transfer in progress.
#[derive(Clone, Debug, Hash, Serialize, Deserialize)]
pub(in crate::node) struct Transfer {
    to: Member,
    /// The requester; `None` if the leader started the transfer itself.
    pub(in crate::node) asker: Option<Ticket>,
    /// When the transfer is aborted.
    deadline: Time,
    otherwise: Otherwise,
    /// Whether `TimeoutNow` was sent.
    notified: bool,
    cause: TransferCause,
}

impl Transfer {
    /// Returns the cause once the target was told to campaign.
    pub(in crate::node) fn cause_if_notified(&self) -> Option<TransferCause> {
        self.notified.then_some(self.cause)
    }
}

/// Behavior of the leader if the target does not take over in time.
#[derive(Clone, Copy, Debug, Hash, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Otherwise {
    /// The leader continues to lead.
    Lead,
    /// The leader steps down anyway.
    StepDown,
}

/// A leader that is not a voter in the committed configuration.
#[derive(Clone, Copy, Debug, Hash, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::node) struct Leaving {
    /// Peers that reply to this round know that the configuration is committed.
    known: Round,
}

impl Role {
    /// Returns whether a leader transfers leadership or is leaving, and accepts nothing new.
    pub(in crate::node) const fn hands_over(&self) -> bool {
        matches!(self, Self::Leader(leader) if leader.transfer.is_some() || leader.leaving.is_some())
    }

    #[inline]
    pub(in crate::node) fn transfer_deadline(&self) -> Option<Time> {
        self.transfer().map(|transfer| transfer.deadline)
    }

    /// Returns the voter to which a leader transfers leadership.
    pub(in crate::node) fn transfer_target(&self) -> Option<Member> {
        self.transfer().map(|transfer| transfer.to)
    }

    fn transfer(&self) -> Option<&Transfer> {
        self.as_leader()?.transfer.as_deref()
    }
}

impl Node {
    pub(in crate::node) fn transfer_asked(&mut self, asker: Ticket, to: Option<NodeId>) {
        let target = if let (Some(node), Some(view)) = (to, self.leader_view()) {
            named_target(view, node, self.disk_health())
        } else {
            let best = self.ranking().and_then(Ranking::best_if_fit);
            best.ok_or(TransferRefusal::NobodyElse)
        };
        let cause = TransferCause::Requested(self.cold.table.asked_at(asker, self.me()));
        match target {
            Ok(to) => self.begin_transfer(to, Some(asker), Otherwise::Lead, cause),
            Err(refusal) => {
                self.finish_control(Some(asker), ControlOutcome::TransferRefused(refusal))
            }
        }
    }

    /// Steps down, after a transfer if another node can take over.
    pub(in crate::node) fn step_down_asked(&mut self, asker: Ticket) {
        let cause = TransferCause::StepDown(self.cold.table.asked_at(asker, self.me()));
        match self.ranking().and_then(Ranking::best) {
            Some(to) => self.begin_transfer(to, Some(asker), Otherwise::StepDown, cause),
            None => self.step_down(Some(asker), cause),
        }
    }

    /// Ends this leadership without a successor.
    fn step_down(&mut self, asker: Option<Ticket>, cause: TransferCause) {
        self.finish_control(asker, ControlOutcome::Transferred(self.hard_state.term));
        self.drop_leader(LeaderChangeReason::Transferred(cause));
    }

    /// Starts a transfer. If another one is in progress, that continues, and this one is refused.
    pub(super) fn begin_transfer(
        &mut self,
        to: Member,
        asker: Option<Ticket>,
        otherwise: Otherwise,
        cause: TransferCause,
    ) {
        let deadline = self.now + self.contact_timeout();
        let leader = self.role.as_leader_mut();
        let Some(leader) = leader.filter(|leader| leader.transfer.is_none()) else {
            let refusal = TransferRefusal::InProgress;
            self.finish_control(asker, ControlOutcome::TransferRefused(refusal));
            return;
        };
        leader.transfer = Some(Box::new(Transfer {
            to,
            asker,
            deadline,
            otherwise,
            notified: false,
            cause,
        }));
    }

    /// Sends `TimeoutNow` as soon as the target's log is complete.
    pub(in crate::node) fn drive_transfer(&mut self) {
        let last = self.log.last();
        let Some(leader) = self.role.as_leader_mut() else {
            return;
        };
        let Some(transfer) = &mut leader.transfer else {
            return;
        };
        let target = leader.peers.get(transfer.to);
        let ready = target.is_some_and(|peer| peer.match_index == last.index);
        if ready && !transfer.notified {
            transfer.notified = true;
            self.send_timeout_now();
        }
    }

    /// Sends `TimeoutNow` to the target. Every heartbeat repeats it, because the message may be
    /// lost.
    pub(in crate::node) fn send_timeout_now(&mut self) {
        let last = self.log.last();
        let notified = self.role.transfer().filter(|transfer| transfer.notified);
        // A wrong target ignores the message, unless it has forgotten its verdict.
        let notified =
            notified.filter(|transfer| !self.cold.health.wrong_peers().contains(&transfer.to));
        let peer = notified.and_then(|notified| Some((notified.to, self.role.peer(notified.to)?)));
        if let Some((to, peer)) = peer {
            let session = peer.session;
            let round = self.void_lease();
            self.send(to, session, Body::TimeoutNow { last, round });
        }
    }

    #[cold]
    pub(in crate::node) fn abort_transfer(&mut self, why: fn(NodeId) -> TransferRefusal) {
        let leader = self.role.as_leader_mut();
        let Some(transfer) = leader.and_then(|leader| leader.transfer.take()) else {
            return;
        };
        if transfer.otherwise == Otherwise::StepDown {
            self.step_down(transfer.asker, transfer.cause);
            return;
        }
        if let Some(leader) = self.role.as_leader_mut()
            && self.log.configuration().contains(transfer.to)
        {
            let timeout = self.options.election_timeout;
            leader
                .successors
                .note_failed_transfer(transfer.to, self.now, timeout);
        }
        if let Some(cold) = self.cold.existing_mut() {
            cold.health.note_failed_transfer(transfer.cause);
        }
        let refusal = why(transfer.to.node);
        self.finish_control(transfer.asker, ControlOutcome::TransferRefused(refusal));
        if transfer.notified {
            // The target may still win the election. Only the commit of an entry appended after
            // this point proves that it has not, so the lease waits for one (S42).
            self.append_own(Payload::Noop);
        }
    }

    /// Resolves a transfer when leadership has ended. Without a newer term, the leader has merely
    /// lost its majority.
    pub(in crate::node) fn end_transfer(
        &mut self,
        transfer: Option<Box<Transfer>>,
        has_newer_term: bool,
    ) {
        let Some(transfer) = transfer else {
            return;
        };
        let outcome = if has_newer_term || transfer.otherwise == Otherwise::StepDown {
            ControlOutcome::Transferred(self.hard_state.term)
        } else {
            ControlOutcome::Unknown
        };
        self.finish_control(transfer.asker, outcome);
    }

    /// Handles `TimeoutNow`, which asks this node to campaign in the next term.
    #[cold]
    pub(in crate::node) fn on_timeout_now(
        &mut self,
        envelope: &Envelope,
        last: EntryId,
        round: Round,
    ) {
        let complete = self.log.last() == last && self.log.durable() == last.index;
        // Otherwise ignore the message: the leader repeats it, or aborts the transfer (S41).
        let is_fit = self.may_campaign() && may_take_over(self);
        if complete && is_fit && envelope.term == self.hard_state.term {
            self.campaign_for_leader(LeaderRound {
                leader: envelope.from.member,
                term: envelope.term,
                round,
            });
        }
    }

    /// Starts a transfer if this leader is not a voter in the committed configuration. If no node
    /// takes over, it leads until a majority of that configuration knows that the configuration is
    /// committed (S31).
    pub(in crate::node) fn drive_leaving(&mut self) {
        let Some(leader) = self.role.as_leader() else {
            return;
        };
        if leader.stays_voter {
            return;
        }
        let committed = self.log.configurations.latest_index() <= self.log.commit_index
            && self.log.commit_index >= leader.noop;
        if !committed || self.log.configuration().is_joint() {
            return;
        }
        let Some(&Leaving { known }) = leader.leaving.as_deref() else {
            self.begin_leaving();
            return;
        };
        let reached = self
            .leader_view()
            .and_then(|view| view.of_majority(Round(0), |peer| peer.round));
        if leader.transfer.is_none() && reached.is_some_and(|reached| reached >= known) {
            self.drop_leader(LeaderChangeReason::Transferred(TransferCause::Removed));
        }
    }

    #[cold]
    fn begin_leaving(&mut self) {
        let known = self.send_heartbeats(None);
        let target = self.ranking().and_then(Ranking::best);
        if let Some(leader) = self.role.as_leader_mut() {
            leader.leaving = Some(Box::new(Leaving { known }));
        }
        if let Some(to) = target {
            self.begin_transfer(to, None, Otherwise::Lead, TransferCause::Removed);
        }
    }
}

/// Returns the voter that a request names, if a leader with this disk may transfer leadership to
/// it.
fn named_target(
    view: LeaderView<'_>,
    node: NodeId,
    own_disk: DiskHealth,
) -> Result<Member, TransferRefusal> {
    // Learners, and voters that the joint phase is about to remove, are no targets (S34).
    let mut voters = view.log.configuration().voters.iter();
    let to = voters.find(|member| member.node == node);
    let to = *to.ok_or(TransferRefusal::NotAVoter(node))?;
    if to == view.me {
        return Err(TransferRefusal::LeadsAlready(node));
    }
    // With an unhealthy target, requests would wait until the deadline. It is accepted only if the
    // leader's own disk is unhealthy, too.
    let disk = view.peer(to).map(|peer| peer.disk);
    match disk.filter(|_| own_disk == DiskHealth::Healthy) {
        Some(DiskHealth::Full) => Err(TransferRefusal::DiskFull(node)),
        Some(DiskHealth::Stalled) => Err(TransferRefusal::DiskStalls(node)),
        Some(DiskHealth::Healthy) | None => Ok(to),
    }
}
