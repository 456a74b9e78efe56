//! Linearizable reads (dissertation §6.4).

use raft_core::{
    Action, Body, Consistency, Entry, HardState, Index, Input, MemberChange, NodeId, Options,
    Outcome, Payload, Rejection, RequestId, RoleKind, Session, Span, Term,
};

use super::group::{Group, add_learner, remove};
use super::subject::{
    Subject, append, bodies, heartbeat, id, log, member, outcomes, read_of, round_of, sent, session,
};

fn read(subject: &mut Subject, request: u64) -> Vec<Action> {
    subject.settle(read_of(RequestId(request)))
}

// Rule S37; bug R04.
#[test]
fn a_leader_answers_no_read_before_its_first_commit() {
    let state = HardState {
        term: Term(1),
        ..HardState::default()
    };
    let mut subject = Subject::restored(3, state, log(&[(1, 1)]));
    subject.elect();
    let round = round_of(&read(&mut subject, 1));
    let confirmed = subject.heartbeat_reply(2, round, 1);
    assert_eq!(outcomes(&confirmed), []);
    let committed = subject.matched(2, 2);
    assert_eq!(outcomes(&committed), [(1, Outcome::ReadReady(Index(2)))]);
}

// Rule S38; bug R02.
#[test]
fn a_heartbeat_round_before_a_read_does_not_confirm_it() {
    let mut subject = Subject::new(3);
    subject.elect();
    subject.matched(2, 1);
    let earlier = round_of(&subject.time_out());
    let own = round_of(&read(&mut subject, 1));
    assert!(own > earlier);
    assert_eq!(outcomes(&subject.heartbeat_reply(2, earlier, 1)), []);
    let ready = subject.heartbeat_reply(2, own, 1);
    assert_eq!(outcomes(&ready), [(1, Outcome::ReadReady(Index(1)))]);
}

/// Gives a leader the request of a member in a term. Returns the index of an immediate reply.
fn forward(subject: &mut Subject, from: u64, term: u64) -> Option<u64> {
    let consistency = Consistency::Linearizable;
    let said = subject.receive(from, term, session(term), Body::ForwardRead { consistency });
    bodies(&said).into_iter().find_map(|body| {
        let Body::ForwardReadReply { index } = body else {
            return None;
        };
        Some(index?.0)
    })
}

// Rule S38; bug R27.
#[test]
fn a_forwarded_read_needs_no_round_if_its_sender_is_a_majority_with_the_leader() {
    for (voters, expected) in [(2, Some(1)), (3, Some(1)), (4, None), (5, None)] {
        let mut subject = Subject::new(voters);
        subject.elect();
        for peer in 2..=voters {
            subject.matched(peer, 1);
        }
        assert_eq!(forward(&mut subject, 2, 1), expected, "{voters} voters");
    }
}

// Rule S37; bug R26.
#[test]
fn a_forwarded_read_waits_for_the_first_commit_and_needs_the_current_term() {
    let state = HardState {
        term: Term(1),
        ..HardState::default()
    };
    let mut subject = Subject::restored(3, state, log(&[(1, 1)]));
    subject.elect();
    assert_eq!(forward(&mut subject, 2, 2), None);
    subject.matched(2, 2);
    assert_eq!(forward(&mut subject, 2, 1), None);
    assert_eq!(forward(&mut subject, 2, 2), Some(2));
}

/// The request may be older than an election that the leader has missed.
// Rule S38.
#[test]
fn a_forwarded_read_confirms_no_other_read_and_gives_no_lease() {
    let options = Options {
        lease_promise: Options::default().election_timeout,
        ..Options::default()
    };
    let mut subject = Subject::with(3, options);
    subject.elect();
    subject.matched(2, 1);
    read(&mut subject, 1);
    let age = subject.node.staleness(subject.now);
    let consistency = Consistency::Linearizable;
    let said = subject.receive(2, 1, session(1), Body::ForwardRead { consistency });
    assert_eq!(outcomes(&said), []);
    let said = subject.settle(Input::Read {
        request: RequestId(2),
        consistency: Consistency::Lease,
    });
    assert_eq!(outcomes(&said), []);
    assert_eq!(subject.node.staleness(subject.now), age);
}

/// Returns whether a read at a node needs a round of heartbeats.
fn needs_round(group: &mut Group, node: u64) -> bool {
    group.sent.clear();
    group.input(node, read_of(RequestId(1_000 + node)));
    group.was_sent(|body| matches!(body, Body::Heartbeat { .. })) > 0
}

// Rule S38.
#[test]
fn a_read_at_a_learner_needs_a_round() {
    let mut group = Group::led(3);
    group.add_outsider(4);
    group.changes(1, &[add_learner(4)]);
    group.pass(Span::from_millis(1_000));
    assert_eq!(group.learners(4), [4]);
    assert!(needs_round(&mut group, 4));
    assert!(!needs_round(&mut group, 2));
}

// Rule S38.
#[test]
fn in_a_joint_configuration_the_sender_must_be_a_majority_with_the_leader_in_both_sets() {
    let mut group = Group::led(3);
    group.add_outsider(4);
    group.changes(1, &[add_learner(4)]);
    // No follower gets the joint configuration of the voters 1, 2, 3 and 1, 2, 4.
    group.lose = |envelope| {
        let is_configuration = |entry: &Entry| matches!(entry.payload, Payload::Configuration(_));
        matches!(&envelope.body, Body::AppendEntries { entries, .. } if entries.iter().any(is_configuration))
    };
    group.changes(1, &[MemberChange::Promote { node: NodeId(4) }, remove(3)]);
    assert!(group.configuration(1).is_joint());
    assert!(needs_round(&mut group, 3));
    assert!(needs_round(&mut group, 4));
    assert!(!needs_round(&mut group, 2));
}

#[test]
fn reads_received_together_share_a_heartbeat_round() {
    let mut subject = Subject::new(3);
    subject.elect();
    subject.matched(2, 1);
    for request in 1..=10 {
        let at = subject.now;
        let request = RequestId(request);
        let input = read_of(request);
        subject.node.handle(raft_core::Event { at, input });
    }
    let mut actions = Vec::new();
    subject.node.drain(&mut actions);
    let beats = bodies(&actions);
    assert_eq!(beats.len(), 2, "one to each peer: {beats:?}");
    let ready = subject.heartbeat_reply(2, round_of(&actions), 1);
    assert_eq!(outcomes(&ready).len(), 10);
}

// Bug R01.
#[test]
fn a_leader_without_a_majority_rejects_reads_after_stepping_down() {
    let mut subject = Subject::new(3);
    subject.elect();
    subject.matched(2, 1);
    let asked = read(&mut subject, 1);
    assert_eq!(outcomes(&asked), []);
    let mut said = Vec::new();
    while subject.role() == RoleKind::Leader {
        said.extend(outcomes(&subject.time_out()));
    }
    // Nothing is returned yet, because another leader could confirm the read.
    assert_eq!(said, []);
    said.extend(outcomes(&subject.time_out()));
    assert_eq!(said.len(), 1);
    assert!(matches!(
        said[0].1,
        Outcome::Rejected(Rejection::NotLeader { .. })
    ));
}

#[test]
fn a_follower_forwards_a_read_again_to_a_new_leader() {
    let mut subject = Subject::new(3);
    subject.receive(2, 1, session(1), append(id(0, 0), 0, vec![]));
    let asked = read(&mut subject, 1);
    assert!(matches!(bodies(&asked)[..], [Body::ForwardRead { .. }]));
    let again = subject.receive(3, 2, session(2), append(id(0, 0), 0, vec![]));
    let question = sent(&again)
        .find(|e| matches!(e.body, Body::ForwardRead { .. }))
        .unwrap();
    assert_eq!((question.to, question.session.term), (member(3), Term(2)));
    let index = Some(Index(4));
    let (term, session) = (2, question.session);
    let answered = subject.receive(3, term, session, Body::ForwardReadReply { index });
    assert_eq!(outcomes(&answered), [(1, Outcome::ReadReady(Index(4)))]);
}

/// Counters must not repeat after a restart (R03).
#[test]
fn a_read_reply_to_an_earlier_boot_is_refused() {
    let mut subject = Subject::new(3);
    subject.receive(2, 1, session(1), append(id(0, 0), 0, vec![]));
    let asked = read(&mut subject, 1);
    let question = sent(&asked).next().unwrap().session;
    assert!(
        question.counter > 1 << 32,
        "counters include the boot: {question:?}"
    );
    let mut late = question;
    late.counter = 1;
    let index = Some(Index(0));
    let answered = subject.receive(2, 1, late, Body::ForwardReadReply { index });
    assert_eq!(outcomes(&answered), []);
}

#[test]
fn an_unanswered_read_ends_after_the_request_timeout() {
    let mut subject = Subject::new(3);
    subject.receive(2, 1, session(1), append(id(0, 0), 0, vec![]));
    read(&mut subject, 1);
    subject.now = subject.now + Span::from_millis(6_000);
    let said = subject.step(Input::Tick);
    assert_eq!(
        outcomes(&said),
        [(1, Outcome::Rejected(Rejection::NoQuorum))]
    );
}

/// Regression: a read that was lost on the way to a healthy leader got no answer for 5 s.
#[test]
fn reads_without_an_answer_are_asked_again_and_the_first_reply_counts() {
    let mut subject = Subject::new(3);
    subject.receive(2, 1, session(1), append(id(0, 0), 0, vec![]));
    let mut asked: Vec<Session> = Vec::new();
    let ask = |said: &[Action]| -> Vec<Session> {
        let reads = sent(said).filter(|e| matches!(e.body, Body::ForwardRead { .. }));
        reads.map(|envelope| envelope.session).collect()
    };
    asked.extend(ask(&read(&mut subject, 1)));
    asked.extend(ask(&read(&mut subject, 2)));
    let half = Span(Options::default().election_timeout.0 / 2);
    for (repeated, waited) in [0, 0, 0, 1, 0, 1].into_iter().zip(1..) {
        subject.now = subject.now + half;
        let mut said = subject.receive(2, 1, session(1), heartbeat(0, waited));
        said.extend(subject.step(Input::Tick));
        let again = ask(&said);
        assert_eq!(again.len(), repeated, "after {waited} halves");
        asked.extend(again);
    }
    let mut reply = |place: usize, index| {
        let index = Some(Index(index));
        let said = subject.receive(2, 1, asked[place], Body::ForwardReadReply { index });
        outcomes(&said)
    };
    assert_eq!(reply(1, 0), [(2, Outcome::ReadReady(Index(0)))]);
    assert_eq!(reply(3, 0), [(1, Outcome::ReadReady(Index(0)))]);
    assert_eq!(reply(0, 0), [], "it has its answer");
    assert_eq!(asked.len(), 4);
}

#[test]
fn a_lost_read_request_is_sent_again_soon_after_the_next_heartbeat() {
    let mut subject = Subject::new(3);
    subject.receive(2, 1, session(1), append(id(0, 0), 0, vec![]));
    read(&mut subject, 1);
    let heard = |subject: &mut Subject, round| {
        subject.now = subject.now + Options::default().heartbeat_interval;
        let mut said = subject.receive(2, 1, session(1), heartbeat(0, round));
        said.extend(subject.step(Input::Tick));
        let asked = sent(&said).filter(|e| matches!(e.body, Body::ForwardRead { .. }));
        asked.count()
    };
    assert_eq!(heard(&mut subject, 1), 0);
    subject.step(Input::PeerUnreachable { peer: member(2) });
    assert_eq!(heard(&mut subject, 2), 1);
    assert_eq!(heard(&mut subject, 3), 0, "once");
}

/// Regression: after two election timeouts, a read in flight was queued again, and refused because there was no leader.
#[test]
fn a_read_in_flight_survives_a_long_time_without_a_leader() {
    let mut subject = Subject::new(3);
    subject.receive(2, 1, session(1), append(id(0, 0), 0, vec![]));
    read(&mut subject, 1);
    let step = Span(Options::default().election_timeout.0 / 4);
    for _ in 0..16 {
        subject.now = subject.now + step;
        assert_eq!(outcomes(&subject.step(Input::Tick)), []);
    }
    let term = subject.term() + 1;
    let found = subject.receive(3, term, session(term), append(id(0, 0), 0, vec![]));
    let asked = sent(&found).find(|e| matches!(e.body, Body::ForwardRead { .. }));
    let (index, asked) = (Some(Index(0)), asked.expect("the read is repeated").session);
    let answered = subject.receive(3, term, asked, Body::ForwardReadReply { index });
    assert_eq!(outcomes(&answered), [(1, Outcome::ReadReady(Index(0)))]);
}

#[test]
fn heartbeats_do_not_invalidate_a_pending_read_reply() {
    let mut subject = Subject::new(3);
    subject.receive(2, 1, session(1), append(id(0, 0), 0, vec![]));
    let asked = read(&mut subject, 1);
    let question = sent(&asked).next().unwrap().session;
    for round in 1..=3 {
        subject.receive(2, 1, session(1), heartbeat(0, round));
    }
    let index = Some(Index(0));
    let answered = subject.receive(2, 1, question, Body::ForwardReadReply { index });
    assert_eq!(outcomes(&answered), [(1, Outcome::ReadReady(Index(0)))]);
}

#[test]
fn the_number_of_forwarded_reads_at_a_leader_is_limited() {
    let options = Options {
        requests_max: 2,
        ..Options::default()
    };
    let mut subject = Subject::with(5, options);
    subject.elect();
    subject.matched(2, 1);
    subject.matched(3, 1);
    for counter in 1..=3 {
        let question = Session {
            counter,
            ..session(1)
        };
        let consistency = Consistency::Linearizable;
        let said = subject.receive(3, 1, question, Body::ForwardRead { consistency });
        let refused = bodies(&said).contains(&Body::ForwardReadReply { index: None });
        assert_eq!(refused, counter == 3);
    }
}

/// A driver may pass in a heartbeat before it drains the node, and a heartbeat makes the node drop unused state.
#[test]
fn a_read_received_together_with_a_heartbeat_is_forwarded() {
    let mut subject = Subject::new(3);
    subject.receive(2, 1, session(1), append(id(0, 0), 0, vec![]));
    let beat = subject.envelope(2, 1, session(1), heartbeat(0, 1));
    let at = subject.now;
    for input in [read_of(RequestId(1)), Input::Receive(beat)] {
        subject.node.handle(raft_core::Event { at, input });
    }
    let mut actions = Vec::new();
    subject.node.drain(&mut actions);
    let consistency = Consistency::Linearizable;
    assert!(bodies(&actions).contains(&Body::ForwardRead { consistency }));
}
