//! Each duty of the checklist that the test can observe is broken on purpose, and has to be named.

use raft_core::NodeId;
use raft_sim::conformance::{self, Capability, Runtime};

use super::driver::Driver;
use super::{Bug, SEEDS, on_wal};

const MANUAL: &str = include_str!("../../../../raft-core/docs/driving.md");

/// Returns the duties that a report names, after comparing each name with the checklist.
pub(super) fn named_duties(report: &str) -> Vec<u32> {
    let manual = MANUAL.replace("[full disk](#full-disks)", "full disk");
    let names = report.split("(`driving.md`, duty ").skip(1);
    let duties = names.map(|rest| {
        let (name, _) = rest.split_once(')').expect("a name ends with a bracket");
        let (number, words) = name
            .split_once(": ")
            .expect("a number and a colon begin a name");
        let item = format!("\n{number}. **{words}");
        assert!(manual.contains(&item), "the checklist lacks duty {name}");
        number.parse().expect("a duty has a number")
    });
    duties.collect()
}

/// Checks that the first report for each bug has the evidence, and names the duty, or none.
fn check<R: Runtime>(new: fn(Bug) -> R, bugs: &[(Bug, Option<u32>, &str)]) {
    let mut missed = Vec::new();
    for &(bug, duty, evidence) in bugs {
        let found = conformance::untested(0..20, |_| new(bug)).err();
        let text = found.map_or_else(String::new, |mistake| mistake.to_string());
        println!("{bug:?}: {text}");
        let named = named_duties(&text);
        let is_named = duty.map_or(named.is_empty(), |duty| named.contains(&duty));
        if !text.contains(evidence) || !is_named {
            missed.push(format!(
                "{bug:?}: expected {duty:?} and '{evidence}', found '{text}'"
            ));
        }
    }
    assert!(missed.is_empty(), "{missed:#?}");
}

fn replica(bug: Bug) -> on_wal::Driver {
    on_wal::Driver::with_bug(Capability::ALL, bug)
}

#[test]
fn duties_of_the_loop_are_named() {
    let bugs = [
        (Bug::DropsTicks, Some(2), "a deadline that never advances"),
        (Bug::HasNoDeadline, Some(2), "has no deadline"),
        (Bug::NeverDrains, Some(3), "sends nothing"),
        (Bug::DropsMessages, Some(3), "carry out every `Send`"),
        (Bug::NeverReportsApplied, None, "(`driving.md`, Actions)"),
    ];
    check(Driver::new, &bugs);
}

#[test]
fn duties_of_the_log_are_named() {
    let bugs = [
        (Bug::ReversesActions, Some(6), "a wrong order"),
        (Bug::ReportsBeforeSync, Some(7), "before `Input::Persisted`"),
        (
            Bug::ReportsAnotherBoot,
            Some(7),
            "never answered `Action::Persist`",
        ),
        (Bug::ReportsWipedBeforeSync, Some(10), "after a wipe"),
        (
            Bug::IgnoresReadLog,
            Some(11),
            "never answered `Action::ReadLog`",
        ),
    ];
    check(Driver::new, &bugs);
}

#[test]
fn duties_of_a_replica_are_named() {
    let bugs = [
        (Bug::ProposesInput, Some(5), "but none of"),
        (Bug::DropsSyncError, Some(8), "without disk errors"),
        (Bug::NeverMaintains, Some(12), "has space"),
        (Bug::IgnoresTakeSnapshot, Some(13), "never answered"),
        (Bug::RemovesSnapshotsLate, Some(14), "a late removal"),
    ];
    check(replica, &bugs);
}

/// Such drivers passed while disks never failed, and can lose acknowledged commands.
#[test]
fn mishandled_errors_of_writes_and_syncs_are_named() {
    let bugs = [
        (Bug::RetriesSync, Some(8), "repeats a failed sync"),
        (Bug::DropsSyncError, Some(8), "drops the error of a sync"),
        (Bug::ReportsFailedSync, Some(8), "after a failed sync"),
        (
            Bug::ReportsBeforeFailure,
            Some(8),
            "a sync of its log had failed",
        ),
        (Bug::PanicsAtSyncError, Some(8), "panics"),
        (
            Bug::DropsWriteError,
            Some(8),
            "a write of its log had failed",
        ),
        (
            Bug::ReportsFailedWrite,
            Some(8),
            "a write of its log had failed",
        ),
    ];
    check(Driver::new, &bugs);
}

#[test]
fn a_mishandled_full_disk_is_named() {
    let bugs = [
        (Bug::FailsWhenFull, Some(9), "halts"),
        (Bug::DropsWritesWhenFull, Some(9), "keep the writes"),
        (Bug::NeverReportsFull, Some(9), "has not told its node"),
        (Bug::NeverReportsAvailable, Some(9), "`StorageAvailable`"),
    ];
    check(Driver::new, &bugs);
}

#[test]
fn mishandled_errors_of_reads_and_snapshots_are_named() {
    let bugs = [
        (
            Bug::DropsReadError,
            Some(11),
            "a read of its log had failed",
        ),
        (
            Bug::StartsEmptyAfterReadError,
            Some(7),
            "a read of its log had failed",
        ),
        (
            Bug::ReportsFailedRestore,
            None,
            "a read of a snapshot had failed",
        ),
        (
            Bug::ReportsFailedSnapshot,
            Some(14),
            "passes without disk errors",
        ),
    ];
    check(Driver::new, &bugs);
}

#[test]
fn a_store_may_repeat_a_write_that_has_lost_nothing() {
    conformance::check(0..SEEDS / 2, |_| Driver::new(Bug::RepeatsFailedWrite));
}

/// Regression: the test forgot the error when the start returned, and found the halt unexplained.
#[test]
fn a_runtime_may_halt_after_a_failed_read_in_its_start() {
    conformance::check(0..SEEDS / 2, |_| {
        Driver::new(Bug::HaltsAfterReadErrorInStart)
    });
}

#[test]
fn without_evidence_no_duty_and_no_node_is_named() {
    let mistake = conformance::run(0, |_| Driver::new(Bug::IgnoresMessages)).unwrap_err();
    assert!(mistake.text.contains("no node has an"), "{mistake}");
    assert_eq!((mistake.node, named_duties(&mistake.text)), (None, vec![]));
}

#[test]
fn the_node_that_forgets_a_duty_is_named_among_correct_ones() {
    let new = |node| match node {
        NodeId(2) => Driver::new(Bug::IgnoresReadLog),
        _ => Driver::new(Bug::None),
    };
    let mistake = conformance::untested(0..20, new).unwrap_err().to_string();
    assert!(
        mistake.starts_with("node 2 never answered `Action::ReadLog`"),
        "{mistake}"
    );
}
