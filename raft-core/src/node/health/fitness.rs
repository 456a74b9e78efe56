//! The choice of the next leader, and transfers that a leader starts without a request.
//!
//! Without a request, a leader transfers leadership to a voter that asked for it and has a higher priority. While its
//! own disk stalls or is full, its state machine is wrong or hangs, or proposals do not reach it, it transfers
//! leadership to the best voter that is caught up and healthy. Neither can go on forever:
//!
//! - Priorities do not change while a node runs, and a leader yields only to a higher one. So each of these transfers
//!   leads to a higher priority, and nodes of equal priority never ask each other.
//! - A node asks only while its own disk is healthy and its state is up to date, for the first time after [`PACE`]
//!   election timeouts under the leader, and then once in as many. So a node that can win elections but cannot lead
//!   takes over at most that often.
//! - A node starts transfers for one cause at most that often, regardless of their result. It waits twice as long whenever the
//!   next one follows soon, also in a later term, and whenever one to the same voter has failed.
//! - A node that led badly, lost the election of a transfer, or heard nothing from its leader for an election timeout,
//!   asks only after [`WELL_TIMEOUTS`] without such trouble, and after twice as long each time that it recurs. Otherwise a
//!   process that pauses again and again, or has a slow disk, would depose every leader.
//! - A leader whose disk stalls still commits through the disks of the other voters, and one whose disk is full still
//!   answers reads. So it transfers leadership only if the others can elect a leader and commit without it: a majority
//!   of every set of voters, not counting itself, is live and has healthy disks. Otherwise a new leader would wait for
//!   the same disks, so the old one continues to lead. A cluster of one always does.
//!
//! A node whose disk stalls does not campaign. A node whose disk is full leaves a few elections to the others and then
//! does, because votes and reads need almost no space, and a cluster needs a leader even if every disk is full.

use core::cmp::Reverse;

use serde::{Deserialize, Serialize};

use crate::action::{Action, Alert, HandOverReason, Observation};
use crate::event::LinkState;
use crate::message::{Body, DiskHealth, Envelope};
use crate::node::Node;
use crate::node::follower::Follower;
use crate::node::parts::backoff::Backoff;
use crate::node::parts::progress::{Progress, ProgressState};
use crate::node::reports::leader_change::TransferCause;
use crate::quorum::Tally;
use crate::types::{Boot, EntryId, Index, Member, Span, Time};

/// Election timeouts before a follower asks for leadership, and between two transfers that a leader starts without a
/// request.
const PACE: u64 = 4;
/// Election timeouts without trouble before a node asks for leadership again.
const WELL_TIMEOUTS: u64 = 40;
/// Election timeouts for which a report of an unhealthy follower counts. The follower repeats it in each of them.
const REPORT_TIMEOUTS: u64 = 3;
/// Reports of its priority after which a follower goes idle without a confirmation. Leaders of release 0.1.0 send none, and
/// thousands of groups must not keep their heartbeats throughout an upgrade.
const REPORTS_MAX: u8 = 20;

/// The part of a follower's suitability as a leader that only the follower knows.
#[derive(Clone, Copy, Debug, Hash, PartialEq, Eq, Serialize, Deserialize)]
struct Fitness {
    priority: u32,
    /// Whether its state machine keeps up with the log, and is not known to be wrong.
    is_healthy: bool,
}

impl Fitness {
    /// Returns what a leader of this priority assumes without a report.
    const fn assumed(priority: u32) -> Self {
        Self {
            priority,
            is_healthy: true,
        }
    }
}

/// A follower's last report, while the leader's heartbeats say something else.
#[derive(Clone, Copy, Debug, Hash, Serialize, Deserialize)]
pub(in crate::node) struct SentReport {
    fitness: Fitness,
    /// When it was last sent.
    at: Time,
    /// How often it was sent in a row.
    times: u8,
}

impl SentReport {
    /// Returns whether the follower needs further heartbeats, because it repeats its report only in reply to them.
    pub(in crate::node) const fn needs_heartbeats(&self) -> bool {
        !self.fitness.is_healthy || self.times < REPORTS_MAX
    }
}

/// The last report that a leader has received from a member.
#[derive(Clone, Copy, Debug, Hash, Serialize, Deserialize)]
struct ReceivedReport {
    fitness: Fitness,
    /// The boot of the member. Its priority is fixed until the next one.
    boot: Boot,
    /// Until when its health counts.
    until: Time,
}

/// A leader's knowledge of a member as its successor.
#[derive(Clone, Copy, Debug, Hash, Serialize, Deserialize)]
pub(in crate::node) struct Successor {
    reported: Option<ReceivedReport>,
    /// The pause after transfers to it that have failed.
    backoff: Backoff,
}

impl Successor {
    const UNKNOWN: Self = Self {
        reported: None,
        backoff: Backoff::NONE,
    };
}

impl Follower {
    /// Returns whether this follower has to report its `own` fitness now, and remembers the report. `assumed` is the fitness
    /// that the leader assumes, as far as this follower knows. A report that differs from it is repeated once in each
    /// `interval`.
    #[inline]
    fn schedule_report(
        &mut self,
        own: Fitness,
        assumed: Fitness,
        now: Time,
        interval: Span,
    ) -> bool {
        let last = self.cold.as_mut().and_then(|cold| cold.reported.take());
        if own == assumed {
            // Nothing has to be repeated. But the leader may still rely on another report, which has to be withdrawn once.
            return last.is_some_and(|last| last.fitness != own);
        }

        let same = last.filter(|last| last.fitness == own);
        let reported = &mut self.cold.get_or_insert_default().reported;
        if same.is_some_and(|same| now < same.at + interval) {
            *reported = same;
            return false;
        }
        *reported = Some(SentReport {
            fitness: own,
            at: now,
            times: same.map_or(1, |same| same.times.saturating_add(1)),
        });
        true
    }
}

/// The suitability of a voter as the next leader. The fields are in the order of their importance.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    /// Its disk and its state machine are healthy, and it needs neither a snapshot nor entries that it has lost.
    is_fit: bool,
    /// No transfer to it has failed recently.
    is_rested: bool,
    /// It has everything on its disk that was committed by the last heartbeat but one.
    is_caught_up: bool,
    priority: u32,
    matched: Index,
    /// The lowest member wins a tie.
    member: Reverse<Member>,
}

impl Rank {
    const fn member(&self) -> Member {
        let Reverse(member) = self.member;
        member
    }
}

impl Node {
    /// Returns the best of the voters with a recent reply, for a leader that has to end its leadership in any case.
    pub(super) fn best_target(&self) -> Option<Member> {
        self.ranks().max().map(|rank| rank.member())
    }

    /// Returns the best of those voters if it is fit. Unfit leaders would otherwise hand leadership back and forth.
    pub(super) fn fit_target(&self) -> Option<Member> {
        let best = self.ranks().max().filter(|rank| rank.is_fit);
        best.map(|rank| rank.member())
    }

    /// Returns the other voters that are healthy and up to date, each with its priority as far as this leader knows it.
    pub(crate) fn successors(&self) -> impl Iterator<Item = (Member, u32)> {
        let able = self.ranks().filter(|rank| self.keeps_pace(rank));
        able.map(|rank| (rank.member(), rank.priority))
    }

    /// Returns whether a voter is fit, is caught up, and gets new entries as they are appended.
    fn keeps_pace(&self, rank: &Rank) -> bool {
        let peer = self.role.peer(rank.member());
        rank.is_fit
            && rank.is_caught_up
            && peer.is_some_and(|peer| peer.state == ProgressState::Replicate)
    }

    /// Returns the last committed entry if it is of the current term. Only then does a leader know what is committed (S26).
    pub(crate) fn committed_in_own_term(&self) -> Option<EntryId> {
        let index = self.log.commit_index;
        let term = self.log.term(index)?;
        (term == self.hard_state.term).then_some(EntryId { term, index })
    }

    /// Returns the ranks of the other voters, apart from those that are silent or have a wrong state. Only a leader has any.
    fn ranks(&self) -> impl Iterator<Item = Rank> {
        let voters = self.log.configuration().voters.iter();
        let voters = voters.filter(|member| !self.wrong_peers().contains(member));
        voters.filter_map(|member| self.rank(*member))
    }

    /// Returns the rank of a peer; `None` if it is silent.
    fn rank(&self, member: Member) -> Option<Rank> {
        let leader = self.role.as_leader()?;
        let peer = self.role.peer(member).filter(|peer| self.is_live(peer))?;
        let successor = leader.successors.get(member).unwrap_or(&Successor::UNKNOWN);
        let fitness = self.fitness_of(member, peer);
        // A peer that has less than it once acknowledged has lost entries.
        let has_log =
            peer.state != ProgressState::Snapshot && peer.match_index == peer.acknowledged_ever();
        // A busy peer always lacks the latest commits, so it is compared with the heartbeat before the last.
        let committed_earlier = leader.heartbeat_commits.previous;
        Some(Rank {
            is_fit: has_log && peer.disk == DiskHealth::Healthy && fitness.is_healthy,
            is_rested: successor.backoff.allows(self.now),
            is_caught_up: peer.match_index >= committed_earlier,
            priority: fitness.priority,
            matched: peer.match_index,
            member: Reverse(member),
        })
    }

    /// Returns what this leader knows or assumes of a peer's fitness.
    fn fitness_of(&self, member: Member, peer: &Progress) -> Fitness {
        let leader = self.role.as_leader();
        let report = leader.and_then(|leader| leader.successors.get(member)?.reported);
        // A report ends with the boot of its sender. Until then its priority counts, and its health only for a time.
        match report.filter(|report| peer.boot == Some(report.boot)) {
            Some(report) if self.now < report.until => report.fitness,
            Some(report) => Fitness::assumed(report.fitness.priority),
            None => Fitness::assumed(self.options.priority),
        }
    }

    /// Returns the priority for a heartbeat to a peer. A lower one than this leader's confirms the peer's report.
    pub(in crate::node) fn priority_for(&self, member: Member, peer: &Progress) -> u32 {
        let reported = self.fitness_of(member, peer).priority;
        reported.min(self.options.priority)
    }

    /// Returns this leader's record of a member as its successor, and creates it if needed. Other nodes get none, so that their
    /// messages take no memory.
    fn successor(&mut self, member: Member) -> Option<&mut Successor> {
        let is_member = self.log.configuration().contains(member);
        let leader = self.role.as_leader_mut()?;
        is_member.then(|| leader.successors.get_or_insert(member, Successor::UNKNOWN))
    }

    /// Stores the report of a follower about its priority and the health of its state machine.
    pub(in crate::node) fn on_fitness(
        &mut self,
        envelope: &Envelope,
        priority: u32,
        is_healthy: bool,
    ) {
        let until = self.now + self.options.election_timeout.times(REPORT_TIMEOUTS);
        let fitness = Fitness {
            priority,
            is_healthy,
        };
        if let Some(successor) = self.successor(envelope.from.member) {
            successor.reported = Some(ReceivedReport {
                fitness,
                boot: envelope.boot,
                until,
            });
        }
    }

    /// Records that a voter did not take over, while proposals had to wait for it.
    pub(super) fn transfer_failed(&mut self, to: Member) {
        // The pause counts from the beginning of the transfer, which had an election timeout.
        let began = Time(self.now.0.saturating_sub(self.options.election_timeout.0));
        let pause = self.hand_over_pause();
        if let Some(successor) = self.successor(to) {
            successor.backoff.fail(began, pause);
        }
    }

    /// Tells the leader the fitness of this follower, at intervals, while that differs from the assumed one, and once when it
    /// no longer does. It is called for each heartbeat, which carries `assumed_priority`, and for the first message of a new
    /// leader. That priority is not known then, so the caller passes this node's own, and at least 1.
    pub(in crate::node) fn report_fitness(
        &mut self,
        from_leader: &Envelope,
        assumed_priority: u32,
    ) {
        let keeps_up = self.track_apply_lag();
        let is_healthy = keeps_up && self.is_machine_sound();
        // A node of a higher priority asks for leadership anyway, so it only has to stand out from those of priority 0.
        let priority = self.options.priority.min(assumed_priority.max(1));
        let Some(follower) = self.role.as_follower_mut() else {
            return;
        };

        let own = Fitness {
            priority,
            is_healthy,
        };
        let assumed = Fitness::assumed(assumed_priority);
        if follower.schedule_report(own, assumed, self.now, self.options.election_timeout) {
            let body = Body::Fitness {
                priority,
                is_healthy,
            };
            self.reply(from_leader, body);
        }
    }

    /// Watches one unapplied entry at a time. Returns whether the state machine keeps up: it has applied everything that it could
    /// have applied an election timeout ago.
    fn track_apply_lag(&mut self) -> bool {
        let applied = self.apply.applied;
        if let Some((watched, since)) = self.cold.unapplied
            && applied < watched
        {
            return self.now < since + self.options.election_timeout;
        }

        // No watched entry is left. The next one is the last that could be applied now.
        let applicable = self.applicable();
        let next = (applied < applicable).then_some((applicable, self.now));
        // A change allocates the box of the rarely used state, which an idle node should not have.
        if next != self.cold.unapplied {
            self.cold.make_mut().unapplied = next;
        }
        true
    }

    /// Records the result of a comparison of states. A leader with a wrong state tries to hand over at once.
    pub(in crate::node) fn on_state_judged(&mut self, is_wrong: bool) {
        self.cold.make_mut().is_wrong = is_wrong;
        self.check_fitness();
    }

    /// Returns whether the state machine is neither known to be wrong nor to hang.
    #[inline]
    pub(crate) fn is_machine_sound(&self) -> bool {
        !self.cold.is_wrong && !self.cold.machine_hangs
    }

    /// Returns whether the disk and the state machine of a peer are healthy, as far as this leader knows.
    pub(in crate::node) fn is_healthy(&self, member: Member, peer: &Progress) -> bool {
        peer.disk == DiskHealth::Healthy && self.fitness_of(member, peer).is_healthy
    }

    /// Returns the peers that get no leadership from this node, and whose snapshots it does not offer.
    pub(crate) fn wrong_peers(&self) -> &[Member] {
        &self.cold.wrong_peers
    }

    /// Returns the least time between two requests for leadership, and between two transfers without a request.
    fn hand_over_pause(&self) -> Span {
        self.options.election_timeout.times(PACE)
    }

    /// Raises an alert if the disk stalls. A leader that is unfit transfers leadership if that helps. It is called in any role:
    /// at each tick, when a write finds no space, and after a comparison of states.
    pub(in crate::node) fn check_fitness(&mut self) {
        if self.disk_stalls() && !self.is_stall_reported {
            self.is_stall_reported = true;
            self.outbox.push(Action::Alert(Alert::DiskStalled));
        }

        let disk = self.disk_health();
        let cause = match disk {
            DiskHealth::Healthy if self.cold.is_wrong => TransferCause::WrongState,
            DiskHealth::Healthy if self.cold.machine_hangs => TransferCause::MachineHangs,
            DiskHealth::Healthy if self.misses_proposals() => TransferCause::LostMessages,
            DiskHealth::Healthy => return,
            DiskHealth::Stalled => TransferCause::HandOver(HandOverReason::DiskStalled),
            DiskHealth::Full => TransferCause::HandOver(HandOverReason::DiskFull),
        };

        // A new leader is no better off if it has to wait for this node's disk.
        let helps = |rank: &Rank| {
            disk == DiskHealth::Healthy || self.can_commit_without_own_disk(rank.member())
        };
        // A node that does not lead has no ranks, and so finds no candidate.
        let candidates = self
            .ranks()
            .filter(|rank| self.can_take_over(rank) && helps(rank));
        if let Some(best) = candidates.max() {
            // This keeps a node of a high priority from asking for the leadership again at once.
            self.note_health_issue();
            self.hand_over_to(best.member(), cause);
        }
    }

    /// Returns whether the other voters can elect `successor`, and commit without this node's disk.
    fn can_commit_without_own_disk(&self, successor: Member) -> bool {
        // A disk that stalls at the same time may not have been reported yet. One that works has the entry that this
        // node's disk lacks.
        let written = self.log.durable().next().min(self.log.last().index);
        let is_able = |member: Member| {
            self.role.peer(member).is_some_and(|peer| {
                self.is_live(peer)
                    && peer.disk == DiskHealth::Healthy
                    && peer.match_index >= written
            })
        };
        is_able(successor)
            && self
                .log
                .configuration()
                .tally(|member| Some(is_able(member)))
                == Tally::Won
    }

    /// Returns whether the peer has answered recently, or its claim is in force.
    fn is_live(&self, peer: &Progress) -> bool {
        self.has_answered(peer) || peer.link == LinkState::Claimed
    }

    /// Returns whether a message of the peer arrived within the last election timeout.
    pub(in crate::node) fn has_answered(&self, peer: &Progress) -> bool {
        peer.boot.is_some() && self.now < peer.last_contact + self.options.election_timeout
    }

    /// Returns whether a voter could take over immediately, and may be asked to: no transfer to it has failed recently, the voters
    /// are not changing, and this leader knows which entries are committed.
    fn can_take_over(&self, rank: &Rank) -> bool {
        self.keeps_pace(rank)
            && rank.is_rested
            && !self.log.configuration().is_joint()
            && self.committed_in_own_term().is_some()
    }

    /// Records that this node leads badly, cannot win an election, or does not hear its leader. It then asks nobody for
    /// leadership for a time.
    #[cold]
    pub(in crate::node) fn note_health_issue(&mut self) {
        let now = self.now;
        let pause = self.options.election_timeout.times(WELL_TIMEOUTS);
        self.cold.make_mut().leadership_backoff.fail(now, pause);
    }

    /// Asks the leader for leadership, at intervals, if this node has a higher priority than the one in its `heartbeat`. It is
    /// called for each heartbeat. `leader_priority` comes from `priority_for`, so it can be lower than the leader's own.
    pub(in crate::node) fn maybe_request_leadership(
        &mut self,
        heartbeat: &Envelope,
        leader_priority: u32,
    ) {
        let priority = self.options.priority;
        if priority <= leader_priority {
            if let Some(follower) = self.role.as_follower_mut()
                && let Some(cold) = &mut follower.cold
            {
                cold.ask_after = None;
            }
            return;
        }

        let now = self.now;
        let pause = self.hand_over_pause();
        let is_ready = self.is_ready_to_lead();
        let Some(follower) = self.role.as_follower_mut() else {
            return;
        };
        let cold = follower.cold.get_or_insert_default();

        // A gap between two heartbeats may be a pause of this process, which would make it a bad leader.
        let last_heard = core::mem::replace(&mut cold.heard, now);
        let has_gap = last_heard > Time(0) && now >= last_heard + self.options.election_timeout;
        if has_gap {
            self.note_health_issue();
            return;
        }

        // The first request also waits for a pause, so that a node that cannot lead does not take over again and again.
        let ask_after = *cold.ask_after.get_or_insert(now + pause);
        if is_ready && now >= ask_after {
            cold.ask_after = Some(now + pause);
            self.reply(heartbeat, Body::RequestLeadership { priority });
        }
    }

    /// Returns whether this follower would be a good leader: it is a healthy voter, its state is up to date, and it has had no
    /// trouble recently.
    fn is_ready_to_lead(&self) -> bool {
        // The age is the staleness of the state: see `Replica::staleness`.
        let age = self.freshness.age(self.now);
        let is_up_to_date = age.is_some_and(|age| age < self.options.election_timeout);
        self.log.configuration().voters.contains(&self.me())
            && self.cold.leadership_backoff.allows(self.now)
            && self.is_machine_sound()
            && is_up_to_date
            && self.disk_health() == DiskHealth::Healthy
    }

    /// Hands over to a voter that asks for leadership, if it has a higher priority than this leader and can take over.
    pub(in crate::node) fn on_request_leadership(&mut self, member: Member, priority: u32) {
        let is_able = self
            .ranks()
            .any(|rank| rank.member() == member && self.can_take_over(&rank));
        if priority > self.options.priority && is_able {
            self.hand_over_to(member, TransferCause::HandOver(HandOverReason::Priority));
        }
    }

    /// Starts a transfer to a voter that is caught up, unless the last one had the same cause and was started too recently.
    fn hand_over_to(&mut self, to: Member, cause: TransferCause) {
        let now = self.now;
        let pause = self.hand_over_pause();
        let (last_cause, backoff) = &mut self.cold.make_mut().handed_over;
        if *last_cause != cause {
            // A new cause does not wait for the pause of another.
            *last_cause = cause;
            *backoff = Backoff::NONE;
        } else if !backoff.allows(now) {
            return;
        }
        // Each transfer begins a pause, even one that succeeds.
        backoff.fail(now, pause);

        if let TransferCause::HandOver(reason) = cause {
            let begins = Observation::HandsOver { to, reason };
            self.outbox.push(Action::Observed(begins));
        }
        self.begin_handover(to, cause);
    }
}
