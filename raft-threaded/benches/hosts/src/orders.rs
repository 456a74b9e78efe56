//! Orders to a node and its answers, each a line of JSON.
//!
//! Nodes and groups are positions from 0. Their ids are one more.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use raft_core::NodeId;
use serde::{Deserialize, Serialize};

/// A system under test.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Kind {
    /// One `Host` in each process.
    Host,
    /// One `Server` for each group in each process.
    Servers,
    /// tikv's `raft` with `raft-engine`.
    Tikv(TikvOptions),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct TikvOptions {
    /// Whether heartbeats and elections have the times of TiKV instead of ours.
    pub(crate) has_slow_timers: bool,
    /// Whether the log begins in recycled files, as after a long time in service.
    pub(crate) is_recycling: bool,
}

/// The setup of a cluster, which is the same for all of its nodes.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Plan {
    pub(crate) kind: Kind,
    pub(crate) nodes: usize,
    pub(crate) groups: usize,
    pub(crate) dir: PathBuf,
    /// The address of each node. Separate servers have one for each group and node.
    pub(crate) addresses: Vec<SocketAddr>,
}

impl Plan {
    /// Returns the node that is meant to lead a group.
    pub(crate) fn leader(&self, group: usize) -> usize {
        group % self.nodes
    }

    pub(crate) fn led_by(&self, node: usize) -> impl Iterator<Item = usize> {
        (0..self.groups).filter(move |group| self.leader(*group) == node)
    }

    pub(crate) fn folder(&self, node: usize) -> PathBuf {
        self.dir.join(format!("node-{node}"))
    }

    /// Returns the folder and the address of a separate server.
    pub(crate) fn server(&self, node: usize, group: usize) -> (PathBuf, SocketAddr) {
        let folder = self.dir.join(format!("node-{node}-group-{group}"));
        (folder, self.addresses[group * self.nodes + node])
    }
}

pub(crate) fn node_id(node: usize) -> NodeId {
    NodeId(node as u64 + 1)
}

/// Returns the position of a node or group with an id.
pub(crate) fn position(id: u64) -> usize {
    usize::try_from(id - 1).expect("ids are small")
}

/// An order, with the type of its answer.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Order {
    /// Starts the system. `Duration`: the time that this took.
    Start { plan: Plan, node: usize },
    /// Opens `raft-engine` alone, instead of starting. `(Duration, u64)`: the time, and the entries that it found.
    OpenEngine { folder: PathBuf },
    /// Creates the groups that this node is meant to lead. `()`.
    Create,
    /// Campaigns in the groups that this node should lead and does not. `usize`: the groups with a wrong or no leader.
    Balance,
    /// Starts this node's share of a load. `()`.
    Load(Load),
    /// Waits for the end of the load, after stopping it unless it is limited. [`Outcome`].
    Finish,
    /// `Vec<Tally>`: the state of each state machine.
    Applied,
    /// Makes the state machine of a group hang in its next command. `()`.
    Trap { group: usize },
    /// Sends one command to a group, without waiting. `()`.
    Send { group: usize },
    /// `bool`: whether the state machine of a group hangs.
    Hangs { group: usize },
    /// Subscribes to the leadership of the groups that another node leads. `()`.
    Watch { leader: usize },
    /// `Vec<usize>`: the watched groups that this node leads now, and did not at the last such order.
    Led,
    /// [`Meters`].
    Meters,
    /// [`Counters`].
    Counters,
    /// `Vec<u64>`: the term of each group.
    Terms,
}

/// Clients that each send their next command when the last one was answered.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Load {
    /// The first so many groups get commands.
    pub(crate) active: usize,
    /// The number of clients on all nodes together.
    pub(crate) clients: usize,
    /// The number of commands after which each client ends.
    pub(crate) commands_each: Option<u64>,
    /// Whether a client draws the group of each command from those that its node leads.
    pub(crate) is_random: bool,
}

/// The result of a node's share of a load.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Outcome {
    /// The acknowledged commands of each group.
    pub(crate) acknowledged: Vec<Tally>,
    pub(crate) failed: u64,
    pub(crate) first_error: Option<String>,
}

/// The number of some commands, and the wrapping sum of their digests.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Tally {
    pub(crate) count: u64,
    pub(crate) sum: u64,
}

/// Readings that cost the system nothing.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Meters {
    pub(crate) at: Duration,
    pub(crate) processor_time: Duration,
    pub(crate) acknowledged: u64,
    /// 0 unless the allocator counts.
    pub(crate) heap_bytes: u64,
}

/// Counters of a system since its start. Reading them costs it processor time.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Counters {
    pub(crate) syncs: u64,
    /// The writes of single groups that these syncs made durable.
    pub(crate) writes: u64,
    /// Only `Host` counts them.
    pub(crate) group_messages: u64,
}
