//! Follows a job on a host: decides where each request goes, and when the job begins again.
//!
//! A *job* is one call of an administrator, which outlasts many requests. The first request
//! announces it under a new ticket, the second begins it, and the others ask for its state. The
//! driver encodes these requests, and decodes the answers.
//!
//! Invariant: a job stays with its host while that answers, whatever else the client does. It is
//! begun a limited number of times.

use bytes::Bytes;

use super::task::{Reply, Task};
use crate::remote::format::calls::AdminRequest;
use crate::{GroupId, NodeId, Span};

/// Each request to a host names a group. Those for jobs name this one, whether or not it exists.
pub const JOB_GROUP: GroupId = GroupId(u64::MAX);

/// The first pause between two requests, so that a short job ends soon. It doubles while the job
/// goes on.
const PAUSE_MIN: Span = Span::from_millis(1);
/// The longest pause. A host gives a job up if its client does not ask for ten seconds.
const PAUSE_MAX: Span = Span::from_millis(100);
/// The number of times that a job is begun. It may be the cause for which its hosts fail.
const BEGINNINGS_MAX: u32 = 16;
/// The number of times that a job which has failed is repeated on a host with better links.
const MOVES_MAX: u32 = 3;

/// The client's side of one job.
#[derive(Clone, Debug)]
pub struct JobFollower {
    /// The host that has to run it; `None` for any.
    required: Option<NodeId>,
    /// The host that has accepted the present ticket.
    host: Option<NodeId>,
    /// Whether the last request has missed that host.
    has_missed: bool,
    /// The bytes of the upload that the host has taken.
    received: u64,
    pause: Span,
    beginnings: u32,
    moves: u32,
}

/// The state of a job, according to an answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JobState {
    /// The host does not know the ticket, or has given the job up.
    Unknown,
    /// The job is announced or runs.
    Running {
        /// The bytes of the upload that the host has taken.
        received: u64,
    },
    /// The answer has the result.
    Ended {
        /// Whether that is a failure which a host with better links may not have.
        may_depend_on_host: bool,
    },
}

/// The next thing that the driver of a job does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JobStep {
    /// Announce the job under a new ticket.
    Announce,
    /// Ask for its state.
    Poll {
        /// The time to wait before.
        pause: Span,
        /// The offset of the part of the upload to send with the request.
        offset: u64,
    },
    /// Return the result in the last answer.
    Finish,
    /// Give up, because the hosts have lost the job too often.
    GiveUp {
        /// The number of times that it was begun.
        beginnings: u32,
    },
}

impl JobFollower {
    /// Begins to follow a job that has to run on this host, or on any. The first step is
    /// [`JobStep::Announce`].
    #[must_use]
    pub const fn new(required: Option<NodeId>) -> Self {
        Self {
            required,
            host: None,
            has_missed: false,
            received: 0,
            pause: PAUSE_MIN,
            beginnings: 1,
            moves: 0,
        }
    }

    /// Returns the request with these bytes, for [`JOB_GROUP`].
    #[must_use]
    pub fn task(&self, request: Bytes) -> Task {
        let mut task = Task::order(self.required, AdminRequest::Host(request));
        task.preferred = self.host;
        task
    }

    /// Returns the step after a reply, which the driver has decoded to `state`.
    pub fn next(&mut self, reply: &Reply, state: JobState) -> JobStep {
        match state {
            JobState::Running { received } => {
                self.host = self.host.or(reply.host);
                self.has_missed = false;
                self.poll(received)
            }
            // A broken connection sends a request on to the next host, although its own may be well.
            JobState::Unknown
                if reply.host != self.host && !self.has_missed && self.host.is_some() =>
            {
                self.has_missed = true;
                self.poll(self.received)
            }
            JobState::Unknown if self.beginnings < BEGINNINGS_MAX => {
                self.beginnings += 1;
                self.begin_again()
            }
            JobState::Unknown => JobStep::GiveUp {
                beginnings: self.beginnings,
            },
            JobState::Ended { may_depend_on_host } => {
                let may_move = self.required.is_none() && self.moves < MOVES_MAX;
                if may_depend_on_host && may_move && reply.has_better_host {
                    self.moves += 1;
                    return self.begin_again();
                }
                JobStep::Finish
            }
        }
    }

    fn poll(&mut self, received: u64) -> JobStep {
        let has_taken_part = core::mem::replace(&mut self.received, received) < received;
        // While the host takes parts of the upload, the next one follows at once.
        let pause = if has_taken_part { Span(0) } else { self.pause };
        self.pause = pause.times(2).clamp(PAUSE_MIN, PAUSE_MAX);
        JobStep::Poll {
            pause,
            offset: received,
        }
    }

    const fn begin_again(&mut self) -> JobStep {
        *self = Self {
            beginnings: self.beginnings,
            moves: self.moves,
            ..Self::new(self.required)
        };
        JobStep::Announce
    }
}
