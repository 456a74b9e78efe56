//! Executes one committed request: a command, an operation on the sessions, or the passing of time.
//!
//! Invariant: a command that is repeated in its session is not executed again.

use bytes::Bytes;

use crate::primitives::{EntryId, Index};
use crate::replica::machine::panics::{contain, named};
use crate::replica::requests::encoding::{PLAIN, PLAIN_BYTES, ReplicatedRequest};
use crate::replica::requests::sessions::{Effect, Executed, SessionRequest};
use crate::replica::{Applied, Command, RequestError, StateMachine};
use crate::state::sessions::client::SessionId;
use crate::state::sessions::table::{Answer, Turn};

use super::executor::Executor;
use super::stopwatch::Method;

impl<S: StateMachine> Executor<S> {
    /// Decodes a command, unless this program does not know it.
    fn decode(&self, entry: Option<Index>, command: &Bytes) -> Option<S::Command> {
        let command = named("Command::decode", entry, || S::Command::decode(command)).ok()?;
        let knows = || self.machine.knows(&command);
        named("StateMachine::knows", entry, knows).then_some(command)
    }

    /// Executes a committed command, unless this program does not know it.
    pub(crate) fn execute(&mut self, id: EntryId, command: &Bytes) -> Option<Executed<S::Reply>> {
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
            self.note_ended([session]);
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
                let evicted = self
                    .sessions
                    .register(begun.0, sessions_max, reply_bytes_max);
                self.note_ended(evicted);
                Ok(Effect::Registered(begun))
            }
            ReplicatedRequest::Elapsed {
                span,
                session_timeout,
            } => {
                match session_timeout {
                    Some(timeout) => {
                        let expired = self.sessions.elapse(id.index, span, timeout);
                        self.note_ended(expired);
                    }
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
    pub(crate) fn late_answer(
        &mut self,
        id: EntryId,
        request: Option<SessionRequest>,
    ) -> Executed<S::Reply> {
        let unclaimed = self.unclaimed.as_mut();
        match unclaimed.and_then(|unclaimed| unclaimed.claim(id)) {
            // The machine's own store had the entry already, but its sessions may know the reply.
            Some(Err(RequestError::ReplyLost(_))) | None => {}
            Some(result) => return result,
        }
        match request {
            Some(SessionRequest::Register(mark)) => {
                Ok(Effect::Registered(SessionId::begun_by(id, Some(mark))))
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
}
