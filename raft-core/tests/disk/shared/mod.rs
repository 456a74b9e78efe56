//! The shared log on a disk that loses unsynced data, tears writes, fills up and loses power.

#![expect(
    clippy::unwrap_used,
    clippy::wildcard_enum_match_arm,
    clippy::cast_possible_truncation,
    reason = "a test may panic, and handles only the cases that it checks"
)]

mod cleaning;
mod crashes;
mod full_disks;
mod golden;
mod model;
mod read_errors;
mod rounds;

use std::ops::Range;

use raft_core::wal::{
    InspectedFile, InspectedHostFile, RecoveryError, SharedEvent, SharedTask, SharedWal, Wal,
    WalOptions,
};
use raft_core::{
    ClusterId, Configuration, GroupId, Identity, Index, Member, NodeId, Restored, StorageId,
};
use raft_sim::MemoryDisk;

use self::model::{Dice, Host, SEGMENT, new_disk, options};
use crate::sizes::sized;

const IDENTITY: Identity = Identity {
    group: GroupId(0),
    cluster: ClusterId(9),
    member: Member {
        node: NodeId(1),
        store: StorageId(5),
    },
};

fn host_of(disk: &MemoryDisk, segments: u64, groups: u64) -> Host {
    let mut host = Host::start(disk, segments).unwrap();
    (0..groups).for_each(|group| host.open(group));
    host.settle();
    host
}

fn contents(disk: &MemoryDisk) -> Vec<(Option<Vec<u8>>, String)> {
    let names = disk.names().into_iter();
    names.map(|name| (disk.file(&name), name)).collect()
}

/// Returns the names of the segments, oldest first.
fn segment_names(disk: &MemoryDisk) -> Vec<String> {
    let mut names = disk.names();
    names.retain(|name| name.ends_with(".wal"));
    names
}

fn file_bytes(disk: &MemoryDisk, name: &str) -> u64 {
    disk.file(name).unwrap().len() as u64
}

fn newest_segment_bytes(disk: &MemoryDisk) -> u64 {
    file_bytes(disk, segment_names(disk).last().unwrap())
}

#[test]
fn a_flipped_bit_is_reported_or_harmless() {
    let disk = new_disk();
    let mut host = host_of(&disk, 64, 2);
    for round in 0..20 {
        host.append(round % 2, round % 3, 2, 200);
        host.settle();
    }
    let Host { wal, stores, .. } = host;
    wal.close().unwrap();
    // The long variant flips every bit.
    let step = if std::env::var_os("RAFT_CRASH_IMAGES").is_some() {
        1
    } else {
        sized(1_009, 67)
    };
    let (mut refused, mut halted) = (0, 0);
    for (bytes, name) in contents(&disk) {
        for bit in (0..bytes.unwrap().len() as u64 * 8).step_by(step) {
            let image = disk.image();
            image.flip(&name, bit);
            let before = image.operations();
            let Ok(next) = Host::start(&image, 64) else {
                assert_eq!(image.operations(), before);
                refused += 1;
                continue;
            };
            assert!(next.damaged.len() <= 1);
            let mut expected = stores.clone();
            for (group, from) in &next.damaged {
                expected
                    .get_mut(group)
                    .unwrap()
                    .log
                    .retain(|entry| entry.id.index < *from);
                halted += 1;
            }
            assert_eq!(next.stores, expected, "bit {bit} of {name}");
        }
    }
    assert!(refused > 0 && halted > 0);
}

/// Group 0 never compacts, ten groups are idle, and the others compact only when they are asked.
#[test]
fn space_and_copies_are_bounded_however_groups_lag() {
    // Tasks that `write` had taken once earned no credit for cleaning, and the files grew without limit.
    let all = [(10, true), (1, false), (10, false), (60, false)];
    for &(burst, writes_first) in sized(&all[..1], &all) {
        let (disk, mut dice) = (new_disk(), Dice(burst));
        let (mut host, limit) = (host_of(&disk, 32, 15), 32 * SEGMENT);
        (5..15).for_each(|group| host.append(group, 0, 3, 300));
        let mut written = 0;
        for _ in 0..6_000 / burst {
            for _ in 0..burst {
                let group = dice.below(5);
                if !host.full.contains(&group) {
                    host.append(group, 0, 1, 400);
                    written += 1;
                }
            }
            if writes_first {
                host.wal.write().unwrap();
            }
            host.round().unwrap();
            let asked = std::mem::take(&mut host.asked);
            asked.range(1..).for_each(|group| host.compact(*group, 0));
            let used = disk.used() - host.wal.space().reserve_bytes;
            assert!(used <= limit * 3 / 2 + 3 * SEGMENT, "{used}");
            assert!(host.wal.space().retained_bytes <= limit / 2 + SEGMENT);
        }
        host.settle();
        let (space, stats) = (host.wal.space(), host.wal.stats());
        assert_eq!(space.file_bytes + space.reserve_bytes, disk.used());
        assert!(written > 3_500 && host.full.contains(&0), "{written}");
        assert!(
            (1..=stats.bytes / 2).contains(&space.copied_bytes),
            "{space:?} {stats:?}"
        );
        host.check(&Host::start(&disk, 32).unwrap());
    }
}

/// Regression: replicas of one size were asked for snapshots just before the limit, and then all of them rejected writes.
#[test]
fn many_replicas_of_one_size_have_time_to_compact() {
    const GROUPS: u64 = 20;
    let disk = new_disk();
    let (mut host, mut snapshots) = (host_of(&disk, 256, GROUPS), 0);
    for round in 0..600 {
        (0..GROUPS).for_each(|group| host.append(group, 0, 1, 300));
        host.settle();
        assert_eq!(host.full, [].into(), "round {round}");
        // A snapshot takes up to ten rounds.
        if round % 10 == 0 {
            for group in std::mem::take(&mut host.asked) {
                host.compact(group, 0);
                snapshots += 1;
            }
            host.settle();
            host.asked.clear();
        }
    }
    assert!((GROUPS..20 * GROUPS).contains(&snapshots), "{snapshots}");
}

/// Regression: twenty replicas whose state machines hung took nearly the whole log, and the healthy ones refused half of their writes.
#[test]
fn replicas_that_cannot_compact_leave_a_third_to_the_others() {
    const HEALTHY: Range<u64> = 0..4;
    const STUCK: Range<u64> = 4..44;
    // They fill the log together, or one after the other.
    for &rounds_apart in sized(&[0][..], &[0, 15]) {
        let disk = new_disk();
        let mut host = host_of(&disk, 256, STUCK.end);
        let tell = |host: &mut Host, group, can_compact| {
            let task = SharedTask::CanCompact(can_compact);
            host.wal.push(host.id(group), task);
        };
        STUCK.for_each(|group| tell(&mut host, group, false));
        for round in 0..600 {
            let stuck = STUCK.filter(|group| (group - STUCK.start) * rounds_apart <= round);
            for group in HEALTHY.chain(stuck) {
                if !host.full.contains(&group) {
                    host.append(group, 0, 1, 1_000);
                }
            }
            host.settle();
            assert_eq!(host.full.range(HEALTHY).next(), None, "round {round}");
            // A snapshot takes up to ten rounds.
            if round % 10 == 0 {
                let asked = std::mem::take(&mut host.asked);
                asked
                    .range(HEALTHY)
                    .for_each(|group| host.compact(*group, 0));
            }
        }
        assert_eq!(host.full, STUCK.collect());
        let sizes = host.wal.store_sizes().skip(STUCK.start as usize);
        let taken: u64 = sizes.map(|(_, bytes)| bytes).sum();
        assert!(taken <= 256 * SEGMENT / 3, "{taken}");

        // A replica that recovers has its own limit again, and deletions free that of the others.
        tell(&mut host, STUCK.end - 1, true);
        host.settle();
        assert!(!host.full.contains(&(STUCK.end - 1)));
        (STUCK.start..STUCK.end - 2).for_each(|group| host.delete(group));
        host.settle();
        assert!(!host.wal.is_full());
        host.check(&Host::start(&disk, 256).unwrap());
    }
}

/// Regression: followers at their limit refused the entries in front of a new leader's first one. The group committed nothing again.
#[test]
fn a_replica_without_an_entry_of_its_term_may_exceed_the_usual_limit() {
    let disk = new_disk();
    let mut host = host_of(&disk, 8, 1);
    let fills = |_| {
        host.append(0, 0, 1, 200);
        host.settle();
        host.full.contains(&0)
    };
    assert!((0..200).any(fills));

    host.vote(0);
    host.settle();
    assert!(host.is_durable(0) && host.full.is_empty());

    // The first of these is of the new term.
    host.append(0, 0, 1, 200);
    host.append(0, 0, 1, 200);
    host.settle();
    assert_eq!(host.full, [0].into());
}

#[test]
fn a_full_disk_allows_votes_and_deletions_and_is_cleaned() {
    for late in [false, true] {
        let disk = new_disk();
        disk.set_late(late);
        let mut host = host_of(&disk, 1_000, 3);
        disk.set_capacity(Some(12 * SEGMENT + host.wal.space().reserve_bytes));
        host.append(2, 0, 1, 100);
        let fills = |_| {
            host.append(0, 0, 1, 3_000);
            host.settle();
            host.wal.is_full()
        };
        assert!((0..100).any(fills));
        assert_eq!(host.full, [0].into());
        host.vote(1);
        host.settle();
        assert!(host.is_durable(1));
        assert!(!host.is_durable(0));
        assert!(host.asked.contains(&0));
        host.delete(0);
        host.settle();
        assert!(host.is_durable(0) && !host.wal.is_full());
        for _ in 0..5 {
            host.append(1, 0, 1, 3_000);
            host.settle();
        }
        assert!(host.is_durable(1) && host.wal.space().copied_bytes > 0);
        host.check(&Host::start(&disk, 1_000).unwrap());
    }
}

#[test]
fn cleaning_passes_a_damaged_record_and_keeps_it_damaged() {
    let disk = new_disk();
    let mut host = host_of(&disk, 4, 2);
    host.append(0, 0, 1, 100);
    host.append(0, 0, 1, 333);
    host.settle();
    let (bytes, name) = contents(&disk)
        .into_iter()
        .rfind(|file| file.1.ends_with(".wal"))
        .unwrap();
    let record = &host.stores[&0].log[1].payload;
    let raft_core::Payload::Command(command) = record else {
        panic!()
    };
    let at = bytes
        .unwrap()
        .windows(command.len())
        .position(|window| window == command);
    disk.flip(&name, at.unwrap() as u64 * 8);
    for _ in 0..40 {
        host.append(1, 0, 1, 2_000);
        host.compact(1, 0);
        host.settle();
    }
    assert!(!disk.names().contains(&name));
    let mut damaged = 0;
    let count = |inspected: InspectedHostFile| {
        damaged += u32::from(matches!(inspected.file, InspectedFile::Segment(segment)
                if segment.is_needed && segment.damage.is_some()));
    };
    SharedWal::inspect(&mut disk.clone(), |_| None, count).unwrap();
    assert_eq!(damaged, 1);
    assert_eq!(
        Host::start(&disk, 4).unwrap().damaged,
        [(0, Index(2))].into()
    );
}

/// Without a later record, a start cannot tell damage from a write that was never acknowledged.
#[test]
fn damage_in_the_last_sync_refuses_the_start_if_the_log_has_rested() {
    for rests in [false, true] {
        let disk = new_disk();
        let mut host = host_of(&disk, 64, 1);
        host.append(0, 0, 1, 333);
        host.settle();
        if rests {
            host.wal.rest().unwrap();
        }
        let raft_core::Payload::Command(command) = &host.stores[&0].log[0].payload else {
            panic!("the entry is a command");
        };
        let name = segment_names(&disk).pop().unwrap();
        let bytes = disk.file(&name).unwrap();
        let mut windows = bytes.windows(command.len());
        let offset = windows.position(|window| window == command).unwrap();
        disk.flip(&name, offset as u64 * 8);
        let error = Host::start(&disk, 64).err();
        let is_refused =
            matches!(&error, Some(RecoveryError::Damaged { file, .. }) if *file == name);
        assert_eq!((error.is_some(), is_refused), (rests, rests), "{error:?}");
    }
}

#[test]
fn a_missing_segment_refuses_the_start() {
    let disk = new_disk();
    let mut host = host_of(&disk, 64, 1);
    for _ in 0..8 {
        host.append(0, 0, 1, 3_000);
        host.settle();
    }
    for name in &segment_names(&disk) {
        let mut image = disk.image();
        raft_core::wal::Disk::remove(&mut image, name).unwrap();
        let error = SharedWal::recover(image.clone(), options(64)).unwrap_err();
        assert_eq!(
            SharedWal::inspect(&mut image, |_| None, drop),
            Err(error.clone())
        );
        assert!(matches!(error, RecoveryError::Damaged { file, .. } if file == *name));
    }
}

#[test]
fn writes_of_all_replicas_share_one_sync_and_one_event_each() {
    let disk = new_disk();
    let mut host = host_of(&disk, 64, 10);
    (0..30).for_each(|task| host.append(task % 10, 0, 1, 0));
    let (before, mut events) = (disk.syncs(), Vec::new());
    host.wal.sync(&mut events).unwrap();
    host.wal.sync(&mut events).unwrap();
    assert_eq!((disk.syncs() - before, events.len()), (1, 10));
}

#[test]
fn tasks_of_a_deleted_replica_do_not_reach_its_successor() {
    let disk = new_disk();
    let mut host = host_of(&disk, 64, 1);
    let former = host.id(0);
    host.delete(0);
    host.settle();
    host.open(0);
    host.settle();
    host.wal.push(former, SharedTask::Delete);
    let second = Box::new(Restored::new(IDENTITY, Configuration::default()));
    host.wal.push(former, SharedTask::Open(second));
    let mut events = Vec::new();
    host.wal.sync(&mut events).unwrap();
    assert!(matches!(events[..], [SharedEvent::Refused(IDENTITY)]));
    host.check(&Host::start(&disk, 64).unwrap());
}

#[test]
fn a_record_takes_at_most_half_of_the_segment_that_is_begun_for_it() {
    let disk = new_disk();
    let mut host = host_of(&disk, 64, 1);
    host.append(0, 0, 1, SEGMENT);
    host.settle();
    assert!(host.is_durable(0));
    assert!(newest_segment_bytes(&disk) >= 2 * SEGMENT);
}

#[test]
fn a_snapshot_may_be_installed_at_the_base_of_the_log() {
    let disk = new_disk();
    let mut host = host_of(&disk, 64, 1);
    host.append(0, 0, 3, 10);
    host.compact(0, 1);
    host.install(0, 0, 2);
    host.settle();
    assert!(host.is_durable(0));
    host.check(&Host::start(&disk, 64).unwrap());
}

#[test]
fn each_kind_of_log_refuses_the_other() {
    let (mut host, mut server) = (new_disk(), MemoryDisk::new());
    Wal::create(&mut server, IDENTITY, &Configuration::default()).unwrap();
    let before = (contents(&host), contents(&server));
    let error = Wal::recover(host.clone(), WalOptions::default()).unwrap_err();
    assert!(matches!(error, RecoveryError::Version { version: 2, .. }));
    assert!(
        error
            .to_string()
            .contains("format 2 is the shared log of a host")
    );
    let error = SharedWal::recover(server.clone(), options(8)).unwrap_err();
    assert!(matches!(error, RecoveryError::Version { version: 1, .. }));
    assert!(error.to_string().contains("expected format 2"));
    assert_eq!(SharedWal::peek(&mut server), Err(error));
    assert_eq!(SharedWal::peek(&mut host), Ok((NodeId(1), ClusterId(7))));
    assert_eq!((contents(&host), contents(&server)), before);
}
