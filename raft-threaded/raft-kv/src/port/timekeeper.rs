//! Reports this node's calendar, and holds requests back while the clock of the keys is behind.
//!
//! Read first: `store/calendar.rs`.
//!
//! Requests wait here, instead of in the replica, while there is no leader. After an election they
//! wait until the voters have counted the time without one. A write with a lifetime also waits
//! until the voters have anchors, so that an outage can follow its reply at once.
//!
//! Invariant: requests keep their order. Each waits for the request timeout at most. They pass
//! with a clock that is behind only while the leader answers reads, and brings no time all the same.

use std::collections::VecDeque;

use raft_core::replica::Replica;
use raft_core::{
    Consistency, DiskHealth, Index, Lag, Member, NodeId, Rejection, RequestId, Span, Status, Term,
    Time,
};
use raft_threaded::front::{Peers, Request, RequestIds};
use raft_threaded::os::clock::since_1970;
use raft_threaded::{ClientError, front};

use super::Requests;
use crate::store::calendar::{ANNOUNCEMENT_INTERVAL, Calendar, CalendarReport, Reading};
use crate::store::{KvCommand, KvQuery, KvStore};

/// The longest wait for the anchors of the voters.
const ANCHORS_WAIT_MAX: Span = Span::from_millis(2_000);
/// The reads that a leader has to answer, a [`RETRY_PAUSE`] apart, before the wait for the clock
/// ends. A timeout would also end during a pause, or an outage of the leader.
const CHECKS_MAX: u32 = 20;
/// The longest wait for the first reports of a majority. A voter may still load its state, but one
/// whose state is wrong never reports.
const MAJORITY_WAIT_MAX: Span = Span::from_millis(30_000);
/// The longest interval at which a leader replicates the time while keys expire.
const CLOCK_INTERVAL_MAX: Span = Span::from_millis(2_500);
/// How late an entry of the clock may be before requests wait for it.
const CLOCK_DELAY_MAX: Span = Span::from_millis(500);
const FOREVER: Time = Time(u64::MAX);
/// The pause after an own request has failed.
const RETRY_PAUSE: Span = Span::from_millis(100);
/// The limits of the waiting requests. Those of closed connections count nowhere else.
const HELD_MAX: usize = 65_536;
const HELD_BYTES_MAX: usize = 256 << 20;

/// A request of this node itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Own {
    /// A linearizable read. After it, the state tells whether keys expire.
    Confirmation,
    Report,
}

/// This node's view of the clock, as of the last turn with the store.
#[derive(Clone, Copy, Debug)]
struct Seen {
    at: Time,
    clock: Span,
    member: Member,
    /// The period for which this node offers anchors.
    period: Option<Index>,
}

/// An estimate of the clock of the keys, from which a later one follows by this node's own clock.
#[derive(Clone, Copy, Debug)]
struct Estimate {
    at: Time,
    clock: Span,
}

impl Estimate {
    /// Returns the time that the clock has reached at least. A hundredth allows for drift.
    fn least_at(self, now: Time) -> Span {
        let passed = (now - self.at).0;
        Span(self.clock.0.saturating_add(passed - passed / 100))
    }
}

#[derive(Debug)]
struct Held {
    id: RequestId,
    request: Request<KvStore>,
    deadline: Time,
}

/// A wait for the anchors, which gives up after [`ANCHORS_WAIT_MAX`].
#[derive(Clone, Copy, Debug, Default)]
struct Wait {
    until: Option<Time>,
}

impl Wait {
    /// Begins the wait, unless it has begun.
    fn begin(&mut self, now: Time) {
        self.until.get_or_insert(now + ANCHORS_WAIT_MAX);
    }

    fn is_over(self, now: Time) -> bool {
        self.until.is_some_and(|until| until <= now)
    }
}

#[derive(Debug, Default)]
pub(super) struct Timekeeper {
    request_timeout: Span,
    /// The time of the latest call.
    now: Time,
    term: Term,
    leader: Option<NodeId>,
    /// Whether the leader is known, but not connected to this node.
    is_out_of_reach: bool,
    /// Why the state is behind, while requests wait.
    lag: Option<Lag>,
    /// Whether the state has all entries of earlier leaders.
    is_confirmed: bool,
    /// Absent while the store has no calendar, or the state is not confirmed.
    seen: Option<Seen>,
    /// The highest estimate in this term, while keys expire.
    highest: Option<Estimate>,
    /// Until when requests pass.
    open_until: Time,
    /// Whether writes with a lifetime have to wait, too.
    lacks_anchors: bool,
    /// When the wait for the reports of a majority ends, once it has begun.
    majority_until: Option<Time>,
    /// The reads that the leader has answered since requests began to wait for the clock.
    checks: u32,
    check_at: Time,
    /// Whether requests no longer wait for the count of the gap. With a wrong calendar, it may
    /// depend on a voter that is down.
    skips_gap: bool,
    for_anchors: Wait,
    wanted: Option<Own>,
    asked: Option<(RequestId, Own)>,
    ask_at: Time,
    announce_at: Time,
    /// The state of the calendar that this leader has last told its peers about.
    shared: (Option<Index>, Span, usize),
    held: VecDeque<Held>,
    held_bytes: usize,
}

const fn command_of(request: &Request<KvStore>) -> Option<&KvCommand> {
    if let Request::Propose(command) | Request::ProposeIn(_, command) = request {
        Some(command)
    } else {
        None
    }
}

fn sets_lifetime(request: &Request<KvStore>) -> bool {
    command_of(request).is_some_and(KvCommand::sets_lifetime)
}

fn bytes_of(request: &Request<KvStore>) -> usize {
    if let Request::Query(_, query) = request {
        return query.keys().iter().map(|key| key.len()).sum();
    }
    command_of(request).map_or(0, KvCommand::bytes)
}

/// Whether the replica answers requests at once with an error, which says more than a timeout.
fn refuses_requests(replica: &Replica<KvStore>, status: &Status<'_>, now: Time) -> bool {
    replica.is_wrong()
        || status.halted.is_some()
        || status.disk == DiskHealth::Full
        || front::refusal(status, now).is_some()
}

impl Timekeeper {
    pub(super) fn new(request_timeout: Span) -> Self {
        Self {
            request_timeout,
            ..Self::default()
        }
    }

    /// Decides which requests may pass, and what this node has to report.
    pub(super) fn settled(
        &mut self,
        replica: &Replica<KvStore>,
        status: &Status<'_>,
        peers: &mut dyn Peers,
        now: Time,
    ) {
        self.now = now;
        self.follow_leader(status);
        self.wanted = None;
        self.seen = None;
        self.lacks_anchors = false;
        self.open_until = FOREVER;
        if !self.is_confirmed {
            self.open_until = Time(0);
            self.wanted = self.leader.map(|_| Own::Confirmation);
        } else if let Some(calendar) = replica.unchecked_machine().calendar() {
            self.follow_calendar(calendar, replica, status);
            self.share_news(calendar, status, peers);
        }
        let is_needed = self.open_until <= now || self.wanted.is_some() || !self.held.is_empty();
        let is_distant = |leader| leader != status.identity.member && !peers.reaches(leader);
        self.is_out_of_reach = is_needed && status.leader.is_some_and(is_distant);
        self.lag = is_needed
            .then(|| replica.diagnostics().why_behind)
            .flatten();
        if is_needed && refuses_requests(replica, status, now) {
            self.open_until = FOREVER;
            self.lacks_anchors = false;
            self.wanted = None;
        }
    }

    fn follow_leader(&mut self, status: &Status<'_>) {
        let leader = status.leader.map(|leader| leader.node);
        if status.term == self.term && leader == self.leader {
            return;
        }
        // After a pause, a follower may lose its leader for a moment, and still get old entries.
        if status.term != self.term {
            self.highest = None;
        }
        self.term = status.term;
        self.leader = leader;
        self.is_confirmed = false;
        self.majority_until = None;
        self.checks = 0;
        self.skips_gap = false;
        self.for_anchors = Wait::default();
        // The answer may take the request timeout, and would be about the former leader.
        self.asked = None;
        self.ask_at = Time(0);
        self.announce_at = Time(0);
    }

    fn follow_calendar(
        &mut self,
        calendar: &Calendar,
        replica: &Replica<KvStore>,
        status: &Status<'_>,
    ) {
        let store = replica.unchecked_machine();
        let member = status.identity.member;
        let clock = calendar.clock_at(replica.clock(self.now));
        let has_caught_up = calendar.has_caught_up(self.term, store.configuration());
        if !has_caught_up && !self.skips_gap && self.checks >= CHECKS_MAX {
            self.skips_gap = true;
            self.checks = 0;
        }
        if store.expiring() == 0 {
            self.highest = None;
        } else if has_caught_up || self.skips_gap {
            let clock = self.highest_estimate(clock);
            self.open_until = self.clock_due(calendar, store.next_expiry(), clock);
        } else {
            self.open_until = Time(0);
        }
        let has_counted = |voter| !calendar.lacks_count(self.term, voter);
        let lacks_majority = store.configuration().reached(has_counted) == Some(false);
        if self.now < self.open_until {
            self.checks = 0;
        } else if lacks_majority && !status.leader_full && self.waits_for_majority() {
            // The voters may still replay their logs. Without them, expired keys would be served.
        } else if self.checks >= CHECKS_MAX {
            self.open_until = FOREVER;
            // The leader may not have measured all the time, while this node missed that.
            self.highest = None;
        } else if self.check_at <= self.now {
            // A follower may also just lack the commit index, which a read fetches.
            self.wanted = Some(Own::Confirmation);
        }

        // An anchor from before the clock has caught up would lack the gap.
        let is_open = self.now < self.open_until;
        let period = calendar.period(self.term).filter(|_| is_open);
        self.seen = Some(Seen {
            at: self.now,
            clock,
            member,
            period,
        });

        // A leader without space refuses the write, and could store no anchors either.
        let is_anchored = calendar.is_anchored(self.term, store.configuration());
        self.lacks_anchors = !is_anchored && !status.leader_full;
        if is_anchored {
            self.for_anchors = Wait::default();
        }

        let lacks_count = store.expiring() > 0 && calendar.lacks_count(self.term, member);
        let lacks_anchor = period.is_some() && calendar.lacks_anchor(member, reading(clock));
        let may_report = store.configuration().is_voter(member) && !status.leader_full;
        if may_report && (lacks_count || lacks_anchor) {
            self.wanted = Some(Own::Report);
        }
    }

    /// Begins the wait for a majority, unless it has begun. Returns whether it goes on.
    fn waits_for_majority(&mut self) -> bool {
        self.now
            < *self
                .majority_until
                .get_or_insert(self.now + MAJORITY_WAIT_MAX)
    }

    /// Returns the replica's estimate of the clock, or what follows from an earlier one if that is
    /// more. The replica takes each entry for new, also one that has waited for the end of a pause.
    fn highest_estimate(&mut self, clock: Span) -> Span {
        let least = self.highest.map(|highest| highest.least_at(self.now));
        if let Some(least) = least.filter(|least| *least > clock) {
            return least;
        }
        self.highest = Some(Estimate {
            at: self.now,
            clock,
        });
        clock
    }

    /// Returns the time by which the next entry of the clock has to be applied. If none comes, this
    /// node or its leader was paused or cut off, and the state may have keys that have expired.
    fn clock_due(&self, calendar: &Calendar, next_expiry: Option<Span>, clock: Span) -> Time {
        let applied = calendar.clock();
        let interval = next_expiry.map_or(CLOCK_INTERVAL_MAX, |next| {
            Span(next.0.saturating_sub(applied.0)).min(CLOCK_INTERVAL_MAX)
        });
        let passed = clock.0.saturating_sub(applied.0);
        self.now + Span((interval.0 + CLOCK_DELAY_MAX.0).saturating_sub(passed))
    }

    /// Followers learn of a commit with the next heartbeat, but requests wait for their reports.
    fn share_news(&mut self, calendar: &Calendar, status: &Status<'_>, peers: &mut dyn Peers) {
        let news = calendar.news();
        if core::mem::replace(&mut self.shared, news) != news {
            for (peer, _, _) in status.peers() {
                peers.share_commit(peer);
            }
        }
    }

    /// Takes the requests that have to wait out of those of a turn, and adds those that need not
    /// wait any longer, and its own. Returns the requests that have failed without an effect.
    pub(super) fn pass(
        &mut self,
        ids: &mut RequestIds,
        requests: &mut Requests,
        now: Time,
    ) -> Vec<(RequestId, ClientError)> {
        self.now = now;
        let mut failed = Vec::new();
        let has_lifetime = requests.iter().any(|(_, request)| sets_lifetime(request));
        let must_wait = self.open_until <= now || (has_lifetime && self.lacks_anchors);
        if must_wait || !self.held.is_empty() {
            self.hold(requests, &mut failed);
            self.release(ids, requests, &mut failed);
        } else if has_lifetime {
            self.announce(ids, requests);
        }
        if let Some(own) = self.due_request() {
            let request = match (own, self.seen) {
                (Own::Report, Some(seen)) => self.report(seen, false),
                // Any query confirms the state.
                (Own::Report, None) | (Own::Confirmation, _) => {
                    Request::Query(Consistency::Linearizable, KvQuery::Exists(Vec::new()))
                }
            };
            let id = ids.next();
            requests.push((id, request));
            self.asked = Some((id, own));
            self.wanted = None;
        }
        failed
    }

    fn hold(&mut self, requests: &mut Requests, failed: &mut Vec<(RequestId, ClientError)>) {
        // Neither of these needs a leader.
        let waits = |request: &Request<KvStore>| {
            !matches!(request, Request::Admin(_) | Request::QueryStale(_))
        };
        let deadline = self.now + self.request_timeout;
        for (id, request) in requests.extract_if(.., |(_, request)| waits(request)) {
            // As in the replica, so that the client tries another node.
            if self.is_out_of_reach && !matches!(request, Request::Query(..)) {
                let leader = self.leader;
                failed.push((id, Rejection::NotLeader { leader }.into()));
                continue;
            }
            if self.held.len() >= HELD_MAX || self.held_bytes >= HELD_BYTES_MAX {
                failed.push((id, ClientError::Overloaded));
                continue;
            }
            self.held_bytes += bytes_of(&request);
            self.held.push_back(Held {
                id,
                request,
                deadline,
            });
        }
    }

    fn release(
        &mut self,
        ids: &mut RequestIds,
        requests: &mut Requests,
        failed: &mut Vec<(RequestId, ClientError)>,
    ) {
        let mut has_lifetime = false;
        let mut has_timed_out = false;
        while let Some(first) = self.held.pop_front() {
            let is_open = self.now < self.open_until;
            let needs_anchors = is_open && sets_lifetime(&first.request);
            has_lifetime |= needs_anchors;
            if needs_anchors && self.lacks_anchors {
                self.for_anchors.begin(self.now);
            }
            let waits = needs_anchors && self.lacks_anchors && !self.for_anchors.is_over(self.now);
            let passes = is_open && !waits;
            // The port first has to refuse the writes that would overtake a failed one.
            let stays = if passes {
                has_timed_out
            } else {
                self.now < first.deadline
            };
            if stays {
                self.held.push_front(first);
                break;
            }
            self.held_bytes -= bytes_of(&first.request);
            if passes {
                requests.push((first.id, first.request));
            } else {
                has_timed_out = true;
                failed.push((first.id, self.timeout_of(&first.request).into()));
            }
        }
        if has_lifetime {
            self.announce(ids, requests);
        }
    }

    /// Drops the waiting requests that are not to be kept. The caller answers them.
    pub(super) fn retain(&mut self, mut keeps: impl FnMut(RequestId, &Request<KvStore>) -> bool) {
        self.held.retain(|held| {
            let is_kept = keeps(held.id, &held.request);
            if !is_kept {
                self.held_bytes -= bytes_of(&held.request);
            }
            is_kept
        });
    }

    /// Returns the error that the replica has for a request that has waited in vain.
    fn timeout_of(&self, request: &Request<KvStore>) -> Rejection {
        if self.leader.is_some() || matches!(request, Request::Query(..)) {
            self.lag.map_or(Rejection::NoQuorum, Rejection::Behind)
        } else {
            Rejection::NotLeader { leader: None }
        }
    }

    /// Puts a report before the writes with a lifetime, unless there was one a moment ago. It makes
    /// the leader measure time, and dates the writes if the leader fails before it starts them.
    fn announce(&mut self, ids: &mut RequestIds, requests: &mut Requests) {
        if let Some(seen) = self.seen
            && self.announce_at <= self.now
        {
            self.announce_at = self.now + ANNOUNCEMENT_INTERVAL;
            requests.insert(0, (ids.next(), self.report(seen, true)));
        }
    }

    fn report(&self, seen: Seen, announces_write: bool) -> Request<KvStore> {
        let clock = Span(seen.clock.0.saturating_add((self.now - seen.at).0));
        Request::Propose(KvCommand::Calendar(Box::new(CalendarReport {
            member: seen.member,
            term: self.term,
            reading: reading(clock),
            period: seen.period,
            announces_write,
        })))
    }

    fn due_request(&self) -> Option<Own> {
        self.wanted
            .filter(|_| self.asked.is_none() && self.ask_at <= self.now)
    }

    /// Notes the answer to a request, if it is one of its own.
    pub(super) fn answered(&mut self, request: RequestId, has_succeeded: bool) {
        let Some((_, own)) = self.asked.take_if(|(id, _)| *id == request) else {
            return;
        };
        // Only the next look at the store tells what is still missing.
        self.wanted = None;
        if !has_succeeded {
            self.ask_at = self.now + RETRY_PAUSE;
        } else if own == Own::Confirmation && self.is_confirmed {
            self.checks += 1;
            self.check_at = self.now + RETRY_PAUSE;
        } else if own == Own::Confirmation {
            self.is_confirmed = true;
        }
    }

    /// Whether a call of [`Self::pass`] would add a request.
    pub(super) fn has_work(&self) -> bool {
        let releases = self.held.front().is_some_and(|first| {
            let waits = self.lacks_anchors && sets_lifetime(&first.request);
            // Its first attempt begins the wait for the anchors, and announces it.
            let is_waiting = waits && self.for_anchors.until > Some(self.now);
            self.now < self.open_until && !is_waiting
        });
        releases || self.due_request().is_some()
    }

    pub(super) fn next_deadline(&self) -> Option<Time> {
        let first = self.held.front();
        let deadlines = [
            first.map(|first| first.deadline),
            first.and(self.majority_until),
            first.map(|_| self.check_at),
            first.and(self.for_anchors.until),
            first.map(|_| self.announce_at),
            self.wanted.map(|_| self.ask_at),
        ];
        let deadlines = deadlines.into_iter().flatten();
        deadlines.filter(|due| *due > self.now).min()
    }
}

fn reading(clock: Span) -> Reading {
    let since_1970 = Span::from(since_1970());
    Reading { clock, since_1970 }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// After a pause, a follower applied an entry from before it, and served keys that had expired.
    #[test]
    fn an_old_entry_does_not_set_the_estimate_of_the_clock_back() {
        let mut timekeeper = Timekeeper::default();
        let mut estimate = |now, clock| {
            timekeeper.now = Time(0) + Span::from_millis(now);
            timekeeper.highest_estimate(Span::from_millis(clock))
        };
        assert_eq!(estimate(0, 500), Span::from_millis(500));
        assert_eq!(estimate(4_000, 510), Span::from_millis(4_460));
        assert_eq!(estimate(4_010, 4_505), Span::from_millis(4_505));
    }
}
