//! Refusing to remove or demote voters if too few of the remaining ones answer.
//!
//! A configuration takes effect before it is committed. If its voters have no majority, the leader steps down, and no other
//! one can revert the change.
//!
//! Invariant: a voter counts as missing only after it was asked, because it may just have restarted.

use raft_core::{Identity, Input, Member, MembershipChange, NodeId, RequestId, Status};

use crate::contacts::troubles;
use crate::error::ClientError;
use crate::moves::Move;
use crate::runtime::front::Front;
use crate::runtime::order::Certain;
use crate::runtime::replica_thread::{Hosted, ReplicaThread};
use crate::transport::Inquiry;

/// The voters after a change.
struct Remaining {
    voters: usize,
    /// Those without contact to this node, and their addresses.
    silent: Vec<(Identity, Move)>,
}

impl Remaining {
    /// Returns `None` if the change keeps all voters, or is invalid.
    fn after(
        change: &MembershipChange,
        status: &Status<'_>,
        is_silent: impl Fn(Member) -> bool,
    ) -> Option<Self> {
        let (old, own) = (status.configuration, status.identity);
        let new = old.changed(&change.changes).ok()?;
        old.voters.difference(&new.voters).next()?;
        // The leader gives up on new voters that do not catch up.
        let staying = new
            .voters
            .iter()
            .copied()
            .filter(|voter| old.is_voter(*voter));
        let silent = staying.filter(|voter| *voter != own.member && is_silent(*voter));
        let silent = silent.map(|member| {
            let address = new.addresses.get(&member).cloned().unwrap_or_default();
            let node = member.node;
            (Identity { member, ..own }, Move { node, address })
        });
        Some(Self {
            voters: new.voters.len(),
            silent: silent.collect(),
        })
    }

    const fn lacks_majority(&self) -> bool {
        2 * self.silent.len() >= self.voters
    }

    /// Asks the silent voters. Blocks while it waits for their answers.
    fn check(mut self, inquiry: &dyn Inquiry) -> Result<(), ClientError> {
        self.silent
            .retain(|(voter, place)| place.ask(inquiry, *voter).is_err());
        if !self.lacks_majority() {
            return Ok(());
        }
        let missing: Vec<NodeId> = self.silent.iter().map(|(_, place)| place.node).collect();
        Err(ClientError::NoMajorityLeft { missing })
    }
}

impl<S: Hosted, F: Front<S>> ReplicaThread<S, F> {
    /// Passes a change to the node, unless it would leave the cluster without a majority.
    pub(super) fn change_with_majority(&mut self, request: RequestId, change: MembershipChange) {
        let status = self.replica.status();
        // A node without contact to a leader cannot judge the others, and gets another error.
        let has_leader = status.leader.is_some() && self.out_of_reach().is_none();
        let troubles = troubles(&status, &*self.transport, self.state.now);
        let remaining = Remaining::after(&change, &status, |voter| troubles.contains_key(&voter));
        match remaining.filter(|remaining| has_leader && remaining.lacks_majority()) {
            Some(remaining) => {
                let inquiry = self.transport.inquiry();
                self.ask_first(request, None, move || {
                    remaining.check(&*inquiry)?;
                    Ok(Certain::Removal(change))
                });
            }
            None => self.hand_over(request, Input::ChangeMembership { request, change }),
        }
    }
}
