//! The driver of the simulated ports. A port lives, pauses and dies with its node's process, and has a true clock.
//!
//! Calls of a state machine take no real time here. So a slow query begins when the replica has answered it: its reply is then held
//! back, it counts as executing, and the later calls of that replica wait.

use std::collections::BTreeMap;
use std::mem::take;

use raft_core::remote::{
    Absence, Access, AdminRequest, Backend, ClientInput, Failure, LinkId, MemberList, Port,
    PortInput, PortOptions, PortOutput, Response, Work,
};
use raft_core::replica::{EventLog, Position, Replica, WatchRefusal};
use raft_core::{Bytes, ClusterId, GroupId, Index, NodeId, RequestId, Span, Time};

use super::call::{Kind, encode_padded};
use super::link::{FarEnd, Link, NEVER};
use super::site::RemoteSite;
use crate::client::fault::RemoteFault;
use crate::draw::Draw;
use crate::workload::erased::{ErasedMachine, ErasedReply};
use crate::workload::machine::{Watched, Witnessed, place};
use crate::world::{Cluster, WorkDone};

pub(super) struct Server {
    options: PortOptions,
    pub(super) process: Option<PortProcess>,
    /// Whether the machine answers nothing while the process is down, like one without power.
    is_silent: bool,
}

pub(super) struct PortProcess {
    pub(super) port: Port,
    /// The state of each replica that the port follows, as it was last told.
    followed: BTreeMap<Option<GroupId>, Option<Published>>,
    submitted: BTreeMap<(Option<GroupId>, RequestId), Job>,
    pub(super) slow_queries: Vec<SlowQuery>,
    /// The size of the largest reply to a query.
    pub(super) reply_bytes_max: usize,
    /// The size of the replies to commands since the port last had no output.
    pub(super) command_reply_bytes: usize,
}

/// Work of a port, with its origin.
pub(super) struct Job {
    pub(super) work: Work,
    client: usize,
    /// Its call, if it is a query.
    pub(super) query: Option<usize>,
}

/// A query that the state machine is executing.
pub(super) struct SlowQuery {
    pub(super) job: Job,
    until: Time,
    response: Response,
}

/// The state of a replica whose changes concern its port.
#[derive(PartialEq, Eq)]
struct Published {
    cluster: ClusterId,
    is_current: bool,
    latest: Result<Position, WatchRefusal>,
}

/// The replicas behind a port.
struct Replicas<'a> {
    cluster: &'a Cluster<ErasedMachine>,
    node: NodeId,
    followed: &'a mut BTreeMap<Option<GroupId>, Option<Published>>,
}

pub(super) fn address_of(node: NodeId) -> String {
    format!("node{node}:7200")
}

/// Reads the status of a simulated node, which is only its last applied entry.
pub(super) fn applied_in(status: &[u8]) -> Option<Index> {
    Some(Index(u64::from_le_bytes(*status.first_chunk()?)))
}

fn replica_of(
    cluster: &Cluster<ErasedMachine>,
    node: NodeId,
    group: Option<GroupId>,
) -> Result<&Replica<Watched<ErasedMachine>>, Absence> {
    cluster.replica_in(group, node).ok_or_else(|| match group {
        Some(group) if !cluster.has_store_in(Some(group), node) => Absence::NoReplica(group),
        Some(_) | None => Absence::Stopping,
    })
}

fn published(
    cluster: &Cluster<ErasedMachine>,
    node: NodeId,
    group: Option<GroupId>,
) -> Option<Published> {
    let replica = cluster.replica_in(group, node)?;
    Some(Published {
        cluster: replica.identity().cluster,
        is_current: cluster.local(node) < replica.current_until(),
        latest: replica.event_log().map(EventLog::latest),
    })
}

/// With a password, a client asks each server for its cluster before it sends the hello.
const PASSWORD: Bytes = Bytes::from_static(b"simulated");

impl Backend for Replicas<'_> {
    fn access(&self, password: &[u8]) -> Access {
        if password == PASSWORD {
            Access::Admin
        } else {
            Access::Denied
        }
    }

    fn roster(&mut self, group: Option<GroupId>) -> Result<Option<MemberList>, Absence> {
        let replica = replica_of(self.cluster, self.node, group)?;
        self.followed
            .insert(group, published(self.cluster, self.node, group));
        let mut roster = MemberList::default();
        roster.cluster = replica.identity().cluster;
        roster.is_current = self.cluster.local(self.node) < replica.current_until();
        if group.is_none() {
            let members = replica.status().configuration.members().into_iter();
            roster.members = members
                .map(|member| (member.node, Some(address_of(member.node))))
                .collect();
        }
        Ok(Some(roster))
    }

    fn release(&mut self, group: Option<GroupId>) {
        self.followed.remove(&group);
    }

    fn with_events<T>(
        &self,
        group: Option<GroupId>,
        read: impl FnOnce(&EventLog) -> T,
    ) -> Result<T, WatchRefusal> {
        replica_of(self.cluster, self.node, group)
            .map_err(|_| WatchRefusal::CutOff)?
            .event_log()
            .map(read)
    }
}

impl Server {
    /// Draws small limits, so that few calls reach them.
    pub(super) fn new(node: NodeId, is_host: bool, draw: &mut Draw) -> Self {
        let mut options = PortOptions::new(node);
        options.host_cluster = is_host.then_some(ClusterId(1));
        options.request_bytes_max = 400 << 10;
        options.memory_bytes_max = draw.pick(&[512 << 10, 1 << 20]);
        options.waiting_bytes_max = draw.pick(&[32 << 10, 256 << 10, options.waiting_bytes_max]);
        options.requests_max = draw.pick(&[8, options.requests_max, options.requests_max]);
        options.idle_timeout = draw.pick(&[Span::from_millis(3_000), options.idle_timeout]);
        Self {
            options,
            process: None,
            is_silent: false,
        }
    }

    /// Returns whether the node has started or stopped, or has anything for its port.
    pub(super) fn has_news(&self, cluster: &Cluster<ErasedMachine>) -> bool {
        let node = self.options.node;
        let Some(process) = self.process.as_ref().filter(|_| cluster.is_up(node)) else {
            return self.process.is_some() != cluster.is_up(node);
        };
        let has_changed = |(group, known): (&_, &_)| published(cluster, node, *group) != *known;
        let mut done = cluster
            .world
            .groups()
            .flat_map(|group| &group.port_work.done);
        done.any(|done| done.node == node) || process.followed.iter().any(has_changed)
    }

    pub(super) fn next_event(&self, cluster: &Cluster<ErasedMachine>) -> Time {
        let Some(process) = &self.process else {
            return NEVER;
        };
        if cluster.is_paused(self.options.node) {
            return cluster.paused_until(self.options.node);
        }
        let ends = process.slow_queries.iter().map(|query| query.until);
        ends.chain(process.port.next_deadline())
            .min()
            .unwrap_or(NEVER)
    }
}

impl RemoteSite {
    /// Gives a port its inputs, and carries out its outputs. Returns whether there were any.
    pub(super) fn drive_port(&mut self, node: NodeId) -> bool {
        let now = self.now();
        self.follow_process(node);
        self.accept(node);
        self.take_news(node);
        if self.run.cluster.is_paused(node) {
            return false;
        }
        let has_input = self.move_port_bytes(node);
        let Some(process) = &mut self.servers[place(node)].process else {
            return false;
        };
        for query in process
            .slow_queries
            .extract_if(.., |query| query.until <= now)
        {
            process
                .port
                .handle(now, PortInput::Done(query.job.work.id(), query.response));
        }
        if !has_input && process.port.next_deadline().is_none_or(|due| due > now) {
            return false;
        }
        let mut outputs = Vec::new();
        let mut replicas = Replicas {
            cluster: &self.run.cluster,
            node,
            followed: &mut process.followed,
        };
        let executing = Vec::from_iter(
            process
                .slow_queries
                .iter()
                .map(|query| query.job.work.clone()),
        );
        process.port.handle(now, PortInput::Tick);
        Work::while_executing(&executing, || {
            process.port.drain(&mut replicas, &mut outputs)
        });
        self.check_memory(node);
        outputs
            .into_iter()
            .for_each(|output| self.carry_out(node, output));
        true
    }

    /// Ends the process of a port, and with it its connections.
    pub(super) fn stop_port(&mut self, node: NodeId) {
        let server = &mut self.servers[place(node)];
        server.process = None;
        server.is_silent = self.draw.percent(30);
        self.run.cluster.hangs(node).group_calls = None;
        for link in self
            .links
            .iter_mut()
            .filter(|link| link.node == node && matches!(link.far, FarEnd::Open(_)))
        {
            link.far = if server.is_silent {
                FarEnd::Lost
            } else {
                FarEnd::Closed
            };
        }
    }

    fn follow_process(&mut self, node: NodeId) {
        let server = &mut self.servers[place(node)];
        if server.process.is_some() == self.run.cluster.is_up(node) {
            return;
        }
        if server.process.is_some() {
            return self.stop_port(node);
        }
        server.process = Some(PortProcess {
            port: Port::new(server.options.clone()),
            followed: BTreeMap::new(),
            submitted: BTreeMap::new(),
            slow_queries: Vec::new(),
            reply_bytes_max: 0,
            command_reply_bytes: 0,
        });
        for link in self
            .links
            .iter_mut()
            .filter(|link| link.node == node && link.far == FarEnd::Lost)
        {
            link.far = FarEnd::Closed;
        }
    }

    /// Accepts or refuses new connections. The kernel does that even for a paused process.
    fn accept(&mut self, node: NodeId) {
        let now = self.now();
        let server = &mut self.servers[place(node)];
        for link in self.links.iter_mut().filter(|link| {
            link.node == node && matches!(link.far, FarEnd::Opening(at) if at <= now)
        }) {
            if let Some(process) = &mut server.process
                && let Some(near) = link.near
            {
                link.far = FarEnd::Open(process.port.accept(now));
                self.clients[link.client]
                    .client
                    .handle(now, ClientInput::Connected(near, PASSWORD));
            } else if !server.is_silent {
                link.far = FarEnd::Closed;
            }
        }
    }

    /// Tells a port of the work that has ended, and of changed replicas.
    fn take_news(&mut self, node: NodeId) {
        let now = self.now();
        let groups = self
            .run
            .cluster
            .world
            .groups()
            .filter(|group| !group.port_work.done.is_empty());
        for group in Vec::from_iter(groups.map(|group| group.id)) {
            let mut done = Vec::new();
            self.run.cluster.in_group(group, |cluster| {
                done = take(&mut cluster.world.group.port_work.done)
            });
            done.into_iter()
                .for_each(|done| self.work_ended(group, done));
        }
        if let Some(process) = &mut self.servers[place(node)].process {
            for (group, known) in &mut process.followed {
                let present = published(&self.run.cluster, node, *group);
                if present != *known {
                    *known = present;
                    process.port.handle(now, PortInput::Changed(*group));
                }
            }
        }
    }

    /// Reads and writes on the links of a port. Returns whether anything has happened.
    fn move_port_bytes(&mut self, node: NodeId) -> bool {
        let now = self.now();
        let Some(PortProcess { port, .. }) = &mut self.servers[place(node)].process else {
            return false;
        };
        let mut has_input = false;
        for link in self.links.iter_mut().filter(|link| link.node == node) {
            let FarEnd::Open(far) = link.far else {
                continue;
            };
            // The port handles the last bytes of a client before it learns of the end.
            let has_ended = link.near.is_none()
                && (link.up.is_empty() || link.up.is_paused)
                && link.up.stalled_until <= now;
            while let Some(bytes) = link.up.read(now, port.readable(far)) {
                port.handle(now, PortInput::Received(far, &bytes));
                has_input = true;
            }
            if let count @ 1.. = link.down.write(
                now,
                port.unsent(far),
                self.clients[link.client].rate(now),
                &mut self.draw,
            ) {
                port.handle(now, PortInput::Written(far, count));
                has_input = true;
            }
            if has_ended {
                port.handle(now, PortInput::Closed(far));
                link.far = FarEnd::Closed;
                has_input = true;
            }
        }
        has_input
    }

    fn carry_out(&mut self, node: NodeId, output: PortOutput) {
        match output {
            PortOutput::Write(far) => self.with_far(node, far, |link| link.down.is_writing = true),
            PortOutput::Read(far) => self.with_far(node, far, |link| link.up.is_paused = false),
            PortOutput::Close(far) => self.with_far(node, far, |link| link.far = FarEnd::Closed),
            PortOutput::Work(work) => self.begin_work(node, work),
            PortOutput::Refused(_, why) | PortOutput::OrderRefused(_, why) => {
                self.note(format!("node {node} refuses a client: {why}"))
            }
            // A client closes the link when it reads the refusal, and has no password.
            PortOutput::Finish(_) | PortOutput::UnusedPassword(_) => {}
            _ => unreachable!("the simulator does not handle this output"),
        }
    }

    fn with_far(&mut self, node: NodeId, far: LinkId, change: impl FnMut(&mut Link)) {
        self.links
            .iter_mut()
            .filter(|link| link.node == node && link.far == FarEnd::Open(far))
            .for_each(change);
    }

    fn begin_work(&mut self, node: NodeId, work: Work) {
        let now = self.now();
        let mut job = Job {
            work,
            client: 0,
            query: None,
        };
        self.with_far(node, job.work.id().link(), |link| job.client = link.client);
        let submitted = self.submit(node, &mut job);
        if let Some(process) = &mut self.servers[place(node)].process {
            match submitted {
                Ok(request) => drop(process.submitted.insert((job.work.group(), request), job)),
                Err(response) => process
                    .port
                    .handle(now, PortInput::Done(job.work.id(), response)),
            }
        }
    }

    /// Gives work to its replica. Returns its request there, or its response if it needs none.
    fn submit(&mut self, node: NodeId, job: &mut Job) -> Result<RequestId, Response> {
        let group = job.work.group();
        let replica = replica_of(&self.run.cluster, node, group)
            .map_err(|absence| Response::failed(absence.failure(), absence))?;
        if job.work.order() == Some(&AdminRequest::Status) {
            return Err(Response::value(
                &MemberList::default(),
                &replica.status().last_applied.0.to_le_bytes(),
            ));
        }
        let encoded = job.work.clone();
        let decoded = encoded.decode_with::<Watched<ErasedMachine>>(|bytes| {
            let received = self.queries.decode(bytes)?;
            job.query = Some(received.call);
            let call = self.calls.get(&received.call)?;
            let is_new = matches!(&call.kind, Kind::Query(_, query) if query.needs_new_program);
            let is_readable = !is_new || !self.run.cluster.runs_old_program_in(group, node);
            is_readable.then_some(received.query)
        });
        let work = decoded.inspect_err(|_| self.note_refusal(job.client))?;
        let selected = self.run.cluster.select(group.unwrap_or(GroupId(0)));
        let submitted = self.run.cluster.submit(node, work);
        self.run.cluster.select(selected);
        submitted.map_err(Response::encode::<Watched<ErasedMachine>>)
    }

    fn work_ended(&mut self, group: GroupId, done: WorkDone<ErasedReply>) {
        let now = self.now();
        let node = done.node;
        let key = (self.key(group), done.request);
        let Some(job) = self.servers[place(node)]
            .process
            .as_mut()
            .and_then(|process| process.submitted.remove(&key))
        else {
            return;
        };
        if done
            .failure
            .is_some_and(|failure| !matches!(failure, Failure::NotDone | Failure::Unknown))
        {
            self.note_refusal(job.client);
        }
        let response = self.encode(node, &job, done.response);
        let executed = job.query.filter(|_| done.failure.is_none());
        if let Some(number) = executed
            && let Some(RemoteFault::SlowQuery(takes)) = self.calls[&number].fault
        {
            let until = now + takes;
            self.check_execution(node, number);
            self.note(format!(
                "node {node} executes call {number} for {} ms",
                takes.0 / 1_000_000
            ));
            self.run.cluster.hangs(node).group_calls = Some((group, until));
            self.faults.quiet_at = self.faults.quiet_at.max(until);
            self.process(node).slow_queries.push(SlowQuery {
                job,
                until,
                response,
            });
        } else {
            self.process(node)
                .port
                .handle(now, PortInput::Done(job.work.id(), response));
        }
    }

    /// Encodes a reply with the padding of its client, and notes its size.
    fn encode(
        &mut self,
        node: NodeId,
        job: &Job,
        response: Response<Witnessed<ErasedReply>>,
    ) -> Response {
        let client = &self.clients[job.client];
        let is_padded = job
            .query
            .is_some_and(|number| self.calls[&number].began < client.padded_until);
        let padding_bytes = if is_padded { client.padding_bytes } else { 0 };
        let mut size = Some(0);
        let response = response.encode_with(|reply| {
            size = None;
            encode_padded(reply, padding_bytes).inspect(|bytes| size = Some(bytes.len()))
        });
        let process = self.process(node);
        match size {
            Some(bytes) if job.query.is_some() => {
                process.reply_bytes_max = process.reply_bytes_max.max(bytes)
            }
            Some(bytes) => process.command_reply_bytes += bytes,
            // The port refuses all further commands.
            None => self
                .clients
                .iter_mut()
                .for_each(|client| client.refused = NEVER),
        }
        response
    }

    fn note_refusal(&mut self, client: usize) {
        self.clients[client].refused = self.clients[client].refused.max(self.now());
    }

    pub(super) fn process(&mut self, node: NodeId) -> &mut PortProcess {
        self.servers[place(node)]
            .process
            .as_mut()
            .expect("the port runs")
    }
}
