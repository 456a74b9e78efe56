//! Certificates for encrypted clusters.

use std::path::{Path, PathBuf};

use raft_threaded::TlsOptions;
use raft_threaded::kv::{KvClient, KvClientOptions};
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};

use super::Node;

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

    /// Enables encryption on a node, with a certificate for the node `id`. Clients on the same machine accept it, too.
    pub fn equip(&self, node: &mut Node, id: u64) {
        let name = format!("raft-node-{id}");
        let options = self.certify(&node.data, &[&name]);
        node.flags = vec![
            format!("--tls-ca={}", options.ca.display()),
            format!("--tls-cert={}", options.certificate.display()),
            format!("--tls-key={}", options.key.display()),
        ];
    }

    pub fn client(&self, nodes: &[Node]) -> KvClient {
        let mut options = KvClientOptions::new(nodes.iter().map(Node::to));
        options.tls_ca = Some(self.file.clone());
        options.timeout = super::PATIENCE;
        KvClient::new(options)
    }
}
