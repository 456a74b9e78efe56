//! The file operations of the in-memory disk.

use raft_core::wal::{Disk, DiskError};

use super::file::{File, index};
use super::{BAD_SECTOR, Extent, MemoryDisk, MemoryFile, On, Operation, SECTOR_BYTES, not_found};

impl Disk for MemoryDisk {
    type File = MemoryFile;

    fn open(&mut self, name: &str) -> Result<MemoryFile, DiskError> {
        let mut contents = self.contents();
        contents.attempt("opening", On::Name(name))?;
        let id = contents.names.get(name).ok_or_else(|| not_found(name))?;
        Ok(MemoryFile(*id))
    }

    fn create(&mut self, name: &str) -> Result<MemoryFile, DiskError> {
        let mut contents = self.contents();
        contents.attempt("creating", On::Name(name))?;
        contents.operate("creating", On::Name(name))?;
        let id = contents.next_file;
        contents.next_file += 1;
        contents.give_name(name, id);
        contents.files.insert(id, File::default());
        Ok(MemoryFile(id))
    }

    fn length(&mut self, file: &MemoryFile) -> Result<u64, DiskError> {
        Ok(self.contents().files[&file.0].bytes.len() as u64)
    }

    fn read_at(
        &mut self,
        file: &MemoryFile,
        offset: u64,
        buffer: &mut [u8],
    ) -> Result<usize, DiskError> {
        let mut contents = self.contents();
        contents.attempt("reading", On::File(file.0))?;
        contents.check_faults(*file, Operation::ReadLog, Operation::ReadSnapshot)?;
        if !contents.files[&file.0]
            .is_readable(index(offset)..index(offset).saturating_add(buffer.len()))
        {
            contents.failed_reads += 1;
            return Err(On::File(file.0).failed("reading", BAD_SECTOR));
        }
        let bytes = &contents.files[&file.0].bytes;
        let from = index(offset).min(bytes.len());
        let count = buffer.len().min(bytes.len() - from);
        buffer[..count].copy_from_slice(&bytes[from..from + count]);
        Ok(count)
    }

    fn is_unreadable(&self, error: &DiskError) -> bool {
        matches!(error, DiskError::Failed { message, .. } if message == BAD_SECTOR)
    }

    fn write_at(&mut self, file: &MemoryFile, offset: u64, bytes: &[u8]) -> Result<(), DiskError> {
        let syncs = self
            .contents()
            .syncs_itself(*file, offset, bytes.len() as u64);
        self.write_marker(file, offset, bytes)?;
        // These are two operations, so that the power can fail in the middle of the write.
        if syncs { self.sync(file) } else { Ok(()) }
    }

    fn write_marker(
        &mut self,
        file: &MemoryFile,
        offset: u64,
        bytes: &[u8],
    ) -> Result<(), DiskError> {
        let mut contents = self.contents();
        contents.check_faults(*file, Operation::WriteLog, Operation::WriteSnapshot)?;
        contents.check_faults(*file, Operation::GrowLog, Operation::WriteSnapshot)?;
        let is_injected = contents.injector.is_some();
        let extent = Extent {
            bytes: bytes.len() as u64,
            spans_sectors: offset % SECTOR_BYTES + bytes.len() as u64 > SECTOR_BYTES,
        };
        let operated = contents.operate("writing", On::Extent(file.0, extent));
        let length = contents.files[&file.0].bytes.len();
        let growth = (index(offset) + bytes.len()).saturating_sub(length) as u64;
        let (part, result) = match operated {
            Err(error) if is_injected => (bytes.len() / 2, Err(error)),
            Err(error) => return Err(error),
            Ok(()) if contents.late || contents.has_room(growth) => (bytes.len(), Ok(())),
            Ok(()) => {
                // The part that overwrites existing bytes needs no space, and is written. The disk
                // of a store also takes as much of the rest as fits.
                let free = contents.free().filter(|_| is_injected).unwrap_or(0);
                let fitting = (length + index(free)).saturating_sub(index(offset));
                let name = On::File(file.0).to_string();
                (fitting.min(bytes.len()), Err(DiskError::Full { name }))
            }
        };
        if part > 0 || result.is_ok() {
            let open = contents.files.get_mut(&file.0);
            let open = open.expect("open files are not removed");
            open.write(offset, &bytes[..part]);
        }
        result
    }

    fn sync(&mut self, file: &MemoryFile) -> Result<(), DiskError> {
        let mut contents = self.contents();
        if let Err(error) = contents.operate("syncing", On::File(file.0)) {
            if contents.injector.is_some() {
                contents.drop_unsynced(file.0);
            }
            return Err(error);
        }
        let injected = contents.check_faults(*file, Operation::SyncLog, Operation::WriteSnapshot);
        if core::mem::take(&mut contents.failing_sync) || injected.is_err() {
            // The kernel marks the pages as clean after the error, so they are never written to the device.
            contents.drop_unsynced(file.0);
            contents.read_only = contents.guarded;
            contents.has_failed_sync = true;
            return Err(On::File(file.0).failed("syncing", "the simulated device failed"));
        }
        let open = &contents.files[&file.0];
        let grew = open.bytes.len() > open.synced.len();
        if contents.late && grew && !contents.has_room(1) {
            contents.drop_unsynced(file.0);
            let name = On::File(file.0).to_string();
            return Err(DiskError::Full { name });
        }
        contents.syncs += 1;
        if contents.lying {
            return Ok(());
        }
        if let Some(open) = contents.files.get_mut(&file.0) {
            open.sync();
        }
        Ok(())
    }

    fn block_bytes(&self) -> u64 {
        self.contents().block_bytes()
    }

    fn free_bytes(&mut self) -> Option<u64> {
        let contents = self.contents();
        if contents.hides_capacity {
            return contents.reported_free;
        }
        contents.free()
    }

    fn rename(&mut self, from: &str, to: &str) -> Result<(), DiskError> {
        let mut contents = self.contents();
        contents.operate("renaming", On::Rename { from, to })?;
        let id = contents.take_name(from)?;
        contents.give_name(to, id);
        Ok(())
    }

    fn remove(&mut self, name: &str) -> Result<(), DiskError> {
        let mut contents = self.contents();
        contents.operate("removing", On::Name(name))?;
        let id = contents.take_name(name)?;
        contents.unlink(id);
        Ok(())
    }

    fn list(&mut self) -> Result<Vec<String>, DiskError> {
        Ok(self.names())
    }

    fn sync_directory(&mut self) -> Result<(), DiskError> {
        let mut contents = self.contents();
        contents.operate("syncing", On::Directory)?;
        if !contents.lying {
            contents.sync_names();
        }
        Ok(())
    }
}
