//! The hotel's store: one file, which every second call of `settle` replaces, or a rarer one at a larger scale.

use std::collections::BTreeMap;

use raft_core::EntryId;
use raft_core::replica::{Durable, decode_reply, encode_reply};
use raft_core::wal::{Disk, DiskError};
use raft_sim::MemoryDisk;

use super::{Bug, Reception, State};

pub(super) struct Store {
    disk: MemoryDisk,
    kind: Reception,
    pub(super) durable: Durable,
    /// Rows that a restore should have removed.
    pub(super) stale_rooms: BTreeMap<u8, u64>,
    calls: u64,
}

impl Store {
    pub(super) fn open(disk: MemoryDisk, kind: Reception) -> (Self, State) {
        let read = |name| -> (State, EntryId, Vec<u8>) {
            disk.file(name)
                .map(|bytes| decode_reply(&bytes.into()).expect("the file is whole"))
                .unwrap_or_default()
        };
        let (state, mut applied, mut sessions) = read("hotel");
        if kind.has(Bug::StoresEntryApart) {
            (_, applied, sessions) = read("entry");
        }
        if kind.has(Bug::ForgetsSessions) {
            sessions.clear();
        }
        (
            Self {
                disk,
                kind,
                durable: Durable { applied, sessions },
                stale_rooms: BTreeMap::new(),
                calls: 0,
            },
            state,
        )
    }

    pub(super) fn write(&mut self, state: &State, durable: &Durable) {
        self.calls += 1;
        if !(self.calls + 1).is_multiple_of(2 * self.kind.scale) {
            return;
        }
        let mut state = state.clone();
        state.rooms.extend(&self.stale_rooms);
        let bytes = encode_reply(&(state, durable.applied, &durable.sessions));
        self.replace("hotel", &bytes).expect("the disk works");
        if self.kind.has(Bug::StoresEntryApart) {
            self.replace("entry", &bytes).expect("the disk works");
        }
        self.durable = durable.clone();
    }

    fn replace(&mut self, name: &str, bytes: &[u8]) -> Result<(), DiskError> {
        let file = self.disk.create("next")?;
        self.disk.write_at(&file, 0, bytes)?;
        if self.kind.has(Bug::RenamesBeforeSync) {
            self.disk.rename("next", name)?;
            self.disk.sync(&file)?;
        } else {
            self.disk.sync(&file)?;
            self.disk.rename("next", name)?;
        }
        self.disk.sync_directory()
    }
}
