//! `-`, pipes and memory limits, for each command that takes a file.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::path::Path;
use std::process::Command;

use bytes::Bytes;
use raft_core::record::Archive;
use raft_core::wal::Chunk;
use raft_threaded::{StorageError, stream_backup};

use crate::sizes::sized;
use crate::support::{
    Client, Cluster, RAFT_KV, Value, ask, check, done, eventually, has_only_mark, lacks_programs,
    set,
};

/// Runs a script, in which `kv` is the program. Checks its exit code and a part of its messages.
#[track_caller]
fn shell(folder: &Path, script: &str, code: i32, expected: &str) {
    let whole = format!("set -eo pipefail; kv() {{ '{RAFT_KV}' \"$@\"; }}; {script}");
    let output = Command::new("bash")
        .args(["-c", &whole])
        .current_dir(folder)
        .output()
        .unwrap();
    let said = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    assert_eq!(output.status.code(), Some(code), "{script}: {said}");
    assert!(said.contains(expected), "{script}: {said}");
    assert!(!folder.join("-").exists(), "{script}");
}

/// Starts a node with the key `a` and values of 1 MiB. Saves its backup in the file `saved`.
fn backed_up(values: usize) -> Cluster {
    let cluster = Cluster::started(1);
    set(&cluster, 0, "a");
    let value = "v".repeat(1 << 20);
    for key in 0..values {
        let words = ["SET", &key.to_string(), &value];
        ask(&cluster, 0, &words, |reply| {
            (reply == Value::ok()).then_some(())
        });
    }
    let saved = cluster.folder.path().join("saved");
    done(&[
        "backup",
        "--to",
        &cluster.nodes[0].to(),
        saved.to_str().unwrap(),
    ]);
    cluster
}

/// Regression: `backup - | gzip` succeeded, and the archive had one line of text.
#[test]
fn a_backup_passes_through_each_kind_of_pipe() {
    if lacks_programs(&["bash"]) {
        return;
    }
    let values = sized(2, 6);
    let mut cluster = backed_up(values);
    let folder = &cluster.folder.path().to_path_buf();
    let backup = format!("kv backup --to {}", cluster.nodes[0].to());
    for script in [
        "BACKUP - | VERIFY -",
        "BACKUP - 2>&1 | VERIFY -",
        "BACKUP --stale /dev/stdout | VERIFY /dev/stdin",
        "BACKUP - > redirected; VERIFY - < redirected",
        "VERIFY <(BACKUP -)",
        "BACKUP >(cat) | VERIFY -",
        "mkfifo named; BACKUP named & VERIFY named; wait $!",
    ] {
        let script = script
            .replace("BACKUP", &backup)
            .replace("VERIFY", "kv backup --verify");
        shell(
            folder,
            &script,
            0,
            &format!("is intact, and has {} keys", values + 1),
        );
    }
    shell(
        folder,
        &format!("{backup} - >/dev/null"),
        0,
        "has everything up to",
    );
    shell(folder, &format!("{backup} - | true"), 1, "Broken pipe");

    let restore = format!("kv restore --data new {} -", cluster.nodes[0].place());
    for source in [
        "true",
        &format!("head -c {}000000 saved", values - 1),
        "cat saved saved",
        "cat /dev/zero",
    ] {
        shell(
            folder,
            &format!("{source} | kv backup --verify -"),
            1,
            "damaged",
        );
        shell(folder, &format!("{source} | {restore}"), 1, "damaged");
        assert!(has_only_mark(&folder.join("new")));
    }
    shell(
        folder,
        &format!("{backup} - | {restore}"),
        0,
        "in the new cluster",
    );
    cluster.nodes[0].stop();
    cluster.nodes[0].data = folder.join("new");
    cluster.nodes[0].start();
    check(&cluster, 0, "a");
}

#[test]
fn a_damaged_snapshot_does_not_reach_a_stream_whole() {
    let cluster = backed_up(0);
    let mut saved = fs::read(cluster.folder.path().join("saved")).unwrap();
    *saved.last_mut().unwrap() ^= 1;
    let mut stream = Vec::new();
    let result = stream_backup(&mut stream, |_| {
        let total = saved.len() as u64;
        let bytes = Bytes::from(saved.clone());
        Ok(Chunk { total, bytes })
    });
    assert!(matches!(result, Err(StorageError::Snapshot(_))) && stream.is_empty());
}

#[test]
fn a_backup_begins_again_only_while_its_stream_is_empty() {
    if lacks_programs(&["bash", "cmp"]) {
        return;
    }
    let cluster = backed_up(0);
    let saved = fs::read(cluster.folder.path().join("saved")).unwrap();
    let part = |bytes: &[u8]| {
        let head = format!("*2\r\n:{}\r\n${}\r\n", saved.len(), bytes.len());
        [head.as_bytes(), bytes, b"\r\n"].concat()
    };
    for (parts, code, expected) in [(1, 0, "has everything"), (2, 1, "output is incomplete")] {
        // A node that loses its snapshot after some parts, and then offers its state.
        let mut replies = vec![b"$3\r\n1.1\r\n".to_vec()];
        replies.extend(saved.chunks(30).take(parts).map(part));
        replies.extend([b"-ERR there is no snapshot 1.1\r\n".to_vec(), part(&saved)]);
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let to = listener.local_addr().unwrap();
        let node = std::thread::Builder::new().spawn(move || {
            let (socket, _) = listener.accept().unwrap();
            let lines = BufReader::new(&socket).lines().map_while(Result::ok);
            for (_, reply) in lines.filter(|line| line.starts_with('*')).zip(replies) {
                (&socket).write_all(&reply).unwrap();
            }
        });
        let script = format!("kv backup --stale --to {to} - > copy; cmp saved copy");
        shell(cluster.folder.path(), &script, code, expected);
        node.unwrap().join().unwrap();
    }
}

/// Regression: `--verify` needed twice the size of the backup, and aborted without it.
#[cfg(target_os = "linux")]
#[test]
fn a_backup_is_verified_and_restored_in_little_memory() {
    if lacks_programs(&["bash"]) {
        return;
    }
    // Only the full size exceeds half of the memory.
    let values = sized(4, 60);
    let mut cluster = backed_up(values);
    let script = "ulimit -d 100000; kv backup --verify saved; cat saved | kv restore --data new 1=127.0.0.1:1 -";
    shell(
        cluster.folder.path(),
        script,
        0,
        &format!("has {} keys", values + 1),
    );
    // A log is read in whole segments, which may not fit.
    cluster.nodes[0].stop();
    let data = cluster.nodes[0].data.display();
    let script = format!(
        "ulimit -d 60000; kv wal verify '{data}' 2> said || (test $? = 1 && grep memory said)"
    );
    shell(cluster.folder.path(), &script, 0, "");
}

#[test]
fn recordings_and_pages_go_to_standard_output_without_messages() {
    if lacks_programs(&["bash"]) {
        return;
    }
    let cluster = backed_up(0);
    let folder = cluster.folder.path();
    let to = cluster.nodes[0].to();
    shell(
        folder,
        &format!("kv record --to {to} - | cat > rec"),
        0,
        "bytes of events",
    );
    let recording = fs::read(folder.join("rec")).unwrap();
    Archive::default().add("rec", &recording.into()).unwrap();
    let bench = format!("kv bench --to {to} --requests 9 --warmup 0 --json --html - > page");
    shell(folder, &bench, 0, "{");
    let page = fs::read_to_string(folder.join("page")).unwrap();
    assert!(page.starts_with('<') && page.trim_end().ends_with('>'));
}

#[test]
fn settings_come_from_standard_input() {
    if lacks_programs(&["bash"]) {
        return;
    }
    let folder = tempfile::tempdir().unwrap();
    for (script, expected) in [
        ("echo 'priority = 256' | kv serve --config -", "found '256'"),
        ("yes | kv serve --config -", "at most 1 MiB"),
        ("yes | kv serve --require-pass-file -", "at most 1 MiB"),
        ("kv serve --config - --require-pass-file -", "only one file"),
    ] {
        shell(folder.path(), script, 2, expected);
    }
}

/// Regression: the status hung while the node waited for the next writer of the pipe.
#[test]
fn a_password_comes_from_a_named_pipe() {
    if lacks_programs(&["bash"]) {
        return;
    }
    let mut cluster = Cluster::new(1);
    shell(cluster.folder.path(), "mkfifo password", 0, "");
    let pipe = cluster.folder.path().join("password");
    let node = &mut cluster.nodes[0];
    node.flags
        .push(format!("--require-pass-file={}", pipe.display()));
    node.start();
    fs::write(&pipe, "sesame").unwrap();
    let mut client = eventually("a connection", || Client::connect(node.client).ok());
    assert_eq!(client.call(&["AUTH", "sesame"]).unwrap(), Value::ok());
    shell(
        cluster.folder.path(),
        "touch -c -t 200001010000 password",
        0,
        "",
    );
    // This waits until the node reads the pipe again.
    let _silent = fs::File::options().write(true).open(&pipe).unwrap();
    assert!(matches!(client.call(&["RAFT.STATUS"]), Ok(Value::Bulk(_))));
}

#[test]
fn a_dash_is_no_folder() {
    if lacks_programs(&["bash"]) {
        return;
    }
    let folder = tempfile::tempdir().unwrap();
    for command in [
        "local --dir -",
        "init --dir -",
        "serve --data -",
        "restore --data -",
        "record --data -",
        "solo --data -",
        "reset --data -",
        "wal dump -",
        "wal verify -",
        "wal salvage - --to new",
        "wal salvage old --to -",
        "man -",
    ] {
        shell(
            folder.path(),
            &format!("kv {command}"),
            2,
            "expected a folder",
        );
    }
}
