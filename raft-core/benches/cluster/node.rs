//! A node whose disk and state machine take no time.

#![expect(
    clippy::wildcard_enum_match_arm,
    reason = "actions may be added; healthy nodes need only some"
)]

use std::sync::Arc;

use raft_core::{
    Action, ClusterId, Configuration, GroupId, Identity, Input, Member, Node, NodeId, Options,
    Restored, StorageId, Time,
};

const ROUND_BYTES: u64 = 2 << 20;

fn member(node: u64) -> Member {
    Member {
        node: NodeId(node),
        store: StorageId(node.into()),
    }
}

/// Returns a node with an empty log in a cluster of `nodes` voters.
pub(crate) fn node(id: u64, nodes: u64) -> Node {
    // The largest round must fit into one append, as in tikv's core, whose batched appends have no limit.
    let options = Options {
        append_bytes_max: ROUND_BYTES,
        ..Options::default()
    };
    node_with(id, nodes, options)
}

/// Returns the same with other options, which groups may share.
pub(crate) fn node_with(id: u64, nodes: u64, options: impl Into<Arc<Options>>) -> Node {
    Node::new(Time(1), options, restored(id, nodes), 0).expect("a new node")
}

/// Returns the state of a new node.
pub(crate) fn restored(id: u64, nodes: u64) -> Restored {
    Restored::new(
        Identity {
            group: GroupId(0),
            cluster: ClusterId(1),
            member: member(id),
        },
        Configuration::of_voters((1..=nodes).map(member)),
    )
}

/// Returns the completion of an action of the disk or the state machine.
pub(crate) fn carried_out(action: &Action) -> Option<Input> {
    match action {
        Action::Persist(persist) => Some(Input::Persisted {
            store: persist.store,
            boot: persist.boot,
            id: persist.id,
        }),
        Action::Apply { entries } => {
            let index = entries[entries.len() - 1].id.index;
            Some(Input::Applied { index })
        }
        _ => None,
    }
}
