//! Disk space, memory and certificates of a server, measured regularly by a thread of their own.
//!
//! Invariant: the thread that drives the node never waits for a measurement, because a failing disk can block it.

use std::convert::Infallible;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use crossbeam_channel::{RecvTimeoutError, Sender, bounded};
use raft_core::wal::DiskError;
use tracing::warn;

use crate::base::clock;
use crate::base::inbox::Outlet;
use crate::base::mutex::lock;
use crate::base::process::{memory_bytes, memory_limit_bytes};
use crate::base::threads::spawn;
use crate::net::certificate_expiry::Expiry;
use crate::net::stream::Security;
use crate::storage::disk::file::space_of;
use crate::storage::folder::saved_recordings::Cause;
use crate::storage::log::writer::LogEvent;
use crate::storage::usage::Usage;
use crate::storage::usage::disk::DiskGauge;
use crate::transport::tcp::tls_probe::Reconnection;
use crate::types::status::{CertificateStatus, SpaceStatus};
use crate::types::trouble::Trouble;

/// Interval of the measurements.
const INTERVAL: Duration = Duration::from_secs(1);

/// The results of one measurement; `None` for what a server does not have or the system does not report.
#[derive(Clone, Debug, Default)]
pub(crate) struct Measured {
    pub(crate) space: Option<SpaceStatus>,
    /// The space that the groups of a host take.
    pub(crate) usage: Option<Usage>,
    pub(crate) memory_bytes: Option<u64>,
    pub(crate) memory_limit_bytes: Option<u64>,
    pub(crate) certificates: Option<CertificateStatus>,
    pub(crate) unused_passwords: Option<String>,
    /// The recordings of broken promises.
    pub(crate) recordings: Vec<String>,
}

/// Measures regularly, and logs what needs attention.
struct Watch {
    data: PathBuf,
    /// The size of the next file of the log.
    segment_bytes: u64,
    /// On a host, it measures the space and warns of a full disk.
    host: Option<DiskGauge>,
    security: Security,
    unused_passwords: Box<dyn Fn() -> Option<String> + Send>,
    reconnection: Reconnection,
    expiry: Expiry,
    /// Whether the disk was reported as almost full at the last measurement.
    almost_full: bool,
    /// Whether the last measurement found enough space.
    had_space: bool,
    /// The last reason why other nodes accepted no new connections.
    isolation: Option<String>,
}

impl Watch {
    fn measure(&mut self) -> Measured {
        let mut certificates = self.security.certificates();
        if let Some(found) = &mut certificates {
            found.isolation = self.reconnection.why_not(found, &self.security);
        }
        let (space, usage) = match &mut self.host {
            Some(host) => {
                let (space, usage) = host.measure(&self.data);
                (space, Some(usage))
            }
            None => (self.measure_server(), None),
        };
        let recordings = Cause::BrokenPromise.files(&self.data);
        let measured = Measured {
            space,
            usage,
            memory_bytes: memory_bytes(),
            memory_limit_bytes: memory_limit_bytes(),
            certificates,
            unused_passwords: (self.unused_passwords)(),
            recordings: recordings
                .iter()
                .map(|file| file.display().to_string())
                .collect(),
        };
        self.warn(&measured);
        measured
    }

    fn warn(&mut self, measured: &Measured) {
        if let Some(certificates) = &measured.certificates {
            // Certificates expire by the calendar.
            let now = clock::since_1970().as_secs();
            self.expiry.check(certificates, now);
            if self.isolation != certificates.isolation {
                self.isolation.clone_from(&certificates.isolation);
                if let Some(why) = &self.isolation {
                    warn!("{}", Trouble::Isolated(why.clone()));
                }
            }
        }
    }

    /// Measures the space of a server, and warns when its disk becomes almost full.
    fn measure_server(&mut self) -> Option<SpaceStatus> {
        let mut space = space_of(&self.data, self.segment_bytes)?;
        // A snapshot that is being deleted is neither listed nor free yet, so one measurement proves no shortage.
        let had_space = core::mem::replace(&mut self.had_space, !space.almost_full);
        space.almost_full &= !had_space;
        let was_known = core::mem::replace(&mut self.almost_full, space.almost_full);
        if space.almost_full && !was_known {
            let free_bytes = space.free_bytes;
            warn!(
                free_bytes,
                "the disk of this node is almost full: free space before the node refuses writes"
            );
        }
        Some(space)
    }
}

/// The latest measurement. By default, nothing is measured.
#[derive(Debug, Default)]
pub(crate) struct Resources {
    segment_bytes: u64,
    latest: Arc<Mutex<Measured>>,
    /// Ends the thread when it is dropped.
    _in_use: Option<Sender<Infallible>>,
}

impl Resources {
    /// Measures now, and starts a thread that does so regularly until this value is dropped.
    ///
    /// Reports a deleted data folder as a failure of the log, which would notice it only at its next write.
    pub(crate) fn watch(
        data: PathBuf,
        segment_bytes: u64,
        host: Option<DiskGauge>,
        security: Security,
        unused_passwords: Box<dyn Fn() -> Option<String> + Send>,
        log: Outlet<LogEvent>,
    ) -> Self {
        let mut watch = Watch {
            data,
            segment_bytes,
            host,
            security,
            unused_passwords,
            reconnection: Reconnection::default(),
            expiry: Expiry::default(),
            almost_full: false,
            had_space: false,
            isolation: None,
        };
        let first = watch.measure();
        // A server writes its whole state again with each snapshot, and a host only that of a few groups at a time.
        let copies = if watch.host.is_some() { 1 } else { 2 };
        let small = first
            .space
            .and_then(|it| is_small(&it, segment_bytes, copies));
        if let Some([available_bytes, needed_bytes]) = small {
            warn!(
                available_bytes,
                needed_bytes,
                "the disk of this node is small, and may be full soon: use a larger one"
            );
        }
        let latest = Arc::new(Mutex::new(first));
        let (in_use, dropped) = bounded(0);
        let written = Arc::clone(&latest);
        let started = spawn("raft-resources", move || {
            while dropped.recv_timeout(INTERVAL) == Err(RecvTimeoutError::Timeout) {
                let measured = watch.measure();
                *lock(&written) = measured;
                if matches!(watch.data.try_exists(), Ok(false)) {
                    let name = watch.data.display().to_string();
                    log.send(LogEvent::Failed(DiskError::NotFound { name }));
                    return;
                }
            }
        });
        if let Err(error) = started {
            warn!(%error, "cannot start a thread: disk space, memory and certificates are reported as of now");
        }
        Self {
            segment_bytes,
            latest,
            _in_use: Some(in_use),
        }
    }

    /// Returns whether another segment of the log did not fit at the latest measurement.
    pub(crate) fn lacks_segment(&self) -> bool {
        let latest = lock(&self.latest);
        latest
            .space
            .as_ref()
            .is_some_and(|space| space.free_bytes < self.segment_bytes)
    }

    /// Returns the space that the groups of a host took at the latest measurement.
    pub(crate) fn usage(&self) -> Option<Usage> {
        lock(&self.latest).usage.clone()
    }

    /// Returns the latest measurement. `needed_bytes` must be free before a full disk accepts writes.
    pub(crate) fn latest(&self, needed_bytes: Option<u64>) -> Measured {
        let mut latest = lock(&self.latest).clone();
        if let Some(space) = &mut latest.space {
            space.missing_bytes = needed_bytes.unwrap_or(0).saturating_sub(space.free_bytes);
        }
        latest
    }
}

/// Returns the space that the node can use and the space that it needs, if it needs more: four files of the log, and so many
/// `copies` of its snapshots.
fn is_small(space: &SpaceStatus, segment_bytes: u64, copies: u64) -> Option<[u64; 2]> {
    let available = space.free_bytes + space.log_bytes + space.snapshot_bytes;
    let needed = 4 * segment_bytes + copies * space.snapshot_bytes;
    (available < needed).then_some([available, needed])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_is_small_without_room_for_four_files_and_two_snapshots() {
        let mut space = SpaceStatus {
            free_bytes: 300,
            total_bytes: 1_000,
            log_bytes: 100,
            snapshot_bytes: 0,
            almost_full: false,
            missing_bytes: 0,
        };
        assert_eq!(is_small(&space, 100, 2), None);
        space.free_bytes = 299;
        assert_eq!(is_small(&space, 100, 2), Some([399, 400]));
        space.snapshot_bytes = 1;
        assert_eq!(is_small(&space, 100, 2), Some([400, 402]));
    }
}
