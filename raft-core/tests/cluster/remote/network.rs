//! Connects one client to the ports of some hosts, in steps of 10 ms.

use std::collections::BTreeMap;

use raft_core::remote::{
    Absence, Access, Backend, Client, ClientInput, ClientOptions, ClientOutput, LinkError, LinkId,
    MemberList, Port, PortInput, PortOptions, PortOutput, Reply, Response, Task, TaskError, Work,
    WorkId,
};
use raft_core::replica::{Emitted, EventLog, Position, WatchRefusal};
use raft_core::{Bytes, ClusterId, Consistency, GroupId, Index, NodeId, RequestId, Span, Time};

const STEP: Span = Span::from_millis(10);
const TIMEOUT: Span = Span::from_millis(30_000);

pub(super) struct Network {
    pub(super) now: Time,
    pub(super) client: Client,
    pub(super) hosts: Vec<Host>,
    /// The bytes that a link carries to the client in one step.
    pub(super) step_bytes: usize,
    /// The same towards the port, if a proxy takes any number of bytes from the client.
    pub(super) upload_bytes: Option<usize>,
    uploads: BTreeMap<LinkId, Vec<u8>>,
    pub(super) results: BTreeMap<RequestId, Result<Reply, TaskError>>,
    /// The host and its end of each link.
    links: BTreeMap<LinkId, (usize, LinkId)>,
}

pub(super) struct Host {
    port: Port,
    pub(super) replicas: Replicas,
    /// The delay and the size of the replies of each group. Other groups never answer.
    pub(super) replies: BTreeMap<u64, (Span, usize)>,
    pub(super) unanswered: Vec<Work>,
    running: Vec<(Time, WorkId, usize)>,
}

/// All groups of a host have the same events.
pub(super) struct Replicas {
    pub(super) events: EventLog,
    pub(super) has_leader: bool,
    /// Whether the roster of each followed group is known. That takes a step, as it does with threads.
    followed: BTreeMap<Option<GroupId>, bool>,
}

pub(super) const fn position(index: u64) -> Position {
    Position {
        cluster: ClusterId(1),
        group: GroupId(0),
        index: Index(index),
        events: u32::MAX,
    }
}

pub(super) fn query(bytes: usize) -> Task {
    Task::query(Consistency::Linearizable, &"q".repeat(bytes))
}

/// Returns whether work asks for the cluster of its group: the client binds all other work to that.
fn is_question(work: &Work) -> bool {
    work.cluster().is_none()
}

impl Backend for Replicas {
    fn access(&self, _: &[u8]) -> Access {
        Access::Admin
    }

    fn roster(&mut self, group: Option<GroupId>) -> Result<Option<MemberList>, Absence> {
        let mut roster = MemberList::default();
        roster.cluster = position(0).cluster;
        roster.is_current = self.has_leader;
        Ok(self.followed.entry(group).or_default().then_some(roster))
    }

    fn release(&mut self, group: Option<GroupId>) {
        self.followed.remove(&group);
    }

    fn with_events<T>(
        &self,
        _: Option<GroupId>,
        read: impl FnOnce(&EventLog) -> T,
    ) -> Result<T, WatchRefusal> {
        Ok(read(&self.events))
    }
}

impl Host {
    /// Adds an entry with one event.
    pub(super) fn emit(&mut self, index: u64, bytes: usize) {
        let position = position(index);
        let event = Emitted {
            position,
            key: Bytes::new(),
            value: vec![0; bytes].into(),
        };
        self.replicas.events.extend([event], position);
    }

    fn new(options: PortOptions) -> Self {
        Self {
            port: Port::new(options),
            replicas: Replicas {
                events: EventLog::new(position(0)),
                has_leader: true,
                followed: BTreeMap::new(),
            },
            replies: BTreeMap::new(),
            unanswered: Vec::new(),
            running: Vec::new(),
        }
    }

    fn step(&mut self, now: Time) {
        for (group, is_known) in &mut self.replicas.followed {
            if !std::mem::replace(is_known, true) {
                self.port.handle(now, PortInput::Changed(*group));
            }
        }
        self.drain(now);
        for (_, id, bytes) in self.running.extract_if(.., |(due, ..)| *due <= now) {
            let response = Response::value(&(), &vec![0; bytes]);
            self.port.handle(now, PortInput::Done(id, response));
        }
        self.drain(now);
    }

    fn drain(&mut self, now: Time) {
        if self.port.next_deadline().is_none_or(|due| now < due) {
            return;
        }
        let mut outputs = Vec::new();
        self.port.handle(now, PortInput::Tick);
        self.port.drain(&mut self.replicas, &mut outputs);
        for output in outputs {
            if let PortOutput::Work(work) = output {
                if is_question(&work) {
                    let response = Response::value(&position(0), &[]);
                    self.port.handle(now, PortInput::Done(work.id(), response));
                    continue;
                }
                match self.replies.get(&work.group().unwrap().0) {
                    Some(&(delay, bytes)) => self.running.push((now + delay, work.id(), bytes)),
                    None => self.unanswered.push(work),
                }
            }
        }
    }
}

impl Network {
    pub(super) fn new(hosts: u64, memory_bytes_max: usize) -> Self {
        let addresses = (0..hosts).map(|host| host.to_string());
        let hosts = (1..=hosts).map(|node| {
            let mut options = PortOptions::new(NodeId(node));
            options.host_cluster = Some(ClusterId(1));
            options.memory_bytes_max = memory_bytes_max;
            options.request_bytes_max = memory_bytes_max as u64 / 4;
            Host::new(options)
        });
        Self {
            now: Time(0),
            client: Client::new(ClientOptions::new(addresses), 0).unwrap(),
            hosts: hosts.collect(),
            upload_bytes: None,
            uploads: BTreeMap::new(),
            step_bytes: usize::MAX,
            results: BTreeMap::new(),
            links: BTreeMap::new(),
        }
    }

    pub(super) fn ask(&mut self, group: u64, task: Task) -> RequestId {
        self.client
            .ask(self.now, Some(GroupId(group)), task, TIMEOUT)
    }

    pub(super) fn wait_for(&mut self, request: RequestId) -> Result<Reply, TaskError> {
        loop {
            if let Some(result) = self.results.remove(&request) {
                return result;
            }
            self.step();
        }
    }

    pub(super) fn run_for(&mut self, span: Span) {
        (0..span.0 / STEP.0).for_each(|_| self.step());
    }

    pub(super) fn reset_links(&mut self) {
        for link in self.links.keys() {
            self.client
                .handle(self.now, ClientInput::Closed(*link, LinkError::Ended));
        }
    }

    pub(super) fn step(&mut self) {
        let now = self.now + STEP;
        self.now = now;
        let mut outputs = Vec::new();
        self.client.handle(now, ClientInput::Tick);
        self.client.drain(&mut outputs);
        for output in outputs {
            self.carry_out(output);
        }
        for (&near, &(host, far)) in &self.links {
            let port = &mut self.hosts[host].port;
            let upload = self.uploads.entry(near).or_default();
            let count = self
                .client
                .unsent(near)
                .len()
                .min(self.upload_bytes.map_or(port.readable(far), |_| usize::MAX));
            upload.extend(&self.client.unsent(near)[..count]);
            self.client.handle(now, ClientInput::Written(near, count));
            let count = upload
                .len()
                .min(port.readable(far))
                .min(self.upload_bytes.unwrap_or(usize::MAX));
            if count > 0 {
                port.handle(
                    now,
                    PortInput::Received(far, upload.drain(..count).as_slice()),
                );
            }
            let count = port.unsent(far).len().min(self.step_bytes);
            if count > 0 {
                self.client
                    .handle(now, ClientInput::Received(near, &port.unsent(far)[..count]));
                port.handle(now, PortInput::Written(far, count));
            }
        }
        self.hosts.iter_mut().for_each(|host| host.step(now));
    }

    fn carry_out(&mut self, output: ClientOutput) {
        let now = self.now;
        if let ClientOutput::Connect(near, address) = output {
            let host: usize = address.parse().unwrap();
            self.links
                .insert(near, (host, self.hosts[host].port.accept(now)));
            self.client
                .handle(now, ClientInput::Connected(near, Bytes::new()));
        } else if let ClientOutput::Close(near) = output {
            let (host, far) = self.links.remove(&near).unwrap();
            self.hosts[host].port.handle(now, PortInput::Closed(far));
        } else if let ClientOutput::Done(request, result) = output {
            self.results.insert(request, result);
        }
    }
}
