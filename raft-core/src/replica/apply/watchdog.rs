//! The detection of a task that does not return. Its node then gives up leadership, and leaves elections to others.
//!
//! Invariant: the node counts its state machine as hanging only while that very task runs.

use crate::primitives::{Span, Time};
use crate::replica::{Replica, StateMachine};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Watchdog {
    #[default]
    Off,
    /// A task has begun. The replica knows only the time of its last input, which may be long ago, so this is a first look.
    Armed(Time),
    /// The task hangs if it has not returned by this time.
    Running(Time),
    Expired,
}

impl Watchdog {
    pub(crate) const fn next_deadline(self) -> Option<Time> {
        match self {
            Self::Armed(due) | Self::Running(due) => Some(due),
            Self::Off | Self::Expired => None,
        }
    }
}

impl<S: StateMachine> Replica<S> {
    /// Returns whether a [`Task`](crate::replica::Task) has had the state machine for longer than
    /// [`request_timeout`](crate::Options::request_timeout). A leader then transfers its leadership to a healthy voter.
    #[must_use]
    pub fn is_hanging(&self) -> bool {
        self.watchdog == Watchdog::Expired
    }

    /// Returns whether the task that has the state machine has been slow, even if it does not hang.
    pub(crate) fn is_call_slow(&self) -> bool {
        match self.watchdog {
            Watchdog::Off => false,
            Watchdog::Armed(due) => due <= self.now,
            Watchdog::Running(_) | Watchdog::Expired => true,
        }
    }

    pub(crate) fn arm_watchdog(&mut self) {
        self.watchdog = Watchdog::Armed(self.now + self.options.overdue_after());
    }

    pub(crate) fn stop_watchdog(&mut self) {
        if core::mem::take(&mut self.watchdog) == Watchdog::Expired {
            self.node.note_machine_hangs(false);
        }
    }

    pub(crate) fn tick_watchdog(&mut self) {
        match self.watchdog {
            Watchdog::Armed(due) if due <= self.now => {
                let rest = Span(self.options.request_timeout.0 - self.options.overdue_after().0);
                self.watchdog = Watchdog::Running(self.now + rest);
            }
            Watchdog::Running(due) if due <= self.now => {
                self.watchdog = Watchdog::Expired;
                self.node.note_machine_hangs(true);
            }
            Watchdog::Off | Watchdog::Armed(_) | Watchdog::Running(_) | Watchdog::Expired => {}
        }
    }
}
