//! Shared memory for the bytes of commands that are proposed together, so that a batch needs a few allocations and not
//! several for each command.
//!
//! Invariant: the memory kept alive by one command is at most twice the size of the commands proposed with it, or
//! the size of the batch before, and at most one block.

use alloc::vec::Vec;

use bytes::{Bytes, BytesMut};

use super::encoding::PLAIN;

/// Size limit for a shared block.
const BLOCK_BYTES_MAX: usize = 16 << 10;
/// Longer commands get an allocation of their own.
const SHARED_BYTES_MAX: usize = 2 << 10;

#[derive(Debug, Default)]
pub(crate) struct Arena {
    /// The command that is being encoded.
    scratch: Vec<u8>,
    block: BytesMut,
    /// Bytes used by this batch.
    used: usize,
    /// Bytes used by the batch before. This one is probably as large, and then needs only one block.
    expected: usize,
}

impl Arena {
    /// Returns the bytes written by `encode`.
    pub(crate) fn bytes(&mut self, encode: impl FnOnce(&mut Vec<u8>)) -> Bytes {
        self.scratch.clear();
        encode(&mut self.scratch);
        let length = self.scratch.len();
        if self.scratch[..] == [PLAIN] {
            // An empty command needs no memory, and no reference to a shared block.
            return Bytes::from_static(&[PLAIN]);
        }
        if length > SHARED_BYTES_MAX {
            let own = core::mem::take(&mut self.scratch);
            return Bytes::from(own.into_boxed_slice());
        }
        if self.block.capacity() < length {
            let grown = self.used.max(self.expected).min(BLOCK_BYTES_MAX);
            self.block = BytesMut::with_capacity(grown.max(length));
        }
        self.used += length;
        self.block.extend_from_slice(&self.scratch);
        self.block.split().freeze()
    }

    /// Ends the batch: later commands share no memory with it.
    #[inline]
    pub(crate) fn end_batch(&mut self) {
        if self.used > 0 {
            self.expected = core::mem::take(&mut self.used);
            self.block = BytesMut::new();
        }
    }

    /// Reads its cache lines: see `node/hosting/prefetch.rs`.
    #[inline(always)]
    pub(crate) fn prefetch(&self) -> u64 {
        u64::from(self.scratch.first().unwrap_or(&0) ^ self.scratch.last().unwrap_or(&0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    properties! {
        fn commands_in_an_arena_keep_their_bytes(commands: Vec<(Vec<u8>, u16)>) -> bool {
            let mut arena = Arena::default();
            let long = |(bytes, copies): &(Vec<u8>, u16)| bytes.repeat(usize::from(*copies % 512));
            let commands: Vec<Vec<u8>> = commands.iter().map(long).collect();
            let kept = commands.iter().map(|command| {
                if command.len() % 7 == 0 {
                    arena.end_batch();
                }
                arena.bytes(|out| out.extend_from_slice(command))
            });
            let kept: Vec<Bytes> = kept.collect();
            kept == commands
        }
    }

    #[test]
    fn only_commands_of_one_batch_share_a_block() {
        let mut arena = Arena::default();
        let mut next = || arena.bytes(|out| out.extend_from_slice(b"command"));
        let first = next();
        let second = next();
        // The third command gets a new block, as large as the first two commands together.
        let third = next();
        let fourth = next();
        assert_eq!(third.as_ptr().wrapping_add(7), fourth.as_ptr());
        arena.end_batch();
        assert_eq!(arena.block.capacity(), 0);
        drop(third);
        assert!(first.is_unique() && second.is_unique() && fourth.is_unique());
    }

    #[test]
    fn a_batch_begins_with_a_block_as_large_as_the_batch_before() {
        let mut arena = Arena::default();
        for (commands, room) in [(8, 0), (8, 0), (1, 70), (1, 0)] {
            for _ in 0..commands {
                arena.bytes(|out| out.resize(10, 7));
            }
            assert_eq!(arena.block.capacity(), room);
            arena.end_batch();
        }
    }

    #[test]
    fn only_short_commands_share_memory() {
        for (length, shares) in [(SHARED_BYTES_MAX, true), (SHARED_BYTES_MAX + 1, false)] {
            let mut arena = Arena::default();
            let mut next = || arena.bytes(|out| out.resize(length, 7));
            // After two commands, a block has space for two.
            let all = [next(), next(), next(), next()];
            let shared = all.iter().any(|command| !command.is_unique());
            assert_eq!(shared, shares, "{length} bytes");
        }
    }
}
