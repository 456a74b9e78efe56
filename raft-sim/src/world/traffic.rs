//! Message transport between nodes, with its faults.

use std::panic::{RefUnwindSafe, UnwindSafe};

use raft_core::groups::Packet;
use raft_core::{Body, Bytes, ClusterId, Envelope, NodeId, Span, Term, Time};
use rand_core::Rng;

use super::capacity::Capacity;
use super::cluster::{Cluster, Flight};
use super::event_loop::{What, Work};
use crate::events::step::Trouble;
use crate::events::trace::Fate;
use crate::workload::machine::{Machine, place};

/// The number of messages kept for late delivery.
const OLD_KEPT: usize = 64;
/// The number of packets of requests to hosts that are kept for a repetition.
const CALLS_KEPT: usize = 4_096;
/// One of this many frequent messages is encoded and decoded. More would show nothing new.
const ENCODED_ONE_IN: u64 = 64;
/// One of this many cut links is reported as a stopped process, because another machine refuses the connection.
const REFUSED_ONE_IN: u64 = 8;

impl<S: Machine> Cluster<S> {
    pub(super) fn transmit(&mut self, packet: Packet) {
        let chosen = || self.rng.next_u64() & 1 == 0;
        let to = self.links.place_of(packet.to(), chosen);
        self.transmit_to(to, packet, None);
    }

    /// Sends a packet to a machine, which need not be that of its recipient.
    pub(super) fn transmit_to(&mut self, to: NodeId, mut packet: Packet, letter: Option<Bytes>) {
        if is_rare(&packet) {
            packet = through_bytes(&packet);
        }
        let from = packet.sender();
        let name = match &packet {
            Packet::Group(envelope) => self
                .recorder
                .as_mut()
                .map(|recorder| recorder.name(envelope)),
            Packet::Host(_) => None,
        };
        let mut flight = Flight {
            packet,
            to,
            sent: self.now(),
            letter,
            name,
        };
        let is_call = matches!(flight.packet, Packet::Host(_)) && !flight.packet.is_pulse();
        if is_call && self.calls.len() < CALLS_KEPT {
            self.calls.push(flight.clone());
        }
        if self.links.is_cut(from, to) {
            self.odd.cut += 1;
            self.trace_message(&flight, Some(Fate::Cut));
            if let Packet::Group(_) = flight.packet {
                self.tell_cut(from, to);
            }
            return;
        }
        if let (Some(is_held), Packet::Group(envelope)) = (&self.is_held, &flight.packet)
            && is_held(envelope)
        {
            return self.held.push(flight);
        }
        if !self.capacities.is_empty() {
            return self.send_on_uplink(flight);
        }
        if self.links.is_healthy(from, to) {
            self.arrive(flight, self.now() + self.healthy_delay);
            return;
        }
        let network = self.network;
        let chance = self.rng.next_u64();
        if chance % 1_000 < network.lost_per_mille {
            self.odd.lost += 1;
            self.trace_message(&flight, Some(Fate::Lost));
            return;
        }
        if (chance / 1_000_000).is_multiple_of(ENCODED_ONE_IN) {
            flight.packet = through_bytes(&flight.packet);
        }
        let spread = network.delay_max - network.delay_min + 1;
        if chance / 1_000 % 1_000 < network.repeated_per_mille {
            self.odd.repeated += 1;
            let late = network.delay_min + self.rng.next_u64() % spread;
            self.fly(flight.clone(), late);
        }
        if network.is_odd() && !self.transmit_odd(&flight) {
            return;
        }
        self.fly(flight, network.delay_min + (chance / 64_000_000) % spread);
    }

    /// Delivers the packets of earlier requests to hosts once more, in their order.
    pub(crate) fn repeat_calls(&mut self) {
        for flight in std::mem::take(&mut self.calls) {
            self.odd.old += 1;
            self.arrive(flight, self.now() + self.healthy_delay);
        }
    }

    /// Keeps these messages of the selected group back from now on.
    pub(crate) fn hold(
        &mut self,
        is_held: impl Fn(&Envelope) -> bool + Send + Sync + RefUnwindSafe + UnwindSafe + 'static,
    ) {
        let group = self.world.group.id;
        self.is_held = Some(Box::new(move |envelope| {
            envelope.from.group == group && is_held(envelope)
        }));
    }

    /// Returns the number of the latest such message that is kept back.
    pub(crate) fn find_held(&self, is_meant: impl Fn(&Envelope) -> bool) -> Option<usize> {
        let is_meant = |flight: &Flight| matches!(&flight.packet, Packet::Group(envelope) if is_meant(envelope));
        self.held.iter().rposition(is_meant)
    }

    /// Delivers a copy of a message that is kept back.
    pub(crate) fn deliver_held(&mut self, number: usize) {
        self.arrive(self.held[number].clone(), self.now());
    }

    /// Lets all messages travel again. Those that were kept back are lost.
    pub(crate) fn end_holding(&mut self) {
        self.is_held = None;
        self.odd.lost += self.held.len() as u64;
        self.held.clear();
    }

    /// Notifies the sender after a while that a connection is cut.
    fn tell_cut(&mut self, from: NodeId, to: NodeId) {
        self.tell(from, to, |chance| match chance % REFUSED_ONE_IN {
            0 => Trouble::Down,
            _ => Trouble::Unreachable,
        });
    }

    /// Notifies connected nodes that a process stopped, because its machine refuses connections.
    pub(super) fn tell_down(&mut self, node: NodeId) {
        for other in self.nodes() {
            let reached = !self.links.is_cut(other, node) && !self.links.is_cut(node, other);
            if other != node && reached {
                self.tell(other, node, |_| Trouble::Down);
            }
        }
    }

    fn tell(&mut self, whom: NodeId, peer: NodeId, trouble: impl FnOnce(u64) -> Trouble) {
        let share = self.network.told_per_mille;
        if share == 0 || self.rng.next_u64() % 1_000 >= share {
            return;
        }
        if let Some(boot) = self.boot(whom) {
            let chance = self.rng.next_u64();
            let after = Span((chance >> 8) % (1 + self.network.delay_max));
            let work = Work::Trouble(peer, trouble(chance));
            let told = What::Process(self.world.group.id, whom, boot, work);
            self.schedule(self.now() + after, told);
        }
    }

    fn fly(&mut self, flight: Flight, delay: u64) {
        let mut departure = self.now();
        if self.network.nanos_per_byte > 0 {
            let cost = self.network.nanos_per_byte;
            let Some(left) = self.links.departure(departure, &flight, cost) else {
                self.odd.lost += 1;
                self.trace_message(&flight, Some(Fate::Lost));
                return;
            };
            departure = left;
        }
        self.arrive(flight, departure + Span(delay));
    }

    /// Gives each machine speeds, losses and queues of this length.
    pub(crate) fn limit_capacities(&mut self, queue_max: Span) {
        let mut capacity = Capacity::default();
        capacity.queue_max = queue_max;
        self.capacities = vec![capacity; self.timings.len()];
    }

    /// Returns those of one machine, after [`Cluster::limit_capacities`].
    pub(crate) fn capacity(&mut self, node: NodeId) -> &mut Capacity {
        &mut self.capacities[place(node)]
    }

    fn send_on_uplink(&mut self, flight: Flight) {
        let now = self.now();
        let packet = &flight.packet;
        let bytes = if packet.is_pulse() {
            0
        } else {
            frame(packet).len() as u64
        };
        if let Some(departure) = self.capacity(packet.sender()).send(now, packet, bytes) {
            let slot = self.keep(flight);
            self.schedule(
                departure + Span(self.network.delay_min),
                What::Arrive { slot, bytes },
            );
        }
    }

    /// Passes a packet to the queues of its receiver.
    pub(super) fn enqueue(&mut self, slot: u32, bytes: u64) {
        let now = self.now();
        let Some(flight) = self.flights[slot as usize].take() else {
            return;
        };
        self.free.push(slot);
        if self.is_up(flight.to)
            && let Some(handled) = self.capacity(flight.to).receive(now, &flight.packet, bytes)
        {
            self.arrive(flight, handled);
        }
    }

    fn arrive(&mut self, flight: Flight, at: Time) {
        let slot = self.keep(flight);
        self.schedule(at, What::Deliver(slot));
    }

    /// Stores a packet in transit, and returns its slot.
    fn keep(&mut self, flight: Flight) -> u32 {
        let slot = self.free.pop().unwrap_or_else(|| {
            self.flights.push(None);
            u32::try_from(self.flights.len() - 1).expect("fewer messages than memory")
        });
        self.flights[slot as usize] = Some(flight);
        slot
    }

    /// Simulates rare faults: late, misdirected and corrupted messages. Returns false if the message itself does not
    /// arrive.
    fn transmit_odd(&mut self, flight: &Flight) -> bool {
        let network = self.network;
        let chance = self.rng.next_u64();
        if self.old.len() < OLD_KEPT {
            self.old.push(flight.clone());
        } else if chance.is_multiple_of(37) {
            self.old[(chance >> 40) as usize % OLD_KEPT] = flight.clone();
        }
        if (chance >> 8) % 1_000 < network.old_per_mille {
            let number = (chance >> 20) % self.old.len() as u64;
            let old = self.old[place(NodeId(1 + number))].clone();
            if !self.links.is_cut(old.packet.sender(), old.to) {
                self.odd.old += 1;
                self.fly(old, network.delay_min);
            }
        }
        if (chance >> 28) % 1_000 < network.stray_per_mille {
            self.odd.stray += 1;
            let mut stray = flight.clone();
            stray.name = None;
            match &mut stray.packet {
                Packet::Group(envelope) if chance & 1 == 0 => {
                    envelope.from.cluster = ClusterId(0xbad)
                }
                // The sender has reached the last term, or its memory is corrupted.
                Packet::Group(envelope) if chance & 14 == 0 => envelope.term = Term(u64::MAX),
                Packet::Group(_) | Packet::Host(_) => {
                    stray.to = NodeId(1 + (chance >> 32) % self.timings.len() as u64);
                }
            }
            self.fly(stray, network.delay_min);
        }
        if (chance >> 16) % 1_000 < network.flipped_per_mille {
            self.odd.flipped += 1;
            flip_a_bit(&flight.packet, chance >> 24);
            self.trace_message(flight, Some(Fate::Refused));
            return false;
        }
        true
    }
}

/// Returns whether a packet is a message between nodes that is encoded every time. Only those have
/// a wire form or reserved values.
fn is_rare(packet: &Packet) -> bool {
    let Packet::Group(envelope) = packet else {
        return false;
    };
    !matches!(
        envelope.body,
        Body::AppendEntries { .. }
            | Body::AppendReply(_)
            | Body::Heartbeat { .. }
            | Body::HeartbeatReply { .. }
    )
}

fn frame(packet: &Packet) -> Vec<u8> {
    let mut frame = Vec::new();
    packet.encode(&mut frame);
    frame
}

/// Returns a message after encoding and decoding it.
fn through_bytes(packet: &Packet) -> Packet {
    let decoded = Packet::decode(&frame(packet).into()).expect("an encoded message can be decoded");
    assert_eq!(&decoded, packet, "decoding restores the message");
    decoded
}

/// Decodes a message with a flipped bit. A frame's checksum detects every single flipped bit, so this only tests
/// that decoding does not panic.
fn flip_a_bit(packet: &Packet, chance: u64) {
    let mut frame = frame(packet);
    let bit = chance % (frame.len() as u64 * 8);
    if let Some(byte) = frame.get_mut(usize::try_from(bit / 8).unwrap_or(0)) {
        *byte ^= 1 << (bit % 8);
    }
    let _ = Packet::decode(&frame.into());
}
