//! Executes the commands that are no request to the replica, and starts routines.

use mio::Token;
use raft_threaded::os::clock;

use super::commands::{self, NodeView, client};
use super::connection::Waiting;
use super::dispatch::log_flush;
use super::notes::Subject;
use super::turn_budget::TIME_MAX;
use super::{GetStatus, RespFront};
use crate::parse::{Item, Local, Parsed, Routine};
use crate::resp::Reply;
use crate::store::{KvCommand, Step};

impl RespFront {
    /// Executes a command that this node answers alone. Those about several clients are executed here.
    fn answer_here(&mut self, token: Token, local: &Local, status: GetStatus<'_>) -> Reply {
        if let Local::SlowLog(words) = local {
            return self.slow.answer(words);
        }
        if let Local::Client(words) = local
            && let Some((reply, killed)) = client::answer(
                words,
                token,
                &mut self.clients.connections,
                self.clients.due.now,
            )
        {
            for token in killed {
                if let Some(connection) = self.clients.connections.get_mut(&token) {
                    self.clients.due.note(token, connection);
                }
            }
            return reply;
        }
        let may_set_name = matches!(local, Local::Client(_) | Local::Hello(_));
        let node = NodeView {
            access: &self.clients.access,
            cluster: self.clients.revocation.cluster,
            refuses_long_name: may_set_name && self.is_short_of_memory(),
            clients: self.clients.count(),
            commands: self.intake.commands,
            facts: self.facts,
            scripts: self.routines.scripts(),
            max_memory: self.quota.max_memory(),
            refuses_sessions: self.quota.has_too_many_replies(),
            status,
        };
        let connection = self.clients.connections.get_mut(&token);
        // Without a connection, nobody receives the reply.
        connection.map_or(Reply::Null, |connection| {
            commands::answer(local, connection, &node)
        })
    }

    /// Executes a command that is no request to the replica.
    pub(super) fn work_here(&mut self, token: Token, parsed: Parsed, status: GetStatus<'_>) {
        if let Parsed::Local(local) = &parsed
            && let Some(names) = local.many_command_names()
        {
            if let Some(connection) = self.clients.connections.get_mut(&token) {
                connection.answer_repeating(&commands::describe_named(names));
            }
        } else if let Parsed::Local(local) = &parsed {
            let reply = self.answer_here(token, local, status);
            if let Some(connection) = self.clients.connections.get_mut(&token) {
                connection.answer(reply);
            }
        } else if let Parsed::Wait(wait) = parsed {
            if let Some(connection) = self.clients.connections.get_mut(&token) {
                connection.exempt_from_slowlog();
                let slot = connection.asked(Waiting::Admin);
                self.clients.waits.begin(token, slot, wait);
            }
        } else if let Parsed::Routine(routine) = parsed {
            self.begin_routine(token, routine, status);
        }
    }

    fn begin_routine(&mut self, token: Token, mut routine: Routine, status: GetStatus<'_>) {
        let Some(connection) = self.clients.connections.get_mut(&token) else {
            return;
        };
        // The transaction is no longer open if an earlier turn has begun with it.
        if let Routine::Batch(batch) = &mut routine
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
        let is_answered = self.answer_queued(token, &mut routine, status);
        let Some(connection) = self.clients.connections.get_mut(&token) else {
            return;
        };
        if !is_answered {
            connection.held = Some(Parsed::Routine(routine));
            return;
        }
        if routine.has_script() {
            connection.set_subject(Subject::Script);
        }
        let bytes = routine.bytes() + connection.last_overhead;
        let slot = connection.asked_routine(&routine, bytes);
        let reads = connection.reads;
        self.make_room_for_routines();
        self.routines
            .begin((token, slot), routine, bytes, reads, self.clients.due.now);
    }

    /// Executes the commands of a transaction that this node answers alone, for the time of a turn. Returns whether none is left.
    fn answer_queued(
        &mut self,
        token: Token,
        routine: &mut Routine,
        status: GetStatus<'_>,
    ) -> bool {
        let Routine::Batch(batch) = routine else {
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
