//! The rules that a single node can break: it promises nothing that is not durable.
//!
//! Only the calls count: what the node wrote, what its disk reported as durable, and what it sent.

use std::collections::VecDeque;

use raft_core::{
    Action, AppendOutcome, Body, Envelope, Index, Input, Member, Persist, PersistId, SnapshotMark,
    Status, Term,
};

/// The durable contents of a node's disk.
#[derive(Debug)]
pub(super) struct Promises {
    /// The term when the recording began. Votes up to there may have become durable before.
    begun: Term,
    /// The last durable term with its vote, once the recording has shown one.
    vote: Option<Vote>,
    /// The last durable entry of the log.
    index: Index,
    /// The last entry in a snapshot whose mark is durable. On a full disk, the log may end before it.
    in_snapshot: Index,
    /// The writes that are not durable yet, in order.
    pending: VecDeque<Write>,
}

/// A term, and the vote in it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Vote {
    term: Term,
    voted_for: Option<Member>,
}

/// The parts of a write that the node may rely on once it is durable.
#[derive(Debug)]
struct Write {
    id: PersistId,
    vote: Option<Vote>,
    /// The end of the log after the write, if it has entries or installs a snapshot.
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

    /// Takes note of the writes that an input reports as durable.
    pub(super) fn hear(&mut self, input: &Input) {
        // On a full disk, votes and marks become durable ahead of the entries, so their writes stay pending.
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

    /// Takes note of a write that the node has begun.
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
            vote: hard_state.map(|state| Vote {
                term: state.term,
                voted_for: state.voted_for,
            }),
            last: last.or(installed),
            taken,
        });
    }

    /// Takes note of an action, and returns the rule that it breaks, if any.
    pub(super) fn check(&mut self, action: &Action) -> Option<String> {
        if let Action::Persist(persist) = action {
            self.written(persist);
            return None;
        }
        let Action::Send(envelope) = action else {
            return None;
        };

        if let Body::AppendReply(AppendOutcome::Matched(matched))
        | Body::HeartbeatReply { matched, .. } = &envelope.body
        {
            self.check_acknowledgement(envelope, *matched)
        } else if let Body::VoteReply { granted: true, .. } = &envelope.body {
            self.check_vote(envelope)
        } else if let Body::RequestVote { .. } = &envelope.body {
            self.check_campaign(envelope)
        } else {
            None
        }
    }

    /// Checks that an acknowledged entry is durable, in the log or in a snapshot.
    fn check_acknowledgement(&self, reply: &Envelope, acknowledged: Index) -> Option<String> {
        let to = reply.to.node;
        let durable = self.index.max(self.in_snapshot);
        (acknowledged > durable).then(|| {
            format!(
                "it acknowledged entry {acknowledged} to node {to}, and only entry {durable} was durable"
            )
        })
    }

    /// Checks that a granted vote is durable, unless its term began before the recording.
    fn check_vote(&self, reply: &Envelope) -> Option<String> {
        let to = reply.to.node;
        let term = reply.session.term;
        let granted = Vote {
            term,
            voted_for: Some(reply.to),
        };
        (term > self.begun && self.vote != Some(granted)).then(|| {
            format!("its vote for node {to} in term {term} was sent before it was durable")
        })
    }

    /// Checks that the term and the own vote of a candidate are durable, unless that term began before the recording.
    fn check_campaign(&self, request: &Envelope) -> Option<String> {
        let term = request.session.term;
        // A node that its own log has removed campaigns without voting for itself.
        let is_durable = self.vote.is_some_and(|vote| {
            vote.term == term
                && vote
                    .voted_for
                    .is_none_or(|member| member == request.from.member)
        });
        (term > self.begun && !is_durable)
            .then(|| format!("it asked for votes in term {term} before its own vote was durable"))
    }
}
