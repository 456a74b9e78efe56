//! Bounds of the explorer.

use super::names::NODES_MAX;
use super::situation::{Bounded, TERMS_MAX};

/// Maximum number of events of each kind. The explorer covers every order of them.
///
/// Messages can be delayed arbitrarily, so a lost message is one that does not arrive within the bounds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Bounds {
    /// Number of voters, 1 to 5.
    pub nodes: u8,
    /// Highest term, 1 to 7.
    pub terms: u8,
    /// Commands proposed to leaders. At most 7, like all following fields.
    pub commands: u8,
    /// Election timeouts that expire, on any node.
    pub timeouts: u8,
    /// Heartbeat timers that expire.
    pub heartbeats: u8,
    /// Messages delivered twice.
    pub duplicates: u8,
    /// Crashes, each followed by a restart. Any number of the latest writes may be durable.
    pub crashes: u8,
    /// Writes for which a node does not wait. All other writes are durable immediately.
    pub slow_writes: u8,
    /// Reads requested from leaders or their followers; at most 1.
    pub reads: u8,
    /// Leadership transfers.
    pub transfers: u8,
    /// Members removed.
    pub removals: u8,
    /// Snapshots taken. The log is compacted immediately.
    pub snapshots: u8,
    /// Occasions on which a leader receives nothing for longer than an election timeout.
    pub silences: u8,
    /// Whether replies without effect stay in the network until they are delivered. The nodes reach the same
    /// states, but there are many more states of the cluster.
    pub keep_answers: bool,
}

impl Bounds {
    /// Three nodes without any events.
    pub const SMALLEST: Self = Self {
        nodes: 3,
        terms: 2,
        commands: 0,
        timeouts: 0,
        heartbeats: 0,
        duplicates: 0,
        crashes: 0,
        slow_writes: 0,
        reads: 0,
        transfers: 0,
        removals: 0,
        snapshots: 0,
        silences: 0,
        keep_answers: false,
    };

    /// The highest value of every bound, for three nodes. This space is too large for an exhaustive search.
    pub const WIDEST: Self = Self {
        terms: TERMS_MAX,
        commands: 7,
        timeouts: 7,
        heartbeats: 7,
        duplicates: 7,
        crashes: 7,
        slow_writes: 7,
        reads: 1,
        transfers: 7,
        removals: 1,
        snapshots: 7,
        silences: 7,
        ..Self::SMALLEST
    };

    /// Returns each kind of event with its maximum number.
    pub(super) const fn events(&self) -> [(Bounded, u8); 11] {
        [
            (Bounded::Timeout, self.timeouts),
            (Bounded::Heartbeat, self.heartbeats),
            (Bounded::Duplicate, self.duplicates),
            (Bounded::Crash, self.crashes),
            (Bounded::SlowWrite, self.slow_writes),
            (Bounded::Command, self.commands),
            (Bounded::Read, self.reads),
            (Bounded::Transfer, self.transfers),
            (Bounded::Removal, self.removals),
            (Bounded::Snapshot, self.snapshots),
            (Bounded::Silence, self.silences),
        ]
    }

    pub(super) fn check(&self) {
        let nodes = (1..=NODES_MAX).contains(&self.nodes);
        assert!(
            nodes && (1..=TERMS_MAX).contains(&self.terms),
            "1 to {NODES_MAX} nodes and 1 to {TERMS_MAX} terms can be explored"
        );
        for (what, most) in self.events() {
            assert!(most <= 7, "{what:?} can happen at most 7 times");
        }
        assert!(self.reads <= 1, "at most one read can be explored");
    }
}

/// Named bounds. `docs/explorer.md` lists the size of each space.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Preset {
    /// One election and one command, as an example.
    Tiny,
    /// Two elections and a crash.
    A,
    /// An election, a command and the removal of a member.
    B,
    /// An election, a snapshot, a follower that needs it, and a crash.
    C,
    /// Five nodes, an election and a command.
    D,
    /// An election, a read and a leadership transfer.
    E,
}

impl Preset {
    /// All presets.
    pub const ALL: [Self; 6] = [Self::Tiny, Self::A, Self::B, Self::C, Self::D, Self::E];

    /// Returns the name on the command line.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Tiny => "tiny",
            Self::A => "a",
            Self::B => "b",
            Self::C => "c",
            Self::D => "d",
            Self::E => "e",
        }
    }

    /// Returns the bounds.
    pub const fn bounds(self) -> Bounds {
        let once = Bounds {
            commands: 1,
            timeouts: 1,
            ..Bounds::SMALLEST
        };
        match self {
            Self::Tiny => once,
            Self::A => Bounds {
                commands: 0,
                timeouts: 2,
                crashes: 1,
                ..once
            },
            Self::B => Bounds {
                removals: 1,
                ..once
            },
            Self::C => Bounds {
                commands: 0,
                crashes: 1,
                heartbeats: 1,
                snapshots: 1,
                ..once
            },
            Self::D => Bounds { nodes: 5, ..once },
            Self::E => Bounds {
                commands: 0,
                reads: 1,
                transfers: 1,
                ..once
            },
        }
    }
}
