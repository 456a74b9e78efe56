//! Deleted data, expired keys and the snapshots of finished backups are gone.

use std::fs;
use std::path::{Path, PathBuf};

use raft_core::Span;
use raft_kv::{Condition, Expiry, KvCommand, KvQuery, KvStore};
use raft_threaded::{Server, ServerOptions};

use crate::support::{Client, Cluster, Value, ask, done, eventually, own_file_system, set, shown};

/// Returns all files below a folder.
fn files(folder: &Path) -> Vec<PathBuf> {
    let paths = fs::read_dir(folder)
        .unwrap()
        .map(|entry| entry.unwrap().path());
    paths
        .flat_map(|path| {
            if path.is_dir() {
                files(&path)
            } else {
                vec![path]
            }
        })
        .collect()
}

fn files_with(folder: &Path, text: &str) -> Vec<PathBuf> {
    let mut files = files(folder);
    files.retain(|file| {
        let bytes = fs::read(file).unwrap();
        // Most of a segment is zeros, and a debug build searches slowly.
        let blocks = Vec::from_iter(bytes.chunks(4_096).filter(|block| **block != [0; 4_096]));
        String::from_utf8_lossy(&blocks.concat()).contains(text)
    });
    files
}

/// Regression: the values stayed in the files that the log keeps for reuse, and in recordings.
#[test]
fn a_reset_leaves_no_key_in_any_file() {
    const KEY: &str = "card-4111";
    for is_running in [true, false] {
        let mut cluster = Cluster::new(1);
        cluster.nodes[0].flags.push("--record-commands".to_string());
        // Each start begins a segment, and each stop saves a recording.
        for _ in 0..3 {
            cluster.nodes[0].stop();
            cluster.nodes[0].start();
            set(&cluster, 0, KEY);
        }
        let node = &mut cluster.nodes[0];
        done(&["snapshot", "--to", &node.to()]);
        if is_running {
            done(&["reset", "--force", "--to", &node.to()]);
            node.stop();
        } else {
            node.stop();
            assert!(!files_with(&node.data.join("history"), KEY).is_empty());
            done(&["reset", "--force", "--data", node.data.to_str().unwrap()]);
        }
        assert_eq!(files_with(&node.data, KEY), Vec::<PathBuf>::new());
        assert!(
            !files_with(&node.data, "started in term").is_empty(),
            "the notes stay"
        );
    }
}

/// Regression: such a key was served for its whole remaining lifetime again, with an `EXPIRETIME` in the past.
#[test]
fn a_restore_keeps_absolute_times_of_expiry() {
    let mut cluster = Cluster::started(1);
    let to = cluster.nodes[0].to();
    done(&["agree", "--to", &to]);
    let mut client = Client::connect(cluster.nodes[0].client).unwrap();
    let Value::Array(time) = client.call(&["TIME"]).unwrap() else {
        panic!("expected the time");
    };
    let now: u64 = shown(&time[0]).trim_matches('"').parse().unwrap();
    for key in ["passed", "soon", "relative"] {
        assert_eq!(
            client.call(&["SET", key, "1", "EX", "9000"]).unwrap(),
            Value::ok()
        );
    }
    client
        .call(&["EXPIREAT", "passed", &(now + 8_000).to_string()])
        .unwrap();
    client
        .call(&["EXPIREAT", "soon", &(now + 8_000).to_string()])
        .unwrap();
    cluster.nodes[0].stop();

    // The keys are as in a backup that is two hours old or more: their lifetimes are longer than their times allow.
    let old = cluster.folder.path().join("old");
    let options = ServerOptions::new(
        &cluster.nodes[0].data,
        ([127, 0, 0, 1], cluster.nodes[0].peer).into(),
    );
    let server = Server::start(options, KvStore::default()).unwrap();
    for (key, seconds) in [("passed", now - 1), ("soon", now + 500)] {
        let after = Span((1 << 63) + seconds * 1_000);
        let command = || KvCommand::Expire {
            key: key.into(),
            after,
        };
        eventually("the time to be set", || {
            server.client().propose(command()).ok()
        });
    }
    // Nobody reports a calendar here. The first lifetime that starts discards the earlier readings,
    // which old backups lack, too.
    let set_probe = KvCommand::Set {
        key: "probe".into(),
        value: "v".into(),
        condition: Condition::Always,
        get: false,
        expiry: Expiry::After(Span(1)),
    };
    let probe = || server.client().query(KvQuery::Get("probe".into())).unwrap();
    let absent = probe();
    server.client().propose(set_probe).unwrap();
    eventually("the end of a lifetime", || {
        (probe() == absent).then_some(())
    });
    server.client().backup(&old).unwrap();
    server.shutdown().unwrap();

    let node = &mut cluster.nodes[0];
    node.data = cluster.folder.path().join("new");
    let said = done(&[
        "restore",
        "--data",
        node.data.to_str().unwrap(),
        &node.place(),
        old.to_str().unwrap(),
    ]);
    assert!(said.contains("1 key reached the time of expiry"), "{said}");
    node.start();
    let number = |words: &[&str]| {
        ask(&cluster, 0, words, |reply| {
            if let Value::Integer(number) = reply {
                Some(number)
            } else {
                None
            }
        })
    };
    assert_eq!(number(&["EXISTS", "passed"]), 0);
    assert!((300..=500).contains(&number(&["TTL", "soon"])));
    assert_eq!(number(&["EXPIRETIME", "soon"]).unsigned_abs(), now + 500);
    assert!((8_800..=9_000).contains(&number(&["TTL", "relative"])));
    eventually("the removal of the key", || {
        (number(&["DBSIZE"]) == 2).then_some(())
    });
}

fn snapshots(cluster: &Cluster) -> usize {
    let names = fs::read_dir(&cluster.nodes[0].data)
        .unwrap()
        .map(|entry| entry.unwrap().file_name());
    names
        .filter(|name| name.to_string_lossy().ends_with(".snap"))
        .count()
}

/// Takes a snapshot with a new write, and returns its id.
fn take_snapshot(cluster: &Cluster) -> String {
    set(cluster, 0, "next");
    let id = ask(cluster, 0, &["RAFT.SNAPSHOT"], |reply| {
        (!matches!(reply, Value::Error(_))).then_some(reply)
    });
    shown(&id).replace('"', "")
}

/// Stores so many mebibytes, and begins a backup of them. Returns the id of its snapshot.
fn begin_backup(cluster: &Cluster, mebibytes: u32) -> String {
    let value = "x".repeat(1 << 20);
    for key in 0..mebibytes {
        ask(cluster, 0, &["SET", &key.to_string(), &value], |reply| {
            (reply == Value::ok()).then_some(())
        });
    }
    let id = take_snapshot(cluster);
    assert!(matches!(read_part(cluster, &id, 0), Value::Array(_)));
    id
}

fn read_part(cluster: &Cluster, id: &str, offset: u64) -> Value {
    ask(
        cluster,
        0,
        &["RAFT.SNAPSHOT", "READ", id, &offset.to_string()],
        Some,
    )
}

/// Regression: the snapshot stayed until another one had replaced its successor. The disk had no space for that.
#[test]
fn a_snapshot_that_was_replaced_during_its_backup_goes_with_the_last_part() {
    let cluster = Cluster::started(1);
    let id = begin_backup(&cluster, 1);
    take_snapshot(&cluster);
    take_snapshot(&cluster);
    assert!(matches!(read_part(&cluster, &id, 1 << 20), Value::Array(_)));
    eventually("one snapshot to be left", || {
        (snapshots(&cluster) == 1).then_some(())
    });
}

#[test]
fn a_slow_backup_loses_its_snapshot_if_the_disk_needs_the_space() {
    let Some(mounted) = own_file_system("-t tmpfs -o size=124m") else {
        return;
    };
    let mut cluster = Cluster::within(&mounted, 1);
    cluster.nodes[0].flags.push("--quota-mib=0".to_string());
    cluster.nodes[0].segment_bytes = None;
    cluster.start_all();
    // Two segments of 32 MiB and two snapshots fit, but not three.
    let id = begin_backup(&cluster, 22);
    for _ in 0..3 {
        take_snapshot(&cluster);
    }
    let gone = shown(&read_part(&cluster, &id, 1 << 20));
    assert!(gone.contains("there is no snapshot"), "{gone:.100}");
}
