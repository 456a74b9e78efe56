//! The histories in data folders.

use std::fs;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};

use raft_core::record::{Archive, History, Kind, Note};
use raft_core::{NodeId, Time};
use raft_sim::incident::Incident;
use raft_threaded::{InitialMember, Server, ServerOptions, collect_history, init};
use tempfile::TempDir;

use crate::replay::archive_of;
use crate::support::{Counter, add, eventually, free_port};

/// Creates the data folder of a single node.
fn created() -> (TempDir, PathBuf) {
    let folder = tempfile::tempdir().unwrap();
    let data = folder.path().join("node-1");
    let seat = InitialMember {
        node: NodeId(1),
        data: data.clone(),
        address: "127.0.0.1:7101".to_string(),
    };
    init(&[seat]).unwrap();
    (folder, data)
}

fn serving(data: &Path) -> Server<Counter> {
    let options = ServerOptions::new(data, (Ipv4Addr::LOCALHOST, free_port()).into());
    let server = Server::start(options, Counter::default()).unwrap();
    add(&server.client(), 1);
    server
}

fn collected(data: &Path) -> Archive {
    archive_of(collect_history(data).unwrap().concat())
}

/// Returns what `Server::record` saves. It waits for the earlier notes.
fn recorded(server: &Server<Counter>) -> Archive {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("file");
    server.record(&file).unwrap();
    archive_of(fs::read(file).unwrap())
}

fn count(archive: &Archive, kind: Kind) -> usize {
    let notes = archive
        .histories
        .iter()
        .flat_map(|(_, history)| &history.notes);
    notes.filter(|note| note.kind == kind).count()
}

#[test]
fn a_server_and_its_folder_give_the_history_of_all_starts() {
    let (_folder, data) = created();
    let refusal = collect_history(&data).unwrap_err().to_string();
    assert!(refusal.contains("found no history"), "{refusal}");
    serving(&data).shutdown().unwrap();
    eventually("the recording of the stop", || {
        collect_history(&data).ok()?;
        collected(&data).recordings.pop()
    });
    let server = serving(&data);
    for (archive, recordings) in [(recorded(&server), 2), (collected(&data), 1)] {
        let kinds = [Kind::Started, Kind::Stopped, Kind::Running, Kind::Ended];
        assert_eq!(kinds.map(|kind| count(&archive, kind)), [2, 1, 1, 0]);
        assert!(archive.recordings.len() >= recordings);
        let incident = Incident::of(archive);
        assert!(incident.is_clean(), "{incident}");
    }
}

#[test]
fn a_full_history_keeps_10_000_events_in_4_mib() {
    let (_folder, data) = created();
    let folder = data.join("history");
    fs::create_dir(&folder).unwrap();
    let mut longest = Note::new(Time(0), Kind::LeaderHeard, "x".repeat(1_000));
    longest.count = u64::MAX;
    let (header, line) = (History::header(NodeId(1)), format!("{longest}\n"));
    let mut full = header + &line.repeat(((1 << 20) - 30) / line.len());
    full += &"\n".repeat((1 << 20) - 1 - full.len());
    for number in 1..=4 {
        fs::write(folder.join(format!("{number:08}.log")), &full).unwrap();
    }
    let archive = recorded(&serving(&data));
    assert!(count(&archive, Kind::LeaderHeard) >= 10_000);
    assert_eq!(count(&archive, Kind::Started), 1);
    let files = fs::read_dir(folder).unwrap().map(Result::unwrap);
    let notes = files.filter(|file| {
        file.path()
            .extension()
            .is_some_and(|extension| extension == "log")
    });
    let bytes: u64 = notes.map(|file| file.metadata().unwrap().len()).sum();
    assert!(bytes <= 4 << 20, "{bytes}");
}

/// Regression: a full disk cut a line, and the next note was lost in it.
#[test]
fn a_note_after_a_cut_line_is_kept() {
    let (_folder, data) = created();
    let server = serving(&data);
    let file = data.join("history/00000001.log");
    assert_eq!(count(&recorded(&server), Kind::Started), 1);
    fs::write(&file, fs::read_to_string(&file).unwrap() + "2026-12-2").unwrap();
    server.shutdown().unwrap();
    eventually("the note of the stop", || {
        (count(&collected(&data), Kind::Stopped) == 1).then_some(())
    });
}

#[test]
fn a_history_that_cannot_be_written_harms_no_node_and_is_written_later() {
    let (_folder, data) = created();
    fs::write(data.join("history"), "in the way").unwrap();
    let server = serving(&data);
    let archive = recorded(&server);
    assert_eq!(archive.recordings.len(), 1);
    assert_eq!(
        count(&archive, Kind::Started),
        1,
        "a running node has the notes that wait"
    );
    add(&server.client(), 1);
    fs::remove_file(data.join("history")).unwrap();
    eventually("the note of the start", || {
        let written = archive_of(collect_history(&data).ok()?.concat());
        (count(&written, Kind::Started) == 1).then_some(())
    });
    server.shutdown().unwrap();
}
