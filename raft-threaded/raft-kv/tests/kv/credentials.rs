//! The files in `deploy` that create credentials, or may be mistaken for them.

use std::fs;

use raft_threaded::TlsOptions;

use crate::support::{lacks_programs, password_in, shell, start_with_tls};

#[test]
fn the_settings_of_a_node_are_refused_as_a_password_file() {
    let said = password_in(include_str!("../../deploy/node.toml")).unwrap_err();
    assert!(said.contains("a setting"), "{said}");
}

/// Regression: Python 3.13 refused the authority, because it had no key usage.
#[test]
fn certify_creates_certificates_for_strict_clients_and_keeps_the_key_of_the_authority() {
    if lacks_programs(&["openssl"]) {
        return;
    }
    let folder = tempfile::tempdir().unwrap();
    let (folder, node) = (folder.path(), folder.path().join("node-1"));
    let script = "sh \"$PACKAGE/deploy/certify.sh\" 1 db1 10.0.0.1 ::1
        for purpose in sslserver sslclient; do
            openssl verify -x509_strict -purpose $purpose -CAfile ca.pem node-1/node.pem
        done";
    assert!(shell(folder, script));
    crate::secrets::check_private(&node);
    let tls = TlsOptions {
        ca: node.join("ca.pem"),
        certificate: node.join("node.pem"),
        key: node.join("node.key"),
    };
    assert_eq!(start_with_tls(&tls), Ok(()));
    let key = fs::read(folder.join("ca.key")).unwrap();
    assert!(!shell(
        folder,
        "rm ca.pem; sh \"$PACKAGE/deploy/certify.sh\" 2"
    ));
    assert_eq!(fs::read(folder.join("ca.key")).unwrap(), key);
}
