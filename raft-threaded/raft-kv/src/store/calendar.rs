//! The clock by which keys expire: the replicated clock, plus the time that it has missed.
//!
//! The replicated clock stops without a leader. So each voter stores an *anchor*: a time of this
//! clock, with the reading of its own calendar. After a gap it reports the calendar again, and the
//! difference is what it has *counted*. The clock moves to the largest count that a majority of the
//! voters has reached. Calendars need not agree, and a minority cannot move the clock.
//!
//! Read first: `Calendar::report`. `port/timekeeper.rs` sends the reports.
//!
//! Invariant: no gap counts for a lifetime that began after it. So a lifetime that is set before
//! the gap is counted does not start until then, and the first one that starts in a term discards
//! all that was counted from the anchors of earlier terms.

use std::collections::BTreeMap;

use raft_core::{Configuration, EntryId, Index, Member, Span, Term};
use serde::{Deserialize, Serialize};

/// Counts that differ by less are equal. This hides the delays of reports and the drift of clocks.
const TOLERANCE: Span = Span::from_millis(1_000);
/// The amount by which an anchor may lag before it is replaced. Each gap would lose that much.
const ANCHOR_LAG_MAX: Span = Span::from_millis(200);
/// The age at which an anchor is replaced, long before drift can reach the tolerance.
const ANCHOR_AGE_MAX: Span = Span::from_millis(60_000);
/// How long the anchors are kept after a write if no key expires. Then the log stops growing.
const LINGER: Span = Span::from_millis(5_000);
/// How long the announcement of a write also stands for later writes of the same node.
pub(crate) const ANNOUNCEMENT_INTERVAL: Span = Span::from_millis(500);
/// The longest time from the latest announcement to a write. It allows for a follower's lag.
const WRITE_DELAY_MAX: Span = ANNOUNCEMENT_INTERVAL.times(2);
/// How long new lifetimes wait for the count of a gap. A voter that could decide it may be down.
const DEFERRAL_MAX: Span = Span::from_millis(5_000);
/// The interval of the entries of the clock meanwhile.
const DEFERRAL_STEP: Span = Span::from_millis(100);

/// A reading of a node's calendar. Nodes report them on their own.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CalendarReport {
    pub(crate) member: Member,
    /// The report counts only as an entry of this term.
    pub(crate) term: Term,
    pub(crate) reading: Reading,
    /// The period in which the reading may become an anchor.
    pub(crate) period: Option<Index>,
    /// Whether a write with a lifetime follows.
    pub(crate) announces_write: bool,
}

/// The clock of the keys, and then the calendar of a node, read one after the other.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Reading {
    pub(crate) clock: Span,
    pub(crate) since_1970: Span,
}

impl Reading {
    /// Returns the time of the clock that the same calendar has counted at another reading.
    const fn count(self, since_1970: Span) -> Span {
        let sum = self.clock.0.saturating_add(since_1970.0);
        Span(sum.saturating_sub(self.since_1970.0))
    }

    /// Whether the calendar has counted less than the clock since an earlier reading. A count
    /// cannot tell, because it ends at 0.
    fn is_set_back_since(self, earlier: Self) -> bool {
        let counted = sum(earlier.clock, self.since_1970);
        sum(counted, TOLERANCE) < sum(self.clock, earlier.since_1970)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Anchor {
    reading: Reading,
    term: Term,
    /// The former anchor, if the calendar was set back in this term, or in the gap before it.
    before_setback: Option<Reading>,
}

impl Anchor {
    /// Returns the reading from which a jump in a term counts. A calendar that returns from the
    /// past has counted no time by that, for example one that is only set after the boot.
    fn origin(self, term: Term) -> Reading {
        let before_setback = self.before_setback.filter(|_| self.term == term);
        before_setback.unwrap_or(self.reading)
    }
}

/// The time that a voter has reached. It advances with the replicated clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Count {
    clock: Span,
    /// How far it has advanced. Absent before the next span, which began before the reading.
    age: Option<Span>,
}

/// The clock of the keys. Its fields and their order are part of the format of snapshots.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Calendar {
    /// The term of the latest entry that was seen here.
    term: Term,
    /// The replicated clock as of its latest entry.
    replicated: Span,
    /// The time that the replicated clock has missed, as of that entry.
    missed: Span,
    /// The largest count that a majority has reached.
    reached: Span,
    /// The entry since which the leader has measured time without a gap.
    period: Option<Index>,
    /// The time of the replicated clock until which it runs although no key expires.
    lingers_until: Span,
    /// Whether a lifetime was set or announced since the latest entry of the replicated clock.
    is_used: bool,
    /// The time of the latest announcement of a write in this period.
    announced: Span,
    /// Whether a voter needs an entry of the replicated clock, to check its anchor.
    is_awaited: bool,
    /// Whether the gap before this term can still be counted.
    has_gap: bool,
    /// The time of the replicated clock since which new lifetimes wait for that count.
    deferred_since: Option<Span>,
    anchors: BTreeMap<Member, Anchor>,
    counts: BTreeMap<Member, Count>,
}

const fn sum(one: Span, other: Span) -> Span {
    Span(one.0.saturating_add(other.0))
}

impl Calendar {
    /// Returns the clock of the keys at a time of the replicated clock.
    pub(crate) fn clock_at(&self, replicated: Span) -> Span {
        sum(replicated, self.missed).max(self.reached)
    }

    /// Returns the clock as of the latest entry of the replicated clock.
    pub(crate) const fn clock(&self) -> Span {
        sum(self.replicated, self.missed)
    }

    pub(super) const fn term(&self) -> Term {
        self.term
    }

    /// Whether a cluster that is restored from this state can count the time since.
    pub(super) fn has_anchors(&self) -> bool {
        !self.anchors.is_empty()
    }

    /// Handles the first entry of a term. Lifetimes may have been set, but not started. Returns how
    /// long after the present time of the clock they began at the latest, if that is known.
    pub(super) fn begin_term(&mut self, term: Term) -> Option<Span> {
        let had_anchors = self.anchors.values().any(|anchor| anchor.term == self.term);
        let since_clock = Span(self.announced.0.saturating_sub(self.clock().0));
        self.term = term;
        self.period = None;
        self.has_gap = !self.anchors.is_empty();
        self.counts.clear();
        self.announced = Span(0);
        // Deferred lifetimes began after a gap that has yet to be counted.
        (had_anchors && !self.defers_lifetimes()).then(|| sum(since_clock, WRITE_DELAY_MAX))
    }

    /// Notes that a command sets a lifetime. One that was in flight during the election arrives
    /// before the reports. If it names a time of the clock, that is from a leader that had counted
    /// all earlier gaps, so the present one rightly counts for it.
    pub(super) fn note_lifetime(&mut self, voters: &Configuration) {
        self.is_used = true;
        if self.is_counted(voters) {
            self.close_gap();
        } else {
            self.deferred_since.get_or_insert(self.replicated);
        }
    }

    /// Whether new lifetimes must not start yet.
    pub(super) const fn defers_lifetimes(&self) -> bool {
        self.deferred_since.is_some()
    }

    fn close_gap(&mut self) {
        self.deferred_since = None;
        if core::mem::take(&mut self.has_gap) {
            self.anchors.retain(|_, anchor| anchor.term == self.term);
            self.counts.clear();
        }
    }

    /// Whether all voters have counted the gap, as their anchors show, and a count has become old.
    fn is_gap_settled(&self, voters: &Configuration) -> bool {
        let is_old = |count: &Count| count.age >= Some(ANCHOR_AGE_MAX);
        let is_anchored = |voter| {
            self.anchors
                .get(&voter)
                .is_some_and(|a| a.term == self.term)
        };
        let is_done = |member| !voters.is_voter(member) || is_anchored(member);
        self.counts.values().any(is_old) && voters.members().into_iter().all(is_done)
    }

    /// Handles a report that is an entry of the present term.
    pub(super) fn report(&mut self, report: &CalendarReport, voters: &Configuration) {
        let CalendarReport {
            member,
            term,
            reading,
            ..
        } = *report;
        if term != self.term {
            return;
        }
        // Outside of a period, a node's estimate includes time that the clock will never count.
        let is_in_period = self.period.is_some() && report.period == self.period;
        self.is_used |= report.announces_write;
        if report.announces_write && is_in_period {
            self.announced = self.announced.max(reading.clock);
        }
        if !voters.is_voter(member) {
            return;
        }
        self.count(member, reading, voters);
        if is_in_period {
            self.anchors.retain(|owner, _| voters.is_voter(*owner));
            let former = self.anchors.get(&member).copied();
            let origin = former.map(|anchor| anchor.origin(term));
            let anchor = Anchor {
                reading,
                term,
                before_setback: origin.filter(|origin| reading.is_set_back_since(*origin)),
            };
            self.anchors.insert(member, anchor);
            // A node that has replayed the log takes the latest entry of the clock for new.
            let former = former.map(|anchor| anchor.reading.count(reading.since_1970));
            self.is_awaited |=
                former.is_none_or(|count| count > sum(reading.clock, ANCHOR_LAG_MAX));
        }
        self.follow_majority(voters);
    }

    /// Updates the count of a voter.
    fn count(&mut self, member: Member, reading: Reading, voters: &Configuration) {
        let new = |clock| Count { clock, age: None };
        match self.anchors.get(&member) {
            // There was no gap, so only a calendar that has jumped tells anything new.
            Some(anchor) if anchor.term == self.term => {
                let clock = anchor.origin(self.term).count(reading.since_1970);
                if clock > sum(reading.clock, TOLERANCE) {
                    self.counts.insert(member, new(clock));
                } else if sum(clock, TOLERANCE) < reading.clock {
                    self.counts.insert(member, new(Span(0)));
                }
            }
            Some(anchor) => {
                let clock = anchor.reading.count(reading.since_1970);
                self.counts.insert(member, new(clock));
            }
            None if self.has_gap => {
                let is_alone = voters.reached(|voter| voter == member) == Some(true);
                let is_trusted = is_alone || self.anchors.len() > 1;
                let clock = self.count_of_stranger(reading.since_1970);
                let clock = clock.filter(|_| is_trusted).unwrap_or_default();
                self.counts.insert(member, new(clock));
            }
            None => {}
        }
    }

    /// Returns the count of a calendar without an anchor, as after a restore or `solo`. It uses the
    /// anchors of the others, and takes what most of them have reached, because one may be wrong.
    fn count_of_stranger(&self, since_1970: Span) -> Option<Span> {
        let anchors = self.anchors.values();
        let mut counts = Vec::from_iter(anchors.map(|anchor| anchor.reading.count(since_1970)));
        counts.sort_unstable();
        counts.get(counts.len().checked_sub(1)? / 2).copied()
    }

    /// Returns the largest count of a majority, if the voters without one count `otherwise`.
    fn majority(&self, voters: &Configuration, otherwise: Span) -> Span {
        let count = |voter| {
            self.counts
                .get(&voter)
                .map_or(otherwise, |count| count.clock)
        };
        voters.reached(count).unwrap_or_default()
    }

    fn follow_majority(&mut self, voters: &Configuration) {
        self.reached = self.reached.max(self.majority(voters, Span(0)));
    }

    /// Handles an entry of the replicated clock. Returns the clock of the keys.
    pub(super) fn elapsed(&mut self, replicated: Span, voters: &Configuration) -> Span {
        let span = Span(replicated.0.saturating_sub(self.replicated.0));
        for count in self.counts.values_mut() {
            let step = count.age.map_or(Span(0), |_| span);
            count.clock = sum(count.clock, step);
            count.age = Some(sum(count.age.unwrap_or_default(), step));
        }
        if self.is_gap_settled(voters) {
            self.close_gap();
        }
        // Jumps of two calendars on different days are no majority.
        if !self.has_gap {
            self.counts
                .retain(|_, count| count.age < Some(ANCHOR_AGE_MAX));
        }
        self.follow_majority(voters);
        let clock = self.clock_at(replicated);
        self.replicated = replicated;
        self.is_awaited = false;
        self.missed = Span(clock.0 - replicated.0);
        if core::mem::take(&mut self.is_used) {
            self.lingers_until = sum(replicated, LINGER);
        }
        if let Some(since) = self.deferred_since
            && (self.is_counted(voters) || replicated >= sum(since, DEFERRAL_MAX))
        {
            self.close_gap();
        }
        clock
    }

    /// Begins or ends a period at an entry of the replicated clock, after keys have expired.
    pub(super) fn follow_need(&mut self, id: EntryId, has_lifetimes: bool) {
        if !has_lifetimes {
            self.close_gap();
        }
        if has_lifetimes || self.replicated < self.lingers_until {
            self.period.get_or_insert(id.index);
        } else {
            // The leader may stop measuring now, and that gap must not count for later keys.
            self.period = None;
            self.announced = Span(0);
            self.anchors.clear();
            self.counts.clear();
        }
    }

    /// Returns the time of the replicated clock at which its next entry is needed. The next key
    /// expires at `of_keys`, by the clock of the keys.
    pub(super) fn next_deadline(&self, of_keys: Option<Span>) -> Option<Span> {
        let lacks_period = self.period.is_none() && (self.is_used || of_keys.is_some());
        if lacks_period || self.is_awaited || self.is_catching_up() {
            return Some(Span(0));
        }
        if self.defers_lifetimes() {
            return Some(sum(self.replicated, DEFERRAL_STEP));
        }
        let is_in_use = self.period.is_some() || !self.anchors.is_empty();
        let of_keys = of_keys.map(|clock| Span(clock.0.saturating_sub(self.missed.0)));
        of_keys.or(is_in_use.then_some(self.lingers_until))
    }

    /// Whether the next entry of the replicated clock will add missed time.
    fn is_catching_up(&self) -> bool {
        self.reached > self.clock()
    }

    /// Whether the clock includes the gap before a term, as far as any further report could tell.
    pub(crate) fn has_caught_up(&self, term: Term, voters: &Configuration) -> bool {
        if self.term != term {
            return self.anchors.is_empty();
        }
        self.is_counted(voters) && !self.is_catching_up()
    }

    /// Whether no further report could add to the count of the gap before this term.
    fn is_counted(&self, voters: &Configuration) -> bool {
        let reached = self.clock().max(self.reached);
        !self.has_gap || self.majority(voters, Span(u64::MAX)) <= sum(reached, TOLERANCE)
    }

    /// Whether a voter has yet to count the gap before a term.
    pub(crate) fn lacks_count(&self, term: Term, voter: Member) -> bool {
        if self.term != term {
            return !self.anchors.is_empty();
        }
        self.has_gap && !self.counts.contains_key(&voter)
    }

    /// Returns the period in which a reading can become an anchor.
    pub(crate) fn period(&self, term: Term) -> Option<Index> {
        self.period
            .filter(|_| self.term == term && !self.is_catching_up())
    }

    /// Whether a majority could count a gap for a lifetime that is set in this term.
    pub(crate) fn is_anchored(&self, term: Term, voters: &Configuration) -> bool {
        let is_anchored = |voter| self.anchors.get(&voter).is_some_and(|a| a.term == term);
        voters.reached(is_anchored) == Some(true)
    }

    /// Whether a voter's anchor is missing or old, or its count differs from the clock.
    pub(crate) fn lacks_anchor(&self, voter: Member, now: Reading) -> bool {
        let Some(anchor) = self.anchors.get(&voter).filter(|a| a.term == self.term) else {
            return true;
        };
        let count = anchor.reading.count(now.since_1970);
        let is_ahead = count > sum(now.clock, TOLERANCE);
        let lags = sum(count, ANCHOR_LAG_MAX) < now.clock;
        is_ahead || lags || now.clock > sum(anchor.reading.clock, ANCHOR_AGE_MAX)
    }

    /// Returns a value that changes when the voters may have something new to report.
    pub(crate) fn news(&self) -> (Option<Index>, Span, usize) {
        (self.period, self.missed, self.counts.len())
    }
}
