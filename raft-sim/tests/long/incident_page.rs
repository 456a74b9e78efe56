//! The data of an incident's page. `.ci/pictures` opens such pages in a browser.

use raft_core::record::{Archive, Recording};
use raft_core::{Bytes, Span};
use raft_sim::incident::Incident;
use raft_sim::{Profile, RegisterWorkload, Simulation};
use serde_json::Value;

fn data(incident: &Incident) -> Value {
    let page = incident.html("a night");
    let (_, rest) = page.split_once("id=\"trace\">").expect("the data");
    serde_json::from_str(rest.split_once("</script>").expect("its end").0).expect("JSON")
}

/// Returns the states of a node in words, without repetitions.
fn states(data: &Value, node: u64) -> Vec<String> {
    let events = data["events"].as_array().expect("events").iter();
    let own = events.filter(|event| event["n"] == node);
    let words = own.filter_map(|event| match (event["k"].as_str()?, &event["term"]) {
        ("role", Value::Null) => Some("unknown".to_string()),
        ("role", term) => Some(format!("{} {term}", event["role"].as_str()?)),
        (kind @ ("up" | "down"), _) => Some(kind.to_string()),
        _ => None,
    });
    let mut words: Vec<String> = words.collect();
    words.dedup();
    words
}

#[test]
fn a_history_alone_gives_the_calendar_the_outages_and_the_roles_that_it_names() {
    let mut archive = Archive::default();
    let file = Bytes::from_static(include_bytes!("../histories/node-7.log"));
    archive.add("node-7.log", &file).expect("a history");
    let data = data(&Incident::of(archive));
    assert_eq!(data["nodes"], serde_json::json!([7]));
    assert_eq!(data["origin_ms"], 1_796_083_200_000_u64);
    let expected = "up, unknown, leader 2, unknown, follower 3, down, up, unknown, leader 5, unknown, follower 6, unknown";
    assert_eq!(states(&data, 7).join(", "), expected);
    let events = data["events"].as_array().expect("events");
    let elected = events.iter().position(|event| event["term"] == 6);
    let (elected, next) = elected
        .map(|at| (&events[at], &events[at + 1]))
        .expect("term 6");
    assert_eq!(
        elected["t"], next["t"],
        "a role within an outage does not last"
    );
    let outages = data["outages"].as_array().expect("outages");
    assert_eq!(outages.len(), 3);
    assert_eq!(outages[0]["t"], 3_600_000_000_000_u64);
    assert_eq!(outages[0]["until"], 3_600_400_000_000_u64);
    assert!(outages[0]["open"] == false && outages[2]["open"] == true);
}

/// The size of a ring that the run overwrites.
const SMALL: usize = 64 << 10;

/// Returns the page of one run, from rings of these sizes. The log of its seed is short enough for the small ring.
fn recorded(sizes: &[usize]) -> Value {
    let simulation = Simulation::new(RegisterWorkload)
        .nodes(3)
        .time(Span::from_millis(30_000))
        .profile(Profile::Quiet);
    let files = sizes.iter().map(|size| simulation.recordings(13, *size).1);
    let recordings = files.flatten().map(|(node, file)| {
        let recording = Recording::read(&file).expect("a recording");
        (node.to_string(), recording)
    });
    data(&Incident::new(recordings))
}

/// A recording that began in the middle showed its node as a follower in term 0, even if it led.
#[test]
fn a_recording_that_begins_in_the_middle_has_the_true_role_and_no_role_after_its_end() {
    let (whole, part) = (recorded(&[32 << 20]), recorded(&[SMALL]));
    for node in 1..=3 {
        let (whole, part) = (states(&whole, node), states(&part, node));
        assert!(part.len() < whole.len(), "the ring is too large: {part:?}");
        let last = part.rchunks(2).next().expect("states");
        assert!(last.len() == 2 && last[1] == "unknown", "{part:?}");
        assert!(whole.ends_with(last), "{whole:?} and {part:?}");
    }
}

/// A short recording hid everything before it in a longer one of the same process.
#[test]
fn a_short_recording_does_not_hide_the_beginning_of_a_long_one() {
    let (whole, both) = (recorded(&[32 << 20]), recorded(&[SMALL, 32 << 20]));
    for node in 1..=3 {
        assert_eq!(states(&whole, node), states(&both, node));
    }
}
