//! Attaching nodes despite changes of leader: the node that received the request continues with the next leader.
//!
//! If a leader fails during an attachment, nodes that were catching up remain learners, and no leader would promote
//! them.
//!
//! Invariant: after a failure, an attachment is repeated only on top of the exact configuration that this node has checked,
//! and only in the cluster for which it was requested. So it takes effect once and never reverts another change. If the
//! leader finds that some nodes are members already, the request for the others requires no configuration.

use crate::action::{Outcome, Quota, Rejection};
use crate::membership::change::{ChangeRefusal, MemberChange, MembershipChange};
use crate::membership::configuration::Configuration;
use crate::node::Status;
use crate::primitives::{ClusterId, EntryId, Member, NodeId, RequestId, Span, Time};
use crate::replica::RequestError;

use super::{Admin, AdminStep};

/// The most attachments in progress. Only one change runs at a time.
const ATTACHMENTS_MAX: usize = 64;

/// An attachment in progress.
#[derive(Debug)]
pub(super) struct Attachment {
    cluster: ClusterId,
    change: MembershipChange,
    /// The entry with the configuration at the time of the first request that may have had an effect.
    before: EntryId,
    /// The entry with the latest known configuration.
    noted: EntryId,
    /// The time of the next check, while the attachment waits.
    pub(super) check_at: Option<Time>,
    /// The time of the latest request to the leader.
    requested: Time,
    /// The deadline, after the first failure.
    until: Option<Time>,
    /// The error for the client if no further request follows. After an unknown outcome it stays unknown: a later error does
    /// not tell whether earlier requests left learners.
    error: Option<RequestError>,
    /// The entry with a configuration that contained all nodes as requested. If some are missing later, another
    /// change removed them.
    done_by: Option<EntryId>,
}

/// The next step for an interrupted attachment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Next {
    /// Nothing: this configuration contains all nodes as requested.
    Done(EntryId),
    /// Repeat the request on top of this configuration.
    Again(EntryId),
    /// Give up: other changes make it impossible to tell what happened to the attachment.
    Leave,
}

impl Attachment {
    const fn new(
        now: Time,
        cluster: ClusterId,
        configured: EntryId,
        change: MembershipChange,
    ) -> Self {
        Self {
            cluster,
            change,
            before: configured,
            noted: configured,
            check_at: None,
            requested: now,
            until: None,
            error: None,
            done_by: None,
        }
    }

    /// Decides how to continue, given a committed configuration.
    fn next(&self, configuration: &Configuration, configured: EntryId) -> Next {
        if self.is_done(configuration) {
            // If another request has added the nodes, only the leader can tell whether they are exactly as requested.
            return if self.is_interrupted() {
                Next::Done(configured)
            } else {
                Next::Again(configured)
            };
        }
        let begun = self.is_begun(configuration);
        let is_unchanged = configured == self.before || !self.is_interrupted();
        if self.done_by.is_none() && (begun || is_unchanged) {
            Next::Again(configured)
        } else {
            Next::Leave
        }
    }

    /// Returns whether all new voters are learners. The leader adds them as learners in one entry, and in a second
    /// one promotes them together with all other requested changes. So a configuration with only some of them is the
    /// result of another change.
    fn is_begun(&self, configuration: &Configuration) -> bool {
        let joiners = self.change.changes.iter().filter_map(joiner);
        let mut new_voters = joiners.filter(|(_, votes)| *votes).peekable();
        new_voters.peek().is_some()
            && new_voters.all(|(member, _)| configuration.learners.contains(&member))
    }

    /// Records a new configuration. As long as it is not committed, it may be reverted to an earlier one.
    pub(super) fn note(&mut self, configuration: &Configuration, configured: EntryId) {
        self.noted = configured;
        if self.is_done(configuration) {
            self.done_by.get_or_insert(configured);
        } else if (self.done_by).is_some_and(|done| configured.index < done.index) {
            self.done_by = None;
        }
    }

    fn is_done(&self, configuration: &Configuration) -> bool {
        let mut changes = self.change.changes.iter();
        changes.all(|change| joined(change, configuration))
    }

    /// Returns the deadline for finding a leader. It is extended if the latest request ran for longer than the timeout
    /// and so made progress.
    fn wait_for_leader(&mut self, now: Time, timeout: Span) -> Time {
        if now >= self.requested + timeout {
            self.until = None;
        }
        *self.until.get_or_insert(now + timeout)
    }

    /// Returns whether a request may have had an effect.
    fn is_interrupted(&self) -> bool {
        self.error == Some(RequestError::Unknown)
    }

    fn note_failure(&mut self, error: RequestError) {
        if !self.is_interrupted() {
            self.error = Some(error);
            // The wait for the first leader does not shorten that for the next one.
            self.until.take_if(|_| error == RequestError::Unknown);
        }
    }

    fn give_up(&self) -> AdminStep {
        AdminStep::Answer(Err(self.error.unwrap_or(RequestError::Unknown)))
    }

    /// Returns whether a repetition may succeed soon. Only a first request does not wait for other changes.
    fn continues_after(&self, error: RequestError) -> bool {
        let RequestError::Rejected(rejection) = error else {
            return matches!(error, RequestError::Unknown);
        };
        let is_temporary = matches!(
            rejection,
            Rejection::NotLeader { .. }
                | Rejection::Transferring
                | Rejection::Busy(_)
                | Rejection::NoQuorum
                | Rejection::Behind(_)
                | Rejection::Change(ChangeRefusal::TooEarly)
        );
        let is_conflict = matches!(
            rejection,
            Rejection::Change(ChangeRefusal::InProgress | ChangeRefusal::Stale { .. })
        );
        is_temporary || (is_conflict && self.until.is_some())
    }

    /// Returns the next request to the leader.
    fn request(&mut self, now: Time, expect: Option<EntryId>) -> AdminStep {
        self.check_at = None;
        self.requested = now;
        self.change.expect = expect;
        self.before = expect
            .filter(|_| !self.is_interrupted())
            .unwrap_or(self.before);
        AdminStep::Change(self.change.clone())
    }

    /// Continues after the leader has found that a node is a member already.
    fn skip_members(&mut self, now: Time, status: &Status<'_>) -> Option<AdminStep> {
        let changes = &mut self.change.changes;
        let count = changes.len();
        // The configuration of a follower may be out of date, but the leader has said that there is such a member.
        if is_settled(status) {
            changes.retain(|change| !exists(change, status.configuration));
        }
        if changes.is_empty() {
            // The operator repeats a command that was interrupted.
            return Some(AdminStep::Answer(Ok(Outcome::Changed(status.configured))));
        }
        if changes.len() < count {
            // Or several operators attach the same nodes.
            self.before = status.configured;
            return Some(self.request(now, None));
        }
        let voter = voter_for_learner(changes, status.configuration)?;
        let refusal = Rejection::Change(ChangeRefusal::NotALearner(voter));
        Some(AdminStep::Answer(Err(refusal.into())))
    }
}

impl Admin {
    /// Begins a change of membership. If it only adds nodes and requires no particular configuration, it waits for a
    /// leader, and continues with the next one after a failover. Nodes that are members as requested are skipped. Any
    /// other change ends with the first result of the node.
    pub fn attach(
        &mut self,
        now: Time,
        status: &Status<'_>,
        request: RequestId,
        change: MembershipChange,
    ) -> AdminStep {
        if change.expect.is_none() && change.changes.iter().all(|part| part.added().is_some()) {
            if self.attachments.len() >= ATTACHMENTS_MAX {
                return AdminStep::Answer(Err(Rejection::Busy(Quota::Requests).into()));
            }
            let cluster = status.identity.cluster;
            let attachment = Attachment::new(now, cluster, status.configured, change.clone());
            self.attachments.insert(request, attachment);
        }
        AdminStep::Change(change)
    }

    pub(super) fn attachment_failed(
        &mut self,
        now: Time,
        status: &Status<'_>,
        request: RequestId,
        error: RequestError,
    ) -> Option<AdminStep> {
        let attachment = self.attachments.get_mut(&request)?;
        if let RequestError::Rejected(Rejection::Change(ChangeRefusal::AlreadyAMember(_))) = error
            && let Some(step) = attachment.skip_members(now, status)
        {
            return Some(step);
        }
        attachment.note_failure(error);
        if attachment.continues_after(error)
            && now < attachment.wait_for_leader(now, self.leader_timeout)
        {
            attachment.check_at = Some(now + self.pause);
            return None;
        }
        Some(attachment.give_up())
    }

    pub(super) fn continue_attachment(
        &mut self,
        now: Time,
        status: &Status<'_>,
        request: RequestId,
    ) -> Option<AdminStep> {
        let attachment = self.attachments.get_mut(&request)?;
        // All configurations up to the latest one must have been recorded.
        let settled = is_settled(status) && attachment.noted == status.configured;
        // A removed node may never hear of a leader again, but it can learn what became of a request with an effect.
        let is_member = status.configuration.contains(status.identity.member);
        let next = if status.identity.cluster != attachment.cluster
            || !(is_member || attachment.is_interrupted())
        {
            Next::Leave
        } else if settled {
            let next = attachment.next(status.configuration, status.configured);
            if next == Next::Leave {
                let found = status.configured;
                attachment.note_failure(Rejection::Change(ChangeRefusal::Stale { found }).into());
            }
            next
        } else if attachment.until.is_some_and(|until| now < until) {
            attachment.check_at = Some(now + self.pause);
            return None;
        } else {
            Next::Leave
        };
        Some(match next {
            Next::Leave => attachment.give_up(),
            Next::Done(id) => AdminStep::Answer(Ok(Outcome::Changed(id))),
            Next::Again(expect) => attachment.request(now, Some(expect)),
        })
    }
}

/// Returns whether there is a leader, and the latest configuration is committed and not joint.
fn is_settled(status: &Status<'_>) -> bool {
    let committed = status.configured.index <= status.commit_index;
    committed && !status.configuration.is_joint() && status.leader.is_some()
}

/// Returns the added member, and whether it is a voter.
fn joiner(change: &MemberChange) -> Option<(Member, bool)> {
    let votes = matches!(change, MemberChange::AddVoter { .. });
    Some((change.added()?, votes))
}

/// Returns whether the configuration contains the added member with the requested role.
fn joined(change: &MemberChange, configuration: &Configuration) -> bool {
    joiner(change).is_some_and(|(member, votes)| {
        configuration.voters.contains(&member)
            || (!votes && configuration.learners.contains(&member))
    })
}

/// Returns whether the configuration contains the added member exactly as requested.
fn exists(change: &MemberChange, configuration: &Configuration) -> bool {
    let (members, member, address) = match change {
        MemberChange::AddVoter { member, address } => (&configuration.voters, member, address),
        MemberChange::AddLearner { member, address } => (&configuration.learners, member, address),
        MemberChange::Promote { .. }
        | MemberChange::Demote { .. }
        | MemberChange::Remove { .. }
        | MemberChange::SetAddress { .. }
        | MemberChange::AwaitVoters { .. } => return false,
    };
    // A configuration lists no empty addresses.
    let known = configuration.addresses.get(member);
    members.contains(member) && known.map_or(address.is_empty(), |known| known == address)
}

/// Returns a node that was to be added as a learner, and is a voter with the same store.
fn voter_for_learner(changes: &[MemberChange], configuration: &Configuration) -> Option<NodeId> {
    let mut joiners = changes.iter().filter_map(joiner);
    let found = joiners.find(|(member, votes)| !votes && configuration.voters.contains(member));
    found.map(|(member, _)| member.node)
}

#[cfg(test)]
#[path = "attach_tests.rs"]
mod tests;
