//! The built-in log and snapshot files as the storage of an engine.

use alloc::boxed::Box;
use alloc::vec::Vec;

use super::worker::{Log, LogWorker};
use super::{Opened, Snapshots, Wanted};
use crate::action::ReadLog;
use crate::engine::options::OpenError;
use crate::node::Restored;
use crate::primitives::{Index, StorageId, Time};
use crate::replica::{Image, ImageContext, SnapshotDone, SnapshotJob};
use crate::wal::{
    Disk, DiskError, IMPORTING, LaneEvent, LogTask, RecoveryError, SALVAGING, SnapshotStore, Wal,
    WalOptions, WalStats, WalWorker, is_witness,
};

/// The number of unused files of the log that are kept for reuse. By default, two segments are
/// written between two snapshots.
const FILES_KEPT: usize = 2;

struct Files<D: Disk> {
    worker: WalWorker<D>,
    /// The same folder, for the records beside the log.
    folder: SnapshotStore<D>,
}

pub(super) fn open<I: Image, D: Disk<File: Send> + Clone + Send + 'static>(
    mut disk: D,
    options: WalOptions,
    wanted: &Wanted,
) -> Result<Opened<I>, OpenError> {
    let names = disk.list()?;
    let refuse = |is_part: fn(&str) -> bool| match names.iter().find(|name| is_part(name)) {
        Some(name) => Err(OpenError::Incomplete {
            found: name.clone(),
        }),
        None => Ok(()),
    };
    refuse(|name| name == IMPORTING || name == SALVAGING)?;
    match Wal::peek(&mut disk) {
        Err(RecoveryError::Empty) => {
            refuse(is_witness)?;
            Wal::create(&mut disk, wanted.new.0, &wanted.new.1)?;
        }
        found => wanted.check(found?)?,
    }
    let (mut wal, restored) = Wal::recover(disk.clone(), options)?;
    wal.keep_files(FILES_KEPT);
    let snapshots = SnapshotStore::open(disk.clone())?;
    Ok(of_parts(wal, restored, disk, snapshots)?)
}

pub(super) fn of_parts<I: Image, D: Disk<File: Send> + Send + 'static>(
    wal: Wal<D>,
    restored: Restored,
    folder: D,
    snapshots: SnapshotStore<impl Disk + Clone + Send + 'static>,
) -> Result<Opened<I>, DiskError> {
    let mut files = Files::new(wal, folder);
    Ok(Opened {
        verdict: files
            .folder
            .stored_verdict(restored.identity.member.store)?,
        formation: files.folder.stored_formation()?,
        restored,
        log: Box::new(files),
        writes_votes_ahead: true,
        snapshots: Box::new(snapshots),
    })
}

impl<D: Disk> Files<D> {
    fn new(wal: Wal<D>, folder: D) -> Self {
        Self {
            worker: WalWorker::new(wal),
            folder: SnapshotStore::beside(folder),
        }
    }
}

impl LogWorker {
    /// Returns a worker without an engine, for a simulated host whose replicas have their own logs.
    #[doc(hidden)]
    pub fn of_files<D: Disk<File: Send> + Send + 'static>(wal: Wal<D>, folder: D) -> Self {
        Self::new(Box::new(Files::new(wal, folder)), 0)
    }

    /// Returns the worker of the files, if the log has files on such a disk.
    #[doc(hidden)]
    pub fn files<D: Disk + 'static>(&mut self) -> Option<&mut WalWorker<D>> {
        let files: &mut Files<D> = self.log_mut().downcast_mut()?;
        Some(&mut files.worker)
    }
}

impl<D: Disk<File: Send> + Send + 'static> Log for Files<D> {
    fn push(&mut self, task: LogTask) {
        self.worker.push(task);
    }

    fn read(&mut self, read: ReadLog) {
        self.worker.read(read);
    }

    fn store_verdict(&mut self, store: StorageId, verdict: Option<Index>) -> Result<(), DiskError> {
        self.folder.store_verdict(store, verdict)
    }

    fn store_formation(&mut self, record: Vec<u8>) -> Result<(), DiskError> {
        self.folder.store_formation(&record)
    }

    fn step(&mut self, now: Time, events: &mut Vec<LaneEvent>) -> bool {
        self.worker.step(now, events)
    }

    fn next_deadline(&self) -> Option<Time> {
        self.worker.next_deadline()
    }

    fn is_idle(&self) -> bool {
        self.worker.is_idle()
    }

    fn stats(&self) -> WalStats {
        self.worker.wal().stats()
    }

    fn close(self: Box<Self>) -> Result<(), DiskError> {
        self.worker.close()
    }
}

impl<I: Image, D: Disk + Clone + Send + 'static> Snapshots<I> for SnapshotStore<D> {
    fn run(&mut self, job: SnapshotJob<I>) -> Result<SnapshotDone<I>, DiskError> {
        Ok(job.run(self))
    }

    fn set_image_context(&mut self, context: Option<ImageContext>) {
        Self::set_image_context(self, context);
    }

    fn reader(&self) -> Option<Box<dyn Snapshots<I>>> {
        Some(Box::new(self.clone()))
    }

    /// The log has removed them with its own files.
    fn erase(&mut self) -> Result<(), DiskError> {
        Ok(())
    }
}
