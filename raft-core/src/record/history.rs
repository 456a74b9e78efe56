//! The history of a node: its notable events in a text that people and later versions can read.
//!
//! A file begins with the line `raft-history 1 node ID`. Each further line is a [`Note`]: its time in UTC, its length in
//! milliseconds, its count, its kind and its text.
//!
//! ```text
//! 2026-12-22T14:02:11.123Z 5200 17 failed there is no majority
//! ```
//!
//! Invariant: a line that is cut or damaged costs only itself. Later versions may add kinds without another version.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::fmt;

use super::RecordingError;
use crate::primitives::{NodeId, Span, Time};

const MAGIC: &str = "raft-history ";
const FORMAT: &str = "1";
/// The maximum length of a note's text in a file.
const TEXT_BYTES_MAX: usize = 240;
const MILLISECOND: u64 = 1_000_000;
/// The lengths of the months, unless it is a leap year.
const DAYS: [u64; 12] = [31, 28, 31, 30, 31, 30, 31, 31, 30, 31, 30, 31];

/// The kind of a note.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Kind {
    /// The node has started.
    Started,
    /// The node has stopped.
    Stopped,
    /// The process ended without a stop. The time is the last one at which it is known to have run.
    Ended,
    /// The process was still running when the history was copied.
    Running,
    /// Since this time, the node has no leader or its writes fail.
    Outage,
    /// Such a period, which has ended.
    Recovered,
    /// A change of leader. The text names it before its first colon, in the same words at all nodes.
    Leader,
    /// The same, from a node that does not know the cause.
    LeaderHeard,
    /// The configuration at a start, or a new configuration or cluster, in the same words at all nodes.
    Members,
    /// Requests have failed.
    Failed,
    /// The disk stalls, is full, or works again.
    Disk,
    /// An order of an operator, or its result.
    Order,
    /// Anything else, such as an alert, a slow call of the state machine, or a file that was dropped.
    Remark,
    /// Clients were refused for a cause that may be their own, such as a wrong password.
    Refused,
    /// Notes about this period are missing, or the process was paused and could make none.
    Gap,
    /// A client has ordered the removal of all data, or that has happened.
    Erased,
    /// The process was not running when the history was copied.
    Down,
}

const NAMES: [(Kind, &str); 17] = [
    (Kind::Started, "started"),
    (Kind::Stopped, "stopped"),
    (Kind::Ended, "ended"),
    (Kind::Running, "running"),
    (Kind::Outage, "outage"),
    (Kind::Recovered, "recovered"),
    (Kind::Leader, "leader"),
    (Kind::LeaderHeard, "leader-heard"),
    (Kind::Members, "members"),
    (Kind::Failed, "failed"),
    (Kind::Disk, "disk"),
    (Kind::Order, "order"),
    (Kind::Remark, "remark"),
    (Kind::Refused, "refused"),
    (Kind::Gap, "gap"),
    (Kind::Erased, "erased"),
    (Kind::Down, "down"),
];

/// An event, or its repetitions. `Display` gives its line, without the end.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Note {
    /// When it began: in a file, in nanoseconds since 1970.
    pub at: Time,
    /// The time until it ended, or until its last repetition.
    pub length: Span,
    /// How often it happened.
    pub count: u64,
    /// Its kind.
    pub kind: Kind,
    /// A description for operators.
    pub text: String,
}

impl Note {
    /// Creates the note of a single moment.
    #[must_use]
    pub fn new(at: Time, kind: Kind, text: impl Into<String>) -> Self {
        Self {
            at,
            length: Span(0),
            count: 1,
            kind,
            text: text.into(),
        }
    }

    /// Counts later repetitions of the same event, and extends the note to their end.
    pub fn add_repetitions(&mut self, later: &Self) {
        self.length = self.length.max((later.at + later.length) - self.at);
        self.count = self.count.saturating_add(later.count);
    }

    /// Reads one line of a file. Returns `None` if it ends before its kind, or if its time, length or count cannot be read.
    /// Other damage is not noticed.
    fn parse(line: &str) -> Option<Self> {
        let mut fields = line.splitn(5, ' ');
        let at = Calendar::parse(fields.next()?)?.0;
        let length = fields.next()?.parse::<u32>().ok()?;
        let count = fields.next()?.parse().ok()?;
        let name = fields.next()?;
        // A kind of a later version counts as a remark.
        let kind = NAMES.iter().find(|(_, known)| *known == name);
        Some(Self {
            at,
            length: Span::from_millis(length.into()),
            count,
            kind: kind.map_or(Kind::Remark, |(kind, _)| *kind),
            text: fields.next().unwrap_or_default().to_string(),
        })
    }
}

impl fmt::Display for Note {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = NAMES.iter().find(|(kind, _)| *kind == self.kind);
        let name = name.map_or("", |(_, name)| name);
        let millis = u32::try_from(self.length.0 / MILLISECOND).unwrap_or(u32::MAX);

        // The text is cut, and must not break its line.
        let letters = self.text.char_indices();
        let letters = letters.take_while(|(place, _)| *place < TEXT_BYTES_MAX);
        let letters = letters.map(|(_, letter)| if letter.is_control() { ' ' } else { letter });
        let text = String::from_iter(letters);

        let at = Calendar(self.at);
        write!(f, "{at:#} {millis} {} {name} {text}", self.count)
    }
}

/// The notes of one node, in the order in which they were written.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct History {
    /// The node.
    pub node: NodeId,
    /// Its notes.
    pub notes: Vec<Note>,
}

impl History {
    /// Returns the first line of a file, with its end.
    #[must_use]
    pub fn header(node: NodeId) -> String {
        format!("{MAGIC}{FORMAT} node {node}\n")
    }

    /// Reads a file, or several of one node that follow each other. It skips lines that are no notes.
    ///
    /// # Errors
    ///
    /// If the file is something else, or has a later format.
    pub fn read(file: &[u8]) -> Result<Self, RecordingError> {
        let text = String::from_utf8_lossy(file);
        let mut lines = text.trim_start_matches('\u{feff}').lines();
        let header = lines.next().and_then(|line| line.strip_prefix(MAGIC));
        let header = header.and_then(|line| line.split_once(" node "));
        let (format, node) = header.ok_or(RecordingError::Foreign)?;
        if format != FORMAT {
            let [found, own] =
                [format, FORMAT].map(|format| format!("format {format} of the history"));
            return Err(RecordingError::Version { found, own });
        }
        Ok(Self {
            node: NodeId(node.parse().map_err(|_| RecordingError::Foreign)?),
            notes: lines.filter_map(Note::parse).collect(),
        })
    }
}

/// Nanoseconds since 1970 as date and time in UTC: `2026-12-22 14:02:11.123`. The alternate form is that of RFC 3339.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Calendar(pub Time);

/// A month of the calendar.
#[derive(Default)]
struct Month {
    year: u64,
    /// 1 for January.
    number: u64,
    days: u64,
}

/// Returns all months from January 1970 to the end of 2554, the last year that a [`Time`] reaches.
fn months() -> impl Iterator<Item = Month> {
    (1970..2555).flat_map(|year: u64| {
        let is_leap =
            year.is_multiple_of(4) && (!year.is_multiple_of(100) || year.is_multiple_of(400));
        (1..).zip(DAYS).map(move |(number, days)| Month {
            year,
            number,
            days: days + u64::from(is_leap && number == 2),
        })
    })
}

/// Returns the month that contains the day with this number since 1970, and the number of the day in it. Both count from 0.
fn month_of(mut day: u64) -> (Month, u64) {
    for month in months() {
        if day < month.days {
            return (month, day);
        }
        day -= month.days;
    }
    (Month::default(), day)
}

impl Calendar {
    /// Reads the alternate form: seven numbers and a `Z`. It checks neither which separator stands where nor the ranges of the
    /// numbers, apart from day 0. Returns `None` for a time of 2^63 nanoseconds or more.
    fn parse(text: &str) -> Option<Self> {
        let fields = text.strip_suffix('Z')?.split(['-', 'T', ':', '.']);
        let number = |field: &str| field.parse::<u16>().ok().map(u64::from);
        let fields: Option<Vec<u64>> = fields.map(number).collect();
        let [year, month, day, hour, minute, second, milli] = fields?.try_into().ok()?;

        let before = months().take_while(|earlier| (earlier.year, earlier.number) < (year, month));
        let days = before.map(|earlier| earlier.days).sum::<u64>() + day.checked_sub(1)?;
        let millis = (((days * 24 + hour) * 60 + minute) * 60 + second) * 1_000 + milli;
        let nanos = millis.checked_mul(MILLISECOND)?;
        (nanos < 1 << 63).then_some(Self(Time(nanos)))
    }
}

impl fmt::Display for Calendar {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self(Time(nanos)) = *self;
        let millis = nanos / MILLISECOND;
        let seconds = millis / 1_000;

        let (month, day) = month_of(seconds / 86_400);
        let hour = seconds / 3_600 % 24;
        let minute = seconds / 60 % 60;
        let second = seconds % 60;
        let milli = millis % 1_000;
        let between = if f.alternate() { 'T' } else { ' ' };
        let zone = if f.alternate() { "Z" } else { "" };
        write!(
            f,
            "{}-{:02}-{:02}{between}{hour:02}:{minute:02}:{second:02}.{milli:03}{zone}",
            month.year,
            month.number,
            day + 1
        )
    }
}
