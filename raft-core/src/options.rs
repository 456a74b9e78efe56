//! Options of a node: their meaning, defaults and legal ranges.

use serde::{Deserialize, Serialize};

use crate::error::OptionsError;
use crate::primitives::Span;

const MIB: u64 = 1 << 20;
const GIB: u64 = 1 << 30;
const TIB: u64 = 1 << 40;

/// The name and value of an option, with its lowest and highest legal value.
pub(crate) type Range = (&'static str, u64, u64, u64);

/// Returns the first option that is out of its range as an error.
pub(crate) fn check_ranges(ranges: impl IntoIterator<Item = Range>) -> Result<(), OptionsError> {
    for (option, value, low, high) in ranges {
        if value < low || value > high {
            return Err(OptionsError {
                option,
                value,
                low,
                high,
            });
        }
    }
    Ok(())
}

/// The longest election or session timeout. It can be doubled without an overflow.
const TIMEOUT_MAX: Span = Span(u64::MAX / 4);

/// The recommended minimum of `request_timeout`, in election timeouts. A lost read is repeated
/// after up to two, and an election begins after as many.
const REQUEST_ELECTION_TIMEOUTS: u64 = 4;

/// How much longer a new voter may load its state than it may be without progress in its log. A
/// restore shows no progress until it ends, and takes minutes for many gigabytes.
const LOAD_FACTOR: u64 = 10;
/// The highest legal `snapshot_chunks_max`.
pub(crate) const CHUNKS_MAX: u32 = 128;

/// Returns an interval of heartbeats that is legal with this election timeout: the given one if
/// possible, or else a fifth of the timeout, as in the defaults.
pub(crate) fn fit_heartbeat(interval: Span, election_timeout: Span) -> Span {
    if interval.0 <= election_timeout.0 / 2 {
        interval
    } else {
        Span((election_timeout.0 / 5).max(1))
    }
}

/// Options of a node. Fields that are missing in a file have their defaults.
///
/// Use the same values on all nodes, unless a field says otherwise. They may differ while a rolling
/// restart changes them: "Changing options" in the guide of `raft-threaded` has the details.
///
/// Spans are in the unit of the driver's clock. The defaults assume nanoseconds: a driver with another unit has to set
/// every span.
///
/// ```
/// use raft_core::{Options, Span};
///
/// let options = Options { heartbeat_interval: Span::from_millis(20), ..Options::default() };
/// assert!(options.validate().is_ok());
/// ```
#[derive(Clone, Copy, Debug, Hash, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Options {
    /// The interval between heartbeats of a leader.
    ///
    /// It should also be at most half of the election timeout of every other node. So raise that on
    /// all nodes before this interval, and lower it afterwards.
    ///
    /// In the driver's unit; default 50 ms; at least 1 and at most half of `election_timeout`.
    pub heartbeat_interval: Span,
    /// The shortest time without a message from the leader after which a follower campaigns. Each follower waits
    /// between one and two times as long, at random. A leader steps down after the same time without a response from a
    /// majority.
    ///
    /// On slow disks and long links, the waits for votes and for a new leader's majority grow by
    /// themselves: to twice the time that late votes have taken, and at most 16-fold. The wait of a
    /// follower for its leader never grows, and neither do leases.
    ///
    /// Other options depend on it, so change it with [`Options::set_election_timeout`].
    ///
    /// In the driver's unit; default 250 ms; at least twice `heartbeat_interval`.
    pub election_timeout: Span,
    /// The time after which a pending request ends, as unknown or without a quorum.
    ///
    /// In the driver's unit; default 5 s; at least `election_timeout`.
    pub request_timeout: Span,
    /// The largest command, including the header that a replica adds: 1 byte, or 26 bytes in a session.
    ///
    /// It applies only to new commands. The transport has to carry the entries that an earlier,
    /// higher value has admitted, so do not derive its limit from the present one.
    ///
    /// Default 16 MiB; legal 1 B to 256 MiB.
    pub command_bytes_max: u64,
    /// The maximum number of entry bytes in one `AppendEntries` and in one `Persist`. A single larger entry is sent
    /// and written alone. After terms without a commit, a leader sends smaller appends until it has committed an entry: a
    /// quarter as much for each such term, down to 16 KiB. Peers with a full disk are exempt.
    ///
    /// Default 1 MiB; legal 1 B to 64 MiB.
    pub append_bytes_max: u64,
    /// The maximum number of unacknowledged appends to one peer.
    ///
    /// Default 256; legal 1 to 65,536.
    pub inflight_appends_max: u32,
    /// The maximum number of unacknowledged entry bytes to one peer. One append is always allowed.
    ///
    /// Default 16 MiB; legal 1 B to 1 GiB.
    pub inflight_bytes_max: u64,
    /// The maximum number of uncommitted entry bytes of a leader. One proposal is always allowed.
    ///
    /// Default 64 MiB; legal 1 B to 1 GiB.
    pub uncommitted_bytes_max: u64,
    /// The maximum number of entry bytes that are not durable yet. Above this limit a follower refuses appends, and a
    /// leader refuses proposals.
    ///
    /// Default 64 MiB; legal 1 B to 1 GiB.
    pub undurable_bytes_max: u64,
    /// The maximum number of writes that are issued to the log lane and not yet reported durable. Further changes wait
    /// and are combined into one larger write. On a full disk, one more write may carry a vote or the mark of a snapshot.
    /// Only a driver that gives `Input::PersistedAhead` or `Input::ApplyFromMemory` gets more.
    ///
    /// Default 64; legal 1 to 65,536.
    pub inflight_persists_max: u32,
    /// The size of the entries kept in memory after they are durable. Entries that arrived or were sent together are
    /// released together, so the size may exceed this by one append.
    ///
    /// Default 16 MiB; legal 0 B to 16 GiB.
    pub tail_bytes_max: u64,
    /// The maximum number of entry bytes in one `Apply` and in one read of the log. A single larger entry is handled
    /// alone.
    ///
    /// Default 4 MiB; legal 1 B to 64 MiB.
    pub apply_bytes_max: u64,
    /// The maximum number of pending requests of this node, and of those that it holds for other nodes.
    ///
    /// Default 65,536; legal 1 to 16,777,216.
    pub requests_max: u32,
    /// The priority of this node as a leader. A caught-up node asks a leader of lower priority to transfer leadership
    /// to it. A node with priority 0 lets the others campaign first, and leads only if none of them can or if an
    /// operator transfers leadership to it.
    ///
    /// Default 1; legal 0 to 255; may differ between nodes.
    pub priority: u32,
    /// The duration for which followers promise their leader not to help to elect another one. Lease reads rely on
    /// this promise (dissertation §6.4.1). With 0 there are no leases, and every read needs a majority.
    ///
    /// Leave it at 0 on [machines whose clock can stop](crate::guide::reads), such as virtual machines that can be
    /// paused.
    ///
    /// After each start, a node keeps the longest promise that it ever gave, also with a lower value.
    ///
    /// In the driver's unit; default 0; at most `election_timeout`.
    pub lease_promise: Span,
    /// By how much the clock of one node may be faster than that of another, in thousandths of the slower one. Leases
    /// are shortened accordingly.
    ///
    /// The default covers clocks that Linux adjusts in opposite directions as fast as it can, by 10 % each: 223.
    ///
    /// Default 250; legal 0 to 500.
    pub clock_drift_per_mille: u32,
    /// The duration of a write above which a disk counts as stalled. A leader then transfers leadership, and a
    /// follower does not campaign.
    ///
    /// Before it removes a voter, a leader waits for slow disks for up to twice this time, but at most for `request_timeout`, so
    /// raise both together. `request_timeout` does not limit the basic wait of four election timeouts.
    ///
    /// In the driver's unit; default 2 s; at least `election_timeout`.
    pub disk_stall_timeout: Span,
    /// The time without any response of a new voter after which the change that adds it fails. A voter that responds
    /// fails if it makes no progress for [`Options::catch_up_rounds`] times as long. Each received part of a snapshot
    /// is progress.
    ///
    /// Once it has the log, it has ten times as long again to restore the snapshot and to apply the
    /// entries: `10 × catch_up_rounds × catch_up_timeout`, which is 1,000 s by default. It fails
    /// sooner if its attempts to restore [keep failing](crate::guide::membership).
    ///
    /// In the driver's unit; default 10 s; at least `election_timeout`.
    pub catch_up_timeout: Span,
    /// The maximum number of rounds in which a new voter has to catch up (dissertation §4.2.1). A round in which it
    /// receives a snapshot does not count.
    ///
    /// Default 10; legal 1 to 1,000.
    pub catch_up_rounds: u32,
    /// The size of the entries that are applied between two snapshots. For a large state, let this
    /// distance [grow with the state](crate::guide::snapshots#large-states).
    ///
    /// Default 64 MiB; legal 1 B to 1 TiB.
    pub snapshot_log_bytes: u64,
    /// The size of the entries kept in the log below a snapshot, so that a follower that was disconnected briefly does
    /// not need a snapshot. Up to two more appends may be kept.
    ///
    /// Default 16 MiB; legal 0 B to 1 TiB.
    pub compact_keep_bytes: u64,
    /// The maximum number of bytes of entries kept below a snapshot for followers that are slow or receive a snapshot.
    /// If a snapshot is larger than this limit, as many bytes as its size are kept. A follower that falls behind
    /// further needs another snapshot.
    ///
    /// Default 256 MiB; at least `compact_keep_bytes`, at most 1 TiB.
    pub compact_wait_bytes_max: u64,
    /// The largest part of a snapshot that is sent to another node. Parts are smaller on a slow
    /// link, so that heartbeats pass between them.
    ///
    /// Default 256 KiB; legal 1 B to 8 MiB.
    pub snapshot_chunk_bytes: u64,
    /// The maximum number of outstanding requests for parts of a snapshot. A node makes as many as
    /// keep the link busy, so this limits a transfer over a long, fast link. Only the receiver's
    /// value applies.
    ///
    /// Default 128; legal 1 to 128.
    pub snapshot_chunks_max: u32,
    /// The rate limit for fetching a snapshot, in bytes per `election_timeout`. With 0 the rate is unlimited.
    ///
    /// Default 0; any value.
    pub snapshot_bytes_per_timeout: u64,
    /// The time without a command after which a client session ends. Only time with a leader counts.
    ///
    /// In the driver's unit; default 1 h; at least `request_timeout`. A session ends at most a quarter of this time
    /// late, and an eighth more for each new leader. The leader's value applies: it is
    /// replicated with the entries that tell the time.
    pub session_timeout: Span,
    /// The maximum number of client sessions. Registering another one ends the session that was idle for the longest
    /// time.
    ///
    /// Default 65,536; legal 1 to 16,777,216. The value of the node that received the request to register applies.
    pub sessions_max: u32,
    /// The size of a reply for which a session has room, so that a retry gets it. Each of the 16
    /// commands that a session can have in flight has this much. A larger reply uses the room of the
    /// others until they need it. The value of the node that received the request to register
    /// applies.
    ///
    /// Default 4 KiB, which is at most 64 KiB for a session, and 4 GiB for 65,536 full ones; legal
    /// 0 B to 64 KiB.
    pub session_reply_bytes_max: u32,
    /// Whether this node keeps its cluster from enabling new versions, so that the way back to the
    /// previous release stays open. It holds back the automatic agreement, and `agree_version`.
    ///
    /// Default false; may differ between nodes, and one member is enough.
    pub holds_versions: bool,
    /// Whether the node checks the rules of Figure 2 on its own state before and after every event, and panics if it
    /// broke one.
    ///
    /// Default: true in debug builds, false in release builds. The simulator always enables it.
    pub check_invariants: bool,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            heartbeat_interval: Span::from_millis(50),
            election_timeout: Span::from_millis(250),
            request_timeout: Span::from_millis(5_000),
            command_bytes_max: 16 * MIB,
            append_bytes_max: MIB,
            inflight_appends_max: 256,
            inflight_bytes_max: 16 * MIB,
            uncommitted_bytes_max: 64 * MIB,
            undurable_bytes_max: 64 * MIB,
            inflight_persists_max: 64,
            tail_bytes_max: 16 * MIB,
            apply_bytes_max: 4 * MIB,
            requests_max: 65_536,
            priority: 1,
            lease_promise: Span(0),
            clock_drift_per_mille: 250,
            disk_stall_timeout: Span::from_millis(2_000),
            catch_up_timeout: Span::from_millis(10_000),
            catch_up_rounds: 10,
            snapshot_log_bytes: 64 * MIB,
            compact_keep_bytes: 16 * MIB,
            compact_wait_bytes_max: 256 * MIB,
            snapshot_chunk_bytes: MIB / 4,
            snapshot_chunks_max: 128,
            snapshot_bytes_per_timeout: 0,
            session_timeout: Span::from_millis(3_600_000),
            sessions_max: 65_536,
            session_reply_bytes_max: 4 << 10,
            holds_versions: false,
            check_invariants: cfg!(debug_assertions),
        }
    }
}

impl Options {
    /// Sets `election_timeout`, and adjusts the options that depend on it.
    ///
    /// - `request_timeout` and `session_timeout` are raised to four times `timeout`, so that a
    ///   request outlasts a lost message.
    /// - `disk_stall_timeout` and `catch_up_timeout` are raised to `timeout`.
    /// - `lease_promise` is lowered to `timeout`.
    /// - A `heartbeat_interval` above half of `timeout` becomes a fifth of it.
    ///
    /// Valid options stay valid with every legal timeout. A later call does not undo these
    /// adjustments. `snapshot_bytes_per_timeout` stays as it is, so its rate per second changes.
    ///
    /// ```
    /// use raft_core::{Options, Span};
    /// use std::time::Duration;
    ///
    /// let mut options = Options::default();
    /// options.set_election_timeout(Duration::from_secs(5));
    /// assert_eq!(options.disk_stall_timeout, Span::from_secs(5));
    /// assert!(options.validate().is_ok());
    /// ```
    pub fn set_election_timeout(&mut self, timeout: impl Into<Span>) {
        let timeout = timeout.into();
        self.election_timeout = timeout;
        self.heartbeat_interval = fit_heartbeat(self.heartbeat_interval, timeout);
        self.lease_promise = self.lease_promise.min(timeout);
        let request_timeout = timeout.times(REQUEST_ELECTION_TIMEOUTS).min(TIMEOUT_MAX);
        self.request_timeout = self.request_timeout.max(request_timeout);
        self.disk_stall_timeout = self.disk_stall_timeout.max(timeout);
        self.catch_up_timeout = self.catch_up_timeout.max(timeout);
        self.session_timeout = self.session_timeout.max(request_timeout);
    }

    /// Returns the time after which the work for a request is overdue. The request is still pending for as long, or longer.
    pub(crate) fn overdue_after(&self) -> Span {
        self.election_timeout.min(Span(self.request_timeout.0 / 2))
    }

    /// Returns how long a new voter may take to load its state, once it has the log.
    pub(crate) fn load_timeout(&self) -> Span {
        let rounds = u64::from(self.catch_up_rounds);
        self.catch_up_timeout.times(rounds * LOAD_FACTOR)
    }

    /// Returns the shortest time in which `snapshot_bytes_per_timeout` allows `bytes` to be fetched.
    pub(crate) fn time_to_fetch(&self, bytes: u64) -> Span {
        let time = u128::from(bytes) * u128::from(self.election_timeout.0);
        let rate = u128::from(self.snapshot_bytes_per_timeout);
        let time = if rate == 0 { 0 } else { time.div_ceil(rate) };
        Span(u64::try_from(time).unwrap_or(u64::MAX))
    }

    /// Returns the longest time between two requests of a node that fetches a snapshot.
    pub(crate) fn time_to_fetch_part(&self) -> Span {
        self.time_to_fetch(self.snapshot_chunk_bytes)
    }

    /// Checks every field against its legal range.
    ///
    /// # Errors
    ///
    /// Returns the first field that is out of range, with its value and the range.
    pub fn validate(&self) -> Result<(), OptionsError> {
        let times = self.time_ranges();
        let quotas = self.quota_ranges();
        let logs = self.log_ranges();
        check_ranges(times.into_iter().chain(quotas).chain(logs))
    }

    fn time_ranges(&self) -> [Range; 8] {
        let election = self.election_timeout.0;
        let heartbeat = self.heartbeat_interval.0;
        let request = self.request_timeout.0;
        let stall = self.disk_stall_timeout.0;
        let catch_up = self.catch_up_timeout.0;
        let drift = self.clock_drift_per_mille;
        let longest = TIMEOUT_MAX.0;
        [
            // First, because the other ranges depend on it.
            ("election_timeout", election, 2, longest),
            ("heartbeat_interval", heartbeat, 1, election / 2),
            ("request_timeout", request, election, u64::MAX),
            ("lease_promise", self.lease_promise.0, 0, election),
            ("clock_drift_per_mille", drift.into(), 0, 500),
            ("disk_stall_timeout", stall, election, u64::MAX),
            ("catch_up_timeout", catch_up, election, u64::MAX),
            ("session_timeout", self.session_timeout.0, request, longest),
        ]
    }

    fn quota_ranges(&self) -> [Range; 10] {
        let appends = self.inflight_appends_max;
        let persists = self.inflight_persists_max;
        let replies = self.session_reply_bytes_max;
        [
            ("command_bytes_max", self.command_bytes_max, 1, 256 * MIB),
            ("append_bytes_max", self.append_bytes_max, 1, 64 * MIB),
            ("inflight_appends_max", appends.into(), 1, 65_536),
            ("inflight_bytes_max", self.inflight_bytes_max, 1, GIB),
            ("uncommitted_bytes_max", self.uncommitted_bytes_max, 1, GIB),
            ("undurable_bytes_max", self.undurable_bytes_max, 1, GIB),
            ("inflight_persists_max", persists.into(), 1, 65_536),
            ("requests_max", self.requests_max.into(), 1, 16_777_216),
            ("sessions_max", self.sessions_max.into(), 1, 16_777_216),
            ("session_reply_bytes_max", replies.into(), 0, 64 << 10),
        ]
    }

    fn log_ranges(&self) -> [Range; 9] {
        let keep = self.compact_keep_bytes;
        let wait = self.compact_wait_bytes_max;
        let chunk = self.snapshot_chunk_bytes;
        let chunks = self.snapshot_chunks_max;
        [
            ("tail_bytes_max", self.tail_bytes_max, 0, 16 * GIB),
            ("apply_bytes_max", self.apply_bytes_max, 1, 64 * MIB),
            ("priority", self.priority.into(), 0, 255),
            ("catch_up_rounds", self.catch_up_rounds.into(), 1, 1_000),
            ("snapshot_log_bytes", self.snapshot_log_bytes, 1, TIB),
            ("compact_keep_bytes", keep, 0, TIB),
            ("compact_wait_bytes_max", wait, keep, TIB),
            ("snapshot_chunk_bytes", chunk, 1, 8 * MIB),
            ("snapshot_chunks_max", chunks.into(), 1, CHUNKS_MAX.into()),
        ]
    }
}
