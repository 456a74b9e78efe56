//! Call faults: what happens to a request of the client, besides being answered.

use std::fmt;

use raft_core::Span;

use crate::draw::Draw;
use crate::simulation::{FaultKind, TOLERATED};

/// The number of nodes of each cluster.
pub(super) const NODES: u64 = 3;

/// The random streams of call faults: one for each request. Workloads use the streams from 1 on.
pub(super) const CALL_FAULTS: u64 = 1 << 49;
/// The same for outages.
pub(super) const OUTAGES: u64 = 1 << 51;

/// The first requests to which shrinking moves a call fault.
const MOVES_MAX: usize = 40;
/// The most retries that shrinking attributes to one call fault.
const RETRIES_MAX: usize = 8;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum CallFault {
    LostRequest,
    LostReply,
    /// The reply is lost, and all sessions end.
    Expiry,
    LateRequest(Span),
    LateReply(Span),
    /// The request or the reply is so late that the deadlines of the state machine pass.
    Overdue {
        is_reply: bool,
    },
    /// A fault strikes the leader or the node of the request, this long after its arrival.
    Fault {
        kind: FaultKind,
        at_leader: bool,
        after: Span,
        lasts: Span,
    },
    /// The fault of a call of a remote client.
    Remote(RemoteFault),
}

/// The fault of a call of a remote client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum RemoteFault {
    /// The command has so many more bytes.
    LargeCommand(u64),
    /// Once the command is applied, its reply is lost, and its session expires before the client is back.
    Expiry,
    /// The query takes this long on each node.
    SlowQuery(Span),
    /// Something happens at the start of the call or a little after, and outlasts so many of its timeouts.
    Outage {
        kind: OutageKind,
        after: Span,
        timeouts: u64,
    },
    /// Something happens at the end of the call if its client has set a deadline, and outlasts the deadlines.
    Overdue(OutageKind),
    /// Something happens a little after the call has begun.
    Disturbance {
        kind: Disturbance,
        after: Span,
        lasts: Span,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum OutageKind {
    /// The client reaches no node, while the cluster goes on.
    Unreachable,
    /// Two of the three nodes are down.
    NoMajority,
    /// All of them are.
    NoNodes,
    Pause,
    Crash,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Disturbance {
    /// The replies to the client's queries have so many more bytes, and its links may be slow.
    Load {
        reply_bytes: usize,
        is_slow: bool,
    },
    /// The links to the client's node deliver no replies. Unless only these are late, nothing reaches that node either.
    Stall {
        only_replies: bool,
    },
    /// These links end. With them, all sessions may end.
    Reset {
        ends_sessions: bool,
    },
    Fault {
        kind: FaultKind,
        at_leader: bool,
    },
    Replacement,
    /// The client's process dies, and starts again later.
    Crash,
    /// The client's own code stands still.
    Pause,
    /// Another node than the client's is cut off from its peers, and stale queries reach only that node.
    Lag,
}

/// Names a request by its place in its task, so that the requests of other tasks do not move its call fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct RequestKey {
    pub(super) task: usize,
    pub(super) request: usize,
}

impl RequestKey {
    /// Returns its random stream among those that begin with `first`.
    pub(super) const fn stream(self, first: u64) -> u64 {
        first + 1 + ((self.task as u64) << 24) + self.request as u64
    }
}

/// A possible cause of a failure, which shrinking can remove.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Cause {
    CallFault(RequestKey, CallFault),
    /// A request of the workload of the cluster with this number.
    Load(usize, u64),
}

impl CallFault {
    /// Draws a fault for this share of the requests.
    pub(super) fn draw(draw: &mut Draw, percent: u64, sessions_expire: bool) -> Option<Self> {
        let delay = Span::from_millis(draw.pick(&[50, 300, 1_500, 6_000, 30_000]));
        let fault = match draw.below(8) {
            0 => Self::LostRequest,
            1 if sessions_expire => Self::Expiry,
            1 | 2 => Self::LostReply,
            3 => Self::LateRequest(delay),
            4 => Self::LateReply(delay),
            _ => Self::Fault {
                kind: draw.pick(&TOLERATED)(draw, NODES),
                at_leader: draw.percent(70),
                // Within the time that a command takes.
                after: Span(draw.below(2_000_000)),
                lasts: Span::from_millis(draw.pick(&[100, 1_000, 8_000])),
            },
        };
        draw.percent(percent).then_some(fault)
    }

    /// Returns the time for which the call fault of a connection lasts.
    pub(super) const fn length(&self) -> Span {
        match self {
            Self::LateRequest(length)
            | Self::LateReply(length)
            | Self::Fault { lasts: length, .. } => *length,
            Self::LostRequest
            | Self::LostReply
            | Self::Expiry
            | Self::Overdue { .. }
            | Self::Remote(_) => Span(0),
        }
    }
}

impl fmt::Display for CallFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::LostRequest => f.write_str("the request is lost"),
            Self::LostReply => f.write_str("the reply is lost"),
            Self::Expiry => f.write_str("the reply is lost, and the sessions expire"),
            Self::LateRequest(by) => write!(f, "the request is {} ms late", by.0 / 1_000_000),
            Self::LateReply(by) => write!(f, "the reply is {} ms late", by.0 / 1_000_000),
            Self::Overdue { .. } => f.write_str("it outlasts a deadline"),
            Self::Fault { kind, .. } => write!(f, "a fault follows ({})", kind.name()),
            Self::Remote(fault) => write!(f, "{fault:?}"),
        }
    }
}

/// Returns the causes with one call fault moved to each earlier request of its task that has none, the earliest first.
pub(super) fn earlier(causes: &[Cause], place: usize) -> Vec<Vec<Cause>> {
    let Cause::CallFault(key, fault) = &causes[place] else {
        return Vec::new();
    };
    let keys = (0..key.request.min(MOVES_MAX)).map(|request| RequestKey { request, ..*key });
    let free = keys.filter(|key| {
        !causes
            .iter()
            .any(|cause| matches!(cause, Cause::CallFault(taken, _) if taken == key))
    });
    free.map(|key| {
        [
            &causes[..place],
            &[Cause::CallFault(key, fault.clone())],
            &causes[place + 1..],
        ]
        .concat()
    })
    .collect()
}

/// Returns the causes without one call fault, and with the later ones of its task on earlier requests. It may have mattered only by the
/// retries that it caused.
pub(super) fn without_retries(causes: &[Cause], place: usize) -> Vec<Vec<Cause>> {
    let Cause::CallFault(removed, _) = causes[place] else {
        return Vec::new();
    };
    let shifted = |retries: usize| {
        let mut rest = [&causes[..place], &causes[place + 1..]].concat();
        for cause in &mut rest {
            if let Cause::CallFault(key, _) = cause
                && key.task == removed.task
                && key.request > removed.request
            {
                key.request = key.request.saturating_sub(retries);
            }
        }
        rest
    };
    let mut variants = Vec::from_iter((0..=RETRIES_MAX).map(shifted));
    variants.dedup();
    variants
}
