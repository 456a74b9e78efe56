//! Opening a log: verify it, make all of it durable, or refuse it.
//!
//! Invariant: a node is created only from data that was synced during this start. Data after the last offset known to
//! be synced may be in the page cache only; if the node acknowledged it, a power failure could lose it. So it is
//! copied into a fresh segment, which is synced first.

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;

use crate::collections::map_of;
use crate::membership::configuration::Configuration;
use crate::node::Restored;
use crate::primitives::{Boot, ClusterId, EntryId, Identity, Index};
use crate::wal::creation::FRESH_NAME;
use crate::wal::disk::{Disk, DiskError, block_of, unless_full};
use crate::wal::segments::chain::{Chain, Segment, open_chain, read_header, remove_segments};
use crate::wal::segments::current::Current;
use crate::wal::segments::damage::{check_torn, known_synced};
use crate::wal::segments::error::{RecoveryError, missing_segment};
use crate::wal::segments::record::{Footer, NewRecord, Record};
use crate::wal::segments::segment::{
    Beginning, Header, Link, Summary, VERSION, segment_name, segment_number,
};
use crate::wal::segments::state::State;
use crate::wal::segments::stats::WalStats;
use crate::wal::segments::walk::{Walk, load_tail, read_all, summarize, walk};
use crate::wal::snapshots::file::SnapshotFile;
use crate::wal::snapshots::name::snapshot_name;
use crate::wal::space::reserve::Reserve;
use crate::wal::space::spare::{
    HEADROOM_BYTES, SPARE_NAME, Spare, begin_small, begin_whole, full, is_kept, name_segment,
    recycle, seal,
};

use super::growth::Growth;
use super::options::WalOptions;
use super::rebuilt::Recovered;
use super::snapshot_space::{Left, left_by_start};
use super::wipe::remove_snapshots;
use super::{Origin, Wal};

/// A start copies the newest segment as a whole if at most this part of a segment is in use.
const SHORT_DIVISOR: u64 = 4;

/// The newest segment without its torn tail, and the state of the store at its end.
struct Newest<F> {
    segment: Segment,
    file: F,
    walk: Walk,
    /// Everything before this offset is known to be synced.
    synced: u64,
    identity: Identity,
    state: State,
    /// Position of the first record that is not void: an installed snapshot voids the entries of all records before it.
    valid: usize,
}

/// Plan for the part of the log after the newest segment.
struct Plan {
    /// Header of the fresh segment.
    header: Header,
    /// Footer for the newest segment; `None` if the fresh one replaces it.
    footer: Option<Footer>,
    records: Vec<NewRecord>,
    summary: Summary,
    /// Whether it copies synced records, only to save a segment.
    copies_more: bool,
    /// The length up to which the newest segment was to be copied as a whole.
    short_max: u64,
}

/// The space from which a start makes the fresh segment.
struct Space {
    segment_bytes: u64,
    left: Left,
    reserve: Reserve,
    /// Whether the disk has refused space that it reports as free. The next attempt then prefers the reserve.
    is_over_quota: bool,
}

/// The fresh segment, before its rename.
struct Begun<F> {
    file: F,
    beginning: Beginning,
    origin: Origin,
}

impl Plan {
    /// Writes the fresh segment into the spare file, before its rename. On a full disk it is small, but has space for votes.
    fn begin<D: Disk>(&self, disk: &mut D, space: &mut Space) -> Result<Begun<D::File>, DiskError> {
        let reserve = &mut space.reserve;
        let whole = begin_whole(disk, space.segment_bytes, space.left.whole_bytes);
        let whole = whole.and_then(|spare| self.write(disk, spare, Origin::Ordinary));
        if let Some(begun) = unless_full(whole)? {
            return Ok(begun);
        }
        discard_spare(disk);

        // The disk has no space for a whole segment. If it lacks even that for a small one with votes, take a file of the reserve.
        let needed = Beginning::size(&self.records, block_of(disk));
        let is_tight = space.is_over_quota
            || disk
                .free_bytes()
                .is_some_and(|free| free < needed + HEADROOM_BYTES + space.left.small_bytes);
        // A copy that only saves a segment is worth one file of the reserve, because it frees one.
        let is_worth = !self.copies_more || 2 * needed <= reserve.longest();
        if is_tight && reserve.bytes() > 0 {
            if !is_worth {
                return Err(full());
            }
            let chosen = reserve.choose(disk, needed, 0);
            if let Some(spare) = unless_full(chosen.and_then(|file| reserve.take(disk, file)))? {
                return self.write(disk, spare, Origin::Reserve);
            }
        }

        let small = begin_small(disk, needed, HEADROOM_BYTES).and_then(|spare| {
            // The reported space for votes is not there, but a file of the reserve has it.
            if !is_tight && spare.filled < needed + HEADROOM_BYTES && reserve.bytes() > 0 {
                return Err(full());
            }
            self.write(disk, spare, Origin::Ordinary)
        });
        space.is_over_quota |= !is_tight && matches!(small, Err(DiskError::Full { .. }));
        small
    }

    /// Writes the header and the first records of the fresh segment into a spare, and syncs it.
    fn write<D: Disk>(
        &self,
        disk: &mut D,
        spare: Spare<D::File>,
        origin: Origin,
    ) -> Result<Begun<D::File>, DiskError> {
        let Spare { file, filled } = spare;
        let beginning = Beginning::new(self.header, filled, block_of(disk), &self.records);
        disk.write_at(&file, 0, &beginning.bytes)?;
        disk.sync(&file).inspect_err(|_| discard_spare(disk))?;
        Ok(Begun {
            file,
            beginning,
            origin,
        })
    }
}

/// Removes a spare that could not be completed. After a failed sync, the file has its length, but may lack the blocks for it. A later
/// sync would not say so.
fn discard_spare<D: Disk>(disk: &mut D) {
    let _ = disk.remove(SPARE_NAME);
}

/// Returns the length up to which a start copies the newest segment into the fresh one.
fn copy_limit<D: Disk>(disk: &mut D, names: &[String], space: &Space) -> u64 {
    // A start that takes a file of the reserve replaces the newest segment if it can, and so frees another one.
    let is_from_reserve = space.reserve.bytes() > 0
        && !names.iter().any(|name| name == SPARE_NAME)
        && disk
            .free_bytes()
            .is_some_and(|free| free < space.reserve.longest() + space.left.small_bytes);
    if is_from_reserve {
        u64::MAX
    } else {
        space.segment_bytes / SHORT_DIVISOR
    }
}

impl<D: Disk> Wal<D> {
    /// Reads the identity of the log's store, without opening the log.
    ///
    /// # Errors
    ///
    /// If there is no log, or its newest segment is invalid.
    pub fn peek(disk: &mut D) -> Result<Identity, RecoveryError> {
        Ok(Self::newest(disk)?.identity)
    }

    /// Reads the identity and the initial configuration of a log that was created but never opened; returns `None` if
    /// it was opened.
    ///
    /// # Errors
    ///
    /// As [`Wal::peek`].
    pub fn peek_unused(disk: &mut D) -> Result<Option<(Identity, Configuration)>, RecoveryError> {
        let newest = Self::newest(disk)?;
        let is_unused = newest.state.boot == Boot(0);
        let configuration = (*newest.state.base.configuration).clone();
        Ok(is_unused.then_some((newest.identity, configuration)))
    }

    /// Reads the state that [`Wal::recover`] would return, without changing the disk. It serves to
    /// decide whether to open the log. No node may act on it, because it need not be durable.
    ///
    /// # Errors
    ///
    /// As [`Wal::recover`].
    pub fn peek_state(disk: &mut D, options: WalOptions) -> Result<Restored, RecoveryError> {
        let names = disk.list()?;
        let chain = open_chain(disk, &names, VERSION)?;
        let (newest, mut recovered) = Self::read_chain(disk, &chain)?;
        // Any plan takes in the records of the newest segment.
        newest.plan(&mut recovered, 0)?;
        let valid = &newest.walk.records[newest.valid..];
        let tail = load_tail(valid, newest.state.base.id.index, options.tail_bytes_max)?;
        Ok(recovered.into_restored(newest.identity, tail))
    }

    /// Reads the newest segment, and takes in those before it.
    fn read_chain(
        disk: &mut D,
        chain: &Chain,
    ) -> Result<(Newest<D::File>, Recovered), RecoveryError> {
        let last = chain.headers.last().ok_or(RecoveryError::Empty)?;
        let newest = Newest::read(disk, *last)?;
        let mut recovered = Recovered::new(newest.state.clone());
        recovered.take_in_chain(disk, chain)?;
        check_snapshot(disk, &mut recovered.state)?;
        Ok((newest, recovered))
    }

    /// Reads only the newest segment.
    fn newest(disk: &mut D) -> Result<Newest<D::File>, RecoveryError> {
        let names = disk.list()?;
        let newest = names.iter().filter_map(|name| segment_number(name)).max();
        let segment = read_header(disk, newest.ok_or(RecoveryError::Empty)?, VERSION)?;
        Newest::read(disk, segment)
    }

    /// Opens the log and begins the next boot of the store.
    ///
    /// Everything that may not be durable is rewritten and synced before this returns the state from which to create a
    /// node.
    ///
    /// # Errors
    ///
    /// If there is no log, or it is damaged or of another store or version; nothing was changed then. If the disk
    /// fails; its contents are still valid then.
    pub fn recover(mut disk: D, options: WalOptions) -> Result<(Self, Restored), RecoveryError> {
        options.validate()?;
        let names = disk.list()?;
        let chain = open_chain(&mut disk, &names, VERSION)?;
        let (newest, mut recovered) = Self::read_chain(&mut disk, &chain)?;
        let number = newest.segment.header.number;
        let unplanned = recovered.clone();
        let mut segments = by_number(&chain);
        let mut space = Space {
            segment_bytes: options.segment_bytes,
            left: newest.space_to_leave(&mut disk, &recovered, &segments, options.segment_bytes)?,
            reserve: Reserve::find(&mut disk, &names)?,
            is_over_quota: false,
        };
        let plan = newest.plan(&mut recovered, copy_limit(&mut disk, &names, &space))?;
        let valid = &newest.walk.records[newest.valid..];
        let tail = load_tail(valid, newest.state.base.id.index, options.tail_bytes_max)?;

        // Everything above only reads; from here on the disk changes. Names that may be in a cache only are made
        // durable before anything depends on them, and the fresh segment before anything that it replaces is changed.
        disk.sync_directory()?;
        remove_stale(&mut disk, &names, &chain, newest.identity.cluster)?;
        let (plan, begun) =
            newest.begin_next(&mut disk, &mut space, plan, &unplanned, &mut recovered)?;
        name_segment(&mut disk, number + 1)?;

        segments.insert(number + 1, begun.beginning.segment);
        let mut spare_left = None;
        let mut freed_bytes = 0;
        if let Some(footer) = plan.footer {
            let seed = newest.segment.seed;
            seal(&mut disk, &newest.file, seed, plan.header.link, &footer)?;
        } else {
            spare_left = recycle(&mut disk, newest.file, number, options.segment_bytes)?;
            if spare_left.is_none() {
                freed_bytes = newest.segment.header.allocated;
            }
            segments.remove(&number);
        }
        let end = begun.beginning.segment.header.begun;
        let since_snapshot = Growth::since(recovered.point_after_snapshot(), &segments, end);
        let state_end = Beginning::size(&plan.records[..1], block_of(&disk));
        let mut wal = Self {
            block: block_of(&disk),
            disk,
            options,
            identity: newest.identity,
            state: recovered.state.clone(),
            last: recovered.terms.last().index,
            oldest_synced: recovered.state.oldest,
            segments,
            current: Current::new(&begun.beginning, plan.summary),
            state_end,
            file: begun.file,
            reading: None,
            ended: Vec::new(),
            since_snapshot,
            points: recovered.points().to_vec(),
            spare: spare_left,
            reserve: space.reserve,
            keeps_reserve: false,
            freed_bytes,
            excess_bytes: 0,
            origin: begun.origin,
            kept: Vec::new(),
            kept_max: 0,
            failed: None,
            stats: WalStats::default(),
        };
        wal.drop_unneeded()?;
        // If no compaction can free another whole file, the log needs this one for deletions.
        if wal.can_free_segment() {
            wal.release_spare();
        }
        Ok((wal, recovered.into_restored(newest.identity, tail)))
    }
}

impl Recovered {
    /// Loads every sealed segment that is needed.
    fn take_in_chain<D: Disk>(&mut self, disk: &mut D, chain: &Chain) -> Result<(), RecoveryError> {
        let oldest = self.state.oldest;
        if let Some(missing) = chain.missing.filter(|missing| *missing >= oldest) {
            return Err(missing_segment(missing));
        }
        for pair in chain.headers.windows(2) {
            if pair[0].header.number >= oldest {
                self.take_in_sealed(disk, &pair[0], pair[1].header.link)?;
            }
        }
        Ok(())
    }
}

impl<F> Newest<F> {
    /// Reads and verifies the newest segment, and applies its records to the state with which it begins.
    fn read<D: Disk<File = F>>(disk: &mut D, segment: Segment) -> Result<Self, RecoveryError> {
        let number = segment.header.number;
        let file = disk.open(&segment_name(number))?;
        let bytes = read_all(disk, &file)?;
        let walk = walk(segment.seed, &bytes, u64::MAX);
        check_torn(&segment, &bytes, &walk)?;
        let header = segment.header;
        let synced = known_synced(&header, &bytes, &walk);

        let mut state = walk.first_state()?;
        let mut identity = header.identity;
        let mut valid = 0;
        for (place, record) in walk.records.iter().enumerate() {
            let content = record.content()?;
            let change = content.change.as_ref();
            state.follow(number, content.control.hard_state, change);
            identity = change
                .and_then(|change| change.identity)
                .unwrap_or(identity);
            if content.voids_log() {
                valid = place;
            }
        }
        Ok(Self {
            segment,
            file,
            walk,
            synced,
            identity,
            state,
            valid,
        })
    }

    /// Returns the space that the fresh segment has to leave for the next snapshot. `sealed` has the entries of the other segments.
    fn space_to_leave<D: Disk>(
        &self,
        disk: &mut D,
        sealed: &Recovered,
        segments: &BTreeMap<u64, Segment>,
        segment_bytes: u64,
    ) -> Result<Left, RecoveryError> {
        let snapshot = sealed.state.snapshot.as_ref();
        let covered = snapshot.map_or(sealed.state.base.id.index, |meta| meta.id.index);
        let mut newest_bytes = 0;
        for record in &self.walk.records[self.valid..] {
            let entries = record.content()?.entries;
            if entries.last().is_some_and(|last| last.id.index > covered) {
                newest_bytes += record.next - record.offset;
            }
        }
        let point = if sealed.terms.last().index > covered {
            sealed.point_after_snapshot()
        } else {
            None
        };
        let left = left_by_start(disk, segments, segment_bytes, point, newest_bytes)?;
        Ok(left)
    }

    /// Writes the fresh segment by this plan, or by another one if the disk has no space for it. Returns the plan that has succeeded.
    /// `recovered` follows it, and `unplanned` is its value before any plan.
    fn begin_next<D: Disk<File = F>>(
        &self,
        disk: &mut D,
        space: &mut Space,
        mut plan: Plan,
        unplanned: &Recovered,
        recovered: &mut Recovered,
    ) -> Result<(Plan, Begun<F>), RecoveryError> {
        loop {
            let was_over_quota = space.is_over_quota;
            let short_max = match plan.begin(disk, space) {
                Ok(begun) => return Ok((plan, begun)),
                // The next attempt takes a file of the reserve, so it replaces the newest segment to free another.
                Err(DiskError::Full { .. }) if space.is_over_quota && !was_over_quota => u64::MAX,
                // Copying only to save a segment must not prevent the start.
                Err(DiskError::Full { .. }) if plan.footer.is_none() && plan.short_max > 0 => 0,
                Err(error) => return Err(error.into()),
            };
            *recovered = unplanned.clone();
            plan = self.plan(recovered, short_max)?;
        }
    }

    /// Decides which records stay in the newest segment and which are copied into a fresh one, and adds both to
    /// `recovered`. A segment with up to `short_max` synced bytes counts as short.
    fn plan(&self, recovered: &mut Recovered, short_max: u64) -> Result<Plan, RecoveryError> {
        let Segment { header, seed } = &self.segment;
        let number = header.number;
        let records = &self.walk.records;
        let split = records.partition_point(|record| record.offset < self.synced);

        // A short segment is copied as a whole, so that restarts do not accumulate segments. So is the rest of a
        // segment whose synced part is void. But after each change of the store id the segment stays, because a header
        // has only one field for a former id.
        let renamed = self.identity.member.store != self.segment.store();
        let stays = renamed || (self.synced > short_max && self.valid < split);
        if !stays {
            if recovered.state.oldest == number {
                recovered.state.oldest = number + 1;
            }
            let (records, summary) = recovered.rewrite(header, &records[self.valid..])?;
            return Ok(Plan {
                header: Header::new(number + 1, self.identity, header.former, header.link),
                footer: None,
                records,
                summary,
                copies_more: self.valid < split,
                short_max,
            });
        }

        // The synced records stay. The later ones are copied, as far as they are not void.
        let (kept, copied) = records.split_at(split);
        let copied = &copied[self.valid.saturating_sub(split)..];
        let summary = summarize(kept)?;
        let above = recovered.state.base.id.index.next();
        if self.valid >= split || replaces_from(copied, above)? {
            // The copied records hold the whole log above its base. The entries that they replaced need not even
            // follow the base.
            recovered.state.oldest = number + 1;
        } else {
            recovered.take_in(number, &summary)?;
        }
        let footer = Some(summary.footer());
        let link = Link {
            previous: number,
            end: self.synced,
            chain: kept.last().map_or(seed.header, |record| record.crc),
        };
        let (records, summary) = recovered.rewrite(header, copied)?;
        Ok(Plan {
            header: Header::new(number + 1, self.identity, self.segment.store(), link),
            footer,
            records,
            summary,
            copies_more: false,
            short_max,
        })
    }
}

/// Returns the segments of a chain by their numbers.
fn by_number(chain: &Chain) -> BTreeMap<u64, Segment> {
    let segments = chain.headers.iter();
    map_of(segments.map(|segment| (segment.header.number, *segment)))
}

/// Returns whether some record replaces all entries from an index on.
fn replaces_from(records: &[Record], index: Index) -> Result<bool, RecoveryError> {
    for record in records {
        let entries = record.content()?.entries;
        if entries.first().is_some_and(|first| first.id.index <= index) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Removes the files that a crash left behind.
fn remove_stale<D: Disk>(
    disk: &mut D,
    names: &[String],
    chain: &Chain,
    cluster: ClusterId,
) -> Result<(), DiskError> {
    let newest = chain.headers.last().map(|segment| segment.header.identity);
    let wiped = newest.is_some_and(|newest| {
        let former = |segment: &Segment| segment.store() != newest.member.store;
        newest.cluster == ClusterId::NONE && chain.stale.iter().any(former)
    });
    // A store that has joined a cluster since may have snapshots of its own.
    if wiped && cluster == ClusterId::NONE {
        // A wipe was interrupted. Remove the snapshots first: only the former store's segments show that they belong
        // to that store.
        remove_snapshots(disk)?;
    }
    remove_segments(disk, &chain.stale)?;
    for name in names
        .iter()
        .filter(|name| *name == FRESH_NAME || is_kept(name))
    {
        disk.remove(name)?;
    }
    Ok(())
}

/// Checks the snapshot from which the state machine starts. Without a valid one, the log must hold all entries.
pub(crate) fn check_snapshot<D: Disk>(
    disk: &mut D,
    state: &mut State,
) -> Result<(), RecoveryError> {
    let Some(meta) = &state.snapshot else {
        return Ok(());
    };
    let name = snapshot_name(meta.id);
    let found = SnapshotFile::open(disk, name.clone()).and_then(|mut open| open.outline(meta.id));
    let error = match found {
        Ok(found) if found.meta == *meta => return Ok(()),
        Ok(found) => RecoveryError::Damaged {
            file: name,
            offset: 0,
            expected: alloc::format!("{meta:?}"),
            found: alloc::format!("{:?}", found.meta),
        },
        Err(error) => error.into_recovery(),
    };
    let is_gone = matches!(error, RecoveryError::Damaged { .. });
    if is_gone && state.base.id == EntryId::ZERO {
        state.snapshot = None;
        return Ok(());
    }
    Err(error)
}
