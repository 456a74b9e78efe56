//! The TLS keys of a node, and authentication of nodes.
//!
//! All nodes have certificates of the same authority. Peers authenticate each other: a node's certificate must be
//! valid for the name `raft-node-ID` with the id that it claims, so the key of one node cannot be used to impersonate
//! another. Clients also check the certificate, which is why it should be valid for the host name, too; clients have
//! no certificates. Peers that share a [`secret`] use that instead.
//!
//! Invariant: messages from peers are processed only after the peer has presented a valid certificate, or proved
//! the secret.

mod certificates;
mod pem;
mod secret;
mod session;

use std::io::{self, ErrorKind};
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use raft_core::NodeId;
use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::ClientCertVerifier;
use rustls::{
    CertificateError, ClientConfig, ClientConnection, Connection, DigitallySignedStruct,
    ServerConfig, ServerConnection, SignatureScheme, version,
};
use tracing::warn;

use self::certificates::{earliest_end, fingerprint, roots_of, start_of};
use self::pem::{read_certificates, read_key};
pub(crate) use self::secret::SecretKey;
pub use self::secret::{Secret, SecretRound};
pub(crate) use self::session::TlsSession;
use self::session::{PeerRefusal, explain, explain_at_port, explain_to_client, plain_name};
use crate::error::StartError;
use crate::net::watched_file::{Reloaded, Source};
use crate::status::CertificateStatus;

/// The files with a node's keys and certificates, in PEM format. A change is loaded within a second, and applies to
/// new connections.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TlsOptions {
    /// The certificates of the authority. Use a separate authority for each cluster: every holder of one of its
    /// certificates may act as a node.
    pub ca: PathBuf,
    /// The node's certificate, followed by any intermediate certificates. It must be valid for the name
    /// `raft-node-ID`, and for the host's names if clients connect with TLS. If it restricts its use, it must allow
    /// both server and client authentication. Beside a [`Secret`], only clients check it.
    pub certificate: PathBuf,
    /// The certificate's private key.
    pub key: PathBuf,
}

const OWN_EXPIRED: &str = "it has expired: renew it, or correct the clock";

/// The start of the name for which the certificate of a node must be valid.
const NODE_NAME: &str = "raft-node-";

/// Returns the name for which the certificate of a node must be valid.
fn name_of(node: NodeId) -> ServerName<'static> {
    let name = ServerName::try_from(format!("{NODE_NAME}{node}"));
    name.unwrap_or_else(|_| unreachable!("letters, digits and hyphens form a valid name"))
}

/// A node's keys, reloaded when the files change.
pub(crate) struct Keys {
    files: Arc<Reloaded<KeyFiles>>,
}

struct KeyFiles {
    options: TlsOptions,
    /// The node that the certificate authenticates to its peers; `None` if only clients see it.
    node: Option<NodeId>,
}

#[derive(Clone)]
struct Configs {
    dials: Arc<ClientConfig>,
    inquires: Arc<ClientConfig>,
    accepts_peers: Arc<ServerConfig>,
    accepts_clients: Arc<ServerConfig>,
    /// Returns why other nodes would refuse the certificate now.
    refusal: Arc<dyn Fn() -> Option<String> + Send + Sync>,
    /// The latest refusal by a peer since this certificate is in use.
    refused: Arc<PeerRefusal>,
    fingerprint: Option<String>,
    /// When the node's certificate becomes valid, in seconds since 1970.
    valid_from: Option<u64>,
    /// When the node's certificate and those of the authorities expire, in seconds since 1970.
    expires: Option<u64>,
    authority_expires: Option<u64>,
}

impl TlsOptions {
    /// Loads the files. Peers check them only if there is a `node`.
    pub(crate) fn keys(&self, node: Option<NodeId>) -> Result<Keys, StartError> {
        let options = self.clone();
        let files = KeyFiles { options, node };
        let keys = Keys {
            files: Reloaded::new(files)?,
        };
        if node.is_some()
            && let Some(error) = (keys.configs().refusal)()
        {
            warn!(
                error,
                "other nodes will refuse the certificate of this node"
            );
        }
        Ok(keys)
    }

    fn configs(&self, node: Option<NodeId>) -> Result<Configs, StartError> {
        let wrong = |file: &Path, error: String| StartError::Tls {
            file: file.to_path_buf(),
            error,
        };
        let authorities = read_certificates(&self.ca).map_err(|error| wrong(&self.ca, error))?;
        let roots = roots_of(&authorities).map_err(|error| wrong(&self.ca, error))?;
        let roots = Arc::new(roots);
        let chain = read_certificates(&self.certificate)
            .map_err(|error| wrong(&self.certificate, error))?;
        let key = read_key(&self.key).map_err(|error| wrong(&self.key, error))?;
        let unfit = |error: rustls::Error| {
            let file = self.certificate.display();
            let error = format!("it cannot be used with the first certificate in {file}: {error}");
            wrong(&self.key, error)
        };
        let distrusted = |error: String| wrong(&self.ca, error);
        let provider = provider();
        let peers = &[&version::TLS13][..];

        let client = |verifier: Option<Arc<dyn ServerCertVerifier>>| {
            let client = ClientConfig::builder_with_provider(Arc::clone(&provider))
                .with_protocol_versions(peers)
                .map_err(unfit)?;
            let client = match verifier {
                None => client.with_root_certificates(Arc::clone(&roots)),
                Some(verifier) => client
                    .dangerous()
                    .with_custom_certificate_verifier(verifier),
            };
            let client = client.with_client_auth_cert(chain.clone(), key.clone_key());
            Ok::<_, StartError>(Arc::new(client.map_err(unfit)?))
        };
        let any_node =
            WebPkiServerVerifier::builder_with_provider(Arc::clone(&roots), Arc::clone(&provider));
        let any_node = any_node.build().map_err(|e| distrusted(e.to_string()))?;
        let expires = earliest_end(&any_node, &chain);
        let valid_from = chain.first().and_then(|own| start_of(&any_node, own));
        let fingerprint = chain.first().and_then(fingerprint);
        let authority_expires = earliest_end(&any_node, &authorities);
        let nodes =
            WebPkiClientVerifier::builder_with_provider(Arc::clone(&roots), Arc::clone(&provider));
        let nodes = nodes.build().map_err(|e| distrusted(e.to_string()))?;
        let own = (chain.clone(), Arc::clone(&any_node), Arc::clone(&nodes));
        let ca = self.ca.clone();
        let refusal = move || {
            let Some(node) = node else {
                return has_passed(expires).then(|| OWN_EXPIRED.to_string());
            };
            let (chain, as_server, as_client) = &own;
            let error = check_own(chain, as_server, &**as_client, node).err()?;
            Some(explain_own(error, &ca))
        };
        let accepts_peers = ServerConfig::builder_with_provider(Arc::clone(&provider))
            .with_protocol_versions(peers)
            .map_err(unfit)?
            .with_client_cert_verifier(nodes)
            .with_single_cert(chain.clone(), key.clone_key())
            .map_err(unfit)?;
        let accepts_clients = ServerConfig::builder_with_provider(Arc::clone(&provider))
            .with_safe_default_protocol_versions()
            .map_err(unfit)?
            .with_no_client_auth()
            .with_single_cert(chain.clone(), key.clone_key())
            .map_err(unfit)?;
        let nameless = Nameless {
            verifier: any_node,
            accepts: is_any,
        };
        Ok(Configs {
            dials: client(None)?,
            inquires: client(Some(Arc::new(nameless)))?,
            accepts_peers: Arc::new(accepts_peers),
            accepts_clients: Arc::new(accepts_clients),
            refusal: Arc::new(refusal),
            refused: Arc::default(),
            fingerprint,
            valid_from,
            expires,
            authority_expires,
        })
    }
}

#[expect(
    deprecated,
    reason = "ring has no post-quantum algorithms; aws-lc-rs has them, but needs cmake and takes a minute to build"
)]
fn provider() -> Arc<CryptoProvider> {
    Arc::new(rustls::crypto::ring::default_provider())
}

/// Returns whether a time, in seconds since 1970, is known and in the past.
fn has_passed(time: Option<u64>) -> bool {
    time.is_some_and(|time| time < UnixTime::now().as_secs())
}

/// Checks the certificate of this node as other nodes do when they connect to it and when it connects to them.
fn check_own(
    chain: &[CertificateDer<'_>],
    as_server: &WebPkiServerVerifier,
    as_client: &dyn ClientCertVerifier,
    node: NodeId,
) -> Result<(), rustls::Error> {
    let (own, others) = chain
        .split_first()
        .ok_or(rustls::Error::NoCertificatesPresented)?;
    let now = UnixTime::now();
    as_server.verify_server_cert(own, others, &name_of(node), &[], now)?;
    as_client.verify_client_cert(own, others, now).map(drop)
}

/// Explains why other nodes refuse the certificate of this node.
fn explain_own(error: rustls::Error, ca: &Path) -> String {
    let rustls::Error::InvalidCertificate(why) = &error else {
        return explain(error).to_string();
    };
    if let CertificateError::UnknownIssuer | CertificateError::BadSignature = why {
        format!("no authority in {} has signed it", ca.display())
    } else if let CertificateError::Expired | CertificateError::ExpiredContext { .. } = why {
        OWN_EXPIRED.to_string()
    } else {
        explain(error).to_string()
    }
}

impl Source for KeyFiles {
    type Value = Configs;
    type Error = StartError;

    const NAME: &'static str = "TLS keys";

    fn files(&self) -> Vec<&Path> {
        let options = &self.options;
        vec![&options.ca, &options.certificate, &options.key]
    }

    fn read(&self) -> Result<Configs, StartError> {
        self.options.configs(self.node)
    }

    /// Keeps a valid certificate until the next valid one. If other nodes refuse the present one already, only clients
    /// use it, and any other may replace it.
    fn check(&self, present: &Configs, new: &Configs) -> Result<(), StartError> {
        match (new.refusal)() {
            Some(refusal) if (present.refusal)().is_none() => Err(StartError::Tls {
                file: self.options.certificate.clone(),
                error: format!("other nodes would refuse it: {refusal}"),
            }),
            Some(_) | None => Ok(()),
        }
    }
}

impl Keys {
    fn configs(&self) -> Configs {
        self.files.get()
    }

    /// Checks the certificates in use, and describes changed files that are not used.
    pub(crate) fn status(&self) -> CertificateStatus {
        let configs = self.configs();
        let unused = self.files.unused();
        let value = unused.as_ref().and_then(|unused| unused.value.as_ref());
        CertificateStatus {
            fingerprint: configs.fingerprint,
            valid_from: configs.valid_from,
            expires: configs.expires,
            expired: has_passed(configs.expires),
            authority_expires: configs.authority_expires,
            refusal: (configs.refusal)(),
            refused_by_peer: configs.refused.latest(),
            isolation: None,
            unused_expires: value.and_then(|unused| unused.expires),
            unused: unused.map(|unused| unused.error),
        }
    }

    pub(crate) fn dial(&self, node: NodeId) -> io::Result<TlsSession> {
        let Configs { dials, refused, .. } = self.configs();
        with_peer(ClientConnection::new(dials, name_of(node)), refused)
    }

    /// Creates a session with any node. Its id is checked after it has answered.
    pub(crate) fn inquire(&self) -> io::Result<TlsSession> {
        let connection = ClientConnection::new(self.configs().inquires, name_of(NodeId(0)));
        connection.map(TlsSession::new).map_err(explain)
    }

    pub(crate) fn accept_peer(&self) -> io::Result<TlsSession> {
        let configs = self.configs();
        with_peer(
            ServerConnection::new(configs.accepts_peers),
            configs.refused,
        )
    }

    pub(crate) fn accept_client(&self) -> io::Result<TlsSession> {
        let connection = ServerConnection::new(self.configs().accepts_clients);
        let mut session = connection.map(TlsSession::new).map_err(explain)?;
        session.explain = explain_at_port;
        Ok(session)
    }
}

/// Creates a session with a peer, whose refusals are recorded.
fn with_peer(
    connection: Result<impl Into<Connection>, rustls::Error>,
    refusals: Arc<PeerRefusal>,
) -> io::Result<TlsSession> {
    let mut session = connection.map(TlsSession::new).map_err(explain)?;
    session.refusals = Some(refusals);
    Ok(session)
}

/// Creates the session of a client that authenticates the server by an authority and a host name.
pub(crate) fn client_session(ca: &Path, host: &str) -> io::Result<TlsSession> {
    let invalid = |error: String| io::Error::new(ErrorKind::InvalidInput, error);
    let roots = read_certificates(ca).and_then(|authorities| roots_of(&authorities));
    let roots = roots.map_err(|error| invalid(format!("{}: {error}", ca.display())))?;
    let verifier = WebPkiServerVerifier::builder_with_provider(roots.into(), provider());
    let verifier = verifier
        .build()
        .map_err(|error| invalid(error.to_string()))?;
    let verifier: Arc<dyn ServerCertVerifier> = if is_here(host) {
        let accepts = is_node;
        Arc::new(Nameless { verifier, accepts })
    } else {
        verifier
    };
    let config = ClientConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()
        .map_err(explain)?
        .dangerous()
        .with_custom_certificate_verifier(verifier)
        .with_no_client_auth();
    let host = ServerName::try_from(host.to_string())
        .map_err(|_| invalid(format!("{host} is not a valid name for a certificate")))?;
    let connection = ClientConnection::new(Arc::new(config), host);
    let mut session = connection.map(TlsSession::new).map_err(explain)?;
    session.explain = explain_to_client;
    Ok(session)
}

/// Whether a host is this machine. Its nodes need no certificate for an address that every machine has.
fn is_here(host: &str) -> bool {
    let address = host.parse::<IpAddr>();
    host == "localhost" || address.is_ok_and(|address| address.is_loopback())
}

/// Accepts certificates of the authority that are valid for other names, if `accepts` allows these names.
#[derive(Debug)]
struct Nameless {
    verifier: Arc<WebPkiServerVerifier>,
    accepts: fn(&[String]) -> bool,
}

const fn is_any(_names: &[String]) -> bool {
    true
}

fn is_node(names: &[String]) -> bool {
    let mut names = names.iter().map(|name| plain_name(name));
    names.any(|name| name.starts_with(NODE_NAME))
}

impl ServerCertVerifier for Nameless {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let verified = self.verifier.verify_server_cert(
            end_entity,
            intermediates,
            server_name,
            ocsp_response,
            now,
        );
        match verified {
            // The name is checked last, so the certificate is otherwise valid.
            Err(rustls::Error::InvalidCertificate(CertificateError::NotValidForNameContext {
                presented,
                ..
            })) if (self.accepts)(&presented) => Ok(ServerCertVerified::assertion()),
            verified => verified,
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.verifier.verify_tls12_signature(message, cert, dss)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.verifier.verify_tls13_signature(message, cert, dss)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.verifier.supported_verify_schemes()
    }
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, SystemTime};

    use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair};

    use rustls::AlertDescription;

    use super::*;

    /// Files with a certificate of node 1 and its authority.
    struct Files {
        _folder: tempfile::TempDir,
        options: TlsOptions,
        issuer: Issuer<'static, KeyPair>,
    }

    impl Files {
        fn new() -> Self {
            let folder = tempfile::tempdir().unwrap();
            let file = |name| folder.path().join(name);
            let options = TlsOptions {
                ca: file("ca.pem"),
                certificate: file("node.pem"),
                key: file("node.key"),
            };
            let key = KeyPair::generate().unwrap();
            let mut params = CertificateParams::new(Vec::new()).unwrap();
            params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
            std::fs::write(&options.ca, params.self_signed(&key).unwrap().pem()).unwrap();
            Self {
                _folder: folder,
                options,
                issuer: Issuer::new(params, key),
            }
        }

        /// Replaces the certificate by one that is valid for `name` until `year`. The files get the time `written`.
        fn certify(&self, issuer: &Issuer<'_, KeyPair>, name: &str, year: i32, written: u64) {
            let mut params = CertificateParams::new([name.to_string()]).unwrap();
            params.not_after = rcgen::date_time_ymd(year, 1, 1);
            let key = KeyPair::generate().unwrap();
            let certificate = params.signed_by(&key, issuer).unwrap().pem();
            for (path, pem) in [
                (&self.options.certificate, certificate),
                (&self.options.key, key.serialize_pem()),
            ] {
                std::fs::write(path, pem).unwrap();
                let file = std::fs::File::options().write(true).open(path).unwrap();
                let written = SystemTime::UNIX_EPOCH + Duration::from_secs(written);
                file.set_modified(written).unwrap();
            }
        }
    }

    /// Returns the keys in use after a check of the files.
    fn used(keys: &Keys) -> Arc<ClientConfig> {
        keys.files.refresh();
        keys.files.get().dials
    }

    /// Regression: a new certificate that was made for another node, or by another authority, replaced a valid one, and
    /// all other nodes refused this node from then on.
    #[test]
    fn an_invalid_certificate_does_not_replace_a_valid_one() {
        let files = Files::new();
        let other = Files::new();
        files.certify(&files.issuer, "raft-node-1", 4000, 1);
        let keys = files.options.keys(Some(NodeId(1))).unwrap();
        let first = used(&keys);
        for (checks, issuer, name, year, reason) in [
            (2, &other.issuer, "raft-node-1", 4000, "no authority in "),
            (3, &files.issuer, "raft-node-2", 4000, "for raft-node-2"),
            (4, &files.issuer, "raft-node-1", 2001, "has expired"),
        ] {
            files.certify(issuer, name, year, checks);
            let refusal = files.options.configs(Some(NodeId(1))).unwrap();
            let refusal = (refusal.refusal)().unwrap();
            assert!(refusal.contains(reason), "{refusal}");
            assert!(Arc::ptr_eq(&used(&keys), &first), "{refusal}");
        }
        let status = keys.status();
        assert_eq!(
            (status.expires, status.unused_expires),
            (Some(64060588800), Some(978307200))
        );
        assert!(status.unused.unwrap().contains("has expired"));
        files.certify(&files.issuer, "raft-node-1", 4001, 5);
        assert!(!Arc::ptr_eq(&used(&keys), &first));
        let status = keys.status();
        assert_eq!((status.expires, status.unused), (Some(64092211200), None));
        assert_eq!(
            status.authority_expires,
            Some(67090118400),
            "the default of the library"
        );
    }

    /// The only node of a cluster needs a certificate for its clients alone.
    #[test]
    fn a_certificate_for_clients_only_can_be_renewed() {
        let files = Files::new();
        files.certify(&files.issuer, "db1", 4000, 1);
        let keys = files.options.keys(Some(NodeId(1))).unwrap();
        let first = used(&keys);
        files.certify(&files.issuer, "db1", 4001, 2);
        assert!(!Arc::ptr_eq(&used(&keys), &first));
    }

    #[test]
    fn beside_a_secret_a_certificate_needs_neither_the_name_of_the_node_nor_its_authority() {
        let files = Files::new();
        files.certify(&Files::new().issuer, "db1", 4000, 1);
        let keys = files.options.keys(None).unwrap();
        assert_eq!(keys.status().refusal, None);
        let first = used(&keys);
        files.certify(&files.issuer, "db1", 2001, 2);
        assert!(Arc::ptr_eq(&used(&keys), &first));
        assert!(keys.status().unused.unwrap().contains("has expired"));
    }

    /// Regression: after a renewal, `status` still reported that peers refused the certificate, which they did not know.
    #[test]
    fn a_refusal_applies_only_to_the_presented_certificate() {
        let files = Files::new();
        files.certify(&files.issuer, "raft-node-1", 4000, 1);
        let keys = files.options.keys(Some(NodeId(1))).unwrap();
        let session = keys.dial(NodeId(2)).unwrap();
        let refuse = |session: &TlsSession| {
            let refusals = session.refusals.as_ref().unwrap();
            refusals.note(AlertDescription::CertificateExpired);
        };
        refuse(&session);
        let before = keys.status();
        assert_eq!(before.refused_by_peer.unwrap(), "CertificateExpired");
        files.certify(&files.issuer, "raft-node-1", 4001, 2);
        used(&keys);
        // A connection from before the renewal fails.
        refuse(&session);
        let after = keys.status();
        assert_eq!(after.refused_by_peer, None);
        assert_ne!(after.fingerprint, before.fingerprint);
        refuse(&keys.accept_peer().unwrap());
        assert!(keys.status().refused_by_peer.is_some());
    }
}
