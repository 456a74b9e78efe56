//! The conformance test of hosts accepts correct drivers, and names the mistakes of others.

mod database;
mod driver;
#[expect(dead_code, reason = "the test has its own seeds, and needs no `main`")]
#[path = "../../../../examples/own_host.rs"]
mod own_host;

use raft_sim::conformance::groups;

use self::driver::Driver;
use super::SEEDS;

/// A mistake that the driver of a host or its storage makes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Bug {
    #[default]
    None,
    /// No mistake: the state machines may run in tasks.
    DefersCalls,
    IgnoresCreateStore,
    InsertsBeforeSync,
    SkipsBlankStores,
    SetsHostsOnce,
    ReusesSeed,
    ReportsDeletedBeforeSync,
    NeverReportsDeleted,
    DeletionKeepsEntries,
    DeletesInTwoSteps,
    GroupIn32Bits,
    CompactsAllGroups,
    SharesSnapshotFolder,
    NeverSyncs,
    ReportsFailedSync,
    ReportsBeforeSync,
    ReportsOneWriteOfBatch,
    IgnoresReadLog,
    IgnoresSnapshotJobs,
    IgnoresTasks,
    DropsPulses,
    DropsTicks,
    SleepsWhileIdle,
    PollsIdleGroups,
    LeaderReadsLocally,
    AcknowledgesAll,
}

/// Checks that each bug is found within 20 seeds, and that the first report has the expected words.
fn check(bugs: &[(Bug, &str)]) {
    let mut missed = Vec::new();
    for (bug, expected) in bugs {
        let found = (0..20).find_map(|seed| groups::run(seed, |_| Driver::new(*bug)).err());
        let text = found.map_or_else(String::new, |mistake| mistake.to_string());
        println!("{bug:?}: {text}");
        super::duties::named_duties(&text);
        if !text.contains(expected) {
            missed.push(format!("{bug:?}: expected '{expected}', found '{text}'"));
        }
    }
    assert!(missed.is_empty(), "{missed:#?}");
}

#[test]
fn a_correct_driver_on_a_database_passes() {
    groups::check(0..SEEDS / 4, |_| Driver::new(Bug::None));
}

#[test]
fn a_correct_driver_with_tasks_passes() {
    groups::check(0..SEEDS / 4, |_| Driver::new(Bug::DefersCalls));
}

#[test]
fn the_example_on_a_shared_log_passes() {
    groups::check(0..SEEDS / 4, |_| own_host::Tested::default());
}

#[test]
fn mistakes_in_creations_and_starts_are_named() {
    check(&[
        (Bug::IgnoresCreateStore, "answer `CreateStore`"),
        (Bug::InsertsBeforeSync, "sync "),
        (Bug::SkipsBlankStores, "even blank ones"),
        (Bug::SetsHostsOnce, "`Groups::restore_hosts` at every start"),
        (Bug::ReusesSeed, "a new seed at every start"),
    ]);
}

/// Other systems have had deleted replicas that returned after a restart, and logs that outlived their replicas.
#[test]
fn mistakes_in_deletions_are_named() {
    check(&[
        (Bug::ReportsDeletedBeforeSync, "sync the deletion"),
        (Bug::NeverReportsDeleted, "with `StoreDeleted`"),
        (Bug::DeletionKeepsEntries, "remove the whole store"),
        (Bug::DeletesInTwoSteps, "in one atomic step, and to drop"),
    ]);
}

#[test]
fn mistakes_in_a_shared_storage_are_named() {
    check(&[
        (Bug::GroupIn32Bits, "the whole group id"),
        (Bug::CompactsAllGroups, "reach beyond its store"),
        (Bug::SharesSnapshotFolder, "keep the stores apart"),
        (Bug::NeverSyncs, "sync "),
        (Bug::ReportsFailedSync, "duty 8"),
        (Bug::ReportsBeforeSync, "before `Input::Persisted`"),
    ]);
}

#[test]
fn missing_completions_are_named() {
    check(&[
        (Bug::ReportsOneWriteOfBatch, "completions of every replica"),
        (Bug::IgnoresReadLog, "never answered `Action::ReadLog`"),
        (Bug::IgnoresSnapshotJobs, "`GroupsOutput::Snapshot`"),
        (Bug::IgnoresTasks, "`GroupsOutput::Task`"),
    ]);
}

#[test]
fn mistakes_with_idle_groups_are_named() {
    check(&[
        (Bug::DropsPulses, "including pulses"),
        (Bug::DropsTicks, "pass each `Tick`"),
        (Bug::SleepsWhileIdle, "even if all groups are idle"),
        (Bug::PollsIdleGroups, "no requests at intervals"),
    ]);
}

#[test]
fn wrong_replies_are_named() {
    check(&[
        (Bug::LeaderReadsLocally, "even on a leader"),
        (Bug::AcknowledgesAll, "whose result is `Ok`"),
    ]);
}
