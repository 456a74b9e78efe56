//! The engine's side of the log: it numbers the jobs, and takes their results.
//!
//! Invariant: a wipe reaches the log only when no job on snapshots runs, or a file could reappear
//! after it. No later job overtakes it.

use alloc::vec::Vec;

use super::Engine;
use super::jobs::Lanes;
use super::output::{Notice, Output};
use super::storage::worker::{LogDone, LogJob, LogResult, LogWork, Sequence};
use crate::primitives::StorageId;
use crate::replica::{SnapshotDone, StateMachine};
use crate::wal::LaneEvent;

pub(super) struct LogQueue {
    jobs: Sequence,
    results: Sequence,
    /// The new id of the store, while the wipe waits.
    wipe: Option<StorageId>,
    /// Work behind that wipe, or from outside a drain.
    held: Vec<LogWork>,
}

impl LogQueue {
    pub(super) const fn new(start: u64) -> Self {
        Self {
            jobs: Sequence(start),
            results: Sequence(start),
            wipe: None,
            held: Vec::new(),
        }
    }

    #[inline]
    pub(super) fn push<S: StateMachine>(&mut self, work: LogWork, outputs: &mut Vec<Output<S>>) {
        if self.wipe.is_some() {
            self.hold(work);
        } else {
            outputs.push(Output::Log(LogJob::new(&mut self.jobs, work)));
        }
    }

    /// Keeps work until the end of the next drain.
    pub(super) fn hold(&mut self, work: LogWork) {
        self.held.push(work);
    }

    pub(super) const fn hold_wipe(&mut self, store: StorageId) {
        self.wipe = Some(store);
    }

    /// Hands out the work that was held, unless the wipe still waits.
    #[inline]
    pub(super) fn release<S: StateMachine>(
        &mut self,
        lanes: &mut Lanes<S>,
        outputs: &mut Vec<Output<S>>,
    ) {
        if let Some(store) = self.wipe {
            let Some(eraser) = lanes.take_eraser() else {
                return;
            };
            self.wipe = None;
            self.push(LogWork::Wipe(store, eraser), outputs);
        }
        if !self.held.is_empty() {
            for work in core::mem::take(&mut self.held) {
                self.push(work, outputs);
            }
        }
    }
}

impl<S: StateMachine> Engine<S> {
    #[inline]
    pub(super) fn on_log_done(&mut self, done: LogDone) {
        self.log.results.expect(done.number, "result of the log");
        match done.result {
            LogResult::Lane(event) => {
                if let Some(notice) = notice_of(&event) {
                    self.pending.push(notice.into());
                }
                self.replica.complete(self.now, event);
            }
            LogResult::Verdict(result) => {
                if let Err(error) = &result {
                    self.pending.push(Notice::Record(error.clone()).into());
                }
                let done = SnapshotDone::VerdictStored(result);
                self.replica.complete(self.now, done);
            }
            LogResult::Formation(result) => self.on_formation_stored(result),
        }
    }
}

#[inline]
fn notice_of(event: &LaneEvent) -> Option<Notice> {
    match event {
        LaneEvent::Input(_) | LaneEvent::RunningOut | LaneEvent::Available => None,
        LaneEvent::Full(bytes) => Some(Notice::DiskFull(*bytes)),
        LaneEvent::Warning(warning) => Some(Notice::Log(warning.clone())),
        LaneEvent::Failed(error) => Some(Notice::StorageFailed(error.clone())),
    }
}
