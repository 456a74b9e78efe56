//! The rule that says when a replica can serve, and its answers to a leader that asks.
//!
//! A log on the disk is not enough: the state machine may take minutes to restore a snapshot or to
//! replay the log, and may fail at the end. Changes of membership, transfers of leadership, the
//! procedures of hosts and the reports for operators all use [`Readiness::of`].
//! `membership/inquiry.rs` has the leader's side.
//!
//! Invariant: readiness never decides a vote, an acknowledgement or a commit.

use alloc::boxed::Box;
use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use crate::codec::extension::{Extension, Readiness};
use crate::membership::configuration::Configuration;
use crate::message::Envelope;
use crate::node::Node;
use crate::node::reports::status::Status;
use crate::primitives::{Boot, ClusterId, Index, Member, Time};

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
        if cold.halted.is_some() || cold.health.is_wrong() || cold.restores.failing().is_some() {
            return Self::Failed;
        }
        if cold.restores.pending().is_some() || !cold.health.is_machine_sound() {
            return Self::Loading;
        }

        // After a start, the lag is unknown until the state has been up to date once.
        let lag = node.freshness.lag(node.now);
        let keeps_up = lag.is_some_and(|lag| lag < node.options.request_timeout);
        if node.apply.applied >= wanted || keeps_up {
            Self::Ready
        } else {
            Self::Loading
        }
    }

    /// Returns whether a change of members can count on a node. It must also have applied all that
    /// was committed before the change: a backlog that has just arisen may take minutes, too.
    pub(in crate::node) fn for_change(node: &Node, committed: Index) -> Self {
        match Self::of(node, node.log.commit_index) {
            Self::Ready if node.apply.applied < committed => Self::Loading,
            readiness @ (Self::Ready | Self::Loading | Self::Failed) => readiness,
        }
    }
}

impl Status<'_> {
    /// Returns whether this node is a member whose state machine can serve: it is sound and has
    /// restored its snapshot, and it has applied all known entries or is less than about a request
    /// timeout behind its leader.
    ///
    /// After a start it has to catch up once. A leader promotes only members that can serve.
    #[must_use]
    pub fn can_serve(&self) -> bool {
        let node = self.node.0;
        let awaited = node.freshness.awaits().unwrap_or_default();
        let wanted = node.log.last().index.max(awaited);
        node.identity.cluster != ClusterId::NONE && Readiness::of(node, wanted) == Readiness::Ready
    }
}

/// Returns whether a node cannot serve, and has work for its state machine. One that only waits for
/// entries or for a leader is not loading.
pub(crate) fn is_loading(node: &Node) -> bool {
    if node.cold.restores.pending().is_some() {
        return true;
    }
    // The state of an idle group is old, which looks like a long lag until its next entry is
    // applied.
    let has_just_fallen_behind = node.freshness.has_caught_up() && !is_long_behind(node);
    // After a start, the leader names its commit index before it knows which entries this node has.
    let awaited = node.freshness.awaits().unwrap_or_default();
    let wanted = node.applicable().max(awaited.min(node.log.durable()));
    node.apply.applied < wanted
        && !has_just_fallen_behind
        && Readiness::of(node, wanted) != Readiness::Ready
}

/// Returns whether a node has been loading for some time. It may have won an election because of
/// its log, or before it knew how much of that log is committed.
pub(super) fn loads_long(node: &Node) -> bool {
    is_long_behind(node) && is_loading(node)
}

fn is_long_behind(node: &Node) -> bool {
    node.freshness.time_behind(node.now) >= node.options.election_timeout
}

/// Returns whether a node accepts the leadership from its leader. It has to apply its whole log
/// then.
pub(super) fn may_take_over(node: &Node) -> bool {
    // A new store has nothing to replay, so it need not wait until its lag is known.
    let is_new = node.boot == Boot(1)
        && !node.freshness.has_caught_up()
        && node.freshness.time_behind(node.now) < node.options.heartbeat_interval;
    let wanted = if is_new {
        node.apply.applied
    } else {
        node.log.last().index
    };
    Readiness::of(node, wanted) == Readiness::Ready
}

/// Asks these boots of members whether they can serve. `old` is the configuration before the change.
pub(in crate::node) fn ask_for_readiness(
    node: &mut Node,
    members: Vec<(Member, Boot)>,
    commit: Index,
    old: &Configuration,
) {
    for (member, boot) in members {
        let question = Extension::AskReadiness {
            stamp: node.now,
            commit,
            is_newcomer: !old.contains(member),
        };
        let (session, body) = question.encode(boot);
        node.send(member, session, body);
    }
}

/// Handles an extension message. It changes no term, and is no sign of life.
#[cold]
pub(in crate::node) fn on_extension(node: &mut Node, envelope: &Envelope) {
    if envelope.term != node.hard_state.term || Extension::receiver_of(envelope) != node.boot {
        return;
    }
    let sender = envelope.from.member;
    match Extension::of(&envelope.body) {
        Some(Extension::AskReadiness {
            stamp,
            commit,
            is_newcomer,
        }) if node.leader() == Some(sender) => {
            if is_newcomer {
                node.note_newcomer();
            }
            node.cold.make_mut().question = Some(Box::new(OpenQuestion {
                leader: sender,
                boot: envelope.boot,
                stamp,
                commit,
                is_answered: false,
            }));
        }
        Some(Extension::Readiness { stamp, readiness }) => {
            let leader = node.role.as_leader_mut();
            if let Some(inquiry) = leader.and_then(|leader| leader.change.as_mut()?.inquiry_mut()) {
                inquiry.note_answer(sender, envelope.boot, stamp, readiness);
            }
        }
        // A replica handles the variants.
        Some(
            Extension::AskReadiness { .. } | Extension::AskVariants | Extension::KnownVariants(_),
        )
        | None => {}
    }
}

/// Answers the leader's question, and answers it again when the loading ends. A change then
/// goes on at once, and needs no timer.
#[cold]
pub(in crate::node) fn answer_readiness(node: &mut Node) {
    let Some(mut question) = node.cold.make_mut().question.take() else {
        return;
    };
    let is_current = node.leader() == Some(question.leader);
    let readiness = Readiness::for_change(node, question.commit);
    let goes_on = readiness == Readiness::Loading;
    if is_current && !(goes_on && question.is_answered) {
        let stamp = question.stamp;
        let (session, body) = Extension::Readiness { stamp, readiness }.encode(question.boot);
        node.send(question.leader, session, body);
    }
    question.is_answered = true;
    node.cold.make_mut().question = (is_current && goes_on).then_some(question);
}
