//! The options of a replica, and the settings that can change while it runs.

use alloc::sync::Arc;

use super::events::KEPT_BYTES;
use super::{Replica, StateMachine};
use crate::options::Options;
use crate::primitives::{Index, Span, Time};

/// The options of a [`Replica`]. The [`Options`] of a node convert into them, with these defaults.
#[derive(Clone, Debug)]
pub struct ReplicaOptions {
    /// The options of the node. The replicas of a host can share them.
    pub node: Arc<Options>,
    /// What [`SnapshotStore::stored_verdict`](crate::wal::SnapshotStore::stored_verdict) returns at
    /// this start: the entry after which the state was found to [be wrong](Replica::is_wrong).
    ///
    /// The replica then serves nothing until a comparison finds it equal. That has no effect without
    /// comparisons, or without other voters. This may be the last copy of the state, so `Input::Solo`
    /// is accepted until a comparison confirms the verdict.
    ///
    /// Default: none. After a restart of all members, a wrong replica then serves until the leader's
    /// first comparison has ended.
    pub stored_verdict: Option<Index>,
    /// The interval at which the members compare their states, if the state machine has a
    /// [canonical image](StateMachine::canonical_image). A difference causes
    /// [`Alert::StatesDiffer`](crate::Alert::StatesDiffer).
    ///
    /// The interval of the leader counts; it waits longer if hashing takes long. It also begins a
    /// comparison soon after a member answers whose state it has not seen since its own start. With
    /// 0, this replica takes no part.
    ///
    /// Default: 10 minutes.
    pub compare_interval: Span,
    /// The [memory](super::EventLog::bytes) for the latest events.
    ///
    /// Default: 64 MiB.
    pub event_bytes_max: usize,
    /// Lets the log grow to this multiple of the latest snapshot before the next one is taken, and to
    /// at least [`snapshot_log_bytes`](Options::snapshot_log_bytes).
    /// [The guide](crate::guide::snapshots#large-states) recommends 2.
    ///
    /// Also report the [free space](super::ReplicaInput::FreeDiskBytes). Otherwise only a log that
    /// runs out of space limits it, and writes may be refused while that snapshot is taken.
    ///
    /// Default: 0, which means a fixed distance.
    pub snapshot_distance_factor: u32,
    /// Whether panics of the program's code are caught; this needs the feature `std`. One that has
    /// changed no state fails one request or one snapshot, and causes a [`Notice`](super::Notice).
    /// Any other halts the node: see [`Replica::machine_failure`].
    ///
    /// Default: true. Otherwise they reach the driver.
    pub contains_panics: bool,
    /// Whether the driver calls the state machine, for example on another thread. It then gets
    /// [`Output::Call`](super::Output::Call), and heartbeats go on during a slow call.
    ///
    /// Default: false.
    pub defers_calls: bool,
    /// Whether the replica answers queries on a full disk while the other voters go on. It keeps
    /// entries without space in memory, up to [`Options::undurable_bytes_max`], and applies the
    /// committed ones. This has no effect on a state machine with
    /// [its own store](StateMachine::durable), which must never be ahead of the log.
    ///
    /// Default: false, because the log has to write votes ahead of waiting entries, as
    /// [`LogLane`](crate::wal::LogLane) and [`SharedWal`](crate::wal::SharedWal) do.
    pub applies_from_memory: bool,
    /// The clock that measures the calls of the state machine, for
    /// [`Notice::SlowCall`](super::Notice::SlowCall).
    ///
    /// Default: none.
    pub clock: Option<fn() -> Time>,
    /// The memory for the latest calls of the node, which [`Replica::recording`] returns.
    ///
    /// Default: 0, which records nothing.
    pub recording_bytes_max: usize,
    /// Whether the recording has the content of commands, too, so that a test can replay the state
    /// machine.
    ///
    /// Default: false.
    pub records_commands: bool,
    /// Lets the replica number its messages as if it had forwarded so many, to simulate a long uptime.
    #[doc(hidden)]
    pub skipped_numbers: u64,
}

impl From<Arc<Options>> for ReplicaOptions {
    fn from(node: Arc<Options>) -> Self {
        Self {
            node,
            stored_verdict: None,
            compare_interval: Span::from_millis(600_000),
            event_bytes_max: KEPT_BYTES,
            snapshot_distance_factor: 0,
            contains_panics: true,
            defers_calls: false,
            applies_from_memory: false,
            clock: None,
            recording_bytes_max: 0,
            records_commands: false,
            skipped_numbers: 0,
        }
    }
}

impl From<Options> for ReplicaOptions {
    fn from(node: Options) -> Self {
        Arc::new(node).into()
    }
}

impl Default for ReplicaOptions {
    fn default() -> Self {
        Options::default().into()
    }
}

/// A setting that changes while a replica runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Setting {
    /// A new [`ReplicaOptions::recording_bytes_max`]. The recording begins again.
    RecordingBytes(usize),
    /// A new [`ReplicaOptions::compare_interval`]. With 0, the verdicts that the replica knows end,
    /// until another replica reports that its state is wrong.
    CompareInterval(Span),
    /// A new [`ReplicaOptions::event_bytes_max`], from the next entry on.
    EventBytes(usize),
    /// A new [`ReplicaOptions::snapshot_distance_factor`].
    SnapshotDistanceFactor(u32),
}

impl<S: StateMachine> Replica<S> {
    /// Turns on the features of a new replica.
    pub(super) fn configure(&mut self, options: &ReplicaOptions) {
        self.defers = options.defers_calls;
        self.applies_from_memory = options.applies_from_memory && !self.durable.exists();
        self.failures.contains = options.contains_panics;
        if let Some(executor) = &mut self.executor {
            executor.failures.contains = options.contains_panics;
            executor.stopwatch.clock = options.clock;
        }
        if options.skipped_numbers > 0 {
            self.node.skip_numbers(options.skipped_numbers);
        }
        // A fixed distance needs no memory.
        if options.snapshot_distance_factor > 0 {
            self.scale_snapshot_distance(options.snapshot_distance_factor);
        }
        self.keep_events(options.event_bytes_max);
        self.node.record(options.recording_bytes_max);
        if options.records_commands {
            self.node.record_commands();
        }
        self.compare_states(options.compare_interval);
        if let Some(index) = options.stored_verdict {
            self.recall_verdict(index);
        }
    }

    pub(super) fn change(&mut self, setting: Setting) {
        match setting {
            Setting::RecordingBytes(bytes) => self.node.record(bytes),
            Setting::CompareInterval(interval) => self.compare_states(interval),
            Setting::EventBytes(bytes) => self.keep_events(bytes),
            Setting::SnapshotDistanceFactor(factor) => self.scale_snapshot_distance(factor),
        }
    }
}
