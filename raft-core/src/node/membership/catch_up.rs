//! The decision when new voters have caught up as learners, or have failed to (dissertation
//! §4.2.1).
//!
//! Invariant: until then they are learners, for which no quorum waits (S36).

use alloc::sync::Arc;
use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use crate::codec::extension::Readiness;
use crate::collections::VecMap;
use crate::membership::change::ChangeWay;
use crate::membership::configuration::Configuration;
use crate::message::DiskHealth;
use crate::node::peers::{LeaderView, Progress};
use crate::options::Options;
use crate::primitives::{Boot, Index, Member, NodeId, Span, Time};

use super::inquiry::Inquiry;
use super::voter_probe::{ProbeOutcome, VoterProbe};

/// Progress of new voters towards the end of the log, in rounds that get shorter.
#[derive(Clone, Debug, Hash, Serialize, Deserialize)]
pub(in crate::node) struct CatchUp {
    /// The configuration before the new voters became learners.
    old: Arc<Configuration>,
    new: Configuration,
    way: ChangeWay,
    rounds: VecMap<Member, CatchUpRound>,
    /// Both begin once all of them have caught up. A new probe may follow, but the answers stay.
    probe: Option<VoterProbe>,
    inquiry: Option<Inquiry>,
}

#[derive(Clone, Copy, Debug, Default, Hash, Serialize, Deserialize)]
struct CatchUpRound {
    number: u32,
    began: Time,
    /// The end of the leader's log when the round began.
    target: Index,
    /// For how long the round has seen its target uncommitted.
    voters_took: Span,
    /// Last index that the member had at the latest check, and the time of its latest progress in
    /// the log or in a snapshot.
    matched: Index,
    advanced: Time,
    /// Since when the member's disk has been full.
    full_since: Option<Time>,
    /// Whether the member was sent a snapshot, which allows one more round than the limit.
    filled: bool,
    /// Whether a round was short enough.
    done: bool,
    /// The time of the next question, while it waits for other new voters.
    ask_at: Time,
}

impl CatchUpRound {
    fn first(now: Time, target: Index) -> Self {
        Self {
            number: 1,
            began: now,
            target,
            advanced: now,
            ..Self::default()
        }
    }

    /// Records the member's progress. A round that takes no longer than an election timeout leaves
    /// so few entries that the member does not delay commits once it votes.
    ///
    /// If the voters are slow themselves, the member gets twice their time in addition: on equal
    /// disks, its write may wait for two syncs, and theirs for one.
    fn observe(&mut self, view: LeaderView<'_>, peer: &Progress) {
        let now = view.now;
        if view.log.commit_index < self.target {
            self.voters_took = now - self.began;
        }
        let matched = peer.match_index;
        if matched > self.matched {
            self.matched = matched;
            self.advanced = now;
        }
        let is_full = peer.disk == DiskHealth::Full;
        self.full_since = is_full.then(|| self.full_since.unwrap_or(now));
        if let Some(offer) = &peer.offer {
            self.advanced = self.advanced.max(offer.fetched);
            self.filled = true;
        }
        if !self.done && matched >= self.target {
            self.done =
                now <= self.began + view.options.election_timeout + self.voters_took.times(2);
            self.number = self.number.saturating_add(1);
            self.began = now;
            self.target = view.log.last().index;
            self.voters_took = Span(0);
        }
    }

    /// Returns whether the member makes no progress, is too slow, or has a full disk. The leader
    /// last `heard` from it then.
    fn has_failed(&self, heard: Time, now: Time, options: &Options) -> bool {
        // A member that fetches a snapshot replies, but its log makes no progress until the
        // snapshot is complete.
        let alive = heard.max(self.advanced);
        let all_rounds = options
            .catch_up_timeout
            .times(options.catch_up_rounds.into());
        let progress_timeout = Span(all_rounds.0.saturating_add(options.time_to_fetch_part().0));
        // With a full disk, it asks for the same parts of a snapshot again and again, which looks
        // like progress.
        self.full_since
            .is_some_and(|since| now >= since + options.catch_up_timeout)
            || now >= alive + options.catch_up_timeout
            || now >= self.advanced + progress_timeout
            || self.number > options.catch_up_rounds + u32::from(self.filled)
    }
}

impl CatchUp {
    /// Begins the first round, which ends at the entry `last`.
    pub(super) fn new(
        old: Arc<Configuration>,
        new: Configuration,
        way: ChangeWay,
        now: Time,
        last: Index,
    ) -> Self {
        let joiners = new.voters.difference(&old.voters);
        let rounds = joiners.map(|joiner| (*joiner, CatchUpRound::first(now, last)));
        Self {
            rounds: rounds.collect(),
            old,
            new,
            way,
            probe: None,
            inquiry: None,
        }
    }

    /// Returns the final configuration of the change.
    pub(super) const fn goal(&self) -> &Configuration {
        &self.new
    }

    /// Records the progress of the new voters, and decides whether the voters can change.
    pub(super) fn advance(
        &mut self,
        view: LeaderView<'_>,
        own_disk: DiskHealth,
        own_readiness: Readiness,
    ) -> ProbeOutcome {
        for (member, round) in &mut self.rounds {
            if let Some(peer) = view.peer(*member) {
                round.observe(view, peer);
            }
        }
        if !self.rounds.values().all(|round| round.done) {
            return self
                .given_up(view)
                .map_or(ProbeOutcome::Pending, ProbeOutcome::Failed);
        }
        if view.log.configuration().voters == self.new.voters {
            // Learners have no part in a majority.
            return ProbeOutcome::Passed;
        }
        let inquiry = self.inquiry.get_or_insert(Inquiry::new(view));
        inquiry.note_own(own_readiness);
        match &mut self.probe {
            Some(probe) => probe.check(view, own_disk, &self.new, inquiry),
            None => ProbeOutcome::NeedsProbe,
        }
    }

    /// Returns the last entry that the voters have to apply before they change.
    pub(super) fn committed_before(&self, view: LeaderView<'_>) -> Index {
        let inquiry = self.inquiry.as_ref();
        inquiry.map_or(view.log.commit_index, Inquiry::commit)
    }

    /// Returns the members that have to be asked now whether they can serve, with their boots.
    pub(super) fn take_due_questions(&mut self, view: LeaderView<'_>) -> Vec<(Member, Boot)> {
        if let Some(inquiry) = &mut self.inquiry {
            return inquiry.take_due(view, &self.new);
        }
        // No answer counts yet. The question tells a new voter that waits for slower ones that it
        // is not meant to stay a learner.
        let mut due = Vec::new();
        for (member, round) in &mut self.rounds {
            let boot = view.peer(*member).and_then(|peer| peer.boot);
            if let Some(boot) = boot.filter(|_| round.done && round.ask_at <= view.now) {
                round.ask_at = view.now + view.options.heartbeat_interval;
                due.push((*member, boot));
            }
        }
        due
    }

    pub(super) const fn inquiry_mut(&mut self) -> Option<&mut Inquiry> {
        self.inquiry.as_mut()
    }

    /// Records the probe, which is the last entry of the log.
    pub(super) fn note_probe(&mut self, view: LeaderView<'_>) {
        self.probe = Some(VoterProbe::new(view, &self.new));
    }

    /// Returns the configuration that follows the `present` one: the new one, or the joint one.
    pub(super) fn into_next(self, present: &Configuration) -> Configuration {
        let single = self.way == ChangeWay::Single || present.voters == self.new.voters;
        if single {
            self.new
        } else {
            present.joint_with(&self.new)
        }
    }

    pub(super) fn old(&self) -> &Configuration {
        &self.old
    }

    /// Returns the configuration before the change.
    pub(super) fn into_old(self) -> Arc<Configuration> {
        self.old
    }

    /// Returns the first new voter that does not catch up.
    fn given_up(&self, view: LeaderView<'_>) -> Option<NodeId> {
        let mut waiting = self.rounds.iter().filter(|(_, round)| !round.done);
        let failed = waiting.find(|(member, round)| {
            let heard = view.peer(**member).map(|peer| peer.last_contact);
            round.has_failed(heard.unwrap_or_default(), view.now, view.options)
        });
        failed.map(|(member, _)| member.node)
    }
}
