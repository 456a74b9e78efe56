//! The checks of sick nodes and overload, as users call them. `.ci/nightly` runs more cases.

use raft_core::{Options, Span};
use raft_sim::RegisterWorkload;
use raft_sim::checks::degradation::Degradation;

const HANG: &str = "sick leader: state machine hangs, idle, 3 servers";

fn checks(options: Options, case: &str) -> Degradation<RegisterWorkload> {
    Degradation::new(RegisterWorkload, options).only(case)
}

#[test]
fn the_time_for_a_detection_follows_the_options() {
    let options = Options {
        request_timeout: Span::from_millis(1_000),
        ..Options::default()
    };
    let summary = checks(options, HANG).check(0..1).to_string();
    assert!(
        summary.contains("| state machine hangs | 14.0 |"),
        "{summary}"
    );
}

#[test]
fn a_leader_that_loses_large_packets_in_either_direction_gives_way() {
    let checks = checks(Options::default(), "no large packets, active, 3 servers").only("leader");
    assert_eq!(checks.cases().len(), 2);
    checks.check(0..1);
}

#[test]
fn a_leader_with_slow_syncs_hands_over() {
    let checks = checks(Options::default(), "heartbeats, active, 3 servers");
    assert_eq!(checks.cases().len(), 2);
    checks.check(0..1);
}

#[test]
fn a_run_repeats_whether_or_not_other_cases_share_its_dead_run() {
    let alone = checks(Options::default(), HANG).run(3);
    let both = checks(Options::default(), "leader")
        .only("idle, 3 servers")
        .only(" sta")
        .run(3);
    assert_eq!(both.len(), 2);
    assert_eq!(both[1..], alone);
}

/// Regression: the checker took a mark that went ahead for an installation which the slow log had not seen yet, and reported
/// durable entries as lost.
#[test]
fn a_mark_that_goes_ahead_of_a_later_installation_keeps_the_stored_entries() {
    checks(
        Options::default(),
        "sick source: slow disk, active, 3 hosts",
    )
    .check(17..18);
}

#[test]
#[should_panic(expected = "with a dead node: only")]
fn options_that_refuse_the_load_prove_nothing() {
    let options = Options {
        command_bytes_max: 100,
        ..Options::default()
    };
    checks(options, "sick leader: paused, idle, 3 servers").check(0..1);
}

#[test]
#[should_panic(expected = "the filters have left none")]
fn a_filter_without_a_case_fails() {
    checks(Options::default(), "no such case").check(0..1);
}

/// Regression: the probe waited for two syncs, so the follower reported a stall, and the removal was refused every time.
#[test]
fn a_slow_disk_that_reports_short_stalls_allows_the_removal_of_a_dead_voter() {
    checks(Options::default(), "bare majority with slow syncs, 5 hosts").check(11..12);
}
