//! The first snapshot of a cluster that is created from an existing state.
//!
//! Read first: `wal/backup.rs`, which creates the same kind of store from a backup.
//!
//! Invariant: the snapshot is past the position of the machine's own store, so the first start
//! replaces that store, and every replica begins with the same image.

use alloc::boxed::Box;
use core::time::Duration;

use crate::membership::change::ADDRESS_BYTES_MAX;
use crate::membership::versions::Versions;
use crate::primitives::{ClusterId, EntryId, Identity, Index, Term};
use crate::replica::machine::panics::named;
use crate::replica::{MachineFailure, SnapshotJob, StateMachine};
use crate::snapshot::SnapshotMeta;
use crate::state::image::Image;
use crate::state::replica_image::{ReplicaImage, ReplicaPart};
use crate::store::StoreState;
use crate::wal::{
    Disk, RecoveryError, SalvageError, SnapshotError, SnapshotStore, WalOptions, create_store,
    first_meta,
};

/// The highest index and term of an old system. A backup can be restored up to twice this term.
const POSITION_MAX: u64 = 1 << 60;

/// Options for the import of an existing state.
///
/// ```
/// # use raft_core::replica::ImportOptions;
/// # use raft_core::{Index, Term};
/// let mut options = ImportOptions::default();
/// options.last_index = Index(81_000);
/// options.last_term = Term(12);
/// ```
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ImportOptions {
    /// The last index of the old system, at most 2^60. All indexes of the new cluster are higher.
    pub last_index: Index,
    /// The last term of the old system, at most 2^60. All terms of the new cluster are higher.
    pub last_term: Term,
    /// The latest version of the commands to enable, so that an older program can still run the new
    /// cluster. By default, it begins with [`StateMachine::commands_version`]. Only
    /// [`Options::holds_versions`](crate::Options::holds_versions) keeps a running cluster from
    /// enabling its [`StateMachine::automatic_version`].
    pub version_max: Option<u32>,
}

/// Reasons why an existing state did not become the first snapshot of a cluster.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum FirstSnapshotError {
    /// The last index, in the options or in the machine's own store, leaves too few for the cluster.
    #[error("the last index of the old system is {found}, expected at most {max}")]
    IndexTooHigh {
        /// The index.
        found: Index,
        /// The highest one that is allowed.
        max: Index,
    },
    /// The last term, in the options or in the machine's own store, leaves too few for the cluster.
    #[error("the last term of the old system is {found}, expected at most {max}")]
    TermTooHigh {
        /// The term.
        found: Term,
        /// The highest one that is allowed.
        max: Term,
    },
    /// The node's address is longer than [`ADDRESS_BYTES_MAX`].
    #[error("the address has {found} bytes, expected at most {ADDRESS_BYTES_MAX}")]
    AddressTooLong {
        /// Its length.
        found: usize,
    },
    /// The identity has [`ClusterId::NONE`].
    #[error("the identity names no cluster, expected a new, random cluster id")]
    NoCluster,
    /// The state machine or its image panicked, or the machine has a fatal error.
    #[error(transparent)]
    Machine(#[from] Box<MachineFailure>),
    /// The snapshot could not be written.
    #[error("cannot write the image of the state: {0}")]
    Write(SnapshotError),
    /// The snapshot was written, but a node could not restore it.
    #[error("cannot read back the image of the state: {0}")]
    ReadBack(SnapshotError),
    /// The disk holds a log already, or the new one could not be written.
    #[error(transparent)]
    Log(RecoveryError),
}

/// An existing state as the first snapshot of a new cluster, whose only voter is this node.
///
/// Write it to a [`Disk`] with [`create_store`](Self::create_store), or to a database with
/// [`into_parts`](Self::into_parts). Then start the node, and add the others with empty stores.
/// The [guide](crate::guide::storing#importing-an-existing-state) has an example.
#[derive(Debug)]
pub struct FirstSnapshot<I> {
    identity: Identity,
    meta: SnapshotMeta,
    image: ReplicaImage<I>,
}

impl<I: Image> FirstSnapshot<I> {
    /// Takes the image of a machine, which stays unchanged. `identity` needs new, random ids for the
    /// cluster and the store. Peers will reach the node at `address`. `since_1970` is the present
    /// time by the calendar, which puts the terms above those of earlier imports and recoveries.
    ///
    /// The cluster begins without sessions, with its clock at 0, and with the machine's latest version
    /// of the commands.
    ///
    /// # Errors
    ///
    /// If an argument is out of range, or the machine panics or has a fatal error.
    pub fn new<S: StateMachine<Image = I>>(
        machine: &S,
        identity: Identity,
        address: &str,
        since_1970: Duration,
        options: &ImportOptions,
    ) -> Result<Self, FirstSnapshotError> {
        if identity.cluster == ClusterId::NONE {
            return Err(FirstSnapshotError::NoCluster);
        }
        if address.len() > ADDRESS_BYTES_MAX {
            let found = address.len();
            return Err(FirstSnapshotError::AddressTooLong { found });
        }
        let durable = call(machine, "StateMachine::durable", S::durable)?;
        let id = first_entry(options, durable.unwrap_or_default().applied)?;
        let known = call(
            machine,
            "StateMachine::commands_version",
            S::commands_version,
        )?;
        let agreed = Versions {
            commands: known.min(options.version_max.unwrap_or(known)),
            ..Versions::COMMON
        };
        let image = ReplicaImage {
            replica: Box::new(ReplicaPart {
                agreed,
                context: call(machine, "StateMachine::image_context", S::image_context)?,
                ..ReplicaPart::default()
            }),
            machine: call(machine, "StateMachine::image", S::image)?,
        };
        let term = id.term.max(Term::of_calendar(since_1970));
        Ok(Self {
            identity,
            meta: first_meta(id, term, identity.member, address),
            image,
        })
    }

    /// Creates the log and streams the image into a snapshot file, on a disk that holds no log. Then
    /// reads the file back with [`Image::read`]. Returns the entry after which the log begins.
    ///
    /// This is not atomic. Use a temporary directory, and give it its name after the call.
    ///
    /// # Errors
    ///
    /// If the disk holds a log, which stays unchanged. If the disk fails, or the image cannot be
    /// written or read: no node may start from the new files then.
    pub fn create_store<D: Disk + Clone>(
        self,
        disk: D,
        options: WalOptions,
    ) -> Result<EntryId, FirstSnapshotError> {
        let Self {
            identity,
            meta,
            image,
        } = self;
        let to = disk.clone();
        let context = image.replica.context.clone();
        // The image is dropped before a second one is read.
        let write =
            move || create_store(to, identity, &meta, options, &mut |sink| image.write(sink));
        let id = MachineFailure::catch("Image::write", write)?.map_err(|error| match error {
            SalvageError::Log(error) => FirstSnapshotError::Log(error),
            SalvageError::Snapshot(error) => FirstSnapshotError::Write(error),
            SalvageError::Strange { .. } => unreachable!("an import reads no logs"),
        })?;

        // The first start replaces the machine's own store, which may be the only other copy.
        let read = || {
            let mut snapshots = SnapshotStore::open(disk)?;
            snapshots.set_image_context(context);
            snapshots.image::<ReplicaImage<I>>(id).map(drop)
        };
        MachineFailure::catch("Image::read", read)?.map_err(FirstSnapshotError::ReadBack)?;
        Ok(id)
    }

    /// Returns the job that writes the snapshot, and the state of a store without entries.
    ///
    /// Run the job first. Store the state only after [`SnapshotDone::Taken`] has reported a success,
    /// and the snapshot was read back: [`TableSnapshots`] does that as part of the job.
    ///
    /// [`SnapshotDone::Taken`]: crate::replica::SnapshotDone::Taken
    /// [`TableSnapshots`]: crate::replica::TableSnapshots
    pub fn into_parts(self) -> (SnapshotJob<I>, StoreState) {
        let state = StoreState::after(self.identity, &self.meta);
        (SnapshotJob::Take(self.meta, self.image), state)
    }
}

/// Calls a method of the machine, and then asks for its fatal error.
fn call<S: StateMachine, T>(
    machine: &S,
    method: &'static str,
    call: impl FnOnce(&S) -> T,
) -> Result<T, Box<MachineFailure>> {
    let result = MachineFailure::catch(method, || named(method, None, || call(machine)))?;
    match MachineFailure::catch("StateMachine::fatal_error", || machine.fatal_error())? {
        None => Ok(result),
        Some(message) => Err(Box::new(MachineFailure {
            method,
            entry: None,
            message,
            panicked: false,
        })),
    }
}

/// Returns the entry that the snapshot stands for: the next one after the old system's last, and
/// after the one in the machine's own store.
fn first_entry(options: &ImportOptions, stored: EntryId) -> Result<EntryId, FirstSnapshotError> {
    let index = options.last_index.max(stored.index);
    if index.0 > POSITION_MAX {
        let max = Index(POSITION_MAX);
        return Err(FirstSnapshotError::IndexTooHigh { found: index, max });
    }
    let term = options.last_term.max(stored.term);
    if term.0 > POSITION_MAX {
        let max = Term(POSITION_MAX);
        return Err(FirstSnapshotError::TermTooHigh { found: term, max });
    }
    Ok(EntryId {
        term: Term(term.0 + 1),
        index: index.next(),
    })
}
