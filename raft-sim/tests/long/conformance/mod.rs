//! The conformance test of runtimes accepts correct drivers, and names the mistakes of others.

#![expect(
    clippy::wildcard_enum_match_arm,
    reason = "a driver needs only some actions, and each place has only some bugs"
)]

mod driver;
mod duties;
mod groups;
mod on_engine;
mod on_wal;
mod store;

use raft_core::Time;
use raft_sim::conformance::{self, Capability};

use self::driver::Driver;

/// The number of seeds that correct drivers pass.
const SEEDS: u64 = if cfg!(debug_assertions) { 8 } else { 1_000 };

/// A mistake that a driver or its storage makes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Bug {
    #[default]
    None,
    /// No mistake: a compaction may be done late.
    NeverCompacts,
    /// No mistake: the commit index need not be durable.
    ForgetsCommit,
    /// No mistake: the store knows that a failed write has lost nothing.
    RepeatsFailedWrite,
    DropsWriteError,
    ReportsFailedWrite,
    RetriesSync,
    ReportsFailedSync,
    ReportsBeforeFailure,
    DropsSyncError,
    PanicsAtSyncError,
    FailsWhenFull,
    DropsWritesWhenFull,
    NeverReportsFull,
    NeverReportsAvailable,
    DropsReadError,
    StartsEmptyAfterReadError,
    /// This is no mistake.
    HaltsAfterReadErrorInStart,
    ReportsFailedSnapshot,
    ReportsFailedRestore,
    RemovesSnapshotsLate,
    ProposesInput,
    HasNoDeadline,
    NeverDrains,
    NeverMaintains,
    DropsMessages,
    IgnoresMessages,
    NeverSyncs,
    ReportsBeforeSync,
    ReportsAnotherBoot,
    OverwritesWithoutTruncating,
    WritesHardStateApart,
    StoresNoopsAsCommands,
    SyncsOnlyEntries,
    SyncsNoVote,
    LittleEndianKeys,
    DecimalKeys,
    CommandsAsText,
    EmptyIsNoop,
    LengthInOneByte,
    LengthInTwoBytes,
    TermIn32Bits,
    VoteIn64Bits,
    ForgetsOutgoing,
    ReversesActions,
    CountsNoBoots,
    SyncsNoBoot,
    TakesTermFromLog,
    ForgetsVote,
    ForgetsPromise,
    RoundsPromise,
    StartsAtTimeZero,
    CommitsWholeLog,
    RestoresNoConfigurations,
    RestoresFirstIdentity,
    StoresNoNewStoreId,
    RestoresNoSnapshot,
    StoresNoTakenMark,
    SyncsNoTakenSnapshot,
    SyncsNoReceivedSnapshot,
    RemovesOldSnapshotEarly,
    LabelsSnapshotTooEarly,
    RestoreMerges,
    RestoreLoadsNothing,
    TransfersNoAddresses,
    TransfersNoTerm,
    InstallsInTwoSteps,
    KeepsEntriesBehindSnapshot,
    CompactsInTwoSteps,
    CompactsOneTooMany,
    ForgetsTermOfBase,
    KeepsBaseConfiguration,
    ReadsFromNextEntry,
    ReadsCutCommands,
    WipeKeepsEntries,
    WipeStoresNoId,
    WipesInTwoSteps,
    ReportsWipedBeforeSync,
    NeverReportsApplied,
    IgnoresReadLog,
    IgnoresTakeSnapshot,
    NeverReportsRestored,
    NeverReportsFailedFetch,
    NeverReportsWiped,
    AppliesTwice,
    AcknowledgesAll,
    AcknowledgesUnknown,
    AcknowledgesNothing,
    AnswersAtReadReady,
    AnswersAtCommit,
    AnswersNoReads,
    ReadsLocally,
    LeaderReadsLocally,
    DropsTicks,
    IsAlwaysBusy,
    Panics,
}

/// Checks that each bug is found within 20 seeds, and that the first report has the expected words.
fn check(bugs: &[(Bug, &str)]) {
    let mut missed = Vec::new();
    for (bug, expected) in bugs {
        let found = conformance::cover(0..20, |_| Driver::new(*bug)).err();
        let text = found.map_or_else(String::new, |mistake| mistake.to_string());
        println!("{bug:?}: {text}");
        if !text.contains(expected) {
            missed.push(format!("{bug:?}: expected '{expected}', found '{text}'"));
        }
    }
    assert!(missed.is_empty(), "{missed:#?}");
}

#[test]
fn a_correct_driver_of_a_node_passes_all_parts() {
    let untested = conformance::untested(0..SEEDS, |_| Driver::with_reads(Bug::None));
    assert_eq!(untested, Ok(vec![]));
}

#[test]
fn a_correct_driver_of_a_replica_passes_all_parts() {
    let untested = conformance::untested(0..SEEDS, |_| {
        on_wal::Driver::new(Capability::ALL_WITH_READS)
    });
    assert_eq!(untested, Ok(vec![]));
}

#[test]
fn a_driver_without_optional_parts_passes_and_is_told_which_are_untested() {
    let untested = conformance::cover(0..SEEDS / 4, |_| on_wal::Driver::new(&[]));
    let mut untested = untested.unwrap();
    // A start may load only the end of the log, and a replica takes a snapshot on a full disk.
    let reached = [
        Capability::LogReads,
        Capability::Snapshots,
        Capability::Compaction,
    ];
    untested.retain(|part| !reached.contains(part));
    assert_eq!(untested.len(), Capability::ALL.len() - reached.len());
}

#[test]
fn each_part_can_be_tested_without_the_later_ones() {
    let rounds = SEEDS.div_ceil(50);
    for count in 1..Capability::ALL.len() {
        let parts = &Capability::ALL[..count];
        let untested = conformance::cover(0..rounds, |_| on_wal::Driver::new(parts));
        assert!(untested.is_ok(), "{parts:?}: {untested:?}");
    }
}

#[test]
fn a_part_that_is_listed_but_never_reached_is_untested() {
    let untested = conformance::cover(0..2, |_| Driver::new(Bug::NeverCompacts));
    assert_eq!(untested, Ok(vec![Capability::Compaction]));
}

#[test]
fn a_driver_that_stores_no_commit_index_passes() {
    let untested = conformance::cover(0..SEEDS / 2, |_| Driver::new(Bug::ForgetsCommit));
    assert_eq!(untested, Ok(vec![]));
}

/// Such storages passed while all commands were short text, and all indexes, terms and ids were small.
#[test]
fn mistakes_in_encodings_are_named() {
    check(&[
        (Bug::LittleEndianKeys, "sort their keys as numbers"),
        (Bug::DecimalKeys, "sort their keys as numbers"),
        (Bug::CommandsAsText, "a command is any bytes"),
        (Bug::EmptyIsNoop, ", even "),
        (Bug::LengthInOneByte, "of any length"),
        (Bug::LengthInTwoBytes, "of any length"),
        (Bug::TermIn32Bits, "`Persist::hard_state`"),
        (Bug::VoteIn64Bits, "`HardState::voted_for`"),
        (Bug::ForgetsOutgoing, "Configuration"),
    ]);
}

#[test]
fn mistakes_in_writes_are_named() {
    check(&[
        (Bug::ReportsBeforeSync, "before `Input::Persisted`"),
        (
            Bug::ReportsAnotherBoot,
            "the `store` and `boot` of the write",
        ),
        (Bug::OverwritesWithoutTruncating, "truncate the log"),
        (Bug::WritesHardStateApart, "write each `Persist` atomically"),
        (Bug::StoresNoopsAsCommands, "unchanged"),
        (Bug::SyncsOnlyEntries, "sync all writes"),
        (Bug::SyncsNoVote, "sync all writes"),
        (Bug::ReversesActions, "in the order of their ids"),
    ]);
}

/// The advice named boot numbers or identities, which such a driver stores correctly.
#[test]
fn the_advice_for_a_disk_that_never_syncs_is_to_sync() {
    for seed in 0..SEEDS.max(20) {
        for parts in [Capability::ALL, &[]] {
            let found =
                conformance::run(seed, |_| on_wal::Driver::with_bug(parts, Bug::NeverSyncs));
            let mistake = found.unwrap_err();
            assert!(mistake.text.contains("sync "), "{mistake}");
        }
    }
}

#[test]
fn mistakes_in_the_restored_state_are_named() {
    check(&[
        (Bug::CountsNoBoots, "starts with boot number 1 after 1"),
        (Bug::SyncsNoBoot, "store the number of each start"),
        (Bug::TakesTermFromLog, "`HardState::term`"),
        (Bug::ForgetsVote, "a start forgot its vote"),
        (Bug::ForgetsPromise, "`HardState::promised`"),
        (Bug::RoundsPromise, "`HardState::promised`"),
        (
            Bug::StartsAtTimeZero,
            "before its restored lease promise has ended",
        ),
        (Bug::CommitsWholeLog, "`HardState::commit`"),
        (Bug::RestoresNoConfigurations, "`Restored::configurations`"),
        (Bug::RestoresFirstIdentity, "`Persist::identity`"),
        (Bug::StoresNoNewStoreId, "`Persist::identity`"),
    ]);
}

#[test]
fn mistakes_with_snapshots_are_named() {
    check(&[
        (Bug::RestoresNoSnapshot, "`Persist::snapshot`"),
        (Bug::StoresNoTakenMark, "`Persist::snapshot`"),
        (
            Bug::SyncsNoTakenSnapshot,
            "sync a snapshot before it is reported",
        ),
        (
            Bug::SyncsNoReceivedSnapshot,
            "sync a snapshot before it is reported",
        ),
        (
            Bug::RemovesOldSnapshotEarly,
            "keep it until the mark of a newer one is durable",
        ),
        (
            Bug::LabelsSnapshotTooEarly,
            "exactly the commands up to its entry",
        ),
        (Bug::RestoreMerges, "replace the whole state"),
        (Bug::RestoreLoadsNothing, "replace the whole state"),
        (
            Bug::TransfersNoAddresses,
            "transfer a snapshot's metadata unchanged",
        ),
        (
            Bug::InstallsInTwoSteps,
            "installed snapshot, which has to be atomic",
        ),
        (
            Bug::TransfersNoTerm,
            "transfer a snapshot's metadata unchanged",
        ),
        (Bug::KeepsEntriesBehindSnapshot, "replaces the whole log"),
    ]);
}

#[test]
fn mistakes_in_compactions_reads_and_wipes_are_named() {
    check(&[
        (Bug::CompactsInTwoSteps, "`CompactLog`"),
        (Bug::CompactsOneTooMany, "`CompactLog`"),
        (Bug::ForgetsTermOfBase, "base of the log with its term"),
        (
            Bug::KeepsBaseConfiguration,
            "those of the latest `CompactLog`",
        ),
        (Bug::ReadsFromNextEntry, "answer `Action::ReadLog`"),
        (Bug::ReadsCutCommands, "unchanged"),
        (Bug::WipeKeepsEntries, "`Action::Wipe`"),
        (Bug::WipeStoresNoId, "stores the new id"),
        (
            Bug::WipesInTwoSteps,
            "`Action::Wipe`, which has to be atomic",
        ),
        (Bug::ReportsWipedBeforeSync, "after a wipe"),
    ]);
}

#[test]
fn mistakes_in_linearizable_reads_are_named() {
    let wait = "until the index of `Outcome::ReadReady` is applied";
    for (bug, expected) in [
        (Bug::AnswersAtReadReady, wait),
        (Bug::AnswersAtCommit, wait),
        (Bug::ReadsLocally, "pass every read to the node"),
        (Bug::LeaderReadsLocally, "even on a leader"),
        (Bug::AnswersNoReads, "`Out::answer`"),
    ] {
        let mistake = conformance::untested(0..3, |_| Driver::with_reads(bug)).unwrap_err();
        assert!(mistake.text.contains(expected), "{bug:?}: {mistake}");
    }
}

#[test]
fn a_driver_without_reads_passes_and_is_told_that_they_are_untested() {
    let new = |_| Driver::new(Bug::AnswersNoReads);
    assert_eq!(
        conformance::untested(0..2, new),
        Ok(vec![Capability::Reads])
    );
    assert_eq!(conformance::cover(0..2, new), Ok(vec![]));
}

#[test]
fn the_answers_of_a_driver_with_all_other_parts_are_checked() {
    check(&[(Bug::AnswersAtReadReady, "`Outcome::ReadReady`")]);
}

#[test]
fn missing_completions_are_named() {
    check(&[
        (Bug::NeverReportsApplied, "never answered `Action::Apply`"),
        (Bug::IgnoresReadLog, "never answered `Action::ReadLog`"),
        (
            Bug::IgnoresTakeSnapshot,
            "never answered `Action::TakeSnapshot`",
        ),
        (
            Bug::NeverReportsRestored,
            "never answered `Action::RestoreSnapshot`",
        ),
        (Bug::NeverReportsFailedFetch, "`SnapshotFailed`"),
        (Bug::NeverReportsWiped, "never answered `Action::Wipe`"),
    ]);
}

#[test]
fn mistakes_in_the_loop_are_named() {
    check(&[
        (Bug::AppliesTwice, "twice"),
        (Bug::AcknowledgesAll, "and no node has it"),
        (
            Bug::AcknowledgesUnknown,
            "acknowledge only `Outcome::Committed`",
        ),
        (Bug::AcknowledgesNothing, "`Out::acknowledge`"),
        (Bug::DropsTicks, "pass each `Tick`"),
        (Bug::IsAlwaysBusy, "`step` has to return false"),
        (Bug::Panics, "in `propose` panics: the queue is closed"),
    ]);
}

#[test]
#[should_panic(expected = "expected a clock that counts nanoseconds (`driving.md`, duty 1: Use a")]
fn a_clock_in_milliseconds_is_detected() {
    let mut time = 0;
    conformance::check_clock(|| {
        time += 50;
        Time(time)
    });
}
