//! The secret that all nodes of a cluster share, and the TLS sessions that prove it.
//!
//! The 32 bytes of a secret are an Ed25519 private key (RFC 8032). Both ends of a TLS 1.3 connection
//! present its public key in place of a certificate (RFC 7250), and accept no other key.
//!
//! Invariant: a stranger sees the public key, and neither sends nor receives any data.

use std::collections::BTreeSet;
use std::path::Path;
use std::str::FromStr;
use std::sync::Arc;
use std::{fmt, io};

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{AlwaysResolvesClientRawPublicKeys, Resumption};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls13_signature_with_raw_key};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{Acceptor, AlwaysResolvesServerRawPublicKeys};
use rustls::sign::CertifiedKey;
use rustls::{
    CertificateError, ClientConfig, ClientConnection, DigitallySignedStruct, DistinguishedName,
    PeerIncompatible, ServerConfig, ServerConnection, SignatureScheme, version,
};

use super::provider;
use super::session::TlsSession;
use crate::error::credentials::CredentialError;
use crate::text::{read_text, trimmed};

const SECRET_BYTES: usize = 32;
/// Random bytes have fewer different values in less than one of 2⁵⁰ secrets.
const DIFFERENT_BYTES_MIN: usize = 16;
/// The bytes before an Ed25519 private key in PKCS#8 (RFC 8410, section 7).
const PKCS8_PREFIX: [u8; 16] = [
    0x30, 0x2e, 0x02, 0x01, 0x00, 0x30, 0x05, 0x06, 0x03, 0x2b, 0x65, 0x70, 0x04, 0x22, 0x04, 0x20,
];

/// The secret with which the nodes of a cluster authenticate each other and encrypt their
/// connections. Every holder can act as any node, so clients get a [`Password`](crate::Password)
/// instead.
///
/// It is 32 random bytes, written as 64 hexadecimal digits. `raft-kv secret FILE` creates one, and
/// so does `openssl rand -hex 32`.
///
/// ```no_run
/// use raft_threaded::{Secret, ServerOptions};
///
/// let mut options = ServerOptions::new("data", "0.0.0.0:7101".parse()?);
/// options.secret = Some(Secret::from_file("secret")?);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone)]
pub struct Secret {
    pub(crate) key: Arc<SecretKey>,
    pub(crate) round: SecretRound,
    pub(crate) old: Option<Arc<SecretKey>>,
}

/// The rounds in which a running cluster gets a new [`Secret`]. Each is a rolling restart of all
/// nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SecretRound {
    /// The node accepts both the old way and the new secret, and dials in the old way.
    Accept,
    /// The node accepts both, and dials with the new secret.
    Dial,
    /// The node uses only the new secret.
    Require,
}

impl Secret {
    /// Reads a secret from a text file. Later changes of the file have no effect.
    ///
    /// # Errors
    ///
    /// If the file cannot be read, or has anything but 64 random hexadecimal digits.
    pub fn from_file(file: impl AsRef<Path>) -> Result<Self, CredentialError> {
        let file = file.as_ref();
        let unreadable = |error| CredentialError::Unreadable {
            what: "secret",
            file: file.to_path_buf(),
            error,
        };
        let text = read_text(file).map_err(unreadable)?;
        text.parse()
            .map_err(|error| unreadable(io::Error::new(io::ErrorKind::InvalidData, error)))
    }

    /// Returns this secret for one round of its introduction into a running cluster.
    ///
    /// `old` is the secret that it replaces. With `None`, it replaces the certificates of the node
    /// if there are any, and otherwise plain connections, which need a trusted network.
    #[must_use]
    pub fn in_round(self, round: SecretRound, old: Option<Self>) -> Self {
        Self {
            key: self.key,
            round,
            old: old.map(|old| old.key),
        }
    }

    /// Returns the texts of the new and the old secret.
    pub(crate) fn texts(&self) -> impl Iterator<Item = &str> {
        let keys = [Some(&self.key), self.old.as_ref()];
        keys.into_iter().flatten().map(|key| key.text.as_str())
    }
}

impl FromStr for Secret {
    type Err = CredentialError;

    fn from_str(text: &str) -> Result<Self, CredentialError> {
        let text = trimmed(text);
        let bytes = decode(text).map_err(|found| CredentialError::InvalidSecret { found })?;
        let key = SecretKey::new(text, &bytes);
        let key = key.unwrap_or_else(|error| unreachable!("any 32 bytes are a key: {error}"));
        Ok(Self {
            key: Arc::new(key),
            round: SecretRound::Require,
            old: None,
        })
    }
}

/// Hides the secret, so that it does not appear in logs.
impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut fields = f.debug_struct("Secret");
        fields.field("round", &self.round).finish_non_exhaustive()
    }
}

/// Returns the bytes of a secret, or a description of the text that does not reveal it.
fn decode(text: &str) -> Result<Vec<u8>, String> {
    let digit = |digit: char| u8::try_from(digit.to_digit(16)?).ok();
    let digits: Option<Vec<u8>> = text.chars().map(digit).collect();
    let digits = digits.ok_or("other characters")?;
    if digits.len() != 2 * SECRET_BYTES {
        return Err(format!("{} digits", digits.len()));
    }
    let pairs = digits.chunks(2);
    let bytes: Vec<u8> = pairs.map(|pair| pair[0] * 16 + pair[1]).collect();
    // Strangers see the public key, so they can try guesses without contacting a node.
    if BTreeSet::from_iter(&bytes).len() < DIFFERENT_BYTES_MIN {
        return Err("digits that repeat".to_string());
    }
    Ok(bytes)
}

/// The TLS configurations of one secret.
pub(crate) struct SecretKey {
    text: String,
    /// The server name by which a dialer says which secret it uses. It is a part of the public key.
    name: ServerName<'static>,
    dials: Arc<ClientConfig>,
    accepts: Arc<ServerConfig>,
}

impl SecretKey {
    fn new(text: &str, bytes: &[u8]) -> Result<Self, Box<dyn std::error::Error>> {
        let provider = provider();
        let private = PrivateKeyDer::Pkcs8([&PKCS8_PREFIX, bytes].concat().into());
        let private = provider.key_provider.load_private_key(private)?;
        let public = private.public_key().ok_or("no public key")?.to_vec();
        let end = public.last_chunk().ok_or("a short public key")?;
        let name = format!("raft-secret-{:016x}", u64::from_le_bytes(*end));
        let public = CertificateDer::from(public);
        let same_key = Arc::new(SameKey {
            public: public.clone(),
            algorithms: provider.signature_verification_algorithms,
        });
        let own = Arc::new(CertifiedKey::new(vec![public], private));

        let mut dials = ClientConfig::builder_with_provider(Arc::clone(&provider))
            .with_protocol_versions(&[&version::TLS13])?
            .dangerous()
            .with_custom_certificate_verifier(same_key.clone())
            .with_client_cert_resolver(Arc::new(AlwaysResolvesClientRawPublicKeys::new(
                Arc::clone(&own),
            )));
        let mut accepts = ServerConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&version::TLS13])?
            .with_client_cert_verifier(same_key)
            .with_cert_resolver(Arc::new(AlwaysResolvesServerRawPublicKeys::new(own)));
        // Connections last long, so each proves the secret itself.
        dials.resumption = Resumption::disabled();
        accepts.send_tls13_tickets = 0;
        Ok(Self {
            text: text.to_string(),
            name: name.try_into()?,
            dials: Arc::new(dials),
            accepts: Arc::new(accepts),
        })
    }

    pub(crate) fn dial(&self) -> io::Result<TlsSession> {
        let connection = ClientConnection::new(Arc::clone(&self.dials), self.name.clone());
        TlsSession::with_secret(connection)
    }

    pub(crate) fn accept(&self) -> io::Result<TlsSession> {
        TlsSession::with_secret(ServerConnection::new(Arc::clone(&self.accepts)))
    }

    /// Returns whether the first bytes of a connection ask for this secret; `None` if there are too
    /// few to tell.
    pub(crate) fn is_asked_for(&self, mut first: &[u8]) -> Option<bool> {
        let mut acceptor = Acceptor::default();
        acceptor.read_tls(&mut first).ok()?;
        match acceptor.accept() {
            Ok(accepted) => {
                let name = self.name.to_str();
                Some(accepted?.client_hello().server_name() == Some(&name))
            }
            Err(_) => Some(false),
        }
    }
}

/// Accepts a remote end that has the private key of this one.
#[derive(Debug)]
struct SameKey {
    public: CertificateDer<'static>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl SameKey {
    fn check_key(&self, presented: &CertificateDer<'_>) -> Result<(), rustls::Error> {
        if *presented == self.public {
            Ok(())
        } else {
            Err(CertificateError::ApplicationVerificationFailure.into())
        }
    }

    /// Anybody can present the public key, so only this check proves the secret.
    fn check_signature(
        &self,
        message: &[u8],
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        let public = self.public.as_ref().into();
        verify_tls13_signature_with_raw_key(message, &public, signature, &self.algorithms)
    }
}

/// Defines the methods that the verifiers of servers and of clients have in common.
macro_rules! signature_checks {
    () => {
        fn verify_tls12_signature(
            &self,
            _message: &[u8],
            _key: &CertificateDer<'_>,
            _signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, rustls::Error> {
            Err(PeerIncompatible::Tls12NotOffered.into())
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            _key: &CertificateDer<'_>,
            signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, rustls::Error> {
            self.check_signature(message, signature)
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            vec![SignatureScheme::ED25519]
        }

        fn requires_raw_public_keys(&self) -> bool {
            true
        }
    };
}

impl ServerCertVerifier for SameKey {
    fn verify_server_cert(
        &self,
        key: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _name: &ServerName<'_>,
        _ocsp_response: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        self.check_key(key)?;
        Ok(ServerCertVerified::assertion())
    }

    signature_checks!();
}

impl ClientCertVerifier for SameKey {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        key: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _now: UnixTime,
    ) -> Result<ClientCertVerified, rustls::Error> {
        self.check_key(key)?;
        Ok(ClientCertVerified::assertion())
    }

    signature_checks!();
}

#[cfg(test)]
#[path = "secret_tests.rs"]
mod tests;
