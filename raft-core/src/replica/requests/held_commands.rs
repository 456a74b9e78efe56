//! Commands that arrive while a task has the state machine, which has to say whether it knows them.
//! Commands also wait here until the replica knows whether their version is enabled, and those of
//! clients until a new cluster has enough voters.
//!
//! Invariant: a held command had no effect. So it can be refused, or be passed on as if it arrived now: but never both.

use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::vec::Vec;

use bytes::Bytes;

use crate::action::{Quota, Rejection};
use crate::event::Input;
use crate::message::{Body, Envelope};
use crate::options::Options;
use crate::primitives::{Index, RequestId, Time};

use super::sessions::Bound;
use crate::replica::machine::panics::contain;
use crate::replica::{CancelToken, Output, Replica, RequestError, Serial, StateMachine};

/// The reason for which commands are refused that cannot wait, or waited too long.
pub(super) const BUSY: RequestError = RequestError::Rejected(Rejection::Busy(Quota::StateMachine));

/// Commands that wait for the state machine.
#[derive(Debug, Default)]
pub(crate) struct Held {
    own: VecDeque<Own>,
    /// Messages with proposals. To their senders, they arrive late.
    #[expect(clippy::vec_box, reason = "they arrive and are passed on in boxes")]
    forwarded: Vec<Box<Envelope>>,
    /// Bytes of all commands.
    bytes: u64,
    /// Whether some of them wait for the cluster to take writes.
    awaits_cluster: bool,
}

/// The origin of a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Author {
    Client,
    /// See `Command::is_upkeep`.
    Program,
}

/// The progress after which a replica knows the agreement that is in force.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Awaited {
    /// It has yet to learn what is committed.
    Leader,
    /// It has to apply the log up to here.
    Entry(Index),
}

/// A command of a client of this replica.
#[derive(Debug)]
struct Own {
    request: RequestId,
    command: Bytes,
    bound: Bound,
    author: Author,
    deadline: Time,
    token: Option<CancelToken>,
}

impl Held {
    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.own.is_empty() && self.forwarded.is_empty()
    }

    pub(crate) fn next_deadline(&self) -> Option<Time> {
        self.own.front().map(|own| own.deadline)
    }

    /// Returns the number of commands of this replica's clients.
    pub(super) fn commands(&self) -> usize {
        self.own.len()
    }

    pub(super) fn shrink_to_fit(&mut self) {
        self.own.shrink_to_fit();
        self.forwarded.shrink_to_fit();
    }

    /// Reserves the memory for commands, unless there are too many.
    fn admits(&mut self, bytes: u64, options: &Options) -> bool {
        let held = self.own.len() + self.forwarded.len();
        let bytes = self.bytes.saturating_add(bytes);
        let admits = held < options.requests_max as usize
            && (held == 0 || bytes <= options.uncommitted_bytes_max);
        if admits {
            self.bytes = bytes;
        }
        admits
    }
}

impl<S: StateMachine> Replica<S> {
    /// Returns whether commands have to wait: for the state machine, or behind others that wait.
    pub(crate) fn holds(&self) -> bool {
        self.is_calling() || (!self.held.is_empty() && !self.is_only_cluster_awaited())
    }

    /// Returns whether a command has to wait until the cluster takes writes.
    #[inline]
    pub(super) fn waits_for_cluster(&self, author: Author) -> bool {
        author == Author::Client && self.node.why_writes_wait().is_some()
    }

    /// Returns whether the held commands wait for the cluster, so that others may overtake them.
    fn is_only_cluster_awaited(&self) -> bool {
        self.agreed.awaited.is_none() && self.waits_for_cluster(Author::Client)
    }

    /// Does the same as [`Replica::propose_bytes_in`], unless the command is cancelled before the program's code checks it.
    pub(crate) fn propose_cancellable(
        &mut self,
        at: Time,
        request: RequestId,
        serial: Serial,
        command: &Bytes,
        token: CancelToken,
    ) {
        match token.run() {
            Ok(_running) => self.propose_bytes_in(at, request, serial, command),
            Err(error) => self.refuse(at, request, error),
        }
        if let Some(held) = self
            .held
            .own
            .back_mut()
            .filter(|held| held.request == request)
        {
            held.token = Some(token);
        }
    }

    /// Holds the command of a client.
    pub(crate) fn hold(
        &mut self,
        at: Time,
        request: RequestId,
        command: Bytes,
        bound: Bound,
        author: Author,
    ) {
        self.now = self.now.max(at);
        if self.node.is_halted() {
            self.refuse(at, request, RequestError::Rejected(Rejection::Halted));
        } else if self.held.admits(command.len() as u64, &self.options) {
            let deadline = self.now + self.options.request_timeout;
            self.held.awaits_cluster |= self.waits_for_cluster(author);
            self.held.own.push_back(Own {
                request,
                command,
                bound,
                author,
                deadline,
                token: None,
            });
        } else {
            let error = self.node.why_writes_wait().map_or(BUSY, RequestError::from);
            self.refuse(at, request, error);
        }
    }

    /// Holds proposals of another node. If there are too many, the message is lost: a refusal could be wrong, because the
    /// message may arrive twice.
    pub(crate) fn hold_forwarded(&mut self, envelope: Box<Envelope>) {
        let Body::ForwardProposals { commands } = &envelope.body else {
            return;
        };
        let bytes = commands.iter().map(|command| command.len() as u64).sum();
        if self.held.admits(bytes, &self.options) {
            self.held.forwarded.push(envelope);
        }
    }

    /// Passes the held commands on, because the state machine is back. They go on waiting while it has much to apply:
    /// otherwise a slow one would fall behind without limit.
    pub(crate) fn release_held(&mut self) {
        if self.node.unapplied_bytes() > self.options.uncommitted_bytes_max
            || !self.knows_agreement()
        {
            return;
        }
        let has_waited = self.agreed.awaited.take().is_some();
        let Held { own, forwarded, .. } = core::mem::take(&mut self.held);
        let now = self.now;
        let mut own = own.into_iter();
        let mut awaiting = Vec::new();
        for held in own.by_ref() {
            if self.waits_for_cluster(held.author) {
                self.held.awaits_cluster = true;
                awaiting.push(held);
                continue;
            }
            let running = held.token.as_ref().map(CancelToken::run);
            if let Some(Err(error)) = running {
                self.refuse(now, held.request, error);
                continue;
            }
            let refusal = contain(self.failures.contains, || self.held_refusal(&held.command));
            match refusal.unwrap_or_else(|failure| Some(self.failures.of(held.request, failure))) {
                Some(error) if !has_waited && self.awaits_agreement(&error) => {
                    drop(running);
                    awaiting.push(held);
                    break;
                }
                Some(error) => self.refuse(now, held.request, error),
                None => {
                    self.has_served_writes |= held.author == Author::Client;
                    self.propose_encoded(now, held.request, held.command, held.bound);
                }
            }
        }
        // Later commands keep their place behind one that waits for the agreement.
        for held in awaiting.into_iter().chain(own) {
            self.held.bytes += held.command.len() as u64;
            self.held.own.push_back(held);
        }
        for envelope in forwarded {
            if let Some(envelope) = self.receive(envelope) {
                self.tell(Input::Receive(envelope));
            }
        }
    }

    /// Passes on the commands that have waited for the agreement or for the cluster, and returns
    /// whether it did.
    pub(crate) fn release_if_due(&mut self, outputs: &mut Vec<Output<S>>) -> bool {
        let takes_writes = self.held.awaits_cluster && !self.waits_for_cluster(Author::Client);
        if !(takes_writes || self.agreed.awaited.is_some()) || self.is_calling() {
            return false;
        }
        self.release_held();
        outputs.append(&mut self.requests.refused);
        let still_awaits_cluster = takes_writes && self.held.awaits_cluster;
        self.agreed.awaited.is_none() && !still_awaits_cluster
    }

    /// Refuses the held commands whose deadline has passed.
    pub(crate) fn expire_held(&mut self, outputs: &mut Vec<Output<S>>) {
        while self.held.next_deadline().is_some_and(|due| due <= self.now)
            && let Some(own) = self.held.own.pop_front()
        {
            self.held.bytes -= own.command.len() as u64;
            let request = own.request;
            let error = match self.agreed.awaited.as_deref() {
                Some(Awaited::Leader) => Rejection::NotLeader { leader: None }.into(),
                Some(Awaited::Entry(_)) | None => {
                    self.node.why_writes_wait().map_or(BUSY, RequestError::from)
                }
            };
            let result = Err(error);
            outputs.push(Output::Reply { request, result });
        }
        if self.held.is_empty() {
            self.agreed.awaited = None;
            self.held.awaits_cluster = false;
        }
    }

    /// Refuses all held commands, because the node has halted.
    pub(crate) fn fail_held(&mut self, outputs: &mut Vec<Output<S>>) {
        let held = core::mem::take(&mut self.held);
        let halted = |own: Own| Output::failed(own.request, Rejection::Halted);
        outputs.extend(held.own.into_iter().map(halted));
    }
}
