//! Hosts on simulated time. Packets and other work take 1 ms, unless the rule of the test says otherwise.

use std::collections::BTreeMap;

use raft_core::groups::{
    Groups, GroupsError, GroupsInput, GroupsOutput, Packet, ProcedureError, ReplicaId, Report,
    Roster,
};
use raft_core::replica::{Output, Replica, RequestError, Serde};
use raft_core::{
    Action, Body, Envelope, Event, GroupId, Input, NodeId, RequestId, RoleKind, Span, Status, Time,
};

use super::host::{Host, Journal, Program};
use super::wire::with_version;

/// An output of a host that is still to be carried out.
pub(super) struct Work {
    pub(super) host: u64,
    pub(super) output: GroupsOutput<Journal>,
}

impl Work {
    pub(super) const fn packet(&self) -> Option<&Packet> {
        match &self.output {
            GroupsOutput::Send(packet) => Some(packet),
            _ => None,
        }
    }

    /// Returns its content, if it is a message between replicas.
    pub(super) fn body(&self) -> Option<&Body> {
        match self.packet()? {
            Packet::Group(envelope) => Some(&envelope.body),
            Packet::Host(_) => None,
        }
    }

    /// Returns whether it is a message of this kind between hosts.
    pub(super) fn is_kind(&self, kind: &str) -> bool {
        self.packet().is_some_and(|packet| is_kind(packet, kind))
    }

    /// Returns whether it is a packet from or to a host.
    pub(super) fn touches(&self, host: u64) -> bool {
        let packet = self.packet();
        packet.is_some_and(|packet| self.host == host || packet.to().0 == host)
    }

    /// Returns the group whose log it writes.
    pub(super) const fn writes(&self) -> Option<u64> {
        match &self.output {
            GroupsOutput::Replica(id, Output::Action(Action::Persist(_))) => Some(id.group.0),
            _ => None,
        }
    }
}

/// The kinds of messages between hosts are private, so this looks for their names in the debug output.
fn is_kind(packet: &Packet, kind: &str) -> bool {
    let is_candidate = matches!(packet, Packet::Host(_)) && !packet.is_pulse();
    is_candidate && format!("{packet:?}").contains(&format!("{kind} {{"))
}

pub(super) enum Fate {
    /// It arrives after each of these numbers of milliseconds. Only packets can arrive twice.
    After(Vec<u64>),
    /// It waits for [`World::release`].
    Held,
}

pub(super) struct World {
    pub(super) now: Time,
    pub(super) hosts: BTreeMap<u64, Host>,
    /// A host whose pulses have an outdated version.
    pub(super) outdated: Option<u64>,
    /// Whether the pulses of all hosts have the version of the last release.
    pub(super) is_rolled_back: bool,
    rule: Box<dyn FnMut(&Work) -> Fate>,
    queue: BTreeMap<(Time, u64), Work>,
    pub(super) held: Vec<Work>,
    /// Every packet that was sent.
    pub(super) sent: Vec<Packet>,
    /// The number of writes, and of packets other than pulses.
    noise: u64,
    /// The host and the group of each turn.
    pub(super) turns: Vec<(u64, u64)>,
    pub(super) done: BTreeMap<RequestId, Result<(), GroupsError>>,
    pub(super) ended: BTreeMap<RequestId, Result<Report, ProcedureError>>,
    /// The results of requests to replicas. One without a reply of the state machine counts as 0.
    pub(super) replies: BTreeMap<RequestId, Result<usize, RequestError>>,
    /// The source of request ids and seeds.
    counter: u64,
}

pub(super) fn nodes(hosts: &[u64]) -> Vec<NodeId> {
    hosts.iter().copied().map(NodeId).collect()
}

impl World {
    /// Starts the hosts 1 to `count`, which list each other.
    pub(super) fn new(count: u64) -> Self {
        Self::with(count, |_, _| {})
    }

    pub(super) fn with(count: u64, choose: impl Fn(u64, &mut Program)) -> Self {
        let host = |number| {
            let mut program = Program {
                listed: (1..=count).map(NodeId).collect(),
                ..Program::default()
            };
            choose(number, &mut program);
            let (groups, stores) = (None, BTreeMap::new());
            Host {
                program,
                groups,
                stores,
                roster: Roster::default(),
            }
        };
        let mut world = Self {
            now: Time(0),
            hosts: (1..=count).map(|number| (number, host(number))).collect(),
            outdated: None,
            is_rolled_back: false,
            rule: Box::new(|_| Fate::After(vec![1])),
            queue: BTreeMap::new(),
            held: Vec::new(),
            sent: Vec::new(),
            noise: 0,
            turns: Vec::new(),
            done: BTreeMap::new(),
            ended: BTreeMap::new(),
            replies: BTreeMap::new(),
            counter: 0,
        };
        (1..=count).for_each(|number| world.restart(number));
        world
    }

    /// Creates the groups 1 to `count` on these hosts, and lets them go idle with the first host as their leader.
    pub(super) fn with_groups(mut self, count: u64, hosts: &[u64]) -> Self {
        for group in 1..=count {
            self.create(hosts[0], group, hosts).unwrap();
            self.tell(hosts[0], group, Input::Campaign);
        }
        self.settle();
        self
    }

    /// Creates the groups 1 to `count` on these hosts at once. Returns before their first election timeout.
    pub(super) fn create_all(&mut self, count: u64, hosts: &[u64]) {
        let requests = Vec::from_iter((1..=count).map(|group| self.begin_create(1, group, hosts)));
        for request in requests {
            self.result(request).unwrap();
        }
    }

    /// Ends a process. Its packets stay on their way, and its other work is lost.
    pub(super) fn crash(&mut self, host: u64) {
        self.host(host).groups = None;
        let stays = |work: &Work| work.host != host || work.packet().is_some();
        self.queue.retain(|_, work| stays(work));
        self.held.retain(stays);
    }

    pub(super) fn restart(&mut self, host: u64) {
        self.crash(host);
        let (now, seed) = (self.now, self.number());
        self.host(host).start(now, NodeId(host), seed.into());
    }

    pub(super) fn set_rule(&mut self, rule: impl FnMut(&Work) -> Fate + 'static) {
        self.rule = Box::new(rule);
    }

    pub(super) fn hold(&mut self, is_held: impl Fn(&Work) -> bool + 'static) {
        self.set_rule(move |work| match is_held(work) {
            true => Fate::Held,
            false => Fate::After(vec![1]),
        });
    }

    pub(super) fn lose(&mut self, is_lost: impl Fn(&Work) -> bool + 'static) {
        self.set_rule(move |work| Fate::After(if is_lost(work) { vec![] } else { vec![1] }));
    }

    /// Ends the rule. Work that is held stays so.
    pub(super) fn heal(&mut self) {
        self.lose(|_| false);
    }

    /// Ends the rule, and carries out the work that is held.
    pub(super) fn release(&mut self) {
        self.heal();
        for work in std::mem::take(&mut self.held) {
            self.perform(work);
        }
    }

    /// Runs until a condition holds, for at most so long. Returns whether it does.
    pub(super) fn run_until(&mut self, millis: u64, is_over: impl Fn(&Self) -> bool) -> bool {
        let (end, mut rounds) = (self.now + Span::from_millis(millis), 0);
        while !is_over(self) {
            let running = self.hosts.values().filter_map(|host| host.groups.as_ref());
            let arrival = self.queue.keys().next().map_or(Time(u64::MAX), |key| key.0);
            let next = running.map(Groups::next_deadline).fold(arrival, Time::min);
            if next > end {
                self.now = end;
                return false;
            }
            rounds = if next > self.now { 0 } else { rounds + 1 };
            assert!(rounds < 1_000, "a deadline stays due at {next:?}");
            self.now = self.now.max(next);
            while let Some(first) = self
                .queue
                .first_entry()
                .filter(|first| first.key().0 <= next)
            {
                let work = first.remove();
                self.perform(work);
            }
            for host in 1..=self.hosts.len() as u64 {
                let groups = self.hosts[&host].groups.as_ref();
                if groups.is_some_and(|groups| groups.next_deadline() <= self.now) {
                    self.drain(host);
                }
            }
        }
        true
    }

    pub(super) fn run(&mut self, millis: u64) {
        self.run_until(millis, |_| false);
    }

    /// Runs for a second, and returns whether there were only pulses in it.
    pub(super) fn is_silent(&mut self) -> bool {
        let before = self.noise;
        self.run(1_000);
        self.noise == before
    }

    #[track_caller]
    pub(super) fn settle(&mut self) {
        let is_silent = (0..30).any(|_| self.is_silent());
        let messages = self.sent.iter().rev().filter(|packet| !packet.is_pulse());
        assert!(is_silent, "{:#?}", Vec::from_iter(messages.take(4)));
    }

    pub(super) fn drain(&mut self, host: u64) {
        let mut outputs = Vec::new();
        self.handle(host, GroupsInput::Tick);
        self.groups_mut(host).drain(&mut outputs);
        for output in outputs {
            self.take(Work { host, output });
        }
    }

    fn take(&mut self, work: Work) {
        let mut reply = |request, result| assert!(self.replies.insert(request, result).is_none());
        match work.output {
            GroupsOutput::Done { request, result } => {
                assert!(self.done.insert(request, result).is_none());
            }
            GroupsOutput::Replica(_, Output::Reply { request, result }) => reply(request, result),
            GroupsOutput::Replica(_, Output::Done { request, .. }) => reply(request, Ok(0)),
            GroupsOutput::Replica(_, Output::Snapshot { request, result }) => {
                reply(request, result.map(|_| 0).or(Err(RequestError::Unknown)));
            }
            GroupsOutput::Ended { request, result } => {
                assert!(self.ended.insert(request, *result).is_none());
            }
            GroupsOutput::Discard { group, .. } => {
                // Two procedures may have ordered it.
                let Some(id) = self.groups(work.host).id(group) else {
                    return;
                };
                self.ask(work.host, |request| GroupsInput::Delete {
                    request,
                    id,
                    force: true,
                });
            }
            GroupsOutput::RosterChanged => {
                self.host(work.host).roster = self.groups(work.host).roster().clone();
            }
            GroupsOutput::Drained(id) => self.turns.push((work.host, id.group.0)),
            _ => self.enqueue(work),
        }
    }

    fn enqueue(&mut self, mut work: Work) {
        if let GroupsOutput::Send(packet) = &mut work.output {
            if self.outdated == Some(work.host) {
                *packet = with_version(packet, 2);
            } else if self.is_rolled_back {
                *packet = with_version(packet, 3);
            }
        }
        let (host, packet) = (work.host, work.packet().cloned());
        let is_message = packet.as_ref().is_some_and(|packet| !packet.is_pulse());
        self.noise += u64::from(is_message || work.writes().is_some());
        self.sent.extend(packet.clone());
        let Fate::After(delays) = (self.rule)(&work) else {
            return self.held.push(work);
        };
        let copy = || packet.clone().map(GroupsOutput::Send);
        let outputs = std::iter::once(work.output).chain(std::iter::from_fn(copy));
        for (delay, output) in delays.into_iter().zip(outputs) {
            let key = (self.now + Span::from_millis(delay), self.number());
            self.queue.insert(key, Work { host, output });
        }
    }

    pub(super) fn perform(&mut self, work: Work) {
        let (now, host) = (
            self.now,
            work.packet().map_or(work.host, |packet| packet.to().0),
        );
        self.host(host).perform(now, work.output);
    }

    fn number(&mut self) -> u64 {
        self.counter += 1;
        self.counter
    }
}

/// Access to hosts and replicas.
impl World {
    pub(super) fn host(&mut self, host: u64) -> &mut Host {
        self.hosts.get_mut(&host).unwrap()
    }

    pub(super) fn groups(&self, host: u64) -> &Groups<Journal> {
        self.hosts[&host].groups.as_ref().unwrap()
    }

    pub(super) fn groups_mut(&mut self, host: u64) -> &mut Groups<Journal> {
        self.host(host).groups.as_mut().unwrap()
    }

    pub(super) fn id(&self, host: u64, group: u64) -> ReplicaId {
        self.groups(host).id(GroupId(group)).unwrap()
    }

    pub(super) fn replica(&self, host: u64, group: u64) -> &Replica<Journal> {
        self.groups(host).replica(self.id(host, group)).unwrap()
    }

    pub(super) fn status(&self, host: u64, group: u64) -> Status<'_> {
        self.replica(host, group).status()
    }

    pub(super) fn values(&self, host: u64, group: u64) -> &[u64] {
        &self.replica(host, group).unchecked_machine().values
    }

    pub(super) fn voters(&self, host: u64, group: u64) -> Vec<u64> {
        let voters = self.status(host, group).configuration.voters.iter();
        voters.map(|voter| voter.node.0).collect()
    }

    /// Returns the hosts whose replica of a group takes itself for the leader.
    pub(super) fn leaders(&self, group: u64) -> Vec<u64> {
        let role = |host: &Host| {
            let groups = host.groups.as_ref()?;
            Some(groups.replica(groups.id(GroupId(group))?)?.status().role)
        };
        let hosts = self.hosts.iter();
        let leaders = hosts.filter(|(_, host)| role(host) == Some(RoleKind::Leader));
        leaders.map(|(number, _)| *number).collect()
    }

    /// Returns the number of messages of a kind from one host to another.
    pub(super) fn count_sent(&self, from: u64, to: u64, kind: &str) -> usize {
        let is_on_link = |packet: &&Packet| packet.sender().0 == from && packet.to().0 == to;
        let on_link = self.sent.iter().filter(is_on_link);
        on_link.filter(|packet| is_kind(packet, kind)).count()
    }

    /// Returns the messages that replicas have sent.
    pub(super) fn envelopes(&self) -> impl Iterator<Item = &Envelope> {
        self.sent.iter().filter_map(|packet| match packet {
            Packet::Group(envelope) => Some(&**envelope),
            Packet::Host(_) => None,
        })
    }

    /// Returns the hosts to which a link is up.
    pub(super) fn linked(&self, host: u64) -> Vec<u64> {
        let links = self.groups(host).links();
        links.filter(|link| link.1).map(|link| link.0.0).collect()
    }
}

/// Inputs and requests.
impl World {
    pub(super) fn handle(&mut self, host: u64, input: GroupsInput<Journal>) {
        let now = self.now;
        self.groups_mut(host).handle(now, input);
    }

    pub(super) fn tell(&mut self, host: u64, group: u64, input: Input) {
        self.handle(host, GroupsInput::Replica(self.id(host, group), input));
    }

    pub(super) fn ask(
        &mut self,
        host: u64,
        input: impl FnOnce(RequestId) -> GroupsInput<Journal>,
    ) -> RequestId {
        let request = RequestId(self.number());
        self.handle(host, input(request));
        request
    }

    #[track_caller]
    pub(super) fn result(&mut self, request: RequestId) -> Result<(), GroupsError> {
        assert!(self.run_until(60_000, |world| world.done.contains_key(&request)));
        self.done[&request]
    }

    pub(super) fn begin_create(&mut self, at: u64, group: u64, hosts: &[u64]) -> RequestId {
        self.ask(at, |request| GroupsInput::Create {
            request,
            group: GroupId(group),
            hosts: nodes(hosts),
        })
    }

    pub(super) fn create(&mut self, at: u64, group: u64, hosts: &[u64]) -> Result<(), GroupsError> {
        let request = self.begin_create(at, group, hosts);
        self.result(request)
    }

    pub(super) fn begin_attach(&mut self, at: u64, group: u64, host: u64) -> RequestId {
        let (id, host) = (self.id(at, group), NodeId(host));
        self.ask(at, |request| GroupsInput::Attach { request, id, host })
    }

    pub(super) fn attach(&mut self, at: u64, group: u64, host: u64) -> Result<(), GroupsError> {
        let request = self.begin_attach(at, group, host);
        self.result(request)
    }

    pub(super) fn begin_detach(&mut self, at: u64, group: u64, host: u64) -> RequestId {
        let (id, host) = (self.id(at, group), NodeId(host));
        self.ask(at, |request| GroupsInput::Detach { request, id, host })
    }

    pub(super) fn detach(&mut self, at: u64, group: u64, host: u64) -> Result<(), GroupsError> {
        let request = self.begin_detach(at, group, host);
        self.result(request)
    }

    pub(super) fn delete(&mut self, at: u64, group: u64, force: bool) -> Result<(), GroupsError> {
        let id = self.id(at, group);
        let request = self.ask(at, |request| GroupsInput::Delete { request, id, force });
        self.result(request)
    }

    /// Makes a request to a replica.
    pub(super) fn request(
        &mut self,
        host: u64,
        group: u64,
        call: impl FnOnce(&mut Replica<Journal>, Time, RequestId),
    ) -> RequestId {
        let (id, now, request) = (self.id(host, group), self.now, RequestId(self.number()));
        call(self.groups_mut(host).replica_mut(id).unwrap(), now, request);
        request
    }

    /// Makes a request to the node of a replica, and waits for its result.
    pub(super) fn order(&mut self, host: u64, group: u64, input: impl FnOnce(RequestId) -> Input) {
        let request = self.request(host, group, |replica, at, request| {
            let input = input(request);
            replica.handle(Event { at, input });
        });
        self.reply(request).unwrap();
    }

    pub(super) fn propose(&mut self, host: u64, group: u64, value: u64) -> RequestId {
        self.request(host, group, |replica, at, id| {
            replica.propose(at, id, &Serde(value))
        })
    }

    #[track_caller]
    pub(super) fn reply(&mut self, request: RequestId) -> Result<usize, RequestError> {
        assert!(self.run_until(60_000, |world| world.replies.contains_key(&request)));
        self.replies[&request]
    }

    pub(super) fn write(&mut self, at: u64, group: u64, value: u64) -> Result<usize, RequestError> {
        let request = self.propose(at, group, value);
        self.reply(request)
    }

    pub(super) fn read(&mut self, host: u64, group: u64) -> Result<usize, RequestError> {
        let request = self.request(host, group, |replica, at, id| replica.query(at, id, ()));
        self.reply(request)
    }
}
