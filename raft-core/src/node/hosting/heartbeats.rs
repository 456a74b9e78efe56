//! The schedule of regular heartbeats: when a leader with claims needs them, and which peers get
//! them.
//!
//! Read first: `claims.rs`, and `peers/heartbeat_pace.rs` for the pace of one peer.
//!
//! Invariant: a leader without claims uses none of this, and sends every round to every peer.

use serde::{Deserialize, Serialize};

use crate::event::LinkState;
use crate::message::DiskHealth;
use crate::node::health::successors::Successors;
use crate::node::peers::{ByMember, LeaderView, Need, Progress, is_majority};
use crate::primitives::{Index, Member, Round, Span, Time};

/// Election timeouts between the heartbeats of a group that is idle apart from an unhealthy member.
const UNHEALTHY_TIMEOUTS: u64 = 8;
/// Election timeouts between two rounds that only announce the commit of commands.
const NOTICE_TIMEOUTS: u64 = 2;

/// The pauses between the heartbeats of a leader that has no work of its own.
#[derive(Clone, Debug, Default, Hash, Serialize, Deserialize)]
pub(in crate::node) struct HeartbeatSchedule {
    /// The time of the last regular heartbeats; never, if the next ones must not wait.
    sent: Time,
}

impl HeartbeatSchedule {
    pub(in crate::node) const fn note_sent(&mut self, now: Time) {
        self.sent = now;
    }

    /// Ends any pause, because a link has changed or a commit is awaited.
    pub(super) const fn interrupt(&mut self) {
        self.sent = Time::NEVER;
    }

    /// Returns when a round has to announce that the whole log is committed; never if one has.
    ///
    /// Such a round doubles the messages of a single command. In a group that gets commands now and
    /// then, the next append tells the same for free. So the round waits while the last one is
    /// recent, unless a peer has a use for it.
    pub(super) fn commit_notice_due(&self, view: LeaderView<'_>) -> Time {
        let announced = view.heartbeat_commits.latest;
        let last = view.log.last().index;
        if announced == last {
            return Time::NEVER;
        }
        // Elections and changes of the membership go on with what the peers know to be committed.
        let configured = view.log.configurations.latest_index();
        let are_commands = view.noop.max(configured) <= announced;
        // `needed_from` decides about the peers that the last round has not settled.
        let can_wait = |peer: &Progress| {
            !peer.is_settled() || (peer.match_index == last && peer.commit_wanted <= announced)
        };
        if self.sent == Time::NEVER || !are_commands || !view.peers.values().all(can_wait) {
            return view.now;
        }
        self.sent + view.options.election_timeout.times(NOTICE_TIMEOUTS)
    }

    /// Returns from when the peers need heartbeats: now, never while the group is idle, or later if
    /// only an unhealthy minority needs them. Otherwise one unhealthy host would keep thousands of
    /// groups busy on the healthy ones.
    pub(super) fn needed_from(&self, view: LeaderView<'_>, successors: &Successors) -> Time {
        let is_settled = |peer: &Progress| peer.link == LinkState::Claimed && peer.is_settled();
        if !view.is_majority_with_leader(is_settled) {
            return view.now;
        }
        let pauses = view
            .peers
            .iter()
            .filter_map(|(member, peer)| pause_for(member, peer, view, successors));
        match pauses.min() {
            Some(_) if self.sent == Time::NEVER => view.now,
            Some(pause) => self.sent + pause,
            None => Time::NEVER,
        }
    }
}

/// Returns for how long a peer of an otherwise idle group can do without heartbeats; `None` if it
/// needs none.
fn pause_for(
    member: Member,
    peer: &Progress,
    view: LeaderView<'_>,
    successors: &Successors,
) -> Option<Span> {
    let is_quiet = match peer.link {
        LinkState::Down => !view.has_answered(peer),
        LinkState::Up => false,
        LinkState::Claimed => peer.is_settled(),
    };
    if is_quiet {
        return None;
    }
    let longest = view.options.election_timeout.times(UNHEALTHY_TIMEOUTS);
    let fitness = successors.fitness_of(member, peer, view.now, view.options);
    let is_healthy = peer.disk == DiskHealth::Healthy && fitness.is_healthy;
    if peer.pace.is_silent() || peer.takes_nothing() || !is_healthy {
        return Some(longest);
    }
    // Its host keeps an offer until it has a permit, which may take minutes.
    let offer = peer
        .offer
        .as_ref()
        .filter(|_| peer.link == LinkState::Claimed);
    let offers = offer.map_or(0, |offer| offer.times);
    let pause = view
        .options
        .heartbeat_interval
        .times(offers.saturating_mul(offers));
    Some(pause.min(longest))
}

/// Prepares the peers for a pause of the rounds. One that still needs a heartbeat must not be
/// skipped when they resume.
pub(super) fn pause_rounds(peers: &mut ByMember<Progress>) {
    for peer in peers.values_mut() {
        if peer.is_settled() {
            peer.pace.on_idle();
        } else {
            peer.pace.expire();
        }
    }
}

/// A regular round while claims secure the leadership. Each peer gets such rounds at its own pace.
#[derive(Clone, Copy, Debug)]
pub(in crate::node) struct PacedRound {
    now: Time,
    interval: Span,
    /// With so few rounds between two heartbeats, a prompt peer answers in each election timeout.
    rounds_min: u8,
    /// Whether the leader's work needs an answer of every peer.
    needs_all: bool,
    /// Whether a majority has no election timer.
    is_secure: bool,
    last: Index,
    is_all_committed: bool,
    /// The commit index at the last regular heartbeats.
    announced: Index,
}

impl PacedRound {
    pub(super) fn plan(view: LeaderView<'_>, needs_all: bool) -> Self {
        let interval = view.options.heartbeat_interval;
        let timeout = view.options.election_timeout;
        // A follower withdraws its claim for a moment to wake its leader.
        let recently = Time(view.now.0.saturating_sub(timeout.0));
        let has_claimed = |member| {
            view.peer(member)
                .is_none_or(|peer| peer.has_claimed_since(recently) && !peer.pace.is_silent())
        };
        Self {
            now: view.now,
            interval,
            rounds_min: u8::try_from(timeout.0 / interval.0 * 2 / 3).unwrap_or(u8::MAX),
            needs_all,
            is_secure: is_majority(view.log.configuration(), has_claimed),
            last: view.log.last().index,
            is_all_committed: view.log.is_all_committed(),
            announced: view.heartbeat_commits.latest,
        }
    }

    /// Returns whether a peer gets this round.
    pub(in crate::node) fn admits(&self, peer: &mut Progress, round: Round) -> bool {
        // The first entry has just restarted the peer's timer, and pulses are carrying the claims.
        let awaits_claim = round.0 < self.rounds_min.into() && peer.link == LinkState::Up;
        // The few paced heartbeats may have been lost by chance, so all are sent once a needed peer
        // has its timer again.
        if self.needs_all || (!self.is_secure && !awaits_claim) {
            peer.pace.expire();
        }
        let has_all = self.is_all_committed && peer.match_index == self.last;
        // After a recent acknowledgement, the next append is likely to carry the commit index. A
        // peer with appends in flight is busy for as long as it acknowledges any, however long
        // their round trip is.
        let recent = if has_all {
            Span(self.interval.0 / 2)
        } else {
            self.interval
        };
        let has_new_entries = self.announced < self.last;
        // After a single request, a group becomes idle as soon as it can.
        let is_streaming = self.announced.next() < self.last;
        let is_busy =
            is_streaming && self.now < peer.last_contact + recent && peer.is_in_good_order();
        let need = if awaits_claim || (peer.is_settled() && !has_new_entries) {
            Need::Check
        } else if is_busy {
            Need::Busy
        } else if has_all {
            Need::Last
        } else {
            Need::Check
        };
        peer.pace.admits(round, need, self.rounds_min)
    }
}
