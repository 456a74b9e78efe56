//! The rule that says when a replica can serve, and its answers to a leader that asks.
//!
//! A log on the disk is not enough: the state machine may take minutes to restore a snapshot or to
//! replay the log, and may fail at the end. Changes of membership, transfers of leadership, the
//! procedures of hosts and the reports for operators all use [`Readiness::of`].
//! `membership/inquiry.rs` has the leader's side.
//!
//! Invariant: readiness never decides a vote, an acknowledgement or a commit.

use serde::{Deserialize, Serialize};

use crate::message::Envelope;
use crate::node::Node;
use crate::node::parts::carrier::{Extension, Readiness};
use crate::types::{Boot, Index, Member, Time};

/// A leader's latest question, until the answer is no longer [`Readiness::Loading`].
#[derive(Clone, Copy, Debug, Hash, Serialize, Deserialize)]
pub(in crate::node) struct OpenQuestion {
    leader: Member,
    boot: Boot,
    stamp: Time,
    commit: Index,
    is_answered: bool,
}

impl Readiness {
    /// Returns whether a node can serve. Its state machine must be sound and have its snapshot. It
    /// must also have applied the entries up to `wanted`, or be less than a request timeout behind
    /// its leader: under load, it never has all entries.
    pub(in crate::node) fn of(node: &Node, wanted: Index) -> Self {
        let cold = &*node.cold;
        if cold.halted.is_some() || cold.health.is_wrong() || cold.restores.keeps_failing() {
            return Self::Failed;
        }
        if cold.restores.pending().is_some() || !cold.health.is_machine_sound() {
            return Self::Loading;
        }

        // After a start, the lag is unknown until the state has been up to date once.
        let lag = node.freshness.lag(node.now, node.claim.is_in_force());
        let keeps_up = lag.is_some_and(|lag| lag < node.options.request_timeout);
        if node.apply.applied >= wanted || keeps_up {
            Self::Ready
        } else {
            Self::Loading
        }
    }
}

/// Returns whether a node cannot serve, and has work for its state machine. One that only waits for
/// entries or for a leader is not loading.
pub(crate) fn is_loading(node: &Node) -> bool {
    let has_work = node.apply.applied < node.applicable() || node.cold.restores.pending().is_some();
    has_work && Readiness::of(node, node.applicable()) != Readiness::Ready
}

/// Returns whether a node accepts the leadership from its leader. It has to apply its whole log
/// then.
pub(super) fn may_take_over(node: &Node) -> bool {
    // A new store has nothing to replay, so it need not wait until its lag is known.
    let beat = node.options.heartbeat_interval;
    let is_new = node.boot == Boot(1) && node.freshness.has_just_begun(node.now, beat);
    let wanted = if is_new {
        node.apply.applied
    } else {
        node.log.last().index
    };
    Readiness::of(node, wanted) == Readiness::Ready
}

impl Node {
    /// Handles the carrier of an extension. It changes no term, and is no sign of life.
    #[cold]
    pub(in crate::node) fn on_carrier(&mut self, envelope: &Envelope) {
        if envelope.term != self.hard_state.term {
            return;
        }
        let sender = envelope.from.member;
        match Extension::decode(envelope, self.boot) {
            Some(Extension::AskReadiness { stamp, commit }) if self.leader() == Some(sender) => {
                self.cold.make_mut().question = Some(OpenQuestion {
                    leader: sender,
                    boot: envelope.boot,
                    stamp,
                    commit,
                    is_answered: false,
                });
            }
            Some(Extension::Readiness { stamp, readiness }) => {
                let leader = self.role.as_leader_mut();
                if let Some(inquiry) =
                    leader.and_then(|leader| leader.change.as_mut()?.inquiry_mut())
                {
                    inquiry.note_answer(sender, envelope.boot, stamp, readiness);
                }
            }
            Some(Extension::AskReadiness { .. }) | None => {}
        }
    }

    /// Answers the leader's question, and answers it again when the loading ends. A change then
    /// goes on at once, and needs no timer.
    #[cold]
    pub(in crate::node) fn answer_readiness(&mut self) {
        let Some(question) = self.cold.question else {
            return;
        };
        let is_current = self.leader() == Some(question.leader);
        let readiness = Readiness::of(self, question.commit);
        let goes_on = readiness == Readiness::Loading;
        if is_current && !(goes_on && question.is_answered) {
            let stamp = question.stamp;
            let (session, body) = Extension::Readiness { stamp, readiness }.encode(question.boot);
            self.send(question.leader, session, body);
        }
        self.cold.make_mut().question = (is_current && goes_on).then_some(OpenQuestion {
            is_answered: true,
            ..question
        });
    }
}
