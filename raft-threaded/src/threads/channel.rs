//! Channels for messages that are not sent for each request.
//!
//! The compiler generates all of crossbeam's channel for each type of message. These channels box
//! their messages, and so share one copy. Otherwise they behave like those of crossbeam.
//!
//! Invariant: a channel contains only messages of the type of its two ends.

use std::any::Any;
use std::fmt;
use std::marker::PhantomData;
use std::time::Duration;

pub(crate) use crossbeam_channel::{RecvError, RecvTimeoutError, TryRecvError};

type Message = Box<dyn Any + Send>;

pub(crate) struct Sender<T> {
    boxed: crossbeam_channel::Sender<Message>,
    message: PhantomData<fn(T) -> T>,
}

pub(crate) struct Receiver<T> {
    boxed: crossbeam_channel::Receiver<Message>,
    message: PhantomData<fn(T) -> T>,
}

/// A message was dropped, because the channel had no receiver or no room in time.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct NotSent;

/// Returns a channel that holds at most `capacity` messages.
pub(crate) fn bounded<T>(capacity: usize) -> (Sender<T>, Receiver<T>) {
    let (sender, receiver) = crossbeam_channel::bounded(capacity);
    (Sender::of(sender), Receiver::of(receiver))
}

/// Returns a channel that holds any number of messages.
pub(crate) fn unbounded<T>() -> (Sender<T>, Receiver<T>) {
    let (sender, receiver) = crossbeam_channel::unbounded();
    (Sender::of(sender), Receiver::of(receiver))
}

impl<T> Sender<T> {
    const fn of(boxed: crossbeam_channel::Sender<Message>) -> Self {
        Self {
            boxed,
            message: PhantomData,
        }
    }
}

impl<T: Send + 'static> Sender<T> {
    pub(crate) fn send(&self, message: T) -> Result<(), NotSent> {
        self.boxed.send(Box::new(message)).map_err(|_| NotSent)
    }

    pub(crate) fn try_send(&self, message: T) -> Result<(), NotSent> {
        self.boxed.try_send(Box::new(message)).map_err(|_| NotSent)
    }

    pub(crate) fn send_timeout(&self, message: T, timeout: Duration) -> Result<(), NotSent> {
        let sent = self.boxed.send_timeout(Box::new(message), timeout);
        sent.map_err(|_| NotSent)
    }
}

impl<T> Receiver<T> {
    const fn of(boxed: crossbeam_channel::Receiver<Message>) -> Self {
        Self {
            boxed,
            message: PhantomData,
        }
    }
}

impl<T: 'static> Receiver<T> {
    pub(crate) fn len(&self) -> usize {
        self.boxed.len()
    }

    pub(crate) fn recv(&self) -> Result<T, RecvError> {
        self.boxed.recv().map(unbox)
    }

    pub(crate) fn try_recv(&self) -> Result<T, TryRecvError> {
        self.boxed.try_recv().map(unbox)
    }

    pub(crate) fn recv_timeout(&self, timeout: Duration) -> Result<T, RecvTimeoutError> {
        self.boxed.recv_timeout(timeout).map(unbox)
    }

    /// Waits for each message, until no sender is left.
    pub(crate) fn iter(&self) -> impl Iterator<Item = T> {
        self.boxed.iter().map(unbox)
    }

    /// Returns the messages that have arrived.
    pub(crate) fn try_iter(&self) -> impl Iterator<Item = T> {
        self.boxed.try_iter().map(unbox)
    }
}

impl<T> Clone for Sender<T> {
    fn clone(&self) -> Self {
        Self::of(self.boxed.clone())
    }
}

impl<T> Clone for Receiver<T> {
    fn clone(&self) -> Self {
        Self::of(self.boxed.clone())
    }
}

impl<T> fmt::Debug for Sender<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.boxed.fmt(f)
    }
}

impl<T> fmt::Debug for Receiver<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.boxed.fmt(f)
    }
}

fn unbox<T: 'static>(message: Message) -> T {
    *message.downcast().expect("both ends have the same type")
}
