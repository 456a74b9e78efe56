//! Client sessions in a replica: requests in them, and executing their entries.
//!
//! The sessions themselves are part of every snapshot: see `crate::snapshot::sessions`.

mod mark;

use bytes::Bytes;

use crate::event::{Event, Input};
use crate::snapshot::sessions::client::{Serial, SessionId};
use crate::snapshot::sessions::table::{Answer, SerialRefusal, Sessions, Turn};
use crate::types::{EntryId, Index, RequestId, Span, Term, Time};
use crate::versions::{CLUSTER_NAMES, SESSION_ENDS};

use self::mark::Mark;
use super::apply::executor::Executor;
use super::apply::failure::{contain, named};
use super::apply::stopwatch::Method;
use super::requests::encoding::{IN_SESSION_BYTES, PLAIN, PLAIN_BYTES, ReplicatedRequest};
use super::{Applied, Command, Output, Replica, RequestError, StateMachine};

/// A request of this replica whose result the sessions may contain. It is needed if the entry is applied before this
/// node knows that it belongs to the request.
#[derive(Clone, Copy, Debug)]
pub(crate) enum SessionRequest {
    Register(Option<Mark>),
    End(SessionId),
    Command(Serial),
}

/// The session or term to which a command is bound.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Bound {
    Nowhere,
    Session(Serial),
    Term(Term),
}

impl From<SerialRefusal> for RequestError {
    fn from(refusal: SerialRefusal) -> Self {
        match refusal {
            SerialRefusal::SessionExpired => Self::SessionExpired,
            SerialRefusal::SequencePassed { lowest } => Self::SequencePassed { lowest },
        }
    }
}

impl Bound {
    /// Returns the size of the header before the command in its request.
    pub(super) const fn header_bytes(self) -> usize {
        match self {
            Self::Session(_) => PLAIN_BYTES + IN_SESSION_BYTES,
            Self::Nowhere | Self::Term(_) => PLAIN_BYTES,
        }
    }
}

/// The effect of an entry, or the reason why the client gets no reply.
pub(super) type Executed<R> = Result<Effect<R>, RequestError>;

/// The effect of an entry, for the client that requested it.
#[derive(Debug)]
pub(crate) enum Effect<R> {
    Reply(R),
    Registered(SessionId),
}

impl<S: StateMachine> Output<S> {
    pub(super) fn of(request: RequestId, result: Executed<S::Reply>) -> Self {
        let result = match result {
            Ok(Effect::Registered(session)) => return Self::Registered { request, session },
            Ok(Effect::Reply(reply)) => Ok(reply),
            Err(error) => Err(error),
        };
        Self::Reply { request, result }
    }

    /// Returns the reply to a request that has failed.
    pub(super) fn failed(request: RequestId, error: impl Into<RequestError>) -> Self {
        Self::of(request, Err(error.into()))
    }
}

impl<S: StateMachine> Replica<S> {
    /// Begins a session. Commands sent in it with [`Replica::propose_in`] take effect once, even if they are sent
    /// several times or to several nodes (dissertation §6.3).
    ///
    /// A later [`Replica::drain`] returns [`Output::Registered`] or an error. If there is no answer, simply register
    /// again: an unused session ends automatically.
    ///
    /// The request contains this node's `Options::sessions_max` and `Options::session_reply_bytes_max`, so that nodes
    /// with other options apply the same limits.
    pub fn register(&mut self, at: Time, request: RequestId) {
        let is_agreed = self.agreed.versions.records >= CLUSTER_NAMES;
        let mark = is_agreed.then(|| Mark::of(self.identity()));
        self.session_requests
            .insert(request, SessionRequest::Register(mark));
        let register = ReplicatedRequest::Register {
            sessions_max: self.options.sessions_max,
            reply_bytes_max: self.options.session_reply_bytes_max,
        };
        let command = match mark {
            Some(mark) => mark.to_command(&register),
            None => register.encode(),
        };
        self.propose_encoded(at, request, command, Bound::Nowhere);
    }

    /// Ends a session that its client no longer needs, and frees its replies. A later [`Replica::drain`] returns
    /// [`Output::Registered`] or an error. The request can be repeated.
    ///
    /// Releases before commit 951e40cc do not know this kind of entry. So until the members have
    /// [agreed](Replica::agree_version) with that release or a later one, the call returns `false` and has no output, and
    /// the session ends after `Options::session_timeout`.
    pub fn end_session(&mut self, at: Time, request: RequestId, session: SessionId) -> bool {
        let is_agreed = self.agreed.versions.records >= SESSION_ENDS;
        if is_agreed {
            self.session_requests
                .insert(request, SessionRequest::End(session));
            self.propose_encoded(at, request, session.to_ending(), Bound::Nowhere);
        }
        is_agreed
    }

    /// Replicates a command in a session. A later [`Replica::drain`] returns its reply.
    ///
    /// A command that was sent before with the same session and sequence is not executed again, and returns the same
    /// reply. Never use a sequence for two different commands. After an error with an unknown outcome
    /// ([`RequestError::Unknown`], [`RequestError::ReplyLost`]), send the command again to learn the outcome.
    /// [`crate::replica::ClientSession`] manages the sequences.
    ///
    /// A session without a command for `Options::session_timeout` ends. If there are too many sessions, the longest
    /// inactive one ends. The error is then [`RequestError::SessionExpired`], and it is not possible any more to find
    /// out whether earlier attempts took effect.
    pub fn propose_in(
        &mut self,
        at: Time,
        request: RequestId,
        serial: Serial,
        command: &S::Command,
    ) {
        match serial.refusal() {
            Some(error) => self.refuse(at, request, error),
            None => self.submit(at, request, command, Bound::Session(serial)),
        }
    }

    /// Passes a command to the node that replicas can apply.
    pub(super) fn propose_encoded(
        &mut self,
        at: Time,
        request: RequestId,
        command: Bytes,
        bound: Bound,
    ) {
        if let Bound::Session(serial) = bound {
            self.session_requests
                .insert(request, SessionRequest::Command(serial));
        }
        let input = match bound {
            Bound::Term(term) => Input::ProposeInTerm {
                request,
                term,
                command,
            },
            Bound::Nowhere | Bound::Session(_) => Input::Propose { request, command },
        };
        self.now = self.now.max(at);
        self.node.handle(Event { at, input });
    }

    /// Returns the client sessions as of the last applied entry.
    ///
    /// # Panics
    ///
    /// While a [`Task`](super::Task) has the state machine.
    pub const fn sessions(&self) -> &Sessions {
        &self.executor().sessions
    }

    /// Returns the replicated clock: the time since the cluster began. It is the time that leaders have replicated,
    /// plus the time that has passed since on this node's clock.
    ///
    /// It is never ahead of real time, except for differences in clock rates. It stops while there is no leader, and
    /// while there is neither a session nor a state machine that [needs the time](StateMachine::next_deadline).
    ///
    /// # Panics
    ///
    /// While a [`Task`](super::Task) has the state machine.
    pub fn clock(&self, at: Time) -> Span {
        self.executor().clock(self.now.max(at))
    }

    /// Returns the number of calls of [`StateMachine::elapsed`] that have left the [deadline](StateMachine::next_deadline) due,
    /// if this leader has slowed them down for that reason. Log it: it is returned once, and then about every ten minutes.
    pub fn take_overdue_calls(&mut self) -> Option<u64> {
        let executor = self.executor.as_mut().filter(|_| self.uses_clock)?;
        executor.elapsed.take_overdue_calls()
    }

    /// Replicates the time that has passed, if a session or the state machine needs it. While the state machine is
    /// called, nothing is known of either.
    pub(super) fn tell_time(&mut self) {
        self.observe_time();
        let (now, interval) = (self.now, self.tell_interval());
        let Some(executor) = &mut self.executor else {
            return;
        };
        let needed = executor.time_needed(self.options.election_timeout);
        let Some(span) = executor.elapsed.due(now, needed) else {
            return;
        };
        // Only regular entries make marks in the sessions, however often the state machine needs the time.
        let for_sessions = executor.elapsed.is_regular(now) && !executor.sessions.is_empty();
        let elapsed = ReplicatedRequest::Elapsed {
            span,
            session_timeout: for_sessions.then_some(self.options.session_timeout),
        };
        match self.node.append_unasked(now, elapsed.encode()) {
            Some(entry) => executor.elapsed.told(now, entry, interval),
            None => executor
                .elapsed
                .put_off(now + self.options.election_timeout),
        }
    }

    /// Starts or stops measuring time. It is measured while this replica leads, if there are sessions or the state
    /// machine needs the time.
    pub(super) fn observe_time(&mut self) {
        let (leads, interval) = (self.node.leads(), self.tell_interval());
        if let Some(executor) = &mut self.executor {
            self.uses_clock = executor.needs_clock();
            let leads = leads.filter(|_| self.uses_clock);
            executor.elapsed.observe(leads, self.now, interval);
        }
    }

    /// Returns the regular interval between entries with time. Each costs an entry, but they must be frequent enough
    /// for sessions to end approximately on time.
    fn tell_interval(&self) -> Span {
        Span(self.options.session_timeout.0.div_ceil(8))
    }
}

impl<S: StateMachine> Executor<S> {
    /// Returns whether this replica can execute a request once it is committed.
    pub(super) fn knows(&self, request: &Bytes) -> bool {
        ReplicatedRequest::decode(request).is_ok_and(|request| {
            let command = request.command();
            let knows = || command.is_none_or(|command| self.decode(None, command).is_some());
            contain(self.failures.contains, knows).unwrap_or(false)
        }) || SessionId::of_ending(request).is_some()
            || SessionId::of_beginning(EntryId::ZERO, request).is_some()
    }

    /// Decodes a command, unless this program does not know it.
    fn decode(&self, entry: Option<Index>, command: &Bytes) -> Option<S::Command> {
        let command = named("Command::decode", entry, || S::Command::decode(command)).ok()?;
        let knows = || self.machine.knows(&command);
        named("StateMachine::knows", entry, knows).then_some(command)
    }

    /// Executes a committed command, unless this program does not know it.
    pub(super) fn execute(&mut self, id: EntryId, command: &Bytes) -> Option<Executed<S::Reply>> {
        let entry = Some(id.index);
        // Nearly all requests are commands outside of a session.
        if let [PLAIN, plain @ ..] = &command[..] {
            let apply = || self.machine.apply_encoded(id, plain);
            if let Some(reply) = named("StateMachine::apply_encoded", entry, apply) {
                self.stopwatch.count(Method::Apply);
                return Some(Ok(Effect::Reply(reply)));
            }
            let reply = self.execute_command(id, &command.slice(PLAIN_BYTES..))?;
            return Some(Ok(Effect::Reply(reply)));
        }
        // The id of the session that the entry begins, if it does.
        let (begun, request) = if let Ok(request) = ReplicatedRequest::decode(command) {
            (SessionId::begun_by(id, None), request)
        } else if let Some(beginning) = SessionId::of_beginning(id, command) {
            beginning
        } else if let Some(session) = SessionId::of_ending(command) {
            self.sessions.end(session);
            return Some(Ok(Effect::Registered(session)));
        } else {
            return self.execute_agreement(id, command);
        };
        Some(match request {
            ReplicatedRequest::Plain(command) => {
                Ok(Effect::Reply(self.execute_command(id, &command)?))
            }
            ReplicatedRequest::InSession { serial, command } => {
                match self.sessions.turn(id.index, serial) {
                    Ok(Turn::First) => {
                        let reply = self.execute_command(id, &command)?;
                        let encode = || S::encode_reply(&reply);
                        let kept = named("StateMachine::encode_reply", entry, encode);
                        self.sessions.keep(serial, id, kept);
                        Ok(Effect::Reply(reply))
                    }
                    Ok(Turn::Again(answer)) => self.repeat(&answer).map(Effect::Reply),
                    Err(refusal) => Err(refusal.into()),
                }
            }
            ReplicatedRequest::Register {
                sessions_max,
                reply_bytes_max,
            } => {
                self.sessions
                    .register(begun.0, sessions_max, reply_bytes_max);
                Ok(Effect::Registered(begun))
            }
            ReplicatedRequest::Elapsed {
                span,
                session_timeout,
            } => {
                match session_timeout {
                    Some(timeout) => self.sessions.elapse(id.index, span, timeout),
                    None => self.sessions.pass(span),
                }
                self.elapsed.applied(id, self.now);
                self.stopwatch.ended(Method::Apply, id.index);
                self.stopwatch.count(Method::Elapsed);
                let tell = || self.machine.elapsed(id, self.sessions.clock());
                named("StateMachine::elapsed", entry, tell);
                self.stopwatch.ended(Method::Elapsed, id.index);
                self.check_overdue(id.index);
                // No client waits for this entry.
                Err(RequestError::ReplyLost(id))
            }
        })
    }

    fn execute_command(&mut self, id: EntryId, command: &Bytes) -> Option<S::Reply> {
        let command = self.decode(Some(id.index), command)?;
        self.stopwatch.count(Method::Apply);
        let apply = || self.machine.apply(Applied { id, command });
        Some(named("StateMachine::apply", Some(id.index), apply))
    }

    fn repeat(&self, answer: &Answer) -> Result<S::Reply, RequestError> {
        let decode = || answer.reply.as_ref().and_then(S::decode_reply);
        let decode = || named("StateMachine::decode_reply", None, decode);
        // The command has taken effect, which the error has to say.
        let reply = contain(self.failures.contains, decode).unwrap_or(None);
        reply.ok_or(RequestError::ReplyLost(answer.id))
    }

    /// Returns the result for a request whose entry was applied before this node knew that it belonged to the request.
    pub(super) fn late_answer(
        &self,
        id: EntryId,
        request: Option<SessionRequest>,
    ) -> Executed<S::Reply> {
        match request {
            Some(SessionRequest::Register(mark)) => {
                Ok(Effect::Registered(SessionId::begun_by(id, mark)))
            }
            Some(SessionRequest::End(session)) => Ok(Effect::Registered(session)),
            Some(SessionRequest::Command(serial)) => match self.sessions.answer(serial) {
                Some(answer) => self.repeat(answer).map(Effect::Reply),
                // The command was refused, or its result has been discarded. Sending it again gives the answer.
                None => Err(RequestError::Unknown),
            },
            None => Err(RequestError::ReplyLost(id)),
        }
    }

    /// Returns how long after the last replicated time the state machine needs the next one.
    ///
    /// It is at most ten election timeouts, because time that is not replicated is lost if the leader fails.
    pub(super) fn time_needed(&self, election_timeout: Span) -> Option<Span> {
        let deadline = self.deadline?;
        let after = deadline.0.saturating_sub(self.sessions.clock().0);
        Some(Span(after.min(election_timeout.0.saturating_mul(10))))
    }

    /// Returns whether sessions or the state machine need the replicated clock.
    #[inline]
    pub(super) fn needs_clock(&self) -> bool {
        !self.sessions.is_empty() || self.deadline.is_some()
    }
}
