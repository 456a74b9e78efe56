//! The check before the voters change: the new ones must be able to commit.
//!
//! A configuration takes effect before it is committed. If its voters have no majority, the leader steps down, and no
//! other one can revert the change. So the leader starts a round of heartbeats right before it appends the configuration.
//!
//! Invariant: only replies to that round or a later one count, and each only for an election timeout.

use alloc::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::configuration::Configuration;
use crate::message::DiskHealth;
use crate::quorum::Tally;
use crate::types::{Index, Member, NodeId, Round, Time};

use super::Node;

/// Election timeouts for which the leader waits for the remaining voters. One of them may just be restarting.
const PATIENCE: u64 = 4;

/// A check in progress.
#[derive(Clone, Debug, Hash, Serialize, Deserialize)]
pub(super) struct QuorumCheck {
    round: Round,
    /// The commit index when the round began. A member that lacks these entries would delay commits.
    committed: Index,
    until: Time,
    /// The members whose latest reply shows that they can store entries, with its time.
    able: BTreeMap<Member, Time>,
}

/// The state of a check.
pub(super) enum Checked {
    Passed,
    Pending,
    /// This node is needed, and has not answered or cannot store entries.
    Failed(NodeId),
}

impl QuorumCheck {
    /// Records the reply to a heartbeat.
    pub(super) fn answered(
        &mut self,
        (member, now): (Member, Time),
        round: Round,
        matched: Index,
        disk: DiskHealth,
    ) {
        if round >= self.round && matched >= self.committed && disk == DiskHealth::Healthy {
            self.able.insert(member, now);
        } else if round >= self.round {
            self.forget(member);
        }
    }

    /// Forgets the reply of a member that may have stopped.
    pub(super) fn forget(&mut self, member: Member) {
        self.able.remove(&member);
    }
}

impl Node {
    /// Begins or continues the check of the configuration that is to follow the present one.
    pub(super) fn check_quorum(
        &mut self,
        check: &mut Option<QuorumCheck>,
        new: &Configuration,
    ) -> Checked {
        let missing = self.missing_voter(check.as_ref(), new);
        let is_late = check.as_ref().map(|check| self.now >= check.until);
        match (missing, is_late) {
            (None, None | Some(false)) => Checked::Passed,
            (Some(_), Some(false)) => Checked::Pending,
            (Some(member), Some(true)) => Checked::Failed(member.node),
            // After a pause of this leader, the replies may be much older than their arrival.
            (Some(_), None) | (None, Some(true)) => {
                *check = Some(self.begin_quorum_check(new));
                Checked::Pending
            }
        }
    }

    fn begin_quorum_check(&mut self, new: &Configuration) -> QuorumCheck {
        let mut promoted = new.voters.difference(&self.configuration().voters);
        let patience = match promoted.next() {
            Some(_) => self.options.catch_up_timeout,
            None => self.options.election_timeout.times(PATIENCE),
        };
        drop(promoted);
        QuorumCheck {
            round: self.broadcast_heartbeat(),
            committed: self.commit_index,
            until: self.now + patience,
            able: BTreeMap::new(),
        }
    }

    /// Returns a promoted member that is not known to be able to store entries; or such a voter, if the others are no
    /// majority.
    fn missing_voter(&self, check: Option<&QuorumCheck>, new: &Configuration) -> Option<Member> {
        let present = &self.configuration().voters;
        let is_able = |member: Member| {
            if member == self.me() {
                return self.disk_health() == DiskHealth::Healthy;
            }
            let answered = check.and_then(|check| check.able.get(&member));
            answered.is_some_and(|at| self.now < *at + self.options.election_timeout)
        };
        let has_majority =
            *present == new.voters || new.tally(|member| Some(is_able(member))) == Tally::Won;
        let needed = new.voters.iter().filter(|_| !has_majority);
        let mut needed = new.voters.difference(present).chain(needed).copied();
        needed.find(|member| !is_able(*member))
    }
}
