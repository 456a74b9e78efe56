//! Servers that execute single steps on request, observed by the invariant checker.
//!
//! This module has no queue, no clock and no random numbers. [`Cluster`](super::Cluster) decides when each step
//! happens, and a [`Schedule`](crate::Schedule) repeats recorded steps.
//!
//! Invariant: each action of a node is checked before it has any effect.

use std::any::Any;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};

use raft_core::replica::{
    Output, Replica, RequestError, Serial, SessionId, SnapshotRefusal, StateMachine,
};
use raft_core::wal::{DiskError, LaneEvent, RecoveryError, Wal};
use raft_core::{
    Alert, ClusterId, Configuration, Consistency, Entry, EntryId, Envelope, Event, GroupId,
    HardState, Identity, Index, Input, Member, NodeId, Outcome, Payload, Persist, PersistId,
    RequestId, RoleKind, Span, Status, Term, Time,
};

use super::alone::{AloneCounts, Leaving};
use super::host_requests::HostRequests;
use super::hosts::Host;
use super::lifecycle::ORDERS_OF_GROUP;
use super::port_work::PortWork;
use super::programs::Agreements;
use super::recordings::Recordings;
use super::server::{Owner, Process, Server};
use super::setup::Setup;
use super::shared_log::SharedCounts;
use super::subscribers::{BUDGETS, Subscriber};
use crate::base::disk::{DiskTraits, MemoryDisk};
use crate::events::order::{Order, member};
use crate::events::step::Trouble;
use crate::events::trace::{Happening, Trace};
use crate::judge::{Invariant, Judge, Violation};
use crate::workload::answers::Answers;
use crate::workload::machine::{Machine, OpId, Tagged, Watched, place};

/// A command, with its serial if it belongs to a session.
type Proposal<S> = (<S as StateMachine>::Command, Option<Serial>);

/// Effects of a step that its driver must handle.
pub(crate) struct Effects<R> {
    #[expect(
        clippy::vec_box,
        reason = "nodes hand them out and take them as they are"
    )]
    pub(crate) sent: Vec<Box<Envelope>>,
    /// Hash of the node's state after its last actions.
    pub(crate) state: u64,
    pub(crate) replies: Vec<(OpId, Result<R, RequestError>)>,
    pub(crate) ordered: Vec<(RequestId, Order, Result<Outcome, RequestError>)>,
    pub(crate) snapshots: Vec<(RequestId, Result<EntryId, SnapshotRefusal>)>,
    pub(crate) registered: Vec<(OpId, SessionId)>,
    /// The process died, and its machine refuses connections.
    pub(crate) died: bool,
}

impl<R> Effects<R> {
    /// Drops the replies, because no client waits for them.
    pub(crate) fn clear_answers(&mut self) {
        self.replies.clear();
        self.ordered.clear();
        self.snapshots.clear();
        self.registered.clear();
    }
}

/// Numbers of events so far.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Counts {
    pub(crate) sent: u64,
    pub(crate) elections: u64,
    pub(crate) starts: u64,
    pub(crate) alerts: u64,
    pub(crate) halts: u64,
    /// Processes that were killed between two actions.
    pub(crate) dooms: u64,
    /// Disk operations that failed because the disk was full.
    pub(crate) full: u64,
    /// Votes and marks that were written ahead of entries without space.
    pub(crate) ahead: u64,
    /// Stores that were restored from a damaged log.
    pub(crate) salvaged: u64,
    /// States that replicas hashed for a comparison.
    pub(crate) hashed: u64,
    /// Alerts about replicas with different states.
    pub(crate) differences: u64,
    pub(crate) alone: AloneCounts,
    pub(crate) shared: SharedCounts,
}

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
    pub(crate) effects: Effects<S::Reply>,
    pub(crate) port_work: PortWork<S::Reply>,
    pub(crate) answers: Answers<S>,
    pub(crate) counts: Counts,
    pub(crate) alerts: Vec<(NodeId, Alert)>,
    /// Open commands of operators: the node, the command and its time.
    pub(crate) orders: BTreeMap<RequestId, (NodeId, Order, Time)>,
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

/// Commands of operators are numbered above the requests of clients.
pub(super) const ORDERS: u64 = 1 << 62;

/// Creates a store for a member of a cluster, or for a node without one.
pub(super) fn create(
    disk: &mut MemoryDisk,
    member: Member,
    cluster: ClusterId,
    begins: &Configuration,
) -> Result<(), RecoveryError> {
    let identity = Identity {
        group: GroupId(0),
        cluster,
        member,
    };
    Wal::create(disk, identity, begins)
}

/// Recovers a log from a disk that may refuse an operation, and tries again if it does.
pub(super) fn refusing_once<T>(
    disk: &MemoryDisk,
    traits: DiskTraits,
    recover: impl Fn() -> Result<T, RecoveryError>,
) -> Result<T, RecoveryError> {
    disk.set_refusing(traits.refusing);
    let recovered = recover();
    disk.set_refusing(None);
    match recovered {
        Err(RecoveryError::Disk(DiskError::Failed { .. })) => recover(),
        recovered => recovered,
    }
}

/// Returns the replica of a process, or of its host.
pub(super) fn replica_of<'a, S: Machine>(
    process: &'a Process<S>,
    host: Option<&'a Host<S>>,
) -> Option<&'a Replica<Watched<S>>> {
    match &process.owner {
        Owner::Process(replica) => Some(replica),
        Owner::Host(id) => host?.groups.replica(*id),
    }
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
        let reference = setup.hooks.reference();
        let own = setup.hooks.fresh().commands_version();
        let mut judge = Judge::new(&members, &setup.options, reference, setup.hooks.clone());
        if setup.checks_images {
            judge.machines.check_everything();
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
            event_bytes_max: BUDGETS[(setup.options.seed % 3) as usize],
            drains: 0,
            setup,
            agreements: Agreements::new(),
            port_work: PortWork::default(),
            answers: Answers::default(),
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
            applied.drain(..).for_each(|it| trace.note(self.now, it));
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

    /// Returns a running node's replica for a new input.
    pub(super) fn given(&mut self, node: NodeId) -> Option<&mut Replica<Watched<S>>> {
        self.process_mut(node)?.inputs += 1;
        self.replica_mut(node)
    }

    /// Passes an input to a node. Its actions follow with the next drain.
    pub(crate) fn handle(&mut self, at: Time, node: NodeId, input: Input) {
        let leases = self.setup.options.lease_promise > Span(0);
        let is_tick = matches!(input, Input::Tick);
        self.judge.given(node, at, &input);
        if let Some(process) = self.process_mut(node) {
            (process.inputs, process.now) = (process.inputs + 1, at);
        }
        if self.is_hosted() {
            self.handle_at_host(at, node, input);
        } else if let Some(replica) = self.replica_mut(node) {
            replica.handle(Event { at, input });
        }
        if leases && let Some(token) = self.replica(node).and_then(|it| it.leadership(at).token) {
            self.judge.acts(node, token);
        }
        if is_tick {
            self.poll_helpers(at, node);
        }
    }

    pub(crate) fn propose(&mut self, at: Time, node: NodeId, op: OpId, proposal: Proposal<S>) {
        let (now, (command, serial)) = (self.now, proposal);
        let text = || match serial {
            Some(serial) => format!("{command:?} as {}:{}", serial.session, serial.sequence),
            None => format!("{command:?}"),
        };
        self.note(|| Happening::ask(node, op, text()));
        let tagged = Tagged::new(op, command);
        self.answers.proposed(op, &tagged.encoded);
        if let Some(replica) = self.given(node) {
            match serial {
                Some(serial) => replica.propose_in(at, RequestId(op), serial, &tagged),
                None => replica.propose(at, RequestId(op), &tagged),
            }
            self.judge.proposed(op, node, now, tagged.command);
        }
    }

    pub(crate) fn query(&mut self, at: Time, node: NodeId, op: OpId, query: S::Query) {
        let now = self.now;
        self.note(|| Happening::ask(node, op, format!("{query:?}?")));
        self.answers.queried(op, &query);
        // With leases, every other query may be answered from one.
        let consistency = if self.setup.options.lease_promise > Span(0) && op.is_multiple_of(2) {
            Consistency::Lease
        } else {
            Consistency::Linearizable
        };
        if self.server(node).process.is_some() {
            let asked = (query.clone(), consistency);
            self.judge.queried(op, node, now, asked);
        }
        if let Some(replica) = self.given(node) {
            replica.query_with(at, RequestId(op), consistency, query);
        }
    }

    /// Requests a snapshot as an operator.
    pub(crate) fn snapshot(&mut self, at: Time, node: NodeId) -> RequestId {
        let request = self.next_order();
        if let Some(replica) = self.given(node) {
            replica.snapshot(at, request);
        }
        request
    }

    pub(super) const fn next_order(&mut self) -> RequestId {
        self.last_order += 1;
        RequestId(self.last_order)
    }

    /// Completes the log lane's present work, and starts the waiting work.
    pub(crate) fn lane(&mut self, at: Time, node: NodeId) {
        let server = self.server_mut(node);
        let Some(process) = &mut server.process else {
            return;
        };
        let done = process.lane_step(&server.disk);
        for event in done.events {
            self.on_lane_event(at, node, event, done.is_real);
        }
        for (ticket, outcome) in done.read {
            self.handle(at, node, Input::LogRead { ticket, outcome });
        }
        if done.has_failed {
            self.on_log_input(at, node, Input::StorageFailed, false);
        }
    }

    fn on_lane_event(&mut self, at: Time, node: NodeId, event: LaneEvent, is_real: bool) {
        let needs = match event {
            LaneEvent::Input(input) => return self.on_log_input(at, node, input, is_real),
            LaneEvent::RunningOut => {
                return self.given(node).map_or((), |replica| replica.make_room(at));
            }
            LaneEvent::Full(bytes) => Some(bytes),
            LaneEvent::Available => None,
            _ => unreachable!("the simulator does not handle this event"),
        };
        if let Some(process) = self.process_mut(node) {
            let input = process.snapshots.backoff.log_needs(needs);
            self.on_log_input(at, node, input, is_real);
        }
    }

    /// Checks a report of either log, and passes it on. If the disk lied about a sync, the writes do not count as durable.
    #[expect(clippy::wildcard_enum_match_arm, reason = "a log has few inputs")]
    pub(super) fn on_log_input(&mut self, at: Time, node: NodeId, input: Input, is_real: bool) {
        match input {
            Input::Persisted { id, .. } if is_real => {
                self.settle_synced(node, id);
                self.judge.synced(node, id);
                let index = self.judge.durable_index(node);
                self.note(|| Happening::Durable { node, index });
            }
            Input::PersistedAhead { id, .. } if is_real => {
                self.counts.ahead += 1;
                self.judge.synced_ahead(node, id);
                self.note(|| Happening::disk(node, &input));
            }
            Input::Wiped { store } => self.is_now(node, Member { node, store }),
            Input::StorageFull | Input::StorageAvailable | Input::StorageFailed => {
                self.counts.full += u64::from(matches!(input, Input::StorageFull));
                self.note(|| Happening::disk(node, &input));
            }
            _ => {}
        }
        self.handle(at, node, input);
    }

    /// Whether a node's snapshot lane has work to do.
    pub(crate) fn snapshot_lane_is_busy(&self, node: NodeId) -> bool {
        self.process(node).is_some_and(|it| it.snapshots.is_busy())
    }

    /// Whether a node's log lane has work to do.
    pub(crate) fn lane_is_busy(&self, node: NodeId) -> bool {
        self.process(node).is_some_and(Process::lane_is_busy)
    }

    /// Writes entries with these terms to a new log.
    pub(crate) fn write_log(&mut self, node: NodeId, terms: &[Term]) {
        let server = self.server(node);
        let (mut wal, restored) =
            Wal::recover(server.disk.clone(), self.setup.wal_options).expect("a new log opens");
        let indexes = (1..).map(Index);
        let entries = terms.iter().zip(indexes).map(|(&term, index)| Entry {
            id: EntryId { term, index },
            payload: Payload::Noop,
        });
        let hard_state = HardState {
            term: terms.last().copied().unwrap_or_default(),
            ..HardState::default()
        };
        let persist = Persist {
            snapshot: None,
            identity: None,
            id: PersistId(1),
            store: server.member.store,
            boot: restored.boot,
            hard_state: Some(Box::new(hard_state)),
            entries: entries.collect(),
        };
        wal.append(&persist).expect("the disk has space");
        wal.sync().expect("the sync succeeds");
        self.judge.written(node, &persist);
    }

    /// Returns the replica of a running node.
    pub(crate) fn replica(&self, node: NodeId) -> Option<&Replica<Watched<S>>> {
        replica_of(self.process(node)?, self.hosts[place(node)].as_ref())
    }

    pub(super) fn replica_mut(&mut self, node: NodeId) -> Option<&mut Replica<Watched<S>>> {
        match &mut self.servers[place(node)].process.as_mut()?.owner {
            Owner::Process(replica) => Some(replica),
            Owner::Host(id) => self.hosts[place(node)].as_mut()?.groups.replica_mut(*id),
        }
    }

    /// Returns the status of a running node.
    pub(crate) fn status(&self, node: NodeId) -> Option<Status<'_>> {
        Some(self.replica(node)?.status())
    }

    /// Returns the running nodes of the cluster that is checked, with their statuses.
    fn statuses(&self) -> impl Iterator<Item = (NodeId, Status<'_>)> {
        let nodes = self.nodes().filter(|node| !self.judge.is_stranger(*node));
        nodes.filter_map(|node| Some((node, self.status(node)?)))
    }

    /// Returns the running leader of the highest term, if there is one.
    pub(crate) fn leader(&self) -> Option<(NodeId, Term)> {
        let leaders = self.statuses().filter(|it| it.1.role == RoleKind::Leader);
        let terms = leaders.map(|(node, status)| (node, status.term));
        terms.max_by_key(|(_, term)| *term)
    }

    /// Returns the highest commit index of the running nodes.
    pub(crate) fn commit_index(&self) -> Index {
        let commits = self.statuses().map(|(_, status)| status.commit_index);
        commits.max().unwrap_or_default()
    }

    /// Returns the node's next deadline, in its local time.
    pub(crate) fn next_deadline(&self, node: NodeId) -> Option<Time> {
        if let Some(groups) = self.host(node) {
            return Some(groups.next_deadline());
        }
        let process = self.process(node)?;
        let deadlines = [
            self.replica(node)?.next_deadline(),
            process.admin.next_deadline(),
            process.snapshots.backoff.next_deadline(),
        ];
        deadlines.into_iter().flatten().min()
    }

    /// Reports a connection problem from a node's transport.
    pub(crate) fn trouble(&mut self, at: Time, node: NodeId, peer: NodeId, trouble: Trouble) {
        let peer = self.server(peer).member;
        let text = || format!("its transport reports that node {} is {trouble}", peer.node);
        self.note(|| Happening::remark(node, text()));
        let input = match trouble {
            Trouble::Unreachable => Input::PeerUnreachable { peer },
            Trouble::Down => Input::PeerDown { peer },
        };
        self.handle(at, node, input);
    }
}
