//! The check before the voters change: the new ones must be able to commit, and to serve.
//!
//! A configuration takes effect before it is committed. If its voters have no majority, the leader
//! steps down, and no other one can revert the change. So the leader first appends a no-op entry as
//! a probe. A round of heartbeats would not be enough: a disk that hangs shows only when something
//! is written.
//!
//! The check is a step of a change of membership (`changes.rs`). It is unrelated to CheckQuorum,
//! by which a leader without a majority steps down.
//!
//! Invariant: a member counts only if the probe is on its disk, the leader still has contact with
//! it, and its state machine can serve (`inquiry.rs`).

use serde::{Deserialize, Serialize};

use crate::membership::configuration::Configuration;
use crate::message::DiskHealth;
use crate::node::peers::{LeaderView, ProgressState, is_majority};
use crate::primitives::{Index, Member, NodeId, Span, Time};

use super::inquiry::{Inquiry, Prospect};

/// Election timeouts for which the leader waits for the remaining voters. One of them may just be
/// restarting.
const WAIT_TIMEOUTS: u64 = 4;

/// Stall timeouts for which the leader waits for voters that are only slow. The probe may wait for
/// an earlier write, and then for its own.
const WAIT_STALLS: u64 = 2;

/// A check in progress.
#[derive(Clone, Copy, Debug, Hash, Serialize, Deserialize)]
pub(in crate::node) struct VoterProbe {
    /// The index of the no-op entry that the voters have to store.
    probe: Index,
    /// When the check fails, if a needed voter still lacks the probe. The probe proves nothing
    /// from then on.
    until: Time,
    /// The check lasts at least until then, because it has waited for a state machine.
    waits_until: Time,
    /// The time up to which `until` is extended while the needed voters are only slow. `until` may
    /// be later from the start.
    latest: Time,
}

/// The state of a check.
pub(in crate::node) enum ProbeOutcome {
    /// The new voters can commit, so the change may go on.
    Passed,
    /// The result is not known yet. The caller renews the timeout of the request, and asks again at
    /// the next drain.
    Pending,
    /// The leader has to append a no-op entry as the probe. The request does not time out
    /// meanwhile, and the number of probes has no limit.
    NeedsProbe,
    /// This node is needed, and has not answered, cannot store entries or cannot serve. The caller
    /// reverts the change, and refuses it with `NotCaughtUp`.
    Failed(NodeId),
}

impl VoterProbe {
    /// Begins the check of `new`, which is the final configuration of the change and never a joint
    /// one. The probe is the last entry of the log.
    pub(super) fn new(view: LeaderView<'_>, new: &Configuration) -> Self {
        let options = view.options;
        // `request_timeout` caps only the extension for slow disks. It does not shorten the
        // timeout.
        let stalls = options.disk_stall_timeout.times(WAIT_STALLS);
        Self {
            probe: view.log.last().index,
            until: view.now + timeout(view, new),
            waits_until: view.now,
            latest: view.now + stalls.min(options.request_timeout),
        }
    }

    /// Continues the check. The leader calls it at each drain.
    pub(super) fn check(
        &mut self,
        view: LeaderView<'_>,
        own_disk: DiskHealth,
        new: &Configuration,
        inquiry: &Inquiry,
    ) -> ProbeOutcome {
        let is_harmless = inquiry.is_harmless(view, new);
        let serves = |member| is_harmless || inquiry.prospect(view, member) == Prospect::Serves;
        let may_serve =
            |member| is_harmless || inquiry.prospect(view, member) != Prospect::DoesNotServe;
        let probe = self.probe;
        let has_probe = |stored, disk| stored >= probe && disk == DiskHealth::Healthy;

        let is_expired = view.now >= self.until;
        match missing_voter(view, own_disk, new, has_probe, serves) {
            // After a pause of this leader, the replies may be much older than their arrival.
            None if is_expired => return ProbeOutcome::NeedsProbe,
            None => return ProbeOutcome::Passed,
            Some(_) => {}
        }
        match missing_voter(view, own_disk, new, has_probe, may_serve) {
            // A member that is silent for a moment during this wait has the whole timeout.
            None => self.waits_until = view.now + timeout(view, new),
            Some(missing) if is_expired && view.now >= self.waits_until => {
                return ProbeOutcome::Failed(missing.node);
            }
            Some(_) => {}
        }

        // A slow disk reports a stall while the probe waits for the sync before its own. Voters
        // that answer and have space may still store the probe, so they get more time.
        let has_space = |_stored, disk| disk != DiskHealth::Full;
        if missing_voter(view, own_disk, new, has_space, may_serve).is_none() {
            let extended = (view.now + view.options.election_timeout).min(self.latest);
            self.until = self.until.max(extended);
        }
        ProbeOutcome::Pending
    }
}

/// Returns how long the leader waits for a needed voter.
fn timeout(view: LeaderView<'_>, new: &Configuration) -> Span {
    if new.voters.is_subset(&view.log.configuration().voters) {
        view.options.election_timeout.times(WAIT_TIMEOUTS)
    } else {
        // A new voter has as much time for the probe as it may be silent while it catches up.
        view.options.catch_up_timeout
    }
}

/// Returns a voter that `new` needs, and that is not known to be able to store entries and to
/// serve. It needs each promoted member, and a majority of its voters. `can_store` gets the last
/// durable entry of a member, and the state of its disk.
fn missing_voter(
    view: LeaderView<'_>,
    own_disk: DiskHealth,
    new: &Configuration,
    can_store: impl Fn(Index, DiskHealth) -> bool,
    can_serve: impl Fn(Member) -> bool,
) -> Option<Member> {
    let is_able = |member: Member| match view.peer(member) {
        Some(peer) => {
            let is_reached = view.has_answered(peer) && peer.state == ProgressState::Replicate;
            is_reached && can_store(peer.match_index, peer.disk) && can_serve(member)
        }
        None => member == view.me && can_store(view.log.durable(), own_disk) && can_serve(member),
    };

    let mut promoted = new.voters.difference(&view.log.configuration().voters);
    if let Some(member) = promoted.find(|member| !is_able(**member)) {
        return Some(*member);
    }
    if is_majority(new, is_able) {
        return None;
    }
    new.voters.iter().copied().find(|voter| !is_able(*voter))
}
