//! The room for further data, against which commands and routines are checked before they are proposed.

use std::cell::Cell;

use crate::compute::overlay::{Overlay, Stop};
use crate::store::projection::{Change, Projection};
use crate::store::size::Growth;

/// The writes that a node accepts at one moment.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Room {
    /// The error for writes that add data and store a value, if the data has reached a limit.
    pub(crate) shortage: Option<&'static str>,
    /// The size of the largest write for which the process has memory. Even an overwrite takes
    /// some: in buffers, and while a snapshot or a backup holds the old value.
    pub(crate) write_bytes_max: u64,
    /// The error for a larger write.
    pub(crate) too_large: &'static str,
    /// The most memory that any write may add. It reaches beyond the limit, so that keys can still
    /// get lifetimes there.
    pub(crate) bytes: u64,
    /// The error for a write that would add more.
    pub(crate) excess: &'static str,
}

impl Room {
    /// Whether the effect of a write on the present keys matters, for itself or for later writes.
    pub(crate) const fn needs_prediction(&self, growth: Growth) -> bool {
        self.shortage.is_some() || growth.memory_bytes > self.bytes
    }

    /// Returns the error for a write, if there is no room for it.
    pub(crate) fn refusal(&self, growth: Growth, change: Option<&Change>) -> Option<&'static str> {
        if growth.data_bytes > self.write_bytes_max {
            return Some(self.too_large);
        }
        if change.is_some_and(|change| !change.adds_data()) {
            return None;
        }
        let shortage = self.shortage.filter(|_| growth.stores_value());
        let excess = (growth.memory_bytes > self.bytes).then_some(self.excess);
        shortage.or(excess)
    }
}

/// The room that the earlier routines of a job have left.
#[derive(Debug)]
pub(super) struct JobRoom {
    room: Room,
    projection: Projection,
}

impl JobRoom {
    pub(super) fn new(room: Room) -> Self {
        Self {
            room,
            projection: Projection::default(),
        }
    }

    /// Takes the room for the writes of the routine that has just run.
    pub(super) fn admit(&mut self, state: &Overlay<'_>) -> Result<(), Stop> {
        let lacks_key = Cell::new(false);
        let stored = |key: &[u8]| {
            let found = state.in_base(key);
            lacks_key.set(lacks_key.get() || found.is_none());
            found?.size()
        };
        let growth: Growth = state.writes().map(|write| write.growth(&stored)).sum();
        let change = if self.room.needs_prediction(growth) {
            self.projection.predict(state.writes(), &stored)
        } else {
            None
        };
        match self.room.refusal(growth, change.as_ref()) {
            // A script may overwrite a key that it has neither declared nor read.
            Some(_) if lacks_key.get() => return Err(Stop::Missing),
            Some(error) => return Err(Stop::Refused(error.to_string())),
            None => {}
        }
        if let Some(change) = &change {
            self.projection.add(change);
        }
        self.room.bytes = self.room.bytes.saturating_sub(growth.memory_bytes);
        Ok(())
    }
}
