//! The starts and elections that the reserves of both logs cover without a free block, as the format pages state.

#![expect(clippy::unwrap_used, reason = "a test may panic")]

use std::sync::Arc;

use raft_core::groups::ReplicaId;
use raft_core::wal::{
    LaneEvent, LogLane, LogTask, SharedEvent, SharedTask, SharedWal, SharedWalOptions, Wal,
    WalOptions,
};
use raft_core::{
    Boot, Bytes, ClusterId, Configuration, Entry, EntryId, GroupId, HardState, Identity, Index,
    Input, Member, NodeId, Payload, Persist, PersistId, Restored, SnapshotMark, SnapshotMeta,
    StorageId, Term,
};
use raft_sim::MemoryDisk;

const IDENTITY: Identity = Identity {
    group: GroupId(0),
    cluster: ClusterId(1),
    member: Member {
        node: NodeId(1),
        store: StorageId(1),
    },
};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    OfServer,
    Shared,
}

const KINDS: [Kind; 2] = [Kind::OfServer, Kind::Shared];

enum Log {
    OfServer(Box<LogLane<MemoryDisk>>),
    Shared(Box<SharedWal<MemoryDisk>>),
}

/// The writes of one replica to either log.
struct Replica {
    log: Log,
    boot: Boot,
    hard_state: HardState,
    last: Index,
    writes: u64,
}

/// The reports of a log about the latest write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Report {
    None,
    Ahead,
    Persisted,
}

/// Returns a disk with a log whose segment for commands is used up, and without a free block.
fn full_disk(kind: Kind) -> MemoryDisk {
    let mut disk = MemoryDisk::new();
    disk.set_block_bytes(4 << 10);
    if kind == Kind::OfServer {
        Wal::create(&mut disk, IDENTITY, &Configuration::default()).unwrap();
    } else {
        SharedWal::create(&mut disk, NodeId(1), ClusterId(1)).unwrap();
    }
    let mut replica = Replica::start(kind, &disk).unwrap();
    assert!(replica.elect());
    disk.set_capacity(Some(disk.used()));
    while replica.append(command(100_000)) == Report::Persisted {}
    disk
}

fn command(bytes: usize) -> Payload {
    Payload::Command(Bytes::from(vec![7; bytes]))
}

impl Replica {
    /// The segments are the smallest with which the files of the reserve have their default size.
    fn start(kind: Kind, disk: &MemoryDisk) -> Option<Self> {
        let (log, restored) = if kind == Kind::OfServer {
            let options = WalOptions {
                segment_bytes: 256 << 10,
                ..WalOptions::default()
            };
            let (wal, restored) = Wal::recover(disk.clone(), options).ok()?;
            (Log::OfServer(LogLane::new(wal).into()), restored)
        } else {
            let mut options = SharedWalOptions::default();
            options.segment_bytes = 8 << 20;
            let (mut wal, mut stores) = SharedWal::recover(disk.clone(), options).ok()?;
            let restored = stores.pop().unwrap_or_else(|| {
                let mut new = Restored::new(IDENTITY, Configuration::default());
                new.boot = wal.boot();
                wal.push(id_of(new.boot), SharedTask::Open(new.clone().into()));
                new
            });
            (Log::Shared(wal.into()), restored)
        };
        let mut replica = Self {
            log,
            boot: restored.boot,
            hard_state: restored.hard_state,
            last: restored.terms.last().index,
            writes: 0,
        };
        replica.settle();
        Some(replica)
    }

    /// Stores a vote, and then the first entry of the leader. Returns whether both are durable.
    fn elect(&mut self) -> bool {
        self.vote() != Report::None && self.append(Payload::Noop) == Report::Persisted
    }

    fn vote(&mut self) -> Report {
        self.hard_state.term.0 += 1;
        self.hard_state.voted_for = Some(IDENTITY.member);
        self.write(Some(self.hard_state), None, Vec::new())
    }

    fn append(&mut self, payload: Payload) -> Report {
        self.last = self.last.next();
        let id = EntryId {
            term: self.hard_state.term,
            index: self.last,
        };
        self.write(None, None, vec![Entry { id, payload }])
    }

    fn write(
        &mut self,
        hard_state: Option<HardState>,
        mark: Option<SnapshotMark>,
        entries: Vec<Entry>,
    ) -> Report {
        self.writes += 1;
        let persist = Persist {
            id: PersistId(self.writes),
            store: IDENTITY.member.store,
            boot: self.boot,
            hard_state: hard_state.map(Box::new),
            snapshot: mark.map(Box::new),
            identity: None,
            entries: entries.into(),
        };
        match &mut self.log {
            Log::OfServer(lane) => lane.push(LogTask::Persist(persist)),
            Log::Shared(wal) => wal.push(id_of(self.boot), SharedTask::Persist(persist)),
        }
        let inputs = self.settle();
        let latest = PersistId(self.writes);
        let has = |is_it: &dyn Fn(&Input) -> bool| inputs.iter().any(is_it);
        if has(&|input| matches!(input, Input::Persisted { id, .. } if *id == latest)) {
            Report::Persisted
        } else if has(&|input| matches!(input, Input::PersistedAhead { id, .. } if *id == latest)) {
            Report::Ahead
        } else {
            Report::None
        }
    }

    /// Runs the log until it has no more work, and returns its inputs for the replica.
    fn settle(&mut self) -> Vec<Input> {
        match &mut self.log {
            Log::OfServer(lane) => {
                let mut events = Vec::new();
                lane.sync(&mut events).unwrap();
                lane.maintain(&mut events).unwrap();
                while !lane.is_prepared() && !lane.is_delayed() {
                    lane.maintain(&mut events).unwrap();
                }
                lane.wal_mut().rest().unwrap();
                let input = |event| {
                    let LaneEvent::Input(input) = event else {
                        return None;
                    };
                    Some(input)
                };
                events.into_iter().filter_map(input).collect()
            }
            Log::Shared(wal) => {
                let mut events = Vec::new();
                wal.sync(&mut events).unwrap();
                while wal.maintain(&mut events).unwrap() || wal.has_work() {
                    wal.sync(&mut events).unwrap();
                }
                wal.rest().unwrap();
                let input = |event| {
                    let SharedEvent::Input(_, input) = event else {
                        return None;
                    };
                    Some(input)
                };
                events.into_iter().filter_map(input).collect()
            }
        }
    }

    /// Appends commands until one waits.
    fn fill(&mut self) {
        while self.append(command(3 << 20)) == Report::Persisted {}
    }
}

const fn id_of(boot: Boot) -> ReplicaId {
    ReplicaId {
        group: IDENTITY.group,
        store: IDENTITY.member.store,
        boot,
    }
}

/// Returns the number of elections, up to a limit.
fn elections(kind: Kind, disk: &MemoryDisk, limit: usize) -> usize {
    let mut replica = Replica::start(kind, disk).unwrap();
    (0..limit).take_while(|_| replica.elect()).count()
}

fn starts(kind: Kind, disk: &MemoryDisk, limit: usize) -> usize {
    let is_started = |_: &usize| Replica::start(kind, disk).is_some();
    (0..limit).take_while(is_started).count()
}

#[test]
fn starts_do_not_use_up_the_reserve() {
    for kind in KINDS {
        let disk = full_disk(kind);
        for start in 0..40 {
            assert_eq!(elections(kind, &disk, 3), 3, "{kind:?}, start {start}");
        }
    }
}

/// Calls `check` with each log on full disks that overstate their free space or cannot tell it, and with a name for the case.
fn under_quotas(check: impl Fn(Kind, &MemoryDisk, &str)) {
    for kind in KINDS {
        let full = full_disk(kind);
        for reported in [None, Some(1 << 40)] {
            for late in [false, true] {
                let disk = full.image();
                disk.set_reported_free(reported);
                disk.set_late(late);
                check(
                    kind,
                    &disk,
                    &format!("{kind:?}, {reported:?}, late: {late}"),
                );
            }
        }
    }
}

/// Regression: a server did not start, because it took the reserve only if the disk reported a lack of space.
#[test]
fn starts_under_a_quota_use_the_reserve_and_do_not_use_it_up() {
    under_quotas(|kind, full, case| {
        for free in [1, 60_000] {
            let disk = full.image();
            disk.set_capacity(Some(disk.used() + free));
            // After ten elections, a server's segment is not short.
            for start in 0..12 {
                assert_eq!(
                    elections(kind, &disk, 10),
                    10,
                    "{case}, {free} free, start {start}"
                );
            }
        }
    });
}

/// Regression: the reported space sufficed only for the second plan of a start, which then did not try the reserve.
#[test]
fn a_start_under_a_quota_succeeds_whatever_space_is_reported() {
    let mut disk = MemoryDisk::new();
    Wal::create(&mut disk, IDENTITY, &Configuration::default()).unwrap();
    let options = WalOptions {
        segment_bytes: 1 << 20,
        ..WalOptions::default()
    };
    let (wal, restored) = Wal::recover(disk.clone(), options).unwrap();
    let mut lane = LogLane::new(wal);
    while !lane.is_prepared() {
        lane.maintain(&mut Vec::new()).unwrap();
    }
    // The segment is short enough to be copied, but not worth a file of the reserve.
    let entry = Entry {
        id: EntryId {
            term: Term(1),
            index: Index(1),
        },
        payload: command(200 << 10),
    };
    let persist = Persist {
        id: PersistId(1),
        store: IDENTITY.member.store,
        boot: restored.boot,
        hard_state: Some(Box::new(HardState {
            term: Term(1),
            ..HardState::default()
        })),
        snapshot: None,
        identity: None,
        entries: vec![entry].into(),
    };
    let wal = lane.wal_mut();
    wal.append(&persist).unwrap();
    wal.sync().unwrap();
    wal.rest().unwrap();
    raft_core::wal::Disk::remove(&mut disk, "spare").unwrap();
    for reported_kib in [100, 300, 400, 500, 2_000] {
        let disk = disk.image();
        disk.set_capacity(Some(disk.used() + (60 << 10)));
        disk.set_reported_free(Some(reported_kib << 10));
        let started = Wal::recover(disk, options).map(drop);
        assert!(started.is_ok(), "{reported_kib} KiB: {started:?}");
    }
}

#[test]
fn a_command_beyond_a_quota_before_a_first_entry_holds_up_no_vote() {
    under_quotas(|kind, disk, case| {
        let mut replica = Replica::start(kind, disk).unwrap();
        replica.fill();
        assert!(!replica.elect(), "{case}");
        for vote in 0..70 {
            assert_eq!(replica.vote(), Report::Ahead, "{case}, vote {vote}");
        }
        assert_eq!(elections(kind, disk, 3), 3, "{case}");
    });
}

/// Regression: the footer extended its segment, and was synced together with records. That sync failed each time, so the node
/// neither voted nor started.
#[test]
fn a_footer_beyond_a_quota_in_the_middle_of_a_batch_holds_up_no_vote_and_no_start() {
    let mut disk = MemoryDisk::new();
    Wal::create(&mut disk, IDENTITY, &Configuration::default()).unwrap();
    let mut replica = Replica::start(Kind::OfServer, &disk).unwrap();
    disk.set_capacity(Some(disk.used()));
    disk.set_reported_free(Some(1 << 40));
    disk.set_late(true);
    let Log::OfServer(lane) = &mut replica.log else {
        unreachable!("it has a log of its own");
    };
    // One batch crosses the end of the segment, and the footer lists each of its terms.
    for number in 1..=2_000 {
        replica.hard_state.term = Term(number);
        let entry = Entry {
            id: EntryId {
                term: Term(number),
                index: Index(number),
            },
            payload: command(100),
        };
        lane.push(LogTask::Persist(Persist {
            id: PersistId(number),
            store: IDENTITY.member.store,
            boot: replica.boot,
            hard_state: Some(Box::new(replica.hard_state)),
            snapshot: None,
            identity: None,
            entries: vec![entry].into(),
        }));
    }
    replica.writes = 2_000;
    assert!(!replica.settle().is_empty());
    assert_eq!(replica.vote(), Report::Persisted);
    let crashed = disk.image();
    crashed.lose_power(0);
    assert_eq!(
        Replica::start(Kind::OfServer, &crashed).unwrap().last,
        Index(2_000)
    );
    assert_eq!(elections(Kind::OfServer, &disk, 3), 3);
}

#[test]
fn the_reserve_covers_the_stated_elections() {
    for (kind, stated) in [(Kind::OfServer, 180), (Kind::Shared, 10_000)] {
        assert_eq!(
            elections(kind, &full_disk(kind), stated),
            stated,
            "{kind:?}"
        );
    }
}

#[test]
fn the_reserve_covers_the_stated_starts_and_elections_if_no_space_ever_returns() {
    for (kind, stated) in [(Kind::OfServer, 180), (Kind::Shared, 500)] {
        let disk = full_disk(kind);
        disk.set_capacity(Some(0));
        assert!(starts(kind, &disk.image(), 100) >= 8, "{kind:?}");
        let found = elections(kind, &disk, 2 * stated);
        assert!((stated..2 * stated).contains(&found), "{kind:?}: {found}");
        assert_eq!(
            starts(kind, &disk, 100),
            2,
            "{kind:?}: votes leave two files"
        );
    }
}

#[test]
fn a_replica_is_deleted_after_votes_have_used_up_their_files() {
    let disk = full_disk(Kind::Shared);
    disk.set_capacity(Some(0));
    let mut replica = Replica::start(Kind::Shared, &disk).unwrap();
    while replica.elect() {}
    let Log::Shared(wal) = &mut replica.log else {
        unreachable!("it has a shared log");
    };
    let mut events = Vec::new();
    wal.push(id_of(replica.boot), SharedTask::Delete);
    wal.sync(&mut events).unwrap();
    assert!(
        events
            .iter()
            .any(|event| matches!(event, SharedEvent::Deleted(_)))
    );
}

#[test]
fn a_vote_goes_ahead_of_commands_and_a_new_leader_replaces_them() {
    for kind in KINDS {
        let disk = full_disk(kind);
        let mut replica = Replica::start(kind, &disk).unwrap();
        replica.fill();
        let stored = replica.last.previous();
        replica.hard_state.commit = replica.last;
        assert_eq!(replica.vote(), Report::Ahead, "{kind:?}");

        let after_crash = Replica::start(kind, &disk.image()).unwrap();
        assert_eq!(after_crash.last, stored, "{kind:?}");
        assert_eq!(after_crash.hard_state.term, replica.hard_state.term);
        assert!(after_crash.hard_state.commit <= stored, "{kind:?}");

        replica.last = stored;
        replica.hard_state.commit = stored;
        assert!(replica.elect(), "{kind:?}");
        assert_eq!(Replica::start(kind, &disk).unwrap().last, stored.next());
    }
}

#[test]
fn small_commands_before_a_first_entry_take_two_files_of_the_reserve() {
    for kind in KINDS {
        let disk = full_disk(kind);
        disk.set_capacity(Some(0));
        let mut replica = Replica::start(kind, &disk).unwrap();
        let mut carried = 0;
        loop {
            assert_eq!(replica.append(command(50_000)), Report::None, "{kind:?}");
            if !replica.elect() {
                break;
            }
            carried += 1;
        }
        assert!(carried >= 4, "{kind:?}: {carried}");
        let files = disk
            .names()
            .into_iter()
            .filter(|name| name.starts_with("reserve-"));
        assert_eq!(files.count(), 6, "{kind:?}");
    }
}

#[test]
fn entries_in_a_snapshot_need_no_space() {
    let disk = full_disk(Kind::Shared);
    let mut replica = Replica::start(Kind::Shared, &disk).unwrap();
    replica.fill();
    let meta = SnapshotMeta {
        id: EntryId {
            term: replica.hard_state.term,
            index: replica.last,
        },
        term: Term(1),
        configured: EntryId::ZERO,
        configuration: Arc::default(),
    };
    replica.hard_state.commit = replica.last;
    let mark = Some(SnapshotMark::Taken(meta));
    let report = replica.write(Some(replica.hard_state), mark, Vec::new());
    assert_eq!(report, Report::Persisted);
    assert_eq!(
        Replica::start(Kind::Shared, &disk).unwrap().last,
        replica.last
    );
}

/// The mark of a loss calls every entry on the disk committed.
#[test]
fn the_mark_of_a_loss_goes_ahead_unless_waiting_entries_replace_stored_ones() {
    for kind in KINDS {
        let full = full_disk(kind);
        for replaces in [false, true] {
            let disk = full.image();
            let mut replica = Replica::start(kind, &disk).unwrap();
            replica.vote();
            replica.last.0 -= u64::from(replaces);
            assert_eq!(replica.append(command(3 << 20)), Report::None);
            let lost = replica.last.next();
            replica.hard_state.commit = lost;
            assert_eq!(replica.vote(), Report::Ahead);
            let found = Replica::start(kind, &disk).unwrap().hard_state.commit;
            assert_eq!(found, if replaces { Index(0) } else { lost }, "{kind:?}");
        }
    }
}

/// Regression: all commands that had waited were copied for one sync.
#[test]
fn commands_that_have_waited_are_synced_in_bounded_parts() {
    let mut disk = MemoryDisk::new();
    Wal::create(&mut disk, IDENTITY, &Configuration::default()).unwrap();
    disk.set_capacity(Some(4 << 20));
    let options = WalOptions {
        segment_bytes: 16 << 20,
        ..WalOptions::default()
    };
    let (wal, restored) = Wal::recover(disk.clone(), options).unwrap();
    let mut replica = Replica {
        log: Log::OfServer(LogLane::new(wal).into()),
        boot: restored.boot,
        hard_state: restored.hard_state,
        last: Index(0),
        writes: 0,
    };
    replica.vote();
    (0..12).for_each(|_| assert_eq!(replica.append(command(1 << 20)), Report::None));
    let Log::OfServer(lane) = &mut replica.log else {
        unreachable!("it has a log of its own");
    };
    disk.set_capacity(None);
    let before = lane.wal().stats().syncs;
    lane.sync(&mut Vec::new()).unwrap();
    assert_eq!(lane.wal().stats().syncs - before, 2);
}
