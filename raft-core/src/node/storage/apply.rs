//! The state lane: delivery of committed entries to the state machine (§5.3).
//!
//! Invariant: delivered entries are committed, and durable on this node unless the driver gave
//! `Input::ApplyFromMemory`. One `Apply` is pending at a time, so that a slow state machine does
//! not build up a queue. A snapshot to restore replaces the entries in it, and nothing else is
//! delivered until it is restored.

use alloc::sync::Arc;
use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use crate::action::{Action, HaltReason, ReadLog};
use crate::entry::Entry;
use crate::event::LogReadOutcome;
use crate::node::{LogRead, LogReader, Node};
use crate::primitives::{EntryId, Index, Member, ReadTicket};

/// Progress of the state machine.
#[derive(Clone, Copy, Debug, Default, Hash, Serialize, Deserialize)]
pub(in crate::node) struct ApplyLane {
    /// Last entry delivered to the state machine.
    pub(in crate::node) handed: Index,
    /// Last entry reported as applied.
    pub(in crate::node) applied: Index,
}

impl ApplyLane {
    #[inline(always)]
    fn hand_out(&mut self, entries: Arc<[Entry]>, actions: &mut Vec<Action>) {
        if let Some(last) = entries.last() {
            self.handed = last.id.index;
            actions.push(Action::Apply { entries });
        }
    }
}

impl Node {
    /// Returns the last entry that may be applied: it is committed, and durable on this node if
    /// there is space for it.
    #[inline]
    pub(in crate::node) fn applicable(&self) -> Index {
        if self.disk.is_full() && self.cold.full_disk.applies_from_memory() {
            return self.log.commit_index;
        }
        self.log.commit_index.min(self.log.durable())
    }

    #[inline]
    pub(in crate::node) fn on_applied(&mut self, index: Index) {
        // During a restore, only its completion changes what is applied.
        if self.cold.restores.running().is_none() {
            self.apply.applied = self.apply.applied.max(index.min(self.apply.handed));
            self.freshness.advance(self.apply.applied);
        }
    }

    pub(in crate::node) fn on_snapshot_restored(&mut self, id: EntryId) {
        if self
            .cold
            .existing_mut()
            .is_some_and(|cold| cold.restores.complete(id))
        {
            self.apply.applied = id.index;
            self.freshness.advance(self.apply.applied);
        }
    }

    /// Halts if the snapshot to restore cannot be read, because the state before it is gone.
    pub(in crate::node) fn on_snapshot_damaged(&mut self, id: EntryId) {
        if self.cold.restores.running() == Some(id) {
            self.halt(HaltReason::SnapshotDamaged { id });
        }
    }

    #[inline]
    pub(in crate::node) fn begin_apply(&mut self) {
        let ApplyLane { handed, applied } = self.apply;
        if applied < handed {
            return;
        }
        if let Some(cold) = self.cold.existing_mut() {
            if cold.restores.pending().is_some() {
                if let Some(snapshot) = cold.restores.begin(self.log.durable()) {
                    self.apply.handed = snapshot.id.index;
                    self.outbox.push(Action::RestoreSnapshot { snapshot });
                }
                return;
            }
            if cold.reading.is_some() {
                return;
            }
        }
        let to = self.applicable();
        if handed >= to {
            return;
        }
        let from = handed.next();
        if self.log.in_memory(from) {
            let bytes_max = self.options.apply_bytes_max;
            let (entries, _) = self.log.slice(from, to, bytes_max);
            self.apply.hand_out(entries, &mut self.outbox);
        } else {
            // On a full disk, committed entries may not be stored. The disk may have others in their
            // place.
            let to = to.min(self.log.durable());
            let ticket = self.read_log(LogReader::Apply, from, to, self.options.apply_bytes_max);
            self.cold.make_mut().reading = Some(ticket);
        }
    }

    /// Requests entries that are not in memory.
    #[cold]
    pub(in crate::node) fn read_log(
        &mut self,
        reader: LogReader,
        from: Index,
        to: Index,
        bytes_max: u64,
    ) -> ReadTicket {
        let ticket = ReadTicket(self.counters.get_or_insert_default().next_ticket(self.boot));
        let read = LogRead { reader, from };
        self.cold.make_mut().log_reads.insert(ticket, read);
        self.outbox.push(Action::ReadLog(ReadLog {
            ticket,
            from,
            to,
            bytes_max,
        }));
        ticket
    }

    pub(in crate::node) fn on_log_read(&mut self, ticket: ReadTicket, outcome: LogReadOutcome) {
        // The read is obsolete if leadership has ended since.
        let asked = self.cold.existing_mut();
        let Some(read) = asked.and_then(|cold| cold.log_reads.remove(&ticket)) else {
            return;
        };
        let entries = match outcome {
            LogReadOutcome::Entries(entries) => entries,
            LogReadOutcome::Compacted => {
                if let LogReader::Peer(member) = read.reader {
                    let peer = self.role.peer_mut(member);
                    if let Some(peer) = peer.filter(|peer| peer.reading == Some(ticket)) {
                        peer.needs_snapshot();
                    }
                    return;
                }
                // The log is never compacted beyond what is applied.
                Vec::new()
            }
            LogReadOutcome::Damaged => {
                self.halt(HaltReason::LogDamaged { index: read.from });
                return;
            }
        };
        match read.reader {
            LogReader::Apply => {
                self.cold.make_mut().reading = None;
                if !self.log.has_run(read.from, &entries) {
                    self.halt(HaltReason::LogDamaged { index: read.from });
                    return;
                }
                let to = self.applicable();
                let committed = entries.into_iter().take_while(|entry| entry.id.index <= to);
                self.apply.hand_out(committed.collect(), &mut self.outbox);
            }
            LogReader::Peer(peer) => self.on_log_read_for(peer, ticket, read.from, entries),
        }
    }

    fn on_log_read_for(
        &mut self,
        peer: Member,
        ticket: ReadTicket,
        from: Index,
        entries: Vec<Entry>,
    ) {
        let base = self.log.base().index;
        let progress = self.role.peer_mut(peer);
        let Some(progress) = progress.filter(|progress| progress.reading == Some(ticket)) else {
            return;
        };
        progress.reading = None;
        if progress.next_index != from {
            // Replies of the peer have changed its next index since. The log may be compacted
            // beyond these entries, and then nothing is left to check them against.
            return;
        }
        if from <= base {
            progress.needs_snapshot();
        } else if self.log.has_run(from, &entries) {
            self.send_entries(peer, entries.into());
        } else {
            self.halt(HaltReason::LogDamaged { index: from });
        }
    }
}
