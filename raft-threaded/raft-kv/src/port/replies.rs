//! Passes the results of requests to the connections that wait for them.

use mio::Token;
use raft_core::RequestId;
use raft_threaded::front::RequestMap;

use super::connection::Slot;
use super::connection::logged_reads::Effect;
use super::dispatch::{About, Asked};
use super::notes::{self, Subject};
use super::{RespFront, routines};
use crate::resp::Reply;

/// The requests whose clients have no reply yet.
#[derive(Debug, Default)]
pub(super) struct Pending {
    pub(super) asked: RequestMap<Asked>,
    /// Whether a write has failed since the last turn, so that later ones have to be refused.
    pub(super) has_stopped_writes: bool,
    /// Requests for an agreement that have succeeded, until the replica can tell what was agreed.
    pub(super) agreements: Vec<(RequestId, Reply)>,
    /// The replies to `RAFT.SOLO`. They wait until the other connections are closed, which tells
    /// their own from those.
    pub(super) solos: Vec<(RequestId, Reply)>,
}

impl RespFront {
    /// Passes on the reply to a request.
    pub(super) fn deliver(
        &mut self,
        request: RequestId,
        effect: Effect,
        reply: impl FnOnce(Asked) -> Reply,
    ) {
        let Some(asked) = self.pending.asked.remove(request) else {
            return;
        };
        let token = asked.token;
        let mut reply = reply(asked);
        // A single value shares the memory of the store.
        let is_large = matches!(reply, Reply::Array(_)) && self.check_memory_for(token, &reply);
        let Some(connection) = self.clients.connections.get_mut(&token) else {
            return self.note_undelivered(&reply, asked.about.subject());
        };
        if let About::Watched = asked.about {
            reply = connection.transaction.found(reply);
        }
        if effect != Effect::Done {
            self.pending.has_stopped_writes |=
                connection.stop_writes(asked.slot, &reply, self.clients.due.now);
        }
        connection.replied(asked.slot, reply, effect, &mut self.slow);
        if is_large {
            // It has to count before the next reply of this turn is checked.
            self.clients.due.note(token, connection);
        }
        self.clients.due.note_replied(token, connection);
    }

    /// Passes on the reply to a routine or a wait.
    pub(super) fn complete(&mut self, token: Token, slot: Slot, reply: Reply, effect: Effect) {
        if reply.has_values() {
            self.check_memory_for(token, &reply);
        }
        if let Some(connection) = self.clients.connections.get_mut(&token) {
            if effect != Effect::Done {
                // No plain write is pending beside a routine.
                connection.stop_writes(slot, &reply, self.clients.due.now);
            }
            connection.completed(slot, reply, effect, &mut self.slow);
            self.clients.due.note(token, connection);
        }
    }

    /// Counts the failure of a request whose client has not waited for it. Clients with short timeouts see no other.
    fn note_undelivered(&mut self, reply: &Reply, subject: Subject) {
        if let Reply::Error(error) = reply
            && let Some(event) = notes::of_error(error, subject)
        {
            self.clients.notes.add(self.clients.due.now, event);
        }
    }

    pub(super) fn complete_routines(&mut self) {
        let mut failures = self.routines.take_failures().into_iter().peekable();
        for (token, slot, reply) in self.routines.take_replies() {
            let mut effect = Effect::Done;
            if failures.next_if_eq(&(token, slot)).is_some() {
                effect = routines::effect_of_failure(&reply);
                match self.clients.connections.get_mut(&token) {
                    Some(connection) => connection.set_failed(slot),
                    None => self.note_undelivered(&reply, Subject::Other),
                }
            }
            self.complete(token, slot, reply, effect);
        }
    }
}
