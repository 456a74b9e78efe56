//! The search for the forgotten duty when a run makes no progress.
//!
//! Invariant: a duty is named only with its evidence. An action that is pending at one moment is no
//! evidence, so the cluster is watched for a while.

use raft_core::{DiskHealth, GroupId, PendingAction, RoleKind, Status};

use super::advice::{ACTIONS, DRAIN, FULL, JOBS, MAINTAIN, PERSISTED, PROPOSE, READ_LOG};
use super::cluster::{Cluster, PATIENCE};
use super::ledger::{SINGLE, in_group};
use super::observations::APPLY;
use super::process::{Process, Subject};
use crate::disk::Operation;

/// The number of election timeouts for which a cluster is watched.
const WATCHED: u64 = 10;

impl<S: Subject> Cluster<S> {
    /// Describes a lack of progress, with its cause. Returns an error if another mistake happens.
    pub(super) fn diagnose(&mut self, goal: &str) -> Result<String, String> {
        let end = self.after(WATCHED);
        let mut unanswered = self.pending_actions();
        while self.now < end || !self.is_idle() {
            self.happen()?;
            let pending = self.pending_actions();
            unanswered.retain(|action| pending.contains(action));
        }
        // The earlier kinds of actions hold up the later ones.
        let cause = if let Some((action, place, group)) = unanswered.into_iter().min() {
            let server = &self.servers[place];
            server.ask("step");
            never_answered(group, action, server.disk.state().failed.is_some())
        } else {
            // The server that is asked last is accused.
            let cause = self.servers.iter().find_map(|server| self.obstacle(server));
            cause.unwrap_or_else(|| self.overview())
        };
        let text = format!("No progress in {PATIENCE} election timeouts; expected {goal}");
        Ok(format!("{cause}. {text}"))
    }

    fn pending_actions(&self) -> Vec<(PendingAction, usize, GroupId)> {
        let mut pending = Vec::new();
        for (place, server) in self.servers.iter().enumerate() {
            for status in server.statuses() {
                let group = status.identity.group;
                pending.extend(status.pending_actions().map(|kind| (kind, place, group)));
            }
        }
        pending
    }

    /// Describes a mistake of an idle runtime that has answered all actions.
    fn obstacle(&self, server: &Process<S>) -> Option<String> {
        let has_space = server.disk.state().planned != Some(Operation::GrowLog);
        let is_active = server.statuses().any(|own| own.role != RoleKind::Follower);
        let is_connected = server.runs() && self.cut_off.is_none();
        if has_space && server.statuses().any(|own| own.disk == DiskHealth::Full) {
            let text = format!("has space, but never reported `StorageAvailable` {FULL}");
            Some(format!("{text}. A `LogLane` needs `maintain` {MAINTAIN}"))
        } else if is_connected && let Some(cause) = server.ask("groups").obstacle() {
            Some(cause)
        } else if is_active && server.sent == 0 {
            let advice = format!("drain, and carry out every `Send` {DRAIN}");
            Some(format!("campaigns or leads, but sends nothing: {advice}"))
        } else {
            let mut statuses = server.statuses();
            statuses.find_map(|status| self.missing_commands(server, &status))
        }
    }

    /// Describes a replica that has applied the log of its leader, but lacks commands.
    fn missing_commands(&self, server: &Process<S>, status: &Status<'_>) -> Option<String> {
        let group = status.identity.group;
        let (_, leader) = self.leader(group)?;
        let found = server.ask("applied").applied(group)?.len();
        let expected = self.ledger.journal(status.identity.cluster).len();
        let refused = self.ledger.commands.len();
        let text = if status.last_applied != leader.last.index {
            return None;
        } else if found < expected {
            format!("has {found} of {expected} commands: transfer snapshots, and {APPLY}")
        } else if group == SINGLE && found == 0 && refused > 0 {
            format!("has applied its log, but none of {refused} proposals {PROPOSE}")
        } else {
            return None;
        };
        Some(in_group(group, &text))
    }

    /// Describes all nodes, and accuses none.
    fn overview(&self) -> String {
        let mut text = "no node has an unanswered action".to_string();
        for server in &self.servers {
            text += &format!("; node {} has sent {} messages", server.node, server.sent);
            for status in server.statuses() {
                text += &format!(", as {:?} at entry {}", status.role, status.last_applied);
            }
        }
        self.servers[0].last_call.set((None, "step"));
        text
    }
}

/// Describes an action that a runtime has not completed, with the duty to do so.
fn never_answered(group: GroupId, action: PendingAction, has_disk_failed: bool) -> String {
    let report = "report the completions of every replica, each with the `ReplicaId` of its output";
    let (duty, on_replica, on_host) = if action == PendingAction::Persist && has_disk_failed {
        ("after a disk error", None, report)
    } else if action == PendingAction::Persist {
        (PERSISTED, None, report)
    } else if action == PendingAction::ReadLog {
        (READ_LOG, None, report)
    } else if action == PendingAction::Wipe {
        (ACTIONS, None, report)
    } else if action == PendingAction::Apply {
        (ACTIONS, Some("Call"), "run every `GroupsOutput::Task`")
    } else {
        (
            JOBS,
            Some("Job"),
            "run every `GroupsOutput::Snapshot` on its store",
        )
    };
    let text = format!("never answered {action} {duty}");
    match (group, on_replica) {
        // The test cannot tell a replica from a bare node, and a replica hides these actions.
        (SINGLE, Some(output)) => format!(
            "{text}. On a `Replica`, run each `Output::{output}`, and pass every result to `complete`"
        ),
        (SINGLE, None) => text,
        _ => format!("in group {group} {text}: {on_host}"),
    }
}
