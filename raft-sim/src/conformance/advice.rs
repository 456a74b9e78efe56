//! The duties of the checklist in `raft-core/docs/driving.md`, and advice for symptoms that do not
//! name their cause: panics, failed starts and halts.

use raft_core::HaltReason;

use super::ledger::APART;
use super::stores::DELETE;

/// Names a duty by its number and its words in the checklist.
macro_rules! duty {
    ($name:literal) => {
        concat!("(`driving.md`, duty ", $name, ")")
    };
}

pub(super) const ACTIONS: &str = "(`driving.md`, Actions)";
pub(super) const CLOCK: &str = duty!("1: Use a monotonic clock in nanoseconds");
pub(super) const TICK: &str = duty!("2: Send `Tick` at `next_deadline`");
pub(super) const DRAIN: &str = duty!("3: Handle all inputs, then drain once");
pub(super) const PROPOSE: &str = duty!("5: On a replica, call `propose`, not `Input::Propose`");
const ORDER: &str = duty!("6: Execute `Persist`, `CompactLog` and `Wipe` in order");
pub(super) const PERSISTED: &str = duty!("7: Sync before you report `Persisted`");
pub(super) const FAILED: &str = duty!("8: Report `StorageFailed` after a failed write or sync");
pub(super) const FULL: &str = duty!("9: Report a full disk as `StorageFull`");
pub(super) const NEW_ID: &str = duty!("10: Give every empty store a new random `StorageId`");
pub(super) const READ_LOG: &str = duty!("11: Answer `ReadLog`");
pub(super) const MAINTAIN: &str = duty!("12: Call `maintain` on the `Wal` or `LogLane`");
pub(super) const JOBS: &str = duty!("13: Run snapshot jobs");

pub(super) const TRUNCATE: &str = "`Persist::entries` replace all entries from the index of the first one on, and an installed \
    snapshot replaces the whole log: truncate the log, so that no stale entries stay behind them";
pub(super) const UNCHANGED: &str =
    "store and return entries unchanged: a command is any bytes, of any length, even none";
pub(super) const SYNC: &str =
    "sync all writes, in the order of their ids, before `Input::Persisted`";
pub(super) const NEVER_SYNCS: &str = "sync the storage before a write is reported, and check that the sync reaches the disk, \
    also for the folder of a new file";
pub(super) const IDENTITY: &str = "store `Persist::identity` with the rest of its write, and restore it; `Action::Wipe` erases \
    everything and stores the new id, in one atomic step after all earlier writes";
pub(super) const CONFIGURATIONS: &str = "restore in `Restored::configurations` exactly those of the log, and in `configuration` and \
    `configured` those of the latest `CompactLog` or installed snapshot";
pub(super) const MARK: &str = "store the mark in `Persist::snapshot` with the rest of its write, and restore it with all metadata";
pub(super) const ALWAYS_BUSY: &str =
    "is always busy: `step` has to return false once it has nothing to do";
const GAP: &str = "the stored entries have a gap: sort their keys as numbers, do writes atomically and in the order of their ids, \
    let `CompactLog` remove exactly the entries up to its base, and begin `Restored::terms` at the latest base or installed snapshot";
const TERM: &str = "store `Persist::hard_state` with the rest of its write, and restore it";
const INSTALL: &str = "make each `CompactLog`, and each installed snapshot with its mark, one atomic write, and restore the \
    base of the log with its term. Do writes in the order of their ids";
const READ: &str = "answer `Action::ReadLog` with the entries from `from` on, as they were last written, or with `Compacted` if \
    the log begins later. Do writes in the order of their ids, and let `CompactLog` remove no entry above its base";
const KEEP: &str = concat!(
    "sync a snapshot before it is reported, and keep it until the mark of a newer one is durable. A `SnapshotStore` has to \
    use the folder of its `Wal`. One cause is a late removal ",
    duty!("14: Run those jobs in order")
);
const ALL_WRITES: &str = concat!(
    "pass every `Persist` to the log, before a later `CompactLog` ",
    duty!("6: Execute `Persist`, `CompactLog` and `Wipe` in order")
);
const ONE_STORE: &str = "give a new store the identity of `CreateStore`, and report `StoreDeleted` only once the old one is \
    durably gone";

/// Names a duty of the driver of an engine.
macro_rules! engine_duty {
    ($name:literal) => {
        concat!("(`engine.md`, duty ", $name, ")")
    };
}

pub(super) const SEND_TICKS: &str = concat!(
    "misses its timers ",
    engine_duty!("2: Tick at the deadline")
);
pub(super) const DRAIN_ENGINE: &str = concat!(
    "leaves outputs undone ",
    engine_duty!("5: Drain, and carry out the outputs")
);
pub(super) const STEP_LOG: &str = concat!(
    "lets its log wait ",
    engine_duty!("3: Step the log worker, and keep the order")
);
const STORAGE: &str = concat!(
    "has lost data: its storage has not synced ",
    engine_duty!("6: Sync honestly"),
    ", or is an earlier copy ",
    engine_duty!("7: Never copy or roll back a storage")
);

/// Words in a report, with the duty that an engine leaves to its driver. The first match counts.
const ENGINE_DUTIES: &[(&str, &str)] = &[
    (TICK, SEND_TICKS),
    (DRAIN, DRAIN_ENGINE),
    (
        JOBS,
        concat!(
            "loses a job ",
            engine_duty!("4: Run each job, and return its result")
        ),
    ),
    ("never answered", STEP_LOG),
    (MAINTAIN, STEP_LOG),
    (
        FULL,
        "mishandles a full disk: implement `LogTable::is_full`",
    ),
    (CHECKLIST, STORAGE),
    (NEVER_SYNCS, STORAGE),
    ("`Out::acknowledge`", DRAIN_ENGINE),
];

/// The beginning of each reference to the checklist.
const CHECKLIST: &str = " (`driving.md`";

/// Replaces the duties of the checklist in a report by those of an engine's driver. `known` is a
/// duty that the test of engines has found broken itself.
pub(super) fn for_engine(report: &str, known: Option<&str>) -> String {
    let mut parts = report.split(CHECKLIST);
    let mut evidence = parts.next().unwrap_or_default().to_string();
    evidence.extend(parts.filter_map(|part| Some(part.split_once(')')?.1)));
    let mut duties = ENGINE_DUTIES.iter();
    let found = duties.find_map(|(words, duty)| report.contains(words).then_some(*duty));
    match known.or(found) {
        // The errors and panics of an engine name their duties themselves.
        Some(duty) if !report.contains("`engine.md`") => {
            format!("{duty}. In the terms of the node in the engine, it {evidence}")
        }
        Some(_) | None => evidence,
    }
}

/// Words in the errors and panics of `raft_core`, with the advice for each.
const CAUSES: &[(&str, &str)] = &[
    ("already has a replica", ONE_STORE),
    ("Occupied(", ONE_STORE),
    ("terms never decrease", TRUNCATE),
    ("has term", TRUNCATE),
    ("appended directly after", GAP),
    ("follows entry", GAP),
    ("has a gap", GAP),
    ("truncated below its base", GAP),
    ("restored configurations", CONFIGURATIONS),
    ("restored identity", IDENTITY),
    ("restored term", TERM),
    ("restored snapshot", INSTALL),
    ("without a snapshot", MARK),
    ("compacted entries are covered", ALL_WRITES),
    ("snapshot", KEEP),
];

/// Adds the advice to the text of an error or a panic.
fn explained(text: &str) -> String {
    let cause = CAUSES.iter().find(|(words, _)| text.contains(words));
    let advice = cause.map_or("debug this seed to find the cause", |(_, advice)| *advice);
    if advice == GAP || advice == INSTALL {
        return format!("{text}; {advice}. One cause is a wrong order {ORDER}");
    }
    format!("{text}; {advice}")
}

/// Describes a panic of a runtime, with advice.
pub(super) fn panicked(method: &str, text: &str, is_host: bool) -> String {
    if !is_host || !text.contains("restored") {
        format!("in `{method}` {}", explained(text))
    } else if method == "start" {
        format!("in `{method}` {}. {APART}", explained(text))
    } else {
        // A running host opens only new stores.
        format!("in `{method}` {text}; a new store is not empty: {DELETE}. {APART}")
    }
}

/// Describes a start that has returned an error.
pub(super) fn failed_start(error: &str, has_lost_power: bool) -> String {
    let text = format!("cannot start: {}", explained(error));
    if has_lost_power {
        format!("{text}. If the loss of power has damaged the store, {NEVER_SYNCS}")
    } else {
        text
    }
}

pub(super) fn halted(reason: HaltReason) -> String {
    if let HaltReason::LogDamaged { index } = reason {
        format!("halts, unable to read entry {index}: {READ}. One cause is a wrong order {ORDER}")
    } else if let HaltReason::SnapshotDamaged { id } = reason {
        let index = id.index;
        format!("halts, because it cannot read the snapshot at entry {index}: {KEEP}")
    } else if reason == HaltReason::StorageFailed {
        format!("halts: {reason}")
    } else {
        format!("halts: {reason}; write each `Persist` atomically, and restore it unchanged")
    }
}
