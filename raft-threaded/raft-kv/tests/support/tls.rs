//! Encrypted nodes and their clients.

use raft_kv::{KvClient, KvClientOptions};

use super::{Authority, Node};

impl Authority {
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
