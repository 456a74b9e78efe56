//! Records that the medium does not return, and when they count as damaged.
//!
//! A round is one sync and one step of maintenance. A record that fails is tried again in the next round. A record that is
//! *given up* counts as damaged for the read or the copy that wanted it.
//!
//! Invariant: a record is given up only while some record has recently been unreadable for [`PATIENCE`], and only after
//! several attempts of its own.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use crate::collections::{IdMap, set_of};
use crate::primitives::{GroupId, Span, Time};
use crate::wal::disk::DiskError;

use super::format::Place;

/// How long the first unreadable record is tried. The error may be temporary, and giving up loses entries.
const PATIENCE: Span = Span::from_millis(2_000);
/// How long further records are given up without that wait. A bad area has many, and all replicas depend on cleaning.
const DISTRUST: Span = Span::from_millis(60_000);
/// Attempts to read a record in the round that gives it up.
const LAST_ATTEMPTS: u32 = 2;
/// Records that a round may give up. A read that fails can be slow, and the next sync waits for it.
const GIVEN_UP_MAX: u32 = 64;

/// The position of a record in the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Position {
    segment: u64,
    offset: u32,
}

/// The errors of the medium under a shared log.
#[derive(Debug, Default)]
pub(super) struct Unreadable {
    /// The records that have failed in this round and will be tried again.
    failed: BTreeMap<Position, GroupId>,
    /// The groups of the records that this round has given up.
    given_up: IdMap<GroupId, DiskError>,
    /// How many more records this round may give up.
    allowance: u32,
    suspect: Option<Suspect>,
    /// The time until which records are given up after one failed round.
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
    /// Those for which the round before had no such error.
    pub(super) new: Vec<GroupId>,
    /// Those with a record that was given up, each with the last error.
    pub(super) given_up: Vec<(GroupId, DiskError)>,
}

impl Unreadable {
    /// Returns whether this round gives up the next record that stays unreadable.
    pub(super) const fn is_giving_up(&self) -> bool {
        self.allowance > 0
    }

    /// Returns whether to read a record again at once, after so many attempts. Only a round that would give it up does so;
    /// otherwise the next round is the next attempt.
    pub(super) const fn should_repeat(&self, attempts: u32) -> bool {
        self.is_giving_up() && attempts < LAST_ATTEMPTS
    }

    /// Handles a record that could not be read. Returns `Ok` if it is given up, or its error if a later round has to try again.
    pub(super) fn give_up_or_defer(
        &mut self,
        group: GroupId,
        place: Place,
        error: DiskError,
    ) -> Result<(), DiskError> {
        self.segments.insert(place.segment);
        if !self.is_giving_up() {
            let position = Position {
                segment: place.segment,
                offset: place.offset,
            };
            self.failed.insert(position, group);
            return Err(error);
        }
        self.allowance -= 1;
        self.given_up.insert(group, error);
        Ok(())
    }

    /// Forgets a segment that is being removed. Returns whether a read of it has failed, so that its file must not be reused.
    pub(super) fn forget_segment(&mut self, segment: u64) -> bool {
        self.segments.remove(&segment)
    }

    /// Ends a round, and decides whether the next one gives records up. Returns the groups that this round could not read.
    ///
    /// `SharedWal::review` calls it. It asks the new ones among these groups for a snapshot, and reports those with a record
    /// that was given up.
    pub(super) fn end_round(&mut self, now: Time) -> Affected {
        let failed = core::mem::take(&mut self.failed);
        let given_up = core::mem::take(&mut self.given_up);

        // Only one record is timed. Errors that move from record to record show no lasting loss.
        match self.suspect {
            Some(suspect) if failed.contains_key(&suspect.position) => {
                if now >= suspect.since + PATIENCE {
                    self.distrusted_until = Some(now + DISTRUST);
                }
            }
            Some(_) | None => {
                let first_failed = failed.keys().next();
                self.suspect = first_failed.map(|&position| Suspect {
                    position,
                    since: now,
                });
            }
        }

        // Even a distrusted medium gets one round in which its errors are only returned.
        let is_distrusted = self.distrusted_until.is_some_and(|until| now < until);
        self.allowance = if is_distrusted && !failed.is_empty() {
            GIVEN_UP_MAX
        } else {
            0
        };

        let groups = set_of(failed.values().chain(given_up.keys()).copied());
        let new = groups.difference(&self.affected).copied().collect();
        self.affected = groups;
        Affected {
            new,
            given_up: given_up.into_iter().collect(),
        }
    }
}
