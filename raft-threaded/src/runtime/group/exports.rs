//! Requests for the parts of [exports](crate::storage::export).
//!
//! Invariant: an export contains what was applied when its first part was requested.

use std::collections::VecDeque;

use raft_core::replica::{Export, SnapshotRefusal};
use raft_core::{EntryId, RequestId};

use super::{Group, SendMachine};
use crate::runtime::front::Front;
use crate::runtime::group::requests::discard;
use crate::runtime::main_loop::io::Io;
use crate::runtime::request::AdminOutcome;
use crate::storage::copies::BackupWork;
use crate::storage::export::{ExportReader, abandoned};

/// The exports of one replica at a time. Each has a thread and an image; a further one ends the oldest.
const EXPORTS_MAX: usize = 4;

/// The exports of a replica, by the ids that their clients have drawn.
#[derive(Debug, Default)]
pub(crate) struct Exports {
    /// Requests for first parts. The state is being frozen for the first of them.
    waiting: VecDeque<(RequestId, EntryId)>,
    begun: VecDeque<(EntryId, ExportReader)>,
}

impl Exports {
    pub(crate) fn is_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }
}

impl<S: SendMachine, F: Front<S>> Group<'_, S, F> {
    pub(super) fn read_export(&mut self, io: &Io, request: RequestId, id: EntryId, offset: u64) {
        let exports = &mut self.state.exports;
        if let Some((_, reader)) = exports.begun.iter().find(|(begun, _)| *begun == id) {
            let work = BackupWork::Export(request, id, reader.clone(), offset);
            self.state.copies.push(work);
        } else if offset > 0 {
            let part = AdminOutcome::Part(Err(abandoned().into()));
            self.answer_admin(io, request, Ok(part));
        } else if exports.waiting.len() >= EXPORTS_MAX {
            self.answer_admin(io, request, Err(SnapshotRefusal::Busy.into()));
        } else {
            exports.waiting.push_back((request, id));
            if exports.waiting.len() == 1 {
                self.freeze_for_export();
            }
        }
    }

    fn freeze_for_export(&mut self) {
        self.replica.export();
        self.state.has_input = true;
    }

    /// Refuses the exports that wait at a replica that has halted. It is called after each drain.
    #[inline]
    pub(crate) fn refuse_exports_if_halted(&mut self, io: &Io) {
        if self.state.exports.is_waiting() && self.replica.status().halted.is_some() {
            self.begin_export(io, Err(SnapshotRefusal::Halted));
        }
    }

    /// Begins the export for which the state was frozen.
    pub(crate) fn begin_export(
        &mut self,
        io: &Io,
        export: Result<Export<S::Image>, SnapshotRefusal>,
    ) {
        let Some((request, id)) = self.state.exports.waiting.pop_front() else {
            return discard(export);
        };
        match export.map(ExportReader::start) {
            Ok(Ok(reader)) => {
                let begun = &mut self.state.exports.begun;
                begun.truncate(EXPORTS_MAX - 1);
                begun.push_front((id, reader));
                self.read_export(io, request, id, 0);
            }
            Ok(Err(error)) => self.answer_admin(io, request, Ok(AdminOutcome::Part(Err(error)))),
            Err(refusal) => self.answer_admin(io, request, Err(refusal.into())),
        }
        if self.state.exports.is_waiting() {
            self.freeze_for_export();
        }
    }
}
