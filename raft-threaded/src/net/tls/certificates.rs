//! Certificates and keys: reading their files, and what a certificate says about itself.

use std::fmt::Display;
use std::io::{self, ErrorKind};
use std::path::Path;
use std::time::Duration;

use raft_core::NodeId;
use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::ServerCertVerifier;
use rustls::crypto::ring::cipher_suite;
use rustls::pki_types::pem::{self, PemObject};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, UnixTime};
use rustls::{CertificateError, RootCertStore, SupportedCipherSuite};

use super::name_of;
use crate::base::text;

/// Reads a PEM file. Its lines may be indented, as in a file that was copied from YAML.
fn read_pem(file: &Path) -> io::Result<Vec<u8>> {
    let text = text::read(file)?;
    if text.starts_with(&DER) {
        let sentence = "found the binary format DER, expected PEM: convert the file with `openssl`";
        return Err(io::Error::new(ErrorKind::InvalidData, sentence));
    }
    let lines = text.split(|byte| *byte == b'\n').map(<[u8]>::trim_ascii);
    Ok(lines.collect::<Vec<_>>().join(&b'\n'))
}

pub(super) fn read_certificates(file: &Path) -> Result<Vec<CertificateDer<'static>>, String> {
    let wrong = |error: &dyn Display| format!("expected certificates: {error}");
    let pem = read_pem(file).map_err(|error| wrong(&error))?;
    let read: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&pem).collect();
    let read = read.map_err(|error| wrong(&explain_pem(&error)))?;
    if read.is_empty() {
        return Err("expected certificates, found none".to_string());
    }
    Ok(read)
}

pub(super) fn read_key(file: &Path) -> Result<PrivateKeyDer<'static>, String> {
    let wrong = |error: &dyn Display| format!("expected a private key: {error}");
    let pem = read_pem(file).map_err(|error| wrong(&error))?;
    let is_encrypted = pem.windows(ENCRYPTED.len()).any(|part| part == ENCRYPTED);
    match PrivateKeyDer::from_pem_slice(&pem) {
        Err(pem::Error::NoItemsFound) if is_encrypted => {
            Err("expected a private key without a passphrase, found an encrypted one".to_string())
        }
        read => read.map_err(|error| wrong(&explain_pem(&error))),
    }
}

/// Describes an invalid PEM file. The library shows the missing line as a list of bytes.
fn explain_pem(error: &pem::Error) -> String {
    if let pem::Error::MissingSectionEnd { .. } = error {
        "the file ends in the middle: copy it again".to_string()
    } else {
        error.to_string()
    }
}

/// The first bytes of a certificate or key in the binary format.
const DER: [u8; 2] = [0x30, 0x82];
/// The label of a key that needs a passphrase.
const ENCRYPTED: &[u8] = b"BEGIN ENCRYPTED PRIVATE KEY";

pub(super) fn roots_of(authorities: &[CertificateDer<'static>]) -> Result<RootCertStore, String> {
    let mut roots = RootCertStore::empty();
    for certificate in authorities {
        let added = roots.add(certificate.clone());
        added.map_err(|error| error.to_string())?;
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

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, KeyPair};

    use super::*;

    /// Returns what `read` finds in a file with these bytes.
    fn found<T>(bytes: &[u8], read: fn(&Path) -> Result<T, String>) -> Result<T, String> {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), bytes).unwrap();
        read(file.path())
    }

    /// Regression: a certificate was not found in a file with a byte-order mark.
    #[test]
    fn keys_and_certificates_are_read_from_common_pem_files() {
        let key = KeyPair::generate().unwrap();
        let params = CertificateParams::new(Vec::new()).unwrap();
        let certificate = params.self_signed(&key).unwrap();
        let forms = |pem: String| {
            let marked = format!("\u{feff}{pem}");
            let utf_16 = marked.encode_utf16().flat_map(u16::to_le_bytes).collect();
            let indented = pem.replace('\n', "\n    ");
            [
                pem.replace('\n', "\r\n").into_bytes(),
                pem.replace('\n', " \n").into_bytes(),
                pem.trim_end().as_bytes().to_vec(),
                [b"subject=caf\xe9\n", pem.as_bytes()].concat(),
                format!("    {indented}").into_bytes(),
                marked.into_bytes(),
                utf_16,
            ]
        };
        for bytes in forms(certificate.pem()) {
            let read = found(&bytes, read_certificates);
            assert_eq!(read.as_deref(), Ok(&[certificate.der().clone()][..]));
        }
        for bytes in forms(key.serialize_pem()) {
            let read = found(&bytes, read_key).unwrap();
            assert_eq!(read.secret_der(), key.serialize_der());
        }
        let said = found(certificate.der(), read_certificates).unwrap_err();
        assert!(said.contains("found the binary format DER"), "{said}");
        let encrypted = key.serialize_pem().replace("PRIVATE", "ENCRYPTED PRIVATE");
        let said = found(encrypted.as_bytes(), read_key).unwrap_err();
        assert!(said.contains("found an encrypted one"), "{said}");
    }

    quickcheck::quickcheck! {
        /// A file may be read while it is being written, or have been edited by mistake.
        fn damaged_files_are_read_or_refused(index: usize, byte: u8, cuts: bool) -> bool {
            let key = KeyPair::generate().unwrap();
            let params = CertificateParams::new(Vec::new()).unwrap();
            for (pem, is_key) in [
                (params.self_signed(&key).unwrap().pem(), false),
                (key.serialize_pem(), true),
            ] {
                let mut bytes = pem.trim_end().as_bytes().to_vec();
                let index = index % bytes.len();
                bytes[index] = byte;
                if cuts {
                    bytes.truncate(index);
                }
                let said = match is_key {
                    true => found(&bytes, read_key).err(),
                    false => found(&bytes, read_certificates).err(),
                };
                if said.map_or(cuts, |said| !said.starts_with("expected ")) {
                    return false;
                }
            }
            true
        }
    }
}
