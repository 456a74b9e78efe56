//! Tests of the disk on real files.

use raft_core::groups::ReplicaId;
use raft_core::wal::{SharedTask, SharedWal, SharedWalOptions, Wal, WalOptions};
use raft_core::{
    ClusterId, Configuration, GroupId, Identity, Member, NodeId, Persist, Restored, StorageId,
};

use super::*;
use crate::fixtures::{empty_write, noop};

/// Returns which writes of 64 KiB cause a sync, out of two and a half steps. The file is a device that accepts
/// all writes and cannot be synced.
fn synced_by(disk: &mut FileDisk) -> Vec<u64> {
    let block = vec![0; 64 << 10];
    let length = block.len() as u64;
    let file = disk.open("device").unwrap();
    let mut write = |number| disk.write_at(&file, number * length, &block);
    let numbers = 1..=5 * STEP_BYTES / 2 / length;
    let syncs = numbers.filter(|number| match write(*number) {
        Ok(()) => false,
        Err(DiskError::Failed { operation, .. }) => operation == "syncing",
        Err(error @ (DiskError::Full { .. } | DiskError::NotFound { .. })) => panic!("{error}"),
    });
    syncs.collect()
}

/// Regression: syncing a snapshot of 128 MiB at once delayed all writes of its cluster by 0.2 s, and longer on
/// slow devices.
#[test]
fn snapshots_are_synced_in_steps_and_logs_on_request() {
    let folder = tempfile::tempdir().unwrap();
    std::os::unix::fs::symlink("/dev/null", folder.path().join("device")).unwrap();
    let mut log = FileDisk::open(folder.path()).unwrap();
    let mut snapshots = log.in_steps();
    let file = log.open("device").unwrap();
    log.sync(&file).expect_err("the device cannot be synced");
    assert_eq!(synced_by(&mut snapshots), [16, 32]);
    assert_eq!(synced_by(&mut log), [0; 0]);
}

/// Regression: a node started with copied files, and voted. After a power cut, the files were empty.
#[test]
fn files_are_synced_before_a_node_relies_on_them() {
    for (name, is_needed) in [("1.wal", true), ("1.snap", true), ("notes", false)] {
        let folder = tempfile::tempdir().unwrap();
        let disk = FileDisk::open(folder.path()).unwrap();
        disk.sync_files().unwrap();
        // This device cannot be synced.
        std::os::unix::fs::symlink("/dev/null", folder.path().join(name)).unwrap();
        assert_eq!(disk.sync_files().is_err(), is_needed, "{name}");
    }
}

/// Regression: the data folder of a running node was deleted, and the node continued to acknowledge entries.
#[test]
fn a_deleted_file_cannot_be_synced() {
    let folder = tempfile::tempdir().unwrap();
    let mut disk = FileDisk::open(folder.path()).unwrap();
    let file = disk.create("log").unwrap();
    disk.write_at(&file, 0, b"entry").unwrap();
    disk.sync(&file).unwrap();
    disk.rename("log", "renamed").unwrap();
    disk.remove("renamed").unwrap();
    // Other systems do not tell the present name.
    let name = if cfg!(target_os = "linux") {
        "renamed"
    } else {
        "log"
    };
    let name = name.to_string();
    assert_eq!(disk.sync(&file), Err(DiskError::NotFound { name }));
}

#[test]
fn a_deleted_file_is_noticed_by_a_busy_log() {
    let folder = tempfile::tempdir().unwrap();
    let mut disk = FileDisk::open(folder.path()).unwrap().direct();
    let file = disk.create("log").unwrap();
    let block = vec![1; 64 << 10];
    disk.sync(&file).unwrap();
    disk.remove("log").unwrap();
    let noticed_by = clock::now() + CHECK_INTERVAL;
    loop {
        let begun = clock::now();
        disk.write_at(&file, 64 << 10, &block).unwrap();
        match disk.sync(&file) {
            Ok(()) => assert!(begun < noticed_by),
            Err(error) => break assert!(matches!(error, DiskError::NotFound { .. })),
        }
    }
}

#[test]
fn direct_and_buffered_writes_agree() {
    let folder = tempfile::tempdir().unwrap();
    let mut disk = FileDisk::open(folder.path()).unwrap().direct();
    let file = disk.create("log").unwrap();
    let block = usize::try_from(disk.block_bytes).unwrap();
    let mut expected = vec![0; 5 << 19];
    let writes = [
        (0, expected.len()),
        (block, 2 * block),
        (block, 24),
        (block, block),
        (block + 8, block),
        (0, 1 << 20),
    ];
    for (value, (offset, length)) in (1..).zip(writes) {
        expected[offset..][..length].fill(value);
        disk.write_at(&file, offset as u64, &expected[offset..][..length])
            .unwrap();
        let mut found = vec![0; expected.len() - 3];
        assert_eq!(disk.read_at(&file, 3, &mut found), Ok(found.len()));
        assert!(found == expected[3..] && fs::read(folder.path().join("log")).unwrap() == expected);
        disk.sync(&file).unwrap();
    }
}

/// Regression: FUSE and 9p ignored `RWF_DSYNC`, no `fdatasync` followed, and a power failure took
/// nearly all acknowledged writes. `.ci/scripts/power` has real power failures.
#[test]
fn no_write_replaces_a_sync_whatever_type_the_file_system_reports() {
    let folder = tempfile::tempdir().unwrap();
    let mut disk = FileDisk::open(folder.path()).unwrap().direct();
    let mut file = disk.create("log").unwrap();
    let blocks = vec![1; 64 << 10];
    disk.write_at(&file, 0, &blocks).unwrap();
    disk.sync(&file).unwrap();
    disk.write_at(&file, 0, &blocks).unwrap();
    // This device cannot be synced, so the error proves the system call.
    file.file = File::open("/dev/null").unwrap();
    let error = disk.sync(&file).unwrap_err();
    assert!(error.to_string().starts_with("syncing"), "{error}");
}

#[test]
fn a_folder_is_locked_until_the_last_clone_is_gone() {
    let folder = tempfile::tempdir().unwrap();
    let log = FileDisk::open(folder.path()).unwrap();
    let snapshots = log.clone();
    drop(log);
    FileDisk::open(folder.path()).unwrap_err();
    drop(snapshots);
    FileDisk::open(folder.path()).unwrap();
}

/// An operator with a full disk may well delete the file with this name.
#[test]
fn a_deleted_spare_is_replaced() {
    let folder = tempfile::tempdir().unwrap();
    let mut disk = FileDisk::open(folder.path()).unwrap();
    let member = Member {
        node: NodeId(1),
        store: StorageId(1),
    };
    let identity = Identity {
        group: GroupId(0),
        cluster: ClusterId(1),
        member,
    };
    Wal::create(&mut disk, identity, &Configuration::of_voters([member])).unwrap();
    let options = WalOptions {
        segment_bytes: 64 << 10,
        ..WalOptions::default()
    };
    let (mut wal, restored) = Wal::recover(disk.direct(), options).unwrap();
    while wal.maintain().unwrap() {}
    fs::remove_file(folder.path().join("spare")).unwrap();
    for index in 1..=40 {
        let persist = Persist {
            entries: [noop(1, index)].into(),
            ..empty_write(index, &restored)
        };
        // The log thread tries again, unless the log has failed.
        wal.append(&persist)
            .or_else(|_| wal.append(&persist))
            .unwrap();
        wal.sync().unwrap();
    }
    assert!(wal.stats().segments > 0);
}

/// A folder moves to a file system with larger blocks, or was written there by a release that did not know them.
#[test]
fn a_shared_log_that_was_written_with_smaller_blocks_opens() {
    let folder = tempfile::tempdir().unwrap();
    let mut disk = FileDisk::open(folder.path()).unwrap();
    let node = NodeId(1);
    let store = StorageId(1);
    disk.block_bytes = 4 << 10;
    SharedWal::create(&mut disk, node, ClusterId(1)).unwrap();
    for (group, kibibytes) in (0..).zip([4, 16, 64, 4, 16]) {
        disk.block_bytes = kibibytes << 10;
        let recovered = SharedWal::recover(disk.clone(), SharedWalOptions::default());
        let (mut wal, stores) = recovered.unwrap();
        assert_eq!(stores.len() as u64, group);
        let group = GroupId(group);
        let boot = wal.boot();
        let identity = Identity {
            group,
            cluster: ClusterId::NONE,
            member: Member { node, store },
        };
        let blank = Restored::new(identity, Configuration::default());
        wal.push(
            ReplicaId { group, store, boot },
            SharedTask::Open(blank.into()),
        );
        wal.sync(&mut Vec::new()).unwrap();
    }
}

#[test]
fn only_errors_of_the_medium_make_a_record_unreadable() {
    let folder = tempfile::tempdir().unwrap();
    let disk = FileDisk::open(folder.path()).unwrap();
    let is_unreadable =
        |operation, errno: Errno| disk.is_unreadable(&disk.failed(operation, "a", &errno.into()));
    assert!(is_unreadable("reading", Errno::IO));
    assert!(!is_unreadable("opening", Errno::IO));
    for errno in [
        Errno::NOMEM,
        Errno::MFILE,
        Errno::NFILE,
        Errno::BADF,
        Errno::STALE,
        Errno::TIMEDOUT,
    ] {
        assert!(!is_unreadable("reading", errno), "{errno}");
    }
}

/// A real quota needs privileges.
#[test]
fn a_used_up_quota_is_a_full_disk_that_names_the_quota() {
    let folder = tempfile::tempdir().unwrap();
    let disk = FileDisk::open(folder.path()).unwrap().subfolder("7");
    for (errno, is_quota) in [(Errno::DQUOT, true), (Errno::NOSPC, false)] {
        let error = disk.failed("writing", "spare", &errno.into());
        assert!(matches!(error, DiskError::Full { .. }));
        let directory = folder.path().to_path_buf();
        for said in [
            error.to_string(),
            StartError::NoRoom { directory }.to_string(),
        ] {
            assert_eq!(said.contains("disk quota"), is_quota, "{said}");
        }
    }
}

/// Returns the bytes that this thread has passed to calls of `write`, if the kernel counts them.
#[cfg(target_os = "linux")]
fn bytes_written() -> Option<u64> {
    let counts = fs::read_to_string("/proc/thread-self/io").ok()?;
    counts
        .lines()
        .find_map(|line| line.strip_prefix("wchar: "))?
        .parse()
        .ok()
}

/// Writing the zeros of each new segment took a quarter of the time of hosts with 1,000 busy groups.
#[cfg(target_os = "linux")]
#[test]
fn a_shared_log_with_large_syncs_allocates_its_segments_without_writing_them() {
    use raft_core::{Entry, Payload};

    const WRITES: u64 = 48;
    const COMMAND_BYTES: usize = 256 << 10;
    let folder = tempfile::tempdir().unwrap();
    let mut disk = FileDisk::open(folder.path()).unwrap();
    let member = Member {
        node: NodeId(1),
        store: StorageId(1),
    };
    SharedWal::create(&mut disk, member.node, ClusterId(1)).unwrap();
    let mut options = SharedWalOptions::default();
    options.segment_bytes = 2 << 20;
    let (mut wal, _) = SharedWal::recover(disk.clone(), options).unwrap();
    let id = ReplicaId {
        group: GroupId(1),
        store: member.store,
        boot: wal.boot(),
    };
    let identity = Identity {
        group: id.group,
        cluster: ClusterId::NONE,
        member,
    };
    let blank = Restored::new(identity, Configuration::default());
    wal.push(id, SharedTask::Open(blank.clone().into()));
    let before = bytes_written();
    for index in 1..=WRITES {
        let entry = Entry {
            payload: Payload::Command(vec![7; COMMAND_BYTES].into()),
            ..noop(0, index)
        };
        wal.push(
            id,
            SharedTask::Persist(Persist {
                entries: [entry].into(),
                ..empty_write(index, &blank)
            }),
        );
        wal.sync(&mut Vec::new()).unwrap();
        wal.maintain(&mut Vec::new()).unwrap();
    }
    if let Some((before, after)) = before.zip(bytes_written()) {
        let has_written_zeros = after - before > 2 * WRITES * COMMAND_BYTES as u64;
        assert_eq!(has_written_zeros, overwritten_block(&disk.handle).is_none());
    }
    drop(wal);
    let (_, stores) = SharedWal::recover(disk, options).unwrap();
    assert_eq!(stores[0].terms.last().index.0, WRITES);
}
