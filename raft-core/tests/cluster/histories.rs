//! The history of a node: its format, the merging of repetitions, and archives.

use raft_core::record::{
    Archive, Calendar, History, Journal, Kind, Note, Occasion, RecordedNode, Recording,
    RecordingError,
};
use raft_core::{
    Bytes, ClusterId, Configuration, Event, GroupId, Identity, Input, Member, Node, NodeId,
    Options, Restored, Span, StorageId, Time,
};

/// Every later version has to read this. Never change it.
const FORMAT_1: &str = "\
raft-history 1 node 7
2026-12-22T14:02:11.123Z 0 1 started started in term 3
2026-12-22T14:02:12.000Z 0 1 outage no leader
2026-12-22T14:02:12.000Z 5200 17 failed there is no majority
2026-12-22T14:02:12.000Z 5300 1 recovered no leader
2026-12-22T14:02:17.300Z 0 1 leader node 1 to node 2, term 4: silence
2026-12-22T14:02:18.000Z 0 1 leader-heard node 2 to node 3, term 5: a later term
2026-12-22T14:02:19.000Z 0 1 members voters 1, 2
2026-12-22T14:02:20.000Z 0 1 disk its disk is full
2026-12-22T14:02:21.000Z 0 1 order Zoë ordered: detach 3
2026-12-22T14:02:22.000Z 0 1 remark an alert
2026-12-22T14:02:23.000Z 0 1 stopped stopped
2026-12-22T14:02:24.000Z 0 1 ended no stop
2026-12-22T14:02:25.000Z 0 1 running still
";

const fn millis(millis: u64) -> Time {
    Time(millis * 1_000_000)
}

fn notes(text: &str) -> Vec<Note> {
    History::read(text.as_bytes()).expect("a history").notes
}

#[test]
fn format_1_is_read_and_written() {
    let history = History::read(FORMAT_1.as_bytes()).expect("a history");
    let lines = history.notes.iter().map(|note| format!("{note}\n"));
    let lines: String = lines.collect();
    assert_eq!(History::header(history.node) + &lines, FORMAT_1);
    let mut failed = Note::new(
        millis(1_797_948_132_000),
        Kind::Failed,
        "there is no majority",
    );
    (failed.length, failed.count) = (Span::from_millis(5_200), 17);
    assert_eq!((history.node, &history.notes[2]), (NodeId(7), &failed));
}

#[test]
fn dates_are_right_across_leap_years() {
    for (seconds, date) in [
        (0, "1970-01-01 00:00:00"),
        (951_782_400, "2000-02-29 00:00:00"),
        (1_709_251_199, "2024-02-29 23:59:59"),
        (1_709_251_200, "2024-03-01 00:00:00"),
        (1_735_689_599, "2024-12-31 23:59:59"),
        (1_740_787_200, "2025-03-01 00:00:00"),
        (4_107_542_399, "2100-02-28 23:59:59"),
        (4_107_542_400, "2100-03-01 00:00:00"),
    ] {
        let note = Note::new(millis(seconds * 1_000 + 7), Kind::Remark, "text");
        assert_eq!(Calendar(note.at).to_string(), format!("{date}.007"));
        assert_eq!(notes(&format!("raft-history 1 node 1\n{note}")), [note]);
    }
}

#[test]
fn a_cut_line_costs_only_itself() {
    let whole = notes(FORMAT_1);
    let line = whole[2].to_string();
    for length in 0..line.len() {
        let read = notes(&FORMAT_1.replace(&line, &line[..length]));
        assert!(read.starts_with(&whole[..2]) && read.ends_with(&whole[3..]));
    }
}

#[test]
fn a_text_stays_in_one_short_line() {
    let mut note = Note::new(Time(0), Kind::LeaderHeard, "a\r\n".repeat(79) + "aa😀😀😀");
    (note.length, note.count) = (Span(u64::MAX), u64::MAX);
    let line = format!("{note}\n");
    assert_eq!(line.lines().count(), 1);
    // Three full files of a server have 10,000 such lines.
    assert!(line.len() * 10_000 < 3 << 20, "{}", line.len());
}

#[test]
fn unknown_kinds_are_remarks_and_later_formats_are_refused() {
    let read = notes(&FORMAT_1.replace(" disk its", " weather its"));
    assert_eq!(read[7].kind, Kind::Remark);
    assert_eq!(read[7].text, "its disk is full");
    let later = History::read(FORMAT_1.replace("history 1", "history 2").as_bytes());
    assert!(matches!(later, Err(RecordingError::Version { .. })));
    assert_eq!(History::read(b"a letter"), Err(RecordingError::Foreign));
}

#[test]
fn a_history_survives_an_editor_of_windows() {
    let edited = format!("\u{feff}{}", FORMAT_1.replace('\n', "\r\n"));
    assert_eq!(notes(&edited), notes(FORMAT_1));
}

#[test]
fn repetitions_are_counted_in_few_notes() {
    let (mut journal, mut all) = (Journal::default(), Vec::new());
    for step in 0..36_000 {
        journal.note(millis(step * 100), Kind::Failed, "no majority");
        all.extend(journal.take(millis(step * 100), false));
        assert!(!all.is_empty(), "the first is reported at once");
    }
    assert!(journal.is_pending());
    all.extend(journal.take(millis(3_602_000), false));
    assert!(!journal.is_pending());
    assert!(all.len() < 20, "{all:?}");
    assert_eq!(all.iter().map(|note| note.count).sum::<u64>(), 36_000);
    let end = all.iter().map(|note| note.at + note.length).max();
    assert_eq!(end, Some(millis(3_599_900)));
}

#[test]
fn events_that_a_driver_has_counted_keep_their_number() {
    let mut journal = Journal::default();
    for step in 0..3 {
        let mut note = Note::new(millis(step), Kind::Failed, "no room");
        note.count = 100;
        journal.add(note);
    }
    let all = journal.take(millis(3), true);
    assert_eq!(all.iter().map(|note| note.count).sum::<u64>(), 300);
}

/// Regression: many different alerts hid the order that followed them.
#[test]
fn a_flood_of_one_kind_is_bounded_and_hides_no_other_kind() {
    let mut journal = Journal::default();
    for number in 0..1_000 {
        journal.note(Time(0), Kind::Remark, format!("alert {number}"));
    }
    journal.note(Time(0), Kind::Order, "detach 3");
    let all = journal.take(Time(0), true);
    assert!(all.len() < 40);
    assert_eq!(all.iter().map(|note| note.count).sum::<u64>(), 1_001);
    assert!(all.iter().any(|note| note.text == "detach 3"), "{all:?}");
}

/// Regression: moments without a leader, half a minute apart, were listed as outages of up to ten minutes.
#[test]
fn distant_outages_are_not_merged() {
    let (mut journal, mut all) = (Journal::default(), Vec::new());
    for second in 0..3_600 {
        if second % 30 == 0 {
            journal.note(millis(second * 1_000), Kind::Recovered, "no leader");
        }
        all.extend(journal.take(millis(second * 1_000), false));
    }
    assert_eq!(all.iter().map(|note| note.length).max(), Some(Span(0)));
}

/// Returns a node with one call in each of so many milliseconds.
fn recorded(calls: u64) -> RecordedNode {
    let (node, store) = (NodeId(1), StorageId(1));
    let identity = Identity {
        group: GroupId(0),
        cluster: ClusterId(1),
        member: Member { node, store },
    };
    let restored = Restored::new(identity, Configuration::of_voters([identity.member]));
    let node = Node::new(Time(0), Options::default(), restored, 0).expect("a new store is valid");
    let mut recorded = RecordedNode::new(node);
    recorded.record(64 << 10);
    for call in 1..=calls {
        let (at, input) = (millis(call), Input::Tick);
        recorded.step(Event { at, input });
    }
    recorded
}

#[test]
fn the_members_are_noted_at_the_start_and_before_that_note_can_be_dropped() {
    let node = recorded(0);
    let mut journal = Journal::new(&node.status(), Time(0));
    let mut all = Vec::new();
    for minute in 0..2_500 {
        let now = millis(minute * 60_000);
        journal.observe(&node.status(), now, None, None);
        journal.note(now, Kind::Remark, format!("alert {minute}"));
        all.extend(journal.take(now, false));
    }
    let names_members = |note: &Note| note.kind == Kind::Members && note.text.contains("voters=1");
    assert!(names_members(&all[1]));
    assert_eq!(all.iter().filter(|note| names_members(note)).count(), 3);
}

fn occasion() -> Occasion {
    Occasion::new("a test", Time(0), 0)
}

fn attached(name: &str, content: &[u8]) -> Vec<u8> {
    Archive::attachment(name, vec![Bytes::copy_from_slice(content)]).concat()
}

/// Returns the file of a server: its recording, and its history.
fn of_server() -> Vec<u8> {
    let recording = recorded(3).recording(&occasion()).expect("it has calls");
    [recording.concat(), attached("notes", FORMAT_1.as_bytes())].concat()
}

/// Returns the names of the recordings, the histories, and what is unreadable.
fn names(file: &[u8]) -> Result<[String; 3], RecordingError> {
    fn joined<T>(all: &[(String, T)]) -> String {
        let names: Vec<&str> = all.iter().map(|(name, _)| name.as_str()).collect();
        names.join(", ")
    }
    let mut archive = Archive::default();
    archive.add("f", &Bytes::copy_from_slice(file))?;
    Ok([
        joined(&archive.recordings),
        joined(&archive.histories),
        joined(&archive.unreadable),
    ])
}

#[track_caller]
fn check(file: &[u8], expected: [&str; 3]) {
    assert_eq!(names(file), Ok(expected.map(str::to_string)));
}

#[test]
fn an_archive_holds_the_files_of_several_nodes() {
    check(FORMAT_1.as_bytes(), ["", "f", ""]);
    check(&of_server(), ["f", "f: notes", ""]);
    let both = [attached("a", &of_server()), attached("b", b"a letter")];
    check(&both.concat(), ["f: a", "f: a: notes", "f: b"]);
    let deep = (0..1_000).fold(of_server(), |inner, _| attached("a", &inner));
    check(&deep, ["", "", "f: a: a: a"]);
    Recording::read(&of_server().into()).expect("attachments are skipped");
}

#[test]
fn damage_to_an_archive_is_noticed() {
    let file = attached("a", &of_server());
    for place in 0..file.len() {
        let mut changed = file.clone();
        changed[place] ^= 1;
        assert!(names(&changed).is_err(), "byte {place}");
        assert!(names(&file[..place]).is_err(), "{place} bytes");
    }
}

/// Regression: after an upgrade, the history in a collected file was lost with the recording before it.
#[test]
fn a_history_is_read_after_a_recording_of_another_version() {
    let mut file = of_server();
    // The number of the format.
    file[9] ^= 0x40;
    check(&file, ["", "f: notes", "f"]);
    check(&attached("a", &file), ["", "f: a: notes", "f: a"]);
    file.truncate(file.len() - attached("notes", FORMAT_1.as_bytes()).len());
    assert!(matches!(names(&file), Err(RecordingError::Version { .. })));
}

#[test]
fn a_recording_since_a_time_has_all_later_calls_and_replays() {
    let node = recorded(100_000);
    let since = |time| {
        let (start, file) = node.recording_since(&occasion(), time).expect("calls");
        let recording = Recording::read(&file.concat().into()).expect("it is whole");
        assert!(recording.replay().all(|step| step.is_same));
        (start, recording.replay().count() as u64)
    };
    let (oldest, all) = since(Time(0));
    assert!(oldest > millis(1), "the memory was overwritten");
    for call in [100_000 - all / 4, 100_000] {
        let (start, calls) = since(millis(call));
        assert!(oldest < start && start < millis(call));
        assert!(100_000 - call < calls && calls < all);
    }
}
