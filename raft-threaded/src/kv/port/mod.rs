//! The server for RESP clients, which runs in the replica thread.

mod accept;
pub(crate) mod commands;
pub(crate) mod connection;
mod dispatch;
mod due_connections;
mod errors;
mod excess;
mod intake;
mod limits;
mod notes;
mod options;
mod programs;
mod quota;
mod reserve;
mod revocation;
mod timekeeper;
mod turn_budget;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;

use bytes::Bytes;
use mio::event::Event;
use mio::{Interest, Registry, Token};
use raft_core::record::{Kind, Note};
use raft_core::replica::Replica;
use raft_core::{ClusterId, Index, Member, Outcome, RequestId, Span, Time};
use tracing::info;

use self::commands::info::Facts;
use self::commands::wait::{Progress, Waits};
use self::commands::{NodeView, client};
use self::connection::access::Access;
use self::connection::logged_reads::Effect;
use self::connection::slowlog::SlowLog;
use self::connection::{Connection, Slot, Waiting};
use self::dispatch::{About, Asked, log_flush};
use self::due_connections::Due;
use self::errors::refuse_with;
use self::notes::{Notes, Subject};
pub use self::options::ClientLimits;
use self::programs::{Programs, View};
use self::quota::Quota;
use self::reserve::{Place, SILENT_GRACE};
use self::revocation::PasswordCheck;
use self::timekeeper::Timekeeper;
use self::turn_budget::{TIME_MAX, TurnBudget};
use crate::base::clock::{self, span};
use crate::base::inbox::Wakeup;
use crate::base::log_limit::LogLimit;
use crate::base::request_map::RequestMap;
use crate::kv::parse::{Item, Local, Parsed, Program};
use crate::kv::resp::Reply;
use crate::kv::store::{KvCommand, KvReply, KvStore, Step};
use crate::net::listener::Listener;
use crate::net::security::Security;
use crate::runtime::front::{FRONT_TOKENS, Front, Peers, Served};
use crate::runtime::request::{AdminOutcome, Answer, Request, RequestIds};
use crate::types::error::ClientError;
use crate::types::status::ServerStatus;

type Connections = BTreeMap<Token, Connection>;
type Requests = Vec<(RequestId, Request<KvStore>)>;
type GetStatus<'a> = &'a dyn Fn() -> ServerStatus;

const LISTENER: Token = Token(FRONT_TOKENS);
/// The size of the read buffer.
const READ_BYTES: usize = 64 << 10;
/// The most watched keys whose versions are renewed regularly. That takes a few milliseconds.
const RENEWED_MAX: usize = 32_768;

/// The error for a client above the limit; the connection then closes.
pub(super) const FULL: &str = "ERR max number of clients reached";

/// The maximum time after the start during which clients wait for the node to find a leader. Otherwise they would
/// receive errors as if the whole cluster were down. A single node elects itself within half a second.
const LEADER_WAIT_MAX: Span = Span::from_millis(1_000);

/// Renews the versions in transactions, so that only the writes still in the log can conflict.
fn renew_watched(requests: &mut Requests, store: &KvStore) {
    for (_, request) in requests {
        if let Request::Propose(KvCommand::All { watched, .. }) = request {
            store.renew(&mut watched.0);
        }
    }
}

/// The listener and all connections of clients.
#[derive(Debug)]
pub(super) struct RespFront {
    listener: Listener,
    security: Security,
    access: Access,
    password_check: PasswordCheck,
    clients_max: usize,
    /// Clients may be waiting to be accepted: the last attempt ended early, or clients were held back after the start.
    accept_again: bool,
    /// Whether the failure is logged already.
    accept_failed: bool,
    /// The number of clients above the limit.
    refused: u64,
    /// Until when further ones are not logged.
    refused_quietly: Time,
    /// Which refused requests were logged.
    refusals: LogLimit,
    /// The end of the initial wait for a leader.
    leader_wait_until: Option<Time>,
    connections: Connections,
    /// Those of them in reserved places.
    reserve: Vec<Token>,
    last_token: usize,
    /// The tokens of ended connections that the next turn of the tokens leaves out.
    skipped_tokens: BTreeSet<Token>,
    /// The id of the newest connection. Unlike tokens, ids never repeat.
    last_id: u64,
    asked: RequestMap<Asked>,
    /// Whether a write has failed since the last turn, so that later ones have to be refused.
    has_stopped_writes: bool,
    waits: Waits,
    programs: Programs,
    quota: Quota,
    /// Absent only in tests without a cluster.
    timekeeper: Option<Timekeeper>,
    notes: Notes,
    due: Due,
    /// The memory of all clients from which the process is short of it, even without data.
    ceiling_bytes: u64,
    /// The work for input since the last `flush`.
    intake: TurnBudget,
    /// The same for the connections in reserved places.
    reserve_intake: TurnBudget,
    commands: u64,
    /// The last entry that removed all keys, as of the last round.
    removed_all: Index,
    /// The store's round in which the versions of watched keys were last renewed.
    renewal_round: u64,
    /// The end of the log at the start. Entries up to it are replayed.
    replayed: Option<Index>,
    /// Requests for an agreement that have succeeded, until the replica is at hand to tell what was agreed.
    agreements: Vec<(RequestId, Reply)>,
    /// The replies to `RAFT.SOLO`. They wait until the other connections are closed, which tells
    /// their own from those.
    solos: Vec<(RequestId, Reply)>,
    /// The enabled version of the commands, as of the last round.
    agreed_version: u32,
    /// The node's cluster, as of the last round.
    cluster: ClusterId,
    slow: SlowLog,
    facts: Facts,
    /// The read buffer, shared by all connections.
    scratch: Vec<u8>,
}

impl RespFront {
    pub(super) fn new(
        listener: Listener,
        access: Access,
        clients_max: usize,
        limits_of_all: &ClientLimits,
        (request_timeout, segment_bytes): (Span, u64),
    ) -> Self {
        let port = listener.local_addr().map_or(0, |address| address.port());
        let now = clock::now();
        Self {
            facts: Facts::new(port),
            listener,
            security: Security::default(),
            access,
            password_check: PasswordCheck::default(),
            clients_max,
            accept_again: false,
            accept_failed: false,
            refused: 0,
            refused_quietly: now,
            refusals: LogLimit::default(),
            leader_wait_until: Some(now + LEADER_WAIT_MAX),
            connections: BTreeMap::new(),
            reserve: Vec::new(),
            last_token: FRONT_TOKENS,
            skipped_tokens: BTreeSet::new(),
            last_id: 0,
            asked: RequestMap::default(),
            has_stopped_writes: false,
            waits: Waits::default(),
            programs: Programs::new(
                limits_of_all.scripts.clone(),
                request_timeout,
                limits_of_all.memory_bytes_max,
            ),
            quota: Quota::new(
                limits_of_all.quota_bytes,
                limits_of_all.memory_bytes_max as u64,
                segment_bytes,
            ),
            timekeeper: Some(Timekeeper::new(request_timeout)),
            notes: Notes::default(),
            due: Due::new(now, limits_of_all.memory_bytes_max),
            ceiling_bytes: excess::ceiling_bytes(limits_of_all.quota_bytes),
            intake: TurnBudget::default(),
            reserve_intake: TurnBudget::default(),
            slow: SlowLog::new(span(limits_of_all.slow), now),
            scratch: vec![0; READ_BYTES],
            commands: 0,
            removed_all: Index(0),
            renewal_round: 0,
            replayed: None,
            agreements: Vec::new(),
            solos: Vec::new(),
            agreed_version: 0,
            cluster: ClusterId::NONE,
        }
    }

    /// Passes on the reply to a request.
    fn deliver(&mut self, request: RequestId, effect: Effect, reply: impl FnOnce(Asked) -> Reply) {
        let Some(asked) = self.asked.remove(request) else {
            return;
        };
        let token = asked.token;
        let mut reply = reply(asked);
        // A single value shares the memory of the store.
        let is_large = matches!(reply, Reply::Array(_)) && self.check_memory_for(token, &reply);
        let Some(connection) = self.connections.get_mut(&token) else {
            return self.note_undelivered(&reply, asked.about.subject());
        };
        if let About::Watched = asked.about {
            reply = connection.transaction.found(reply);
        }
        if effect != Effect::Done {
            self.has_stopped_writes |= connection.stop_writes(asked.slot, &reply, self.due.now);
        }
        connection.replied(asked.slot, reply, effect, &mut self.slow);
        if is_large {
            // It has to count before the next reply of this turn is checked.
            self.due.note(token, connection);
        }
        self.due.note_replied(token, connection);
    }

    /// Passes on the reply to a program or a wait.
    fn complete(&mut self, token: Token, slot: Slot, reply: Reply, effect: Effect) {
        if reply.has_values() {
            self.check_memory_for(token, &reply);
        }
        if let Some(connection) = self.connections.get_mut(&token) {
            if effect != Effect::Done {
                // No plain write is pending beside a program.
                connection.stop_writes(slot, &reply, self.due.now);
            }
            connection.completed(slot, reply, effect, &mut self.slow);
            self.due.note(token, connection);
        }
    }

    /// Counts the failure of a request whose client has not waited for it. Clients with short timeouts see no other.
    fn note_undelivered(&mut self, reply: &Reply, subject: Subject) {
        if let Reply::Error(error) = reply
            && let Some(event) = notes::of_error(error, subject)
        {
            self.notes.add(self.due.now, event);
        }
    }

    fn complete_programs(&mut self) {
        let mut failures = self.programs.take_failures().into_iter().peekable();
        for (token, slot, reply) in self.programs.take_replies() {
            let mut effect = Effect::Done;
            if failures.next_if_eq(&(token, slot)).is_some() {
                effect = programs::effect_of_failure(&reply);
                match self.connections.get_mut(&token) {
                    Some(connection) => connection.set_failed(slot),
                    None => self.note_undelivered(&reply, Subject::Other),
                }
            }
            self.complete(token, slot, reply, effect);
        }
    }

    /// Renews the versions of up to `keys_max` keys that connections watch.
    fn renew_open_watches(&mut self, store: &KvStore, keys_max: usize) {
        let connections = self.connections.values_mut();
        let watched = connections.flat_map(|connection| connection.transaction.watched_mut());
        store.renew(watched.take(keys_max));
    }

    /// Finds out what connections with new replies can do next.
    fn look_at_replied(&mut self) {
        let mut replied = core::mem::take(&mut self.due.replied);
        for token in replied.drain(..) {
            if let Some(connection) = self.connections.get_mut(&token) {
                connection.replied = false;
                self.due.note(token, connection);
            }
        }
        self.due.replied = replied;
    }

    fn end(&mut self, token: Token, registry: &Registry) {
        self.waits.forget(token);
        if let Some(mut connection) = self.connections.remove(&token) {
            self.notes.collect(self.due.now, connection.events());
            self.due.release(&connection);
            let _ = registry.deregister(connection.end());
            self.reserve.retain(|reserved| *reserved != token);
            self.release_token(token);
            if let Place::Stranger(_) = connection.place {
                self.note_refused();
            }
        }
    }

    /// Executes a command that this node answers alone. Those about several clients are executed here.
    fn answer_here(&mut self, token: Token, local: &Local, status: GetStatus<'_>) -> Reply {
        if let Local::SlowLog(words) = local {
            return self.slow.answer(words);
        }
        if let Local::Client(words) = local
            && let Some((reply, killed)) =
                client::answer(words, token, &mut self.connections, self.due.now)
        {
            for token in killed {
                if let Some(connection) = self.connections.get_mut(&token) {
                    self.due.note(token, connection);
                }
            }
            return reply;
        }
        let may_set_name = matches!(local, Local::Client(_) | Local::Hello(_));
        let node = NodeView {
            access: &self.access,
            cluster: self.cluster,
            refuses_long_name: may_set_name && self.is_short_of_memory(),
            clients: self.clients(),
            commands: self.commands,
            facts: self.facts,
            scripts: self.programs.scripts(),
            max_memory: self.quota.max_memory(),
            refuses_sessions: self.quota.has_too_many_replies(),
            status,
        };
        let connection = self.connections.get_mut(&token);
        // Without a connection, nobody receives the reply.
        connection.map_or(Reply::Null, |connection| {
            commands::answer(local, connection, &node)
        })
    }

    /// Executes a command that is no request to the replica.
    fn work_here(&mut self, token: Token, parsed: Parsed, status: GetStatus<'_>) {
        if let Parsed::Local(local) = &parsed
            && let Some(names) = local.many_command_names()
        {
            if let Some(connection) = self.connections.get_mut(&token) {
                connection.answer_repeating(&commands::describe_named(names));
            }
        } else if let Parsed::Local(local) = &parsed {
            let reply = self.answer_here(token, local, status);
            if let Some(connection) = self.connections.get_mut(&token) {
                connection.answer(reply);
            }
        } else if let Parsed::Wait(wait) = parsed {
            if let Some(connection) = self.connections.get_mut(&token) {
                connection.exempt_from_slowlog();
                let slot = connection.asked(Waiting::Admin);
                self.waits.begin(token, slot, wait);
            }
        } else if let Parsed::Program(program) = parsed {
            self.begin_program(token, program, status);
        }
    }

    fn begin_program(&mut self, token: Token, mut program: Program, status: GetStatus<'_>) {
        let Some(connection) = self.connections.get_mut(&token) else {
            return;
        };
        // The transaction is no longer open if an earlier turn has begun with it.
        if let Program::Batch(batch) = &mut program
            && connection.transaction.is_open()
        {
            match connection.transaction.exec() {
                Ok((watched, _)) => batch.watched = watched,
                Err(error) => return connection.answer(Reply::Error(error)),
            }
            let is_flush =
                |item: &Item| matches!(item, Item::Step(Step::Write(KvCommand::FlushAll)));
            if batch.items.iter().any(is_flush) {
                log_flush(connection);
            }
        }
        let is_answered = self.answer_queued(token, &mut program, status);
        let Some(connection) = self.connections.get_mut(&token) else {
            return;
        };
        if !is_answered {
            connection.held = Some(Parsed::Program(program));
            return;
        }
        if program.has_script() {
            connection.set_subject(Subject::Script);
        }
        let bytes = program.bytes() + connection.last_overhead;
        let slot = connection.asked_program(&program, bytes);
        let reads = connection.reads;
        self.make_room_for_programs();
        self.programs
            .begin((token, slot), program, bytes, reads, self.due.now);
    }

    /// Executes the commands of a transaction that this node answers alone, for the time of a turn. Returns whether none is left.
    fn answer_queued(
        &mut self,
        token: Token,
        program: &mut Program,
        status: GetStatus<'_>,
    ) -> bool {
        let Program::Batch(batch) = program else {
            return true;
        };
        let mut until = None;
        batch.answer(|local| {
            let now = clock::now();
            let has_time = now < *until.get_or_insert(now + TIME_MAX);
            has_time.then(|| self.answer_here(token, local, status))
        })
    }
}

impl Front<KvStore> for RespFront {
    fn secure(&mut self, security: Security) {
        self.security = security;
    }

    fn unused_passwords(&self) -> Box<dyn Fn() -> Option<String> + Send> {
        let password = self.access.password.clone();
        Box::new(move || password.as_ref()?.unused())
    }

    fn register(&mut self, registry: &Registry, wakeup: &Arc<Wakeup>) -> io::Result<()> {
        self.programs.start(wakeup)?;
        registry.register(&mut *self.listener, LISTENER, Interest::READABLE)
    }

    fn on_ready(&mut self, event: &Event, registry: &Registry) {
        let token = event.token();
        if token == LISTENER {
            if self.leader_wait_until.is_none() {
                self.accept(registry);
            }
        } else if let Some(connection) = self.connections.get_mut(&token) {
            if event.is_readable() || event.is_read_closed() {
                connection.mark_readable(event.is_read_closed());
            }
            if event.is_writable() {
                connection.mark_writable();
            }
            self.due.note(token, connection);
        }
    }

    fn take_requests(
        &mut self,
        ids: &mut RequestIds,
        store: Option<&KvStore>,
        status: GetStatus<'_>,
        requests: &mut Requests,
    ) {
        self.due.now = clock::now();
        self.slow.now = self.due.now;
        let is_over = |until| self.due.now >= until || accept::is_in_order(&status());
        if self.leader_wait_until.is_some_and(is_over) {
            self.leader_wait_until = None;
            self.accept_again = true;
        }
        self.check_passwords();
        self.look_at_replied();
        self.serve_ready(ids, status, requests);
        if let Some(store) = store {
            renew_watched(requests, store);
        }
        self.quota.admit(requests, store, status, self.due.now);
        self.refuse_overtaking_writes(requests);
        if !self.programs.is_idle() {
            self.programs.take_requests(ids, requests, self.due.now);
            self.quota.count_programs(requests, store);
            self.complete_programs();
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
            self.programs.receive(from, &message, clock::now());
        }
    }

    fn holds_writes(&self) -> bool {
        self.programs.holds_writes()
    }

    fn client_of(&self, request: RequestId) -> Option<String> {
        let asked = self.asked.get(request)?;
        Some(self.connections.get(&asked.token)?.client())
    }

    fn served(&self) -> Served {
        Served {
            clients: self.clients() as u64,
            commands: self.commands,
            memory: Some(self.due.budget.in_use()),
            keys: Some(self.facts.keys as u64),
            data: Some(self.quota.usage()),
            no_room: self.quota.shortage(),
            less_room: self.quota.lone_shortage(),
            refused: Some(self.refused),
            is_full: self.clients() >= self.clients_max && self.unauthenticated().is_none(),
        }
    }

    fn has_notes(&self) -> bool {
        !self.notes.is_empty()
    }

    fn take_notes(&mut self) -> Vec<Note> {
        self.notes.take()
    }

    fn has_input(&self) -> bool {
        !self.due.ready.is_empty() || !self.due.ready_reserved.is_empty()
    }

    fn has_work(&self) -> bool {
        self.has_input()
            || self.programs.has_work()
            || self.quota.has_waiting()
            || self.timekeeper.as_ref().is_some_and(Timekeeper::has_work)
    }

    fn answer(&mut self, request: RequestId, result: Result<Answer<KvReply>, ClientError>) {
        self.quota.answered(request);
        if let Some(timekeeper) = &mut self.timekeeper {
            timekeeper.answered(request, result.is_ok());
        }
        let Some(result) = self.programs.reply(request, result) else {
            return;
        };
        let about = || self.asked.get(request).map(|asked| asked.about);
        if matches!(result, Ok(Answer::Admin(_))) && matches!(about(), Some(About::Agreement)) {
            return self
                .agreements
                .push((request, About::Agreement.reply(result)));
        }
        if let Ok(Answer::Admin(AdminOutcome::Node(Outcome::Alone { .. }))) = result
            && let Some(about) = about()
        {
            return self.solos.push((request, about.reply(result)));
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
        self.note_cluster(replica.identity().cluster);
        for (request, reply) in core::mem::take(&mut self.solos) {
            self.deliver(request, Effect::Done, |_| reply);
        }
        let version = replica.agreed_version();
        if core::mem::replace(&mut self.agreed_version, version) != version {
            info!(version, "this version of the commands is enabled");
        }
        self.slow.report(&status);
        if let Some(timekeeper) = &mut self.timekeeper {
            timekeeper.settled(replica, &status, peers, clock::now());
        }
        self.quota.settled(replica, &status, peers, self.due.now);
        for (request, error) in core::mem::take(&mut self.quota.refused) {
            self.deliver(request, Effect::None, |asked| {
                let earlier = asked.about.earlier_reply(replica);
                earlier.unwrap_or_else(|| Reply::Error(error.to_string()))
            });
        }
        for (request, success) in core::mem::take(&mut self.agreements) {
            let reply = dispatch::agreement_reply(replica, success);
            self.deliver(request, Effect::Done, |_| reply);
        }
        let replayed = *self.replayed.get_or_insert(status.last.index);
        self.facts.look_at(replica.unchecked_machine());
        let removed_all = replica.unchecked_machine().removed_all();
        if core::mem::replace(&mut self.removed_all, removed_all) != removed_all {
            if removed_all > replayed {
                let Index(entry) = removed_all;
                info!(entry, "FLUSHALL or FLUSHDB removed all keys");
                let text = format!("FLUSHALL or FLUSHDB removed all keys, as entry {entry}");
                self.notes.add(self.due.now, (Kind::Erased, text));
            }
            // This has changed all versions, but keys that did not exist are unchanged.
            self.renew_open_watches(replica.unchecked_machine(), usize::MAX);
        }
        let round = replica.unchecked_machine().renewal_round();
        if core::mem::replace(&mut self.renewal_round, round) != round {
            self.renew_open_watches(replica.unchecked_machine(), RENEWED_MAX);
        }
        if !self.programs.is_idle() {
            let view = View::of(replica, self.quota.room(), clock::now());
            self.programs.settled(&view, peers);
            self.complete_programs();
        }
        if self.waits.is_empty() {
            return;
        }
        let connections = &self.connections;
        let is_gone = |token| connections.get(&token).is_none_or(Connection::is_gone);
        let progress = Progress::of(&status);
        let over = self.waits.over(clock::now(), &progress, is_gone);
        for (token, slot, found) in over {
            self.complete(token, slot, Reply::number(found), Effect::Done);
        }
    }

    fn next_deadline(&self) -> Option<Time> {
        let deadlines = [
            self.leader_wait_until,
            self.reserve.first().map(|_| self.due.now + SILENT_GRACE),
            self.next_password_check(),
            self.waits.next_deadline(),
            self.programs.next_deadline(),
            self.quota.next_deadline(),
            self.timekeeper.as_ref().and_then(Timekeeper::next_deadline),
            self.due.budget.next_check(),
        ];
        deadlines.into_iter().flatten().min()
    }

    fn flush(&mut self, registry: &Registry) -> bool {
        self.intake = TurnBudget::default();
        self.reserve_intake = TurnBudget::default();
        if !self.reserve.is_empty() {
            self.evict_idle(registry);
        }
        if self.accept_again {
            self.accept(registry);
        }
        if self.due.budget.is_due(self.due.now) {
            self.end_excessive(registry);
        }
        self.look_at_replied();
        let mut written = TurnBudget::default();
        while !written.is_spent()
            && let Some(token) = self.due.unsent.pop_front()
        {
            let Some(connection) = self.connections.get_mut(&token) else {
                continue;
            };
            connection.unsent = false;
            let unsent_bytes = connection.unsent_bytes();
            let is_open = connection.write(self.due.now);
            written.items += 1;
            written.bytes += unsent_bytes.saturating_sub(connection.unsent_bytes());
            if !is_open {
                self.end(token, registry);
                continue;
            }
            self.notes.collect(self.due.now, connection.events());
            self.due.count(connection);
            if connection.wants_turn() {
                // The output buffer has capacity again for waiting commands.
                self.due.note_ready(token, connection);
            }
        }
        !self.due.unsent.is_empty()
    }
}

#[cfg(test)]
mod tests;

#[cfg(test)]
mod random_tests;

#[cfg(test)]
mod turn_tests;
