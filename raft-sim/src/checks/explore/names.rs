//! Hashes of states that do not depend on the names of nodes or on the time of clocks.
//!
//! The hashes use the derived `Hash` of everything that a node contains. There is no list of fields here, so no
//! field can be forgotten. Ids of members and times are recognized by their values, which no counter reaches.

use std::hash::{Hash, Hasher};

use raft_core::{Member, NodeId, Span, StorageId, Time};

const NODES: u64 = 0x4e4f_4445 << 32;
const STORES: u128 = 0x5354_4f52 << 96;
/// Maximum number of nodes.
pub(super) const NODES_MAX: u8 = 5;

/// Initial time of all clocks.
pub(super) const EPOCH: Time = Time(1 << 60);
const TIMES: std::ops::Range<u64> = 1 << 59..1 << 62;
/// A heartbeat interval is one unit, so no number of heartbeats comes close to this.
pub(super) const ELECTION_TIMEOUT: Span = Span(1 << 46);
/// Range of randomized election timeouts. The random part is ignored: the explorer decides when a timer expires.
const TIMEOUTS: std::ops::Range<u64> = ELECTION_TIMEOUT.0..2 * ELECTION_TIMEOUT.0;
/// Distances of time below this are a number of heartbeats; those above include an election timeout.
const NEAR: u64 = 1 << 40;
/// One or two heartbeats may make a difference; larger numbers are treated as equal.
const HEARTBEATS_MAX: u64 = 3;

pub(super) const fn member(place: u8) -> Member {
    Member {
        node: NodeId(NODES + place as u64),
        store: StorageId(STORES + place as u128),
    }
}

/// Returns the index of the member.
pub(super) fn place_of(member: Member) -> usize {
    usize::try_from(member.node.0 - NODES).unwrap_or(usize::MAX)
}

/// Returns the number of the node in output, from 1.
pub(super) fn number_of(member: Member) -> NodeId {
    NodeId(place_of(member) as u64 + 1)
}

/// A renaming: the new name of each node, by index.
pub(crate) type Names = [u8; NODES_MAX as usize];
/// The original names.
const OWN: Names = [0, 1, 2, 3, 4];

/// Returns all renamings of `nodes` nodes, beginning with the original names.
pub(crate) fn namings(nodes: u8) -> Vec<Names> {
    let mut names = OWN;
    let mut all = Vec::new();
    permute(&mut names, 0, usize::from(nodes), &mut all);
    all
}

fn permute(names: &mut Names, fixed: usize, nodes: usize, all: &mut Vec<Names>) {
    if fixed == nodes {
        all.push(*names);
        return;
    }
    for other in fixed..nodes {
        names.swap(fixed, other);
        permute(names, fixed + 1, nodes, all);
        names.swap(fixed, other);
    }
}

#[derive(Clone, Copy, Debug)]
enum Token {
    Number(u64),
    Member(u8),
    /// Id of a write.
    Write(i64),
    Begin,
    Element,
    End,
}

/// Hashed values, before names are inserted.
#[derive(Debug)]
pub(super) struct Tokens {
    now: Time,
    list: Vec<Token>,
}

/// Adds a number to a hash. Different numbers give different hashes, and so do different previous hashes.
pub(super) const fn mix(hash: u64, number: u64) -> u64 {
    let stirred = hash.wrapping_add(number.wrapping_mul(0x9e37_79b9_7f4a_7c15));
    let stirred = (stirred ^ stirred >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let stirred = (stirred ^ stirred >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
    (stirred ^ stirred >> 31).wrapping_add(0x2545_f491_4f6c_dd1d)
}

impl Tokens {
    /// Collects the hashed values of `value` at time `now`.
    pub(super) fn of(value: &impl Hash, now: Time) -> Self {
        let mut tokens = Self {
            now,
            list: Vec::with_capacity(256),
        };
        value.hash(&mut tokens);
        tokens
    }

    /// Returns the hash under a renaming. Collections sorted by member are hashed independently of their order.
    pub(super) fn named(&self, names: &Names) -> u64 {
        let mut outer = Vec::new();
        let mut hash = 1;
        let mut first = None;
        for token in &self.list {
            match *token {
                Token::Number(number) => hash = mix(hash, number),
                Token::Member(place) => {
                    hash = mix(hash, NODES + u64::from(names[usize::from(place)]));
                }
                Token::Write(number) => {
                    let since = number.wrapping_sub(*first.get_or_insert(number));
                    hash = mix(hash, since.cast_unsigned());
                }
                Token::Begin => outer.push((std::mem::replace(&mut hash, 1), 0_u64)),
                Token::Element | Token::End => {
                    let element = mix(hash, 2);
                    hash = 1;
                    if let Some((_, sum)) = outer.last_mut() {
                        *sum = sum.wrapping_add(element);
                    }
                    if matches!(token, Token::End)
                        && let Some((before, sum)) = outer.pop()
                    {
                        hash = mix(before, sum);
                    }
                }
            }
        }
        mix(hash, 3)
    }

    fn time(&self, time: u64) -> u64 {
        let distance = match time.abs_diff(self.now.0) {
            near if near < NEAR => near.min(HEARTBEATS_MAX),
            _ => NEAR,
        };
        let is_ahead = time > self.now.0;
        distance + if is_ahead { 1 << 32 } else { 0 }
    }

    fn number(&mut self, number: u64) {
        self.list.push(Token::Number(number));
    }
}

impl Hasher for Tokens {
    fn finish(&self) -> u64 {
        self.named(&OWN)
    }

    fn write(&mut self, bytes: &[u8]) {
        for bytes in bytes.chunks(8) {
            let digits = bytes.iter().copied().map(u64::from);
            self.number(digits.fold(0, |number, digit| number << 8 | digit));
        }
    }

    fn write_u32(&mut self, number: u32) {
        self.number(number.into());
    }

    fn write_u64(&mut self, number: u64) {
        let token = match number.wrapping_sub(NODES) {
            place if place < NODES_MAX.into() => Token::Member(u8::try_from(place).unwrap_or(0)),
            _ if TIMES.contains(&number) => Token::Number(self.time(number)),
            _ if TIMEOUTS.contains(&number) => Token::Number(ELECTION_TIMEOUT.0),
            _ => Token::Number(number),
        };
        self.list.push(token);
    }

    fn write_u128(&mut self, number: u128) {
        match u8::try_from(number.wrapping_sub(STORES)) {
            Ok(place) if place < NODES_MAX => self.list.push(Token::Member(place)),
            _ => self.write(&number.to_le_bytes()),
        }
    }

    fn write_usize(&mut self, number: usize) {
        self.number(number as u64);
    }

    /// Ids of writes, relative to the last durable one, which comes first in the hash of a node.
    fn write_i64(&mut self, number: i64) {
        self.list.push(Token::Write(number));
    }

    /// Markers of collections without an order: see `raft-core/src/membership/hashing.rs`.
    fn write_i8(&mut self, mark: i8) {
        self.list.push(match mark {
            1 => Token::Begin,
            2 => Token::Element,
            _ => Token::End,
        });
    }
}
