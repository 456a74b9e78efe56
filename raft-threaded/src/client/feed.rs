//! A copy of a node's events and members, from which all subscribers of a replica read.
//!
//! The thread `raft-events` updates the copies that have subscribers, and wakes these. It ends soon after the last one, and a
//! host has one for all its replicas.
//!
//! Invariant: the node never waits for this lock, and subscribers have only a position here, no queue.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::task::Waker;
use std::time::Duration;

use crossbeam_channel::{Receiver, RecvTimeoutError, Sender, unbounded};
use raft_core::remote::MemberList;
use raft_core::replica::{Batch, EventLog, Filter, MachineFailure, Position, WatchRefusal};
use raft_core::{Span, Time};
use tracing::error;

use crate::mutex::lock;
use crate::os::clock;
use crate::runtime::group::publisher::Update;
use crate::runtime::group::replies::Completion;
use crate::threads::spawn;

/// The size of a batch for a subscriber.
const BATCH_BYTES: usize = 1 << 20;
/// The interval at which the age of the copies is checked.
const CHECK: Duration = Duration::from_millis(250);
/// How long a copy outlasts its subscribers, because the next poll of a remote one subscribes again. It is dropped then, or it
/// would hold events that its node has evicted.
const LINGER: Span = Span::from_secs(1);

/// The copy, shared by a server and its clients. No code of the program runs under the lock.
#[derive(Default)]
pub(crate) struct Feed(Mutex<State>, Arc<Feeds>);

/// The thread that some feeds share. It ends when none of them has its sender.
#[derive(Default)]
pub(crate) struct Feeds(Mutex<Weak<Sender<Note>>>);

/// A message to the thread, about the feed with a key.
enum Note {
    /// Follow the feed. The function asks its node for the update after a position.
    Follow(usize, Arc<Feed>, Box<dyn Fn(Option<Position>) + Send>),
    /// The update; `None` if the node has stopped.
    Answered(usize, Option<Update>),
}

#[derive(Default)]
pub(crate) struct State {
    /// `None` before the first update since it is followed.
    log: Option<Result<EventLog, WatchRefusal>>,
    /// The end of that log.
    received: Option<Position>,
    pub(crate) roster: Arc<MemberList>,
    current_until: Time,
    pub(crate) request_timeout: Option<Span>,
    pub(crate) has_stopped: bool,
    /// The subscribers to wake at the next change.
    wakers: BTreeMap<u64, Waker>,
    /// The number of subscriptions so far, and of those that remain.
    subscriptions: u64,
    subscribers: usize,
    /// Whether the thread has the feed, or had it until the node stopped.
    is_followed: bool,
    /// The time until which it is followed without subscribers.
    lingers_until: Time,
    /// Whether a subscriber has to look again even without a change.
    has_retry: bool,
}

impl State {
    /// Returns the selected events after a position.
    pub(crate) fn read(&self, after: Position, filter: &Filter) -> Result<Batch, WatchRefusal> {
        self.log()?
            .read(after, filter, BATCH_BYTES, self.roster.is_current)
    }

    /// Returns whether the copy has had an update since it is followed.
    pub(crate) const fn is_known(&self) -> bool {
        self.log.is_some()
    }

    pub(crate) fn log(&self) -> Result<&EventLog, WatchRefusal> {
        let log = self.log.as_ref().ok_or(WatchRefusal::CutOff)?;
        log.as_ref().map_err(|refusal| *refusal)
    }

    /// Takes an update, if there is one. Returns whether subscribers have to look again.
    fn update(&mut self, update: Option<Update>) -> bool {
        let mut roster = MemberList::clone(&self.roster);
        let before = self.log().map(EventLog::latest);
        if let Some(update) = update {
            self.received = update.events.as_ref().ok().map(|(_, batch)| batch.end);
            let log = self.log.take().and_then(Result::ok);
            self.log = Some(update.events.map(|(start, batch)| {
                let mut log = log.unwrap_or(EventLog::new(start));
                log.forget(start);
                log.extend(batch.events, batch.end);
                log
            }));
            roster.cluster = update.cluster;
            roster.members = update.members.unwrap_or(roster.members);
            self.current_until = update.current_until;
            self.request_timeout = Some(update.request_timeout);
        }
        roster.is_current =
            clock::now() < self.current_until && !self.has_stopped && self.is_known();
        let is_new = roster != *self.roster;
        if is_new {
            self.roster = Arc::new(roster);
        }
        // Subscribers of a node that is cut off or wrong count the time.
        let is_fit = self.roster.is_current && before != Err(WatchRefusal::WrongState);
        let has_retry = core::mem::take(&mut self.has_retry);
        is_new || has_retry || !is_fit || before != self.log().map(EventLog::latest)
    }
}

impl Feeds {
    /// Returns the sender to the thread, and starts that if necessary.
    fn thread(&self) -> io::Result<Arc<Sender<Note>>> {
        let mut running = lock(&self.0);
        if let Some(sender) = running.upgrade() {
            return Ok(sender);
        }
        let (sender, notes) = unbounded();
        spawn("raft-events", move || Self::run(&notes))?;
        let sender = Arc::new(sender);
        *running = Arc::downgrade(&sender);
        Ok(sender)
    }

    /// Keeps one request for an update under way for each feed.
    fn run(notes: &Receiver<Note>) {
        let mut followed = BTreeMap::new();
        let mut check_at = clock::after(CHECK);
        loop {
            match notes.recv_timeout(clock::until(check_at)) {
                Ok(Note::Follow(key, feed, ask)) => {
                    ask(None);
                    followed.insert(key, (feed, ask));
                }
                Ok(Note::Answered(key, update)) => {
                    let (feed, ask) = &followed[&key];
                    if feed.take(update) {
                        let received = lock(&feed.0).received;
                        ask(received);
                    } else {
                        followed.remove(&key);
                    }
                }
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => return,
            }
            if check_at <= clock::now() {
                followed.values().for_each(|(feed, _)| feed.update(None));
                check_at = clock::after(CHECK);
            }
        }
    }
}

impl Feed {
    /// Creates a feed that shares its thread with others.
    pub(crate) fn among(feeds: &Arc<Feeds>) -> Self {
        Self(Mutex::default(), Arc::clone(feeds))
    }

    /// Adds a subscriber. While there are any, the thread gets updates through `ask`.
    pub(crate) fn subscribe(
        self: &Arc<Self>,
        ask: impl Fn(Option<Position>, Completion<Update>) + Send + 'static,
    ) -> io::Result<Subscription> {
        let mut state = lock(&self.0);
        if !state.is_followed {
            let thread = self.1.thread()?;
            let key = Arc::as_ptr(self).addr();
            let sender = Arc::clone(&thread);
            let ask = move |received| {
                let sender = Arc::clone(&sender);
                let answer = move |update| drop(sender.send(Note::Answered(key, update)));
                ask(
                    received,
                    Completion::call(move |update| answer(update.ok())),
                );
            };
            let _ = thread.send(Note::Follow(key, Arc::clone(self), Box::new(ask)));
            state.is_followed = true;
        }
        state.subscriptions += 1;
        state.subscribers += 1;
        Ok(Subscription(Arc::clone(self), state.subscriptions))
    }

    /// Takes the answer of the node, which has none if it has stopped. Returns whether to ask again.
    fn take(&self, update: Option<Update>) -> bool {
        let has_stopped = update.is_none();
        lock(&self.0).has_stopped = has_stopped;
        self.update(update);
        let mut state = lock(&self.0);
        if state.subscribers == 0 && !has_stopped && state.lingers_until <= clock::now() {
            state.is_followed = false;
            state.log = None;
            state.update(None);
        }
        state.is_followed && !has_stopped
    }

    fn update(&self, update: Option<Update>) {
        let mut state = lock(&self.0);
        if !state.update(update) {
            return;
        }
        let wakers = core::mem::take(&mut state.wakers);
        drop(state);
        for waker in wakers.into_values() {
            if let Err(panic) = MachineFailure::catch("Waker::wake", || waker.wake()) {
                error!("cannot wake a subscriber: {panic}");
            }
        }
    }
}

/// A reader of a [`Feed`].
pub(crate) struct Subscription(Arc<Feed>, u64);

impl Subscription {
    pub(crate) fn state(&self) -> MutexGuard<'_, State> {
        lock(&self.0.0)
    }

    /// Lets the next check of the copy's age count as a change.
    pub(crate) fn wake_soon(&self) {
        self.state().has_retry = true;
    }

    /// Asks for one wake-up at the next change. Call it before looking at the state.
    pub(crate) fn register(&self, waker: &Waker) {
        let waker = waker.clone();
        // Dropped after the lock is released.
        let _former = self.state().wakers.insert(self.1, waker);
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        self.state().lingers_until = clock::now() + LINGER;
        self.state().subscribers -= 1;
        let _former = self.state().wakers.remove(&self.1);
    }
}
