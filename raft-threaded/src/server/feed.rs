//! A copy of a node's events and members, from which all subscribers of a server read.
//!
//! The thread `raft-events` starts with the first subscription. It updates the copy, and wakes the subscribers.
//!
//! Invariant: the node never waits for this lock, and subscribers have only a position here, no queue.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::Waker;
use std::time::Duration;

use crossbeam_channel::{RecvTimeoutError, bounded};
use raft_core::replica::{Batch, EventLog, Filter, MachineFailure, Position, WatchRefusal};
use raft_core::{Span, Time};
use tracing::error;

use crate::base::clock;
use crate::base::mutex::lock;
use crate::base::threads::spawn;
use crate::runtime::group::publisher::Update;
use crate::runtime::group::replies::Completion;
use crate::types::roster::Roster;

/// The size of a batch for a subscriber.
const BATCH_BYTES: usize = 1 << 20;
/// The interval at which the age of the copy is checked while the node sends no update.
const CHECK: Duration = Duration::from_millis(250);

/// The copy, shared by a server and its clients. No code of the program runs under the lock.
#[derive(Default)]
pub(crate) struct Feed(Mutex<State>);

#[derive(Default)]
pub(crate) struct State {
    /// `None` before the first update.
    log: Option<Result<EventLog, WatchRefusal>>,
    pub(crate) roster: Arc<Roster>,
    current_until: Time,
    pub(crate) request_timeout: Option<Span>,
    pub(crate) has_stopped: bool,
    /// The subscribers to wake at the next change.
    wakers: BTreeMap<u64, Waker>,
    subscriptions: u64,
}

impl State {
    /// Returns the selected events after a position.
    pub(crate) fn read(&self, after: Position, filter: &Filter) -> Result<Batch, WatchRefusal> {
        self.log()?
            .read(after, filter, BATCH_BYTES, self.roster.is_current)
    }

    fn log(&self) -> Result<&EventLog, WatchRefusal> {
        let log = self.log.as_ref().ok_or(WatchRefusal::CutOff)?;
        log.as_ref().map_err(|refusal| *refusal)
    }

    /// Takes an update, if there is one. Returns whether subscribers have to look again.
    fn update(&mut self, update: Option<Update>) -> bool {
        let mut roster = Roster::clone(&self.roster);
        let before = self.log().map(EventLog::latest);
        if let Some(update) = update {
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
        roster.is_current = clock::now() < self.current_until && !self.has_stopped;
        let is_new = roster != *self.roster;
        if is_new {
            self.roster = Arc::new(roster);
        }
        // Subscribers of a node that is cut off or wrong count the time.
        let is_fit = self.roster.is_current && before != Err(WatchRefusal::WrongState);
        is_new || !is_fit || before != self.log().map(EventLog::latest)
    }
}

impl Feed {
    /// Adds a subscriber. The first one starts the thread, which gets its updates through `ask`.
    pub(crate) fn subscribe(
        self: &Arc<Self>,
        ask: impl Fn(Completion<Update>) + Send + 'static,
    ) -> io::Result<Subscription> {
        let mut state = lock(&self.0);
        if state.subscriptions == 0 {
            let feed = Arc::clone(self);
            spawn("raft-events", move || feed.run(ask))?;
        }
        state.subscriptions += 1;
        Ok(Subscription(Arc::clone(self), state.subscriptions))
    }

    /// Follows the node until it has stopped.
    fn run(&self, ask: impl Fn(Completion<Update>)) {
        loop {
            let (answer, answered) = bounded(1);
            ask(Completion::call(move |update| drop(answer.send(update))));
            let update = loop {
                match answered.recv_timeout(CHECK) {
                    Ok(update) => break update.ok(),
                    Err(RecvTimeoutError::Timeout) => self.update(None),
                    Err(RecvTimeoutError::Disconnected) => break None,
                }
            };
            if update.is_none() {
                lock(&self.0).has_stopped = true;
                return self.update(None);
            }
            self.update(update);
        }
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

    /// Asks for one wake-up at the next change. Call it before looking at the state.
    pub(crate) fn register(&self, waker: &Waker) {
        let waker = waker.clone();
        // Dropped after the lock is released.
        let _former = self.state().wakers.insert(self.1, waker);
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        let _former = self.state().wakers.remove(&self.1);
    }
}
