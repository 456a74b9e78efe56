//! Servers with addresses and lists of peers, which form their cluster themselves.
//!
//! Their messages go through an [`Endpoint`] to addresses, as on a real network. So they can reach
//! nobody, or the wrong node.

use std::collections::BTreeSet;
use std::mem::take;
use std::sync::Arc;
use std::time::Duration;

use raft_core::engine::{AdminRequest, Endpoint, Letter, PeerOutput};
use raft_core::groups::Packet;
use raft_core::replica::{FirstSnapshot, ImportOptions, StateMachine};
use raft_core::wal::{SnapshotStore, Wal};
use raft_core::{
    Bytes, ClusterId, Configuration, EntryId, Envelope, Identity, Index, Member, MembershipChange,
    NodeId, PeerList, RequestId, Span, Term, Time,
};

use super::cluster::Cluster;
use super::event_loop::What;
use super::log_lane::create;
use super::setup::CLUSTER;
use super::state::World;
use crate::disk::MemoryDisk;
use crate::events::order::member;
use crate::judge::{Invariant, KeptStore};
use crate::workload::machine::{Machine, Watched};

/// The longest delay of a late question or answer, in election timeouts.
const LATE_TIMEOUTS: u64 = 10;

/// The address of a machine, and the list with which its next process starts.
#[derive(Clone, Debug)]
pub(crate) struct Listing {
    pub(crate) address: String,
    pub(crate) peers: PeerList,
}

/// The endpoint of a process, and what the checker knows of its rounds without asking it.
#[derive(Debug, Default)]
pub(super) struct Networking {
    endpoint: Endpoint,
    round: Option<Round>,
    /// Whether a round has ended in time with the answer of a node with a cluster.
    has_met_member: bool,
    /// The configuration of the last announcement of addresses.
    configuration: Arc<Configuration>,
    /// Whether the last write of the formation's record has failed.
    lacks_record: bool,
}

/// The questions of a node to the listed ones.
#[derive(Debug)]
struct Round {
    begun: Time,
    open: BTreeSet<u64>,
    /// Whether a node with a cluster has answered.
    has_member: bool,
}

/// A message for an address.
pub(super) struct Posted {
    address: String,
    letter: Bytes,
    /// `None` for a question or an answer.
    envelope: Option<Box<Envelope>>,
}

/// An event at a node that a run checks, or aims a fault at.
#[derive(Debug)]
pub(crate) enum Sign {
    Configured(EntryId, Arc<Configuration>),
    /// It leads, and requests this change of this configuration by itself.
    Changing(Arc<Configuration>, MembershipChange),
    /// The record of its formation is durable.
    Stored,
    /// It has answered a question.
    Asked,
    /// An operator's `init` has made it a cluster, durably.
    Created(Member),
    /// A request of the operator has ended.
    Answered(RequestId),
}

/// A store whose node runs on an empty folder instead.
pub(crate) struct Volume {
    pub(crate) member: Member,
    disk: MemoryDisk,
    store: KeptStore,
}

impl<S: Machine> World<S> {
    /// Returns the cluster that the nodes have formed, if any has had one.
    pub(crate) fn formed(&self) -> Option<ClusterId> {
        Some(self.group.cluster).filter(|cluster| *cluster != ClusterId::NONE)
    }

    /// Returns whether a node has a cluster or has met one, and has nothing left to store. This
    /// does not ask the formation, which may have overlooked the cluster.
    pub(crate) fn knows_cluster(&self, node: NodeId) -> bool {
        let Some((process, engine)) = self.process(node).zip(self.engine(node)) else {
            return false;
        };
        let is_at_rest = process.inputs == 0
            && process.log.is_done()
            && engine.next_deadline() > Some(process.now);
        let has_cluster = engine.replica().identity().cluster != ClusterId::NONE;
        let networking = process.networking.as_ref();
        is_at_rest
            && networking
                .is_some_and(|own| (has_cluster || own.has_met_member) && !own.lacks_record)
    }

    /// Gives a stopped node a new, empty disk. Returns the old one.
    pub(crate) fn replace_disk(&mut self, node: NodeId) -> Volume {
        let mut disk = MemoryDisk::with(self.setup.disk_traits);
        // The power may have failed during `init`, before or after its write.
        if self.is_leaving(node)
            && let Ok((_, restored)) =
                Wal::recover(self.server(node).disk.image(), self.setup.wal_options)
        {
            self.recovered(node, &restored);
        }
        let store = self.group.judge.store_of(node);
        let server = self.server_mut(node);
        server.changes += 1;
        server.halted = None;
        let new = member(node, server.changes);
        create(&mut disk, new, ClusterId::NONE, &Configuration::default())
            .expect("a new disk works");
        let volume = Volume {
            member: server.member,
            disk: std::mem::replace(&mut server.disk, disk),
            store,
        };
        self.is_now(node, new);
        volume
    }

    /// Gives a stopped node an earlier disk back.
    pub(crate) fn mount(&mut self, volume: Volume) {
        let server = self.server_mut(volume.member.node);
        server.member = volume.member;
        server.disk = volume.disk;
        self.group.judge.remounted(volume.store);
    }

    /// Gives a node that has never started an imported state, as the only voter of a cluster.
    pub(crate) fn import(&mut self, node: NodeId, address: &str) {
        let member = self.server(node).member;
        let identity = Identity {
            group: self.group.id,
            cluster: CLUSTER,
            member,
        };
        let mut configuration = Configuration::of_voters([member]);
        configuration.addresses.insert(member, address.into());
        let mut machine = Watched::new(self.group.hooks.fresh());
        let first = EntryId {
            term: Term(1),
            index: Index(1),
        };
        machine.members_changed(first, &configuration);
        let options = ImportOptions::default();
        let snapshot = FirstSnapshot::new(&machine, identity, address, Duration::ZERO, &options);
        let disk = MemoryDisk::with(self.setup.disk_traits);
        let snapshot = snapshot.expect("the options are valid");
        let created = snapshot.create_store(disk.clone(), self.setup.wal_options);
        created.expect("a new disk works");
        let meta = SnapshotStore::beside(disk.clone()).latest().ok().flatten();
        self.group
            .judge
            .imported(member, &meta.expect("the import has a snapshot"));
        self.server_mut(node).disk = disk;
        self.group.cluster = CLUSTER;
    }

    pub(super) fn sign(&mut self, node: NodeId, sign: impl FnOnce() -> Sign) {
        if self.setup.forms_cluster {
            self.group.effects.signs.push((node, sign()));
        }
    }

    /// Notes a change that a leader has requested since its last drain.
    pub(super) fn note_change(&mut self, node: NodeId, change: MembershipChange) {
        if let Some(networking) = self.networking(node) {
            let old = Arc::clone(&networking.configuration);
            self.sign(node, || Sign::Changing(old, change));
        }
    }

    pub(super) fn note_record(&mut self, node: NodeId, is_stored: bool) {
        if let Some(networking) = self.networking(node) {
            networking.lacks_record = !is_stored;
        }
        if is_stored {
            self.sign(node, || Sign::Stored);
        }
    }

    /// Notes a new identity and the end of a round, before the outputs of a drain are checked.
    pub(super) fn follow_formation(&mut self, node: NodeId) {
        let request_timeout = self.setup.options.request_timeout;
        let forms_cluster = self.setup.forms_cluster;
        let Some(engine) = self.engine_mut(node).filter(|_| forms_cluster) else {
            return;
        };
        let has_round_ended = engine.take_ended_round().is_some();
        let identity = engine.replica().identity();
        let now = self.process(node).map_or(Time(0), |process| process.now);
        if has_round_ended
            && let Some(networking) = self.networking(node)
            && let Some(round) = networking.round.take()
        {
            networking.has_met_member |= round.has_member && now <= round.begun + request_timeout;
        }
        // `init` draws a new store id, and counts only once that is durable.
        if !self.is_leaving(node) {
            self.leaves(identity.member);
        }
        if !self.is_leaving(node) {
            self.check_cluster(node, identity.cluster);
        }
    }

    /// Checks that a node has no other cluster than the first one (F1).
    pub(super) fn check_cluster(&mut self, node: NodeId, found: ClusterId) {
        if let Some(first) = self.formed()
            && ![ClusterId::NONE, first].contains(&found)
        {
            let text = format!("expected cluster {first}, found it in cluster {found}");
            self.report(node, Invariant::OneCluster, text);
        }
    }

    pub(super) fn send_to_address(&mut self, node: NodeId, output: PeerOutput) {
        let now = self.process(node).map_or(Time(0), |process| process.now);
        let Some(networking) = self.networking(node) else {
            return;
        };
        let mut envelope = None;
        if let PeerOutput::Send(sent) = &output {
            envelope = Some(sent.clone());
        } else if let PeerOutput::Addresses(configuration) = &output {
            networking.configuration = Arc::clone(configuration);
        } else if let PeerOutput::Ask {
            question,
            wants_report: true,
            ..
        } = output
        {
            let round = networking.round.get_or_insert(Round {
                begun: now,
                open: BTreeSet::new(),
                has_member: false,
            });
            round.open.insert(question);
        }
        networking.endpoint.send(output);
        self.take_letters(node, envelope.as_deref());
    }

    /// Lets a node learn the address of the sender of a message.
    pub(super) fn note_sender(&mut self, node: NodeId, letter: Bytes) {
        if let Some(networking) = self.networking(node) {
            let opened = networking.endpoint.open(letter);
            opened.expect("an endpoint reads the letters of another one");
        }
    }

    /// Passes a question or an answer to a node.
    fn receive_letter(&mut self, at: Time, node: NodeId, letter: Bytes) {
        let Some(networking) = self.networking(node) else {
            return;
        };
        match networking.endpoint.open(letter) {
            Ok(Letter::Question(..)) => {
                self.take_letters(node, None);
                self.sign(node, || Sign::Asked);
            }
            Ok(Letter::Answer(question, introduction, report)) => {
                if let Some(round) = &mut networking.round
                    && round.open.remove(&question)
                {
                    round.has_member |= introduction.identity.cluster != ClusterId::NONE;
                }
                let answer = Ok((introduction, report));
                self.give_engine(at, node, |engine| engine.answered(at, question, answer));
            }
            other => unreachable!("expected a question or an answer, found {other:?}"),
        }
    }

    fn take_letters(&mut self, node: NodeId, envelope: Option<&Envelope>) {
        while let Some(networking) = self.networking(node)
            && let Some((address, letter)) = networking.endpoint.poll_transmit()
        {
            self.group.effects.letters.push(Posted {
                address,
                letter,
                envelope: envelope.cloned().map(Box::new),
            });
        }
    }

    fn networking(&mut self, node: NodeId) -> Option<&mut Networking> {
        self.process_mut(node)?.networking.as_deref_mut()
    }

    fn machine_at(&self, address: &str) -> Option<NodeId> {
        let is_there = |listing: &Listing| listing.address == address;
        let mut servers = self.servers();
        let found = servers.find(|server| server.listing.as_ref().is_some_and(is_there));
        found.map(|server| server.member.node)
    }
}

impl<S: Machine> Cluster<S> {
    /// Passes a request of the operator to a node. [`Sign::Answered`] tells of its end.
    pub(crate) fn administer(&mut self, node: NodeId, order: AdminRequest) -> RequestId {
        self.give(node, |world, at| {
            let request = world.next_order();
            world.give_engine(at, node, |engine| engine.admin(at, request, order));
            request
        })
    }

    /// Sends the messages of a node to the machines that have their addresses.
    pub(super) fn post_letters(&mut self, from: NodeId) {
        for posted in take(&mut self.world.group.effects.letters) {
            let Some(to) = self.world.machine_at(&posted.address) else {
                continue;
            };
            match posted.envelope {
                Some(envelope) => {
                    self.transmit_to(to, Packet::Group(envelope), Some(posted.letter))
                }
                None => self.post_letter(from, to, posted.letter),
            }
        }
    }

    pub(super) fn deliver_letter(&mut self, node: NodeId, number: u64) {
        let Some(letter) = self.letters.remove(&number) else {
            return;
        };
        self.count(8, node);
        let at = self.local(node);
        self.world.receive_letter(at, node, letter);
        // An answer leaves at once, because the transport gives it.
        self.post_letters(node);
        self.settle(node);
    }

    fn post_letter(&mut self, from: NodeId, to: NodeId, letter: Bytes) {
        let network = self.network;
        let mut delay = self.healthy_delay;
        if self.links.is_cut(from, to) {
            return;
        }
        if from != to && !self.links.is_healthy(from, to) {
            if self.draw(1_000) < network.lost_per_mille {
                return;
            }
            delay = Span(network.delay_min + self.draw(network.delay_max - network.delay_min + 1));
        }
        if from != to && self.draw(100) < self.late_letters_percent {
            let longest = self
                .world
                .setup
                .options
                .election_timeout
                .times(LATE_TIMEOUTS);
            delay = Span(self.draw(longest.0));
        }
        let number = self.scheduled;
        self.letters.insert(number, letter);
        self.schedule(self.now() + delay, What::Letter(to, number));
    }
}
