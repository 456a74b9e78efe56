//! Cluster membership of a store: it joins a cluster, becomes a cluster of one, or is reset (P6).
//!
//! A node becomes a cluster of one only on request: `Init` creates a cluster with a blank store,
//! and `Solo` separates a member from its cluster. An empty store alone is no reason, because it
//! may replace a lost one.
//!
//! A node that becomes a cluster of one or is reset takes a new store id, because it breaks the
//! promises made under the old one. From the moment of the request it refuses all messages of the
//! old cluster, which are addressed to the old member.
//!
//! Invariant: no operation that began under one identity continues under the next. The new
//! identity, its term, vote and configuration become durable in one write, or none of them does.

use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use crate::action::{Action, HaltReason, IdentityRefusal, Outcome, Refusal, Rejection};
use crate::collections::lazy_box::Initial;
use crate::entry::{Entry, Payload};
use crate::membership::change::MEMBERS_MAX;
use crate::membership::configuration::Configuration;
use crate::membership::versions::Versions;
use crate::message::{Cause, Envelope};
use crate::node::follower::Follower;
use crate::node::peers::Promise;
use crate::node::reports::leader_change::LeaderChangeReason;
use crate::node::requests::outgoing::Kind;
use crate::node::requests::table::{Stage, Ticket};
use crate::node::{Node, Role};
use crate::primitives::{
    ClusterId, EntryId, Identity, Index, Member, RequestId, Span, StorageId, Term,
};

use super::departures::ReportedRemoval;
use super::joining::{Arrival, Joining};

/// Leaves the 31 bits of a cluster's id that choose its first term.
const FIRST_TERM_SHIFT: u32 = 97;

/// A pending request to become a cluster of one.
#[derive(Clone, Copy, Debug, Hash, Serialize, Deserialize)]
pub(in crate::node) struct Solo {
    pub(in crate::node) ticket: Ticket,
    /// Last entry known to be committed at the time of the request.
    committed: Index,
    /// Entry with the configuration of this node alone.
    made_by: EntryId,
}

impl Initial for Vec<Solo> {
    const INITIAL: &'static Self = &Self::new();
}

/// A pending request to wipe the store.
#[derive(Clone, Copy, Debug, Hash, Serialize, Deserialize)]
pub(in crate::node) struct Emptying {
    ticket: Ticket,
    store: StorageId,
}

impl Node {
    /// Returns the cluster that this node communicates with.
    pub(in crate::node) fn cluster(&self) -> ClusterId {
        if !self.identity.is_blank() {
            return self.identity.cluster;
        }
        self.cold.joining.cluster()
    }

    /// Checks whether a blank store may listen to the cluster of the sender. The message is
    /// addressed to this store.
    #[cold]
    pub(in crate::node) fn check_cluster_to_join(
        &mut self,
        envelope: &Envelope,
    ) -> Result<(), Refusal> {
        let cluster = envelope.from.cluster;
        match self
            .cold
            .joining
            .classify(envelope, self.now, self.options.election_timeout)
        {
            Arrival::Foreign => return Err(Refusal::Foreign),
            Arrival::Other => {}
            Arrival::Leader => {
                if self.cold.joining.cluster() != cluster {
                    self.begin_joining();
                }
                self.cold.make_mut().joining = Joining::heard(cluster, self.now);
            }
        }
        Ok(())
    }

    /// Starts to listen to a cluster. Drops the parts of a snapshot that another cluster may have
    /// sent, a loss that it reported, and the term, possibly from an earlier boot, because a later
    /// one than the new leader's would depose it.
    fn begin_joining(&mut self) {
        if let Some(snapshots) = self.snapshots.existing_mut() {
            snapshots.forget_fetch();
        }
        self.note_leader_lost(LeaderChangeReason::Left);
        self.remember_reported_role();
        self.hard_state.reset(&mut self.persistence);
        self.cold.make_mut().rollback.forget();
        self.await_leader(Follower::default());
    }

    /// Makes a blank store a member of the cluster whose snapshot it installs, as soon as the
    /// snapshot is durable.
    pub(in crate::node) fn join(&mut self) {
        if !self.identity.is_blank() {
            return;
        }
        self.identity.cluster = self.cluster();
        if let Some(cold) = self.cold.existing_mut() {
            cold.joining = Joining::NONE;
        }
        self.persistence.identity_changed(self.identity);
    }

    pub(in crate::node) fn on_solo(
        &mut self,
        request: RequestId,
        expect: ClusterId,
        cluster: ClusterId,
        store: StorageId,
        term_min: Term,
    ) {
        let Some(ticket) = self.admit(request, Stage::Handed) else {
            return;
        };
        let wrong = self.cold.health.is_wrong().then_some(Rejection::WrongState);
        let refusal = solo_refusal(
            expect,
            self.identity.cluster,
            self.cold.restores.pending().is_some(),
        );
        if let Some(rejection) = wrong.or(refusal.map(Rejection::Identity)) {
            self.resolve(ticket, Outcome::Rejected(rejection));
            return;
        }
        let address = address_of(self.me(), self.log.configuration()).cloned();
        self.become_cluster_of_one(ticket, cluster, store, address, term_min);
    }

    pub(in crate::node) fn on_init(
        &mut self,
        request: RequestId,
        cluster: ClusterId,
        store: StorageId,
        address: String,
    ) {
        let Some(ticket) = self.admit(request, Stage::Handed) else {
            return;
        };
        if let Some(refusal) = self.refusal_of_init() {
            let refused = Outcome::Rejected(Rejection::Identity(refusal));
            self.resolve(ticket, refused);
            return;
        }
        if let Some(cold) = self.cold.existing_mut() {
            cold.joining = Joining::NONE;
        }
        self.become_cluster_of_one(ticket, cluster, store, Some(address), Term(0));
    }

    /// Appends the first entry of a new cluster. Its term gets no leader: all voters write the same
    /// entry.
    pub(in crate::node) fn on_bootstrap(
        &mut self,
        cluster: ClusterId,
        voters: Vec<Member>,
        versions: Versions,
    ) {
        let is_untouched = self.occupied_by().is_none() && self.hard_state.term == Term(0);
        let is_valid = cluster != ClusterId::NONE && voters.len() <= MEMBERS_MAX;
        // The first leader may reach a bound store before this input does. It may also fail before
        // the store has its snapshot, and the others then need this vote.
        let is_bound = self.identity.is_blank() && self.guards().is_bound;
        if !(is_untouched || is_bound) || !is_valid || !voters.contains(&self.me()) {
            return;
        }
        let heard_term = self.hard_state.term;
        if !is_untouched {
            self.begin_joining();
            self.cold.make_mut().joining = Joining::NONE;
        }
        // A session is named by its entry. With equal terms, a group would take the sessions of
        // others for its own.
        let term = Term(1 + (cluster.0 >> FIRST_TERM_SHIFT) as u64);
        let index = Index(1);
        self.note_founders(versions);
        self.become_follower(term.max(heard_term), None);
        self.identity.cluster = cluster;
        self.persistence.identity_changed(self.identity);
        self.append(Entry {
            id: EntryId { term, index },
            payload: Payload::Configuration(Arc::new(Configuration::of_voters(voters))),
        });
        // A campaign before the other voters have the entry would make them wait for a snapshot.
        self.await_leader(Follower::default());
    }

    fn refusal_of_init(&self) -> Option<IdentityRefusal> {
        let guards = self.guards();
        let listed = Some(guards.found_cluster).filter(|found| *found != ClusterId::NONE);
        match self.occupied_by().or(listed) {
            Some(found) => Some(IdentityRefusal::Occupied { found }),
            None if guards.is_bound => Some(IdentityRefusal::Forming),
            None => guards.is_unasked.then_some(IdentityRefusal::TooEarly),
        }
    }

    /// Returns the cluster that this store belongs to, or whose leader is adding it.
    fn occupied_by(&self) -> Option<ClusterId> {
        if !self.identity.is_blank() {
            return Some(self.identity.cluster);
        }
        self.cold
            .joining
            .live_cluster(self.now, self.options.election_timeout)
    }

    /// Creates a cluster with this node as its only voter. The log is kept.
    fn become_cluster_of_one(
        &mut self,
        ticket: Ticket,
        cluster: ClusterId,
        store: StorageId,
        address: Option<String>,
        term_min: Term,
    ) {
        let Some(term) = self.next_term() else {
            return;
        };
        let term = term.max(term_min);
        self.note_leader_lost(LeaderChangeReason::Left);
        self.become_follower(term, None);
        // The new configuration would wait behind them.
        self.drop_entries_after(self.unstored_entries().last_after_drop());
        // Other nodes will not answer earlier requests, because they do not know this member.
        self.abandon_forwarded(&[Kind::Proposals, Kind::Control]);
        let member = Member {
            node: self.me().node,
            store,
        };
        self.identity = Identity {
            cluster,
            member,
            ..self.identity
        };
        self.boots.clear();
        if let Some(cold) = self.cold.existing_mut() {
            cold.reported_removal = ReportedRemoval::NONE;
            // Entries that the old cluster committed do not matter any more.
            cold.rollback.forget();
        }
        if let Some(snapshots) = self.snapshots.existing_mut() {
            snapshots.forget_fetch();
        }
        // The promises were made to leaders of the old cluster.
        self.promise = Promise::restored(self.now, Span(0));
        let mut alone = Configuration::of_voters([member]);
        alone
            .addresses
            .extend(address.map(|address| (member, address)));
        let index = self.log.last().index.next();
        let made_by = EntryId { term, index };
        let committed = self.log.commit_index;
        self.cold.make_mut().solo.make_mut().push(Solo {
            ticket,
            committed,
            made_by,
        });
        self.persistence.identity_changed(self.identity);
        self.append(Entry {
            id: made_by,
            payload: Payload::Configuration(Arc::new(alone)),
        });
        assert!(
            matches!(*self.role, Role::Follower(_)),
            "a node is a follower before it campaigns alone"
        );
        self.campaign_in_present_term(Cause::Timeout);
    }

    /// Resolves requests to become a cluster of one, once the configuration of this node alone is
    /// committed.
    pub(in crate::node) fn resolve_solo(&mut self) {
        let commit = self.log.commit_index;
        while let Some(cold) = self.cold.existing_mut()
            && let Some(solo) = cold.solo.first().copied()
            && solo.made_by.index <= commit
        {
            cold.solo.make_mut().remove(0);
            let outcome = Outcome::Alone {
                committed: solo.committed,
                last: solo.made_by.index.previous(),
            };
            self.resolve(solo.ticket, outcome);
        }
    }

    pub(in crate::node) fn on_reset(&mut self, request: RequestId, store: StorageId) {
        self.drop_leader(LeaderChangeReason::Left);
        self.fail_requests();
        // The request is always admitted, because no other one is pending.
        let Some(ticket) = self.admit(request, Stage::Handed) else {
            return;
        };
        self.outbox.retain(|action| {
            !matches!(
                action,
                Action::Send(_) | Action::ReadLog(_) | Action::Apply { .. }
            )
        });
        self.is_stopped = true;
        self.cold.make_mut().emptying = Some(Emptying { ticket, store }.into());
        self.outbox.push(Action::Wipe { store });
    }

    pub(in crate::node) fn on_wiped(&mut self, wiped: StorageId) {
        if let Some(cold) = self.cold.existing_mut()
            && let Some(emptying) = cold.emptying.take_if(|emptying| emptying.store == wiped)
        {
            self.resolve(emptying.ticket, Outcome::Emptied);
            self.halt(HaltReason::Emptied);
        }
    }
}

/// Returns the address of a node in a configuration. A salvaged store is not a member, and has the
/// address of the store that it replaces.
fn address_of(own: Member, configuration: &Configuration) -> Option<&String> {
    let addresses = &configuration.addresses;
    addresses
        .get(&own)
        .or_else(|| addresses.get(&configuration.member_of(own.node)?))
}

/// Returns why a node of the cluster `found` cannot become a cluster of one, if it cannot.
fn solo_refusal(
    expected: ClusterId,
    found: ClusterId,
    is_restoring: bool,
) -> Option<IdentityRefusal> {
    if found == ClusterId::NONE {
        return Some(IdentityRefusal::NoCluster);
    }
    if found != expected {
        return Some(IdentityRefusal::OtherCluster { expected, found });
    }
    is_restoring.then_some(IdentityRefusal::Restoring)
}
