//! State that a state machine keeps on its node's disk, next to the log.
//!
//! Invariant: state, applied index and sessions become durable atomically, as in a database.

use raft_core::replica::{Durable, Replica, StateMachine};
use raft_core::{EntryId, Index, Options, RestoreError, Restored, Term, Time};

use super::machine::{Machine, Watched};
use crate::disk::MemoryDisk;

const NAME: &str = "machine";
/// Size of the header: term, index and length of the sessions. The sessions and the state follow.
const HEAD_BYTES: usize = 24;
/// The store is written at every third opportunity.
const EVERY: u32 = 3;

/// A state machine's own store.
pub(crate) struct MachineStore {
    disk: MemoryDisk,
    pub(crate) durable: Durable,
    /// Opportunities to write since the last write.
    settled: u32,
}

impl MachineStore {
    /// Opens the store. Returns the saved state, too, if there is one.
    pub(crate) fn open(disk: MemoryDisk) -> (Self, Option<Vec<u8>>) {
        let bytes = disk.file(NAME).unwrap_or_default();
        let mut durable = Durable::default();
        let mut image = None;
        if let Some((head, rest)) = bytes.split_first_chunk::<HEAD_BYTES>() {
            let (words, _) = head.as_chunks();
            let [term, index, length] = [0, 1, 2].map(|at| u64::from_le_bytes(words[at]));
            let (sessions, state) = rest.split_at(usize::try_from(length).unwrap_or(usize::MAX));
            durable.applied.term = Term(term);
            durable.applied.index = Index(index);
            durable.sessions = sessions.to_vec();
            image = Some(state.to_vec());
        }
        let store = Self {
            disk,
            durable,
            settled: 0,
        };
        (store, image)
    }

    /// Empties the store, as the log next to it was emptied. Checks first that no replica starts with both as they are.
    pub(crate) fn empty(disk: &MemoryDisk, log: &Restored, machine: impl Machine) {
        if let Ok(machine) = Watched::stored(machine, disk.clone())
            && machine.durable() != Some(Durable::default())
        {
            let started = Replica::new(Time(0), Options::default(), log.clone(), machine, 0);
            assert!(
                matches!(started, Err(RestoreError::StateMachine { .. })),
                "a replica refuses a state machine whose entries are not in its log"
            );
        }
        disk.set_file(NAME, Vec::new());
    }

    /// Offers a consistent state to write.
    pub(crate) fn settle(&mut self, durable: &Durable, image: impl FnOnce() -> Vec<u8>) {
        self.settled += 1;
        if self.settled < EVERY {
            return;
        }
        let EntryId { term, index } = durable.applied;
        let head = [term.0, index.0, durable.sessions.len() as u64];
        let mut bytes: Vec<u8> = head.iter().flat_map(|word| word.to_le_bytes()).collect();
        bytes.extend_from_slice(&durable.sessions);
        bytes.extend_from_slice(&image());
        self.disk.set_file(NAME, bytes);
        self.durable = durable.clone();
        self.settled = 0;
    }
}
