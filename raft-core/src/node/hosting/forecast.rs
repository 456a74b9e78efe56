//! Optimisation: the inputs whose effect is known in advance, so that a host need not load the
//! node.
//!
//! Read first: `groups/replicas/mailbox.rs`, which holds such inputs back and says what that gains.
//!
//! Invariant: a forecast holds until the node gets any other input. The simulator and the explorer
//! check each one on a copy.

use alloc::boxed::Box;
use alloc::vec::Vec;

use crate::action::Action;
use crate::event::{Event, Input};
use crate::message::{AppendOutcome, Body, Envelope};
use crate::node::follower::Acknowledgement;
use crate::node::peers::Progress;
use crate::node::{Node, Role};
use crate::primitives::{Identity, Index, PersistId};

/// The inputs that a drained node is likely to get, and for which it would do nothing or only
/// reply.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Forecast {
    /// The completion of this write causes only `reply`.
    pub(crate) write: Option<PersistId>,
    /// The acknowledgement that a follower owes its leader after that write.
    pub(crate) reply: Option<Acknowledgement>,
    /// Acknowledgements up to this index cause nothing that cannot wait for the next heartbeat.
    pub(crate) acknowledged: Option<Index>,
}

impl Forecast {
    /// Returns the inputs whose effect on a drained node is known. The forecast is empty unless the
    /// node is in a steady state.
    #[inline(always)]
    pub(crate) fn of(node: &Node) -> Self {
        if may_have_other_work(node) {
            return Self::default();
        }

        let last = node.log.last().index;
        // Committed entries would be applied as soon as they are durable.
        let write = node
            .persistence
            .only_write(node.me().store, last)
            .filter(|_| node.log.commit_index <= node.log.durable());
        match &*node.role {
            Role::Follower(follower) => Self {
                write,
                reply: write.and_then(|_| follower.acknowledgement(last)),
                acknowledged: None,
            },
            // The leader's own write commits nothing before a peer has the entries, and neither
            // does a late acknowledgement.
            Role::Leader(_) if waits_only_for_peers(node) => Self {
                write,
                reply: None,
                acknowledged: Some(node.log.commit_index),
            },
            Role::Leader(_) | Role::PreCandidate(_) | Role::Candidate(_) => Self::default(),
        }
    }
}

impl Node {
    /// Gives the inputs of the forecast to a copy of this node, which must be drained. Returns
    /// whether there are any.
    ///
    /// # Panics
    ///
    /// If the copy does anything else than was forecast.
    #[doc(hidden)]
    #[cold]
    // Only programs with groups compile the cloning and hashing of a node.
    #[inline]
    pub fn check_forecast(&self) -> bool {
        let forecast = Forecast::of(self);
        let inputs = inputs_of(self, forecast);
        if inputs.is_empty() {
            return false;
        }

        let mut copy = self.clone();
        let mut expected = Vec::new();
        if let Some(reply) = forecast.reply {
            expected.push(Action::Send(copy.envelope_of(reply)));
        }
        let mut found = Vec::new();
        for input in inputs {
            copy.handle(Event {
                at: self.now,
                input,
            });
            copy.drain(&mut found);
        }

        // A compaction may have waited for the slowest peer, and can wait a little longer.
        found.retain(|action| !matches!(action, Action::CompactLog(_)));
        assert_eq!(found, expected, "a node acts as it has forecast");
        assert_eq!(
            copy.log.commit_index, self.log.commit_index,
            "no forecast input commits an entry"
        );
        true
    }
}

/// Returns whether a node is in an unusual state, in which any input may cause more than usual. For
/// example, a completed write ends a stall of the disk.
#[inline(always)]
fn may_have_other_work(node: &Node) -> bool {
    let has_cold_work = node.cold.existing().is_some_and(|cold| cold.has_work());
    let has_disk_trouble = node.disk.has_known_trouble();
    node.is_stopped || has_disk_trouble || !node.is_known_voter || has_cold_work
}

/// Returns whether a leader has sent everything, and can commit nothing before a peer acknowledges
/// an uncommitted entry.
#[inline(always)]
fn waits_only_for_peers(node: &Node) -> bool {
    let Some(leader) = node.role.as_leader() else {
        return false;
    };
    let last = node.log.last().index;
    let commit = node.log.commit_index;
    // Changes and transfers go on with acknowledgements that commit nothing.
    let is_changing =
        leader.change.is_some() || leader.transfer.is_some() || !leader.are_peers_the_voters();
    // Inputs that are held back wait for the next heartbeat, so that has to come soon.
    let has_timer = leader.heartbeat_due <= node.now + node.options.heartbeat_interval;
    // A leader without peers commits with its own write. So may one whose peer is ahead of the
    // commit index.
    let is_awaited = |peer: &Progress| peer.has_all(last, commit) && peer.match_index <= commit;

    !is_changing && has_timer && !leader.peers.is_empty() && leader.peers.values().all(is_awaited)
}

/// Returns the inputs that a forecast covers: the completion of its write, and an acknowledgement
/// of its index from each peer that has not sent one yet.
fn inputs_of(node: &Node, forecast: Forecast) -> Vec<Input> {
    let written = forecast.write.map(|id| Input::Persisted {
        store: node.me().store,
        boot: node.boot,
        id,
    });
    let mut inputs = Vec::from_iter(written);
    let (Some(index), Role::Leader(leader)) = (forecast.acknowledged, &*node.role) else {
        return inputs;
    };

    for (member, peer) in leader.peers.iter() {
        // The message of an unknown or a new boot has further effects, and is not part of the
        // forecast.
        if let Some(boot) = peer.boot
            && node.boots.get(member) == Some(&boot)
            && peer.match_index < index
        {
            inputs.push(Input::Receive(Box::new(Envelope {
                from: Identity {
                    member,
                    ..node.identity
                },
                boot,
                to: node.me(),
                term: node.hard_state.term,
                session: peer.session,
                body: Body::AppendReply(AppendOutcome::Matched(index)),
            })));
        }
    }
    inputs
}
