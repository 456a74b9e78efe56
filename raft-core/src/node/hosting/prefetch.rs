//! Reads one field in each cache line that the next turn of a node is likely to need. The results have no meaning.
//!
//! Each step follows only pointers that the step before has loaded. A host does one step for several nodes before the next, so
//! that the processor waits for all of their lines at once.

use crate::entry::Payload;
use crate::node::{Node, Role};

impl Node {
    /// The first step: the node itself.
    #[inline(always)]
    pub(crate) fn prefetch_fields(&self) -> u64 {
        self.now.0
            ^ self.log.commit_index.0
            ^ u64::from(self.persistence.is_writing())
            ^ u64::from(self.role.as_leader().is_some())
            ^ self.identity.group.0
            ^ self.timeout.0
            ^ self.hard_state.term.0
            ^ self.log.prefetch()
    }

    /// The second step: its boxes and lists.
    #[inline(always)]
    pub(crate) fn prefetch_parts(&self) -> u64 {
        let role = match &*self.role {
            Role::Leader(leader) => {
                self.appended.len() as u64
                    ^ leader.noop.0
                    ^ u64::from(leader.reads.is_empty())
                    ^ u64::from(leader.held.is_empty())
            }
            Role::Follower(follower) => follower.prefetch(),
            Role::PreCandidate(_) | Role::Candidate(_) => 0,
        };
        let boot = self.boots.values().next().map_or(0, |boot| boot.0);
        role ^ boot ^ self.persistence.prefetch() ^ self.log.prefetch_runs()
    }

    /// The third step: its peers, and the entry that is committed next.
    #[inline(always)]
    pub(crate) fn prefetch_peers(&self) -> u64 {
        let mut sum = 0;
        if let Some(leader) = self.role.as_leader() {
            for (member, peer) in leader.peers.iter() {
                sum ^= member.node.0 ^ peer.last_contact.0 ^ peer.inflight.bytes();
            }
            sum ^= leader.spares.prefetch() ^ self.appended.deadline().unwrap_or_default().0;
        }
        if let Some(entry) = self.log.newest_entry() {
            sum ^= entry.id.index.0 ^ u64::from(matches!(entry.payload, Payload::Noop));
        }
        sum
    }

    /// The last step: the appends in flight, and the beginning of the command in that entry.
    #[inline(always)]
    pub(crate) fn prefetch_command(&self) -> u64 {
        let mut sum = 0;
        if let Some(leader) = self.role.as_leader() {
            for peer in leader.peers.values() {
                sum ^= peer.inflight.oldest().unwrap_or_default().0;
            }
        }
        if let Some(entry) = self.log.newest_entry()
            && entry.id.index > self.log.commit_index
        {
            sum ^= entry.prefetch_command();
        }
        sum
    }

    /// Returns whether the next input is probably a proposal.
    #[inline(always)]
    pub(crate) fn awaits_proposal(&self) -> bool {
        self.role.is_leader() && self.log.commit_index == self.log.last().index
    }
}
