//! A leader's choice of its successor.
//!
//! Invariant: a silent voter, or one whose state is known to be wrong, is never chosen.

use core::cmp::Reverse;

use serde::{Deserialize, Serialize};

use crate::membership::configuration::Configuration;
use crate::message::DiskHealth;
use crate::node::health::backoff::Backoff;
use crate::node::peers::{ByMember, LeaderView, Progress, ProgressState};
use crate::options::Options;
use crate::primitives::{Boot, Index, Member, Span, Time};

use super::fitness::Fitness;
use super::own_health::HANDOVER_TIMEOUTS;

/// Election timeouts for which a report of an unhealthy follower counts. The follower repeats it in
/// each of them.
const REPORT_TIMEOUTS: u64 = 3;

/// The members that are more or less suitable as the next leader than their progress shows.
#[derive(Clone, Debug, Default, Hash, Serialize, Deserialize)]
pub(in crate::node) struct Successors(ByMember<Successor>);

#[derive(Clone, Copy, Debug, Hash, Serialize, Deserialize)]
struct Successor {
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

#[derive(Clone, Copy, Debug, Hash, Serialize, Deserialize)]
struct ReceivedReport {
    fitness: Fitness,
    /// The boot of the member. Its priority is fixed until the next one.
    boot: Boot,
    /// Until when its health counts.
    until: Time,
}

impl Successors {
    /// Stores the report of a member.
    pub(super) fn note_report(
        &mut self,
        member: Member,
        boot: Boot,
        fitness: Fitness,
        now: Time,
        election_timeout: Span,
    ) {
        let until = now + election_timeout.times(REPORT_TIMEOUTS);
        self.0.get_or_insert(member, Successor::UNKNOWN).reported = Some(ReceivedReport {
            fitness,
            boot,
            until,
        });
    }

    /// Records that a member did not take over, while proposals had to wait for it.
    pub(super) fn note_failed_transfer(&mut self, to: Member, now: Time, election_timeout: Span) {
        // The pause counts from the beginning of the transfer, which had an election timeout.
        let began = Time(now.0.saturating_sub(election_timeout.0));
        let successor = self.0.get_or_insert(to, Successor::UNKNOWN);
        let pause = election_timeout.times(HANDOVER_TIMEOUTS);
        successor.backoff.fail(began, pause);
    }

    /// Forgets the nodes that are not members any more.
    pub(in crate::node) fn retain(&mut self, configuration: &Configuration) {
        self.0.retain(|member, _| configuration.contains(member));
    }

    /// Returns the priority for a heartbeat to a peer. A lower one than the leader's confirms the
    /// peer's report.
    pub(in crate::node) fn priority_for(
        &self,
        member: Member,
        peer: &Progress,
        now: Time,
        options: &Options,
    ) -> u32 {
        let reported = self.fitness_of(member, peer, now, options).priority;
        reported.min(options.priority)
    }

    /// Returns what the leader knows or assumes of a peer's fitness.
    pub(in crate::node) fn fitness_of(
        &self,
        member: Member,
        peer: &Progress,
        now: Time,
        options: &Options,
    ) -> Fitness {
        let report = self.0.get(member).and_then(|successor| successor.reported);
        // A report ends with the boot of its sender. Until then its priority counts, and its health
        // only for a time.
        match report.filter(|report| peer.boot == Some(report.boot)) {
            Some(report) if now < report.until => report.fitness,
            Some(report) => Fitness::assumed(report.fitness.priority),
            None => Fitness::assumed(options.priority),
        }
    }
}

/// The suitability of a voter as the next leader. The fields are in the order of their importance.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    /// Its disk and its state machine are healthy, and it needs neither a snapshot nor entries that
    /// it has lost.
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

/// The other voters of a leader, ordered by their suitability as its successor.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Ranking<'a> {
    view: LeaderView<'a>,
    successors: &'a Successors,
    wrong_peers: &'a [Member],
}

impl<'a> Ranking<'a> {
    pub(super) const fn new(
        view: LeaderView<'a>,
        successors: &'a Successors,
        wrong_peers: &'a [Member],
    ) -> Self {
        Self {
            view,
            successors,
            wrong_peers,
        }
    }

    /// Returns the best voter, for a leader that has to end its leadership in any case.
    pub(super) fn best(self) -> Option<Member> {
        self.ranks().max().map(|rank| rank.member())
    }

    /// Returns the best voter if it is fit. Unfit leaders would otherwise hand leadership back and
    /// forth.
    pub(super) fn best_if_fit(self) -> Option<Member> {
        let best = self.ranks().max().filter(|rank| rank.is_fit);
        best.map(|rank| rank.member())
    }

    /// Returns the best voter that can take over at once from an unfit leader, which may
    /// blame its disk.
    pub(super) fn replacement(self, blames_disk: bool) -> Option<Member> {
        // A new leader is no better off if it has to wait for the old one's disk.
        let helps = |rank: &Rank| !blames_disk || self.can_commit_without_leader(rank.member());
        let best = self.ready().filter(helps).max();
        best.map(|rank| rank.member())
    }

    pub(super) fn can_take_over(self, member: Member) -> bool {
        self.ready().any(|rank| rank.member() == member)
    }

    /// Returns the voters that are healthy and up to date, each with its priority as far as the
    /// leader knows it.
    pub(crate) fn healthy(self) -> impl Iterator<Item = (Member, u32)> + 'a {
        let healthy = self.ranks().filter(move |rank| self.keeps_pace(rank));
        healthy.map(|rank| (rank.member(), rank.priority))
    }

    /// Returns the voters that could take over at once, and may be asked to: no transfer to them
    /// has failed recently, the voters are not changing, and the leader knows what is committed.
    fn ready(self) -> impl Iterator<Item = Rank> + 'a {
        let log = self.view.log;
        let is_settled = !log.configuration().is_joint() && log.committed().term == self.view.term;
        self.ranks()
            .filter(move |rank| is_settled && rank.is_rested && self.keeps_pace(rank))
    }

    /// Returns whether a voter is fit, is caught up, and gets new entries as they are appended.
    fn keeps_pace(self, rank: &Rank) -> bool {
        let peer = self.view.peer(rank.member());
        rank.is_fit
            && rank.is_caught_up
            && peer.is_some_and(|peer| peer.state == ProgressState::Replicate)
    }

    /// Returns whether the other voters can elect `successor`, and commit without the leader's
    /// disk.
    fn can_commit_without_leader(self, successor: Member) -> bool {
        let view = self.view;
        // A disk that stalls at the same time may not have been reported yet. One that works has
        // the entry that the leader's disk lacks.
        let written = view.log.durable().next().min(view.log.last().index);
        let is_able = |peer: &Progress| {
            view.is_live(peer) && peer.disk == DiskHealth::Healthy && peer.match_index >= written
        };
        view.peer(successor).is_some_and(is_able) && view.is_majority_of_peers(is_able)
    }

    fn ranks(self) -> impl Iterator<Item = Rank> + 'a {
        let voters = self.view.log.configuration().voters.iter();
        let voters = voters.filter(move |member| !self.wrong_peers.contains(member));
        voters.filter_map(move |member| self.rank(*member))
    }

    /// Returns the rank of a peer; `None` if it is silent.
    fn rank(self, member: Member) -> Option<Rank> {
        let view = self.view;
        let peer = view.peer(member).filter(|peer| view.is_live(peer))?;
        let successor = self.successors.0.get(member).unwrap_or(&Successor::UNKNOWN);
        let fitness = self
            .successors
            .fitness_of(member, peer, view.now, view.options);
        // A peer that has less than it once acknowledged has lost entries.
        let has_log =
            peer.state != ProgressState::Snapshot && peer.match_index == peer.acknowledged_ever();
        Some(Rank {
            is_fit: has_log && peer.disk == DiskHealth::Healthy && fitness.is_healthy,
            is_rested: successor.backoff.allows(view.now),
            // A busy peer always lacks the latest commits.
            is_caught_up: peer.match_index >= view.heartbeat_commits.previous,
            priority: fitness.priority,
            matched: peer.match_index,
            member: Reverse(member),
        })
    }
}
