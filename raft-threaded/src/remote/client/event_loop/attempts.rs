//! The course of a request: its session, the outcomes of its attempts, and its end.
//!
//! Read first: [`crate::types::retry`], which decides about the next attempt.

use std::collections::BTreeSet;
use std::time::Duration;

use raft_core::replica::MachineFailure;
use raft_core::{Bytes, ClusterId, Time};
use tracing::error;

use super::{Ask, Driver, Stage};
use crate::base::clock::span;
use crate::remote::client::connection::{Cause, Failed, Link};
use crate::remote::client::handle::{Done, Task};
use crate::remote::protocol::Answer;
use crate::types::remote_error::RemoteError;
use crate::types::retry::Failure;

impl Driver {
    pub(super) fn begin(
        &mut self,
        task: Task,
        cluster: ClusterId,
        timeout: Duration,
        done: Option<Done>,
    ) {
        let id = self.insert(task, cluster, timeout, done);
        self.advance(id);
    }

    /// Adds a request that is paused, and returns its id.
    pub(super) fn insert(
        &mut self,
        task: Task,
        cluster: ClusterId,
        timeout: Duration,
        done: Option<Done>,
    ) -> u64 {
        let attempts = task.attempts(timeout);
        let until = attempts.until();
        self.next_id += 1;
        let ask = Ask {
            task,
            timeout,
            done,
            serial: None,
            cluster,
            has_asked_cluster: false,
            attempts,
            unanswered: 0,
            lost: None,
            stage: Stage::Paused,
            server: self.server,
            tried: BTreeSet::new(),
            may_succeed: false,
            refusal: None,
            gap: (BTreeSet::new(), None),
            due: until,
        };
        self.timers.insert((until, self.next_id));
        self.asks.insert(self.next_id, ask);
        self.next_id
    }

    /// Prepares the next attempt at a request. [`Driver::send`] sends it.
    pub(super) fn advance(&mut self, id: u64) {
        let Some(ask) = self.asks.get_mut(&id) else {
            return;
        };
        if matches!(ask.task, Task::Command(_)) && ask.serial.is_none() {
            ask.stage = Stage::NoSession;
            self.without_session.push_back(id);
            self.has_room = true;
        } else {
            ask.stage = Stage::Queued;
            self.nodes[ask.server].queue.push_back(id);
        }
        let until = ask.attempts.until();
        self.set_due(id, until);
    }

    /// Lets commands continue that wait for a session. Opens another one if all are full.
    pub(super) fn use_sessions(&mut self) {
        self.has_room = false;
        while let Some(id) = self.without_session.front().copied() {
            // It may have reached its deadline.
            if let Some(ask) = self.asks.get_mut(&id) {
                let Some((cluster, serial)) = self.sessions.begin() else {
                    let timeout = ask.timeout;
                    if self.sessions.may_open() {
                        self.sessions.is_opening = true;
                        self.begin(Task::Register, ClusterId::NONE, timeout, None);
                    }
                    return;
                };
                (ask.cluster, ask.serial) = (cluster, Some(serial));
                self.advance(id);
            }
            self.without_session.pop_front();
        }
    }

    pub(super) fn set_due(&mut self, id: u64, due: Time) {
        if let Some(ask) = self.asks.get_mut(&id) {
            self.timers.remove(&(ask.due, id));
            ask.due = due;
            self.timers.insert((due, id));
        }
    }

    /// Handles the answer of a server, which belongs to `cluster`.
    pub(super) fn answered(
        &mut self,
        server: usize,
        cluster: ClusterId,
        id: u64,
        attempt: u64,
        answer: Answer,
    ) {
        let task = self.asks.get(&id).map(|ask| &ask.task);
        if !matches!(answer, Answer::Failed(..)) && !task.is_some_and(Task::is_roster) {
            self.nodes[server].failed = None;
        }
        match self.screen(server, id, answer) {
            // This is the result even if the request was sent to another server since.
            Answer::Reply(reply) => self.end(id, Ok(reply)),
            Answer::Registered(session) => {
                self.sessions.opened(cluster, session);
                self.end(id, Ok(Bytes::new()));
            }
            Answer::Failed(failure, why) => {
                if self.is_latest(id, attempt) {
                    self.failed(id, Failed(failure, Cause::Refusal(why)));
                }
                self.attempt_over(id);
            }
        }
    }

    /// Notes that an attempt will bring no reply. The reply is lost if that was the last hope for it.
    pub(super) fn attempt_over(&mut self, id: u64) {
        let Some(ask) = self.asks.get_mut(&id) else {
            return;
        };
        ask.unanswered -= 1;
        if let Some(why) = ask.lost.take_if(|_| ask.unanswered == 0) {
            self.end(id, Err(RemoteError::ReplyLost(why)));
        }
    }

    /// Returns whether a request waits for the outcome of this attempt.
    pub(super) fn is_latest(&self, id: u64, attempt: u64) -> bool {
        let stage = self.asks.get(&id).map(|ask| ask.stage);
        matches!(stage, Some(Stage::Sent(sent, _)) if sent == attempt)
    }

    /// Handles requests whose time has come.
    pub(super) fn take_due(&mut self) {
        while let Some((due, id)) = self.timers.first().copied()
            && due <= self.now
        {
            let Some(ask) = self.asks.get(&id) else {
                unreachable!("a timer belongs to a request");
            };
            let server = ask.server;
            match ask.stage {
                Stage::Paused if self.now < ask.attempts.until() => self.advance(id),
                Stage::Sent(_, at) => {
                    let until = ask.attempts.until();
                    let later = self.nodes[server].link.moves_until(self.options.patience);
                    if self.now < later.min(until) {
                        self.set_due(id, later.min(until));
                        continue;
                    }
                    self.failed(id, Failed(Failure::Unknown, Cause::Silence));
                    if let Link::Open(open) = &self.nodes[server].link
                        && open.heard <= at
                    {
                        self.disconnect(server, &Cause::Silence);
                    }
                }
                Stage::Executed => {
                    let why = ask.lost.clone().unwrap_or_default();
                    self.end(id, Err(RemoteError::ReplyLost(why)));
                }
                Stage::Paused | Stage::Queued | Stage::NoSession => {
                    self.end_unless_again(id, Failure::NotDone, &self.cause(id));
                }
            }
        }
    }

    /// Returns the most useful of the servers' latest errors, after the refusal of the request itself. Among equal ones, it
    /// prefers that of the request's server.
    fn cause(&self, id: u64) -> String {
        let ask = &self.asks[&id];
        let nodes = self.nodes.after(ask.server).map(|at| &self.nodes[at]);
        let failures = nodes.filter_map(|node| Some((&node.address, node.failed.as_ref()?)));
        let worst = failures.max_by_key(|(_, failed)| failed.weight());
        let worst = worst.map(|(address, Failed(_, cause))| format!("{address}: {cause}"));
        match (ask.refusal.clone(), worst) {
            (Some(own), Some(other)) => format!("{own}; {other}"),
            (own, other) => own.or(other).unwrap_or_else(|| Cause::Silence.to_string()),
        }
    }

    /// Handles a failed attempt.
    pub(super) fn failed(&mut self, id: u64, failed: Failed) {
        let Some(ask) = self.asks.get_mut(&id) else {
            return;
        };
        let (mut failure, server) = (failed.0, ask.server);
        if ask.has_asked_cluster && failure == Failure::Unknown {
            // The request itself was not sent.
            failure = Failure::NotDone;
        }
        let mut why = format!("{}: {}", self.nodes[server].address, failed.1);
        match failure {
            Failure::ReplyLost => {
                (ask.stage, ask.lost) = (Stage::Executed, Some(why));
                let until = ask.attempts.until();
                return self.set_due(id, until);
            }
            Failure::SessionEnded => {
                if let Some(serial) = ask.serial.take() {
                    self.sessions.ended(ask.cluster, serial.session);
                }
                if let Cause::OtherCluster { expected, .. } = failed.1 {
                    self.sessions.leave(expected);
                    // The next session has to begin in the cluster that gets the command.
                    self.server = server;
                }
            }
            Failure::Refused => {}
            Failure::NotDone | Failure::NotHere | Failure::Unknown | Failure::Stopped => {
                ask.may_succeed =
                    failure != Failure::NotHere || ask.may_succeed && !ask.tried.is_empty();
                // Another server may be better, also for new requests.
                ask.server = self.nodes.next(server, &mut ask.tried);
                ask.attempts.nodes = self.nodes.after(server).count();
                // The poll for the members moves other requests only from a lost server to one that may answer.
                let is_lost = !matches!(failed.1, Cause::Refusal(_));
                let moves =
                    !ask.task.is_roster() || is_lost && !self.nodes[ask.server].is_unreachable;
                if self.server == server && moves {
                    self.server = ask.server;
                }
                if let Cause::OtherNode(_) = failed.1 {
                    ask.refusal.get_or_insert(failed.1.to_string());
                } else if failure == Failure::NotHere && matches!(ask.task, Task::Call(..)) {
                    (ask.refusal, self.nodes[server].failed) = (Some(why), None);
                } else {
                    self.nodes[server].failed = Some(failed);
                }
                // The order differs between rounds, so only a whole round of refusals may end the request.
                if failure == Failure::NotHere && ask.may_succeed {
                    failure = Failure::NotDone;
                }
                why = self.cause(id);
            }
        }
        self.end_unless_again(id, failure, &why);
    }

    fn end_unless_again(&mut self, id: u64, failure: Failure, why: &str) {
        let Some(ask) = self.asks.get_mut(&id) else {
            return;
        };
        let next = ask.attempts.failed(failure, self.now);
        match RemoteError::unless_again(next, failure, ask.timeout, why) {
            Ok(mut pause) => {
                if !ask.task.is_roster() {
                    self.counts.retried();
                } else if !pause.is_zero() {
                    // The client may be idle, and all servers down for long.
                    pause = self.options.patience / 2;
                }
                ask.stage = Stage::Paused;
                self.set_due(id, self.now + span(pause));
            }
            Err(error) => self.end(id, Err(error)),
        }
    }

    fn end(&mut self, id: u64, result: Result<Bytes, RemoteError>) {
        let Some(ask) = self.asks.remove(&id) else {
            return;
        };
        self.timers.remove(&(ask.due, id));
        if let Some(serial) = ask.serial {
            self.sessions.answered(ask.cluster, serial);
        }
        match ask.done {
            Some(done) => {
                if !ask.task.is_poll() {
                    self.counts.ended();
                }
                let result = result.or_else(|error| ask.gap.1.ok_or(error));
                if let Err(panic) = MachineFailure::catch("callback", || done(result)) {
                    error!("cannot pass a result to a client: {panic}");
                }
            }
            None if matches!(ask.task, Task::End(_)) => {}
            None if ask.task.is_roster() => self.roster_arrived(result.unwrap_or_default()),
            None => self.session_opened(result.err()),
        }
        self.has_room = !self.without_session.is_empty();
    }

    /// Continues after a session was opened, or could not be.
    fn session_opened(&mut self, error: Option<RemoteError>) {
        self.sessions.is_opening = false;
        if let Some(error @ RemoteError::Refused(_)) = error {
            // The servers would refuse the commands, too.
            for id in core::mem::take(&mut self.without_session) {
                self.end(id, Err(error.clone()));
            }
        }
    }
}
