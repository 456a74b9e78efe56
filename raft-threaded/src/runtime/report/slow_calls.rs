//! Slow calls of the program's code. Those of its state machine only delay commands and queries. While another one lasts,
//! such as a callback, the node sends no heartbeats.

use core::fmt;

use raft_core::record::Kind;
use raft_core::replica::MachineCall;
use raft_core::{Span, Time};
use tracing::warn;

use super::Reporter;
use crate::os::clock;

/// The interval between warnings of slow calls of the state machine.
const QUIET: Span = Span::from_millis(10_000);

/// The last turn that lasted longer than an election timeout.
#[derive(Debug)]
pub(crate) struct Busy {
    until: Time,
    took: Span,
    /// The longest call of the state machine in that turn.
    call: Option<MachineCall>,
}

impl Busy {
    /// Returns whether this turn is the reason why the node was late by `late` at `at`.
    pub(super) fn explains(&self, at: Time, late: Span) -> bool {
        (at - self.until).0 < late.0 / 2
    }
}

impl fmt::Display for Busy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let millis = |span: Span| span.0 / 1_000_000;
        match self.call.filter(|call| call.took.0 > self.took.0 / 2) {
            Some(call) => {
                let method = call.method;
                let took = millis(call.took);
                let applied = call.applied;
                write!(
                    f,
                    "`StateMachine::{method}` took {took} ms, up to entry {applied}"
                )
            }
            // For example, a stale query, or a callback of `Client::submit`.
            None => write!(
                f,
                "requests and replies took {} ms, or the process was paused meanwhile",
                millis(self.took)
            ),
        }
    }
}

impl Reporter {
    /// Reports a turn that lasted so long that other nodes may have elected another leader, or a slow call of the state
    /// machine during which another thread went on with the node.
    pub(crate) fn note_turn(&mut self, start: Time) {
        let call = self.slow_call.take();
        let until = clock::now();
        let took = until - start;
        let long = self.election_timeout;
        if took >= long {
            let busy = Busy { until, took, call };
            warn!(
                "{busy}; that is longer than the election timeout, and a leader loses its leadership by that"
            );
            self.journal.note(start, Kind::Remark, busy.to_string());
            self.busy = Some(busy);
        } else if let Some(call) = call
            && call.took >= long
            && until >= self.quiet_until
        {
            self.quiet_until = until + QUIET;
            let took = call.took;
            let call = Some(call);
            let busy = Busy { until, took, call };
            let text = format!("{busy}; commands and queries had to wait");
            warn!("{text}");
            self.journal.note(until, Kind::Remark, text);
        }
    }
}
