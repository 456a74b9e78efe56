//! The check before the voters change: the new ones must be able to commit.
//!
//! A configuration takes effect before it is committed. If its voters have no majority, the leader steps down, and no
//! other one can revert the change. So the leader first appends a no-op entry as a probe. A round of heartbeats would not be
//! enough: a disk that hangs shows only when something is written.
//!
//! The check is a step of a change of membership (`changes.rs`). It is unrelated to CheckQuorum,
//! by which a leader without a majority steps down.
//!
//! Invariant: a member counts only if the probe is on its disk, and the leader still has contact with it.

use serde::{Deserialize, Serialize};

use crate::entry::Payload;
use crate::membership::configuration::Configuration;
use crate::message::DiskHealth;
use crate::node::Node;
use crate::node::parts::progress::ProgressState;
use crate::quorum::Tally;
use crate::types::{Index, Member, NodeId, Time};

/// Election timeouts for which the leader waits for the remaining voters. One of them may just be restarting.
const WAIT_TIMEOUTS: u64 = 4;

/// Stall timeouts for which the leader waits for voters that are only slow. The probe may wait for an earlier write, and then
/// for its own.
const WAIT_STALLS: u64 = 2;

/// A check in progress.
#[derive(Clone, Copy, Debug, Hash, Serialize, Deserialize)]
pub(in crate::node) struct VoterProbe {
    /// The index of the no-op entry that the voters have to store.
    probe: Index,
    /// When the check fails, if a needed voter still lacks the probe.
    until: Time,
    /// The time up to which `until` is extended while the needed voters are only slow. `until` may be later from the start.
    latest: Time,
}

/// The state of a check.
pub(in crate::node) enum ProbeOutcome {
    /// The new voters can commit, so the change may go on.
    Passed,
    /// The result is not known yet. The caller renews the timeout of the request, and asks again at the next drain.
    Pending,
    /// This node is needed, and has not answered or cannot store entries. The caller reverts the change, and refuses it with
    /// `NotCaughtUp`.
    Failed(NodeId),
}

impl Node {
    /// Begins or continues the check of `new`, which is the final configuration of the change and never a joint one. The leader
    /// calls it at each drain, once all new voters have caught up as learners. It keeps `check` between the calls, and passes
    /// `None` in the first.
    ///
    /// The request does not time out meanwhile. So only `until` limits a probe, and the number of probes has no limit.
    pub(super) fn probe_new_voters(
        &mut self,
        check: &mut Option<VoterProbe>,
        new: &Configuration,
    ) -> ProbeOutcome {
        if self.log.configuration().voters == new.voters {
            // Learners have no part in a majority.
            return ProbeOutcome::Passed;
        }
        let Some(pending) = check else {
            *check = Some(self.begin_voter_probe(new));
            return ProbeOutcome::Pending;
        };

        let is_expired = self.now >= pending.until;
        let has_probe = |stored, disk| stored >= pending.probe && disk == DiskHealth::Healthy;
        let Some(missing) = self.missing_voter(new, has_probe) else {
            if is_expired {
                // After a pause of this leader, the replies may be much older than their arrival. So it probes again.
                *pending = self.begin_voter_probe(new);
                return ProbeOutcome::Pending;
            }
            return ProbeOutcome::Passed;
        };
        if is_expired {
            return ProbeOutcome::Failed(missing.node);
        }

        // A slow disk reports a stall while the probe waits for the sync before its own. Such a voter gets more time.
        if self.are_needed_voters_only_slow(new) {
            let extended = (self.now + self.options.election_timeout).min(pending.latest);
            pending.until = pending.until.max(extended);
        }
        ProbeOutcome::Pending
    }

    /// Appends a probe, and returns the check that waits for it.
    fn begin_voter_probe(&mut self, new: &Configuration) -> VoterProbe {
        let present = &self.log.configuration().voters;
        let adds_voters = new.voters.difference(present).next().is_some();
        let timeout = if adds_voters {
            // A new voter has as much time for the probe as it may be silent while it catches up.
            self.options.catch_up_timeout
        } else {
            self.options.election_timeout.times(WAIT_TIMEOUTS)
        };
        // `request_timeout` caps only the extension for slow disks. It does not shorten `timeout`.
        let stalls = self.options.disk_stall_timeout.times(WAIT_STALLS);
        let timeout_if_slow = stalls.min(self.options.request_timeout);

        VoterProbe {
            probe: self.append_own(Payload::Noop).index,
            until: self.now + timeout,
            latest: self.now + timeout_if_slow,
        }
    }

    /// Returns whether the voters that `new` needs answer and have space, so that they may still store the probe.
    fn are_needed_voters_only_slow(&self, new: &Configuration) -> bool {
        let has_space = |_stored, disk| disk != DiskHealth::Full;
        self.missing_voter(new, has_space).is_none()
    }

    /// Returns a voter that `new` needs, and that is not known to be able to store entries. It needs each promoted member, and a
    /// majority of its voters. `can_store` gets the last durable entry of a member, and the state of its disk.
    fn missing_voter(
        &self,
        new: &Configuration,
        can_store: impl Fn(Index, DiskHealth) -> bool,
    ) -> Option<Member> {
        let is_able = |member: Member| match self.role.peer(member) {
            Some(peer) => {
                let is_reached = self
                    .leader_view()
                    .is_some_and(|view| view.has_answered(peer))
                    && peer.state == ProgressState::Replicate;
                is_reached && can_store(peer.match_index, peer.disk)
            }
            None => member == self.me() && can_store(self.log.durable(), self.disk_health()),
        };

        let mut promoted = new.voters.difference(&self.log.configuration().voters);
        if let Some(member) = promoted.find(|member| !is_able(**member)) {
            return Some(*member);
        }
        let has_majority = new.tally(|member| Some(is_able(member))) == Tally::Won;
        if has_majority {
            return None;
        }
        new.voters.iter().copied().find(|voter| !is_able(*voter))
    }
}
