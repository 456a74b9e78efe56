//! Reports for operators: log lines, the status and recordings.
//!
//! Invariant: nothing here changes what the node does.

pub(crate) mod alerts;
mod audit;
pub(crate) mod diagnosis;
pub(crate) mod incidents;
mod leader_changes;
mod slow_calls;
mod status;

use raft_core::{ClusterId, RoleKind, Span, Status, Time};
use tracing::{info, warn};

use self::alerts::Stall;
use self::audit::Audit;
use self::leader_changes::{Flapping, LeaderChanges, Outage};
use self::slow_calls::Busy;
use self::status::SnapshotFailure;
use crate::base::advice::Advised;
use crate::transport::Transport;

/// A node and its connections at one time.
pub(crate) struct View<'a> {
    pub(crate) status: Status<'a>,
    pub(crate) transport: &'a dyn Transport,
    pub(crate) now: Time,
}

/// The state of the reports about a replica.
#[derive(Debug, Default)]
pub(crate) struct Reporter {
    pub(crate) audit: Audit,
    pub(crate) leader_changes: LeaderChanges,
    election_timeout: Span,
    /// Whether the latest configuration contains this node.
    is_member: bool,
    /// The last role that was observed.
    role: Option<RoleKind>,
    outage: Outage,
    flapping: Flapping,
    busy: Option<Busy>,
    /// No slow call of the state machine is logged before this time.
    quiet_until: Time,
    /// The present stall of the disk, if any.
    stall: Option<Stall>,
    /// How often the disk had lost acknowledged entries.
    disk_losses: u64,
    /// Why the latest attempt to take a snapshot failed, if it did.
    snapshot_failure: Option<SnapshotFailure>,
    /// When an alert last caused a recording.
    recorded: Option<Time>,
}

impl Reporter {
    /// Reports the membership of a node that starts.
    pub(crate) fn new(status: &Status<'_>, election_timeout: Span) -> Self {
        let is_member = status.configuration.contains(status.identity.member);
        if status.identity.cluster == ClusterId::NONE {
            info!("this node belongs to no cluster and waits to be attached to one");
        } else if !is_member && !status.configuration.voters.is_empty() {
            warn!(
                "this node is not a member of its cluster; {} adds it again, {} empties it",
                Advised::Attach,
                Advised::Reset
            );
        }
        Self {
            election_timeout,
            is_member,
            ..Self::default()
        }
    }

    /// Returns whether [`Reporter::check`] has anything to do.
    pub(crate) fn is_due(&self, now: Time) -> bool {
        now >= self.outage.check_at || self.stall.is_some()
    }

    /// Logs outages and stalls that last.
    pub(crate) fn check(&mut self, view: &View<'_>) {
        self.note_outage(view);
        self.note_stall(view);
    }
}
