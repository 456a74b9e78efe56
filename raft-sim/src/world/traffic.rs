//! Message transport between nodes, with its faults.

use raft_core::{Bytes, ClusterId, Envelope, NodeId, Span, Term, Time, codec};
use rand_core::Rng;

use super::cluster::{Cluster, Flight};
use super::events::{What, Work};
use crate::machine::{Machine, place};
use crate::schedule_line::Trouble;
use crate::trace::Fate;

/// The number of messages kept for late delivery.
const OLD_KEPT: usize = 64;
/// One of this many messages is encoded and decoded. More would show nothing new.
const ENCODED_ONE_IN: u64 = 64;
/// One of this many cut links is reported as a stopped process, because another machine refuses the connection.
const REFUSED_ONE_IN: u64 = 8;

impl<S: Machine> Cluster<S> {
    pub(super) fn transmit(&mut self, envelope: Box<Envelope>) {
        let from = envelope.from.member.node;
        let chosen = || self.rng.next_u64() & 1 == 0;
        let to = self.links.place_of(envelope.to.node, chosen);
        let name = self.recorder.as_mut().map(|r| r.name(&envelope));
        let mut flight = Flight {
            envelope,
            to,
            sent: self.now(),
            name,
        };
        if self.links.is_cut(from, to) {
            self.odd.cut += 1;
            self.trace_message(&flight, Some(Fate::Cut));
            self.tell_cut(from, to);
            return;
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
            *flight.envelope = through_bytes(&flight.envelope);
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
            let told = What::Process(whom, boot, Work::Trouble(peer, trouble(chance)));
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

    fn arrive(&mut self, flight: Flight, at: Time) {
        let slot = self.free.pop().unwrap_or_else(|| {
            self.flights.push(None);
            u32::try_from(self.flights.len() - 1).expect("fewer messages than memory")
        });
        self.flights[slot as usize] = Some(flight);
        self.schedule(at, What::Deliver(slot));
    }

    /// Simulates rare faults: late, misdirected and corrupted messages. Returns false if the message itself does not
    /// arrive.
    fn transmit_odd(&mut self, flight: &Flight) -> bool {
        let (network, chance) = (self.network, self.rng.next_u64());
        if self.old.len() < OLD_KEPT {
            self.old.push(flight.clone());
        } else if chance.is_multiple_of(37) {
            self.old[(chance >> 40) as usize % OLD_KEPT] = flight.clone();
        }
        if (chance >> 8) % 1_000 < network.old_per_mille {
            let number = (chance >> 20) % self.old.len() as u64;
            let old = self.old[place(NodeId(1 + number))].clone();
            if !self.links.is_cut(old.envelope.from.member.node, old.to) {
                self.odd.old += 1;
                self.fly(old, network.delay_min);
            }
        }
        if (chance >> 28) % 1_000 < network.stray_per_mille {
            self.odd.stray += 1;
            let mut stray = flight.clone();
            stray.name = None;
            if chance & 1 == 0 {
                stray.envelope.from.cluster = ClusterId(0xbad);
            } else if chance & 14 == 0 {
                // The sender has reached the last term, or its memory is corrupted.
                stray.envelope.term = Term(u64::MAX);
            } else {
                let nodes = self.seats.len() as u64;
                stray.to = NodeId(1 + (chance >> 32) % nodes);
            }
            self.fly(stray, network.delay_min);
        }
        if (chance >> 16) % 1_000 < network.flipped_per_mille {
            self.odd.flipped += 1;
            flip_a_bit(&flight.envelope, chance >> 24);
            self.trace_message(flight, Some(Fate::Refused));
            return false;
        }
        true
    }
}

fn frame(envelope: &Envelope) -> Vec<u8> {
    let mut frame = Vec::new();
    codec::encode_control(envelope, &mut frame);
    codec::encode_bulk(&envelope.body, &mut frame);
    frame
}

/// Returns a message after encoding and decoding it.
fn through_bytes(envelope: &Envelope) -> Envelope {
    let bytes = Bytes::from(frame(envelope));
    let decoded = codec::decode_envelope(&bytes).expect("an encoded message can be decoded");
    assert_eq!(&decoded, envelope, "decoding restores the message");
    decoded
}

/// Decodes a message with a flipped bit. A frame's checksum detects every single flipped bit, so this only tests
/// that decoding does not panic.
fn flip_a_bit(envelope: &Envelope, chance: u64) {
    let mut frame = frame(envelope);
    let bit = chance % (frame.len() as u64 * 8);
    if let Some(byte) = frame.get_mut(usize::try_from(bit / 8).unwrap_or(0)) {
        *byte ^= 1 << (bit % 8);
    }
    let _ = codec::decode_envelope(&Bytes::from(frame));
}
