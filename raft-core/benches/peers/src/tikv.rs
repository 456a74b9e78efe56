//! Nodes of tikv's `raft` in one thread, driven like ours in `cluster/mod.rs`: messages are moved, not encoded, and the
//! disk and the state machine take no time.
//!
//! Where there is a choice, this driver takes the one that is faster for that core: the commands of
//! a round are one proposal that shares their bytes, a node is asked for a `Ready` only after it
//! received input, and the store drops each entry once it is applied.

use std::collections::VecDeque;
use std::hint::black_box;

use raft::eraftpb::{Entry, Message, MessageType};
use raft::{Config, RawNode, StateRole};
use raft_core::Bytes;
use slog::{Discard, Logger, o};

use crate::store::Store;

/// Options of that core that the benchmark varies.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Mode {
    /// Whether followers learn of a commit with the next append, as in our core, instead of immediately.
    pub(crate) skip_bcast_commit: bool,
}

impl Mode {
    fn config(self, node: u64) -> Config {
        Config {
            // Prevents elections other than the requested one.
            election_tick: 1 << 30,
            max_size_per_msg: u64::MAX,
            max_inflight_msgs: 256,
            skip_bcast_commit: self.skip_bcast_commit,
            ..Config::new(node)
        }
    }
}

/// Returns a node with an empty log in a cluster of `nodes` voters.
pub(crate) fn node(mode: Mode, id: u64, nodes: u64) -> RawNode<Store> {
    let logger = Logger::root(Discard, o!());
    RawNode::new(&mode.config(id), Store::new(nodes), &logger).expect("a new node")
}

/// A cluster whose first node is leader, with a load of commands of one size.
pub(crate) struct Cluster {
    pub(crate) nodes: Vec<RawNode<Store>>,
    /// Whether a node has received input since its last `Ready`.
    handed: Vec<bool>,
    applied: Vec<u64>,
    queue: VecDeque<Message>,
    payload: Bytes,
}

impl Cluster {
    /// Returns a cluster with this many nodes, for commands of this many bytes.
    pub(crate) fn new(mode: Mode, nodes: u64, bytes: usize) -> Self {
        let mut cluster = Self {
            nodes: (1..=nodes).map(|id| node(mode, id, nodes)).collect(),
            handed: (1..=nodes).map(|_| false).collect(),
            applied: (1..=nodes).map(|_| 0).collect(),
            queue: VecDeque::new(),
            payload: Bytes::from(vec![7; bytes]),
        };
        cluster.nodes[0].campaign().expect("a voter may campaign");
        cluster.handed[0] = true;
        cluster.settle();
        assert_eq!(cluster.nodes[0].raft.state, StateRole::Leader);
        cluster
    }

    fn step(&mut self, node: usize, message: Message) {
        self.handed[node] = true;
        self.nodes[node].step(message).expect("a message of a peer");
    }

    fn apply(&mut self, node: usize, entries: Vec<Entry>) {
        if let Some(last) = entries.last() {
            self.applied[node] = last.index;
        }
        black_box(entries);
    }

    fn drain(&mut self, node: usize) {
        let raw = &mut self.nodes[node];
        if !raw.has_ready() {
            self.handed[node] = false;
            return;
        }
        let mut ready = raw.ready();
        self.queue.extend(ready.take_messages());
        let committed = ready.take_committed_entries();
        // Like our driver, this one does not store the hard state.
        raw.mut_store().append(ready.take_entries());
        self.queue.extend(ready.take_persisted_messages());
        let mut light = raw.advance(ready);
        self.queue.extend(light.take_messages());
        raw.advance_apply();
        self.apply(node, committed);
        self.apply(node, light.take_committed_entries());
    }

    fn settle(&mut self) {
        loop {
            while let Some(node) = self.handed.iter().position(|handed| *handed) {
                self.drain(node);
            }
            if self.queue.is_empty() {
                return;
            }
            while let Some(message) = self.queue.pop_front() {
                let to = usize::try_from(message.to - 1).expect("a few nodes");
                self.step(to, message);
            }
        }
    }

    fn compact(&mut self) {
        for (raw, applied) in self.nodes.iter_mut().zip(&self.applied) {
            raw.mut_store().compact(*applied);
        }
    }

    /// Proposes commands at the leader and runs the cluster until it is idle.
    pub(crate) fn round(&mut self, proposals: u64) {
        let before = self.applied[0];
        let entry = |_| Entry {
            data: self.payload.clone(),
            ..Entry::default()
        };
        let mut message = Message {
            from: 1,
            entries: (0..proposals).map(entry).collect(),
            ..Message::default()
        };
        message.set_msg_type(MessageType::MsgPropose);
        self.step(0, message);
        self.settle();
        assert_eq!(
            self.applied[0],
            before + proposals,
            "the leader applied all of the round's commands"
        );
        self.compact();
    }
}
