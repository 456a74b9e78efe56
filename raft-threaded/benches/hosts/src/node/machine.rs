//! The state machine of all systems: it counts commands and adds their digests.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::thread;

use raft_core::Bytes;
use raft_core::replica::{Applied, Serde, StateMachine};

use crate::orders::Tally;

/// A [`Tally`] that threads share.
#[derive(Debug, Default)]
pub(super) struct SharedTally {
    count: AtomicU64,
    sum: AtomicU64,
}

impl SharedTally {
    pub(super) fn add(&self, digest: u64) {
        self.sum.fetch_add(digest, Relaxed);
        self.count.fetch_add(1, Relaxed);
    }

    pub(super) fn get(&self) -> Tally {
        Tally {
            count: self.count.load(Relaxed),
            sum: self.sum.load(Relaxed),
        }
    }
}

/// The state of a machine. It lives outside the system, so that it is read in the same way for all of them.
#[derive(Debug, Default)]
pub(super) struct State {
    pub(super) applied: SharedTally,
    pub(super) is_trapped: AtomicBool,
    pub(super) hangs: AtomicBool,
}

#[derive(Debug)]
pub(super) struct Machine(pub(super) &'static State);

impl Machine {
    /// Applies a command, and replies with its digest.
    pub(super) fn execute(&self, command: &[u8]) -> u64 {
        while self.0.is_trapped.load(Relaxed) {
            self.0.hangs.store(true, Relaxed);
            thread::park();
        }
        let digest = digest(command);
        self.0.applied.add(digest);
        digest
    }
}

impl StateMachine for Machine {
    type Command = Bytes;
    type Query = ();
    type Reply = u64;
    type Image = Serde<(u64, u64)>;

    fn apply(&mut self, entry: Applied<Bytes>) -> u64 {
        self.execute(&entry.command)
    }

    fn query(&self, (): &()) -> u64 {
        self.0.applied.get().count
    }

    fn image(&self) -> Self::Image {
        let Tally { count, sum } = self.0.applied.get();
        Serde((count, sum))
    }

    fn restore(&mut self, Serde((count, sum)): Self::Image) {
        self.0.applied.count.store(count, Relaxed);
        self.0.applied.sum.store(sum, Relaxed);
    }

    fn encode_reply(_: &u64) -> Option<Bytes> {
        None
    }

    fn decode_reply(_: &Bytes) -> Option<u64> {
        None
    }
}

/// Returns the wrapping sum of the words of a command.
pub(super) fn digest(command: &[u8]) -> u64 {
    let (words, _) = command.as_chunks();
    let words = words.iter().map(|word| u64::from_le_bytes(*word));
    words.fold(0, u64::wrapping_add)
}
