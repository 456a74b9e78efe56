//! A connection between a client and a port: two streams of bytes with a limited rate and window.
//!
//! Invariant: bytes arrive in order and once, in pieces that ignore the bounds of frames.

use std::collections::VecDeque;

use raft_core::remote::LinkId;
use raft_core::{Bytes, NodeId, Span, Time};

use crate::client::site::WAY;
use crate::draw::Draw;

pub(super) const NEVER: Time = Time(u64::MAX);
/// The bytes that a stream holds until its receiver reads.
const WINDOW_BYTES: usize = 64 << 10;

pub(super) struct Link {
    pub(super) client: usize,
    pub(super) node: NodeId,
    /// Its id at the client, until that has closed it.
    pub(super) near: Option<LinkId>,
    pub(super) far: FarEnd,
    pub(super) up: Stream,
    pub(super) down: Stream,
}

/// The state of a link at its port.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FarEnd {
    /// The request for the connection arrives at this time.
    Opening(Time),
    Open(LinkId),
    /// The client learns that after the last byte.
    Closed,
    /// The machine has failed without a word. The client learns that when it runs again.
    Lost,
}

/// One direction of a link.
#[derive(Default)]
pub(super) struct Stream {
    pieces: VecDeque<(Time, Bytes)>,
    bytes: usize,
    busy_until: Time,
    pub(super) stalled_until: Time,
    /// Whether the sender was told to write, and has not written everything.
    pub(super) is_writing: bool,
    /// Whether the receiver waits until it is told to read.
    pub(super) is_paused: bool,
}

impl Link {
    /// Returns the next time at which anything arrives.
    pub(super) fn next_event(&self, now: Time) -> Time {
        let opens = if let FarEnd::Opening(at) = self.far {
            at
        } else {
            NEVER
        };
        let times = [opens, self.up.next_arrival(), self.down.next_arrival()];
        times
            .into_iter()
            .filter(|at| *at > now)
            .min()
            .unwrap_or(NEVER)
    }
}

impl Stream {
    /// Takes as many bytes as fit, and returns their number. The rate is in bytes per second.
    pub(super) fn write(&mut self, now: Time, bytes: &[u8], rate: u64, draw: &mut Draw) -> usize {
        if !self.is_writing {
            return 0;
        }
        let count = bytes.len().min(WINDOW_BYTES - self.bytes);
        self.is_writing = count < bytes.len();
        self.bytes += count;
        let mut rest = Bytes::copy_from_slice(&bytes[..count]);
        while !rest.is_empty() {
            let piece = rest.split_to(rest.len().min(draw.pick(&[5, 1_400, 9_000, 9_000, 9_000])));
            self.busy_until =
                self.busy_until.max(now) + Span(piece.len() as u64 * 1_000_000_000 / rate);
            self.pieces.push_back((self.busy_until + WAY, piece));
        }
        count
    }

    /// Removes bytes that have arrived.
    pub(super) fn read(&mut self, now: Time, bytes_max: usize) -> Option<Bytes> {
        self.is_paused |= bytes_max == 0;
        if self.is_paused || self.next_arrival() > now {
            return None;
        }
        let (_, piece) = self.pieces.front_mut()?;
        let bytes = piece.split_to(piece.len().min(bytes_max));
        if piece.is_empty() {
            self.pieces.pop_front();
        }
        self.bytes -= bytes.len();
        Some(bytes)
    }

    pub(super) const fn is_empty(&self) -> bool {
        self.bytes == 0
    }

    fn next_arrival(&self) -> Time {
        self.pieces
            .front()
            .map_or(NEVER, |(at, _)| self.stalled_until.max(*at))
    }
}
