//! Promises between nodes: votes, acknowledgements, lease promises and claims of leadership.
//!
//! Invariant: a promise is compared with the node's durable state, not with the state in its memory.

use raft_core::{AppendOutcome, Body, Envelope, Index, NodeId, Session, Span, Status, Term};

use super::invariant::Invariant;
use super::{Judge, TERMS_KEPT, keep_latest};
use crate::workload::machine::Machine;

impl<S: Machine> Judge<S> {
    /// Checks a message that a node sends.
    pub(crate) fn sending(&mut self, node: NodeId, envelope: &Envelope) {
        if self.is_stranger(node) {
            return;
        }
        let session = envelope.session;
        if let Body::RequestPreVote { .. } | Body::RequestVote { .. } = &envelope.body {
            self.check_campaign(node);
        }
        match &envelope.body {
            Body::VoteReply { granted: true, .. } => {
                self.vote(node, session.term, envelope.to.node)
            }
            Body::RequestVote { .. } => {
                // A node that its own log has removed campaigns without voting for itself.
                let shown = self.ghost(node).shown.as_ref();
                if shown.is_none_or(|shown| shown.is_voter(envelope.from.member)) {
                    self.vote(node, session.term, node);
                }
            }
            Body::AppendEntries { .. } | Body::Heartbeat { .. } => self.leads(node, session.term),
            Body::AppendReply(AppendOutcome::Matched(matched)) => {
                self.acknowledge(node, envelope.term, session.term, *matched);
            }
            Body::HeartbeatReply {
                matched, promised, ..
            } => {
                self.acknowledge(node, envelope.term, session.term, *matched);
                self.promise(node, *promised);
            }
            Body::ForwardProposals { .. } => self.forward(node, session),
            Body::RequestPreVote { .. }
            | Body::PreVoteReply { .. }
            | Body::VoteReply { granted: false, .. }
            | Body::AppendReply(AppendOutcome::Conflict { .. })
            | Body::StaleTerm
            | Body::ForwardProposalsReply { .. }
            | Body::ForwardRead { .. }
            | Body::ForwardReadReply { .. }
            | Body::AppendReply(AppendOutcome::Blank)
            | Body::ForwardControl { .. }
            | Body::ForwardControlReply { .. }
            | Body::TimeoutNow { .. }
            | Body::AskMembership { .. }
            | Body::NotAMember { .. }
            | Body::RequestLeadership { .. }
            | Body::InstallSnapshot { .. }
            | Body::FetchSnapshot { .. }
            | Body::SnapshotChunk { .. }
            | Body::NoSnapshot
            | Body::AskVersions
            | Body::KnownVersions { .. }
            | Body::CompareStates { .. }
            | Body::StateHash { .. }
            | Body::StateWrong { .. }
            | Body::ClientAddress { .. }
            | Body::DiskReport { .. }
            | Body::SnapshotProgress { .. }
            | Body::AskInitialState { .. }
            | Body::InitialState { .. }
            | Body::ProposalsReceipt
            | Body::ControlUnderWay
            | Body::Fitness { .. } => {}
        }
    }

    /// Checks the session of forwarded proposals. A boot counts its sessions up, so its first one stands for all.
    fn forward(&mut self, node: NodeId, session: Session) {
        let ghost = self.ghost_mut(node);
        if ghost.has_forwarded {
            return;
        }
        ghost.has_forwarded = true;
        let is_reused = ghost.first_forwards.contains(&session);
        ghost.first_forwards.push(session);
        if is_reused {
            let text =
                format!("it forwards a proposal in a session of an earlier start: {session:?}");
            self.report(Some(node), Invariant::StartsStayApart, text);
        }
    }

    fn vote(&mut self, node: NodeId, term: Term, candidate: NodeId) {
        self.checks += 1;
        let ghost = self.ghost_mut(node);
        let known = *ghost.votes.entry(term).or_insert(candidate);
        keep_latest(&mut ghost.votes, TERMS_KEPT);
        let durable = ghost.hard_state;
        let kept =
            durable.term == term && durable.voted_for.is_some_and(|vote| vote.node == candidate);
        if known != candidate {
            let text = format!(
                "votes for node {candidate} in term {term}, after it voted for node {known}"
            );
            self.report(Some(node), Invariant::OneVotePerTerm, text);
        } else if !kept {
            let text =
                format!("votes for node {candidate} in term {term}, but the vote is not durable");
            self.report(Some(node), Invariant::DurablePromises, text);
        }
    }

    /// Checks that a lease promise is durable, because it must hold after a restart.
    fn promise(&mut self, node: NodeId, promised: Span) {
        self.checks += 1;
        let durable = self.ghost(node).hard_state.promised;
        if promised > durable {
            let promised = promised.0;
            let durable = durable.0;
            let text = format!(
                "promises its leader a lease of {promised} ns, but only {durable} ns are durable"
            );
            self.report(Some(node), Invariant::DurablePromises, text);
        }
    }

    fn leads(&mut self, node: NodeId, term: Term) {
        let known = match self.leaders.last_key_value() {
            Some((last, leader)) if *last == term => *leader,
            Some(_) | None => *self.leaders.entry(term).or_insert(node),
        };
        keep_latest(&mut self.leaders, TERMS_KEPT);
        if known != node {
            let text = format!("is a second leader in term {term}, after node {known}");
            self.report(Some(node), Invariant::OneLeaderPerTerm, text);
        }
    }

    /// Checks a node whose lease lets programs act as on the leader of this term.
    pub(crate) fn acts(&mut self, node: NodeId, term: Term) {
        if self.is_stranger(node) {
            return;
        }
        self.checks += 1;
        let later = self.leaders.last_key_value();
        if let Some((later, leader)) = later.filter(|(later, _)| **later > term) {
            let text = format!(
                "may act as the leader of term {term}, but node {leader} already leads term {later}"
            );
            self.report(Some(node), Invariant::LeaseReads, text);
        }
    }

    /// Checks an acknowledgement that a follower sends to the leader of term `led`.
    fn acknowledge(&mut self, node: NodeId, term: Term, led: Term, matched: Index) {
        self.checks += 1;
        let ghost = self.ghost_mut(node);
        if matched == Index(0) {
            return;
        }
        let most = ghost.acknowledged.entry(led).or_default();
        *most = matched.max(*most);
        keep_latest(&mut ghost.acknowledged, TERMS_KEPT);
        let leader = self.leaders.get(&led).map(|leader| self.ghost(*leader));
        let leader =
            leader.filter(|leader| leader.leading == Some(led) && leader.leads_for_certain);
        let theirs = leader.and_then(|leader| leader.handed.get(matched));
        let own = self.durable(node, matched);
        if theirs.is_some() && own.is_some() && own != theirs {
            let text = format!("acknowledges entry {matched}, which differs from the leader's");
            self.report(Some(node), Invariant::CountedIsDurable, text);
        }
        let ghost = self.ghost(node);
        let durable = ghost.durable.last_index();
        let known_term = ghost.hard_state.term;
        if matched > durable || known_term < term {
            let text = format!(
                "acknowledges entry {matched} in term {term}, but only entry {durable} and \
                 term {known_term} are durable"
            );
            self.report(Some(node), Invariant::DurablePromises, text);
        }
    }

    /// Checks a node that became leader.
    pub(crate) fn became_leader(&mut self, node: NodeId, term: Term, status: &Status<'_>) {
        if self.is_stranger(node) {
            return;
        }
        self.leads(node, term);
        let durable = self.ghost(node).hard_state;
        // A node that its own log has removed is elected only with the votes of others (dissertation §4.2.2).
        let votes = status.configuration.is_voter(status.identity.member);
        let own = durable.voted_for.is_some_and(|vote| vote.node == node);
        if durable.term != term || (votes && !own) {
            let text = format!("leads term {term}, but its vote for itself is not durable");
            self.report(Some(node), Invariant::DurablePromises, text);
        }
        let ghost = self.ghost_mut(node);
        ghost.leading = Some(term);
        ghost.leads_for_certain = false;
        ghost.matches.clear();
    }

    /// Checks leader completeness, as soon as a new leader's whole log is known.
    pub(super) fn check_leader(&mut self, node: NodeId, status: &Status<'_>) {
        let term = status.term;
        let ghost = self.ghost(node);
        let is_new = ghost.leading == Some(term) && !ghost.leads_for_certain;
        if !is_new || !self.has_handed_all(node, status) {
            return;
        }
        self.ghost_mut(node).leads_for_certain = true;
        self.checks += 1;
        // A late vote can still elect a leader of a term that is already outdated.
        let earlier = self.commits.range(..term).next_back();
        let commit = earlier.map_or(Index(0), |(_, index)| *index);
        let ghost = self.ghost(node);
        let own = ghost.handed.get(commit);
        // Entries replaced by a snapshot were compared when it was installed.
        let replaced = commit < ghost.handed.base();
        if commit > self.known_base && !replaced && own != self.committed.get(commit) {
            let text = format!(
                "leads term {term} without the committed entry {commit}; its log ends with \
                 entry {}",
                ghost.handed.last_index()
            );
            self.report(Some(node), Invariant::LeaderCompleteness, text);
        }
    }
}
