//! The connection of one remote client, on the server's side, and the answers that the client receives.

use std::io::{self, ErrorKind};
use std::net::SocketAddr;

use bytes::BytesMut;
use mio::Token;
use raft_core::replica::{MachineFailure, StateMachine};
use raft_core::{Bytes, ClusterId, Time};

use super::event_loop::SERVER;
use super::orders;
use crate::base::clock::span;
use crate::net::client_memory::{Budget, FAREWELL, Use};
use crate::remote::calls;
use crate::remote::framed::Framed;
use crate::remote::options::ClientPort;
use crate::remote::protocol::{Answer, Intake, Received, Refusal, put_frame};
use crate::runtime::request::AdminOutcome;
use crate::types::error::ClientError;
use crate::types::retry::Failure;
use crate::types::roster::Roster;
use crate::types::status::ServerStatus;

/// The input buffer that is kept for later.
const KEPT_BYTES: usize = 16 << 10;

/// A connection, and the limits that its client has used up.
#[derive(Debug)]
pub(super) struct Connection {
    pub(crate) stream: Framed,
    intake: Intake,
    pub(crate) from: SocketAddr,
    pub(crate) stage: Stage,
    /// The key of the replica that gets the requests. It never changes for a client.
    pub(super) target: Token,
    /// The cluster that the client was told, in the welcome or in its first position. No other cluster gets its requests.
    pub(super) cluster: ClusterId,
    /// When anything was last received or sent.
    active: Time,
    /// The requests without an answer, and their size.
    waiting: u32,
    waiting_bytes: usize,
    /// The memory of the polls without an answer.
    pub(super) poll_bytes: usize,
    /// The password of an administrator. Each order checks it again, so that removing it from its file takes effect.
    pub(super) admin_password: Option<Bytes>,
    /// The size of the largest recent answer.
    answer_bytes: usize,
    /// The memory that the connection may occupy before no more requests are read.
    pub(super) share: usize,
    /// The memory that was counted for this connection.
    pub(super) counted: usize,
    /// The length of the incomplete request that may be read as a whole.
    admitted: usize,
    /// Since when the client has read nothing, although there are answers for it.
    unread: Option<Time>,
}

/// The progress of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stage {
    /// The client has not sent a valid hello.
    Stranger {
        since: Time,
    },
    Client,
    /// The client was refused, and can read why. Its input is discarded.
    Refused {
        since: Time,
    },
}

/// The result of looking for the next message.
#[derive(Debug)]
pub(super) enum Taken {
    Message(Received),
    /// Nothing more has arrived.
    Nothing,
    /// The client has reached a limit, and has answers to wait for or to read.
    Full,
    /// The request that has begun needs this much memory, and others occupy it.
    NoMemory(usize),
    /// The client has closed the connection.
    End,
}

impl Connection {
    pub(crate) fn new(stream: Framed, from: SocketAddr, options: &ClientPort, now: Time) -> Self {
        Self {
            stream,
            intake: Intake::new(BytesMut::new(), options.request_bytes_max),
            from,
            stage: Stage::Stranger { since: now },
            target: SERVER,
            cluster: ClusterId::NONE,
            active: now,
            waiting: 0,
            waiting_bytes: 0,
            poll_bytes: 0,
            admin_password: None,
            answer_bytes: 0,
            share: 0,
            counted: 0,
            admitted: 0,
            unread: None,
        }
    }

    /// Returns the next message, unless the client has reached a limit.
    pub(crate) fn take(
        &mut self,
        options: &ClientPort,
        scratch: &mut [u8],
        now: Time,
    ) -> Result<Taken, Refusal> {
        loop {
            if !self.has_room(options) {
                return Ok(Taken::Full);
            }
            if let Some(message) = self.intake.take()? {
                self.admitted = 0;
                return Ok(Taken::Message(message));
            }
            let input = &mut self.intake.buffer;
            if input.is_empty() && input.capacity() > KEPT_BYTES {
                *input = BytesMut::new();
            }
            if !self.stream.is_readable() {
                return Ok(Taken::Nothing);
            }
            if let Some(needed) = self.lacks() {
                return Ok(Taken::NoMemory(needed));
            }
            match self.stream.read(scratch, &mut self.intake.buffer) {
                Ok(_) if self.stream.has_ended => return Ok(Taken::End),
                Ok(0) => {}
                Ok(_) => self.active = now,
                Err(error) if error.kind() == ErrorKind::InvalidData => {
                    return Err(Refusal::Tls(error.to_string()));
                }
                Err(_) => return Ok(Taken::End),
            }
        }
    }

    /// Returns whether the client may have another request.
    pub(crate) fn has_room(&self, options: &ClientPort) -> bool {
        let bytes = self.waiting_bytes + self.stream.output.len();
        let expected = bytes + self.waiting as usize * self.answer_bytes;
        self.waiting < options.requests_max
            && bytes <= options.waiting_bytes_max
            && (self.waiting == 0 || expected <= self.share)
    }

    /// Returns the memory that is missing for more input, if any. A request is admitted as a whole: otherwise, parts of
    /// several could use up the memory. The first part, which tells the length, is not counted.
    fn lacks(&mut self) -> Option<usize> {
        let wanted = self.intake.begun();
        let needed = wanted + self.waiting_bytes + self.stream.output.len();
        let is_admitted = wanted > 0 && wanted <= self.admitted;
        let may_read = match self.stage {
            Stage::Stranger { .. } => true,
            Stage::Client | Stage::Refused { .. } => is_admitted || needed < self.share,
        };
        if may_read {
            self.admitted = wanted;
            return None;
        }
        Some(needed + 1)
    }

    /// Returns the memory that the connection occupies, and needs for a request that it has begun.
    pub(crate) fn bytes(&self) -> usize {
        self.admitted + self.waiting_bytes + self.poll_bytes + self.stream.output.len()
    }

    /// Counts the memory of the connection, and notes how much it may occupy. Returns whether it has released any.
    pub(super) fn count(&mut self, budget: &mut Budget, now: Time) -> bool {
        let (bytes, before) = (self.bytes(), self.counted);
        self.share = budget.count(&mut self.counted, bytes, self.unread.is_some(), now);
        bytes < before
    }

    /// Returns the state that decides whether the connection of a client must end.
    pub(super) fn usage(&self, now: Time) -> Use {
        Use {
            bytes: self.bytes(),
            unread: self.unread,
            is_blocked: self.unread.is_some() && self.stream.is_readable(),
            // A client that waits for the server is not idle.
            active: if self.waiting > 0 { now } else { self.active },
            ended: None,
        }
    }

    /// Notes the cluster in the result of a request. Returns whether the node has left the one that the client was told.
    pub(super) fn follow_cluster<R>(&mut self, result: &Result<Outcome<R>, ClientError>) -> bool {
        if self.cluster != ClusterId::NONE {
            return matches!(result, Err(ClientError::NoCluster { .. }));
        }
        if let Ok(Outcome::Ordered(AdminOutcome::Position(position))) = result {
            self.cluster = position.cluster;
        }
        false
    }

    /// Notes a request that was passed on.
    pub(super) const fn asked(&mut self, bytes: usize) {
        self.waiting += 1;
        self.waiting_bytes += bytes;
    }

    /// Notes that such a request is complete.
    pub(crate) const fn answered(&mut self, bytes: usize) {
        self.waiting -= 1;
        self.waiting_bytes -= bytes;
    }

    pub(crate) fn answer(&mut self, id: u64, answer: &Answer) {
        let before = self.stream.output.len();
        put_frame(&mut self.stream.output, |out| answer.put(id, out));
        // The next answers are probably similar. A large one is forgotten after a few small ones.
        let fading = self.answer_bytes - self.answer_bytes / 8;
        self.answer_bytes = fading.max(self.stream.output.len() - before);
    }

    /// Tells the client why the connection ends.
    pub(super) fn refuse(&mut self, refusal: &Refusal, now: Time) {
        self.stage = Stage::Refused { since: now };
        (self.admitted, self.unread) = (0, None);
        let answer = refusal.answer();
        if let Refusal::Tls(_) = refusal {
            // A client without TLS can read this; others have received an alert.
            self.stream.write_plain(&answer);
            self.stream.has_ended = true;
        } else {
            if let Refusal::Excess(_) = refusal {
                self.stream.drop_output();
            }
            self.stream.output.extend_from_slice(&answer);
        }
    }

    /// Reads once, and forgets it: closing a socket with unread input can destroy what a refused client has not
    /// received yet. Returns whether more may have arrived.
    pub(super) fn discard(&mut self, scratch: &mut [u8]) -> bool {
        self.intake.buffer.clear();
        self.stream.is_readable()
            && matches!(self.stream.read(scratch, &mut self.intake.buffer), Ok(1..))
    }

    /// Writes answers. After an error, the connection is no longer in use.
    pub(crate) fn flush(&mut self, now: Time) -> io::Result<()> {
        if self.stream.flush()? > 0 {
            (self.active, self.unread) = (now, None);
        }
        if self.stage == Stage::Client && !self.stream.is_flushed() {
            self.unread.get_or_insert(now);
        }
        if matches!(self.stage, Stage::Refused { .. }) && self.stream.is_flushed() {
            self.stream.finish();
        }
        Ok(())
    }

    /// Returns when the connection ends, unless something happens before.
    pub(super) fn ends_at(&self, options: &ClientPort, now: Time) -> Time {
        match self.stage {
            Stage::Stranger { since } => since + span(options.handshake_timeout),
            Stage::Refused { since } => since + FAREWELL,
            // The node answers every request in time.
            Stage::Client if self.waiting > 0 || self.poll_bytes > 0 => {
                now + span(options.idle_timeout)
            }
            Stage::Client => self.active + span(options.idle_timeout),
        }
    }
}

/// The result of a successful request.
pub(crate) enum Outcome<R> {
    Executed(R),
    /// The reply to a query, and the bytes that precede it in the answer.
    Answered(Bytes, R),
    Ordered(AdminOutcome),
    Status(Box<ServerStatus>),
    Other(Answer),
}

/// The reason if the state machine encodes no reply.
pub(super) const NO_ENCODING: &str =
    "the state machine does not implement `StateMachine::encode_reply`, which remote clients need";

/// Returns the answer to a request. `encodes` records whether any reply so far could be encoded.
pub(crate) fn answer<S: StateMachine>(
    result: Result<Outcome<S::Reply>, ClientError>,
    encodes: &mut Option<bool>,
    roster: &Roster,
) -> Answer {
    let (prefix, reply, failure) = match result {
        Ok(Outcome::Other(answer)) => return answer,
        Ok(Outcome::Ordered(outcome)) => return orders::answer(outcome),
        Ok(Outcome::Status(status)) => {
            let json = serde_json::to_vec(&status).unwrap_or_default();
            return Answer::Reply(calls::encode(roster, &json));
        }
        Ok(Outcome::Executed(reply)) => (Bytes::new(), reply, Failure::ReplyLost),
        // A query has no effect.
        Ok(Outcome::Answered(prefix, reply)) => (prefix, reply, Failure::Refused),
        Err(error) => return Answer::Failed(orders::failure(&error), error.to_string()),
    };
    let encode = move || S::encode_reply(&reply);
    let encoded: Option<Bytes> = match MachineFailure::catch("StateMachine::encode_reply", encode) {
        Ok(encoded) => encoded,
        Err(panic) => return Answer::Failed(failure, panic.to_string()),
    };
    *encodes = Some(encoded.is_some()).max(*encodes);
    match encoded {
        Some(reply) if prefix.is_empty() => Answer::reply(reply, failure),
        Some(reply) => Answer::reply([prefix, reply].concat().into(), failure),
        None => Answer::Failed(failure, NO_ENCODING.to_string()),
    }
}
