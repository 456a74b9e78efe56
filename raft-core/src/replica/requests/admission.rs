//! The checks of a command before the node gets it, from the driver or from another node.
//!
//! Invariant: a leader appends no request that its own program cannot execute. Every replica with
//! that program would halt at it, and again after each restart.

use alloc::boxed::Box;
use alloc::vec::Vec;

use bytes::Bytes;

use crate::action::{Quota, Rejection};
use crate::event::Input;
use crate::message::{Body, Envelope, ForwardOutcome};
use crate::primitives::{EntryId, RequestId, Time};
use crate::replica::machine::panics::{contain, named};
use crate::replica::{Command, Replica, RequestError, StateMachine};
use crate::state::sessions::client::SessionId;

use super::arena::Arena;
use super::encoding::{ReplicatedRequest, put_in_session, put_plain};
use super::held_commands::Author;
use super::sessions::Bound;

impl<S: StateMachine> Replica<S> {
    /// Proposes a command of this program.
    #[inline]
    pub(crate) fn submit(
        &mut self,
        at: Time,
        request: RequestId,
        command: &S::Command,
        bound: Bound,
    ) {
        let encode = |arena: &mut Arena| encode_request(arena, command, bound);
        let author = if command.is_upkeep() {
            Author::Program
        } else {
            Author::Client
        };
        self.submit_unless(at, request, encode, (bound, author), |this, encoded| {
            this.refusal(command, &encoded.slice(bound.header_bytes()..))
        });
    }

    /// Proposes a command that a client has encoded.
    #[inline]
    pub(crate) fn submit_bytes(
        &mut self,
        at: Time,
        request: RequestId,
        command: &Bytes,
        bound: Bound,
    ) {
        let encode = |arena: &mut Arena| encode_request(arena, command, bound);
        self.submit_unless(
            at,
            request,
            encode,
            (bound, Author::Client),
            Self::held_refusal,
        );
    }

    /// Proposes the bytes of an input, which should be a request with its header.
    #[cold]
    pub(crate) fn submit_request(
        &mut self,
        at: Time,
        request: RequestId,
        encoded: Bytes,
        bound: Bound,
    ) {
        self.submit_unless(
            at,
            request,
            |_| encoded,
            (bound, Author::Client),
            Self::held_refusal,
        );
    }

    /// Checks the proposals of another node, and returns the message for this leader's node.
    ///
    /// If one of them must not be appended, all are refused here. The others may be sent again.
    pub(crate) fn check_forwarded(&mut self, mut envelope: Box<Envelope>) -> Option<Box<Envelope>> {
        let Body::ForwardProposals { commands } = &envelope.body else {
            return Some(envelope);
        };
        let verdicts = commands
            .iter()
            .map(|command| self.admits_forwarded(command));
        // The sender may not have received the configuration yet that lets its clients wait.
        let must_wait = self.waits_for_cluster(Author::Client)
            && !commands.iter().all(|command| self.may_pass_wait(command));
        if !must_wait && verdicts.clone().all(|is_admitted| is_admitted) {
            return Some(envelope);
        }

        // The verdicts change with an agreement, so only the first copy of a message is answered.
        let outcome = |is_admitted| match is_admitted {
            true => ForwardOutcome::Busy,
            false => ForwardOutcome::CommandUnknown,
        };
        let is_new = self.node.is_new_forward(&envelope);
        let outcomes = is_new.then(|| verdicts.map(outcome).collect());

        // The node notes the number of the message, and then ignores later copies. That comes first,
        // because it keeps replies only for the senders and boots that it knows.
        let (sender, session) = (envelope.from.member, envelope.session);
        let commands = Vec::new();
        envelope.body = Body::ForwardProposals { commands };
        self.tell(Input::Receive(envelope));
        if let Some(outcomes) = outcomes {
            self.node
                .say(sender, session, Body::ForwardProposalsReply { outcomes });
        }
        None
    }

    /// Proposes a request, unless it has to wait or is refused. `refusal` gets its encoding.
    ///
    /// The program's code runs before the node gets the command, so a panic leaves no effect.
    #[inline]
    fn submit_unless(
        &mut self,
        at: Time,
        request: RequestId,
        encode: impl FnOnce(&mut Arena) -> Bytes,
        (bound, author): (Bound, Author),
        refusal: impl FnOnce(&Self, &Bytes) -> Option<RequestError>,
    ) {
        let submitted = contain(self.failures.contains, || {
            let encoded = encode(&mut self.requests.arena);
            if self.is_wrong {
                self.refuse(at, request, Rejection::WrongState.into());
            } else if !self.is_within_budget() {
                self.refuse(at, request, Rejection::Busy(Quota::Requests).into());
            } else if self.holds() || self.waits_for_cluster(author) {
                self.hold(at, request, encoded, bound, author);
            } else if let Some(error) = refusal(self, &encoded) {
                if self.awaits_agreement(&error) {
                    self.hold(at, request, encoded, bound, author);
                } else {
                    self.refuse(at, request, error);
                }
            } else {
                self.has_served_writes |= author == Author::Client;
                self.propose_encoded(at, request, encoded, bound);
            }
        });
        if let Err(failure) = submitted {
            let error = self.failures.of(request, failure);
            self.refuse(at, request, error);
        }
    }

    /// Returns whether this leader may append a request of another node. That node may run a later
    /// program, or a release that forwards the bytes of an input without any check.
    fn admits_forwarded(&self, request: &Bytes) -> bool {
        let Ok(decoded) = ReplicatedRequest::decode(request) else {
            return SessionId::of_ending(request).is_some_and(|session| !session.is_initial_mark())
                || SessionId::of_beginning(EntryId::ZERO, request).is_some();
        };
        let Some(command) = decoded.command() else {
            return true;
        };
        let admits = || self.admits_forwarded_command(command);
        !self.is_unknown_to_a_member(request)
            && contain(self.failures.contains, admits).unwrap_or(false)
    }

    /// Returns whether a request of another node is no command of a client.
    fn may_pass_wait(&self, request: &Bytes) -> bool {
        let decoded = ReplicatedRequest::decode(request).ok();
        let Some(command) = decoded.as_ref().and_then(ReplicatedRequest::command) else {
            return true;
        };
        let decode = || S::Command::decode(command);
        let is_upkeep =
            || named("Command::decode", None, decode).is_ok_and(|read| read.is_upkeep());
        contain(self.failures.contains, is_upkeep).unwrap_or(false)
    }

    fn admits_forwarded_command(&self, command: &Bytes) -> bool {
        let Ok(command) = named("Command::decode", None, || S::Command::decode(command)) else {
            return false;
        };
        match self.executor().refusal(&command) {
            None => true,
            // The sender may have applied an agreement before this leader.
            Some(RequestError::VersionNotAgreed { needed, .. }) => {
                self.node.may_have_agreed(needed)
                    && named("StateMachine::knows", None, || {
                        self.unchecked_machine().knows(&command)
                    })
            }
            Some(_) => false,
        }
    }
}

/// Returns a command with the header of its request.
#[inline]
fn encode_request(arena: &mut Arena, command: &impl Command, bound: Bound) -> Bytes {
    arena.bytes(|out| {
        named("Command::encode", None, || match bound {
            Bound::Session(serial) => put_in_session(serial, command, out),
            Bound::Nowhere | Bound::Term(_) => put_plain(command, out),
        });
    })
}
