//! Mishaps: what happens to a request of the client, besides being answered.

use std::fmt;

use raft_core::Span;

use super::remote::RemoteMishap;
use crate::simulation::{FaultKind, TOLERATED};
use crate::workload::Draw;

/// The number of nodes of each cluster.
pub(super) const NODES: u64 = 3;

/// The random streams of mishaps: one for each request. Workloads use the streams from 1 on.
pub(super) const MISHAPS: u64 = 1 << 49;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Mishap {
    LostRequest,
    LostReply,
    LateRequest(Span),
    LateReply(Span),
    /// A fault strikes the leader or the node of the request, this long after its arrival.
    Fault {
        kind: FaultKind,
        at_leader: bool,
        after: Span,
        lasts: Span,
    },
    /// The mishap of a call of a remote client.
    Remote(RemoteMishap),
}

/// A possible cause of a failure, which shrinking can remove.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Cause {
    /// The mishap of the client's request with this number.
    Mishap(usize, Mishap),
    /// A request of the workload of the cluster with this number.
    Load(usize, u64),
}

impl Mishap {
    /// Draws the mishap of a request. Their frequency depends on the seed.
    pub(super) fn draw(seed: u64, number: usize) -> Option<Self> {
        let percent = Draw::new(seed, MISHAPS).pick(&[5, 20, 40]);
        let mut draw = Draw::new(seed, MISHAPS + 1 + number as u64);
        let delay = Span::from_millis(draw.pick(&[50, 300, 1_500, 6_000, 30_000]));
        let mishap = match draw.below(8) {
            0 => Self::LostRequest,
            1 | 2 => Self::LostReply,
            3 => Self::LateRequest(delay),
            4 => Self::LateReply(delay),
            _ => Self::Fault {
                kind: draw.pick(&TOLERATED)(&mut draw, NODES),
                at_leader: draw.percent(70),
                // Within the time that a command takes.
                after: Span(draw.below(2_000_000)),
                lasts: Span::from_millis(draw.pick(&[100, 1_000, 8_000])),
            },
        };
        draw.percent(percent).then_some(mishap)
    }
}

impl fmt::Display for Mishap {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::LostRequest => f.write_str("the request is lost"),
            Self::LostReply => f.write_str("the reply is lost"),
            Self::LateRequest(by) => write!(f, "the request is {} ms late", by.0 / 1_000_000),
            Self::LateReply(by) => write!(f, "the reply is {} ms late", by.0 / 1_000_000),
            Self::Fault { kind, .. } => write!(f, "a fault follows ({})", kind.name()),
            Self::Remote(mishap) => write!(f, "{mishap:?}"),
        }
    }
}

/// Returns the causes with one mishap moved to each earlier request that has none, the earliest first.
pub(super) fn earlier(causes: &[Cause], place: usize) -> impl Iterator<Item = Vec<Cause>> + use<> {
    let causes = causes.to_vec();
    let moved = (0..).map_while(move |to| {
        let mut moved = causes.clone();
        let is_free = !moved
            .iter()
            .any(|cause| matches!(cause, Cause::Mishap(at, _) if *at == to));
        match &mut moved[place] {
            Cause::Mishap(at, _) if *at > to => *at = to,
            Cause::Mishap(..) | Cause::Load(..) => return None,
        }
        Some(is_free.then_some(moved))
    });
    moved.flatten()
}
