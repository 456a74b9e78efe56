//! Recordings of simulated nodes: replays do what the nodes did, and damaged files are refused.

use std::sync::OnceLock;

use raft_core::record::{Call, Occasion, RecordedNode, Recording, RecordingError};
use raft_core::{
    Bytes, ClusterId, Configuration, Event, GroupId, Identity, Input, Member, Node, NodeId,
    Options, Payload, RequestId, Restored, Span, StorageId, Time,
};
use raft_sim::{Profile, RegisterWorkload, Simulation};

const SECOND: u64 = 1_000_000_000;

/// Replays a recording. Returns the number of calls, and the number of the first one with other actions.
fn replay(file: &Bytes) -> (usize, Option<usize>) {
    let recording = Recording::read(file).expect("a recording that was just made");
    let mut calls = 0;
    let differs = recording.replay().position(|step| {
        calls += 1;
        !step.is_same
    });
    (calls, differs)
}

/// Replays every process of some runs, and returns the number of calls.
fn check_runs(profile: Profile, seeds: std::ops::Range<u64>, bytes_max: usize) -> usize {
    let simulation = Simulation::new(RegisterWorkload)
        .time(Span(3 * SECOND))
        .profile(profile);
    let mut all = 0;
    for seed in seeds {
        let (report, recordings) = simulation.recordings(seed, bytes_max);
        report.assert_clean();
        for (place, (node, file)) in recordings.iter().enumerate() {
            let (calls, differs) = replay(file);
            assert_eq!(differs, None, "seed {seed}, process {place} of node {node}");
            all += calls;
        }
    }
    all
}

#[test]
fn a_replay_repeats_the_actions_of_the_recorded_nodes() {
    // Debug builds are slow, so they run fewer seeds.
    let seeds = if cfg!(debug_assertions) { 8 } else { 20 };
    let calls = check_runs(Profile::Tolerated, 0..seeds, 64 << 20);
    assert!(
        calls as u64 > 2_500 * seeds,
        "only {calls} calls were replayed"
    );
}

/// Otherwise recordings would say little about nodes that are not recorded.
#[test]
fn recording_does_not_change_a_run() {
    let simulation = Simulation::new(RegisterWorkload).time(Span(SECOND));
    assert_eq!(simulation.recordings(1, 1 << 20).0, simulation.run(1));
}

/// Changes the calls of a recording, with a correct checksum. Nearly every change makes the node act differently, or
/// cannot be decoded.
#[test]
fn a_replay_detects_changed_calls() {
    let file = small();
    let recording = Recording::read(file).expect("it is whole");
    assert!(recording.replay().all(|step| step.is_same));
    let part = section_start(file);
    let calls = part + 8 + 8 + usize::from(file[part + 8]) + 256 * usize::from(file[part + 9]);
    let (mut noticed, mut tried) = (0, 0);
    for place in calls..file.len() {
        let mut changed = file.to_vec();
        changed[place] ^= 1;
        let checksum = crc32fast::hash(&changed[part + 8..]).to_le_bytes();
        changed[part + 4..part + 8].copy_from_slice(&checksum);
        let replayed = std::panic::catch_unwind(|| {
            let recording = Recording::read(&changed.into());
            recording.is_ok_and(|recording| recording.replay().all(|step| step.is_same))
        });
        tried += 1;
        noticed += usize::from(!replayed.unwrap_or(false));
    }
    assert!(2 * noticed > tried, "{noticed} of {tried} changes");
}

/// Returns where the section with the only part begins.
fn section_start(file: &[u8]) -> usize {
    let header = 8 + 2 + 1 + usize::from(file[10]);
    header + 8 + usize::from(file[header])
}

/// Disks lose data, lie and fill up.
#[test]
fn a_replay_repeats_the_actions_of_nodes_with_bad_disks() {
    check_runs(Profile::Outside, 20..30, 64 << 20);
}

/// The parts that are left begin with a checkpoint of a node that has run for a while.
#[test]
fn a_replay_can_begin_at_a_checkpoint() {
    check_runs(Profile::Tolerated, 30..40, 256 << 10);
}

fn alone(options: Options) -> RecordedNode {
    let member = Member {
        node: NodeId(1),
        store: StorageId(0xa1),
    };
    let identity = Identity {
        group: GroupId(0),
        cluster: ClusterId(0xc1),
        member,
    };
    let restored = Restored::new(identity, Configuration::of_voters([member]));
    let node = Node::new(Time(0), options, restored, 0).expect("a new store is valid");
    RecordedNode::new(node)
}

/// Passes an input to a node, and executes its writes at once.
fn step(node: &mut RecordedNode, at: u64, input: Input) {
    let mut inputs = vec![input];
    while let Some(input) = inputs.pop() {
        let at = Time(at);
        for action in node.step(Event { at, input }) {
            if let raft_core::Action::Persist(persist) = action {
                inputs.push(Input::Persisted {
                    store: persist.store,
                    boot: persist.boot,
                    id: persist.id,
                });
            } else if let raft_core::Action::Apply { entries } = action {
                let index = entries.last().expect("an Apply is never empty").id.index;
                inputs.push(Input::Applied { index });
            }
        }
    }
}

fn propose(node: &mut RecordedNode, number: u64, command: impl Into<Bytes>) {
    let (request, command) = (RequestId(number), command.into());
    step(node, number, Input::Propose { request, command });
}

fn file_of(node: &RecordedNode) -> Option<Bytes> {
    let occasion = Occasion::new("a test", Time(7), 8);
    Some(node.recording(&occasion)?.concat().into())
}

#[test]
fn a_recording_stays_within_its_size_limit() {
    let mut node = alone(Options {
        tail_bytes_max: 1 << 10,
        ..Options::default()
    });
    let bytes_max = 256 << 10;
    node.record(bytes_max);
    step(&mut node, 0, Input::Campaign);
    let mut longest = 0;
    for number in 1..100_000 {
        propose(&mut node, number, vec![7; 100]);
        if number % 1_000 == 0 {
            longest = longest.max(file_of(&node).expect("a recording").len());
        }
    }
    assert!(longest <= bytes_max, "{longest} bytes");
    assert!(longest > bytes_max / 2, "{longest} bytes");
    let (calls, differs) = replay(&file_of(&node).expect("a recording"));
    assert!(calls > 10_000 && differs.is_none(), "{calls} {differs:?}");
}

/// A program may begin to record a node while it has actions that were not drained.
#[test]
fn a_recording_begins_when_the_node_has_been_drained() {
    let mut node = alone(Options::default());
    assert_eq!(file_of(&node), None);
    let (at, input) = (Time(1), Input::Campaign);
    node.handle(Event { at, input });
    node.record(1 << 20);
    node.drain(&mut Vec::new());
    propose(&mut node, 2, "a command");
    assert_eq!(replay(&file_of(&node).expect("a recording")).1, None);
    node.record(0);
    assert_eq!(file_of(&node), None);
}

#[test]
fn a_recording_contains_sizes_of_commands_but_not_their_content() {
    const SECRET: &[u8] = b"the password of the database";
    let mut node = alone(Options::default());
    node.record(1 << 20);
    step(&mut node, 0, Input::Campaign);
    propose(&mut node, 1, SECRET);
    // The command is in the log when the second recording begins.
    for bytes_max in [1 << 20, 2 << 20] {
        let file = file_of(&node).expect("a recording");
        let contains = |part: &[u8]| file.windows(part.len()).any(|window| window == part);
        assert!(!contains(&SECRET[..4]) && !contains(&SECRET[8..12]));
        node.record(bytes_max);
    }
    node.record(1 << 20);
    propose(&mut node, 2, SECRET);
    let recording = Recording::read(&file_of(&node).expect("a recording")).expect("it is whole");
    let sizes = recording.replay().filter_map(|step| {
        if let Call::Handle(event) = step.call
            && let Input::Propose { command, .. } = event.input
        {
            return Some(command.len());
        }
        None
    });
    assert_eq!(sizes.collect::<Vec<_>>(), [SECRET.len()]);
}

/// Regression: no recording with such a command could be read.
#[test]
fn a_replay_refuses_an_oversized_command_again() {
    let mut node = alone(Options::default());
    node.record(1 << 20);
    step(&mut node, 0, Input::Campaign);
    propose(&mut node, 1, vec![0; (256 << 20) + 2]);
    propose(&mut node, 2, vec![0; 1 << 20]);
    let (calls, differs) = replay(&file_of(&node).expect("a recording"));
    assert!(calls > 5 && differs.is_none(), "{calls} {differs:?}");
}

/// So a test can run the state machine again, too. The second recording has several parts.
#[test]
fn a_replay_applies_recorded_commands() {
    for (bytes_max, commands) in [(1 << 20, 3), (64 << 10, 400)] {
        let mut node = alone(Options::default());
        node.record(bytes_max);
        node.record_commands();
        step(&mut node, 0, Input::Campaign);
        let text = |number: u64| format!("add {number}{}", "!".repeat(50));
        (1..=commands).for_each(|number| propose(&mut node, number, text(number)));
        let recording = Recording::read(&file_of(&node).expect("a recording"));
        let recording = recording.expect("it is whole");
        let mut applied = Vec::new();
        for step in recording.replay() {
            assert!(step.is_same);
            for action in step.actions {
                if let raft_core::Action::Apply { entries } = action {
                    applied.extend(entries.iter().filter_map(|entry| match &entry.payload {
                        Payload::Command(command) => Some(command.clone()),
                        Payload::Noop | Payload::Configuration(_) => None,
                    }));
                }
            }
        }
        assert_eq!(applied, (1..=commands).map(text).collect::<Vec<_>>());
    }
}

fn small() -> &'static Bytes {
    static SMALL: OnceLock<Bytes> = OnceLock::new();
    SMALL.get_or_init(|| {
        let mut node = alone(Options::default());
        node.record(1 << 20);
        step(&mut node, 0, Input::Campaign);
        (1..5).for_each(|number| propose(&mut node, number, "a command"));
        file_of(&node).expect("a recording")
    })
}

#[test]
fn a_recording_contains_its_occasion_and_identity() {
    let recording = Recording::read(small()).expect("it is whole");
    assert_eq!(recording.occasion(), &Occasion::new("a test", Time(7), 8));
    assert_eq!(recording.identity().member.node, NodeId(1));
}

properties! {
    fn a_damaged_recording_is_refused(place: usize, flip: u8) -> bool {
        let mut damaged = small().to_vec();
        let place = place % damaged.len();
        damaged[place] ^= flip.max(1);
        Recording::read(&damaged.into()).is_err()
    }

    fn a_truncated_recording_is_refused(length: usize) -> bool {
        let cut = small().slice(..length % small().len());
        Recording::read(&cut).is_err()
    }
}

#[test]
fn a_refusal_names_the_cause() {
    let refusal = |file: Vec<u8>| {
        let error = Recording::read(&file.into()).expect_err("the file is not whole");
        error.to_string()
    };
    assert_eq!(
        refusal(b"GIF89a and so on".to_vec()),
        "this is no recording of a node"
    );
    let mut newer = small().to_vec();
    newer[8] += 1;
    let (version, format) = (env!("CARGO_PKG_VERSION"), small()[8]);
    let later = format + 1;
    assert_eq!(
        refusal(newer),
        format!(
            "version {version} (format {later}) wrote this recording, and this is version {version} (format {format}); \
             replay it with {version} (format {later})"
        )
    );
    let mut cut = small().to_vec();
    cut.truncate(cut.len() - 10);
    let found = refusal(cut);
    assert!(
        found.starts_with("the recording is cut: part 1 of 1 needs "),
        "{found}"
    );
    let mut damaged = small().to_vec();
    *damaged.last_mut().expect("it is not empty") ^= 1;
    assert_eq!(
        refusal(damaged),
        "the recording is damaged in part 1 of 1; copy it again"
    );
    let mut longer = small().to_vec();
    longer.push(0);
    let error = Recording::read(&longer.into());
    assert!(matches!(error, Err(RecordingError::Content { .. })));
}

/// The bytes of a recording before its format, which is followed by the length and the text of its version.
const MAGIC_BYTES: usize = 8;

/// Returns a recording as if another version of the crate had written it. No checksum covers the version.
fn with_version(file: &[u8], version: &str) -> Vec<u8> {
    let (start, rest) = file.split_at(MAGIC_BYTES + 2);
    let sections = &rest[1 + usize::from(rest[0])..];
    let length = u8::try_from(version.len()).expect("a version is short");
    [start, &[length], version.as_bytes(), sections].concat()
}

/// Three releases have the version 0.1.0, so that number did not tell an operator which program to build.
#[test]
fn the_refusal_of_a_released_recording_names_the_release_that_replays_it() {
    for (format, release) in [(2, "second"), (5, "third")] {
        let mut file = with_version(small(), "0.1.0");
        file[MAGIC_BYTES] = format;
        let error = Recording::read(&file.into()).expect_err("another version wrote it");
        let advice = format!("replay it with 0.1.0 ({release} release, format {format})");
        assert!(error.to_string().ends_with(&advice), "{error}");
    }
}

/// Returns a recording that begins in the middle of a run with faults.
fn with_a_past() -> Bytes {
    let simulation = Simulation::new(RegisterWorkload)
        .nodes(3)
        .time(Span(SECOND));
    let (_, recordings) = simulation.recordings(3, 64 << 10);
    let files = recordings.into_iter().map(|(_, file)| file);
    let longest = files.max_by_key(Bytes::len);
    longest.expect("a process was recorded")
}

/// Otherwise a program would misread recordings of another build, instead of refusing them. The file was written when the form of
/// nodes or calls changed last.
#[test]
fn a_changed_recording_form_needs_a_new_format_number() {
    const FILE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/long/recordings.rec");
    // A new version number alone is no reason to write the file again, which would hide a changed form.
    let file = std::fs::read(FILE).map(|file| with_version(&file, env!("CARGO_PKG_VERSION")));
    let read = file.ok().map(|file| Recording::read(&file.into()));
    let why = match read {
        Some(Ok(recording)) => {
            if recording.replay().all(|step| step.is_same) {
                return;
            }
            "nodes act differently than before: also raise `FORMAT` if their form has changed"
        }
        Some(Err(RecordingError::Version { .. })) | None => "the file is from another format",
        Some(Err(error)) => {
            panic!(
                "the form of nodes or calls has changed: raise `FORMAT` in src/record/file.rs ({error})"
            )
        }
    };
    let updates = std::env::var_os("UPDATE_EXPECT").is_some();
    assert!(updates, "{why}. Then run this test with UPDATE_EXPECT=1");
    std::fs::write(FILE, with_a_past()).expect("the file can be written");
}
