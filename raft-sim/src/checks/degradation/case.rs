//! The fixed cases of both checks, and their names.

use std::fmt;

use raft_core::{Options, Span};

use crate::world::Loss;

/// One gray failure or overload of one cluster. Its text is its name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Case {
    pub(super) trouble: Trouble,
    pub(super) shape: Shape,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Shape {
    pub(super) voters: u64,
    /// Whether the machines are hosts with many groups and a shared log.
    pub(super) is_hosted: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Trouble {
    Gray {
        gray_failure: GrayFailure,
        role: Role,
        is_idle: bool,
    },
    Overload {
        trigger: Trigger,
        timeouts: u64,
    },
    Limit(Limit),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum GrayFailure {
    Paused,
    DiskFull,
    Inbound(Loss),
    Outbound(Loss),
    DiskStalls,
    MachineHangs,
    SnapshotsHang,
    Unreadable,
    SlowDisk,
    /// Each sync of a leader takes this many heartbeat intervals.
    SlowSyncs(u64),
    SlowLink,
    SlowProcessor,
}

/// The role of the faulty node in all groups when its gray failure begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Role {
    Leader,
    Follower,
    Learner,
    /// A follower with the snapshots that another voter needs.
    Source,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Trigger {
    Outage,
    Restart,
    StalledDisks,
    FullDisks,
    Refill,
    LargeCommands,
    FivefoldLoad,
}

/// A situation in which less is demanded than of a healthy majority.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Limit {
    BareMajorityStalls,
    BareMajorityIsSlow,
    ImagesHang,
    DisksStayFull,
    SlowDisks,
    SlowLinks,
    ShortStall,
    ShortHang,
    ShortLoss,
}

impl Case {
    /// Returns all cases.
    pub fn all() -> Vec<Self> {
        let mut cases = Vec::new();
        for trouble in Trouble::all() {
            for is_hosted in [false, true] {
                for voters in [3, 5] {
                    let shape = Shape { voters, is_hosted };
                    cases.push(Self { trouble, shape });
                }
            }
        }
        cases.retain(Self::exists);
        cases
    }

    fn exists(&self) -> bool {
        let is_hosted = self.shape.is_hosted;
        match self.trouble {
            Trouble::Gray {
                gray_failure, role, ..
            } => gray_failure.applies_to(role, is_hosted),
            Trouble::Limit(Limit::ImagesHang) => is_hosted,
            Trouble::Limit(_) | Trouble::Overload { .. } => true,
        }
    }
}

impl Trouble {
    fn all() -> Vec<Self> {
        let mut all = Vec::new();
        for gray_failure in GrayFailure::ALL {
            for role in Role::ALL {
                all.extend([false, true].map(|is_idle| Self::Gray {
                    gray_failure,
                    role,
                    is_idle,
                }));
            }
        }
        for trigger in Trigger::ALL {
            all.extend(Trigger::TIMEOUTS.map(|timeouts| Self::Overload { trigger, timeouts }));
        }
        all.extend(Limit::ALL.map(Self::Limit));
        all
    }
}

impl GrayFailure {
    /// With the default options, this is 300 ms.
    const SHORT_SYNC_HEARTBEATS: u64 = 6;

    pub(super) const ALL: [Self; 17] = [
        Self::Paused,
        Self::DiskFull,
        Self::Inbound(Loss::All),
        Self::Outbound(Loss::All),
        Self::Inbound(Loss::AllButPulses),
        Self::Outbound(Loss::AllButPulses),
        Self::Inbound(Loss::Large),
        Self::Outbound(Loss::Large),
        Self::DiskStalls,
        Self::MachineHangs,
        Self::SnapshotsHang,
        Self::Unreadable,
        Self::SlowDisk,
        Self::SlowSyncs(Self::SHORT_SYNC_HEARTBEATS),
        Self::SlowSyncs(3 * Self::SHORT_SYNC_HEARTBEATS),
        Self::SlowLink,
        Self::SlowProcessor,
    ];

    fn applies_to(self, role: Role, is_hosted: bool) -> bool {
        match self {
            Self::Inbound(Loss::AllButPulses) | Self::Outbound(Loss::AllButPulses) => is_hosted,
            // Without a shared log to clean, only a leader reads old records.
            Self::Unreadable => is_hosted || role == Role::Leader,
            // A leader notices only a disk that is clearly slow, so it has cases of its own.
            Self::SlowDisk => role != Role::Leader,
            Self::SlowSyncs(_) => role == Role::Leader,
            // For a leader, these are exceptions from the promise.
            Self::SnapshotsHang | Self::SlowLink | Self::SlowProcessor => role != Role::Leader,
            Self::Paused
            | Self::DiskFull
            | Self::Inbound(_)
            | Self::Outbound(_)
            | Self::DiskStalls
            | Self::MachineHangs => true,
        }
    }

    /// Returns the time in which the nodes have to notice it.
    pub(super) fn detection(self, options: &Options) -> Span {
        match self {
            Self::Paused
            | Self::DiskFull
            | Self::Inbound(Loss::All)
            | Self::Outbound(Loss::All)
            | Self::SnapshotsHang
            | Self::SlowDisk
            | Self::SlowLink
            | Self::SlowProcessor => Span(0),
            Self::Inbound(_) | Self::Outbound(_) => options.election_timeout.times(6),
            // The leader waits for several slow writes, and for some time.
            Self::SlowSyncs(_) => {
                let writes = options.heartbeat_interval.times(150);
                writes.max(options.election_timeout.times(30))
            }
            Self::DiskStalls => options.disk_stall_timeout,
            Self::MachineHangs => options.request_timeout,
            // The log repeats a read at intervals that no option changes.
            Self::Unreadable => Span::from_millis(10_000),
        }
    }

    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::Paused => "paused",
            Self::DiskFull => "disk full",
            Self::Inbound(Loss::All) => "receives nothing",
            Self::Outbound(Loss::All) => "sends nothing",
            Self::Inbound(Loss::AllButPulses) => "receives only pulses",
            Self::Outbound(Loss::AllButPulses) => "sends only pulses",
            Self::Inbound(Loss::Large) => "receives no large packets",
            Self::Outbound(Loss::Large) => "sends no large packets",
            Self::DiskStalls => "disk stalls",
            Self::MachineHangs => "state machine hangs",
            Self::SnapshotsHang => "snapshot jobs hang",
            Self::Unreadable => "records unreadable",
            Self::SlowDisk => "slow disk",
            Self::SlowSyncs(Self::SHORT_SYNC_HEARTBEATS) => "syncs of 6 heartbeats",
            Self::SlowSyncs(_) => "syncs of 18 heartbeats",
            Self::SlowLink => "slow link",
            Self::SlowProcessor => "slow processor",
        }
    }
}

impl Role {
    pub(super) const ALL: [Self; 4] = [Self::Leader, Self::Follower, Self::Learner, Self::Source];

    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::Leader => "leader",
            Self::Follower => "follower",
            Self::Learner => "learner",
            Self::Source => "source",
        }
    }
}

impl Trigger {
    pub(super) const ALL: [Self; 7] = [
        Self::Outage,
        Self::Restart,
        Self::StalledDisks,
        Self::FullDisks,
        Self::Refill,
        Self::LargeCommands,
        Self::FivefoldLoad,
    ];

    /// The durations of each trigger, in election timeouts.
    pub(super) const TIMEOUTS: [u64; 2] = [4, 40];

    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::Outage => "network outage",
            Self::Restart => "all nodes down",
            Self::StalledDisks => "all disks stall",
            Self::FullDisks => "all disks full",
            Self::Refill => "a needed voter lacks every snapshot",
            Self::LargeCommands => "large commands",
            Self::FivefoldLoad => "fivefold load",
        }
    }
}

impl Limit {
    pub(super) const ALL: [Self; 9] = [
        Self::BareMajorityStalls,
        Self::BareMajorityIsSlow,
        Self::ImagesHang,
        Self::DisksStayFull,
        Self::SlowDisks,
        Self::SlowLinks,
        Self::ShortStall,
        Self::ShortHang,
        Self::ShortLoss,
    ];

    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::BareMajorityStalls => "bare majority with a stalled disk",
            Self::BareMajorityIsSlow => "bare majority with slow syncs",
            Self::ImagesHang => "images of other groups hang",
            Self::DisksStayFull => "all disks stay full",
            Self::SlowDisks => "all disks are slow",
            Self::SlowLinks => "all links are slow",
            Self::ShortStall => "short stall",
            Self::ShortHang => "short hang",
            Self::ShortLoss => "short loss of large packets",
        }
    }
}

impl fmt::Display for Case {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.trouble {
            Trouble::Gray {
                gray_failure,
                role,
                is_idle,
            } => {
                let load = if is_idle { "idle" } else { "active" };
                write!(f, "sick {}: {}, {load}", role.name(), gray_failure.name())?;
            }
            Trouble::Overload { trigger, timeouts } => {
                write!(f, "overload: {} for {timeouts} T", trigger.name())?
            }
            Trouble::Limit(limit) => write!(f, "limit: {}", limit.name())?,
        }
        let machines = if self.shape.is_hosted {
            "hosts"
        } else {
            "servers"
        };
        write!(f, ", {} {machines}", self.shape.voters)
    }
}
