//! The bytes of the shared log, which released hosts read after a downgrade.
//!
//! A start tolerates some changes, such as a footer that it cannot read, so opening released data does not show all of them.

use raft_core::groups::ReplicaId;
use raft_core::wal::{InspectedFile, SharedTask, SharedWal};
use raft_core::{
    ClusterId, CompactLog, Configuration, GroupId, HardState, Identity, Index, Persist, PersistId,
    Restored, SnapshotMark, Term,
};
use raft_sim::MemoryDisk;

use super::host_of;
use super::model::{new_disk, options};
use crate::golden::{check, entries, hex, identity, member, meta};

/// The size of the header before the payload of a record.
const RECORD_HEADER_BYTES: usize = 16;

fn perform(wal: &mut SharedWal<MemoryDisk>, id: ReplicaId, task: SharedTask) {
    wal.push(id, task);
    wal.sync(&mut Vec::new()).unwrap();
}

fn open(wal: &mut SharedWal<MemoryDisk>, identity: Identity) -> ReplicaId {
    let id = ReplicaId {
        group: identity.group,
        store: identity.member.store,
        boot: wal.boot(),
    };
    let restored = Restored::new(identity, Configuration::of_voters([member(1)]));
    perform(wal, id, SharedTask::Open(Box::new(restored)));
    id
}

/// Returns a write that changes nothing.
fn persist(id: ReplicaId, number: u64) -> Persist {
    Persist {
        id: PersistId(number),
        store: id.store,
        boot: id.boot,
        hard_state: None,
        snapshot: None,
        identity: None,
        entries: Vec::new().into(),
    }
}

/// Writes a vote, an installed and a taken snapshot, a new identity, entries, a compaction and a deletion.
fn write_each_kind(disk: &MemoryDisk) {
    let (mut wal, _) = SharedWal::recover(disk.clone(), options(8)).unwrap();
    let other = Identity {
        group: GroupId(300),
        ..identity()
    };
    let deleted = open(&mut wal, other);
    let id = open(&mut wal, identity());
    let vote = Persist {
        hard_state: Some(Box::new(HardState {
            term: Term(4),
            voted_for: Some(member(2)),
            commit: Index(7),
            ..HardState::default()
        })),
        ..persist(id, 1)
    };
    let installation = Persist {
        snapshot: Some(Box::new(SnapshotMark::Installed(meta(7)))),
        identity: Some(Box::new(Identity {
            cluster: ClusterId(0x0d),
            ..identity()
        })),
        entries: entries()[..1].to_vec().into(),
        ..persist(id, 2)
    };
    let append = Persist {
        entries: entries()[1..].to_vec().into(),
        ..persist(id, 3)
    };
    let snapshot = Persist {
        snapshot: Some(Box::new(SnapshotMark::Taken(meta(9)))),
        ..persist(id, 4)
    };
    for write in [vote, installation, append, snapshot] {
        perform(&mut wal, id, SharedTask::Persist(write));
    }
    let base = meta(8);
    let compaction = CompactLog {
        base: base.id,
        configured: base.configured,
        configuration: base.configuration,
    };
    perform(&mut wal, id, SharedTask::Compact(compaction));
    perform(&mut wal, deleted, SharedTask::Delete);
    wal.close().unwrap();
}

/// Returns a segment up to its last byte that is not zero.
fn segment(disk: &MemoryDisk, number: u64) -> String {
    let bytes = disk.file(&format!("{number:020}.wal")).unwrap();
    let end = bytes.iter().rposition(|byte| *byte != 0).unwrap() + 1;
    hex(&bytes[..end])
}

#[test]
fn the_segments_of_a_shared_log_keep_their_bytes() {
    let disk = new_disk();
    write_each_kind(&disk);
    // The next start seals that segment with a footer, and writes the state of the store into its own.
    SharedWal::recover(disk.clone(), options(8)).unwrap();
    check(
        "a sealed segment of the shared log",
        SEALED,
        &segment(&disk, 2),
    );
    check("the start of the shared log", STARTED, &segment(&disk, 3));
}

/// The place of this record depends on the moment of cleaning, which may change. So only its slot and operation are compared.
#[test]
fn the_switch_to_a_copy_keeps_its_bytes() {
    let mut disk = new_disk();
    let mut host = host_of(&disk, 4, 10);
    host.append(9, 0, 1, 10);
    while host.wal.space().copied_bytes == 0 {
        host.append(0, 0, 1, 1_000);
        host.compact(0, 0);
        host.settle();
    }
    let mut places = Vec::new();
    SharedWal::inspect(
        &mut disk,
        |_| None,
        |inspected| {
            if let InspectedFile::Segment(segment) = inspected.file {
                let switches = segment
                    .records
                    .iter()
                    .filter(|record| record.kind == "switch");
                places.extend(switches.map(|record| (segment.file.clone(), record.offset)));
            }
        },
    )
    .unwrap();
    let (file, offset) = &places[0];
    let record = &disk.file(file).unwrap()[*offset as usize..];
    let length_at = |at: usize| u32::from_le_bytes(record[at..at + 4].try_into().unwrap()) as usize;
    let payload_end = RECORD_HEADER_BYTES + length_at(4);
    let watermark_end = RECORD_HEADER_BYTES + 4 + length_at(RECORD_HEADER_BYTES);
    let found = hex(&record[watermark_end..payload_end]);
    check("a switch in the shared log", SWITCH, &found);
}

const SEALED: &str = "726166742d77616c02000100000000000200000000000000000000000000000007 31x00 010000000000000001000000000\
    000000002000000000000d2a0201000020000000000000022 22x00 b2b7b63b1105903306000000b2b7b63b010000000200\
    000001010000300b044c580100001105903305 347x00 7f057d5e39000000300b044c0600000004000000fb000200010000\
    000000000000000000000000001d0000000001fb2c010c01a1000000000000000000000101a1000000000000000000000000\
    000000f2f7faf7a00100007f057d5e05 419x00 bcdde35037000000f2f7faf70600000004000000fb000400020000000000\
    000000000000000000001b0000000002030c01a1000000000000000000000101a1000000000000000000388d2480a8010000\
    bcdde35005 427x00 b634a44d1e000000388d2480020000000a000000fb000601040102a2000702 17x00 909710ddc0010\
    000b634a44d05 451x00 3786871b49000000909710dd0600000004000000fb0008000200000000000000080000000000000\
    01400000001010104070404030101a100000001030d01a10008000000000000000100000004 19x00 a3346f8c9001000037\
    86871b05 403x00 77b4006147000000a3346f8c0200000004000000fb000a00020000000000000009000000000000000900\
    0000000000000200000004000000000000000103000000040000000000000002060000007365740101a100000000de266a03\
    9801000077b4006105 411x00 3419d0012c000000de266a030600000004000000fb000c0002000000000000000000000000\
    0000001000000001010004090404030101a1000000000000000000b16b2b35b00100003419d00105 435x00 12a010ee2c00\
    0000b16b2b350600000004000000fb000e0002000000000000000000000000000000100000000100000104080404030101a1\
    000000000000000008244665b001000012a010ee05 435x00 69fe4eb91d000000082446650600000004000000fb00100001\
    00000000000000000000000000000001000000030000004b0b0ce0c001000069fe4eb905 451x00 b04b443e300000004b0b\
    0ce00300000002000000000000000800000000000000000800006000000002000000000000000900000000000000000a0000\
    58";
const STARTED: &str = "726166742d77616c02000100000000000300000000000000000000000000000007 31x00 010000000000000002000000000\
    0000000120000000000004b0b0ce000020000000000000022 22x00 5ec0c47c45307ac23a0000005ec0c47c010000000200\
    000002033000000002030d01a100040102a2000704080404030101a10000000104090404030101a1000000000104090a010a\
    0101a1000000000000000000750bf4772001000045307ac205";
const SWITCH: &str = "0b000000000000000000000000000000020000000209";
