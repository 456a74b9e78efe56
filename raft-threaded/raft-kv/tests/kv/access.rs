//! The ports of `raft-kv` admit no stranger, unless the network is declared trusted.

use std::fs;

use crate::secrets::check_private;
use crate::support::{
    Authority, Client, Cluster, Node, SECRETS, Value, check, done, eventually, raft_kv, refused,
    set, shown, wait_for_log,
};

/// Regression: with the flags of the manual, any machine could read all keys and run `FLUSHALL`.
#[test]
fn a_start_that_would_admit_strangers_fails_and_names_the_ways_out() {
    let folder = tempfile::tempdir().unwrap();
    let file = |name| folder.path().join(name);
    fs::write(file("secret"), SECRETS[0]).unwrap();
    fs::write(file("password"), "sesame").unwrap();
    Authority::new(folder.path(), "ca").certify(&file("node"), &["raft-node-1"]);
    let check = |flags: &str, expected: &[&str]| {
        let mut serve = raft_kv();
        serve.args("serve --join --id 1 --data data --stop-with-stdin".split(' '));
        serve.args(flags.split(' ')).current_dir(folder.path());
        let output = serve.output().unwrap();
        let said = String::from_utf8(output.stderr).unwrap();
        assert_eq!(output.status.code(), Some(2), "{flags}: {said}");
        assert!(expected.iter().all(|words| said.contains(words)), "{said}");
        assert!(!file("data").exists(), "{flags}");
    };
    let for_peers = ["--secret-file", "--tls-ca", "--trusted-network"];
    check("--peer-addr 0.0.0.0:1", &for_peers);
    check(
        "--peer-addr [::]:1 --require-pass-file password",
        &for_peers,
    );
    for round in ["accept", "dial"] {
        let flags = format!("--peer-addr 0.0.0.0:1 --secret-file secret --secret-round {round}");
        check(&flags, &for_peers);
    }

    let check = |flags: &str, expected: &[&str]| {
        check(&format!("--peer-addr 127.0.0.1:1 {flags}"), expected);
    };
    let for_clients = ["--require-pass-file", "--trusted-network"];
    for other in [
        "--secret-file secret",
        "--open-orders",
        "--tls-ca ca.pem --tls-cert node.crt --tls-key node.key",
    ] {
        check(&format!("--client-addr 0.0.0.0:2 {other}"), &for_clients);
    }
    let listed = "--require-pass-file password --peers 1=127.0.0.1:1,2=127.0.0.1:2";
    check(listed, &["--secret-file", "--trusted-network"]);
    for round in ["accept", "dial"] {
        let flags = format!("{listed} --secret-file secret --secret-round {round}");
        check(&flags, &["--trusted-network"]);
    }
    let shared = "--secret-file secret --require-pass-file secret";
    check(shared, &["use another password"]);
    check("--secret-file password", &["found other characters"]);
    check("--secret-round dial", &["which secret?"]);
    let unnamed = "--secret-file secret --old-secret-file secret";
    check(unnamed, &["which round?"]);
}

fn give_secret(node: &mut Node, secret: &str) {
    let file = node.data.with_extension("secret");
    fs::write(&file, secret).unwrap();
    node.flags.push(format!("--secret-file={}", file.display()));
}

/// Regression: a node without the password was made a voter at the address of a stopped one, and
/// read and changed the data.
#[test]
fn a_stranger_at_the_address_of_a_stopped_node_gets_no_data() {
    let mut cluster = Cluster::new(3);
    let places: Vec<String> = cluster.nodes.iter().map(Node::place).collect();
    let listed = [
        "--form-cluster",
        "--replace-lost",
        "--peers",
        &places.join(","),
    ]
    .map(String::from);
    for node in &mut cluster.nodes {
        node.flags = listed.to_vec();
        give_secret(node, SECRETS[0]);
    }
    let mut cluster = cluster.start();
    set(&cluster, 0, "card");
    for (secret, cause) in [
        (None, "only one of the two nodes uses a secret"),
        (Some(SECRETS[1]), "the two nodes have different secrets"),
    ] {
        let stranger = &mut cluster.nodes[2];
        stranger.stop();
        fs::remove_dir_all(&stranger.data).unwrap();
        stranger.flags = listed.to_vec();
        secret.inspect(|secret| give_secret(stranger, secret));
        stranger.start();
        stranger.wait_until_it_answers();
        // Its own questions are refused, and the operator cannot admit it either.
        let rejected = format!("error={cause} next=");
        wait_for_log(&cluster, 0, &rejected);
        let said = refused(&["replace", "--to", &cluster.nodes[0].to(), &places[2]]);
        assert!(said.contains(cause), "{said}");
        eventually("the cause in its status", || {
            let why = cluster.nodes[2].status("no_leader")?;
            why.contains(cause).then_some(())
        });
        assert_eq!(cluster.nodes[2].status("last_index").unwrap(), "0");
    }
    check(&cluster, 0, "card");
}

#[test]
fn a_node_on_all_interfaces_serves_only_clients_with_the_password() {
    let mut cluster = Cluster::new(1);
    let file = |name| cluster.folder.path().join(name).display().to_string();
    let secret = file("secret");
    let password = file("password");
    done(&["secret", &secret, &password]);
    let node = &mut cluster.nodes[0];
    node.listens_on = "0.0.0.0";
    node.flags = ["--secret-file", &secret, "--require-pass-file", &password]
        .map(String::from)
        .into();
    node.start();
    wait_for_log(&cluster, 0, "serving");

    let mut client = Client::connect(cluster.nodes[0].client).unwrap();
    let text = |file| fs::read_to_string(file).unwrap().trim().to_string();
    let reply = client.call(&["AUTH", &text(&secret)]).unwrap();
    assert!(shown(&reply).contains("WRONGPASS"));
    for command in ["GET card", "FLUSHALL", "RAFT.SNAPSHOT", "RAFT.STATUS"] {
        assert!(shown(&client.typed(command).unwrap()).contains("NOAUTH"));
    }
    assert_eq!(
        client.call(&["AUTH", &text(&password)]).unwrap(),
        Value::ok()
    );
    assert!(!cluster.nodes[0].log().contains("peer port"));
}

#[test]
fn each_secret_is_new_and_private_and_replaces_no_file() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("secret");
    let name = file.display().to_string();
    let printed = done(&["secret", &name, "-"]);
    let saved = fs::read_to_string(&file).unwrap();
    assert_ne!(printed, saved);
    for text in [&printed, &saved] {
        text.parse::<raft_threaded::Secret>().unwrap();
    }
    check_private(&file);
    assert!(refused(&["secret", &name]).contains("choose another name"));
    assert_eq!(fs::read_to_string(&file).unwrap(), saved);
}
