//! The log of slow commands: `SLOWLOG`, and a line in the log of the node.
//!
//! Here, the duration of a command is the time from its arrival to its reply, which includes the wait for other nodes
//! and for disks. Commands that this node answers alone are never slow, so no password is kept.

use std::collections::VecDeque;
use std::net::SocketAddr;

use bytes::Bytes;
use raft_core::{DiskHealth, Span, Status, Term, Time};
use raft_threaded::os::clock::since_1970;
use tracing::warn;

use crate::parse::table::{is, shown, syntax};
use crate::resp::Reply;
use crate::store::parse_number;

/// The maximum number of words that are kept of a command, as in Redis.
const WORDS_MAX: usize = 32;
/// The maximum length that is kept of a word, as in Redis.
const WORD_BYTES_MAX: usize = 128;
/// The memory that is kept for the words of later commands.
const KEPT_BYTES: usize = 4 << 10;
/// The maximum number of commands in the log, as in Redis.
const ENTRIES_MAX: usize = 128;
/// The maximum number of lines in the log of the node that follow each other without a pause.
const REPORTS_MAX: u64 = 5;
/// The time after which there can be one more.
const REPORT_INTERVAL: Span = Span::from_millis(10_000);

/// The words of commands without a reply, shortened and stored one after another.
///
/// Every command is noted, and hardly any is slow. So this only copies bytes, and forgetting them moves a number.
#[derive(Debug, Default)]
pub(crate) struct Notes {
    stored: Vec<u8>,
    /// The number of forgotten bytes at the start.
    forgotten: usize,
}

impl Notes {
    /// Stores the words of a command; returns the number of bytes that they take.
    pub(crate) fn push(&mut self, words: &[Bytes]) -> usize {
        let before = self.stored.len();
        let kept = if words.len() > WORDS_MAX {
            WORDS_MAX - 1
        } else {
            words.len()
        };
        for word in &words[..kept] {
            self.push_word(word, word.len().saturating_sub(WORD_BYTES_MAX));
        }
        if kept < words.len() {
            self.push_word(&[], words.len() - kept);
        }
        self.stored.len() - before
    }

    /// Stores the start of a word, and how much is missing.
    fn push_word(&mut self, word: &[u8], missing: usize) {
        let word = &word[..word.len().min(WORD_BYTES_MAX)];
        let missing = u32::try_from(missing).unwrap_or(u32::MAX);
        let [a, b, c, d] = missing.to_le_bytes();
        let length = word.len().to_le_bytes()[0];
        self.stored.extend_from_slice(&[length, a, b, c, d]);
        self.stored.extend_from_slice(word);
    }

    pub(crate) const fn bytes(&self) -> usize {
        self.stored.len()
    }

    /// Removes the first bytes.
    pub(crate) fn forget(&mut self, bytes: usize) {
        self.forgotten += bytes;
        if self.forgotten == self.stored.len() {
            self.stored.clear();
            self.forgotten = 0;
        } else if self.forgotten > KEPT_BYTES.max(self.stored.len() / 2) {
            self.stored.drain(..self.forgotten);
            self.forgotten = 0;
        }
    }

    /// Releases memory that is rarely needed.
    pub(crate) fn shrink(&mut self) {
        self.stored.shrink_to(KEPT_BYTES);
    }

    /// Returns the words that were stored in these bytes, with the texts of Redis for what is missing.
    pub(crate) fn words(&self, start: usize, bytes: usize) -> Vec<Bytes> {
        let mut words = Vec::new();
        let mut rest = &self.stored[self.forgotten + start..][..bytes];
        while let Some(([length, missing @ ..], after)) = rest.split_first_chunk::<5>() {
            let (word, after) = after.split_at(usize::from(*length));
            rest = after;
            let missing = u32::from_le_bytes(*missing);
            words.push(if missing == 0 {
                Bytes::copy_from_slice(word)
            } else if word.is_empty() {
                format!("... ({missing} more arguments)").into()
            } else {
                let more = format!("... ({missing} more bytes)");
                [word, more.as_bytes()].concat().into()
            });
        }
        words
    }
}

/// The slow commands since the start or the last `SLOWLOG RESET`.
#[derive(Debug, Default)]
pub(crate) struct SlowLog {
    /// The duration from which a command is slow.
    slow: Span,
    /// The start of this round.
    pub(crate) now: Time,
    /// The latest commands, the newest first.
    entries: VecDeque<Entry>,
    next_id: i64,
    /// The number of commands that the log of the node does not mention yet.
    unreported: u64,
    /// Each line in the log of the node moves this time on by an interval.
    reported_until: Time,
    /// The id of the newest command, and what it had waited for when it was new.
    explained: Option<(i64, Option<&'static str>)>,
    term: Term,
    /// When the term last changed.
    elected: Time,
}

#[derive(Debug)]
struct Entry {
    id: i64,
    /// The seconds since 1970.
    at: u64,
    begun: Time,
    took: Span,
    words: Vec<Bytes>,
    client: SocketAddr,
    name: Bytes,
}

impl Entry {
    /// Returns how long ago the command got its reply.
    const fn seconds_ago(&self, now: Time) -> u64 {
        now.0.saturating_sub(self.begun.0 + self.took.0) / 1_000_000_000
    }
}

impl SlowLog {
    pub(crate) fn new(slow: Span, now: Time) -> Self {
        Self {
            slow,
            now,
            ..Self::default()
        }
    }

    /// Whether a command that arrived at this time is slow.
    pub(crate) fn is_slow(&self, begun: Time) -> bool {
        self.now - begun >= self.slow
    }

    /// Adds a command that has its reply now.
    pub(crate) fn add(
        &mut self,
        begun: Time,
        words: impl FnOnce() -> Vec<Bytes>,
        client: SocketAddr,
        name: &[u8],
    ) {
        self.unreported += 1;
        let entries = self.entries.iter();
        let same_round = entries.take_while(|entry| entry.begun + entry.took == self.now);
        if same_round.count() == ENTRIES_MAX {
            // After a pause, thousands of commands are slow. Their replies must not wait for this log.
            return;
        }
        self.entries.truncate(ENTRIES_MAX - 1);
        self.entries.push_front(Entry {
            id: self.next_id,
            at: since_1970().as_secs(),
            begun,
            took: self.now - begun,
            words: words(),
            client,
            name: Bytes::copy_from_slice(name),
        });
        self.next_id += 1;
    }

    /// Returns whether the log of the node may have another line now, and counts it.
    fn may_report(&mut self) -> bool {
        let ahead = Span((REPORTS_MAX - 1) * REPORT_INTERVAL.0);
        let may_report = self.reported_until <= self.now + ahead;
        if may_report {
            self.reported_until = self.reported_until.max(self.now) + REPORT_INTERVAL;
        }
        may_report
    }

    /// Mentions the newest slow command in the log of the node: at once, unless there were many lines lately. A later line
    /// has the age of the command.
    pub(crate) fn report(&mut self, status: &Status<'_>) {
        if status.term != self.term {
            self.term = status.term;
            self.elected = self.now;
        }
        if self.unreported == 0 {
            return;
        }
        // The line may come later, when the cause is over.
        self.explain(status);
        if !self.may_report() {
            return;
        }
        let (Some(entry), Some((_, waited_for))) = (self.entries.front(), self.explained) else {
            return;
        };
        let name = entry.words.first().map(shown).unwrap_or_default();
        let millis = entry.took.0 / 1_000_000;
        let client = entry.client;
        let others = self.unreported - 1;
        let seconds_ago = entry.seconds_ago(self.now);
        warn!(command = %name, millis, seconds_ago, %client, waited_for, others, "slow command; SLOWLOG GET shows the latest ones");
        self.unreported = 0;
    }

    /// Finds out what the newest command has waited for.
    fn explain(&mut self, status: &Status<'_>) {
        let newest = self.entries.front().map(|entry| (entry.id, entry.begun));
        let known = self.explained.map(|(id, _)| id);
        if let Some((id, begun)) = newest.filter(|(id, _)| Some(*id) != known) {
            self.explained = Some((id, self.cause(status, begun)));
        }
    }

    /// Returns what a command has waited for that got its reply just now.
    fn cause(&self, status: &Status<'_>, begun: Time) -> Option<&'static str> {
        match status.disk {
            DiskHealth::Stalled => Some("the disk of this node"),
            DiskHealth::Full => Some("space on the disk of this node"),
            DiskHealth::Healthy if status.leader.is_none() => Some("a leader"),
            DiskHealth::Healthy if self.elected >= begun => Some("the election of a leader"),
            DiskHealth::Healthy => None,
        }
    }

    /// Executes `SLOWLOG`.
    pub(crate) fn answer(&mut self, words: &[Bytes]) -> Reply {
        match words {
            [sub] if is(sub, "GET") => self.get(10),
            [sub, count] if is(sub, "GET") => match parse_number(count) {
                Some(-1) => self.get(usize::MAX),
                Some(count @ 0..) => self.get(usize::try_from(count).unwrap_or(usize::MAX)),
                Some(_) | None => {
                    let error = "ERR count should be greater than or equal to -1";
                    Reply::Error(error.to_string())
                }
            },
            [sub] if is(sub, "LEN") => Reply::number(self.entries.len()),
            [sub] if is(sub, "RESET") => {
                self.entries.clear();
                self.unreported = 0;
                Reply::OK
            }
            _ => Reply::Error(syntax()),
        }
    }

    fn get(&self, count: usize) -> Reply {
        let entries = self.entries.iter().take(count).map(|entry| {
            Reply::Array(vec![
                Reply::Integer(entry.id),
                Reply::number(entry.at),
                Reply::number(entry.took.0 / 1_000),
                Reply::of_words(&entry.words),
                Reply::text(entry.client.to_string()),
                Reply::Bulk(entry.name.clone()),
            ])
        });
        Reply::Array(entries.collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn kept(words: &[Bytes]) -> Vec<Bytes> {
        let mut notes = Notes::default();
        let before = notes.push(&["earlier".into()]);
        let bytes = notes.push(words);
        notes.push(&["later".into()]);
        notes.forget(before - 3);
        notes.words(3, bytes)
    }

    /// Regression: after a slow command, the next one was logged up to ten seconds late.
    #[test]
    fn slow_commands_are_logged_at_once_unless_there_are_many() {
        let mut slow = SlowLog::new(Span(0), Time(0));
        let mut logged = (0..40).filter(|second| {
            slow.now = Time(0) + Span::from_millis(second * 1_000);
            slow.may_report()
        });
        let first: Vec<u64> = logged.by_ref().take(5).collect();
        assert_eq!(first, [0, 1, 2, 3, 4]);
        assert_eq!(logged.collect::<Vec<_>>(), [10, 20, 30]);
    }

    /// Regression: a line came eight seconds after the command, and stood beside events that had not caused it.
    #[test]
    fn a_late_log_line_states_the_age_of_the_command() {
        let mut slow = SlowLog::new(Span(0), Time(0) + Span::from_millis(300));
        let client = SocketAddr::from(([127, 0, 0, 1], 1));
        slow.add(Time(0), Vec::new, client, &Bytes::new());
        let ago = |millis| {
            let entry = slow.entries.front();
            entry.map(|entry| entry.seconds_ago(Time(0) + Span::from_millis(millis)))
        };
        assert_eq!((ago(300), ago(8_400)), (Some(0), Some(8)));
    }

    #[test]
    fn commands_are_shortened_as_in_redis() {
        let longest = "v".repeat(128).into();
        let short = ["SET".into(), "k".into(), Bytes::new(), longest];
        assert_eq!(kept(&short), short);
        assert_eq!(kept(&vec!["k".into(); 32]).len(), 32);
        let long = kept(&vec!["k".into(); 40]);
        assert_eq!(long.len(), 32);
        assert_eq!(long[31], "... (9 more arguments)");
        let long = kept(&["v".repeat(130).into()]);
        assert_eq!(long, ["v".repeat(128) + "... (2 more bytes)"]);
    }
}
