//! The polls of remote clients for events and members, which wait at the port until there is news.
//!
//! Invariant: events are read only when their connection has room for them, so a slow client has no queue here.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Wake, Waker};

use bytes::Bytes;
use mio::Token;
use raft_core::replica::{Batch, Filter, Position, WatchRefusal};
use raft_core::{Span, Time};

use crate::base::inbox::Wakeup;
use crate::remote::calls::{WAIT_MAX, encode, encode_events};
use crate::remote::protocol::Answer;
use crate::server::feed::Subscription;
use crate::types::retry::Failure;
use crate::types::roster::Roster;

/// The memory that counts for a poll besides its filter.
const POLL_BYTES: usize = 256;

/// The subject of a poll.
pub(super) enum Wanted {
    Events(Position, Filter),
    /// A roster with another checksum.
    Roster(u32),
}

pub(super) struct Poll {
    pub(super) token: Token,
    pub(super) id: u64,
    wanted: Wanted,
    due: Time,
    /// Whether its position has passed events that the filter leaves out.
    has_advanced: bool,
}

impl Poll {
    pub(super) fn new(token: Token, id: u64, wanted: Wanted, wait: Span, now: Time) -> Self {
        // Polls end together, and up to a quarter early, so that all are looked at only a few times in one wait.
        let wait = wait.min(WAIT_MAX);
        let (end, step) = ((now + wait).0, (wait.0 / 8).next_power_of_two());
        let due = Time(end - end % step);
        Self {
            token,
            id,
            wanted,
            due,
            has_advanced: false,
        }
    }

    pub(super) const fn bytes(&self) -> usize {
        match &self.wanted {
            Wanted::Events(_, Filter::Key(key) | Filter::Prefix(key)) => POLL_BYTES + key.len(),
            Wanted::Roster(_) => POLL_BYTES,
        }
    }
}

/// Tells the thread of the port that the feed has changed.
struct Changed(AtomicBool, Arc<Wakeup>);

impl Wake for Changed {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Ordering::SeqCst);
        self.1.notify();
    }
}

/// The polls for one replica.
pub(super) struct Polls {
    pub(super) subscription: Subscription,
    changed: Arc<Changed>,
    /// The latest roster, and the checksum of its encoding.
    pub(super) roster: Arc<Roster>,
    checksum: u32,
    /// Polls that were not looked at yet, and those that were, oldest first.
    pub(super) fresh: Vec<Poll>,
    pub(super) parked: Vec<Poll>,
    /// When to look at the parked ones even if the feed has not changed.
    pub(super) look_at: Option<Time>,
    /// Whether one of them waits for memory.
    pub(super) lacks_room: bool,
}

impl Polls {
    pub(super) fn new(subscription: Subscription, wakeup: &Arc<Wakeup>) -> Self {
        Self {
            subscription,
            changed: Arc::new(Changed(AtomicBool::new(true), Arc::clone(wakeup))),
            roster: Arc::default(),
            checksum: 0,
            fresh: Vec::new(),
            parked: Vec::new(),
            look_at: None,
            lacks_room: false,
        }
    }

    /// Returns whether [`Polls::take_due`] has anything to do.
    pub(super) fn is_due(&self, now: Time) -> bool {
        let is_time = self.look_at.is_some_and(|at| at <= now);
        is_time || !self.fresh.is_empty() || self.changed.0.load(Ordering::SeqCst)
    }

    /// Removes the polls that may have an answer now.
    pub(super) fn take_due(&mut self, now: Time) -> Vec<Poll> {
        let has_changed = self.changed.0.swap(false, Ordering::SeqCst);
        if has_changed {
            self.subscription
                .register(&Waker::from(Arc::clone(&self.changed)));
            self.roster = Arc::clone(&self.subscription.state().roster);
            let checksum = crc32fast::hash(&encode(&*self.roster, &[]));
            if core::mem::replace(&mut self.checksum, checksum) != checksum {
                // Subscribers learn their progress now: a new member has no events before its snapshot, and this one may go.
                self.parked.iter_mut().for_each(|poll| poll.due = now);
            }
        }
        if !has_changed && self.look_at.is_none_or(|at| now < at) {
            return core::mem::take(&mut self.fresh);
        }
        (self.look_at, self.lacks_room) = (None, false);
        self.parked.append(&mut self.fresh);
        core::mem::take(&mut self.parked)
    }

    /// Returns the answer to a poll, unless it has to wait. `has_room` tells whether its connection can take events.
    pub(super) fn answer(&mut self, poll: &mut Poll, has_room: bool, now: Time) -> Option<Answer> {
        let is_over = poll.due <= now;
        let refused = |failure, why: WatchRefusal| Some(Answer::Failed(failure, why.to_string()));
        let reply = |reply: Bytes| Some(Answer::reply(reply, Failure::Refused));
        let (after, filter) = match &mut poll.wanted {
            Wanted::Roster(known) if *known == self.checksum && !is_over => return None,
            Wanted::Roster(_) => return reply(encode(&*self.roster, &[])),
            Wanted::Events(after, filter) => (after, filter),
        };
        self.lacks_room |= !has_room;
        let read = has_room.then(|| self.subscription.state().read(*after, filter));
        // Another server may not have the events that this one has passed, so the client learns of them before a refusal.
        let read = read.filter(|read| read.is_ok() || !poll.has_advanced);
        let is_over = is_over || has_room && (read.is_none() || !self.roster.is_current);
        let batch = read.unwrap_or(Ok(Batch {
            events: Vec::new(),
            end: *after,
            has_more: false,
        }));
        match batch {
            Ok(batch) if batch.events.is_empty() && !batch.has_more && !is_over => {
                poll.has_advanced |= core::mem::replace(after, batch.end) != batch.end;
                None
            }
            Err(why @ (WatchRefusal::CutOff | WatchRefusal::WrongState)) => {
                refused(Failure::NotDone, why)
            }
            // A server with a later program may emit events.
            Err(why @ WatchRefusal::NoEvents) => refused(Failure::NotHere, why),
            Ok(_) | Err(WatchRefusal::Behind { .. } | WatchRefusal::OtherCluster { .. }) => {
                reply(encode_events(&batch))
            }
        }
    }

    pub(super) fn park(&mut self, poll: Poll) {
        self.look_at = Some(self.look_at.map_or(poll.due, |at| at.min(poll.due)));
        self.parked.push(poll);
    }
}
