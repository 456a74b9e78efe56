//! The recorded calls of a node in bounded memory.
//!
//! Invariant: each part begins with a checkpoint of the node and contains every call up to the next part, so that any
//! number of the newest parts can be replayed.

use alloc::collections::VecDeque;
use alloc::vec::Vec;

use bytes::Bytes;

use crate::action::Action;
use crate::codec::encode_value;
use crate::node::Node;
use crate::primitives::Time;

use super::call::{Context, put_digest};
use super::commands::put_commands;
use super::digest;

/// The number of parts. When one is full, the oldest is dropped.
const PARTS: usize = 4;
/// The smallest part.
const PART_BYTES_MIN: usize = 16 << 10;
/// The number of drains between two attempts to save a node whose state is too large.
const PAUSE: u32 = 1 << 16;

/// The parts of a recording.
#[derive(Clone, Debug)]
pub(super) struct Ring {
    part_bytes: usize,
    /// The full parts, oldest first.
    full: VecDeque<Bytes>,
    /// The times at which these parts and the current one begin.
    starts: VecDeque<Time>,
    /// The part that is written. Empty while nothing is recorded.
    current: Vec<u8>,
    context: Context,
    /// Whether commands are recorded with their content.
    keeps_commands: bool,
    /// The number of drains until a node that was too large is tried again.
    pause: u32,
}

impl Ring {
    /// Creates a ring. Its memory is allocated when the recording begins, in the next drain at the latest.
    pub(super) fn new(bytes_max: usize) -> Self {
        Self {
            part_bytes: (bytes_max / PARTS).max(PART_BYTES_MIN),
            full: VecDeque::new(),
            starts: VecDeque::new(),
            current: Vec::new(),
            context: Context::new(Time(0)),
            keeps_commands: false,
            pause: 0,
        }
    }

    /// Adds a call, unless nothing is recorded yet.
    pub(super) fn put(&mut self, put: impl FnOnce(&mut Context, &mut Vec<u8>)) {
        if !self.current.is_empty() {
            put(&mut self.context, &mut self.current);
        }
    }

    pub(super) const fn keep_commands(&mut self) {
        self.keeps_commands = true;
    }

    /// Adds the commands of the latest call, if they are recorded and this part has space for them.
    pub(super) fn put_commands(&mut self, commands: impl FnOnce() -> Vec<Bytes>) {
        if !self.keeps_commands || self.current.is_empty() {
            return;
        }
        let commands = commands();
        let bytes: usize = commands.iter().map(Bytes::len).sum();
        if bytes > 0 && self.current.len() + bytes < self.part_bytes {
            put_commands(&commands, &mut self.current);
        }
    }

    /// Records the actions of a drain, and begins a new part if this one is full.
    pub(super) fn drained(&mut self, node: &Node, actions: &[Action]) {
        if !self.current.is_empty() && !actions.is_empty() {
            put_digest(digest::of_actions(actions), &mut self.current);
        }
        // A part can only end after a drain. Its last eighth is for the calls until the next one.
        if self.current.is_empty() || self.current.len() > self.part_bytes / 8 * 7 {
            self.begin_part(node);
        }
    }

    /// Begins a part with a checkpoint. The node has been drained.
    #[cold]
    pub(super) fn begin_part(&mut self, node: &Node) {
        if self.pause > 0 {
            self.pause -= 1;
            return;
        }

        let mut part = self.end_part();
        // The length of the checkpoint is filled in once it is known.
        part.extend_from_slice(&[0; CHECKPOINT]);
        node.save(&mut part);
        let length = part.len() - CHECKPOINT;
        if length > self.part_bytes / 2 {
            // The state leaves too little room for calls, so the recording pauses. The earlier parts are dropped, because later
            // calls could not be replayed from them.
            self.full.clear();
            self.pause = PAUSE;
            return;
        }
        part[..CHECKPOINT].copy_from_slice(&(length as u64).to_le_bytes());

        let now = node.now();
        encode_value(&now, &mut part);
        self.context = Context::new(now);
        self.current = part;
        self.starts.push_back(now);
        let dropped_parts = self.starts.len() - self.full.len() - 1;
        self.starts.drain(..dropped_parts);
    }

    /// Moves the current part, if there is one, to the full ones, and drops the oldest if they are too many. Returns an empty buffer
    /// for the next part.
    fn end_part(&mut self) -> Vec<u8> {
        let mut buffer = Vec::new();
        if !self.current.is_empty() {
            if self.full.len() == PARTS - 1
                && let Some(mut oldest) = self.full.pop_front()
            {
                // Its memory is used again, unless a file is being written from it.
                oldest.clear();
                buffer = oldest.into();
            }
            let ended = core::mem::take(&mut self.current);
            self.full.push_back(ended.into());
        }
        if buffer.capacity() != self.part_bytes {
            buffer = Vec::with_capacity(self.part_bytes);
        }
        buffer
    }

    /// Returns the parts with all calls since a time, oldest first, and when they begin. Only the newest is copied.
    pub(super) fn parts_since(&self, since: Time) -> Option<(Time, Vec<Bytes>)> {
        let earlier = self.starts.iter().rposition(|start| *start < since);
        let first = earlier.unwrap_or(0);
        let current = (!self.current.is_empty()).then(|| Bytes::copy_from_slice(&self.current))?;
        let parts = self.full.iter().skip(first).cloned().chain([current]);
        Some((self.starts[first], parts.collect()))
    }
}

/// The size of the length of a checkpoint.
pub(super) const CHECKPOINT: usize = 8;
