//! Shared helpers for tests of whole clusters whose state machine is a journal.

use raft_core::replica::{Applied, Serde, StateMachine};
use raft_core::{Bytes, NodeId, Options, Span};
use raft_sim::Cluster;

/// Records every command in order, which reveals lost, repeated and reordered ones.
#[derive(Debug, Default)]
pub(crate) struct Journal(pub(crate) Vec<u64>);

impl StateMachine for Journal {
    type Command = Serde<u64>;
    type Query = ();
    type Reply = u64;

    fn apply(&mut self, entry: Applied<Serde<u64>>) -> u64 {
        self.0.push(entry.command.0);
        entry.command.0
    }

    fn query(&self, (): &()) -> u64 {
        self.0.len() as u64
    }

    type Image = Serde<Vec<u64>>;

    fn image(&self) -> Serde<Vec<u64>> {
        Serde(self.0.clone())
    }

    fn restore(&mut self, image: Serde<Vec<u64>>) {
        self.0 = image.0;
    }

    fn encode_reply(_: &u64) -> Option<Bytes> {
        None
    }

    fn decode_reply(_: &Bytes) -> Option<u64> {
        None
    }
}

pub(crate) const SECOND: Span = Span(1_000_000_000);

/// Options for frequent snapshots and a short log.
pub(crate) fn small() -> Options {
    Options {
        snapshot_log_bytes: 2_000,
        compact_keep_bytes: 300,
        compact_wait_bytes_max: 600,
        snapshot_chunk_bytes: 64,
        tail_bytes_max: 0,
        ..Options::default()
    }
}

pub(crate) fn write(cluster: &mut Cluster<Journal>, values: std::ops::Range<u64>) {
    for value in values {
        let leader = cluster.elect();
        let request = cluster.propose(leader, Serde(value));
        cluster
            .run_until(|cluster| cluster.reply(request).is_some() || !cluster.is_running(leader));
    }
}

pub(crate) fn others(cluster: &Cluster<Journal>, node: NodeId) -> Vec<NodeId> {
    let mut nodes = cluster.nodes();
    nodes.retain(|other| *other != node);
    nodes
}
