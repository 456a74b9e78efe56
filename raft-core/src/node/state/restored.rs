//! The contents of a store from which a node starts, and the checks that its parts agree.
//!
//! Invariant: every state that a correct store can have after a crash passes the checks. That includes a commit index above
//! the last entry, which marks a loss.

use alloc::sync::Arc;
use alloc::vec::Vec;

use crate::entry::{Entry, Payload};
use crate::error::RestoreError;
use crate::log::TermRuns;
use crate::membership::configuration::{Configuration, Configurations};
use crate::primitives::{Boot, ClusterId, EntryId, HardState, Identity, Index};
use crate::snapshot::SnapshotMeta;

/// Contents of a store from which a node starts. All of it is durable.
#[derive(Clone, Debug, Hash)]
pub struct Restored {
    /// Identity recorded in the store.
    pub identity: Identity,
    /// Number of this boot: one more than the last one recorded in the store.
    pub boot: Boot,
    /// Term, vote, commit index and longest promise.
    pub hard_state: HardState,
    /// Terms of all entries in the log.
    pub terms: TermRuns,
    /// The last entries of the log, as many as should be kept in memory; may be empty.
    pub tail: Vec<Entry>,
    /// Configuration in force at the start of the log.
    pub configuration: Arc<Configuration>,
    /// Entry that contains this configuration.
    pub configured: EntryId,
    /// Configurations in the log, oldest first.
    pub configurations: Vec<(Index, Arc<Configuration>)>,
    /// Snapshot from which the state machine is restored. Its last entry lies between the start and the end of the log.
    /// Without a snapshot, the state machine starts empty, and the log must start with the first entry.
    pub snapshot: Option<SnapshotMeta>,
}

impl Restored {
    /// Returns the contents of a new store: its identity and the initial configuration.
    ///
    /// The first voters need a cluster id other than [`ClusterId::NONE`], and a start does not check that while the log is empty.
    /// Voters without a cluster refuse each other's messages. A single one elects itself, and its next start fails with
    /// [`RestoreError::NoCluster`].
    #[must_use]
    pub fn new(identity: Identity, configuration: Configuration) -> Self {
        Self {
            identity,
            boot: Boot(1),
            hard_state: HardState::default(),
            terms: TermRuns::new(EntryId::ZERO),
            tail: Vec::new(),
            configuration: Arc::new(configuration),
            configured: EntryId::ZERO,
            configurations: Vec::new(),
            snapshot: None,
        }
    }

    /// Checks that the parts agree. Returns the index up to which entries are certainly committed, and all configurations.
    pub(in crate::node) fn check(&self) -> Result<(Index, Configurations), RestoreError> {
        let last = self.terms.last();
        check_tail(&self.terms, &self.tail)?;
        if self.hard_state.term < last.term {
            return Err(RestoreError::Term {
                found: self.hard_state.term,
                last,
            });
        }
        if self.identity.cluster == ClusterId::NONE && last.index > Index(0) {
            return Err(RestoreError::NoCluster { last });
        }
        let begins = check_snapshot(&self.terms, self.snapshot.as_ref())?;
        let configurations = self.all_configurations()?;
        if let Some(index) = self.contradiction(&configurations) {
            return Err(RestoreError::Configuration { index });
        }
        Ok((begins, configurations))
    }

    /// Returns the configuration at the start of the log, followed by those in the log.
    fn all_configurations(&self) -> Result<Configurations, RestoreError> {
        let base = self.terms.base().index;
        if self.configured.index > base {
            return Err(gap(base, self.configured.index));
        }
        let mut all = Configurations::new(self.configured, self.configuration.clone());
        for (index, configuration) in &self.configurations {
            let index = *index;
            let term = self.terms.term(index);
            let Some(term) = term.filter(|_| index > all.latest_index()) else {
                return Err(gap(all.latest_index(), index));
            };
            all.append(EntryId { term, index }, configuration.clone());
        }
        Ok(all)
    }

    /// Returns an index at which the tail or the snapshot has another configuration than the list.
    fn contradiction(&self, all: &Configurations) -> Option<Index> {
        let entry = self.tail.iter().find(|entry| {
            let (configured, listed) = all.at(entry.id.index);
            match &entry.payload {
                Payload::Configuration(own) => (entry.id, own) != (configured, listed),
                Payload::Noop | Payload::Command(_) => entry.id == configured,
            }
        });
        let snapshot = self.snapshot.as_ref();
        let snapshot =
            snapshot.filter(|meta| all.at(meta.id.index) != (meta.configured, &meta.configuration));
        let id = entry.map(|entry| entry.id);
        id.or(snapshot.map(|meta| meta.id)).map(|id| id.index)
    }
}

const fn gap(expected: Index, found: Index) -> RestoreError {
    RestoreError::Gap { expected, found }
}

/// Checks that the last entry of the snapshot is in the log or at its base, and that a compacted log has a snapshot.
/// Returns the index up to which entries are certainly committed.
fn check_snapshot(
    terms: &TermRuns,
    snapshot: Option<&SnapshotMeta>,
) -> Result<Index, RestoreError> {
    let base = terms.base();
    let last = terms.last();
    match snapshot {
        None if base.index == Index(0) => Ok(Index(0)),
        None => Err(RestoreError::NoSnapshot { base }),
        Some(snapshot) if terms.term(snapshot.id.index) == Some(snapshot.id.term) => {
            Ok(snapshot.id.index)
        }
        Some(snapshot) => Err(RestoreError::Snapshot {
            found: snapshot.id,
            base,
            last,
        }),
    }
}

/// Checks that the tail consists of the last entries of the log, without a gap.
fn check_tail(terms: &TermRuns, tail: &[Entry]) -> Result<(), RestoreError> {
    let last = terms.last().index;
    let mut expected = last.0.checked_sub(tail.len() as u64).map(Index);
    for entry in tail {
        let next = expected.unwrap_or_default().next();
        if next <= terms.base().index {
            return Err(gap(terms.base().index.next(), entry.id.index));
        }
        if expected.is_none() || entry.id.index != next || terms.term(next) != Some(entry.id.term) {
            return Err(gap(next, entry.id.index));
        }
        expected = Some(next);
    }
    Ok(())
}
