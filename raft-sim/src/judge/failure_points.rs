//! Chooses the disk operations of a store at which the power fails, or an error occurs.
//!
//! A *point* is the moment between two operations. The points that have failed least often come
//! first, so a commit or a compaction is interrupted however rare it is.
//!
//! Invariant: a change or a start has at most one failure.

use std::collections::BTreeMap;

use crate::disk::{Extent, Injection, Injector};
use crate::draw::Draw;

/// The failures that each point gets if it occurs often enough. They differ in what survives.
const FAILURES_WANTED: u64 = 3;
/// The most failures that are aimed at points. Names of files can make their number unlimited.
const AIMED_MAX: u64 = 300;
/// A point that first occurs after some changes is expected again within this multiple of them.
const RECURRENCES: u64 = 16;
/// The changes before a search for rare writes begins.
const SEARCH_START: u64 = 200;
/// The share of changes with an error at a point that has had enough of them.
const ERROR_PERCENT: u64 = 2;

/// The points of one store.
#[derive(Debug, Default)]
pub(super) struct FailurePoints {
    points: BTreeMap<Point, Record>,
    /// Whether a failure has interrupted each operation.
    operations: BTreeMap<String, bool>,
    aimed: u64,
    /// In a search for rare writes: the number of changes within which a point counts as frequent.
    frequent_changes: Option<u64>,
    /// The number of the first change that has written anything.
    first_write: Option<u64>,
    pub(super) written_bytes: u64,
    window: Option<Window>,
    /// The operation that has got an error or a full disk since the last start, in words.
    error: Option<String>,
}

/// The operations before and after a point.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Point {
    after: Option<String>,
    before: Option<String>,
    /// Whether the operation before it is a write that spans sectors. Few appends of small records do.
    pub(super) can_tear: bool,
    /// A start may write the same files as a rare change does.
    is_in_start: bool,
}

#[derive(Debug, Default)]
struct Record {
    power_failures: u64,
    errors: u64,
    /// The number of the first change in which the point occurred. Starts do not count.
    first_change: Option<u64>,
}

/// The failure that a change or a start may have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Failure {
    /// Unless a rare point occurs, the power fails after so many operations, or not at all.
    Power(Option<u64>),
    Error,
}

/// A change or a start in progress.
#[derive(Debug)]
struct Window {
    draw: Draw,
    /// `None` once the error has occurred.
    failure: Option<Failure>,
    /// The number of the change; `None` for a start.
    change: Option<u64>,
    operations: u64,
    /// The last operation, and whether it can tear.
    previous: Option<String>,
    can_tear: bool,
    choice: Option<Choice>,
}

/// The best point for a power failure so far.
#[derive(Debug)]
struct Choice {
    point: Point,
    /// Its earlier failures, and the number of points with as few.
    failures: u64,
    equals: u64,
}

impl Point {
    /// Returns the point without the numbers in the names of its files.
    fn generalized(&self) -> Self {
        Self {
            after: self.after.as_deref().map(generalized),
            before: self.before.as_deref().map(generalized),
            ..*self
        }
    }

    /// Whether the point comes after all operations of its change or start.
    pub(super) const fn is_last(&self) -> bool {
        self.before.is_none()
    }

    pub(super) fn text(&self) -> String {
        let after = self.after.iter().map(|after| format!("after {after}"));
        let before = self.before.iter().map(|before| format!("before {before}"));
        Vec::from_iter(after.chain(before)).join(", ")
    }
}

impl FailurePoints {
    pub(super) fn new(frequent_changes: Option<u64>) -> Self {
        Self {
            frequent_changes,
            ..Self::default()
        }
    }

    /// Whether this run leaves frequent writes alone by now. Each restart may put off a rare one, such as a compaction
    /// after so many commits.
    pub(super) fn is_searching(&self, change: u64) -> bool {
        self.frequent_changes.is_some() && change > SEARCH_START
    }

    /// Whether a search leaves a point alone that first occurred in this change.
    fn is_frequent(&self, first_change: u64) -> bool {
        let first_batches = 2 * self.first_write.unwrap_or(0);
        self.frequent_changes
            .is_some_and(|frequent| first_change <= frequent.max(first_batches))
    }

    /// Begins a change with this number, or a start.
    pub(super) fn open(&mut self, change: Option<u64>, failure: Failure, draw: Draw) {
        self.window = Some(Window {
            draw,
            failure: Some(failure),
            change,
            operations: 0,
            previous: None,
            can_tear: false,
            choice: None,
        });
    }

    /// Ends the change or the start. Returns the point at which the power should fail.
    pub(super) fn close(&mut self) -> Option<Point> {
        let window = self.window.as_ref()?;
        if window.operations > 0 {
            self.reach(None, false);
        }
        Some(self.window.take()?.choice?.point)
    }

    /// Counts a power failure that has happened.
    pub(super) fn count_power_failure(&mut self, point: &Point) {
        let point = point.generalized();
        for operation in [&point.after, &point.before].into_iter().flatten() {
            self.operations.insert(operation.clone(), true);
        }
        let record = self.points.entry(point).or_default();
        self.aimed += u64::from(record.power_failures < FAILURES_WANTED);
        record.power_failures += 1;
    }

    pub(super) fn error(&self) -> Option<&str> {
        self.error.as_deref()
    }

    pub(super) fn take_error(&mut self) -> Option<String> {
        self.error.take()
    }

    pub(super) const fn operations(&self) -> &BTreeMap<String, bool> {
        &self.operations
    }

    /// Returns the number of changes within which each point that lacks a failure should recur, or
    /// `None` if no change has written anything.
    pub(super) fn changes_wanted(&self, with_errors: bool) -> Option<u64> {
        let wanted = self.points.iter().filter_map(|(point, record)| {
            let first_change = record.first_change?;
            let lacks_error = with_errors && !point.is_last() && record.errors == 0;
            let is_open = (record.power_failures == 0 || lacks_error) && self.aimed < AIMED_MAX;
            (is_open && !self.is_frequent(first_change)).then_some(first_change)
        });
        // A search lets the store write many batches.
        let searched = self
            .frequent_changes
            .map_or(0, |_| self.first_write.unwrap_or(0));
        self.first_write?;
        Some(wanted.fold(searched, u64::max) * RECURRENCES)
    }

    /// Passes the point before an operation, or after the last one.
    fn reach(&mut self, operation: Option<String>, can_tear: bool) -> Injection {
        let Some(window) = &mut self.window else {
            return Injection::Nothing;
        };
        let point = Point {
            after: std::mem::replace(&mut window.previous, operation.clone()),
            before: operation,
            is_in_start: window.change.is_none(),
            can_tear: std::mem::replace(&mut window.can_tear, can_tear),
        };
        let number = window.operations;
        window.operations += 1;
        let change = window.change;
        self.first_write = self.first_write.or(change);
        let key = point.generalized();
        let record = self.points.entry(key.clone()).or_default();
        record.first_change = record.first_change.or(change);
        if let (Some(change), Some(first_change)) = (change, record.first_change)
            && self.is_searching(change)
            && self.is_frequent(first_change)
        {
            return Injection::Nothing;
        }
        self.decide(point, key, number)
    }

    /// Decides about a point that comes after so many operations of its change or start.
    fn decide(&mut self, point: Point, key: Point, number: u64) -> Injection {
        let Some(window) = &mut self.window else {
            return Injection::Nothing;
        };
        let record = self.points.entry(key).or_default();
        let may_aim = self.aimed < AIMED_MAX;
        match (window.failure, &point.before) {
            (Some(Failure::Power(planned)), _) => {
                let is_rare = may_aim && record.power_failures < FAILURES_WANTED;
                if is_rare || planned == Some(number) {
                    return window.consider(point, record.power_failures);
                }
                Injection::Nothing
            }
            (Some(Failure::Error), Some(operation)) => {
                let is_rare = may_aim && record.errors < FAILURES_WANTED;
                // A later point of the same commit may have had no error yet.
                let percent = match record.errors {
                    0 if is_rare => 40,
                    _ if is_rare => 10,
                    _ => ERROR_PERCENT * u64::from(number == 0),
                };
                if self.error.is_some() || !window.draw.percent(percent) {
                    return Injection::Nothing;
                }
                self.aimed += u64::from(is_rare);
                record.errors += 1;
                window.failure = None;
                let (injection, what) = draw_error(&mut window.draw, operation);
                self.error = Some(format!("{what} {operation}"));
                injection
            }
            (Some(Failure::Error), None) | (None, _) => Injection::Nothing,
        }
    }
}

impl Window {
    /// Chooses a point if none has failed less often. Each of several equal ones is as likely.
    fn consider(&mut self, point: Point, failures: u64) -> Injection {
        let equals = match &mut self.choice {
            Some(best) if best.failures < failures => return Injection::Nothing,
            Some(best) if best.failures == failures => {
                best.equals += 1;
                best.equals
            }
            Some(_) | None => 1,
        };
        if self.draw.below(equals) > 0 {
            return Injection::Nothing;
        }
        self.choice = Some(Choice {
            point,
            failures,
            equals,
        });
        Injection::Copy
    }
}

impl Injector for FailurePoints {
    fn before(&mut self, operation: String, extent: Extent) -> Injection {
        self.written_bytes += extent.bytes;
        self.operations.entry(generalized(&operation)).or_default();
        self.reach(Some(operation), extent.spans_sectors)
    }
}

fn draw_error(draw: &mut Draw, operation: &str) -> (Injection, &'static str) {
    let needs_space = operation.starts_with("writing") || operation.starts_with("resizing");
    if needs_space && draw.percent(50) {
        (Injection::Fill(draw.below(16)), "a full disk before")
    } else {
        (Injection::Error, "an error in")
    }
}

/// Replaces each word with a digit by `#`, so that numbered files count as one.
fn generalized(operation: &str) -> String {
    let mut text = String::with_capacity(operation.len());
    for part in operation.split_inclusive(|character: char| !character.is_alphanumeric()) {
        let word = part.trim_end_matches(|character: char| !character.is_alphanumeric());
        let has_digit = word.contains(|character: char| character.is_ascii_digit());
        text += if has_digit { "#" } else { word };
        text += &part[word.len()..];
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbered_files_count_as_one() {
        let operation = "renaming `next` to `table-00a7.sst`";
        assert_eq!(generalized(operation), "renaming `next` to `table-#.sst`");
    }

    #[test]
    fn each_point_of_a_commit_fails_before_any_fails_again() {
        let mut points = FailurePoints::default();
        let mut failed = Vec::new();
        for change in 1..=4 {
            points.open(
                Some(100 * change),
                Failure::Power(None),
                Draw::new(change, 0),
            );
            for operation in ["writing `a`", "syncing `a`", "renaming `a` to `b`"] {
                points.before(operation.into(), Extent::default());
            }
            let point = points.close().unwrap();
            assert_eq!(points.changes_wanted(false), Some(100 * RECURRENCES));
            points.count_power_failure(&point);
            assert!(!failed.contains(&point), "{point:?}");
            failed.push(point);
        }
        assert_eq!(points.changes_wanted(false), Some(0));
    }
}
