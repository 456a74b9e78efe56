//! The admission of campaigns: a replica whose election timer expires waits for a permit, and holds it until its first commit.
//!
//! Read first: `window.rs`, which sets the number of permits. Orders to campaign and transfers need none.
//!
//! A *ballot* is a reply to a request for a vote or a pre-vote. The usual stages of a replica are `Absent`, `Waiting`, `Granted`,
//! `Open`, and `Absent` again.
//!
//! `Candidacy` is the state of the node: `Leaderless` while its timer runs, `Suspended` while this host has stopped it, `Asks`
//! or `StoresVote` as a candidate, `Elected` until its first commit as the leader, and `Decided` after that, under another
//! leader, or after a halt. A *turn* is the drain of one replica (`turns/serve.rs`).
//!
//! Invariant: a replica without an election timer and without a leader is in a queue. Every permit ends within a bounded time.

use alloc::vec::Vec;

use rand_core::Rng;

use crate::collections::IdMap;
use crate::event::Input;
use crate::groups::Groups;
use crate::groups::protocol::link::Link;
use crate::groups::protocol::packet::Content;
use crate::groups::replicas::slot::SlotIndex;
use crate::message::Envelope;
use crate::node::{Candidacy, wants_to_hand_over};
use crate::primitives::{EntryId, Member, NodeId, Span, Time};
use crate::quorum::Tally;
use crate::replica::StateMachine;

use super::window::CampaignWindow;

/// The attempts in a row that a replica makes without a further pause. A healthy group may lose a message, or split its vote.
const QUICK_ATTEMPTS: u8 = 3;
/// The longest further pause, in election timeouts.
const PAUSE_TIMEOUTS_MAX: u64 = 6;
/// The election timeouts after which a campaign that waits for disks returns its permit.
const PERMIT_TIMEOUTS: u64 = 4;
/// The permits for groups without links to a majority. They can win only if messages arrive where pulses do not.
const UNLINKED_PERMITS: u32 = 4;

/// The leaders that may begin to hand over between two pulses because the disk is slow. All leaders
/// of a host find that out at once, and each transfer is an election for the other hosts.
const HANDOVERS_MAX: u32 = 16;

/// The queues, in the order in which they are served.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Queue {
    /// Replicas that have quick attempts left.
    Fresh,
    /// Replicas that have used up their quick attempts.
    Failing,
    /// Replicas without links to a majority of their voters. Their permits are apart from the window.
    Unlinked,
}

/// The campaigns of a host.
#[derive(Debug)]
pub(in crate::groups) struct Campaigns {
    window: CampaignWindow,
    /// For each [`Queue`]: the replicas that wait in it, by their numbers. The lowest number has waited longest.
    waiting: [IdMap<u64, SlotIndex>; 3],
    /// The number of the replica that has last begun to wait.
    last_number: u64,
    /// For each [`Queue`]: the number of permits that its replicas hold.
    open: [u32; 3],
    /// The number of permits since this host last sent its pulses, which `campaigns_max` limits.
    pub(in crate::groups) granted_since_pulse: u32,
    /// The same for transfers of leaders with a slow disk.
    pub(in crate::groups) handovers_since_pulse: u32,
    /// The random number of the latest ping, which its answer repeats.
    ping_call: u64,
    /// When the latest ping was sent.
    ping_sent: Time,
}

/// The campaigns of one replica.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::groups) struct Campaigner {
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
    /// It neither has a permit nor waits for one.
    #[default]
    Absent,
    /// Its election timer is prolonged after failures.
    Pausing,
    /// It waits for a permit, under this number in its queue. Its election timer is stopped.
    Waiting { queue: Queue, number: u64 },
    /// It has a permit, and campaigns in its next turn.
    Granted(Queue),
    /// It has a permit, and its campaign runs.
    Open { queue: Queue, ballot: FirstBallot },
}

/// The first ballot of a campaign, whose delay shows the load of the hosts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum FirstBallot {
    /// None has been measured.
    Missing,
    /// It has spent hardly any time in queues.
    Prompt,
    Delayed,
}

impl Campaigner {
    /// Returns whether its latest campaign is so recent that the replica ignores the pre-votes of lesser rivals.
    ///
    /// That lasts for half an election timeout, so it ends before the next campaign. Otherwise a replica that cannot win would
    /// ignore its rivals for ever.
    pub(in crate::groups) fn has_precedence(&self, now: Time, election_timeout: Span) -> bool {
        self.attempts > 0 && now < self.begun + Span(election_timeout.0 / 2)
    }

    /// Returns whether the host has to follow its elections. `follow_campaign` then runs after each of its drains.
    #[inline]
    pub(in crate::groups) fn is_active(&self) -> bool {
        self.attempts > 0 || self.stage != Stage::Absent
    }
}

impl Campaigns {
    pub(in crate::groups) fn new(link_timeout: Span) -> Self {
        Self {
            window: CampaignWindow::new(link_timeout),
            waiting: Default::default(),
            last_number: 0,
            open: [0; 3],
            granted_since_pulse: 0,
            handovers_since_pulse: 0,
            ping_call: 0,
            ping_sent: Time(0),
        }
    }

    /// Limits the window to its initial size, because nothing is known of the speed of the host that has returned.
    pub(in crate::groups) fn link_came_up(&mut self) {
        self.window.restart();
    }

    /// Takes a replica out of its queue, or ends its permit. Its stage is `Absent` afterwards.
    pub(in crate::groups) fn leave(&mut self, campaigner: &mut Campaigner) {
        match core::mem::take(&mut campaigner.stage) {
            Stage::Absent | Stage::Pausing => {}
            Stage::Waiting { queue, number } => {
                self.waiting[queue as usize].remove(&number);
            }
            Stage::Granted(queue) | Stage::Open { queue, .. } => self.open[queue as usize] -= 1,
        }
    }

    /// Returns the number of permits in use that count for the window.
    const fn in_window(&self) -> u32 {
        self.open[Queue::Fresh as usize] + self.open[Queue::Failing as usize]
    }

    /// Returns whether a permit is free for a replica of this queue.
    fn has_room(&self, now: Time, queue: Queue) -> bool {
        let held_by_queue = self.open[queue as usize];
        let size = self.window.size(now);
        match queue {
            Queue::Fresh => self.in_window() < size,
            // Groups that keep failing leave half of the window to the others.
            Queue::Failing => self.in_window() < size && held_by_queue < size / 2,
            Queue::Unlinked => held_by_queue < UNLINKED_PERMITS,
        }
    }

    /// Returns whether replicas of this queue wait for the window, so that a larger one would be used.
    fn waits_for_window(&self, queue: Queue) -> bool {
        queue != Queue::Unlinked && !self.waiting[queue as usize].is_empty()
    }

    /// Counts a new permit for a replica of this queue, and returns the stage of that replica.
    const fn grant(&mut self, queue: Queue) -> Stage {
        self.open[queue as usize] += 1;
        self.granted_since_pulse += 1;
        Stage::Granted(queue)
    }

    /// Records that a replica with a permit from `queue` has begun its campaign, whose first ballot is `ballot` so far.
    fn begin(&mut self, now: Time, campaigner: &mut Campaigner, queue: Queue, ballot: FirstBallot) {
        let others_wait =
            self.waits_for_window(Queue::Fresh) || self.waits_for_window(Queue::Failing);
        self.window.begin(now, self.in_window(), others_wait);

        campaigner.stage = Stage::Open { queue, ballot };
        campaigner.attempts = campaigner.attempts.saturating_add(1);
        campaigner.begun = now;
    }
}

impl<S: StateMachine> Groups<S> {
    /// Decides about a replica whose election timer has expired, before it gets its `Tick`.
    ///
    /// With a permit, the `Tick` starts its campaign. Otherwise the replica pauses or waits in a queue, and the `Tick` starts none.
    #[cold]
    pub(in crate::groups) fn on_campaign_due(&mut self, slot_index: SlotIndex) {
        let slot = &self.slots[slot_index];
        let stage = slot.campaigner.stage;
        let has_new_permit = matches!(stage, Stage::Granted(_));
        // A candidate whose vote is not durable yet starts no new campaign at a timeout.
        if has_new_permit || Candidacy::of(slot.replica.node()) == Candidacy::StoresVote {
            return;
        }

        // The previous campaign, if there is one, has expired and returns its permit.
        if let Stage::Open { queue, ballot } = stage
            && ballot == FirstBallot::Missing
        {
            self.note_unanswered_campaign(slot_index, queue);
        }
        let slot = &mut self.slots[slot_index];
        self.campaigns.leave(&mut slot.campaigner);

        // The queue of the replica depends on the links to its voters, so it has to hear of their changes.
        for voter in slot.replica.node().other_voters() {
            self.by_host.insert(voter.node, slot_index);
        }

        let queue = self.queue_for(slot_index);
        let is_first_in_line = self.campaigns.waiting[queue as usize].is_empty();
        if queue == Queue::Failing && stage != Stage::Pausing {
            // A replica that keeps failing pauses once before each attempt.
            self.pause_campaigns(slot_index);
        } else if is_first_in_line && self.may_grant(queue) {
            self.slots[slot_index].campaigner.stage = self.campaigns.grant(queue);
        } else {
            // It needs no timer while it waits: `grant_campaigns` resumes it.
            self.postpone_campaign(slot_index, Time::NEVER);
            self.campaigns.last_number += 1;
            self.enqueue_campaign(slot_index, self.campaigns.last_number);
        }
    }

    /// Gives its `Tick` to a leader that wants to hand over. It has to wait if too many others
    /// have begun since the last pulse.
    #[cold]
    pub(in crate::groups) fn tick_slow_leader(&mut self, slot_index: SlotIndex) {
        let slot = &mut self.slots[slot_index];
        let begun = &mut self.campaigns.handovers_since_pulse;
        if *begun >= HANDOVERS_MAX.min(self.options.campaigns_max) {
            slot.give(self.now, Input::PostponeCampaign);
        }
        slot.give(self.now, Input::Tick);
        *begun += u32::from(!wants_to_hand_over(slot.replica.node()));
    }

    /// Records that the campaign of a replica from `queue` has expired without any ballot.
    fn note_unanswered_campaign(&mut self, slot_index: SlotIndex, queue: Queue) {
        let campaigner = &mut self.slots[slot_index].campaigner;
        // Silence behind links that are down is no sign of overload.
        campaigner.misses_ballots = queue != Queue::Unlinked;
        // The size of the window matters only while replicas wait for it.
        if self.campaigns.waits_for_window(queue) {
            self.campaigns.window.unanswered(self.now, campaigner.begun);
            self.ping_voter(slot_index);
        }
    }

    /// Pings the host of one voter of a replica, to find out whether silent voters are overloaded or merely lack their stores.
    ///
    /// A question about no groups serves as the ping: unlike a pulse, it waits in the same queues as ballots.
    fn ping_voter(&mut self, slot_index: SlotIndex) {
        // The host sends at most one ping in each link timeout, whatever the number of silent groups.
        if self.now < self.campaigns.ping_sent + self.options.link_timeout {
            return;
        }
        let voters = self.slots[slot_index].replica.node().other_voters();
        let can_answer = |voter: &Member| self.links.get(&voter.node).is_some_and(Link::is_up);
        let Some(voter) = voters.into_iter().find(can_answer) else {
            return;
        };

        let call = self.random.next_u64();
        self.campaigns.ping_call = call;
        self.campaigns.ping_sent = self.now;
        let groups = Vec::new();
        self.send(voter.node, Content::AskClusters { call, groups });
    }

    /// Passes the delay of an answer to the window, if the answer belongs to the latest ping.
    pub(in crate::groups) fn note_ping(&mut self, host: NodeId, call: u64) {
        if call == self.campaigns.ping_call {
            self.campaigns
                .window
                .pinged(self.now, host, self.campaigns.ping_sent);
        }
    }

    /// Grants the free permits to the replicas that have waited longest, queue by queue. They campaign in their next turn. It
    /// is called at the end of each drain.
    pub(in crate::groups) fn grant_campaigns(&mut self) {
        for queue in [Queue::Fresh, Queue::Failing, Queue::Unlinked] {
            while self.may_grant(queue)
                && let Some((_, slot_index)) = self.campaigns.waiting[queue as usize].pop_first()
            {
                self.slots[slot_index].campaigner.stage = self.campaigns.grant(queue);
                self.resume_campaign(slot_index, self.now);
            }
        }
    }

    /// Passes the delay of a ballot to the window, before its replica gets it. A refusal ends the permit of the replica.
    #[cold]
    pub(in crate::groups) fn on_ballot(
        &mut self,
        slot_index: SlotIndex,
        envelope: &Envelope,
        is_granted: bool,
    ) {
        let slot = &mut self.slots[slot_index];
        let campaigner = &mut slot.campaigner;
        let was_missed = core::mem::take(&mut campaigner.misses_ballots);

        // The ballot belongs to an earlier campaign. If that expired without any, its voters were slow and not gone.
        if !slot.replica.node().awaits_ballot(envelope) {
            if was_missed {
                self.campaigns.window.answered_too_late(self.now);
            }
            return;
        }

        // A campaign without a permit is not measured.
        let Stage::Open { queue, ballot } = &mut campaigner.stage else {
            return;
        };
        // Only the first ballot counts, and only for a permit of the window.
        if *ballot == FirstBallot::Missing && *queue != Queue::Unlinked {
            let voter = envelope.from.member.node;
            let open = self.campaigns.in_window();
            let window = &mut self.campaigns.window;
            let is_prompt = window.answered(self.now, voter, campaigner.begun, open);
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

    /// Handles the request for a pre-vote of a rival whose log ends with `last`. If the rival can win, a replica that waits for
    /// a permit leaves the election to it.
    #[cold]
    pub(in crate::groups) fn on_rival(
        &mut self,
        slot_index: SlotIndex,
        rival: NodeId,
        last: EntryId,
    ) {
        let replica = &mut self.slots[slot_index].replica;
        let is_up_to_date = last >= replica.node().unstored_entries().last_after_drop();
        let can_win = is_up_to_date && self.links.get(&rival).is_some_and(Link::is_up);
        let is_waiting = Candidacy::of(replica.node()) == Candidacy::Suspended;
        // With a running timer, the replica leaves its queue after its turn. It tries again if the rival has not won by the timeout.
        if can_win && is_waiting {
            replica.set_election_timer(self.now + replica.node().options().election_timeout);
        }
    }

    /// Updates the stage of a replica after its drain. It leaves its queue or returns its permit once its node no longer is in
    /// the state that the stage stands for.
    #[cold]
    pub(in crate::groups) fn follow_campaign(&mut self, slot_index: SlotIndex) {
        let slot = &mut self.slots[slot_index];
        let node = slot.replica.node();
        let campaigner = &mut slot.campaigner;
        let candidacy = Candidacy::of(node);
        // A campaign runs until the first commit of its winner.
        let is_running = matches!(
            candidacy,
            Candidacy::Asks | Candidacy::StoresVote | Candidacy::Elected
        );

        let goes_on = match campaigner.stage {
            Stage::Absent => true,
            Stage::Pausing => candidacy == Candidacy::Leaderless,
            // A vote, a rival or a leader may have restarted its timer.
            Stage::Waiting { .. } => candidacy == Candidacy::Suspended,
            Stage::Granted(queue) if is_running => {
                // A single voter needs no ballot.
                let ballot = if node.other_voters().is_empty() {
                    FirstBallot::Prompt
                } else {
                    FirstBallot::Missing
                };
                self.campaigns.begin(self.now, campaigner, queue, ballot);
                true
            }
            // It has not used its permit.
            Stage::Granted(_) => false,
            Stage::Open { queue, ballot } => {
                // An election without delays shows that the hosts can handle more of them.
                let was_quick = candidacy == Candidacy::Decided && ballot == FirstBallot::Prompt;
                if was_quick && self.campaigns.waits_for_window(queue) {
                    self.campaigns.window.won();
                }
                let permit_span = node.options().election_timeout.times(PERMIT_TIMEOUTS);
                is_running && self.now < campaigner.begun + permit_span
            }
        };
        if !goes_on {
            self.campaigns.leave(campaigner);
        }

        // The election is over, so its failed attempts no longer count.
        if candidacy == Candidacy::Decided {
            *campaigner = Campaigner::default();
        }
    }

    /// Reconsiders a replica without a leader, because the link to one of its voters has come up (`is_up`) or gone down.
    pub(in crate::groups) fn relink_campaign(&mut self, slot_index: SlotIndex, is_up: bool) {
        let campaigner = &mut self.slots[slot_index].campaigner;
        // The missing link may have caused its failures, so it gets quick attempts again. One attempt still counts, which keeps
        // the campaigner active.
        if is_up {
            campaigner.attempts = campaigner.attempts.min(1);
        }

        match campaigner.stage {
            // It may belong in another queue now. It keeps its number, so the order stays that of the timers, which differs
            // between hosts. Otherwise all would campaign in the same groups.
            Stage::Waiting { number, .. } => {
                self.campaigns.leave(campaigner);
                self.enqueue_campaign(slot_index, number);
            }
            // The pause ends early. Both hosts see the link come up at about the same time, so the delay is random.
            Stage::Pausing if is_up => {
                let jitter = Span(self.random.next_u64() % self.options.link_timeout.0);
                self.resume_campaign(slot_index, self.now + jitter);
            }
            Stage::Absent | Stage::Pausing | Stage::Granted(_) | Stage::Open { .. } => {}
        }
    }

    /// Returns whether both the limit on the rate of campaigns and that on open ones allow another permit for this queue.
    fn may_grant(&self, queue: Queue) -> bool {
        self.campaigns.granted_since_pulse < self.options.campaigns_max
            && self.campaigns.has_room(self.now, queue)
    }

    /// Returns the queue in which a replica belongs now, according to its links and its failures.
    fn queue_for(&self, slot_index: SlotIndex) -> Queue {
        let slot = &self.slots[slot_index];
        // Nothing is known of a host without a link, so it counts as reachable. That includes this host.
        let is_reachable = |voter: Member| self.links.get(&voter.node).is_none_or(Link::is_up);
        // This is the result of an election in which exactly the reachable voters grant their votes.
        let configuration = slot.replica.status().configuration;
        let best_result = configuration.tally(|voter| Some(is_reachable(voter)));

        if best_result != Tally::Won {
            Queue::Unlinked
        } else if slot.campaigner.attempts < QUICK_ATTEMPTS {
            Queue::Fresh
        } else {
            Queue::Failing
        }
    }

    /// Lets a replica wait in the queue in which it belongs. Lower numbers are served first.
    fn enqueue_campaign(&mut self, slot_index: SlotIndex, number: u64) {
        let queue = self.queue_for(slot_index);
        self.campaigns.waiting[queue as usize].insert(number, slot_index);
        self.slots[slot_index].campaigner.stage = Stage::Waiting { queue, number };
    }

    /// Lets a replica that has used up its quick attempts pause. The first pause lasts one election timeout, and each further
    /// failure doubles it, up to [`PAUSE_TIMEOUTS_MAX`].
    fn pause_campaigns(&mut self, slot_index: SlotIndex) {
        let slot = &mut self.slots[slot_index];
        slot.campaigner.stage = Stage::Pausing;

        let further_failures = u32::from(slot.campaigner.attempts - QUICK_ATTEMPTS);
        let timeouts = 2_u64
            .saturating_pow(further_failures)
            .min(PAUSE_TIMEOUTS_MAX);
        let election_timeout = slot.replica.node().options().election_timeout;
        self.postpone_campaign(slot_index, self.now + election_timeout.times(timeouts));
    }

    /// Handles the election timeout of a replica without a campaign, and sets its timer to `until`. The replica gives up its
    /// leader, so that it votes for others while it waits.
    fn postpone_campaign(&mut self, slot_index: SlotIndex, until: Time) {
        let slot = &mut self.slots[slot_index];
        slot.give(self.now, Input::PostponeCampaign);
        slot.replica.set_election_timer(until);
    }

    /// Lets the election timer of a replica that pauses or has waited expire at `at`, and queues the replica for a turn.
    fn resume_campaign(&mut self, slot_index: SlotIndex, at: Time) {
        let slot = &mut self.slots[slot_index];
        // A replica that has waited may have voted or heard of a leader since its last drain. It keeps its new timer then.
        if slot.campaigner.stage == Stage::Pausing
            || Candidacy::of(slot.replica.node()) == Candidacy::Suspended
        {
            slot.replica.set_election_timer(at);
            slot.deadline = slot.deadline.min(at);
        }
        self.schedule.mark_ready(slot_index);
    }
}
