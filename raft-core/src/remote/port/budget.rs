//! The memory that all clients of a port together may occupy, and the time for which they may leave replies unread.
//!
//! Most clients write a whole pipeline before they read its replies. While replies pile up, the server therefore stores
//! further commands, which takes no more memory than the client sent. Each connection may occupy as much as is still
//! free, so one gets half of the budget, and each of many an equal part.
//!
//! A connection ends with an error if it neither reads nor fits, or reads nothing for too long. If all together exceed
//! the budget nevertheless, or if one waits for memory, idle ones that occupy more than an equal part end, the largest
//! first. So unfinished uploads do not keep others waiting.
//!
//! The port of `raft-kv` for Redis clients uses this, too. A port counts each change of a connection, and when `is_due`, ends the
//! connections that `over` returns.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt::Display;

use crate::collections::sort_by_key;
use crate::{Span, Time};

/// The interval between checks while a client does not read.
const CHECK: Span = Span::from_millis(1_000);
/// The time for which a client may leave its replies unread.
const UNREAD_MAX: Span = Span::from_millis(120_000);
/// The same while the client sends more than fits into its share: it probably waits for the server to read on.
const BLOCKED_MAX: Span = Span::from_millis(5_000);
/// The time for which a connection must be idle before it can be ended because all together exceed the budget.
const IDLE_MIN: Span = Span::from_millis(1_000);
/// The same if another connection waits for memory: longer than a network usually loses messages.
const STALLED_MIN: Span = Span::from_millis(5_000);
/// The time in which a client can read the error that ends its connection.
pub(super) const FAREWELL: Span = Span::from_millis(30_000);

/// The memory of all clients.
#[derive(Debug)]
pub struct Budget {
    bytes_max: usize,
    /// The memory in use.
    bytes: usize,
    /// When to check all connections; `None` while there is no reason.
    check_at: Option<Time>,
    /// The least memory for which any connection has waited since the last check.
    wanted: Option<usize>,
}

/// The state of one connection, as far as it matters here.
#[derive(Clone, Copy, Debug)]
pub struct Use {
    /// The memory that the connection occupies.
    pub bytes: usize,
    /// Since when the client has read nothing, although there are replies for it.
    pub unread: Option<Time>,
    /// Whether the client sends more than fits into its share.
    pub is_blocked: bool,
    /// When anything was last received or sent.
    pub active: Time,
    /// When the connection was ended with an error, if it is still open so that its client can read that.
    pub ended: Option<Time>,
}

/// The reason for which a connection ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Excess {
    /// The client sent too much without reading.
    Pipeline,
    /// The client read nothing for too long.
    Unread,
    /// Other clients need the memory.
    Memory,
    /// The time to read the final error is over.
    Farewell,
}

/// A connection that may be ended to free its memory.
struct Idle<T> {
    name: T,
    bytes: usize,
}

impl Use {
    /// Returns the reason to end a connection that has not been ended yet, if its client has left replies unread for too long.
    fn unread_excess(&self, now: Time) -> Option<Excess> {
        let unread_for = now - self.unread?;
        if unread_for >= UNREAD_MAX {
            Some(Excess::Unread)
        } else if self.is_blocked && unread_for >= BLOCKED_MAX {
            Some(Excess::Pipeline)
        } else {
            None
        }
    }
}

impl Excess {
    /// Returns the words for the client and for the log. `option` names the setting for the memory.
    pub fn describe(self, option: impl Display) -> String {
        const OUTCOME: &str =
            "so the connection ends; the commands without a reply may have been executed";
        match self {
            Self::Pipeline => format!(
                "too many commands were sent while their replies were not read, {OUTCOME}. Read replies while sending, or send \
                 fewer at a time"
            ),
            Self::Unread => format!("the replies were not read for too long, {OUTCOME}"),
            Self::Memory => {
                format!("the memory for the clients of this node is used up ({option}), {OUTCOME}")
            }
            Self::Farewell => format!("the last error was not read, {OUTCOME}"),
        }
    }
}

impl Budget {
    /// Creates a budget of which nothing is in use.
    pub const fn new(bytes_max: usize) -> Self {
        Self {
            bytes_max,
            bytes: 0,
            check_at: None,
            wanted: None,
        }
    }

    /// Returns how much memory a connection may occupy: as much as is still free.
    pub const fn share(&self) -> usize {
        self.bytes_max.saturating_sub(self.bytes)
    }

    /// Returns the memory in use and its limit.
    pub const fn in_use(&self) -> [u64; 2] {
        [self.bytes as u64, self.bytes_max as u64]
    }

    /// Notes that a connection occupies `bytes` instead of `counted`, and updates `counted`. Returns how much it may occupy.
    ///
    /// `needs_watch` tells whether its client leaves replies unread. That, or an exceeded budget, schedules a check.
    pub fn count(
        &mut self,
        counted: &mut usize,
        bytes: usize,
        needs_watch: bool,
        now: Time,
    ) -> usize {
        self.bytes = self.bytes - *counted + bytes;
        *counted = bytes;
        if needs_watch || self.bytes > self.bytes_max {
            self.check_at.get_or_insert(now + CHECK);
        }
        self.share()
    }

    /// Notes that a connection waits until `bytes` of the budget are free. Must be repeated after each check.
    pub fn lack(&mut self, bytes: usize, now: Time) {
        self.wanted = Some(self.wanted.map_or(bytes, |least| least.min(bytes)));
        self.check_at.get_or_insert(now + CHECK);
    }

    /// Notes that no connection waits for memory any more.
    pub const fn lack_nothing(&mut self) {
        self.wanted = None;
    }

    /// Notes that a connection has ended.
    pub const fn release(&mut self, counted: usize) {
        self.bytes -= counted;
    }

    /// Returns when to check all connections.
    pub const fn next_check(&self) -> Option<Time> {
        self.check_at
    }

    /// Returns whether it is time to check all connections, and then clears that time. The next check follows only if
    /// [`Budget::count`] or [`Budget::lack`] finds a reason.
    pub fn is_due(&mut self, now: Time) -> bool {
        let due = self.check_at.is_some_and(|at| now >= at);
        if due {
            self.check_at = None;
        }
        due
    }

    /// Returns the connections to end, with the reason: first those whose time to read is over, then the largest idle ones while
    /// memory is scarce. `uses` has the name and the state of each connection.
    pub fn over<T: Copy>(&mut self, now: Time, uses: &[(T, Use)]) -> Vec<(T, Excess)> {
        // The memory for which a connection waits has to become free, too.
        let wanted = self.wanted.take().unwrap_or(0);
        let target = self.bytes_max.saturating_sub(wanted);
        let idle_min = if self.bytes > self.bytes_max {
            IDLE_MIN
        } else {
            STALLED_MIN
        };

        let mut over = Vec::new();
        let mut idle = Vec::new();
        // The memory in use after the connections in `over` have ended.
        let mut remaining = self.bytes;
        for (name, used) in uses {
            let excess = match used.ended {
                Some(ended) if now - ended >= FAREWELL => Some(Excess::Farewell),
                // Its client still has time to read the error.
                Some(_) => continue,
                None => used.unread_excess(now),
            };
            if let Some(excess) = excess {
                remaining -= used.bytes;
                over.push((*name, excess));
            } else if now - used.active >= idle_min {
                idle.push(Idle {
                    name: *name,
                    bytes: used.bytes,
                });
            }
        }

        // A connection with no more than an equal part is not the cause of the shortage.
        let equal_part = self.bytes_max / uses.len().max(1);
        sort_by_key(&mut idle, |connection| core::cmp::Reverse(connection.bytes));
        for connection in idle {
            if remaining <= target || connection.bytes <= equal_part {
                break;
            }
            remaining -= connection.bytes;
            over.push((connection.name, Excess::Memory));
        }
        over
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Time = Time(1_000_000_000_000);

    /// Does the same as [`over_with`], while no connection waits for memory.
    fn over(of_them: &[(usize, Option<u64>, u64, bool)]) -> Vec<(usize, Excess)> {
        over_with(None, of_them)
    }

    /// Returns the connections that end, of those given by their megabytes, the seconds for which the client has read
    /// nothing, those for which nothing was sent or received, and whether the client sends more than fits. Another one
    /// may wait for memory.
    fn over_with(
        wanted: Option<usize>,
        of_them: &[(usize, Option<u64>, u64, bool)],
    ) -> Vec<(usize, Excess)> {
        let before = |seconds: u64| Time(NOW.0 - seconds * 1_000_000_000);
        let mut budget = Budget::new(100);
        let uses = of_them.iter().enumerate();
        let uses = uses.map(|(name, (bytes, unread, idle, is_blocked))| {
            budget.count(&mut 0, *bytes, false, NOW);
            let used = Use {
                bytes: *bytes,
                unread: unread.map(before),
                is_blocked: *is_blocked,
                active: before(*idle),
                ended: None,
            };
            (name, used)
        });
        let uses: Vec<_> = uses.collect();
        if let Some(wanted) = wanted {
            budget.lack(wanted, NOW);
        }
        budget.over(NOW, &uses)
    }

    #[test]
    fn slow_readers_stay_connected_and_stalled_ones_do_not() {
        assert_eq!(over(&[(90, Some(119), 119, false)]), []);
        assert_eq!(over(&[(1, Some(4), 4, true)]), []);
        let found = over(&[
            (1, Some(5), 0, true),
            (1, None, 900, false),
            (1, Some(120), 0, false),
        ]);
        assert_eq!(found, [(0, Excess::Pipeline), (2, Excess::Unread)]);
    }

    /// While one client exceeded the limit, connections without any memory ended, because only these were idle.
    #[test]
    fn scarce_memory_closes_the_largest_idle_connection() {
        assert_eq!(over(&[(200, None, 0, false), (0, None, 900, false)]), []);
        let found = over(&[
            (40, None, 2, false),
            (90, None, 2, false),
            (30, None, 2, false),
        ]);
        assert_eq!(found, [(1, Excess::Memory)]);
        let found = over(&[(90, Some(5), 5, true), (95, None, 2, false)]);
        assert_eq!(found, [(0, Excess::Pipeline)]);
    }

    /// Regression: unfinished uploads occupied the memory of a port for ten minutes.
    #[test]
    fn stalled_uploads_are_closed_only_if_memory_is_needed() {
        let uploads = [
            (50, None, 5, false),
            (45, None, 5, false),
            (0, None, 0, false),
        ];
        assert_eq!(over(&uploads), []);
        assert_eq!(over_with(Some(5), &uploads), []);
        assert_eq!(over_with(Some(30), &uploads), [(0, Excess::Memory)]);
        let moving = uploads.map(|(bytes, unread, _, blocked)| (bytes, unread, 4, blocked));
        assert_eq!(over_with(Some(30), &moving), []);
    }

    /// No other reason closes it earlier, not even a lack of memory.
    #[test]
    fn a_client_has_thirty_seconds_to_read_the_error_that_ends_its_connection() {
        let over_after = |millis| {
            let mut budget = Budget::new(100);
            budget.count(&mut 0, 200, true, NOW);
            let used = Use {
                bytes: 200,
                unread: Some(Time(0)),
                is_blocked: true,
                active: Time(0),
                ended: Some(NOW),
            };
            budget.over(NOW + Span::from_millis(millis), &[(0, used)])
        };
        assert_eq!(over_after(0), []);
        assert_eq!(over_after(29_999), []);
        assert_eq!(over_after(30_000), [(0, Excess::Farewell)]);
    }
}
