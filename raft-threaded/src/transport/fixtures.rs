//! Identities and messages for the tests of all transports.

use raft_core::{
    Body, Boot, ClusterId, Envelope, GroupId, Identity, Member, NodeId, Session, StorageId, Term,
    Versions,
};

use super::{Hello, Introduction};

pub(super) const fn identity_with(node: u64, store: u128, cluster: u128) -> Identity {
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
pub(super) const fn identity(node: u64) -> Identity {
    identity_with(node, node as u128, 7)
}

pub(super) const fn member(node: u64) -> Member {
    identity(node).member
}

pub(super) fn introduction(identity: Identity) -> Introduction {
    Introduction {
        identity,
        boot: Boot(1),
        versions: Versions::default(),
    }
}

pub(super) fn hello(from: Identity, to: Member, address: &str) -> Hello {
    Hello {
        from,
        boot: Boot(1),
        to,
        address: address.to_string(),
    }
}

pub(super) fn envelope(from: Identity, to: Member, body: Body) -> Envelope {
    Envelope {
        from,
        boot: Boot(1),
        to,
        term: Term(1),
        session: Session::default(),
        body,
    }
}
