//! Leadership transfer (dissertation §3.10).

use raft_core::{
    Body, Input, MemberChange, NodeId, Outcome, Rejection, RoleKind, Span, TransferRefusal,
};

use super::group::{Group, remove};
use super::subject::{Subject, append, id, session, vote_reply};

const SECOND: Span = Span(1_000_000_000);

fn refused(refusal: TransferRefusal) -> Option<Outcome> {
    Some(Outcome::Rejected(Rejection::Transfer(refusal)))
}

#[test]
fn a_transfer_to_a_named_voter_happens_at_once() {
    let mut group = Group::led(3);
    group.propose(1);
    let before = group.now;
    let request = group.transfer(1, Some(3));
    assert_eq!(group.leader(), Some(3));
    assert_eq!(group.now, before);
    assert!(matches!(
        group.outcome(request),
        Some(Outcome::Transferred(_))
    ));
}

#[test]
fn a_transfer_without_a_target_chooses_the_longest_log() {
    let mut group = Group::led(3);
    group.cut.insert(2);
    group.propose(1);
    group.cut.clear();
    let request = group.transfer(1, None);
    assert_eq!(group.leader(), Some(3));
    assert!(matches!(
        group.outcome(request),
        Some(Outcome::Transferred(_))
    ));
}

#[test]
fn a_follower_forwards_a_transfer_request_to_its_leader() {
    let mut group = Group::led(3);
    let request = group.transfer(2, Some(2));
    assert_eq!(group.leader(), Some(2));
    assert!(matches!(
        group.outcome(request),
        Some(Outcome::Transferred(_))
    ));
}

/// Otherwise the target's log would never be complete.
#[test]
fn nothing_is_appended_during_a_leadership_transfer() {
    let mut group = Group::led(3);
    group.lose = |envelope| matches!(envelope.body, Body::TimeoutNow { .. });
    let transfer = group.transfer(1, Some(2));
    let last = group.nodes[&1].status().last;
    let local = group.propose(1);
    let forwarded = group.propose(3);
    for request in [local, forwarded, transfer] {
        assert_eq!(group.outcome(request), None);
    }
    assert_eq!(group.nodes[&1].status().last, last);
}

/// An unsuccessful transfer delays writes by no more than an election timeout (S42).
#[test]
fn a_leader_resumes_with_a_new_entry_after_a_failed_transfer() {
    let mut group = Group::led(3);
    group.lose = |envelope| matches!(envelope.body, Body::TimeoutNow { .. });
    let before = group.nodes[&1].status().last;
    let request = group.transfer(1, Some(2));
    group.pass(Span(SECOND.0 / 2));
    assert_eq!(
        group.outcome(request),
        refused(TransferRefusal::TimedOut(NodeId(2)))
    );
    assert_eq!(group.leader(), Some(1));
    assert_eq!(
        group.nodes[&1].status().last,
        id(before.term.0, before.index.0 + 1)
    );
    let proposal = group.propose(1);
    assert!(matches!(
        group.outcome(proposal),
        Some(Outcome::Committed(_))
    ));
}

#[test]
fn a_lost_timeout_now_message_is_sent_again() {
    let mut group = Group::led(3);
    group.lose = |envelope| matches!(envelope.body, Body::TimeoutNow { .. });
    let request = group.transfer(1, Some(2));
    group.lose = |_| false;
    group.pass(Span(SECOND.0 / 10));
    assert_eq!(group.leader(), Some(2));
    assert!(matches!(
        group.outcome(request),
        Some(Outcome::Transferred(_))
    ));
}

/// The request names the last entry of the leader's log (S41).
#[test]
fn a_transfer_target_with_a_different_durable_log_does_not_campaign() {
    let mut subject = Subject::new(3);
    let order = |last| Body::TimeoutNow {
        last,
        round: raft_core::Round(0),
    };
    let term = subject.receive(2, 1, session(1), append(id(0, 0), 0, vec![]));
    subject.receive(2, 1, session(1), order(id(0, 0)));
    assert_eq!(
        subject.role(),
        RoleKind::Follower,
        "its disk does not have the term yet"
    );
    subject.persisted(&term);
    let entries = super::subject::log(&[(1, 1)]);
    let appended = subject.receive(2, 1, session(1), append(id(0, 0), 0, entries));
    subject.receive(2, 1, session(1), order(id(1, 1)));
    assert_eq!(
        subject.role(),
        RoleKind::Follower,
        "its disk does not have the entry yet"
    );
    subject.persisted(&appended);
    subject.receive(2, 1, session(1), order(id(1, 2)));
    assert_eq!(subject.role(), RoleKind::Follower, "it lacks an entry");
    subject.receive(2, 1, session(1), order(id(1, 1)));
    assert_eq!(subject.role(), RoleKind::Candidate);
    assert_eq!(subject.term(), 2);
}

#[test]
fn an_outdated_timeout_now_message_gets_a_stale_term_reply() {
    let mut subject = Subject::new(3);
    subject.receive(2, 3, session(3), append(id(0, 0), 0, vec![]));
    let late = subject.receive(
        3,
        2,
        session(2),
        Body::TimeoutNow {
            last: id(0, 0),
            round: raft_core::Round(0),
        },
    );
    assert_eq!(super::subject::bodies(&late), [Body::StaleTerm]);
    assert_eq!(subject.role(), RoleKind::Follower);
}

// Rule S34.
#[test]
fn only_other_voters_can_be_transfer_targets() {
    let mut group = Group::led(3);
    group.changes(1, &[MemberChange::Demote { node: NodeId(3) }]);
    let learner = group.transfer(1, Some(3));
    assert_eq!(
        group.outcome(learner),
        refused(TransferRefusal::NotAVoter(NodeId(3)))
    );
    let stranger = group.transfer(1, Some(9));
    assert_eq!(
        group.outcome(stranger),
        refused(TransferRefusal::NotAVoter(NodeId(9)))
    );
    let itself = group.transfer(1, Some(1));
    assert_eq!(
        group.outcome(itself),
        refused(TransferRefusal::LeadsAlready(NodeId(1)))
    );
}

/// A change appended before the transfer removes its target (S34).
#[test]
fn a_voter_being_removed_cannot_be_a_transfer_target() {
    let mut group = Group::led(3);
    // The followers get the probe, and not the configuration.
    group.lose = |envelope| matches!(envelope.body, Body::AppendEntries { previous, .. } if previous.index.0 > 1);
    let change = group.changes(1, &[remove(3)]);
    // In the joint configuration, node 3 is only an outgoing voter.
    let transfer = group.transfer(1, Some(3));
    assert_eq!(
        group.outcome(transfer),
        refused(TransferRefusal::NotAVoter(NodeId(3)))
    );
    group.lose = |_| false;
    group.pass(SECOND);
    assert!(matches!(group.outcome(change), Some(Outcome::Changed(_))));
}

#[test]
fn a_second_concurrent_transfer_is_refused() {
    let mut group = Group::led(3);
    group.lose = |envelope| matches!(envelope.body, Body::TimeoutNow { .. });
    group.transfer(1, Some(2));
    let second = group.transfer(1, Some(3));
    assert_eq!(group.outcome(second), refused(TransferRefusal::InProgress));
}

#[test]
fn a_step_down_request_transfers_leadership() {
    let mut group = Group::led(3);
    let request = group.step_down(2);
    assert!(matches!(
        group.outcome(request),
        Some(Outcome::Transferred(_))
    ));
    let leader = group.leader().unwrap();
    assert_ne!(leader, 1);
}

#[test]
fn a_leader_steps_down_on_request_even_without_a_successor() {
    let mut group = Group::led(3);
    group.lose = |envelope| matches!(envelope.body, Body::TimeoutNow { .. });
    let request = group.step_down(1);
    assert_eq!(group.outcome(request), None);
    group.pass(Span(SECOND.0 / 4));
    assert!(matches!(
        group.outcome(request),
        Some(Outcome::Transferred(_))
    ));
    assert_ne!(group.role(1), RoleKind::Leader);
}

#[test]
fn a_single_voter_cannot_transfer_leadership() {
    let mut group = Group::led(1);
    let request = group.transfer(1, None);
    assert_eq!(group.outcome(request), refused(TransferRefusal::NobodyElse));
    assert_eq!(group.leader(), Some(1));
}

/// Without a known leader, the request has no effect.
#[test]
fn a_transfer_without_a_leader_is_refused() {
    let mut subject = Subject::new(3);
    let request = raft_core::RequestId(1);
    let asked = subject.step(Input::TransferLeadership { request, to: None });
    assert_eq!(
        super::subject::outcomes(&asked),
        [(1, Outcome::Rejected(Rejection::NotLeader { leader: None }))]
    );
}

/// A peer that never replied may be dead; its vote may have gone to another candidate.
#[test]
fn a_leader_hands_over_only_to_voters_it_has_heard() {
    let mut subject = Subject::new(3);
    subject.elect();
    let request = raft_core::RequestId(1);
    let asked = subject.step(Input::TransferLeadership { request, to: None });
    let refused = Outcome::Rejected(Rejection::Transfer(TransferRefusal::NobodyElse));
    assert_eq!(super::subject::outcomes(&asked), [(1, refused)]);
}

/// Regression with two voters, where the leader's own vote is needed: a heartbeat was sent before the vote request
/// arrived, and there was no leader for an election timeout.
#[test]
fn a_leader_votes_for_its_transfer_target_despite_later_heartbeats() {
    for beats in 0..4 {
        let mut subject = Subject::new(2);
        subject.elect();
        subject.matched(2, 1);
        let begun = subject.settle(Input::TransferLeadership {
            request: raft_core::RequestId(1),
            to: Some(NodeId(2)),
        });
        let order = super::subject::bodies(&begun)
            .into_iter()
            .find_map(|body| match body {
                Body::TimeoutNow { last, round } => Some((last, round)),
                _ => None,
            });
        let (last, round) = order.unwrap();
        for _ in 0..beats {
            subject.time_out();
            assert_eq!(subject.role(), RoleKind::Leader);
        }
        let cause = raft_core::Cause::Transfer(raft_core::LeaderRound {
            leader: super::subject::member(1),
            term: raft_core::Term(1),
            round,
        });
        let asked = subject.envelope(2, 2, session(2), Body::RequestVote { last, cause });
        let said = subject.settle(Input::Receive(asked));
        assert_eq!(super::subject::bodies(&said), [vote_reply(true)]);
    }
}
