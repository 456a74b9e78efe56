//! Advice for symptoms that do not name their cause: panics, failed starts and halts.

use raft_core::HaltReason;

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
const KEEP: &str =
    "sync a snapshot before it is reported, and keep it until the mark of a newer one is durable";
const ONE_STORE: &str = "give a new store the identity of `CreateStore`, and report `StoreDeleted` only once the old one is \
    durably gone";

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
    ("snapshot", KEEP),
];

/// Adds the advice to the text of an error or a panic.
pub(super) fn explained(text: &str) -> String {
    let cause = CAUSES.iter().find(|(words, _)| text.contains(words));
    let advice = cause.map_or("debug this seed to find the cause", |(_, advice)| advice);
    format!("{text}; {advice}")
}

pub(super) fn panicked(method: &str, text: &str) -> String {
    format!("in `{method}` {}", explained(text))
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
        format!("halts, because it cannot read entry {index}: {READ}")
    } else if let HaltReason::SnapshotDamaged { id } = reason {
        let index = id.index;
        format!("halts, because it cannot read the snapshot at entry {index}: {KEEP}")
    } else {
        format!("halts: {reason}; write each `Persist` atomically, and restore it unchanged")
    }
}
