//! The settings that decide who may connect to a node, and the files that they name.

use std::path::{Path, PathBuf};

use raft_core::PeerList;
use raft_kv::Access;
use raft_threaded::text::STANDARD_INPUT;
use raft_threaded::{CredentialError, Password, Secret, SecretRound, TlsOptions};

use super::settings::{Round, Settings, unreadable};
use crate::failure::{Failure, not_understood};

impl Settings {
    /// Refuses standard input for several files: each line of a key would become a password.
    pub(super) fn check_standard_input(&self, config: Option<&PathBuf>) -> Result<(), Failure> {
        let is_input = |file: &PathBuf| file == Path::new(STANDARD_INPUT);
        let tls = [&self.tls_ca, &self.tls_cert, &self.tls_key];
        let readers = [
            config.is_some_and(is_input),
            self.require_pass_file.as_ref().is_some_and(is_input),
            self.secret_file.as_ref().is_some_and(is_input),
            self.old_secret_file.as_ref().is_some_and(is_input),
            // One PEM text may hold a certificate and its key.
            tls.into_iter().flatten().any(is_input),
        ];
        if readers.into_iter().filter(|reads| *reads).count() > 1 {
            return Err(not_understood(
                "only one file can come from standard input: use <(COMMAND) for the others",
            ));
        }
        Ok(())
    }

    /// Refuses a password that a list of peers would bypass, also on loopback. Any process at the
    /// address of a stopped node would be made a voter, and serve all data without the password.
    pub(super) fn check_listed_peers(&self, peers: Option<&PeerList>) -> Result<(), Failure> {
        let lists_others = peers.is_some_and(|list| list.iter().count() > 1);
        // Until the last round, peers also connect in the old way.
        let required_secret = match self.secret_round {
            Some(Round::Accept | Round::Dial) => &self.old_secret_file,
            Some(Round::Require) | None => &self.secret_file,
        };
        let is_protected = required_secret.is_some() || self.tls_ca.is_some();
        let is_open = lists_others && !is_protected && !self.trusted_network;
        if is_open && self.require_pass_file.is_some() {
            return Err(not_understood(
                "the password would protect nothing: any process at an address in --peers can \
                 become a node. Give all nodes the same --secret-file, which `raft-kv secret FILE` \
                 creates, or add --trusted-network until they require it",
            ));
        }
        Ok(())
    }

    /// Returns the access rules for clients; reads the password file.
    pub(super) fn access(&self) -> Result<Access, Failure> {
        let read = |file: &PathBuf| {
            Password::from_file(file).map_err(|error| {
                if let CredentialError::Unreadable { error: cause, .. } = &error {
                    unreadable(cause, error.to_string())
                } else {
                    not_understood(error.to_string())
                }
            })
        };
        Ok(Access {
            password: self.require_pass_file.as_ref().map(read).transpose()?,
            trusts_network: self.trusted_network,
            open_orders: self.open_orders,
        })
    }

    /// Returns the secret of the peers in its round; reads its files.
    pub(super) fn secret(&self) -> Result<Option<Secret>, Failure> {
        if self.old_secret_file.is_some() && self.secret_round.is_none() {
            return Err(not_understood(
                "which round? --old-secret-file needs --secret-round accept, dial or require",
            ));
        }
        let Some(file) = &self.secret_file else {
            if self.secret_round.is_some() {
                return Err(not_understood(
                    "which secret? --secret-round needs the new one as --secret-file",
                ));
            }
            return Ok(None);
        };
        let new = read_secret(file)?;
        let round = match self.secret_round {
            Some(Round::Accept) => SecretRound::Accept,
            Some(Round::Dial) => SecretRound::Dial,
            // The old file may be gone by now.
            Some(Round::Require) | None => return Ok(Some(new)),
        };
        let old = self.old_secret_file.as_deref().map(read_secret);
        Ok(Some(new.in_round(round, old.transpose()?)))
    }

    /// Returns the files for encryption, if it is enabled.
    pub(super) fn tls(&self) -> Result<Option<TlsOptions>, Failure> {
        match (&self.tls_ca, &self.tls_cert, &self.tls_key) {
            (None, None, None) => Ok(None),
            (Some(ca), Some(certificate), Some(key)) => Ok(Some(TlsOptions {
                ca: ca.clone(),
                certificate: certificate.clone(),
                key: key.clone(),
            })),
            _ => Err(not_understood(
                "encryption needs --tls-ca, --tls-cert and --tls-key: give all three or none",
            )),
        }
    }
}

fn read_secret(file: &Path) -> Result<Secret, Failure> {
    Secret::from_file(file).map_err(|error| {
        if let CredentialError::Unreadable { error: cause, .. } = &error {
            unreadable(cause, error.to_string())
        } else {
            not_understood(error.to_string())
        }
    })
}
