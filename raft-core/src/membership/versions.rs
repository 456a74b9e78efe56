//! The versions of commands and records that programs know, and that the members of a cluster agree on.
//!
//! Invariant: an entry that older programs do not know is logged only after the agreement on its version, which all
//! members knew.

use core::fmt;

use bytes::{Buf, Bytes};
use serde::{Deserialize, Serialize};

/// The latest version of the entries that replicas write for themselves.
///
/// | version | kind of entry |
/// | --- | --- |
/// | 0 | commands, sessions, time |
/// | 1 | agreements |
/// | 2 | ends of sessions |
/// | 3 | beginnings of sessions with the mark of their cluster |
///
/// A new kind takes the next version. Replicas write it only once the agreed [`Versions::records`]
/// has reached that, or [`Versions::COMMON`] has.
const RECORDS: u32 = 3;

/// The version of records from which clients can end their sessions.
pub(crate) const SESSION_ENDS: u32 = 2;

/// The version of records from which the stores of state machines name their cluster.
pub(crate) const CLUSTER_NAMES: u32 = 3;

/// The first byte of an agreement in the log. The module `replica::request` has the other kinds.
const AGREEMENT: u8 = 4;

/// Two versions: of the commands of a state machine, and of the entries that replicas write for themselves.
#[derive(Clone, Copy, Debug, Default, Hash, PartialEq, Eq, Serialize, Deserialize)]
pub struct Versions {
    /// The version of the commands. Only the author of the state machine gives it a meaning.
    pub commands: u32,
    /// The version of the replicas' own entries, which depends on the release of this crate.
    pub records: u32,
}

impl Versions {
    /// The size of the encoding.
    pub(crate) const BYTES: usize = 8;

    /// The versions that every possible member knows: those of the last release, without versions
    /// of commands. Nodes of earlier releases are refused, or know the same.
    pub(crate) const COMMON: Self = Self {
        commands: 0,
        records: 3,
    };

    /// Returns the latest versions that a program with this crate knows if its state machine knows the commands up to
    /// version `commands`.
    #[must_use]
    pub const fn of_program(commands: u32) -> Self {
        Self {
            commands,
            records: RECORDS,
        }
    }

    /// Returns whether a program that knows these versions also knows the others.
    #[must_use]
    pub const fn cover(self, others: Self) -> bool {
        self.commands >= others.commands && self.records >= others.records
    }

    /// Returns the latest versions that two programs both know.
    pub(crate) fn shared_with(self, others: Self) -> Self {
        Self {
            commands: self.commands.min(others.commands),
            records: self.records.min(others.records),
        }
    }

    /// Returns the earliest versions that cover both.
    pub(crate) fn raised_to(self, others: Self) -> Self {
        Self {
            commands: self.commands.max(others.commands),
            records: self.records.max(others.records),
        }
    }

    pub(crate) fn to_bytes(self) -> [u8; Self::BYTES] {
        (u64::from(self.records) << 32 | u64::from(self.commands)).to_le_bytes()
    }

    pub(crate) fn from_bytes(bytes: [u8; Self::BYTES]) -> Self {
        let mut bytes = bytes.as_slice();
        Self {
            commands: bytes.get_u32_le(),
            records: bytes.get_u32_le(),
        }
    }

    /// Returns the contents of the entry that makes an agreement.
    #[doc(hidden)]
    pub fn to_command(self) -> Bytes {
        let mut command = [AGREEMENT; 1 + Self::BYTES];
        command[1..].copy_from_slice(&self.to_bytes());
        Bytes::copy_from_slice(&command)
    }

    /// Returns the agreement in a command entry; `None` if it contains something else.
    #[must_use]
    pub fn of_command(command: &[u8]) -> Option<Self> {
        let (kind, versions) = command.split_first()?;
        let versions = versions.try_into().ok()?;
        (*kind == AGREEMENT).then(|| Self::from_bytes(versions))
    }
}

impl fmt::Display for Versions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { commands, records } = self;
        write!(
            f,
            "version {commands} of the commands and {records} of the log's records"
        )
    }
}

#[cfg(test)]
mod tests {
    use super::Versions;

    #[test]
    fn an_agreement_round_trips_and_other_bytes_are_refused() {
        let versions = Versions {
            commands: 0x0102,
            records: 3,
        };
        let command = versions.to_command();
        assert_eq!(command[..], [4, 2, 1, 0, 0, 3, 0, 0, 0]);
        assert_eq!(Versions::of_command(&command), Some(versions));
        for other in [&[][..], &[4], &command[..8], &[3, 2, 1, 0, 0, 3, 0, 0, 0]] {
            assert_eq!(Versions::of_command(other), None, "{other:?}");
        }
    }

    #[test]
    fn a_program_must_cover_both_versions() {
        let program = Versions::of_program(2);
        assert!(program.cover(program) && program.cover(Versions::default()));
        for later in [(3, 0), (0, program.records + 1)] {
            let (commands, records) = later;
            assert!(!program.cover(Versions { commands, records }), "{later:?}");
        }
    }
}
