//! The state as a backup that does not pass through the node's disk, which may be full.
//!
//! Invariant: an export has the bytes of a snapshot file, but the node never relies on it.

use alloc::boxed::Box;
use core::fmt;

use crate::primitives::{EntryId, Index};
use crate::replica::{Image, Replica, SnapshotRefusal, StateMachine};
use crate::snapshot::SnapshotMeta;
use crate::state::replica_image::ReplicaImage;
use crate::wal::{DiskError, SnapshotError, write_snapshot};

use super::executor::Executor;

/// The frozen state of a replica, from [`Replica::export`].
pub struct Export<I> {
    meta: SnapshotMeta,
    image: ReplicaImage<I>,
}

/// The image for an export.
pub(crate) struct Frozen<S: StateMachine> {
    applied: Index,
    /// `None` if the state machine failed to make one.
    image: Option<ReplicaImage<S::Image>>,
}

impl<S: StateMachine> fmt::Debug for Frozen<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Frozen").field(&self.applied).finish()
    }
}

impl<I: Image> Export<I> {
    /// Returns the last entry in it.
    #[must_use]
    pub const fn id(&self) -> EntryId {
        self.meta.id
    }

    /// Passes the bytes of a [backup](crate::wal::verify_backup) to `out`, in order. Returns their number.
    ///
    /// # Errors
    ///
    /// The error of `out`, or of the image.
    pub fn write(
        &self,
        out: &mut dyn FnMut(&[u8]) -> Result<(), DiskError>,
    ) -> Result<u64, SnapshotError> {
        let mut in_order = |_, bytes: &[u8]| out(bytes);
        write_snapshot(
            &self.meta,
            &mut |sink| self.image.write(sink),
            &mut in_order,
        )
    }
}

impl<I> fmt::Debug for Export<I> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Export").field(&self.meta.id).finish()
    }
}

impl<S: StateMachine> Executor<S> {
    pub(crate) fn export(&mut self) {
        let image = self.image();
        let applied = self.applied;
        self.exported = Some(Box::new(Frozen { applied, image }));
    }
}

impl<S: StateMachine> Replica<S> {
    /// Freezes the state for a backup, now or with the next task. Use it if a [snapshot](Replica::snapshot) has no space.
    ///
    /// A later [`Replica::drain`] returns [`Output::Exported`](crate::replica::Output::Exported). It fails if nothing is applied yet, if the state machine
    /// made no image, or if the state has diverged.
    pub fn export(&mut self) {
        match self.at_hand() {
            Some(executor) => executor.export(),
            None => self.calls.images().exports = true,
        }
    }

    /// Returns the result of an export, once there is one.
    pub(crate) fn take_export(&mut self) -> Option<Result<Export<S::Image>, SnapshotRefusal>> {
        let Frozen { applied, image } = *self.executor.as_mut()?.exported.take()?;
        let Some(image) = image else {
            return Some(Err(SnapshotRefusal::Failed));
        };
        if self.is_wrong {
            return Some(Err(SnapshotRefusal::WrongState));
        }
        // A state machine with its own store may be ahead of the entries applied since this boot.
        let meta = self.node.describe_state(applied);
        let meta = meta.filter(|_| applied >= self.durable.holds());
        let export = meta.map(|meta| Export { meta, image });
        Some(export.ok_or(SnapshotRefusal::Nothing))
    }
}
