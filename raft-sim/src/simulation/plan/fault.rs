//! Faults that a plan can contain, and the random choice of faults for each profile.

use std::fmt;

use raft_core::groups::Procedure;
use raft_core::{NodeId, Span, Time};

use super::Target;

use crate::draw::Draw;
use crate::events::order::AdminCommand;
use crate::events::trace::Clock;

use super::profile::Profile;

/// A kind of fault.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(
    missing_docs,
    reason = "the fields are what the variants' sentences name"
)]
#[non_exhaustive]
pub enum FaultKind {
    /// A process is killed, immediately or after a number of further actions of its node.
    Crash { actions: Option<u32> },
    /// A machine loses power, and with it some unsynced data.
    PowerLoss { actions: Option<u32>, pattern: u64 },
    /// A process is killed, and its machine loses power during the restart, after a number of changes of its disk.
    CrashWhileStarting { operations: u64, pattern: u64 },
    /// A process is paused.
    Pause,
    /// All links to a node are cut, or all links from it, or both.
    Isolate { inbound: bool, outbound: bool },
    /// Links are cut, in these directions.
    Cut { links: Vec<(NodeId, NodeId)> },
    /// A process is killed, and an operator turns its store into a cluster of its own. The machine loses power after
    /// a number of changes of its disk, or when the operation is complete.
    SoloStopped { operations: u64, pattern: u64 },
    /// A disk is slower by this factor.
    SlowDisk { times: u64 },
    /// A disk has this much free space, in bytes.
    FullDisk { bytes: u64 },
    /// A clock runs at this rate, in parts per million.
    ClockRate { rate: u64 },
    /// A clock jumps ahead.
    ClockJump { ahead: Span },
    /// A sync fails.
    FailedSync,
    /// A bit of the log flips while the process is down, chosen by `chance`.
    Damage { chance: u64 },
    /// A disk is emptied.
    Wipe,
    /// A disk returns to an earlier state, of this age.
    Rollback { age: Span },
    /// Syncs of a disk report success without effect, until the power fails.
    Lies { pattern: u64 },
    /// A spare server is started with a copy of a node's disk, so that two servers have the same identity.
    Clone,
    /// An operator changes the membership or the leader. This is not a fault, but happens at any time.
    Order { order: AdminCommand },
    /// An operator deletes one of many groups on all hosts, and creates it again with the same id.
    Recreate,
    /// An operator runs a procedure on the groups of all hosts. A removed group is created again.
    Procedure { procedure: Procedure },
}

/// A fault with its time, place and duration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fault {
    /// The start of the fault.
    pub at: Time,
    /// The affected node.
    pub target: Target,
    /// The kind of fault.
    pub kind: FaultKind,
    /// The duration of the fault, or of the node's downtime.
    pub lasts: Span,
}

impl Fault {
    pub(crate) const fn new(at: Time, target: Target, kind: FaultKind, lasts: Span) -> Self {
        Self {
            at,
            target,
            kind,
            lasts,
        }
    }
}

impl FaultKind {
    /// Returns the name under which reports count the fault.
    #[must_use]
    pub const fn name(&self) -> &'static str {
        match self {
            Self::Crash { actions: None } => "crash",
            Self::Crash { actions: Some(_) } => "crash-between-actions",
            Self::PowerLoss { actions: None, .. } => "power-loss",
            Self::PowerLoss { .. } => "power-loss-between-actions",
            Self::CrashWhileStarting { .. } => "crash-while-starting",
            Self::SoloStopped { .. } => "solo-stopped",
            Self::Pause => "pause",
            Self::Isolate { .. } => "isolate",
            Self::Cut { .. } => "cut",
            Self::SlowDisk { .. } => "slow-disk",
            Self::FullDisk { .. } => "full-disk",
            Self::ClockRate { .. } => "clock-rate",
            Self::ClockJump { .. } => "clock-jump",
            Self::FailedSync => "failed-sync",
            Self::Damage { .. } => "damage",
            Self::Wipe => "wipe",
            Self::Rollback { .. } => "rollback",
            Self::Lies { .. } => "lying-disk",
            Self::Clone => "clone",
            Self::Order { order } => order.name(),
            Self::Recreate => "recreate",
            Self::Procedure { .. } => "procedure",
        }
    }

    /// Whether the store is lost afterwards. Only a minority may have such a fault.
    pub(in crate::simulation) const fn ends_a_store(&self) -> bool {
        matches!(self, Self::Damage { .. } | Self::Wipe)
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let node = self.target;
        match &self.kind {
            FaultKind::Crash { actions: None } => write!(f, "node {node} is killed"),
            FaultKind::Crash {
                actions: Some(actions),
            } => write!(f, "node {node} is killed after {actions} more actions"),
            FaultKind::PowerLoss { actions: None, .. } => write!(f, "node {node} loses power"),
            FaultKind::PowerLoss {
                actions: Some(actions),
                ..
            } => write!(f, "node {node} loses power after {actions} more actions"),
            FaultKind::CrashWhileStarting { operations, .. } => write!(
                f,
                "node {node} is killed, and loses power after {operations} changes of its disk during the \
                 restart"
            ),
            FaultKind::SoloStopped { operations, .. } => write!(
                f,
                "node {node} is killed and turned into a cluster of its own, and loses power after at most \
                 {operations} changes of its disk"
            ),
            FaultKind::Pause => write!(f, "node {node} is paused"),
            FaultKind::Isolate { inbound, outbound } => {
                let way = match (inbound, outbound) {
                    (true, false) => "receives no messages",
                    (false, true) => "cannot send messages",
                    _ => "is disconnected",
                };
                write!(f, "node {node} {way}")
            }
            FaultKind::Cut { links } => {
                f.write_str("links are cut:")?;
                links
                    .iter()
                    .try_for_each(|(from, to)| write!(f, " {from}>{to}"))
            }
            FaultKind::SlowDisk { times } => {
                write!(
                    f,
                    "the disk of node {node} is slower by a factor of {times}"
                )
            }
            FaultKind::FullDisk { bytes } => {
                write!(f, "the disk of node {node} has {bytes} bytes of free space")
            }
            FaultKind::ClockRate { rate } => {
                write!(f, "the clock of node {node} runs at a rate of {rate} ppm")
            }
            FaultKind::ClockJump { ahead } => {
                write!(f, "the clock of node {node} jumps ahead by {} ns", ahead.0)
            }
            FaultKind::FailedSync => write!(f, "the next sync of node {node} fails"),
            FaultKind::Damage { .. } => write!(f, "node {node} is killed, and its log is damaged"),
            FaultKind::Wipe => write!(f, "node {node} is killed, and its disk is wiped"),
            FaultKind::Rollback { age } => {
                write!(
                    f,
                    "the disk of node {node} returns to its state of {} ns before",
                    age.0
                )
            }
            FaultKind::Clone => write!(f, "a server starts with a copy of the disk of node {node}"),
            FaultKind::Order { order } => return write!(f, "command to node {node}: {order}"),
            FaultKind::Recreate => return write!(f, "a group is deleted and created again"),
            FaultKind::Procedure { procedure } => {
                return write!(f, "host {node} runs {procedure:?}");
            }
            FaultKind::Lies { .. } => {
                write!(
                    f,
                    "syncs of node {node} report success without effect, until the power fails"
                )
            }
        }?;
        write!(f, ", for {}", Clock(Time(self.lasts.0)))
    }
}

/// A function that draws a fault of one kind, for a number of nodes.
pub(crate) type DrawKind = fn(&mut Draw, u64) -> FaultKind;

/// The lowest and highest rate of a clock, in parts per million.
const CLOCK_RATES: (u64, u64) = (900_000, 1_100_000);

/// The largest difference between two clock rates, relative to the slower one, in thousandths and rounded up.
pub(super) const CLOCK_DRIFT_PER_MILLE: u32 = 223;

pub(crate) const TOLERATED: [DrawKind; 12] = [
    |_, _| FaultKind::Crash { actions: None },
    |draw, _| FaultKind::Crash {
        actions: Some(few(draw)),
    },
    |draw, _| FaultKind::PowerLoss {
        actions: None,
        pattern: pattern(draw),
    },
    |draw, _| FaultKind::PowerLoss {
        actions: Some(few(draw)),
        pattern: pattern(draw),
    },
    |draw, _| FaultKind::CrashWhileStarting {
        operations: draw.below(40),
        pattern: pattern(draw),
    },
    |_, _| FaultKind::Pause,
    |draw, _| isolate(draw),
    |draw, nodes| FaultKind::Cut {
        links: any_links(draw, nodes),
    },
    |draw, _| FaultKind::SlowDisk {
        times: draw.between(2, 50),
    },
    |draw, _| FaultKind::FullDisk {
        bytes: draw.below(3_000),
    },
    |draw, _| FaultKind::ClockRate {
        rate: draw.between(CLOCK_RATES.0, CLOCK_RATES.1),
    },
    |draw, _| FaultKind::ClockJump {
        ahead: Span(draw.below(2_000_000_000)),
    },
];

const DETECTED: [DrawKind; 3] = [
    |_, _| FaultKind::FailedSync,
    |draw, _| FaultKind::Damage {
        chance: draw.number(),
    },
    |_, _| FaultKind::Wipe,
];

const OUTSIDE: [DrawKind; 3] = [
    |draw, _| FaultKind::Rollback {
        age: Span(draw.below(5_000_000_000)),
    },
    |draw, _| FaultKind::Lies {
        pattern: pattern(draw),
    },
    |_, _| FaultKind::Clone,
];

/// Returns the kinds of faults that a profile can contain.
pub(super) fn kinds(profile: Profile) -> Vec<DrawKind> {
    match profile {
        Profile::Quiet => Vec::new(),
        Profile::Tolerated => TOLERATED.to_vec(),
        Profile::Detected => [&TOLERATED[..], &DETECTED].concat(),
        Profile::Outside => [&TOLERATED[..], &OUTSIDE].concat(),
        Profile::Reference => vec![TOLERATED[0], TOLERATED[2], TOLERATED[6]],
    }
}

/// Draws the number of actions until a process is killed.
pub(super) fn few(draw: &mut Draw) -> u32 {
    u32::try_from(draw.below(12)).unwrap_or(0)
}

/// Draws a pattern for a power failure: all, none or some of the unsynced data survives.
pub(in crate::simulation) fn pattern(draw: &mut Draw) -> u64 {
    match draw.below(4) {
        0 => 0,
        1 => u64::MAX,
        _ => draw.number(),
    }
}

/// Cuts the links of one node in both directions, or in one.
fn isolate(draw: &mut Draw) -> FaultKind {
    let directions = draw.below(4);
    FaultKind::Isolate {
        inbound: directions != 1,
        outbound: directions != 2,
    }
}

/// Cuts all links between two random groups, or a random set of links.
fn any_links(draw: &mut Draw, nodes: u64) -> Vec<(NodeId, NodeId)> {
    let halves = draw.percent(50);
    let side = draw.number();
    let share = draw.between(10, 70);
    let mut links = Vec::new();
    for from in 1..=nodes {
        for to in 1..=nodes {
            let apart = (side >> (from - 1)) & 1 != (side >> (to - 1)) & 1;
            let cut = if halves { apart } else { draw.percent(share) };
            if from != to && cut {
                links.push((NodeId(from), NodeId(to)));
            }
        }
    }
    links
}
