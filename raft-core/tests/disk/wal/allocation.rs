//! Segments that are allocated instead of filled with zeros, as a shared log does for large syncs.

use raft_core::groups::ReplicaId;
use raft_core::wal::{SharedTask, SharedWal, SharedWalOptions};
use raft_core::{ClusterId, Configuration, GroupId, Identity, Restored};
use raft_sim::MemoryDisk;

use super::model::{MEMBER, entries, persist};
use super::watched_disk::WatchedDisk;

#[test]
fn after_large_syncs_the_next_segment_is_allocated_with_its_exact_size() {
    // This takes one whole step and a shorter one.
    const SEGMENT_BYTES: u64 = (1 << 20) + 4_096;

    let identity = Identity {
        group: GroupId(0),
        cluster: ClusterId(0xc1),
        member: MEMBER,
    };
    let mut disk = WatchedDisk::new(MemoryDisk::new());
    SharedWal::create(&mut disk, MEMBER.node, identity.cluster).unwrap();
    let mut options = SharedWalOptions::default();
    options.segment_bytes = SEGMENT_BYTES;
    let (mut wal, _) = SharedWal::recover(disk.clone(), options).unwrap();

    let id = ReplicaId {
        group: identity.group,
        store: MEMBER.store,
        boot: wal.boot(),
    };
    let blank = Restored::new(identity, Configuration::of_voters([MEMBER]));
    wal.push(id, SharedTask::Open(Box::new(blank)));
    let large = persist(1, entries(1, 1..=1, 500_000));
    wal.push(id, SharedTask::Persist(large));
    wal.sync(&mut Vec::new()).unwrap();

    let is_prepared = (0..20).any(|_| !wal.maintain(&mut Vec::new()).unwrap());
    assert!(is_prepared);
    assert_eq!(disk.take_seen().bytes_allocated, SEGMENT_BYTES);
    assert_eq!(disk.disk.file("spare").unwrap().len() as u64, SEGMENT_BYTES);
}
