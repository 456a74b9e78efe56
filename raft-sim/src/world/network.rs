//! Faults of the network, and the state of its links.

use raft_core::groups::Packet;
use raft_core::{Body, NodeId, Span, Time};

use super::cluster::Flight;
use crate::workload::machine::place;

/// Delays and faults of the simulated network and disks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Network {
    /// The shortest delay of a message, in nanoseconds.
    pub delay_min: u64,
    /// The longest delay of a message, in nanoseconds. Different delays reorder messages.
    pub delay_max: u64,
    /// Messages that are lost, per 1,000.
    pub lost_per_mille: u64,
    /// Messages that arrive twice, per 1,000.
    pub repeated_per_mille: u64,
    /// Messages after which a much older one arrives again, per 1,000.
    pub old_per_mille: u64,
    /// Messages in which a bit flips in transit, per 1,000.
    pub flipped_per_mille: u64,
    /// Messages that also arrive at a wrong node or with a wrong cluster, per 1,000.
    pub stray_per_mille: u64,
    /// Messages on a cut link whose sender is notified of a closed connection, per 1,000.
    pub told_per_mille: u64,
    /// The time that a byte takes on a link, in nanoseconds. 0 means no limit.
    pub nanos_per_byte: u64,
    /// The longest duration of a sync, in nanoseconds.
    pub sync_max: u64,
    /// The longest time that a node collects inputs before it processes them, in nanoseconds. 0 means that it
    /// processes each input immediately.
    pub batch_max: u64,
}

impl Default for Network {
    /// Returns a reliable local network: a delay of 0.5 ms, no loss, and fast disks.
    fn default() -> Self {
        Self {
            delay_min: 500_000,
            delay_max: 500_000,
            lost_per_mille: 0,
            repeated_per_mille: 0,
            old_per_mille: 0,
            flipped_per_mille: 0,
            stray_per_mille: 0,
            told_per_mille: 0,
            nanos_per_byte: 0,
            sync_max: 200_000,
            batch_max: 0,
        }
    }
}

impl Network {
    /// Returns an unreliable network: long and varying delays, with 2% of the messages lost and 2% duplicated.
    #[must_use]
    pub fn bad() -> Self {
        Self {
            delay_min: 100_000,
            delay_max: 30_000_000,
            lost_per_mille: 20,
            repeated_per_mille: 20,
            sync_max: 5_000_000,
            ..Self::default()
        }
    }

    /// Whether a link that is neither cut nor healed loses messages: by chance, by damage, or because its queue is full.
    pub(crate) const fn loses_messages(&self) -> bool {
        self.lost_per_mille > 0 || self.flipped_per_mille > 0 || self.nanos_per_byte > 0
    }

    /// Whether the network has faults other than loss and duplication.
    pub(crate) const fn is_odd(&self) -> bool {
        self.old_per_mille + self.flipped_per_mille + self.stray_per_mille > 0
    }
}

/// The state of all directed links between the nodes.
#[derive(Clone, Debug)]
pub(crate) struct Links {
    nodes: usize,
    cut: Vec<u32>,
    /// Links without loss, duplication and random delays, regardless of the network's settings.
    healthy: Vec<bool>,
    /// The time until which earlier messages occupy the link.
    busy: Vec<Time>,
    /// A node whose identity a second server also uses, and that server.
    double: Option<(NodeId, NodeId)>,
}

impl Links {
    pub(crate) fn new(nodes: usize) -> Self {
        Self {
            nodes,
            cut: vec![0; nodes * nodes],
            healthy: vec![false; nodes * nodes],
            busy: vec![Time(0); nodes * nodes],
            double: None,
        }
    }

    fn place(&self, from: NodeId, to: NodeId) -> usize {
        place(from) * self.nodes + place(to)
    }

    /// Delivers messages to a node either to it or to a server that uses the same identity. Returns false if there is
    /// already such a pair.
    pub(crate) fn double(&mut self, node: NodeId, server: NodeId) -> bool {
        let first = self.double.is_none();
        self.double.get_or_insert((node, server));
        first
    }

    /// Returns the server that receives a message to a node.
    pub(super) fn place_of(&self, node: NodeId, other: impl FnOnce() -> bool) -> NodeId {
        match self.double {
            Some((doubled, server)) if doubled == node && other() => server,
            Some(_) | None => node,
        }
    }

    /// Cuts one direction of a link. Each cut must be mended separately.
    pub(crate) fn cut(&mut self, from: NodeId, to: NodeId) {
        let place = self.place(from, to);
        self.cut[place] += 1;
    }

    pub(crate) fn mend(&mut self, from: NodeId, to: NodeId) {
        let place = self.place(from, to);
        self.cut[place] = self.cut[place].saturating_sub(1);
    }

    pub(crate) fn mend_all(&mut self) {
        self.cut.fill(0);
    }

    pub(crate) fn is_cut(&self, from: NodeId, to: NodeId) -> bool {
        self.cut[self.place(from, to)] > 0
    }

    /// Restores both directions permanently, and removes their faults.
    pub(crate) fn heal(&mut self, one: NodeId, other: NodeId) {
        for (from, to) in [(one, other), (other, one)] {
            let place = self.place(from, to);
            self.cut[place] = 0;
            self.healthy[place] = true;
        }
    }

    pub(crate) fn is_healthy(&self, from: NodeId, to: NodeId) -> bool {
        self.healthy[self.place(from, to)]
    }

    /// Returns the time at which a message has left the sender, or `None` if the queue of the link is full.
    /// `cost` is the nanoseconds per byte.
    pub(super) fn departure(&mut self, now: Time, flight: &Flight, cost: u64) -> Option<Time> {
        let place = self.place(flight.packet.sender(), flight.to);
        let takes = bytes_of(&flight.packet).saturating_mul(cost);
        let departure = Time(self.busy[place].max(now).0.saturating_add(takes));
        // An idle link takes a message of any size.
        if self.busy[place] > now && departure - now > QUEUE_MAX {
            return None;
        }
        self.busy[place] = departure;
        Some(departure)
    }
}

/// The longest queue of a link, as time. Further messages are lost.
const QUEUE_MAX: Span = Span::from_millis(200);

/// Returns the approximate size of a message.
fn bytes_of(packet: &Packet) -> u64 {
    const HEADER_BYTES: u64 = 48;
    let Packet::Group(envelope) = packet else {
        return HEADER_BYTES;
    };
    #[expect(
        clippy::wildcard_enum_match_arm,
        reason = "only what carries payload is worth telling apart"
    )]
    let payload = match &envelope.body {
        Body::AppendEntries { entries, .. } => {
            entries.iter().map(|entry| entry.payload_bytes() + 16).sum()
        }
        Body::ForwardProposals { commands } => commands
            .iter()
            .map(|command| command.len() as u64 + 4)
            .sum(),
        _ => 0_u64,
    };
    HEADER_BYTES + payload
}
