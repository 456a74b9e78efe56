//! A script of writes to a log, and a naive model of the expected contents.

use raft_core::wal::{Wal, WalOptions};
use raft_core::{
    Boot, Bytes, ClusterId, Configuration, Entry, EntryId, GroupId, HardState, Identity, Index,
    LogReadOutcome, Member, NodeId, Payload, Persist, PersistId, ReadLog, ReadTicket, Restored,
    StorageId, Term,
};
use raft_sim::MemoryDisk;

pub(crate) const MEMBER: Member = Member {
    node: NodeId(1),
    store: StorageId(0xa1),
};

pub(crate) fn options() -> WalOptions {
    WalOptions {
        segment_bytes: 8 << 10,
        tail_bytes_max: 1 << 20,
    }
}

pub(crate) fn new_store() -> MemoryDisk {
    store_of(ClusterId(0xc1))
}

pub(crate) fn store_of(cluster: ClusterId) -> MemoryDisk {
    let mut disk = MemoryDisk::new();
    let identity = Identity {
        group: GroupId(0),
        cluster,
        member: MEMBER,
    };
    Wal::create(&mut disk, identity, &Configuration::of_voters([MEMBER])).unwrap();
    disk
}

pub(crate) fn open(disk: &MemoryDisk) -> (Wal<MemoryDisk>, Restored) {
    Wal::recover(disk.clone(), options()).unwrap()
}

pub(crate) fn entry(term: u64, index: u64, bytes: usize) -> Entry {
    let mut payload = vec![0xee; bytes];
    payload[..16].copy_from_slice(&[term.to_le_bytes(), index.to_le_bytes()].concat());
    Entry {
        id: EntryId {
            term: Term(term),
            index: Index(index),
        },
        payload: Payload::Command(Bytes::from(payload)),
    }
}

pub(crate) fn entries(
    term: u64,
    indexes: std::ops::RangeInclusive<u64>,
    bytes: usize,
) -> Vec<Entry> {
    indexes.map(|index| entry(term, index, bytes)).collect()
}

pub(crate) fn persist(term: u64, entries: Vec<Entry>) -> Persist {
    Persist {
        id: PersistId(1),
        store: MEMBER.store,
        boot: Boot(1),
        hard_state: Some(Box::new(HardState {
            term: Term(term),
            voted_for: Some(MEMBER),
            ..HardState::default()
        })),
        snapshot: None,
        identity: None,
        entries: entries.into(),
    }
}

pub(crate) fn read_all(wal: &mut Wal<MemoryDisk>, from: u64, to: u64) -> Vec<Entry> {
    read_undamaged(wal, from, to).unwrap_or_else(|index| panic!("entry {index} is damaged"))
}

/// Returns all entries, or the index of the first damaged one.
pub(crate) fn read_undamaged(
    wal: &mut Wal<MemoryDisk>,
    from: u64,
    to: u64,
) -> Result<Vec<Entry>, Index> {
    let mut found: Vec<Entry> = Vec::new();
    while from + (found.len() as u64) <= to {
        let request = ReadLog {
            ticket: ReadTicket(1),
            from: Index(from + found.len() as u64),
            to: Index(to),
            bytes_max: 3_000,
        };
        match wal.read(&request) {
            LogReadOutcome::Entries(more) => found.extend(more),
            LogReadOutcome::Damaged => return Err(request.from),
            other => panic!("{request:?}: {other:?}"),
        }
    }
    Ok(found)
}

/// The state that a store must have after a crash: its entries and its term.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Model {
    pub(crate) log: Vec<Entry>,
    pub(crate) term: u64,
}

impl Model {
    pub(crate) fn apply(&mut self, persist: &Persist) {
        if let Some(first) = persist.entries.first() {
            self.log
                .truncate(usize::try_from(first.id.index.0).unwrap() - 1);
            self.log.extend(persist.entries.iter().cloned());
        }
        self.term = persist
            .hard_state
            .as_ref()
            .map_or(self.term, |state| state.term.0);
    }

    pub(crate) fn shown_by(wal: &mut Wal<MemoryDisk>, restored: &Restored) -> Self {
        let last = restored.terms.last().index.0;
        let log = read_all(wal, 1, last);
        for entry in &log {
            assert_eq!(restored.terms.term(entry.id.index), Some(entry.id.term));
        }
        let tail = log.len() - restored.tail.len();
        assert_eq!(log[tail..], restored.tail[..], "the tail is the log's end");
        Self {
            log,
            term: restored.hard_state.term.0,
        }
    }
}

/// Returns writes that append, truncate within and across segments, and fill several segments.
pub(crate) fn script() -> Vec<Persist> {
    let mut script = vec![
        persist(1, entries(1, 1..=3, 100)),
        persist(1, entries(1, 4..=4, 100)),
        persist(2, vec![]),
        persist(2, entries(2, 3..=6, 200)),
    ];
    for round in 0..12 {
        let from = 5 + round * 3;
        let term = 3 + round;
        script.push(persist(term, entries(term, from..=from + 4, 150)));
    }
    script.push(persist(20, entries(20, 10..=12, 100)));
    script.push(persist(20, entries(20, 13..=13, 20_000)));
    script.push(persist(20, entries(20, 14..=20, 100)));
    script
}

pub(crate) fn model(script: &[Persist]) -> Model {
    let mut model = Model {
        log: Vec::new(),
        term: 0,
    };
    for persist in script {
        model.apply(persist);
    }
    model
}
