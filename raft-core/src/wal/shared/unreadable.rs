//! Records that the medium does not return, and when they count as damaged.
//!
//! Invariant: a record is given up only while some record has recently been unreadable for [`PATIENCE`], and only after
//! several attempts of its own.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use crate::types::{GroupId, Span, Time};
use crate::wal::disk::DiskError;

use super::format::Place;

/// How long the first unreadable record is tried.
const PATIENCE: Span = Span::from_millis(2_000);
/// How long further records are given up without that wait. A bad area has many, and all replicas depend on cleaning.
const DISTRUST: Span = Span::from_millis(60_000);
/// Attempts to read a record in the round that gives it up.
const LAST_ATTEMPTS: u32 = 2;
/// Records that a round may give up. A read that fails can be slow, and the next sync waits for it.
const GIVEN_UP_MAX: u32 = 64;

/// The segment and the offset of a record.
type Position = (u64, u32);

/// The errors of the medium under a shared log.
#[derive(Debug, Default)]
pub(super) struct Unreadable {
    /// The records that have failed in this round and will be tried again.
    failed: BTreeMap<Position, GroupId>,
    /// The groups of the records that this round has given up.
    given_up: BTreeMap<GroupId, DiskError>,
    /// How many more records this round may give up.
    allowance: u32,
    suspect: Option<Suspect>,
    distrusted_until: Option<Time>,
    /// The groups that the previous round could not read.
    affected: BTreeSet<GroupId>,
    /// Existing segments in which a read has failed.
    segments: BTreeSet<u64>,
}

/// A record that has failed in every round since some time.
#[derive(Clone, Copy, Debug)]
struct Suspect {
    position: Position,
    since: Time,
}

/// The groups that a round could not read.
pub(super) struct Affected {
    /// Those that the round before could read.
    pub(super) new: Vec<GroupId>,
    pub(super) given_up: Vec<(GroupId, DiskError)>,
}

impl Unreadable {
    pub(super) const fn is_giving_up(&self) -> bool {
        self.allowance > 0
    }

    /// Returns whether to read a record again at once, after so many attempts.
    pub(super) const fn repeats(&self, attempts: u32) -> bool {
        self.is_giving_up() && attempts < LAST_ATTEMPTS
    }

    /// Gives a record up, or returns its error if it has to be tried again later.
    pub(super) fn give_up(
        &mut self,
        group: GroupId,
        place: Place,
        error: DiskError,
    ) -> Result<(), DiskError> {
        self.segments.insert(place.segment);
        if !self.is_giving_up() {
            self.failed.insert((place.segment, place.offset), group);
            return Err(error);
        }
        self.allowance -= 1;
        self.given_up.insert(group, error);
        Ok(())
    }

    /// Forgets a segment that is being removed. Returns whether a read of it has failed.
    pub(super) fn forget_segment(&mut self, segment: u64) -> bool {
        self.segments.remove(&segment)
    }

    /// Ends a round, and decides whether the next one gives records up.
    pub(super) fn end_round(&mut self, now: Time) -> Affected {
        let failed = core::mem::take(&mut self.failed);
        let given_up = core::mem::take(&mut self.given_up);
        let same = self
            .suspect
            .filter(|suspect| failed.contains_key(&suspect.position));
        let first = failed.keys().next();
        self.suspect = same.or_else(|| {
            first.map(|&position| Suspect {
                position,
                since: now,
            })
        });
        if same.is_some_and(|suspect| now >= suspect.since + PATIENCE) {
            self.distrusted_until = Some(now + DISTRUST);
        }
        let is_distrusted = self.distrusted_until.is_some_and(|until| now < until);
        self.allowance = match is_distrusted && !failed.is_empty() {
            true => GIVEN_UP_MAX,
            false => 0,
        };
        let groups: BTreeSet<GroupId> = failed.values().chain(given_up.keys()).copied().collect();
        let new = groups.difference(&self.affected).copied().collect();
        self.affected = groups;
        Affected {
            new,
            given_up: given_up.into_iter().collect(),
        }
    }
}
