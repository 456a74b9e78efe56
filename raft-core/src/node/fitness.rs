//! The choice of the next leader, and transfers that a leader starts without a request.
//!
//! Without a request, a leader transfers leadership to a voter that asked for it and has a higher priority. While its
//! own disk stalls or is full, its state machine is wrong or hangs, or proposals do not reach it,
//! it transfers leadership to the best voter that is caught up and
//! healthy. Neither can go on forever:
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

use alloc::vec::Vec;
use core::cmp::Reverse;

use serde::{Deserialize, Serialize};

use crate::action::{Action, Alert, HandOverReason, Observation};
use crate::event::LinkState;
use crate::message::{Body, DiskHealth, Envelope};
use crate::node::parts::backoff::Backoff;
use crate::node::parts::progress::{Progress, ProgressState};
use crate::quorum::Tally;
use crate::types::{Boot, EntryId, Index, Member, Span, Time};

use super::leader_change::TransferCause;
use super::{Node, Role};

/// Election timeouts before a follower asks for leadership, and between two transfers that a leader starts without a
/// request.
const PACE: u64 = 4;
/// Election timeouts without trouble before a node asks for leadership again.
const WELL_TIMEOUTS: u64 = 40;
/// Election timeouts for which a report of an unhealthy follower counts. The follower repeats it in each of them.
const REPORT_TIMEOUTS: u64 = 3;
/// Reports of its priority after which a follower goes idle without a confirmation. Leaders of release 951e40cc send none, and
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
pub(super) struct SentReport {
    fitness: Fitness,
    at: Time,
    /// How often it was sent in a row.
    times: u8,
}

impl SentReport {
    /// Returns whether the follower needs further heartbeats, because it repeats its report only in reply to them.
    pub(super) const fn needs_heartbeats(&self) -> bool {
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
pub(super) struct Successor {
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
    member: Reverse<Member>,
}

impl Node {
    /// Returns the best of the voters with a recent reply, for a leader that has to end its leadership in any case.
    pub(super) fn best_target(&self) -> Option<Member> {
        self.ranks().max().map(|rank| rank.member.0)
    }

    /// Returns the same voter if it is fit. Leaders that are not would otherwise hand leadership back and forth.
    pub(super) fn fit_target(&self) -> Option<Member> {
        let best = self.ranks().max().filter(|rank| rank.is_fit);
        best.map(|rank| rank.member.0)
    }

    /// Returns the other voters that are healthy and up to date, each with its priority as far as this leader knows it.
    pub(crate) fn successors(&self) -> impl Iterator<Item = (Member, u32)> {
        let able = self.ranks().filter(|rank| self.keeps_pace(rank));
        able.map(|rank| (rank.member.0, rank.priority))
    }

    fn keeps_pace(&self, rank: &Rank) -> bool {
        let peer = self.peer(rank.member.0);
        rank.is_fit
            && rank.is_caught_up
            && peer.is_some_and(|peer| peer.state == ProgressState::Replicate)
    }

    /// Returns the last committed entry if it is of the current term. Only then does a leader know what is committed (S26).
    pub(crate) fn committed_in_own_term(&self) -> Option<EntryId> {
        let index = self.commit_index;
        let term = self
            .log
            .term(index)
            .filter(|term| *term == self.hard_state.term)?;
        Some(EntryId { term, index })
    }

    fn ranks(&self) -> impl Iterator<Item = Rank> {
        let voters = self.configuration().voters.iter();
        let voters = voters.filter(|member| !self.wrong_peers().contains(member));
        voters.filter_map(|member| self.rank(*member))
    }

    /// Returns the rank of a peer; `None` if it is silent.
    fn rank(&self, member: Member) -> Option<Rank> {
        let leader = self.role.as_leader()?;
        let peer = self.peer(member).filter(|peer| self.is_live(peer))?;
        let successor = leader.successors.get(member).unwrap_or(&Successor::UNKNOWN);
        let fitness = self.fitness_of(member, peer);
        let has_log =
            peer.state != ProgressState::Snapshot && peer.match_index == peer.acknowledged_ever();
        Some(Rank {
            is_fit: has_log && peer.disk == DiskHealth::Healthy && fitness.is_healthy,
            is_rested: successor.backoff.allows(self.now),
            is_caught_up: peer.match_index >= leader.settled.0,
            priority: fitness.priority,
            matched: peer.match_index,
            member: Reverse(member),
        })
    }

    /// Returns what this leader knows or assumes of a peer's fitness.
    fn fitness_of(&self, member: Member, peer: &Progress) -> Fitness {
        let leader = self.role.as_leader();
        let report = leader.and_then(|leader| leader.successors.get(member)?.reported);
        match report.filter(|report| peer.boot == Some(report.boot)) {
            Some(report) if self.now < report.until => report.fitness,
            Some(report) => Fitness::assumed(report.fitness.priority),
            None => Fitness::assumed(self.options.priority),
        }
    }

    /// Returns the priority for a heartbeat to a peer. A lower one than this leader's confirms the peer's report.
    pub(super) fn priority_for(&self, member: Member, peer: &Progress) -> u32 {
        let reported = self.fitness_of(member, peer).priority;
        reported.min(self.options.priority)
    }

    fn successor(&mut self, member: Member) -> Option<&mut Successor> {
        let is_member = self.configuration().contains(member);
        let leader = self.role.as_leader_mut()?;
        is_member.then(|| leader.successors.get_or_insert(member, Successor::UNKNOWN))
    }

    pub(super) fn on_fitness(&mut self, envelope: &Envelope, priority: u32, is_healthy: bool) {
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
        let began = Time(self.now.0.saturating_sub(self.options.election_timeout.0));
        let pause = self.hand_over_pause();
        if let Some(successor) = self.successor(to) {
            successor.backoff.fail(began, pause);
        }
    }

    /// Tells the leader the fitness of this follower, unless it is healthy and has the priority that the leader assumes.
    pub(super) fn report_fitness(&mut self, from_leader: &Envelope, priority: u32) {
        let (now, timeout) = (self.now, self.options.election_timeout);
        let is_healthy = self.keeps_up() && self.is_machine_sound();
        let assumed = Fitness::assumed(priority);
        // A node of a higher priority asks for leadership anyway, so it only has to stand out from those of priority 0.
        let priority = self.options.priority.min(priority.max(1));
        let Role::Follower(follower) = &mut self.role else {
            return;
        };
        let own = Fitness {
            priority,
            is_healthy,
        };
        let before = follower
            .aside
            .as_mut()
            .and_then(|aside| aside.reported.take());
        let repeated = before.filter(|before| before.fitness == own);
        let is_due = if own == assumed {
            // The leader may still rely on another report.
            before.is_some() && repeated.is_none()
        } else {
            let recent = repeated.filter(|before| now < before.at + timeout);
            let next = SentReport {
                fitness: own,
                at: now,
                times: repeated.map_or(1, |before| before.times.saturating_add(1)),
            };
            follower.aside.get_or_insert_default().reported = Some(recent.unwrap_or(next));
            recent.is_none()
        };
        if is_due {
            let body = Body::Fitness {
                priority,
                is_healthy,
            };
            self.reply(from_leader, body);
        }
    }

    /// Returns whether the state machine has applied everything that it could have applied an election timeout ago.
    fn keeps_up(&mut self) -> bool {
        let (applied, due) = (self.apply.applied, self.applicable());
        let waiting = self.rare().unapplied.filter(|(index, _)| applied < *index);
        let next = waiting.or((applied < due).then_some((due, self.now)));
        if next != self.rare().unapplied {
            self.rare_mut().unapplied = next;
        }
        waiting.is_none_or(|(_, since)| self.now < since + self.options.election_timeout)
    }

    pub(super) fn on_state_judged(&mut self, is_wrong: bool) {
        self.rare_mut().is_wrong = is_wrong;
        self.check_fitness();
    }

    pub(crate) fn note_machine_hangs(&mut self, hangs: bool) {
        self.rare_mut().machine_hangs = hangs;
    }

    /// Returns whether the state machine is neither known to be wrong nor to hang.
    #[inline]
    pub(crate) fn is_machine_sound(&self) -> bool {
        !self.rare().is_wrong && !self.rare().machine_hangs
    }

    /// Returns whether the disk and the state machine of a peer are healthy, as far as this leader knows.
    pub(super) fn is_healthy(&self, member: Member, peer: &Progress) -> bool {
        peer.disk == DiskHealth::Healthy && self.fitness_of(member, peer).is_healthy
    }

    /// Returns the peers that get no leadership from this node, and whose snapshots it does not offer.
    pub(crate) fn wrong_peers(&self) -> &[Member] {
        &self.rare().wrong_peers
    }

    pub(crate) fn note_wrong_peers(&mut self, peers: Vec<Member>) {
        self.rare_mut().wrong_peers = peers;
    }

    fn hand_over_pause(&self) -> Span {
        self.options.election_timeout.times(PACE)
    }

    /// Raises an alert if the disk stalls. A leader that is unfit transfers leadership if that helps.
    pub(super) fn check_fitness(&mut self) {
        if self.disk_stalls() && !self.stall_said {
            self.stall_said = true;
            self.outbox.push(Action::Alert(Alert::DiskStalled));
        }
        let disk = self.disk_health();
        let cause = match disk {
            DiskHealth::Healthy if self.rare().is_wrong => TransferCause::WrongState,
            DiskHealth::Healthy if self.rare().machine_hangs => TransferCause::MachineHangs,
            DiskHealth::Healthy if self.misses_proposals() => TransferCause::LostMessages,
            DiskHealth::Healthy => return,
            DiskHealth::Stalled => TransferCause::HandOver(HandOverReason::DiskStalled),
            DiskHealth::Full => TransferCause::HandOver(HandOverReason::DiskFull),
        };
        let helps = |rank: &Rank| {
            disk == DiskHealth::Healthy || self.can_commit_without_own_disk(rank.member.0)
        };
        let best = self
            .ranks()
            .filter(|rank| self.can_take_over(rank) && helps(rank))
            .max();
        if let Some(best) = best {
            self.note_trouble();
            self.hand_over_to(best.member.0, cause);
        }
    }

    /// Returns whether the other voters can elect `successor`, and commit without this node's disk.
    fn can_commit_without_own_disk(&self, successor: Member) -> bool {
        // A disk that stalls at the same time may not have been reported yet. One that works has the entry that this
        // node's disk lacks.
        let written = self.log.durable().next().min(self.log.last().index);
        let is_able = |member: Member| {
            self.peer(member).is_some_and(|peer| {
                self.is_live(peer)
                    && peer.disk == DiskHealth::Healthy
                    && peer.match_index >= written
            })
        };
        is_able(successor)
            && self.configuration().tally(|member| Some(is_able(member))) == Tally::Won
    }

    pub(super) fn peer(&self, member: Member) -> Option<&Progress> {
        self.role.as_leader()?.peers.get(member)
    }

    /// Returns whether the peer has answered recently, or its claim is in force.
    fn is_live(&self, peer: &Progress) -> bool {
        self.has_answered(peer) || peer.link == LinkState::Claimed
    }

    /// Returns whether a message of the peer arrived within the last election timeout.
    pub(super) fn has_answered(&self, peer: &Progress) -> bool {
        peer.boot.is_some() && self.now < peer.last_contact + self.options.election_timeout
    }

    /// Returns whether a voter could take over immediately, and may be asked to.
    fn can_take_over(&self, rank: &Rank) -> bool {
        self.keeps_pace(rank)
            && rank.is_rested
            && !self.configuration().is_joint()
            && self.committed_in_own_term().is_some()
    }

    /// Records that this node leads badly, cannot win an election, or does not hear its leader.
    #[cold]
    pub(super) fn note_trouble(&mut self) {
        let (now, pause) = (self.now, self.options.election_timeout.times(WELL_TIMEOUTS));
        self.rare_mut().unwell.fail(now, pause);
    }

    /// Asks the leader for leadership, at intervals, if this node has a higher priority.
    pub(super) fn maybe_request_leadership(&mut self, heartbeat: &Envelope, priority: u32) {
        let own = self.options.priority;
        let pause = self.hand_over_pause();
        let age = self.freshness.age(self.now);
        let (now, timeout) = (self.now, self.options.election_timeout);
        let ready = self.configuration().voters.contains(&self.me())
            && self.rare().unwell.allows(now)
            && self.is_machine_sound()
            && age.is_some_and(|age| age < timeout)
            && self.disk_health() == DiskHealth::Healthy;
        let Role::Follower(follower) = &mut self.role else {
            return;
        };
        if own <= priority {
            if let Some(aside) = &mut follower.aside {
                aside.ask_after = None;
            }
            return;
        }
        let aside = follower.aside.get_or_insert_default();
        let heard = core::mem::replace(&mut aside.heard, now);
        if heard > Time(0) && now >= heard + timeout {
            self.note_trouble();
            return;
        }
        let after = *aside.ask_after.get_or_insert(now + pause);
        if ready && now >= after {
            aside.ask_after = Some(now + pause);
            let body = Body::RequestLeadership { priority: own };
            self.reply(heartbeat, body);
        }
    }

    pub(super) fn on_request_leadership(&mut self, member: Member, priority: u32) {
        let is_able = self
            .ranks()
            .any(|rank| rank.member.0 == member && self.can_take_over(&rank));
        if priority > self.options.priority && is_able {
            self.hand_over_to(member, TransferCause::HandOver(HandOverReason::Priority));
        }
    }

    /// Starts a transfer to a voter that is caught up, unless the last one was started too recently.
    fn hand_over_to(&mut self, to: Member, cause: TransferCause) {
        let (now, pause) = (self.now, self.hand_over_pause());
        let (last, handed_over) = &mut self.rare.get_or_insert_default().handed_over;
        if core::mem::replace(last, cause) != cause {
            *handed_over = Backoff::NONE;
        } else if !handed_over.allows(now) {
            return;
        }
        handed_over.fail(now, pause);
        if let TransferCause::HandOver(reason) = cause {
            let begins = Observation::HandsOver { to, reason };
            self.outbox.push(Action::Observed(begins));
        }
        self.begin_handover(to, cause);
    }
}
