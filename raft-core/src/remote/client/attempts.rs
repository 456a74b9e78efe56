//! The course of a request: its session, the outcomes of its attempts, and its end.
//!
//! Read first: [`crate::remote::retry`], which decides about the next attempt.
//!
//! An [`Ask`] is a request in progress. Each transmission of it to a server is an attempt. In one round, each server gets one attempt.
//! A poll is a request for events or members. Its *gap* is the report of a server that lacks the events after its position.
//!
//! Of the failures, `NotDone` had no effect and may pass, `NotHere` had none and lasts at that server, and `Refused` holds for all
//! servers. After `Unknown` and `Stopped`, the attempt may have taken effect.

use alloc::boxed::Box;
use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::{String, ToString};

use bytes::Bytes;
use rand_core::Rng;

use super::error::{Cause, Failed, TaskError, Weight};
use super::interface::ClientOutput;
use super::link::Attempt;
use super::links::Host;
use super::ranking::Rank;
use super::servers::Server;
use super::sessions::Place;
use super::task::{Kind, Reply, Task};
use super::{Ask, Client, Group, Owner, Sent, Stage, group_of};
use crate::remote::retry::Failure;
use crate::{GroupId, RequestId, Span, Time};

impl Client {
    /// Adds a request and prepares its first attempt. `owner` gets its result.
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

    /// Adds a request without a timer. The caller has to give it a stage, or it would never end.
    pub(super) fn insert(
        &mut self,
        key: Option<GroupId>,
        task: Task,
        timeout: Span,
        owner: Owner,
    ) -> RequestId {
        let id = RequestId(self.next_number());
        group_of(&mut self.groups, key).asks += 1;
        let route = task.route();
        let ask = Ask {
            attempts: task.kind.attempts(self.now + timeout),
            kind: task.kind,
            group: key,
            owner,
            timeout,
            serial: None,
            cluster: task.cluster,
            checked_at: None,
            patience: self.options.patience,
            unanswered: 0,
            lost: None,
            has_hung: false,
            stage: Stage::Paused,
            route,
            server: self.first_server(key, route),
            tried: BTreeSet::new(),
            may_succeed: false,
            refusal: None,
            gap: None,
            due: Time::NEVER,
        };
        self.asks.insert(id, Box::new(ask));
        id
    }

    /// Queues a request for its next server, from where [`Client::send`] sends it. A command that gets no place in a session waits for
    /// one instead.
    pub(super) fn advance(&mut self, id: RequestId) {
        let Some(ask) = self.asks.get_mut(&id) else {
            return;
        };
        let key = ask.group;
        if ask.kind.is_command() && ask.serial.is_none() {
            let group = group_of(&mut self.groups, key);
            // A command does not overtake those that already wait for a session.
            let has_entered = group.without_session.is_empty() && ask.enter_session(group);
            if !has_entered {
                group.without_session.push_back(id);
                // The next drain calls `use_sessions`, which opens another session if necessary.
                self.with_room.insert(key);
                self.set_stage(id, Stage::NoSession, Time::NEVER);
                return;
            }
        }

        let server = ask.server;
        if let Some(failed) = self.skip_silent_host(id) {
            return self.failed(id, failed);
        }
        let link = self.enqueue(id, key, server);
        self.set_stage(id, Stage::Queued(link), self.now + self.options.patience);
    }

    /// Lets commands continue that wait for a session. Opens another one if all are full.
    /// Runs in a drain, for each group in `with_room`.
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

    /// Changes the stage of a request, and sets its timer to `due` or to its deadline, whichever is earlier.
    pub(super) fn set_stage(&mut self, id: RequestId, stage: Stage, due: Time) {
        if let Some(ask) = self.asks.get_mut(&id) {
            self.timers.remove(ask.due, id);
            ask.stage = stage;
            ask.due = due.min(ask.attempts.until());
            self.timers.insert(ask.due, id);
        }
    }

    /// Ends a request with a server's reply, even if the request was sent to another server since. Returns an error instead if the reply
    /// to a poll shows that another server has to be asked.
    pub(super) fn replied(
        &mut self,
        server: usize,
        attempt: Attempt,
        reply: Bytes,
    ) -> Result<(), Failed> {
        let id = attempt.request;
        // A port answers polls for the members by itself, so such a reply does not show that the server's last error has passed.
        let is_roster = self.asks.get(&id).is_some_and(|ask| ask.kind.is_roster());
        if !is_roster {
            let group = group_of(&mut self.groups, attempt.group);
            group.servers[server].failed = None;
            group.has_reply = true;
        }
        // This also learns from the reply, and may start a search for a server that has a leader.
        self.screen(server, id, &reply)?;
        if let Some(ask) = self.asks.get_mut(&id) {
            // The result names the server that has answered.
            ask.server = server;
        }
        self.end(id, Ok(reply));
        Ok(())
    }

    /// Notes that an attempt will bring no further answer. A request that took effect, and has waited for the reply to an earlier
    /// attempt, ends as [`TaskError::ReplyLost`] with the last of them.
    pub(super) fn attempt_over(&mut self, id: RequestId) {
        let Some(ask) = self.asks.get_mut(&id) else {
            return;
        };
        ask.unanswered -= 1;
        if ask.unanswered == 0
            && let Some(why) = ask.lost.take()
        {
            self.end(id, Err(TaskError::ReplyLost(why)));
        }
    }

    /// Returns the attempt with this number if the request still waits for its outcome. Returns `None` if the request has ended, or has
    /// given the attempt up.
    pub(super) fn latest(&self, id: RequestId, attempt: u64) -> Option<Sent> {
        let Stage::Sent(sent) = self.asks.get(&id)?.stage else {
            return None;
        };
        (sent.attempt == attempt).then_some(sent)
    }

    /// Handles the failure of a request's latest attempt: ends the request, or prepares another attempt.
    /// A request that could not be sent at all fails here, too.
    pub(super) fn failed(&mut self, id: RequestId, failed: Failed) {
        self.dequeue(id);
        let failed = self.qualify_absence(id, failed);
        let Some(ask) = self.asks.get_mut(&id) else {
            return;
        };
        let group = group_of(&mut self.groups, ask.group);
        let why = format!("{}: {}", group.servers[ask.server].address, failed.cause);

        // An attempt that only asked for the server's cluster did not carry the request, so it leaves no doubt.
        let only_asked_cluster = matches!(ask.stage, Stage::Sent(sent) if sent.asks_cluster);
        let mut failure = failed.failure;
        if failure == Failure::Unknown && only_asked_cluster {
            failure = Failure::NotDone;
        }

        match failure {
            Failure::ReplyLost => {
                // The request took effect, and the answer to an earlier attempt may still bring the reply.
                ask.lost = Some(why);
                self.set_stage(id, Stage::Executed, Time::NEVER);
            }
            Failure::SessionEnded => {
                // Without a serial number, the command enters another session before its next attempt.
                if let Some(serial) = ask.serial.take() {
                    group.sessions.ended(ask.cluster, serial.session);
                }
                if let Cause::OtherCluster { expected, .. } = failed.cause {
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
                let server = ask.server;
                ask.turn_to_next(group, &self.hosts, &failed);
                let is_only_host = ask.group.is_some()
                    && ask.route.is_exclusive
                    && self.hosts[server].node() == ask.route.node;
                if is_only_host {
                    // The errors of other hosts do not explain this request.
                    ask.refusal = Some(why);
                } else {
                    ask.keep_error(&mut group.servers[server], failed, why);
                }
                if ask.has_lasting_gap(self.options.patience, self.now) {
                    // No server has the events of this poll. It ends with that gap as its reply.
                    failure = Failure::Refused;
                } else if failure == Failure::NotHere && ask.may_succeed {
                    // The order differs between rounds, so only a whole round of refusals may end the request.
                    failure = Failure::NotDone;
                }
                self.end_unless_again(id, failure, None);
            }
        }
    }

    /// Lets the failure at a host that lacks the group, or is not the wanted one, count as passing if
    /// that host has not learned all ports yet. Returns other failures as they are.
    fn qualify_absence(&self, id: RequestId, mut failed: Failed) -> Failed {
        if matches!(failed.cause, Cause::NoReplica(_) | Cause::OtherNode(_))
            && let Some(ask) = self.asks.get(&id)
            && ask.group.is_some()
            && let Some(node) = self.unnamed_host(ask.server, ask.route)
        {
            failed.failure = Failure::NotDone;
            if let Cause::NoReplica(text) = &mut failed.cause {
                *text = format!("{text}; host {node} may be one, but has not told its port yet");
            }
        }
        failed
    }

    /// Ends a request after a failed attempt, or pauses it until the next one. `why` is the text of its error. Without one, the
    /// text is the most useful error of all servers.
    pub(super) fn end_unless_again(
        &mut self,
        id: RequestId,
        failure: Failure,
        why: Option<String>,
    ) {
        let half_patience = self.half_patience();
        let Some(ask) = self.asks.get_mut(&id) else {
            return;
        };
        let random = self.random.next_u64();
        let next = ask.attempts.failed(failure, self.now, random);
        let describe = || why.unwrap_or_else(|| ask.cause(&self.groups[&ask.group]));
        let mut pause = match next.pause_or(failure, describe) {
            Ok(pause) => pause,
            Err(error) => return self.end(id, Err(error)),
        };

        // There is a pause only after all servers were tried.
        let has_tried_all = pause > Span(0);
        if !ask.kind.is_roster() {
            self.retries += 1;
        } else if has_tried_all {
            // No caller waits for the members. The client may be idle, and all servers down for long.
            pause = half_patience;
        }
        if ask.group.is_some() && has_tried_all {
            // Hosts may have thousands of failing groups, whose retries together must leave them time for elections.
            let until = ask.attempts.until();
            pause = pause.max(self.pacing.pause(id, self.now, until, random));
        }
        self.set_stage(id, Stage::Paused, self.now + pause);
    }

    /// Removes a request, and passes its result to its owner. Does nothing if it has ended before.
    pub(super) fn end(&mut self, id: RequestId, result: Result<Bytes, TaskError>) {
        self.dequeue(id);
        let Some(ask) = self.asks.remove(&id) else {
            return;
        };
        self.timers.remove(ask.due, id);
        self.pacing.ended(id);

        let group = group_of(&mut self.groups, ask.group);
        group.asks -= 1;
        group.used = self.now;
        if let Some(serial) = ask.serial {
            group.sessions.answered(ask.cluster, serial);
        }
        // A place in a session may be free now, or the opening of a session has ended.
        if !group.without_session.is_empty() {
            self.with_room.insert(ask.group);
        }

        match ask.owner {
            Owner::Caller => {
                self.awaited -= 1;
                let is_job = ask.group.is_some() && ask.route.is_call;
                let reply = |bytes| Reply {
                    bytes,
                    has_effect: ask.kind.has_effect(),
                    host: is_job.then(|| self.hosts[ask.server].node()).flatten(),
                    has_better_host: is_job && self.has_better_host(ask.server),
                };
                let result = match (result, ask.gap) {
                    (Ok(bytes), _) => Ok(reply(bytes)),
                    // If a server has reported a gap to a poll and no other has filled it, the subscriber gets the gap.
                    (Err(_), Some(gap)) => Ok(reply(gap.reply)),
                    (Err(error), None) => Err(error),
                };
                self.outputs.push(ClientOutput::Done(id, result));
            }
            Owner::Sessions if matches!(ask.kind, Kind::Register) => {
                self.session_opened(ask.group, result.err())
            }
            // A session that could not be ended expires.
            Owner::Sessions => {}
            Owner::Members => self.roster_arrived(result.unwrap_or_default()),
            Owner::Search => group.search_at = self.now + self.options.patience,
        }
    }

    /// Removes a request from the queue of its link, if it waits in one.
    pub(super) fn dequeue(&mut self, id: RequestId) {
        if let Some(ask) = self.asks.get(&id)
            && let Stage::Queued(link) = ask.stage
            && let Some(link) = self.links.get_mut(&link)
            && let Some(channel) = link.channels.get_mut(&ask.group)
        {
            channel.queue.remove(&id);
        }
    }

    /// Notes that the opening of a session has ended. If it was refused, the commands that wait for it end with the same error. After
    /// any other error, they wait on and another session is requested.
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
    /// Gives a command its serial number, and binds it to the cluster of that session. Returns false if all sessions are full.
    fn enter_session(&mut self, group: &mut Group) -> bool {
        let Some(Place { cluster, serial }) = group.sessions.begin() else {
            return false;
        };
        self.cluster = cluster;
        self.serial = Some(serial);
        // The search for a session may have left a dead server.
        self.server = group.server;
        true
    }

    /// Chooses the next server after the present one has failed. New requests of the group move there, too, if they went to the
    /// failed server.
    fn turn_to_next(&mut self, group: &mut Group, hosts: &[Host], failed: &Failed) {
        let server = self.server;
        let is_new_round = self.tried.is_empty();
        if failed.failure != Failure::NotHere {
            self.may_succeed = true;
        } else if is_new_round {
            self.may_succeed = false;
        }
        let ranks = self.ranks(hosts);
        self.server = group.servers.next(server, &mut self.tried, ranks);
        // The client may have learned or forgotten servers since the last attempt.
        self.attempts.nodes = group.servers.after(server).count();

        // A poll for the members moves other requests only from a lost server to one that may answer.
        let is_lost = !matches!(failed.cause, Cause::Refusal(_) | Cause::NoReplica(_));
        let moves_others =
            !self.kind.is_roster() || (is_lost && !group.servers[self.server].is_unreachable);
        // The order of a request for one host says nothing about the best host for others.
        let is_for_one_host = self.group.is_some() && self.route.node.is_some();
        if group.server == server && moves_others && !is_for_one_host {
            group.server = self.server;
        }
    }

    /// Returns the rank of each server for this request. Those of a cluster of servers are equal.
    pub(super) fn ranks<'a>(&self, hosts: &'a [Host]) -> impl Fn(usize) -> Rank + use<'a> {
        let route = self.group.map(|_| self.route);
        move |index| route.map_or_else(Rank::default, |route| route.rank(&hosts[index]))
    }

    /// Keeps the error of a failed attempt for [`Ask::cause`]: in this request if it concerns only this one, and otherwise in the
    /// server, where it also explains other requests. `why` is its text with the server's address.
    fn keep_error(&mut self, server: &mut Server, failed: Failed, why: String) {
        if let Cause::OtherNode(_) = failed.cause {
            // All servers but the named node fail so. That must not replace an error of the node itself.
            self.refusal.get_or_insert(failed.cause.to_string());
        } else if let Cause::Foreign(_) = failed.cause {
            // It explains all requests, also if a call such as the poll for the members has met it.
            server.failed = Some(failed);
        } else if matches!(self.kind, Kind::Call(..)) && failed.weight() >= Weight::WrongServer {
            // A server that always refuses a call, for example for lack of the administrator's password, may serve other requests.
            self.refusal = Some(why);
            server.failed = None;
        } else {
            server.failed = Some(failed);
        }
    }

    /// Returns the text for the error of this request: its own obstacle, followed by the most useful of the servers' latest errors.
    fn cause(&self, group: &Group) -> String {
        // The request's own server comes last, so it wins among errors of equal weight.
        let mut most_useful: Option<(&String, &Failed)> = None;
        for index in group.servers.after(self.server) {
            let server = &group.servers[index];
            if let Some(failed) = &server.failed
                && most_useful.is_none_or(|(_, best)| failed.weight() >= best.weight())
            {
                most_useful = Some((&server.address, failed));
            }
        }

        let of_servers =
            most_useful.map(|(address, failed)| format!("{address}: {}", failed.cause));
        match (&self.refusal, of_servers) {
            (Some(own), Some(of_servers)) => format!("{own}; {of_servers}"),
            (Some(own), None) => own.clone(),
            (None, Some(of_servers)) => of_servers,
            (None, None) => Cause::Silence.to_string(),
        }
    }
}
