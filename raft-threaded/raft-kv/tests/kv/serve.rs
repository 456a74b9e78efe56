//! `raft-kv serve`: settings, and reasons to refuse a start.

use std::io::{BufRead, BufReader, Write};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::process::Stdio;

use crate::support::{
    Client, Cluster, Value, eventually, free_port, newest_segment, raft_kv, run, set, wait_for_log,
};
use raft_kv::{KvClient, KvClientOptions};
use raft_threaded::Password;
use rustix::process::Signal;

fn serve(data: &str, peer: u16, client: u16) -> Vec<String> {
    vec![
        "serve".to_string(),
        format!("--data={data}"),
        format!("--peer-addr=127.0.0.1:{peer}"),
        format!("--client-addr=127.0.0.1:{client}"),
        "--log=warn".to_string(),
    ]
}

/// Runs `serve`, expects exit code 1 (failure), and returns its error output.
fn refused(arguments: &[String]) -> String {
    failed_with(arguments, 1)
}

/// Runs `serve`, expects exit code 2 (invalid arguments), and returns its error output.
fn usage_error(arguments: &[String]) -> String {
    failed_with(arguments, 2)
}

fn failed_with(arguments: &[String], code: i32) -> String {
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
    let ran = run(&arguments);
    assert_eq!(ran.code, Some(code), "{}", ran.err);
    ran.err
}

#[test]
fn an_empty_folder_never_becomes_a_voter() {
    let folder = tempfile::tempdir().unwrap();
    let data = folder.path().display().to_string();
    let said = refused(&serve(&data, free_port(), free_port()));
    assert!(said.contains("holds no log"), "{said}");
    assert!(said.contains("raft-kv init"), "{said}");
    let left = std::fs::read_dir(&data).unwrap().count();
    assert_eq!(left, 0, "the folder is unchanged");
}

#[test]
fn a_missing_folder_is_named() {
    let said = refused(&serve("/nowhere/at/all", free_port(), free_port()));
    assert!(said.contains("/nowhere/at/all"), "{said}");
    assert!(said.contains("No such file"), "{said}");
    assert!(
        said.contains("`raft-kv init`") && said.contains("`raft-kv serve --join --id N`"),
        "{said}"
    );
}

#[test]
fn a_second_process_on_a_folder_is_refused() {
    let cluster = Cluster::started(1);
    let data = cluster.nodes[0].data.display().to_string();
    let said = refused(&serve(&data, free_port(), free_port()));
    assert!(said.contains("in use by another process"), "{said}");
    let mut client = Client::connect(cluster.nodes[0].client).unwrap();
    assert_eq!(client.call(&["SET", "a", "1"]).unwrap(), Value::ok());
}

/// Regression: SIGHUP ended a node at once and without a line in its log, though operators send it after a change of files.
#[test]
fn sighup_has_no_effect_and_is_logged() {
    let cluster = Cluster::started(1);
    for _ in 0..2 {
        cluster.nodes[0].signal(Signal::HUP);
    }
    wait_for_log(&cluster, 0, "SIGHUP has no effect: changed files");
    set(&cluster, 0, "after");
}

/// Standard error fails because its disk is full, or blocks because nothing reads it.
#[cfg(target_os = "linux")]
#[test]
fn a_server_continues_if_its_log_cannot_be_written() {
    /// Capacity of a pipe.
    const PIPE_BYTES: usize = 64 << 10;
    let full = std::fs::File::options()
        .write(true)
        .open("/dev/full")
        .unwrap();
    let (_reader, mut stuck) = std::io::pipe().unwrap();
    stuck.write_all(&vec![b'\n'; PIPE_BYTES]).unwrap();
    for log in [Stdio::from(full), Stdio::from(stuck)] {
        let cluster = Cluster::new(1);
        let data = cluster.nodes[0].data.display().to_string();
        let client = cluster.nodes[0].client;
        let mut arguments = serve(&data, cluster.nodes[0].peer, client);
        *arguments.last_mut().unwrap() = "--log=debug".to_string();
        let mut server = raft_kv()
            .args(arguments)
            .arg("--stop-with-stdin")
            .stdin(Stdio::piped())
            .stderr(log)
            .spawn()
            .unwrap();
        let written = eventually("a write or the end", || {
            let set = || Client::connect(client)?.call(&["SET", "a", "1"]);
            let ended = server.try_wait().unwrap().is_some();
            (ended || set().is_ok_and(|answer| answer == Value::ok())).then_some(!ended)
        });
        drop(server.stdin.take());
        assert!(written && server.wait().unwrap().success());
    }
}

#[test]
fn a_port_in_use_is_reported_with_advice() {
    let cluster = Cluster::new(1);
    let data = cluster.nodes[0].data.display().to_string();
    let taken = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
    let port = taken.local_addr().unwrap().port();
    for (peer, client) in [(port, free_port()), (free_port(), port)] {
        let said = refused(&serve(&data, peer, client));
        assert!(said.contains(&format!("127.0.0.1:{port}")), "{said}");
        assert!(said.contains("choose another port"), "{said}");
    }
}

#[test]
fn a_folder_of_another_node_is_refused() {
    let cluster = Cluster::new(2);
    let data = cluster.nodes[1].data.display().to_string();
    let mut arguments = serve(&data, free_port(), free_port());
    arguments.push("--id=1".to_string());
    let said = usage_error(&arguments);
    assert!(
        said.contains("belongs to node 2, but node 1 was requested"),
        "{said}"
    );
}

#[test]
fn a_damaged_log_is_refused_with_file_and_offset() {
    let mut cluster = Cluster::started(1);
    let mut client = Client::connect(cluster.nodes[0].client).unwrap();
    for key in 0..20 {
        client.call(&["SET", &key.to_string(), "value"]).unwrap();
    }
    cluster.nodes[0].stop();
    let segment = newest_segment(&cluster.nodes[0].data);
    let mut bytes = std::fs::read(&segment).unwrap();
    bytes[2_000] ^= 1;
    std::fs::write(&segment, &bytes).unwrap();
    let data = cluster.nodes[0].data.display().to_string();
    let said = refused(&serve(&data, free_port(), free_port()));
    let name = segment.file_name().unwrap().to_str().unwrap();
    assert!(said.contains(name) && said.contains("at offset"), "{said}");
    assert!(said.contains("must not vote again"), "{said}");
    assert_eq!(std::fs::read(&segment).unwrap(), bytes);
}

/// A segment whose first block is damaged looks the same, so the error must not suggest deleting the file.
#[test]
fn a_foreign_file_in_place_of_a_segment_is_refused() {
    let cluster = Cluster::new(1);
    let segment = newest_segment(&cluster.nodes[0].data);
    std::fs::write(&segment, vec![b'x'; 4_096]).unwrap();
    let data = cluster.nodes[0].data.display().to_string();
    let said = refused(&serve(&data, free_port(), free_port()));
    assert!(
        said.contains("is damaged") && said.contains("keep all files"),
        "{said}"
    );
}

#[test]
fn serve_with_join_requires_an_id() {
    let folder = tempfile::tempdir().unwrap();
    let data = folder.path().join("new").display().to_string();
    let mut arguments = serve(&data, free_port(), free_port());
    arguments.push("--join".to_string());
    let said = usage_error(&arguments);
    assert!(said.contains("Give --id N"), "{said}");
    assert!(!folder.path().join("new").exists());
}

#[test]
fn flags_take_precedence_over_the_settings_file() {
    let cluster = Cluster::new(1);
    let node = &cluster.nodes[0];
    let file = cluster.folder.path().join("node.toml");
    let text = format!(
        "id = 1\ndata = {:?}\npeer_addr = \"127.0.0.1:{}\"\nclient_addr = \"127.0.0.1:1\"\n",
        node.data, node.peer
    );
    std::fs::write(&file, text).unwrap();
    let mut child = raft_kv()
        .args(["serve", "--log=warn", "--stop-with-stdin", "--config"])
        .arg(&file)
        .arg(format!("--client-addr=127.0.0.1:{}", node.client))
        .stdin(Stdio::piped())
        .spawn()
        .unwrap();
    node.wait_until_it_answers();
    drop(child.stdin.take());
    assert!(child.wait().unwrap().success());

    std::fs::write(&file, "idd = 1\n").unwrap();
    let said = usage_error(&["serve".to_string(), format!("--config={}", file.display())]);
    assert!(said.contains("unknown field `idd`"), "{said}");
}

#[test]
fn a_setting_out_of_range_is_refused_in_milliseconds() {
    let mut arguments = serve("/nowhere", free_port(), free_port());
    arguments.push("--heartbeat-ms=200".to_string());
    let said = usage_error(&arguments);
    assert!(
        said.contains("--heartbeat-ms is 200 ms, expected 1 to 125 ms"),
        "{said}"
    );
}

/// Operators then start the node elsewhere or run `init`, which needs an empty folder.
#[test]
fn a_node_that_cannot_listen_creates_no_folder() {
    let folder = tempfile::tempdir().unwrap();
    let data = folder.path().join("new");
    let taken = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
    let port = taken.local_addr().unwrap().port();
    let one = free_port();
    let two = free_port();
    for [peer, client, metrics] in [
        [port, one, two],
        [one, port, two],
        [one, two, port],
        [one, one, two],
    ] {
        let mut arguments = serve(&data.display().to_string(), peer, client);
        arguments.push(format!("--metrics-addr=127.0.0.1:{metrics}"));
        arguments.extend(["--join".to_string(), "--id=4".to_string()]);
        let said = refused(&arguments);
        assert!(said.contains("choose another port"), "{said}");
        assert!(!data.exists(), "{said}");
    }
}

#[test]
fn missing_and_invalid_flags_of_serve_are_named() {
    let data = "--data=/nowhere".to_string();
    let said = usage_error(&["serve".to_string(), data.clone()]);
    assert!(said.contains("Give --peer-addr"), "{said}");
    let peers = "--peer-addr=127.0.0.1:1".to_string();
    let said = usage_error(&["serve".to_string(), peers.clone()]);
    assert!(said.contains("Give --data"), "{said}");
    let log = "--log=raft=loud".to_string();
    let said = usage_error(&["serve".to_string(), data, peers, log]);
    assert!(said.contains("--log raft=loud"), "{said}");
}

#[test]
fn a_client_at_the_peer_port_gets_an_error() {
    let cluster = Cluster::started(1);
    let mut stream = TcpStream::connect((Ipv4Addr::LOCALHOST, cluster.nodes[0].peer)).unwrap();
    stream.write_all(b"*1\r\n$4\r\nPING\r\n").unwrap();
    let mut said = String::new();
    BufReader::new(stream).read_line(&mut said).unwrap();
    assert!(said.contains("this port is for raft peers"), "{said}");
}

/// The addresses of two clusters are mixed up. Both nodes log it, and neither cluster is affected.
#[test]
fn a_peer_of_another_cluster_is_refused_on_both_sides() {
    let (one, other) = (Cluster::new(2), Cluster::new(2));
    let start = |data: &std::path::Path, peer: u16, client: u16| {
        raft_kv()
            .args(serve(&data.display().to_string(), peer, client))
            .arg("--stop-with-stdin")
            .stdin(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap()
    };
    // Node 2 of the other cluster listens at the address that node 1 has for its own node 2.
    let mut dialer = start(&one.nodes[0].data, one.nodes[0].peer, one.nodes[0].client);
    let mut stranger = start(
        &other.nodes[1].data,
        one.nodes[1].peer,
        other.nodes[1].client,
    );
    for (child, words) in [
        (&mut dialer, "not connected"),
        (&mut stranger, "rejected a connection"),
    ] {
        let lines = BufReader::new(child.stderr.as_mut().unwrap()).lines();
        let mut lines = lines.map(Result::unwrap);
        let line = lines.find(|line| line.contains(words) && line.contains("cluster"));
        let line = line.expect("a log line about the cluster");
        assert!(line.contains("the other one to cluster"), "{line}");
    }
    for mut child in [dialer, stranger] {
        drop(child.stdin.take());
        drop(child.stderr.take());
        child.wait().unwrap();
    }
}

/// Regression: the exit code was 1, so systemd started the node again and again.
#[test]
fn an_invalid_password_file_is_a_usage_error_and_a_missing_one_is_not() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("password");
    let data = folder.path().join("data");
    let mut arguments = serve(data.to_str().unwrap(), free_port(), free_port());
    arguments.push(format!("--require-pass-file={}", file.display()));
    assert!(refused(&arguments).contains("cannot read the password"));
    std::fs::write(&file, "# sesame\n").unwrap();
    assert!(usage_error(&arguments).contains("only comments"));
}

#[test]
fn verbs_send_the_password_from_rediscli_auth() {
    let mut cluster = Cluster::new(1);
    let file = cluster.folder.path().join("password");
    std::fs::write(&file, "sesame\n").unwrap();
    let flag = format!("--require-pass-file={}", file.display());
    cluster.nodes[0].flags.push(flag);
    cluster.nodes[0].start();
    let port = cluster.nodes[0].client;
    let mut client = eventually("the node to listen", || Client::connect(port).ok());
    let refused = client.call(&["GET", "a"]).unwrap();
    assert!(
        matches!(&refused, Value::Error(error) if error.starts_with("NOAUTH ")),
        "{refused:?}"
    );
    let status = |password: Option<&str>| {
        let mut command = raft_kv();
        command.args(["status", "--to", &cluster.nodes[0].to()]);
        command
            .env_remove("REDISCLI_AUTH")
            .envs(password.map(|shown| ("REDISCLI_AUTH", shown)));
        let output = command.output().unwrap();
        (
            output.status.success(),
            String::from_utf8(output.stderr).unwrap(),
        )
    };
    assert_eq!(status(Some("sesame")), (true, String::new()));
    for empty in ["", " ", "\r\n"] {
        let (success, said) = status(Some(empty));
        let is_named = said.contains("REDISCLI_AUTH is empty");
        assert!(!success && is_named, "{said}");
    }
    for wrong in [None, Some("open")] {
        let (success, said) = status(wrong);
        assert!(!success && said.contains("REDISCLI_AUTH"), "{said}");
    }
}

/// Regression: the password file of an editor that writes byte-order marks and CRLF locked all clients out.
#[test]
fn password_files_may_contain_a_byte_order_mark_and_crlf() {
    let mut cluster = Cluster::new(1);
    let file = cluster.folder.path().join("password");
    std::fs::write(&file, "\u{feff}open sesame\r\n").unwrap();
    let flag = format!("--require-pass-file={}", file.display());
    cluster.nodes[0].flags.push(flag);
    cluster.nodes[0].start();
    let port = cluster.nodes[0].client;
    let mut client = eventually("the node to listen", || Client::connect(port).ok());
    let answer = client.call(&["AUTH", "open sesame"]).unwrap();
    assert_eq!(answer, Value::ok());
    // As the shell sets it: REDISCLI_AUTH=$(cat FILE).
    let status = raft_kv()
        .args(["status", "--to", &cluster.nodes[0].to()])
        .env("REDISCLI_AUTH", "\u{feff}open sesame\r")
        .output()
        .unwrap();
    let said = String::from_utf8_lossy(&status.stderr);
    assert!(status.status.success(), "{said}");
}

#[test]
fn each_line_of_a_json_log_is_valid_json() {
    let mut cluster = Cluster::new(1);
    cluster.nodes[0].flags.push("--log-format=json".to_string());
    cluster.nodes[0].start();
    eventually("a leader", || cluster.leader());
    cluster.nodes[0].stop();
    let log = cluster.nodes[0].log();
    let lines: Vec<serde_json::Value> = log
        .lines()
        .map(|line| serde_json::from_str(line).unwrap())
        .collect();
    assert!(
        lines
            .iter()
            .any(|line| line["message"] == "role" && line["role"] == "leader"),
        "{log}"
    );
}

/// Regression: a node accepted one password, and read it only at its start. During a change of the password, part of
/// the nodes refused each client.
#[test]
fn a_password_can_be_rotated_without_a_restart() {
    let mut cluster = Cluster::new(1);
    let file = cluster.folder.path().join("password");
    std::fs::write(&file, "old\n").unwrap();
    let node = &mut cluster.nodes[0];
    node.flags = vec![format!("--require-pass-file={}", file.display())];
    node.start();
    let port = node.client;
    let accepts = |password: &str| {
        let mut client = Client::connect(port).ok()?;
        Some(client.call(&["AUTH", password]).ok()? == Value::ok())
    };
    eventually("the old password", || accepts("old").filter(|is| *is));
    std::fs::write(&file, "new\nold\n").unwrap();
    eventually("the new password", || accepts("new").filter(|is| *is));
    assert_eq!(accepts("old"), Some(true));
    std::fs::write(&file, "\n").unwrap();
    eventually("a refusal of the file", || {
        assert_eq!((accepts("old"), accepts("new")), (Some(true), Some(true)));
        let refused = "is empty, expected a password";
        let mut client = Client::connect(port).unwrap();
        client.call(&["AUTH", "new"]).unwrap();
        let status = client.call(&["RAFT.STATUS"]).unwrap();
        let is_told = crate::support::shown(&status).contains(refused);
        (is_told && cluster.nodes[0].log().contains(refused)).then_some(())
    });
    std::fs::write(&file, "new\n").unwrap();
    eventually("the end of the old password", || {
        accepts("old").filter(|is| !is)
    });
    assert_eq!(accepts("new"), Some(true));
}

#[test]
fn a_kv_client_that_follows_a_recovery_sends_no_password_to_an_empty_node() {
    let mut cluster = Cluster::started(1);
    let mut client = KvClient::new(KvClientOptions {
        password: Some(Password::from_secret("sesame").unwrap()),
        follows_recovery: true,
        timeout: std::time::Duration::from_secs(1),
        ..KvClientOptions::new([cluster.nodes[0].to()])
    });
    eventually("a read", || client.call(&["GET", "a"]).ok());

    // It would answer the password with `WRONGPASS`.
    let file = cluster.folder.path().join("password");
    std::fs::write(&file, "another").unwrap();
    let node = &mut cluster.nodes[0];
    node.stop();
    std::fs::remove_dir_all(&node.data).unwrap();
    node.flags = vec![format!("--require-pass-file={}", file.display())];
    node.start();
    eventually("the cause", || {
        let error = client.call(&["GET", "a"]).unwrap_err().to_string();
        assert!(!error.contains("WRONGPASS"), "{error}");
        error.contains("in no cluster yet").then_some(())
    });
}

/// Regression: the client noticed the other cluster only after that had got its password.
#[test]
fn a_kv_client_sends_no_password_to_another_cluster() {
    let start = |password: &str, port: Option<u16>| {
        let mut cluster = Cluster::new(1);
        let file = cluster.folder.path().join("password");
        std::fs::write(&file, password).unwrap();
        let node = &mut cluster.nodes[0];
        node.flags = vec![format!("--require-pass-file={}", file.display())];
        node.client = port.unwrap_or(node.client);
        node.start();
        cluster
    };
    let mut own = start("sesame", None);
    let mut client = KvClient::new(KvClientOptions {
        password: Some(Password::from_secret("sesame").unwrap()),
        ..KvClientOptions::new([own.nodes[0].to()])
    });
    client.call(&["GET", "a"]).unwrap();
    own.nodes[0].stop();

    // It would answer the password with `WRONGPASS`.
    let other = start("another", Some(own.nodes[0].client));
    let error = client.call(&["GET", "a"]).unwrap_err().to_string();
    assert!(error.contains("found one of cluster"), "{error}");
    drop(other);
    own.nodes[0].start();
    client.call(&["GET", "a"]).unwrap();
}

/// Regression: connections that had logged in with a leaked password kept all rights for ever.
#[test]
fn a_removed_password_ends_its_connections() {
    let mut cluster = Cluster::new(1);
    let file = cluster.folder.path().join("password");
    std::fs::write(&file, "new\nleaked\n").unwrap();
    let node = &mut cluster.nodes[0];
    node.flags = vec![format!("--require-pass-file={}", file.display())];
    node.start();
    let port = node.client;
    let connect = |commands: &[&str]| {
        let mut client = eventually("the node to listen", || Client::connect(port).ok());
        for command in commands {
            let words: Vec<_> = command.split(' ').collect();
            let reply = client.call(&words).unwrap();
            assert!(!matches!(reply, Value::Error(_)), "{command}: {reply:?}");
        }
        client
    };
    let mut blocked = connect(&["AUTH leaked"]);
    // Only a leader blocks.
    eventually("a leader", || {
        let reply = blocked.call(&["SET", "a", "0"]).unwrap();
        (reply == Value::ok()).then_some(())
    });
    blocked.send(b"WAIT 5 0\r\n").unwrap();
    let ended = [
        blocked,
        connect(&["AUTH leaked"]),
        connect(&["AUTH new", "AUTH default leaked"]),
        connect(&["HELLO 2 AUTH default leaked"]),
        connect(&["AUTH leaked", "MULTI", "SET a 1"]),
        connect(&["AUTH leaked", "RAFT.STATUS"]),
    ];
    let kept = [
        connect(&["AUTH new"]),
        connect(&["AUTH leaked", "HELLO 2 AUTH default new"]),
        connect(&["AUTH leaked", "RESET"]),
    ];

    std::fs::write(&file, "new\n").unwrap();
    for mut client in ended {
        let error = client.receive().unwrap_err();
        assert_eq!(error.kind(), std::io::ErrorKind::UnexpectedEof);
    }
    for mut client in kept {
        assert_eq!(client.call(&["AUTH", "new"]).unwrap(), Value::ok());
    }
}
