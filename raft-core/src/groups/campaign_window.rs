//! Congestion control for elections: how many campaigns of a host may be open at once.
//!
//! A limit on their rate is not enough. Once ballots take longer than the election timeout, each retry voids the answers that
//! are on their way, and no group ever gets a leader. So the window follows the delay of ballots, and shrinks long before that.
//!
//! Invariant: silence shrinks the window only for a bounded time. Groups whose other members are gone must not starve the rest.

use alloc::collections::BTreeMap;

use crate::types::{NodeId, Span, Time};

/// The window of a host that knows nothing of its peers' speed.
const INITIAL: u32 = 16;
/// One permit for first attempts, and one for repetitions.
const SMALLEST: u32 = 2;
/// The link timeouts for which a measurement counts.
const MEMORY_TIMEOUTS: u64 = 8;
/// The link timeouts after which a ballot is taken for lost, and not for late.
const LOST_TIMEOUTS: u64 = 20;
/// The longest time without new campaigns, in link timeouts.
const BREAK_TIMEOUTS: u64 = 4;

#[derive(Debug)]
pub(super) struct CampaignWindow {
    size: u32,
    /// The successes since the last growth of a window below its initial size.
    successes: u32,
    timeout: Span,
    /// The shortest recent round trip of a pre-vote to each host. Anything beyond it was spent in queues.
    round_trips: BTreeMap<NodeId, RoundTrip>,
    /// The time of the last cut.
    shrunk: Time,
    /// The end of a break. Even the smallest window may be too much, because each new leader goes on with heartbeats.
    resumes: Time,
    /// The start of the latest campaign, of the latest one with a prompt ballot, and of the latest one that nobody waited for.
    used: Time,
    prompt: Time,
    sufficed: Time,
}

#[derive(Clone, Copy, Debug)]
struct RoundTrip {
    took: Span,
    until: Time,
}

impl CampaignWindow {
    pub(super) const fn new(timeout: Span) -> Self {
        Self {
            size: INITIAL,
            successes: 0,
            timeout,
            round_trips: BTreeMap::new(),
            shrunk: Time(0),
            resumes: Time(0),
            used: Time(0),
            prompt: Time(0),
            sufficed: Time(0),
        }
    }

    /// Returns the number of campaigns that may be open.
    pub(super) fn size(&self, now: Time) -> u32 {
        if now < self.resumes { 0 } else { self.size }
    }

    /// Records the start of a campaign while so many are open.
    pub(super) fn begin(&mut self, now: Time, open: u32, others_wait: bool) {
        if now - self.used > self.timeout.times(MEMORY_TIMEOUTS) {
            *self = Self::new(self.timeout);
            self.sufficed = now;
        }
        if !others_wait {
            self.sufficed = now;
            // Permits that are not in use prove nothing of the present speed, so they lapse one by one.
            self.size -= u32::from(self.size > INITIAL.max(open.saturating_mul(4)));
        }
        self.used = now;
    }

    /// Records that a link has come up. The growth during its silence says nothing about the peer.
    pub(super) fn restart(&mut self) {
        self.size = self.size.min(INITIAL);
    }

    /// Records the first ballot of a campaign, while so many are open. Returns whether it met hardly any queue.
    pub(super) fn answered(&mut self, now: Time, voter: NodeId, begun: Time, open: u32) -> bool {
        let queued = self.time_in_queues(now, voter, now - begun);
        if queued.0 > self.timeout.0 / 4 {
            if self.size == SMALLEST {
                self.take_break(now, queued);
            }
            // Campaigns from before the last cut show the queue that caused it.
            if self.shrunk <= begun {
                self.shrink_to(now, self.size.min(open) / 2);
            }
        }
        self.note_if_prompt(queued, begun)
    }

    /// Records a request from the time `begun` if its answer met hardly any queue, and returns whether it did.
    fn note_if_prompt(&mut self, queued: Span, begun: Time) -> bool {
        let is_prompt = queued.0 <= self.timeout.0 / 8;
        if is_prompt {
            self.prompt = self.prompt.max(begun);
        }
        is_prompt
    }

    /// Records a ballot for a campaign that has expired without any.
    pub(super) fn answered_too_late(&mut self, now: Time) {
        // The hosts that answer promptly are not the slow ones, and their groups must not wait for those.
        if now - self.prompt > self.timeout {
            self.shrink_to(now, SMALLEST);
            self.take_break(now, self.timeout);
        }
    }

    /// Records a campaign that has won with a prompt ballot while others waited.
    ///
    /// A small window grows by one for each round trip, and does not double. Its host is slow, and the requests that have waited for
    /// a new leader arrive only after the permit has ended.
    pub(super) const fn won(&mut self) {
        self.successes += 1;
        if self.size >= INITIAL || self.successes >= self.size {
            self.widen();
        }
    }

    const fn widen(&mut self) {
        self.successes = 0;
        self.size = self.size.saturating_add(1);
    }

    /// Records the answer to a ping. If it is prompt, the campaigns from before it wait in no queue.
    pub(super) fn pinged(&mut self, now: Time, voter: NodeId, sent: Time) {
        let queued = self.time_in_queues(now, voter, now - sent);
        self.note_if_prompt(queued, sent);
    }

    /// Records a campaign that has expired without any ballot while others waited. Nobody works for it if a later one was
    /// answered, or if no ballot has been late for a long time.
    pub(super) fn unanswered(&mut self, now: Time, begun: Time) {
        let silence = now - self.shrunk.max(self.sufficed);
        if self.prompt > begun || silence > self.timeout.times(LOST_TIMEOUTS) {
            self.widen();
        } else {
            self.size = SMALLEST.max(self.size - 1);
        }
    }

    /// The round trip rises slowly while no ballot is as quick: the host is distant, or the queue is that of clients.
    fn time_in_queues(&mut self, now: Time, voter: NodeId, took: Span) -> Span {
        let until = now + self.timeout.times(MEMORY_TIMEOUTS);
        let assumed = RoundTrip {
            took: Span(self.timeout.0 / 4),
            until,
        };
        let shortest = self.round_trips.entry(voter).or_insert(assumed);
        if shortest.until <= now {
            let longer = (shortest.took.0 + self.timeout.0 / 16).min(self.timeout.0 / 2);
            *shortest = RoundTrip {
                took: Span(longer),
                until,
            };
        }
        if took <= shortest.took {
            *shortest = RoundTrip { took, until };
        }
        Span(took.0 - shortest.took.0)
    }

    /// Waits until a queue has emptied, although clients and new leaders go on. A campaign begins between any two breaks.
    fn take_break(&mut self, now: Time, queued: Span) {
        if self.resumes <= self.used {
            self.resumes = now + queued.min(self.timeout).times(BREAK_TIMEOUTS);
        }
    }

    fn shrink_to(&mut self, now: Time, size: u32) {
        self.size = size.max(SMALLEST);
        self.successes = 0;
        self.shrunk = now;
    }
}
