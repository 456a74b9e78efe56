//! A cluster with the requests that travel between it and the client.
//!
//! Invariant: a request reaches its node at most once, as over a connection. Only the client repeats it.

use std::any::Any;
use std::collections::{BTreeMap, BTreeSet};

use raft_core::replica::{Serial, SessionId};
use raft_core::{NodeId, RequestId, Span, Time};

use super::connection::CallError;
use super::fault::CallFault;
use super::outage::{Outages, note_deadlines};
use super::story::{Story, ToldCall};
use crate::analysis::story;
use crate::events::order::AdminCommand;
use crate::events::trace::Happening;
use crate::excerpts::shortened;
use crate::judge::Violation;
use crate::simulation::{Fault, Run, Target};
use crate::workload::Request;
use crate::workload::answers::RequestOf;
use crate::workload::coverage::Coverage;
use crate::workload::erased::{ErasedCommand, ErasedMachine, ErasedReply};

/// The time that a request or a reply travels.
pub(super) const WAY: Span = Span(500_000);
/// The time without a new fault after each one, so that a client that keeps trying gets through.
pub(super) const CALM: Span = Span::from_millis(2_000);
/// The client's requests are numbered from here on, above those of a workload.
const FIRST_OP: u64 = 1 << 41;

pub(super) enum Message {
    Plain(RequestOf<ErasedMachine>),
    InSession(Serial, ErasedCommand),
    Register,
}

#[derive(Clone, Debug)]
pub(super) enum Answer {
    Reply(ErasedReply),
    Session(SessionId),
}

pub(super) type Outcome = Result<Answer, CallError>;

/// A request of the client, and its outcome.
pub(super) struct Call {
    sent: Time,
    node: NodeId,
    text: String,
    fault: Option<CallFault>,
    request: Option<RequestId>,
    /// The outcome, with the time at which it reaches the client.
    pub(super) outcome: Option<(Time, Outcome)>,
    /// The result of the client's last wait, in words.
    pub(super) seen: Option<String>,
}

pub(super) struct Site {
    pub(super) run: Run<ErasedMachine>,
    /// The client's requests, by their numbers.
    pub(super) calls: BTreeMap<usize, Call>,
    /// Requests on their way, by the time of their arrival.
    travelling: BTreeMap<(Time, usize), Message>,
    /// Requests that a running node has not answered yet.
    open: BTreeSet<usize>,
    calm_until: Time,
    pub(super) sessions_expire: bool,
    /// The requests after whose outcome the sessions expire.
    expiring: BTreeSet<usize>,
    outages: Outages,
    /// The calls that are late beyond the deadlines, and whether each outlasts the longest.
    overdue: BTreeMap<usize, bool>,
    /// The outcomes that the client has seen.
    pub(super) coverage: Coverage,
}

/// The methods that the environment calls on a site, with or without remote clients.
pub(super) trait AnySite: Any {
    /// Runs until a time. Returns the violation, if there is one.
    fn advance(&mut self, end: Time) -> Option<Violation>;
    /// Returns the time by which all requests have arrived and all faults have ended. A request that is late
    /// beyond a deadline is lost instead: waiting for it would let the state expire.
    fn settle(&mut self) -> Time;
    fn story(&self) -> Story;
    fn coverage(&self) -> Coverage;
    /// Returns the number of events so far, as a measure of the work.
    fn events(&self) -> u64;
    /// Runs until a call has woken a task, if that happens before a time. Returns the time to which all clusters can advance.
    fn run_until_woken(&mut self, end: Time) -> Time {
        end
    }
}

impl Site {
    pub(super) fn new(mut run: Run<ErasedMachine>, outages: Outages) -> Self {
        run.cluster.keeps_replies = true;
        run.cluster.last_op = FIRST_OP;
        run.watch(Run::launch);
        Self {
            run,
            calls: BTreeMap::new(),
            travelling: BTreeMap::new(),
            open: BTreeSet::new(),
            calm_until: Time(0),
            sessions_expire: false,
            expiring: BTreeSet::new(),
            outages,
            overdue: BTreeMap::new(),
            coverage: Coverage::default(),
        }
    }

    pub(super) fn send(
        &mut self,
        number: usize,
        node: NodeId,
        message: Message,
        mut fault: Option<CallFault>,
    ) {
        let sent = self.run.cluster.now();
        let text = match &message {
            Message::Plain(Request::Command(command)) => format!("{command:?}"),
            Message::Plain(Request::Query(query)) => format!("the query {query:?}"),
            Message::InSession(serial, command) => {
                format!("{command:?} as {}:{}", serial.session, serial.sequence)
            }
            Message::Register => "a request for a session".to_string(),
        };
        self.run.upgrade_beside_clients(1);
        if let Some(CallFault::Overdue { is_reply }) = fault {
            let deadlines = self
                .run
                .cluster
                .world
                .group
                .judge
                .machines
                .deadline_distances();
            let late = if is_reply {
                CallFault::LateReply
            } else {
                CallFault::LateRequest
            };
            let lateness = self.outages.begin(sent, &deadlines);
            if lateness.is_some() {
                let outlasts_all = lateness > deadlines.first().copied();
                self.overdue.insert(number, outlasts_all);
            }
            fault = lateness.map(late);
        }
        let mut arrival = sent + WAY;
        fault.take_if(|fault| matches!(fault, CallFault::Fault { .. }) && sent < self.calm_until);
        if let Some(CallFault::LateRequest(by)) = fault {
            arrival = arrival + by;
        } else if let Some(CallFault::Fault {
            kind,
            at_leader,
            after,
            lasts,
        }) = fault.clone()
        {
            let at = arrival + after;
            let target = Target::leader_or(node, at_leader);
            self.run.add_fault(Fault::new(at, target, kind, lasts));
            self.calm_until = at + lasts + CALM;
        }
        if fault == Some(CallFault::Expiry) {
            self.expiring.insert(number);
        }
        if fault != Some(CallFault::LostRequest) {
            self.travelling.insert((arrival, number), message);
        }
        let call = Call {
            sent,
            node,
            text,
            fault,
            request: None,
            outcome: None,
            seen: None,
        };
        self.calls.insert(number, call);
    }

    /// Runs until a time, or until the outcome of a request reaches the client. Returns the time then.
    pub(super) fn run_until(&mut self, mut end: Time, awaited: Option<usize>) -> Time {
        loop {
            let now = self.run.cluster.now();
            let outcome = awaited.and_then(|number| self.calls[&number].outcome.as_ref());
            end = outcome.map_or(end, |(at, _)| end.min(now.max(*at)));
            if now >= end || self.run.cluster.violation().is_some() {
                return end;
            }
            let arrival = self.travelling.first_key_value().map(|((at, _), _)| *at);
            if arrival.is_some_and(|at| at <= now) {
                self.arrive();
                continue;
            }
            self.expire_sessions();
            let calls = &mut self.calls;
            let open = &mut self.open;
            let until = arrival.map_or(end, |at| at.min(end));
            self.run.watch(|run| {
                run.run_until(until, |run| {
                    let before = open.len();
                    open.retain(|number| {
                        calls
                            .get_mut(number)
                            .is_some_and(|call| call.stays_open(run))
                    });
                    open.len() < before
                });
            });
        }
    }

    pub(super) fn has_deadlines(&self) -> bool {
        let machines = &self.run.cluster.world.group.judge.machines;
        machines.next_deadline().is_some()
    }

    /// Lets the members agree on the kind of entry that ends a session. For its client, that is the same as an expiry.
    pub(super) fn allow_expiry(&mut self) {
        self.sessions_expire = true;
        if let Some(leader) = self.run.cluster.leader() {
            let version = self.run.early_version();
            self.run
                .cluster
                .order(leader, AdminCommand::Agree { version });
        }
    }

    /// Ends all sessions of the client, if a request with that call fault has had its outcome.
    fn expire_sessions(&mut self) {
        let before = self.expiring.len();
        self.expiring
            .retain(|number| self.calls[number].request.is_none() || self.open.contains(number));
        let cluster = &mut self.run.cluster;
        if self.expiring.len() < before
            && let Some(leader) = cluster
                .leader()
                .filter(|leader| !cluster.is_paused(*leader))
        {
            for session in Vec::from_iter(
                self.calls
                    .values()
                    .filter_map(|call| cluster.session(call.request?)),
            ) {
                cluster.end_session(leader, session);
            }
        }
    }

    /// Passes the next request to its node.
    fn arrive(&mut self) {
        let Some(((now, number), message)) = self.travelling.pop_first() else {
            return;
        };
        let Some(call) = self.calls.get_mut(&number) else {
            return;
        };
        let node = call.node;
        let awake = self.run.cluster.paused_until(call.node);
        if awake > now {
            self.travelling.insert((awake, number), message);
        } else if self.run.cluster.is_running(node) {
            self.open.insert(number);
            self.run.watch(|Run { cluster, .. }| {
                call.request = Some(match message {
                    Message::Plain(Request::Command(command)) => cluster.propose(node, command),
                    Message::Plain(Request::Query(query)) => cluster.query(node, query),
                    Message::InSession(serial, command) => {
                        cluster.propose_in(node, serial, command)
                    }
                    Message::Register => cluster.register(node),
                });
            });
        } else {
            call.answer(now, Err(CallError::NodeDown));
        }
    }
}

impl Call {
    /// Sends the outcome if the node has one. Returns whether it may still come.
    fn stays_open(&mut self, Run { cluster, .. }: &Run<ErasedMachine>) -> bool {
        let Some(request) = self.request else {
            return false;
        };
        let outcome = match (cluster.reply(request), cluster.session(request)) {
            (Some(reply), _) => reply.clone().map(Answer::Reply).map_err(CallError::Failed),
            (None, Some(session)) => Ok(Answer::Session(session)),
            (None, None) => return cluster.is_running(self.node),
        };
        self.answer(cluster.now(), outcome);
        false
    }

    fn answer(&mut self, now: Time, outcome: Outcome) {
        self.outcome = match self.fault {
            Some(CallFault::LostReply | CallFault::Expiry) => None,
            Some(CallFault::LateReply(by)) => Some((now + WAY + by, outcome)),
            Some(_) | None => Some((now + WAY, outcome)),
        };
    }
}

impl AnySite for Site {
    fn advance(&mut self, end: Time) -> Option<Violation> {
        self.run_until(end, None);
        self.run.cluster.violation().cloned()
    }

    fn settle(&mut self) -> Time {
        self.travelling.retain(|(_, number), _| {
            let Some(call) = self.calls.get_mut(number) else {
                return true;
            };
            let is_late = matches!(call.fault, Some(CallFault::LateRequest(_)));
            let is_lost = is_late && self.overdue.remove(number).is_some();
            if is_lost {
                call.fault = Some(CallFault::LostRequest);
            }
            !is_lost
        });
        let arrivals = self.travelling.keys().map(|(at, _)| *at);
        arrivals.fold(self.calm_until, Time::max)
    }

    fn events(&self) -> u64 {
        self.run.cluster.events()
    }

    fn coverage(&self) -> Coverage {
        let mut coverage = self.run.cluster.coverage();
        coverage.merge(&self.coverage);
        let has_outlasted = self.overdue.values().any(|outlasts_all| *outlasts_all);
        note_deadlines(&self.run, has_outlasted, &mut coverage);
        coverage
    }

    fn story(&self) -> Story {
        let Some(trace) = self.run.cluster.trace() else {
            return Story::default();
        };
        let mut applied = BTreeMap::new();
        for event in &trace.events {
            if let Happening::Applied {
                index,
                op: Some(op),
                ..
            } = event.what
            {
                applied.insert(RequestId(op), format!("applied as entry {index}"));
            }
        }
        let calls = self.calls.values().map(|call| {
            let fate = [
                call.request.and_then(|request| applied.remove(&request)),
                call.fault.as_ref().map(ToString::to_string),
                call.seen
                    .as_ref()
                    .map(|seen| format!("the client gets {seen}")),
            ];
            let fate: Vec<String> = fate.into_iter().flatten().collect();
            let text = shortened(&call.text);
            let disturbs_until = call.fault.as_ref().map(|fault| call.sent + fault.length());
            ToldCall {
                at: call.sent,
                client: 0,
                summary: format!("{text} {:?}", call.seen),
                disturbs_until,
                line: format!("node {} is sent {text}: {}", call.node, fate.join("; ")),
            }
        });
        Story {
            calls: calls.collect(),
            others: story::lines(trace, |op| op < FIRST_OP),
        }
    }
}
