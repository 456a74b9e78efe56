//! Reports for operators: log lines, the status and recordings.
//!
//! Invariant: nothing here changes what the node does.

pub(crate) mod alerts;
mod audit;
pub(crate) mod diagnosis;
pub(crate) mod incidents;
mod leader_changes;
pub(crate) mod links;
pub(crate) mod recorder;
mod silent_peers;
mod slow_calls;
mod status;
pub(crate) mod summary;

use raft_core::record::{Journal, Kind};
use raft_core::replica::{self, FormationWait, MachineCall, RequestError};
use raft_core::{ClusterId, NodeId, RequestId, RoleKind, Span, Status, Time};
use tracing::{info, warn};

use self::alerts::Stall;
use self::audit::Audit;
use self::diagnosis::cause_of_no_leader;
use self::leader_changes::{Flapping, LeaderChanges, Outage};
use self::links::LinkReports;
use self::silent_peers::SilentPeers;
use self::slow_calls::Busy;
pub(crate) use self::status::{LostSnapshot, ProcessStatus, SnapshotFailure};
use crate::error::ClientError;
use crate::error::advice::Advised;
use crate::error::retry::Failure;
use crate::os::clock;
use crate::status::health::{Causes, HealthIssue, Troubles};
use crate::transport::PeerTransport;

/// A node and its connections at one time.
pub(crate) struct View<'a> {
    pub(crate) status: Status<'a>,
    pub(crate) transport: &'a dyn PeerTransport,
    pub(crate) now: Time,
}

/// The state of the reports about a replica.
#[derive(Debug, Default)]
pub(crate) struct Reporter {
    pub(crate) audit: Audit,
    pub(crate) journal: Journal,
    pub(crate) leader_changes: LeaderChanges,
    election_timeout: Span,
    /// Whether the latest configuration contains this node.
    is_member: bool,
    /// The last role that was observed.
    role: Option<RoleKind>,
    outage: Outage,
    flapping: Flapping,
    /// Whether slow links were logged, and their end was not.
    has_slow_links: bool,
    busy: Option<Busy>,
    /// The longest slow call of the state machine in the present turn.
    pub(crate) slow_call: Option<MachineCall>,
    /// No slow call of the state machine is logged before this time.
    quiet_until: Time,
    /// The present stall of the disk, if any.
    stall: Option<Stall>,
    /// How often the disk had lost acknowledged entries.
    disk_losses: u64,
    /// Why the latest attempt to take or to restore a snapshot failed, if it did.
    pub(crate) snapshot_failure: Option<SnapshotFailure>,
    /// The last snapshot whose file was found missing or damaged. It counts while it is the latest one.
    pub(crate) lost_snapshot: Option<LostSnapshot>,
    pub(crate) link_reports: LinkReports,
    /// The reason why a server with a list of peers had no cluster after its last round.
    pub(crate) waiting_for: Option<Box<FormationWait>>,
    /// The listed nodes that did not answer in that round.
    pub(crate) silent_peers: Option<Box<SilentPeers>>,
    /// The listed nodes that belonged to another cluster in that round.
    pub(crate) in_other_clusters: Box<[NodeId]>,
}

impl Reporter {
    /// Reports the membership of a node that starts.
    pub(crate) fn new(status: &Status<'_>, election_timeout: Span) -> Self {
        let is_member = status.configuration.contains(status.identity.member);
        if status.identity.cluster == ClusterId::NONE {
            info!("this node belongs to no cluster and waits to be attached to one");
        } else if !is_member && !status.configuration.voters.is_empty() {
            let attach = Advised::Attach;
            let reset = Advised::Reset;
            warn!(
                "this node is not a member of its cluster; {attach} adds it again, {reset} empties it"
            );
        }
        Self {
            election_timeout,
            is_member,
            journal: Journal::new(status, clock::now()),
            ..Self::default()
        }
    }

    /// Returns whether [`Reporter::check`] has anything to do.
    pub(crate) fn is_due(&self, now: Time) -> bool {
        now >= self.outage.check_at || self.stall.is_some()
    }

    /// Returns when to check even if the node is idle, because the history waits for something.
    pub(crate) fn next_deadline(&self, has_news: bool) -> Option<Time> {
        (has_news || self.journal.is_pending()).then_some(self.outage.check_at)
    }

    /// Shows the node to the journal, with the troubles that its replica has `found` and what this server knows about them.
    pub(crate) fn update_journal(
        &mut self,
        view: &View<'_>,
        found: &[replica::HealthIssue],
        no_room: Option<&str>,
    ) {
        self.note_slow_links(found.contains(&replica::HealthIssue::SlowLinks));
        let status = &view.status;
        let mut troubles = Troubles::of_replica(found, &Causes::default());
        if let Some(why) = self.why_writes_fail(status, no_room) {
            troubles.add(HealthIssue::WritesFail(why));
        }
        let cause = cause_of_outage(troubles.into_vec(), view);
        let change = status.leader_change;
        let reason = change.and_then(|change| self.leader_changes.reason_of(change));
        self.journal
            .observe(status, view.now, reason, cause.as_deref());
    }

    /// Logs the beginning and the end of the warning, which the status shows only while it lasts.
    fn note_slow_links(&mut self, are_slow: bool) {
        match (
            core::mem::replace(&mut self.has_slow_links, are_slow),
            are_slow,
        ) {
            (false, true) => warn!("{}", HealthIssue::SlowLinks),
            (true, false) => info!("it no longer leads over slow links"),
            (false, false) | (true, true) => {}
        }
    }

    pub(crate) fn note_order(&mut self, now: Time, text: Option<String>) {
        if let Some(text) = text {
            self.journal.note(now, Kind::Order, text);
        }
    }

    /// Reports a failed order, or counts a request that failed because of the cluster and not of its content. A front counts the
    /// errors that its clients receive instead, because it repeats some requests, and makes one for several clients.
    pub(crate) fn note_failed(
        &mut self,
        request: RequestId,
        error: &ClientError,
        counts: bool,
        now: Time,
    ) {
        if self.audit.is_order(request) {
            let text = self.audit.note_failed(request, error, now);
            self.note_order(now, text);
        } else if counts {
            self.count_failure(error, now);
        }
    }

    pub(crate) fn count_failure(&mut self, error: &ClientError, now: Time) {
        if let ClientError::Request(RequestError::Superseded(_)) = error {
            // Without the entry, so that repetitions are equal.
            let text = "another leader's entry was committed in its place";
            self.journal.note(now, Kind::Failed, text);
        } else if matches!(
            error.failure(),
            Failure::NotDone | Failure::NotHere | Failure::Unknown
        ) {
            self.journal.note(now, Kind::Failed, error.to_string());
        }
    }

    /// Logs outages and stalls that last.
    pub(crate) fn check(&mut self, view: &View<'_>) {
        self.note_outage(view);
        self.note_stall(view);
    }
}

/// Returns why a member has no leader or its writes fail, if this server knows a reason.
fn cause_of_outage(troubles: Vec<HealthIssue>, view: &View<'_>) -> Option<String> {
    for trouble in troubles {
        match trouble {
            HealthIssue::NoLeader => {
                let members = diagnosis::troubles(&view.status, view.transport, view.now);
                return cause_of_no_leader(&view.status, &members);
            }
            HealthIssue::WritesFail(why) => return Some(why),
            // It serves no clients, whatever else is the matter.
            HealthIssue::Halted(_) | HealthIssue::Joining | HealthIssue::Removed => return None,
            // Other nodes may serve meanwhile. If none does, one of the two outages follows in the list.
            HealthIssue::WrongState
            | HealthIssue::Twin(_)
            | HealthIssue::MachineHangs
            | HealthIssue::DiskFull
            | HealthIssue::DiskStalled
            | HealthIssue::Isolated(_)
            | HealthIssue::CertificateRefused(_)
            | HealthIssue::Recovering(_)
            | HealthIssue::ReceivingSnapshot
            | HealthIssue::LessRoom(_)
            | HealthIssue::NotVotingYet
            | HealthIssue::SplitOff(_)
            | HealthIssue::AwaitsVoters(_)
            | HealthIssue::OtherCluster(_)
            | HealthIssue::MissingEntry(_)
            | HealthIssue::Loading
            | HealthIssue::RestoreFails(_)
            | HealthIssue::RefusesClients => {}
            // Clients are served.
            HealthIssue::StatesDiffer(_)
            | HealthIssue::SnapshotsFail(_)
            | HealthIssue::DiskAlmostFull
            | HealthIssue::CannotRestart(_)
            | HealthIssue::SlowLinks
            | HealthIssue::SlowMachine(_)
            | HealthIssue::Lagging(_) => {}
        }
    }
    None
}
