//! The outcomes that the calls of remote clients could have had, and those that they had.

use raft_core::remote::TaskError;

use super::call::{Call, Kind, Read, Value};
use super::site::RemoteSite;
use crate::client::outage::note_deadlines;
use crate::workload::coverage::Coverage;

impl RemoteSite {
    pub(super) fn note_outcomes(&self, coverage: &mut Coverage) {
        for call in self.calls.values().filter(|call| !call.is_abandoned) {
            call.note_outcomes(coverage);
        }
        if self.clients.iter().any(|client| client.may_crash) {
            let has_crashed = self.clients.iter().any(|client| client.has_crashed);
            coverage.note_outcome("a crash of its process", has_crashed);
        }
        note_deadlines(&self.run, self.faults.has_outlasted_deadlines, coverage);
    }
}

impl Call {
    fn note_outcomes(&self, coverage: &mut Coverage) {
        let result = self.outcome.as_ref().map(|(_, result)| result);
        let error = result.and_then(|result| result.as_ref().err());
        let mut note = |outcome, is_seen| coverage.note_outcome(outcome, is_seen);
        match &self.kind {
            Kind::Command(_) => {
                note(
                    "`NotDone` for a command",
                    matches!(error, Some(TaskError::NotDone(_))),
                );
                let is_unknown = matches!(error, Some(TaskError::Unknown(_)));
                note(
                    "`Unknown` for a command that took effect",
                    is_unknown && self.applied.is_some(),
                );
                note(
                    "`Unknown` for a command that had no effect",
                    is_unknown && self.applied.is_none(),
                );
                note(
                    "`ReplyLost` for a command",
                    matches!(error, Some(TaskError::ReplyLost(_))),
                );
                note(
                    "`Refused` for a command",
                    matches!(error, Some(TaskError::Refused(_))),
                );
            }
            Kind::Query(Read::Stale, _) => {
                let misses =
                    matches!(result, Some(Ok(Value::Stale(read, _))) if read.at < self.floor);
                note("a stale query that misses an acknowledged command", misses);
                note("an error for a stale query", error.is_some());
            }
            Kind::Query(Read::Linearizable | Read::WithPosition, _) => {
                note("an error for a query", error.is_some());
            }
            Kind::Position => note("an error for a position", error.is_some()),
            Kind::Events(..) => {
                note(
                    "a gap in the events",
                    matches!(result, Some(Ok(Value::Events(Err(_))))),
                );
                note("an error for events", error.is_some());
            }
            Kind::Backup(..) => note("an error for a backup", error.is_some()),
        }
    }
}
