//! Inspecting a log without opening it: lists every record and finds damage.
//!
//! Invariant: nothing is written. The checksum of every synced record and block is verified, including those that a
//! start does not read.

pub(super) mod shared;

use alloc::string::String;
use alloc::vec::Vec;

use crate::entry::Entry;
use crate::primitives::{Boot, EntryId, HardState, Identity};
use crate::snapshot::SnapshotMeta;
use crate::wal::disk::{Disk, DiskError};
use crate::wal::segments::chain::{Segment, open_chain};
use crate::wal::segments::damage::check_torn;
use crate::wal::segments::error::{RecoveryError, missing_segment};
use crate::wal::segments::record::{Kind, Record};
use crate::wal::segments::segment::{Link, VERSION, segment_name};
use crate::wal::segments::state::{Change, State};
use crate::wal::segments::walk::{Gaps, Walk, read_all, read_footer, walk};
use crate::wal::single::recovery::check_snapshot;
use crate::wal::snapshots::error::SnapshotError;
use crate::wal::snapshots::file::SnapshotFile;
use crate::wal::snapshots::name::{Stage, parse_name, snapshot_name};

/// A file of a log, as reported by [`inspect`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum InspectedFile {
    /// A segment of the log.
    Segment(InspectedSegment),
    /// A snapshot.
    Snapshot(InspectedSnapshot),
}

/// A segment, with all records that can be read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InspectedSegment {
    /// Name of the file.
    pub file: String,
    /// Identity of the store when the segment began.
    pub identity: Identity,
    /// Whether the log needs the segment. If it does not, damage in it is harmless. That includes damage to entries that
    /// the snapshot covers, if a start does not read them.
    pub is_needed: bool,
    /// Records up to the first invalid one.
    pub records: Vec<InspectedRecord>,
    /// Offset at which the last of them ends.
    pub end: u64,
    /// Damage to synced data.
    pub damage: Option<RecoveryError>,
}

/// Contents of a record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InspectedRecord {
    /// Offset in the file.
    pub offset: u64,
    /// Kind, as named in `docs/wal-format.md`.
    pub kind: &'static str,
    /// Number of the boot that begins with the record.
    pub boot: Option<Boot>,
    /// Term, vote and promises, if the record contains them.
    pub hard_state: Option<HardState>,
    /// New base of the log: the last entry before it.
    pub base: Option<EntryId>,
    /// Last entry in the snapshot from which the state machine starts, if that changes.
    pub snapshot: Option<EntryId>,
    /// New identity of the store, if that changes.
    pub identity: Option<Identity>,
    /// Entries. They replace all entries of the log from the first one's index on.
    pub entries: Vec<Entry>,
}

/// A snapshot file with the name of a complete snapshot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InspectedSnapshot {
    /// Last entry in the snapshot.
    pub id: EntryId,
    /// Whether the log needs the snapshot.
    pub is_needed: bool,
    /// Damage in the file.
    pub damage: Option<SnapshotError>,
}

/// The state of the newest segment, which says which snapshot a log needs.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum LogEnd {
    Intact,
    /// Records of later snapshots may be lost, so all later snapshots count as needed.
    Damaged,
}

/// Reports every segment of the log, oldest first, and then every complete snapshot. Each segment is loaded into
/// memory as a whole.
///
/// # Errors
///
/// If there is no log, or its segments do not form a chain; nothing more is reported then.
pub fn inspect<D: Disk>(
    disk: &mut D,
    mut show: impl FnMut(InspectedFile),
) -> Result<(), RecoveryError> {
    let names = disk.list()?;
    let chain = open_chain(disk, &names, VERSION)?;
    let newest = chain.headers.last().ok_or(RecoveryError::Empty)?;
    let (end, damage) = read_segment(disk, newest, None)?;
    let state = last_state(&end)?;
    if let Some(missing) = chain.missing.filter(|missing| *missing >= state.oldest) {
        return Err(missing_segment(missing));
    }

    // Only a snapshot that a start would use makes up for damaged entries.
    let mut started = state.clone();
    let checked = check_snapshot(disk, &mut started);
    let snapshot = started.snapshot.filter(|_| checked.is_ok());

    for (place, segment) in chain.headers.iter().enumerate() {
        let next = chain.headers.get(place + 1).map(|next| next.header.link);
        let number = segment.header.number;
        let mut inspected = InspectedSegment {
            file: segment_name(number),
            identity: segment.header.identity,
            is_needed: number >= state.oldest,
            records: Vec::new(),
            end: 0,
            damage: None,
        };
        // Damage in one segment does not affect the others.
        if let Err(error) = inspected.read(disk, segment, next) {
            inspected.damage = Some(error);
        }
        if inspected.damage.is_some()
            && let (Some(link), Some(snapshot)) = (next, &snapshot)
        {
            inspected.is_needed &= is_covered(disk, segment, link, snapshot) != Ok(true);
        }
        show(InspectedFile::Segment(inspected));
    }

    let log_end = match damage {
        Some(_) => LogEnd::Damaged,
        None => LogEnd::Intact,
    };
    let show = |snapshot| show(InspectedFile::Snapshot(snapshot));
    inspect_snapshots(disk, names, &state, log_end, show);
    Ok(())
}

/// Returns whether a segment has a valid footer, and all entries that the snapshot does not cover. A start reads nothing
/// else of it.
fn is_covered<D: Disk>(
    disk: &mut D,
    segment: &Segment,
    link: Link,
    snapshot: &SnapshotMeta,
) -> Result<bool, DiskError> {
    let file = disk.open(&segment_name(segment.header.number))?;
    let Some(summary) = read_footer(disk, &file, segment.seed, link)? else {
        return Ok(false);
    };
    let last = summary.terms().map(|terms| terms.last().index);
    if last.is_none_or(|last| last <= snapshot.id.index) {
        return Ok(true);
    }

    // A read of the first entry after the snapshot begins at the last point before it. All records from there on must be intact.
    let needed = snapshot.id.index.next();
    let Some(&(_, from)) = summary.points.iter().rfind(|(first, _)| *first <= needed) else {
        return Ok(false);
    };
    let rest = Gaps::new(segment.seed, &read_all(disk, &file)?).walk(from, link.end);
    let Some(rest) = rest else {
        return Ok(false);
    };
    let begins_at_point = rest
        .records
        .first()
        .is_some_and(|record| record.offset == from);
    Ok(begins_at_point && rest.check_end(link).is_ok())
}

/// Verifies and reports each complete snapshot among `names`, and then the one that `state` needs if that is missing.
pub(super) fn inspect_snapshots<D: Disk>(
    disk: &mut D,
    names: Vec<String>,
    state: &State,
    log_end: LogEnd,
    mut show: impl FnMut(InspectedSnapshot),
) {
    // A log that begins at 0 holds every entry, so a start ignores an invalid snapshot.
    let is_whole = state.base.id == EntryId::ZERO;
    let mut missing = state.snapshot.as_ref().filter(|_| !is_whole);
    for name in names {
        let Some((id, Stage::Whole)) = parse_name(&name) else {
            continue;
        };

        let recorded = state.snapshot.as_ref().filter(|meta| meta.id == id);
        let is_later =
            log_end == LogEnd::Damaged && state.snapshot.as_ref().is_none_or(|meta| id > meta.id);
        // A later snapshot may have replaced the recorded one, whose absence is no damage then.
        missing = missing.filter(|meta| meta.id != id && !is_later);

        // The file has to be the snapshot that the log has recorded, not only one with its name.
        let (meta, mut damage) = look_at(disk, id);
        let is_recorded = recorded.is_some() && meta.as_ref() == recorded;
        if let (Some(expected), Some(found)) = (recorded, &meta)
            && !is_recorded
        {
            damage = Some(SnapshotError::Damaged {
                file: name,
                offset: 0,
                expected: alloc::format!("{expected:?}"),
                found: alloc::format!("{found:?}"),
            });
        }
        show(InspectedSnapshot {
            id,
            is_needed: is_recorded || is_later || (recorded.is_some() && !is_whole),
            damage,
        });
    }
    if let Some(SnapshotMeta { id, .. }) = missing {
        let name = snapshot_name(*id);
        show(InspectedSnapshot {
            id: *id,
            is_needed: true,
            damage: Some(SnapshotError::Missing { name }),
        });
    }
}

/// Returns the metadata of a snapshot, if its header is valid, and its damage.
fn look_at<D: Disk>(disk: &mut D, id: EntryId) -> (Option<SnapshotMeta>, Option<SnapshotError>) {
    let opened = SnapshotFile::open(disk, snapshot_name(id));
    let found = opened.and_then(|mut file| Ok((file.outline(id)?, file.verify(id).err())));
    match found {
        Ok((head, damage)) => (Some(head.meta), damage),
        Err(error) => (None, Some(error)),
    }
}

impl InspectedSegment {
    /// Fills in the records, their end and the damage. After an error, the records before it are filled in.
    fn read<D: Disk>(
        &mut self,
        disk: &mut D,
        segment: &Segment,
        next: Option<Link>,
    ) -> Result<(), RecoveryError> {
        let (walk, damage) = read_segment(disk, segment, next)?;
        self.end = walk.end;
        self.damage = damage;
        for record in &walk.records {
            self.records.push(InspectedRecord::new(record)?);
        }
        Ok(())
    }
}

/// Reads all records of a segment and finds damage. The next segment's link gives the end of the records.
pub(super) fn read_segment<D: Disk>(
    disk: &mut D,
    segment: &Segment,
    next: Option<Link>,
) -> Result<(Walk, Option<RecoveryError>), RecoveryError> {
    let file = disk.open(&segment_name(segment.header.number))?;
    let bytes = read_all(disk, &file)?;
    let found = walk(segment.seed, &bytes, next.map_or(u64::MAX, |link| link.end));
    let damage = match next {
        Some(link) => found.check_end(link).err(),
        None => check_torn(segment, &bytes, &found).err(),
    };
    Ok((found, damage))
}

/// Returns the state of the store at the end of the newest segment.
fn last_state(walk: &Walk) -> Result<State, RecoveryError> {
    let mut state = walk.first_state()?;
    for record in &walk.records {
        let content = record.content()?;
        let change = content.change.as_ref();
        state.follow(record.segment, content.control.hard_state, change);
    }
    Ok(state)
}

impl InspectedRecord {
    /// Decodes a record of the log of one store.
    fn new(record: &Record) -> Result<Self, RecoveryError> {
        let content = record.content()?;
        let mut inspected = Self {
            offset: record.offset,
            kind: record.kind.as_str(),
            boot: None,
            hard_state: content.control.hard_state,
            base: None,
            snapshot: None,
            identity: None,
            entries: content.entries,
        };
        if record.kind == Kind::Start {
            let state = record.state()?;
            inspected.boot = Some(state.boot);
            inspected.hard_state = Some(state.hard_state);
            inspected.base = Some(state.base.id);
            inspected.snapshot = state.snapshot.map(|snapshot| snapshot.id);
        } else if let Some(change) = &content.change {
            inspected.note_change(change);
        }
        Ok(inspected)
    }

    /// Fills in the snapshot, the base and the identity that a change sets.
    pub(super) fn note_change(&mut self, change: &Change) {
        self.snapshot = change.snapshot.as_ref().map(|mark| mark.meta().id);
        let compacted = change.compacted.as_ref().map(|compacted| &compacted.base);
        self.base = change.installed().or(compacted).map(|meta| meta.id);
        self.identity = change.identity;
    }
}
