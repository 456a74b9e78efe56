//! Encodings that other versions must be able to read, and a simulated run that must be equal on every platform.

use raft_core::replica::write_part;
use raft_core::wal::{SnapshotStore, Wal, WalOptions};
use raft_core::{
    AppendOutcome, Body, Boot, Bytes, Cause, ChangeRefusal, ClusterId, CompactLog, Configuration,
    Consistency, Control, ControlOutcome, DiskHealth, Entry, EntryId, Envelope, ForwardOutcome,
    GroupId, HardState, Identity, Index, LeaderRound, Member, MemberChange, MembershipChange,
    NodeId, Payload, Persist, PersistId, Round, Session, SnapshotMark, SnapshotMeta, Span, Status,
    StorageId, Term, TransferRefusal, Versions, codec,
};
use raft_sim::{Cluster, MemoryDisk, Network};

pub(crate) fn member(node: u64) -> Member {
    Member {
        node: NodeId(node),
        store: StorageId(u128::from(node) + 0xa0),
    }
}

pub(crate) fn identity() -> Identity {
    Identity {
        group: GroupId(3),
        cluster: ClusterId(0x0c),
        member: member(1),
    }
}

/// Returns the bytes in hexadecimal, with long runs of zeros abbreviated.
pub(crate) fn hex(bytes: &[u8]) -> String {
    let mut out = String::new();
    for run in bytes.chunk_by(|one, other| one == other) {
        if run.len() > 16 && run[0] == 0 {
            out.push_str(&format!(" {}x00 ", run.len()));
        } else {
            run.iter()
                .for_each(|byte| out.push_str(&format!("{byte:02x}")));
        }
    }
    out
}

pub(crate) fn entries() -> Vec<Entry> {
    let id = |index| EntryId {
        term: Term(4),
        index: Index(index),
    };
    vec![
        Entry {
            id: id(8),
            payload: Payload::Noop,
        },
        Entry {
            id: id(9),
            payload: Payload::Command(Bytes::from_static(b"set")),
        },
        Entry {
            id: id(10),
            payload: Payload::Configuration(Configuration::of_voters([member(1)]).into()),
        },
    ]
}

/// Compares encoded bytes. A change needs a new format version and a way to read the old one.
pub(crate) fn check(name: &str, expected: &str, found: &str) {
    let promise = "the released version also reads and writes these bytes, so that mixed clusters work and each version \
        opens the other's data; a change needs a new format version and a way to read this one";
    expect(name, promise, expected, found);
}

/// Compares `found` with `expected`. With `UPDATE_EXPECT=1`, prints the value to put into the test instead.
fn expect(name: &str, promise: &str, expected: &str, found: &str) {
    if std::env::var_os("UPDATE_EXPECT").is_some() {
        println!("{name}: {found}");
    } else {
        assert_eq!(found, expected, "{name}: {promise}");
    }
}

fn frame(body: Body) -> String {
    let envelope = Envelope {
        from: identity(),
        boot: Boot(5),
        to: member(2),
        term: Term(4),
        session: Session {
            term: Term(4),
            added: Index(1),
            counter: 6,
        },
        body,
    };
    let mut bytes = Vec::new();
    codec::encode_control(&envelope, &mut bytes);
    codec::encode_bulk(&envelope.body, &mut bytes);
    assert_eq!(
        codec::decode_envelope(&Bytes::from(bytes.clone())),
        Ok(envelope)
    );
    hex(&bytes)
}

#[test]
fn messages_keep_their_bytes() {
    let previous = EntryId {
        term: Term(3),
        index: Index(7),
    };
    let append = Body::AppendEntries {
        previous,
        commit: Index(7),
        entries: entries().into(),
    };
    check("append", APPEND, &frame(append));
    let vote = Body::RequestVote {
        last: previous,
        cause: Cause::Timeout,
    };
    check("vote", VOTE, &frame(vote));
    let heartbeat = Body::Heartbeat {
        commit: Index(7),
        read_index: Index(8),
        round: Round(9),
        promise: Span(0),
        priority: 1,
    };
    check("heartbeat", HEARTBEAT, &frame(heartbeat));
    let matched = Body::AppendReply(AppendOutcome::Matched(Index(10)));
    check("matched", MATCHED, &frame(matched));
    let commands = vec![Bytes::from_static(b"a"), Bytes::from_static(b"")];
    let forward = Body::ForwardProposals { commands };
    check("forward", FORWARD, &frame(forward));
}

fn without_envelopes<const COUNT: usize>(bodies: [Body; COUNT]) -> String {
    let envelope = frame(Body::StaleTerm).len() - 2;
    let said = bodies.map(|body| frame(body).split_off(envelope));
    said.join(" ")
}

#[test]
fn rare_messages_keep_their_bytes() {
    let id = entries()[0].id;
    let (index, round) = (Index(7), Round(9));
    let forwarded = vec![
        ForwardOutcome::Appended(index),
        ForwardOutcome::NotLeader,
        ForwardOutcome::Busy,
        ForwardOutcome::StorageFull,
        ForwardOutcome::Transferring,
        ForwardOutcome::CommandUnknown,
    ];
    let leader = LeaderRound {
        leader: member(2),
        term: Term(4),
        round,
    };
    let bodies = [
        Body::RequestPreVote { last: id },
        Body::PreVoteReply {
            granted: true,
            versions: None,
        },
        Body::RequestVote {
            last: id,
            cause: Cause::Transfer(leader),
        },
        Body::VoteReply {
            granted: true,
            versions: None,
        },
        Body::AppendReply(AppendOutcome::Conflict {
            previous: index,
            hint: id,
        }),
        Body::AppendReply(AppendOutcome::Blank),
        Body::HeartbeatReply {
            round,
            received: index,
            matched: index,
            promised: Span(300),
            disk: DiskHealth::Full,
        },
        Body::StaleTerm,
        Body::ForwardProposalsReply {
            outcomes: forwarded,
        },
        Body::ForwardRead {
            consistency: Consistency::Lease,
        },
        Body::ForwardReadReply { index: Some(index) },
        Body::TimeoutNow { last: id, round },
        Body::RequestLeadership { priority: 1 },
        Body::AskMembership { last: id },
        Body::NotAMember { configured: id },
        Body::InstallSnapshot {
            id,
            source: member(2),
        },
        Body::FetchSnapshot {
            id: Some(id),
            at_least: index,
            offset: 5,
        },
        Body::SnapshotChunk {
            id,
            offset: 5,
            total: 300,
            bytes: Bytes::from_static(b"part"),
        },
        Body::NoSnapshot,
    ];
    check("messages", MESSAGES, &without_envelopes(bodies));
}

#[test]
fn control_messages_keep_their_bytes() {
    let (node, id) = (NodeId(2), entries()[0].id);
    let address = "db2:7102".to_string();
    let changes = [
        MemberChange::AddVoter {
            member: member(2),
            address: address.clone(),
        },
        MemberChange::AddLearner {
            member: member(3),
            address: address.clone(),
        },
        MemberChange::Promote { node },
        MemberChange::Demote { node },
        MemberChange::Remove { node },
        MemberChange::SetAddress { node, address },
    ];
    let controls = [
        Control::ChangeMembership(MembershipChange::new(changes)),
        Control::TransferLeadership { to: Some(node) },
        Control::StepDown,
    ];
    let outcomes = [
        ControlOutcome::Changed(id),
        ControlOutcome::Transferred(Term(4)),
        ControlOutcome::ChangeRefused(ChangeRefusal::AddressTaken(node)),
        ControlOutcome::TransferRefused(TransferRefusal::Removed(node)),
        ControlOutcome::NotLeader,
        ControlOutcome::Busy,
        ControlOutcome::Unknown,
    ];
    let controls = controls.map(|control| Body::ForwardControl { control });
    check("orders", ORDERS, &without_envelopes(controls));
    let outcomes = outcomes.map(|outcome| Body::ForwardControlReply { outcome });
    check("outcomes", OUTCOMES, &without_envelopes(outcomes));
}

/// These messages are sent only after a request for an agreement on a version.
#[test]
fn version_messages_keep_their_bytes() {
    let versions = Versions {
        commands: 2,
        records: 1,
    };
    let add = MemberChange::AddLearner {
        member: member(3),
        address: String::new(),
    };
    let nodes = [
        Body::AskVersions,
        Body::KnownVersions { versions },
        Body::ForwardControl {
            control: Control::AgreeVersion { commands: 2 },
        },
        Body::ForwardControl {
            control: Control::AddMembers {
                change: Box::new(MembershipChange::new([add])),
                newcomers: vec![(member(3), versions)],
            },
        },
    ];
    check("versions", VERSIONS, &without_envelopes(nodes));
}

#[test]
fn state_comparison_messages_keep_their_bytes() {
    let index = Index(9);
    let states = [
        Body::CompareStates { index },
        Body::StateHash {
            index,
            encoding: 1,
            hash: 0x0102_0304_0506_0708,
        },
    ];
    check("states", STATES, &without_envelopes(states));
}

#[test]
fn messages_of_minor_version_2_keep_their_bytes() {
    let fitness = Body::Fitness {
        priority: 0,
        is_healthy: true,
    };
    let wrong = Body::StateWrong { index: Index(9) };
    check(
        "fitness",
        "1b0001 1c09",
        &without_envelopes([fitness, wrong]),
    );
}

#[test]
fn the_message_of_minor_version_4_keeps_its_bytes() {
    let (address, is_reply) = (":72".to_string(), true);
    let told = Body::ClientAddress {
        address,
        is_reply,
        asker: Boot(0),
    };
    check("address", "1d033a373201", &without_envelopes([told]));
}

#[test]
fn a_segment_keeps_its_bytes() {
    let mut disk = MemoryDisk::new();
    Wal::create(
        &mut disk,
        identity(),
        &Configuration::of_voters([member(1)]),
    )
    .unwrap();
    let options = WalOptions {
        segment_bytes: 4 << 10,
        tail_bytes_max: 1 << 10,
    };
    let (mut wal, restored) = Wal::recover(disk.clone(), options).unwrap();
    let mut first = entries();
    for (place, entry) in first.iter_mut().enumerate() {
        entry.id.index = Index(place as u64 + 1);
    }
    wal.append(&Persist {
        id: PersistId(1),
        store: member(1).store,
        boot: restored.boot,
        hard_state: Some(Box::new(HardState {
            term: Term(4),
            voted_for: Some(member(1)),
            commit: Index(2),
            ..HardState::default()
        })),
        snapshot: None,
        identity: None,
        entries: first.into(),
    })
    .unwrap();
    wal.close().unwrap();
    let bytes = disk.file("00000000000000000002.wal").unwrap();
    let end = bytes.iter().rposition(|byte| *byte != 0).unwrap() + 1;
    check("segment", SEGMENT, &hex(&bytes[..end]));
}

pub(crate) fn meta(index: u64) -> SnapshotMeta {
    let id = |index| EntryId {
        term: Term(4),
        index: Index(index),
    };
    SnapshotMeta {
        id: id(index),
        term: Term(4),
        configured: id(3),
        configuration: Configuration::of_voters([member(1)]).into(),
    }
}

/// Records for an installed snapshot, a new identity, a taken snapshot and a compacted log, and the beginning of the
/// next segment.
#[test]
fn records_of_snapshots_and_identities_keep_their_bytes() {
    let mut disk = MemoryDisk::new();
    Wal::create(&mut disk, identity(), &Configuration::default()).unwrap();
    let options = WalOptions {
        segment_bytes: 4 << 10,
        tail_bytes_max: 1 << 10,
    };
    let (mut wal, restored) = Wal::recover(disk.clone(), options).unwrap();
    let mut persist = Persist {
        id: PersistId(1),
        store: member(1).store,
        boot: restored.boot,
        hard_state: None,
        snapshot: Some(Box::new(SnapshotMark::Installed(meta(7)))),
        identity: Some(Box::new(Identity {
            cluster: ClusterId(0x0d),
            ..identity()
        })),
        entries: entries().into(),
    };
    wal.append(&persist).unwrap();
    persist.snapshot = Some(Box::new(SnapshotMark::Taken(meta(9))));
    persist.identity = None;
    persist.entries = vec![].into();
    wal.append(&persist).unwrap();
    let base = meta(9);
    wal.compact(&CompactLog {
        base: base.id,
        configured: base.configured,
        configuration: base.configuration,
    })
    .unwrap();
    wal.close().unwrap();
    let bytes = disk.file("00000000000000000002.wal").unwrap();
    let end = bytes.iter().rposition(|byte| *byte != 0).unwrap() + 1;
    check("changes", CHANGES, &hex(&bytes[512..end]));
}

#[test]
fn a_snapshot_keeps_its_bytes() {
    let disk = MemoryDisk::new();
    let mut store = SnapshotStore::open(disk.clone()).unwrap();
    store
        .take(&meta(9), &mut |sink| write_part(sink, b"all there is"))
        .unwrap();
    let name = "snapshot-00000000000000000009-00000000000000000004.snap";
    check("snapshot", SNAPSHOT, &hex(&disk.file(name).unwrap()));
}

/// Formats the contents of a status, without reports for operators and without its internal representation.
fn told(status: Status<'_>) -> String {
    let text = format!("{status:?}");
    let said = text.split(", leader_change: ").next();
    let peers: Vec<_> = status.peers().zip(status.replication()).collect();
    format!("{} {peers:?}", said.unwrap_or_default())
}

/// Equal inputs give equal outputs, bit for bit (P4).
#[test]
fn a_seeded_cluster_run_gives_the_same_result_everywhere() {
    let run = |seed| {
        let mut cluster = Cluster::<Journal>::new(5, seed, Network::bad());
        for step in 0..300 {
            let node = NodeId(1 + cluster.draw(5));
            if cluster.is_running(node) && step % 17 == 3 {
                cluster.lose_power(node);
            } else if cluster.is_running(node) {
                cluster.propose(node, Bytes::from(format!("{step}")));
            } else {
                cluster.start(node).unwrap();
            }
            cluster.run_for(Span(20_000_000));
        }
        let mut course = crc32fast::Hasher::new();
        for node in cluster.nodes() {
            if cluster.is_running(node) {
                course.update(told(cluster.status(node)).as_bytes());
            }
            for name in cluster.disk(node).names() {
                course.update(&cluster.disk(node).file(&name).unwrap());
            }
        }
        course.finalize()
    };
    let course = run(7);
    assert_eq!(course, run(7));
    assert_ne!(course, run(8));
    let promise =
        "the same inputs give the same outputs; if the change is intended, update the checksum";
    expect("course", promise, COURSE, &format!("{course:08x}"));
}

#[derive(Debug, Default)]
struct Journal;

impl raft_core::replica::StateMachine for Journal {
    type Command = Bytes;
    type Query = ();
    type Reply = ();

    fn apply(&mut self, _entry: raft_core::replica::Applied<Bytes>) {}

    fn query(&self, (): &()) {}

    type Image = raft_core::replica::Serde<()>;

    fn image(&self) -> Self::Image {
        raft_core::replica::Serde(())
    }

    fn restore(&mut self, _image: Self::Image) {}

    fn encode_reply(_: &()) -> Option<Bytes> {
        None
    }

    fn decode_reply(_: &Bytes) -> Option<()> {
        None
    }
}

const APPEND: &str = "0f000000030c01a10502a2040401060403070708000000000000000300000004000000000000000000000000\
    04000000000000000103000000040000000000000002060000007365740101a1000000";
const VOTE: &str = "0f000000030c01a10502a20404010602030700";
const HEARTBEAT: &str = "11000000030c01a10502a204040106060708090001";
const MATCHED: &str = "0e000000030c01a10502a20404010605000a";
const FORWARD: &str = "0c000000030c01a10502a2040401060902000000010000000000000061";
const MESSAGES: &str = "000408 0101 0204080102a20409 0301 0501070408 0502 07090707fb2c0102 08 0a0600070102030405 0b01 \
    0c0107 0f040809 1001 110408 120408 13040802a2 140104080705 15040805fb2c0170617274 16";
const ORDERS: &str = "0d000000060002a2086462323a373130320103a3086462323a373130320202030204020502086462323a37313032 \
    0d010102 0d02";
const OUTCOMES: &str = "0e000408 0e0104 0e020c02 0e030702 0e04 0e05 0e06";
const VERSIONS: &str = "17 180201 0d0302 0d040000010103a3000103a30201";
const STATES: &str = "1909 1a0901fd0807060504030201";
const SEGMENT: &str = "726166742d77616c0100010000000000020000000000000003000000000000000c000000000000000000000000\
    000000a100000000000000000000000000000001 28x00 020000000000000010000000000000a100000000000\
    00000000000000000003b9d6274719e6067120000003b9d627401000000010000000000000000000101a100000\
    0000200000000000095a1cd7048010000719e606705 331x00 4559416b4a00000095a1cd70020000000a00000\
    0fb000201040101a10002010000000000000003000000040000000000000000000000000400000000000000010\
    3000000040000000000000002060000007365740101a10000000000000000001ee5efc2900100004559416b05 \
    403x00 6757221f080000001ee5efc20400000004000000fb0004";
const COURSE: &str = "3a63fb9f";
const CHANGES: &str = "06f6eb485b000000d3bdcfcb0600000004000000fb00020013000000010104070404030101a100000001030d01\
    a10008000000000000000300000004000000000000000000000000040000000000000001030000000400000000\
    00000002060000007365740101a1000000000000000091b174ca1b00000006f6eb480600000004000000fb0002\
    000f000000010004090404030101a1000000000000000000002aac4b531b00000091b174ca0600000004000000\
    fb0002000f00000000000104090404030101a100000002000000000051b5418e200100002aac4b5305 291x00 \
    7fc894930800000051b5418e0400000004000000fb0004";
const SNAPSHOT: &str = "726166742d736e70010001000b00000000000000652104a004090404030101a1000000f13e4d58140000000c00\
    000000000000616c6c2074686572652069734ae7611800000000530000000000000077111bec";
