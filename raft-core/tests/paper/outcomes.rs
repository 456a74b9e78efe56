//! Every request ends in time, even if its node, its leader or their disks fail.

use raft_core::{
    Action, Body, Consistency, Control, ControlOutcome, DiskHealth, HaltReason, Index, Input,
    MemberChange, MembershipChange, NodeId, Options, Outcome, Rejection, RequestId, RoleKind,
    Round, Session, Span, StorageId, TransferRefusal,
};

use super::group::{Group, add_learner, add_voter, remove};
use super::subject::{
    Subject, append, bodies, halted, heartbeat, id, latest_round, log, member, outcomes, sent,
    session,
};

const SECOND: Span = Span(1_000_000_000);

/// Regression: a change that could not commit left its caller waiting for as long as the disks were full.
#[test]
fn an_uncommitted_membership_change_ends_unknown_after_the_request_timeout() {
    ends_unknown(remove(3), &[2]);
    ends_unknown(add_voter(4), &[]);
}

fn ends_unknown(change: MemberChange, confirming: &[u64]) {
    let mut subject = Subject::new(3);
    subject.elect();
    for peer in [2, 3] {
        subject.matched(peer, 1);
    }
    let begin = subject.now;
    let request = RequestId(7);
    let mut all = subject.settle(Input::ChangeMembership {
        request,
        change: MembershipChange::new([change]),
    });
    subject.confirm(confirming);
    while subject.now < begin + Span(10 * SECOND.0) && outcomes(&all).is_empty() {
        let ticked = subject.time_out();
        let round = latest_round(&ticked);
        all.extend(ticked);
        for peer in [2, 3] {
            let Some(round) = round else { continue };
            // Both peers reply, but their disks accept no writes.
            let body = Body::HeartbeatReply {
                round: Round(round),
                received: subject.last().index,
                matched: Index(1),
                promised: Span(0),
                disk: DiskHealth::Stalled,
            };
            all.extend(subject.receive(peer, 1, session(1), body));
        }
    }
    assert_eq!(outcomes(&all), [(7, Outcome::Unknown)]);
    assert_eq!(subject.now, begin + Options::default().request_timeout);
    assert_eq!(subject.role(), RoleKind::Leader);
    // The change itself continues; its caller receives no second outcome.
    let last = subject.last().index.0;
    let committed = subject.matched(2, last);
    assert_eq!(outcomes(&committed), []);
    assert_eq!(subject.node.status().pending_requests, 0);
}

/// Regression: after the forwarded request was lost, the caller waited 105 seconds.
#[test]
fn a_lost_control_request_is_sent_again() {
    let mut group = Group::led(3);
    group.add_outsider(4);
    group.lose = |envelope| matches!(envelope.body, Body::ForwardControl { .. });
    let request = group.changes(2, &[add_learner(4)]);
    assert_eq!(group.outcome(request), None);
    group.lose = |_| false;
    group.pass(Options::default().election_timeout);
    assert!(matches!(group.outcome(request), Some(Outcome::Changed(_))));
}

#[test]
fn a_lost_control_reply_is_sent_again() {
    let mut group = Group::led(3);
    group.lose = |envelope| matches!(envelope.body, Body::ForwardControlReply { .. });
    let request = group.changes(2, &[remove(3)]);
    assert_eq!(group.voters(1), [1, 2]);
    assert_eq!(group.outcome(request), None);
    group.lose = |_| false;
    group.pass(Options::default().election_timeout);
    assert!(matches!(group.outcome(request), Some(Outcome::Changed(_))));
    assert_eq!(group.voters(1), [1, 2], "the change was made once");
}

#[test]
fn lost_control_replies_are_sent_again_to_each_requester() {
    let mut group = Group::led(3);
    group.lose = |envelope| matches!(envelope.body, Body::ForwardControlReply { .. });
    let requests = [(2, 8), (3, 9)].map(|(node, to)| (group.transfer(node, Some(to)), to));
    group.lose = |_| false;
    group.pass(Options::default().election_timeout);
    for (request, to) in requests {
        let refusal = Rejection::Transfer(TransferRefusal::NotAVoter(NodeId(to)));
        assert_eq!(group.outcome(request), Some(Outcome::Rejected(refusal)));
    }
}

/// If no message ever arrives, the request ends after its timeout, like any other.
#[test]
fn a_control_request_that_never_arrives_ends_unknown() {
    let mut group = Group::led(3);
    group.lose = |envelope| matches!(envelope.body, Body::ForwardControl { .. });
    let requests = [
        group.changes(2, &[remove(3)]),
        group.transfer(2, Some(3)),
        group.step_down(2),
    ];
    let timeout = Options::default().request_timeout;
    group.pass(Span(timeout.0 - 1));
    assert!(
        requests
            .iter()
            .all(|request| group.outcome(*request).is_none())
    );
    group.pass(Span(1));
    for request in requests {
        assert_eq!(group.outcome(request), Some(Outcome::Unknown));
    }
    assert_eq!(group.leader(), Some(1));
}

/// The new voter replies but makes no progress for longer than the timeout of other requests.
#[test]
fn a_membership_change_may_take_longer_than_the_request_timeout() {
    let mut group = Group::led(3);
    group.add_outsider(4);
    group.lose = |envelope| {
        envelope.to.node == NodeId(4) && matches!(envelope.body, Body::AppendEntries { .. })
    };
    let requests = [1, 2].map(|node| group.changes(node, &[add_voter(4)]));
    let [local, _] = requests;
    group.pass(Span(8 * SECOND.0));
    assert_eq!(group.outcome(local), None);
    group.lose = |_| false;
    group.pass(SECOND);
    assert!(matches!(group.outcome(local), Some(Outcome::Changed(_))));

    let mut group = Group::led(3);
    group.add_outsider(4);
    group.lose = |envelope| {
        envelope.to.node == NodeId(4) && matches!(envelope.body, Body::AppendEntries { .. })
    };
    let forwarded = group.changes(2, &[add_voter(4)]);
    group.pass(Span(8 * SECOND.0));
    assert_eq!(group.outcome(forwarded), None);
    group.lose = |_| false;
    group.pass(SECOND);
    assert!(matches!(
        group.outcome(forwarded),
        Some(Outcome::Changed(_))
    ));
}

/// Returns a leader that has committed an entry of its term, and the session of a request to it.
fn asked_leader() -> (Subject, Session) {
    let mut subject = Subject::new(3);
    subject.elect();
    subject.matched(2, 1);
    let question = Session {
        counter: 7,
        ..session(1)
    };
    (subject, question)
}

/// A message duplicated by the network gets no second reply.
#[test]
fn a_duplicate_request_is_answered_only_if_marked_as_repeated() {
    let (mut subject, question) = asked_leader();
    let control = Control::ChangeMembership(MembershipChange::new([MemberChange::Remove {
        node: NodeId(3),
    }]));
    let ask = |subject: &mut Subject, session| {
        let control = control.clone();
        let question = subject.envelope(2, 1, session, forwarded(control));
        let said = subject.settle(Input::Receive(question));
        let answers = sent(&said).filter_map(|envelope| match envelope.body {
            Body::ControlUnderWay => Some("under way"),
            Body::ForwardControlReply { .. } if envelope.session == session => Some("outcome"),
            Body::ForwardControlReply { .. } => Some("outcome in another session"),
            _ => None,
        });
        answers.collect::<Vec<_>>()
    };
    let again = Session {
        added: Index(1),
        ..question
    };
    assert_eq!(ask(&mut subject, question), [""; 0]);
    assert_eq!(
        ask(&mut subject, question),
        [""; 0],
        "a duplicate from the network"
    );
    assert_eq!(ask(&mut subject, again), ["under way"]);
    subject.confirm(&[2]);
    subject.matched(2, 3);
    subject.matched(2, 4);
    assert_eq!(ask(&mut subject, question), [""; 0]);
    assert_eq!(ask(&mut subject, again), ["outcome"], "it is done");
}

fn forwarded(control: Control) -> Body {
    Body::ForwardControl { control }
}

/// Requests of two nodes may have the same number.
#[test]
fn a_repeated_request_is_answered_during_work_for_another_node() {
    let (mut subject, question) = asked_leader();
    let change = MembershipChange::new([remove(2)]);
    let change = forwarded(Control::ChangeMembership(change));
    subject.receive(3, 1, question, change);
    assert_eq!(subject.last(), id(1, 2), "the change is in progress");
    let to = Some(NodeId(9));
    let transfer = || forwarded(Control::TransferLeadership { to });
    let refusal = TransferRefusal::NotAVoter(NodeId(9));
    let outcome = ControlOutcome::TransferRefused(refusal);
    let refused = [Body::ForwardControlReply { outcome }];
    let again = Session {
        added: Index(1),
        ..question
    };
    for session in [question, again] {
        let said = subject.receive(2, 1, session, transfer());
        assert_eq!(bodies(&said), refused);
        assert_eq!(sent(&said).next().unwrap().session, session);
    }
}

/// The node that forwarded a read ends it.
#[test]
fn a_leader_answers_expired_forwarded_changes_but_not_expired_reads() {
    let mut subject = Subject::new(3);
    subject.elect();
    subject.matched(2, 1);
    let numbered = |counter| Session {
        counter,
        ..session(1)
    };
    let begin = subject.now;
    let change = MembershipChange::new([remove(3)]);
    let change = forwarded(Control::ChangeMembership(change));
    let asked = subject.receive(2, 1, numbered(7), change);
    subject.persisted(&asked);
    subject.confirm(&[2]);
    let consistency = Consistency::Linearizable;
    subject.receive(2, 1, numbered(8), Body::ForwardRead { consistency });
    let mut answers = Vec::new();
    while subject.now < begin + Options::default().request_timeout {
        let said = subject.time_out();
        answers.extend(sent(&said).filter_map(|envelope| match envelope.body {
            Body::ForwardControlReply { outcome } => Some((envelope.session.counter, outcome)),
            Body::ForwardReadReply { .. } => panic!("no majority has confirmed the read"),
            _ => None,
        }));
        // The peer is live, but has neither the change nor received a heartbeat.
        subject.matched(2, 1);
    }
    assert_eq!(answers, [(7, ControlOutcome::Unknown)]);
}

#[test]
fn a_progress_reply_extends_the_deadline_of_a_control_request() {
    let mut subject = Subject::new(3);
    let first = subject.envelope(2, 1, session(1), append(id(0, 0), 0, vec![]));
    subject.settle(Input::Receive(first));
    let begin = subject.now;
    let request = RequestId(1);
    let asked = subject.step(Input::StepDown { request });
    let question = sent(&asked).next().unwrap().session;
    let timeout = Options::default().request_timeout;
    subject.now = begin + Span(timeout.0 - 1);
    let told = subject.receive(2, 1, question, Body::ControlUnderWay);
    assert_eq!(outcomes(&told), []);
    subject.now = begin + timeout;
    assert_eq!(outcomes(&subject.step(Input::Tick)), []);
    subject.now = begin + Span(2 * timeout.0);
    assert_eq!(
        outcomes(&subject.step(Input::Tick)),
        [(1, Outcome::Unknown)]
    );
}

/// Returns a follower with a seed, and the session in which it has forwarded request 1.
fn seeded_follower(seed: u128) -> (Subject, Session) {
    let mut subject = Subject::with_seed(3, seed);
    let first = subject.envelope(2, 1, session(1), append(id(0, 0), 0, vec![]));
    subject.settle(Input::Receive(first));
    let request = RequestId(1);
    let asked = subject.step(Input::StepDown { request });
    let question = sent(&asked).next().unwrap().session;
    (subject, question)
}

#[test]
fn a_repeated_control_request_has_the_epoch_of_the_first() {
    let (mut subject, question) = seeded_follower(77);
    assert_ne!(question.added, Index(0));
    subject.now = subject.now + Span(Options::default().election_timeout.0 - 1);
    subject.receive(2, 1, session(1), heartbeat(0, 1));
    subject.now = subject.now + Span(1);
    let said = subject.step(Input::Tick);
    let is_control = |body: &Body| matches!(body, Body::ForwardControl { .. });
    let mut repeated = sent(&said).filter(|envelope| is_control(&envelope.body));
    let again = repeated.next().unwrap().session;
    assert_eq!(again, repeated_as(question));

    let outcome = ControlOutcome::Unknown;
    let told = subject.receive(2, 1, again, Body::ForwardControlReply { outcome });
    assert_eq!(outcomes(&told), [(1, Outcome::Unknown)]);
}

/// Regression: the leader put the outcome of the request before the rollback into the session of
/// the repetition.
#[test]
fn a_rolled_back_follower_gets_no_answer_to_an_earlier_control_request() {
    let (_, before) = seeded_follower(77);
    let (mut follower, after) = seeded_follower(78);
    assert_eq!(before.counter, after.counter);
    let to = Some(NodeId(9));
    let refused = Control::TransferLeadership { to };
    let in_progress = Control::ChangeMembership(MembershipChange::new([remove(3)]));
    for earlier in [refused, in_progress] {
        // The first message to arrive may be a repetition.
        for first in [before, repeated_as(before)] {
            let (mut leader, _) = asked_leader();
            leader.receive(2, 1, first, forwarded(earlier.clone()));
            let said = leader.receive(2, 1, repeated_as(after), forwarded(Control::StepDown));
            let reply = sent(&said).next().unwrap();
            assert_eq!(reply.session.added.0 & !3, before.added.0);
            let told = follower.receive(2, 1, reply.session, reply.body.clone());
            assert_eq!(outcomes(&told), []);
        }
    }
}

/// A follower of 0.1.2 repeats a request with the epoch 0.
#[test]
fn a_leader_answers_a_repetition_without_the_seed() {
    let (_, question) = seeded_follower(77);
    let (mut leader, _) = asked_leader();
    let to = Some(NodeId(9));
    leader.receive(
        2,
        1,
        question,
        forwarded(Control::TransferLeadership { to }),
    );
    let again = Session {
        added: Index(1),
        ..question
    };
    let said = leader.receive(2, 1, again, forwarded(Control::TransferLeadership { to }));
    assert_eq!(sent(&said).next().unwrap().session, repeated_as(question));
}

/// Returns the session of a request with the mark of a repetition.
fn repeated_as(first: Session) -> Session {
    Session {
        added: Index(first.added.0 | 1),
        ..first
    }
}

fn solo(request: u64, expect: u128, cluster: u128) -> Input {
    Input::Solo {
        request: RequestId(request),
        expect: raft_core::ClusterId(expect),
        cluster: raft_core::ClusterId(cluster),
        store: StorageId(900 + cluster),
        term_min: raft_core::Term(0),
    }
}

fn follower() -> Subject {
    let mut subject = Subject::new(3);
    let body = append(id(0, 0), 1, log(&[(1, 1)]));
    subject.settle(Input::Receive(subject.envelope(2, 1, session(1), body)));
    subject
}

/// Regression: an operator repeated the request while the disk was slow, and the first request never ended.
#[test]
fn each_of_two_solo_requests_has_its_outcome() {
    let mut subject = follower();
    let mut all = subject.step(solo(1, 1, 2));
    all.extend(subject.step(solo(2, 2, 3)));
    let mut last = subject.persisted(&all);
    while !last.is_empty() {
        all.extend(last.clone());
        last = subject.persisted(&last);
    }
    let told: Vec<u64> = outcomes(&all)
        .into_iter()
        .map(|(request, _)| request)
        .collect();
    assert_eq!(told, [1, 2]);
    assert_eq!(subject.node.status().pending_requests, 0);
}

/// The disk fails or is wiped before the new identity is durable.
#[test]
fn an_interrupted_solo_request_ends_unknown() {
    let store = StorageId(7);
    let reset = Input::Reset {
        request: RequestId(2),
        store,
    };
    for end in [Input::StorageFailed, reset] {
        let mut subject = follower();
        subject.step(solo(1, 1, 2));
        assert_eq!(outcomes(&subject.step(end))[0], (1, Outcome::Unknown));
    }
}

#[test]
fn a_reset_ends_unknown_if_the_disk_fails() {
    let mut subject = follower();
    let (request, store) = (RequestId(1), StorageId(7));
    let wiping = subject.step(Input::Reset { request, store });
    assert!(wiping.contains(&Action::Wipe { store }));
    let failed = subject.step(Input::StorageFailed);
    assert_eq!(outcomes(&failed), [(1, Outcome::Unknown)]);
    assert_eq!(halted(&failed), Some(HaltReason::StorageFailed));
}

/// All waiting requests are counted, and removed with their outcome.
#[test]
fn expired_requests_are_removed_completely() {
    let mut subject = follower();
    for request in 1..=3 {
        subject.propose(request);
    }
    subject.step(super::subject::read_of(RequestId(4)));
    subject.step(Input::StepDown {
        request: RequestId(5),
    });
    assert_eq!(subject.node.status().pending_requests, 5);
    let end = subject.now + Options::default().request_timeout;
    let mut ended = Vec::new();
    for round in 1.. {
        subject.now = end.min(subject.now + Options::default().heartbeat_interval);
        subject.receive(2, 1, session(1), heartbeat(1, round));
        ended.extend(outcomes(&subject.step(Input::Tick)));
        if subject.now == end {
            break;
        }
    }
    let mut told: Vec<u64> = ended.into_iter().map(|(request, _)| request).collect();
    told.sort_unstable();
    assert_eq!(told, [1, 2, 3, 4, 5]);
    assert_eq!(subject.node.status().pending_requests, 0);
    // A late reply has no effect.
    let answer = Body::ForwardReadReply {
        index: Some(Index(1)),
    };
    let said = subject.receive(2, 1, session(1), answer);
    assert_eq!((outcomes(&said), bodies(&said).len()), (vec![], 0));
    assert_eq!(subject.last(), id(1, 1));
    assert_eq!(subject.node.status().leader, Some(member(2)));
}
