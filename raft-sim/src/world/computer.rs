//! A simulated machine. It owns its disks, and the process in which its replicas run.

use raft_core::groups::Roster;
use raft_core::replica::Replica;
use raft_core::{GroupId, NodeId};

use super::group::place_of;
use super::hosts::Host;
use super::server::{Owner, Server};
use super::setup::Setup;
use super::shared_log::new_disk;
use crate::disk::MemoryDisk;
use crate::workload::machine::{Machine, Watched};

/// A machine of the cluster. The name [`Machine`] belongs to its state machine.
pub(super) struct Computer<S: Machine> {
    /// Its store of each group, in the order of the groups. Without hosts, there is one.
    pub(super) servers: Vec<Server<S>>,
    /// Its process, if it hosts many groups and runs.
    pub(super) host: Option<Host<S>>,
    /// The disk of the log that its replicas share, if they do.
    pub(super) shared_disk: Option<MemoryDisk>,
    /// The roster that its host has stored.
    pub(super) roster: Roster,
}

impl<S: Machine> Computer<S> {
    pub(super) fn new(setup: &Setup<S>, node: NodeId) -> Self {
        let shared_log = setup.hosting.and_then(|hosting| hosting.log);
        Self {
            servers: Vec::from_iter(setup.groups().map(|_| Server::initial(setup, node))),
            host: None,
            shared_disk: shared_log.map(|_| new_disk(node, setup.disk_traits)),
            roster: Roster::default(),
        }
    }

    pub(super) fn server(&self, group: GroupId) -> &Server<S> {
        &self.servers[place_of(group)]
    }

    pub(super) fn server_mut(&mut self, group: GroupId) -> &mut Server<S> {
        &mut self.servers[place_of(group)]
    }

    /// Returns its running replica of a group.
    pub(super) fn replica(&self, group: GroupId) -> Option<&Replica<Watched<S>>> {
        match &self.server(group).process.as_ref()?.owner {
            Owner::Process(engine) => Some(engine.replica()),
            Owner::Host(id) => self.host.as_ref()?.groups.replica(*id),
        }
    }

    pub(super) fn replica_mut(&mut self, group: GroupId) -> Option<&mut Replica<Watched<S>>> {
        match &mut self.servers[place_of(group)].process.as_mut()?.owner {
            Owner::Process(engine) => Some(engine.replica_mut()),
            Owner::Host(id) => self.host.as_mut()?.groups.replica_mut(*id),
        }
    }

    /// Leaves this many bytes free for the log and all snapshots together, or any number.
    pub(super) fn share_space(&self, free: Option<u64>) {
        let of_groups = self.servers.iter().map(|server| &server.disk);
        let disks = Vec::from_iter(of_groups.chain(&self.shared_disk).cloned());
        MemoryDisk::share_space(&disks, free);
    }
}
