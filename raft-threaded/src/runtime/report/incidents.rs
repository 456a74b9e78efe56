//! Recordings that a server saves by itself: when its node stops, or when promises were broken.

use std::path::{Path, PathBuf};

use bytes::Bytes;
use raft_core::record::Occasion;
use raft_core::{Alert, HaltReason, NodeId, Span, Time};
use tracing::{error, warn};

use super::Reporter;
use crate::base::clock;
use crate::base::threads::spawn;
use crate::storage::folder::recordings::save_in;

/// The memory for the latest calls of a node.
pub(crate) const MEMORY_BYTES: usize = 32 << 20;
/// The time after an alert in which further alerts cause no recording: it would contain nearly the same.
const PAUSE: Span = Span::from_millis(600_000);

/// A recording to be saved in the data folder.
pub(crate) struct Incident {
    data: PathBuf,
    node: NodeId,
    pieces: Vec<Bytes>,
}

impl Incident {
    pub(crate) fn new(data: &Path, node: NodeId, pieces: Vec<Bytes>) -> Self {
        let data = data.to_path_buf();
        Self { data, node, pieces }
    }

    pub(crate) fn save(&self) {
        let unix_millis = unix_nanos() / 1_000_000;
        match save_in(&self.data, self.node, unix_millis, &self.pieces) {
            Ok(file) => {
                error!(file = %file.display(), "recorded what led to this: see `raft-sim incident`")
            }
            Err(error) => warn!(%error, "cannot save a recording of what led to this"),
        }
    }

    pub(crate) fn save_in_background(self) {
        if let Err(error) = spawn("raft-recording", move || self.save()) {
            warn!(%error, "cannot start a thread to save a recording");
        }
    }
}

impl Reporter {
    /// Returns whether an alert is to be recorded, because a disk, a node or a state machine broke its promises.
    pub(crate) fn is_incident(&mut self, alert: &Alert, now: Time) -> bool {
        let is_broken = matches!(
            alert,
            Alert::TwoLeaders { .. } | Alert::Forgot { .. } | Alert::StatesDiffer { .. }
        );
        let is_incident = is_broken && self.recorded.is_none_or(|at| now >= at + PAUSE);
        if is_incident {
            self.recorded = Some(now);
        }
        is_incident
    }
}

/// Returns whether a halt is recorded. An operator may have wanted it, and a failing disk could delay the stop for long.
pub(crate) const fn is_recorded(reason: HaltReason) -> bool {
    !matches!(reason, HaltReason::Emptied | HaltReason::StorageFailed)
}

/// Returns the reason for a recording with the present time.
pub(crate) fn occasion(reason: &str) -> Occasion {
    Occasion::new(reason, clock::now(), unix_nanos())
}

pub(super) fn unix_nanos() -> u64 {
    clock::span(clock::since_1970()).0
}
