//! Clients with sessions (dissertation §6.3). They number their commands, and send a command again, to any node,
//! until they receive a reply.
//!
//! Invariant: a client's behaviour depends only on the seed, the request's number and the replies that it received.

use std::collections::BTreeMap;

use raft_core::collections::IdMap;
use raft_core::replica::{ClientSession, Sequence, Serial};
use raft_core::{NodeId, RequestId, Span};

use super::agenda::Act;
use super::run::Run;
use crate::draw::Draw;
use crate::events::step::Repeat;
use crate::workload::Request;
use crate::workload::machine::{Machine, OpId};
use crate::world::{Cluster, Heard};

/// Repeated requests are numbered from here on, above all requests of a plan.
pub(crate) const AGAIN: OpId = 1 << 40;
/// The random streams of clients: one for each request number.
const CHANCE: u64 = 1 << 48;
/// The number of attempts for a command. The client then gives it up.
const ATTEMPTS_MAX: u32 = 6;

/// All clients that may have a session.
#[derive(Debug, Default)]
pub(super) struct Clients {
    seed: u64,
    clients: Vec<Client>,
    /// Commands without a reply, by their first request number.
    open: IdMap<OpId, Open>,
    /// The first request number of each sent request.
    sent: BTreeMap<OpId, OpId>,
    /// The same for all repetitions, also after their commands were closed.
    pub(super) repeated: BTreeMap<OpId, OpId>,
    last: OpId,
    /// Sessions that ended although their clients still used them.
    pub(super) ended: u64,
}

#[derive(Clone, Debug, Default)]
struct Client {
    /// The client's last request for a session.
    registers: Option<OpId>,
    /// The client's state of the registered session.
    account: Option<ClientSession>,
}

#[derive(Debug)]
struct Open {
    client: usize,
    sequence: Sequence,
    sent_as: Vec<OpId>,
}

impl Clients {
    pub(super) fn new(seed: u64, clients: u64) -> Self {
        let clients = usize::try_from(clients).unwrap_or(0);
        Self {
            seed,
            clients: vec![Client::default(); clients],
            last: AGAIN,
            ..Self::default()
        }
    }

    /// Returns the client of a command, or `None` for a command without a session, which is sent only once.
    fn client_of(&self, op: OpId) -> Option<usize> {
        let clients = self.clients.len() as u64;
        if clients == 0 {
            return None;
        }
        let drawn = self.draw(op).below(2 * clients);
        usize::try_from(drawn).ok().filter(|_| drawn < clients)
    }

    fn draw(&self, op: OpId) -> Draw {
        Draw::new(self.seed, CHANCE | op)
    }

    fn next(&mut self) -> OpId {
        self.last += 1;
        self.last
    }

    /// Starts a command in the client's session. Returns false if it has none.
    fn begin<S: Machine>(&mut self, op: OpId, client: usize, cluster: &Cluster<S>) -> bool {
        let holder = &mut self.clients[client];
        if holder.account.is_none() {
            let session = holder
                .registers
                .and_then(|asked| cluster.session(RequestId(asked)));
            holder.account = session.map(ClientSession::new);
        }
        let serial = holder.account.as_mut().and_then(ClientSession::begin);
        let Some(Serial { sequence, .. }) = serial else {
            return false;
        };
        let open = Open {
            client,
            sequence,
            sent_as: Vec::new(),
        };
        self.open.insert(op, open);
        true
    }

    /// Returns the next attempt for a command, or `None` if its client has given it up.
    fn attempt(&mut self, first: OpId) -> Option<(OpId, Repeat)> {
        let open = self.open.get(&first)?;
        if open.sent_as.len() >= ATTEMPTS_MAX as usize {
            self.close(first);
            return None;
        }
        let number = if open.sent_as.is_empty() {
            first
        } else {
            let number = self.next();
            self.repeated.insert(number, first);
            number
        };
        let open = self.open.get_mut(&first)?;
        let client = &self.clients[open.client];
        let serial = client.account.as_ref()?.again(open.sequence)?;
        open.sent_as.push(number);
        let repeat = Repeat {
            command: first,
            registers: client.registers?,
            sequence: serial.sequence,
            lowest: serial.lowest,
        };
        self.sent.insert(number, first);
        Some((number, repeat))
    }

    /// Closes a command that was answered or given up.
    fn close(&mut self, first: OpId) {
        let Some(open) = self.open.remove(&first) else {
            return;
        };
        for number in open.sent_as {
            self.sent.remove(&number);
        }
        if let Some(account) = &mut self.clients[open.client].account {
            account.answered(open.sequence);
        }
    }

    /// Drops a session that has ended, with its open commands.
    fn expire(&mut self, client: usize) {
        let of_client = self.open.iter().filter(|(_, open)| open.client == client);
        for first in of_client.map(|(first, _)| *first).collect::<Vec<_>>() {
            self.close(first);
        }
        self.ended += 1;
        self.clients[client] = Client::default();
    }

    /// Passes a reply to its client. Some replies are lost on the way.
    fn hear(&mut self, op: OpId, heard: Heard) {
        let Some(first) = self.sent.get(&op).copied() else {
            return;
        };
        let lost = self.draw(op).percent(30);
        match heard {
            Heard::Nothing => {}
            Heard::Answer if lost => {}
            Heard::Answer => self.close(first),
            Heard::SessionEnded => {
                if let Some(client) = self.open.get(&first).map(|open| open.client) {
                    self.expire(client);
                }
            }
        }
    }
}

impl<S: Machine + 'static> Run<S> {
    /// Proposes a command in its client's session, or without one if it has none.
    pub(super) fn propose(&mut self, node: NodeId, op: OpId, command: S::Command) {
        let world = &self.cluster.world;
        // Among many groups only the first has sessions, and only during the faults: their repetitions are requests.
        let has_sessions =
            !world.is_hosted() || (world.group.id.0 == 0 && world.now.0 < self.plan.time.0);
        let client = self.clients.client_of(op).filter(|_| has_sessions);
        if client.is_some_and(|client| self.clients.begin(op, client, &self.cluster)) {
            self.send(node, op, command);
            return;
        }
        if let Some(client) = client {
            self.register(node, op, client);
        }
        self.cluster.propose_as(op, node, command);
    }

    /// Registers a session for a client without one. Sometimes repeats a request that was not answered.
    fn register(&mut self, node: NodeId, op: OpId, client: usize) {
        let holder = &self.clients.clients[client];
        let patient = holder.registers.is_some() && !self.clients.draw(op).percent(20);
        if holder.account.is_some() || patient {
            return;
        }
        let number = self.clients.next();
        self.clients.clients[client].registers = Some(number);
        self.cluster.register_as(number, node);
    }

    fn send(&mut self, node: NodeId, first: OpId, command: S::Command) {
        let Some((number, repeat)) = self.clients.attempt(first) else {
            return;
        };
        self.cluster.resend(number, node, repeat, command);
        let patience = self.plan.options.request_timeout.0;
        let waits = [1_000_000, 30_000_000, patience / 2, 2 * patience];
        let wait = Span(self.clients.draw(number).pick(&waits));
        self.after(wait, Act::Again(first));
    }

    /// Sends an unanswered command again, to a random node.
    pub(super) fn send_again(&mut self, first: OpId) {
        let Some(open) = self.clients.open.get(&first) else {
            return;
        };
        let last = open.sent_as.last().copied().unwrap_or(first);
        let mut draw = self.clients.draw(last);
        let node = NodeId(draw.number() % self.plan.servers() + 1);
        if self.cluster.is_running(node) && !self.cluster.is_paused(node) {
            if let Some(Request::Command(command)) =
                self.cluster.world.group.requester.request(first)
            {
                self.send(node, first, command);
            }
        } else {
            // The node is unavailable, so another one is tried soon.
            self.after(self.plan.options.election_timeout, Act::Again(first));
        }
    }

    /// Passes new replies to the clients.
    pub(super) fn hear(&mut self) {
        for (op, heard) in core::mem::take(&mut self.cluster.heard) {
            self.clients.hear(op, heard);
        }
    }
}
