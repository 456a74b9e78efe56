//! A copy of a node's events and members, from which all subscribers of a replica read.
//!
//! The thread `raft-events` updates the copies that have subscribers, and wakes these. It runs while there are any, and a host
//! has one for all its replicas.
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

use crate::base::clock;
use crate::base::mutex::lock;
use crate::base::threads::spawn;
use crate::runtime::group::publisher::Update;
use crate::runtime::group::replies::Completion;

/// The size of a batch for a subscriber.
const BATCH_BYTES: usize = 1 << 20;
/// The interval at which the age of the copies is checked.
const CHECK: Duration = Duration::from_millis(250);

/// The copy, shared by a server and its clients. No code of the program runs under the lock.
#[derive(Default)]
pub(crate) struct Feed(Mutex<State>, Arc<Feeds>);

/// The thread that some feeds share. It ends when none of them has its sender.
#[derive(Default)]
pub(crate) struct Feeds(Mutex<Weak<Sender<Note>>>);

/// A message to the thread, about the feed with a key.
enum Note {
    /// Follow the feed. The function asks its node for the next update.
    Follow(usize, Arc<Feed>, Box<dyn Fn() + Send>),
    /// The update; `None` if the node has stopped.
    Answered(usize, Option<Update>),
}

#[derive(Default)]
pub(crate) struct State {
    /// `None` before the first update.
    log: Option<Result<EventLog, WatchRefusal>>,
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
    /// Whether the copy was not followed for some time since its last update.
    is_outdated: bool,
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
        self.log.is_some() && !self.is_outdated
    }

    pub(crate) fn log(&self) -> Result<&EventLog, WatchRefusal> {
        let log = self.log.as_ref().filter(|_| !self.is_outdated);
        let log = log.ok_or(WatchRefusal::CutOff)?;
        log.as_ref().map_err(|refusal| *refusal)
    }

    /// Takes an update, if there is one. Returns whether subscribers have to look again.
    fn update(&mut self, update: Option<Update>) -> bool {
        let mut roster = MemberList::clone(&self.roster);
        let before = self.log().map(EventLog::latest);
        if let Some(update) = update {
            let log = self.log.take().and_then(Result::ok);
            self.log = Some(update.events.map(|(start, batch)| {
                let mut log = log.unwrap_or(EventLog::new(start));
                log.forget(start);
                // A node that was not asked for some time may begin again with its first event.
                let known = log.latest();
                let new = batch
                    .events
                    .into_iter()
                    .filter(|event| event.position > known);
                log.extend(new, batch.end);
                log
            }));
            roster.cluster = update.cluster;
            roster.members = update.members.unwrap_or(roster.members);
            self.current_until = update.current_until;
            self.is_outdated = false;
            self.request_timeout = Some(update.request_timeout);
        }
        roster.is_current =
            clock::now() < self.current_until && !self.has_stopped && !self.is_outdated;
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
                    ask();
                    followed.insert(key, (feed, ask));
                }
                Ok(Note::Answered(key, update)) => match followed[&key].0.take(update) {
                    true => followed[&key].1(),
                    false => drop(followed.remove(&key)),
                },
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
        ask: impl Fn(Completion<Update>) + Send + 'static,
    ) -> io::Result<Subscription> {
        let mut state = lock(&self.0);
        if !state.is_followed {
            let thread = self.1.thread()?;
            let key = Arc::as_ptr(self).addr();
            let sender = Arc::clone(&thread);
            let ask = move || {
                let sender = Arc::clone(&sender);
                let answer = move |update| drop(sender.send(Note::Answered(key, update)));
                ask(Completion::call(move |update| answer(update.ok())));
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
        if state.subscribers == 0 && !has_stopped {
            state.is_followed = false;
            state.is_outdated = true;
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
        self.state().subscribers -= 1;
        let _former = self.state().wakers.remove(&self.1);
    }
}
