//! The storage of an engine: files over a [`Disk`], or tables of a database.

pub(super) mod database;
mod files;
pub(super) mod worker;

use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::fmt;

use self::database::LogTable;
use self::worker::Log;
use super::options::{EngineOptions, OpenError};
use crate::membership::configuration::Configuration;
use crate::node::Restored;
use crate::primitives::{ClusterId, GroupId, Identity, Index, Member, NodeId, StorageId};
use crate::replica::{ImageContext, SnapshotDone, SnapshotJob, SnapshotTable, StateMachine};
use crate::wal::{Disk, DiskError, SnapshotStore, Wal, WalOptions};

/// The place of the log and the snapshots of one node, for [`Engine::open`](super::Engine::open).
///
/// It has two duties. **A sync or a commit that succeeds must be durable.** And **it must never be
/// copied or rolled back**, or its node can vote twice in a term: start such a node empty instead.
pub struct Storage<S: StateMachine>(Box<Opener<S::Image>>);

type Opener<I> = dyn FnOnce(&Wanted) -> Result<Opened<I>, OpenError> + Send;

/// The store that an engine expects.
pub(super) struct Wanted {
    node: NodeId,
    /// The first id that the seed yields.
    drawn: StorageId,
    /// The identity and the members with which an empty storage begins.
    new: (Identity, Arc<Configuration>),
    tail_bytes_max: u64,
}

/// A storage after its recovery.
pub(super) struct Opened<I> {
    pub(super) restored: Restored,
    pub(super) verdict: Option<Index>,
    pub(super) formation: Option<Vec<u8>>,
    pub(super) log: Box<dyn Log>,
    /// Whether the log lets votes pass entries that wait for space.
    pub(super) writes_votes_ahead: bool,
    pub(super) snapshots: Box<dyn Snapshots<I>>,
}

/// A handle of the snapshots in a storage.
pub(super) trait Snapshots<I>: Send {
    /// Runs a job. An error leaves the contents of the storage unknown.
    fn run(&mut self, job: SnapshotJob<I>) -> Result<SnapshotDone<I>, DiskError>;
    fn set_image_context(&mut self, context: Option<ImageContext>);
    /// Returns a second handle, if reads can run beside other jobs.
    fn reader(&self) -> Option<Box<dyn Snapshots<I>>>;
    /// Removes the snapshots that a wipe of the log has left.
    fn erase(&mut self) -> Result<(), DiskError>;
}

impl<S: StateMachine> Storage<S> {
    /// Uses the built-in log and snapshot files, in one folder. `raft-threaded` has a `FileDisk`.
    pub fn files<D>(disk: D, options: WalOptions) -> Self
    where
        D: Disk<File: Send> + Clone + Send + 'static,
    {
        Self(Box::new(move |wanted| files::open(disk, options, wanted)))
    }

    /// Uses two tables of a database. [The guide](crate::guide::engine#a-database) has their rules.
    pub fn database<T>(log: impl LogTable, snapshots: T) -> Self
    where
        T: SnapshotTable<Error: fmt::Display> + Send + 'static,
    {
        Self(Box::new(|wanted| database::open(log, snapshots, wanted)))
    }

    /// Uses files that the caller has opened, because it needs their contents before the engine.
    ///
    /// # Errors
    ///
    /// The error of the disk.
    #[doc(hidden)]
    pub fn recovered<D, E>(
        (wal, restored): (Wal<D>, Restored),
        folder: D,
        snapshots: SnapshotStore<E>,
    ) -> Result<Self, DiskError>
    where
        D: Disk<File: Send> + Send + 'static,
        E: Disk + Clone + Send + 'static,
    {
        let opened = files::of_parts(wal, restored, folder, snapshots)?;
        Ok(Self(Box::new(|_| Ok(opened))))
    }

    /// Recovers the store, or creates one with the id `drawn`.
    pub(super) fn open(
        self,
        options: &EngineOptions,
        drawn: StorageId,
    ) -> Result<Opened<S::Image>, OpenError> {
        let node = options.id;
        let blank = Identity {
            group: GroupId(0),
            cluster: ClusterId::NONE,
            member: Member { node, store: drawn },
        };
        let first_store = options.first_store.clone();
        (self.0)(&Wanted {
            node,
            drawn,
            new: first_store.unwrap_or_else(|| (blank, Arc::default())),
            tail_bytes_max: options.replica.node.tail_bytes_max,
        })
    }
}

impl Wanted {
    /// Checks the identity of a store that has existed before this start.
    fn check(&self, found: Identity) -> Result<(), OpenError> {
        if found.member.node != self.node {
            return Err(OpenError::OtherNode {
                expected: self.node,
                found: found.member.node,
            });
        }
        if found.member.store == self.drawn {
            return Err(OpenError::Seed);
        }
        Ok(())
    }
}

impl<S: StateMachine> fmt::Debug for Storage<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Storage").finish_non_exhaustive()
    }
}
