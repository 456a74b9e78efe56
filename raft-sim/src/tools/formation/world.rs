//! The machines of a run and the network between them, in steps of virtual time.
//!
//! Messages go to addresses, as on a real network. So they can reach nobody, or the wrong node.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use raft_core::replica::{FirstSnapshot, FormationStep, ImportOptions, Output};
use raft_core::wal::Wal;
use raft_core::{
    Action, ClusterId, Configuration, Envelope, GroupId, Identity, Input, Member, MembershipChange,
    NodeId, Observation, Outcome, PeerList, RequestId, Span, StorageId, Time,
};

use super::Rule;
use super::checker::Checker;
use super::faults::Plan;
use super::server::{Crash, Numbers, OpenRound, Server, log_options};
use crate::base::disk::MemoryDisk;
use crate::base::draw::Draw;

pub(super) const STEP: Span = Span::from_millis(50);

pub(super) struct Machine {
    /// The node, and the store that is on its disk now.
    pub(super) member: Member,
    pub(super) disk: MemoryDisk,
    pub(super) address: String,
    /// The nodes in its list at its next start.
    pub(super) listed: Vec<NodeId>,
    pub(super) server: Option<Server>,
    /// The time of its next start, while it is down.
    pub(super) start_at: Time,
    /// The time until which no packet reaches or leaves it.
    pub(super) cut_until: Time,
    /// Its store and disk, while the node runs on an empty folder instead.
    pub(super) unmounted: Option<(Member, MemoryDisk)>,
}

enum Packet {
    /// A message, and the address that its sender gives as its own.
    Message(Box<Envelope>, Option<String>),
    Question {
        round: u64,
        asked: NodeId,
        reply_to: String,
    },
    Answer {
        round: u64,
        asked: NodeId,
        report: Vec<u8>,
        /// Whether the asked node has answered, and has a cluster.
        is_of_member: bool,
    },
}

pub(super) struct World {
    pub(super) now: Time,
    pub(super) draw: Draw,
    pub(super) plan: Plan,
    pub(super) machines: Vec<Machine>,
    pub(super) checker: Checker,
    pub(super) has_faults: bool,
    pub(super) lost_disks: u64,
    pub(super) has_replaced: bool,
    /// The stores whose volumes were not mounted at some time.
    pub(super) absent_stores: BTreeSet<Member>,
    /// The number of nodes in a complete list.
    pub(super) list_length: usize,
    /// Whether the node that keeps its disk has met a cluster, and has had time to store that.
    pub(super) keeper_knows_cluster: bool,
    /// The request that detaches a node. Its outcome may never be known.
    pub(super) detaching: Option<(RequestId, NodeId)>,
    /// Packets and their destinations, by their time of arrival.
    packets: BTreeMap<(Time, u64), (String, Packet)>,
    last_id: u64,
}

impl World {
    pub(super) fn new(seed: u64) -> Self {
        let mut draw = Draw::new(seed, 0);
        let plan = Plan::draw(&mut draw);
        let mut world = Self {
            now: Time(0),
            draw,
            plan,
            machines: Vec::new(),
            checker: Checker::default(),
            has_faults: true,
            lost_disks: 0,
            has_replaced: false,
            absent_stores: BTreeSet::new(),
            list_length: plan.nodes().count(),
            keeper_knows_cluster: false,
            detaching: None,
            packets: BTreeMap::new(),
            last_id: 0,
        };
        for node in plan.nodes() {
            let is_imported = plan.importer == Some(node);
            let address = format!("net0-{node}");
            let (member, disk) = world.new_store(node, is_imported.then_some(&address));
            let machine = Machine {
                member,
                disk,
                address,
                listed: world.draw_list(node),
                server: None,
                start_at: Time(0) + Span::from_millis(world.draw.below(1_500)),
                cut_until: Time(0),
                unmounted: None,
            };
            world.machines.push(machine);
        }
        world
    }

    pub(super) const fn next_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }

    pub(super) fn draw_id(&mut self) -> u128 {
        u128::from(self.draw.number()) << 64 | u128::from(self.next_id())
    }

    /// Creates a disk with a blank store. With an address, it is the only voter of a cluster, as
    /// after an import or `init`.
    pub(super) fn new_store(
        &mut self,
        node: NodeId,
        voter_at: Option<&String>,
    ) -> (Member, MemoryDisk) {
        let store = StorageId(self.draw_id());
        let member = Member { node, store };
        let mut identity = Identity {
            group: GroupId(0),
            cluster: ClusterId::NONE,
            member,
        };
        let mut configuration = Configuration::default();
        let mut disk = MemoryDisk::new();
        if let Some(address) = voter_at {
            identity.cluster = ClusterId(self.draw_id());
            configuration.voters.insert(member);
            configuration.addresses.insert(member, address.clone());
            self.checker.check_cluster(node, identity.cluster);
            self.checker.first_voters = vec![member];
            if self.draw.percent(50) {
                self.import(identity, address, &disk);
                return (member, disk);
            }
        }
        Wal::create(&mut disk, identity, &configuration).expect("a new disk works");
        (member, disk)
    }

    fn import(&mut self, identity: Identity, address: &str, disk: &MemoryDisk) {
        let machine = Numbers::default();
        let options = ImportOptions::default();
        let calendar = Duration::from_secs(1_800_000_000);
        let snapshot = FirstSnapshot::new(&machine, identity, address, calendar, &options);
        let snapshot = snapshot.expect("the options are valid");
        let created = snapshot.create_store(disk.clone(), log_options());
        created.expect("a new disk works");
        if !self.plan.has_different_lists && self.list_length > 1 {
            self.checker.awaited_voters = self.list_length / 2 + 1;
        }
    }

    pub(super) fn tell(&mut self, at: usize, event: impl std::fmt::Display) {
        self.checker
            .tell(self.now, self.machines[at].member.node, event);
    }

    /// Advances the time by one step.
    pub(super) fn step(&mut self) {
        self.now = self.now + STEP;
        while let Some(packet) = self
            .packets
            .first_entry()
            .filter(|next| next.key().0 <= self.now)
        {
            let (address, packet) = packet.remove();
            let mut machines = self.machines.iter();
            if let Some(at) =
                machines.position(|to| to.address == address && to.cut_until <= self.now)
            {
                self.receive(at, packet);
            }
        }
        for at in 0..self.machines.len() {
            if self.machines[at].server.is_none() && self.machines[at].start_at <= self.now {
                self.start(at);
            }
            if self.serve(at).is_err() {
                self.crash(at);
            }
        }
        self.check_readiness();
    }

    /// Requests a change of the members at a node.
    pub(super) fn request_change(&mut self, at: usize, change: MembershipChange) -> RequestId {
        let request = RequestId(self.next_id());
        if let Some(server) = &mut self.machines[at].server {
            server.input(self.now, Input::ChangeMembership { request, change });
        }
        request
    }

    fn start(&mut self, at: usize) {
        let machine = &self.machines[at];
        let listed = self
            .machines
            .iter()
            .filter(|peer| machine.listed.contains(&peer.member.node));
        let list = PeerList::new(listed.map(|peer| (peer.member.node, peer.address.clone())));
        let mut list = list.form_cluster();
        if self.plan.replaces_lost {
            list = list.replace_lost();
        }
        let node = machine.member.node;
        self.checker.note_list(node, &list);
        match Server::start(self.now, &machine.disk, list, self.draw.number()) {
            Ok(server) => {
                // The power may have failed during `init`, before or after its write.
                self.machines[at].member = server.replica.identity().member;
                self.machines[at].server = Some(server);
            }
            Err(error) => self
                .checker
                .fail(Rule::NoPanic, format!("node {node} cannot start: {error}")),
        }
        let listed: Vec<u64> = self.machines[at].listed.iter().map(|node| node.0).collect();
        self.tell(at, format!("starts with the list {listed:?}"));
    }

    fn send(&mut self, from: usize, address: String, packet: Packet) {
        let mut delay = Span(0);
        if self.has_faults {
            if self.draw.percent(self.plan.loss_percent) {
                return;
            }
            if !matches!(packet, Packet::Message(..)) && self.draw.percent(self.plan.late_percent) {
                delay = Span::from_millis(self.draw.below(2_500));
            }
        }
        if self.machines[from].cut_until <= self.now {
            let key = (self.now + delay, self.next_id());
            self.packets.insert(key, (address, packet));
        }
    }

    fn receive(&mut self, at: usize, packet: Packet) {
        let Some(server) = &mut self.machines[at].server else {
            return;
        };
        match packet {
            Packet::Message(envelope, address) => {
                server
                    .told
                    .extend(address.map(|address| (envelope.from.member, address)));
                server.input(self.now, Input::Receive(envelope));
            }
            Packet::Question {
                round,
                asked,
                reply_to,
            } => {
                let report = server.formation.report(&server.replica.status());
                let identity = server.replica.identity();
                let is_of_member =
                    identity.member.node == asked && identity.cluster != ClusterId::NONE;
                self.send(
                    at,
                    reply_to,
                    Packet::Answer {
                        round,
                        asked,
                        report,
                        is_of_member,
                    },
                );
                self.strike_after_answer(at);
            }
            Packet::Answer {
                round,
                asked,
                report,
                is_of_member,
            } => {
                if let Some(open) = server.round.as_mut().filter(|open| open.id == round) {
                    open.answers.push((asked, report));
                    open.has_member |= is_of_member;
                }
            }
        }
    }

    /// Lets a server do all that is due.
    fn serve(&mut self, at: usize) -> Result<(), Crash> {
        let now = self.now;
        let Some(server) = &mut self.machines[at].server else {
            return Ok(());
        };
        if server.replica.next_deadline().is_some_and(|due| due <= now) {
            server.input(now, Input::Tick);
        }
        let mut is_at_step = false;
        if let Some((_, record)) = server.storing.take_if(|(due, _)| *due <= now) {
            server.snapshots.store_formation(&record)?;
            server.formation.stored(now, Ok(()));
            is_at_step = true;
        }
        let mut steps = Vec::new();
        let status = server.replica.status();
        let has_ended =
            |open: &mut OpenRound| open.answers.len() == open.asked || open.until <= now;
        if let Some(round) = server.round.take_if(has_ended) {
            server.has_met_member |= round.has_member;
            steps.extend(server.formation.answered(now, &status, &round.answers));
        }
        if server
            .formation
            .next_deadline()
            .is_some_and(|due| due <= now)
        {
            steps.extend(std::iter::from_fn(|| server.formation.poll(now, &status)));
        }
        for step in steps {
            is_at_step |= !matches!(
                step,
                FormationStep::Ask { .. } | FormationStep::Input(Input::Guard(_))
            );
            self.take_step(at, step);
        }
        self.settle(at)?;
        let is_keeper = self.machines[at].member.node == self.plan.keeper;
        if is_keeper && !self.keeper_knows_cluster && self.server(at).knows_cluster() {
            self.keeper_knows_cluster = true;
            self.strike_importer();
        }
        if is_at_step {
            self.strike_at_step(at);
        }
        Ok(())
    }

    fn server(&mut self, at: usize) -> &mut Server {
        self.machines[at].server.as_mut().expect("the server runs")
    }

    fn take_step(&mut self, at: usize, step: FormationStep) {
        let now = self.now;
        match step {
            FormationStep::Ask { nodes, timeout, .. } => {
                let round = self.next_id();
                self.server(at).round = Some(OpenRound {
                    id: round,
                    asked: nodes.len(),
                    answers: Vec::new(),
                    has_member: false,
                    // A shorter wait than a driver may take lets more rounds fit into a run.
                    until: now + Span(self.draw.between(timeout.0 / 8, timeout.0)),
                });
                for (asked, address) in nodes {
                    let reply_to = self.machines[at].address.clone();
                    self.send(
                        at,
                        address,
                        Packet::Question {
                            round,
                            asked,
                            reply_to,
                        },
                    );
                }
            }
            FormationStep::Store(record) => {
                let due = now + Span::from_millis(self.draw.below(200));
                self.server(at).storing = Some((due, record));
            }
            FormationStep::Input(input) => {
                if let Input::Bootstrap {
                    cluster, voters, ..
                } = &input
                {
                    self.tell(at, format!("starts cluster {cluster}"));
                    self.checker.check_first_voters(voters);
                }
                self.server(at).input(now, input);
            }
            FormationStep::Change {
                change, newcomers, ..
            } => {
                self.tell(at, format!("requests {:?}", change.changes));
                self.check_removals(at, &change);
                for (member, versions) in newcomers {
                    self.server(at).replica.introduce(member, versions);
                }
                self.request_change(at, change);
            }
            other => unreachable!("unknown step: {other:?}"),
        }
    }

    /// Checks that an automatic change removes no voter whose disk exists.
    fn check_removals(&mut self, at: usize, change: &MembershipChange) {
        let old = self.server(at).replica.status().configuration.clone();
        let Ok(new) = old.changed(&change.changes) else {
            return;
        };
        for removed in old.voters.difference(&new.voters) {
            self.has_replaced = true;
            let exists = self.has_store(*removed);
            let was_absent = self.absent_stores.contains(removed);
            // An operator has begun the replacement if the node has two stores.
            let is_begun = (old.learners.iter()).any(|learner| learner.node == removed.node);
            if (exists && !was_absent) || !(self.plan.replaces_lost || is_begun) {
                let text = format!(
                    "node {} is replaced; its disk exists: {exists}",
                    removed.node
                );
                self.checker.fail(Rule::OnlyLostDisks, text);
            }
        }
    }

    pub(super) fn settle(&mut self, at: usize) -> Result<(), Crash> {
        let now = self.now;
        let mut outputs = Vec::new();
        let server = self.server(at);
        let settled = server.settle(now, &mut outputs);
        let identity = server.replica.identity();
        // After a failed write, only the next start tells which cluster the store has.
        if settled.is_ok() {
            self.machines[at].member = identity.member;
            self.checker
                .check_cluster(identity.member.node, identity.cluster);
        }
        for output in outputs {
            self.on_output(at, output);
        }
        settled
    }

    #[expect(clippy::wildcard_enum_match_arm, reason = "the others change nothing")]
    fn on_output(&mut self, at: usize, output: Output<Numbers>) {
        let own = self.machines[at].member;
        match output {
            Output::Action(Action::Send(envelope)) => {
                let server = self.server(at);
                let own_address = server.addresses.get(&own).cloned();
                let configured = server.addresses.get(&envelope.to).cloned();
                let told = server.told.get(&envelope.to);
                let told = told
                    .filter(|told| Some(*told) != configured.as_ref())
                    .cloned();
                for address in configured.into_iter().chain(told) {
                    self.send(
                        at,
                        address,
                        Packet::Message(envelope.clone(), own_address.clone()),
                    );
                }
            }
            Output::Action(Action::Observed(Observation::Configuration { id, configuration })) => {
                let server = self.server(at);
                let status = server.replica.status();
                server.formation.observe(&status);
                server.addresses = server.formation.addresses(&status).addresses;
                self.tell(at, format!("has {configuration} at {}", id.index));
                self.checker.check_configuration(id, &configuration);
            }
            Output::Action(Action::Halt(reason)) => {
                let text = format!("node {} halts: {reason}", own.node);
                self.checker.fail(Rule::NoPanic, text);
            }
            Output::Reply {
                result: Ok(number), ..
            } => self.checker.check_acknowledged(number),
            Output::Done {
                request,
                outcome: Outcome::Changed(id),
            } => {
                if let Some((_, node)) = self.detaching.filter(|(sent, _)| *sent == request) {
                    self.tell(at, format!("has detached node {node}"));
                    self.checker.detached = Some((node, id));
                }
            }
            _ => {}
        }
    }
}
