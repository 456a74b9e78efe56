//! The configuration of a new world.

use std::sync::Arc;

use raft_core::wal::WalOptions;
use raft_core::{ClusterId, Configuration, GroupId, NodeId, Options, Span};

use super::hosts::Hosting;
use crate::disk::DiskTraits;
use crate::events::order::member;
use crate::workload::machine::{Machine, Methods};
use crate::workload::{Hooks, Idle};

/// The usual id of the initial cluster.
pub(crate) const CLUSTER: ClusterId = ClusterId(0xc1);

/// Options of simulated logs: small segments, so that they change often.
pub(crate) const WAL_OPTIONS: WalOptions = WalOptions {
    segment_bytes: 64 << 10,
    tail_bytes_max: 16 << 10,
};

/// The configuration of a new world.
pub(crate) struct Setup<S: Machine> {
    /// The seed of the run.
    pub(crate) seed: u64,
    /// The initial cluster. Hosts choose their own.
    pub(crate) cluster: ClusterId,
    pub(crate) nodes: u64,
    /// Servers that are not members at first.
    pub(crate) spares: u64,
    pub(crate) options: Options,
    /// Election priorities of servers that differ from the options.
    pub(crate) priorities: Vec<u32>,
    pub(crate) wal_options: WalOptions,
    pub(crate) hooks: Hooks<S>,
    /// Whether state machines keep their state on their nodes' disks.
    pub(crate) keeps_state: bool,
    pub(crate) methods: Option<Methods>,
    /// The longest duration of a call of a state machine while its node goes on. If it is zero, replicas call their state
    /// machines themselves, which takes no time.
    pub(crate) slow_calls: Span,
    /// The multiple of the latest snapshot to which logs may grow; 0 for a fixed distance.
    pub(crate) snapshot_distance_factor: u32,
    /// The interval at which replicas compare their states; 0 if they do not.
    pub(crate) compare_interval: Span,
    /// The version of commands that all programs know at first, if it is simulated. Some commands then need version 1.
    pub(crate) program: Option<u32>,
    /// The version of the commands of the workload's old program, if it has one. Any other version stands for the new program.
    pub(crate) old_version: Option<u32>,
    /// Whether the members enable the simulated version of commands without an operator.
    pub(crate) agrees_unasked: bool,
    /// Whether logs may lose entries that a machine's own store has.
    pub(crate) damages_logs: bool,
    pub(crate) disk_traits: DiskTraits,
    /// Whether images are checked from the start. Otherwise that begins with the first snapshot, so that a machine without
    /// proper images can be tested in a cluster that takes none.
    pub(crate) checks_images: bool,
    /// If set, the power fails only in those writes of a store that first occur after so many changes.
    pub(crate) frequent_changes: Option<u64>,
    pub(crate) hosting: Option<Hosting>,
    /// Whether all servers begin empty, and form their cluster from a list of peers.
    pub(crate) forms_cluster: bool,
}

impl<S: Machine> Clone for Setup<S> {
    fn clone(&self) -> Self {
        Self {
            priorities: self.priorities.clone(),
            hooks: self.hooks.clone(),
            ..*self
        }
    }
}

impl<S: Machine> Setup<S> {
    /// Returns equal servers with ordinary disks, whose state machines take no time.
    pub(crate) fn plain(nodes: u64, spares: u64, options: Options) -> Self
    where
        S: Default + 'static,
    {
        Self::with_hooks(nodes, spares, options, Arc::new(Idle(S::default)))
    }

    /// The same for the state machine of a workload.
    pub(crate) fn with_hooks(nodes: u64, spares: u64, options: Options, hooks: Hooks<S>) -> Self {
        Self {
            seed: 0,
            cluster: CLUSTER,
            nodes,
            spares,
            options,
            priorities: Vec::new(),
            keeps_state: false,
            methods: None,
            slow_calls: Span(0),
            snapshot_distance_factor: 0,
            compare_interval: Span(0),
            program: None,
            old_version: None,
            agrees_unasked: false,
            damages_logs: false,
            disk_traits: DiskTraits::default(),
            wal_options: WAL_OPTIONS,
            hooks,
            checks_images: false,
            frequent_changes: None,
            hosting: None,
            forms_cluster: false,
        }
    }

    /// Returns the number of servers, members or not.
    pub(crate) const fn servers(&self) -> u64 {
        self.nodes + self.spares
    }

    pub(super) fn node_ids(&self) -> impl Iterator<Item = NodeId> + use<S> {
        (1..=self.servers()).map(NodeId)
    }

    /// Returns all groups; a cluster without hosts has one.
    pub(super) fn groups(&self) -> impl Iterator<Item = GroupId> + use<S> {
        (0..self.hosting.map_or(1, |hosting| hosting.groups)).map(GroupId)
    }

    /// Returns the voters that the first stores name. `None` if hosts or a formation create the cluster.
    pub(super) fn first_configuration(&self) -> Option<Configuration> {
        let has_cluster = self.hosting.is_none() && !self.forms_cluster;
        let voters = (1..=self.nodes).map(|node| member(NodeId(node), 0));
        has_cluster.then(|| Configuration::of_voters(voters))
    }
}
