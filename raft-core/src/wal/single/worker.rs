//! The owner of a replica's log: it decides when to sync, read, prepare the next segment, and try again.
//!
//! Read first: [`LogLane`], which decides what to do on a full disk.
//!
//! The work is done in rounds of steps. So a driver can pass on the result of a sync before the
//! maintenance begins, and writes without end delay neither reads nor the next segment for long.
//!
//! Invariant: nothing is written after a failure.

use alloc::collections::VecDeque;
use alloc::vec::Vec;
use core::fmt;

use crate::action::ReadLog;
use crate::event::{Input, LogReadOutcome};
use crate::primitives::{Span, Time};
use crate::wal::disk::{Disk, DiskError};

use super::Wal;
use super::event::{LaneEvent, LogWarning};
use super::lane::LogLane;
use super::read_ahead::ReadAhead;
use super::task::LogTask;

/// The pause before an operation of the disk is tried again.
const RETRY_PAUSE: Span = Span::from_millis(200);
/// How long operations are repeated after errors other than a full disk or a shortage.
const RETRY_TIMEOUT: Span = Span::from_millis(10_000);
/// The bytes of records after which the next segment is prepared although the log is busy.
const PREPARE_AFTER_BYTES: u64 = 256 << 10;
/// The time without tasks after which the log gets its idle marker. Under load, the next write would
/// overwrite the marker at once.
const QUIET: Span = Span::from_millis(10);

/// A [`Wal`] with all duties of its driver: it syncs many writes at once, answers reads, prepares
/// the next segment, waits for space, and repeats operations whose failure has lost nothing.
pub struct WalWorker<D: Disk> {
    lane: LogLane<D>,
    reads: VecDeque<ReadLog>,
    ahead: ReadAhead,
    next: Next,
    /// Whether a task or a read has arrived since the present round began.
    is_asked: bool,
    /// The time from which the log counts as idle, unless it gets further work.
    quiet_at: Time,
    /// The time since which reads or writes have failed, although the log is intact.
    failing_since: Option<Time>,
    /// Whether the log ends with an idle marker.
    rests: bool,
    /// The bytes of all records at the last step of preparing the next segment.
    prepared_at: u64,
}

/// The next step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Next {
    /// A new round, which begins with a sync. Without further work, it is due at this time.
    Round(Option<Time>),
    Maintain(Round),
    Read(Round),
    /// Reading ahead, or the idle marker.
    Finish(Round),
    /// The log has failed.
    Nothing,
}

/// The reasons for a round.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Round {
    was_asked: bool,
    has_writes: bool,
}

impl<D: Disk> WalWorker<D> {
    /// Takes a log that was just opened.
    pub fn new(wal: Wal<D>) -> Self {
        Self {
            lane: LogLane::new(wal),
            reads: VecDeque::new(),
            ahead: ReadAhead::default(),
            next: Next::Round(Some(Time(0))),
            is_asked: false,
            quiet_at: Time(0),
            failing_since: None,
            rests: false,
            prepared_at: 0,
        }
    }

    /// Returns the log, for its counters.
    pub const fn wal(&self) -> &Wal<D> {
        self.lane.wal()
    }

    /// Queues a change. Pass them in the order of their actions. From a [`LogTask::Wipe`] on,
    /// nothing may write to the snapshot store.
    pub fn push(&mut self, task: LogTask) {
        self.ahead.follow(&task);
        self.lane.push(task);
        self.is_asked = true;
    }

    /// Queues a read.
    pub fn read(&mut self, read: ReadLog) {
        self.reads.push_back(read);
        self.is_asked = true;
    }

    /// Returns the lane, for its state.
    pub const fn lane(&self) -> &LogLane<D> {
        &self.lane
    }

    /// Writes the changes that have space without a sync, so that a simulator can cut the power in
    /// between. The next step meets the same error, and reports it.
    pub fn write(&mut self) {
        if self.next != Next::Nothing && self.lane.has_work() {
            let before = self.wal().stats();
            let _ = self.lane.write();
            self.rests &= self.wal().stats() == before;
        }
    }

    /// Returns whether a read waits.
    pub fn has_reads(&self) -> bool {
        !self.reads.is_empty()
    }

    /// Returns whether the next step begins with a sync, or the log has failed.
    pub const fn is_between_rounds(&self) -> bool {
        matches!(self.next, Next::Round(_) | Next::Nothing)
    }

    /// Returns whether no change and no read waits, and the disk has space.
    pub fn is_idle(&self) -> bool {
        self.lane.is_idle() && !self.lane.is_full() && self.reads.is_empty()
    }

    /// Returns the time of the next [step](Self::step), which may have passed. Returns `None` if
    /// only new work can cause one, or if the log has failed.
    pub const fn next_deadline(&self) -> Option<Time> {
        match self.next {
            Next::Round(due) if !self.is_asked => due,
            Next::Round(_) | Next::Maintain(_) | Next::Read(_) | Next::Finish(_) => Some(Time(0)),
            Next::Nothing => None,
        }
    }

    /// Does one sync, one read or one short step of maintenance, if any is due. Pass the `events` to
    /// [`Replica::complete`](crate::replica::Replica::complete). The last one of a log that fails is
    /// [`LaneEvent::Failed`].
    ///
    /// Returns whether to call it again before waiting for new work or the
    /// [deadline](Self::next_deadline).
    ///
    /// # Panics
    ///
    /// If a task does not fit the log, because tasks were reordered or left out.
    pub fn step(&mut self, now: Time, events: &mut Vec<LaneEvent>) -> bool {
        if self.next_deadline().is_none_or(|due| now < due) {
            return false;
        }
        let next = match self.next {
            Next::Round(_) => self.sync(events),
            Next::Maintain(round) => self.maintain(round, events),
            Next::Read(round) => self.answer_read(round, events),
            Next::Finish(round) => Ok(self.finish(now, round, events)),
            Next::Nothing => return false,
        };
        match next {
            Ok(next) => {
                self.next = next;
                !matches!(next, Next::Round(_)) || self.is_asked
            }
            Err(error) => {
                self.next = self.after_error(now, error, events);
                self.is_asked && self.next != Next::Nothing
            }
        }
    }

    /// Closes the log cleanly. Changes that wait are dropped, and a log that has failed is left as
    /// it is.
    ///
    /// # Errors
    ///
    /// The error of the disk. The next start still recovers all that was reported as durable.
    pub fn close(self) -> Result<(), DiskError> {
        if self.next == Next::Nothing {
            return Ok(());
        }
        self.lane.into_wal().close()
    }

    /// Begins a round: writes and syncs the tasks that have space.
    fn sync(&mut self, events: &mut Vec<LaneEvent>) -> Result<Next, DiskError> {
        let round = Round {
            was_asked: core::mem::take(&mut self.is_asked),
            has_writes: self.lane.has_work(),
        };
        if !self.lane.is_idle() {
            // Entries that were read in advance while a task waited may be replaced by it.
            if self.lane.is_full() {
                self.ahead.forget();
            }
            let before = self.wal().stats();
            let synced = self.lane.sync(events);
            // Each record overwrites the idle marker.
            self.rests &= self.wal().stats() == before;
            synced?;
            // One sync takes a limited amount, and ends before a compaction.
            self.is_asked = self.lane.has_work();
        }
        Ok(Next::Maintain(round))
    }

    /// Prepares the next segment step by step, while the log is idle or when that becomes urgent.
    fn maintain(&mut self, round: Round, events: &mut Vec<LaneEvent>) -> Result<Next, DiskError> {
        let written = self.wal().stats().bytes;
        if !round.has_writes || written - self.prepared_at > PREPARE_AFTER_BYTES {
            self.prepared_at = written;
            let was_failing = self.lane.maintenance_error().is_some();
            self.lane.maintain(events)?;
            if !was_failing && let Some(error) = self.lane.maintenance_error() {
                events.push(LogWarning::NotPrepared(error.clone()).into());
            }
        }
        Ok(self.read_or_finish(round))
    }

    fn read_or_finish(&self, round: Round) -> Next {
        if self.reads.is_empty() {
            Next::Finish(round)
        } else {
            Next::Read(round)
        }
    }

    /// Answers the first read. If that fails, it stays queued.
    fn answer_read(
        &mut self,
        round: Round,
        events: &mut Vec<LaneEvent>,
    ) -> Result<Next, DiskError> {
        if let Some(read) = self.reads.front() {
            let outcome = self.ahead.read(read, self.lane.wal_mut())?;
            let index = read.from;
            let file = || self.wal().file_of(index);
            let warning = match outcome {
                LogReadOutcome::Entries(_) => None,
                LogReadOutcome::Damaged => {
                    let file = file().unwrap_or_default();
                    Some(LogWarning::Damaged { file, index })
                }
                // Entries that a snapshot covers count as compacted if they are damaged.
                LogReadOutcome::Compacted => {
                    file().map(|file| LogWarning::OldPartDamaged { file, index })
                }
            };
            events.extend(warning.map(LaneEvent::from));
            let ticket = read.ticket;
            events.push(LaneEvent::Input(Input::LogRead { ticket, outcome }));
            self.reads.pop_front();
        }
        // Readers that keep asking must not hold up a vote.
        if self.lane.has_work() {
            return Ok(Next::Finish(round));
        }
        Ok(self.read_or_finish(round))
    }

    /// Ends a round without errors, and plans the next one.
    fn finish(&mut self, now: Time, round: Round, events: &mut Vec<LaneEvent>) -> Next {
        self.failing_since = None;
        if round.was_asked {
            self.quiet_at = now + QUIET;
            // A task that waits may replace the entries.
            if self.lane.is_idle() {
                self.ahead.look(self.lane.wal_mut());
            }
        } else if now >= self.quiet_at && !self.is_asked {
            self.rest(events);
        }

        Next::Round(if self.lane.is_delayed() {
            Some(now + RETRY_PAUSE)
        } else if self.lane.has_work() || !self.lane.is_prepared() {
            Some(now)
        } else {
            (!self.rests).then_some(self.quiet_at)
        })
    }

    /// Writes the idle marker. With it, recovery detects damage to the last records instead of taking
    /// them for a torn tail.
    fn rest(&mut self, events: &mut Vec<LaneEvent>) {
        self.ahead.forget();
        let is_preparing = !self.lane.is_prepared() && !self.lane.is_delayed();
        if self.rests || is_preparing || self.lane.is_syncing() {
            return;
        }
        self.rests = true;
        // If this has harmed the log, the next write fails and reports that.
        if let Err(error) = self.lane.wal_mut().rest() {
            events.push(LogWarning::NoIdleMarker(error).into());
        }
    }

    /// Plans another attempt if the error has left the log intact, and has not lasted too long.
    fn after_error(&mut self, now: Time, error: DiskError, events: &mut Vec<LaneEvent>) -> Next {
        // A shortage passes by itself, however long it lasts. A halt would outlast it.
        let is_shortage = self.wal().disk.is_shortage(&error);
        let since = self.failing_since.filter(|_| !is_shortage).unwrap_or(now);
        if self.wal().has_failed() || now >= since + RETRY_TIMEOUT {
            events.push(LaneEvent::Failed(error));
            return Next::Nothing;
        }
        if self.failing_since.replace(since).is_none() {
            events.push(LogWarning::Retrying(error).into());
        }
        // A read can fail for long, and the last write needs its marker meanwhile.
        if !self.is_asked {
            self.rest(events);
        }
        Next::Round(Some(now + RETRY_PAUSE))
    }
}

impl<D: Disk> fmt::Debug for WalWorker<D> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("WalWorker")
            .field("lane", &self.lane)
            .field("reads", &self.reads)
            .field("next", &self.next)
            .finish_non_exhaustive()
    }
}
