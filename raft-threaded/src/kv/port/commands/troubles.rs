//! The status in JSON, with the list of troubles that `raft-kv check` reads.
//!
//! Invariant: each trouble carries its text and its verdict, so a program also handles the kinds of later servers.

use serde::Serialize;

use crate::types::status::ServerStatus;
use crate::types::trouble::Trouble;

/// [`ServerStatus`] cannot get another field, because programs may construct it.
#[derive(Serialize)]
struct StatusWithTroubles<'a> {
    #[serde(flatten)]
    status: &'a ServerStatus,
    troubles: Vec<Listed>,
    commands_version: u32,
    agreed_version: u32,
    refuses_sessions: bool,
    disk_limit: Option<&'a str>,
}

#[derive(Serialize)]
struct Listed {
    kind: &'static str,
    text: String,
    fails_check: bool,
}

pub(super) fn status_json(
    status: &ServerStatus,
    refuses_sessions: bool,
) -> serde_json::Result<String> {
    let troubles = status.troubles();
    let troubles = troubles.iter().map(|trouble| listed(trouble, status));
    let troubles = troubles.collect();
    serde_json::to_string(&StatusWithTroubles {
        status,
        troubles,
        commands_version: status.node.commands_version,
        agreed_version: status.node.agreed_version,
        refuses_sessions,
        disk_limit: status.node.disk_limit.as_deref(),
    })
}

fn listed(trouble: &Trouble, status: &ServerStatus) -> Listed {
    let (kind, fails_check) = match trouble {
        Trouble::Halted(_) => ("halted", true),
        Trouble::WrongState => ("wrong_state", true),
        Trouble::Twin(_) => ("twin", true),
        Trouble::MachineHangs => ("machine_hangs", true),
        Trouble::DiskFull => ("disk_full", true),
        Trouble::DiskStalled => ("disk_stalled", true),
        Trouble::Joining => ("joining", true),
        Trouble::Removed => ("removed", true),
        Trouble::Isolated(_) => ("isolated", true),
        Trouble::CertificateRefused(_) => ("certificate_refused", true),
        Trouble::NoLeader => ("no_leader", true),
        Trouble::Recovering(_) => ("recovering", true),
        Trouble::ReceivingSnapshot => ("receiving_snapshot", true),
        Trouble::MissingEntry(_) => ("missing_entry", true),
        Trouble::RefusesClients => ("refuses_clients", true),
        Trouble::LessRoom(_) => ("less_room", true),
        Trouble::WritesFail(_) => ("writes_fail", true),
        Trouble::StatesDiffer(_) => ("states_differ", true),
        Trouble::SnapshotsFail(_) => ("snapshots_fail", true),
        Trouble::DiskAlmostFull => ("disk_almost_full", true),
        Trouble::CannotRestart(_) => ("cannot_restart", true),
        // `check` asks each voter itself, and a learner counts only if the operator names it.
        Trouble::Lagging(_) => ("lagging", false),
    };
    let text = if let (Trouble::NoLeader, Some(why)) = (trouble, &status.no_leader) {
        format!("{trouble}: {why}")
    } else if let (Trouble::DiskFull, Some(limit)) = (trouble, &status.node.disk_limit) {
        format!("its disk is full: {limit}")
    } else if let Trouble::Lagging(node) = trouble {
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
