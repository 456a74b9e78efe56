//! The log lane of one replica: performs its tasks, and decides when the disk is full and when it has space again.
//!
//! Read first: "A full disk" in `docs/wal-format.md`.
//!
//! Invariant: no task is lost, and a replica that was told of a full disk accepts commands again only if a whole segment is
//! there for them.

use alloc::collections::VecDeque;
use alloc::vec::Vec;
use core::fmt;

use crate::event::Input;
use crate::primitives::StorageId;
use crate::wal::disk::{Disk, DiskError, unless_full};
use crate::wal::space::backlog::{Backlog, Step, Stored};
use crate::wal::space::room::Room;

use super::Wal;
use super::event::LaneEvent;
use super::task::LogTask;

/// A [`Wal`] with the tasks that wait for it, and with a reserve for a full disk. A
/// An [`Engine`](crate::engine::Engine) makes the following calls for you.
///
/// [`push`](Self::push) any number of tasks, then call [`sync`](Self::sync), and pass its events on. Repeat that at once while
/// [`has_work`](Self::has_work). Call [`maintain`](Self::maintain) between syncs until the lane
/// [is prepared](Self::is_prepared). While it [is delayed](Self::is_delayed), call both from time to time.
pub struct LogLane<D: Disk> {
    wal: Wal<D>,
    /// The tasks that were not tried yet.
    tasks: VecDeque<LogTask>,
    /// The tasks that have had no space.
    backlog: Backlog,
    /// The reports that are true after the next sync.
    persisted: Option<Input>,
    persisted_ahead: Option<Input>,
    /// The new store id after a wipe that is not reported yet.
    wiped: Option<StorageId>,
    blocked: Blocked,
    /// Set from the report of a full disk until the report that there is space again.
    full: Option<Full>,
    preparation: Preparation,
    maintenance_error: Option<DiskError>,
    /// The segment in which [`LaneEvent::RunningOut`] was reported, until the next one is prepared.
    warned_in: Option<u64>,
}

/// The tasks that found no space at the last attempt to write or to sync.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Blocked {
    Nothing,
    /// Those in the backlog. New tasks may still go ahead of them.
    Backlog,
    /// A sync or a wipe, which no other task can pass.
    Everything,
}

/// The last report of a full disk.
#[derive(Clone, Copy, Debug)]
struct Full {
    needed_bytes: u64,
    /// The segment that had no space.
    segment: u64,
}

/// The state of the reserve and of the next segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Preparation {
    Unfinished,
    /// The last step failed.
    Delayed,
    /// Both are ready, as long as this segment is written.
    DoneIn(u64),
}

/// The result of an attempt to perform a queued task.
enum Attempt {
    Done,
    /// The task has to wait in the backlog.
    NoSpace,
    /// The task stays at the front of the queue, until after the next sync or until there is space.
    Later,
}

impl<D: Disk> LogLane<D> {
    /// Creates the lane of a log that was just opened.
    pub fn new(mut wal: Wal<D>) -> Self {
        wal.keeps_reserve = true;
        Self {
            wal,
            tasks: VecDeque::new(),
            backlog: Backlog::default(),
            persisted: None,
            persisted_ahead: None,
            wiped: None,
            blocked: Blocked::Nothing,
            full: None,
            preparation: Preparation::Unfinished,
            maintenance_error: None,
            warned_in: None,
        }
    }

    /// Returns the log, for its counters.
    pub const fn wal(&self) -> &Wal<D> {
        &self.wal
    }

    /// Returns the log, for reads and for [`Wal::rest`]. Changes have to go through [`LogLane::push`].
    pub const fn wal_mut(&mut self) -> &mut Wal<D> {
        &mut self.wal
    }

    /// Returns the log, to close it. Tasks that wait are dropped.
    pub fn into_wal(self) -> Wal<D> {
        self.wal
    }

    /// Queues a task. From a [`LogTask::Wipe`] on, nothing may write to the snapshot store.
    pub fn push(&mut self, task: LogTask) {
        self.tasks.push_back(task);
    }

    /// Writes the tasks that have space to the disk, without a sync.
    ///
    /// # Errors
    ///
    /// As [`LogLane::sync`].
    ///
    /// # Panics
    ///
    /// As [`LogLane::sync`].
    pub fn write(&mut self) -> Result<(), DiskError> {
        self.perform()?;
        if self.is_syncing() {
            let written = self.wal.write();
            self.unless_stalled(written)?;
        }
        Ok(())
    }

    /// Makes the tasks that have space durable with one sync, up to about 8 MiB of them.
    ///
    /// # Errors
    ///
    /// The error of the disk; a full disk causes an event instead. No task is lost, and the call may be repeated unless
    /// [`Wal::has_failed`]. The events that were added are valid.
    ///
    /// # Panics
    ///
    /// If a task does not fit the log: see [`Wal::append`], [`Wal::compact`] and [`Wal::wipe`].
    pub fn sync(&mut self, events: &mut Vec<LaneEvent>) -> Result<(), DiskError> {
        // An error is returned only at the end, because the tasks before it are still synced and reported.
        let performed = self.perform();
        if let Some(store) = self.wiped.take() {
            events.push(LaneEvent::Input(Input::Wiped { store }));
        }

        if self.is_syncing() {
            let synced = self.wal.sync();
            if self.unless_stalled(synced)? {
                let reports = [self.persisted.take(), self.persisted_ahead.take()];
                events.extend(reports.into_iter().flatten().map(LaneEvent::Input));
            }
        }

        performed?;
        if self.is_blocked() {
            self.report_full(events);
        } else {
            self.report_space(events);
        }
        Ok(())
    }

    /// Does one short step of preparing the reserve and the next segment.
    ///
    /// # Errors
    ///
    /// The error of the disk, if [`Wal::has_failed`]. Other errors only delay the work: a write that needs it fails by itself.
    /// [`LogLane::maintenance_error`] returns them.
    pub fn maintain(&mut self, events: &mut Vec<LaneEvent>) -> Result<(), DiskError> {
        self.maintenance_error = None;
        self.preparation = match self.wal.maintain() {
            Ok(true) => Preparation::Unfinished,
            Ok(false) => Preparation::DoneIn(self.segment()),
            Err(error) if self.wal.has_failed() => return Err(error),
            Err(DiskError::Full { .. }) => {
                self.report_running_out(events);
                Preparation::Delayed
            }
            Err(error) => {
                self.maintenance_error = Some(error);
                Preparation::Delayed
            }
        };
        self.report_space(events);
        Ok(())
    }

    /// Returns the error that has delayed the latest [`LogLane::maintain`], unless it was a full disk.
    pub const fn maintenance_error(&self) -> Option<&DiskError> {
        self.maintenance_error.as_ref()
    }

    /// Returns whether [`LogLane::sync`] can make progress now.
    pub fn has_work(&self) -> bool {
        let is_due = !self.tasks.is_empty() || self.is_syncing();
        self.wiped.is_some() || (is_due && self.blocked != Blocked::Everything)
    }

    /// Returns whether records were appended that the next sync makes durable.
    pub const fn is_syncing(&self) -> bool {
        self.persisted.is_some() || self.persisted_ahead.is_some()
    }

    /// Returns whether all tasks are done and reported.
    pub fn is_idle(&self) -> bool {
        let is_reported = !self.is_syncing() && self.wiped.is_none();
        self.tasks.is_empty() && self.backlog.is_empty() && is_reported
    }

    /// Returns whether a task waits for space, or the replica has not yet been told that there is space again.
    pub const fn is_full(&self) -> bool {
        self.is_blocked() || self.full.is_some()
    }

    /// Returns whether the reserve and the next segment are ready.
    pub fn is_prepared(&self) -> bool {
        // A compaction may have given the spare up for the next snapshot.
        self.preparation == Preparation::DoneIn(self.segment()) && self.wal.spare.is_some()
    }

    /// Returns whether tasks or the next segment wait for the disk, and should be tried again after a pause.
    pub fn is_delayed(&self) -> bool {
        self.is_blocked() || self.preparation == Preparation::Delayed
    }

    /// Returns whether the last attempt to write or to sync found no space.
    const fn is_blocked(&self) -> bool {
        !matches!(self.blocked, Blocked::Nothing)
    }

    /// Returns the number of the segment that is being written.
    const fn segment(&self) -> u64 {
        self.wal.current.seed.number
    }

    /// Appends the records of the tasks that have space, up to one that has to wait for a sync. Then tries the backlog.
    fn perform(&mut self) -> Result<(), DiskError> {
        self.blocked = Blocked::Nothing;
        while !self.tasks.is_empty() {
            // Records stay in memory until they are synced, so their total is limited.
            if self.is_syncing() && self.wal.current.is_batch_full() {
                break;
            }
            match self.attempt_first()? {
                Attempt::Done => drop(self.tasks.pop_front()),
                Attempt::NoSpace => self.move_first_to_backlog(),
                Attempt::Later => break,
            }
        }

        let is_backlog_done = unless_full(self.perform_backlog())?.is_some();
        if !is_backlog_done && self.blocked == Blocked::Nothing {
            self.blocked = Blocked::Backlog;
        }
        Ok(())
    }

    /// Tries to perform the first queued task. It stays in the queue, so that an error loses nothing.
    #[inline]
    fn attempt_first(&mut self) -> Result<Attempt, DiskError> {
        let Some(task) = self.tasks.front() else {
            return Ok(Attempt::Later);
        };
        let result = match task {
            // While tasks wait for space, the backlog decides which ones may pass them.
            LogTask::Persist(_) | LogTask::Compact(_) if !self.backlog.is_empty() => {
                return Ok(Attempt::NoSpace);
            }
            // These tasks sync by themselves. The reports for earlier writes need not wait for them.
            LogTask::Compact(_) | LogTask::Wipe(_) if self.is_syncing() => {
                return Ok(Attempt::Later);
            }
            LogTask::Persist(persist) => {
                let appended = self.wal.append_with(persist, Room::of(persist));
                appended.map(|()| self.persisted = Some(persist.persisted()))
            }
            LogTask::Compact(log) => self.wal.compact(log),
            &LogTask::Wipe(store) => return self.wipe(store),
        };
        Ok(match unless_full(result)? {
            Some(()) => Attempt::Done,
            None => Attempt::NoSpace,
        })
    }

    /// Wipes the store. Without space, the wipe holds up all later tasks, because they are those of the new store.
    fn wipe(&mut self, store: StorageId) -> Result<Attempt, DiskError> {
        // The waiting tasks are those of the old store.
        self.backlog = Backlog::default();
        let wiped = self.wal.wipe(store);
        if !self.unless_stalled(wiped)? {
            return Ok(Attempt::Later);
        }
        self.wiped = Some(store);
        Ok(Attempt::Done)
    }

    /// Lets the first queued task wait for space.
    fn move_first_to_backlog(&mut self) {
        match self.tasks.pop_front() {
            Some(LogTask::Persist(persist)) => self.backlog.push(persist),
            Some(LogTask::Compact(log)) => self.backlog.compact(log),
            Some(LogTask::Wipe(_)) | None => {
                unreachable!("only writes and compactions wait in the backlog")
            }
        }
    }

    /// Appends what the backlog has space for, and notes the reports for it. Returns [`DiskError::Full`] if anything still waits.
    fn perform_backlog(&mut self) -> Result<(), DiskError> {
        let stored = Stored {
            commit: self.wal.state.hard_state.commit,
            last: self.wal.last,
        };
        self.backlog.perform(stored, |step| {
            match step {
                Step::Compact(log) => self.wal.compact(log)?,
                Step::Write(persist, room) => {
                    // A long backlog would otherwise be in memory twice.
                    if self.wal.current.is_batch_full() {
                        self.wal.sync()?;
                    }
                    self.wal.append_with(persist, room)?;
                    self.persisted = Some(persist.persisted());
                }
                Step::Ahead(head) => {
                    self.wal.append_with(head, Room::Urgent)?;
                    self.persisted_ahead = Some(head.persisted_ahead());
                }
            }
            Ok(())
        })
    }

    /// Takes the result of a step that no task can pass, and returns whether it had space. If not, all tasks are blocked.
    fn unless_stalled(&mut self, result: Result<(), DiskError>) -> Result<bool, DiskError> {
        let has_space = unless_full(result)?.is_some();
        if !has_space {
            self.blocked = Blocked::Everything;
        }
        Ok(has_space)
    }

    /// Reports that the disk is full, and how much space must be free, when that changes.
    fn report_full(&mut self, events: &mut Vec<LaneEvent>) {
        // The report matters more than its number, so an error does not prevent it.
        let needed_bytes = self.wal.needed_bytes().unwrap_or(0);
        if self.full.map(|full| full.needed_bytes) != Some(needed_bytes) {
            events.push(LaneEvent::Full(needed_bytes));
        }
        let segment = self.segment();
        self.full = Some(Full {
            needed_bytes,
            segment,
        });
    }

    /// Asks for a snapshot once in each segment. On a full disk it asks each time, because an earlier request may have come
    /// too soon to free anything.
    fn report_running_out(&mut self, events: &mut Vec<LaneEvent>) {
        let segment = self.segment();
        let is_new = self.warned_in != Some(segment);
        self.warned_in = Some(segment);

        if self.full.is_some() {
            self.report_full(events);
        }
        if is_new || self.full.is_some() {
            events.push(LaneEvent::RunningOut);
        }
    }

    /// Ends the full state once there is a whole segment for commands. In a smaller one, the replica would be full again a
    /// moment after it accepted commands, or even led.
    fn report_space(&mut self, events: &mut Vec<LaneEvent>) {
        let is_prepared = self.is_prepared();
        let has_ended = match self.full {
            Some(full) => {
                let is_in_new_segment = self.segment() > full.segment && !self.wal.is_cramped();
                !self.is_blocked() && (is_prepared || is_in_new_segment)
            }
            // A mere warning ends once the next segment is ready.
            None => is_prepared && self.warned_in.is_some(),
        };

        if is_prepared {
            self.warned_in = None;
        }
        if has_ended {
            self.full = None;
            events.push(LaneEvent::Available);
        }
    }
}

impl<D: Disk> fmt::Debug for LogLane<D> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut fields = f.debug_struct("LogLane");
        fields.field("tasks", &self.tasks.len());
        fields.field("full", &self.full).finish_non_exhaustive()
    }
}
