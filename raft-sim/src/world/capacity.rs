//! Processors and links of limited speed, and lasting loss by direction, kind and size.
//!
//! A packet waits for the uplink of its sender, then for the downlink and the processor of its receiver. Connections share an
//! uplink equally, as with TCP. Pulses pass all queues.
//!
//! Invariant: packets between two machines keep their order, and nothing here draws a random number.

use std::collections::BTreeMap;

use raft_core::groups::Packet;
use raft_core::{NodeId, Span, Time};

/// The size above which a packet counts as large. Heartbeats and votes are smaller.
pub(crate) const LARGE_BYTES: u64 = 400;

/// The packets that a direction of a machine's link loses.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Loss {
    All,
    AllButPulses,
    Large,
}

impl Loss {
    fn hits(self, packet: &Packet, bytes: u64) -> bool {
        match self {
            Self::All => true,
            Self::AllButPulses => !packet.is_pulse(),
            Self::Large => !packet.is_pulse() && bytes > LARGE_BYTES,
        }
    }
}

/// The work of a machine so far, without pulses.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Traffic {
    /// Messages and requests that it has received.
    pub(crate) inputs: u64,
    pub(crate) sent_bytes: u64,
}

/// The speeds, losses and queues of one machine. By default, nothing takes time and nothing is lost.
#[derive(Clone, Debug, Default)]
pub(crate) struct Capacity {
    /// The processor time of a message or a request.
    pub(crate) input_time: Span,
    /// The time of 1,024 bytes on the uplink.
    pub(crate) uplink_time: Span,
    /// The same for the downlink.
    pub(crate) downlink_time: Span,
    /// The longest wait in a queue. Further packets are lost.
    pub(crate) queue_max: Span,
    pub(crate) outbound_loss: Option<Loss>,
    pub(crate) inbound_loss: Option<Loss>,
    /// The number of packets that these losses have hit.
    pub(crate) lost: u64,
    pub(crate) traffic: Traffic,
    /// When the connection to each machine has sent what it has queued.
    connections: BTreeMap<NodeId, Time>,
    /// When everything that has arrived is handled.
    busy_until: Time,
}

/// Returns the time of so many bytes, from that of 1,024.
pub(crate) const fn time_of(bytes: u64, per_kibibyte: Span) -> Span {
    Span(bytes.saturating_mul(per_kibibyte.0) / 1_024)
}

impl Capacity {
    /// Queues a packet for the uplink. Returns when it has left, unless it is lost.
    pub(super) fn send(&mut self, now: Time, packet: &Packet, bytes: u64) -> Option<Time> {
        if self.loses(self.outbound_loss, packet, bytes) {
            return None;
        }
        if packet.is_pulse() {
            return Some(now);
        }
        self.connections.retain(|_, until| *until > now);
        let begin = *self.connections.entry(packet.to()).or_insert(now);
        if begin - now > self.queue_max {
            return None;
        }
        self.traffic.sent_bytes += bytes;
        let sharers = self.connections.len() as u64;
        let departure = begin + time_of(bytes * sharers, self.uplink_time);
        self.connections.insert(packet.to(), departure);
        Some(departure)
    }

    /// Queues a packet for the downlink and the processor. Returns when it is handled, unless it is lost.
    pub(super) fn receive(&mut self, now: Time, packet: &Packet, bytes: u64) -> Option<Time> {
        if self.loses(self.inbound_loss, packet, bytes) {
            return None;
        }
        if packet.is_pulse() {
            return Some(now);
        }
        self.take_input(now, bytes)
    }

    /// Queues a message or a request. Returns when it is handled, unless the queue is full.
    pub(crate) fn take_input(&mut self, now: Time, bytes: u64) -> Option<Time> {
        let begin = self.busy_until.max(now);
        if begin - now > self.queue_max {
            return None;
        }
        self.traffic.inputs += 1;
        self.busy_until = begin + self.input_time + time_of(bytes, self.downlink_time);
        Some(self.busy_until)
    }

    fn loses(&mut self, loss: Option<Loss>, packet: &Packet, bytes: u64) -> bool {
        let is_lost = loss.is_some_and(|loss| loss.hits(packet, bytes));
        self.lost += u64::from(is_lost);
        is_lost
    }
}
