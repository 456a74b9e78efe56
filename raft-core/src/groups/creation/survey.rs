//! The question to all linked hosts whether a group id is in use, before a group is created with it.
//!
//! The hosts answer at different times. A group that moves meanwhile can be on none of them when it answers. So a survey that finds
//! nothing asks again. A group escapes both rounds only if it leaves all of its hosts during each.
//!
//! `calls.rs` sends the questions. It ends a round as soon as `awaited` is empty, and calls `check` before it confirms a new
//! store or sends a configuration. A blank store belongs to no cluster, so its host answers as if it had none.
//!
//! Invariant: a survey that ends without an answer of some host has waited for it while it could still answer in time.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use core::mem::take;

use crate::collections::{VecMap, sort_by_key};
use crate::groups::GroupsError;
use crate::groups::options::GroupsOptions;
use crate::groups::protocol::link::Link;
use crate::primitives::{ClusterId, NodeId, Span, Time};

/// Link timeouts for which a survey waits for a host. That allows for a few lost questions, and for the first connection after
/// a start.
const WAIT_TIMEOUTS: u64 = 8;

/// The answers of the hosts about one group id.
#[derive(Debug)]
pub(in crate::groups) struct Survey {
    /// When this round has begun.
    begun: Time,
    /// The hosts that have answered in this round.
    answered: BTreeSet<NodeId>,
    /// The number of this round among those of its call. Questions carry it, so that a late answer counts for no later round.
    pub(in crate::groups) round: u64,
    stage: Stage,
    /// Whether any host has been asked.
    pub(super) has_asked: bool,
    /// The hosts that have a replica of the group, with its cluster.
    found: VecMap<NodeId, ClusterId>,
    /// When it has ended. Later answers do not count.
    pub(in crate::groups) ended: Option<Time>,
}

#[derive(Debug)]
enum Stage {
    FirstRound,
    SecondRound {
        /// The hosts whose links were up, and which did not answer in the first round. The survey does not wait for them again.
        silent: BTreeSet<NodeId>,
        /// The hosts that answered in the first round.
        answered: BTreeSet<NodeId>,
    },
}

/// Returns how long a round waits for a host. That is at most half of `call_timeout`, because the rest of the call needs time, too.
fn round_timeout(options: &GroupsOptions) -> Span {
    let usual = options.link_timeout.times(WAIT_TIMEOUTS);
    usual.min(Span(options.call_timeout.0 / 2))
}

impl Survey {
    /// Begins a survey, whose first round has the number `round`.
    pub(in crate::groups) const fn new(now: Time, round: u64) -> Self {
        Self {
            begun: now,
            answered: BTreeSet::new(),
            round,
            stage: Stage::FirstRound,
            has_asked: false,
            found: VecMap::new(),
            ended: None,
        }
    }

    /// Records the answer of a host: the cluster of its replica, if it has one. Only its first answer in a round counts.
    pub(in crate::groups) fn add(&mut self, host: NodeId, cluster: Option<ClusterId>) {
        let is_first_answer = self.answered.insert(host);
        if is_first_answer && let Some(cluster) = cluster {
            self.found.insert(host, cluster);
        }
    }

    /// Returns whether this is the first round and has found nothing. The group may have moved between two answers then.
    pub(super) fn needs_second_round(&self) -> bool {
        matches!(self.stage, Stage::FirstRound) && self.found.is_empty()
    }

    /// Begins the second round, in which the hosts have to answer again.
    pub(super) fn begin_second_round(&mut self, now: Time, links: &VecMap<NodeId, Link>) {
        let mut silent = BTreeSet::new();
        for (host, link) in links {
            if link.is_up() && !self.answered.contains(host) {
                silent.insert(*host);
            }
        }

        let answered = take(&mut self.answered);
        self.stage = Stage::SecondRound { silent, answered };
        self.begun = now;
        self.round += 1;
    }

    /// Returns the hosts whose answers are missing and worth waiting for. With
    /// `requires_all_answers`, every missing one is, until the group is found: from then on, the
    /// call creates no store, so it cannot make a twin.
    pub(super) fn awaited(
        &self,
        now: Time,
        links: &VecMap<NodeId, Link>,
        options: &GroupsOptions,
    ) -> Vec<NodeId> {
        let round_timeout = round_timeout(options);
        let requires_all = options.requires_all_answers && self.found.is_empty();
        let mut awaited = Vec::new();
        for (&host, link) in links {
            if !self.lacks_answer_of(host) || link.has_left() {
                continue;
            }
            // An outdated host cannot be asked, but it runs, and may well serve the group.
            let is_required = requires_all || link.is_outdated();
            if is_required || self.may_still_answer(now, link, round_timeout) {
                awaited.push(host);
            }
        }
        // An error names the first host. One whose link is up may itself wait for a silent one.
        sort_by_key(&mut awaited, |host| (links[host].is_up(), *host));
        awaited
    }

    /// Returns whether a host has not answered in this round, and was not given up in the one before.
    fn lacks_answer_of(&self, host: NodeId) -> bool {
        let is_given_up = match &self.stage {
            Stage::FirstRound => false,
            Stage::SecondRound { silent, .. } => silent.contains(&host),
        };
        !is_given_up && !self.answered.contains(&host)
    }

    /// Returns whether the host behind a link may answer before this round has waited for `round_timeout`.
    fn may_still_answer(&self, now: Time, link: &Link, round_timeout: Span) -> bool {
        // A new link has had no time to come up. Programs often create their groups right after a start.
        let is_new = now < link.created + round_timeout;
        (link.is_up() || is_new) && now < self.begun + round_timeout
    }

    /// Returns whether the survey has ended so long ago that hosts which it left out may have returned since.
    pub(super) fn is_outdated(&self, now: Time, options: &GroupsOptions) -> bool {
        self.ended
            .is_some_and(|ended| now >= ended + options.link_timeout)
    }

    /// Returns whether the survey has found nothing, but lacks an answer of this host in one of its rounds. The group may have been there.
    pub(super) fn may_have_missed(&self, host: NodeId) -> bool {
        let Stage::SecondRound { answered, .. } = &self.stage else {
            return false;
        };
        self.found.is_empty() && !(answered.contains(&host) && self.answered.contains(&host))
    }

    /// Checks that no host has the group in another cluster than this one. With `ClusterId::NONE`, no host may have it at all.
    pub(super) fn check(&self, cluster: ClusterId) -> Result<(), GroupsError> {
        for (&host, &found) in &self.found {
            if found != cluster {
                return Err(GroupsError::OtherCluster { host, found });
            }
        }
        Ok(())
    }
}
