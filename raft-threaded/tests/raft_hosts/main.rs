//! The command `raft-hosts`, as scripts use it: TLS, JSON and exit codes. `.ci/host-procedures`
//! types the commands of the guide.

#![expect(clippy::unwrap_used, reason = "a panic fails the test")]

#[path = "../server/host_remote/fixture.rs"]
mod fixture;
mod servers;
#[path = "../support/mod.rs"]
mod support;

use std::fs::{self, File};
use std::process::Command;

use raft_core::replica::Described;
use raft_core::{GroupId, Rejection, Span};
use serde_json::{Value, json};

use self::fixture::{Hosts, ids, push};

/// Returns the command with the options for these hosts, and further arguments.
fn command(hosts: &Hosts, arguments: &str) -> Command {
    let password_file = hosts.folder.path().join("password");
    // As an editor on Windows saves it.
    fs::write(&password_file, "\u{feff}admin\r\n").unwrap();
    let mut command = Command::new(env!("CARGO_BIN_EXE_raft-hosts"));
    command.current_dir(hosts.folder.path());
    command.args(["--to", &hosts.options.nodes[0]]);
    command.arg("--password-file").arg(password_file);
    if let Some(authority) = &hosts.options.tls_ca {
        command.arg("--tls-ca").arg(authority);
    }
    command.args(arguments.split(' '));
    command
}

/// Runs the command with `--json`, checks its exit code, and returns its output.
#[track_caller]
fn run(hosts: &Hosts, arguments: &str, code: i32) -> Value {
    json_of(&mut command(hosts, arguments), code)
}

#[track_caller]
fn json_of(command: &mut Command, code: i32) -> Value {
    let output = command.arg("--json").output().unwrap();
    let errors = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(code), "{command:?}: {errors}");
    let found: Value = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!(found["error"].is_null(), code == 0, "{found}");
    found
}

#[test]
fn a_script_operates_encrypted_hosts_through_json() {
    let hosts = Hosts::start(4, true);
    run(&hosts, "create 0-2,7 --voters 1,2,3", 0);
    push(&hosts.client(7), 5);
    run(&hosts, "check --wait 1m", 0);

    assert_eq!(run(&hosts, "agree 0", 0)["finished"], 4);
    let unknown = run(&hosts, "agree 1", 1);
    assert_eq!(unknown["unfinished"].as_array().unwrap().len(), 4);

    run(&hosts, "close 4", 0);
    assert_eq!(run(&hosts, "status 4", 0)["hosts"][0]["closed"], true);
    let refused = run(&hosts, "drain 1", 1);
    assert_eq!(
        (&refused["finished"], &refused["total"]),
        (&json!(0), &json!(4))
    );
    let cause = refused["unfinished"][0]["error"].as_str().unwrap();
    assert!(cause.contains("host 4 is closed"), "{cause}");

    run(&hosts, "open 4", 0);
    assert_eq!(run(&hosts, "drain 1", 0)["finished"], 4);
    assert_eq!(
        run(&hosts, "list", 0)["groups"][3]["stores"],
        json!([2, 3, 4])
    );
    assert_eq!(run(&hosts, "list 7", 0)["replicas"][2]["host"], 4);

    run(&hosts, "backup saved", 0);
    run(&hosts, "remove 0-2,7", 2);
    run(&hosts, "remove 0-2,7 --yes", 0);
    run(&hosts, "restore saved --map 4=1", 0);
    assert_eq!(run(&hosts, "list 7", 0)["voters"], json!([1, 2, 3]));
    assert_eq!(push(&hosts.client(7), 6), [5, 6]);
}

/// Regression: the command refused the map only after it had restored each group with one voter.
#[test]
fn wrong_hosts_change_nothing() {
    let hosts = Hosts::start(3, false);
    hosts.fill(2);
    run(&hosts, "backup saved", 0);
    run(&hosts, "remove 0-1 --yes", 0);
    for (map, code, cause) in [
        (
            "2=3",
            2,
            "--map 2=3, group 0 would get the voters [1, 3, 3]",
        ),
        ("2=9", 1, "--map 2=9, host 9 is not known"),
    ] {
        let refused = run(&hosts, &format!("restore saved --map {map}"), code);
        assert!(
            refused["error"].as_str().unwrap().contains(cause),
            "{refused}"
        );
    }
    run(&hosts, "create 0-1 --voters 1,2,9", 1);
    let placed = [(GroupId(0), ids([1, 2, 3])), (GroupId(1), ids([1, 1]))];
    hosts.hosts[0].create_all(placed).unwrap_err();
    assert_eq!(run(&hosts, "list", 0)["groups"], json!([]));
}

/// Regression: after a restore had stopped halfway, its groups acknowledged writes with a single
/// copy, and the check passed.
#[test]
fn writes_wait_for_the_voters_of_a_restored_group() {
    let mut hosts = Hosts::start_with(3, false, |options| {
        options.node.request_timeout = Span::from_secs(2);
    });
    // Host 3 gets the files of these groups.
    let [allowed, finished] = [2, 5].map(GroupId);
    run(&hosts, "create 2,5 --voters 1,2,3", 0);
    run(&hosts, "check --wait 1m", 0);
    run(&hosts, "backup saved", 0);
    run(&hosts, "remove 2,5 --yes", 0);
    run(&hosts, "close 1", 0);
    run(&hosts, "restore saved", 1);
    hosts.stop_last();
    hosts.start_last();

    let write = |group| {
        hosts.hosts[2]
            .client(group)
            .unwrap()
            .without_retries()
            .propose(Described(1))
    };
    let waits = Err(Rejection::AwaitsVoters {
        needed: 2,
        found: 1,
    }
    .into());
    support::eventually("a refusal", || (write(finished) == waits).then_some(()));
    let troubles = run(&hosts, "troubles 3", 0).to_string();
    assert!(troubles.contains("has 2 voters"), "{troubles}");
    let problems = run(&hosts, "check", 1)["problems"].to_string();
    assert!(problems.contains("writes to 2 groups wait"), "{problems}");

    // The command can be repeated, and names the groups that it cannot find.
    run(&hosts, "allow-writes 2", 0);
    assert_eq!(
        run(&hosts, "allow-writes 2,9", 1)["unfinished"][0]["group"],
        9
    );
    assert_eq!(push(&hosts.client(allowed.0), 7), [7]);
    assert_eq!(write(finished), waits);

    run(&hosts, "open 1", 0);
    run(&hosts, "restore saved", 0);
    run(&hosts, "check --wait 1m", 0);
    assert_eq!(push(&hosts.client(finished.0), 8), [8]);
    // The wait does not return when a group shrinks.
    run(&hosts, "move 5 --voters 3", 0);
    assert_eq!(push(&hosts.client(finished.0), 9), [8, 9]);
}

/// Regression: the check said nothing about groups with a single voter.
#[test]
fn the_check_warns_of_groups_that_tolerate_no_failure() {
    let hosts = Hosts::start(3, false);
    run(&hosts, "create 0 --voters 1,2,3", 0);
    assert_eq!(run(&hosts, "check --wait 1m", 0)["warnings"], json!([]));
    run(&hosts, "create 1 --voters 1,2", 0);
    run(&hosts, "create 2 --voters 3", 0);
    let warning = run(&hosts, "check --wait 1m", 0)["warnings"][0].to_string();
    assert!(
        warning.contains("2 of 3 groups") && warning.contains("group 1"),
        "{warning}"
    );
}

#[test]
fn a_dead_host_fails_the_checks_and_keeps_others_from_stopping() {
    let mut hosts = Hosts::with_short_timeout(3);
    hosts.fill(1);
    hosts.stop_last();

    let status = run(&hosts, "status --timeout 3", 1);
    assert_eq!(status["hosts"].as_array().unwrap().len(), 2);
    assert_eq!(run(&hosts, "list", 1)["silent"], json!([3]));
    run(&hosts, "check", 1);
    assert_eq!(run(&hosts, "backup saved", 1)["silent"], json!([3]));
    assert_eq!(run(&hosts, "backup saved --stale", 0)["finished"], 1);
    assert_eq!(run(&hosts, "stop 2", 1)["unfinished"][0]["group"], 0);
    assert!(hosts.hosts[1].client(GroupId(0)).is_ok() && hosts.hosts[1].status().is_some());
}

#[test]
fn troubles_name_the_host_and_the_group() {
    let hosts = Hosts::start(3, false);
    let remote = hosts.fill(2);
    push(&remote.group(GroupId(1)), fixture::POISON);
    let halted = support::eventually("a halt", || {
        let replicas = run(&hosts, "troubles 1", 0)["replicas"].take();
        let is_halted =
            |replica: &&Value| replica["troubles"][0].to_string().contains("planned panic");
        replicas.as_array().unwrap().iter().find(is_halted).cloned()
    });
    assert_eq!((&halted["host"], &halted["group"]), (&json!(1), &json!(1)));
    run(&hosts, "check", 1);
}

/// Regression: `--to` after the command replaced the one before it, and each list had its own
/// separators.
#[test]
fn lists_add_up_in_any_spelling() {
    let hosts = Hosts::start(3, false);
    // Tabs stand for spaces within an argument.
    run(&hosts, "create 0;\t2-3, --voters 1\t2, --voters 3", 0);
    assert_eq!(run(&hosts, "list 3", 0)["voters"], json!([1, 2, 3]));
    let status = run(&hosts, "status 1; 2,\t3", 0);
    assert_eq!(status["hosts"].as_array().unwrap().len(), 3);

    let dead = support::free_port();
    let listed = run(&hosts, &format!("list --to 127.0.0.1:{dead},"), 0);
    assert_eq!(listed["groups"].as_array().unwrap().len(), 3);
}

/// Regression: one of the two values was dropped in silence.
#[test]
fn contradicting_values_are_refused() {
    let hosts = Hosts::start(1, false);
    for (mistake, cause) in [
        ("list --password-file other", "expected one --password-file"),
        ("--tls-ca a list --tls-ca b", "one --tls-ca, found a and b"),
        ("replace 1 1 --wanted 0-3=1 --wanted 3=2", "two for group 3"),
        ("restore saved --map 1=4 --map 1=5", "host 1 twice"),
        ("set-hosts 1=127.0.0.1:1 1=127.0.0.1:2", "host 1 twice"),
    ] {
        let output = command(&hosts, mistake).output().unwrap();
        let errors = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), Some(2), "{mistake}: {errors}");
        assert!(errors.contains(cause), "{mistake}: {errors}");
    }
}

#[test]
fn mistakes_and_lost_output_have_the_exit_codes_of_raft_kv() {
    let hosts = Hosts::start(1, false);
    let code = |mut command: Command| command.output().unwrap().status.code();
    for mistake in [
        "move 3-1 --voters 1",
        "drain one",
        "list --timeout 0",
        "list --to nowhere",
        "list --to ::1:2",
        "drain 1 --onto ,",
    ] {
        assert_eq!(code(command(&hosts, mistake)), Some(2), "{mistake}");
    }
    run(&hosts, "move 1 --voters 1,1", 2);
    run(&hosts, "list 9", 1);

    // Not all systems have this device.
    if let Ok(full) = File::options().write(true).open("/dev/full") {
        let mut status = command(&hosts, "status");
        status.stdout(full);
        assert_eq!(code(status), Some(4));
    }
}
