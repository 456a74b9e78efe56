//! Reading a damaged log: everything that still verifies, before and after the damage.
//!
//! Invariant: each fragment is a part, without gaps, of what the log held at some time.

use alloc::collections::BTreeMap;
use alloc::sync::Arc;
use alloc::vec;
use alloc::vec::Vec;

use bytes::Bytes;

use crate::collections::{map_of, sort_by};
use crate::entry::Entry;
use crate::log::TermRuns;
use crate::membership::configuration::Configuration;
use crate::primitives::{EntryId, Identity, Index, Term};
use crate::wal::disk::{Disk, DiskError};
use crate::wal::segments::chain::{Segment, check_length, segment_of};
use crate::wal::segments::error::{RecoveryError, damaged, missing_segment};
use crate::wal::segments::record::{Record, read_record};
use crate::wal::segments::segment::{
    HEADER_BYTES, Header, Link, VERSION, before, segment_name, segment_number,
};
use crate::wal::segments::state::State;
use crate::wal::segments::walk::{Gaps, Walk, read_all, summarize, walk};
use crate::wal::segments::witness;
use crate::wal::single::rebuilt::Recovered;

/// The readable parts of one log.
pub(super) struct Source {
    /// Latest known identity of the store.
    pub(super) identity: Identity,
    /// Configuration before the first entry, if the log goes back that far.
    pub(super) founding: Option<Arc<Configuration>>,
    pub(super) fragments: Vec<Fragment>,
    /// Highest term found in the log.
    pub(super) term: Term,
    /// Whether the last entry found is the last entry of the log.
    pub(super) is_read_to_its_end: bool,
    pub(super) damage: Vec<RecoveryError>,
    segments: BTreeMap<u64, Segment>,
    /// State of the store at the current record, if it is known.
    state: Option<State>,
}

/// Consecutive entries, as the log held them at some time. The term of their base is zero if it is unknown.
pub(super) type Fragment = Recovered;

/// The result of reading one segment.
struct SegmentRead {
    /// The end of its records, unless that is unknown.
    end: Option<Link>,
    /// The store's state at its start, unless that record is damaged.
    state: Option<State>,
}

/// Size of the units in which a partly unreadable file is read.
const SECTOR_BYTES: usize = 4_096;

impl Fragment {
    /// Creates an empty fragment after the entry `before`, whose term is zero if it is unknown.
    fn beginning(before: EntryId) -> Self {
        let mut state = State::new(&Configuration::default(), 0);
        state.base.id = before;
        Self::new(state)
    }

    /// Returns the last configuration in the entries from `from` to `to`, both included.
    pub(super) fn configuration(&self, from: Index, to: Index) -> Option<&Arc<Configuration>> {
        let mut there = self.configurations.iter().rev();
        let found = there.find(|(at, _)| (from..=to).contains(at));
        found.map(|(_, configuration)| configuration)
    }
}

impl Source {
    /// Reads everything in a log that can be read.
    ///
    /// # Errors
    ///
    /// The damage in its segments, if no header can be read.
    pub(super) fn read<D: Disk>(disk: &mut D) -> Result<Self, RecoveryError> {
        let found = Found::look(disk)?;
        let chain = found.chain;
        let mut damage = found.damage;
        let Some(oldest) = chain.first().map(|segment| segment.header) else {
            return Err(damage.pop().unwrap_or(RecoveryError::Empty));
        };
        let numbered = |segment: &Segment| (segment.header.number, *segment);
        let mut source = Self {
            identity: oldest.identity,
            founding: None,
            fragments: Vec::new(),
            term: Term(0),
            is_read_to_its_end: true,
            damage,
            segments: map_of(chain.iter().map(numbered)),
            state: None,
        };

        let mut previous_end = None;
        let mut oldest_needed = 0;
        for (place, segment) in chain.iter().enumerate() {
            let Header { identity, link, .. } = segment.header;
            source.identity = identity;
            // Nothing is known to be missing before the first segment.
            source.is_read_to_its_end &= place == 0 || previous_end == Some(link);
            let next = chain.get(place + 1).map(|next| next.header.link);
            let next = next.filter(|next| next.previous == segment.header.number);
            let read = source.take_in(disk, segment, next)?;
            previous_end = read.end;
            if let Some(state) = read.state {
                oldest_needed = state.oldest;
            }
        }

        // A log without entries may only seem empty, because they are in older segments that are lost.
        let is_all = !source.fragments.is_empty() || oldest_needed >= oldest.number;
        source.is_read_to_its_end &= found.has_newest && is_all;
        Ok(source)
    }

    /// Reads all valid records of a segment, before and after any damage. `next` says where they end, if the next segment exists.
    fn take_in<D: Disk>(
        &mut self,
        disk: &mut D,
        segment: &Segment,
        next: Option<Link>,
    ) -> Result<SegmentRead, RecoveryError> {
        let number = segment.header.number;
        let bytes = read_what_is_there(disk, number)?;
        let limit = next.map_or(u64::MAX, |next| next.end);
        let mut gaps = Gaps::new(segment.seed, &bytes);
        let mut found = walk(segment.seed, &bytes, limit);
        let state = found.first_state().ok();
        if let Some(state) = &state
            && state.base.id == EntryId::ZERO
        {
            self.founding = Some(state.base.configuration.clone());
        }
        self.follow(state.clone());

        // Each turn adds one run of consecutive records, and looks for the next run behind the damage.
        loop {
            self.add(number, &found);
            if found.end >= limit {
                break;
            }
            let behind = gaps.walk(found.end, limit);
            let is_whole = next.is_none() && found.end >= segment.header.begun;
            if behind.is_none() && is_whole {
                // Nothing indicates that there were more records.
                break;
            }
            self.damage.push(found.damage());
            self.is_read_to_its_end = false;
            match behind {
                Some(behind) => found = behind,
                None => return Ok(SegmentRead { end: None, state }),
            }
        }
        if next.is_none()
            && let Err(error) = check_length(&segment.header, bytes.len() as u64)
        {
            self.damage.push(error);
            self.is_read_to_its_end = false;
        }
        let end = Link {
            previous: number,
            end: found.end,
            chain: found.chain,
        };
        Ok(SegmentRead {
            end: Some(end),
            state,
        })
    }

    /// Returns the latest entries, and the index up to which they are known to be committed.
    pub(super) fn committed(&self) -> Option<(&TermRuns, Index)> {
        let state = self.state.as_ref()?;
        let latest = self.fragments.last()?;
        Some((&latest.terms, state.hard_state.commit))
    }

    /// Updates the store's state, if the new one is known.
    fn follow(&mut self, state: Option<State>) {
        let term = state.as_ref().map(|state| state.hard_state.term);
        self.term = self.term.max(term.unwrap_or_default());
        self.state = state.or(self.state.take());
    }

    /// Adds consecutive records.
    fn add(&mut self, number: u64, found: &Walk) {
        // Records that do not decode are reported below.
        for content in found.records.iter().flat_map(Record::content) {
            if let Some(mut state) = self.state.take() {
                state.follow(number, content.control.hard_state, content.change.as_ref());
                self.follow(Some(state));
            }
            if let Some(change) = content.change {
                self.identity = change.identity.unwrap_or(self.identity);
                // The snapshot replaces the log, including any gap before.
                self.is_read_to_its_end |= change.installed().is_some();
            }
        }
        let summary = match summarize(&found.records) {
            Ok(summary) => summary,
            Err(error) => {
                self.damage.push(error);
                self.is_read_to_its_end = false;
                return;
            }
        };
        let Some(first) = summary.first() else {
            return;
        };

        // The entries continue the latest fragment only if no record in between is lost. Otherwise they begin a new one.
        let newest = self.fragments.last_mut();
        let goes_on = newest.filter(|newest| {
            let terms = &newest.terms;
            let follows = first > terms.base().index && first <= terms.last().index.next();
            self.is_read_to_its_end && follows
        });
        let added = goes_on.is_some_and(|newest| newest.take_in(number, &summary).is_ok());
        if !added {
            let known = self.state.as_ref().map(|state| state.base.id);
            let base = known.filter(|base| base.index == first.previous());
            let mut fragment = Fragment::beginning(base.unwrap_or(before(first)));
            if let Err(error) = fragment.take_in(number, &summary) {
                self.damage.push(error);
                return;
            }
            self.fragments.push(fragment);
        }
        self.is_read_to_its_end = true;
    }

    /// Reads entries of a fragment and passes them to `take` in order.
    pub(super) fn copy<D: Disk>(
        &self,
        disk: &mut D,
        fragment: &Fragment,
        from: Index,
        to: Index,
        mut take: impl FnMut(Entry) -> Result<(), DiskError>,
    ) -> Result<(), RecoveryError> {
        let points = fragment.points();
        let mut place = points.partition_point(|point| point.first <= from);
        let mut wanted = from;
        let mut open = None;
        while wanted <= to {
            let point = place.checked_sub(1).and_then(|place| points.get(place));
            let point =
                point.ok_or_else(|| damaged(0, 0, alloc::format!("entry {wanted}"), "none"))?;
            let segment = point.segment;
            let mut at = point.offset;
            let next = points.get(place).map(|next| next.first.previous());
            let limit = next.map_or(to, |next| next.min(to));
            let bytes = match open.take() {
                Some((number, bytes)) if number == segment => bytes,
                Some(_) | None => read_what_is_there(disk, segment)?,
            };
            while wanted <= limit {
                let record = self.record(segment, &bytes, at)?;
                for entry in record.content()?.entries {
                    if entry.id.index == wanted && wanted <= limit {
                        wanted = wanted.next();
                        take(entry)?;
                    }
                }
                at = record.next;
            }
            open = Some((segment, bytes));
            place += 1;
        }
        Ok(())
    }

    /// Returns the record at an offset in the `bytes` of a segment. It was valid before, so anything else is new damage.
    fn record(&self, number: u64, bytes: &Bytes, at: u64) -> Result<Record, RecoveryError> {
        let segment = self.segments.get(&number);
        let record = segment.and_then(|segment| read_record(segment.seed, bytes, 0, at).ok());
        record.ok_or_else(|| damaged(number, at, "the record that was read before", "none"))
    }
}

/// The segments of a log.
#[derive(Default)]
struct Found {
    /// The readable segments of the log, oldest first.
    chain: Vec<Segment>,
    /// Whether the newest segment is among them.
    has_newest: bool,
    /// Damage in the headers.
    damage: Vec<RecoveryError>,
}

impl Found {
    /// Follows the headers back from the newest segment. After a damaged header, it goes on with the next lower number.
    fn look<D: Disk>(disk: &mut D) -> Result<Self, DiskError> {
        let names = disk.list()?;
        let mut numbers: Vec<u64> = names
            .iter()
            .filter_map(|name| segment_number(name))
            .collect();
        sort_by(&mut numbers, |one, other| other.cmp(one));
        let mut found = Self {
            has_newest: true,
            ..Self::default()
        };
        if let Err(missing) = witness::check(&names) {
            found.has_newest = false;
            found.damage.push(missing);
        }
        // Number of the next older segment according to its successor; `None` if that is unreadable.
        let mut wanted = None;
        for number in numbers {
            if wanted.is_some_and(|wanted| number > wanted) {
                // A crash left this segment behind, and no other refers to it.
                continue;
            }
            let Some(segment) = found.header(disk, number) else {
                found.has_newest &= !found.chain.is_empty();
                wanted = None;
                continue;
            };
            let newer = found.chain.last();
            if newer.is_some_and(|newer| !newer.header.may_follow(&segment.header)) {
                continue;
            }
            if let Some(missing) = wanted.filter(|wanted| *wanted != number) {
                found.damage.push(missing_segment(missing));
            }
            found.chain.push(segment);
            match segment.header.link.previous {
                0 => break,
                previous => wanted = Some(previous),
            }
        }
        found.chain.reverse();
        Ok(found)
    }

    /// Reads a header and repairs a single flipped bit, because the checksums of all records in the segment depend on
    /// the header.
    fn header<D: Disk>(&mut self, disk: &mut D, number: u64) -> Option<Segment> {
        let mut bytes = [0; HEADER_BYTES];
        let file = disk.open(&segment_name(number));
        let read = file.and_then(|file| disk.read_at(&file, 0, &mut bytes));
        let read = read.map_err(RecoveryError::from);
        match read.and_then(|_| segment_of(number, &bytes, VERSION)) {
            Ok(segment) => return Some(segment),
            Err(error) => self.damage.push(error),
        }
        // CRC-32 detects all errors of two bits in a header. So only flipping the wrong bit back makes the checksum
        // match.
        (0..HEADER_BYTES * 8).find_map(|bit| {
            let mut other = bytes;
            other[bit / 8] ^= 1 << (bit % 8);
            segment_of(number, &other, VERSION).ok()
        })
    }
}

/// Reads a whole segment, with zeros for unreadable sectors.
fn read_what_is_there<D: Disk>(disk: &mut D, number: u64) -> Result<Bytes, DiskError> {
    let file = disk.open(&segment_name(number))?;
    if let Ok(bytes) = read_all(disk, &file) {
        return Ok(bytes);
    }
    let length = usize::try_from(disk.length(&file)?).unwrap_or(usize::MAX);
    let mut bytes = vec![0; length];
    for (sector, place) in bytes.chunks_mut(SECTOR_BYTES).zip(0..) {
        let offset = place * SECTOR_BYTES as u64;
        if disk.read_at(&file, offset, sector).is_err() {
            sector.fill(0);
        }
    }
    Ok(Bytes::from(bytes))
}
