//! Identities, messages, writes and sockets for unit tests.

use std::net::{Ipv4Addr, SocketAddr, TcpListener};

use raft_core::{
    Body, Boot, ClusterId, Entry, EntryId, Envelope, GroupId, Identity, Index, Member, NodeId,
    Payload, Persist, PersistId, Restored, Session, StorageId, Term,
};

pub(crate) const fn identity_with(node: u64, store: u128, cluster: u128) -> Identity {
    Identity {
        group: GroupId(0),
        cluster: ClusterId(cluster),
        member: Member {
            node: NodeId(node),
            store: StorageId(store),
        },
    }
}

/// Returns a node of cluster 7, whose id is also that of its store.
pub(crate) const fn identity(node: u64) -> Identity {
    identity_with(node, node as u128, 7)
}

pub(crate) const fn member(node: u64) -> Member {
    identity(node).member
}

pub(crate) fn envelope(from: Identity, to: Member, body: Body) -> Envelope {
    Envelope {
        from,
        boot: Boot(1),
        to,
        term: Term(1),
        session: Session::default(),
        body,
    }
}

pub(crate) const fn entry_id(term: u64, index: u64) -> EntryId {
    EntryId {
        term: Term(term),
        index: Index(index),
    }
}

pub(crate) const fn noop(term: u64, index: u64) -> Entry {
    Entry {
        id: entry_id(term, index),
        payload: Payload::Noop,
    }
}

/// Returns a write of nothing, by the node that has started with this state.
pub(crate) fn empty_write(id: u64, restored: &Restored) -> Persist {
    Persist {
        id: PersistId(id),
        store: restored.identity.member.store,
        boot: restored.boot,
        hard_state: None,
        snapshot: None,
        identity: None,
        entries: Vec::new().into(),
    }
}

/// Returns a listener on this machine, and its address.
pub(crate) fn listener() -> (TcpListener, SocketAddr) {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
    let address = listener.local_addr().unwrap();
    (listener, address)
}

#[track_caller]
pub(crate) fn assert_contains(text: &str, part: &str) {
    assert!(text.contains(part), "{text}, expected {part}");
}

/// Asserts that a value matches a pattern, and shows the value otherwise.
macro_rules! assert_matches {
    ($found:expr, $pattern:pat $(if $guard:expr)?) => {{
        let found = &$found;
        assert!(matches!(found, $pattern $(if $guard)?), "{found:?}");
    }};
}
pub(crate) use assert_matches;
