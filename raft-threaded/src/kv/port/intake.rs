//! Reads and executes the commands of the connections that have some, within the budget of the turn.

use std::collections::VecDeque;

use mio::Token;
use raft_core::Consistency;
use raft_core::record::Kind;
use tracing::warn;

use super::connection::Waiting;
use super::dispatch::{About, Asked, next, send};
use super::due_connections::Due;
use super::{GetStatus, Requests, RespFront};
use crate::base::clock;
use crate::kv::parse::Parsed;
use crate::runtime::request::{Request, RequestIds};

/// The maximum number of commands of one connection before the next one is served.
pub(super) const TURN_COMMANDS: usize = 1_024;
/// The maximum number of TLS handshakes per turn. Each costs a signature, which delays the node's other work.
const HANDSHAKES_MAX: usize = 32;

impl RespFront {
    /// Serves the ready connections, as far as the budgets of this turn allow.
    pub(super) fn serve_ready(
        &mut self,
        ids: &mut RequestIds,
        status: GetStatus<'_>,
        requests: &mut Requests,
    ) {
        // Reserved places expire, so their connections cannot wait for a rotation. A budget of their own keeps them from using up
        // that of the others.
        core::mem::swap(&mut self.intake, &mut self.reserve_intake);
        self.serve_queue(|due| &mut due.ready_reserved, ids, status, requests);
        core::mem::swap(&mut self.intake, &mut self.reserve_intake);
        self.serve_queue(|due| &mut due.ready, ids, status, requests);
    }

    /// Serves each connection of a queue at most once. One that has more to do joins the end of the queue.
    fn serve_queue(
        &mut self,
        queue: fn(&mut Due) -> &mut VecDeque<Token>,
        ids: &mut RequestIds,
        status: GetStatus<'_>,
        requests: &mut Requests,
    ) {
        let mut waiting = queue(&mut self.due).len();
        while waiting > 0
            && !self.intake.is_spent()
            && let Some(token) = queue(&mut self.due).pop_front()
        {
            waiting -= 1;
            self.serve(token, ids, status, requests);
        }
    }

    /// Gives a connection its turn, unless it has to wait for its writes or for other handshakes.
    fn serve(
        &mut self,
        token: Token,
        ids: &mut RequestIds,
        status: GetStatus<'_>,
        requests: &mut Requests,
    ) {
        let Some(connection) = self.connections.get_mut(&token) else {
            return;
        };
        connection.ready = false;
        if connection.is_waiting_for(Waiting::Writes) && self.quota.is_congested() {
            // Its next reply makes it ready again.
            return;
        }
        if connection.is_shaking_hands() {
            self.intake.handshakes += 1;
            if self.intake.handshakes > HANDSHAKES_MAX {
                return self.due.note_ready(token, connection);
            }
        }

        // The connections before it may have taken memory since it became ready.
        self.due.give_shares(connection);
        self.take_turn(token, ids, status, requests);

        let Some(connection) = self.connections.get_mut(&token) else {
            return;
        };
        if let Some(why) = connection.complaint.take() {
            let text = "a client was not served, because of its protocol or its TLS";
            self.notes
                .add(self.due.now, (Kind::Refused, text.to_string()));
            if self
                .refusals
                .allows(Some(connection.from.ip()), why.clone(), self.due.now)
            {
                warn!(client = %connection.from, "a client was not served: {why}");
            }
        }
        self.notes.collect(self.due.now, connection.events());
        self.due.note(token, connection);
        let bytes = connection.counted;
        self.check_memory(token, bytes);
    }

    /// Executes commands of one connection, up to the limit of its turn.
    fn take_turn(
        &mut self,
        token: Token,
        ids: &mut RequestIds,
        status: GetStatus<'_>,
        requests: &mut Requests,
    ) {
        let Some(mut connection) = self.connections.get_mut(&token) else {
            return;
        };
        for (slot, query) in connection.repeat() {
            let id = ids.next();
            let about = About::Nothing;
            self.asked.insert(id, Asked { token, slot, about });
            requests.push((id, Request::Query(Consistency::Linearizable, query)));
        }
        self.intake.bytes += connection.read(&mut self.scratch, self.due.now);
        let unsent = requests.len();
        for _ in 0..TURN_COMMANDS {
            self.intake.items += 1;
            if !connection.has_room() {
                return;
            }
            let parsed = match next(connection, &mut self.commands, self.due.now) {
                None => break,
                Some(Ok(parsed)) => parsed,
                Some(Err(reply)) => {
                    connection.answer(reply);
                    continue;
                }
            };
            let may_take = connection.may_take(&parsed)
                || Waiting::of(&parsed) == Some(Waiting::Writes)
                    && connection.let_write(&mut requests[unsent..]);
            if !may_take {
                connection.held = Some(parsed);
                return;
            }
            if matches!(
                parsed,
                Parsed::Local(_) | Parsed::Wait(_) | Parsed::Program(_)
            ) {
                let start = clock::now();
                self.work_here(token, parsed, status);
                self.intake.time.0 += (clock::now() - start).0;
                if self.intake.is_overtime() {
                    return;
                }
                let Some(again) = self.connections.get_mut(&token) else {
                    return;
                };
                connection = again;
                continue;
            }
            let id = ids.next();
            match send(parsed, connection) {
                Ok((slot, about, request)) => {
                    self.asked.insert(id, Asked { token, slot, about });
                    requests.push((id, request));
                }
                Err(reply) => connection.answer(reply),
            }
        }
    }
}
