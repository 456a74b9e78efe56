//! Texts with random mistakes: their readers return an error or another valid text, and never panic.

use std::fs::read_to_string;
use std::path::Path;

use raft_sim::history::{ModelKind, parse};
#[cfg(feature = "cli")]
use raft_sim::scenario;
use raft_sim::{Invariant, Schedule};

/// Replaces, removes and repeats characters at random places, or ends the text there.
fn mangled(text: &str, mistakes: &[(u16, u8, u8)]) -> String {
    let mut bytes = text.as_bytes().to_vec();
    for (place, kind, byte) in mistakes {
        let place = usize::from(*place) % (bytes.len() + 1);
        let end = bytes.len().min(place + usize::from(*byte));
        match kind % 8 {
            0 => bytes.truncate(place),
            1 => drop(bytes.drain(place..end)),
            2 => bytes.extend_from_within(place..end),
            3 => bytes.insert(place, b"0123456789 \n->@=\xff"[usize::from(byte % 17)]),
            _ => drop(bytes.splice(place..end.min(place + 1), [*byte])),
        }
    }
    String::from_utf8_lossy(&bytes).into_owned()
}

fn file(name: &str) -> String {
    read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join(name)).expect("the file is there")
}

const SCHEDULE: &str = "nodes 3\noption seed 31\nsegment_bytes 4096\nstart 1\nstart 3\ntimeout 3\n\
    deliver 3>1 RequestPreVote term=1 last=0@0\ndisk 3\nroom 1 5000\nkill 1\nflip 1 00000000000000000002.wal 8352\nstart 1\n";

properties! {
    fn schedules_with_mistakes_are_read_or_refused(mistakes: Vec<(u16, u8, u8)>) -> bool {
        let text = mangled(SCHEDULE, &mistakes);
        Schedule::parse(&text).is_err() || Schedule::parse(&text).is_ok_and(|schedule| {
            let violation = schedule.violation();
            violation.is_none_or(|found| found.invariant != Invariant::NothingPanics)
        })
    }

    #[cfg(feature = "cli")]
    fn scenarios_with_mistakes_are_run_or_refused(mistakes: Vec<(u16, u8, u8)>) -> bool {
        let text = mangled(&file("scenarios/election-restriction.txt"), &mistakes);
        scenario::run(&text).is_ok() || scenario::run(&text).is_err()
    }

    fn histories_with_mistakes_are_read_or_refused(mistakes: Vec<(u16, u8, u8)>) -> bool {
        ["jepsen.edn", "concurrent.jsonl"].into_iter().all(|name| {
            let text = mangled(&file(&format!("tests/histories/{name}")), &mistakes);
            let once = parse(text.as_bytes(), ModelKind::Kv);
            let again = parse(text.as_bytes(), ModelKind::Kv);
            once.is_ok() == again.is_ok()
        })
    }
}

/// Regression: the sum of both numbers overflowed, and the simulator called that a bug of the library.
#[test]
fn a_disk_may_have_any_size() {
    let text = format!("nodes 1\nstart 1\nroom 1 {}\nkill 1\nstart 1\n", u64::MAX);
    Schedule::parse(&text).expect("it is valid").assert_clean();
}
