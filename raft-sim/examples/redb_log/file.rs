//! A file for redb that loses its unsynced writes with the power, and fails as the test says.

use std::sync::{Arc, Mutex, MutexGuard};

use raft_core::wal::DiskError;
use raft_sim::conformance::DiskFaults;
use redb::{BackendError, StorageBackend};

#[derive(Debug, Default)]
struct Contents {
    bytes: Vec<u8>,
    /// The offset and the former bytes of each write since the last sync.
    unsynced: Vec<(usize, Vec<u8>)>,
    faults: DiskFaults,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct File(Arc<Mutex<Contents>>);

impl File {
    pub(crate) fn set_faults(&self, faults: DiskFaults) {
        self.lock().faults = faults;
    }

    /// Returns a copy without the unsynced writes.
    pub(crate) fn after_power_loss(&self) -> Self {
        let file = self.lock();
        let mut bytes = file.bytes.clone();
        for (offset, former) in file.unsynced.iter().rev() {
            if let Some(target) = bytes.get_mut(*offset..offset + former.len()) {
                target.copy_from_slice(former);
            }
        }
        Self(Arc::new(Mutex::new(Contents {
            bytes,
            unsynced: Vec::new(),
            faults: file.faults.clone(),
        })))
    }

    fn lock(&self) -> MutexGuard<'_, Contents> {
        self.0.lock().expect("no call has panicked")
    }
}

fn place(offset: u64) -> usize {
    usize::try_from(offset).expect("the file fits into memory")
}

fn failed(error: DiskError) -> BackendError {
    std::io::Error::other(error).into()
}

impl StorageBackend for File {
    fn len(&self) -> Result<u64, BackendError> {
        Ok(self.lock().bytes.len() as u64)
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        self.lock().faults.read_log().map_err(failed)?;
        out.copy_from_slice(&self.lock().bytes[place(offset)..][..out.len()]);
        Ok(())
    }

    fn set_len(&self, length: u64) -> Result<(), BackendError> {
        let (mut bytes, mut file) = (vec![0; place(length)], self.lock());
        let kept = bytes.len().min(file.bytes.len());
        bytes[..kept].copy_from_slice(&file.bytes[..kept]);
        file.bytes = bytes;
        Ok(())
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        self.lock().faults.sync_log().map_err(failed)?;
        self.lock().unsynced.clear();
        Ok(())
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        self.lock().faults.write_log().map_err(failed)?;
        let Contents {
            bytes, unsynced, ..
        } = &mut *self.lock();
        let target = &mut bytes[place(offset)..][..data.len()];
        unsynced.push((place(offset), target.to_vec()));
        target.copy_from_slice(data);
        Ok(())
    }
}
