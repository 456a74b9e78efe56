//! The durable data of a node, and snapshots sent between nodes.

use std::sync::Arc;

use raft_core::{
    Boot, ClusterId, CompactLog, Configuration, Entry, EntryId, GroupId, HardState, Identity,
    Index, Payload, Persist, Restored, SnapshotMark, SnapshotMeta, TermRuns,
};

use super::names::member;
use crate::judge::Invariant;

/// A snapshot. Its state machine is represented by the entries that led to it.
#[derive(Clone, Debug, Hash)]
pub(super) struct File {
    pub(super) meta: SnapshotMeta,
    entries: Vec<Entry>,
}

#[derive(Clone, Debug, Hash)]
pub(super) struct Store {
    pub(super) identity: Identity,
    pub(super) boot: Boot,
    pub(super) hard_state: HardState,
    /// Start of the log. Earlier entries are part of the snapshot; they stay in `entries` so that whole logs can
    /// be compared.
    begins: CompactLog,
    pub(super) entries: Vec<Entry>,
    snapshot: Option<SnapshotMeta>,
}

impl Store {
    pub(super) fn new(place: u8, nodes: u8) -> Self {
        Self {
            identity: Identity {
                group: GroupId(0),
                cluster: ClusterId(1),
                member: member(place),
            },
            boot: Boot(0),
            hard_state: HardState::default(),
            begins: CompactLog {
                base: EntryId::ZERO,
                configured: EntryId::ZERO,
                configuration: Arc::new(Configuration::of_voters((0..nodes).map(member))),
            },
            entries: Vec::new(),
            snapshot: None,
        }
    }

    /// Returns the entries in a range of the log on disk; `None` if part of it is compacted.
    pub(super) fn read(&self, from: Index, to: Index) -> Option<Vec<Entry>> {
        let wanted = |entry: &&Entry| (from..=to).contains(&entry.id.index);
        let is_there = from > self.begins.base.index;
        is_there.then(|| self.entries.iter().filter(wanted).cloned().collect())
    }

    pub(super) fn restored(&self) -> Restored {
        let begins = &self.begins;
        let behind = usize::try_from(begins.base.index.0).unwrap_or(usize::MAX);
        let mut terms = TermRuns::new(begins.base);
        let mut configurations = Vec::new();
        for entry in &self.entries[behind..] {
            terms.append(entry.id);
            if let Payload::Configuration(configuration) = &entry.payload {
                configurations.push((entry.id.index, Arc::clone(configuration)));
            }
        }
        Restored {
            identity: self.identity,
            boot: self.boot,
            hard_state: self.hard_state,
            terms,
            tail: self.entries[behind..].to_vec(),
            configuration: Arc::clone(&begins.configuration),
            configured: begins.configured,
            configurations,
            snapshot: self.snapshot.clone(),
        }
    }

    /// Returns the latest snapshot, if it includes `at_least`.
    pub(super) fn snapshot(&self, at_least: Index) -> Option<File> {
        let meta = self.snapshot.as_ref()?;
        let end = usize::try_from(meta.id.index.0).unwrap_or(usize::MAX);
        (meta.id.index >= at_least).then(|| File {
            meta: meta.clone(),
            entries: self.entries[..end].to_vec(),
        })
    }

    /// Compacts the log.
    pub(super) fn compact(&mut self, begins: CompactLog) -> Result<(), String> {
        let base = begins.base;
        if self.snapshot.as_ref().map(|snapshot| snapshot.id.index) < Some(base.index) {
            let unsaved = "are compacted before a snapshot of them is durable";
            return Err(format!("entries up to {base} {unsaved}"));
        }
        if base.index > self.begins.base.index {
            self.begins = begins;
        }
        Ok(())
    }

    /// Executes a write. Received snapshots are on the disk already.
    pub(super) fn put(&mut self, write: &Persist, arrived: &[File]) {
        match write.snapshot.as_deref() {
            Some(SnapshotMark::Taken(meta)) => self.snapshot = Some(meta.clone()),
            Some(SnapshotMark::Installed(meta)) => {
                let file = arrived.iter().find(|file| file.meta == *meta);
                self.entries = file.map(|file| file.entries.clone()).unwrap_or_default();
                self.begins = CompactLog {
                    base: meta.id,
                    configured: meta.configured,
                    configuration: Arc::clone(&meta.configuration),
                };
                self.snapshot = Some(meta.clone());
            }
            None => {}
        }
        if let Some(first) = write.entries.first() {
            self.entries.retain(|entry| entry.id.index < first.id.index);
            self.entries.extend_from_slice(&write.entries);
        }
    }

    /// Checks the invariants of a write.
    pub(super) fn check(&self, write: &Persist) -> Result<(), (Invariant, String)> {
        if let Some(SnapshotMark::Taken(snapshot)) = write.snapshot.as_deref() {
            // The configuration of a snapshot has to match the log.
            let id = snapshot.id;
            let found = snapshot.configured;
            let configured = self.entries.iter().rev().find(|entry| {
                entry.id.index <= id.index && matches!(entry.payload, Payload::Configuration(_))
            });
            let own = configured.map_or(EntryId::ZERO, |entry| entry.id);
            if found != own {
                let text =
                    format!("a snapshot up to {id} has the configuration of {found}, not of {own}");
                return Err((Invariant::SnapshotsMatchLog, text));
            }
        }
        let (old, Some(new)) = (&self.hard_state, &write.hard_state) else {
            return Ok(());
        };
        if new.term < old.term {
            let text = format!("writes term {} after term {}", new.term, old.term);
            return Err((Invariant::TermsNeverFall, text));
        }
        let votes = old.voted_for.is_some() && new.voted_for != old.voted_for;
        if new.term == old.term && votes {
            let text = format!("changes its vote in term {}", new.term);
            return Err((Invariant::OneVotePerTerm, text));
        }
        Ok(())
    }
}
