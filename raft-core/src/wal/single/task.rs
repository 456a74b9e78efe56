//! The tasks of the log lane, and the use of the last space on a nearly full disk.
//!
//! Invariant: entries never take the last space, unless a task queued behind them frees space or is a vote.

use alloc::collections::VecDeque;

use crate::action::{CompactLog, Persist};
use crate::primitives::StorageId;
use crate::wal::disk::{Disk, DiskError};
use crate::wal::space::room::Room;

use super::Wal;

/// A task of the log lane, made from the action of the same name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LogTask {
    /// Make a write durable.
    Persist(Persist),
    /// Compact the log.
    Compact(CompactLog),
    /// Remove all data and give the store a new id.
    Wipe(StorageId),
}

impl LogTask {
    /// Returns whether the task frees space, or other nodes wait for it.
    fn is_urgent(&self) -> bool {
        match self {
            Self::Persist(persist) => persist.snapshot.is_some() || Room::of(persist) > Room::Whole,
            Self::Compact(_) | Self::Wipe(_) => true,
        }
    }
}

impl<D: Disk> Wal<D> {
    /// Performs the first of the waiting tasks; the caller then removes it from the queue.
    ///
    /// A write is durable after the next [`Wal::sync`]; a compaction and a wipe sync themselves. A
    /// [`LogLane`](crate::wal::LogLane) keeps the queue for you, and also works on a disk without any free space.
    ///
    /// # Errors
    ///
    /// [`DiskError::Full`] if there is no space: keep the tasks in their order and try the first one again later.
    /// Entries leave the last space to the next snapshot, unless a later task frees space or is a vote. After any
    /// other error the task may be tried again, unless [`Wal::has_failed`].
    ///
    /// # Panics
    ///
    /// If the first task does not fit the log: see [`Wal::append`], [`Wal::compact`] and [`Wal::wipe`].
    pub fn perform(&mut self, waiting: &VecDeque<LogTask>) -> Result<(), DiskError> {
        match waiting.front() {
            Some(LogTask::Persist(persist)) => match self.append(persist) {
                Err(DiskError::Full { .. }) if waiting.iter().any(LogTask::is_urgent) => {
                    self.append_with(persist, Room::Scarce)
                }
                appended => appended,
            },
            Some(LogTask::Compact(compact)) => self.compact(compact),
            Some(LogTask::Wipe(store)) => self.wipe(*store),
            None => Ok(()),
        }
    }
}
