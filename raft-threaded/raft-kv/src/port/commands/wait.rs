//! `WAIT` and `RAFT.WAIT`: wait until nodes have reached an entry.
//!
//! - `WAIT replicas milliseconds` waits until this many other members have all previous writes on disk. Acknowledged
//!   writes are on a majority anyway. Only the leader knows about further members; any other node replies immediately
//!   with the number that is certain.
//! - `RAFT.WAIT index milliseconds` waits until the state of this node contains an entry, so that a stale read sees a
//!   write made at another node. `RAFT.WAIT 0 0` at that node returns the index to wait for.
//!
//! Both return the progress, which is less than requested after a timeout. A timeout of 0 waits forever.

use std::collections::BTreeMap;

use mio::Token;
use raft_core::{Index, RoleKind, Status, Time};

use crate::parse::{Until, Wait};
use crate::port::connection::Slot;

/// The waiting clients. Each connection waits at most once, because its next command is not processed meanwhile.
#[derive(Debug, Default)]
pub(crate) struct Waits(BTreeMap<Token, Waiting>);

#[derive(Debug)]
struct Waiting {
    slot: Slot,
    wait: Wait,
    /// Set when the condition is checked for the first time.
    begun: Option<Begun>,
}

#[derive(Clone, Copy, Debug)]
struct Begun {
    /// The last committed entry at that time; it covers all previous writes.
    committed: Index,
    deadline: Option<Time>,
}

impl Waits {
    pub(crate) fn begin(&mut self, token: Token, slot: Slot, wait: Wait) {
        let waiting = Waiting {
            slot,
            wait,
            begun: None,
        };
        self.0.insert(token, waiting);
    }

    /// Removes the wait of a closed connection.
    pub(crate) fn forget(&mut self, token: Token) {
        self.0.remove(&token);
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the time of the next timeout.
    pub(crate) fn next_deadline(&self) -> Option<Time> {
        let begun = self.0.values().filter_map(|waiting| waiting.begun);
        begun.filter_map(|begun| begun.deadline).min()
    }

    /// Removes the waits that are over; returns them with their progress.
    pub(crate) fn over(
        &mut self,
        now: Time,
        progress: &Progress,
        is_gone: impl Fn(Token) -> bool,
    ) -> Vec<(Token, Slot, u64)> {
        let mut over = Vec::new();
        self.0.retain(|token, waiting| {
            let begun = *waiting.begun.get_or_insert_with(|| Begun {
                committed: progress.committed,
                deadline: waiting.wait.timeout.map(|timeout| now + timeout),
            });
            let (found, is_enough) = match waiting.wait.until {
                Until::Replicas(wanted) => {
                    let found = progress.replicas(begun.committed);
                    (found, found >= wanted || !progress.leads)
                }
                Until::Applied(index) => (progress.applied.0, progress.applied.0 >= index),
            };
            let is_late = begun.deadline.is_some_and(|deadline| now >= deadline);
            let is_over = is_enough || is_late || is_gone(*token);
            if is_over {
                over.push((*token, waiting.slot, found));
            }
            !is_over
        });
        over
    }
}

/// The progress of the members, as far as this node knows.
#[derive(Clone, Debug, Default)]
pub(crate) struct Progress {
    committed: Index,
    applied: Index,
    leads: bool,
    /// The number of other members that are certain to have all committed entries.
    certain: u64,
    /// The match index of each other member, if this node leads.
    matched: Vec<Index>,
}

impl Progress {
    pub(crate) fn of(status: &Status<'_>) -> Self {
        let configuration = status.configuration;
        // A committed entry is on a majority, which may include this node. A joint configuration has two majorities.
        let halves = [&configuration.voters, &configuration.outgoing];
        let sizes = halves.map(|half| half.iter().count() as u64);
        let smallest = sizes.into_iter().filter(|size| *size > 0).min();
        Self {
            committed: status.commit_index,
            applied: status.last_applied,
            leads: status.role == RoleKind::Leader,
            certain: smallest.unwrap_or(0) / 2,
            matched: status.peers().map(|(_, matched, _)| matched).collect(),
        }
    }

    /// Returns how many other members have this committed entry on disk.
    fn replicas(&self, committed: Index) -> u64 {
        let others = self.matched.iter().filter(|matched| **matched >= committed);
        self.certain.max(others.count() as u64)
    }
}

#[cfg(test)]
mod tests {
    use raft_core::Span;

    use super::*;

    fn leader(committed: u64, matched: &[u64]) -> Progress {
        Progress {
            committed: Index(committed),
            leads: true,
            certain: 1,
            matched: matched.iter().copied().map(Index).collect(),
            ..Progress::default()
        }
    }

    /// Returns what a wait with this timeout replies at each of the given times.
    fn answers(until: Until, millis: u64, moments: &[(u64, Progress)]) -> Vec<Option<u64>> {
        let mut waits = Waits::default();
        let timeout = (millis > 0).then(|| Span::from_millis(millis));
        let wait = Wait { until, timeout };
        waits.begin(Token(7), Slot::default(), wait);
        let over = moments.iter().map(|(at, progress)| {
            let now = Time(0) + Span::from_millis(*at);
            let over = waits.over(now, progress, |_| false);
            over.first().map(|(_, _, found)| *found)
        });
        over.collect()
    }

    #[test]
    fn a_leader_waits_until_replicas_have_earlier_writes() {
        let moments = [
            (0, leader(5, &[5, 4])),
            (1, leader(9, &[9, 4])),
            (2, leader(9, &[9, 5])),
        ];
        assert_eq!(answers(Until::Replicas(1), 0, &moments)[0], Some(1));
        let two = Until::Replicas(2);
        assert_eq!(answers(two, 0, &moments), [None, None, Some(2)]);
        assert_eq!(answers(two, 1, &moments), [None, Some(1), None]);
    }

    #[test]
    fn a_follower_answers_at_once_with_the_known_minimum() {
        let follower = Progress {
            certain: 2,
            ..Progress::default()
        };
        let asked = answers(Until::Replicas(4), 0, &[(0, follower)]);
        assert_eq!(asked, [Some(2)], "three of five have it");
    }

    #[test]
    fn waits_for_an_entry_end_when_applied_or_timed_out() {
        let at = |millis, applied| {
            let applied = Index(applied);
            let progress = Progress {
                applied,
                ..Progress::default()
            };
            (millis, progress)
        };
        let moments = [at(0, 6), at(5, 7), at(6, 8)];
        let eighth = Until::Applied(8);
        assert_eq!(answers(eighth, 0, &moments), [None, None, Some(8)]);
        assert_eq!(answers(eighth, 5, &moments), [None, Some(7), None]);
        assert_eq!(answers(Until::Applied(0), 0, &moments)[0], Some(6));
    }

    /// Clients that waited forever and disconnected once filled the server until it refused new clients.
    #[test]
    fn waits_of_disconnected_clients_end() {
        let mut waits = Waits::default();
        let until = Until::Replicas(9);
        let timeout = None;
        waits.begin(Token(7), Slot::default(), Wait { until, timeout });
        let progress = leader(5, &[5, 5]);
        assert_eq!(waits.over(Time(0), &progress, |_| false), []);
        let over = waits.over(Time(0), &progress, |token| token == Token(7));
        assert_eq!(over, [(Token(7), Slot::default(), 2)]);
        assert!(waits.is_empty());
    }
}
