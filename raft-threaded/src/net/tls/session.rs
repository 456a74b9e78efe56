//! An encrypted connection, and messages for the errors that end one.

use std::io::{self, ErrorKind, IoSlice, Read, Write};
use std::sync::{Arc, Mutex};

use raft_core::{NodeId, Span, Time};
use rustls::client::verify_server_name;
use rustls::server::ParsedCertificate;
use rustls::{AlertDescription, CertificateError, Connection, InvalidMessage};

use super::name_of;
use crate::error::advice::Advised;
use crate::mutex::lock;
use crate::net::certificate_expiry::{EXPIRED, NO_CERTIFICATE};
use crate::os::clock;

/// The time for which a refusal by a peer is reported. A refused node connects again every second.
const REFUSAL_REPORTED: Span = Span::from_millis(3_000);

/// The latest refusal of this node's certificate by a peer.
#[derive(Debug, Default)]
pub(super) struct PeerRefusal(Mutex<Option<(Time, AlertDescription)>>);

impl PeerRefusal {
    pub(super) fn note(&self, alert: AlertDescription) {
        *lock(&self.0) = Some((clock::now(), alert));
    }

    pub(super) fn latest(&self) -> Option<String> {
        let (at, alert) = (*lock(&self.0))?;
        (clock::now() < at + REFUSAL_REPORTED).then(|| format!("{alert:?}"))
    }
}

/// Returns whether the error means that the remote end does not use TLS.
const fn is_plain(error: &rustls::Error) -> bool {
    matches!(
        error,
        rustls::Error::InvalidMessage(
            InvalidMessage::InvalidContentType | InvalidMessage::UnknownProtocolVersion
        )
    )
}

/// Converts an error into a message for operators.
#[expect(
    clippy::wildcard_enum_match_arm,
    reason = "all other errors keep the message of the library"
)]
pub(super) fn explain(error: rustls::Error) -> io::Error {
    let sentence = match &error {
        rustls::Error::AlertReceived(AlertDescription::CertificateExpired) => {
            "the remote end rejects the certificate of this node, which has expired: renew it"
                .to_string()
        }
        rustls::Error::AlertReceived(alert) => {
            format!("the remote end rejected the certificate or the TLS parameters: {alert:?}")
        }
        error if is_plain(error) => format!(
            "expected a TLS connection, received plain data: start all nodes with {}, or none",
            Advised::Encrypt
        ),
        // The messages of the library contain a number of seconds, which would defeat the deduplication of log lines.
        rustls::Error::InvalidCertificate(
            CertificateError::Expired | CertificateError::ExpiredContext { .. },
        ) => EXPIRED.to_string(),
        rustls::Error::InvalidCertificate(
            CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. },
        ) => "the certificate is not valid yet: check the clocks of both machines".to_string(),
        rustls::Error::NoCertificatesPresented => NO_CERTIFICATE.to_string(),
        rustls::Error::InvalidCertificate(
            CertificateError::UnknownIssuer | CertificateError::BadSignature,
        ) => "no trusted authority has signed the certificate".to_string(),
        error => match misnamed(error) {
            Some(names) => format!("the certificate is {names}"),
            None => error.to_string(),
        },
    };
    io::Error::new(ErrorKind::InvalidData, sentence)
}

/// Describes the expected name and those in the certificate, if the error is that they differ.
fn misnamed(error: &rustls::Error) -> Option<String> {
    let rustls::Error::InvalidCertificate(CertificateError::NotValidForNameContext {
        expected,
        presented,
    }) = error
    else {
        return None;
    };
    let names: Vec<&str> = presented.iter().map(|name| plain_name(name)).collect();
    let found = match &names[..] {
        [] => "it has no names (subjectAltName)".to_string(),
        names => format!("it is valid for {}", names.join(", ")),
    };
    Some(format!("not valid for {}: {found}", expected.to_str()))
}

/// Returns the name in a text like `DnsName("db1")` or `IpAddress(127.0.0.1)`, as the library describes it.
pub(super) fn plain_name(described: &str) -> &str {
    let inner = described.split_once('(');
    let inner = inner.and_then(|(_, rest)| rest.strip_suffix(')'));
    inner.unwrap_or(described).trim_matches('"')
}

/// Converts an error of the connection to a server into a message for its client.
pub(super) fn explain_to_client(error: rustls::Error) -> io::Error {
    if is_plain(&error) {
        let sentence =
            "the server does not use TLS: connect without an authority, or to its port for clients";
        return io::Error::new(ErrorKind::InvalidData, sentence);
    }
    if error == rustls::Error::AlertReceived(AlertDescription::CertificateRequired) {
        let sentence =
            "the server asks for the certificate of a node: this is not its port for clients";
        return io::Error::new(ErrorKind::PermissionDenied, sentence);
    }
    explain(error)
}

/// Converts an error of a client's connection into a message for the client.
pub(super) fn explain_at_port(error: rustls::Error) -> io::Error {
    if is_plain(&error) {
        let sentence = "the client does not use TLS: give it the file of the authority (`RemoteOptions::tls_ca`)";
        return io::Error::new(ErrorKind::InvalidData, sentence);
    }
    explain(error)
}

/// Converts an error of a connection that has to prove the secret into a message for operators.
#[expect(
    clippy::wildcard_enum_match_arm,
    reason = "all other errors keep the message of the library"
)]
fn explain_with_secret(error: rustls::Error) -> io::Error {
    let sentence = match &error {
        rustls::Error::AlertReceived(AlertDescription::AccessDenied)
        | rustls::Error::InvalidCertificate(CertificateError::ApplicationVerificationFailure) => {
            "the two nodes have different secrets".to_string()
        }
        error if is_plain(error) => "only one of the two nodes uses a secret".to_string(),
        error => format!("the remote end does not use the secret: {error}"),
    };
    io::Error::new(ErrorKind::InvalidData, sentence)
}

/// An encrypted connection.
#[derive(Debug)]
pub(crate) struct TlsSession {
    connection: Box<Connection>,
    pub(super) explain: fn(rustls::Error) -> io::Error,
    /// Records refusals of this node's certificate, if the remote end is a peer.
    pub(super) refusals: Option<Arc<PeerRefusal>>,
    /// The remote end proves the secret of the cluster, and has no certificate.
    needs_secret: bool,
    /// The remote end does not use TLS, so nothing more is sent to it.
    is_plain: bool,
    /// The remote end refused the connection.
    is_refused: bool,
}

impl TlsSession {
    pub(super) fn new(connection: impl Into<Connection>) -> Self {
        Self {
            connection: Box::new(connection.into()),
            explain,
            refusals: None,
            needs_secret: false,
            is_plain: false,
            is_refused: false,
        }
    }

    pub(super) fn with_secret(
        connection: Result<impl Into<Connection>, rustls::Error>,
    ) -> io::Result<Self> {
        let mut session = connection.map(Self::new).map_err(explain_with_secret)?;
        session.explain = explain_with_secret;
        session.needs_secret = true;
        Ok(session)
    }

    /// Reads decrypted data, and continues the handshake if necessary.
    pub(crate) fn read(
        &mut self,
        socket: &mut (impl Read + Write),
        buffer: &mut [u8],
    ) -> io::Result<usize> {
        loop {
            match self.connection.reader().read(buffer) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                // A killed process sends no `close_notify`: treat this as the end of the stream.
                Err(error) if error.kind() == ErrorKind::UnexpectedEof => return Ok(0),
                read => return read,
            }
            self.exchange(socket)?;
        }
    }

    /// Completes the handshake on a blocking socket.
    pub(crate) fn shake_hands(&mut self, socket: &mut (impl Read + Write)) -> io::Result<()> {
        while self.is_shaking_hands() {
            self.exchange(socket)?;
        }
        self.try_send(socket)
    }

    /// Sends as many pending records as the socket accepts.
    fn try_send(&mut self, socket: &mut impl Write) -> io::Result<()> {
        match self.send(socket) {
            Err(error) if error.kind() == ErrorKind::WouldBlock => Ok(()),
            sent => sent,
        }
    }

    pub(crate) const fn needs_secret(&self) -> bool {
        self.needs_secret
    }

    pub(crate) const fn found_plain_data(&self) -> bool {
        self.is_plain
    }

    pub(crate) const fn was_refused(&self) -> bool {
        self.is_refused
    }

    pub(crate) fn is_shaking_hands(&self) -> bool {
        self.connection.is_handshaking()
    }

    /// Sends pending TLS records and processes those that have arrived.
    fn exchange(&mut self, socket: &mut (impl Read + Write)) -> io::Result<()> {
        self.try_send(socket)?;
        if self.connection.read_tls(socket)? == 0 && self.is_shaking_hands() {
            return Err(ErrorKind::UnexpectedEof.into());
        }
        self.connection.process_new_packets().map_err(|error| {
            self.is_plain = is_plain(&error);
            if let rustls::Error::AlertReceived(alert) = &error {
                self.is_refused = true;
                if let Some(refusals) = &self.refusals {
                    refusals.note(*alert);
                }
            }
            // Try to send the TLS alert that describes the error.
            let _ = self.send(socket);
            (self.explain)(error)
        })?;
        Ok(())
    }

    /// Encrypts as much data as the buffer takes, and sends it. Data written during the handshake is sent when that
    /// is complete.
    pub(crate) fn write(
        &mut self,
        socket: &mut impl Write,
        parts: &[IoSlice<'_>],
    ) -> io::Result<usize> {
        self.send(socket)?;
        let taken = self.connection.writer().write_vectored(parts)?;
        self.try_send(socket)?;
        if taken == 0 && parts.iter().any(|part| !part.is_empty()) {
            return Err(ErrorKind::WouldBlock.into());
        }
        Ok(taken)
    }

    pub(crate) fn send(&mut self, socket: &mut impl Write) -> io::Result<()> {
        while self.has_unsent() {
            self.connection.write_tls(socket)?;
        }
        Ok(())
    }

    pub(crate) fn has_unsent(&self) -> bool {
        self.connection.wants_write() && !self.is_plain
    }

    pub(crate) fn say_goodbye(&mut self) {
        self.connection.send_close_notify();
    }

    pub(crate) fn check_node(&self, node: NodeId) -> io::Result<()> {
        // The secret is the same for all nodes.
        if self.needs_secret {
            return Ok(());
        }
        let shown = self.connection.peer_certificates().and_then(<[_]>::first);
        let shown = shown.ok_or_else(|| io::Error::from(ErrorKind::PermissionDenied))?;
        let name = name_of(node);
        let checked = ParsedCertificate::try_from(shown)
            .and_then(|certificate| verify_server_name(&certificate, &name));
        checked.map_err(|error| {
            let names = misnamed(&error).unwrap_or_else(|| error.to_string());
            let sentence = format!("the certificate of node {node} is {names}");
            io::Error::new(ErrorKind::PermissionDenied, sentence)
        })
    }
}
