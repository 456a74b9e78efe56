//! File names of snapshots.

use alloc::format;
use alloc::string::String;

use crate::primitives::{EntryId, Index, Term};
use crate::wal::segments::segment::parse_number;

/// The state of a snapshot file, shown by the extension of its name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stage {
    /// Complete and synced.
    Whole,
    /// Being written; useless after a crash.
    Taking,
    /// Being received. After a restart, the part that verifies need not be sent again.
    Receiving,
}

impl Stage {
    const ALL: [Self; 3] = [Self::Whole, Self::Taking, Self::Receiving];

    const fn ending(self) -> &'static str {
        match self {
            Self::Whole => ".snap",
            Self::Taking => ".taking",
            Self::Receiving => ".part",
        }
    }
}

const PREFIX: &str = "snapshot-";

pub(crate) fn file_name(id: EntryId, stage: Stage) -> String {
    let ending = stage.ending();
    format!("{PREFIX}{:020}-{:020}{ending}", id.index.0, id.term.0)
}

pub(crate) fn parse_name(name: &str) -> Option<(EntryId, Stage)> {
    let mut stages = Stage::ALL.into_iter();
    let stage = stages.find(|stage| name.ends_with(stage.ending()))?;
    let middle = name.strip_prefix(PREFIX)?.strip_suffix(stage.ending())?;
    let (index, term) = middle.split_once('-')?;
    let term = Term(parse_number(term)?);
    let index = Index(parse_number(index)?);
    Some((EntryId { term, index }, stage))
}

/// Returns the file name of a complete snapshot.
pub(crate) fn snapshot_name(id: EntryId) -> String {
    file_name(id, Stage::Whole)
}

/// Returns whether a file is a snapshot, complete or not.
pub(crate) fn is_snapshot(name: &str) -> bool {
    parse_name(name).is_some()
}

/// Returns whether a file is a complete snapshot.
pub(crate) fn is_whole_snapshot(name: &str) -> bool {
    matches!(parse_name(name), Some((_, Stage::Whole)))
}
