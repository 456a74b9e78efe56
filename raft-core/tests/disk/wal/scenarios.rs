//! Scenarios that the tests share with the planted bugs (`raft-sim/tests/planted_bugs.rs`).
//!
//! Invariant: this file and `model.rs` contain no tests, which would run while a bug is switched on.

use raft_core::Index;
use raft_core::wal::DiskError;

use super::model::{entries, new_store, open, persist, read_all};

/// A record that is larger than a segment has to extend its file. The disk fills up between the append and the write.
pub(crate) fn write_cut_short() -> Result<(), &'static str> {
    let disk = new_store();
    let (mut wal, _) = open(&disk);
    let large = entries(1, 1..=1, 20 << 10);
    wal.append(&persist(1, large.clone())).unwrap();
    disk.set_capacity(Some(disk.used()));
    assert!(matches!(wal.sync(), Err(DiskError::Full { .. })));
    disk.set_capacity(None);
    wal.sync().unwrap();
    drop(wal);

    let (mut wal, restored) = open(&disk);
    if restored.terms.last().index < Index(1) {
        return Err("a synced entry is lost");
    }
    assert_eq!(read_all(&mut wal, 1, 1), large);
    Ok(())
}
