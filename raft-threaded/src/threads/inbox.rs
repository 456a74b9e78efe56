//! Bounded channels to the driving thread, which wake it only if it may be asleep.
//!
//! Invariant: each item that was sent is either received, or dropped together with the inbox, even if senders remain.
//! So a client that waits for its request to be dropped does not wait forever.

use std::io;

use super::sync::{
    Arc, AtomicU8, AtomicUsize, Backoff, Ordering, Receiver, Registry, Sender, Token, TrySendError,
    Waker, bounded,
};

/// The sending side. Clones share the channel.
#[derive(Debug)]
pub(crate) struct Outlet<T> {
    sender: Sender<T>,
    gate: Arc<Gate>,
    /// `None` if the receiver polls the inbox anyway.
    pub(super) wakeup: Option<Arc<Wakeup>>,
}

impl<T> Clone for Outlet<T> {
    fn clone(&self) -> Self {
        Self {
            sender: self.sender.clone(),
            gate: Arc::clone(&self.gate),
            wakeup: self.wakeup.clone(),
        }
    }
}

/// The receiving side, which belongs to the thread with the poller.
#[derive(Debug)]
pub(crate) struct Inbox<T> {
    receiver: Receiver<T>,
    gate: Arc<Gate>,
}

/// Whether the inbox is closed, and the number of threads that are sending. Without it, an item sent while the
/// receiver is dropped would stay in the channel until the last sender is dropped.
#[derive(Debug, Default)]
struct Gate(AtomicUsize);

/// The bit that marks the inbox as closed.
const CLOSED: usize = 1;
/// The increment for each sending thread.
const SENDER: usize = 2;

impl Gate {
    /// Registers a sending thread, or returns `None` if the inbox is closed.
    fn enter(&self) -> Option<Sending<'_>> {
        let sending = Sending(self);
        let before = self.0.fetch_add(SENDER, Ordering::SeqCst);
        (before & CLOSED == 0).then_some(sending)
    }

    fn close(&self) {
        self.0.fetch_or(CLOSED, Ordering::SeqCst);
    }

    /// Returns whether the inbox is closed and no thread is sending.
    fn is_deserted(&self) -> bool {
        self.0.load(Ordering::SeqCst) == CLOSED
    }
}

/// Registration of a sending thread, until it is dropped.
struct Sending<'a>(&'a Gate);

impl Drop for Sending<'_> {
    fn drop(&mut self) {
        self.0.0.fetch_sub(SENDER, Ordering::SeqCst);
    }
}

/// Wakes the driving thread. A wake-up is the most expensive part of sending, so one serves any number of items, and
/// none is needed while the thread is awake.
#[derive(Debug)]
pub(crate) struct Wakeup {
    state: AtomicU8,
    waker: Waker,
}

/// The thread is checking its inboxes.
const AWAKE: u8 = 0;
/// An item was sent since the thread began to check.
const NOTIFIED: u8 = 1;
/// The thread waits in its poller.
const ASLEEP: u8 = 2;

impl Wakeup {
    pub(crate) fn new(registry: &Registry, token: Token) -> io::Result<Arc<Self>> {
        Ok(Arc::new(Self {
            state: AtomicU8::new(AWAKE),
            waker: Waker::new(registry, token)?,
        }))
    }

    pub(crate) fn notify(&self) {
        if self.state.swap(NOTIFIED, Ordering::SeqCst) == ASLEEP {
            // If this fails, the poller wakes at its next deadline.
            let _ = self.waker.wake();
        }
    }

    /// Wakes the thread even if it was already notified.
    pub(crate) fn wake(&self) {
        self.state.swap(NOTIFIED, Ordering::SeqCst);
        let _ = self.waker.wake();
    }

    /// Clears the notification. Call this before checking the inboxes, so that later items notify again.
    pub(crate) fn clear(&self) {
        self.state.swap(AWAKE, Ordering::SeqCst);
    }

    /// Returns whether an item was sent since the last [`Wakeup::clear`].
    pub(crate) fn is_notified(&self) -> bool {
        self.state.load(Ordering::Relaxed) == NOTIFIED
    }

    /// Marks the thread as asleep, before it waits in the poller. Returns false if an item was sent since the last
    /// [`Wakeup::clear`].
    pub(crate) fn sleep(&self) -> bool {
        let asleep = self
            .state
            .compare_exchange(AWAKE, ASLEEP, Ordering::SeqCst, Ordering::SeqCst);
        asleep.is_ok()
    }
}

/// Creates a channel with the given capacity whose senders notify `wakeup`.
pub(crate) fn inbox<T>(capacity: usize, wakeup: &Arc<Wakeup>) -> (Outlet<T>, Inbox<T>) {
    with_wakeup(capacity, Some(Arc::clone(wakeup)))
}

/// Creates a channel without a [`Wakeup`], for items that a thread sends to itself.
pub(crate) fn silent<T>(capacity: usize) -> (Outlet<T>, Inbox<T>) {
    with_wakeup(capacity, None)
}

fn with_wakeup<T>(capacity: usize, wakeup: Option<Arc<Wakeup>>) -> (Outlet<T>, Inbox<T>) {
    let (sender, receiver) = bounded(capacity);
    let gate = Arc::new(Gate::default());
    let inbox = Inbox {
        receiver,
        gate: Arc::clone(&gate),
    };
    let outlet = Outlet {
        sender,
        gate,
        wakeup,
    };
    (outlet, inbox)
}

impl<T> Outlet<T> {
    /// Sends an item; blocks while the channel is full. Returns false if the inbox is closed.
    pub(crate) fn send(&self, thing: T) -> bool {
        let Some(sending) = self.gate.enter() else {
            return false;
        };
        let sent = self.sender.send(thing).is_ok();
        drop(sending);
        self.notify();
        sent
    }

    /// Sends an item without blocking and without notifying the receiver.
    pub(crate) fn put(&self, thing: T) -> Result<(), TrySendError<T>> {
        let Some(_within) = self.gate.enter() else {
            return Err(TrySendError::Disconnected(thing));
        };
        self.sender.try_send(thing)
    }

    /// Notifies the receiver, if it has a [`Wakeup`].
    pub(crate) fn notify(&self) {
        if let Some(wakeup) = &self.wakeup {
            wakeup.notify();
        }
    }
}

impl<T> Inbox<T> {
    /// Returns the next item, if any.
    pub(crate) fn take(&self) -> Option<T> {
        self.receiver.try_recv().ok()
    }

    /// Refuses further items, and passes those that were sent to `dispose`.
    pub(crate) fn close(&self, mut dispose: impl FnMut(T)) {
        self.gate.close();
        let backoff = Backoff::new();
        loop {
            // Check this before draining: until then, a sender may still add an item, or wait for the capacity that
            // is freed here.
            let deserted = self.gate.is_deserted();
            while let Some(thing) = self.take() {
                dispose(thing);
            }
            if deserted {
                return;
            }
            backoff.snooze();
        }
    }
}

impl<T> Drop for Inbox<T> {
    fn drop(&mut self) {
        self.close(drop);
    }
}
