//! Requests of operators that take several steps, and the checks that protect other members.
//!
//! Invariant: each request ends in one answer, and no repetition reverts another change.

mod attach;
pub(crate) mod formation;
pub(crate) mod membership_state;
mod move_member;
mod replace;
pub(crate) mod troubles;

use alloc::string::String;

use crate::action::Outcome;
use crate::collections::IdMap;
use crate::membership::change::MembershipChange;
use crate::membership::configuration::Configuration;
use crate::node::Status;
use crate::options::Options;
use crate::primitives::{EntryId, Identity, RequestId, Span, Time};

use self::attach::Attachment;
use self::move_member::AddressChange;
use super::RequestError;

/// Attaches nodes despite changes of leader, and moves members. A driver may keep one beside its replica.
///
/// Carry out each [`AdminStep`] that it returns. Report each new configuration with [`Admin::configured`], and call
/// [`Admin::poll`] at [`Admin::next_deadline`]. As for the replica, the id of a request must differ from all that have no
/// answer yet.
///
/// ```
/// use raft_core::replica::{Admin, AdminStep, Output, Replica, StateMachine};
/// use raft_core::{Action, Event, Input, Observation, RequestId, Time};
///
/// /// Call this for each output, and then carry the output out as usual. Only `step` answers the requests of operators.
/// fn observe<S: StateMachine>(admin: &mut Admin, replica: &mut Replica<S>, at: Time, output: &Output<S>) {
///     let (request, result) = match output {
///         Output::Action(Action::Observed(Observation::Configuration { id, configuration })) => {
///             return admin.configured(*id, configuration);
///         }
///         Output::Done { request, outcome } => (*request, Ok(*outcome)),
///         Output::Reply { request, result: Err(error) } => (*request, Err(*error)),
///         _ => return,
///     };
///     if let Some(next) = admin.finished(at, &replica.status(), request, result) {
///         step(replica, at, request, next);
///     }
/// }
///
/// /// Call this with the result of `Admin::attach`, and of each `Admin::poll`.
/// fn step<S: StateMachine>(replica: &mut Replica<S>, at: Time, request: RequestId, step: AdminStep) {
///     match step {
///         AdminStep::Change(change) => replica.handle(Event { at, input: Input::ChangeMembership { request, change } }),
///         AdminStep::Verify { .. } => unreachable!("this driver moves no members"),
///         AdminStep::Answer(result) => println!("request {request}: {result:?}"),
///     }
/// }
/// ```
#[derive(Debug)]
pub struct Admin {
    /// The interval between checks of a waiting request.
    pause: Span,
    leader_timeout: Span,
    request_timeout: Span,
    attachments: IdMap<RequestId, Attachment>,
    moves: IdMap<RequestId, AddressChange>,
}

/// The next step of a request to [`Admin`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AdminStep {
    /// Pass this to the replica as `Input::ChangeMembership`, with the id of the request. Report the result with
    /// [`Admin::finished`].
    Change(MembershipChange),
    /// Ask the node at an address for its identity. If it is the expected one, continue as with `Change`; otherwise call
    /// [`Admin::cancel`].
    Verify {
        /// The expected identity.
        member: Identity,
        /// The new address of the member.
        address: String,
        /// The change that moves it there.
        change: MembershipChange,
    },
    /// The request has ended with this result.
    Answer(Result<Outcome, RequestError>),
}

impl Admin {
    /// Creates it for a replica with these options. An attachment waits up to `leader_timeout` for each new leader;
    /// the servers of `raft-threaded` take 30 s.
    #[must_use]
    pub const fn new(options: &Options, leader_timeout: Span) -> Self {
        Self {
            pause: options.heartbeat_interval,
            leader_timeout,
            request_timeout: options.request_timeout,
            attachments: IdMap::new(),
            moves: IdMap::new(),
        }
    }

    /// Reports an `Observation::Configuration`. Each one counts, even if it is replaced at once.
    pub fn configured(&mut self, id: EntryId, configuration: &Configuration) {
        for attachment in self.attachments.values_mut() {
            attachment.note(configuration, id);
        }
    }

    /// Reports the `Output::Done` or the error of a request. Returns `None` if the request waits for [`Admin::poll`]. The
    /// result of a request that did not begin here is its answer.
    pub fn finished(
        &mut self,
        now: Time,
        status: &Status<'_>,
        request: RequestId,
        result: Result<Outcome, RequestError>,
    ) -> Option<AdminStep> {
        let step = match result {
            Err(error) if self.attachments.contains_key(&request) => {
                self.attachment_failed(now, status, request, error)
            }
            Err(error) if self.awaits_configuration(now, request, error) => None,
            Ok(_) | Err(_) => Some(AdminStep::Answer(result)),
        };
        step.inspect(|step| self.end_if_answered(request, step))
    }

    /// Returns the next step of a waiting request. Call it until it returns `None`.
    pub fn poll(&mut self, now: Time, status: &Status<'_>) -> Option<(RequestId, AdminStep)> {
        while let Some((_, request)) = self.next_check().filter(|(at, _)| *at <= now) {
            let attachment = self.continue_attachment(now, status, request);
            if let Some(step) = attachment.or_else(|| self.continue_move(now, status, request)) {
                self.end_if_answered(request, &step);
                return Some((request, step));
            }
        }
        None
    }

    /// Returns the time at which [`Admin::poll`] is due.
    #[inline]
    #[must_use]
    pub fn next_deadline(&self) -> Option<Time> {
        let is_idle = self.attachments.is_empty() && self.moves.is_empty();
        if is_idle {
            None
        } else {
            Some(self.next_check()?.0)
        }
    }

    /// Forgets a request that the driver has answered itself. A change that the node has begun goes on.
    pub fn cancel(&mut self, request: RequestId) {
        self.attachments.remove(&request);
        self.moves.remove(&request);
    }

    fn next_check(&self) -> Option<(Time, RequestId)> {
        let attachments = self
            .attachments
            .iter()
            .map(|(id, attachment)| (attachment.check_at, id));
        let moves = self.moves.iter().map(|(id, moving)| (moving.check_at, id));
        let checks = attachments.chain(moves);
        checks.filter_map(|(at, id)| Some((at?, *id))).min()
    }

    fn end_if_answered(&mut self, request: RequestId, step: &AdminStep) {
        if matches!(step, AdminStep::Answer(_)) {
            self.cancel(request);
        }
    }
}
