//! Options of a host: their meaning, defaults and legal ranges.

use crate::error::OptionsError;
use crate::options::{Options, check_ranges, fit_heartbeat};
use crate::primitives::Span;

/// Options of a host with many groups. Each replica also has its own [`Options`].
///
/// Spans are in the unit of the driver's clock, and the defaults assume nanoseconds. Every number
/// is at least 1, unless its field says otherwise.
///
/// ```
/// let mut options = raft_core::groups::GroupsOptions::default();
/// options.replicas_max = 1_000;
/// assert!(options.validate().is_ok());
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct GroupsOptions {
    /// The interval between pulses to each host. Use the `heartbeat_interval` of the replicas, on all hosts.
    ///
    /// Default 50 ms; at most half of `link_timeout`.
    pub pulse_interval: Span,
    /// The time without a new echo after which a link is down. Use the `election_timeout` of the replicas, on all hosts.
    /// A replica frees its buffers after the same time without an input.
    ///
    /// Default 250 ms.
    pub link_timeout: Span,
    /// The time for which `Create` and `Attach` wait for other hosts, and `Attach` for each new leader. A host works on 512
    /// new requests at once, and the time of the others runs from their turn. A procedure gives up a group after this time without progress.
    ///
    /// Default 30 s; at least `link_timeout`. Use at least 16 link timeouts: a lost question usually takes one to be repeated.
    pub call_timeout: Span,
    /// The maximum number of replicas, and that of pending `Create` and `Attach` requests.
    /// At a start, a driver has to raise it to the number of its stores, as `Host` does.
    ///
    /// Default 16,384; at most 262,144.
    pub replicas_max: u32,
    /// The maximum number of replicas that a drain serves.
    ///
    /// Default 256.
    pub drain_replicas_max: u32,
    /// The maximum number of campaigns that timeouts start between two pulses. Further replicas wait in order.
    /// The host also limits the campaigns that are open at once, according to the delay of the replies.
    ///
    /// Default 512.
    pub campaigns_max: u32,
    /// The maximum number of snapshots that are taken at the same time. Further replicas wait in order. One whose state
    /// machine is in a task loses its turn after its `request_timeout`. Those with calls of more than an election timeout leave one
    /// permit to the others.
    ///
    /// Default 2.
    pub snapshots_taken_max: u32,
    /// The maximum number of snapshots that are received at the same time. Further replicas wait in order.
    ///
    /// Default 4.
    pub snapshots_received_max: u32,
    /// The size of all entries in memory above which active replicas evict those that are committed
    /// and durable. Followers then also evict uncommitted ones, down to an equal share each. It is
    /// also the budget for the uncommitted entries of leaders, unless `undurable_bytes_max` is
    /// larger, and is shared like that.
    ///
    /// Default 256 MiB.
    pub tail_bytes_max: u64,
    /// The budget for entries that are not durable yet. A replica that has as much of it as is left refuses entries,
    /// unless it has none.
    ///
    /// Default 64 MiB.
    pub undurable_bytes_max: u64,
    /// The budget for pending commands and queries, which is shared like `undurable_bytes_max`.
    ///
    /// Default 65,536.
    pub requests_max: u32,
    /// The memory that replicas share for [events](crate::guide::watching) beyond their own
    /// `event_bytes_max`. Once it is used up, the replica with the largest part loses its oldest ones.
    ///
    /// Default 64 MiB; it may be 0.
    pub shared_event_bytes: usize,
    /// Whether `Create` and `Reserve` need the answer of every known host that the group id is
    /// free. Turning this off accepts a risk: they go on without hosts that are silent, and a group
    /// that is only on such hosts gets a twin.
    ///
    /// Default true.
    pub requires_all_answers: bool,
    /// The interval at which the host compares its leaders with its share of the groups. If they differ by more than one group and
    /// 2 %, it runs [`Procedure::Balance`](super::Procedure::Balance). Each such attempt in a row doubles the interval, up to 32 times.
    ///
    /// Default 0, which means never.
    pub balance_interval: Span,
    /// Lets the distance between the snapshots of each replica
    /// [grow with its state](crate::replica::ReplicaOptions::snapshot_distance_factor), within the space
    /// that [`Groups::set_headroom`](super::Groups::set_headroom) reports.
    ///
    /// Default 0, which means a fixed distance.
    pub snapshot_distance_factor: u32,
}

/// The highest legal value of `replicas_max`.
pub(super) const REPLICAS_MAX: u64 = 1 << 18;

/// The largest factor between `link_timeout` and the `election_timeout` of a replica. Units of time differ by 1,000 or more, so
/// a larger factor means that the two are in different units.
const TIMEOUT_FACTOR_MAX: u64 = 500;

/// The recommended minimum of `call_timeout`, in link timeouts.
const CALL_LINK_TIMEOUTS: u64 = 16;

impl Default for GroupsOptions {
    fn default() -> Self {
        Self {
            pulse_interval: Span::from_millis(50),
            link_timeout: Span::from_millis(250),
            call_timeout: Span::from_millis(30_000),
            replicas_max: 16_384,
            drain_replicas_max: 256,
            campaigns_max: 512,
            snapshots_taken_max: 2,
            snapshots_received_max: 4,
            tail_bytes_max: 256 << 20,
            undurable_bytes_max: 64 << 20,
            requests_max: 65_536,
            shared_event_bytes: 64 << 20,
            requires_all_answers: true,
            balance_interval: Span(0),
            snapshot_distance_factor: 0,
        }
    }
}

impl GroupsOptions {
    /// Adjusts the host to replicas with this [election timeout](Options::set_election_timeout).
    ///
    /// Sets `link_timeout` to `timeout`, and raises `call_timeout` to 16 times as long. A
    /// `pulse_interval` above half of `timeout` becomes a fifth of it, like the heartbeat interval.
    pub fn set_election_timeout(&mut self, timeout: impl Into<Span>) {
        let timeout = timeout.into();
        self.link_timeout = timeout;
        self.pulse_interval = fit_heartbeat(self.pulse_interval, timeout);
        self.call_timeout = self.call_timeout.max(timeout.times(CALL_LINK_TIMEOUTS));
    }

    /// Checks every field against its legal range.
    ///
    /// # Errors
    ///
    /// Returns the first field that is out of range, with its value and the range.
    pub fn validate(&self) -> Result<(), OptionsError> {
        let link = self.link_timeout.0;
        let count = |option, value: u32| (option, value.into(), 1, u32::MAX.into());
        // Each row has the name of an option, its value, and the least and the greatest legal value. The bounds of `link_timeout` are
        // those of an election timeout, which can be doubled without an overflow.
        check_ranges([
            ("link_timeout", link, 2, u64::MAX / 4),
            ("pulse_interval", self.pulse_interval.0, 1, link / 2),
            ("call_timeout", self.call_timeout.0, link, u64::MAX),
            ("replicas_max", self.replicas_max.into(), 1, REPLICAS_MAX),
            count("drain_replicas_max", self.drain_replicas_max),
            count("campaigns_max", self.campaigns_max),
            count("snapshots_taken_max", self.snapshots_taken_max),
            count("snapshots_received_max", self.snapshots_received_max),
            ("tail_bytes_max", self.tail_bytes_max, 1, u64::MAX),
            ("undurable_bytes_max", self.undurable_bytes_max, 1, u64::MAX),
            count("requests_max", self.requests_max),
        ])
    }

    /// Checks that a replica counts time in the unit of its host, by comparing their timeouts.
    pub(super) fn check_unit(&self, replica: &Options) -> Result<(), OptionsError> {
        let election_timeout = replica.election_timeout.0;
        let least = election_timeout / TIMEOUT_FACTOR_MAX;
        let most = election_timeout.saturating_mul(TIMEOUT_FACTOR_MAX);
        check_ranges([("link_timeout", self.link_timeout.0, least, most)])
    }
}
