//! The calls of a client to one cluster.

use std::fmt;

use raft_core::replica::{RequestError, Serial, SessionId, StateMachine};
use raft_core::{NodeId, Span};

use super::conversions::Conversions;
use super::environment::Environment;
use super::fault::{CallFault, NODES};
use super::outage::Aim;
use super::shared_site::SharedSite;
use super::site::{Answer, Message, Outcome, Site};
use crate::draw::Draw;
use crate::excerpts::shortened;
use crate::workload::coverage::Coverage;
use crate::workload::machine::Machine;
use crate::workload::upgrade::VersionedMachine;
use crate::workload::{RemoteMachine, Request};

/// A client's access to a cluster with the nodes 1, 2 and 3. Any node accepts any request, and forwards it to the leader.
pub struct Connection<S: Machine + 'static> {
    environment: Environment,
    site: SharedSite<Site>,
    conversions: Conversions<S>,
}

type Reply<S> = Result<<S as StateMachine>::Reply, CallError>;

/// A request that was sent. [`Connection::wait`] returns its outcome.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ticket(usize);

/// The reason why a call has no reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CallError {
    /// The node does not run. The request has no effect.
    #[error("the node is down")]
    NodeDown,
    /// No answer came in time. The request may have taken effect, or may do so later.
    #[error("no answer in time")]
    Timeout,
    /// The node answered with an error. After [`RequestError::Unknown`] and [`RequestError::ReplyLost`], the command may
    /// have taken effect.
    #[error(transparent)]
    Failed(RequestError),
}

impl<S: Machine + 'static> Connection<S> {
    pub(super) const fn new(
        environment: Environment,
        site: SharedSite<Site>,
        conversions: Conversions<S>,
    ) -> Self {
        Self {
            environment,
            site,
            conversions,
        }
    }

    /// Allows a further call fault: a reply is lost, and all sessions expire before the client tries again.
    #[must_use]
    pub fn with_expiring_sessions(self) -> Self {
        self.site.borrow_mut().allow_expiry();
        self
    }

    /// Proposes a command at a node, and waits for the reply.
    ///
    /// # Errors
    ///
    /// If there is no reply within the timeout.
    pub fn propose(&self, node: NodeId, command: S::Command, timeout: Span) -> Reply<S> {
        self.wait(self.send(node, Request::Command(command)), timeout)
    }

    /// Sends a linearizable query to a node, and waits for the reply.
    ///
    /// # Errors
    ///
    /// If there is no reply within the timeout.
    pub fn query(&self, node: NodeId, query: S::Query, timeout: Span) -> Reply<S> {
        self.wait(self.send(node, Request::Query(query)), timeout)
    }

    /// Registers a session.
    ///
    /// # Errors
    ///
    /// If there is no reply within the timeout.
    pub fn register(&self, node: NodeId, timeout: Span) -> Result<SessionId, CallError> {
        match self.outcome(self.transmit(node, Message::Register), timeout)? {
            Answer::Session(session) => Ok(session),
            Answer::Reply(_) => unreachable!("the state machine does not see a registration"),
        }
    }

    /// Proposes a command of a session, and waits for the reply. Commands with the same serial take effect once.
    ///
    /// # Errors
    ///
    /// If there is no reply within the timeout.
    pub fn propose_in(
        &self,
        node: NodeId,
        serial: Serial,
        command: S::Command,
        timeout: Span,
    ) -> Reply<S> {
        let ticket = self.transmit(
            node,
            Message::InSession(serial, (self.conversions.command)(command)),
        );
        self.wait(ticket, timeout)
    }

    /// Sends a request without waiting, so that several requests overlap.
    pub fn send(&self, node: NodeId, request: Request<S::Command, S::Query>) -> Ticket {
        let request = match request {
            Request::Command(command) => Request::Command((self.conversions.command)(command)),
            Request::Query(query) => Request::Query((self.conversions.query)(query).query),
        };
        self.transmit(node, Message::Plain(request))
    }

    /// Waits for the reply to a request of this connection. After a timeout, it can be called again.
    ///
    /// # Errors
    ///
    /// If there is no reply within the timeout.
    pub fn wait(&self, ticket: Ticket, timeout: Span) -> Reply<S> {
        match self.outcome(ticket, timeout)? {
            Answer::Reply(reply) => {
                (self.conversions.reply)(&reply).ok_or(CallError::Failed(RequestError::Unreadable))
            }
            Answer::Session(_) => unreachable!("registrations have no public ticket"),
        }
    }

    /// Looks at the state after all committed commands, which no real client could. Late requests may still change it:
    /// see [`Environment::settle`]. The function must not use the connection or the environment.
    pub fn inspect<T>(&self, inspect: impl FnOnce(&S) -> T) -> T {
        let site = self.site.borrow();
        let original = site.run.cluster.world.group.judge.machines.original();
        inspect(self.conversions.machine(original))
    }

    fn transmit(&self, node: NodeId, message: Message) -> Ticket {
        assert!(
            (1..=NODES).contains(&node.0),
            "expected a node from 1 to {NODES}, found {node}"
        );
        let sessions_expire = self.site.borrow().sessions_expire;
        let draw = |draw: &mut Draw, percent| CallFault::draw(draw, percent, sessions_expire);
        // A lost reply outlasts any timeout.
        let has_deadlines = self.site.borrow().has_deadlines();
        let draw_outage = |draw: &mut Draw, aim| {
            let is_reply = draw.percent(50);
            (aim == Aim::Deadlines && has_deadlines).then_some(CallFault::Overdue { is_reply })
        };
        let (number, fault) = self
            .environment
            .next_request([5, 20, 40], &draw, &draw_outage);
        self.site.borrow_mut().send(number, node, message, fault);
        Ticket(number)
    }

    fn outcome(&self, Ticket(number): Ticket, timeout: Span) -> Outcome {
        let is_own = self.site.borrow().calls.contains_key(&number);
        assert!(is_own, "the ticket belongs to another cluster");
        let end = self.environment.deadline(timeout);
        let now = self.site.borrow_mut().run_until(end, Some(number));
        self.environment.advance(now);
        let mut site = self.site.borrow_mut();
        let call = site.calls.get_mut(&number);
        let call = call.expect("calls are never removed");
        let arrived = call.outcome.clone().filter(|(at, _)| *at <= now);
        let outcome = arrived.map_or(Err(CallError::Timeout), |(_, outcome)| outcome);
        call.seen = Some(shortened(&match &outcome {
            Ok(Answer::Reply(reply)) => format!("{reply:?}"),
            Ok(Answer::Session(session)) => format!("session {session}"),
            Err(CallError::Timeout) => "a timeout".to_string(),
            Err(error) => format!("an error: {error}"),
        }));
        note_outcome(&mut site.coverage, outcome.as_ref().err());
        outcome
    }
}

impl<Old: RemoteMachine, New: RemoteMachine> Connection<VersionedMachine<Old, New>> {
    /// Returns the connection as a client of the old program has it, like
    /// [`RemoteCluster::for_old_program`](super::RemoteCluster::for_old_program).
    #[must_use]
    pub fn for_old_program(&self) -> Connection<Old> {
        let conversions = Conversions::of_old_client::<New>();
        Connection::new(self.environment.clone(), self.site.clone(), conversions)
    }

    /// Returns the connection as a client of the new program has it, like
    /// [`RemoteCluster::for_new_program`](super::RemoteCluster::for_new_program).
    #[must_use]
    pub fn for_new_program(&self) -> Connection<New> {
        let conversions = Conversions::of_new_client::<Old>();
        Connection::new(self.environment.clone(), self.site.clone(), conversions)
    }
}

fn note_outcome(coverage: &mut Coverage, error: Option<&CallError>) {
    let is_unknown = error == Some(&CallError::Failed(RequestError::Unknown));
    let is_refused = matches!(error, Some(CallError::Failed(_))) && !is_unknown;
    coverage.note_outcome("`NodeDown`", error == Some(&CallError::NodeDown));
    coverage.note_outcome("`Timeout`", error == Some(&CallError::Timeout));
    coverage.note_outcome("`Failed` with an unknown outcome", is_unknown);
    coverage.note_outcome("`Failed` with another error", is_refused);
}

impl<S: Machine + 'static> Clone for Connection<S> {
    fn clone(&self) -> Self {
        Self::new(
            self.environment.clone(),
            self.site.clone(),
            self.conversions,
        )
    }
}

impl<S: Machine + 'static> fmt::Debug for Connection<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.site.borrow().run.cluster.fmt(f)
    }
}
