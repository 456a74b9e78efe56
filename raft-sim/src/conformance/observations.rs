//! The observations of a cluster: the entries that leaders have sent, and the commands that were proposed and applied.
//!
//! Invariant: an entry's id determines its content and all entries before it (Log Matching), so the last entry of a log
//! determines the whole log.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::sync::Arc;

use raft_core::{
    Body, Bytes, Configuration, EntryId, Index, Payload, RequestId, SnapshotMeta, Status,
};

use super::advice::{CONFIGURATIONS, TRUNCATE, UNCHANGED};

pub(super) const APPLY: &str = "apply each command of `Action::Apply` once and in order, even an empty one. A snapshot has to \
    contain exactly the commands up to its entry, and `RestoreSnapshot` has to replace the whole state";

#[derive(Default)]
pub(super) struct Observations {
    /// The first configuration of the cluster.
    pub(super) first: Arc<Configuration>,
    /// The predecessor and the content of each entry that was sent.
    entries: BTreeMap<EntryId, (EntryId, Payload)>,
    /// The commands that the cluster was given.
    pub(super) proposed: Vec<Bytes>,
    /// The metadata of the snapshots that nodes have reported.
    snapshots: Vec<SnapshotMeta>,
    /// All commands that a node has applied, in order.
    pub(super) journal: Vec<Bytes>,
}

impl Observations {
    /// Records the entries of a message.
    pub(super) fn sent(&mut self, body: &Body) -> Result<(), String> {
        let Body::AppendEntries {
            previous, entries, ..
        } = body
        else {
            return Ok(());
        };
        let mut previous = *previous;
        for entry in entries.iter() {
            let sent = (previous, entry.payload.clone());
            let known = self.entries.entry(entry.id).or_insert_with(|| sent.clone());
            if *known != sent {
                let found = brief(&(previous, entry));
                let first = brief(known);
                return Err(format!("sends {found} after {first}: {UNCHANGED}"));
            }
            previous = entry.id;
        }
        Ok(())
    }

    /// Records the first entry of a created group. Each of its voters writes that itself, so no leader need send it.
    pub(super) fn created(&mut self, status: &Status<'_>) {
        let mut configurations = status.configurations().iter();
        if let Some((id, voters)) = configurations.find(|(id, _)| id.index == Index(1)) {
            let payload = Payload::Configuration(voters.clone());
            self.entries.entry(id).or_insert((EntryId::ZERO, payload));
        }
    }

    /// Compares the terms and configurations of a log with those that lead to its last entry.
    pub(super) fn compare_log(&self, status: &Status<'_>) -> Result<(), String> {
        let terms = status.terms();
        let base = status.terms().base().index;
        let id_at = |index| terms.term(index).map(|term| EntryId { term, index });
        // A leader may have entries that it never sent.
        let ids = (base.0..=status.last.index.0).rev().map(Index);
        let mut ids = ids.filter_map(id_at);
        let sent = ids.find(|id| self.entries.contains_key(id));
        let last = sent.unwrap_or(terms.base());
        let mut id = last;
        let mut expected = Vec::new();
        while id.index > Index(0) {
            if id_at(id.index).is_some_and(|own| own != id) {
                return Err(format!("lacks {id:?}, which precedes {last:?}: {TRUNCATE}"));
            }
            let Some((previous, payload)) = self.entries.get(&id) else {
                let text = format!("lacks entries before {id:?}: restore the base with its term");
                return if id.index > base { Ok(()) } else { Err(text) };
            };
            if let Payload::Configuration(configuration) = payload {
                expected.push((id, configuration));
            }
            id = *previous;
        }
        expected.push((EntryId::ZERO, &self.first));
        expected.truncate(expected.partition_point(|(id, _)| id.index > base) + 1);
        expected.reverse();
        let found = status.configurations().iter();
        let found: Vec<_> = found.filter(|(id, _)| id.index <= last.index).collect();
        if found == expected {
            return Ok(());
        }
        Err(format!(
            "has other configurations than its log: {CONFIGURATIONS}, and transfer a snapshot's metadata unchanged. Expected \
             {expected:?}, found {found:?}"
        ))
    }

    /// Records the metadata that a driver has reported. That of an installed snapshot has to come from another node.
    pub(super) fn reported(&mut self, meta: &SnapshotMeta, installs: bool) -> Result<(), String> {
        if self.snapshots.contains(meta) {
            return Ok(());
        }
        if installs
            && let Some(source) = self
                .snapshots
                .iter()
                .find(|snapshot| snapshot.id == meta.id)
        {
            let advice = "transfer a snapshot's metadata unchanged";
            return Err(format!("installs {meta:?}, expected {source:?}: {advice}"));
        }
        self.snapshots.push(meta.clone());
        Ok(())
    }

    /// Compares the commands of a state machine with those of the other nodes.
    pub(super) fn compare_applied(&mut self, applied: &[Bytes]) -> Result<(), String> {
        for (place, command) in applied.iter().enumerate() {
            let other = self.journal.get(place);
            if other == Some(command) {
                continue;
            }
            let found = brief(command);
            return Err(if !self.proposed.contains(command) {
                format!("applies the unknown {found}: {UNCHANGED}")
            } else if applied[..place].contains(command) {
                format!("applies {found} twice: {APPLY}")
            } else if let Some(other) = other.map(brief) {
                format!("applies {found} where another node or start had {other}: {APPLY}")
            } else {
                self.journal.push(command.clone());
                continue;
            });
        }
        Ok(())
    }
}

/// Returns the command for a request. It is not valid text.
pub(super) fn command_of(request: RequestId) -> Bytes {
    let name = format!("command {}", request.0);
    [name.as_bytes(), b"\0\xff\n"].concat().into()
}

/// Describes a value that may contain a long command.
pub(super) fn brief(value: &impl Debug) -> String {
    format!("{:.250}", format!("{value:?}"))
}
