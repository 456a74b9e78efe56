//! Profiles: classes of faults that a run injects.

use std::fmt;
use std::str::FromStr;

/// A class of faults, with the guarantees that must hold under them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum Profile {
    /// No faults.
    Quiet,
    /// Crashes, power loss, network and clock faults, full disks. All invariants hold, and a healed cluster makes
    /// progress.
    Tolerated,
    /// `Tolerated`, and disks that fail, lose all data or return corrupted bytes. All invariants hold, and a store
    /// that detects such a fault stops taking part.
    Detected,
    /// `Tolerated`, and disks that lie about syncs, return to an older image or are cloned. Acknowledged writes can
    /// be lost under any protocol. Nodes must not panic or reuse a session, and must raise an alert if they see
    /// evidence; the report counts the alerts.
    Outside,
    /// A fixed load for measurements: five nodes, heartbeats every 50 ms, 20 requests a second, few faults.
    Reference,
}

impl Profile {
    /// All profiles.
    pub const ALL: [Self; 5] = [
        Self::Quiet,
        Self::Tolerated,
        Self::Detected,
        Self::Outside,
        Self::Reference,
    ];

    /// Whether each run draws its own options and faults (swarm testing).
    pub(in crate::simulation) const fn is_swarm(self) -> bool {
        match self {
            Self::Tolerated | Self::Detected | Self::Outside => true,
            Self::Quiet | Self::Reference => false,
        }
    }

    /// Returns the name that the command line uses.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Quiet => "quiet",
            Self::Tolerated => "tolerated",
            Self::Detected => "detected",
            Self::Outside => "outside",
            Self::Reference => "reference",
        }
    }
}

impl fmt::Display for Profile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

impl FromStr for Profile {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let known = Self::ALL
            .into_iter()
            .find(|profile| profile.as_str() == text);
        known.ok_or_else(|| {
            let names: Vec<&str> = Self::ALL.iter().map(|profile| profile.as_str()).collect();
            format!("expected one of {}, found \"{text}\"", names.join(", "))
        })
    }
}
