//! The classes of records on a nearly full disk, by the space that they may take.
//!
//! The *reserve* is a set of small files that become segments when the disk has no space for new ones. A *mark* records a snapshot
//! in the log. A *start* opens the log, and begins a segment.

use crate::action::Persist;
use crate::entry::{Entry, Payload};

/// The number of files in the reserve.
pub(crate) const FILES: usize = 8;
/// The files that commands may take. Nothing gives them back, so votes need others.
const CARRIED_FILES: usize = 2;
/// The files that votes and compactions leave. Starts and deletions may take them, because those are the way out.
const LAST_FILES: usize = 2;

/// The space that a record may take. Each class includes the ones before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Room {
    /// Segments that leave space for the next snapshots: for commands.
    Whole,
    /// All free space: for the copies of cleaning in a shared log. The log of one store uses it for commands that come with a
    /// mark, or that hold up an urgent task.
    Scarce,
    /// The first files of the reserve, too: for commands that hold up a new identity or an entry that is no command, such as a
    /// leader's first one. Entries are written in order, so that entry carries them along.
    Carried,
    /// The reserve, except its last files: for votes, first entries of leaders, marks and compactions.
    Urgent,
    /// Everything: for deleting or wiping a store.
    Last,
}

impl Room {
    /// Returns the class of a write by itself, whatever waits behind it. Without commands, it is small, and elections or
    /// compactions depend on it.
    #[inline]
    pub(crate) fn of(persist: &Persist) -> Self {
        if persist.entries.iter().any(is_command) {
            Self::Whole
        } else {
            Self::Urgent
        }
    }

    /// Returns how many files of the reserve a segment for this class has to leave; `None` if it may take none.
    pub(crate) const fn files_kept(self) -> Option<usize> {
        match self {
            Self::Whole | Self::Scarce => None,
            Self::Carried => Some(FILES - CARRIED_FILES),
            Self::Urgent => Some(LAST_FILES),
            Self::Last => Some(0),
        }
    }
}

/// Returns whether an entry is a command of a user, and not one that the protocol itself needs.
pub(crate) const fn is_command(entry: &Entry) -> bool {
    matches!(entry.payload, Payload::Command(_))
}
