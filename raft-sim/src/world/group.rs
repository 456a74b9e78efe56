//! The simulator's knowledge of one group: its checker, and the requests of its clients and operators.
//!
//! A group has no replicas. They belong to the machines, and a cluster of servers is a single group.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Deref, DerefMut};
use std::sync::{Arc, OnceLock};

use raft_core::{Alert, ClusterId, GroupId, Member, NodeId, RequestId, Span, Time};

use super::alone::Leaving;
use super::effects::Effects;
use super::host_requests::HostRequests;
use super::lifecycle::ORDERS_OF_GROUP;
use super::port_work::PortWork;
use super::programs::{Agreements, Founding};
use super::recordings::Recordings;
use super::setup::Setup;
use super::subscribers::Subscriber;
use crate::events::order::{AdminCommand, member};
use crate::events::trace::Trace;
use crate::judge::Judge;
use crate::workload::Hooks;
use crate::workload::machine::Machine;
use crate::workload::requests::Requester;

/// Commands of operators are numbered above the requests of clients.
pub(super) const ORDERS: u64 = 1 << 62;

/// Returns the place of a group in lists that have all of them in their order.
pub(crate) fn place_of(group: GroupId) -> usize {
    usize::try_from(group.0).unwrap_or(usize::MAX)
}

/// One group, as its checker, clients and operators know it.
pub(crate) struct Group<S: Machine> {
    pub(crate) id: GroupId,
    /// The user's code for this group.
    pub(crate) hooks: Hooks<S>,
    /// The stores that were deleted or lost on hosts.
    pub(crate) deleted: BTreeSet<Member>,
    /// The stores with entries that a host agreed to delete without force. The group has to do without them.
    pub(crate) released: BTreeSet<Member>,
    /// Whether a procedure was asked to remove the group.
    pub(super) is_removed: bool,
    pub(super) host_requests: HostRequests,
    /// The cluster that is checked.
    pub(crate) cluster: ClusterId,
    /// The cluster that was created last, even if it has no members.
    pub(super) last_cluster: ClusterId,
    /// Nodes that are becoming clusters of their own, while this can still be undone.
    pub(super) leaving: BTreeMap<NodeId, Leaving>,
    /// Members that left a cluster that continued without them.
    pub(crate) left: BTreeSet<Member>,
    /// Nodes that are clusters of one.
    pub(super) alone: BTreeMap<NodeId, Member>,
    pub(crate) judge: Judge<S>,
    /// Whether some commands need a version that the state machine does not declare.
    pub(super) has_versions: bool,
    /// The latest deadline for which nodes tell the time, once that is limited.
    pub(super) horizon: Arc<OnceLock<Span>>,
    pub(super) agreements: Agreements,
    pub(super) founding: Founding,
    pub(crate) effects: Effects<S::Reply>,
    pub(crate) port_work: PortWork<S::Reply>,
    pub(crate) requester: Box<dyn Requester<S>>,
    pub(crate) alerts: Vec<(NodeId, Alert)>,
    /// Open commands of operators: the node, the command and its time.
    pub(crate) orders: BTreeMap<RequestId, (NodeId, AdminCommand, Time)>,
    pub(super) last_order: u64,
    /// The last command that succeeded.
    pub(crate) carried_out: Option<RequestId>,
    /// The last command that a leader gave up, because a new voter did not catch up.
    pub(crate) given_up: Option<RequestId>,
    /// Nodes that were notified of their removal.
    pub(crate) removed: BTreeSet<NodeId>,
    pub(crate) trace: Option<Trace>,
    pub(crate) recordings: Recordings,
    pub(crate) subscribers: [Subscriber; 4],
    pub(super) drains: u64,
}

impl<S: Machine> Group<S> {
    /// Begins the history of a group. On hosts, it has no cluster yet.
    pub(super) fn new(setup: &Setup<S>, id: GroupId, hooks: Hooks<S>) -> Self {
        let members = Vec::from_iter(setup.node_ids().map(|node| member(node, 0)));
        let has_own_version = hooks.fresh().commands_version() != 0;
        let mut judge = Judge::new(&members, &setup.options, hooks.clone());
        if setup.checks_images {
            judge.machines.check_everything(setup.frequent_changes);
        }
        let mut cluster = ClusterId::NONE;
        // Otherwise the first entry names the voters.
        if let Some(configuration) = setup.first_configuration() {
            judge.founded(configuration);
            cluster = setup.cluster;
        }
        Self {
            id,
            deleted: BTreeSet::new(),
            is_removed: false,
            released: BTreeSet::new(),
            host_requests: HostRequests::default(),
            cluster,
            last_cluster: setup.cluster,
            leaving: BTreeMap::new(),
            left: BTreeSet::new(),
            alone: BTreeMap::new(),
            judge,
            orders: BTreeMap::new(),
            last_order: ORDERS + id.0 * ORDERS_OF_GROUP,
            carried_out: None,
            given_up: None,
            removed: BTreeSet::new(),
            has_versions: setup.program.is_some()
                && !has_own_version
                && setup.old_version.is_none(),
            horizon: Arc::default(),
            subscribers: Default::default(),
            drains: 0,
            requester: hooks.clone().requester(),
            hooks,
            agreements: Agreements::new(),
            founding: Founding::default(),
            port_work: PortWork::default(),
            effects: Effects::new(),
            alerts: Vec::new(),
            trace: None,
            recordings: Recordings::default(),
        }
    }

    /// Lets the deadlines of the state machine wait from now on, unless they are due. A late call of `elapsed` is legal.
    ///
    /// The checks of recovery need a log that only grows on request. A periodic deadline would be a load without end, which the smallest
    /// limits and the slowest transfers of some runs cannot carry.
    pub(crate) fn defer_deadlines(&self) {
        self.horizon.get_or_init(|| self.judge.machines.clock);
    }

    /// Starts to record a trace.
    pub(crate) fn start_trace(&mut self) {
        self.trace.get_or_insert_default();
        self.judge.machines.applied.get_or_insert_default();
    }
}

/// All groups. As a pointer, it stands for the selected one, which steps and faults concern.
pub(crate) struct Selected<S: Machine> {
    pub(super) all: Vec<Group<S>>,
    pub(super) place: usize,
}

impl<S: Machine> Deref for Selected<S> {
    type Target = Group<S>;

    fn deref(&self) -> &Group<S> {
        &self.all[self.place]
    }
}

impl<S: Machine> DerefMut for Selected<S> {
    fn deref_mut(&mut self) -> &mut Group<S> {
        &mut self.all[self.place]
    }
}
