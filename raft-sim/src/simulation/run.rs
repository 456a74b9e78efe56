//! Execution of a plan on a simulated cluster.
//!
//! Invariant: a run depends only on its plan.

use std::collections::BTreeMap;
use std::mem::replace;
use std::panic::{AssertUnwindSafe, catch_unwind};

use raft_core::collections::{IdMap, VecMap};
use raft_core::replica::Command as _;
use raft_core::wal::{DiskError, RecoveryError};
use raft_core::{Alert, Bytes, GroupId, HaltReason, Member, NodeId, Span, Time};

use crate::disk::MemoryDisk;
use crate::draw::Draw;
use crate::events::recorder::Recorder;
use crate::events::trace::{Happening, Trace};
use crate::judge::{Invariant, Judge};
use crate::workload::Request;
use crate::workload::answers::RequestOf;
use crate::workload::coverage::{Coverage, Fact};
use crate::workload::machine::Machine;
use crate::workload::requests::RequestSource;
use crate::world::{Cluster, Group, Setup};

use super::agenda::{Act, Agenda};
use super::aim::Aim;
use super::extension::Extension;
use super::groups::DamagedStores;
use super::plan::fault::Fault;
use super::plan::profile::Profile;
use super::plan::{IMAGES, Plan, Target};
use super::report::{Report, Verdict};
use super::sessions::Clients;
use super::upgrade::Rollout;

/// The time until an operator restarts a node after a disk error.
pub(super) const OPERATOR_DELAY: Span = Span(1_000_000_000);

/// The name under which a report counts the groups on hosts.
pub(crate) const GROUP: &str = "group";
/// The name under which a report counts the hosts with a shared log.
pub(crate) const SHARED_LOG: &str = "shared-log";
/// The name under which a report counts that the run has procedures.
pub(crate) const OPERATOR: &str = "operator";
/// The name under which a report counts that the run has no nodes.
pub(crate) const WITHOUT_NODES: &str = "without-nodes";

/// Records to keep in addition to the report.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Keep {
    pub(crate) trace: bool,
    pub(crate) schedule: bool,
    /// The memory for the recording of each process; 0 for none.
    pub(crate) recording_bytes: usize,
}

impl Keep {
    pub(crate) const TRACE: Self = Self {
        trace: true,
        schedule: false,
        recording_bytes: 0,
    };
    pub(crate) const SCHEDULE: Self = Self {
        trace: false,
        schedule: true,
        recording_bytes: 0,
    };
}

/// The report of a run, with the requested records.
pub(crate) struct Course {
    pub(crate) report: Report,
    pub(crate) coverage: Coverage,
    pub(crate) trace: Option<Trace>,
    pub(crate) recorder: Option<Recorder>,
    pub(crate) recordings: Vec<(NodeId, Bytes)>,
    /// The requests in words, if a schedule was recorded.
    pub(crate) requests: BTreeMap<u64, String>,
    /// The first request of each command that was sent again in a session, by the number of the repetition.
    pub(crate) repeated: BTreeMap<u64, u64>,
}

/// A cluster that executes a plan.
pub(crate) struct Run<S: Machine + 'static> {
    pub(super) source: RequestSource,
    pub(super) plan: Plan,
    pub(crate) cluster: Cluster<S>,
    pub(super) agenda: Agenda,
    /// The node of each fault that has started.
    pub(super) places: IdMap<usize, NodeId>,
    /// Images of disks that will be restored, each with the member that it holds.
    pub(super) images: IdMap<usize, (Member, MemoryDisk)>,
    /// Whether a disk has returned to a cluster that its node had left to run alone.
    pub(super) has_undone_solo: bool,
    /// Images of all disks at one moment of the run.
    pub(super) earlier_images: VecMap<Member, MemoryDisk>,
    /// The damaged stores of each group.
    pub(super) damaged: Vec<DamagedStores>,
    hits: BTreeMap<&'static str, u64>,
    halts: u64,
    dooms: u64,
    /// The downtime of processes that will be killed between two actions, and the name under which the fault is
    /// counted.
    pub(super) doomed: VecMap<NodeId, (Span, &'static str)>,
    pub(super) last_op: u64,
    pub(super) aim: Aim,
    pub(super) clients: Clients,
    /// Whether the plan is the input of a fuzzer.
    pub(super) is_fuzzed: bool,
    /// The requests that go straight to the state machine at the end.
    pub(super) extension: Option<Extension>,
    pub(super) rollout: Rollout,
    /// Whether the options are those of the user's program, and not drawn.
    pub(super) has_user_options: bool,
    /// The group for which a single node or machine stands, in a simulation of hosts.
    pub(super) lone_group: Option<GroupId>,
    /// Whether procedures are run and checked after the healing.
    pub(super) has_operator: bool,
    /// The replicated clock once no node runs, and its value at the last request.
    pub(super) clock: Span,
    pub(super) asked_at: Span,
}

impl<S: Machine + 'static> Run<S> {
    pub(crate) fn new(source: RequestSource, setup: Setup<S>, plan: Plan, keep: Keep) -> Self {
        let mut cluster = Cluster::stopped(setup, plan.network);
        let damaged = Vec::from_iter(cluster.groups().map(|_| DamagedStores::default()));
        cluster.keeps_replies = false;
        cluster.listens = plan.clients > 0;
        let is_hosted = cluster.world.is_hosted();
        if !plan.has_orders() && !is_hosted {
            cluster.world.group.judge.fills_newcomers = false;
        }
        if keep.trace {
            cluster.start_trace();
        }
        for group in cluster.groups() {
            cluster.in_group(group, |cluster| {
                cluster.world.group.recordings.bytes_max = keep.recording_bytes
            });
        }
        if keep.schedule && !is_hosted {
            cluster.recorder = Some(Recorder::default());
        }
        Self {
            source,
            cluster,
            agenda: Agenda::default(),
            places: IdMap::new(),
            images: IdMap::new(),
            has_undone_solo: false,
            earlier_images: VecMap::new(),
            damaged,
            hits: BTreeMap::new(),
            halts: 0,
            dooms: 0,
            doomed: VecMap::new(),
            last_op: plan
                .requests
                .iter()
                .map(|request| request.op)
                .max()
                .unwrap_or(0),
            aim: Aim::default(),
            is_fuzzed: false,
            extension: None,
            rollout: Rollout::default(),
            has_user_options: false,
            lone_group: None,
            has_operator: false,
            clock: Span(0),
            asked_at: Span(0),
            clients: Clients::new(plan.seed, plan.clients),
            plan,
        }
    }

    /// Executes the plan until its end or the first violation.
    pub(super) fn complete(mut self) -> Course {
        self.watch(Self::all);
        self.finish()
    }

    /// Runs `work`, and reports a panic as a violation.
    pub(crate) fn watch(&mut self, work: impl FnOnce(&mut Self)) {
        if let Err(panic) = catch_unwind(AssertUnwindSafe(|| work(self))) {
            self.cluster.world.panicked(&*panic);
        }
    }

    /// Adds a fault that is not in the plan.
    pub(crate) fn add_fault(&mut self, fault: Fault) {
        let place = self.plan.faults.len();
        self.agenda.insert(fault.at, Act::Begin(place));
        self.plan.faults.push(fault);
    }

    /// Starts the nodes, and schedules the faults and requests.
    pub(crate) fn launch(&mut self) {
        for node in self.cluster.nodes() {
            self.start(node);
        }
        self.schedule_plan();
        if self.plan.profile == Profile::Outside {
            self.in_each_group(|run| run.judge_mut().forget_nothing());
            let mut draw = Draw::new(self.plan.seed, IMAGES);
            let at = draw.below(2) * draw.below(self.plan.time.0 + 1);
            self.agenda
                .insert(Time(at).max(self.cluster.now()), Act::CopyDisks);
        }
        if self.cluster.world.is_hosted() {
            self.in_each_group(|run| {
                run.hit(GROUP);
                run.create();
            });
        }
        self.in_each_group(Self::agree_early);
    }

    /// Schedules the faults and requests. Those whose time has passed come at once.
    pub(super) fn schedule_plan(&mut self) {
        let now = self.cluster.now();
        for (place, fault) in self.plan.faults.iter().enumerate() {
            self.agenda.insert(fault.at.max(now), Act::Begin(place));
        }
        for (place, asked) in self.plan.requests.iter().enumerate() {
            self.agenda.insert(asked.at.max(now), Act::Ask(place));
        }
    }

    fn all(&mut self) {
        if self.plan.is_direct() {
            self.run_directly();
            return self.extend();
        }
        if !self.is_fuzzed {
            self.cluster.state_costs = self.plan.state_costs().unwrap_or_default();
        }
        self.launch();
        self.run_until(Time(self.plan.time.0), |_| false);
        if self.is_fuzzed {
            return self.extend();
        }
        if self.is_over() || self.plan.profile == Profile::Reference {
            return;
        }
        self.cluster.world.groups().for_each(Group::defer_deadlines);
        // After a fault that breaks the protocol's assumptions, progress is not guaranteed.
        let is_hosted = self.cluster.world.is_hosted();
        if self.plan.profile != Profile::Outside {
            let mut heals = true;
            self.in_each_group(|run| heals &= !run.transfers_take_too_long());
            self.judge_mut().machines.coverage.note(Fact::Healed, heals);
            if heals && is_hosted {
                self.heal_groups();
            } else if heals {
                self.heal_core();
                self.heal_all();
            }
            self.extend();
        } else if self.has_only_older_disks() && !is_hosted {
            self.recover_older_disks();
        }
    }

    /// Whether an invariant was broken, which ends the run.
    pub(super) fn is_over(&self) -> bool {
        self.cluster.violation().is_some()
    }

    /// Executes events for this many of the longest election timeouts, or until a condition holds. Returns whether it holds.
    pub(super) fn wait(&mut self, timeouts: u64, holds: impl FnMut(&mut Self) -> bool) -> bool {
        let end = self.cluster.now() + Span(timeouts * self.longest_timeout().0);
        self.run_until(end, holds)
    }

    /// Executes events for the time that a healed cluster may take, or until a condition holds. Returns whether it holds.
    pub(super) fn patiently(&mut self, holds: impl FnMut(&mut Self) -> bool) -> bool {
        self.run_until(self.cluster.now() + self.patience(), holds)
    }

    /// Schedules an action.
    pub(super) fn after(&mut self, delay: Span, act: Act) {
        self.agenda.insert(self.cluster.now() + delay, act);
    }

    /// Executes events until a time, or until a condition holds. Returns whether it holds.
    pub(crate) fn run_until(
        &mut self,
        end: Time,
        mut holds: impl FnMut(&mut Self) -> bool,
    ) -> bool {
        let end = end.max(self.cluster.now());
        loop {
            if self.is_over() {
                return false;
            }
            if holds(self) {
                return true;
            }
            let act = self.agenda.next;
            let event = self.cluster.next_event();
            let next = act.min(event.unwrap_or(end));
            if next >= end {
                self.cluster.world.now = end;
                return holds(self);
            }
            if act == next {
                if let Some((at, act)) = self.agenda.pop() {
                    self.cluster.world.now = at;
                    self.in_group(self.group_of(act), |run| run.act(act));
                }
            } else {
                self.cluster.step();
            }
            self.hear();
            self.aim();
            let counts = &self.cluster.world.counts;
            let halts = counts.halts;
            let differs = counts.differences > 0;
            if replace(&mut self.halts, halts) != halts {
                self.in_each_group(Self::check_halts);
            }
            self.check_dooms();
            if differs {
                self.in_each_group(Self::check_differences);
            }
        }
    }

    /// Checks that no replica reports different states.
    fn check_differences(&mut self) {
        let world = &mut self.cluster.world;
        if world.group.judge.lenient || world.group.judge.damaged.is_some() {
            return;
        }
        let mut alerts = world.group.alerts.iter();
        if let Some((node, alert)) =
            alerts.find(|(_, alert)| matches!(alert, Alert::StatesDiffer { .. }))
        {
            world.report(*node, Invariant::EqualLogsEqualStates, alert.to_string());
        }
    }

    /// Schedules the restart of processes that were killed between two actions.
    fn check_dooms(&mut self) {
        if self.cluster.world.counts.dooms == self.dooms {
            return;
        }
        self.dooms = self.cluster.world.counts.dooms;
        for node in self.cluster.nodes() {
            let is_down = !self.cluster.is_up(node);
            if is_down && let Some((lasts, name)) = self.doomed.remove(&node) {
                self.hit(name);
                self.after(lasts, Act::Restart(node));
            }
        }
    }

    /// Handles halted nodes as an operator would. A halt needs a fault of that store, or an
    /// operator's mistake, as its cause.
    fn check_halts(&mut self) {
        for node in self.cluster.nodes() {
            let Some(reason) = self.cluster.halted(node) else {
                continue;
            };
            let excused = self.judge().lenient;
            let failed = self.cluster.log_disk(node).has_failed_sync();
            let harmed = self.is_harmed(node) || excused;
            match reason {
                HaltReason::StorageFailed if failed || excused => {
                    self.after(OPERATOR_DELAY, Act::Restart(node));
                }
                // The fault that turned the disk off also cuts the power and restarts the node.
                // The disk is on again then, so this halt must not be judged a second time.
                HaltReason::StorageFailed if self.cluster.log_disk(node).is_off() => {
                    self.cluster.world.server_mut(node).halted = None;
                }
                HaltReason::LogDamaged { .. } if harmed => self.lose(node, "its log is damaged"),
                HaltReason::SnapshotDamaged { .. } if harmed => {
                    self.lose(node, "its snapshot is damaged");
                }
                HaltReason::CommittedConflict { .. } if excused => {
                    self.lose(node, "its log contradicts committed entries");
                }
                HaltReason::ProgramOutdated { agreed, .. }
                    if excused
                        || (self.cluster.world).is_outdated_by_operator(node, agreed.commands) =>
                {
                    self.install_version(node, agreed.commands);
                }
                HaltReason::Emptied => self.emptied(node),
                HaltReason::StorageFailed
                | HaltReason::LogDamaged { .. }
                | HaltReason::SnapshotDamaged { .. }
                | HaltReason::SnapshotUnknown { .. }
                | HaltReason::CommittedConflict { .. }
                | HaltReason::CommandUnknown { .. }
                | HaltReason::ProgramOutdated { .. }
                | HaltReason::TermExhausted => {
                    let text = format!("halts without a fault: {reason}");
                    let world = &mut self.cluster.world;
                    world.report(node, Invariant::DamageIsReported, text);
                }
            }
        }
    }

    fn act(&mut self, act: Act) {
        match act {
            Act::Begin(place) => {
                self.check_outcomes();
                let fault = self.plan.faults[place].clone();
                let end = self.cluster.now() + fault.lasts;
                self.begin(place, &fault);
                self.agenda.insert(end, Act::End(place));
            }
            Act::End(place) => {
                self.check_outcomes();
                let node = self.places.get(&place).copied().unwrap_or(NodeId(1));
                self.end(node, &self.plan.faults[place].clone());
            }
            Act::Ask(place) => {
                let asked = self.plan.requests[place];
                let node = self.node_at(asked.target);
                self.ask(node, asked.op);
            }
            Act::RollBack(place) => self.roll_back(place),
            Act::Restart(node) => self.start(node),
            Act::AskAt(node, op) => self.ask(node, op),
            Act::Hasten(node) => self.cluster.set_slow_disk(node, 1),
            Act::Again(first) => self.send_again(first),
            Act::Agree => self.in_each_group(Self::agree_early),
            Act::Create(_) => self.create(),
            Act::Recreate(_) => self.recreate(),
            Act::CopyDisks => {
                let servers = self.cluster.world.servers();
                self.earlier_images = servers
                    .map(|server| (server.member, server.disk.image()))
                    .collect();
            }
        }
    }

    pub(super) fn node_at(&self, target: Target) -> NodeId {
        match target {
            Target::Node(node) => node,
            Target::Leader => self.cluster.leader().unwrap_or(NodeId(1)),
        }
    }

    pub(super) fn ask(&mut self, node: NodeId, op: u64) {
        if !self.cluster.is_running(node) {
            return;
        }
        let rested = self.cluster.paused_until(node);
        if rested > self.cluster.now() {
            self.agenda.insert(rested, Act::AskAt(node, op));
            return;
        }
        match self.request(op) {
            Request::Command(command) => {
                let judge = &mut self.cluster.world.group.judge;
                judge.check_acceptable(&command, &command.encode());
                self.propose(node, op, command);
            }
            Request::Query(query) => self.cluster.query_as(op, node, query),
        }
    }

    /// Returns the request for a number, given the replies so far.
    pub(super) fn request(&self, op: u64) -> RequestOf<S> {
        self.source
            .request(op, &*self.cluster.world.group.requester)
    }

    pub(super) fn hit(&mut self, name: &'static str) {
        *self.hits.entry(name).or_default() += 1;
    }

    /// Starts a node if it is stopped, with its stores that are not lost.
    pub(super) fn start(&mut self, node: NodeId) {
        if self.cluster.world.is_hosted() {
            self.start_host(node);
        } else {
            self.start_store(node);
        }
    }

    pub(super) fn start_store(&mut self, node: NodeId) {
        // The stores of a shared log start only with their host.
        if self.cluster.is_running(node) || self.is_lost(node) || self.has_shared_log() {
            return;
        }
        let started = self.cluster.start(node);
        self.check_start(node, started);
    }

    /// Handles a failed start as an operator would.
    pub(super) fn check_start(&mut self, node: NodeId, started: Result<(), RecoveryError>) {
        match started {
            Ok(()) => {}
            Err(RecoveryError::Disk(_)) if self.cluster.log_disk(node).is_read_only() => {
                self.hit("read-only");
                self.cluster.mend_disk(node);
                self.after(OPERATOR_DELAY, Act::Restart(node));
            }
            // A sync may fail during the start, and a new store has no reserve for a full disk yet.
            // The start is tried again when everything heals.
            Err(RecoveryError::Disk(error))
                if matches!(error, DiskError::Full { .. })
                    || self.cluster.log_disk(node).has_failed_sync()
                    || self.cluster.log_disk(node).is_off() =>
            {
                let why = format!("does not start: {error}");
                self.cluster.world.note(|| Happening::Down { node, why });
            }
            Err(error) if self.is_harmed(node) || self.judge().lenient => {
                self.lose(node, &error.to_string());
            }
            Err(error) => {
                let text = format!("does not start, although its disk is not damaged: {error}");
                let world = &mut self.cluster.world;
                world.report(node, Invariant::DamageIsReported, text);
            }
        }
    }

    pub(super) fn note(&mut self, text: &str) {
        let world = &mut self.cluster.world;
        let text = text.to_string();
        world.note(|| Happening::Note { node: None, text });
    }

    pub(super) fn report(&mut self, invariant: Invariant, text: &str) {
        let state = format!("{text}; {:?}", self.cluster);
        let state = state.trim_end().replace('\n', ";");
        self.judge_mut().report(None, invariant, state);
    }

    /// Reports a violation unless a condition holds, or the run has ended before.
    pub(super) fn require(&mut self, holds: bool, invariant: Invariant, text: &str) {
        if !holds && !self.is_over() {
            self.report(invariant, text);
        }
    }

    /// Returns how often each of the events happened that the world counts itself.
    fn counted_events(&self) -> Vec<(&'static str, u64)> {
        let odd = self.cluster.odd;
        let counts = self.cluster.world.counts;
        let counted = [
            ("full-disk", counts.full),
            ("written-ahead", counts.ahead),
            ("solo-undone", counts.alone.undone),
            ("solo-untold", counts.alone.untold),
            ("solo-behind", counts.alone.behind),
            (
                SHARED_LOG,
                self.cluster
                    .world
                    .shared_options()
                    .map_or(0, |_| self.plan.nodes),
            ),
            (OPERATOR, u64::from(self.has_operator)),
            (WITHOUT_NODES, u64::from(self.plan.is_direct())),
            ("log-copy", counts.shared.copies),
            ("interrupted-copy", counts.shared.interrupted),
            ("deleted-store", counts.shared.deletions),
            ("recovered-store", counts.shared.recovered),
            ("make-room", counts.shared.asked),
            ("lost-message", odd.lost),
            ("cut-message", odd.cut),
            ("repeated-message", odd.repeated),
            ("old-message", odd.old),
            ("flipped-message", odd.flipped),
            ("stray-message", odd.stray),
            ("unreachable", odd.unreachable),
            ("told-down", odd.down),
            ("slow-call", odd.slow_calls),
            ("large-state", odd.costly_work),
            ("failed-image", odd.failed_images),
            ("hashed-state", counts.hashed),
            ("repeated-command", self.clients.repeated.len() as u64),
            ("ended-session", self.clients.ended),
        ];
        counted
            .into_iter()
            .filter(|(_, count)| *count > 0)
            .collect()
    }

    fn finish(self) -> Course {
        let counted = self.counted_events();
        let plan = self.plan;
        let mut cluster = self.cluster;
        let mut hits = self.hits;
        let clients = self.clients;
        let counts = cluster.world.counts;
        hits.extend(counted);
        // The trace and the recordings are those of the group that has broken an invariant.
        cluster.select(cluster.broken.unwrap_or(cluster.world.group.id));
        let mut violation = cluster.violation().cloned();
        let group = cluster.world.is_hosted().then_some(cluster.world.group.id);
        if let (Some(violation), Some(group)) = (&mut violation, group.or(self.lone_group)) {
            violation.text = format!("group {group}: {}", violation.text);
        }
        let sum =
            |of: fn(&Judge<S>) -> u64| cluster.world.groups().map(|group| of(&group.judge)).sum();
        let committed = sum(|judge| judge.commit_index().0);
        let acknowledged = sum(|judge| judge.requests.acknowledged);
        let report = Report {
            seed: plan.seed,
            nodes: plan.nodes,
            profile: plan.profile,
            verdict: match &violation {
                Some(_) => Verdict::Violation,
                None if plan.is_direct() && cluster.world.group.judge.machines.commands > 0 => {
                    Verdict::Clean
                }
                None if committed == 0 || acknowledged == 0 => Verdict::Hollow,
                None if hits.is_empty() && plan.profile != Profile::Quiet => Verdict::Hollow,
                None => Verdict::Clean,
            },
            violation,
            excused: cluster
                .world
                .groups()
                .find_map(|group| group.judge.excused.clone()),
            events: cluster.events(),
            time: Span(cluster.now().0),
            committed,
            acknowledged,
            elections: counts.elections,
            starts: counts.starts,
            messages: counts.sent,
            alerts: counts.alerts + counts.halts,
            checks: sum(|judge| judge.checks),
            remembered: sum(|judge| judge.remembered() as u64),
            hits,
            hash: cluster.trace_hash(),
        };
        let recorder = cluster.recorder.take();
        let requests = recorder
            .as_ref()
            .map(|_| cluster.world.group.requester.texts());
        Course {
            report,
            coverage: cluster.coverage(),
            repeated: clients.repeated,
            requests: requests.unwrap_or_default(),
            trace: cluster.world.group.trace.take(),
            recordings: cluster.world.take_recordings(),
            recorder,
        }
    }
}
