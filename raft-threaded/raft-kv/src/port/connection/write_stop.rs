//! Refuses the rest of a pipeline's writes after one of them has failed for a temporary reason.
//!
//! Otherwise they would take effect as soon as the cluster has recovered, and the client's retry
//! would follow them. Writes that the replica already has keep their own outcome.
//!
//! Invariant: a stop lasts until the error is sent and no further command waits, so that the client
//! may have read the error before its next write. Refusals wait for nothing and pending reads do
//! not count, because a connection that many tasks share may never be without a request.

use raft_core::{Span, Time};

use super::{Connection, Slot, Waiting};
use crate::parse::{Parsed, Routine};
use crate::port::errors::refusal_of_later_writes;
use crate::resp::Reply;

/// The least duration of a stop if the client sends several commands at a time. A pipeline arrives
/// in parts, between which the connection looks idle. Waiting for a silence of this length instead
/// would never let a busy client write again.
const PIPELINE_TIME: Span = Span::from_millis(100);

#[derive(Debug)]
pub(super) struct WriteStop {
    /// The first write that has failed.
    failed: Slot,
    failed_at: Time,
    /// The error for the writes after it.
    refusal: &'static str,
    /// Whether the client has sent a command without waiting for the reply to the one before it.
    is_pipeline: bool,
    /// Whether the error is sent, and all commands that have arrived are taken.
    is_idle: bool,
}

impl Connection {
    /// Notes that the command in `slot` is about to get an error of the cluster. Returns whether
    /// that stops later writes.
    pub(crate) fn stop_writes(&mut self, slot: Slot, error: &Reply, now: Time) -> bool {
        let refusal = refusal_of_later_writes(error).filter(|_| self.replies.may_write(slot));
        let Some(refusal) = refusal else {
            return false;
        };
        let stop = self.write_stop.get_or_insert(WriteStop {
            failed: slot,
            failed_at: now,
            refusal,
            is_pipeline: self.pending > 1 || self.held.is_some(),
            is_idle: false,
        });
        stop.failed = stop.failed.min(slot);
        stop.failed_at = now;
        true
    }

    /// Returns the error for the write in `slot`, if an earlier one has failed.
    pub(crate) fn refusal_of_pending(&self, slot: Slot) -> Option<&'static str> {
        let stop = self.write_stop.as_ref()?;
        (stop.failed < slot).then_some(stop.refusal)
    }

    /// Returns the error for the next command, if it may write and an earlier write has failed.
    pub(crate) fn refusal_of_next(&self, parsed: &Parsed) -> Option<&'static str> {
        let stop = self.write_stop.as_ref()?;
        Waiting::of(parsed)?.may_write().then_some(stop.refusal)
    }

    /// Answers the next command with that error. Like any error of `EXEC`, it ends a transaction.
    pub(crate) fn refuse_write(&mut self, parsed: &Parsed, refusal: &str) {
        let mut error = refusal.to_string();
        let is_exec = matches!(parsed, Parsed::Exec | Parsed::Routine(Routine::Batch(_)));
        if is_exec
            && self.transaction.is_open()
            && let Err(aborted) = self.transaction.exec()
        {
            error = aborted;
        }
        self.answer(Reply::Error(error));
    }

    /// Notes that all encoded replies are sent.
    pub(super) fn note_output_sent(&mut self) {
        let Some(stop) = &mut self.write_stop else {
            return;
        };
        let has_input = self.readable || !self.input.is_empty() || self.partial > 0;
        let has_command = self.held.is_some() || self.transaction.is_open();
        stop.is_idle = self.replies.is_encoded(stop.failed) && !has_input && !has_command;
    }

    /// Notes the arrival of a command, which ends the stop if the connection was idle.
    pub(super) fn resume_writes_if_idle(&mut self, now: Time) {
        let Some(stop) = &mut self.write_stop else {
            return;
        };
        let may_be_incomplete = stop.is_pipeline && now < stop.failed_at + PIPELINE_TIME;
        if stop.is_idle && !may_be_incomplete {
            self.write_stop = None;
        } else {
            stop.is_pipeline = true;
            stop.is_idle = false;
        }
    }
}
