//! The check before the voters change: the new ones must be able to commit.
//!
//! A configuration takes effect before it is committed. If its voters have no majority, the leader steps down, and no
//! other one can revert the change. So the leader first appends a no-op entry as a probe. A round of heartbeats would not be
//! enough: a disk that hangs shows only when something is written.
//!
//! Invariant: a member counts only if the probe is on its disk, and the leader still has contact with it.

use serde::{Deserialize, Serialize};

use crate::entry::Payload;
use crate::membership::configuration::Configuration;
use crate::message::DiskHealth;
use crate::node::parts::progress::ProgressState;
use crate::quorum::Tally;
use crate::types::{Index, Member, NodeId, Time};

use super::Node;

/// Election timeouts for which the leader waits for the remaining voters. One of them may just be restarting.
const WAIT_TIMEOUTS: u64 = 4;

/// A check in progress.
#[derive(Clone, Copy, Debug, Hash, Serialize, Deserialize)]
pub(super) struct QuorumCheck {
    probe: Index,
    until: Time,
    /// The limit for `until` while the needed voters are only slow.
    latest: Time,
}

/// The state of a check.
pub(super) enum Checked {
    Passed,
    Pending,
    /// This node is needed, and has not answered or cannot store entries.
    Failed(NodeId),
}

impl Node {
    /// Begins or continues the check of the configuration that is to follow the present one.
    pub(super) fn check_quorum(
        &mut self,
        check: &mut Option<QuorumCheck>,
        new: &Configuration,
    ) -> Checked {
        if self.configuration().voters == new.voters {
            return Checked::Passed;
        }
        let Some(pending) = check else {
            *check = Some(self.begin_quorum_check(new));
            return Checked::Pending;
        };
        let is_expired = self.now >= pending.until;
        let has_probe = |stored, disk| stored >= pending.probe && disk == DiskHealth::Healthy;
        match self.missing_voter(new, has_probe) {
            Some(member) if is_expired => Checked::Failed(member.node),
            Some(_) => {
                // A slow disk reports a stall while the probe waits for the sync before its own.
                let are_only_slow = self
                    .missing_voter(new, |_, disk| disk != DiskHealth::Full)
                    .is_none();
                if are_only_slow {
                    let further = self.now + self.options.election_timeout;
                    pending.until = pending.until.max(further.min(pending.latest));
                }
                Checked::Pending
            }
            // After a pause of this leader, the replies may be much older than their arrival.
            None if is_expired => {
                *pending = self.begin_quorum_check(new);
                Checked::Pending
            }
            None => Checked::Passed,
        }
    }

    fn begin_quorum_check(&mut self, new: &Configuration) -> QuorumCheck {
        let present = &self.configuration().voters;
        let patience = if new.voters.difference(present).next().is_none() {
            self.options.election_timeout.times(WAIT_TIMEOUTS)
        } else {
            self.options.catch_up_timeout
        };
        QuorumCheck {
            probe: self.append_own(Payload::Noop).index,
            until: self.now + patience,
            // The probe may wait for an earlier write, but the request needs its outcome in time.
            latest: self.now
                + self
                    .options
                    .disk_stall_timeout
                    .times(2)
                    .min(self.options.request_timeout),
        }
    }

    /// Returns a promoted member that is not known to be able to store entries; or such a voter, if the others are no
    /// majority. `can_store` gets the last durable entry of a member, and the state of its disk.
    fn missing_voter(
        &self,
        new: &Configuration,
        can_store: impl Fn(Index, DiskHealth) -> bool,
    ) -> Option<Member> {
        let is_able = |member: Member| match self.peer(member) {
            Some(peer) => {
                let is_reached = self.has_answered(peer) && peer.state == ProgressState::Replicate;
                is_reached && can_store(peer.match_index, peer.disk)
            }
            None => member == self.me() && can_store(self.log.durable(), self.disk_health()),
        };
        let has_majority = new.tally(|member| Some(is_able(member))) == Tally::Won;
        let promoted = new.voters.difference(&self.configuration().voters);
        let needed = promoted.chain(new.voters.iter().filter(|_| !has_majority));
        needed.copied().find(|member| !is_able(*member))
    }
}
