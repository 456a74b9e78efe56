//! Changing the address of a member while this node does not have the latest configuration yet.
//!
//! An address is changed on top of the configuration in which this node found the member. A follower can receive the latest
//! one late, and the leader then refuses the request. If nobody required a configuration, this node waits for that of the
//! leader, and continues with it.
//!
//! Invariant: this node continues only if the member still has the store and the address of the time of the order. So it
//! never reverts another change.

use std::collections::BTreeMap;

use raft_core::replica::RequestError;
use raft_core::{ChangeRefusal, ClusterId, EntryId, Member, NodeId, Rejection, RequestId, Span};
use raft_core::{Status, Time};

use crate::runtime::front::Front;
use crate::runtime::group::{Hosted, ReplicaThread};
use crate::types::membership::Force;
use crate::types::membership::Move;

/// How long to wait for the configuration of the leader.
const PATIENCE: Span = Span::from_millis(5_000);
/// Interval between checks whether it has arrived.
const PAUSE: Span = Span::from_millis(20);

/// The changes of addresses that require no configuration, by the id of their request.
pub(crate) type AddressChanges = BTreeMap<RequestId, AddressChange>;

/// A change of an address in progress.
#[derive(Debug)]
pub(crate) struct AddressChange {
    to: Move,
    cluster: ClusterId,
    /// The member with its address at the time of the order, if this node knew it.
    found: Option<(Member, String)>,
    until: Time,
    /// The configuration of the leader for which this node waits, and the time of the next check.
    awaited: Option<(EntryId, Time)>,
}

/// Returns the member with this id, and its address.
fn find(status: &Status<'_>, node: NodeId) -> Option<(Member, String)> {
    let member = status.configuration.member_of(node)?;
    let address = status.configuration.addresses.get(&member);
    Some((member, address.cloned().unwrap_or_default()))
}

/// Returns the time of the next check.
pub(super) fn next_check(changes: &AddressChanges) -> Option<Time> {
    let awaited = changes.values().filter_map(|change| change.awaited);
    awaited.map(|(_, at)| at).min()
}

impl<S: Hosted, F: Front<S>> ReplicaThread<S, F> {
    /// Records a change that requires no configuration, so that it can continue with a later one.
    pub(super) fn note_address_change(&mut self, request: RequestId, to: &Move) {
        let status = self.replica.status();
        let change = AddressChange {
            to: to.clone(),
            cluster: status.identity.cluster,
            found: find(&status, to.node),
            until: self.state.now + PATIENCE,
            awaited: None,
        };
        // A repetition keeps what was found first.
        self.state.address_changes.entry(request).or_insert(change);
    }

    /// Returns whether a refused request continues once this node has the configuration of the leader.
    pub(super) fn awaits_configuration(
        &mut self,
        request: RequestId,
        error: &RequestError,
    ) -> bool {
        let (now, changes) = (self.state.now, &mut self.state.address_changes);
        if let RequestError::Rejected(Rejection::Change(ChangeRefusal::Stale { found })) = error
            && let Some(change) = changes.get_mut(&request)
            && now < change.until
        {
            change.awaited = Some((*found, now + PAUSE));
            return true;
        }
        changes.remove(&request);
        false
    }

    /// Continues with the changes whose configuration has arrived.
    pub(super) fn check_address_changes(&mut self) {
        let now = self.state.now;
        let due = self.state.address_changes.iter();
        let due = due.filter(|(_, change)| change.awaited.is_some_and(|(_, at)| at <= now));
        let due: Vec<RequestId> = due.map(|(request, _)| *request).collect();
        for request in due {
            self.continue_address_change(request);
        }
    }

    fn continue_address_change(&mut self, request: RequestId) {
        let (now, status) = (self.state.now, self.replica.status());
        let Some(change) = self.state.address_changes.get_mut(&request) else {
            return;
        };
        let Some((awaited, _)) = change.awaited.take() else {
            return;
        };
        let configured = status.configured;
        if configured.index < awaited.index && now < change.until {
            change.awaited = Some((awaited, now + PAUSE));
            return;
        }
        let found = find(&status, change.to.node);
        let is_untouched = change.found.is_none() || change.found == found;
        if status.identity.cluster == change.cluster && is_untouched && now < change.until {
            change.found = found;
            let to = change.to.clone();
            self.set_address(request, to, None, Force::No);
            return;
        }
        self.state.address_changes.remove(&request);
        let stale = Rejection::Change(ChangeRefusal::Stale { found: awaited });
        self.reply(request, Err(RequestError::Rejected(stale)));
    }
}
