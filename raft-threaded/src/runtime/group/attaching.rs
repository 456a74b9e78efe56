//! Attaching nodes despite changes of leader: the node that received the request continues with the next leader.
//!
//! If a leader fails during an attachment, nodes that were catching up remain learners, and no leader would promote
//! them.
//!
//! Invariant: an attachment is repeated only on top of the exact configuration that this node has checked, and only
//! in the cluster for which it was requested. So it takes effect once and never reverts another change.

use std::collections::BTreeMap;

use raft_core::replica::RequestError;
use raft_core::{
    ChangeRefusal, ClusterId, Configuration, EntryId, Input, Member, MemberChange,
    MembershipChange, NodeId, Outcome, Rejection, RequestId, Span, Status, Time,
};
use tracing::info;

use crate::runtime::front::Front;
use crate::runtime::group::{Hosted, ReplicaThread};
use crate::runtime::request::AdminOutcome;

/// How long to wait for a leader with which the attachment can continue.
const PATIENCE: Span = Span(30_000_000_000);
/// Interval between checks of an interrupted attachment.
const PAUSE: Span = Span(100_000_000);

/// The attachments in progress, by the id of their latest request to the leader.
pub(crate) type Attachments = BTreeMap<RequestId, Attachment>;

/// An attachment in progress.
#[derive(Debug)]
pub(crate) struct Attachment {
    /// The id of the client's request.
    asker: RequestId,
    cluster: ClusterId,
    changes: Vec<MemberChange>,
    /// The entry with the configuration at the time of the first request.
    before: EntryId,
    /// The entry with the latest known configuration.
    noted: EntryId,
    /// The time of the next check, while the attachment is interrupted.
    look_at: Option<Time>,
    /// The time of the latest request to the leader.
    ordered: Time,
    /// The deadline, after the first interruption.
    until: Option<Time>,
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
    /// Decides how to continue, given a committed configuration.
    fn next(&self, configuration: &Configuration, configured: EntryId) -> Next {
        if self.is_done(configuration) {
            return Next::Done(configured);
        }
        let begun = self.is_begun(configuration);
        if self.done_by.is_none() && (begun || configured == self.before) {
            Next::Again(configured)
        } else {
            Next::Leave
        }
    }

    /// Returns whether all new voters are learners. The leader adds them as learners in one entry, and in a second
    /// one promotes them together with all other requested changes. So a configuration with only some of them is the
    /// result of another change.
    fn is_begun(&self, configuration: &Configuration) -> bool {
        let joiners = self.changes.iter().filter_map(joiner);
        let mut new_voters = joiners.filter(|(_, votes)| *votes).peekable();
        new_voters.peek().is_some()
            && new_voters.all(|(member, _)| configuration.learners.contains(&member))
    }

    /// Records a new configuration. As long as it is not committed, it may be reverted to an earlier one.
    fn note(&mut self, configuration: &Configuration, configured: EntryId) {
        self.noted = configured;
        if self.is_done(configuration) {
            self.done_by.get_or_insert(configured);
        } else if (self.done_by).is_some_and(|done| configured.index < done.index) {
            self.done_by = None;
        }
    }

    fn is_done(&self, configuration: &Configuration) -> bool {
        let mut changes = self.changes.iter();
        changes.all(|change| joined(change, configuration))
    }

    /// Returns the deadline for finding a leader. It is extended if the latest request ran for longer than
    /// [`PATIENCE`] and so made progress.
    fn wait_for_leader(&mut self, now: Time) -> Time {
        if now >= self.ordered + PATIENCE {
            self.until = None;
        }
        *self.until.get_or_insert(now + PATIENCE)
    }

    /// Returns the error for the client. After an interruption, an error of the latest attempt does not tell whether
    /// earlier ones left learners, so the outcome is unknown.
    fn final_error(&self, error: RequestError) -> RequestError {
        match self.until {
            None => error,
            Some(_) => RequestError::Unknown,
        }
    }

    /// Returns whether this node should retry after an error.
    fn goes_on_after(&self, error: &RequestError) -> bool {
        match error {
            RequestError::Unknown => true,
            RequestError::Rejected(rejection) => self.until.is_some() && is_temporary(rejection),
            RequestError::Superseded(_)
            | RequestError::ReplyLost(_)
            | RequestError::SessionExpired
            | RequestError::SequencePassed { .. }
            | RequestError::Unreadable
            | RequestError::VersionNotAgreed { .. }
            | RequestError::WindowFull { .. } => false,
        }
    }
}

/// Returns whether there is a leader, and the latest configuration is committed and not joint.
fn is_settled(status: &Status<'_>) -> bool {
    let committed = status.configured.index <= status.commit_index;
    committed && !status.configuration.is_joint() && status.leader.is_some()
}

/// Returns the added member, and whether it is a voter.
pub(crate) const fn joiner(change: &MemberChange) -> Option<(Member, bool)> {
    match change {
        MemberChange::AddVoter { member, .. } => Some((*member, true)),
        MemberChange::AddLearner { member, .. } => Some((*member, false)),
        MemberChange::Promote { .. }
        | MemberChange::Demote { .. }
        | MemberChange::Remove { .. }
        | MemberChange::SetAddress { .. } => None,
    }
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
        | MemberChange::SetAddress { .. } => return false,
    };
    members.contains(member) && configuration.addresses.get(member) == Some(address)
}

/// Returns a node that was to be added as a learner, and is a voter with the same store.
fn voter_for_learner(changes: &[MemberChange], configuration: &Configuration) -> Option<NodeId> {
    changes.iter().find_map(|change| match change {
        MemberChange::AddLearner { member, .. } if configuration.voters.contains(member) => {
            Some(member.node)
        }
        MemberChange::AddLearner { .. }
        | MemberChange::AddVoter { .. }
        | MemberChange::Promote { .. }
        | MemberChange::Demote { .. }
        | MemberChange::Remove { .. }
        | MemberChange::SetAddress { .. } => None,
    })
}

/// Returns whether a retry may succeed soon.
const fn is_temporary(rejection: &Rejection) -> bool {
    match rejection {
        Rejection::NotLeader { .. }
        | Rejection::Busy(_)
        | Rejection::Transferring
        | Rejection::NoQuorum
        | Rejection::Change(
            ChangeRefusal::InProgress | ChangeRefusal::TooEarly | ChangeRefusal::Stale { .. },
        ) => true,
        Rejection::TooLarge { .. }
        | Rejection::StorageFull
        | Rejection::OwnStorageFull
        | Rejection::CommandUnknown
        | Rejection::Halted
        | Rejection::OtherTerm { .. }
        | Rejection::WrongState
        | Rejection::Change(_)
        | Rejection::Transfer(_)
        | Rejection::Identity(_) => false,
    }
}

/// Records each new configuration in order, including those that are replaced soon after.
pub(crate) fn note_configuration(
    attachments: &mut Attachments,
    configuration: &Configuration,
    configured: EntryId,
) {
    for attachment in attachments.values_mut() {
        attachment.note(configuration, configured);
    }
}

/// Returns the time of the next check.
pub(super) fn next_look(attachments: &Attachments) -> Option<Time> {
    attachments.values().filter_map(|a| a.look_at).min()
}

impl<S: Hosted, F: Front<S>> ReplicaThread<S, F> {
    /// Records a change before it is requested, if it is an attachment that may be repeated. Changes that require a
    /// particular configuration may not.
    pub(super) fn note_attachment(&mut self, request: RequestId, change: &MembershipChange) {
        if change.expect.is_some() || !change.changes.iter().all(|c| joiner(c).is_some()) {
            return;
        }
        let status = self.replica.status();
        let before = status.configured;
        let attachment = Attachment {
            asker: request,
            cluster: status.identity.cluster,
            changes: change.changes.clone(),
            before,
            noted: before,
            look_at: None,
            ordered: self.state.now,
            until: None,
            done_by: None,
        };
        self.state.attachments.insert(request, attachment);
    }

    /// Handles a failed request: retries an attachment or a change of an address, or returns the error to the client.
    pub(crate) fn failed(&mut self, request: RequestId, error: RequestError) {
        if self.awaits_configuration(request, &error) {
            return;
        }
        let now = self.state.now;
        let Some(mut attachment) = self.state.attachments.remove(&request) else {
            self.reply(request, Err(error));
            return;
        };
        if let RequestError::Rejected(Rejection::Change(ChangeRefusal::AlreadyAMember(_))) = error {
            let status = self.replica.status();
            let count = attachment.changes.len();
            // The configuration of a follower may be out of date, but the leader has said that there is such a member.
            if is_settled(&status) {
                (attachment.changes).retain(|change| !exists(change, status.configuration));
            }
            if attachment.changes.is_empty() {
                // The operator repeats a command that was interrupted.
                let carried = AdminOutcome::Node(Outcome::Changed(status.configured));
                self.answer_admin(attachment.asker, Ok(carried));
                return;
            }
            if attachment.changes.len() < count {
                // Or several operators attach the same nodes.
                attachment.before = status.configured;
                self.request_again(attachment, None);
                return;
            }
            if let Some(node) = voter_for_learner(&attachment.changes, status.configuration) {
                let refusal = ChangeRefusal::NotALearner(node);
                let error = RequestError::Rejected(Rejection::Change(refusal));
                self.reply(attachment.asker, Err(error));
                return;
            }
        }
        let goes_on = attachment.goes_on_after(&error) && now < attachment.wait_for_leader(now);
        if goes_on {
            attachment.look_at = Some(now + PAUSE);
            self.state.attachments.insert(request, attachment);
        } else {
            let error = attachment.final_error(error);
            self.reply(attachment.asker, Err(error));
        }
    }

    /// Returns the id of the client's request after its change was carried out.
    pub(super) fn asker_of(&mut self, request: RequestId) -> RequestId {
        let attachment = self.state.attachments.remove(&request);
        attachment.map_or(request, |attachment| attachment.asker)
    }

    /// Continues with interrupted attachments that are due for a check.
    pub(super) fn look_at_attachments(&mut self) {
        let now = self.state.now;
        let due = self.state.attachments.iter();
        let due = due.filter(|(_, a)| a.look_at.is_some_and(|at| at <= now));
        let due: Vec<RequestId> = due.map(|(request, _)| *request).collect();
        for request in due {
            if let Some(attachment) = self.state.attachments.remove(&request) {
                self.go_on(request, attachment);
            }
        }
    }

    fn go_on(&mut self, request: RequestId, mut attachment: Attachment) {
        let now = self.state.now;
        let status = self.replica.status();
        // All configurations up to the latest one must have been recorded.
        let settled = is_settled(&status) && attachment.noted == status.configured;
        let left = status.identity.cluster != attachment.cluster;
        if !left && !settled && attachment.until.is_some_and(|until| now < until) {
            attachment.look_at = Some(now + PAUSE);
            self.state.attachments.insert(request, attachment);
            return;
        }
        let next = if settled && !left {
            attachment.next(status.configuration, status.configured)
        } else {
            Next::Leave
        };
        match next {
            Next::Leave => self.reply(attachment.asker, Err(RequestError::Unknown)),
            Next::Done(id) => {
                let carried = AdminOutcome::Node(Outcome::Changed(id));
                self.answer_admin(attachment.asker, Ok(carried));
            }
            Next::Again(expect) => {
                info!(index = expect.index.0, "resuming an interrupted attachment");
                self.request_again(attachment, Some(expect));
            }
        }
    }

    fn request_again(&mut self, mut attachment: Attachment, expect: Option<EntryId>) {
        let change = MembershipChange {
            expect,
            ..MembershipChange::new(attachment.changes.clone())
        };
        (attachment.look_at, attachment.ordered) = (None, self.state.now);
        let request = self.state.ids.next();
        self.state.attachments.insert(request, attachment);
        self.hand_over(request, Input::ChangeMembership { request, change });
    }
}

#[cfg(test)]
#[path = "attaching_tests.rs"]
mod tests;
