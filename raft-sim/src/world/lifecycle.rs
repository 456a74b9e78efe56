//! The stores of a group on hosts: their creation and deletion, and the commands of operators that lead to them.
//!
//! Invariant: a machine has a store of the group exactly if its disk has files, or its shared log may have one.

use std::mem::replace;

use raft_core::groups::{GroupsError, GroupsInput};
use raft_core::replica::SnapshotDone;
use raft_core::wal::{Disk, Wal};
use raft_core::{Configuration, GroupId, Identity, Input, Member, NodeId, RequestId, Time};

use super::cluster::Cluster;
use super::group::Group;
use super::group::ORDERS;
use super::host_requests::{HostRequest, order_of};
use super::server::Server;
use super::shared_log::Presence;
use super::state::World;
use crate::disk::MemoryDisk;
use crate::events::order::{AdminCommand, member};
use crate::events::trace::Happening;
use crate::judge::Invariant;
use crate::workload::machine::Machine;

/// Each group has so many numbers for commands of operators.
pub(super) const ORDERS_OF_GROUP: u64 = 1 << 40;

/// The condition under which a host deletes a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Deletion {
    /// The host refuses if the replica is still a member of its group.
    UnlessMember,
    Forced,
}

/// Returns the group whose range of numbers contains a command of an operator.
pub(super) const fn group_of_order(request: RequestId) -> GroupId {
    GroupId((request.0 - ORDERS) / ORDERS_OF_GROUP)
}

impl<S: Machine> World<S> {
    /// Whether a machine has a store of the group, or its shared log may have one.
    pub(crate) fn has_store(&self, node: NodeId) -> bool {
        self.server(node).has_store()
    }

    /// Whether a machine has a store of any group.
    pub(crate) fn has_any_store(&self, node: NodeId) -> bool {
        self.computer(node).servers.iter().any(Server::has_store)
    }

    /// Creates a blank store and inserts its replica, unless the disk refuses or has a store that does not open.
    pub(super) fn create_store(&mut self, at: Time, identity: Identity) {
        let node = identity.member.node;
        if self.group.deleted.contains(&identity.member) {
            let text = "is asked for a store with the id of a deleted one".to_string();
            self.report(node, Invariant::DeletedStaysDeleted, text);
        }
        if !self.has_store(node) {
            if self.shared_options().is_some() {
                return self.open_shared(identity);
            }
            let mut disk = self.server(node).disk.clone();
            let created = Wal::create(&mut disk, identity, &Configuration::default());
            if created.is_ok() && self.start(at, node).is_ok() {
                return;
            }
            self.discard_store(node);
        }
        self.tell_host(at, node, GroupsInput::StoreRefused(identity));
    }

    /// Removes the files of a store that no replica uses, and records that it is deleted.
    pub(crate) fn discard_store(&mut self, node: NodeId) {
        let server = self.server_mut(node);
        server.disk.become_image(&MemoryDisk::new());
        server.machine_disk = MemoryDisk::new();
        server.halted = None;
        server.presence = Presence::Absent;

        // A machine without a store has this member as a placeholder.
        let placeholder = member(node, 0);
        let former = server.member;
        if former != placeholder {
            self.group.deleted.insert(former);
        }
        self.is_now(node, placeholder);
    }

    /// Passes a command to the host if it is for the host, and returns whether it is.
    pub(super) fn order_at_host(
        &mut self,
        at: Time,
        node: NodeId,
        request: RequestId,
        order: AdminCommand,
    ) -> bool {
        let input = match (order, self.id(node)) {
            (AdminCommand::Attach { node: host }, Some(id)) => {
                let committed = self.status(node).map(|status| status.commit_index);
                let since = self
                    .group
                    .judge
                    .configured_at(node, committed.unwrap_or_default());
                let request =
                    self.begin_request(node, request, HostRequest::Attach { host, since });
                GroupsInput::Attach { request, id, host }
            }
            (AdminCommand::Remove { node: host }, Some(id)) => {
                let request = self.begin_request(node, request, HostRequest::Detach);
                GroupsInput::Detach { request, id, host }
            }
            _ => return false,
        };
        self.group.orders.insert(request, (node, order, self.now));
        self.tell_host(at, node, input);
        true
    }

    /// Records the outcome of a request to a host.
    pub(super) fn end_order(&mut self, request: RequestId, result: Result<(), GroupsError>) {
        let request = order_of(request);
        self.check_result(request, result);
        if let Some((node, order, _)) = self.group.orders.remove(&request) {
            if result.is_ok() {
                self.group.carried_out = Some(request);
            }
            self.note(|| Happening::remark(node, format!("{order}: {result:?}")));
        }
    }

    /// Asks a host to delete its replica. Returns whether it does. The work under way completes for the successor.
    fn delete(&mut self, at: Time, node: NodeId, deletion: Deletion) -> bool {
        let force = deletion == Deletion::Forced;
        let group = self.group.id;
        let order = self.next_order();
        let find_replica = |world: &Self| world.host(node).and_then(|groups| groups.id(group));
        let Some(id) = find_replica(self) else {
            return false;
        };

        // A host that deletes entries without force claims that the group can do without them.
        let released = match self.status(node) {
            Some(status) if !force && status.last.index.0 > 0 => Some(status.identity.member),
            Some(_) | None => None,
        };
        let store = Member {
            node,
            store: id.store,
        };
        let request = self.begin_request(node, order, HostRequest::Delete { store, force });
        self.tell_host(at, node, GroupsInput::Delete { request, id, force });
        let was_refused = find_replica(self).is_some();
        if was_refused {
            return false;
        }

        self.group.released.extend(released);
        let call = self
            .process_mut(node)
            .and_then(|process| process.call.take());
        self.end(node, "deleted");

        // These completions arrive after a successor has started, which must not take them for its own (G1).
        let late = &mut self.server_mut(node).late;
        late.push(GroupsInput::Replica(id, Input::StorageFull));
        late.push(GroupsInput::SnapshotDone(
            id,
            SnapshotDone::Retained(Ok(())),
        ));
        late.extend(call.map(|call| GroupsInput::TaskDone(id, call.run().into())));
        true
    }
}

impl<S: Machine> Cluster<S> {
    /// Asks a host to create the selected group.
    pub(crate) fn create_group(&mut self, node: NodeId, hosts: Vec<NodeId>) {
        self.give(node, |world, at| {
            let group = world.group.id;
            let request = world.next_order();
            let request = world.begin_request(node, request, HostRequest::Create(hosts.clone()));
            world.tell_host(
                at,
                node,
                GroupsInput::Create {
                    request,
                    group,
                    hosts,
                },
            );
        });
    }

    /// Asks a host to delete its replica of the selected group, and returns whether it does.
    pub(crate) fn delete(&mut self, node: NodeId, deletion: Deletion) -> bool {
        self.give(node, |world, at| world.delete(at, node, deletion))
    }

    /// Begins a new history for the selected group, of which no store is left.
    pub(crate) fn forget_group(&mut self) {
        // A wiped store is otherwise recorded as deleted only when its host starts again.
        for node in self.nodes() {
            self.world.discard_store(node);
        }
        for node in self.nodes() {
            let new = Server::initial(&self.world.setup, node);
            let mut old = replace(self.world.server_mut(node), new);
            self.world.server_mut(node).program = old.program;
            self.share_space(node, old.disk.free_bytes());
        }

        let group = &mut *self.world.group;
        let new = Group::new(&self.world.setup, group.id, group.hooks.clone());
        let old = replace(group, new);
        // Deleted stores must stay deleted, and requests may still be pending, so both outlast the group.
        group.deleted = old.deleted;
        group.last_order = old.last_order;
        group.host_requests = old.host_requests;
        group.judge.machines.coverage.merge(&old.judge.coverage());
        if old.horizon.get().is_some() {
            group.defer_deadlines();
        }
        if old.trace.is_some() {
            group.start_trace();
        }
    }
}
