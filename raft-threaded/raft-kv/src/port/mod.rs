//! The port for RESP clients, which runs on the driving thread.
//!
//! Read first: the implementation of `Front` below. A command passes `accept`, `clients`, `intake`
//! and `dispatch`. Then `local` executes it, or it goes to the replica by way of `quota`, `routines`
//! and `timekeeper`. `replies` returns its result.

mod accept;
mod clients;
pub(crate) mod commands;
pub(crate) mod connection;
mod dispatch;
mod due_connections;
mod errors;
mod excess;
mod intake;
mod limits;
mod local;
mod notes;
mod options;
mod quota;
mod replies;
mod reserve;
mod revocation;
mod routines;
mod timekeeper;
mod turn_budget;
mod watches;

use std::io;
use std::task::Waker;

use bytes::Bytes;
use mio::event::Event;
use mio::{Interest, Registry};
use raft_core::record::Note;
use raft_core::replica::Replica;
use raft_core::{Member, Outcome, RequestId, Span, Time};
use raft_threaded::front::{AdminOutcome, Answer, Front, FrontStatus, Peers, Request, RequestIds};
use raft_threaded::net::{Acceptor, Listener};
use raft_threaded::os::clock;
use raft_threaded::{ClientError, Password, ServerStatus};
use tracing::info;

use self::accept::{LISTENER, Listening};
use self::clients::Clients;
use self::commands::info::Facts;
use self::commands::wait::Progress;
use self::connection::Connection;
use self::connection::access::Access;
use self::connection::logged_reads::Effect;
use self::connection::slowlog::SlowLog;
use self::dispatch::About;
use self::errors::refuse_with;
use self::intake::Intake;
pub use self::options::ClientLimits;
use self::quota::Quota;
use self::replies::Pending;
use self::routines::{Routines, View};
use self::timekeeper::Timekeeper;
use self::watches::Watches;
use crate::resp::Reply;
use crate::store::{KvReply, KvStore};

type Requests = Vec<(RequestId, Request<KvStore>)>;
type GetStatus<'a> = &'a dyn Fn() -> ServerStatus;

/// The error for a client above the limit; the connection then closes.
pub(super) const FULL: &str = "ERR max number of clients reached";

/// The port for Redis clients. It passes each step of a turn to the parts that have work in it.
#[derive(Debug)]
pub(super) struct RespFront {
    listening: Listening,
    clients: Clients,
    intake: Intake,
    pending: Pending,
    watches: Watches,
    routines: Routines,
    quota: Quota,
    /// Absent only in tests without a cluster.
    timekeeper: Option<Timekeeper>,
    /// The memory of all clients from which the process is short of it, even without data.
    ceiling_bytes: u64,
    /// The enabled version of the commands, as of the last round.
    agreed_version: u32,
    slow: SlowLog,
    facts: Facts,
}

impl RespFront {
    pub(super) fn new(
        listener: Listener,
        access: Access,
        clients_max: usize,
        limits: &ClientLimits,
        (request_timeout, segment_bytes): (Span, u64),
    ) -> Self {
        let port = listener.local_addr().map_or(0, |address| address.port());
        let now = clock::now();
        Self {
            listening: Listening::new(listener, now),
            clients: Clients::new(access, clients_max, limits.memory_bytes_max, now),
            intake: Intake::new(),
            pending: Pending::default(),
            watches: Watches::default(),
            routines: Routines::new(
                limits.scripts.clone(),
                request_timeout,
                limits.memory_bytes_max,
            ),
            quota: Quota::new(
                limits.quota_bytes,
                limits.memory_bytes_max as u64,
                segment_bytes,
            ),
            timekeeper: Some(Timekeeper::new(request_timeout)),
            ceiling_bytes: excess::ceiling_bytes(limits.quota_bytes),
            agreed_version: 0,
            slow: SlowLog::new(Span::from(limits.slow), now),
            facts: Facts::new(port),
        }
    }
}

impl Front<KvStore> for RespFront {
    fn password(&self) -> Option<&Password> {
        self.clients.access.password.as_ref()
    }

    fn start(&mut self, registry: &Registry, acceptor: Acceptor, waker: &Waker) -> io::Result<()> {
        self.clients.acceptor = acceptor;
        self.routines.start(waker)?;
        registry.register(&mut *self.listening.listener, LISTENER, Interest::READABLE)
    }

    fn on_ready(&mut self, event: &Event, registry: &Registry) {
        if event.token() == LISTENER {
            self.listening.on_ready(&mut self.clients, registry);
        } else {
            self.clients.on_ready(event);
        }
    }

    fn take_requests(
        &mut self,
        ids: &mut RequestIds,
        store: Option<&KvStore>,
        status: GetStatus<'_>,
        requests: &mut Requests,
    ) {
        self.clients.due.now = clock::now();
        self.slow.now = self.clients.due.now;
        self.listening
            .end_wait_for_leader(self.clients.due.now, status);
        self.clients.check_passwords();
        self.clients.look_at_replied();
        self.serve_ready(ids, status, requests);
        if let Some(store) = store {
            watches::renew_in_transactions(requests, store);
        }
        self.quota
            .admit(requests, store, status, self.clients.due.now);
        self.refuse_overtaking_writes(requests);
        if !self.routines.is_idle() {
            self.routines
                .take_requests(ids, requests, self.clients.due.now);
            self.quota.count_routines(requests, store);
            self.complete_routines();
        }
        if let Some(timekeeper) = &mut self.timekeeper {
            // The process may have been paused since the turn began, and the requests sent meanwhile.
            for (request, error) in timekeeper.pass(ids, requests, clock::now()) {
                self.answer(request, Err(error));
            }
        }
    }

    fn receive(&mut self, from: Member, message: Bytes) {
        if message.first() == Some(&quota::MESSAGE) {
            self.quota.receive(from, &message, clock::now());
        } else {
            self.routines.receive(from, &message, clock::now());
        }
    }

    fn holds_writes(&self) -> bool {
        self.routines.holds_writes()
    }

    fn client_of(&self, request: RequestId) -> Option<String> {
        let asked = self.pending.asked.get(request)?;
        Some(self.clients.connections.get(&asked.token)?.client())
    }

    fn status(&self) -> FrontStatus {
        let [client_memory_bytes, client_memory_limit_bytes] = self.clients.due.budget.in_use();
        let [data_bytes, data_limit_bytes] = self.quota.usage();
        FrontStatus {
            clients: self.clients.count() as u64,
            refused_clients: Some(self.clients.refused),
            refuses_clients: self.clients.refuses(),
            commands: self.intake.commands,
            client_memory_bytes: Some(client_memory_bytes),
            client_memory_limit_bytes: Some(client_memory_limit_bytes),
            items: Some(self.facts.keys as u64),
            data_bytes: Some(data_bytes),
            data_limit_bytes: Some(data_limit_bytes).filter(|limit| *limit < u64::MAX),
            no_room: self.quota.shortage(),
            less_room: self.quota.lone_shortage(),
        }
    }

    fn has_notes(&self) -> bool {
        !self.clients.notes.is_empty()
    }

    fn take_notes(&mut self) -> Vec<Note> {
        self.clients.notes.take()
    }

    fn has_input(&self) -> bool {
        !self.clients.due.ready.is_empty() || !self.clients.due.ready_reserved.is_empty()
    }

    fn has_work(&self) -> bool {
        self.has_input()
            || self.routines.has_work()
            || self.quota.has_waiting()
            || self.timekeeper.as_ref().is_some_and(Timekeeper::has_work)
    }

    fn answer(&mut self, request: RequestId, result: Result<Answer<KvReply>, ClientError>) {
        self.quota.answered(request);
        if let Some(timekeeper) = &mut self.timekeeper {
            timekeeper.answered(request, result.is_ok());
        }
        let Some(result) = self.routines.reply(request, result) else {
            return;
        };
        let about = || self.pending.asked.get(request).map(|asked| asked.about);
        if matches!(result, Ok(Answer::Admin(_))) && matches!(about(), Some(About::Agreement)) {
            return self
                .pending
                .agreements
                .push((request, About::Agreement.reply(result)));
        }
        if let Ok(Answer::Admin(AdminOutcome::Node(Outcome::Alone { .. }))) = result
            && let Some(about) = about()
        {
            return self.pending.solos.push((request, about.reply(result)));
        }
        let effect = result.as_ref().map_or_else(Effect::of, |_| Effect::Done);
        self.deliver(request, effect, |asked| asked.about.reply(result));
    }

    fn refuse_change(&mut self, request: RequestId, error: ClientError, explained: &str) {
        let reply = |_| refuse_with(&error, explained);
        self.deliver(request, Effect::of(&error), reply);
    }

    fn settled(&mut self, replica: &Replica<KvStore>, peers: &mut dyn Peers) {
        let status = replica.status();
        self.clients.note_cluster(replica.identity().cluster);
        for (request, reply) in core::mem::take(&mut self.pending.solos) {
            self.deliver(request, Effect::Done, |_| reply);
        }
        let version = replica.agreed_versions().commands;
        if core::mem::replace(&mut self.agreed_version, version) != version {
            info!(version, "this version of the commands is enabled");
        }
        self.slow.report(&status);
        if let Some(timekeeper) = &mut self.timekeeper {
            timekeeper.settled(replica, &status, peers, clock::now());
        }
        self.quota
            .settled(replica, &status, peers, self.clients.due.now);
        for (request, error) in core::mem::take(&mut self.quota.refused) {
            self.deliver(request, Effect::None, |asked| {
                let earlier = asked.about.earlier_reply(replica);
                earlier.unwrap_or_else(|| Reply::Error(error.to_string()))
            });
        }
        for (request, success) in core::mem::take(&mut self.pending.agreements) {
            let reply = dispatch::agreement_reply(replica, success);
            self.deliver(request, Effect::Done, |_| reply);
        }
        let store = replica.unchecked_machine();
        self.facts.look_at(store);
        self.watches
            .settled(store, status.last.index, &mut self.clients);
        if !self.routines.is_idle() {
            let view = View::of(replica, self.quota.room(), clock::now());
            self.routines.settled(&view, peers);
            self.complete_routines();
        }
        if self.clients.waits.is_empty() {
            return;
        }
        let connections = &self.clients.connections;
        let is_gone = |token| connections.get(&token).is_none_or(Connection::is_gone);
        let progress = Progress::of(&status);
        let over = self.clients.waits.over(clock::now(), &progress, is_gone);
        for (token, slot, found) in over {
            self.complete(token, slot, Reply::number(found), Effect::Done);
        }
    }

    fn next_deadline(&self) -> Option<Time> {
        let deadlines = [
            self.listening.leader_wait_until,
            self.clients.next_deadline(),
            self.routines.next_deadline(),
            self.quota.next_deadline(),
            self.timekeeper.as_ref().and_then(Timekeeper::next_deadline),
        ];
        deadlines.into_iter().flatten().min()
    }

    fn flush(&mut self, registry: &Registry) -> bool {
        self.intake.renew();
        self.clients.evict_idle(registry);
        self.listening.accept_remaining(&mut self.clients, registry);
        if self.clients.due.budget.is_due(self.clients.due.now) {
            self.end_excessive(registry);
        }
        self.clients.write(registry)
    }
}

#[cfg(test)]
mod tests;

#[cfg(test)]
mod random_tests;

#[cfg(test)]
mod turn_tests;
