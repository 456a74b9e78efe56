//! The pending actions of a run, ordered by time.

use std::collections::BTreeSet;

use raft_core::{GroupId, NodeId, Time};

/// An action that the plan or an earlier action scheduled.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Act {
    Begin(usize),
    End(usize),
    Ask(usize),
    RollBack(usize),
    Restart(NodeId),
    AskAt(NodeId, u64),
    Again(u64),
    /// Restores the normal speed of a disk.
    Hasten(NodeId),
    /// Lets the members agree on the versions of the state machine.
    Agree,
    /// Copies all disks, so that a disk can go back to this moment after the faults.
    CopyDisks,
    Create(GroupId),
    Recreate(GroupId),
}

impl Act {
    pub(super) const fn creates(self) -> bool {
        matches!(self, Self::Create(_) | Self::Recreate(_))
    }
}

/// All pending actions, and the time of the next one.
#[derive(Debug)]
pub(super) struct Agenda {
    acts: BTreeSet<(Time, Act)>,
    pub(super) next: Time,
}

impl Default for Agenda {
    fn default() -> Self {
        Self {
            acts: BTreeSet::new(),
            next: Time(u64::MAX),
        }
    }
}

impl Agenda {
    pub(super) fn insert(&mut self, at: Time, act: Act) {
        self.acts.insert((at, act));
        self.look();
    }

    pub(super) fn pop(&mut self) -> Option<(Time, Act)> {
        let first = self.acts.pop_first();
        self.look();
        first
    }

    pub(super) fn retain(&mut self, keep: impl FnMut(&(Time, Act)) -> bool) {
        self.acts.retain(keep);
        self.look();
    }

    pub(super) fn clear(&mut self) {
        self.retain(|_| false);
    }

    fn look(&mut self) {
        self.next = self.acts.first().map_or(Time(u64::MAX), |(at, _)| *at);
    }
}
