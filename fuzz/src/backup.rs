//! Fuzzes backups: files with arbitrary bytes, and files with valid checksums around an arbitrary state.

use std::sync::Arc;

use arbitrary::Unstructured;
use raft_core::replica::{Image, ReplicaImage, Serde, Sessions, Sink};
use raft_core::wal::{Disk, SnapshotStore, Wal, WalOptions, restore_backup, verify_backup};
use raft_core::{
    ClusterId, Configuration, EntryId, GroupId, Identity, Index, Member, NodeId, SnapshotMeta,
    StorageId, Term,
};
use raft_sim::MemoryDisk;

const NAME: &str = "backup";
const LAST: EntryId = EntryId {
    term: Term(2),
    index: Index(9),
};
const NEW: Identity = Identity {
    group: GroupId(0),
    cluster: ClusterId(0xc2),
    member: Member {
        node: NodeId(7),
        store: StorageId(0xb7),
    },
};
const OPTIONS: WalOptions = WalOptions {
    segment_bytes: 4 << 10,
    tail_bytes_max: 1 << 10,
};

/// Checks that a backup is refused or makes a cluster that starts, and that damage is always refused.
pub fn backup(bytes: &[u8]) {
    let disk = MemoryDisk::new();
    disk.set_file(NAME, bytes.to_vec());
    let verified = verify_backup(&mut disk.clone(), NAME);
    assert!(verified.is_ok() || !restores(disk), "{verified:?}");
    let _ = with_checksums(&mut Unstructured::new(bytes));
}

/// Restores a backup with valid checksums, whose state begins as it should or not.
fn with_checksums(choices: &mut Unstructured<'_>) -> arbitrary::Result<()> {
    let mut state = Vec::new();
    if choices.ratio(3, 4)? {
        state.push(1);
    }
    if choices.ratio(1, 2)? {
        let sessions = Sessions::default().write(&mut state);
        sessions.expect("a vector takes everything");
    }
    state.extend_from_slice(choices.peek_bytes(choices.len()).unwrap_or_default());
    let mut disk = MemoryDisk::new();
    let meta = SnapshotMeta {
        id: LAST,
        term: Term(3),
        configured: LAST,
        configuration: Arc::new(Configuration::of_voters([Member {
            node: NodeId(1),
            store: StorageId(0xa1),
        }])),
    };
    let mut store = SnapshotStore::open(disk.clone()).expect("the disk works");
    let taken = store.take(&meta, &mut |sink: &mut dyn Sink| sink.write(&state));
    taken.expect("the disk works");
    let name = disk.names().pop().expect("a snapshot was taken");
    disk.rename(&name, NAME).expect("the disk works");
    let verified = verify_backup(&mut disk, NAME).expect("the checksums are valid");
    assert_eq!(verified.id, LAST);
    restores(disk);
    Ok(())
}

/// Returns whether a cluster was made from the backup. It must start.
fn restores(mut from: MemoryDisk) -> bool {
    let disk = MemoryDisk::new();
    let address = "db7:7101";
    let restored = restore_backup(
        (&mut from, NAME),
        disk.clone(),
        NEW,
        address,
        core::time::Duration::ZERO,
        OPTIONS,
    );
    let Ok(last) = restored else {
        return false;
    };
    let (_, restored) = Wal::recover(disk.clone(), OPTIONS).expect("a restored log is intact");
    assert_eq!(restored.identity, NEW);
    let mut store = SnapshotStore::open(disk).expect("the disk works");
    // The state machine may refuse its part.
    let _ = store.image::<ReplicaImage<Serde<Vec<String>>>>(last);
    true
}
