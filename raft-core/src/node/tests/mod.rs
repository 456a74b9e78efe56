//! Internal state, invariant checks, and functions for the replica that are not public.

use alloc::vec;

use bytes::Bytes;

use super::*;
use crate::entry::{Entry, Payload};
use crate::event::{Event, Input};
use crate::log::TermRuns;
use crate::membership::configuration::Configuration;
use crate::message::{Body, Envelope, Session};
use crate::node::state::invariants::StateBefore;
use crate::primitives::{
    ClusterId, EntryId, GroupId, HardState, RequestId, Round, StorageId, Term,
};
use crate::snapshot::SnapshotMeta;

const NOW: Time = Time(1_000);

pub(crate) fn identity(node: u64) -> Identity {
    Identity {
        group: GroupId(0),
        cluster: ClusterId(1),
        member: Member::of(node),
    }
}

/// Returns the initial state of node 1 in a cluster of this many voters.
pub(crate) fn first_of(voters: u64) -> Restored {
    let voters = (1..=voters).map(Member::of);
    Restored::new(identity(1), Configuration::of_voters(voters))
}

/// Returns a message from node 2 to node 1.
pub(crate) fn from_node_2(term: u64, session: Session, body: Body) -> Box<Envelope> {
    Box::new(Envelope {
        from: identity(2),
        boot: Boot(1),
        to: Member::of(1),
        term: Term(term),
        session,
        body,
    })
}

pub(crate) fn session_of(term: u64) -> Session {
    Session {
        term: Term(term),
        ..Session::default()
    }
}

/// Returns a heartbeat of node 2, which leads term 1.
pub(crate) fn heartbeat(round: Round, read_index: Index, promise: Span) -> Input {
    let body = Body::Heartbeat {
        commit: Index(0),
        read_index,
        round,
        promise,
        priority: 1,
    };
    Input::Receive(from_node_2(1, session_of(1), body))
}

/// Returns the metadata of a snapshot of term 1, without members.
pub(crate) fn snapshot(index: u64) -> SnapshotMeta {
    SnapshotMeta {
        id: id(index),
        term: Term(1),
        configured: EntryId::ZERO,
        configuration: Arc::default(),
    }
}

fn id(index: u64) -> EntryId {
    EntryId::of(u64::from(index > 0), index)
}

/// Returns node 1 of three, with 8 entries of which 7 are committed. Its log was compacted up to
/// `base`.
pub(super) fn node(base: u64) -> Node {
    let new = first_of(3);
    let mut terms = TermRuns::new(id(base));
    (base + 1..=8).for_each(|index| terms.append(id(index)));
    let snapshot = (base > 0).then(|| SnapshotMeta {
        configuration: new.configuration.clone(),
        ..snapshot(base)
    });
    let restored = Restored {
        hard_state: HardState {
            term: Term(1),
            commit: Index(7),
            ..HardState::default()
        },
        terms,
        snapshot,
        ..new
    };
    let options = Options {
        check_invariants: true,
        ..Options::default()
    };
    Node::new(NOW, options, restored, 0).expect("the restored log is consistent")
}

/// Shows that the checker detects a violation.
#[test]
#[should_panic(expected = "the commit index never decreases")]
fn a_decreasing_commit_index_panics() {
    let mut ahead = node(0);
    ahead.commit_to(Index(8));
    StateBefore::of(&ahead).check(&node(0));
}

#[test]
#[should_panic(expected = "the start of the log never moves back")]
fn a_log_start_that_moves_back_panics() {
    StateBefore::of(&node(7)).check(&node(0));
}

/// P6: parts of snapshots pass the same identity checks as all other messages.
#[test]
fn foreign_messages_and_messages_to_a_halted_node_are_refused() {
    let mut node = node(0);
    let own = from_node_2(0, Session::default(), Body::NoSnapshot);
    let mut foreign = own.clone();
    foreign.from.cluster = ClusterId(2);
    assert!(node.admits(&own));
    assert!(!node.admits(&foreign));
    node.notify(Notice::RefusedFrom(
        own.from.member,
        crate::Refusal::Malformed,
    ));
    let refused = node.status().refused;
    assert_eq!((refused.foreign, refused.malformed), (1, 1));
    let input = Input::StorageFailed;
    let halting = node.step(Event { at: NOW, input });
    assert!(!halting.is_empty());
    assert!(!node.admits(&own));
}

/// The replica uses this to see that the log is ahead of a snapshot that is being fetched (S58).
#[test]
fn the_replica_can_read_the_commit_index() {
    assert_eq!(node(0).log().commit_index, Index(7));
}

/// The replica ends transfers of snapshots that began under another identity (P6).
#[test]
fn the_replica_sees_its_nodes_new_identity() {
    let mut node = node(0);
    let speaks_as = (ClusterId(1), StorageId(1));
    assert_eq!(node.speaks_as(), speaks_as);
    let cluster = ClusterId(2);
    let store = StorageId(9);
    let input = Input::Solo {
        request: RequestId(1),
        expect: ClusterId(1),
        cluster,
        store,
        term_min: Term(0),
    };
    node.step(Event { at: NOW, input });
    assert_eq!(node.speaks_as(), (cluster, store));
}

/// On the disk, an entry takes 16 bytes in addition to its payload; quotas count 64.
#[test]
fn the_kept_log_takes_as_much_disk_space_as_a_snapshot() {
    for payload in [0, 10, 5_000] {
        let mut node = node(0);
        let entries = (9..=20).map(|index| Entry {
            id: id(index),
            payload: Payload::Command(Bytes::from(vec![7; payload])),
        });
        entries.for_each(|entry| node.append(entry));
        let payload = payload as u64;
        node.notify(Notice::SnapshotBytes(100 * (16 + payload)));
        let wanted =
            node.snapshots
                .compaction
                .bytes_like_a_snapshot(&node.log, Index(8), Index(20));
        let expected = 100 * (64 + payload);
        assert_eq!(wanted, expected, "{payload} bytes in each entry");
    }
}

/// Entries without a request advance the time of client sessions.
#[test]
fn a_follower_appends_no_entries_of_its_own() {
    let mut node = node(0);
    assert_eq!(node.append_unasked(NOW, Bytes::from_static(b"x")), None);
    assert_eq!(node.status().last, id(8));
}

#[test]
fn a_node_whose_state_machine_hangs_cannot_serve_although_it_has_applied_its_log() {
    let mut node = Node::new(NOW, Options::default(), first_of(3), 0).expect("the log is empty");
    for hangs in [false, true, false] {
        node.notify(Notice::MachineHangs(hangs));
        assert_eq!(node.status().can_serve(), !hangs);
    }
}
