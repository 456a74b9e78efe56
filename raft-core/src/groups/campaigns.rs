//! The admission of campaigns: a replica whose election timer expires waits for a permit, and holds it until its first commit.
//!
//! Read first: `campaign_window.rs`, which sets the number of permits. Orders to campaign and transfers need none.
//!
//! Invariant: a replica without an election timer and without a leader is in a queue. Every permit ends within a bounded time.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use rand_core::Rng;

use crate::event::Input;
use crate::message::Envelope;
use crate::node::Candidacy;
use crate::quorum::Tally;
use crate::replica::StateMachine;
use crate::types::{EntryId, Member, NodeId, Span, Time};

use super::Groups;
use super::campaign_window::CampaignWindow;
use super::link::Link;
use super::packet::Content;
use super::slot::Place;

/// The attempts in a row that a replica makes without a further pause. A healthy group may lose a message, or split its vote.
const QUICK_ATTEMPTS: u8 = 3;
/// The longest further pause, in election timeouts.
const PAUSE_TIMEOUTS_MAX: u64 = 6;
/// The election timeouts after which a campaign that waits for disks returns its permit.
const PERMIT_TIMEOUTS: u64 = 4;
/// The permits for groups without links to a majority. They can win only if messages arrive where pulses do not.
const UNLINKED_PERMITS: u32 = 4;

/// The queues, in the order in which they are served.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Queue {
    Fresh,
    /// Replicas that have used up their quick attempts.
    Failing,
    Unlinked,
}

/// The campaigns of a host.
#[derive(Debug)]
pub(super) struct Campaigns {
    window: CampaignWindow,
    /// The replicas in each queue, by their numbers.
    waiting: [BTreeMap<u64, Place>; 3],
    last_number: u64,
    /// The permits of the replicas from each queue.
    open: [u32; 3],
    /// Permits that were granted since the last pulse.
    pub(super) granted: u32,
    /// The number and the time of the latest ping.
    ping_call: u64,
    ping_sent: Time,
}

/// The campaigns of one replica.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Campaigner {
    stage: Stage,
    /// The number of campaigns since it knew a leader, or a link came up.
    attempts: u8,
    /// The start of the latest one.
    begun: Time,
    /// Whether a campaign has expired without any ballot, and none has arrived since.
    misses_ballots: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Stage {
    #[default]
    Absent,
    /// Its election timer is prolonged after failures.
    Pausing,
    Waiting {
        queue: Queue,
        number: u64,
    },
    /// It has a permit, and campaigns in its next turn.
    Granted(Queue),
    Open {
        queue: Queue,
        ballot: FirstBallot,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum FirstBallot {
    Missing,
    Prompt,
    Delayed,
}

impl Campaigner {
    /// Returns whether its latest campaign takes precedence over those of lesser rivals. That ends before its next one, which it
    /// may never win.
    pub(super) fn precedes(&self, now: Time, election_timeout: Span) -> bool {
        self.attempts > 0 && now < self.begun + Span(election_timeout.0 / 2)
    }

    /// Returns whether the host has to follow its elections.
    #[inline]
    pub(super) fn is_active(&self) -> bool {
        self.attempts > 0 || self.stage != Stage::Absent
    }
}

impl Campaigns {
    pub(super) fn new(link_timeout: Span) -> Self {
        Self {
            window: CampaignWindow::new(link_timeout),
            waiting: Default::default(),
            last_number: 0,
            open: [0; 3],
            granted: 0,
            ping_call: 0,
            ping_sent: Time(0),
        }
    }

    pub(super) fn link_came_up(&mut self) {
        self.window.restart();
    }

    /// Takes a replica out of its queue, or ends its permit.
    pub(super) fn leave(&mut self, campaigner: &mut Campaigner) {
        match core::mem::take(&mut campaigner.stage) {
            Stage::Absent | Stage::Pausing => {}
            Stage::Waiting { queue, number } => _ = self.waiting[queue as usize].remove(&number),
            Stage::Granted(queue) | Stage::Open { queue, .. } => self.open[queue as usize] -= 1,
        }
    }

    const fn in_window(&self) -> u32 {
        self.open[Queue::Fresh as usize] + self.open[Queue::Failing as usize]
    }

    fn has_room(&self, now: Time, queue: Queue) -> bool {
        let own = self.open[queue as usize];
        let fits = self.in_window() < self.window.size(now);
        match queue {
            Queue::Fresh => fits,
            Queue::Failing => fits && own < self.window.size(now) / 2,
            Queue::Unlinked => own < UNLINKED_PERMITS,
        }
    }

    /// Returns whether a larger window would be used.
    fn is_limited(&self, queue: Queue) -> bool {
        queue != Queue::Unlinked && !self.waiting[queue as usize].is_empty()
    }

    const fn grant(&mut self, queue: Queue) -> Stage {
        self.open[queue as usize] += 1;
        self.granted += 1;
        Stage::Granted(queue)
    }
}

impl<S: StateMachine> Groups<S> {
    /// Lets the next `Tick` start the campaign of a replica whose election timer has expired, or postpones that.
    #[cold]
    pub(super) fn on_campaign_due(&mut self, place: Place) {
        let slot = &mut self.slots[place];
        let stage = slot.campaigner.stage;
        if matches!(stage, Stage::Granted(_))
            || slot.replica.node().candidacy() == Candidacy::StoresVote
        {
            return;
        }
        if let Stage::Open {
            queue,
            ballot: FirstBallot::Missing,
        } = stage
        {
            slot.campaigner.misses_ballots = queue != Queue::Unlinked;
            if self.campaigns.is_limited(queue) {
                self.campaigns
                    .window
                    .unanswered(self.now, slot.campaigner.begun);
                self.ping_voter(place);
            }
        }
        let slot = &mut self.slots[place];
        self.campaigns.leave(&mut slot.campaigner);
        for voter in slot.replica.node().other_voters() {
            self.by_host.insert(voter.node, place);
        }
        let queue = self.queue_for(place);
        if queue == Queue::Failing && stage != Stage::Pausing {
            self.pause_campaigns(place);
        } else if self.may_grant(queue) && self.campaigns.waiting[queue as usize].is_empty() {
            self.slots[place].campaigner.stage = self.campaigns.grant(queue);
        } else {
            self.postpone_campaign(place, Time::NEVER);
            self.campaigns.last_number += 1;
            self.enqueue_campaign(place, self.campaigns.last_number);
        }
    }

    /// Finds out whether silent voters are overloaded, or merely lack their stores. A question about no groups serves as the ping:
    /// unlike a pulse, it waits in the same queues as ballots.
    fn ping_voter(&mut self, place: Place) {
        if self.now < self.campaigns.ping_sent + self.options.link_timeout {
            return;
        }
        let mut voters = self.slots[place].replica.node().other_voters().into_iter();
        if let Some(voter) =
            voters.find(|voter| self.links.get(&voter.node).is_some_and(Link::can_answer))
        {
            let call = self.random.next_u64();
            self.campaigns.ping_call = call;
            self.campaigns.ping_sent = self.now;
            let groups = Vec::new();
            self.send(voter.node, Content::AskClusters { call, groups });
        }
    }

    /// Handles an answer if it belongs to the latest ping.
    pub(super) fn note_ping(&mut self, host: NodeId, call: u64) {
        if call == self.campaigns.ping_call {
            self.campaigns
                .window
                .pinged(self.now, host, self.campaigns.ping_sent);
        }
    }

    /// Grants the free permits to the replicas that have waited longest.
    pub(super) fn grant_campaigns(&mut self) {
        for queue in [Queue::Fresh, Queue::Failing, Queue::Unlinked] {
            while self.may_grant(queue)
                && let Some((_, place)) = self.campaigns.waiting[queue as usize].pop_first()
            {
                self.slots[place].campaigner.stage = self.campaigns.grant(queue);
                self.resume_campaign(place, self.now);
            }
        }
    }

    /// Measures a reply to a request for a vote or a pre-vote, before its replica gets it.
    #[cold]
    pub(super) fn on_ballot(&mut self, place: Place, envelope: &Envelope, is_granted: bool) {
        let slot = &mut self.slots[place];
        let campaigner = &mut slot.campaigner;
        let was_missed = core::mem::take(&mut campaigner.misses_ballots);
        if !slot.replica.node().awaits_ballot(envelope) {
            if was_missed {
                self.campaigns.window.answered_too_late(self.now);
            }
            return;
        }
        let Stage::Open { queue, ballot } = &mut campaigner.stage else {
            return;
        };
        if *ballot == FirstBallot::Missing && *queue != Queue::Unlinked {
            let open = self.campaigns.in_window();
            let is_prompt = self.campaigns.window.answered(
                self.now,
                envelope.from.member.node,
                campaigner.begun,
                open,
            );
            *ballot = if is_prompt {
                FirstBallot::Prompt
            } else {
                FirstBallot::Delayed
            };
        }
        // The other voters may be down, so the campaign may cause no more work until it expires.
        if !is_granted {
            self.campaigns.leave(campaigner);
        }
    }

    /// Lets a waiting replica leave the election to a rival that can win it, for one election timeout.
    #[cold]
    pub(super) fn on_rival(&mut self, place: Place, rival: NodeId, last: EntryId) {
        let replica = &mut self.slots[place].replica;
        let can_win = last >= replica.node().last_after_drop()
            && self.links.get(&rival).is_some_and(Link::is_up);
        if can_win && replica.node().candidacy() == Candidacy::Suspended {
            replica.set_election_timer(self.now + replica.node().options().election_timeout);
        }
    }

    /// Updates the stage of a replica after its drain.
    #[cold]
    pub(super) fn follow_campaign(&mut self, place: Place) {
        let slot = &mut self.slots[place];
        let node = slot.replica.node();
        let campaigner = &mut slot.campaigner;
        let candidacy = node.candidacy();
        let is_running = matches!(
            candidacy,
            Candidacy::Asks | Candidacy::StoresVote | Candidacy::Elected
        );
        let goes_on = match campaigner.stage {
            Stage::Absent => true,
            Stage::Pausing => candidacy == Candidacy::Leaderless,
            Stage::Waiting { .. } => candidacy == Candidacy::Suspended,
            Stage::Granted(queue) if is_running => {
                let open = self.campaigns.in_window();
                let others_wait = self.campaigns.is_limited(Queue::Fresh)
                    || self.campaigns.is_limited(Queue::Failing);
                self.campaigns.window.begin(self.now, open, others_wait);
                // A single voter needs no ballot.
                let ballot = if node.other_voters().is_empty() {
                    FirstBallot::Prompt
                } else {
                    FirstBallot::Missing
                };
                campaigner.stage = Stage::Open { queue, ballot };
                campaigner.attempts = campaigner.attempts.saturating_add(1);
                campaigner.begun = self.now;
                true
            }
            Stage::Granted(_) => false,
            Stage::Open { queue, ballot } => {
                if candidacy == Candidacy::Decided
                    && ballot == FirstBallot::Prompt
                    && self.campaigns.is_limited(queue)
                {
                    self.campaigns.window.won();
                }
                is_running
                    && self.now
                        < campaigner.begun + node.options().election_timeout.times(PERMIT_TIMEOUTS)
            }
        };
        if !goes_on {
            self.campaigns.leave(campaigner);
        }
        if candidacy == Candidacy::Decided {
            *campaigner = Campaigner::default();
        }
    }

    /// Reconsiders a replica without a leader, because the link to one of its voters has changed.
    pub(super) fn relink_campaign(&mut self, place: Place, is_up: bool) {
        let campaigner = &mut self.slots[place].campaigner;
        if is_up {
            campaigner.attempts = campaigner.attempts.min(1);
        }
        match campaigner.stage {
            // The order stays that of the timers, which differs between hosts. Otherwise all would campaign in the same groups.
            Stage::Waiting { number, .. } => {
                self.campaigns.leave(campaigner);
                self.enqueue_campaign(place, number);
            }
            Stage::Pausing if is_up => {
                let jitter = Span(self.random.next_u64() % self.options.link_timeout.0);
                self.resume_campaign(place, self.now + jitter);
            }
            Stage::Absent | Stage::Pausing | Stage::Granted(_) | Stage::Open { .. } => {}
        }
    }

    fn may_grant(&self, queue: Queue) -> bool {
        self.campaigns.granted < self.options.campaigns_max
            && self.campaigns.has_room(self.now, queue)
    }

    fn queue_for(&self, place: Place) -> Queue {
        let slot = &self.slots[place];
        // Nothing is known of a host without a link.
        let may_answer = |voter: Member| Some(self.links.get(&voter.node).is_none_or(Link::is_up));
        if slot.replica.status().configuration.tally(may_answer) != Tally::Won {
            Queue::Unlinked
        } else if slot.campaigner.attempts < QUICK_ATTEMPTS {
            Queue::Fresh
        } else {
            Queue::Failing
        }
    }

    fn enqueue_campaign(&mut self, place: Place, number: u64) {
        let queue = self.queue_for(place);
        self.campaigns.waiting[queue as usize].insert(number, place);
        self.slots[place].campaigner.stage = Stage::Waiting { queue, number };
    }

    /// Lets a replica pause for twice as long as after its last failure.
    fn pause_campaigns(&mut self, place: Place) {
        let slot = &mut self.slots[place];
        slot.campaigner.stage = Stage::Pausing;
        let failures = slot.campaigner.attempts - QUICK_ATTEMPTS;
        let timeouts = 2_u64
            .saturating_pow(failures.into())
            .min(PAUSE_TIMEOUTS_MAX);
        let pause = slot
            .replica
            .node()
            .options()
            .election_timeout
            .times(timeouts);
        self.postpone_campaign(place, self.now + pause);
    }

    /// Lets a replica give up its leader, so that it votes for others while it waits.
    fn postpone_campaign(&mut self, place: Place, until: Time) {
        let slot = &mut self.slots[place];
        slot.give(self.now, Input::PostponeCampaign);
        slot.replica.set_election_timer(until);
    }

    fn resume_campaign(&mut self, place: Place, at: Time) {
        let slot = &mut self.slots[place];
        // Without a drain since, it may have voted or heard of a leader, and has a new timer then.
        if slot.campaigner.stage == Stage::Pausing
            || slot.replica.node().candidacy() == Candidacy::Suspended
        {
            slot.replica.set_election_timer(at);
            slot.deadline = slot.deadline.min(at);
        }
        self.schedule.mark_ready(place);
    }
}
