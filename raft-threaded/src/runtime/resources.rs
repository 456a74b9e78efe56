//! Disk space, memory and certificates of a server, measured regularly by a thread of their own.
//!
//! Invariant: the thread that drives the node never waits for a measurement, because a failing disk can block it.

use std::convert::Infallible;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tracing::warn;

use crate::mutex::lock;
use crate::net::certificate_expiry::Expiry;
use crate::net::password::Password;
use crate::net::security::Security;
use crate::os::clock;
use crate::os::disk_limit::DiskLimit;
use crate::os::memory::{let_allocator_purge, memory_bytes, memory_limit_bytes};
use crate::status::health::HealthIssue;
use crate::status::{CertificateStatus, SpaceStatus};
use crate::storage::disk::file::{FileDisk, space_of};
use crate::storage::disk::lock::Tenure;
use crate::storage::folder::saved_recordings::Cause;
use crate::storage::log::writer::LogEvent;
use crate::storage::usage::Usage;
use crate::storage::usage::disk::DiskGauge;
use crate::threads::channel::{Receiver, RecvTimeoutError, Sender, bounded};
use crate::threads::inbox::Outlet;
use crate::threads::spawn;
use crate::transport::tcp::tls_probe::Reconnection;

/// Interval of the measurements.
const INTERVAL: Duration = Duration::from_secs(1);
/// A disk is small unless it has this many times the space that the log needs to begin a file, beside the snapshots. That space is
/// one segment on a server, and three on a host.
const SEGMENTS_MIN: u64 = 4;

/// The results of one measurement; a value is `None` if the server has no such thing, or the system does not report it.
#[derive(Clone, Debug, Default)]
pub(crate) struct Measured {
    pub(crate) space: Option<SpaceStatus>,
    pub(crate) disk_limit: Option<DiskLimit>,
    /// The space that the groups of a host take.
    pub(crate) usage: Option<Usage>,
    pub(crate) memory_bytes: Option<u64>,
    pub(crate) memory_limit_bytes: Option<u64>,
    pub(crate) certificates: Option<CertificateStatus>,
    pub(crate) secret_round: Option<&'static str>,
    pub(crate) unused_passwords: Option<String>,
    /// The recordings of broken promises.
    pub(crate) recordings: Vec<String>,
}

/// Measures regularly, and logs what needs attention.
struct Watch {
    data: PathBuf,
    tenure: Option<Arc<Tenure>>,
    /// The size of the next file of the log.
    segment_bytes: u64,
    /// On a host, it measures the space and warns of a full disk. `None` on a server.
    host_gauge: Option<DiskGauge>,
    security: Security,
    /// The password of the front, whose file may change.
    password: Option<Password>,
    /// Finds out whether other nodes would still accept a new connection of this one.
    reconnection: Reconnection,
    /// Warns of certificates that expire.
    expiry: Expiry,
    /// Whether the disk was reported as almost full at the last measurement.
    almost_full: bool,
    /// The limit of the disk at the last measurement.
    disk_limit: Option<DiskLimit>,
    /// Whether the last measurement found enough space.
    had_space: bool,
    /// The last reason why other nodes accepted no new connections.
    isolation: Option<String>,
}

impl Watch {
    /// Takes one measurement, and logs the warnings that it causes. It blocks as long as the disk does.
    fn measure(&mut self) -> Measured {
        let mut certificates = self.security.certificates();
        if let Some(certificates) = &mut certificates {
            certificates.isolation = self.reconnection.why_not(certificates, &self.security);
        }

        let (space, usage) = match &mut self.host_gauge {
            Some(gauge) => {
                let (space, usage) = gauge.measure(&self.data);
                (space, Some(usage))
            }
            None => (self.measure_server(), None),
        };

        let recordings = Cause::BrokenPromise.files(&self.data);
        let measured = Measured {
            space,
            disk_limit: self.measure_disk_limit(),
            usage,
            memory_bytes: memory_bytes(),
            memory_limit_bytes: memory_limit_bytes(),
            certificates,
            secret_round: self.security.secret_round(),
            unused_passwords: self.password.as_ref().and_then(Password::unused),
            recordings: recordings
                .iter()
                .map(|file| file.display().to_string())
                .collect(),
        };
        if let Some(certificates) = &measured.certificates {
            self.warn_of_certificates(certificates);
        }
        measured
    }

    /// Returns the limit other than space that the disk has reached, and warns if it is new.
    fn measure_disk_limit(&mut self) -> Option<DiskLimit> {
        let limit = DiskLimit::of_inodes(&self.data).or_else(|| DiskLimit::recent(&self.data));
        if limit != self.disk_limit
            && let Some(limit) = limit
        {
            warn!("the disk of this node has reached a limit: {limit}");
        }
        self.disk_limit = limit;
        limit
    }

    /// Warns of certificates that expire, and once of each new reason why other nodes accept no new connections.
    fn warn_of_certificates(&mut self, certificates: &CertificateStatus) {
        // Certificates expire by the calendar.
        let now = clock::since_1970().as_secs();
        self.expiry.check(certificates, now);

        if self.isolation == certificates.isolation {
            return;
        }
        self.isolation.clone_from(&certificates.isolation);
        if let Some(why) = &self.isolation {
            warn!("{}", HealthIssue::Isolated(why.clone()));
        }
    }

    /// Measures the space of a server, and warns when its disk becomes almost full. Returns `None` if the system reports no size.
    fn measure_server(&mut self) -> Option<SpaceStatus> {
        let mut space = space_of(&self.data, self.segment_bytes)?;

        // A snapshot that is being deleted is neither listed nor free yet, so a shortage counts only at the second measurement in a row.
        let is_short = space.almost_full;
        space.almost_full = is_short && !self.had_space;
        self.had_space = !is_short;

        if space.almost_full && !self.almost_full {
            let free_bytes = space.free_bytes;
            warn!(
                free_bytes,
                "the disk of this node is almost full: free space before the node refuses writes"
            );
        }
        self.almost_full = space.almost_full;
        Some(space)
    }

    /// Warns if the disk is too small for this node in the long run, however much of it is free now.
    fn warn_of_small_disk(&self, space: &SpaceStatus) {
        // A server writes its whole state again with each snapshot, and a host only that of a few groups at a time.
        let snapshot_copies = if self.host_gauge.is_some() { 1 } else { 2 };
        if let Some(Shortage {
            available_bytes,
            needed_bytes,
        }) = shortage(space, self.segment_bytes, snapshot_copies)
        {
            warn!(
                available_bytes,
                needed_bytes,
                "the disk of this node is small, and may be full soon: use a larger one"
            );
        }
    }

    /// Puts a measurement into `latest` at each interval, until `dropped` is disconnected or the data folder is lost.
    fn run(
        mut self,
        dropped: &Receiver<Infallible>,
        latest: &Mutex<Measured>,
        log: &Outlet<LogEvent>,
    ) {
        while dropped.recv_timeout(INTERVAL) == Err(RecvTimeoutError::Timeout) {
            // Purging gigabytes can take as long as an election timeout. Without this prompt, the
            // memory would stay until the driving thread frees a page, and that thread would purge.
            let_allocator_purge();
            // The lock is taken only afterwards, because the driving thread needs it and a measurement can block.
            let measured = self.measure();
            *lock(latest) = measured;

            if let Some(tenure) = &self.tenure
                && let Err(error) = tenure.verify()
            {
                log.send(LogEvent::Failed(error));
                return;
            }
        }
    }
}

/// The latest measurement. By default, nothing is measured.
#[derive(Debug, Default)]
pub(crate) struct Resources {
    data: Option<PathBuf>,
    segment_bytes: u64,
    latest: Arc<Mutex<Measured>>,
    /// Ends the thread when it is dropped.
    _in_use: Option<Sender<Infallible>>,
}

impl Resources {
    /// Measures now, and starts a thread that does so regularly until this value is dropped.
    ///
    /// `segment_bytes` must be free for the log to begin its next file. A lost data folder is reported to `log` as a failure of
    /// the log, which would notice it only at its next write.
    pub(crate) fn watch(
        disk: &FileDisk,
        segment_bytes: u64,
        host_gauge: Option<DiskGauge>,
        security: Security,
        password: Option<Password>,
        log: Outlet<LogEvent>,
    ) -> Self {
        let mut watch = Watch {
            data: disk.path().to_path_buf(),
            tenure: disk.tenure(),
            segment_bytes,
            host_gauge,
            security,
            password,
            reconnection: Reconnection::default(),
            expiry: Expiry::default(),
            almost_full: false,
            disk_limit: None,
            had_space: false,
            isolation: None,
        };
        let first = watch.measure();
        if let Some(space) = &first.space {
            watch.warn_of_small_disk(space);
        }

        let latest = Arc::new(Mutex::new(first));
        let (in_use, dropped) = bounded(0);
        let written = Arc::clone(&latest);
        let started = spawn("raft-resources", move || {
            watch.run(&dropped, &written, &log)
        });
        // The node works without these reports, so it starts anyway.
        if let Err(error) = started {
            warn!(%error, "cannot start a thread: disk space, memory and certificates are reported as of now");
        }
        Self {
            data: Some(disk.path().to_path_buf()),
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

    /// Returns whether the disk was almost full at the latest measurement.
    pub(crate) fn is_disk_almost_full(&self) -> bool {
        let latest = lock(&self.latest);
        latest.space.as_ref().is_some_and(|space| space.almost_full)
    }

    /// Returns the free space at the latest measurement; `None` without a data folder. A disk that
    /// does not tell its size, or has reached a quota, has none to spare.
    pub(crate) fn spare_bytes(&self) -> Option<u64> {
        self.data.as_ref()?;
        let latest = lock(&self.latest);
        let space = latest.space.filter(|_| latest.disk_limit.is_none());
        Some(space.map_or(0, |space| space.free_bytes))
    }

    /// Returns the space that the groups of a host took at the latest measurement.
    pub(crate) fn usage(&self) -> Option<Usage> {
        lock(&self.latest).usage.clone()
    }

    /// Returns the latest measurement. `needed_bytes` must be free before a full disk accepts writes; the result says how many of
    /// them are missing.
    pub(crate) fn latest(&self, needed_bytes: Option<u64>) -> Measured {
        let mut latest = lock(&self.latest).clone();
        // A write may have been refused since the measurement.
        let refused = self.data.as_deref().and_then(DiskLimit::recent);
        latest.disk_limit = refused.or(latest.disk_limit);
        if let Some(space) = &mut latest.space {
            space.missing_bytes = needed_bytes.unwrap_or(0).saturating_sub(space.free_bytes);
        }
        latest
    }
}

/// A disk that is smaller than a node needs.
#[derive(Debug, PartialEq, Eq)]
struct Shortage {
    /// The free space, and the space that the node takes already.
    available_bytes: u64,
    needed_bytes: u64,
}

/// Returns the shortage if the disk lacks room for [`SEGMENTS_MIN`] times `segment_bytes` and `snapshot_copies` times the present snapshots.
fn shortage(space: &SpaceStatus, segment_bytes: u64, snapshot_copies: u64) -> Option<Shortage> {
    let available_bytes = space.free_bytes + space.log_bytes + space.snapshot_bytes;
    let needed_bytes = SEGMENTS_MIN * segment_bytes + snapshot_copies * space.snapshot_bytes;
    (available_bytes < needed_bytes).then_some(Shortage {
        available_bytes,
        needed_bytes,
    })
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
        let short = |available_bytes, needed_bytes| {
            Some(Shortage {
                available_bytes,
                needed_bytes,
            })
        };
        assert_eq!(shortage(&space, 100, 2), None);
        space.free_bytes = 299;
        assert_eq!(shortage(&space, 100, 2), short(399, 400));
        space.snapshot_bytes = 1;
        assert_eq!(shortage(&space, 100, 2), short(400, 402));
    }
}
