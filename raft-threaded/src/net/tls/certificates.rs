//! The validity and fingerprints of certificates, and the set of trusted authorities.

use std::time::Duration;

use raft_core::NodeId;
use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::ServerCertVerifier;
use rustls::crypto::ring::cipher_suite;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::{CertificateError, RootCertStore, SupportedCipherSuite};

use super::name_of;

pub(super) fn roots_of(authorities: &[CertificateDer<'static>]) -> Result<RootCertStore, String> {
    let mut roots = RootCertStore::empty();
    for (number, certificate) in (1..).zip(authorities) {
        let added = roots.add(certificate.clone());
        added.map_err(|error| format!("certificate {number} is damaged: {error}"))?;
    }
    Ok(roots)
}

/// Returns when the first of the certificates expires, in seconds since 1970.
pub(super) fn earliest_end(
    verifier: &WebPkiServerVerifier,
    certificates: &[CertificateDer<'_>],
) -> Option<u64> {
    // The library gives the end only in the error of a check at a later time. It checks the time first.
    let later = UnixTime::since_unix_epoch(Duration::from_secs(u64::MAX));
    let name = name_of(NodeId(0));
    let ends = certificates.iter().filter_map(|certificate| {
        let checked = verifier.verify_server_cert(certificate, &[], &name, &[], later);
        if let Err(rustls::Error::InvalidCertificate(CertificateError::ExpiredContext {
            not_after,
            ..
        })) = checked
        {
            Some(not_after.as_secs())
        } else {
            None
        }
    });
    ends.min()
}

/// Returns when a certificate becomes valid, in seconds since 1970.
pub(super) fn start_of(
    verifier: &WebPkiServerVerifier,
    certificate: &CertificateDer<'_>,
) -> Option<u64> {
    let earlier = UnixTime::since_unix_epoch(Duration::ZERO);
    let name = name_of(NodeId(0));
    let checked = verifier.verify_server_cert(certificate, &[], &name, &[], earlier);
    if let Err(rustls::Error::InvalidCertificate(CertificateError::NotValidYetContext {
        not_before,
        ..
    })) = checked
    {
        Some(not_before.as_secs())
    } else {
        None
    }
}

/// Returns the SHA-256 fingerprint of a certificate, as `openssl x509 -fingerprint -sha256` prints it.
pub(super) fn fingerprint(certificate: &CertificateDer<'static>) -> Option<String> {
    let SupportedCipherSuite::Tls13(suite) = cipher_suite::TLS13_AES_128_GCM_SHA256 else {
        return None;
    };
    let hash = suite.common.hash_provider.hash(certificate);
    let bytes = hash.as_ref().iter().map(|byte| format!("{byte:02X}"));
    Some(bytes.collect::<Vec<_>>().join(":"))
}
