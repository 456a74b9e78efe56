//! Requests to the leader that are forwarded by another node. Each takes effect at most once, and the caller learns
//! only what is certain.

use raft_core::{
    Action, Body, Control, ControlOutcome, Input, Options, Outcome, Rejection, RequestId, RoleKind,
    Session, Term, TransferRefusal,
};

use super::group::Group;
use super::subject::{Subject, append, bodies, heartbeat, id, member, outcomes, sent, session};

/// Returns node 1 as a follower of node 2 in term 1 that has forwarded a leadership transfer, and the session of this
/// request.
fn asked() -> (Subject, Session) {
    let mut subject = Subject::new(3);
    let first = subject.envelope(2, 1, session(1), append(id(0, 0), 0, vec![]));
    subject.settle(Input::Receive(first));
    let request = RequestId(1);
    let said = subject.step(Input::TransferLeadership { request, to: None });
    let question = sent(&said).next().unwrap();
    assert_eq!(question.to, member(2));
    let session = question.session;
    (subject, session)
}

fn transferred() -> Body {
    Body::ForwardControlReply {
        outcome: ControlOutcome::Transferred(Term(2)),
    }
}

#[test]
fn heartbeats_do_not_invalidate_a_pending_control_reply() {
    let (mut subject, question) = asked();
    for round in 1..=3 {
        subject.receive(2, 1, session(1), heartbeat(0, round));
    }
    let answered = subject.receive(2, 1, question, transferred());
    assert_eq!(outcomes(&answered), [(1, Outcome::Transferred(Term(2)))]);
}

#[test]
fn a_control_reply_counts_only_from_the_asked_leader() {
    let (mut subject, question) = asked();
    let other_term = Session {
        term: Term(0),
        ..question
    };
    for (from, session) in [(3, question), (2, other_term)] {
        let refused = subject.receive(from, 1, session, transferred());
        assert_eq!(outcomes(&refused), []);
    }
    let answered = subject.receive(2, 1, question, transferred());
    assert_eq!(outcomes(&answered).len(), 1);
}

/// The answer of the earlier leader may still arrive, but not for long.
#[test]
fn control_requests_to_a_replaced_leader_expire_as_unknown() {
    let (mut subject, _) = asked();
    subject.receive(3, 2, session(2), append(id(0, 0), 0, vec![]));
    subject.now = subject.now + Options::default().election_timeout;
    let said = subject.step(Input::Tick);
    assert_eq!(outcomes(&said), [(1, Outcome::Unknown)]);
}

#[test]
fn a_control_request_keeps_its_deadline_if_its_leader_returns() {
    let (mut subject, question) = asked();
    subject.step(Input::Campaign);
    assert_eq!(subject.role(), RoleKind::PreCandidate);
    subject.receive(2, 1, session(1), heartbeat(0, 1));
    subject.now = subject.now + Options::default().election_timeout;
    assert_eq!(outcomes(&subject.step(Input::Tick)), []);
    let answered = subject.receive(2, 1, question, transferred());
    assert_eq!(outcomes(&answered).len(), 1);
}

#[test]
fn control_requests_at_a_halting_node_end_as_unknown() {
    let (mut subject, _) = asked();
    let halting = subject.step(Input::StorageFailed);
    assert_eq!(outcomes(&halting), [(1, Outcome::Unknown)]);
}

/// A leader recognizes repeated requests by their numbers, and remembers a limited number of them. Only pending requests
/// count towards its limit.
#[test]
fn answered_control_requests_do_not_count_towards_the_limit() {
    let options = Options {
        requests_max: 1,
        ..Options::default()
    };
    let mut group = Group::led_with(3, options);
    for _ in 0..200 {
        let request = group.transfer(2, Some(9));
        let refusal = Rejection::Transfer(TransferRefusal::NotAVoter(raft_core::NodeId(9)));
        assert_eq!(group.outcome(request), Some(Outcome::Rejected(refusal)));
    }
}

/// Sends the leader of term 1 a request from node 2 to step down.
fn step_down(subject: &mut Subject) -> Vec<Action> {
    let question = Session {
        counter: 7,
        ..session(1)
    };
    let control = Control::StepDown;
    subject.receive(2, 1, question, Body::ForwardControl { control })
}

/// An earlier boot of the node may have been leader and carried out the request. Any answer could be wrong.
#[test]
fn a_node_that_never_led_the_term_ignores_control_requests() {
    let mut subject = Subject::new(3);
    subject.receive(3, 1, session(1), append(id(0, 0), 0, vec![]));
    assert_eq!(bodies(&step_down(&mut subject)), []);
}

#[test]
fn a_former_leader_refuses_control_requests() {
    let mut subject = Subject::new(3);
    subject.elect();
    while subject.role() == RoleKind::Leader {
        subject.time_out();
    }
    assert_eq!(subject.term(), 1);
    let outcome = ControlOutcome::NotLeader;
    let said = bodies(&step_down(&mut subject));
    assert_eq!(said, [Body::ForwardControlReply { outcome }]);
}

/// Regression: with the shortest request timeout, a long membership change ended as unknown before
/// the follower had asked for its progress.
#[test]
fn a_control_request_is_repeated_well_before_its_deadline() {
    let timeout = Options::default().election_timeout;
    let options = Options {
        request_timeout: timeout,
        ..Options::default()
    };
    let mut subject = Subject::with(3, options);
    let first = subject.envelope(2, 1, session(1), append(id(0, 0), 0, vec![]));
    subject.settle(Input::Receive(first));
    let request = RequestId(1);
    subject.step(Input::TransferLeadership { request, to: None });

    subject.now = subject.now + raft_core::Span(timeout.0 / 2);
    let said = bodies(&subject.step(Input::Tick));
    assert!(
        matches!(said[..], [Body::ForwardControl { .. }]),
        "{said:?}"
    );
}
