//! Keeps the history of a node, and passes the recordings that it saves by itself to the recorder.

use raft_core::record::Kind;
use raft_core::{Alert, RequestId, Time};

use super::calls::Call;
use super::{Group, SendMachine};
use crate::error::{ClientError, StopError};
use crate::runtime::front::Front;
use crate::runtime::main_loop::io::Io;
use crate::runtime::member_state::ABANDONED_AFTER;
use crate::runtime::report::incidents::{AROUND, Pending, occasion};
use crate::runtime::report::recorder::Job;
use crate::runtime::request::AdminOutcome;
use crate::storage::folder::saved_recordings::Cause;

impl<S: SendMachine, F: Front<S>> Group<'_, S, F> {
    /// Looks at the node, and passes on what is new.
    #[cold]
    pub(crate) fn keep_history(&mut self, io: &mut Io) {
        let now = io.now;
        let view = io.view(self.replica.status());
        let troubles = self.replica.troubles(now, ABANDONED_AFTER);
        let no_room = self.state.front.status().no_room;
        self.state
            .reporter
            .update_journal(&view, &troubles, no_room);
        for note in self.state.front.take_notes() {
            self.state.reporter.journal.add(note);
        }
        let next = &mut self.state.autosave.next;
        if let Some((since, reason)) = self.state.reporter.journal.take_incident() {
            let due = now + AROUND;
            next.get_or_insert(Pending { due, since, reason });
        }
        if next.as_ref().is_some_and(|next| next.due <= now) {
            self.save_incident(io);
        }
        self.write_notes(io, false);
    }

    fn write_notes(&mut self, io: &mut Io, all: bool) {
        let notes = self.state.reporter.journal.take(io.now, all);
        if !notes.is_empty() {
            io.recorder.send(Job::Note(notes));
        }
    }

    fn save_incident(&mut self, io: &mut Io) {
        let Some(Pending { since, reason, .. }) = self.state.autosave.next.take() else {
            return;
        };
        if self.state.autosave.admit_incident(io.now) {
            self.save(io, Cause::Incident, since, &reason);
        } else {
            let text = "saved no recording of the incident: there are too many";
            self.state.reporter.journal.note(io.now, Kind::Remark, text);
        }
    }

    /// Saves all latest calls if an alert shows that a promise was broken.
    #[cold]
    pub(crate) fn record_alert(&mut self, io: &mut Io, alert: &Alert) {
        if self.state.autosave.admit_alert(alert, io.now) {
            self.save(io, Cause::BrokenPromise, Time(0), &alert.to_string());
        }
    }

    /// Saves all latest calls of a node that is about to end, and waits for that.
    #[cold]
    pub(crate) fn record_now(&self, io: &Io, reason: &str) {
        if let Some(job) = self.saving(io, Cause::BrokenPromise, Time(0), reason) {
            io.recorder.complete(job);
        }
    }

    fn save(&self, io: &mut Io, cause: Cause, since: Time, reason: &str) {
        if let Some(job) = self.saving(io, cause, since, reason) {
            io.recorder.send(job);
        }
    }

    /// Returns the job that saves the calls from shortly before a time on, if the node has a data folder and a recording.
    fn saving(&self, io: &Io, cause: Cause, since: Time, reason: &str) -> Option<Job> {
        if !io.recorder.is_running() {
            return None;
        }
        let since = Time(since.0.saturating_sub(AROUND.0));
        let (start, pieces) = self.replica.recording(&occasion(reason), since)?;
        Some(Job::Save(cause, start, pieces))
    }

    /// Completes the history of a server that stops.
    #[cold]
    pub(crate) fn end_history(&mut self, io: &mut Io) {
        self.keep_history(io);
        let (text, is_clean) = match &io.stopping {
            // The text of a panic may have data of clients.
            Some(Err(StopError::Machine(_))) => {
                ("stopped: its state machine failed".to_string(), false)
            }
            Some(Err(error)) => (format!("stopped: {error}"), false),
            Some(Ok(())) | None => ("stopped".to_string(), true),
        };
        self.write_notes(io, true);
        self.save_incident(io);
        self.state
            .reporter
            .journal
            .note(io.now, Kind::Stopped, text);
        self.write_notes(io, true);
        if is_clean {
            self.save(io, Cause::Stop, io.now, "the node stopped");
        }
    }

    /// Answers a request with an attachment from the data folder, which another thread reads.
    pub(super) fn read_history(
        &mut self,
        io: &mut Io,
        request: RequestId,
        number: usize,
    ) -> Result<(), ClientError> {
        if !io.recorder.is_running() {
            // Servers in memory and hosts have no history.
            self.answer_admin(io, request, Ok(AdminOutcome::Recorded(Vec::new())));
            return Ok(());
        }
        self.keep_history(io);
        self.write_notes(io, true);
        let outlet = self.state.outlet.clone();
        let answer = move |pieces| {
            outlet.send(Call::Read(request, pieces));
        };
        let is_sent = io.recorder.send(Job::Read(number, Box::new(answer)));
        is_sent.then_some(()).ok_or(ClientError::Overloaded)
    }
}
