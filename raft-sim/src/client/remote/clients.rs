//! The driver of the simulated clients.
//!
//! Invariant: it does no more than the contract of [`raft_core::remote`] asks, so a missing output or deadline stops a call.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::task::Waker;

use raft_core::collections::IdMap;
use raft_core::remote::{
    Backup, Client, ClientInput, ClientOptions, ClientOutput, LinkError, LinkId, Reply, Subscriber,
    TaskError,
};
use raft_core::{ClusterId, GroupId, Index, NodeId, RequestId, Span, Time};

use super::call::{Call, Kind, Read, Value, decode_padded};
use super::link::{FarEnd, Link, NEVER, Stream};
use super::ports::{address_of, applied_in};
use super::site::RemoteSite;
use crate::client::fault::RemoteFault;
use crate::client::site::WAY;

/// The rate of a slow link, in bytes per second.
const SLOW_RATE: u64 = 100_000;

pub(super) struct ClientProcess {
    pub(super) client: Client,
    /// The call of each request.
    calls: IdMap<RequestId, usize>,
    pub(super) follows_recovery: bool,
    /// The first cluster that has served it, for each group.
    pub(super) homes: IdMap<Option<GroupId>, ClusterId>,
    /// Whether it may have met a cluster that was replaced, and stays with that one.
    pub(super) is_stranded: bool,
    /// The rate of its links, in bytes per second.
    rate: u64,
    pub(super) slow_until: Time,
    /// The padding of the replies to its queries, and the time from which new queries have none.
    pub(super) padding_bytes: usize,
    pub(super) padded_until: Time,
    /// The node to which it has written last.
    pub(super) node: NodeId,
    /// The time until which it can open no connection to each node.
    pub(super) blocked_until: BTreeMap<NodeId, Time>,
    /// The last time at which a link of it was broken or stalled.
    pub(super) disconnected: Time,
    /// The last time at which a call of it had a reason to fail before its timeout.
    pub(super) refused: Time,
    /// The task that runs its process, if that may crash.
    pub(super) task: Option<Waker>,
    /// Whether it has ever had such a task.
    pub(super) may_crash: bool,
    pub(super) has_crashed: bool,
    /// The last group in which a command of it has set a deadline, such as that of a lease.
    pub(super) deadline_group: Option<GroupId>,
    /// The end of its pause, or the start of its successor.
    pub(super) stopped_until: Time,
}

impl ClientProcess {
    pub(super) fn next_deadline(&self) -> Option<Time> {
        self.client.next_deadline().filter(|_| !self.has_crashed)
    }

    pub(super) fn rate(&self, now: Time) -> u64 {
        if now < self.slow_until {
            SLOW_RATE
        } else {
            self.rate
        }
    }
}

impl RemoteSite {
    pub(super) fn add_client(&mut self) -> usize {
        let follows_recovery = self.faults.clients_follow_recovery;
        let mut nodes = self.run.cluster.nodes();
        nodes.rotate_left(self.settings.pick(&[0, 0, 1, 2]));
        let mut options = ClientOptions::new(nodes.iter().copied().map(address_of));
        options.follows_members = self.settings.percent(80);
        options.spreads_groups = self.settings.percent(50);
        options.follows_recovery = follows_recovery;
        self.clients.push(ClientProcess {
            client: Client::new(options, self.settings.number()).expect("the options are valid"),
            calls: IdMap::new(),
            follows_recovery,
            homes: IdMap::new(),
            is_stranded: false,
            rate: self.settings.pick(&[10_000_000, 1_000_000_000]),
            slow_until: Time(0),
            padding_bytes: 0,
            padded_until: Time(0),
            node: nodes[0],
            blocked_until: BTreeMap::new(),
            disconnected: Time(0),
            refused: Time(0),
            task: None,
            may_crash: false,
            has_crashed: false,
            deadline_group: None,
            stopped_until: Time(0),
        });
        self.clients.len() - 1
    }

    pub(super) fn close_client(&mut self, client: usize) {
        self.clients[client].refused = NEVER;
        self.clients[client].client.close();
    }

    pub(super) fn begin_call(
        &mut self,
        number: usize,
        client: usize,
        group: Option<GroupId>,
        kind: Kind,
        timeout: Span,
        fault: Option<RemoteFault>,
    ) {
        if matches!(kind, Kind::Query(Read::Stale, _)) {
            self.divert(client);
        }
        self.continue_upgrade(1);
        let began = self.now();
        let sent = began + self.outages.delay(began).min(Span(timeout.0 / 2));
        let mut call = Call {
            number,
            client,
            group,
            kind,
            began,
            timeout,
            fault: None,
            disturbs_until: None,
            is_abandoned: false,
            floor: Index(0),
            applied: None,
            hindered: sent,
            waker: None,
            outcome: None,
        };
        let options = &self.run.cluster.world.setup.options;
        call.fault = fault.filter(|fault| self.faults.schedule(fault, &call, options));
        self.calls.insert(number, call);
        self.open.insert(number);
        self.paused.insert((sent, number));
        self.announce(number);
        // A destructor or another task may still have the client.
        if self.clients[client].has_crashed {
            self.abandon_calls(client);
        }
    }

    /// Ends the calls of a client that has crashed.
    pub(super) fn abandon_calls(&mut self, client: usize) {
        self.clients[client].refused = NEVER;
        self.paused
            .retain(|(_, number)| self.calls[number].client != client);
        for number in Vec::from_iter(
            self.open
                .iter()
                .copied()
                .filter(|number| self.calls[number].client == client),
        ) {
            self.calls
                .entry(number)
                .and_modify(|call| call.is_abandoned = true);
            self.request_ended(
                number,
                Err(TaskError::Unknown("the client has crashed".into())),
            );
        }
    }

    pub(super) fn wake(&mut self, waker: Waker) {
        self.has_woken = true;
        waker.wake();
    }

    /// Starts the requests of the calls whose time has come.
    pub(super) fn resume_calls(&mut self) {
        let now = self.now();
        while self.paused.first().is_some_and(|(due, _)| *due <= now)
            && let Some((_, number)) = self.paused.pop_first()
        {
            let call = &self.calls[&number];
            let process = &mut self.clients[call.client];
            let request = process.client.ask(
                now,
                call.group,
                call.task(&self.queries),
                (call.began + call.timeout).max(now) - now,
            );
            process.calls.insert(request, number);
        }
    }

    /// Gives a client its inputs, and carries out its outputs. Returns whether there were any.
    pub(super) fn drive_client(&mut self, client: usize) -> bool {
        let now = self.now();
        let has_input = self.move_client_bytes(client);
        let process = &mut self.clients[client];
        if !has_input && process.next_deadline().is_none_or(|due| due > now) {
            return false;
        }
        let mut outputs = Vec::new();
        process.client.handle(now, ClientInput::Tick);
        process.client.drain(&mut outputs);
        for output in outputs {
            match output {
                ClientOutput::Connect(near, address) => self.connect(client, near, &address),
                ClientOutput::Write(near) => {
                    self.with_near(client, near, |link| link.up.is_writing = true)
                }
                ClientOutput::Close(near) => self.with_near(client, near, |link| link.near = None),
                ClientOutput::Done(request, result) => {
                    let number = self.clients[client]
                        .calls
                        .remove(&request)
                        .expect("a request ends once");
                    self.request_ended(number, result);
                }
                _ => unreachable!("the simulator does not handle this output"),
            }
        }
        true
    }

    /// Reads and writes on the links of a client. Returns whether anything has happened.
    fn move_client_bytes(&mut self, client: usize) -> bool {
        let now = self.now();
        let process = &mut self.clients[client];
        let mut has_input = false;
        for link in self.links.iter_mut().filter(|link| link.client == client) {
            let Some(near) = link.near else { continue };
            while let Some(bytes) = link.down.read(now, usize::MAX) {
                process
                    .client
                    .handle(now, ClientInput::Received(near, &bytes));
                has_input = true;
            }
            if let count @ 1.. = link.up.write(
                now,
                process.client.unsent(near),
                process.rate(now),
                &mut self.draw,
            ) {
                process
                    .client
                    .handle(now, ClientInput::Written(near, count));
                process.node = link.node;
                has_input = true;
            }
            if link.far == FarEnd::Closed && link.down.is_empty() {
                process
                    .client
                    .handle(now, ClientInput::Closed(near, LinkError::Ended));
                link.near = None;
                has_input = true;
            }
        }
        has_input
    }

    fn connect(&mut self, client: usize, near: LinkId, address: &str) {
        let node = self
            .run
            .cluster
            .world
            .nodes()
            .find(|node| address_of(*node) == address);
        let node = node.expect("a client uses only addresses that it was told");
        let blocked_until = self.clients[client]
            .blocked_until
            .get(&node)
            .copied()
            .unwrap_or_default();
        let far = FarEnd::Opening(blocked_until.max(self.now()) + WAY);
        self.links.push(Link {
            client,
            node,
            near: Some(near),
            far,
            up: Stream::default(),
            down: Stream::default(),
        });
    }

    fn with_near(&mut self, client: usize, near: LinkId, change: impl FnMut(&mut Link)) {
        self.links
            .iter_mut()
            .filter(|link| link.client == client && link.near == Some(near))
            .for_each(change);
    }

    fn request_ended(&mut self, number: usize, result: Result<Reply, TaskError>) {
        let now = self.now();
        let call = self
            .calls
            .get_mut(&number)
            .expect("calls are never removed");
        let has_reply = result.is_ok();
        let result = match result.and_then(|reply| call.advance(now, reply)) {
            Ok(ControlFlow::Continue(pause)) => {
                self.paused.insert((now + pause, number));
                return;
            }
            Ok(ControlFlow::Break(value)) => Ok(value),
            Err(error) => Err(error),
        };
        call.outcome = Some((now, result.clone()));
        call.waker
            .take()
            .into_iter()
            .for_each(|waker| self.wake(waker));
        self.open.remove(&number);
        self.check_result(number, &result);
        self.strike_holder(number);
        // A reply that the program cannot read is a cause.
        if result.is_ok() || !has_reply {
            self.check_cause(number, &result);
        }
    }
}

impl Call {
    /// Takes the reply to its last request. Returns its result, or the pause before its next request.
    fn advance(
        &mut self,
        now: Time,
        mut reply: Reply,
    ) -> Result<ControlFlow<Value, Span>, TaskError> {
        let decode = |reply: Reply| reply.decode_with(decode_padded);
        Ok(ControlFlow::Break(match &mut self.kind {
            Kind::Command(_) | Kind::Query(Read::Linearizable, _) => {
                Value::Reply(decode(reply)?, None)
            }
            Kind::Query(Read::Stale, _) => {
                let age = reply.take_value()?;
                Value::Stale(decode(reply)?, age)
            }
            Kind::Query(Read::WithPosition, _) => {
                let position = reply.take_value()?;
                Value::Reply(decode(reply)?, Some(position))
            }
            Kind::Position => Value::Position(reply.take_value()?),
            Kind::Events(after, filter) => {
                Value::Events(Subscriber::new(*after, filter.clone()).advance(reply)?)
            }
            Kind::Backup(_, Some((_, backup))) => {
                return Ok(backup.advance(now, reply)?.map_break(Value::Snapshot));
            }
            Kind::Backup(node, state) => {
                let position = reply.take_value()?;
                *state = Some((
                    position,
                    Backup::new(*node, position, self.began + self.timeout, applied_in),
                ));
                return Ok(ControlFlow::Continue(Span(0)));
            }
        }))
    }
}
