//! Requests that arrive between two leaders wait for the next one (dissertation §3.10).

use raft_core::{
    Body, Bytes, Consistency, ForwardOutcome, Index, Input, NodeId, Options, Outcome, Rejection,
    RequestId, Span, Term,
};

use super::group::Group;
use super::subject::{
    Subject, append, bodies, heartbeat, id, lease_read_of, log, outcomes, proposals_session,
    read_of, sent, session,
};

const SECOND: Span = Span(1_000_000_000);
const TICK: Span = Span(SECOND.0 / 10);

fn is_committed(outcome: Option<Outcome>) -> bool {
    matches!(outcome, Some(Outcome::Committed(_)))
}

/// Returns a group whose leader transfers leadership to node 2, but whose request to take over is lost.
fn handing_over(options: Options) -> Group {
    let mut group = Group::led_with(3, options);
    group.lose = |envelope| matches!(envelope.body, Body::TimeoutNow { .. });
    group.transfer(1, Some(2));
    group
}

#[test]
fn requests_during_a_transfer_are_handled_by_the_next_leader() {
    let mut group = handing_over(Options::default());
    let proposals: Vec<u64> = (1..=3).map(|node| group.propose(node)).collect();
    for request in &proposals {
        assert_eq!(group.outcome(*request), None);
    }
    group.lose = |_| false;
    group.pass(TICK);
    assert_eq!(group.leader(), Some(2));
    for request in proposals {
        assert!(is_committed(group.outcome(request)));
    }
}

#[test]
fn requests_during_a_failed_transfer_are_handled_by_the_old_leader() {
    let mut group = handing_over(Options::default());
    let proposals: Vec<u64> = (1..=3).map(|node| group.propose(node)).collect();
    group.pass(SECOND);
    assert_eq!(group.leader(), Some(1));
    for request in proposals {
        assert!(is_committed(group.outcome(request)));
    }
}

/// Neither a heartbeat nor any reply of the new leader has arrived yet.
#[test]
fn requests_at_a_voter_wait_for_the_leader_it_voted_for() {
    let mut group = Group::led(3);
    group.lose = |envelope| {
        let first = matches!(
            envelope.body,
            Body::AppendEntries { .. } | Body::Heartbeat { .. }
        );
        first && envelope.term == Term(2)
    };
    group.transfer(1, Some(2));
    let proposal = group.propose(3);
    let read = RequestId(900);
    group.input(3, read_of(read));
    assert_eq!((group.outcome(proposal), group.outcome(900)), (None, None));
    group.lose = |_| false;
    group.pass(TICK);
    assert!(is_committed(group.outcome(proposal)));
    assert!(matches!(group.outcome(900), Some(Outcome::ReadReady(_))));
}

#[test]
fn pending_reads_at_a_former_leader_are_answered_by_the_next() {
    let mut group = Group::led(3);
    group.lose = |envelope| matches!(envelope.body, Body::HeartbeatReply { .. });
    group.input(1, read_of(RequestId(900)));
    assert_eq!(group.outcome(900), None);
    group.lose = |_| false;
    group.transfer(1, Some(2));
    group.pass(TICK);
    assert!(matches!(group.outcome(900), Some(Outcome::ReadReady(_))));
}

/// The caller can ask another node, which may know a leader.
#[test]
fn a_node_without_a_leader_refuses_waiting_and_later_requests() {
    let mut group = Group::led(3);
    group.cut.insert(3);
    let timeout = Options::default().election_timeout;
    while group.nodes[&3].status().leader.is_some() {
        group.pass(Span(timeout.0 / 20));
    }
    let waiting = group.propose(3);
    group.input(3, read_of(RequestId(900)));
    assert_eq!((group.outcome(waiting), group.outcome(900)), (None, None));
    group.pass(timeout);
    let refused = Some(Outcome::Rejected(Rejection::NotLeader { leader: None }));
    assert_eq!(group.outcome(waiting), refused);
    assert_eq!(group.outcome(900), refused);
    let later = group.propose(3);
    assert_eq!(group.outcome(later), refused);
}

#[test]
fn requests_waiting_for_a_leader_use_bounded_memory() {
    let options = Options {
        append_bytes_max: 4096,
        command_bytes_max: 4096,
        uncommitted_bytes_max: 4096,
        ..Options::default()
    };
    for node in [1, 3] {
        let mut group = handing_over(options);
        let requests: Vec<u64> = (0..400).map(|_| group.propose(node)).collect();
        let refused = Some(Outcome::Rejected(Rejection::Transferring));
        let waiting = requests.iter().filter(|r| group.outcome(**r).is_none());
        let waiting = waiting.count();
        assert!((1..64).contains(&waiting), "{waiting} wait");
        for request in &requests[waiting..] {
            assert_eq!(group.outcome(*request), refused, "the earliest ones wait");
        }
    }
}

/// Returns node 1 as a follower of node 2 in term 1 that has forwarded two messages to it.
fn forwarded() -> (Subject, Vec<raft_core::Session>) {
    let mut subject = Subject::new(3);
    subject.receive(2, 1, session(1), append(id(0, 0), 0, vec![]));
    let mut sessions = Vec::new();
    for request in [1, 2] {
        let said = subject.propose(request);
        sessions.extend(sent(&said).map(|envelope| envelope.session));
    }
    assert_eq!(sessions.len(), 2);
    (subject, sessions)
}

fn given_back() -> Body {
    Body::ForwardProposalsReply {
        outcomes: vec![ForwardOutcome::NotLeader],
    }
}

/// Returns the forwarded commands by message.
fn forwards(actions: &[raft_core::Action]) -> Vec<Vec<Bytes>> {
    let bodies = bodies(actions).into_iter();
    let commands = bodies.filter_map(|body| match body {
        Body::ForwardProposals { commands } => Some(commands),
        _ => None,
    });
    commands.collect()
}

#[test]
fn returned_proposals_go_to_the_next_leader_before_later_ones() {
    let (mut subject, sessions) = forwarded();
    let mut said = subject.receive(2, 1, sessions[0], given_back());
    said.extend(subject.propose(3));
    said.extend(subject.receive(2, 1, sessions[1], given_back()));
    assert_eq!(outcomes(&said), []);
    assert_eq!(
        forwards(&said),
        Vec::<Vec<Bytes>>::new(),
        "it has stepped down"
    );
    let said = subject.receive(3, 2, session(2), append(id(0, 0), 0, vec![]));
    let commands = forwards(&said).concat();
    let expected = [1, 2, 3].map(|request| Bytes::from(format!("command {request}")));
    assert_eq!(commands, expected);
}

/// The returned proposal would be appended after later ones.
#[test]
fn proposals_returned_after_the_next_leader_got_later_ones_are_refused() {
    let (mut subject, sessions) = forwarded();
    subject.receive(3, 2, session(2), append(id(0, 0), 0, vec![]));
    assert_eq!(forwards(&subject.propose(3)).len(), 1);
    let said = subject.receive(2, 2, sessions[0], given_back());
    let leader = Some(NodeId(3));
    let refused = Outcome::Rejected(Rejection::NotLeader { leader });
    assert_eq!(outcomes(&said), [(1, refused)]);
    assert_eq!(forwards(&said), Vec::<Vec<Bytes>>::new());
}

/// Returned proposals must keep their order.
#[test]
fn proposals_returned_out_of_order_are_refused() {
    let (mut subject, sessions) = forwarded();
    assert_eq!(
        outcomes(&subject.receive(2, 1, sessions[1], given_back())),
        []
    );
    let said = subject.receive(2, 1, sessions[0], given_back());
    assert!(matches!(
        outcomes(&said)[..],
        [(1, Outcome::Rejected(Rejection::NotLeader { .. }))]
    ));
}

/// If the sender is still leader, its next heartbeat says so, and the proposals go to it again.
#[test]
fn returned_proposals_are_sent_again_after_the_next_heartbeat() {
    let (mut subject, sessions) = forwarded();
    subject.receive(2, 1, sessions[0], given_back());
    subject.receive(2, 1, sessions[1], given_back());
    let said = subject.receive(2, 1, session(1), heartbeat(0, 1));
    assert_eq!(forwards(&said).concat().len(), 2);
}

/// Waiting does not extend the timeout of a request.
#[test]
fn repeatedly_returned_proposals_are_refused_after_their_timeout() {
    let options = Options {
        request_timeout: Options::default().election_timeout,
        ..Options::default()
    };
    let mut subject = Subject::with(3, options);
    let mut said = subject.receive(2, 1, session(1), append(id(0, 0), 0, vec![]));
    said.extend(subject.propose(1));
    let begun = subject.now;
    while outcomes(&said).is_empty() {
        assert!(subject.now <= begun + options.request_timeout);
        let asked = sent(&said).find(|e| matches!(e.body, Body::ForwardProposals { .. }));
        let asked = asked.unwrap().session;
        subject.receive(2, 1, asked, given_back());
        subject.now = subject.now + Span(options.heartbeat_interval.0);
        said = subject.step(Input::Tick);
        said.extend(subject.receive(2, 1, session(1), heartbeat(0, 1)));
    }
    assert!(matches!(
        outcomes(&said)[..],
        [(1, Outcome::Rejected(Rejection::NotLeader { .. }))]
    ));
}

#[test]
fn a_new_leader_appends_the_proposals_returned_to_it() {
    let (mut subject, sessions) = forwarded();
    for session in sessions {
        subject.receive(2, 1, session, given_back());
    }
    let before = subject.last().index;
    subject.elect();
    let appended = subject.last().index.0 - before.0;
    assert_eq!(appended, 3, "the first entry of its term, and two commands");
}

#[test]
fn a_halt_refuses_waiting_requests() {
    let (mut subject, sessions) = forwarded();
    subject.receive(2, 1, sessions[0], given_back());
    let said = subject.step(Input::StorageFailed);
    let refused = Outcome::Rejected(Rejection::Halted);
    assert!(outcomes(&said).contains(&(1, refused)));
    assert!(outcomes(&said).contains(&(2, Outcome::Unknown)));
}

/// A driver may pass in more input before it drains the node. A deadline in the past would make it call the node in a
/// loop.
#[test]
fn undrained_input_does_not_set_a_deadline_in_the_past() {
    let mut subject = Subject::new(3);
    subject.receive(2, 1, session(1), append(id(0, 0), 0, vec![]));
    let input = Input::Propose {
        request: RequestId(1),
        command: Bytes::from_static(b"x"),
    };
    // The same applies when the wait for another leader has just ended.
    let mut lost = subject.clone();
    lost.receive(3, 2, session(2), Body::StaleTerm);
    lost.now = lost.now + Options::default().election_timeout;
    for mut subject in [subject, lost] {
        let (at, input) = (subject.now, input.clone());
        subject.node.handle(raft_core::Event { at, input });
        assert!(subject.node.next_deadline().unwrap() > at);
    }
}

#[test]
fn the_number_of_messages_kept_during_a_transfer_is_limited() {
    let options = Options {
        requests_max: 2,
        ..Options::default()
    };
    let mut subject = Subject::with(3, options);
    subject.elect();
    subject.matched(2, 1);
    let (request, to) = (RequestId(1), Some(NodeId(2)));
    subject.step(Input::TransferLeadership { request, to });
    for counter in 1..=3 {
        let message = proposals_session(counter);
        let commands = vec![Bytes::from_static(b"x")];
        let said = subject.receive(3, 1, message, Body::ForwardProposals { commands });
        let refused = Body::ForwardProposalsReply {
            outcomes: vec![ForwardOutcome::Transferring],
        };
        let expected = if counter < 3 { vec![] } else { vec![refused] };
        assert_eq!(bodies(&said), expected);
    }
}

/// A leader returns the forwarded proposals it kept, once.
#[test]
fn a_deposed_leader_returns_the_proposals_it_kept() {
    let mut subject = Subject::new(3);
    subject.elect();
    subject.matched(2, 1);
    let transfer = RequestId(1);
    let to = Some(NodeId(2));
    subject.step(Input::TransferLeadership {
        request: transfer,
        to,
    });
    let counter = proposals_session(7);
    let commands = vec![Bytes::from_static(b"x"), Bytes::from_static(b"y")];
    let kept = subject.receive(3, 1, counter, Body::ForwardProposals { commands });
    assert_eq!(bodies(&kept), []);
    let said = subject.receive(2, 2, session(2), append(id(0, 0), 0, vec![]));
    let reply = Body::ForwardProposalsReply {
        outcomes: vec![ForwardOutcome::NotLeader; 2],
    };
    assert_eq!(
        bodies(&said).iter().filter(|body| **body == reply).count(),
        1
    );
    assert_eq!(subject.last().index, Index(1));
}

/// Returns node 1 as a follower of node 2 in term 1, with the term durable.
fn following() -> Subject {
    let mut subject = Subject::new(3);
    let first = subject.envelope(2, 1, session(1), append(id(0, 0), 0, vec![]));
    subject.settle(Input::Receive(first));
    subject
}

fn is_read(envelope: &raft_core::Envelope) -> bool {
    matches!(envelope.body, Body::ForwardRead { .. })
}

/// An append proves leadership like a heartbeat, and arrives much earlier under load.
#[test]
fn returned_requests_are_sent_again_after_the_next_append() {
    let next = || append(id(0, 0), 0, log(&[(1, 1)]));
    let mut subject = following();
    let asked = sent(&subject.propose(1)).next().unwrap().session;
    let said = subject.receive(2, 1, asked, given_back());
    assert_eq!(forwards(&said).len(), 0);
    let said = subject.receive(2, 1, session(1), next());
    assert_eq!(forwards(&said).len(), 1);

    let mut subject = following();
    let asked = subject.step(read_of(RequestId(1)));
    let asked = sent(&asked).next().unwrap().session;
    let said = subject.receive(2, 1, asked, Body::ForwardReadReply { index: None });
    assert!(!sent(&said).any(is_read));
    let said = subject.receive(2, 1, session(1), next());
    assert!(sent(&said).any(is_read));
}

/// The message was returned in an earlier term, and the same node is leader again.
#[test]
fn proposals_returned_from_an_earlier_term_are_sent_again_at_once() {
    let mut subject = following();
    let asked = sent(&subject.propose(1)).next().unwrap().session;
    subject.receive(2, 3, session(3), append(id(0, 0), 0, vec![]));
    let said = subject.receive(2, 3, asked, given_back());
    assert_eq!(forwards(&said).len(), 1);
}

#[test]
fn a_late_heartbeat_does_not_end_the_wait_for_a_leader() {
    let mut subject = following();
    subject.receive(3, 2, session(2), Body::StaleTerm);
    subject.receive(2, 1, session(1), heartbeat(0, 1));
    assert_eq!(outcomes(&subject.propose(1)), []);
    let said = subject.receive(3, 2, session(2), append(id(0, 0), 0, vec![]));
    assert_eq!(forwards(&said).len(), 1);
}

/// The caller can ask another node. The refusal must not wait until this node has something else to do.
#[test]
fn requests_wait_one_election_timeout_for_a_new_leader() {
    let request = RequestId(1);
    let command = Bytes::from_static(b"x");
    for input in [Input::Propose { request, command }, read_of(request)] {
        let mut subject = following();
        subject.receive(3, 2, session(2), Body::StaleTerm);
        let end = subject.now + Options::default().election_timeout;
        assert_eq!(outcomes(&subject.step(input)), []);
        let said = subject.time_out();
        assert_eq!(subject.now, end);
        let refused = Outcome::Rejected(Rejection::NotLeader { leader: None });
        assert_eq!(outcomes(&said), [(1, refused)]);
    }
}

/// The next leader has no lease yet.
#[test]
fn a_lease_read_that_waited_for_a_leader_needs_a_majority() {
    let mut subject = following();
    subject.receive(3, 2, session(2), Body::StaleTerm);
    assert_eq!(outcomes(&subject.step(lease_read_of(1))), []);
    let said = subject.receive(3, 2, session(2), append(id(0, 0), 0, vec![]));
    let consistency = Consistency::Linearizable;
    assert!(bodies(&said).contains(&Body::ForwardRead { consistency }));
}
