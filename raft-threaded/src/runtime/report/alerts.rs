//! Log lines about alerts and observations of the node, with advice for operators.

use raft_core::record::Kind;
use raft_core::replica::Divergence;
use raft_core::{
    Alert, Configuration, DiskHealth, HaltReason, Member, Observation, Refusal, RoleKind, Span,
    Time,
};
use tracing::{Level, debug, error, info, warn};

use super::{Reporter, View};
use crate::error::advice::Advised;

impl Reporter {
    pub(crate) fn observe(&mut self, view: &View<'_>, observation: &Observation) {
        match observation {
            Observation::Role { term, role } => {
                let before = self.role.replace(*role);
                let is_leadership = [Some(*role), before].contains(&Some(RoleKind::Leader));
                let term = term.0;
                let role = role.as_str();
                // Elections take a node through other roles, over a bad link several times a minute.
                if is_leadership {
                    info!(term, role, "role");
                } else {
                    debug!(term, role, "role");
                }
            }
            Observation::Leader { term, leader } => self.leader_changed(view, *term, *leader),
            Observation::Configuration { id, configuration } => {
                // Only the leader knows where the change was ordered, and only for changes that it began itself.
                let status = &view.status;
                let ordered_at = status.change_requested_at.map(|node| node.0);
                // A node that catches up receives earlier changes now.
                let is_earlier = status.role != RoleKind::Leader && id.index <= status.commit_index;
                let already_committed = is_earlier.then_some(true);
                info!(entry = %id, ordered_at, already_committed, "configuration: {configuration}");
                self.look_for_self(view, configuration, id.index <= status.commit_index);
            }
            Observation::HandsOver { to, reason } => {
                let reason = reason.explain(view.transport.identity().member.node);
                info!(to = to.node.0, reason, "transferring leadership");
            }
        }
    }

    /// Logs an alert, with instructions if the operator should act.
    pub(crate) fn alert(
        &mut self,
        view: &View<'_>,
        alert: &Alert,
        divergence: Option<&Divergence>,
    ) {
        let status = &view.status;
        let own = status.identity.member;
        let disk = status.disk;
        if *alert == Alert::DiskStalled && disk == DiskHealth::Stalled {
            self.stall = Some(Stall::Found(view.now));
            return;
        }
        if urgency(alert) != Level::DEBUG {
            self.journal
                .note(view.now, Kind::Remark, format!("alert: {alert}"));
        }
        if let Alert::StatesDiffer { .. } = alert
            && let Some(divergence) = divergence
        {
            error!("{}", advise(divergence, own));
            return;
        }
        if matches!(alert, Alert::Forgot { peer, .. } if *peer == own) {
            self.disk_losses += 1;
        }
        match urgency(alert) {
            Level::ERROR => error!("{}", words(alert, own, disk)),
            Level::WARN => warn!("{}", words(alert, own, disk)),
            _ => debug!("{alert}"),
        }
    }

    /// Logs that the disk stalls, and that it works again. After a pause of the process, the completion of a write can
    /// arrive a moment after it is missed.
    pub(super) fn note_stall(&mut self, view: &View<'_>) {
        let Some(stall) = self.stall else {
            return;
        };
        let status = &view.status;
        match stall {
            Stall::Found(_) if status.disk != DiskHealth::Stalled => self.stall = None,
            Stall::Found(since) if view.now >= since + STALL_LASTS => {
                self.stall = Some(Stall::Told);
                let own = status.identity.member;
                warn!("{}", words(&Alert::DiskStalled, own, status.disk));
            }
            Stall::Told if status.disk != DiskHealth::Stalled => {
                self.stall = None;
                info!("the disk does not stall any more");
            }
            Stall::Found(_) | Stall::Told => {}
        }
    }

    fn look_for_self(&mut self, view: &View<'_>, configuration: &Configuration, committed: bool) {
        let is_member = configuration.contains(view.transport.identity().member);
        if core::mem::replace(&mut self.is_member, is_member) && !is_member {
            let removed = if committed {
                "was removed from its cluster"
            } else {
                "will be removed from its cluster when the change is committed"
            };
            let attach = Advised::Attach;
            let reset = Advised::Reset;
            warn!("this node {removed}; {attach} adds it again, {reset} empties it");
        }
    }
}

/// A write that takes too long.
#[derive(Clone, Copy, Debug)]
pub(super) enum Stall {
    Found(Time),
    Told,
}

/// The time after which a stall is logged.
const STALL_LASTS: Span = Span::from_millis(200);

pub(crate) fn urgency(alert: &Alert) -> Level {
    match alert {
        Alert::Removed { .. } | Alert::TwoLeaders { .. } | Alert::StatesDiffer { .. } => {
            Level::ERROR
        }
        Alert::DiskStalled | Alert::Forgot { .. } | Alert::SnapshotOverdue { .. } => Level::WARN,
        Alert::Refused { refusal, .. } => match refusal {
            // Messages of earlier boots and sessions arrive after a restart, a pause or a change of leader. Appends are
            // refused because of the state of the disk, which is logged separately.
            Refusal::EarlierBoot | Refusal::StaleSession | Refusal::Undurable => Level::DEBUG,
            Refusal::Foreign
            | Refusal::Misaddressed
            | Refusal::Malformed
            | Refusal::SecondLeader
            | Refusal::Outdated => Level::WARN,
        },
    }
}

/// Returns what an alert of the node `own` means, and what to do.
fn words(alert: &Alert, own: Member, disk: DiskHealth) -> String {
    let node = own.node;
    let attach = Advised::Attach;
    let reset = Advised::Reset;
    match alert {
        Alert::Removed { by, configured } => format!(
            "this node was removed from its cluster by entry {configured}, as node {} says; {attach} adds it again with its \
             data, and {reset} empties it",
            by.node
        ),
        Alert::TwoLeaders { .. } => format!(
            "{alert}: a data folder was copied, or restored from a backup; stop both nodes, and find out which of them \
             uses it"
        ),
        // A full disk also delays writes, but needs different advice than a slow one.
        Alert::DiskStalled if disk == DiskHealth::Full => format!(
            "the disk of this node, node {node}, is full: a write to the log waits for space; free space in its data folder, or lift the limit that its status names"
        ),
        Alert::DiskStalled => format!(
            "the disk stalls: a write to the log takes too long; check the disk of this node, node {node}; if it leads, it \
             transfers leadership to a node with a healthy disk"
        ),
        Alert::Forgot { peer, .. } if *peer == own => format!(
            "{alert}; until the leader has sent the entries again, this node does not lead, and votes only for nodes that \
             have them; unless its data folder was restored from a backup, replace the disk"
        ),
        Alert::Forgot { .. } => {
            format!("{alert}; this leader sends the entries again; check the disk of that node")
        }
        Alert::StatesDiffer { .. }
        | Alert::Refused {
            refusal: Refusal::Outdated,
            ..
        } => alert.to_string(),
        Alert::SnapshotOverdue { peer } => format!(
            "node {} waits for a snapshot, which this node has not taken yet; its state is large, or its disk is slow or full",
            peer.node
        ),
        Alert::Refused {
            refusal: Refusal::Malformed,
            ..
        } => format!("{alert}; run the same version on all nodes"),
        Alert::Refused { .. } => format!(
            "{alert}; compare the cluster and the store of both nodes with those in {}",
            Advised::Members
        ),
    }
}

/// Returns what different states mean for the node `own`, and what to do.
fn advise(divergence: &Divergence, own: Member) -> String {
    let advice = if divergence.majority.is_empty() {
        "nothing shows which state is right: compare the data"
    } else if divergence.differ.contains(&own) {
        "this node has wrong data, and answers no clients: replace it"
    } else {
        "replace the nodes that differ"
    };
    format!("states differ: {divergence}; {advice}")
}

/// Logs why the node halted, and what to do. A requested reset is not an error.
pub(crate) fn report_halt(reason: HaltReason) {
    match reason {
        HaltReason::Emptied => info!(
            "the store was emptied as requested: the server stops, and will wait to be attached after its next start"
        ),
        HaltReason::CommittedConflict { .. } => error!(
            "the node halted: {reason}. A disk lost entries, or a data folder was copied. Keep this data folder: it may have \
             the only copy of acknowledged writes, and {} makes them readable elsewhere. Replace this node: {}, then {} \
             with an empty folder",
            Advised::Salvage,
            Advised::Detach,
            Advised::Attach
        ),
        HaltReason::LogDamaged { .. } | HaltReason::SnapshotDamaged { .. } => {
            error!("the node halted: {reason} with {}", Advised::Salvage)
        }
        HaltReason::StorageFailed
        | HaltReason::SnapshotUnknown { .. }
        | HaltReason::CommandUnknown { .. }
        | HaltReason::ProgramOutdated { .. }
        | HaltReason::TermExhausted => error!("the node halted: {reason}"),
    }
}

#[cfg(test)]
mod tests {
    use raft_core::Index;

    use super::*;
    use crate::fixtures::{assert_contains, entry_id, member};

    /// Returns the log line of node 1 about an alert.
    fn said(alert: &Alert, disk: DiskHealth) -> String {
        words(alert, member(1), disk)
    }

    #[test]
    fn a_full_disk_is_not_reported_as_slow() {
        let said = |disk| said(&Alert::DiskStalled, disk);
        assert!(said(DiskHealth::Full).contains("the disk of this node, node 1, is full"));
        assert!(said(DiskHealth::Stalled).contains("the disk stalls"));
    }

    #[test]
    fn lost_entries_are_explained_differently_on_the_affected_node() {
        let forgot = |node| Alert::Forgot {
            peer: member(node),
            acknowledged: Index(9),
            lacks: Index(5),
        };
        let own = said(&forgot(1), DiskHealth::Healthy);
        let other = said(&forgot(2), DiskHealth::Healthy);
        assert!(own.contains("this node does not lead"), "{own}");
        assert!(other.contains("check the disk of that node"), "{other}");
    }

    /// Regression: after each restart and each pause, operators were told to compare the ids of clusters and stores.
    #[test]
    fn only_refusals_that_need_attention_are_warnings() {
        for (refusal, expected) in [
            (Refusal::Foreign, Level::WARN),
            (Refusal::Misaddressed, Level::WARN),
            (Refusal::Malformed, Level::WARN),
            (Refusal::SecondLeader, Level::WARN),
            (Refusal::Outdated, Level::WARN),
            (Refusal::EarlierBoot, Level::DEBUG),
            (Refusal::StaleSession, Level::DEBUG),
            (Refusal::Undurable, Level::DEBUG),
        ] {
            let from = member(2);
            assert_eq!(urgency(&Alert::Refused { from, refusal }), expected);
        }
        let by = member(2);
        let configured = entry_id(2, 7);
        let removed = said(&Alert::Removed { by, configured }, DiskHealth::Healthy);
        assert_contains(&removed, "`Client::attach`");
        assert_contains(&removed, "2.7");
    }
}
