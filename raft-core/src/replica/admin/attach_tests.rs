//! Tests of interrupted attachments and the configurations that follow.

use alloc::vec;

use super::*;
use crate::membership::change::tests::{learner, voter};
use crate::primitives::StorageId;

const TIMEOUT: Span = Span(1_000);

fn id(index: u64) -> EntryId {
    EntryId::of(1, index)
}

fn configuration(voters: &[u64], learners: &[u64]) -> Configuration {
    Configuration {
        voters: voters.iter().copied().map(Member::of).collect(),
        learners: learners.iter().copied().map(Member::of).collect(),
        ..Configuration::default()
    }
}

/// An interrupted attachment of nodes 2 and 3 as voters, requested on top of entry 5.
fn attachment() -> Attachment {
    let change = MembershipChange::new([voter(2), voter(3)]);
    let mut attachment = Attachment::new(Time(0), ClusterId(1), id(5), change);
    attachment.error = Some(RequestError::Unknown);
    attachment
}

fn next(voters: &[u64], learners: &[u64], configured: u64) -> Next {
    attachment().next(&configuration(voters, learners), id(configured))
}

#[test]
fn the_next_step_follows_from_the_configuration() {
    assert_eq!(next(&[1, 2, 3], &[], 8), Next::Done(id(8)));
    assert_eq!(next(&[1], &[2, 3], 6), Next::Again(id(6)));
    assert_eq!(
        next(&[1], &[], 5),
        Next::Again(id(5)),
        "nothing was changed yet"
    );
}

/// The attachment may have been completed, and then reverted by an operator.
#[test]
fn changes_an_operator_may_have_reverted_are_not_repeated() {
    assert_eq!(next(&[1], &[], 9), Next::Leave);
    assert_eq!(next(&[1, 4], &[], 9), Next::Leave);
    assert_eq!(next(&[1], &[2], 9), Next::Leave, "node 3 was detached");
    assert_eq!(next(&[1, 2], &[], 9), Next::Leave);
}

/// Regression: the reply was lost and a node was demoted before the next check, which then promoted the node again.
#[test]
fn a_completed_attachment_is_not_repeated_after_a_demotion() {
    let mut attachment = attachment();
    let learners = configuration(&[1], &[2, 3]);
    attachment.note(&learners, id(6));
    assert_eq!(attachment.next(&learners, id(6)), Next::Again(id(6)));
    attachment.note(&configuration(&[1, 2, 3], &[]), id(8));
    attachment.note(&configuration(&[1, 2], &[3]), id(9));
    attachment.note(&learners, id(10));
    assert_eq!(attachment.next(&learners, id(10)), Next::Leave);
}

/// The leader that promoted the nodes failed before it replicated the entry.
#[test]
fn truncated_changes_are_repeated() {
    let mut attachment = attachment();
    let learners = configuration(&[1], &[2, 3]);
    attachment.note(&configuration(&[1, 2, 3], &[]), id(8));
    attachment.note(&learners, id(6));
    assert_eq!(attachment.next(&learners, id(6)), Next::Again(id(6)));
}

/// New learners are added in the last step, so their absence before that step proves nothing.
#[test]
fn a_mixed_attachment_continues_after_its_first_step() {
    let mut attachment = attachment();
    attachment.change.changes.push(learner(4, ""));
    let next = |voters, learners| attachment.next(&configuration(voters, learners), id(9));
    assert_eq!(next(&[1], &[2, 3]), Next::Again(id(9)));
    assert_eq!(next(&[1, 2, 3], &[4]), Next::Done(id(9)));
    assert_eq!(next(&[1, 2, 3], &[]), Next::Leave, "node 4 was detached");
    assert_eq!(next(&[1, 2], &[3, 4]), Next::Leave, "node 3 was demoted");
}

/// Learners are added in a single step, so there is no intermediate configuration to continue from.
#[test]
fn an_attachment_of_learners_is_not_repeated_after_any_change() {
    let mut attachment = attachment();
    attachment.change.changes = vec![learner(4, "")];
    let next = |configured| attachment.next(&configuration(&[1], &[]), id(configured));
    assert_eq!(next(5), Next::Again(id(5)));
    assert_eq!(next(7), Next::Leave);
}

/// Regression: the first attempt left learners, but the client was told that nothing had changed.
#[test]
fn an_error_after_an_interruption_is_an_unknown_outcome() {
    let mut attachment = attachment();
    let refused = RequestError::Rejected(Rejection::OwnStorageFull);
    let unknown = RequestError::Unknown;
    for (earlier, expected) in [(Some(unknown), unknown), (None, refused)] {
        attachment.error = earlier;
        attachment.note_failure(refused);
        assert_eq!(attachment.give_up(), AdminStep::Answer(Err(expected)));
    }
}

/// Regression: a second change of leader, minutes after the first, ended an attachment whose snapshot was being sent.
#[test]
fn the_wait_for_a_leader_restarts_after_progress() {
    let after = |span: Span| Time(0) + span;
    let mut attachment = attachment();
    let first = after(Span(1));
    assert_eq!(attachment.wait_for_leader(first, TIMEOUT), first + TIMEOUT);
    attachment.requested = after(Span(10));
    let soon = after(Span(20));
    assert_eq!(attachment.wait_for_leader(soon, TIMEOUT), first + TIMEOUT);
    let late = attachment.requested + TIMEOUT + TIMEOUT;
    assert_eq!(attachment.wait_for_leader(late, TIMEOUT), late + TIMEOUT);
}

/// Regression: the error claimed that the node had another store, and advised to remove it.
#[test]
fn a_voter_is_not_added_as_a_learner() {
    let add = |node| learner(node, "");
    let configuration = configuration(&[1, 2], &[3]);
    let found = |changes: &[MemberChange]| voter_for_learner(changes, &configuration);
    assert_eq!(found(&[add(3), add(2)]), Some(NodeId(2)));
    assert_eq!(found(&[add(3), add(4)]), None);
    let node = NodeId(2);
    let store = StorageId(9);
    let member = Member { node, store };
    let address = "".into();
    let other = MemberChange::AddLearner { member, address };
    assert_eq!(found(&[other]), None, "another store");
}
