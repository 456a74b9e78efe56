//! The options of the port that a program can set.

use std::time::Duration;

use raft_threaded::os::memory::memory_limit_bytes;

use super::limits;
use crate::execute::Scripts;

/// Limits for clients, besides [`KvOptions::clients_max`](crate::KvOptions::clients_max).
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct ClientLimits {
    /// The memory for unsent replies and for commands that are not executed yet, of all clients together.
    ///
    /// A client that writes a pipeline without reading may use half of what is free. If it needs more, or reads
    /// nothing for two minutes, its connection ends with an error. Open transactions, waiting
    /// scripts and names may exceed the limit while the process has enough memory.
    ///
    /// Default: an eighth of the memory that the process may use, between 32 and 256 MiB.
    pub memory_bytes_max: usize,
    /// The time from the arrival of a command to its reply from which the command is in `SLOWLOG`.
    ///
    /// Default: 250 ms.
    pub slow: Duration,
    /// Where scripts run. Every client that may read and write can send them.
    ///
    /// Default: [`Scripts::Off`], because only the program can provide isolated workers, or know
    /// that its clients are trusted.
    pub scripts: Scripts,
    /// The size of the data from which writes that add more fail with `OOM`: its keys and values,
    /// and 64 bytes for each key. `u64::MAX` also turns off the limits for the memory and the disk.
    ///
    /// Default: `None`, which derives it from the memory that the process may use.
    pub quota_bytes: Option<u64>,
}

impl Default for ClientLimits {
    fn default() -> Self {
        Self {
            memory_bytes_max: limits::of_clients(memory_limit_bytes()),
            slow: Duration::from_millis(250),
            scripts: Scripts::default(),
            quota_bytes: None,
        }
    }
}
