//! The status in JSON, with the list of troubles that the commands `check` read.
//!
//! Invariant: each trouble carries its text and its severity, so a program also handles the kinds of later servers.

use serde::Serialize;

use super::ServerStatus;
use super::health::HealthIssue;

/// [`ServerStatus`] cannot get another field, because programs may construct it.
#[derive(Serialize)]
struct StatusWithTroubles<'a> {
    #[serde(flatten)]
    status: &'a ServerStatus,
    troubles: Vec<Listed>,
    commands_version: u32,
    agreed_version: u32,
    holds_versions: bool,
    disk_limit: Option<&'a str>,
}

#[derive(Serialize)]
struct Listed {
    kind: &'static str,
    text: String,
    fails_check: bool,
}

impl ServerStatus {
    /// Returns the status as operators get it in JSON: with its [troubles](ServerStatus::troubles),
    /// and the versions of its commands.
    #[must_use]
    pub fn with_troubles(&self) -> impl Serialize {
        let troubles = self.troubles();
        StatusWithTroubles {
            status: self,
            troubles: troubles
                .iter()
                .map(|trouble| listed(trouble, self))
                .collect(),
            commands_version: self.node.commands_version,
            agreed_version: self.node.agreed_version,
            holds_versions: self.node.holds_versions,
            disk_limit: self.node.disk_limit.as_deref(),
        }
    }
}

/// Returns the kind of a trouble, and whether it fails a check.
const fn classify(trouble: &HealthIssue) -> (&'static str, bool) {
    match trouble {
        HealthIssue::Halted(_) => ("halted", true),
        HealthIssue::WrongState => ("wrong_state", true),
        HealthIssue::Twin(_) => ("twin", true),
        HealthIssue::MachineHangs => ("machine_hangs", true),
        HealthIssue::DiskFull => ("disk_full", true),
        HealthIssue::DiskStalled => ("disk_stalled", true),
        HealthIssue::Joining => ("joining", true),
        HealthIssue::Removed => ("removed", true),
        HealthIssue::Isolated(_) => ("isolated", true),
        HealthIssue::CertificateRefused(_) => ("certificate_refused", true),
        HealthIssue::NoLeader => ("no_leader", true),
        HealthIssue::Recovering(_) => ("recovering", true),
        HealthIssue::ReceivingSnapshot => ("receiving_snapshot", true),
        HealthIssue::MissingEntry(_) => ("missing_entry", true),
        HealthIssue::Loading => ("loading", true),
        HealthIssue::RestoreFails(_) => ("restore_fails", true),
        HealthIssue::RefusesClients => ("refuses_clients", true),
        HealthIssue::LessRoom(_) => ("less_room", true),
        HealthIssue::WritesFail(_) => ("writes_fail", true),
        HealthIssue::StatesDiffer(_) => ("states_differ", true),
        HealthIssue::OtherCluster(_) => ("other_cluster", true),
        HealthIssue::SplitOff(_) => ("split_off", true),
        HealthIssue::NotVotingYet => ("not_voting_yet", true),
        HealthIssue::AwaitsVoters(_) => ("awaits_voters", true),
        HealthIssue::SnapshotsFail(_) => ("snapshots_fail", true),
        HealthIssue::DiskAlmostFull => ("disk_almost_full", true),
        HealthIssue::CannotRestart(_) => ("cannot_restart", true),
        HealthIssue::SlowLinks => ("slow_links", false),
        HealthIssue::SlowMachine(_) => ("slow_machine", false),
        // `check` asks each voter itself, and a learner counts only if the operator names it.
        HealthIssue::Lagging(_) => ("lagging", false),
    }
}

fn listed(trouble: &HealthIssue, status: &ServerStatus) -> Listed {
    let (kind, fails_check) = classify(trouble);
    let text = if let (HealthIssue::NoLeader, Some(why)) = (trouble, &status.no_leader) {
        format!("{trouble}: {why}")
    } else if let (HealthIssue::DiskFull, Some(limit)) = (trouble, &status.node.disk_limit) {
        format!("its disk is full: {limit}")
    } else if let HealthIssue::Lagging(node) = trouble {
        // The usual text speaks of a host.
        format!("node {node} does not keep up")
    } else {
        trouble.to_string()
    };
    Listed {
        kind,
        text,
        fails_check,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Regression: a node that would not start again passed the check.
    #[test]
    fn the_troubles_behind_critical_alerts_fail_the_check() {
        for trouble in [
            HealthIssue::NoLeader,
            HealthIssue::WritesFail(String::new()),
            HealthIssue::StatesDiffer(String::new()),
            HealthIssue::SnapshotsFail(String::new()),
            HealthIssue::DiskStalled,
            HealthIssue::DiskAlmostFull,
            HealthIssue::CannotRestart(String::new()),
            HealthIssue::CertificateRefused(String::new()),
        ] {
            let (kind, fails_check) = classify(&trouble);
            assert!(fails_check, "{kind}");
        }
    }
}
