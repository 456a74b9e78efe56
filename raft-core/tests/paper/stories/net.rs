//! A cluster on virtual time, with disks that can be slow or go back in time, and snapshots.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use raft_core::{
    Action, Alert, Body, Boot, Bytes, ClusterId, Configuration, Consistency, Entry, EntryId,
    Envelope, Event, GroupId, HardState, Identity, Input, LogReadOutcome, MemberChange,
    MembershipChange, Node, NodeId, Options, Outcome, Payload, Persist, RequestId, Restored,
    RoleKind, SnapshotMark, SnapshotMeta, Span, TermRuns, Time,
};

pub(crate) use crate::group::{add_learner, add_voter, remove};
pub(crate) use crate::subject::{id, member};

pub(crate) const fn ms(millis: u64) -> Span {
    Span(millis * 1_000_000)
}

pub(crate) fn promote(node: u64) -> MemberChange {
    MemberChange::Promote { node: NodeId(node) }
}

/// The store of a node. A clone is an image of the disk.
#[derive(Clone)]
pub(crate) struct Disk {
    identity: Identity,
    pub(crate) boot: u64,
    pub(crate) hard_state: HardState,
    base: EntryId,
    configured: EntryId,
    pub(crate) configuration: Arc<Configuration>,
    pub(crate) entries: Vec<Entry>,
    snapshot: Option<SnapshotMeta>,
}

impl Disk {
    fn new(node: u64, cluster: ClusterId, configuration: Configuration) -> Self {
        Self {
            identity: Identity {
                group: GroupId(0),
                cluster,
                member: member(node),
            },
            boot: 0,
            hard_state: HardState::default(),
            base: EntryId::ZERO,
            configured: EntryId::ZERO,
            configuration: Arc::new(configuration),
            entries: Vec::new(),
            snapshot: None,
        }
    }

    pub(crate) fn install(&mut self, meta: &SnapshotMeta) {
        self.entries.clear();
        (self.base, self.configured) = (meta.id, meta.configured);
        self.configuration = meta.configuration.clone();
        self.snapshot = Some(meta.clone());
    }

    fn write(&mut self, persist: &Persist) {
        self.identity = persist
            .identity
            .as_deref()
            .copied()
            .unwrap_or(self.identity);
        self.hard_state = persist
            .hard_state
            .as_deref()
            .copied()
            .unwrap_or(self.hard_state);
        match persist.snapshot.as_deref() {
            Some(SnapshotMark::Installed(meta)) => self.install(meta),
            Some(SnapshotMark::Taken(meta)) => self.snapshot = Some(meta.clone()),
            None => {}
        }
        if let Some(first) = persist.entries.first() {
            self.entries.retain(|entry| entry.id.index < first.id.index);
            self.entries.extend(persist.entries.iter().cloned());
        }
    }

    pub(crate) fn open(&mut self) -> Restored {
        self.boot += 1;
        let mut restored = Restored::new(self.identity, (*self.configuration).clone());
        restored.boot = Boot(self.boot);
        restored.hard_state = self.hard_state;
        restored.configured = self.configured;
        restored.snapshot = self.snapshot.clone();
        restored.terms = TermRuns::new(self.base);
        restored.tail = self.entries.clone();
        for entry in &self.entries {
            restored.terms.append(entry.id);
            if let Payload::Configuration(configuration) = &entry.payload {
                restored
                    .configurations
                    .push((entry.id.index, configuration.clone()));
            }
        }
        restored
    }
}

pub(crate) enum Fate {
    Arrives,
    Lost,
    /// Kept in `Net::waiting`, until the test delivers it.
    Waits,
}

type Rule = Box<dyn Fn(u64, u64, &Body) -> Fate>;

enum Job {
    Input(Input),
    Write(Persist),
}

pub(crate) struct Net {
    pub(crate) now: Time,
    pub(crate) nodes: BTreeMap<u64, Node>,
    pub(crate) disks: BTreeMap<u64, Disk>,
    pub(crate) options: BTreeMap<u64, Options>,
    jobs: BTreeMap<(Time, u64), (u64, Job)>,
    count: u64,
    /// Decides about each message, from the numbers of its sender and its receiver.
    pub(crate) rule: Rule,
    #[expect(clippy::vec_box, reason = "nodes take them as they are")]
    pub(crate) waiting: Vec<Box<Envelope>>,
    pub(crate) latency: Span,
    pub(crate) write_time: BTreeMap<u64, Span>,
    /// Nodes whose snapshot transfers do not end yet.
    pub(crate) slow_fetch: BTreeSet<u64>,
    fetches: Vec<(u64, Input)>,
    /// Nodes whose restores do not end yet.
    pub(crate) slow_restore: BTreeSet<u64>,
    restores: Vec<(u64, Input)>,
    /// Nodes whose state machine applies nothing.
    pub(crate) hung: BTreeSet<u64>,
    pub(crate) outcomes: BTreeMap<u64, Outcome>,
    pub(crate) alerts: Vec<(u64, Alert)>,
    /// Whether drivers ignore `Action::TakeSnapshot`.
    pub(crate) takes_no_snapshots: bool,
    /// The last heartbeat to each node.
    pub(crate) beats: BTreeMap<u64, Box<Envelope>>,
}

impl Net {
    /// Voters 1 to `voters`; none runs yet.
    pub(crate) fn stopped(voters: u64, options: Options) -> Self {
        let configuration = Configuration::of_voters((1..=voters).map(member));
        let disks =
            (1..=voters).map(|node| (node, Disk::new(node, ClusterId(1), configuration.clone())));
        Self {
            now: Time(1_000_000_000),
            nodes: BTreeMap::new(),
            disks: disks.collect(),
            options: (1..=9).map(|node| (node, options)).collect(),
            jobs: BTreeMap::new(),
            count: 0,
            rule: Box::new(|_, _, _| Fate::Arrives),
            waiting: Vec::new(),
            latency: Span(0),
            write_time: BTreeMap::new(),
            slow_fetch: BTreeSet::new(),
            fetches: Vec::new(),
            slow_restore: BTreeSet::new(),
            restores: Vec::new(),
            hung: BTreeSet::new(),
            outcomes: BTreeMap::new(),
            alerts: Vec::new(),
            takes_no_snapshots: false,
            beats: BTreeMap::new(),
        }
    }

    /// Starts all nodes, and lets node 1 lead.
    pub(crate) fn begun(mut self) -> Self {
        for node in self.disks.keys().copied().collect::<Vec<_>>() {
            self.start(node);
        }
        self.input(1, Input::Campaign);
        self.pass(ms(100));
        assert_eq!(self.leader(), Some(1));
        self
    }

    pub(crate) fn led(voters: u64) -> Self {
        Self::stopped(voters, Options::default()).begun()
    }

    /// A cluster whose logs keep nothing below a snapshot.
    pub(crate) fn compacting(voters: u64) -> Self {
        Self::stopped(
            voters,
            Options {
                compact_keep_bytes: 0,
                compact_wait_bytes_max: 0,
                ..Options::default()
            },
        )
        .begun()
    }

    pub(crate) fn with_priorities(priorities: &[u32]) -> Self {
        let mut net = Self::stopped(priorities.len() as u64, Options::default());
        for (node, priority) in (1..).zip(priorities) {
            net.options.get_mut(&node).unwrap().priority = *priority;
        }
        net.begun()
    }

    pub(crate) fn start(&mut self, node: u64) {
        self.stop(node);
        let restored = self.disks.get_mut(&node).unwrap().open();
        self.nodes.insert(
            node,
            Node::new(self.now, self.options[&node], restored, 0).unwrap(),
        );
        self.input(node, Input::Tick);
    }

    /// Starts a node on a store without a cluster.
    pub(crate) fn start_blank(&mut self, node: u64) {
        self.disks.insert(
            node,
            Disk::new(node, ClusterId::NONE, Configuration::default()),
        );
        self.start(node);
    }

    pub(crate) fn start_from(&mut self, node: u64, image: &Disk) {
        self.disks.insert(node, image.clone());
        self.start(node);
    }

    pub(crate) fn stop(&mut self, node: u64) {
        self.nodes.remove(&node);
        self.jobs.retain(|_, (to, _)| *to != node);
        self.fetches.retain(|(to, _)| *to != node);
        self.restores.retain(|(to, _)| *to != node);
    }

    pub(crate) fn lose(&mut self, lost: impl Fn(u64, u64, &Body) -> bool + 'static) {
        self.rule = Box::new(move |from, to, body| {
            if lost(from, to, body) {
                Fate::Lost
            } else {
                Fate::Arrives
            }
        });
    }

    pub(crate) fn isolate(&mut self, node: u64) {
        self.lose(move |from, to, _| from == node || to == node);
    }

    pub(crate) fn heal(&mut self) {
        self.lose(|_, _, _| false);
    }

    fn later(&mut self, after: Span, node: u64, job: Job) {
        self.count += 1;
        self.jobs
            .insert((self.now + after, self.count), (node, job));
    }

    pub(crate) fn input(&mut self, node: u64, input: Input) {
        self.later(Span(0), node, Job::Input(input));
        self.run(self.now, false);
    }

    pub(crate) fn pass(&mut self, span: Span) {
        self.run(self.now + span, true);
    }

    fn run(&mut self, end: Time, ticks: bool) {
        loop {
            let job = self
                .jobs
                .first_key_value()
                .map(|((at, _), _)| *at)
                .filter(|at| *at <= end);
            let due = self
                .nodes
                .iter()
                .filter_map(|(id, node)| Some((node.next_deadline()?, *id)))
                .min();
            let due = due.filter(|(at, _)| ticks && *at <= end && job.is_none_or(|job| *at < job));
            if let Some((at, node)) = due {
                self.now = self.now.max(at);
                self.step(node, Input::Tick);
            } else if let Some(at) = job {
                self.now = self.now.max(at);
                match self.jobs.pop_first().unwrap().1 {
                    (node, Job::Input(input)) => self.step(node, input),
                    (node, Job::Write(persist)) => {
                        self.disks.get_mut(&node).unwrap().write(&persist);
                        self.step(
                            node,
                            Input::Persisted {
                                store: persist.store,
                                boot: persist.boot,
                                id: persist.id,
                            },
                        );
                    }
                }
            } else {
                self.now = end;
                return;
            }
        }
    }

    fn step(&mut self, node: u64, input: Input) {
        let Some(running) = self.nodes.get_mut(&node) else {
            return;
        };
        for action in running.step(Event {
            at: self.now,
            input,
        }) {
            self.act(node, action);
        }
    }

    fn act(&mut self, node: u64, action: Action) {
        let next = match action {
            Action::Send(envelope) => {
                let to = envelope.to.node.0;
                if matches!(envelope.body, Body::Heartbeat { .. }) {
                    self.beats.insert(to, envelope.clone());
                }
                match (self.rule)(node, to, &envelope.body) {
                    Fate::Arrives => {
                        self.later(self.latency, to, Job::Input(Input::Receive(envelope)))
                    }
                    Fate::Waits => self.waiting.push(envelope),
                    Fate::Lost => {}
                }
                return;
            }
            Action::Persist(persist) => {
                let took = self.write_time.get(&node).copied().unwrap_or(Span(0));
                return self.later(took, node, Job::Write(persist));
            }
            Action::CompactLog(compact) => {
                let disk = self.disks.get_mut(&node).unwrap();
                disk.entries
                    .retain(|entry| entry.id.index > compact.base.index);
                (disk.base, disk.configured, disk.configuration) =
                    (compact.base, compact.configured, compact.configuration);
                return;
            }
            Action::Apply { .. } if self.hung.contains(&node) => return,
            Action::Apply { entries } => Input::Applied {
                index: entries.last().unwrap().id.index,
            },
            Action::RestoreSnapshot { snapshot } => {
                let restored = Input::SnapshotRestored { id: snapshot.id };
                if self.slow_restore.contains(&node) {
                    return self.restores.push((node, restored));
                }
                restored
            }
            Action::TakeSnapshot if self.takes_no_snapshots => return,
            Action::TakeSnapshot => return self.begin_snapshot(node),
            Action::ReceiveSnapshot {
                ticket,
                at_least,
                source,
            } => {
                let source = source.node.0;
                let found = self.disks[&source]
                    .snapshot
                    .clone()
                    .filter(|_| self.nodes.contains_key(&source));
                let result = match found.filter(|found| found.id.index >= at_least.index) {
                    Some(snapshot) => Input::SnapshotReceived { ticket, snapshot },
                    None => Input::SnapshotFailed { ticket },
                };
                if self.slow_fetch.contains(&node) {
                    return self.fetches.push((node, result));
                }
                result
            }
            Action::ReadLog(read) => self.read_log(node, &read),
            Action::Resolve { request, outcome } => {
                return assert_eq!(
                    self.outcomes.insert(request.0, outcome),
                    None,
                    "a request has one outcome"
                );
            }
            Action::Alert(alert) => return self.alerts.push((node, alert)),
            Action::Halt(reason) => panic!("node {node} halts: {reason}"),
            _ => return,
        };
        self.later(Span(0), node, Job::Input(next));
    }

    fn read_log(&self, node: u64, read: &raft_core::ReadLog) -> Input {
        let wanted = self.disks[&node]
            .entries
            .iter()
            .filter(|entry| (read.from..=read.to).contains(&entry.id.index));
        let entries: Vec<Entry> = wanted.cloned().collect();
        let whole = entries
            .first()
            .is_some_and(|first| first.id.index == read.from);
        let outcome = if whole {
            LogReadOutcome::Entries(entries)
        } else {
            LogReadOutcome::Compacted
        };
        Input::LogRead {
            ticket: read.ticket,
            outcome,
        }
    }

    fn begin_snapshot(&mut self, node: u64) {
        let running = &self.nodes[&node];
        if let Some(snapshot) = running.snapshot_meta(running.status().last_applied) {
            self.later(Span(0), node, Job::Input(Input::SnapshotTaken { snapshot }));
        }
    }

    pub(crate) fn snapshot(&mut self, node: u64) {
        self.begin_snapshot(node);
        self.run(self.now, false);
    }

    pub(crate) fn end_fetches(&mut self) {
        self.slow_fetch.clear();
        for (node, input) in std::mem::take(&mut self.fetches) {
            self.input(node, input);
        }
    }

    pub(crate) fn end_restores(&mut self) {
        self.slow_restore.clear();
        for (node, input) in std::mem::take(&mut self.restores) {
            self.input(node, input);
        }
    }

    pub(crate) fn deliver_waiting(&mut self) {
        for envelope in std::mem::take(&mut self.waiting) {
            self.input(envelope.to.node.0, Input::Receive(envelope));
        }
    }

    pub(crate) fn ask(&mut self, node: u64, input: impl FnOnce(RequestId) -> Input) -> u64 {
        self.count += 1;
        let request = self.count;
        self.input(node, input(RequestId(request)));
        request
    }

    pub(crate) fn propose(&mut self, node: u64) -> u64 {
        self.ask(node, |request| Input::Propose {
            request,
            command: Bytes::from_static(b"x"),
        })
    }

    pub(crate) fn read(&mut self, node: u64) -> u64 {
        self.ask(node, |request| Input::Read {
            request,
            consistency: Consistency::Linearizable,
        })
    }

    pub(crate) fn change(
        &mut self,
        node: u64,
        changes: impl IntoIterator<Item = MemberChange>,
    ) -> u64 {
        self.ask(node, |request| Input::ChangeMembership {
            request,
            change: MembershipChange::new(changes),
        })
    }

    pub(crate) fn transfer(&mut self, node: u64, to: Option<u64>) -> u64 {
        self.ask(node, |request| Input::TransferLeadership {
            request,
            to: to.map(NodeId),
        })
    }

    /// Waits for the outcome of a request, for at most two minutes.
    pub(crate) fn outcome(&mut self, request: u64) -> Outcome {
        for _ in 0..12_000 {
            if let Some(outcome) = self.outcomes.get(&request) {
                return *outcome;
            }
            self.pass(ms(10));
        }
        panic!("a request has no outcome");
    }

    pub(crate) fn try_write(&mut self, node: u64) -> Outcome {
        let request = self.propose(node);
        self.outcome(request)
    }

    #[track_caller]
    pub(crate) fn write(&mut self, node: u64) -> EntryId {
        match self.try_write(node) {
            Outcome::Committed(id) => id,
            other => panic!(
                "a write at node {node} ends as {other:?}; leader {:?}",
                self.leader()
            ),
        }
    }

    #[track_caller]
    pub(crate) fn changed(&mut self, node: u64, changes: impl IntoIterator<Item = MemberChange>) {
        let request = self.change(node, changes);
        let outcome = self.outcome(request);
        assert!(matches!(outcome, Outcome::Changed(_)), "{outcome:?}");
        self.pass(ms(200));
    }

    pub(crate) fn leader(&self) -> Option<u64> {
        let leaders = self
            .nodes
            .iter()
            .filter(|(_, node)| node.status().role == RoleKind::Leader);
        leaders
            .max_by_key(|(_, node)| node.status().term)
            .map(|(id, _)| *id)
    }

    pub(crate) fn status(&self, node: u64) -> raft_core::Status<'_> {
        self.nodes[&node].status()
    }

    pub(crate) fn has(&self, node: u64, entry: EntryId) -> bool {
        let disk = &self.disks[&node];
        disk.entries.iter().any(|own| own.id == entry)
            || (disk.base.term == entry.term && disk.base >= entry)
    }

    pub(crate) fn voters(&self, node: u64) -> Vec<u64> {
        self.status(node)
            .configuration
            .voters
            .iter()
            .map(|member| member.node.0)
            .collect()
    }
}
