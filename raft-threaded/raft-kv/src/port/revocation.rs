//! Ends connections whose password was removed, or whose cluster the node has left.
//!
//! Invariant: a connection is served for at most a second after new ones are refused its password.

use raft_core::{ClusterId, Span, Time};
use tracing::info;

use super::clients::Clients;
use super::connection::Waiting;

const CHECK_INTERVAL: Span = Span::from_millis(1_000);

/// The passwords and the cluster at the last check of the connections.
#[derive(Debug, Default)]
pub(super) struct Revocation {
    /// The time of the next check of the passwords.
    next_at: Time,
    /// The number of changes of the password file until the last one.
    changes: u64,
    /// The node's cluster, as of the last round.
    pub(super) cluster: ClusterId,
}

impl Clients {
    /// Returns when the passwords are checked next, if any connection may have one.
    pub(super) fn next_password_check(&self) -> Option<Time> {
        let is_needed = self.access.password.is_some() && !self.connections.is_empty();
        is_needed.then_some(self.revocation.next_at)
    }

    /// Closes the connections whose password is no longer valid, if the check is due. They get no
    /// error, which a client would take for the outcome of a command in progress.
    pub(super) fn check_passwords(&mut self) {
        let Some(password) = &self.access.password else {
            return;
        };
        let check = &mut self.revocation;
        if self.due.now < check.next_at {
            return;
        }
        check.next_at = self.due.now + CHECK_INTERVAL;
        let before = core::mem::replace(&mut check.changes, password.changes());
        if before == check.changes {
            return;
        }

        let mut clients = 0;
        for (token, connection) in &mut self.connections {
            let removed = connection.password.take_if(|shown| !password.is(shown));
            if removed.is_some() {
                connection.kill(false);
                self.due.note(*token, connection);
                clients += 1;
            }
        }
        if clients > 0 {
            info!(clients, "closed the connections of a removed password");
        }
    }

    /// Closes the connections if the node has left its cluster by `solo`, so that no client changes
    /// its cluster unnoticed. Those that wait for an administrative request stay, because one has asked for it.
    pub(super) fn note_cluster(&mut self, cluster: ClusterId) {
        let former = core::mem::replace(&mut self.revocation.cluster, cluster);
        if former == cluster || former == ClusterId::NONE {
            return;
        }
        for (token, connection) in &mut self.connections {
            if !connection.is_waiting_for(Waiting::Admin) {
                connection.kill(false);
                self.due.note(*token, connection);
            }
        }
    }
}
