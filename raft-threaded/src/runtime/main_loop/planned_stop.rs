//! The steps of a planned stop: leadership goes to other nodes, new requests are refused, the
//! accepted ones are finished, and the sessions are ended.
//!
//! Requests are still accepted during the transfer, because the new leader will serve them.

use raft_core::{Span, Time};
use tracing::warn;

use super::io::{HandOver, Io, LocalReplicas};
use crate::runtime::leadership::GOODBYE;
use crate::threads::channel::{Receiver, TryRecvError, bounded};

/// A stop in progress.
pub(super) struct PlannedStop {
    step: Step,
    /// The end of the present step, unless it ends earlier.
    until: Time,
}

enum Step {
    /// Calls that were sent before the stop may still be queued.
    TakingCalls,
    HandingOver {
        result: Receiver<HandOver>,
        is_first: bool,
    },
    /// The followers of a new leader have not answered it yet.
    AwaitingFollowers,
    /// The new leaders may need this node's vote, and others get back what they have forwarded.
    Goodbye,
    Draining {
        has_sessions: bool,
    },
    /// The ends of the sessions are on their way. One that stays open keeps its group awake until
    /// it expires, but that is not worth a wait for a leader.
    EndingSessions,
}

impl PlannedStop {
    pub(super) fn new(io: &Io) -> Self {
        Self {
            step: Step::TakingCalls,
            until: io.now + io.request_timeout,
        }
    }

    pub(super) const fn next_deadline(&self) -> Time {
        self.until
    }

    /// Goes on at the end of a turn. `limit` is the time for the transfer of leadership. Returns
    /// whether a step has ended, so that the next turn has to begin at once.
    pub(super) fn advance(
        &mut self,
        replicas: &mut dyn LocalReplicas,
        io: &mut Io,
        limit: Span,
        has_calls: bool,
    ) -> bool {
        let is_over = self.until <= io.now;
        *self = match &self.step {
            Step::TakingCalls if is_over || !has_calls => {
                Self::hand_over(replicas, io, limit, true)
            }
            Step::HandingOver { result, is_first } => match result.try_recv() {
                Ok(HandOver::Done) => Self::pause(Step::Goodbye, io),
                Ok(HandOver::NoFollower) if *is_first => Self::pause(Step::AwaitingFollowers, io),
                Err(TryRecvError::Empty) if !is_over => return false,
                Ok(HandOver::NoFollower | HandOver::Nothing) | Err(_) => Self::drain(replicas, io),
            },
            Step::AwaitingFollowers if is_over => Self::hand_over(replicas, io, limit, false),
            Step::Goodbye if is_over => Self::drain(replicas, io),
            Step::Draining { .. } if !is_over && replicas.has_requests() => return false,
            Step::Draining { has_sessions: true } if !is_over => {
                Self::pause(Step::EndingSessions, io)
            }
            Step::EndingSessions if !is_over => return false,
            Step::Draining { .. } | Step::EndingSessions => {
                if replicas.has_requests() {
                    warn!("stopping although requests have no outcome yet");
                }
                replicas.refuse_queued_calls();
                io.stop(Ok(()));
                return false;
            }
            Step::TakingCalls | Step::AwaitingFollowers | Step::Goodbye => return false,
        };
        true
    }

    fn hand_over(
        replicas: &mut dyn LocalReplicas,
        io: &mut Io,
        limit: Span,
        is_first: bool,
    ) -> Self {
        let (done, result) = bounded(1);
        replicas.hand_over(io, limit, done);
        Self {
            step: Step::HandingOver { result, is_first },
            // The procedure of a host reports its groups after its limit.
            until: io.now + limit + Span::from(GOODBYE),
        }
    }

    fn pause(step: Step, io: &Io) -> Self {
        let until = io.now + Span::from(GOODBYE);
        Self { step, until }
    }

    fn drain(replicas: &mut dyn LocalReplicas, io: &mut Io) -> Self {
        io.refuses_requests = true;
        let deadline = io.now + io.request_timeout;
        let has_sessions = replicas.close_retries(io.now, deadline);
        Self {
            step: Step::Draining { has_sessions },
            // Requests that end at their deadline tell whether they may have taken effect.
            until: deadline + Span::from(GOODBYE),
        }
    }
}
