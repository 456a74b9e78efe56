//! The stores of a group on hosts: their creation and deletion, and the commands of operators that lead to them.
//!
//! Invariant: a machine has a store of the group exactly if its disk has files, or its shared log may have one.

use std::mem::{replace, swap, take};

use raft_core::groups::{GroupsError, GroupsInput};
use raft_core::replica::SnapshotDone;
use raft_core::wal::{Disk, Wal};
use raft_core::{Configuration, GroupId, Identity, Input, Member, NodeId, RequestId, Time};

use super::cluster::Cluster;
use super::host_requests::{HostRequest, order_of};
use super::shared_log::Presence;
use super::state::{ORDERS, World};
use crate::base::disk::MemoryDisk;
use crate::events::order::{Order, member};
use crate::events::trace::Happening;
use crate::judge::Invariant;
use crate::workload::machine::Machine;

/// Each group has so many numbers for commands of operators.
pub(super) const ORDERS_OF_GROUP: u64 = 1 << 40;

pub(super) const fn group_of_order(request: RequestId) -> GroupId {
    GroupId((request.0 - ORDERS) / ORDERS_OF_GROUP)
}

impl<S: Machine> World<S> {
    /// Takes what all groups share from the world that was selected before.
    pub(super) fn take_over(&mut self, before: &mut Self) {
        (self.now, self.counts) = (before.now, before.counts);
        swap(&mut self.hosts, &mut before.hosts);
        self.effects.died |= take(&mut before.effects.died);
    }

    pub(crate) fn has_store(&self, node: NodeId) -> bool {
        let server = self.server(node);
        server.presence != Presence::Absent || !server.disk.names().is_empty()
    }

    /// Creates a blank store and inserts its replica, unless the disk refuses or has a store that does not open.
    pub(super) fn create_store(&mut self, at: Time, identity: Identity) {
        let node = identity.member.node;
        if self.deleted.contains(&identity.member) {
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

    /// Removes the files of a store that no replica uses.
    pub(crate) fn discard_store(&mut self, node: NodeId) {
        let (server, none) = (self.server_mut(node), member(node, 0));
        server.disk.become_image(&MemoryDisk::new());
        server.machine_disk = MemoryDisk::new();
        (server.halted, server.presence) = (None, Presence::Absent);
        let former = server.member;
        self.deleted.extend((former != none).then_some(former));
        self.is_now(node, none);
    }

    /// Passes a command to the host if it is for the host, and returns whether it is.
    pub(super) fn order_at_host(
        &mut self,
        at: Time,
        node: NodeId,
        request: RequestId,
        order: Order,
    ) -> bool {
        let input = match (order, self.id(node)) {
            (Order::Attach { node: host }, Some(id)) => {
                let committed = self.status(node).map(|status| status.commit_index);
                let since = self
                    .judge
                    .configured_at(node, committed.unwrap_or_default());
                let request =
                    self.begin_request(node, request, HostRequest::Attach { host, since });
                GroupsInput::Attach { request, id, host }
            }
            (Order::Remove { node: host }, Some(id)) => {
                let request = self.begin_request(node, request, HostRequest::Detach);
                GroupsInput::Detach { request, id, host }
            }
            _ => return false,
        };
        self.orders.insert(request, (node, order, self.now));
        self.tell_host(at, node, input);
        true
    }

    /// Records the outcome of a request to a host.
    pub(super) fn end_order(&mut self, request: RequestId, result: Result<(), GroupsError>) {
        let request = order_of(request);
        self.check_result(request, result);
        if let Some((node, order, _)) = self.orders.remove(&request) {
            self.carried_out = result.map_or(self.carried_out, |()| Some(request));
            self.note(|| Happening::remark(node, format!("{order}: {result:?}")));
        }
    }

    /// Asks a host to delete its replica. Returns whether it does. The work under way completes for the successor.
    fn delete(&mut self, at: Time, node: NodeId, force: bool) -> bool {
        let (group, request) = (self.group, self.next_order());
        let find = |world: &Self| world.host(node).and_then(|groups| groups.id(group));
        let Some(id) = find(self) else {
            return false;
        };
        let status = self.status(node).filter(|it| !force && it.last.index.0 > 0);
        let released = status.map(|it| it.identity.member);
        let store = Member {
            node,
            store: id.store,
        };
        let request = self.begin_request(node, request, HostRequest::Delete { store, force });
        self.tell_host(at, node, GroupsInput::Delete { request, id, force });
        if find(self).is_some() {
            return false;
        }
        self.released.extend(released);
        let call = self.process_mut(node).and_then(|it| it.call.take());
        self.end(node, "deleted");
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
            let (group, request) = (world.group, world.next_order());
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
    pub(crate) fn delete(&mut self, node: NodeId, force: bool) -> bool {
        self.give(node, |world, at| world.delete(at, node, force))
    }

    /// Begins a new history for the selected group, of which no store is left.
    pub(crate) fn forget_group(&mut self) {
        let mut new = World::of_group(self.world.setup.clone(), self.world.group);
        new.take_over(&mut self.world);
        let mut old = replace(&mut *self.world, new);
        (self.world.deleted, self.world.last_order) = (take(&mut old.deleted), old.last_order);
        self.world
            .judge
            .machines
            .coverage
            .merge(&old.judge.coverage());
        self.world.host_requests = take(&mut old.host_requests);
        for node in self.nodes() {
            self.share_space(node, old.server_mut(node).disk.free_bytes());
        }
        if old.horizon.get().is_some() {
            self.world.defer_deadlines();
        }
        if old.trace.is_some() {
            self.world.start_trace();
        }
    }
}
