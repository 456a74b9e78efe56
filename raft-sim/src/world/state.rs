//! Servers that execute single steps on request, observed by the invariant checker.
//!
//! A [`World`] has no queue, no clock and no random numbers. [`Cluster`](super::Cluster) decides when each step
//! happens, and a [`Schedule`](crate::Schedule) repeats recorded steps.
//!
//! Invariant: each action of a node is checked before it has any effect.

use std::any::Any;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};

use raft_core::replica::Output;
use raft_core::{Alert, ClusterId, Configuration, GroupId, Member, NodeId, RequestId, Span, Time};

use super::alone::Leaving;
use super::effects::{Counts, Effects};
use super::host_requests::HostRequests;
use super::hosts::Host;
use super::lifecycle::ORDERS_OF_GROUP;
use super::log_lane::create;
use super::port_work::PortWork;
use super::programs::{Agreements, Founding};
use super::recordings::Recordings;
use super::server::{Process, Server};
use super::setup::Setup;
use super::subscribers::{BUDGETS, Subscriber};
use crate::base::disk::MemoryDisk;
use crate::events::order::{AdminCommand, member};
use crate::events::trace::{Happening, Trace};
use crate::judge::{Invariant, Judge, Violation};
use crate::workload::machine::{Machine, Watched, place};
use crate::workload::requests::Requester;

/// Commands of operators are numbered above the requests of clients.
pub(super) const ORDERS: u64 = 1 << 62;

/// The simulated servers and the invariant checker.
pub(crate) struct World<S: Machine> {
    /// The world time, which no node sees.
    pub(crate) now: Time,
    pub(super) servers: Vec<Server<S>>,
    pub(crate) group: GroupId,
    /// The process of each machine, if the machines host many groups.
    pub(super) hosts: Vec<Option<Host<S>>>,
    /// The stores that were deleted or lost on hosts.
    pub(crate) deleted: BTreeSet<Member>,
    /// The stores with entries that a host agreed to delete without force. The group has to do without them.
    pub(crate) released: BTreeSet<Member>,
    /// Whether a procedure was asked to remove the group.
    pub(super) is_removed: bool,
    pub(super) host_requests: HostRequests,
    /// The cluster that is checked.
    pub(super) cluster: ClusterId,
    /// The cluster that was created last, even if it has no members.
    pub(super) last_cluster: ClusterId,
    /// Nodes that are becoming clusters of their own, while this can still be undone.
    pub(super) leaving: BTreeMap<NodeId, Leaving>,
    /// Members that left a cluster that continued without them.
    pub(crate) left: BTreeSet<Member>,
    /// Nodes that are clusters of one.
    pub(super) alone: BTreeMap<NodeId, Member>,
    pub(crate) judge: Judge<S>,
    pub(crate) setup: Setup<S>,
    /// Whether some commands need a version that the state machine does not declare.
    pub(super) has_versions: bool,
    /// Whether the nodes store that their state is wrong, as servers do. A custom driver need not.
    pub(crate) stores_verdicts: bool,
    /// The latest deadline for which nodes tell the time, once that is limited.
    pub(super) horizon: Arc<OnceLock<Span>>,
    pub(super) agreements: Agreements,
    pub(super) founding: Founding,
    pub(crate) effects: Effects<S::Reply>,
    pub(crate) port_work: PortWork<S::Reply>,
    pub(crate) requester: Box<dyn Requester<S>>,
    pub(crate) counts: Counts,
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
    pub(super) outputs: Vec<Output<Watched<S>>>,
    pub(crate) subscribers: [Subscriber; 4],
    pub(super) event_bytes_max: usize,
    pub(super) drains: u64,
}

impl<S: Machine> World<S> {
    /// Creates the servers of a new cluster, none of them running.
    pub(crate) fn new(setup: Setup<S>) -> Self {
        Self::of_group(setup, GroupId(0))
    }

    /// The same for one of many groups. On hosts, it has no stores and no cluster yet.
    pub(super) fn of_group(mut setup: Setup<S>, group: GroupId) -> Self {
        let cluster = setup.hosting.map_or(setup.cluster, |_| ClusterId::NONE);
        let nodes = (1..=setup.servers()).map(NodeId);
        let members: Vec<Member> = nodes.map(|node| member(node, 0)).collect();
        let voters = members.iter().filter(|member| member.node.0 <= setup.nodes);
        let configuration = Configuration::of_voters(voters.copied());
        let nobody = Configuration::default();
        let servers = members.iter().map(|member| {
            // A store that is not a member yet belongs to no cluster, and receives a snapshot.
            let (begins, cluster) = if configuration.is_voter(*member) {
                (&configuration, setup.cluster)
            } else {
                (&nobody, ClusterId::NONE)
            };
            let mut disk = MemoryDisk::with(setup.disk_traits);
            if setup.hosting.is_none() {
                create(&mut disk, *member, cluster, begins)
                    .expect("a log can be created on an empty disk");
            }
            Server::new(*member, disk, setup.program)
        });
        let servers = servers.collect();
        setup.options.check_invariants = true;
        let own = setup.hooks.fresh().commands_version();
        let mut judge = Judge::new(&members, &setup.options, setup.hooks.clone());
        if setup.checks_images {
            judge.machines.check_everything(setup.frequent_changes);
        }
        // On hosts, the first entry names the voters.
        if setup.hosting.is_none() {
            judge.founded(configuration);
        }
        Self {
            now: Time(1),
            servers,
            group,
            hosts: members.iter().map(|_| None).collect(),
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
            last_order: ORDERS + group.0 * ORDERS_OF_GROUP,
            carried_out: None,
            given_up: None,
            removed: BTreeSet::new(),
            has_versions: setup.program.is_some() && own == 0 && setup.old_version.is_none(),
            stores_verdicts: true,
            horizon: Arc::default(),
            subscribers: Default::default(),
            event_bytes_max: BUDGETS[(setup.seed % 3) as usize],
            drains: 0,
            requester: setup.hooks.clone().requester(),
            setup,
            agreements: Agreements::new(),
            founding: Founding::default(),
            port_work: PortWork::default(),
            effects: Effects {
                sent: Vec::new(),
                state: 0,
                replies: Vec::new(),
                ordered: Vec::new(),
                snapshots: Vec::new(),
                registered: Vec::new(),
                died: false,
            },
            counts: Counts::default(),
            alerts: Vec::new(),
            trace: None,
            recordings: Recordings::default(),
            outputs: Vec::new(),
        }
    }

    pub(crate) fn servers(&self) -> &[Server<S>] {
        &self.servers
    }

    pub(crate) fn server(&self, node: NodeId) -> &Server<S> {
        let server = self.servers.get(place(node));
        server.unwrap_or_else(|| panic!("there is no node {node}"))
    }

    pub(crate) fn server_mut(&mut self, node: NodeId) -> &mut Server<S> {
        let server = self.servers.get_mut(place(node));
        server.unwrap_or_else(|| panic!("there is no node {node}"))
    }

    pub(crate) fn process(&self, node: NodeId) -> Option<&Process<S>> {
        self.server(node).process.as_ref()
    }

    pub(crate) fn process_mut(&mut self, node: NodeId) -> Option<&mut Process<S>> {
        self.server_mut(node).process.as_mut()
    }

    pub(crate) fn nodes(&self) -> impl Iterator<Item = NodeId> + use<'_, S> {
        self.servers.iter().map(|server| server.member.node)
    }

    pub(crate) fn violation(&self) -> Option<&Violation> {
        self.judge.violation()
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

    /// Adds the committed changes of the state to the trace.
    pub(crate) fn note_applied(&mut self) {
        if let (Some(trace), Some(applied)) = (&mut self.trace, &mut self.judge.machines.applied) {
            for change in applied.drain(..) {
                trace.note(self.now, change);
            }
        }
    }

    /// Reports that a node has broken an invariant.
    pub(crate) fn report(&mut self, node: NodeId, invariant: Invariant, text: String) {
        self.judge.report(Some(node), invariant, text);
    }

    /// Reports a caught panic as a violation.
    pub(crate) fn panicked(&mut self, panic: &(dyn Any + Send)) {
        self.note_applied();
        let text = crate::base::panics::text(panic);
        self.judge.report(None, Invariant::NothingPanics, text);
    }

    pub(crate) fn note(&mut self, what: impl FnOnce() -> Happening) {
        if let Some(trace) = &mut self.trace {
            trace.note(self.now, what());
        }
    }
}
