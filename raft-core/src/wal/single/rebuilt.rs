//! The state of a log while a start loads its segments.

use alloc::sync::Arc;
use alloc::vec;
use alloc::vec::Vec;

use crate::entry::Entry;
use crate::log::TermRuns;
use crate::membership::configuration::Configuration;
use crate::node::Restored;
use crate::primitives::{EntryId, Identity, Index};
use crate::wal::disk::Disk;
use crate::wal::segments::chain::Segment;
use crate::wal::segments::error::{RecoveryError, damaged};
use crate::wal::segments::record::{Control, Kind, NewRecord, Record, encode_content, record_size};
use crate::wal::segments::segment::{HEADER_BYTES, Header, Link, Summary, segment_name};
use crate::wal::segments::state::State;
use crate::wal::segments::walk::{read_all, read_footer, summarize, walk};

use super::reading::Point;

/// The store's state according to the newest segment, and the index of the entries above the base.
#[derive(Clone)]
pub(crate) struct Recovered {
    pub(crate) state: State,
    pub(crate) terms: TermRuns,
    pub(crate) configurations: Vec<(Index, Arc<Configuration>)>,
    points: Vec<Point>,
}

impl Recovered {
    pub(crate) fn new(state: State) -> Self {
        Self {
            terms: TermRuns::new(state.base.id),
            state,
            configurations: Vec::new(),
            points: Vec::new(),
        }
    }

    /// Returns the points from which entries can be read, the first of which covers the first entry.
    pub(crate) fn points(&self) -> &[Point] {
        let first = self.state.base.id.index.next();
        let place = self.points.partition_point(|point| point.first <= first);
        if self.terms.last().index < first {
            return &[];
        }
        &self.points[place.saturating_sub(1)..]
    }

    /// Returns the last point before the first entry that the snapshot lacks.
    pub(super) fn point_after_snapshot(&self) -> Option<Point> {
        let covered = self.state.snapshot.as_ref().map(|meta| meta.id.index);
        let first = covered.unwrap_or(self.state.base.id.index).next();
        let mut points = self.points().iter();
        points.rfind(|point| point.first <= first).copied()
    }

    /// Returns the state from which the node starts, with the latest entries in `tail`.
    pub(crate) fn into_restored(self, identity: Identity, tail: Vec<Entry>) -> Restored {
        let State {
            boot,
            hard_state,
            base,
            snapshot,
            oldest: _,
        } = self.state;
        Restored {
            identity,
            boot,
            hard_state,
            terms: self.terms,
            tail,
            configuration: base.configuration,
            configured: base.configured,
            configurations: self.configurations,
            snapshot,
        }
    }

    /// Loads a sealed segment, by its footer if it has one.
    pub(crate) fn take_in_sealed<D: Disk>(
        &mut self,
        disk: &mut D,
        segment: &Segment,
        link: Link,
    ) -> Result<(), RecoveryError> {
        let number = segment.header.number;
        let seed = segment.seed;
        let file = disk.open(&segment_name(number))?;
        if let Some(summary) = read_footer(disk, &file, seed, link)? {
            return self.take_in(number, &summary);
        }
        let bytes = read_all(disk, &file)?;
        let walk = walk(seed, &bytes, link.end);
        walk.check_end(link)?;
        self.take_in(number, &summarize(&walk.records)?)
    }

    /// Adds the entries of a segment, as far as they are above the base.
    pub(crate) fn take_in(&mut self, number: u64, summary: &Summary) -> Result<(), RecoveryError> {
        let (Some(first), Some(added)) = (summary.first(), summary.terms()) else {
            return Ok(());
        };
        let base = self.state.base.id;

        // The segment replaces the log from its first entry on. Both lists are sorted, and long in a long log.
        let configurations = self.configurations.partition_point(|(at, _)| *at < first);
        self.configurations.truncate(configurations);
        let points = self.points.partition_point(|point| point.first < first);
        self.points.truncate(points);

        let before = self.terms.last().index;
        let last = added.last().index;
        let fits = if first > base.index {
            self.terms.splice(first, added.runs(), last)
        } else {
            // The segment replaces the whole log, and its entries up to the base are compacted.
            self.terms = TermRuns::new(base);
            let runs = runs_from(base.index.next(), added.runs());
            last <= base.index || self.terms.splice(base.index.next(), &runs, last)
        };
        if !fits {
            let expected = alloc::format!("entries that follow entry {before}");
            return Err(damaged(number, HEADER_BYTES as u64, expected, first));
        }

        let above = |(at, _): &&(Index, Arc<Configuration>)| *at > base.index;
        self.configurations
            .extend(summary.configurations.iter().filter(above).cloned());
        let points = summary.points.iter().map(|&(first, offset)| Point {
            first,
            segment: number,
            offset,
        });
        self.points.extend(points);
        Ok(())
    }

    /// Returns the records of the segment that begins the next boot: the store's state, then the entries that have to
    /// be copied.
    pub(crate) fn rewrite(
        &mut self,
        newest: &Header,
        copied: &[Record],
    ) -> Result<(Vec<NewRecord>, Summary), RecoveryError> {
        self.state.boot = self.state.boot.next();
        let start = self.state.record();
        let mut offset = HEADER_BYTES as u64 + start.size();
        let mut records = vec![start];
        let mut summary = Summary::default();
        for record in copied {
            // Copy entries below the base, too: the record may matter because of the entries that it replaces.
            let entries = record.content()?.entries;
            if entries.is_empty() {
                continue;
            }
            assert!(
                summary.add(offset, &entries),
                "copied entries fit together like the original ones"
            );
            let mut payload = Vec::new();
            encode_content(&Control::default(), None, &entries, &mut payload);
            offset += record_size(payload.len());
            records.push(NewRecord {
                kind: Kind::Persist,
                payload,
            });
        }
        self.take_in(newest.number + 1, &summary)?;
        Ok((records, summary))
    }
}

/// Returns the runs of terms from an index on; the first run may begin below it.
fn runs_from(index: Index, runs: &[EntryId]) -> Vec<EntryId> {
    let place = runs.partition_point(|run| run.index <= index);
    let mut runs = runs[place.saturating_sub(1)..].to_vec();
    if let Some(first) = runs.first_mut() {
        first.index = first.index.max(index);
    }
    runs
}
