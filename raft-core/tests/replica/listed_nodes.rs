//! Nodes with a list of peers, real stores and default options, in steps of 10 ms.

use std::collections::BTreeMap;
use std::time::Duration;

use raft_core::replica::{
    FirstSnapshot, Formation, FormationStep, FormationWait, HealthIssue, ImportOptions, Output,
    Replica, ReplicaInput, RequestError, Serde,
};
use raft_core::wal::{SnapshotStore, Wal, WalOptions};
use raft_core::{
    Action, ClusterId, Configuration, Envelope, Event, GroupId, Identity, Input, Member,
    MemberChange, MembershipChange, NodeId, Options, PeerList, RequestId, RoleKind, Span, Status,
    StorageId, Term, Time,
};
use raft_sim::MemoryDisk;

use super::journal::Journal;

const STEP: Span = Span::from_millis(10);

struct Process {
    replica: Replica<Journal>,
    formation: Formation,
    log: Wal<MemoryDisk>,
    snapshots: SnapshotStore<MemoryDisk>,
}

#[derive(Default)]
pub(super) struct Nodes {
    pub(super) disks: BTreeMap<u64, MemoryDisk>,
    /// The messages that arrive in the next step.
    #[expect(clippy::vec_box, reason = "they are sent and received in boxes")]
    pub(super) wire: Vec<Box<Envelope>>,
    /// A node whose own questions get no answers, while it answers those of others.
    pub(super) stranger: Option<u64>,
    pub(super) keeps_lost_members: bool,
    running: BTreeMap<u64, Process>,
    replies: BTreeMap<RequestId, Result<(), RequestError>>,
    now: Time,
    last_id: u64,
}

fn log_options() -> WalOptions {
    WalOptions {
        segment_bytes: 64 << 10,
        ..WalOptions::default()
    }
}

impl Nodes {
    /// Starts empty nodes with the list of all, one after the other.
    pub(super) fn forming(count: u64) -> Self {
        let mut nodes = Self::default();
        for node in 1..=count {
            nodes.start_empty(node, count);
            nodes.run_steps(4);
        }
        nodes
    }

    pub(super) fn formed(count: u64) -> Self {
        let mut nodes = Self::forming(count);
        nodes.wait_for_voters(count);
        nodes
    }

    pub(super) fn start_empty(&mut self, node: u64, listed: u64) {
        let identity = self.new_identity(node, ClusterId::NONE);
        let mut disk = MemoryDisk::new();
        Wal::create(&mut disk, identity, &Configuration::default()).unwrap();
        self.disks.insert(node, disk);
        self.start(node, listed);
    }

    /// Gives a node the disk of a new cluster with imported data.
    pub(super) fn import(&mut self, node: u64) {
        let identity = self.new_identity(node, ClusterId(0xc0 + u128::from(node)));
        let calendar = Duration::from_secs(1_800_000_000);
        let address = format!("db{node}");
        let options = ImportOptions::default();
        let first = FirstSnapshot::new(&Journal(vec![5]), identity, &address, calendar, &options);
        let disk = MemoryDisk::new();
        let created = first.unwrap().create_store(disk.clone(), log_options());
        created.unwrap();
        self.disks.insert(node, disk);
    }

    /// Starts or restarts a node with the list of nodes 1 to `listed`.
    pub(super) fn start(&mut self, node: u64, listed: u64) {
        self.stop(node);
        let disk = self.disks[&node].clone();
        let (log, restored) = Wal::recover(disk.clone(), log_options()).unwrap();
        let mut snapshots = SnapshotStore::open(disk).unwrap();
        let stored = snapshots.stored_formation().unwrap();
        let options = Options::default();
        let seed = self.request().0.into();
        let replica = Replica::new(self.now, options, restored, Journal::default(), seed).unwrap();
        let list = PeerList::new((1..=listed).map(|id| (NodeId(id), format!("db{id}"))));
        let mut list = list.form_cluster();
        if !self.keeps_lost_members {
            list = list.replace_lost();
        }
        let versions = replica.known_versions();
        let status = replica.status();
        let formation = Formation::new(list, &options, &status, versions, stored.as_deref());
        let process = Process {
            formation: formation.unwrap(),
            replica,
            log,
            snapshots,
        };
        self.running.insert(node, process);
    }

    /// Takes the first step of a formation, which gives the node its guards.
    pub(super) fn poll_once(&mut self, node: u64) {
        let process = self.running.get_mut(&node).unwrap();
        let step = process.formation.poll(self.now, &process.replica.status());
        let Some(FormationStep::Input(input)) = step else {
            panic!("expected the guards, found {step:?}");
        };
        self.tell(node, input);
    }

    pub(super) fn stop(&mut self, node: u64) {
        self.running.remove(&node);
    }

    pub(super) fn status(&self, node: u64) -> Status<'_> {
        self.running[&node].replica.status()
    }

    pub(super) fn journal(&self, node: u64) -> &[u64] {
        &self.running[&node].replica.unchecked_machine().0
    }

    pub(super) fn troubles(&self, node: u64) -> Vec<HealthIssue> {
        let silence_max = Span::from_secs(120);
        self.running[&node].replica.troubles(self.now, silence_max)
    }

    pub(super) fn wait(&self, node: u64) -> Option<&FormationWait> {
        let formation = &self.running[&node].formation;
        formation.waiting_for(&self.status(node))
    }

    pub(super) fn leaders(&self) -> Vec<u64> {
        let leads = |node: &u64| self.status(*node).role == RoleKind::Leader;
        self.running.keys().copied().filter(leads).collect()
    }

    pub(super) fn request(&mut self) -> RequestId {
        self.last_id += 1;
        RequestId(self.last_id)
    }

    pub(super) fn tell(&mut self, node: u64, input: Input) {
        if let Some(process) = self.running.get_mut(&node) {
            let at = self.now;
            process.replica.handle(Event { at, input });
        }
    }

    pub(super) fn change(&mut self, node: u64, changes: impl IntoIterator<Item = MemberChange>) {
        let request = self.request();
        let change = MembershipChange::new(changes);
        self.tell(node, Input::ChangeMembership { request, change });
    }

    pub(super) fn init(&mut self, node: u64) {
        let input = Input::Init {
            request: self.request(),
            cluster: ClusterId(0xa0 + u128::from(node)),
            store: StorageId(self.request().0.into()),
            address: format!("db{node}"),
        };
        self.tell(node, input);
    }

    pub(super) fn solo(&mut self, node: u64) {
        let input = Input::Solo {
            request: self.request(),
            expect: self.status(node).identity.cluster,
            cluster: ClusterId(0xb0 + u128::from(node)),
            store: StorageId(self.request().0.into()),
            term_min: Term(0),
        };
        self.tell(node, input);
    }

    pub(super) fn begin_write(&mut self, node: u64, number: u64) -> RequestId {
        let request = self.request();
        let replica = &mut self.running.get_mut(&node).unwrap().replica;
        replica.propose(self.now, request, &Serde(number));
        request
    }

    pub(super) fn reply(&mut self, request: RequestId) -> Result<(), RequestError> {
        self.run_until("a reply", |nodes| nodes.replies.contains_key(&request));
        self.replies.remove(&request).unwrap()
    }

    pub(super) fn write(&mut self, node: u64, number: u64) -> Result<(), RequestError> {
        let request = self.begin_write(node, number);
        self.reply(request)
    }

    /// Waits until a leader has exactly this many members, all of them running voters.
    pub(super) fn wait_for_voters(&mut self, count: u64) {
        self.run_until("the voters", |nodes| {
            nodes.leaders().into_iter().any(|leader| {
                let status = nodes.status(leader);
                let voters = &status.configuration.voters;
                let runs = |voter: &Member| {
                    let process = nodes.running.get(&voter.node.0);
                    process.is_some_and(|process| process.replica.identity().member == *voter)
                };
                let is_settled = status.change_to.is_none() && status.commit_index.0 > 0;
                let has_count = voters.len() as u64 == count;
                let has_no_others = status.configuration.members().len() == voters.len();
                is_settled && has_count && has_no_others && voters.iter().all(runs)
            })
        });
    }

    pub(super) fn run_until(&mut self, goal: &str, is_reached: impl Fn(&Self) -> bool) {
        let deadline = self.now + Span::from_secs(60);
        while !is_reached(self) {
            assert!(self.now < deadline, "waited in vain for {goal}");
            self.run_steps(1);
        }
    }

    pub(super) fn run_seconds(&mut self, seconds: u64) {
        self.run_steps(100 * seconds);
    }

    pub(super) fn run_steps(&mut self, steps: u64) {
        for _ in 0..steps {
            self.now = self.now + STEP;
            for envelope in std::mem::take(&mut self.wire) {
                self.tell(envelope.to.node.0, Input::Receive(envelope));
            }
            for node in Vec::from_iter(self.running.keys().copied()) {
                let mut process = self.running.remove(&node).unwrap();
                self.take_steps(node, &mut process);
                self.settle(&mut process);
                self.running.insert(node, process);
            }
        }
    }

    fn new_identity(&mut self, node: u64, cluster: ClusterId) -> Identity {
        let member = Member {
            node: NodeId(node),
            store: StorageId(self.request().0.into()),
        };
        Identity {
            group: GroupId(0),
            cluster,
            member,
        }
    }

    fn take_steps(&mut self, own: u64, process: &mut Process) {
        let at = self.now;
        let replica = &mut process.replica;
        let formation = &mut process.formation;
        let mut next = None;
        while let Some(step) = next
            .take()
            .or_else(|| formation.poll(at, &replica.status()))
        {
            match step {
                FormationStep::Ask { nodes, .. } => {
                    let answer = |(node, _): (NodeId, String)| {
                        let peer = self.running.get(&node.0)?;
                        let report = peer.formation.report(&peer.replica.status());
                        (self.stranger != Some(own)).then_some((node, report))
                    };
                    let answers: Vec<_> = nodes.into_iter().filter_map(answer).collect();
                    next = formation.answered(at, &replica.status(), &answers);
                }
                FormationStep::Store(record) => {
                    process.snapshots.store_formation(&record).unwrap();
                    formation.stored(at, Ok(()));
                }
                FormationStep::Input(input) => replica.handle(Event { at, input }),
                FormationStep::Change {
                    change, newcomers, ..
                } => {
                    for (member, versions) in newcomers {
                        replica.report(at, ReplicaInput::Introduced(member, versions));
                    }
                    let request = self.request();
                    let input = Input::ChangeMembership { request, change };
                    replica.handle(Event { at, input });
                }
                other => panic!("unknown step: {other:?}"),
            }
        }
    }

    fn settle(&mut self, process: &mut Process) {
        let at = self.now;
        let replica = &mut process.replica;
        let mut inputs = vec![Input::Tick];
        let mut outputs = Vec::new();
        loop {
            for input in inputs.drain(..) {
                replica.handle(Event { at, input });
            }
            replica.drain(&mut outputs);
            if outputs.is_empty() {
                return;
            }
            for output in outputs.drain(..) {
                match output {
                    Output::Action(Action::Send(envelope)) => self.wire.push(envelope),
                    Output::Action(Action::Persist(write)) => {
                        process.log.append(&write).unwrap();
                        process.log.sync().unwrap();
                        inputs.push(write.persisted());
                    }
                    Output::Action(Action::CompactLog(compact)) => {
                        process.log.compact(&compact).unwrap();
                    }
                    Output::Action(Action::ReadLog(read)) => inputs.push(Input::LogRead {
                        ticket: read.ticket,
                        outcome: process.log.read(&read),
                    }),
                    Output::Action(Action::Observed(_)) => {
                        process.formation.observe(&replica.status());
                    }
                    Output::Action(Action::Halt(reason)) => panic!("{reason}"),
                    Output::Reply { request, result } => {
                        self.replies.insert(request, result.map(drop));
                    }
                    Output::Job(job) => replica.complete(at, job.run(&mut process.snapshots)),
                    _ => {}
                }
            }
        }
    }
}
