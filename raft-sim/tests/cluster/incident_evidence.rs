//! The summary of an incident lists the times at which a cluster was down, and names those about which it knows nothing.

use raft_core::record::Archive;
use raft_sim::incident::Incident;

const THREE: &str = "members cluster 0000000a has voters=1,2,3 since entry 0.0";
const ALONE: &str = "members cluster 0000000b has voters=1 since entry 0.0";
const DOWN: &str = "none of the recorded nodes ran";

/// The notes of a node: each with its second, its length in seconds, and its kind and text.
type Notes = Vec<(u64, u64, &'static str)>;

/// Returns the notes of a process that starts with these members, and ends or still runs at a second.
fn process(start: u64, members: &'static str, end: u64, last: &'static str) -> Notes {
    vec![
        (start, 0, "started started"),
        (start, 0, members),
        (end, 0, last),
    ]
}

/// Returns the notes of a node that was down from second 10 to second 18.
fn restarted(members: &'static str) -> Notes {
    [
        process(0, members, 10, "ended killed"),
        process(18, members, 50, "running "),
    ]
    .concat()
}

fn summary(histories: &[(u64, Notes)]) -> String {
    let mut archive = Archive::default();
    for (node, notes) in histories {
        let mut text = format!("raft-history 1 node {node}\n");
        for (second, length, note) in notes {
            text += &format!(
                "2026-12-22T14:00:{second:02}.000Z {} 1 {note}\n",
                length * 1_000
            );
        }
        archive.add("file", &text.into()).expect("a history");
    }
    Incident::of(archive)
        .to_string()
        .replace("2026-12-22 14:00:", "")
        .replace(".000", "")
}

/// Checks the first line of each outage, and the periods without evidence.
#[track_caller]
fn check(histories: &[(u64, Notes)], outages: &[&str], gaps: &[&str]) {
    let summary = summary(histories);
    let entries = |title: &str| -> Vec<&str> {
        let section = summary
            .split("\n\n")
            .find(|section| section.starts_with(title));
        let lines = section.into_iter().flat_map(str::lines).skip(1);
        lines
            .filter(|line| !line.starts_with("    "))
            .map(str::trim)
            .collect()
    };
    assert_eq!(entries("outages"), outages, "{summary}");
    assert_eq!(entries("periods without evidence"), gaps, "{summary}");
}

const UNKNOWN: &str = "not known for the periods without evidence; otherwise none";

#[test]
fn only_files_of_all_members_show_that_there_was_no_outage() {
    let calm = || process(0, THREE, 50, "running ");
    // Files are collected one after the other.
    let earlier = process(1, THREE, 49, "running ");
    check(
        &[(1, calm()), (2, restarted(THREE)), (3, earlier)],
        &["none"],
        &[],
    );
    let missing = "node 3 from 00 to 50: none of the files is from this node";
    check(&[(1, calm()), (2, calm())], &[UNKNOWN], &[missing]);
    check(
        &[],
        &["not known: the files have no history and no recording"],
        &[],
    );
}

/// Regression: the outage vanished as soon as one history began later, because its node had got a new disk.
#[test]
fn a_power_failure_is_listed_although_a_history_lacks_it() {
    let outage = format!("10 for 8.0 s: {DOWN}");
    let with = |third| [(1, restarted(THREE)), (2, restarted(THREE)), (3, third)];
    check(&with(restarted(THREE)), &[&outage], &[]);
    let lacks = |period| format!("node 3 from {period}: its files do not cover this period");
    check(
        &with(process(30, THREE, 50, "running ")),
        &[&outage],
        &[&lacks("00 to 30")],
    );
    check(
        &with(process(0, THREE, 5, "running ")),
        &[&outage],
        &[&lacks("05 to 50")],
    );
    // The empty node is back first, and serves nobody.
    let waiting = process(12, "members a node knows no members", 50, "running ");
    check(&with(waiting), &[&outage], &[&lacks("00 to 12")]);
}

#[test]
fn the_restart_of_one_node_is_an_outage_only_if_the_others_are_no_majority() {
    check(
        &[(1, restarted(ALONE))],
        &[&format!("10 for 8.0 s: {DOWN}")],
        &[],
    );
    let gaps = [2, 3]
        .map(|node| format!("node {node} from 00 to 50: none of the files is from this node"));
    check(&[(1, restarted(THREE))], &[UNKNOWN], &[&gaps[0], &gaps[1]]);
}

#[test]
fn histories_that_name_no_members_show_a_power_failure() {
    let histories = [1, 2].map(|node| (node, restarted("remark nothing")));
    check(&histories, &[&format!("10 for 8.0 s: {DOWN}")], &[]);
}

/// Regression: a full disk kept the notes of its own outage out of the history, and the summary said "none".
#[test]
fn notes_that_were_not_written_leave_a_period_without_evidence() {
    let mut notes = process(0, ALONE, 50, "running ");
    notes.insert(2, (20, 30, "gap it could not write its history"));
    check(
        &[(1, notes)],
        &[UNKNOWN],
        &["node 1 from 20 to 50: it could not write its history"],
    );
}

#[test]
fn wrong_passwords_are_failed_requests_but_no_outage() {
    let mut notes = process(0, ALONE, 50, "running ");
    notes.insert(2, (20, 5, "refused WRONGPASS"));
    let histories = [(1, notes)];
    check(&histories, &["none"], &[]);
    let summary = summary(&histories);
    assert!(
        summary.contains("failed requests\n  20 1 in 5.0 s at node 1: WRONGPASS"),
        "{summary}"
    );
    assert!(summary.contains("broken rules\n  not known"), "{summary}");
}

#[test]
fn the_file_of_a_stopped_node_counts_until_it_was_collected() {
    let calm = || process(0, THREE, 50, "running ");
    let with = |collected| {
        let stopped = [
            process(0, THREE, 10, "stopped stopped"),
            vec![(collected, 0, "down ")],
        ]
        .concat();
        [(1, calm()), (2, calm()), (3, stopped)]
    };
    check(&with(50), &["none"], &[]);
    check(
        &with(20),
        &[UNKNOWN],
        &["node 3 from 20 to 50: its files do not cover this period"],
    );
}

#[test]
fn failures_may_have_gone_on_until_a_process_was_killed() {
    let with = |end| {
        let mut notes = process(0, THREE, end, "ended killed");
        notes.insert(2, (10, 4, "failed OOM"));
        notes.push((50, 0, "down "));
        let calm = || process(0, THREE, 50, "running ");
        [(1, notes), (2, calm()), (3, calm())]
    };
    let outage = "10 for 4.0 s: requests failed: OOM";
    let gap = "node 1 from 14 to 20: its process ended before it had noted whether further requests failed";
    check(&with(20), &[outage], &[gap]);
    check(&with(40), &[outage], &[]);
}

#[test]
fn another_failure_does_not_hide_one_that_may_have_gone_on() {
    let mut notes = process(0, THREE, 20, "ended killed");
    notes.splice(2..2, [(10, 4, "failed OOM"), (15, 0, "failed BUSY")]);
    let summary = summary(&[(1, notes)]);
    assert!(
        summary.contains("node 1 from 14 to 20: its process ended"),
        "{summary}"
    );
}

#[test]
fn one_history_that_names_no_members_is_not_taken_for_the_cluster() {
    let unknown =
        "not known: the files do not name the members, so they may lack some; otherwise none";
    check(&[(1, restarted("remark nothing"))], &[unknown], &[]);
}

/// Regression: the history of another cluster's node stood in for a missing one, and the summary said "none" without a remark.
#[test]
fn histories_of_different_clusters_are_told_apart() {
    let are_strangers = |first: Notes| {
        let second = process(0, THREE, 50, "running ");
        summary(&[(1, first), (2, second)]).contains("are from different clusters")
    };
    assert!(are_strangers(process(0, ALONE, 50, "running ")));
    let before_solo = process(0, THREE, 10, "stopped stopped");
    let after_solo = process(20, ALONE, 50, "running ");
    assert!(!are_strangers([before_solo, after_solo].concat()));
    assert!(!are_strangers(restarted("members a node knows no members")));
}
