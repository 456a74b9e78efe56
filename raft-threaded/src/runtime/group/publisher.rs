//! Passes the events and the members of a replica to the thread that serves subscribers.
//!
//! Invariant: that thread asks for one update at a time, so the work of the node does not depend on the subscribers.

use raft_core::replica::{Batch, EventLog, Filter, Position, Replica, StateMachine, WatchRefusal};
use raft_core::{ClusterId, Event, Input, Member, NodeId, Options, RoleKind, Span, Time};

use super::replies::Completion;
use crate::address::{complete_address, parse_address};

/// Each member with the address of its client port, if that is known.
type Members = Vec<(NodeId, Option<String>)>;

/// The size of the events in one update. Their keys and values are shared, not copied.
const UPDATE_BYTES: usize = 16 << 20;

/// The changes of a replica since the last update.
pub(crate) struct Update {
    /// The start of the replica's events, and those that the thread lacks.
    pub(crate) events: Result<(Position, Batch), WatchRefusal>,
    pub(crate) cluster: ClusterId,
    /// The members, if they have changed.
    pub(crate) members: Option<Members>,
    pub(crate) current_until: Time,
    pub(crate) request_timeout: Span,
}

type Directory = Vec<(Member, Option<String>)>;

/// Sends an update when the replica has news, and once in an election timeout.
pub(crate) struct Publisher {
    pub(super) waiting: Option<Completion<Update>>,
    /// The members with their addresses for clients, if they have changed since the last update.
    pub(super) members: Option<Directory>,
    due: Time,
    /// The end of the events that the asking thread has.
    pub(super) received: Option<Position>,
    /// The latest event at the last update, and whether the node was current.
    seen: (Result<Position, WatchRefusal>, bool),
    /// The latest event of which the peers were told.
    shared: Option<Position>,
    election_timeout: Span,
    request_timeout: Span,
}

impl Publisher {
    pub(super) const fn new(options: &Options) -> Self {
        Self {
            waiting: None,
            members: None,
            due: Time(0),
            received: None,
            shared: None,
            seen: (Err(WatchRefusal::CutOff), false),
            election_timeout: options.election_timeout,
            request_timeout: options.request_timeout,
        }
    }

    /// Returns whether it has a subscriber. After an update, the next request for one arrives before it is due.
    pub(super) fn is_used(&self, now: Time) -> bool {
        self.waiting.is_some() || self.due > now
    }

    pub(crate) fn next_deadline(&self) -> Option<Time> {
        self.waiting.is_some().then_some(self.due)
    }

    /// Lets a leader tell its peers of the commit of new events at once. Their subscribers would wait for the next heartbeat.
    #[inline]
    pub(crate) fn share_commit<S: StateMachine>(&mut self, at: Time, replica: &mut Replica<S>) {
        let latest = replica.event_log().map(EventLog::latest).ok();
        if core::mem::replace(&mut self.shared, latest) != latest
            && replica.status().role == RoleKind::Leader
        {
            for peer in replica.status().configuration.members() {
                let input = Input::CommitAwaited { peer };
                replica.handle(Event { at, input });
            }
        }
    }

    pub(crate) fn publish<S: StateMachine>(&mut self, now: Time, replica: &Replica<S>) {
        if self.waiting.is_none() {
            return;
        }
        let members = self.members.take();
        let members = members.map(|members| with_whole_addresses(members, replica));
        let current_until = replica.current_until();
        let latest = replica.event_log().map(EventLog::latest);
        let state = (latest, now < current_until);
        let has_news = state != self.seen || members.is_some() || self.due <= now;
        let Some(waiting) = self.waiting.take_if(|_| has_news) else {
            return;
        };
        let events = replica.event_log().and_then(|log| {
            let read = |after| log.read(after, &Filter::ALL, UPDATE_BYTES, true);
            let next = self.received.and_then(|end| read(end).ok());
            Ok((log.start(), next.map_or_else(|| read(log.start()), Ok)?))
        });
        let batch = events.as_ref().ok().map(|(_, batch)| batch);
        self.seen = state;
        let has_more = batch.is_some_and(|batch| batch.has_more);
        self.due = if has_more {
            now
        } else {
            now + self.election_timeout
        };
        waiting.end(Ok(Update {
            events,
            cluster: replica.identity().cluster,
            members,
            current_until,
            request_timeout: self.request_timeout,
        }));
    }
}

/// Completes the advertised addresses by the hosts of those for peers.
fn with_whole_addresses<S: StateMachine>(members: Directory, replica: &Replica<S>) -> Members {
    let members = members.into_iter();
    let peers = &replica.status().configuration.addresses;
    let complete = |member, address: String| {
        parse_address(&complete_address(&address, peers.get(&member))?).ok()
    };
    let members = members.map(|(member, at)| (member.node, at.and_then(|at| complete(member, at))));
    members.collect()
}
