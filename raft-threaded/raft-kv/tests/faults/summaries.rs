//! The summary of `raft-sim incident` about real nodes: it has what their clients saw, or says that it does not know.

use std::fs;

use raft_core::record::Archive;
use raft_sim::incident::Incident;

use crate::support::{
    Client, Cluster, Value, done, eventually, fill_file_system, own_file_system, request, set,
    shown,
};

/// Collects the files of a node with a flag of `raft-kv record`, and reads them.
fn incident(flag: &str) -> Incident {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("file");
    done(&["record", flag, file.to_str().unwrap()]);
    let mut archive = Archive::default();
    archive
        .add("file", &fs::read(file).unwrap().into())
        .unwrap();
    Incident::of(archive)
}

fn of_running(cluster: &Cluster) -> Incident {
    incident(&format!("--to={}", cluster.nodes[0].to()))
}

/// Returns the section of a summary with this title.
fn section(incident: &Incident, title: &str) -> String {
    let summary = incident.to_string();
    let found = summary
        .split("\n\n")
        .find(|section| section.starts_with(title));
    found.unwrap_or_default().to_string()
}

fn connect(cluster: &Cluster) -> Client {
    Client::connect(cluster.nodes[0].client).unwrap()
}

/// Regression: all clients were refused for seconds, and the summary had no outage and no failed request.
#[test]
fn refused_clients_are_an_outage() {
    let mut cluster = Cluster::new(1).with_short_timeout();
    cluster.nodes[0].limit("-n 514");
    cluster.start_all();
    let mut clients = Vec::new();
    eventually("a refused client", || {
        let mut client = connect(&cluster);
        let reply = client.call(&["PING"]).ok()?;
        clients.push(client);
        shown(&reply)
            .contains("max number of clients")
            .then_some(())
    });
    drop(clients);
    let cause = "clients were refused, because all places were taken";
    eventually("the outage", || {
        section(&of_running(&cluster), "outages").find(cause)
    });
}

/// Regression: only errors of the replica and of plain writes were counted, and the summary lacked `FLUSHALL`.
#[test]
fn errors_of_the_port_and_orders_among_commands_are_listed_without_data() {
    let mut cluster = Cluster::new(1).with_short_timeout();
    cluster.nodes[0].flags.push("--quota-mib=1".to_string());
    cluster.start_all();
    set(&cluster, 0, "a");
    let mut client = connect(&cluster);
    assert_eq!(
        client.call(&["SET", "b", &"x".repeat(1 << 20)]).unwrap(),
        Value::ok()
    );
    let mut commands = vec![vec!["SETRANGE", "c", "0", "secret"]; 3];
    if cfg!(feature = "scripts") {
        commands.push(vec!["EVAL", "return redis.error_reply('BUSY secret')", "0"]);
    }
    for command in &commands {
        assert!(
            matches!(client.call(command).unwrap(), Value::Error(_)),
            "{command:?}"
        );
    }
    client.call(&["CLIENT", "SETNAME", "cleaner"]).unwrap();
    assert_eq!(client.call(&["FLUSHALL"]).unwrap(), Value::ok());
    client.send(b"*secret\r\n").unwrap();
    client.receive().unwrap();

    let incident = of_running(&cluster);
    let failed = section(&incident, "failed requests");
    let refusals = failed.lines().filter(|line| line.contains(": OOM "));
    let counts = refusals.map(|line| {
        line.split_whitespace()
            .nth(2)
            .unwrap()
            .parse::<u64>()
            .unwrap()
    });
    assert_eq!(counts.sum::<u64>(), 3, "{incident}");
    assert!(failed.contains("because of its protocol"), "{incident}");
    let events = section(&incident, "events");
    for event in ["(cleaner) ordered: FLUSHALL", "FLUSHDB removed all keys"] {
        assert!(events.contains(event), "{event}: {incident}");
    }
    assert!(!incident.to_string().contains("secret"), "{incident}");
}

/// Regression: they counted as errors of the scripts, and the summary said "outages: none".
#[test]
#[cfg_attr(not(feature = "scripts"), ignore = "needs scripts")]
fn scripts_that_the_node_refuses_are_an_outage() {
    let mut cluster = Cluster::new(1).with_short_timeout();
    cluster.nodes[0].flags.push("--quota-mib=1".to_string());
    cluster.start_all();
    let call = |script| shown(&connect(&cluster).call(&["EVAL", script, "0"]).unwrap());
    set(&cluster, 0, "a");
    let failing = "return redis.error_reply('MISCONF of the script')";
    call(failing);
    // This client does not wait for the replies.
    let unawaited = request(&["EVAL", failing, "0"]).repeat(3);
    connect(&cluster).send(&unawaited).unwrap();
    let script = "for key = 1, 2 do redis.call('append', key, ('x'):rep(4 * 2^20)) end";
    eventually("the refusal", || call(script).find("OOM"));
    let outages = section(&of_running(&cluster), "outages");
    assert!(
        outages.contains("OOM") && !outages.contains("MISCONF"),
        "{outages}"
    );
}

/// Regression: the node counted as down until the copy was read, although it had run again.
#[test]
fn a_copy_of_a_folder_covers_no_time_after_the_stop() {
    let mut cluster = Cluster::new(1).with_short_timeout().start();
    set(&cluster, 0, "a");
    cluster.nodes[0].kill();
    std::thread::park_timeout(std::time::Duration::from_millis(50));
    let (original, copy) = (&cluster.nodes[0].data, cluster.folder.path().join("copy"));
    let mut cp = std::process::Command::new("cp");
    assert!(
        cp.arg("-rp")
            .args([original, &copy])
            .status()
            .unwrap()
            .success()
    );
    let is_unchanged = |folder: &std::path::Path| {
        let summary = || incident(&format!("--data={}", folder.display())).to_string();
        let first = summary();
        std::thread::park_timeout(std::time::Duration::from_millis(50));
        first == summary()
    };
    assert!(is_unchanged(&copy));
    assert!(!is_unchanged(original));
}

/// Regression: the notes of the outage waited for space, and the summary said "outages: none".
#[test]
fn an_outage_by_a_full_disk_is_listed_or_its_period_is_named() {
    let Some(mounted) = own_file_system("-t tmpfs -o size=100m") else {
        return;
    };
    let mut cluster = Cluster::within(&mounted, 1).with_short_timeout();
    cluster.start_all();
    set(&cluster, 0, "a");
    let folder = format!("--data={}", cluster.nodes[0].data.display());
    eventually("the note of the leader", || {
        incident(&format!("--to={}", cluster.nodes[0].to()))
            .to_string()
            .find("leader: node 1")
    });
    // The next note needs another block.
    let file = cluster.nodes[0].data.join("history/00000001.log");
    let mut text = fs::read_to_string(&file).unwrap();
    text += &"\n".repeat(text.len().next_multiple_of(64 << 10) - text.len());
    fs::write(&file, text).unwrap();
    let filler = fill_file_system(&mounted);
    let mut client = connect(&cluster);
    let large = "x".repeat(1 << 20);
    eventually("a refused write", || {
        shown(&client.call(&["SET", "a", &large]).unwrap()).find("MISCONF")
    });
    eventually("the outage", || {
        section(&of_running(&cluster), "outages").find("MISCONF")
    });

    let unwritten = "it could not write its history";
    eventually("the gap", || {
        section(&incident(&folder), "periods without evidence").find(unwritten)
    });
    cluster.nodes[0].kill();
    fs::remove_file(filler).unwrap();
    cluster.start_all();
    let later = of_running(&cluster);
    assert!(
        section(&later, "periods without evidence").contains(unwritten),
        "{later}"
    );
}

/// Regression: `raft-sim incident` refused the file, because its recordings were "from different clusters".
#[test]
fn the_clusters_before_and_after_solo_belong_together() {
    let mut cluster = Cluster::new(2).with_short_timeout().start();
    set(&cluster, 0, "a");
    cluster.nodes[1].kill();
    cluster.nodes[0].stop();
    done(&[
        "solo",
        "--force",
        &format!("--data={}", cluster.nodes[0].data.display()),
    ]);
    cluster.nodes[0].start();
    set(&cluster, 0, "b");
    let incident = of_running(&cluster);
    assert!(incident.to_string().contains("-stop.rec"), "{incident}");
    assert_eq!(incident.strangers(), None, "{incident}");
    let gaps = section(&incident, "periods without evidence");
    assert!(gaps.contains("node 2 from "), "{incident}");
}

#[test]
fn the_pause_of_the_only_voter_is_a_period_without_evidence() {
    let cluster = Cluster::new(1).with_short_timeout().start();
    set(&cluster, 0, "a");
    eventually("the gap", || {
        cluster.nodes[0].pause();
        std::thread::park_timeout(std::time::Duration::from_millis(2_500));
        cluster.nodes[0].resume();
        section(&of_running(&cluster), "periods without evidence").find("its process was paused")
    });
}

/// Regression: the notes of many such commands left no room for the order that followed them.
#[test]
fn removals_of_all_keys_hide_no_order() {
    let cluster = Cluster::new(1).with_short_timeout().start();
    set(&cluster, 0, "a");
    for _ in 0..40 {
        assert_eq!(connect(&cluster).call(&["FLUSHALL"]).unwrap(), Value::ok());
    }
    of_running(&cluster);
    done(&["agree", "--to", &cluster.nodes[0].to()]);
    let events = section(&of_running(&cluster), "events");
    assert!(events.contains("ordered: agree"), "{events}");
}
