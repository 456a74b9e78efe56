//! Congestion control for elections: how many campaigns of a host may be open at once.
//!
//! A limit on their rate is not enough. Once ballots take longer than the election timeout, each retry voids the answers that
//! are on their way, and no group ever gets a leader. So the window follows the delay of ballots, and shrinks long before that.
//!
//! A *ballot* is a reply to a request for a vote or a pre-vote. A reply is *prompt* if it has spent hardly any time in queues.
//!
//! `admission.rs` reports the events, and grants a *permit* to campaign only while fewer than `size` are in use. A campaign is
//! *open* while it holds its permit. A *ping* is a message to a voter's host that waits in the same queues as ballots.
//!
//! Invariant: silence shrinks the window only for a bounded time. Groups whose other members are gone must not starve the rest.

use crate::collections::VecMap;
use crate::primitives::{NodeId, Span, Time};

/// The window of a host that knows nothing of its peers' speed.
const INITIAL: u32 = 16;
/// One permit for first attempts, and one for repetitions.
const SMALLEST: u32 = 2;
/// A window above its initial size keeps this many permits for each open campaign. Permits that are not in use prove nothing of
/// the present speed.
const PERMITS_PER_OPEN_MAX: u32 = 4;
/// The link timeouts for which a measurement counts.
const MEMORY_TIMEOUTS: u64 = 8;
/// The link timeouts after which a ballot is taken for lost, and not for late.
const LOST_TIMEOUTS: u64 = 20;
/// The length of a break, as a multiple of the delay that has caused it. That delay counts up to one link timeout.
const BREAK_FACTOR: u64 = 4;

// The following spans are the link timeout divided by these numbers. Their reasons assume that it equals the election timeout,
// as the documentation of that option advises.

/// A ballot that has spent more than this in queues shows congestion, well before campaigns expire.
const CONGESTED_DIVISOR: u64 = 4;
/// A reply that has spent at most this in queues is prompt. Between this and congestion, the window keeps its size.
const PROMPT_DIVISOR: u64 = 8;
/// The round trip that is assumed for a host until a quicker one is measured. The first measurement may already include queues.
const ASSUMED_ROUND_TRIP_DIVISOR: u64 = 4;
/// The step by which a round trip rises when it expires. It is small, so that a lasting queue is not soon taken for distance.
const ROUND_TRIP_STEP_DIVISOR: u64 = 16;
/// The limit of that rise. Congestion then still shows before a campaign expires.
const LONGEST_ROUND_TRIP_DIVISOR: u64 = 2;

/// The number of permits for campaigns, and the measurements from which it follows.
#[derive(Debug)]
pub(in crate::groups) struct CampaignWindow {
    /// The number of campaigns that may be open, except during a break.
    size: u32,
    /// The successes since the last growth of a window below its initial size.
    successes: u32,
    link_timeout: Span,
    /// The shortest recent round trip of a pre-vote to each host. Anything beyond it was spent in queues.
    round_trips: VecMap<NodeId, RoundTrip>,
    /// When a delayed or late ballot has last cut the window.
    last_cut: Time,
    /// The end of a break, in which no campaign begins. Even the smallest window may be too much, because each new leader goes on
    /// with heartbeats.
    break_ends: Time,
    /// The start of the latest campaign.
    last_begun: Time,
    /// The start of the latest campaign or ping that got a prompt reply.
    last_prompt: Time,
    /// The start of the latest campaign while no other replica waited for a permit.
    last_uncontended: Time,
}

#[derive(Clone, Copy, Debug)]
struct RoundTrip {
    took: Span,
    /// When this value expires.
    until: Time,
}

impl CampaignWindow {
    /// Creates a window of the initial size, without measurements.
    pub(in crate::groups) const fn new(link_timeout: Span) -> Self {
        Self {
            size: INITIAL,
            successes: 0,
            link_timeout,
            round_trips: VecMap::new(),
            last_cut: Time(0),
            break_ends: Time(0),
            last_begun: Time(0),
            last_prompt: Time(0),
            last_uncontended: Time(0),
        }
    }

    /// Returns the number of campaigns that may be open. It is 0 during a break.
    pub(super) fn size(&self, now: Time) -> u32 {
        if now < self.break_ends { 0 } else { self.size }
    }

    /// Records the start of a campaign. `open` campaigns have permits, and `others_wait` tells whether more replicas want one.
    pub(in crate::groups) fn begin(&mut self, now: Time, open: u32, others_wait: bool) {
        // After a long time without campaigns, the measurements say nothing about the present load.
        if now - self.last_begun > self.link_timeout.times(MEMORY_TIMEOUTS) {
            *self = Self::new(self.link_timeout);
            self.last_uncontended = now;
        }

        if !others_wait {
            self.last_uncontended = now;
            // Permits that are not in use lapse one by one.
            let justified = INITIAL.max(open.saturating_mul(PERMITS_PER_OPEN_MAX));
            if self.size > justified {
                self.size -= 1;
            }
        }
        self.last_begun = now;
    }

    /// Limits the window to its initial size, because a link has come up. The growth during its silence says nothing about the peer.
    pub(super) fn restart(&mut self) {
        self.size = self.size.min(INITIAL);
    }

    /// Records the first ballot of a campaign from the time `begun`, while `open` campaigns have permits. Shrinks the window if
    /// the ballot shows congestion. Returns whether it was prompt.
    pub(super) fn answered(&mut self, now: Time, voter: NodeId, begun: Time, open: u32) -> bool {
        let queued = self.record_round_trip(now, voter, now - begun);
        if queued > self.part_of_timeout(CONGESTED_DIVISOR) {
            // The window cannot shrink any further.
            if self.size == SMALLEST {
                self.take_break(now, queued);
            }
            // Campaigns from before the last cut show the queue that caused it, and cause no second cut.
            if self.last_cut <= begun {
                // Only the permits in use cause load, so they are halved.
                self.cut_to(now, self.size.min(open) / 2);
            }
        }
        self.note_if_prompt(queued, begun)
    }

    /// Returns whether a reply that has spent `queued` in queues is prompt. If so, records that its request was from `begun`.
    fn note_if_prompt(&mut self, queued: Span, begun: Time) -> bool {
        let is_prompt = queued <= self.part_of_timeout(PROMPT_DIVISOR);
        if is_prompt {
            self.last_prompt = self.last_prompt.max(begun);
        }
        is_prompt
    }

    /// Records a ballot for a campaign that has expired without any. That shows severe overload, so the window falls to its
    /// smallest size and takes a break, unless some recent reply was prompt.
    pub(super) fn answered_too_late(&mut self, now: Time) {
        // The hosts that answer promptly are not the slow ones, and their groups must not wait for those.
        let has_recent_prompt_reply = now - self.last_prompt <= self.link_timeout;
        if !has_recent_prompt_reply {
            self.cut_to(now, SMALLEST);
            self.take_break(now, self.link_timeout);
        }
    }

    /// Records a campaign that has won with a prompt ballot while others waited. From its initial size on, the window grows by one
    /// for each such success, so it doubles in each round trip.
    ///
    /// A smaller window grows only by one in each round trip. Its host is slow, and the requests that have waited for a new
    /// leader arrive only after the permit has ended.
    pub(super) const fn won(&mut self) {
        self.successes += 1;
        if self.size >= INITIAL || self.successes >= self.size {
            self.widen();
        }
    }

    /// Adds one permit.
    const fn widen(&mut self) {
        self.successes = 0;
        self.size = self.size.saturating_add(1);
    }

    /// Records the answer to a ping from the time `sent`. If it is prompt, the campaigns from before it wait in no queue.
    pub(super) fn pinged(&mut self, now: Time, voter: NodeId, sent: Time) {
        let queued = self.record_round_trip(now, voter, now - sent);
        self.note_if_prompt(queued, sent);
    }

    /// Records a campaign from the time `begun` that has expired without any ballot while others waited.
    ///
    /// If its requests may still wait in queues, the window shrinks by one. If its voters are gone, it causes no load, and the
    /// window grows by one.
    pub(super) fn unanswered(&mut self, now: Time, begun: Time) {
        // A later request would have waited in the same queues.
        let was_overtaken = self.last_prompt > begun;
        // Under overload, some ballot would have come late by now, and would have cut the window.
        let silence = now - self.last_cut.max(self.last_uncontended);
        let are_ballots_lost = silence > self.link_timeout.times(LOST_TIMEOUTS);

        if was_overtaken || are_ballots_lost {
            self.widen();
        } else {
            self.size = SMALLEST.max(self.size - 1);
        }
    }

    /// Updates the shortest round trip to a host with one that `took` so long. Returns the time that it has spent in queues, which
    /// is its excess over the shortest one.
    fn record_round_trip(&mut self, now: Time, voter: NodeId, took: Span) -> Span {
        let until = now + self.link_timeout.times(MEMORY_TIMEOUTS);
        let assumed = self.part_of_timeout(ASSUMED_ROUND_TRIP_DIVISOR);
        let step = self.part_of_timeout(ROUND_TRIP_STEP_DIVISOR);
        let longest = self.part_of_timeout(LONGEST_ROUND_TRIP_DIVISOR);
        let first = RoundTrip {
            took: assumed,
            until,
        };
        let shortest = self.round_trips.get_or_insert(voter, first);

        // The round trip rises slowly while no ballot is as quick: the host is distant, or the queue is that of clients.
        if shortest.until <= now {
            let raised = Span(shortest.took.0 + step.0).min(longest);
            *shortest = RoundTrip {
                took: raised,
                until,
            };
        }
        if took <= shortest.took {
            *shortest = RoundTrip { took, until };
        }
        Span(took.0 - shortest.took.0)
    }

    /// Stops new campaigns until a queue that has delayed a ballot by `queued` has emptied. That takes a multiple of the delay,
    /// because clients and new leaders go on.
    fn take_break(&mut self, now: Time, queued: Span) {
        // A campaign begins between any two breaks, so that breaks cannot stop the elections for good.
        let has_campaigned_since_break = self.break_ends <= self.last_begun;
        if has_campaigned_since_break {
            self.break_ends = now + queued.min(self.link_timeout).times(BREAK_FACTOR);
        }
    }

    /// Cuts the window to `size`, but not below the smallest one.
    fn cut_to(&mut self, now: Time, size: u32) {
        self.size = size.max(SMALLEST);
        self.successes = 0;
        self.last_cut = now;
    }

    /// Returns the link timeout divided by `divisor`.
    const fn part_of_timeout(&self, divisor: u64) -> Span {
        Span(self.link_timeout.0 / divisor)
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec::Vec;

    use super::*;

    /// A ballot is prompt up to 100 ms in queues, and shows congestion above 200 ms.
    const TIMEOUT_MILLIS: u64 = 800;
    const VOTER: NodeId = NodeId(2);

    fn at(millis: u64) -> Time {
        Time(0) + Span::from_millis(millis)
    }

    /// Returns a window of this size, which has measured a round trip of 0 to `VOTER` at time 0.
    fn window_of(size: u32) -> CampaignWindow {
        let mut window = CampaignWindow::new(Span::from_millis(TIMEOUT_MILLIS));
        window.pinged(at(0), VOTER, at(0));
        window.size = size;
        window
    }

    /// Returns the size after each of four equal events.
    fn sizes_after(size: u32, event: impl Fn(&mut CampaignWindow)) -> Vec<u32> {
        let mut window = window_of(size);
        let mut sizes = Vec::new();
        for _ in 0..4 {
            event(&mut window);
            sizes.push(window.size(at(0)));
        }
        sizes
    }

    #[test]
    fn unused_permits_lapse_one_by_one_down_to_the_initial_size() {
        let begin_alone = |window: &mut CampaignWindow| window.begin(at(1), 1, false);
        assert_eq!(sizes_after(18, begin_alone), [17, 16, 16, 16]);
        assert_eq!(sizes_after(5, begin_alone), [5; 4]);
    }

    #[test]
    fn each_open_campaign_keeps_four_permits() {
        let sizes = sizes_after(42, |window| window.begin(at(1), 10, false));
        assert_eq!(sizes, [41, 40, 40, 40]);
    }

    #[test]
    fn no_permit_lapses_while_replicas_wait() {
        let sizes = sizes_after(42, |window| window.begin(at(1), 1, true));
        assert_eq!(sizes, [42; 4]);
    }

    #[test]
    fn a_long_time_without_campaigns_restores_the_initial_size() {
        for size in [SMALLEST, 100] {
            let mut window = window_of(size);
            for (timeouts, expected) in [(7, size), (14, size), (23, INITIAL)] {
                let now = at(timeouts * TIMEOUT_MILLIS);
                window.begin(now, 1, true);
                assert_eq!(window.size(now), expected, "after {timeouts} timeouts");
            }
        }
    }

    #[test]
    fn a_new_link_limits_the_window_to_its_initial_size() {
        assert_eq!(sizes_after(100, CampaignWindow::restart), [INITIAL; 4]);
        assert_eq!(sizes_after(5, CampaignWindow::restart), [5; 4]);
    }

    #[test]
    fn a_small_window_grows_once_in_a_round_trip_and_a_large_one_with_each_success() {
        assert_eq!(sizes_after(2, CampaignWindow::won), [2, 3, 3, 3]);
        assert_eq!(sizes_after(16, CampaignWindow::won), [17, 18, 19, 20]);
    }

    #[test]
    fn only_a_ballot_that_shows_congestion_halves_the_permits_in_use() {
        let cases = [
            (100, true, 40),
            (101, false, 40),
            (200, false, 40),
            (201, false, 15),
        ];
        for (millis, is_prompt, size) in cases {
            let mut window = window_of(40);
            assert_eq!(window.answered(at(millis), VOTER, at(0), 30), is_prompt);
            assert_eq!(window.size(at(millis)), size, "after {millis} ms");
        }
    }

    #[test]
    fn campaigns_from_before_a_cut_cause_no_second_cut() {
        let mut window = window_of(40);
        for (begun, now, size) in [(0, 300, 20), (10, 310, 20), (300, 600, 10)] {
            window.answered(at(now), VOTER, at(begun), 40);
            assert_eq!(window.size(at(now)), size, "at {now} ms");
        }
    }

    #[test]
    fn congestion_at_the_smallest_size_causes_a_break_that_later_ballots_do_not_extend() {
        let mut window = window_of(SMALLEST);
        window.answered(at(300), VOTER, at(0), 2);
        window.answered(at(700), VOTER, at(0), 1);
        assert_eq!(window.size(at(1_499)), 0);
        assert_eq!(window.size(at(1_500)), SMALLEST);
    }

    #[test]
    fn a_ballot_for_an_expired_campaign_causes_a_break_unless_a_recent_reply_was_prompt() {
        let mut window = window_of(40);
        window.answered_too_late(at(700));
        assert_eq!(window.size(at(700)), 40);

        window.answered_too_late(at(1_000));
        assert_eq!(window.size(at(4_199)), 0);
        assert_eq!(window.size(at(4_200)), SMALLEST);
    }

    #[test]
    fn silence_shrinks_the_window_unless_a_later_request_got_a_prompt_reply() {
        let expire = |window: &mut CampaignWindow| window.unanswered(at(1_000), at(10));
        assert_eq!(sizes_after(5, expire), [4, 3, 2, 2]);

        let sizes = sizes_after(5, |window| {
            window.pinged(at(30), VOTER, at(20));
            expire(window);
        });
        assert_eq!(sizes, [6, 7, 8, 9]);
    }

    #[test]
    fn silence_widens_the_window_once_replicas_have_waited_for_long() {
        for (others_wait, size) in [(true, 6), (false, 4)] {
            let mut window = window_of(5);
            for timeouts in 1..=21 {
                window.begin(at(timeouts * TIMEOUT_MILLIS), 1, others_wait);
            }
            let now = at(22 * TIMEOUT_MILLIS);
            window.unanswered(now, at(21 * TIMEOUT_MILLIS));
            assert_eq!(window.size(now), size, "others wait: {others_wait}");
        }
    }

    #[test]
    fn a_lasting_delay_counts_as_distance_only_slowly_and_up_to_half_a_timeout() {
        for (millis, first_prompt) in [(200, Some(2)), (500, Some(8)), (501, None)] {
            let mut window = window_of(40);
            let found = (1..=20).find(|period| {
                let begun = period * MEMORY_TIMEOUTS * TIMEOUT_MILLIS;
                window.answered(at(begun + millis), VOTER, at(begun), 40)
            });
            assert_eq!(found, first_prompt, "a delay of {millis} ms");
        }
    }
}
