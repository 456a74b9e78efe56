//! Replacements for the synchronization types of `src/threads/inbox.rs`, which run under the scheduler of `shuttle`.

use std::collections::VecDeque;
use std::io;

pub(crate) use crossbeam_channel::TrySendError;
pub(crate) use mio::Token;
pub(crate) use shuttle::sync::atomic::{AtomicU8, AtomicUsize, Ordering};
pub(crate) use shuttle::sync::{Arc, Condvar, Mutex};

/// Whether a poller was woken.
#[derive(Clone, Debug, Default)]
pub(crate) struct Registry(Arc<(Mutex<bool>, Condvar)>);

/// A poller, on which one thread waits until it is woken.
pub(crate) struct Poller(Registry);

impl Poller {
    pub(crate) fn new() -> Self {
        Self(Registry::default())
    }

    pub(crate) const fn registry(&self) -> &Registry {
        &self.0
    }

    /// Waits for a wake-up, which may have happened before the call.
    pub(crate) fn poll(&mut self) {
        let (woken, changed) = &*self.0.0;
        let mut woken = woken.lock().unwrap();
        while !*woken {
            woken = changed.wait(woken).unwrap();
        }
        *woken = false;
    }
}

#[derive(Debug)]
pub(crate) struct Waker(Registry);

impl Waker {
    #[expect(clippy::unnecessary_wraps, reason = "the real waker can fail")]
    pub(crate) fn new(registry: &Registry, _token: Token) -> io::Result<Self> {
        Ok(Self(registry.clone()))
    }

    #[expect(clippy::unnecessary_wraps, reason = "the real waker can fail")]
    pub(crate) fn wake(&self) -> io::Result<()> {
        let (woken, changed) = &*self.0.0;
        *woken.lock().unwrap() = true;
        changed.notify_one();
        Ok(())
    }
}

#[derive(Debug, Default)]
pub(crate) struct Backoff;

impl Backoff {
    pub(crate) fn new() -> Self {
        Self
    }

    #[expect(clippy::unused_self, reason = "the real backoff has a state")]
    pub(crate) fn snooze(&self) {
        shuttle::thread::yield_now();
    }
}

/// A bounded channel. After its receiver is dropped, it keeps its contents until all senders are dropped.
#[derive(Debug)]
struct Channel<T> {
    state: Mutex<State<T>>,
    changed: Condvar,
}

#[derive(Debug)]
struct State<T> {
    things: VecDeque<T>,
    capacity: usize,
    has_receiver: bool,
}

pub(crate) fn bounded<T>(capacity: usize) -> (Sender<T>, Receiver<T>) {
    let state = Mutex::new(State {
        things: VecDeque::new(),
        capacity,
        has_receiver: true,
    });
    let changed = Condvar::new();
    let channel = Arc::new(Channel { state, changed });
    (Sender(Arc::clone(&channel)), Receiver(channel))
}

#[derive(Debug)]
pub(crate) struct Sender<T>(Arc<Channel<T>>);

impl<T> Clone for Sender<T> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<T> Sender<T> {
    pub(crate) fn try_send(&self, thing: T) -> Result<(), TrySendError<T>> {
        let mut state = self.0.state.lock().unwrap();
        if !state.has_receiver {
            Err(TrySendError::Disconnected(thing))
        } else if state.things.len() >= state.capacity {
            Err(TrySendError::Full(thing))
        } else {
            state.things.push_back(thing);
            Ok(())
        }
    }

    pub(crate) fn send(&self, mut thing: T) -> Result<(), TrySendError<T>> {
        loop {
            match self.try_send(thing) {
                Err(TrySendError::Full(back)) => thing = back,
                done => return done,
            }
            let state = self.0.state.lock().unwrap();
            if state.has_receiver && state.things.len() >= state.capacity {
                drop(self.0.changed.wait(state).unwrap());
            }
        }
    }
}

#[derive(Debug)]
pub(crate) struct Receiver<T>(Arc<Channel<T>>);

impl<T> Receiver<T> {
    pub(crate) fn try_recv(&self) -> Result<T, ()> {
        let thing = self.0.state.lock().unwrap().things.pop_front();
        self.0.changed.notify_all();
        thing.ok_or(())
    }
}

impl<T> Drop for Receiver<T> {
    fn drop(&mut self) {
        self.0.state.lock().unwrap().has_receiver = false;
        self.0.changed.notify_all();
    }
}
