//! Reads and executes the commands of the connections that have some, within the budget of the turn.

use std::collections::VecDeque;

use mio::Token;
use raft_core::record::Kind;
use raft_core::{Consistency, RequestId, Time};
use raft_threaded::front::{Request, RequestIds};
use raft_threaded::os::clock;
use tracing::warn;

use super::connection::joining::Joining;
use super::connection::logged_reads::{Effect, Read};
use super::connection::{Connection, Slot, Waiting};
use super::dispatch::{About, Asked, next, send};
use super::due_connections::Due;
use super::notes::Subject;
use super::routines::Routines;
use super::turn_budget::TurnBudget;
use super::{GetStatus, Requests, RespFront};
use crate::parse::{Parsed, Routine};
use crate::resp::Reply;
use crate::store::KvStore;

/// The maximum number of commands of one connection before the next one is served.
pub(super) const TURN_COMMANDS: usize = 1_024;
/// The maximum number of TLS handshakes per turn. Each costs a signature, which delays the node's other work.
const HANDSHAKES_MAX: usize = 32;
/// The size of the read buffer.
const READ_BYTES: usize = 64 << 10;

/// The work for input since the last `flush`, and the buffer for it.
#[derive(Debug)]
pub(super) struct Intake {
    pub(super) spent: TurnBudget,
    /// The same for the connections in reserved places.
    pub(super) spent_on_reserve: TurnBudget,
    /// The number of commands since the start.
    pub(super) commands: u64,
    /// The read buffer, shared by all connections.
    scratch: Vec<u8>,
}

impl Intake {
    pub(super) fn new() -> Self {
        Self {
            spent: TurnBudget::default(),
            spent_on_reserve: TurnBudget::default(),
            commands: 0,
            scratch: vec![0; READ_BYTES],
        }
    }

    /// Begins the budgets of the next turn.
    pub(super) fn renew(&mut self) {
        self.spent = TurnBudget::default();
        self.spent_on_reserve = TurnBudget::default();
    }
}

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
        core::mem::swap(&mut self.intake.spent, &mut self.intake.spent_on_reserve);
        self.serve_queue(|due| &mut due.ready_reserved, ids, status, requests);
        core::mem::swap(&mut self.intake.spent, &mut self.intake.spent_on_reserve);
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
        let mut waiting = queue(&mut self.clients.due).len();
        while waiting > 0
            && !self.intake.spent.is_spent()
            && let Some(token) = queue(&mut self.clients.due).pop_front()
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
        let Some(connection) = self.clients.connections.get_mut(&token) else {
            return;
        };
        connection.ready = false;
        if connection.is_waiting_for(Waiting::Writes) && self.quota.is_congested() {
            // Its next reply makes it ready again.
            return;
        }
        if connection.is_shaking_hands() {
            self.intake.spent.handshakes += 1;
            if self.intake.spent.handshakes > HANDSHAKES_MAX {
                return self.clients.due.note_ready(token, connection);
            }
        }

        // The connections before it may have taken memory since it became ready.
        self.clients.due.give_shares(connection);
        self.take_turn(token, ids, status, requests);

        let Some(connection) = self.clients.connections.get_mut(&token) else {
            return;
        };
        if let Some(why) = connection.complaint.take() {
            let text = "a client was not served, because of its protocol or its TLS";
            self.clients
                .notes
                .add(self.clients.due.now, (Kind::Refused, text.to_string()));
            if self.clients.refusals.allows(
                Some(connection.from.ip()),
                why.clone(),
                self.clients.due.now,
            ) {
                warn!(client = %connection.from, "a client was not served: {why}");
            }
        }
        self.clients
            .notes
            .collect(self.clients.due.now, connection.events());
        self.clients.due.note(token, connection);
        let bytes = connection.counted;
        self.check_memory(token, bytes);
    }

    /// Sends the reads of a connection again that have failed in the log, or ended too early.
    fn repeat_reads(&mut self, token: Token, ids: &mut RequestIds, requests: &mut Requests) {
        let Some(connection) = self.clients.connections.get_mut(&token) else {
            return;
        };
        for (slot, read) in connection.repeat() {
            match read {
                Read::Query(query) => {
                    let id = ids.next();
                    let about = About::Nothing;
                    self.pending.asked.insert(id, Asked { token, slot, about });
                    requests.push((id, Request::Query(Consistency::Linearizable, query)));
                }
                Read::Routine(routine) => {
                    let bytes = routine.bytes();
                    let reads = connection.reads;
                    self.routines
                        .begin((token, slot), routine, bytes, reads, self.clients.due.now);
                }
            }
        }
    }

    /// Executes commands of one connection, up to the limit of its turn.
    fn take_turn(
        &mut self,
        token: Token,
        ids: &mut RequestIds,
        status: GetStatus<'_>,
        requests: &mut Requests,
    ) {
        self.repeat_reads(token, ids, requests);
        let Some(mut connection) = self.clients.connections.get_mut(&token) else {
            return;
        };
        self.intake.spent.bytes += connection.read(&mut self.intake.scratch, self.clients.due.now);
        let unsent = requests.len();
        for _ in 0..TURN_COMMANDS {
            self.intake.spent.items += 1;
            if !connection.has_room() {
                return;
            }
            let parsed = match next(connection, &mut self.intake.commands, self.clients.due.now) {
                None => break,
                Some(Ok(parsed)) => parsed,
                Some(Err(reply)) => {
                    connection.answer(reply);
                    continue;
                }
            };
            if let Some(refusal) = connection.refusal_of_next(&parsed) {
                if !connection.may_take(&parsed) {
                    connection.held = Some(parsed);
                    return;
                }
                connection.refuse_write(&parsed, refusal);
                continue;
            }
            let may_take = connection.may_take(&parsed)
                || Waiting::of(&parsed) == Some(Waiting::Writes)
                    && connection.let_write(&mut requests[unsent..]);
            if !may_take {
                let held = self.join_routines(token, parsed, (requests, unsent), status);
                let Some(again) = self.clients.connections.get_mut(&token) else {
                    return;
                };
                connection = again;
                if held.is_some() {
                    connection.held = held;
                    return;
                }
                continue;
            }
            if matches!(
                parsed,
                Parsed::Local(_) | Parsed::Wait(_) | Parsed::Routine(_)
            ) {
                let start = clock::now();
                self.work_here(token, parsed, status);
                self.intake.spent.time.0 += (clock::now() - start).0;
                if self.intake.spent.is_overtime() {
                    return;
                }
                let Some(again) = self.clients.connections.get_mut(&token) else {
                    return;
                };
                connection = again;
                continue;
            }
            let id = ids.next();
            match send(parsed, connection) {
                Ok((slot, about, request)) => {
                    // The replica confirms the queries of one turn together, and in their order.
                    if let Request::Query(_, query) = &request
                        && connection.pending > requests.len() - unsent + 1
                    {
                        connection.keep_behind(slot, Read::Query(query.clone()));
                    }
                    self.pending.asked.insert(id, Asked { token, slot, about });
                    requests.push((id, request));
                }
                Err(reply) => connection.answer(reply),
            }
        }
    }

    /// Refuses the writes that follow a failed one of their connection, and that the replica does
    /// not have yet: those of this turn, and those that the quota, a routine or the timekeeper
    /// holds back.
    pub(super) fn refuse_overtaking_writes(&mut self, requests: &mut Requests) {
        // The quota's errors are delivered only after the other requests have been proposed.
        for (id, error) in &self.quota.refused {
            if let Some(asked) = self.pending.asked.get(*id)
                && let Some(connection) = self.clients.connections.get_mut(&asked.token)
            {
                let error = Reply::Error((*error).to_string());
                self.pending.has_stopped_writes |=
                    connection.stop_writes(asked.slot, &error, self.clients.due.now);
            }
        }
        if !core::mem::take(&mut self.pending.has_stopped_writes) {
            return;
        }
        let refusal_of = |id: RequestId| {
            let asked = self.pending.asked.get(id)?;
            let connection = self.clients.connections.get(&asked.token)?;
            connection.refusal_of_pending(asked.slot)
        };
        let mut refused = Vec::new();
        let mut keeps = |id: RequestId, request: &Request<KvStore>| {
            let is_write = matches!(request, Request::Propose(_) | Request::ProposeIn(..));
            let refusal = refusal_of(id).filter(|_| is_write);
            refused.extend(refusal.map(|refusal| (id, refusal)));
            refusal.is_none()
        };
        for unproposed in [
            requests,
            &mut self.quota.waiting,
            self.routines.held_writes(),
        ] {
            unproposed.retain(|(id, request)| keeps(*id, request));
        }
        if let Some(timekeeper) = &mut self.timekeeper {
            timekeeper.retain(keeps);
        }
        for (id, refusal) in refused {
            self.quota.answered(id);
            self.deliver(id, Effect::None, |_| Reply::Error(refusal.to_string()));
        }
    }

    /// Runs a command together with the pending ones, all as routines. Returns it if it has to wait
    /// for them. The connection's requests from `unsent` on are of this turn.
    #[inline(never)]
    fn join_routines(
        &mut self,
        token: Token,
        parsed: Parsed,
        (requests, unsent): (&mut Requests, usize),
        status: GetStatus<'_>,
    ) -> Option<Parsed> {
        // Under a shortage, a routine could be refused where the command alone is not.
        let is_short = self.routines.admission.next_limit().is_some()
            || self
                .quota
                .room()
                .is_some_and(|room| room.shortage.is_some());
        if is_short {
            return Some(parsed);
        }
        if let Parsed::Routine(routine) = &parsed {
            self.convert_unsent(token, routine, (requests, unsent));
        }
        let connection = self.clients.connections.get_mut(&token)?;
        if connection.may_take(&parsed) {
            self.work_here(token, parsed, status);
            return None;
        }
        if let Some(routine) = connection.join_reads(&parsed) {
            self.work_here(token, Parsed::Routine(routine), status);
            return None;
        }
        let Some(mut joining) = connection.join(&parsed) else {
            return Some(parsed);
        };
        if let (Parsed::Exec, Routine::Batch(batch)) = (&parsed, &mut joining.routine) {
            match connection.transaction.exec() {
                Ok((watched, _)) => batch.watched = watched,
                Err(error) => {
                    connection.answer(Reply::Error(error));
                    return None;
                }
            }
        }
        connection.set_subject(if joining.routine.has_script() {
            Subject::Script
        } else {
            Subject::Request
        });
        let slot = connection.asked(Waiting::Routines);
        begin_joined(
            &mut self.routines,
            connection,
            (token, slot),
            joining,
            self.clients.due.now,
        );
        None
    }

    /// Turns the requests of this turn into routines, if `routine` can then follow them at once.
    fn convert_unsent(
        &mut self,
        token: Token,
        routine: &Routine,
        (requests, unsent): (&mut Requests, usize),
    ) {
        let Some(connection) = self.clients.connections.get_mut(&token) else {
            return;
        };
        let earlier = requests[unsent..].iter().map(|(_, request)| request);
        let Some(converted) = connection.let_routine(routine, earlier) else {
            return;
        };
        for ((id, _), joining) in requests.drain(unsent..).zip(converted) {
            let Some(Asked { slot, .. }) = self.pending.asked.remove(id) else {
                unreachable!("each request of a connection has a slot");
            };
            begin_joined(
                &mut self.routines,
                connection,
                (token, slot),
                joining,
                self.clients.due.now,
            );
        }
    }
}

/// Starts the pending command in a slot of the connection as a routine.
fn begin_joined(
    routines: &mut Routines,
    connection: &mut Connection,
    (token, slot): (Token, Slot),
    joining: Joining,
    now: Time,
) {
    let (routine, bytes) = connection.joined(slot, joining);
    routines.begin((token, slot), routine, bytes, connection.reads, now);
}
