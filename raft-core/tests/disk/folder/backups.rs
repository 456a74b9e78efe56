//! New clusters from backups, which are copies of snapshot files.

#![expect(clippy::unwrap_used, reason = "a test may panic")]

use std::sync::Arc;

use raft_core::replica::{Image, ReplicaImage, Serde, Sessions};
use std::time::Duration;

use raft_core::wal::{
    Disk, RESTORE_TERM_STEP, SnapshotStore, Wal, WalOptions, restore_backup, verify_backup,
};
use raft_core::{
    ClusterId, Configuration, EntryId, GroupId, Identity, Index, Member, Node, NodeId, Options,
    SnapshotMeta, StorageId, Term, Time,
};
use raft_sim::MemoryDisk;

const LAST: EntryId = EntryId {
    term: Term(4),
    index: Index(70),
};

const NAME: &str = "monday";

fn member(node: u64, store: u128) -> Member {
    Member {
        node: NodeId(node),
        store: StorageId(store),
    }
}

/// Returns a disk with a backup of a cluster of three.
fn backup() -> MemoryDisk {
    backup_in(Term(6))
}

fn backup_in(term: Term) -> MemoryDisk {
    let mut disk = MemoryDisk::new();
    let voters = [member(1, 0xa1), member(2, 0xa2), member(3, 0xa3)];
    let meta = SnapshotMeta {
        id: LAST,
        term,
        configured: LAST,
        configuration: Arc::new(Configuration::of_voters(voters)),
    };
    let mut store = SnapshotStore::open(disk.clone()).unwrap();
    let taken = store.take(&meta, &mut |sink| {
        sink.write(&[1])?;
        Sessions::default().write(sink)?;
        Serde("state".to_string()).write(sink)
    });
    taken.unwrap();
    let name = disk.names().pop().unwrap();
    disk.rename(&name, NAME).unwrap();
    disk
}

fn options() -> WalOptions {
    WalOptions {
        segment_bytes: 64 << 10,
        ..WalOptions::default()
    }
}

const NEW: Identity = Identity {
    group: GroupId(0),
    cluster: ClusterId(0xc2),
    member: Member {
        node: NodeId(7),
        store: StorageId(0xb7),
    },
};

#[test]
fn a_restored_backup_starts_a_new_cluster_with_its_state() {
    let (mut backup, disk) = (backup(), MemoryDisk::new());
    assert_eq!(verify_backup(&mut backup, NAME).unwrap().id, LAST);
    let from = (&mut backup, NAME);
    let last = restore_backup(
        from,
        disk.clone(),
        NEW,
        "db7:7101",
        Duration::ZERO,
        options(),
    );
    assert_eq!(last.unwrap(), LAST);
    disk.lose_power(0);

    let (_, restored) = Wal::recover(disk.clone(), options()).unwrap();
    let mut store = SnapshotStore::open(disk).unwrap();
    let image: ReplicaImage<Serde<String>> = store.image(LAST).unwrap();
    assert_eq!(image.machine().0, "state");
    let node = Node::new(Time(0), Options::default(), restored, 0).unwrap();
    let status = node.status();
    assert_eq!(status.identity, NEW);
    assert_eq!(status.configuration.voters, [NEW.member].into());
    assert_eq!(status.configuration.addresses[&NEW.member], "db7:7101");
    assert!(status.term >= Term(6), "no earlier leader can be followed");
    assert_eq!(status.last, LAST);
}

#[test]
fn a_backup_with_any_damaged_byte_is_refused() {
    let name = || NAME.to_string();
    let mut sound = backup();
    let bytes = sound.file(&name()).unwrap();
    for place in 0..bytes.len() {
        let mut damaged = sound.clone();
        let file = damaged.open(NAME).unwrap();
        damaged
            .write_at(&file, place as u64, &[bytes[place] ^ 1])
            .unwrap();
        assert!(verify_backup(&mut damaged, NAME).is_err(), "byte {place}");
        let new = MemoryDisk::new();
        let made = restore_backup(
            (&mut damaged, NAME),
            new,
            NEW,
            "db7:7101",
            Duration::ZERO,
            options(),
        );
        assert!(made.is_err(), "byte {place}");
        damaged
            .write_at(&file, place as u64, &bytes[place..=place])
            .unwrap();
    }
    assert!(verify_backup(&mut sound, NAME).is_ok());
    assert!(verify_backup(&mut sound, "tuesday").is_err());
}

/// Fencing tokens went back after a restore, so receivers accepted the old leader and rejected the new one.
#[test]
fn each_restore_skips_the_terms_that_the_old_cluster_may_have_used() {
    let (mut from, mut name) = (backup(), NAME.to_string());
    for restores in 1..=3 {
        let disk = MemoryDisk::new();
        restore_backup(
            (&mut from, &name),
            disk.clone(),
            NEW,
            "db7:7101",
            Duration::ZERO,
            options(),
        )
        .unwrap();
        let (_, restored) = Wal::recover(disk.clone(), options()).unwrap();
        assert_eq!(restored.hard_state.term.0, 6 + restores * RESTORE_TERM_STEP);
        // The snapshot of the new cluster is the next backup.
        let mut names = disk.names().into_iter();
        name = names.find(|name| name.starts_with("snapshot")).unwrap();
        from = disk;
    }
    let from = (&mut backup_in(Term(u64::MAX - 1)), NAME);
    let refused = restore_backup(
        from,
        MemoryDisk::new(),
        NEW,
        "db7:7101",
        Duration::ZERO,
        options(),
    );
    let said = refused.unwrap_err().to_string();
    assert!(said.contains("its term is"), "{said}");
}
