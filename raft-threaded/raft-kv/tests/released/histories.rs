//! Histories: the one in a data folder, the one in a file of `raft-kv record`, and a note of every kind.

use std::fs;
use std::path::Path;

use raft_core::record::{Archive, History, Kind, Note, RecordingError};
use raft_core::{NodeId, Span, Time};

use super::kv::{ask, start, start_at};
use super::support::{done, free_port};
use super::{begin, options};

/// A file of `raft-kv record`, which begins with a recording.
const ARCHIVE: &str = "node-1.rec";
const NOTES: &str = "node-1/history/00000001.log";
const ALL_KINDS: &str = "all-kinds.log";

const KINDS: [Kind; 13] = [
    Kind::Started,
    Kind::Stopped,
    Kind::Ended,
    Kind::Running,
    Kind::Outage,
    Kind::Recovered,
    Kind::Leader,
    Kind::LeaderHeard,
    Kind::Members,
    Kind::Failed,
    Kind::Disk,
    Kind::Order,
    Kind::Remark,
];

/// Returns a note of each kind, on 29 February 2028 and the following days.
fn note_of_each_kind() -> Vec<Note> {
    const FIRST: Span = Span::from_millis(1_835_445_731_123);
    const DAY: Span = Span::from_millis(86_400_000);
    let notes = KINDS.into_iter().zip(0..).map(|(kind, number)| {
        let at = Time(FIRST.0 + number * DAY.0);
        let mut note = Note::new(at, kind, format!("größer als {number}: a text"));
        note.length = Span::from_millis(number * 700);
        note.count = number + 1;
        note
    });
    notes.collect()
}

fn file_of(node: NodeId, notes: &[Note]) -> String {
    let lines = notes.iter().map(|note| format!("{note}\n"));
    History::header(node) + &lines.collect::<String>()
}

/// Lets a node start twice and follow an order.
pub(super) fn write(folder: &Path) {
    fs::create_dir_all(folder).unwrap();
    let all_kinds = file_of(NodeId(7), &note_of_each_kind());
    fs::write(folder.join(ALL_KINDS), all_kinds).unwrap();

    let options = begin(folder.join("node-1"));
    let (server, mut client) = start(options.clone());
    ask(&mut client, "SET before 1");
    drop(server);
    let port = free_port();
    let (_server, mut client) = start_at(options, port);
    ask(&mut client, "SET after 1");
    ask(&mut client, "RAFT.SNAPSHOT");
    let address = format!("127.0.0.1:{port}");
    let archive = folder.join(ARCHIVE);
    done(&["record", "--to", &address, archive.to_str().unwrap()]);
}

fn has_kind(notes: &[Note], kind: Kind) -> bool {
    notes.iter().any(|note| note.kind == kind)
}

/// Reads a file, and checks that no line is skipped or changed.
fn read_whole(file: &Path) -> History {
    let text = fs::read_to_string(file).unwrap();
    let history = History::read(text.as_bytes()).unwrap();
    assert_eq!(file_of(history.node, &history.notes), text);
    history
}

/// Returns the notes in a file of `raft-kv record`. Its recordings are replayed, or refused because of their version.
fn archived_notes(file: &Path) -> Vec<Note> {
    let mut archive = Archive::default();
    archive.add("", &fs::read(file).unwrap().into()).unwrap();
    for (name, error) in &archive.unreadable {
        assert!(
            matches!(error, RecordingError::Version { .. }),
            "{name}: {error}"
        );
    }
    assert_ne!(archive.recordings.len() + archive.unreadable.len(), 0);
    let [(_, history)] = &archive.histories[..] else {
        panic!("expected one history, found {:?}", archive.histories);
    };
    history.notes.clone()
}

pub(super) fn check(folder: &Path) {
    let all_kinds = read_whole(&folder.join(ALL_KINDS));
    assert_eq!(all_kinds.node, NodeId(7));
    assert_eq!(all_kinds.notes, note_of_each_kind());

    let notes = read_whole(&folder.join(NOTES)).notes;
    for kind in [Kind::Started, Kind::LeaderHeard, Kind::Order, Kind::Stopped] {
        assert!(has_kind(&notes, kind), "no {kind:?} in {notes:?}");
    }
    let archived = archived_notes(&folder.join(ARCHIVE));
    let (last, earlier) = archived.split_last().unwrap();
    assert_eq!(last.kind, Kind::Running);
    assert!(notes.starts_with(earlier) && has_kind(earlier, Kind::Started));

    // This version continues the history, and collects all of it.
    let data = folder.join("node-1");
    let (server, mut client) = start(options(&data, free_port()));
    ask(&mut client, "DBSIZE");
    drop(server);
    let collected = folder.join("collected.rec");
    let (data, file) = (data.to_str().unwrap(), collected.to_str().unwrap());
    done(&["record", "--data", data, file]);
    let collected = archived_notes(&collected);
    assert!(collected.starts_with(&notes));
    assert!(has_kind(&collected[notes.len()..], Kind::Started));
}
