//! Opens and closes the connections to servers, sends requests on them, and receives the answers.

use std::sync::Arc;

use mio::Token;
use raft_core::replica::Position;
use raft_core::{Bytes, ClusterId, Span};

use super::{Ask, Driver, FIRST_NODE, Stage};
use crate::base::clock::span;
use crate::base::threads::spawn;
use crate::remote::calls::{Call, encode, take};
use crate::remote::client::INVALID;
use crate::remote::client::connection::{Accepted, Cause, Failed, Link, Open, connect};
use crate::remote::client::handle::Task;
use crate::remote::protocol::{Answer, Request, Terms, put_frame};
use crate::types::retry::Failure;

/// The length of the serial number of a command, which a call may use besides the limit for requests.
const SERIAL_BYTES: usize = 32;
/// The number of silent connections to one server that are kept for late replies.
const SILENT_MAX: usize = 4;

impl Driver {
    /// Sends queued requests to a server, up to its limit. Connects first if necessary.
    pub(super) fn send(&mut self, server: usize) {
        let node = &mut self.nodes[server];
        let Link::Open(open) = &mut node.link else {
            return self.connect(server);
        };
        let mut sent = Vec::new();
        let mut refused = Vec::new();
        while open.has_room()
            && let Some(id) = node.queue.pop_front()
        {
            // It may have reached its deadline.
            let Some(ask) = self.asks.get_mut(&id) else {
                continue;
            };
            if let Some(failed) = obstacle(ask, open) {
                refused.push((id, failed));
                continue;
            }
            ask.has_asked_cluster = ask.needs_cluster() && open.owes_cluster();
            let mut wait = span(self.options.patience);
            let (request, bytes) = match &ask.task {
                _ if ask.has_asked_cluster => (Request::Call(encode(&Call::Position, &[])), 0),
                Task::Call(call, rest) => {
                    wait = Span(wait.0.saturating_add(call.wait().0));
                    let call = encode(call, rest);
                    let bytes = call.len().saturating_sub(SERIAL_BYTES);
                    (Request::Call(call), bytes)
                }
                Task::Register => (Request::Register, 0),
                Task::End(session) => (Request::End(*session), 0),
                Task::Query(consistency, query) => {
                    (Request::Query(*consistency, query.clone()), query.len())
                }
                Task::Command(command) => {
                    let Some(serial) = ask.serial else {
                        unreachable!("a command has a serial number before it is queued");
                    };
                    let serial = self.sessions.again(ask.cluster, serial);
                    (Request::Command(serial, command.clone()), command.len())
                }
            };
            let limit = open.terms.request_bytes_max;
            if bytes as u64 > limit {
                let why =
                    format!("a request of {bytes} bytes exceeds the server's limit of {limit}");
                refused.push((id, Failed(Failure::Refused, Cause::Refusal(why))));
                continue;
            }
            self.next_attempt += 1;
            let attempt = self.next_attempt;
            put_frame(&mut open.stream.output, |out| request.put(attempt, out));
            open.sent.insert(attempt, id);
            open.polls.extend(ask.task.is_poll().then_some(attempt));
            if ask.has_asked_cluster {
                open.cluster_questions.insert(attempt);
            } else if ask.task.is_change() {
                ask.cluster = open.cluster;
            }
            ask.unanswered += 1;
            ask.stage = Stage::Sent(attempt, self.now);
            sent.push((id, (self.now + wait).min(ask.attempts.until())));
        }
        for (id, due) in sent {
            self.set_due(id, due);
        }
        for (id, failed) in refused {
            self.failed(id, failed);
        }
    }

    /// Connects to a server on another thread, which may block.
    fn connect(&mut self, server: usize) {
        let node = &mut self.nodes[server];
        node.link = Link::Connecting;
        let address = node.address.clone();
        let (options, wakeup) = (Arc::clone(&self.options), Arc::clone(&self.wakeup));
        let connected = self.connected.0.clone();
        let started = spawn("raft-connect", move || {
            // The driver may have ended.
            let _ = connected.send((server, connect(&address, &options)));
            wakeup.notify();
        });
        if let Err(error) = started {
            // It is handled later, because the caller may be handling another failure.
            let failed = Err(Failed::from(error));
            let _ = self.connected.0.send((server, failed));
            self.wakeup.notify();
        }
    }

    pub(super) fn connected(&mut self, server: usize, result: Result<Accepted, Failed>) {
        let token = Token(FIRST_NODE + server);
        let open = result.and_then(|accepted| {
            let cluster = accepted.terms.cluster();
            let checked = self.nodes.check(server, cluster);
            checked.inspect_err(|_| self.note_other_cluster(server, cluster))?;
            Open::new(accepted, &self.registry, token, self.options.patience).map_err(Failed::from)
        });
        self.nodes.note_attempt(server, open.is_err());
        match open {
            Ok(open) => {
                let member = open.terms.member.clone();
                self.nodes[server].id = member.as_ref().map(|(node, ..)| *node);
                self.nodes[server].link = Link::Open(open.into());
                if let Some((_, mut roster, _)) = member.filter(|_| self.options.follows_members) {
                    // It may be incomplete, or older than the reply to the last poll.
                    roster.is_current = false;
                    self.nodes.learn(roster);
                    if !self.is_following {
                        self.follow(0, Span(0));
                    }
                }
            }
            Err(failed) => {
                self.nodes[server].link = Link::Idle;
                self.fail_queued(server, &failed);
            }
        }
    }

    fn fail_queued(&mut self, server: usize, failed: &Failed) {
        for id in core::mem::take(&mut self.nodes[server].queue) {
            self.failed(id, failed.clone());
        }
    }

    /// Handles the answers of a server, and closes the silent connections for which no request waits.
    pub(super) fn receive(&mut self, server: usize) {
        // Not `Idle`: an answer may add a member, which must not take this place.
        let mut link = core::mem::replace(&mut self.nodes[server].link, Link::Connecting);
        let received = match &mut link {
            Link::Open(open) => self.take_answers(server, open),
            Link::Idle | Link::Connecting => Ok(()),
        };
        self.nodes[server].link = link;
        if let Err(why) = received {
            self.disconnect(server, &Cause::Broken(why));
        }
        for mut open in core::mem::take(&mut self.nodes[server].silent) {
            let ended = self.take_answers(server, &mut open).err();
            self.retire(server, open, &ended.map_or(Cause::Silence, Cause::Broken));
        }
    }

    /// Handles the answers on a connection. Returns why it has ended, if so.
    fn take_answers(&mut self, server: usize, open: &mut Open) -> Result<(), String> {
        loop {
            match open.receive(&mut self.scratch, self.now) {
                Ok(Some((attempt, answer))) => {
                    open.polls.remove(&attempt);
                    let is_about_cluster = open.cluster_questions.remove(&attempt);
                    // The request may have reached its deadline, or been sent to another server.
                    match (open.sent.remove(&attempt), answer) {
                        (Some(id), Answer::Reply(reply)) if is_about_cluster => {
                            self.cluster_named(open, id, attempt, reply);
                        }
                        (Some(id), answer) => {
                            self.answered(server, open.cluster, id, attempt, answer)
                        }
                        (None, _) => {}
                    }
                }
                Ok(None) if open.stream.has_ended => return Err("the connection was closed".into()),
                Ok(None) => return Ok(()),
                Err(error) => return Err(error.to_string()),
            }
        }
    }

    /// Takes the cluster of a server from its position, and queues the request that has waited for it.
    fn cluster_named(&mut self, open: &mut Open, id: u64, attempt: u64, mut reply: Bytes) {
        let position = take::<Position>(&mut reply);
        if let Some(position) = position.filter(|_| open.owes_cluster()) {
            open.cluster = position.cluster;
        }
        if self.is_latest(id, attempt) {
            if open.owes_cluster() {
                self.failed(
                    id,
                    Failed(Failure::NotHere, Cause::Refusal(INVALID.to_string())),
                );
            } else {
                self.advance(id);
            }
        }
        self.attempt_over(id);
    }

    /// Closes a connection, unless it may still deliver a reply: the server may only be slow, and sends a large reply once.
    fn retire(&mut self, server: usize, mut open: Open, cause: &Cause) {
        let is_awaited = open.sent.values().any(|id| self.asks.contains_key(id));
        if *cause == Cause::Silence && is_awaited && self.nodes[server].silent.len() < SILENT_MAX {
            return self.nodes[server].silent.push(open);
        }
        open.stream.close(&self.registry);
        open.sent.into_values().for_each(|id| self.attempt_over(id));
    }

    /// Stops using a connection. The outcome of the requests on it is unknown.
    pub(super) fn disconnect(&mut self, server: usize, cause: &Cause) {
        let node = &mut self.nodes[server];
        let Link::Open(open) = core::mem::replace(&mut node.link, Link::Idle) else {
            return;
        };
        for (&attempt, &id) in &open.sent {
            if self.is_latest(id, attempt) {
                self.failed(id, Failed(Failure::Unknown, cause.clone()));
            }
        }
        self.fail_queued(server, &Failed(Failure::NotDone, cause.clone()));
        self.retire(server, *open, cause);
    }

    pub(super) fn flush(&mut self, server: usize) {
        if let Link::Open(open) = &mut self.nodes[server].link
            && let Err(error) = open.flush(self.now)
        {
            self.disconnect(server, &Cause::Broken(error.to_string()));
        }
    }
}

/// Returns why a request must not be sent on a connection, if so.
fn obstacle(ask: &Ask, open: &Open) -> Option<Failed> {
    if let Task::Call(call, _) = &ask.task
        && let Some(cause) = unfit(call, &open.terms)
    {
        return Some(Failed(Failure::NotHere, cause));
    }
    // Servers before format 1.2 name no cluster, and may be members of the same one as later servers.
    let (expected, found) = (ask.cluster, open.cluster);
    if expected == found || expected == ClusterId::NONE || found == ClusterId::NONE {
        return None;
    }
    let failure = match ask.task {
        // It goes on in a new session, unless an earlier attempt may have taken effect.
        Task::Command(_) => Failure::SessionEnded,
        Task::Register | Task::End(_) | Task::Query(..) | Task::Call(..) => Failure::NotHere,
    };
    Some(Failed(failure, Cause::OtherCluster { expected, found }))
}

/// Returns why a server cannot take a call, if so.
fn unfit(call: &Call, terms: &Terms) -> Option<Cause> {
    let Some((found, ..)) = &terms.member else {
        let why =
            "the server runs an earlier release of this library, which lacks this call: upgrade it";
        return Some(Cause::Refusal(why.to_string()));
    };
    let Call::Order(Some(expected), _) = call else {
        return None;
    };
    (expected != found).then_some(Cause::OtherNode(*expected))
}
