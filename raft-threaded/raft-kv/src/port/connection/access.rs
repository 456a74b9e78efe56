//! Which commands a client may send: its permissions, and the database that it selected.
//!
//! Invariant: before a client has sent the password, it receives no information except `NOAUTH`
//! and the id of the cluster, and can occupy little memory.

use raft_threaded::Password;

use crate::parse::{Local, Parsed};
use crate::resp::{Limits, Reply};

/// The start of the error of a server without a password, the same as in Redis.
pub(crate) const NOT_ASKED: &str = "ERR AUTH";

/// The access rules for clients.
#[derive(Clone, Debug, Default)]
pub struct Access {
    /// The password that clients must send.
    ///
    /// Default: none. Beyond loopback, the port then needs `trusts_network`.
    pub password: Option<Password>,
    /// Allows a port beyond loopback without a password. Every machine that reaches it can then read
    /// and write.
    ///
    /// Default: false.
    pub trusts_network: bool,
    /// Whether clients on other machines may change the membership and the leader without a password.
    ///
    /// Default: false.
    pub open_orders: bool,
}

/// The permissions of a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Permission {
    /// The client has not sent the required password.
    Unauthenticated,
    /// The client is on another machine, and no password is configured: it may do everything but change the cluster.
    Remote,
    /// The client may do everything.
    Trusted,
}

/// The limits before authentication: enough for the password, and little more.
const LIMITS: Limits = Limits {
    bulk_bytes_max: 16 << 10,
    request_bytes_max: 32 << 10,
    arguments_max: 16,
    line_bytes_max: 16 << 10,
};

impl Access {
    /// Returns the initial permissions of a client on this machine or another one.
    pub(crate) const fn initial_permission(&self, is_local: bool) -> Permission {
        if self.password.is_some() {
            Permission::Unauthenticated
        } else if is_local || self.open_orders {
            Permission::Trusted
        } else {
            Permission::Remote
        }
    }

    /// Checks a password, and a user name if there is one; returns the new permissions of the client. As in Redis, the
    /// only user is `default`, which any password fits if none is configured.
    pub(crate) fn authenticate(
        &self,
        name: Option<&[u8]>,
        password: &[u8],
        permission: Permission,
    ) -> Result<Permission, String> {
        let is_user = name.is_none_or(|name| name == b"default");
        match (&self.password, name) {
            (None, None) => Err(format!(
                "{NOT_ASKED} <password> called without any password configured for the default user. Are you sure your \
                 configuration is correct?"
            )),
            (None, Some(_)) if is_user => Ok(permission),
            (Some(expected), _) if expected.is(password) && is_user => Ok(Permission::Trusted),
            _ => Err("WRONGPASS invalid username-password pair or user is disabled.".to_string()),
        }
    }
}

impl Permission {
    /// Returns the limits for the client's requests.
    pub(crate) fn limits(self) -> Limits {
        match self {
            Self::Unauthenticated => LIMITS,
            Self::Remote | Self::Trusted => Limits::default(),
        }
    }

    /// Returns an error if the client may not send this request.
    pub(crate) fn check(self, parsed: &Parsed) -> Result<(), String> {
        match (self, parsed) {
            (Self::Trusted, _)
            | (_, Parsed::Local(Local::Auth(_) | Local::Hello(_) | Local::Quit | Local::Reset | Local::RaftCluster)) => {
                Ok(())
            }
            (Self::Unauthenticated, _) => Err("NOAUTH Authentication required.".to_string()),
            (Self::Remote, Parsed::Admin(_)) => Err(
                "DENIED changes and backups of the cluster from other machines need a password: start the node with \
                 --require-pass-file, or with --open-orders if everybody who can connect may change the cluster; or run \
                 the command on the node's machine"
                    .to_string(),
            ),
            (Self::Remote, _) => Ok(()),
        }
    }
}

const OUT_OF_RANGE: &str = "ERR DB index is out of range: there is only 0";

/// The selected database of a connection. The store has only database 0.
///
/// Many clients ignore the error for another database. Their commands must not reach database 0, where they would
/// overwrite the data of others, so they are refused until the client selects 0.
#[derive(Debug, Default)]
pub(crate) struct Database(i64);

impl Database {
    /// Executes `SELECT`.
    pub(crate) fn select(&mut self, number: i64) -> Reply {
        self.0 = number;
        if number == 0 {
            return Reply::OK;
        }
        Reply::Error(OUT_OF_RANGE.to_string())
    }

    /// Refuses `SELECT` of another database in a transaction, which then does not execute anything: the commands after
    /// it are already queued when it would take effect.
    pub(crate) fn check_queued(parsed: &Parsed) -> Result<(), String> {
        if let Parsed::Local(Local::Select(number)) = parsed
            && *number != 0
        {
            return Err(OUT_OF_RANGE.to_string());
        }
        Ok(())
    }

    /// Returns an error for a command that needs the data of another database.
    pub(crate) fn check(&self, parsed: &Parsed) -> Result<(), String> {
        let needs_data = match parsed {
            Parsed::Write(_)
            | Parsed::Once(..)
            | Parsed::Read(_)
            | Parsed::StaleRead(_)
            | Parsed::Watch(_)
            | Parsed::Routine(_) => true,
            Parsed::Session
            | Parsed::Exec
            | Parsed::Wait(_)
            | Parsed::Admin(_)
            | Parsed::Local(_) => false,
        };
        let number = self.0;
        if number == 0 || !needs_data {
            return Ok(());
        }
        Err(format!(
            "ERR this connection selected database {number}, but there is only 0: nothing is read or written until \
             SELECT 0; set the client's database to 0"
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::parse::table::parse_text;

    /// A client port that is open to other machines must not let them destroy the cluster.
    #[test]
    fn without_a_password_only_local_clients_change_the_cluster() {
        let open = Access::default();
        let [near, far] = [true, false].map(|is_local| open.initial_permission(is_local));
        let [detach, set] = ["raft.detach 3", "set a 1"].map(|text| parse_text(text).unwrap());
        assert_eq!(near.check(&detach), Ok(()));
        assert!(far.check(&detach).unwrap_err().starts_with("DENIED "));
        assert_eq!(far.check(&set), Ok(()));
        let trusting = Access {
            open_orders: true,
            ..open
        };
        assert_eq!(trusting.initial_permission(false).check(&detach), Ok(()));
    }
}
