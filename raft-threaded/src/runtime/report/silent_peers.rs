//! The listed nodes that are no members and do not answer, with the address and the cause of each.
//!
//! `diagnosis.rs` describes the members.
//!
//! Invariant: a cause is logged once in ten minutes, also if it alternates with others.

use raft_core::{NodeId, Options, Status, Time};
use tracing::info;

use crate::log_limit::LogLimit;

/// Election timeouts for which the result of a round counts, besides the time that the next one
/// takes. That is longer than the pause between two rounds.
const VALID_TIMEOUTS: u64 = 16;

/// The failures of the latest round of questions.
#[derive(Debug, Default)]
pub(crate) struct SilentPeers {
    failures: Vec<(NodeId, String)>,
    /// A member stops asking once its cluster is complete, so no round may replace the failures.
    valid_until: Time,
    log_limit: LogLimit,
}

impl SilentPeers {
    /// Takes the failures of a round, and logs the new ones.
    pub(crate) fn note_round(
        &mut self,
        failures: Vec<(NodeId, String)>,
        status: &Status<'_>,
        options: &Options,
        now: Time,
    ) {
        self.failures = failures;
        let pause = options.election_timeout.times(VALID_TIMEOUTS);
        self.valid_until = now + pause + options.request_timeout;
        for failure in self.describe(status, now) {
            if self.log_limit.allows(None, failure.clone(), now) {
                info!("no answer from the listed {failure}");
            }
        }
    }

    /// Returns a sentence for each of them.
    pub(super) fn describe(&self, status: &Status<'_>, now: Time) -> Vec<String> {
        if now >= self.valid_until {
            return Vec::new();
        }
        let failures = self.failures.iter();
        let outside = failures.filter(|(node, _)| status.configuration.member_of(*node).is_none());
        outside.map(|(_, failure)| failure.clone()).collect()
    }
}
