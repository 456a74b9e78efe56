//! Help texts, errors and exit codes of the command line.

use std::io::{Read, Write};
use std::net::{Ipv4Addr, TcpListener, TcpStream};

use crate::support::{Cluster, eventually, free_port, raft_kv, run};

#[test]
fn an_unknown_flag_is_refused_with_the_usage() {
    let ran = run(&["local", "--nodez", "3"]);
    assert_eq!(ran.code, Some(2));
    assert!(
        ran.err.contains("unexpected argument '--nodez'"),
        "{}",
        ran.err
    );
    assert!(ran.err.contains("Usage: raft-kv local"), "{}", ran.err);
}

/// Regression: `replace` ended with an unknown outcome after two minutes, while the new node was
/// still receiving a large state.
#[test]
fn verbs_that_wait_for_a_new_voter_do_so_for_a_day() {
    for verb in ["attach", "promote", "replace"] {
        let help = run(&[verb, "--help"]).out;
        assert!(help.contains("[default: 86400]"), "{verb}: {help}");
    }
}

#[test]
fn every_verb_has_help_with_an_example() {
    for verb in [
        "local",
        "init",
        "serve",
        "status",
        "top",
        "check",
        "backup",
        "members",
        "attach",
        "detach",
        "replace",
        "promote",
        "demote",
        "move",
        "transfer",
        "step-down",
        "campaign",
        "agree",
        "snapshot",
        "solo",
        "reset",
        "bench",
        "wal",
        "completions",
        "man",
    ] {
        let ran = run(&[verb, "--help"]);
        let example = format!("  raft-kv {verb}");
        assert!(
            ran.success && ran.out.contains("Usage: raft-kv") && ran.out.contains(&example),
            "{}",
            ran.out
        );
    }
    let help = run(&["--help"]).out;
    assert!(help.contains("redis-cli"), "{help}");
    for code in [
        "0  success",
        "1  failure",
        "2  usage error",
        "3  unknown outcome",
        "4  lost output",
    ] {
        assert!(help.contains(code), "{help}");
    }
}

#[test]
fn a_command_succeeds_if_its_output_is_closed() {
    let (reader, writer) = std::io::pipe().unwrap();
    drop(reader);
    let command = raft_kv()
        .args(["completions", "bash"])
        .stdout(writer)
        .output();
    let ran = command.unwrap();
    let said = String::from_utf8_lossy(&ran.stderr);
    assert!(ran.status.success() && said.is_empty(), "{said}");
}

/// Regression: `status --json` on a full disk left an empty file, and exited with 0.
#[cfg(target_os = "linux")]
#[test]
fn output_that_cannot_be_written_has_its_own_exit_code() {
    let check = |arguments: &[&str], code| {
        let full = std::fs::File::options().write(true).open("/dev/full");
        let ran = raft_kv().args(arguments).stdout(full.unwrap()).output();
        let ran = ran.unwrap();
        let said = String::from_utf8_lossy(&ran.stderr);
        assert_eq!(ran.status.code(), Some(code), "{arguments:?}: {said}");
        assert_eq!(said.contains("its output is lost"), code == 4, "{said}");
    };
    let mut cluster = Cluster::started(1);
    crate::support::set(&cluster, 0, "a");
    let to = cluster.nodes[0].to();
    for arguments in [
        &["--help"][..],
        &["--version"],
        &["completions", "bash"],
        &["status", "--json", "--to", &to],
        &["members", "--to", &to],
        &["top", &to],
        &["snapshot", "--to", &to],
        &["bench", "--requests=1", "--clients=1", "--to", &to],
    ] {
        check(arguments, 4);
    }
    cluster.nodes[0].stop();
    check(&["wal", "dump", cluster.nodes[0].data.to_str().unwrap()], 4);
    check(&["status", "--to", &to], 1);
}

#[test]
fn status_prints_a_table_or_json() {
    let cluster = Cluster::started(1);
    let to = format!("127.0.0.1:{}", cluster.nodes[0].client);
    let table = run(&["status", "--to", &to]);
    for row in [
        "id             1",
        "role           leader",
        "leader         1",
        "disk space     ",
        "formats: wire 1.6, log 1, snapshot 1",
    ] {
        assert!(table.out.contains(row), "{}", table.out);
    }
    // Only a disk with a problem has a row of its own.
    assert!(!table.out.contains("disk   "), "{}", table.out);
    let peers = format!("127.0.0.1:{}", cluster.nodes[0].peer);
    let strange = run(&["status", "--to", &peers]).err;
    assert!(
        strange.contains("no status from") && !strange.contains("ERR "),
        "{strange}"
    );
    let json = run(&["status", "--to", &to, "--json"]).out;
    let status: serde_json::Value = serde_json::from_str(&json).unwrap();
    for field in [
        "id",
        "role",
        "term",
        "leader",
        "commit_index",
        "applied_index",
        "process_id",
        "disk",
    ] {
        assert!(!status[field].is_null(), "{field}: {json}");
    }
    assert_eq!(status["cluster_id"].as_str().unwrap().len(), 32);
    let nobody = run(&["status", "--to", &format!("127.0.0.1:{}", free_port())]);
    assert!(
        !nobody.success && nobody.err.contains("is a raft-kv node listening"),
        "{}",
        nobody.err
    );
}

/// A server that accepts the command but never replies leaves the outcome unknown, which has its own exit code.
#[test]
fn an_unknown_outcome_has_its_own_exit_code() {
    let silent = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
    let to = silent.local_addr().unwrap().to_string();
    let ran = run(&["step-down", "--to", &to, "--timeout", "1"]);
    assert_eq!(ran.code, Some(3), "{}", ran.err);
    assert!(
        ran.err.contains("step-down at 127.0.0.1") && ran.err.contains("it may have been done"),
        "{}",
        ran.err
    );
    drop(silent);
    let ran = run(&["step-down", "--to", &to]);
    assert_eq!(ran.code, Some(1), "{}", ran.err);
    assert!(
        ran.err.contains("is a raft-kv node listening"),
        "{}",
        ran.err
    );
}

#[test]
fn the_version_flag_prints_name_and_version() {
    let version = run(&["--version"]).out;
    assert_eq!(version, format!("raft-kv {}\n", env!("CARGO_PKG_VERSION")));
}

#[test]
fn a_node_that_is_named_twice_is_refused() {
    for arguments in [
        &["detach", "2", "3", "2"][..],
        &["attach", "2=a:1", "2=b:1"],
    ] {
        let ran = run(arguments);
        assert_eq!(ran.code, Some(2), "{arguments:?}: {}", ran.err);
        assert!(ran.err.contains("node 2 is named twice"), "{}", ran.err);
    }
}

/// Regression: only lists of `ID=HOST:PORT` accepted spaces, semicolons and a trailing comma.
#[test]
fn all_lists_accept_the_same_separators() {
    let one = format!("127.0.0.1:{}", free_port());
    let other = format!("127.0.0.1:{}", free_port());
    for separator in [",", ", ", " ", ";", "\r\n"] {
        let nodes = format!("2{separator}2{separator}");
        for verb in ["detach", "promote", "demote"] {
            let said = run(&[verb, "--to", &one, &nodes]).err;
            assert!(said.contains("node 2 is named twice"), "{said}");
        }

        let ports = format!("{one}{separator}{other}{separator}");
        for arguments in [
            &["check", &ports][..],
            &["top", "--times=1", &ports],
            &["record", "--from", &ports, "-"],
            &["bench", "--clients=1", "--to", &ports],
        ] {
            let ran = run(arguments);
            let said = ran.out + &ran.err;
            assert_eq!(ran.code, Some(1), "{arguments:?}: {said}");
            assert!(said.contains(&one) && said.contains(&other), "{said}");
        }
    }
}

/// Runs a command against a mock node that always replies `BUSY`. Returns the number of requests it received.
fn run_against_a_busy_node(arguments: &[&str]) -> (usize, crate::support::Ran) {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
    let to = listener.local_addr().unwrap().to_string();
    std::thread::scope(|scope| {
        let asked = scope.spawn(|| {
            let mut asked = 0;
            loop {
                let (mut stream, _) = listener.accept().unwrap();
                let mut request = [0; 256];
                if stream.read(&mut request).unwrap() == 0 {
                    return asked;
                }
                // A second connection could reach another cluster.
                assert_eq!(asked, 0, "all attempts use one connection");
                loop {
                    asked += 1;
                    let answered = stream.write_all(b"-BUSY it is, RAFT.STATUS says why\r\n");
                    if answered.is_err() || stream.read(&mut request).unwrap_or(0) == 0 {
                        break;
                    }
                }
            }
        });
        let ran = run(&[arguments, &["--to", &to]].concat());
        // A connection without a request ends the mock node.
        drop(TcpStream::connect(&to).unwrap());
        (asked.join().unwrap(), ran)
    })
}

#[test]
fn a_busy_order_is_retried_until_the_timeout() {
    let (asked, ran) = eventually("replies within the timeout", || {
        let (asked, ran) = run_against_a_busy_node(&["step-down", "--timeout", "1"]);
        (ran.code != Some(3)).then_some((asked, ran))
    });
    assert_eq!(ran.code, Some(1), "{}", ran.err);
    // Five times a second at most.
    assert!((1..=6).contains(&asked), "asked {asked} times");
    assert!(
        ran.err.contains("BUSY it is, `raft-kv status` says why"),
        "{}",
        ran.err
    );
    let (asked, _) = run_against_a_busy_node(&["step-down"]);
    assert_eq!(asked, 25);
}

/// A node restarts after a reset, so a second command may reach it while it closes its connections.
#[test]
fn a_connection_closed_during_an_order_is_explained() {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
    let to = listener.local_addr().unwrap().to_string();
    // Closing a socket with unread data resets the connection.
    let ran = std::thread::scope(|scope| {
        scope.spawn(|| listener.accept().map(drop).unwrap());
        run(&["reset", "--to", &to])
    });
    assert_eq!(ran.code, Some(3), "{}", ran.err);
    let shows = format!("`raft-kv status --to {to}` shows");
    assert!(
        ran.err.contains("this is not its port for clients") && ran.err.contains(&shows),
        "{}",
        ran.err
    );
}

/// Regression: the error asked whether a node was listening.
#[test]
fn a_missing_file_of_the_authority_is_the_only_cause_named() {
    let mut status = raft_kv();
    status.args(["status", "--to", "127.0.0.1:1"]);
    let ran = status.env("RAFT_KV_TLS_CA", "/nonexistent/ca.pem").output();
    let said = String::from_utf8(ran.unwrap().stderr).unwrap();
    assert!(
        said.contains("/nonexistent/ca.pem") && !said.contains("listening"),
        "{said}"
    );
}

#[test]
fn invalid_values_are_refused_with_the_expected_form() {
    for (arguments, expected) in [
        (&["promote", "x"][..], "the id of a node"),
        (&["detach", "1", "two"], "the id of a node"),
        (&["transfer", "--node", "db2"], "the id of a node"),
        (&["status", "--to", "127.0.0.1"], "expected HOST:PORT"),
        (&["members", "--to", "db1"], "expected HOST:PORT"),
        (&["reset", "--to", "db1:client"], "expected HOST:PORT"),
        (&["step-down", "--timeout", "0"], "a number from 1 to 86400"),
        (&["local", "--nodes", "ten"], "a number from 1 to 9"),
        (&["serve", "--id", "db1"], "the id of a node"),
        (&["serve", "--peer-addr", "db1:7101"], "expected IP:PORT"),
        (
            &["serve", "--heartbeat-ms", "fast"],
            "a number of milliseconds",
        ),
        (&["solo", "--expect", "c1"], "32 hexadecimal digits"),
        (&["promote", "3", "--expect", "3-17"], "expected TERM.INDEX"),
        (&["attach", "4=db4:0"], "a port from 1 to 65535"),
        (&["move", "4=db4:1,5=db5:1"], "expected one node, found 2"),
        (&["attach", "4=::1:2"], "write [::1:2]:PORT or [::1]:2"),
        (&["check", ","], "at least one item"),
        (&["status", "--to", "a:1,b:2"], "give a single address"),
        (&["top", "a:1,b:2", "http://c:3/d"], "found 'http://'"),
    ] {
        let ran = run(arguments);
        let found = arguments.last().unwrap();
        assert_eq!(ran.code, Some(2), "{arguments:?}: {}", ran.err);
        assert!(
            ran.err.contains(expected) && ran.err.contains(&format!("'{found}'")),
            "{arguments:?}: {}",
            ran.err
        );
    }
}
