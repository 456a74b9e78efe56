//! Frozen states, whose hashes replicas compare.
//!
//! The state machine is frozen right after the entry that the leader named. The driver hashes the state in parallel.
//!
//! Invariant: equal states have equal hashes, also if different versions of this crate applied the entries.

use alloc::boxed::Box;
use alloc::string::ToString;
use core::fmt;
use core::hash::Hasher;
#[expect(
    deprecated,
    reason = "all replicas need the same hash: the standard library may change that of `DefaultHasher`"
)]
use core::hash::SipHasher;

use crate::primitives::Index;
use crate::state::image::{Image, ImageError, Sink};
use crate::state::replica_image::ReplicaImage;

use super::executor::Executor;
use crate::replica::{MachineFailure, StateMachine};

/// The state of a replica after an entry, to be hashed by the driver: see [`SnapshotJob::Hash`].
///
/// [`SnapshotJob::Hash`]: crate::replica::SnapshotJob::Hash
pub struct FrozenState<I> {
    pub(crate) index: Index,
    image: ReplicaImage<I>,
}

/// The hash of a [`FrozenState`], for [`SnapshotDone::Hashed`](crate::replica::SnapshotDone::Hashed).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StateHash {
    pub(crate) index: Index,
    /// `None` if the image was not written completely.
    pub(crate) hash: Option<u64>,
}

impl<I> fmt::Debug for FrozenState<I> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "FrozenState after {}", self.index)
    }
}

impl<I: Image> FrozenState<I> {
    /// Hashes the state, on any thread. This takes as long as writing the image into memory.
    #[must_use]
    pub fn hash(&self) -> StateHash {
        self.hash_unless(&|| false)
    }

    /// Hashes the state, but stops as soon as `is_over` returns true, for example because the driver ends. The result is
    /// then ignored.
    #[must_use]
    pub fn hash_unless(&self, is_over: &dyn Fn() -> bool) -> StateHash {
        #[expect(deprecated, reason = "as above")]
        let hasher = SipHasher::new();
        let mut hashing = Hashing { hasher, is_over };
        let sessions = self
            .image
            .replica
            .sessions
            .write_without_replies(&mut hashing);
        let write = || sessions.and_then(|()| self.image.machine.write(&mut hashing));
        let written = MachineFailure::catch("Image::write", write);
        StateHash {
            index: self.index,
            hash: matches!(written, Ok(Ok(()))).then(|| hashing.hasher.finish()),
        }
    }
}

struct Hashing<'a> {
    #[expect(deprecated, reason = "as above")]
    hasher: SipHasher,
    is_over: &'a dyn Fn() -> bool,
}

impl Sink for Hashing<'_> {
    fn write(&mut self, bytes: &[u8]) -> Result<(), ImageError> {
        if (self.is_over)() {
            return Err(ImageError::Disk("hashing was stopped".to_string()));
        }
        self.hasher.write(bytes);
        Ok(())
    }

    fn is_stored(&self) -> bool {
        false
    }
}

/// The state that the next comparison needs.
pub(crate) struct Freezer<S: StateMachine> {
    /// Freeze the state after this entry.
    pub(crate) after: Option<Index>,
    /// The frozen state, until the driver takes it.
    pub(crate) frozen: Option<Box<FrozenState<S::Image>>>,
}

impl<S: StateMachine> fmt::Debug for Freezer<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Freezer")
            .field("after", &self.after)
            .field("frozen", &self.frozen)
            .finish()
    }
}

impl<S: StateMachine> Executor<S> {
    /// Requests that the state be frozen after this entry. If two entries are requested, the earlier one counts.
    pub(crate) fn freeze_after(&mut self, index: Index) {
        if self.freezer.frozen.is_none() {
            let after = self.freezer.after.map_or(index, |after| after.min(index));
            self.freezer.after = Some(after);
        }
    }

    /// Returns whether the present state is to be frozen.
    pub(crate) fn is_to_freeze(&self) -> bool {
        self.freezer.after == Some(self.applied)
    }

    /// Freezes the present state between calls of the state machine, if that was requested.
    pub(crate) fn freeze_now(&mut self) {
        if self.is_to_freeze() {
            self.stopwatch.start();
            self.freeze(0);
        }
    }

    /// Freezes the present state while entries are applied, if that was requested. Returns how many of the next `count` entries may be applied
    /// before the next call.
    #[inline]
    pub(crate) fn freeze(&mut self, count: usize) -> usize {
        match self.freezer.after {
            None => count,
            Some(after) => self.freeze_at(after, count),
        }
    }

    #[cold]
    fn freeze_at(&mut self, after: Index, count: usize) -> usize {
        if let Some(left @ 1..) = after.0.checked_sub(self.applied.0) {
            return usize::try_from(left).map_or(count, |left| left.min(count));
        }
        self.freezer.after = None;
        // A state machine with its own store may be ahead of the entries applied since this boot.
        if after == self.applied
            && after >= self.durable.holds()
            && let Some(image) = self.image()
        {
            let index = after;
            self.freezer.frozen = Some(Box::new(FrozenState { index, image }));
        }
        count
    }
}
