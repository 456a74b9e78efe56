//! Encrypted clusters: accepted and refused certificates, and the errors on both sides.

use crate::support::{
    Authority, Client, Cluster, Node, Value, eventually, free_port, get, raft_kv, wait_for_log,
};
use raft_kv::resp::{Link, Reply};
use raft_kv::{KvClient, KvClientOptions};

use crate::sizes::sized;

/// Starts an encrypted cluster and returns it with its certificate authority.
fn started(nodes: u64) -> (Cluster, Authority) {
    let mut cluster = Cluster::new(nodes);
    let authority = Authority::new(cluster.folder.path(), "ca");
    for node in &mut cluster.nodes {
        let id = node.id;
        authority.equip(node, id);
        node.start();
    }
    (cluster, authority)
}

#[test]
fn nodes_and_clients_communicate_over_tls() {
    let (mut cluster, authority) = started(3);
    let mut client = authority.client(&cluster.nodes);
    let large = "v".repeat(sized(300 << 10, 3 << 20));
    assert_eq!(client.call(&["SET", "a", &large]), Ok(Reply::OK));
    for place in 0..3 {
        let mut client = authority.client(&cluster.nodes[place..=place]);
        assert_eq!(client.call(&["GET", "a"]), Ok(Reply::text(&large[..])));
    }
    // The first request of a connection is larger than the buffer used during the handshake.
    let patience = std::time::Duration::from_secs(60);
    let leader = eventually("a leader among them", || {
        let mut nodes = cluster.nodes.iter();
        nodes.find(|node| {
            let mut link = Link::connect(&node.to(), Some(&authority.file), patience).unwrap();
            link.call(&["SET", "b", &large], patience).unwrap() == Reply::OK
        })
    });
    assert!(leader.is_started());
    // The identification of a new node and its replication are encrypted too.
    let mut joiner = Node::new(cluster.folder.path(), 4);
    authority.equip(&mut joiner, 4);
    joiner.start();
    let place = joiner.place();
    cluster.nodes.push(joiner);
    wait_for_log(&cluster, 3, "serving");
    let attach = raft_kv()
        .args(["attach", "--to", &cluster.nodes[0].to(), &place])
        .env("RAFT_KV_TLS_CA", &authority.file)
        .output()
        .unwrap();
    let said = String::from_utf8_lossy(&attach.stderr);
    assert!(attach.status.success(), "{said}");
    let mut client = authority.client(&cluster.nodes[3..]);
    assert_eq!(
        client.call(&["STRLEN", "a"]),
        Ok(Reply::Integer(large.len().try_into().unwrap()))
    );
}

/// Returns three nodes, of which only the first has a certificate that the others accept, and its authority.
fn with_refused_certificates() -> (Cluster, Authority) {
    let mut cluster = Cluster::new(3);
    let authority = Authority::new(cluster.folder.path(), "ca");
    let other = Authority::new(cluster.folder.path(), "other");
    authority.equip(&mut cluster.nodes[0], 1);
    // A certificate of another node is not valid for this one.
    authority.equip(&mut cluster.nodes[1], 7);
    // This node itself trusts the other authority, so only its peers know that the certificate is refused.
    other.equip(&mut cluster.nodes[2], 3);
    (cluster, authority)
}

#[test]
fn both_sides_log_the_refusal_of_a_wrong_certificate() {
    let (mut cluster, authority) = with_refused_certificates();
    for node in &mut cluster.nodes {
        node.start();
    }
    let sentence = "the certificate of node 2 is not valid for raft-node-2";
    wait_for_log(&cluster, 0, sentence);
    wait_for_log(&cluster, 1, sentence);
    let sentence = "no trusted authority has signed the certificate";
    wait_for_log(&cluster, 0, sentence);
    wait_for_log(&cluster, 2, sentence);
    let mut client = authority.client(&cluster.nodes[..1]);
    let status = client.call(&["RAFT.STATUS"]).unwrap();
    let Reply::Bulk(status) = status else {
        panic!("expected a status, found {status:?}");
    };
    let status: serde_json::Value = serde_json::from_slice(&status).unwrap();
    assert_eq!(
        status["leader"],
        serde_json::Value::Null,
        "no other node is trusted"
    );
}

/// Regression: nodes without a valid certificate were ready, and no connection to them succeeded.
#[test]
fn a_node_with_a_refused_certificate_is_not_ready() {
    let (mut cluster, _) = with_refused_certificates();
    for (node, reason) in [
        (
            1,
            "is refused: the certificate is not valid for raft-node-2",
        ),
        (
            2,
            "no leader: node 1 and node 2 cannot be reached: no trusted authority has signed the certificate",
        ),
    ] {
        let port = free_port();
        let flag = format!("--metrics-addr=127.0.0.1:{port}");
        cluster.nodes[node].flags.push(flag);
        cluster.nodes[0].start();
        cluster.nodes[node].start();
        eventually(reason, || {
            let (status, why) = get(port, "/ready")?;
            assert_eq!(status, "HTTP/1.1 503 Service Unavailable");
            why.contains(reason).then_some(())
        });
        let metrics = eventually("the refusal in the metrics", || {
            let (_, metrics) = get(port, "/metrics")?;
            let is_refused = metrics.contains("raft_certificate_refused 1\n");
            is_refused.then_some(metrics)
        });
        let expiry = "raft_certificate_expiry_timestamp_seconds{certificate=\"authority\"} ";
        assert!(metrics.contains(expiry), "{metrics}");
        cluster.nodes[0].stop();
    }
}

/// Regression: `raft-kv` was used on a node without `--to`. The error gave the names in the notation of a library, and
/// asked whether a node was listening.
#[test]
fn a_client_that_expects_another_name_sees_the_valid_ones() {
    let mut cluster = Cluster::new(1);
    let authority = Authority::new(cluster.folder.path(), "ca");
    let node = &mut cluster.nodes[0];
    authority.equip(node, 1);
    authority.certify(&node.data, &["db1", "10.0.0.1"]);
    node.start();
    let expected = "the certificate is not valid for 127.0.0.1: it is valid for db1, 10.0.0.1\n";
    eventually("the names", || {
        let mut status = raft_kv();
        status.args(["status", "--to", &cluster.nodes[0].to()]);
        let ran = status.env("RAFT_KV_TLS_CA", &authority.file).output();
        let said = String::from_utf8(ran.unwrap().stderr).unwrap();
        said.ends_with(expected).then_some(())
    });
}

/// Regression: after a command with the port for peers, the log advised to renew a certificate.
#[test]
fn a_client_at_the_port_for_peers_is_told_the_other_one() {
    let (cluster, authority) = started(1);
    let peers = format!("127.0.0.1:{}", cluster.nodes[0].peer);
    for verb in ["status", "step-down"] {
        eventually("the advice", || {
            let mut command = raft_kv();
            command.args([verb, "--to", &peers]);
            let ran = command.env("RAFT_KV_TLS_CA", &authority.file).output();
            let ran = ran.unwrap();
            let said = String::from_utf8(ran.stderr).unwrap();
            let is_told = said.contains("not its port for clients");
            // Regression: the command said that it might have been carried out.
            assert!(!is_told || ran.status.code() == Some(1), "{said}");
            is_told.then_some(())
        });
    }
    wait_for_log(&cluster, 0, "use the client address for clients");
}

#[test]
fn unencrypted_clients_and_nodes_get_an_explanation() {
    let (mut cluster, authority) = started(3);
    authority
        .client(&cluster.nodes)
        .call(&["SET", "a", "1"])
        .unwrap();
    let mut plain = Client::connect(cluster.nodes[0].client).unwrap();
    let refused = plain.call(&["GET", "a"]).unwrap();
    let expected = "ERR this port is encrypted: redis-cli --tls --cacert FILE";
    assert_eq!(refused, Value::Error(expected.to_string()));
    let mut joiner = Node::new(cluster.folder.path(), 4);
    joiner.start();
    let mut attach = raft_kv();
    attach.args(["attach", "--to", &cluster.nodes[0].to(), &joiner.place()]);
    attach.env("RAFT_KV_TLS_CA", &authority.file);
    eventually("the reason against a node without encryption", || {
        let said = String::from_utf8(attach.output().unwrap().stderr).unwrap();
        let advice = "received plain data: start all nodes with `--tls-ca`, or none\n";
        said.ends_with(advice).then_some(())
    });
    cluster.nodes[2].stop();
    cluster.nodes[2].flags.clear();
    cluster.nodes[2].start();
    wait_for_log(
        &cluster,
        2,
        "expected a TLS connection, received plain data",
    );
    wait_for_log(
        &cluster,
        2,
        "expected a plain connection, received a TLS handshake",
    );
    authority
        .client(&cluster.nodes[..2])
        .call(&["SET", "a", "2"])
        .unwrap();
}

#[test]
fn new_certificates_are_used_without_a_restart() {
    let (cluster, old) = started(1);
    old.client(&cluster.nodes).call(&["SET", "a", "1"]).unwrap();
    let new = Authority::new(cluster.folder.path(), "new");
    new.certify(&cluster.nodes[0].data, &["raft-node-1", "127.0.0.1"]);
    // The node does not use the certificate before it trusts the new authority.
    eventually("a refusal of the certificate", || {
        let found = old.client(&cluster.nodes).call(&["GET", "a"]);
        assert_eq!(found, Ok(Reply::text("1")));
        let refusal = "other nodes would refuse it: no authority in ";
        cluster.nodes[0].log().contains(refusal).then_some(())
    });
    std::fs::copy(&new.file, &old.file).unwrap();
    let mut options = KvClientOptions::new([cluster.nodes[0].to()]);
    options.tls_ca = Some(new.file.clone());
    options.timeout = std::time::Duration::from_secs(1);
    eventually("the new certificate", || {
        KvClient::new(options.clone()).call(&["GET", "a"]).ok()
    });
}

#[test]
fn invalid_tls_files_are_named_at_the_start() {
    let mut cluster = Cluster::new(1);
    let authority = Authority::new(cluster.folder.path(), "ca");
    let node = &mut cluster.nodes[0];
    authority.equip(node, 1);
    let flags = node.flags.clone();
    std::fs::write(node.data.with_extension("key"), "no key").unwrap();
    let data = node.data.display().to_string();
    let ran = raft_kv()
        .args([
            "serve",
            "--peer-addr=127.0.0.1:0",
            "--client-addr=127.0.0.1:0",
            "--data",
            &data,
        ])
        .args(&flags)
        .output()
        .unwrap();
    let said = String::from_utf8_lossy(&ran.stderr);
    assert!(
        said.contains("node-1.key: expected a private key"),
        "{said}"
    );
    let half = raft_kv()
        .args(["serve", "--data", &data, &flags[0]])
        .output()
        .unwrap();
    assert!(String::from_utf8_lossy(&half.stderr).contains("--tls-cert"));
}
