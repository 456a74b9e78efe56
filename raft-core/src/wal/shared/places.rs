//! The places of the records of a store: their segments and offsets.
//!
//! Invariant: places ascend in index and in position. An entry is in the last place that begins at
//! or before it.

use alloc::collections::VecDeque;
use alloc::vec::Vec;

use crate::log::TermRuns;
use crate::primitives::Index;

use super::format::Place;

/// The number of places in a full chunk.
const CHUNK_PLACES: usize = 64;

/// The number of places in each segment. A segment without any is not needed.
#[derive(Debug)]
pub(super) struct Usage {
    /// Number of the oldest segment.
    pub(super) oldest: u64,
    /// The count for each segment from the oldest on. Later segments than these have no places.
    counts: VecDeque<u64>,
}

impl Usage {
    pub(super) const fn new(oldest: u64) -> Self {
        Self {
            oldest,
            counts: VecDeque::new(),
        }
    }

    /// Returns whether a store or an incomplete copy has a place in the oldest segment.
    pub(super) fn is_oldest_needed(&self) -> bool {
        self.counts.front().is_some_and(|count| *count > 0)
    }

    /// Notes that the oldest segment was removed.
    pub(super) fn forget_oldest(&mut self) {
        self.counts.pop_front();
        self.oldest += 1;
    }

    /// Returns the count of a segment, which begins at zero.
    #[inline]
    fn count(&mut self, segment: u64) -> &mut u64 {
        let position = usize::try_from(segment - self.oldest);
        let position = position.unwrap_or_else(|_| unreachable!("all segments are in memory"));
        if position >= self.counts.len() {
            self.counts.resize(position + 1, 0);
        }
        &mut self.counts[position]
    }
}

/// The records that hold the entries of one slot.
///
/// A host has a place for each retained write, which can be millions. They are kept in chunks,
/// because growing arrays would take up to twice the memory, and those of equally busy groups would
/// all be copied at the same time.
#[derive(Debug, Default)]
// Each write uses the first two fields.
#[repr(C)]
pub(crate) struct Places {
    /// Size of these records.
    pub(super) bytes: u64,
    /// The last chunk. It is empty only if there is no other.
    newest: Vec<Place>,
    /// The other chunks, oldest first. None is empty.
    older: VecDeque<Vec<Place>>,
}

/// The record that holds an entry.
pub(crate) struct Found {
    pub(crate) place: Place,
    /// The index at which the next record takes over; `None` for the last record.
    pub(super) next_first: Option<Index>,
}

impl Places {
    /// Returns the number of the oldest segment with one of these records.
    pub(crate) fn first_segment(&self) -> Option<u64> {
        let oldest = self.older.front().unwrap_or(&self.newest);
        oldest.first().map(|place| place.segment)
    }

    /// Returns whether one of these records is in a segment before the one with this number.
    pub(super) fn begins_before(&self, segment: u64) -> bool {
        self.first_segment().is_some_and(|first| first < segment)
    }

    /// Returns the places in the newest segment, which has this number.
    pub(super) fn in_newest(&self, segment: u64) -> impl Iterator<Item = Place> {
        let (_, places) = self.split(move |place| place.segment < segment);
        places
    }

    /// Returns the last record that begins at or before an entry, or `None` if all begin after it.
    /// It does not check that the log reaches that entry.
    pub(crate) fn find(&self, index: Index) -> Option<Found> {
        let (place, mut later) = self.split(|place| place.first <= index);
        Some(Found {
            place: place?,
            next_first: later.next().map(|place| place.first),
        })
    }

    /// Reads the cache line of the last place: see `prefetch.rs`.
    #[inline]
    pub(super) fn prefetch(&self) -> u64 {
        self.newest.last().map_or(0, |place| place.first.0)
    }

    /// Adds a record, which replaces all entries from its first one on.
    #[inline]
    pub(super) fn push(&mut self, place: Place, usage: &mut Usage) {
        self.truncate(place.first, usage);
        if self.newest.len() == CHUNK_PLACES {
            let full = core::mem::replace(&mut self.newest, Vec::with_capacity(CHUNK_PLACES));
            self.older.push_back(full);
        }
        self.newest.push(place);
        self.bytes += u64::from(place.size);
        *usage.count(place.segment) += 1;
    }

    /// Forgets the records at both ends that hold no entry of the log that `terms` describes.
    ///
    /// It runs after an operation such as a compaction, at the end of a copy, and at a start.
    pub(super) fn trim(&mut self, terms: &TermRuns, usage: &mut Usage) {
        let first = terms.base().index.next();
        let last = terms.last().index;
        if last < first {
            self.clear(usage);
        } else {
            self.truncate(last.next(), usage);
        }

        // A place does not say where its entries end. All before the record of the first entry are
        // compacted.
        if let Some(Found { place, .. }) = self.find(first) {
            self.forget_before(place.first, usage);
        }
        // A store gives back the memory of a long log, but keeps space to grow.
        self.older.shrink_to(2 * self.older.len());
        self.newest.shrink_to(2 * self.newest.len());
        if let Some(oldest) = self.older.front_mut() {
            oldest.shrink_to_fit();
        }
    }

    /// Forgets all records.
    pub(super) fn clear(&mut self, usage: &mut Usage) {
        self.truncate(Index(0), usage);
    }

    /// Returns the last place for which `is_early` holds, and all later ones. It has to hold for a
    /// prefix of the places, which may be empty.
    fn split(
        &self,
        is_early: impl Fn(&Place) -> bool,
    ) -> (Option<Place>, impl Iterator<Item = Place>) {
        let ends_early = |chunk: &Vec<Place>| chunk.last().is_some_and(&is_early);
        let early_chunks = self.older.partition_point(ends_early);
        let chunk = self.older.get(early_chunks).unwrap_or(&self.newest);
        let early_places = chunk.partition_point(&is_early);

        let before_chunk = self.older.range(..early_chunks).flatten();
        let last_early = before_chunk.chain(&chunk[..early_places]).next_back();
        let from_chunk = self.older.range(early_chunks..).flatten();
        let later = from_chunk.chain(&self.newest).skip(early_places);
        (last_early.copied(), later.copied())
    }

    /// Forgets the records that begin at or after an index.
    #[inline]
    fn truncate(&mut self, from: Index, usage: &mut Usage) {
        while let Some(place) = self.newest.pop_if(|place| place.first >= from) {
            uncount(place, &mut self.bytes, usage);
            if self.newest.is_empty() {
                self.newest = self.older.pop_back().unwrap_or_default();
            }
        }
    }

    /// Forgets the records that begin before an index, at which one begins.
    fn forget_before(&mut self, index: Index, usage: &mut Usage) {
        loop {
            let oldest = self.older.front_mut().unwrap_or(&mut self.newest);
            let count = oldest.partition_point(|place| place.first < index);
            for place in oldest.drain(..count) {
                uncount(place, &mut self.bytes, usage);
            }
            if !oldest.is_empty() || self.older.pop_front().is_none() {
                return;
            }
        }
    }
}

/// Subtracts a record that is forgotten from the size of all, and from the count of its segment.
fn uncount(place: Place, bytes: &mut u64, usage: &mut Usage) {
    *bytes -= u64::from(place.size);
    *usage.count(place.segment) -= 1;
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::primitives::{EntryId, Term};

    /// The places of a log, beside the same ones in a plain list.
    struct Compared {
        places: Places,
        usage: Usage,
        oracle: Vec<Place>,
        terms: TermRuns,
        segment: u64,
    }

    impl Compared {
        /// Appends a record with this many entries.
        fn append(&mut self, entries: u8) {
            let first = self.terms.last().index.next();
            for index in (first.0..).take(entries.into()).map(Index) {
                let term = Term(1);
                self.terms.append(EntryId { term, index });
            }
            let place = Place::new(first, self.segment, 0, first.0);
            self.places.push(place, &mut self.usage);
            self.oracle.retain(|older| older.first < first);
            self.oracle.push(place);
        }

        /// Removes up to this many entries from the end, and appends a record in their place.
        fn replace(&mut self, entries: u8) {
            let kept = self.terms.last().index.0.saturating_sub(entries.into());
            let last_kept = Index(kept).max(self.terms.base().index);
            self.terms.truncate(last_kept.next());
            self.append(1);
        }

        /// Compacts up to this many entries.
        fn compact(&mut self, entries: u8) {
            let last = self.terms.last().index;
            let base = Index(self.terms.base().index.0 + u64::from(entries)).min(last);
            self.terms.compact(base);
            self.places.trim(&self.terms, &mut self.usage);
            if base == last {
                self.oracle.clear();
            }
            while self.oracle.len() > 1 && self.oracle[1].first <= base.next() {
                self.oracle.remove(0);
            }
            let chunks = self.places.older.iter().chain([&self.places.newest]);
            let capacity: usize = chunks.map(Vec::capacity).sum();
            assert!(capacity <= 2 * self.oracle.len(), "memory is given back");
        }

        fn check(&mut self) {
            for index in (self.terms.base().index.0..=self.terms.last().index.0).map(Index) {
                let early_places = self.oracle.partition_point(|place| place.first <= index);
                let (early, later) = self.oracle.split_at(early_places);
                let next_first = later.first().map(|place| place.first);
                let expected = early.last().map(|place| (place.first, next_first));
                let found = self.places.find(index);
                let found = found.map(|found| (found.place.first, found.next_first));
                assert_eq!(found, expected);
            }

            let in_segment = |segment| {
                let places = self.oracle.iter();
                places.filter(move |place| place.segment == segment)
            };
            let newest = self.places.in_newest(self.segment);
            let expected = in_segment(self.segment).map(|place| place.first);
            assert!(newest.map(|place| place.first).eq(expected));
            for segment in 0..=self.segment {
                let expected = in_segment(segment).count() as u64;
                assert_eq!(*self.usage.count(segment), expected);
            }

            let first_segment = self.oracle.first().map(|place| place.segment);
            assert_eq!(self.places.first_segment(), first_segment);
            let sizes = self.oracle.iter().map(|place| u64::from(place.size));
            assert_eq!(self.places.bytes, sizes.sum::<u64>());
        }
    }

    properties! {
        fn chunks_of_places_behave_like_one_list(steps: Vec<(u8, u8)>) -> bool {
            let mut compared = Compared {
                places: Places::default(),
                usage: Usage::new(0),
                oracle: Vec::new(),
                terms: TermRuns::new(EntryId::ZERO),
                segment: 0,
            };
            for (kind, count) in steps.into_iter().take(12) {
                match kind % 5 {
                    0 => compared.replace(count),
                    1 => compared.compact(count),
                    2 => compared.segment += 1,
                    _ => (0..count / 2).for_each(|record| compared.append(1 + record % 2)),
                }
                compared.check();
            }
            true
        }
    }
}
