//! Whether new connections with other nodes succeed after the TLS files of this node have changed.
//!
//! The open connections do not show it: they were authenticated with the previous files, and can last for months.

use std::net::TcpStream;
use std::time::Duration;

use super::who_is::{AskError, ask};
use crate::net::certificate_expiry::EXPIRED;
use crate::net::security::Security;
use crate::status::CertificateStatus;

/// Time limit for connecting to a node, and for its answer.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// The result of the latest attempt to connect with changed files.
#[derive(Debug, Default)]
pub(crate) struct Reconnection {
    /// The fingerprint of the certificate, and the expiry of the authorities.
    files: Option<(Option<String>, Option<u64>)>,
    failure: Option<String>,
}

impl Reconnection {
    /// Returns why no other node accepts a new connection, if the files have changed and none does. Connects to other
    /// nodes after each change, and again until one accepts it.
    pub(crate) fn why_not(
        &mut self,
        certificates: &CertificateStatus,
        security: &Security,
    ) -> Option<String> {
        let files = (
            certificates.fingerprint.clone(),
            certificates.authority_expires,
        );
        let have_changed = self.files.as_ref().is_some_and(|before| *before != files);
        self.files = Some(files);
        if have_changed || self.failure.is_some() {
            for address in security.peers() {
                let stream = TcpStream::connect_timeout(&address, PROBE_TIMEOUT);
                let stream = stream.map_err(AskError::from);
                match stream.and_then(|stream| ask(stream, security, PROBE_TIMEOUT)) {
                    Ok(_) => {
                        self.failure = None;
                        break;
                    }
                    Err(AskError::Strange(reason) | AskError::Untrusted(reason))
                        if reason != EXPIRED =>
                    {
                        self.failure = Some(reason);
                    }
                    // A node that does not run, or whose own certificate has expired, says nothing about the files.
                    Err(AskError::Strange(_) | AskError::Untrusted(_) | AskError::Io(_)) => {}
                }
            }
        }
        self.failure.clone()
    }
}
