//! The conformance test of the driver and its storage, on a file that loses unsynced writes with the power.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard};

use raft_core::{Bytes, Event, Options, RequestId, Restored, Status, StoreState, Time};
use raft_sim::conformance::{Capability, Out, Runtime};
use redb::{BackendError, Database, StorageBackend};

use crate::driver::{Driver, Step};
use crate::store::{self, Store};

#[derive(Debug, Default)]
struct Contents {
    bytes: Vec<u8>,
    /// The offset and the former bytes of each write since the last sync.
    unsynced: Vec<(usize, Vec<u8>)>,
}

#[derive(Clone, Debug, Default)]
struct File(Arc<Mutex<Contents>>);

impl File {
    fn lock(&self) -> MutexGuard<'_, Contents> {
        self.0.lock().expect("no call has panicked")
    }
}

fn place(offset: u64) -> usize {
    usize::try_from(offset).expect("the file fits into memory")
}

impl StorageBackend for File {
    fn len(&self) -> Result<u64, BackendError> {
        Ok(self.lock().bytes.len() as u64)
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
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
        self.lock().unsynced.clear();
        Ok(())
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        let Contents { bytes, unsynced } = &mut *self.lock();
        let target = &mut bytes[place(offset)..][..data.len()];
        unsynced.push((place(offset), target.to_vec()));
        target.copy_from_slice(data);
        Ok(())
    }
}

#[derive(Default)]
pub(crate) struct Tested {
    file: File,
    options: Options,
    driver: Option<Driver>,
    /// The requests that are reads.
    reads: BTreeSet<RequestId>,
}

impl Tested {
    /// Starts the driver. The first start of a run also sets up the store.
    fn open(&self, at: Time, new: &Restored, seed: u128) -> store::Result<Driver> {
        let is_first = self.file.lock().bytes.is_empty();
        let mut database = Database::builder().create_with_backend(self.file.clone())?;
        if is_first {
            let state = StoreState::new(new.identity, new.configuration.clone());
            database = Store::create(database, state)?;
        }
        Driver::start(at, self.options, database, seed)
    }

    fn driver(&self) -> &Driver {
        self.driver.as_ref().expect("the node runs")
    }

    fn driver_mut(&mut self) -> &mut Driver {
        self.driver.as_mut().expect("the node runs")
    }
}

impl Runtime for Tested {
    fn parts(&self) -> &[Capability] {
        Capability::ALL_WITH_READS
    }

    fn configure(&mut self, options: Options) {
        self.options = options;
    }

    fn start(&mut self, at: Time, new: &Restored, seed: u128) -> Result<(), String> {
        let driver = self.open(at, new, seed);
        self.driver = Some(driver.map_err(|error| error.to_string())?);
        Ok(())
    }

    fn status(&self) -> Status<'_> {
        self.driver().replica.status()
    }

    fn next_deadline(&self) -> Option<Time> {
        self.driver().replica.next_deadline()
    }

    fn handle(&mut self, event: Event) {
        self.driver_mut().replica.handle(event);
    }

    fn propose(&mut self, at: Time, request: RequestId, command: Bytes) {
        self.driver_mut().replica.propose(at, request, &command);
    }

    fn begin_client_read(&mut self, at: Time, request: RequestId) {
        self.reads.insert(request);
        self.driver_mut().replica.query(at, request, ());
    }

    fn take_snapshot(&mut self, at: Time) {
        self.driver_mut().replica.snapshot(at, RequestId(0));
    }

    fn step(&mut self, at: Time, out: &mut Out) -> bool {
        match self.driver_mut().step(at).expect("the database works") {
            Step::Idle => return false,
            Step::Send(envelope) => out.send(envelope),
            Step::Answer(request, Some(length)) if self.reads.contains(&request) => {
                out.answer(request, length)
            }
            Step::Answer(request, Some(_)) => out.acknowledge(request),
            Step::Worked | Step::Answer(_, None) | Step::Halted(_) => {}
        }
        true
    }

    fn applied(&self) -> &[Bytes] {
        &self.driver().replica.unchecked_machine().0
    }

    fn lose_power(&mut self, _pattern: u64) {
        // The database writes when it is dropped, so the next start gets a copy of the file.
        let mut bytes = self.file.lock().bytes.clone();
        for (offset, former) in self.file.lock().unsynced.iter().rev() {
            if let Some(target) = bytes.get_mut(*offset..offset + former.len()) {
                target.copy_from_slice(former);
            }
        }
        self.driver = None;
        self.file = File::default();
        self.file.lock().bytes = bytes;
    }
}
