//! The course of a request: its session, the outcomes of its attempts, and its end.
//!
//! Read first: [`crate::remote::retry`], which decides about the next attempt.

use alloc::boxed::Box;
use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::{String, ToString};

use bytes::Bytes;
use rand_core::Rng;

use super::error::{Cause, Failed, TaskError, Weight};
use super::interface::ClientOutput;
use super::link::Attempt;
use super::task::{Kind, Reply, Task};
use super::{Ask, Client, Group, Owner, Sent, Stage, group_of};
use crate::remote::retry::Failure;
use crate::{GroupId, RequestId, Span, Time};

impl Client {
    pub(super) fn begin(
        &mut self,
        group: Option<GroupId>,
        task: Task,
        timeout: Span,
        owner: Owner,
    ) -> RequestId {
        let id = self.insert(group, task, timeout, owner);
        self.advance(id);
        id
    }

    /// Adds a request, which still needs a stage.
    pub(super) fn insert(
        &mut self,
        key: Option<GroupId>,
        task: Task,
        timeout: Span,
        owner: Owner,
    ) -> RequestId {
        let id = RequestId(self.next_number());
        let group = group_of(&mut self.groups, key);
        group.asks += 1;
        let ask = Ask {
            attempts: task.kind.attempts(self.now + timeout),
            kind: task.kind,
            group: key,
            owner,
            timeout,
            serial: None,
            cluster: task.cluster,
            patience: self.options.patience,
            unanswered: 0,
            lost: None,
            has_hung: false,
            stage: Stage::Paused,
            server: group.server,
            tried: BTreeSet::new(),
            may_succeed: false,
            refusal: None,
            gap: None,
            due: Time::NEVER,
        };
        self.asks.insert(id, Box::new(ask));
        id
    }

    /// Prepares the next attempt at a request. [`Client::send`] sends it.
    pub(super) fn advance(&mut self, id: RequestId) {
        let Some(ask) = self.asks.get_mut(&id) else {
            return;
        };
        let key = ask.group;
        if ask.kind.is_command() && ask.serial.is_none() {
            let group = group_of(&mut self.groups, key);
            if !group.without_session.is_empty() || !ask.enter_session(group) {
                group.without_session.push_back(id);
                self.with_room.insert(key);
                return self.set_stage(id, Stage::NoSession, Time::NEVER);
            }
        }
        let server = ask.server;
        let link = self.enqueue(id, key, server);
        self.set_stage(id, Stage::Queued(link), self.now + self.options.patience);
    }

    /// Lets commands continue that wait for a session. Opens another one if all are full.
    pub(super) fn use_sessions(&mut self, key: Option<GroupId>) {
        while let Some(group) = self.groups.get_mut(&key)
            && let Some(id) = group.without_session.front().copied()
        {
            // It may have reached its deadline.
            let Some(ask) = self.asks.get_mut(&id) else {
                group.without_session.pop_front();
                continue;
            };
            if !ask.enter_session(group) {
                if group.sessions.may_open() {
                    group.sessions.is_opening = true;
                    let timeout = ask.timeout;
                    self.begin(key, Task::new(Kind::Register), timeout, Owner::Sessions);
                }
                return;
            }
            group.without_session.pop_front();
            self.advance(id);
        }
    }

    /// Changes the stage of a request, and sets its timer to `due` or to its deadline.
    pub(super) fn set_stage(&mut self, id: RequestId, stage: Stage, due: Time) {
        if let Some(ask) = self.asks.get_mut(&id) {
            self.timers.remove(&(ask.due, id));
            ask.stage = stage;
            ask.due = due.min(ask.attempts.until());
            self.timers.insert((ask.due, id));
        }
    }

    /// Handles a reply. It is the result even if the request was sent to another server since.
    pub(super) fn replied(
        &mut self,
        server: usize,
        attempt: Attempt,
        reply: Bytes,
    ) -> Result<(), Failed> {
        let id = attempt.request;
        if !self.asks.get(&id).is_some_and(|ask| ask.kind.is_roster()) {
            group_of(&mut self.groups, attempt.group).servers[server].failed = None;
        }
        self.screen(server, id, &reply)?;
        self.end(id, Ok(reply));
        Ok(())
    }

    /// Notes that an attempt will bring no reply. The reply is lost if that was the last hope for it.
    pub(super) fn attempt_over(&mut self, id: RequestId) {
        let Some(ask) = self.asks.get_mut(&id) else {
            return;
        };
        ask.unanswered -= 1;
        if let Some(why) = ask.lost.take_if(|_| ask.unanswered == 0) {
            self.end(id, Err(TaskError::ReplyLost(why)));
        }
    }

    /// Returns an attempt if its request waits for its outcome.
    pub(super) fn latest(&self, id: RequestId, attempt: u64) -> Option<Sent> {
        let Stage::Sent(sent) = self.asks.get(&id)?.stage else {
            return None;
        };
        (sent.attempt == attempt).then_some(sent)
    }

    /// Handles a failed attempt.
    pub(super) fn failed(&mut self, id: RequestId, failed: Failed) {
        self.dequeue(id);
        let Some(ask) = self.asks.get_mut(&id) else {
            return;
        };
        let group = group_of(&mut self.groups, ask.group);
        let mut failure = failed.0;
        if failure == Failure::Unknown
            && matches!(
                ask.stage,
                Stage::Sent(Sent {
                    asks_cluster: true,
                    ..
                })
            )
        {
            // The request itself was not sent.
            failure = Failure::NotDone;
        }
        let why = format!("{}: {}", group.servers[ask.server].address, failed.1);
        match failure {
            Failure::ReplyLost => {
                ask.lost = Some(why);
                self.set_stage(id, Stage::Executed, Time::NEVER);
            }
            Failure::SessionEnded => {
                if let Some(serial) = ask.serial.take() {
                    group.sessions.ended(ask.cluster, serial.session);
                }
                if let Cause::OtherCluster { expected, .. } = failed.1 {
                    group.sessions.leave(expected);
                    // The next session has to begin in the cluster that gets the command.
                    group.server = ask.server;
                }
                self.end_unless_again(id, failure, Some(why));
            }
            Failure::Refused => self.end_unless_again(id, failure, Some(why)),
            Failure::NotDone | Failure::NotHere | Failure::Unknown | Failure::Stopped
                if ask.has_hung =>
            {
                let why = format!(
                    "{why}; the state machine there was still executing this request, so it was sent to no further node"
                );
                // After `NotDone`, a caller may repeat it, and would block the next node.
                self.end(id, Err(TaskError::Refused(why)));
            }
            Failure::NotDone | Failure::NotHere | Failure::Unknown | Failure::Stopped => {
                ask.turn_to_next(group, failed, why);
                if ask.has_lasting_gap(self.options.patience, self.now) {
                    failure = Failure::Refused;
                } else if failure == Failure::NotHere && ask.may_succeed {
                    // The order differs between rounds, so only a whole round of refusals may end the request.
                    failure = Failure::NotDone;
                }
                self.end_unless_again(id, failure, None);
            }
        }
    }

    /// Ends a request, or sets the time of its next attempt. Without a reason, its error is the most useful one of all servers.
    pub(super) fn end_unless_again(
        &mut self,
        id: RequestId,
        failure: Failure,
        why: Option<String>,
    ) {
        let half = self.half_patience();
        let Some(ask) = self.asks.get_mut(&id) else {
            return;
        };
        let random = self.random.next_u64();
        let next = ask.attempts.failed(failure, self.now, random);
        match next.pause_or(failure, || {
            why.unwrap_or_else(|| ask.cause(&self.groups[&ask.group]))
        }) {
            Ok(mut pause) => {
                if !ask.kind.is_roster() {
                    self.retries += 1;
                } else if pause > Span(0) {
                    // The client may be idle, and all servers down for long.
                    pause = half;
                }
                if ask.group.is_some() && pause > Span(0) {
                    let until = ask.attempts.until();
                    pause = pause.max(self.pacing.pause(id, self.now, until, random));
                }
                self.set_stage(id, Stage::Paused, self.now + pause);
            }
            Err(error) => self.end(id, Err(error)),
        }
    }

    pub(super) fn end(&mut self, id: RequestId, result: Result<Bytes, TaskError>) {
        self.dequeue(id);
        let Some(ask) = self.asks.remove(&id) else {
            return;
        };
        self.timers.remove(&(ask.due, id));
        self.pacing.ended(id);
        let group = group_of(&mut self.groups, ask.group);
        group.asks -= 1;
        group.used = self.now;
        if let Some(serial) = ask.serial {
            group.sessions.answered(ask.cluster, serial);
        }
        if !group.without_session.is_empty() {
            self.with_room.insert(ask.group);
        }
        match ask.owner {
            Owner::Caller => {
                self.awaited -= 1;
                let has_effect = ask.kind.is_command();
                let result = result.or_else(|error| ask.gap.map(|gap| gap.reply).ok_or(error));
                self.outputs.push(ClientOutput::Done(
                    id,
                    result.map(|bytes| Reply { bytes, has_effect }),
                ));
            }
            Owner::Sessions if matches!(ask.kind, Kind::Register) => {
                self.session_opened(ask.group, result.err())
            }
            Owner::Sessions => {}
            Owner::Members => self.roster_arrived(result.unwrap_or_default()),
            Owner::Search => group.search_at = self.now + self.options.patience,
        }
    }

    fn dequeue(&mut self, id: RequestId) {
        if let Some(ask) = self.asks.get(&id)
            && let Stage::Queued(link) = ask.stage
            && let Some(link) = self.links.get_mut(&link)
            && let Some(channel) = link.channels.get_mut(&ask.group)
        {
            channel.queue.remove(&id);
        }
    }

    /// Continues after a session was opened, or could not be.
    fn session_opened(&mut self, key: Option<GroupId>, error: Option<TaskError>) {
        let group = group_of(&mut self.groups, key);
        group.sessions.is_opening = false;
        if let Some(error @ TaskError::Refused(_)) = error {
            // The servers would refuse the commands, too.
            for id in core::mem::take(&mut group.without_session) {
                self.end(id, Err(error.clone()));
            }
        }
    }
}

impl Ask {
    /// Gives a command its serial number, unless all sessions are full.
    fn enter_session(&mut self, group: &mut Group) -> bool {
        let Some((cluster, serial)) = group.sessions.begin() else {
            return false;
        };
        self.cluster = cluster;
        self.serial = Some(serial);
        // The search for a session may have left a dead server.
        self.server = group.server;
        true
    }

    /// Chooses the next server, which may be better for new requests, too, and keeps the error of this one.
    fn turn_to_next(&mut self, group: &mut Group, failed: Failed, why: String) {
        let Failed(failure, cause) = &failed;
        let server = self.server;
        self.may_succeed =
            *failure != Failure::NotHere || (self.may_succeed && !self.tried.is_empty());
        self.server = group.servers.next(server, &mut self.tried);
        self.attempts.nodes = group.servers.after(server).count();
        // A poll for the members moves other requests only from a lost server to one that may answer.
        let is_lost = !matches!(cause, Cause::Refusal(_));
        let moves =
            !self.kind.is_roster() || (is_lost && !group.servers[self.server].is_unreachable);
        if group.server == server && moves {
            group.server = self.server;
        }
        if let Cause::OtherNode(_) = cause {
            self.refusal.get_or_insert(cause.to_string());
        } else if matches!(self.kind, Kind::Call(..)) && failed.weight() >= Weight::WrongServer {
            self.refusal = Some(why);
            group.servers[server].failed = None;
        } else {
            group.servers[server].failed = Some(failed);
        }
    }

    /// Returns the most useful of the servers' latest errors, after the obstacle of the request itself. Among equal ones, it
    /// prefers that of the request's server.
    fn cause(&self, group: &Group) -> String {
        let servers = group
            .servers
            .after(self.server)
            .map(|index| &group.servers[index]);
        let failures =
            servers.filter_map(|server| Some((&server.address, server.failed.as_ref()?)));
        let worst = failures.max_by_key(|(_, failed)| failed.weight());
        let worst = worst.map(|(address, Failed(_, cause))| format!("{address}: {cause}"));
        match (self.refusal.clone(), worst) {
            (Some(own), Some(other)) => format!("{own}; {other}"),
            (own, other) => own.or(other).unwrap_or_else(|| Cause::Silence.to_string()),
        }
    }
}
