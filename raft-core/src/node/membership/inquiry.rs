//! A leader's questions whether the voters of a change can serve (`health/readiness.rs`).
//!
//! A member that gives no answer is never promoted: its log alone says nothing of its state machine.
//!
//! Invariant: an answer counts only for the boot that gave it, and only if it belongs to a question
//! of this change.

use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use crate::codec::extension::Readiness;
use crate::collections::VecMap;
use crate::membership::configuration::Configuration;
use crate::node::peers::{LeaderView, ProgressState};
use crate::primitives::{Boot, Index, Member, Time};

/// The questions of one change, and their answers.
#[derive(Clone, Debug, Hash, Serialize, Deserialize)]
pub(in crate::node) struct Inquiry {
    began: Time,
    /// The commit index at that time.
    commit: Index,
    /// The leader's own answer.
    own: Readiness,
    asked: VecMap<Member, Asked>,
}

/// One boot of a member.
#[derive(Clone, Copy, Debug, Hash, Serialize, Deserialize)]
struct Asked {
    boot: Boot,
    /// The stamps of the first and of the latest question.
    first: Time,
    latest: Time,
    /// The answer with the latest stamp.
    answer: Option<(Time, Readiness)>,
}

/// Whether a change can count on a member's state machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Prospect {
    Serves,
    /// Its answer is under way, or it is still loading and has time left.
    Awaited,
    DoesNotServe,
}

impl Inquiry {
    pub(super) fn new(view: LeaderView<'_>) -> Self {
        Self {
            began: view.now,
            commit: view.log.commit_index,
            own: Readiness::Loading,
            asked: VecMap::new(),
        }
    }

    /// Returns the members to ask now, each with its boot: the present voters and those of `new`,
    /// once in a heartbeat interval.
    pub(super) fn take_due(
        &mut self,
        view: LeaderView<'_>,
        new: &Configuration,
    ) -> Vec<(Member, Boot)> {
        let now = view.now;
        let mut due = Vec::new();
        let present = &view.log.configuration().voters;
        for member in present.iter().chain(new.voters.difference(present)) {
            // A store that has not joined yet would refuse the question, and raise an alert.
            let Some(peer) = view
                .peer(*member)
                .filter(|peer| view.has_answered(peer) && peer.state == ProgressState::Replicate)
            else {
                continue;
            };
            let Some(boot) = peer.boot else {
                continue;
            };

            match self
                .asked
                .get_mut(member)
                .filter(|asked| asked.boot == boot)
            {
                Some(asked) if now < asked.latest + view.options.heartbeat_interval => continue,
                Some(asked) => asked.latest = now,
                None => {
                    let asked = Asked {
                        boot,
                        first: now,
                        latest: now,
                        answer: None,
                    };
                    self.asked.insert(*member, asked);
                }
            }
            due.push((*member, boot));
        }
        due
    }

    /// Records an answer, unless it is late.
    pub(in crate::node) fn note_answer(
        &mut self,
        member: Member,
        boot: Boot,
        stamp: Time,
        readiness: Readiness,
    ) {
        let Some(asked) = self.asked.get_mut(&member) else {
            return;
        };
        // A question that is answered with `Loading` gets a second answer when that ends.
        let is_latest = asked.answer.is_none_or(|(earlier, known)| {
            stamp > earlier || (stamp == earlier && known == Readiness::Loading)
        });
        if asked.boot == boot && (asked.first..=asked.latest).contains(&stamp) && is_latest {
            asked.answer = Some((stamp, readiness));
        }
    }

    pub(super) const fn commit(&self) -> Index {
        self.commit
    }

    pub(super) const fn note_own(&mut self, readiness: Readiness) {
        self.own = readiness;
    }

    /// Returns whether a member that is in contact can serve, or soon may.
    pub(super) fn prospect(&self, view: LeaderView<'_>, member: Member) -> Prospect {
        // The machine of a voter may hang, and the change would keep the operator from removing it.
        // So it only gets the time of a request.
        let limit = if view.log.configuration().voters.contains(&member) {
            view.options.request_timeout
        } else {
            view.options.load_timeout()
        };
        let has_time = |limit| view.now < self.began + limit;
        match self.readiness(view, member) {
            Some(Readiness::Ready) => Prospect::Serves,
            Some(Readiness::Loading) | None if has_time(limit) => Prospect::Awaited,
            Some(Readiness::Loading | Readiness::Failed) | None => Prospect::DoesNotServe,
        }
    }

    /// Returns the answer of a member in its present boot, unless that is still to come.
    fn readiness(&self, view: LeaderView<'_>, member: Member) -> Option<Readiness> {
        if member == view.me {
            return Some(self.own);
        }
        let boot = view.peer(member)?.boot?;
        let asked = self.asked.get(&member).filter(|asked| asked.boot == boot)?;
        if let Some((_, readiness)) = asked.answer {
            return Some(readiness);
        }
        // A member that loads says so at once. Only that earns it the long time for loading.
        let is_silent = asked.latest >= asked.first + view.options.catch_up_timeout;
        is_silent.then_some(Readiness::Failed)
    }

    /// Returns whether the change only removes voters that do not serve anyway. The group is then
    /// no worse off, whatever the state machines of the others do.
    pub(super) fn is_harmless(&self, view: LeaderView<'_>, new: &Configuration) -> bool {
        let present = &view.log.configuration().voters;
        let is_useless = |member: &Member| {
            let is_silent = view.peer(*member).is_some_and(|peer| !view.is_live(peer));
            is_silent || self.prospect(view, *member) == Prospect::DoesNotServe
        };
        new.voters.is_subset(present) && present.difference(&new.voters).all(is_useless)
    }
}
