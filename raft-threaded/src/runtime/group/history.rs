//! Keeps the history of a node, and saves the recordings of its incidents and of its stop.

use std::path::Path;

use raft_core::record::{Archive, Kind};
use raft_core::{RequestId, Span, Time};

use super::calls::Call;
use super::{Group, Hosted};
use crate::runtime::front::Front;
use crate::runtime::main_loop::io::Io;
use crate::runtime::report::incidents::occasion;
use crate::runtime::report::recorder::Job;
use crate::runtime::request::AdminOutcome;
use crate::storage::folder::history::{self, INCIDENT, STOP};
use crate::types::error::{ClientError, StopError};
use crate::types::standing::ABANDONED_AFTER;

/// The time before the beginning of an incident that its recording has at least, and that after it was noticed.
const AROUND: Span = Span::from_millis(2_000);
/// The mean interval between recordings of incidents, and how far a burst may be ahead of it. Many would burden the disk.
const INTERVAL: Span = Span::from_millis(60_000);
const BURST: Span = Span::from_millis(600_000);

/// The next recording of an incident.
#[derive(Debug, Default)]
pub(crate) struct Autosave {
    /// When it is due, when the incident began, and its cause.
    pub(crate) next: Option<(Time, Time, String)>,
    /// The time up to which earlier ones have used their share.
    used_until: Time,
}

impl<S: Hosted, F: Front<S>> Group<'_, S, F> {
    /// Looks at the node, and passes on what is new.
    #[cold]
    pub(crate) fn keep_history(&mut self, io: &mut Io) {
        let (now, view) = (io.now, io.view(self.replica.status()));
        let troubles = self.replica.troubles(now, ABANDONED_AFTER);
        let no_room = self.state.front.served().no_room;
        self.state
            .reporter
            .update_journal(&view, &troubles, no_room);
        for error in self.state.front.take_failed() {
            self.state.reporter.journal.note(now, Kind::Failed, error);
        }
        let next = &mut self.state.autosave.next;
        if let Some((since, cause)) = self.state.reporter.journal.take_incident() {
            next.get_or_insert((now + AROUND, since, cause));
        }
        if next.as_ref().is_some_and(|(due, ..)| *due <= now) {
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
        let Some((_, since, cause)) = self.state.autosave.next.take() else {
            return;
        };
        if self.state.autosave.used_until > io.now + BURST {
            let text = "saved no recording of the incident: there are too many";
            return self.state.reporter.journal.note(io.now, Kind::Remark, text);
        }
        self.state.autosave.used_until = self.state.autosave.used_until.max(io.now) + INTERVAL;
        self.save(io, INCIDENT, since, &cause);
    }

    fn save(&self, io: &mut Io, end: &'static str, since: Time, reason: &str) {
        let since = Time(since.0.saturating_sub(AROUND.0));
        if io.resources.data().is_some()
            && let Some((start, pieces)) = self.replica.recording_since(&occasion(reason), since)
        {
            io.recorder.send(Job::Save(end, start, pieces));
        }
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
            self.save(io, STOP, io.now, "the node stopped");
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
        self.write_notes(io, true);
        let outlet = self.state.outlet.clone();
        let read = move |data: &Path| {
            // A file may be removed meanwhile, and an empty attachment says that it cannot be read.
            let pieces = history::attachment(data, number, true)
                .unwrap_or_else(|error| Archive::attachment(&error.to_string(), Vec::new()));
            outlet.send(Call::Read(request, pieces));
        };
        let is_sent = io.recorder.send(Job::Read(Box::new(read)));
        is_sent.then_some(()).ok_or(ClientError::Overloaded)
    }
}
