//! Certificates for encrypted clusters.

use std::path::{Path, PathBuf};

use raft_threaded::TlsOptions;
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};

/// A certificate authority whose certificate is in a file.
pub struct Authority {
    issuer: Issuer<'static, KeyPair>,
    pub file: PathBuf,
}

impl Authority {
    pub fn new(folder: &Path, name: &str) -> Self {
        let mut params = CertificateParams::new(Vec::new()).unwrap();
        params.distinguished_name.push(DnType::CommonName, name);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let key = KeyPair::generate().unwrap();
        let file = folder.join(format!("{name}.pem"));
        std::fs::write(&file, params.self_signed(&key).unwrap().pem()).unwrap();
        let issuer = Issuer::new(params, key);
        Self { issuer, file }
    }

    /// Writes a certificate for these names and its key next to a data folder.
    pub fn certify(&self, data: &Path, names: &[&str]) -> TlsOptions {
        let names: Vec<String> = names.iter().map(|name| (*name).to_string()).collect();
        let options = TlsOptions {
            ca: self.file.clone(),
            certificate: data.with_extension("crt"),
            key: data.with_extension("key"),
        };
        let key = KeyPair::generate().unwrap();
        let params = CertificateParams::new(names).unwrap();
        let certificate = params.signed_by(&key, &self.issuer).unwrap();
        std::fs::write(&options.key, key.serialize_pem()).unwrap();
        std::fs::write(&options.certificate, certificate.pem()).unwrap();
        options
    }
}
