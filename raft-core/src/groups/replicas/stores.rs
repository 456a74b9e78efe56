//! The stores of a host: their creation for other hosts, their replicas, and their deletion.
//!
//! Every store gets a new random id, and only a request of the program creates one. The successor of a deleted replica is
//! therefore another member, and no record of the deleted one is needed. A packet that asks for a store may be late or
//! repeated, so the host first sends the caller a ticket, which that returns only while its request is pending.
//!
//! A new store takes the messages `Prepare`, `Confirm` with the ticket, `Confirmed` and `Prepared`. `creation/calls.rs` has the side of the
//! caller, which repeats its request until it has an answer. A store is *blank* until it belongs to a cluster.
//!
//! `twins.unopened` has the stores whose replicas the driver could not start.
//!
//! Invariant: a host has at most one store of a group, including those that are being created or deleted.

use alloc::boxed::Box;
use alloc::vec::Vec;

use rand_core::Rng;

use crate::event::Input;
use crate::groups::creation::calls::cluster_of;
use crate::groups::options::REPLICAS_MAX;
use crate::groups::protocol::link::{Link, PeerVersion};
use crate::groups::protocol::packet::{Content, NoStore, Store};
use crate::groups::{Groups, GroupsError, GroupsOutput, ReplicaId, draw_id};
use crate::message::DiskHealth;
use crate::primitives::{
    ClusterId, GroupId, Identity, Index, Member, NodeId, RequestId, Span, StorageId, Time,
};
use crate::replica::{Admin, Replica, StateMachine};

use super::budget::Usage;
use super::mailbox::Mailbox;
use super::permits::SnapshotNeeds;
use super::slot::{Slot, SlotIndex};

/// A host that waits for a reply, and the number of its call.
pub(in crate::groups) type Caller = (NodeId, u64);

/// Link timeouts for which a ticket counts. A later confirmation may be of a request that has been given up.
const TICKET_TIMEOUTS: u64 = 4;

/// Round trips to its caller for which a ticket counts at least. The confirmation takes one.
const TICKET_ROUND_TRIPS: u64 = 2;

/// A random number with which a caller can have one store of a group created.
#[derive(Clone, Copy, Debug)]
pub(in crate::groups) struct Ticket {
    number: u64,
    /// When it expires.
    pub(in crate::groups) until: Time,
}

/// The work of the driver on a store.
#[derive(Clone, Copy, Debug)]
pub(in crate::groups) enum PendingStore {
    /// The driver creates this store, and the caller waits for it.
    Creating { store: StorageId, caller: Caller },
    /// The driver deletes the store of this replica, and its request ends afterwards.
    Deleting { id: ReplicaId, request: RequestId },
}

impl<S: StateMachine> Groups<S> {
    /// Adds the replica of a new store, or of one that was opened. It replaces a replica of the group that has halted.
    ///
    /// At a start, insert the replicas of all stores before the first packet. Otherwise the host asks for a second store.
    ///
    /// # Errors
    ///
    /// If it has another node id than this host, has a configuration but no cluster, or counts time in another unit; if its
    /// group has a replica here; or if `replicas_max` is reached.
    pub fn insert(&mut self, at: Time, mut replica: Replica<S>) -> Result<ReplicaId, GroupsError> {
        self.now = self.now.max(at);
        self.check_new_replica(&replica)?;

        let identity = replica.identity();
        let group = identity.group;
        let id = ReplicaId {
            group,
            store: identity.member.store,
            boot: replica.status().boot,
        };
        let caller = self.make_room_for(id)?;

        if self.options.snapshot_distance_factor > 0 {
            replica.scale_snapshot_distance(self.options.snapshot_distance_factor);
        }
        replica.set_headroom(self.headroom);
        self.note_versions_of(&replica);
        self.limit_first_agreement(&mut replica);

        replica.lend_event_bytes(self.options.shared_event_bytes);
        let slot_index = self.slots.insert(group, Box::new(Slot::new(id, replica)));
        self.slots[slot_index].caller = caller;
        // A slot that was used before has its mailbox already.
        if slot_index == self.mailboxes.len() {
            self.mailboxes.push(Mailbox::default());
        }
        self.schedule.clear(slot_index);
        self.admit(slot_index);

        // The group has a store with a replica now, so no ticket may create another one.
        self.tickets.remove(&group);
        self.twins.unopened.remove(&group);
        self.twins.reserved.remove(&group);
        // Another host may have the same group id in another cluster.
        if identity.cluster != ClusterId::NONE {
            self.compare_cluster(group);
        }
        Ok(id)
    }

    /// Closes this host to new replicas, or opens it again. A closed host keeps its replicas, and
    /// refuses each request for a new store, so drains pass it over.
    ///
    /// The driver has to store this, and to repeat it after a restart before the first packet.
    pub const fn set_closed(&mut self, is_closed: bool) {
        self.is_closed = is_closed;
    }

    /// Returns whether this host is [closed](Groups::set_closed) to new replicas. A
    /// [forgotten](Groups::set_hosts) host is, too: once it stops, no inventory would miss its groups.
    #[must_use]
    pub fn is_closed(&self) -> bool {
        self.is_closed || self.roster().has_forgotten(self.node)
    }

    /// Checks that a replica belongs to this host, has no voters while it is blank, and counts time in the unit of the host.
    fn check_new_replica(&self, replica: &Replica<S>) -> Result<(), GroupsError> {
        let identity = replica.identity();
        if identity.member.node != self.node {
            return Err(GroupsError::OtherNode {
                expected: self.node,
                found: identity.member.node,
            });
        }

        // A blank store with voters could elect a leader beside that of the group.
        let is_blank = identity.cluster == ClusterId::NONE;
        if is_blank && !replica.status().configuration.voters.is_empty() {
            return Err(GroupsError::NotBlank(identity.group));
        }

        self.options.check_unit(replica.node().options())?;
        Ok(())
    }

    /// Prepares the insertion of a replica: removes a halted replica of its group, or ends the creation of its store. Returns
    /// the host that waits for that new store, if there is one. An error changes nothing.
    fn make_room_for(&mut self, id: ReplicaId) -> Result<Option<Caller>, GroupsError> {
        if let Some(slot_index) = self.slots.of_group(id.group) {
            if !self.slots[slot_index].replica.node().is_halted() {
                return Err(GroupsError::Occupied(id.group));
            }
            self.remove_replica(slot_index);
            return Ok(None);
        }

        match self.stores.get(&id.group) {
            // This store has counted for `replicas_max` since its creation began.
            Some(&PendingStore::Creating { store, caller }) if store == id.store => {
                self.stores.remove(&id.group);
                Ok(Some(caller))
            }
            Some(_) => Err(GroupsError::Occupied(id.group)),
            None if self.is_full() => Err(GroupsError::Full(self.node)),
            None => Ok(None),
        }
    }

    /// Returns whether the host has reached `replicas_max`. Stores that are being created or deleted count, too.
    fn is_full(&self) -> bool {
        self.slots.len() + self.stores.len() >= self.options.replicas_max as usize
    }

    /// Handles the request for this host's store of a group. If there is none, takes the first step to create one.
    pub(in crate::groups) fn on_prepare(&mut self, caller: Caller, group: GroupId) {
        // An existing replica answers at the end of a full turn: see `answer_caller`.
        if let Some(slot_index) = self.slots.of_group(group) {
            // A store that is blank or was detached would become a new replica.
            let status = self.slots[slot_index].replica.status();
            if self.is_closed() && !status.configuration.contains(status.identity.member) {
                return self.reply(caller, Err(NoStore::Closed));
            }
            self.slots[slot_index].needs_full_turn = true;
            self.set_caller(slot_index, caller);
            self.schedule.mark_ready(slot_index);
            return;
        }

        // The group has a store here whose replica could not be started, and must not get a second one.
        if self.twins.unopened.contains_key(&group) {
            return self.reply(caller, Err(NoStore::Refused));
        }

        let (host, call) = caller;
        // A host whose version is not known yet may be outdated. It asks again.
        let is_current = |link: &Link| link.peer_version == PeerVersion::Current;
        if host != self.node && !self.links.get(&host).is_some_and(is_current) {
            return;
        }
        // The request may be late or repeated, so the caller has to confirm it.
        if let Some(ticket) = self.ticket_for(host, group) {
            self.send(host, Content::Confirm { call, ticket });
        }
    }

    /// Returns the ticket for a new store of a group, and issues one if the group has none.
    ///
    /// Returns `None` while the driver works on a store of the group, or there are too many tickets. The caller then asks again.
    fn ticket_for(&mut self, caller: NodeId, group: GroupId) -> Option<u64> {
        let has_room = (self.tickets.len() as u64) < REPLICAS_MAX;
        if self.stores.contains_key(&group) || !has_room {
            return None;
        }
        let link = self.links.get(&caller);
        let round_trip = link.map_or(Span(0), |link| link.round_trip(self.options.pulse_interval));
        let usual = self.options.link_timeout.times(TICKET_TIMEOUTS);
        let ticket = self.tickets.get_or_insert_with(group, || Ticket {
            number: self.random.next_u64(),
            until: self.now + usual.max(round_trip.times(TICKET_ROUND_TRIPS)),
        });
        Some(ticket.number)
    }

    /// Creates the store that a caller has confirmed, if `number` is that of the group's ticket and the ticket has not expired.
    pub(in crate::groups) fn on_confirmed(&mut self, caller: Caller, group: GroupId, number: u64) {
        let Some(ticket) = self.tickets.get(&group) else {
            return;
        };
        if ticket.number == number && self.now < ticket.until {
            self.create_store(caller, group);
        }
    }

    /// Asks the driver for a blank store of a group that has no replica here. The caller is refused if the host is closed or full.
    fn create_store(&mut self, caller: Caller, group: GroupId) {
        // A ticket counts once, so a repeated confirmation creates nothing.
        self.tickets.remove(&group);
        // The driver works on a store of the group. The caller asks again.
        if self.stores.contains_key(&group) {
            return;
        }
        if self.is_closed() {
            return self.reply(caller, Err(NoStore::Closed));
        }
        if self.is_full() {
            return self.reply(caller, Err(NoStore::Full));
        }

        let store = StorageId(draw_id(&mut self.random));
        self.stores
            .insert(group, PendingStore::Creating { store, caller });
        self.outbox.push(GroupsOutput::CreateStore(Identity {
            group,
            cluster: ClusterId::NONE,
            member: Member {
                node: self.node,
                store,
            },
        }));
    }

    /// Handles the report that the driver has not created a store, and passes the reason to the host that waits for it.
    pub(in crate::groups) fn on_no_store(&mut self, identity: Identity, reason: NoStore) {
        if self.twins.reserved.get(&identity.group) == Some(&identity) {
            self.twins.reserved.remove(&identity.group);
        }
        if let Some(&PendingStore::Creating { store, caller }) = self.stores.get(&identity.group)
            && store == identity.member.store
        {
            self.stores.remove(&identity.group);
            self.reply(caller, Err(reason));
        }
    }

    /// Gives a replica the initial configuration of its group. The caller gets its answer once that is durable.
    pub(in crate::groups) fn on_bootstrap(
        &mut self,
        caller: Caller,
        group: GroupId,
        voters: Vec<Member>,
    ) {
        let slot_index = self.slots.of_group(group);
        // A late message may name an earlier store of the group on this host.
        let is_voter = |slot_index: &SlotIndex| voters.contains(&self.slots[*slot_index].member());
        let Some(slot_index) = slot_index.filter(is_voter) else {
            self.dropped += 1;
            return;
        };

        self.admit(slot_index);
        let cluster = cluster_of(group, &voters);
        let versions = self.versions_for_new_groups();
        let input = Input::Bootstrap {
            cluster,
            voters,
            versions,
        };
        self.slots[slot_index].give(self.now, input);
        self.set_caller(slot_index, caller);
    }

    /// Lets a caller wait for the identity of a replica's store. A replica keeps only one, so an earlier caller gets its answer now if
    /// that is known. Otherwise it asks again after a link timeout.
    fn set_caller(&mut self, slot_index: SlotIndex, caller: Caller) {
        if self.slots[slot_index].caller != Some(caller) {
            self.answer_caller(slot_index);
        }
        self.slots[slot_index].caller = Some(caller);
    }

    /// Replies to the host that waits for the identity of a replica's store, if there is one and the answer is known. It is
    /// called at the end of each full turn of the replica (`turns/serve.rs`).
    #[inline]
    pub(in crate::groups) fn answer_caller(&mut self, slot_index: SlotIndex) {
        let slot = &mut self.slots[slot_index];
        if let Some(caller) = slot.caller
            && let Some(answer) = answer_about_store(&slot.replica)
        {
            slot.caller = None;
            self.reply(caller, answer);
        }
    }

    /// Sends a caller this host's store, or the reason why there is none.
    fn reply(&mut self, (host, call): Caller, store: Result<Store, NoStore>) {
        self.send(host, Content::Prepared { call, store });
    }

    /// Removes a replica, and asks the driver to delete its store. Without `force`, its group must no longer need it.
    ///
    /// The request ends when the driver reports the deletion.
    pub(in crate::groups) fn on_delete(&mut self, request: RequestId, id: ReplicaId, force: bool) {
        let Some(slot_index) = self.slots.of_replica(id) else {
            return self.finish(request, Err(GroupsError::NoReplica(id.group)));
        };
        if !force && may_be_needed(&self.slots[slot_index].replica) {
            return self.finish(request, Err(GroupsError::StillAMember(id.group)));
        }

        self.remove_replica(slot_index);
        self.stores
            .insert(id.group, PendingStore::Deleting { id, request });
        self.outbox.push(GroupsOutput::DeleteStore(id));
    }

    /// Handles the report that a store is durably gone. The group can get a new store here afterwards.
    pub(in crate::groups) fn on_store_deleted(&mut self, id: ReplicaId) {
        // The driver deletes a store without a replica on its own, so no request waits for that.
        let unopened = self.twins.unopened.get(&id.group);
        if unopened.is_some_and(|identity| identity.member.store == id.store) {
            self.twins.unopened.remove(&id.group);
            self.forget_twins(id.group);
        }
        // A reserved store is deleted if its replica could not be inserted.
        let reserved = self.twins.reserved.get(&id.group);
        if reserved.is_some_and(|identity| identity.member.store == id.store) {
            self.twins.reserved.remove(&id.group);
        }

        if let Some(&PendingStore::Deleting {
            id: deleted,
            request,
        }) = self.stores.get(&id.group)
            && deleted == id
        {
            self.stores.remove(&id.group);
            self.finish(request, Ok(()));
        }
    }

    /// Removes a replica. Its requests get their outcomes, and its other outputs are dropped.
    fn remove_replica(&mut self, slot_index: SlotIndex) {
        let slot = &mut self.slots[slot_index];
        let id = slot.id;
        let partners = core::mem::take(&mut slot.partners);

        // `StorageFailed` halts the replica, which ends all of its requests.
        let mut outputs = Vec::new();
        slot.give(self.now, Input::StorageFailed);
        slot.replica.drain(&mut outputs);
        self.usage.replace(slot.usage, Usage::default());
        self.set_borrowed(slot_index, 0);
        for output in outputs {
            // The outcomes of the changes that the host has requested are not for the driver.
            if output.ends_request() && !self.consume_for_changes(slot_index, &output) {
                self.outbox.push(GroupsOutput::Replica(id, output));
            }
        }
        self.abandon_changes(slot_index);

        // Another replica will get this slot, so nothing may refer to it any more. Only `by_host` may name too many slots.
        self.forget_twins(id.group);
        self.withdraw_claims(slot_index, &partners);
        self.update_permits(slot_index, SnapshotNeeds::NONE);
        self.campaigns.leave(&mut self.slots[slot_index].campaigner);
        if self.last_admitted == Some(slot_index) {
            self.last_admitted = None;
        }
        self.schedule.clear(slot_index);
        self.slots.remove(id.group);
        self.mailboxes[slot_index] = Mailbox::default();
    }
}

/// Returns the answer for a host that has asked for the store of a replica, or `None` until the store's identity is durable.
fn answer_about_store<S: StateMachine>(replica: &Replica<S>) -> Option<Result<Store, NoStore>> {
    let status = replica.status();
    if status.halted.is_some() {
        return Some(Err(NoStore::Refused));
    }

    let has_durable_entry = status.durable > Index(0);
    let has_joined = has_durable_entry && status.configuration.is_voter(status.identity.member);
    if status.disk == DiskHealth::Full && !has_joined {
        // The entries or the snapshot that make it a voter do not fit. The caller would wait in vain, and not learn why.
        return Some(Err(NoStore::NoSpace));
    }

    // A store joins its cluster in the write with its first entry or snapshot. Until that is durable, a crash would undo it.
    let is_empty = status.last.index == Index(0);
    if !is_empty && !has_durable_entry {
        return None;
    }
    Some(Ok(Store {
        id: status.identity.member.store,
        cluster: status.identity.cluster,
        versions: replica.known_versions(),
    }))
}

/// Returns whether the group of a replica may still need it, as far as the replica knows.
fn may_be_needed<S: StateMachine>(replica: &Replica<S>) -> bool {
    let status = replica.status();
    // A removal that is not committed may be lost, and the group then needs this vote. `removed` is a removal that other nodes
    // have reported.
    let is_configuration_final =
        status.configured.index <= status.commit_index || status.removed.is_some();
    // With a final configuration, this check fails exactly if the replica counts as a member.
    let is_member = Admin::check_reset(&status).is_err();
    !is_configuration_final || is_member
}
