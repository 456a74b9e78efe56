//! The rules that a single node can break: it promises nothing that is not durable.
//!
//! Only the calls count: what the node wrote, what its disk reported as durable, and what it sent.

use std::collections::VecDeque;

use raft_core::{
    Action, AppendOutcome, Body, Index, Input, Member, Persist, PersistId, SnapshotMark, Status,
    Term,
};

/// The durable contents of a node's disk.
#[derive(Debug)]
pub(super) struct Promises {
    /// The term when the recording began. Votes up to there may have become durable before.
    begun: Term,
    /// The last durable term, and the vote in it.
    vote: Option<(Term, Option<Member>)>,
    index: Index,
    /// The last entry in a snapshot whose mark is durable. On a full disk, the log may end before it.
    in_snapshot: Index,
    pending: VecDeque<Write>,
}

#[derive(Debug)]
struct Write {
    id: PersistId,
    vote: Option<(Term, Option<Member>)>,
    last: Option<Index>,
    /// The last entry in the snapshot that the write marks as taken, or zero.
    taken: Index,
}

impl Promises {
    /// Begins with a node whose earlier writes are unknown: they count as durable.
    pub(super) fn new(status: &Status<'_>) -> Self {
        Self {
            begun: status.term,
            vote: None,
            index: status.last.index,
            in_snapshot: Index(0),
            pending: VecDeque::new(),
        }
    }

    pub(super) fn hear(&mut self, input: &Input) {
        if let Input::PersistedAhead { id, .. } = input {
            for write in self.pending.iter().filter(|write| write.id <= *id) {
                self.vote = write.vote.or(self.vote);
                self.in_snapshot = self.in_snapshot.max(write.taken);
            }
        }
        let Input::Persisted { id, .. } = input else {
            return;
        };
        while self.pending.front().is_some_and(|write| write.id <= *id)
            && let Some(write) = self.pending.pop_front()
        {
            self.vote = write.vote.or(self.vote);
            self.index = write.last.unwrap_or(self.index);
            self.in_snapshot = self.in_snapshot.max(write.taken);
        }
    }

    fn written(&mut self, persist: &Persist) {
        let (installed, taken) = match persist.snapshot.as_deref() {
            Some(SnapshotMark::Installed(snapshot)) => (Some(snapshot.id.index), Index(0)),
            Some(SnapshotMark::Taken(snapshot)) => (None, snapshot.id.index),
            None => (None, Index(0)),
        };
        if let Some(first) = persist.entries.first() {
            // The entries from there on are replaced.
            self.index = self.index.min(first.id.index.previous());
        }
        let hard_state = persist.hard_state.as_deref();
        let last = persist.entries.last().map(|entry| entry.id.index);
        self.pending.push_back(Write {
            id: persist.id,
            vote: hard_state.map(|state| (state.term, state.voted_for)),
            last: last.or(installed),
            taken,
        });
    }

    /// Returns the rule that an action breaks, if any.
    pub(super) fn check(&mut self, action: &Action) -> Option<String> {
        if let Action::Persist(persist) = action {
            self.written(persist);
            return None;
        }
        let Action::Send(envelope) = action else {
            return None;
        };
        let (to, term) = (envelope.to.node, envelope.session.term);
        let acknowledged = if let Body::AppendReply(AppendOutcome::Matched(index)) = &envelope.body
        {
            *index
        } else if let Body::HeartbeatReply { matched, .. } = &envelope.body {
            *matched
        } else if let Body::VoteReply { granted: true } = &envelope.body {
            let is_durable = self.vote == Some((term, Some(envelope.to)));
            return (!is_durable && term > self.begun).then(|| {
                format!("its vote for node {to} in term {term} was sent before it was durable")
            });
        } else if let Body::RequestVote { .. } = &envelope.body {
            let own = Some(envelope.from.member);
            // A node that its own log has removed campaigns without voting for itself.
            let is_durable = self
                .vote
                .is_some_and(|(voted, vote)| voted == term && (vote.is_none() || vote == own));
            return (!is_durable && term > self.begun).then(|| {
                format!("it asked for votes in term {term} before its own vote was durable")
            });
        } else {
            return None;
        };
        let durable = self.index.max(self.in_snapshot);
        (acknowledged > durable).then(|| {
            format!(
                "it acknowledged entry {acknowledged} to node {to}, and only entry {durable} was durable"
            )
        })
    }
}
