//! Optimisation: reads one field in each cache line that the next turn of a node is likely to need.
//!
//! Read first: `groups/turns/prefetch.rs`, which says what it gains. The results have no meaning.
//!
//! Each step follows only pointers that the step before has loaded. A host does one step for
//! several nodes before the next, so that the processor waits for all of their lines at once.

use crate::entry::Payload;
use crate::node::{Node, Role};

/// The first step: the node itself.
#[inline(always)]
pub(crate) fn fields(node: &Node) -> u64 {
    node.now.0
        ^ node.apply.handed.0
        ^ node.log.commit_index.0
        ^ u64::from(node.persistence.is_writing())
        ^ u64::from(node.role.as_leader().is_some())
        ^ node.identity.group.0
        ^ node.timeout.0
        ^ node.hard_state.term.0
        ^ node.log.prefetch()
}

/// The second step: its boxes and lists.
#[inline(always)]
pub(crate) fn parts(node: &Node) -> u64 {
    let role = match &*node.role {
        Role::Leader(leader) => {
            node.appended.len() as u64
                ^ leader.noop.0
                ^ u64::from(leader.reads.is_empty())
                ^ u64::from(leader.held.is_empty())
        }
        Role::Follower(follower) => follower.prefetch(),
        Role::PreCandidate(_) | Role::Candidate(_) => 0,
    };
    let boot = node.boots.values().next().map_or(0, |boot| boot.0);
    role ^ boot ^ node.persistence.prefetch() ^ node.log.prefetch_runs()
}

/// The third step: its peers, and the entry that is committed next.
#[inline(always)]
pub(crate) fn peers(node: &Node) -> u64 {
    let mut sum = 0;
    if let Some(leader) = node.role.as_leader() {
        for (member, peer) in leader.peers.iter() {
            sum ^= member.node.0 ^ peer.last_contact.0 ^ peer.inflight.bytes();
        }
        sum ^= leader.spares.prefetch() ^ node.appended.deadline().unwrap_or_default().0;
    }
    if let Some(entry) = node.log.newest_entry() {
        sum ^= entry.id.index.0 ^ u64::from(matches!(entry.payload, Payload::Noop));
    }
    sum
}

/// The last step: the appends in flight, and the beginning of the command in that entry.
#[inline(always)]
pub(crate) fn command(node: &Node) -> u64 {
    let mut sum = 0;
    if let Some(leader) = node.role.as_leader() {
        for peer in leader.peers.values() {
            sum ^= peer.inflight.oldest().unwrap_or_default().0;
        }
    }
    if let Some(entry) = node.log.newest_entry()
        && entry.id.index > node.log.commit_index
    {
        sum ^= entry.prefetch_command();
    }
    sum
}

/// Returns whether the next input is probably a proposal.
#[inline(always)]
pub(crate) fn awaits_proposal(node: &Node) -> bool {
    node.role.is_leader() && node.log.commit_index == node.log.last().index
}
