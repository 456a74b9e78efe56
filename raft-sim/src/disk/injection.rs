//! Fault injection at single operations of a disk.

use std::fmt;
use std::sync::{Arc, Mutex, PoisonError};

use raft_core::wal::DiskError;

use super::{Contents, MemoryDisk, On};

/// Decides about each operation that changes a disk, before it happens.
pub(crate) trait Injector: fmt::Debug + Send {
    /// Gets the operation in words, such as "syncing `journal`".
    fn before(&mut self, operation: String, extent: Extent) -> Injection;
}

/// The bytes that an operation writes.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Extent {
    pub(crate) bytes: u64,
    pub(crate) spans_sectors: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Injection {
    Nothing,
    /// The disk is copied for [`MemoryDisk::take_copy`], and the operation succeeds.
    Copy,
    /// The operation fails. A write has written a part, and a sync has lost its data.
    Error,
    /// The disk has only so many bytes left, until its capacity is set again.
    Fill(u64),
}

pub(super) type SharedInjector = Arc<Mutex<dyn Injector>>;

impl Contents {
    /// Consults the injector, if there is one. Returns the error that it asks for.
    pub(super) fn inject(&mut self, operation: &'static str, on: On<'_>) -> Result<(), DiskError> {
        let Some(injector) = self.injector.clone() else {
            return Ok(());
        };
        let text = format!("{operation} {}", self.describe(on));
        let mut injector = injector.lock().unwrap_or_else(PoisonError::into_inner);
        let extent = if let On::Extent(_, extent) = on {
            extent
        } else {
            Extent::default()
        };
        match injector.before(text, extent) {
            Injection::Nothing => {}
            Injection::Copy => {
                let contents = Arc::new(Mutex::new(self.detached()));
                self.copy = Some(MemoryDisk { contents });
            }
            Injection::Error => return Err(on.failed(operation, "the simulated device failed")),
            Injection::Fill(free) => self.capacity = Some(self.used() + free),
        }
        Ok(())
    }

    /// Returns a copy that has neither the injector nor its copy.
    pub(super) fn detached(&self) -> Self {
        Self {
            injector: None,
            copy: None,
            ..self.clone()
        }
    }

    fn describe(&self, on: On<'_>) -> String {
        match on {
            On::Name(name) => format!("`{name}`"),
            On::Rename { from, to } => format!("`{from}` to `{to}`"),
            On::Directory => on.to_string(),
            On::File(id) | On::Extent(id, _) => {
                match self.names.iter().find(|(_, named)| **named == id) {
                    Some((name, _)) => format!("`{name}`"),
                    None => "a removed file".to_string(),
                }
            }
        }
    }
}

impl MemoryDisk {
    pub(crate) fn set_injector(&self, injector: Option<SharedInjector>) {
        self.contents().injector = injector;
    }

    /// Returns the last copy that the injector has asked for.
    pub(crate) fn take_copy(&self) -> Option<Self> {
        self.contents().copy.take()
    }

    /// Whether there is a clone of this disk, through which it can be written.
    pub(crate) fn is_shared(&self) -> bool {
        Arc::strong_count(&self.contents) > 1
    }
}
