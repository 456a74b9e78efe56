//! The simulator on a user's code: planted bugs in a state machine and in its clients, and the correct versions.

#![expect(clippy::unwrap_used, reason = "helpers of tests fail as tests do")]

mod clients;
mod combined;
mod events;
mod false_alarms;
mod fuzzing;
mod hotel;
mod journal;
mod leases;
mod machines;
mod options;
mod queries;
mod shop;
mod simple_machine;
mod snapshots;
mod unusual_machines;
mod unusual_programs;
mod whole_program;

/// The seeds within which every planted bug is found.
const SEEDS_TO_FIND: u64 = 20;

/// The same if batches, timeouts and leases are a hundred times as large.
const SEEDS_TO_FIND_SCALED: u64 = 50;

/// Returns the seeds that correct code has to pass. Debug builds are slow, so they run fewer.
const fn seeds_to_pass(debug: u64) -> std::ops::Range<u64> {
    0..if cfg!(debug_assertions) { debug } else { 1_000 }
}

/// Returns the factors for batches, timeouts and leases. With 100, a debug build would take minutes.
const fn scales() -> &'static [u64] {
    if cfg!(debug_assertions) {
        &[1]
    } else {
        &[1, 100]
    }
}

/// Returns the seeds within which a bug is found at a scale.
const fn seeds_to_find(scale: u64) -> std::ops::Range<u64> {
    0..if scale == 1 {
        SEEDS_TO_FIND
    } else {
        SEEDS_TO_FIND_SCALED
    }
}

/// Returns the message with which `work` panics.
fn panic_of(work: impl FnOnce()) -> String {
    let panic = std::panic::catch_unwind(std::panic::AssertUnwindSafe(work)).unwrap_err();
    *panic.downcast().unwrap()
}
