//! The public API: thread safety, sizes of types, and names that users see.

use raft_core::replica::{Applied, Replica, Serde, StateMachine};
use raft_core::wal::Wal;
use raft_core::{
    Action, Bytes, DiskHealth, Entry, EntryId, Envelope, Index, Node, NodeId, Rejection, RoleKind,
    Term,
};
use raft_sim::MemoryDisk;

#[derive(Debug, Default)]
struct Nothing;

impl StateMachine for Nothing {
    type Command = Bytes;
    type Query = ();
    type Reply = ();

    fn apply(&mut self, _entry: Applied<Bytes>) {}

    fn query(&self, (): &()) {}

    type Image = Serde<()>;

    fn image(&self) -> Serde<()> {
        Serde(())
    }

    fn restore(&mut self, image: Serde<()>) {
        let Serde(()) = image;
    }

    fn encode_reply(_: &()) -> Option<Bytes> {
        None
    }

    fn decode_reply(_: &Bytes) -> Option<()> {
        None
    }
}

const fn moves_between_threads<T: Send + Sync>() {}

#[test]
fn public_types_can_move_between_threads() {
    moves_between_threads::<Node>();
    moves_between_threads::<Replica<Nothing>>();
    moves_between_threads::<Wal<MemoryDisk>>();
    moves_between_threads::<Action>();
}

/// Messages and actions are moved by value, and a process may host many idle nodes.
#[test]
fn frequently_moved_types_are_small() {
    assert!(size_of::<Entry>() <= 56, "{}", size_of::<Entry>());
    assert!(size_of::<Envelope>() <= 184, "{}", size_of::<Envelope>());
    assert!(size_of::<Action>() <= 80, "{}", size_of::<Action>());
    assert!(size_of::<Node>() <= 680, "{}", size_of::<Node>());
}

/// These names appear in status pages, logs and scripts.
#[test]
fn roles_disk_states_and_entry_ids_have_fixed_names() {
    let roles = [
        RoleKind::Follower,
        RoleKind::PreCandidate,
        RoleKind::Candidate,
        RoleKind::Leader,
    ];
    assert_eq!(
        roles.map(RoleKind::as_str),
        ["follower", "pre-candidate", "candidate", "leader"]
    );
    let disks = [DiskHealth::Healthy, DiskHealth::Stalled, DiskHealth::Full];
    assert_eq!(
        disks.map(DiskHealth::as_str),
        ["healthy", "stalled", "full"]
    );
    let id = EntryId {
        term: Term(3),
        index: Index(17),
    };
    assert_eq!(id.to_string(), "3.17");
}

#[test]
fn a_not_leader_rejection_names_the_leader() {
    let said = |leader| Rejection::NotLeader { leader }.to_string();
    assert_eq!(said(Some(NodeId(2))), "not the leader, node 2 is");
    assert_eq!(said(None), "not the leader, and none is known");
}
