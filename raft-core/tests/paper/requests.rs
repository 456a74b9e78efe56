//! Every request has exactly one outcome (P3).

use raft_core::{
    Action, Body, Bytes, Entry, ForwardOutcome, HaltReason, Index, Input, Options, Outcome,
    Payload, Quota, Rejection, RequestId, Session, Span, Term,
};

use super::subject::{
    Subject, append, bodies, halted, id, log, member, outcomes, proposals_session, read_of, sent,
    session,
};

fn following(leader: u64) -> Subject {
    let mut subject = Subject::new(3);
    subject.settle(Input::Receive(subject.envelope(
        leader,
        1,
        session(1),
        append(id(0, 0), 0, vec![]),
    )));
    subject
}

fn forwarded(actions: &[Action]) -> Option<(Session, usize)> {
    sent(actions).find_map(|envelope| match &envelope.body {
        Body::ForwardProposals { commands } => Some((envelope.session, commands.len())),
        _ => None,
    })
}

#[test]
fn a_committed_proposal_reports_its_entry() {
    let mut subject = Subject::new(3);
    subject.elect();
    subject.propose(1);
    let committed = subject.matched(2, 2);
    assert_eq!(outcomes(&committed), [(1, Outcome::Committed(id(1, 2)))]);
}

/// A truncated entry may still be committed, if a third node has it.
#[test]
fn a_truncated_proposal_is_superseded_only_by_a_committed_entry() {
    let mut subject = Subject::new(3);
    subject.elect();
    subject.propose(1);
    let truncated = subject.receive(2, 2, session(2), append(id(0, 0), 0, log(&[(2, 1)])));
    assert_eq!(outcomes(&truncated), []);
    let committed = subject.receive(2, 2, session(2), append(id(2, 1), 2, log(&[(2, 2)])));
    assert_eq!(outcomes(&committed), [(1, Outcome::Superseded(id(1, 2)))]);
}

#[test]
fn a_proposal_committed_by_a_later_leader_is_reported_committed() {
    let mut subject = Subject::new(3);
    subject.elect();
    subject.propose(1);
    // The leader of term 3 has the entry and commits it with one of its own.
    subject.receive(2, 2, session(2), append(id(0, 0), 0, log(&[(2, 1)])));
    let entries = log(&[(1, 1), (1, 2), (3, 3)]);
    let revived = subject.receive(3, 3, session(3), append(id(0, 0), 3, entries));
    assert_eq!(outcomes(&revived), [(1, Outcome::Committed(id(1, 2)))]);
}

#[test]
fn a_proposal_without_a_majority_ends_unknown() {
    let mut subject = Subject::new(3);
    subject.elect();
    subject.propose(1);
    subject.now = subject.now + Span::from_millis(6_000);
    let said = subject.step(Input::Tick);
    assert_eq!(outcomes(&said), [(1, Outcome::Unknown)]);
}

#[test]
fn proposals_received_together_are_forwarded_in_one_message() {
    let mut subject = following(2);
    for request in 1..=3 {
        let at = subject.now;
        let (request, command) = (RequestId(request), Bytes::from_static(b"x"));
        let input = Input::Propose { request, command };
        subject.node.handle(raft_core::Event { at, input });
    }
    let mut actions = Vec::new();
    subject.node.drain(&mut actions);
    let (session, count) = forwarded(&actions).unwrap();
    assert_eq!(count, 3);
    let outcomes_sent = vec![
        ForwardOutcome::Appended(Index(5)),
        ForwardOutcome::Busy,
        ForwardOutcome::Appended(Index(6)),
    ];
    let body = Body::ForwardProposalsReply {
        outcomes: outcomes_sent,
    };
    let answered = subject.receive(2, 1, session, body);
    let busy = Outcome::Rejected(Rejection::Busy(Quota::Leader));
    assert_eq!(outcomes(&answered), [(2, busy)]);
    let entries = log(&[(1, 1), (1, 2), (1, 3), (1, 4), (1, 5), (1, 6)]);
    let committed = subject.receive(2, 1, session_1(), append(id(0, 0), 6, entries));
    let expected = [
        (1, Outcome::Committed(id(1, 5))),
        (3, Outcome::Committed(id(1, 6))),
    ];
    assert_eq!(outcomes(&committed), expected);
}

fn session_1() -> Session {
    session(1)
}

#[test]
fn a_forwarded_proposal_without_a_reply_ends_unknown() {
    let mut subject = following(2);
    subject.propose(1);
    subject.now = subject.now + Span::from_millis(6_000);
    let said = subject.step(Input::Tick);
    assert_eq!(outcomes(&said), [(1, Outcome::Unknown)]);
}

/// A forwarded proposal is never forwarded again, which prevents loops and makes a rejection final.
#[test]
fn a_forwarded_proposal_is_appended_once_and_never_forwarded_again() {
    let mut subject = Subject::new(3);
    subject.elect();
    let session = proposals_session(7);
    let body = || Body::ForwardProposals {
        commands: vec![Bytes::from_static(b"x")],
    };
    let answered = subject.receive(2, 1, session, body());
    let appended = vec![ForwardOutcome::Appended(Index(2))];
    let reply = Body::ForwardProposalsReply { outcomes: appended };
    assert!(bodies(&answered).contains(&reply));
    let repeated = subject.receive(2, 1, session, body());
    assert_eq!(
        bodies(&repeated),
        [],
        "a repetition has no effect and no reply"
    );
    assert_eq!(subject.last(), id(1, 2));
    // In the term of another leader, new proposals are refused. Those appended before are not.
    subject.receive(3, 2, session_2(), append(id(0, 0), 0, vec![]));
    assert_eq!(bodies(&subject.receive(2, 2, session, body())), []);
    let fresh = Session {
        counter: 8,
        ..session
    };
    let refused = subject.receive(2, 2, fresh, body());
    let refusal = Body::ForwardProposalsReply {
        outcomes: vec![ForwardOutcome::NotLeader],
    };
    assert_eq!(bodies(&refused), [refusal]);
}

fn session_2() -> Session {
    session(2)
}

/// An earlier boot may have been leader in that term and appended the proposal.
#[test]
fn a_proposal_for_a_term_this_boot_never_led_is_ignored() {
    let mut subject = following(2);
    let commands = vec![Bytes::from_static(b"x")];
    let asked = subject.receive(
        3,
        1,
        proposals_session(0),
        Body::ForwardProposals { commands },
    );
    assert_eq!(bodies(&asked), []);
}

/// Releases before the last one forward their proposals in no sequence.
#[test]
fn a_proposal_of_an_outdated_follower_is_refused_with_an_alert() {
    let mut subject = Subject::new(3);
    subject.elect();
    let commands = vec![Bytes::from_static(b"x")];
    let said = subject.receive(2, 1, session(1), Body::ForwardProposals { commands });
    let alert = raft_core::Alert::Refused {
        from: member(2),
        refusal: raft_core::Refusal::Outdated,
    };
    assert!(alert.to_string().ends_with("to 0.1.2 first"), "{alert}");
    assert_eq!(said, [Action::Alert(alert)]);
    assert_eq!(subject.last(), id(1, 1));
}

/// Regression: the largest counter overflowed the window.
#[test]
fn no_message_counter_makes_a_leader_panic() {
    let mut subject = Subject::new(3);
    subject.elect();
    for counter in [u64::MAX, 0, 1 << 63, 127, 128, 129, u64::MAX] {
        let session = proposals_session(counter);
        let commands = vec![Bytes::from_static(b"x")];
        subject.receive(2, 1, session, Body::ForwardProposals { commands });
    }
}

#[test]
fn a_proposal_without_a_leader_is_rejected_at_once() {
    let mut subject = Subject::new(3);
    let said = subject.propose(1);
    let expected = Outcome::Rejected(Rejection::NotLeader { leader: None });
    assert_eq!(outcomes(&said), [(1, expected)]);
}

#[test]
fn a_rejection_of_a_large_command_reports_the_limit() {
    for (limit, expected) in [
        (8, Rejection::TooLarge { bytes: 9, limit: 8 }),
        (9, Rejection::NotLeader { leader: None }),
    ] {
        let options = Options {
            command_bytes_max: limit,
            ..Options::default()
        };
        let said = Subject::with(1, options).propose(1);
        assert_eq!(outcomes(&said), [(1, Outcome::Rejected(expected))]);
    }
}

#[test]
fn requests_beyond_the_maximum_are_rejected() {
    let options = Options {
        requests_max: 3,
        ..Options::default()
    };
    let mut subject = Subject::with_options(3, raft_core::HardState::default(), vec![], options);
    subject.elect();
    for request in 1..=3 {
        assert_eq!(outcomes(&subject.propose(request)), []);
    }
    let busy = Outcome::Rejected(Rejection::Busy(Quota::Requests));
    assert_eq!(outcomes(&subject.propose(4)), [(4, busy)]);
    assert_eq!(outcomes(&subject.matched(2, 4)).len(), 3);
    assert_eq!(outcomes(&subject.propose(5)), []);
}

#[test]
fn a_halt_resolves_every_request_first() {
    let mut subject = Subject::new(3);
    subject.elect();
    subject.propose(1);
    let request = RequestId(2);
    subject.step(read_of(request));
    let halting = subject.step(Input::StorageFailed);
    assert_eq!(halted(&halting), Some(HaltReason::StorageFailed));
    assert_eq!(outcomes(&halting).len(), 2);
    assert!(matches!(halting.last(), Some(Action::Halt(_))));
    let after = subject.propose(3);
    assert_eq!(
        outcomes(&after),
        [(3, Outcome::Rejected(Rejection::Halted))]
    );
    assert_eq!(subject.node.status().term, Term(1));
}

/// The reply may still arrive, but not for long, so the caller need not wait for the request timeout.
#[test]
fn a_lost_proposal_ends_unknown_within_an_election_timeout() {
    let mut subject = following(2);
    subject.propose(1);
    subject.step(Input::PeerUnreachable { peer: member(3) });
    subject.step(Input::PeerUnreachable { peer: member(2) });
    assert!(
        subject.node.next_deadline() <= Some(subject.now + Options::default().election_timeout)
    );
    subject.now = subject.now + Options::default().election_timeout;
    let said = subject.step(Input::Tick);
    assert_eq!(outcomes(&said), [(1, Outcome::Unknown)]);
}

/// Requests must time out even if the node has nothing else to do.
#[test]
fn all_forwarded_requests_end_after_their_timeout() {
    let request = RequestId(1);
    let command = Bytes::from_static(b"x");
    let no_quorum = Outcome::Rejected(Rejection::NoQuorum);
    for (input, expected) in [
        (Input::Propose { request, command }, Outcome::Unknown),
        (Input::StepDown { request }, Outcome::Unknown),
        (read_of(request), no_quorum),
    ] {
        let options = Options {
            request_timeout: Options::default().election_timeout,
            ..Options::default()
        };
        let mut subject = Subject::with(3, options);
        let first = subject.envelope(2, 1, session(1), append(id(0, 0), 0, vec![]));
        subject.settle(Input::Receive(first));
        let end = subject.now + options.request_timeout;
        assert_eq!(outcomes(&subject.step(input)), []);
        // Earlier deadlines only check whether the leader has answered.
        let mut said = subject.time_out();
        while subject.now < end {
            assert_eq!(outcomes(&said), []);
            said = subject.time_out();
        }
        assert_eq!(subject.now, end);
        assert_eq!(outcomes(&said), [(1, expected)]);
    }
}

#[test]
fn a_halted_node_refuses_requests_without_invariant_checks() {
    let options = Options {
        check_invariants: false,
        ..Options::default()
    };
    let mut subject = Subject::with(3, options);
    subject.step(Input::StorageFailed);
    let refused = Outcome::Rejected(Rejection::Halted);
    assert_eq!(outcomes(&subject.propose(1)), [(1, refused)]);
}

// Rule S56.
#[test]
fn uncommitted_entries_may_fill_the_quota_exactly() {
    let entry = Entry {
        id: id(1, 2),
        payload: Payload::Command(Bytes::from_static(b"command 1")),
    };
    let options = Options {
        uncommitted_bytes_max: 2 * entry.memory_bytes(),
        ..Options::default()
    };
    let mut subject = Subject::with(3, options);
    subject.elect();
    assert_eq!(outcomes(&subject.propose(1)), []);
    assert_eq!(outcomes(&subject.propose(2)), []);
    let busy = Outcome::Rejected(Rejection::Busy(Quota::UncommittedBytes));
    assert_eq!(outcomes(&subject.propose(3)), [(3, busy)]);
}

#[test]
fn an_id_is_in_use_until_its_request_has_an_outcome() {
    let mut subject = following(2);
    let propose = || Input::Propose {
        request: RequestId(1),
        command: Bytes::from_static(b"x"),
    };
    assert!(forwarded(&subject.step(propose())).is_some());
    for _ in 0..2 {
        let said = subject.step(propose());
        let refused = Outcome::Rejected(Rejection::Busy(Quota::RequestId));
        assert_eq!(outcomes(&said), [(1, refused)]);
        assert_eq!(forwarded(&said), None);
    }

    subject.now = subject.now + Options::default().request_timeout;
    assert_eq!(
        outcomes(&subject.step(Input::Tick)),
        [(1, Outcome::Unknown)]
    );
    assert_eq!(outcomes(&subject.step(propose())), []);
}
