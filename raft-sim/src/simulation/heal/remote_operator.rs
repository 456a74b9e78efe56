//! An operator who calls procedures through the client and the ports of [`raft_core::remote`].
//!
//! Links to the ports lose nothing and take no time, unless their host is silent. Like a real host,
//! a port begins a job with its second request, and knows only the tickets that it was given.
//!
//! Invariant: only the library decides which host gets a request, and when a job begins again.

use std::collections::{BTreeMap, BTreeSet};

use raft_core::groups::Procedure;
use raft_core::remote::internal::{JOB_GROUP, JobFollower, JobState, JobStep};
use raft_core::remote::{
    Absence, Access, AdminRequest, Backend, Client, ClientInput, ClientOptions, ClientOutput,
    LinkError, LinkId, MemberList, Port, PortInput, PortOptions, PortOutput, Reply, Response, Work,
};
use raft_core::replica::{EventLog, WatchRefusal};
use raft_core::{Bytes, ClusterId, GroupId, NodeId, RequestId, Span, Time};
use serde::{Deserialize, Serialize};

use crate::workload::machine::Machine;
use crate::world::{Cluster, Ending};

/// The default timeout of a remote request.
const TIMEOUT: Span = Span::from_millis(30_000);

/// The client of an operator, and the ports of all hosts.
pub(super) struct RemoteOperator {
    client: Client,
    ports: BTreeMap<NodeId, HostPort>,
    /// The links by their ids at the client. Those to a silent host never open.
    links: BTreeMap<LinkId, Link>,
    calls: Vec<Call>,
    /// The host whose port neither reads nor writes.
    pub(super) silent: Option<NodeId>,
    last_ticket: u64,
}

struct HostPort {
    port: Port,
    announced: BTreeMap<u64, Job>,
    /// The procedures that run, by their tickets.
    running: BTreeMap<u64, RequestId>,
}

#[derive(Clone, Copy)]
struct Link {
    host: NodeId,
    /// Its id at the port.
    far: LinkId,
}

/// One call of the operator.
pub(super) struct Call {
    job: Job,
    follower: JobFollower,
    ticket: u64,
    stage: Stage,
    /// How often it was announced.
    pub(super) beginnings: u32,
}

enum Stage {
    /// The next request is due at this time. It has the job unless it is a poll.
    Due {
        at: Time,
        is_poll: bool,
    },
    Asked(RequestId),
    /// The result of its procedure, or why there is none.
    Ended(Result<Option<Ending>, String>),
}

#[derive(Clone, Serialize, Deserialize)]
pub(super) enum Job {
    Run(Procedure),
    /// Ends at once, without a result.
    Status,
}

#[derive(Serialize, Deserialize)]
struct Request {
    ticket: u64,
    job: Option<Job>,
}

#[derive(Serialize, Deserialize)]
enum Answer {
    Unknown,
    Running,
    Ended(Option<Ending>),
}

/// The backend of a port that gets only jobs.
struct NoReplicas;

impl Backend for NoReplicas {
    fn access(&self, _: &[u8]) -> Access {
        Access::Admin
    }

    fn roster(&mut self, _: Option<GroupId>) -> Result<Option<MemberList>, Absence> {
        Err(Absence::NoReplica(JOB_GROUP))
    }

    fn with_events<T>(
        &self,
        _: Option<GroupId>,
        _: impl FnOnce(&EventLog) -> T,
    ) -> Result<T, WatchRefusal> {
        Err(WatchRefusal::CutOff)
    }
}

impl Call {
    /// Returns its result once it has ended.
    pub(super) const fn result(&self) -> Option<&Result<Option<Ending>, String>> {
        match &self.stage {
            Stage::Ended(result) => Some(result),
            Stage::Due { .. } | Stage::Asked(_) => None,
        }
    }

    /// Takes the step that follows from a reply.
    fn on_reply(&mut self, now: Time, reply: &Reply) {
        let answer =
            serde_json::from_slice(&reply.clone().into_bytes()).expect("a port has encoded it");
        let (state, ending) = match answer {
            Answer::Unknown => (JobState::Unknown, None),
            Answer::Running => (JobState::Running { received: 0 }, None),
            Answer::Ended(ending) => {
                let may_depend_on_host = match &ending {
                    Some(Ok(report)) => report.may_depend_on_host(),
                    Some(Err(error)) => error.may_depend_on_host(),
                    None => false,
                };
                (JobState::Ended { may_depend_on_host }, ending)
            }
        };
        self.stage = match self.follower.next(reply, state) {
            JobStep::Announce => Stage::Due {
                at: now,
                is_poll: false,
            },
            JobStep::Poll { pause, .. } => Stage::Due {
                at: now + pause,
                is_poll: true,
            },
            JobStep::Finish => Stage::Ended(Ok(ending)),
            JobStep::GiveUp { beginnings } => {
                Stage::Ended(Err(format!("it was lost {beginnings} times")))
            }
        };
    }
}

impl HostPort {
    /// Announces, begins or continues a job.
    fn answer<S: Machine>(&mut self, cluster: &mut Cluster<S>, work: &Work) -> Answer {
        let Some(AdminRequest::Host(bytes)) = work.order() else {
            unreachable!("the operator sends only jobs");
        };
        let Request { ticket, job } =
            serde_json::from_slice(bytes).expect("the operator has encoded it");
        if let Some(job) = job {
            self.announced.insert(ticket, job);
            return Answer::Running;
        }
        match self.announced.remove(&ticket) {
            Some(Job::Status) => return Answer::Ended(None),
            Some(Job::Run(procedure)) => {
                let order = cluster.run_procedure(self.port.options().node, &procedure);
                self.running.insert(ticket, order);
            }
            None => {}
        }
        match self
            .running
            .get(&ticket)
            .map(|order| cluster.endings.remove(order))
        {
            None => Answer::Unknown,
            Some(None) => Answer::Running,
            Some(ending) => {
                self.running.remove(&ticket);
                Answer::Ended(ending)
            }
        }
    }
}

impl RemoteOperator {
    /// Opens a port on each host, and creates a client that is given the ports of some.
    pub(super) fn new<S: Machine>(cluster: &mut Cluster<S>, given: &[NodeId], seed: u64) -> Self {
        let mut ports = BTreeMap::new();
        for host in cluster.nodes() {
            if let Some(groups) = cluster.world.host_mut(host) {
                groups.advertise(address_of(host));
            }
            let mut options = PortOptions::new(host);
            options.host_cluster = Some(ClusterId(1));
            let port = HostPort {
                port: Port::new(options),
                announced: BTreeMap::new(),
                running: BTreeMap::new(),
            };
            ports.insert(host, port);
        }
        let mut options = ClientOptions::new(given.iter().copied().map(address_of));
        options.spreads_groups = true;
        Self {
            client: Client::new(options, seed).expect("the options are valid"),
            ports,
            links: BTreeMap::new(),
            calls: Vec::new(),
            silent: None,
            last_ticket: 0,
        }
    }

    /// Begins a call on this host or on any, and returns its number.
    pub(super) fn begin(&mut self, now: Time, host: Option<NodeId>, job: Job) -> usize {
        self.calls.push(Call {
            job,
            follower: JobFollower::new(host),
            ticket: 0,
            stage: Stage::Due {
                at: now,
                is_poll: false,
            },
            beginnings: 0,
        });
        self.calls.len() - 1
    }

    pub(super) fn call(&self, number: usize) -> &Call {
        &self.calls[number]
    }

    /// Returns when the client or a call has work without an answer.
    pub(super) fn next_deadline(&self) -> Option<Time> {
        let due = |call: &Call| match call.stage {
            Stage::Due { at, .. } => Some(at),
            Stage::Asked(_) | Stage::Ended(_) => None,
        };
        self.calls
            .iter()
            .filter_map(due)
            .chain(self.client.next_deadline())
            .min()
    }

    /// Does all that the client and the ports can do now.
    pub(super) fn exchange<S: Machine>(&mut self, cluster: &mut Cluster<S>) {
        let now = cluster.now();
        for (host, HostPort { port, .. }) in &mut self.ports {
            if let Some(groups) = cluster.world.host(*host) {
                let addresses = groups
                    .client_addresses()
                    .map(|(host, address)| (host, address.to_string()));
                port.set_hosts(&Vec::from_iter(addresses));
                port.set_connectivity(&groups.connectivity());
            }
        }
        loop {
            self.send_due_requests(now);
            self.drive_client(now);
            self.drive_ports(cluster);
            let is_due = self.next_deadline().is_some_and(|due| due <= now);
            if !self.move_bytes(now) && !is_due {
                return;
            }
        }
    }

    fn send_due_requests(&mut self, now: Time) {
        for call in &mut self.calls {
            let Stage::Due { at, is_poll } = call.stage else {
                continue;
            };
            if at > now {
                continue;
            }
            if !is_poll {
                self.last_ticket += 1;
                call.ticket = self.last_ticket;
                call.beginnings += 1;
            }
            let request = Request {
                ticket: call.ticket,
                job: (!is_poll).then(|| call.job.clone()),
            };
            let task = call.follower.task(encode(&request).into());
            call.stage = Stage::Asked(self.client.ask(now, Some(JOB_GROUP), task, TIMEOUT));
        }
    }

    #[expect(clippy::wildcard_enum_match_arm, reason = "the enum is open")]
    fn drive_client(&mut self, now: Time) {
        let mut outputs = Vec::new();
        self.client.handle(now, ClientInput::Tick);
        self.client.drain(&mut outputs);
        for output in outputs {
            match output {
                ClientOutput::Connect(near, address) => self.connect(now, near, &address),
                ClientOutput::Close(near) => {
                    if let Some(Link { host, far }) = self.links.remove(&near) {
                        self.port(host).handle(now, PortInput::Closed(far));
                    }
                }
                ClientOutput::Done(request, result) => {
                    let is_asked = |call: &&mut Call| matches!(call.stage, Stage::Asked(asked) if asked == request);
                    let call = self
                        .calls
                        .iter_mut()
                        .find(is_asked)
                        .expect("a request ends once");
                    match result {
                        Ok(reply) => call.on_reply(now, &reply),
                        Err(error) => call.stage = Stage::Ended(Err(error.to_string())),
                    }
                }
                // Bytes move without being announced.
                _ => {}
            }
        }
    }

    fn connect(&mut self, now: Time, near: LinkId, address: &str) {
        let mut hosts = self.ports.keys().copied();
        let host = hosts
            .find(|host| address_of(*host) == address)
            .expect("only hosts are named");
        if self.silent != Some(host) {
            let far = self.port(host).accept(now);
            self.links.insert(near, Link { host, far });
            self.client
                .handle(now, ClientInput::Connected(near, Bytes::new()));
        }
    }

    fn drive_ports<S: Machine>(&mut self, cluster: &mut Cluster<S>) {
        let now = cluster.now();
        let mut closed = BTreeSet::new();
        for (host, end) in self
            .ports
            .iter_mut()
            .filter(|(host, _)| self.silent != Some(**host))
        {
            end.port.handle(now, PortInput::Tick);
            loop {
                let mut outputs = Vec::new();
                end.port.drain(&mut NoReplicas, &mut outputs);
                if outputs.is_empty() {
                    break;
                }
                for output in outputs {
                    if let PortOutput::Work(work) = output {
                        let response = Response::value(&(), &encode(&end.answer(cluster, &work)));
                        end.port.handle(now, PortInput::Done(work.id(), response));
                    } else if let PortOutput::Close(far) = output {
                        closed.insert((*host, far));
                    }
                }
            }
        }
        self.links.retain(|near, link| {
            let is_closed = closed.contains(&(link.host, link.far));
            if is_closed {
                self.client
                    .handle(now, ClientInput::Closed(*near, LinkError::Ended));
            }
            !is_closed
        });
    }

    /// Moves the output of both ends of each link. Returns whether there was any.
    fn move_bytes(&mut self, now: Time) -> bool {
        let mut has_moved = false;
        for (&near, &Link { host, far }) in self
            .links
            .iter()
            .filter(|(_, link)| self.silent != Some(link.host))
        {
            let port = &mut self
                .ports
                .get_mut(&host)
                .expect("each host has a port")
                .port;
            let answers = port.unsent(far).to_vec();
            let requests = self.client.unsent(near);
            let requests = requests[..requests.len().min(port.readable(far))].to_vec();
            if !answers.is_empty() {
                port.handle(now, PortInput::Written(far, answers.len()));
                self.client
                    .handle(now, ClientInput::Received(near, &answers));
            }
            if !requests.is_empty() {
                self.client
                    .handle(now, ClientInput::Written(near, requests.len()));
                port.handle(now, PortInput::Received(far, &requests));
            }
            has_moved |= !answers.is_empty() || !requests.is_empty();
        }
        has_moved
    }

    fn port(&mut self, host: NodeId) -> &mut Port {
        &mut self
            .ports
            .get_mut(&host)
            .expect("each host has a port")
            .port
    }
}

fn address_of(host: NodeId) -> String {
    format!("host{host}:7200")
}

fn encode(message: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(message).expect("a message has an encoding")
}
