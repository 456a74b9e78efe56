//! Log lines about changes of leader. Every node reports the change as it has seen it.

use std::collections::BTreeMap;

use raft_core::collections::map_of;
use raft_core::{
    HandOverReason, Index, LeaderChange, LeaderChangeReason, Member, NodeId, Span, Term, Time,
    TransferCause,
};
use tracing::{debug, info, warn};

use super::{Reporter, View};
use crate::log_limit::LogLimit;
use crate::runtime::report::diagnosis::{troubles, why_no_leader, writes_fail};

/// An ongoing time in which clients are not served: without a leader, or with one that cannot write.
#[derive(Debug, Default)]
pub(crate) struct Outage {
    /// When the last leader was lost, or missed for the first time; `None` while there is one.
    since: Option<Time>,
    told: LogLimit,
    /// The reason why writes fail although there is a leader, as logged.
    writes_fail: Option<String>,
    /// A change of this reason, and when it was found. It is logged if it lasts.
    changed: Option<(Option<String>, Time)>,
    /// When to look for reasons again.
    pub(super) check_at: Time,
    /// The last entry of the log when the leader was found. It may be the leader's or not.
    found_at: Option<Index>,
    /// The commit index, and since when later entries of the leader wait to be committed.
    uncommitted: Option<(Index, Time)>,
}

/// Election timeouts without a leader after which the reason is logged. Most elections take one or two.
const OUTAGE_TIMEOUTS: u64 = 4;
/// The minimum time between two looks for reasons. Heartbeats and elections wake the thread more often.
const LOOK_INTERVAL: Span = Span::from_millis(250);
/// The time after which a change is logged. It takes less to connect again, or to notice that a leader is lost.
const LASTS: Span = Span::from_millis(1_000);
/// The time without a newly committed entry after which writes are said to fail.
const STUCK: Span = Span::from_millis(2_000);

impl Outage {
    /// Records that a leader was found or lost.
    fn note(&mut self, has_leader: bool, now: Time) {
        if !has_leader {
            self.since.get_or_insert(now);
        } else if self.since.is_some() {
            *self = Self::default();
        }
    }

    /// Records why writes fail, if they do. Returns whether that is to be logged.
    fn note_writes(&mut self, why: Option<String>, now: Time) -> bool {
        let before = self.changed.take();
        if why == self.writes_fail {
            return false;
        }
        let since = before.filter(|(before, _)| *before == why);
        let since = since.map_or(now, |(_, since)| since);
        let lasts = now >= since + LASTS;
        if lasts {
            self.writes_fail = why;
        } else {
            self.changed = Some((why, since));
        }
        lasts
    }

    /// Records which entries are committed.
    fn note_commits(&mut self, commit: Index, last: Index, now: Time) {
        let found_at = *self.found_at.get_or_insert(last);
        let before = self.uncommitted.filter(|(before, _)| *before == commit);
        let waits = last > commit.max(found_at);
        self.uncommitted = waits.then(|| before.unwrap_or((commit, now)));
    }

    /// Returns why writes fail although there is a leader, if that lasts.
    pub(crate) fn writes_fail(&self) -> Option<&str> {
        let has_leader = self.since.is_none();
        self.writes_fail.as_deref().filter(|_| has_leader)
    }

    /// Returns whether entries have waited for long, and no other one was committed meanwhile.
    fn is_stuck(&self, now: Time) -> bool {
        self.uncommitted
            .is_some_and(|(_, since)| now >= since + STUCK)
    }

    /// Returns whether there has been no leader for longer than is usual.
    fn lasts(&self, usual: Span, now: Time) -> bool {
        self.since.is_some_and(|since| now >= since + usual)
    }
}

/// How often the same leader is found again before that is no longer logged each time.
const FLAPPING: u32 = 3;
/// The time after which it is logged again.
const FLAPPING_QUIET: Span = Span::from_millis(600_000);
/// The time without a leader that is logged until then.
const FLAPPING_OUTAGE: Span = Span::from_millis(15_000);

/// Contact with a leader that is lost and found again, as over a bad link.
#[derive(Debug, Default)]
pub(crate) struct Flapping {
    /// The term and the leader.
    of: Option<(u64, u64)>,
    since: Time,
    found: u32,
}

impl Flapping {
    fn is_quiet(&self, now: Time) -> bool {
        self.found >= FLAPPING && now < self.since + FLAPPING_QUIET
    }

    /// Records a leader, or that there is none. Returns how often the same leader was found again.
    fn note(&mut self, term: u64, leader: Option<u64>, now: Time) -> u32 {
        if now >= self.since + FLAPPING_QUIET {
            *self = Self::default();
        }
        let Some(leader) = leader else {
            return self.found;
        };
        let of = Some((term, leader));
        if self.of != of {
            *self = Self {
                of,
                since: now,
                found: 0,
            };
            return 0;
        }
        self.found += 1;
        if self.found == FLAPPING {
            self.since = now;
        }
        self.found
    }
}

impl Reporter {
    /// Logs why there is no leader if that lasts, or why writes fail, and again when the reason changes.
    pub(super) fn note_outage(&mut self, view: &View<'_>) {
        let now = view.now;
        if now < self.outage.check_at {
            return;
        }
        let status = &view.status;
        let outage = &mut self.outage;
        outage.note(status.leader.is_some(), now);
        outage.check_at = now + LOOK_INTERVAL;
        if status.leader.is_some() {
            outage.note_commits(status.commit_index, status.last.index, now);
            let why = writes_fail(status, view.transport, outage.is_stuck(now));
            if outage.note_writes(why, now) {
                match &outage.writes_fail {
                    Some(why) => warn!("writes fail: {why}"),
                    None => info!("writes succeed again"),
                }
            }
            return;
        }
        let mut usual = Span(OUTAGE_TIMEOUTS * self.election_timeout.0);
        if self.flapping.is_quiet(now) {
            usual = usual.max(FLAPPING_OUTAGE);
        }
        if !outage.lasts(usual, now) {
            return;
        }
        let troubles = troubles(status, view.transport, now);
        if let Some(why) = why_no_leader(status, &troubles)
            && outage.told.allows(None, why.clone(), now)
        {
            warn!("no leader: {why}");
        }
    }

    /// Logs that this node has found or lost a leader. The reason is logged for each change, but not when the same
    /// leader is heard again.
    pub(super) fn leader_changed(&mut self, view: &View<'_>, term: Term, leader: Option<Member>) {
        self.outage.note(leader.is_some(), view.now);
        let status = &view.status;
        let own = status.identity.member.node;
        let leader = leader.map(|leader| leader.node);
        let change = status.leader_change.filter(|change| change.to == leader);
        let term = term.0;
        let leader = leader.map(|leader| leader.0);
        let title = leader.map_or("no leader", |_| "leader");
        let changes = &self.leader_changes;
        let (before, reason) = match change.filter(|change| changes.is_news(change)) {
            Some(change) => {
                let (kind, reason) = self.explain_change_of_leader(view, change, own);
                let before = change.from.0;
                let change = change.clone();
                self.leader_changes.add(change, kind, reason.clone());
                (Some(before), Some(reason))
            }
            // The first leader since the start.
            None if changes.last.is_none() && status.leader_change.is_none() => {
                (None, Some(format!("node {own} has started")))
            }
            None => {
                let again = |leader| format!("node {own} hears from node {leader} again");
                (leader, leader.map(again))
            }
        };
        let reason = reason.as_deref();
        let found = self.flapping.note(term, leader, view.now);
        if found < FLAPPING {
            info!(term, leader, before, reason, "{title}");
        } else {
            debug!(term, leader, before, reason, "{title}");
        }
        if found == FLAPPING && leader.is_some() {
            warn!(
                leader,
                "contact with the leader is lost again and again: check the network between both nodes; for ten minutes, only \
                 the debug log has details"
            );
        }
    }

    /// Returns the reason for a change in a word and in a sentence. This server knows more than the node.
    fn explain_change_of_leader(
        &self,
        view: &View<'_>,
        change: &LeaderChange,
        own: NodeId,
    ) -> (&'static str, String) {
        let from = change.from;
        let changes = &self.leader_changes;
        let is_own = from == own;
        if is_own && changes.is_stopping || !is_own && view.transport.is_stopping(from) {
            return ("stopping", format!("node {from} was stopping"));
        }
        let kind = kind(&change.reason);
        let mut reason = change.explain(own);
        if let (LeaderChangeReason::Delayed(late), Some(busy)) = (&change.reason, &self.busy)
            && busy.explains(change.at, *late)
        {
            reason = format!("{reason}: {busy}");
        }
        (kind, reason)
    }
}

/// The reasons in a word. The metrics have all of them from the start, because a counter that appears with its first event
/// hides it from programs that look at differences.
const REASONS: [&str; 16] = [
    "delayed",
    "disk_full",
    "disk_stalled",
    "election",
    "ended",
    "left",
    "lost_messages",
    "machine",
    "no_majority",
    "ordered",
    "other",
    "priority",
    "removed",
    "silence",
    "stopping",
    "transferred",
];

/// The changes of leader that were logged.
#[derive(Debug)]
pub(crate) struct LeaderChanges {
    /// The last one, with its reason.
    last: Option<(LeaderChange, String)>,
    /// Their number by reason.
    pub(crate) counts: BTreeMap<&'static str, u64>,
    /// Whether this node transfers its leadership because it is stopping.
    pub(crate) is_stopping: bool,
}

impl Default for LeaderChanges {
    fn default() -> Self {
        Self {
            last: None,
            counts: map_of(REASONS.map(|reason| (reason, 0))),
            is_stopping: false,
        }
    }
}

impl LeaderChanges {
    /// Returns whether a change was not logged yet. When the same leader is heard again, the last change is an earlier one.
    fn is_news(&self, change: &LeaderChange) -> bool {
        let last = self.last.as_ref();
        last.is_none_or(|(last, _)| {
            change.at > last.at || (change.at == last.at && change.to != last.to)
        })
    }

    fn add(&mut self, change: LeaderChange, kind: &'static str, reason: String) {
        if change.to.is_some() {
            *self.counts.entry(kind).or_default() += 1;
        }
        self.last = Some((change, reason));
    }

    /// Returns the reason for a change as it was logged.
    pub(crate) fn reason_of(&self, change: &LeaderChange) -> Option<&str> {
        let last = self.last.as_ref().filter(|(last, _)| last.at == change.at);
        last.map(|(_, reason)| &**reason)
    }
}

/// Returns the reason in a word.
const fn kind(reason: &LeaderChangeReason) -> &'static str {
    match reason {
        LeaderChangeReason::Silence(_) => "silence",
        LeaderChangeReason::LeaderDown => "ended",
        LeaderChangeReason::NoMajority { .. } => "no_majority",
        LeaderChangeReason::Delayed(_) => "delayed",
        LeaderChangeReason::Transferred(cause) => match cause {
            TransferCause::Requested(_) | TransferCause::StepDown(_) => "ordered",
            TransferCause::HandOver(reason) => match reason {
                HandOverReason::Priority => "priority",
                HandOverReason::DiskStalled => "disk_stalled",
                HandOverReason::DiskFull => "disk_full",
            },
            TransferCause::Removed => "removed",
            TransferCause::WrongState => "wrong_state",
            TransferCause::MachineHangs | TransferCause::Loading => "machine",
            TransferCause::LostMessages => "lost_messages",
            TransferCause::SlowDisk => "disk_slow",
            TransferCause::Unknown => "transferred",
            _ => "other",
        },
        LeaderChangeReason::Campaign => "ordered",
        LeaderChangeReason::Left => "left",
        LeaderChangeReason::LaterTerm(_) => "election",
        _ => "other",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Regression: a new leader was noticed late, or not at all. After the next loss, the time without a leader seemed long,
    /// and a line said that there was none.
    #[test]
    fn the_time_without_a_leader_restarts_with_each_loss() {
        let usual = Span::from_millis(4_000);
        let at = |millis| Time(0) + Span::from_millis(millis);
        let mut outage = Outage::default();
        outage.note(false, at(0));
        outage.note(false, at(3_000));
        assert!(!outage.lasts(usual, at(3_999)));
        assert!(outage.lasts(usual, at(4_000)));
        outage.note(true, at(4_100));
        outage.note(false, at(9_000));
        assert!(!outage.lasts(usual, at(9_100)));
        assert!(outage.lasts(usual, at(13_000)));
    }

    /// Regression: a bad link caused 16,000 lines an hour.
    #[test]
    fn a_leader_that_is_found_again_and_again_is_counted_for_ten_minutes() {
        let mut flapping = Flapping::default();
        let mut find = |term, leader, second: u64| {
            let now = Time(0) + Span::from_millis(second * 1_000);
            let before = flapping.note(term, None, now);
            (before, flapping.note(term, Some(leader), now))
        };
        let found = [find(1, 2, 0), find(1, 2, 1), find(1, 2, 2), find(1, 2, 3)];
        assert_eq!(found, [(0, 0), (0, 1), (1, 2), (2, FLAPPING)]);
        assert_eq!(find(1, 2, 602), (3, 4));
        assert_eq!(find(1, 2, 603), (0, 0), "ten minutes later");
        assert_eq!(find(1, 2, 604), (0, 1));
        assert_eq!(find(2, 2, 605), (1, 0), "a new term");
        assert_eq!(find(2, 3, 606), (0, 0), "another leader");
    }

    /// A node that waits for a snapshot has old entries that it does not know to be committed.
    #[test]
    fn writes_are_stuck_if_new_entries_wait_and_none_is_committed() {
        let mut outage = Outage::default();
        for (millis, commit, last, expected) in [
            (0, 3, 5, false),
            (8_999, 3, 5, false),
            (9_000, 5, 6, false),
            (10_900, 5, 7, false),
            (11_000, 5, 7, true),
            (11_001, 6, 7, false),
            (13_000, 6, 7, false),
            (13_001, 6, 7, true),
            (13_002, 7, 7, false),
        ] {
            let now = Time(0) + Span::from_millis(millis);
            outage.note_commits(Index(commit), Index(last), now);
            assert_eq!(outage.is_stuck(now), expected, "after {millis} ms");
        }
    }

    #[test]
    fn only_lasting_reasons_are_logged() {
        let mut outage = Outage::default();
        let full = || Some("the disk is full".to_string());
        let lost = || Some("the leader cannot be reached".to_string());
        let found = [
            (0, lost(), false),
            (250, None, false),
            (500, full(), false),
            (750, lost(), false),
            (1_000, full(), false),
            (1_750, full(), false),
            (2_000, full(), true),
            (2_250, full(), false),
            (2_500, None, false),
            (3_500, None, true),
        ];
        for (millis, why, expected) in found {
            let now = Time(0) + Span::from_millis(millis);
            assert_eq!(outage.note_writes(why, now), expected, "after {millis} ms");
        }
    }
}
