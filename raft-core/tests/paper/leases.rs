//! Lease reads, which rely on the promises of followers (dissertation §6.4.1).

use raft_core::{
    Action, Body, Cause, Consistency, HardState, Index, Input, LeaderRound, Options, Outcome,
    RoleKind, Round, Session, Span, Term, Time,
};

use super::subject::{
    Subject, append, bodies, id, lease_read_of, member, outcomes, persists, request_vote, round_of,
    sent, session, written_state,
};

const PROMISE: Span = Span::from_millis(200);

fn leased() -> Options {
    Options {
        lease_promise: PROMISE,
        ..Options::default()
    }
}

fn asking(round: u64, promise: Span) -> Body {
    Body::Heartbeat {
        commit: Index(0),
        read_index: Index(0),
        round: Round(round),
        promise,
        priority: 1,
    }
}

/// Returns the promise in a follower's reply.
fn promise_in(actions: &[Action]) -> Option<Span> {
    bodies(actions).into_iter().find_map(|body| match body {
        Body::HeartbeatReply { promised, .. } => Some(promised),
        _ => None,
    })
}

fn granted(actions: &[Action]) -> bool {
    bodies(actions).into_iter().any(|body| match body {
        Body::VoteReply { granted, .. } | Body::PreVoteReply { granted, .. } => granted,
        _ => false,
    })
}

fn asks_for_votes(actions: &[Action]) -> bool {
    bodies(actions)
        .into_iter()
        .any(|body| matches!(body, Body::RequestPreVote { .. } | Body::RequestVote { .. }))
}

/// Returns a follower of node 2, the leader of term 1, whose promise starts at this time.
fn bound() -> Subject {
    let mut subject = Subject::with(3, leased());
    let message = subject.envelope(2, 1, session(1), asking(1, PROMISE));
    subject.settle(Input::Receive(message));
    subject
}

/// Returns the leader of three nodes. Its first entry is committed, but it has received no heartbeat reply.
fn leader() -> Subject {
    let mut subject = Subject::with(3, leased());
    subject.elect();
    subject.matched(2, 1);
    subject
}

/// Advances to the next heartbeat; returns its round.
fn beat(subject: &mut Subject) -> u64 {
    round_of(&subject.time_out())
}

/// Returns whether a lease read is answered immediately.
fn has_lease(subject: &Subject) -> bool {
    let said = outcomes(&subject.clone().step(lease_read_of(98)));
    matches!(said[..], [(98, Outcome::ReadReady(_))])
}

/// A restarted voter keeps only durable promises (S43).
#[test]
fn a_promise_is_durable_before_it_is_reported() {
    let mut subject = Subject::with(3, leased());
    // Make term 1 durable first, so that only the promise is not.
    let append = subject.envelope(2, 1, session(1), append(id(0, 0), 0, vec![]));
    subject.settle(Input::Receive(append));
    let first = subject.receive(2, 1, session(1), asking(1, PROMISE));
    assert_eq!(promise_in(&first), Some(Span(0)));
    let written = written_state(&first);
    assert_eq!(written.promised, PROMISE);
    let early = subject.receive(2, 1, session(1), asking(2, PROMISE));
    assert_eq!(promise_in(&early), Some(Span(0)));
    subject.persisted(&first);
    let second = subject.receive(2, 1, session(1), asking(3, PROMISE));
    assert_eq!(promise_in(&second), Some(PROMISE));
    assert_eq!(persists(&second).count(), 0, "once is enough");
}

#[test]
fn a_promise_is_limited_to_the_request_and_an_election_timeout() {
    let mut subject = Subject::with(3, leased());
    for (asked, expected) in [
        (Span(u64::MAX), Options::default().election_timeout),
        (Span(0), Span(0)),
        (Span(7), Span(7)),
    ] {
        let message = subject.envelope(2, 1, session(1), asking(1, asked));
        subject.settle(Input::Receive(message));
        let again = subject.receive(2, 1, session(1), asking(2, asked));
        assert_eq!(promise_in(&again), Some(expected));
    }
}

/// The promise itself binds the voter, even when it enters a later term (S43).
#[test]
fn a_promise_stays_binding_in_later_terms() {
    let mut subject = bound();
    let until = subject.now + PROMISE;
    subject.receive(3, 5, session(1), Body::StaleTerm);
    assert_eq!(subject.node.status().leader, None);
    subject.now = Time(until.0 - 1);
    for term in [5, 6] {
        let ask = request_vote(id(9, 9));
        let asked = subject.envelope(3, term, session(term), ask);
        assert!(!granted(&subject.settle(Input::Receive(asked))));
    }
    let pre_vote = Body::RequestPreVote { last: id(9, 9) };
    assert!(!granted(&subject.receive(3, 5, session(6), pre_vote)));
    assert_eq!(subject.term(), 5, "the later term is ignored");
    subject.now = until;
    let asked = subject.envelope(3, 6, session(6), request_vote(id(9, 9)));
    assert!(granted(&subject.settle(Input::Receive(asked))));
}

// Rule S43.
#[test]
fn a_node_bound_by_a_promise_does_not_campaign() {
    let mut subject = bound();
    let until = subject.now + PROMISE;
    subject.receive(3, 5, session(1), Body::StaleTerm);
    subject.now = Time(until.0 - 1);
    assert!(!asks_for_votes(&subject.settle(Input::Campaign)));
    subject.now = until;
    assert!(asks_for_votes(&subject.settle(Input::Campaign)));
}

/// After a restart, a voter does not know when it made its last promise, nor to which leader (S43).
#[test]
fn a_restarted_voter_withholds_its_vote_for_its_longest_promise() {
    let longest = Span::from_millis(900);
    let state = HardState {
        term: Term(1),
        promised: longest,
        ..HardState::default()
    };
    let mut subject = Subject::with_options(3, state, vec![], leased());
    let until = subject.now + longest;
    let ask = |subject: &Subject| {
        let mut copy = subject.clone();
        let asked = copy.envelope(3, 2, session(2), request_vote(id(0, 0)));
        granted(&copy.settle(Input::Receive(asked)))
    };
    while subject.node.next_deadline().unwrap() < until {
        assert!(!asks_for_votes(&subject.time_out()));
        assert!(!ask(&subject) || subject.now >= until);
    }
    subject.now = Time(until.0 - 1);
    assert!(!ask(&subject));
    subject.now = until;
    assert!(ask(&subject));
    assert!(asks_for_votes(&subject.time_out()));
}

/// Without a promise there is nothing to wait for (S43).
#[test]
fn a_restarted_voter_without_promises_votes_at_once() {
    let mut subject = Subject::with(3, leased());
    let asked = subject.envelope(3, 2, session(2), request_vote(id(0, 0)));
    assert!(granted(&subject.settle(Input::Receive(asked))));
}

/// The request or the reply was lost. The vote was granted before any promise (S9).
#[test]
fn a_granted_vote_is_confirmed_again_despite_a_promise() {
    let state = HardState {
        term: Term(2),
        voted_for: Some(member(3)),
        promised: PROMISE,
        ..HardState::default()
    };
    let mut subject = Subject::with_options(3, state, vec![], leased());
    let asked = subject.envelope(3, 2, session(2), request_vote(id(0, 0)));
    assert!(granted(&subject.settle(Input::Receive(asked))));
}

/// The lease starts when the round was sent, and is shortened by the bound on clock drift (S39).
#[test]
fn a_lease_starts_with_its_round_and_allows_for_clock_drift() {
    let mut subject = leader();
    let round = beat(&mut subject);
    let begun = subject.now;
    subject.now = begun + Span::from_millis(30);
    assert!(!has_lease(&subject), "a new leader has none");
    subject.promised(2, round, 1, PROMISE);
    // 200 ms on a clock that is 25 % faster.
    let worth = (PROMISE.0 - 1) * 1_000 / 1_250;
    subject.now = Time(begun.0 + worth - 1);
    assert!(has_lease(&subject));
    subject.now = Time(begun.0 + worth);
    assert!(!has_lease(&subject));
    let asked = subject.settle(lease_read_of(1));
    assert_eq!(outcomes(&asked), []);
    let round = round_of(&asked);
    let confirmed = subject.heartbeat_reply(3, round, 1);
    assert_eq!(outcomes(&confirmed), [(1, Outcome::ReadReady(Index(1)))]);
}

/// A late reply to an early round extends the lease only by what remains of that round (S39).
#[test]
fn a_late_reply_extends_the_lease_only_from_its_own_round() {
    let mut subject = leader();
    let first = beat(&mut subject);
    let begun = subject.now;
    beat(&mut subject);
    beat(&mut subject);
    subject.promised(2, first, 1, PROMISE);
    subject.now = Time(begun.0 + (PROMISE.0 - 1) * 1_000 / 1_250);
    assert!(!has_lease(&subject));
}

#[test]
fn a_round_started_for_a_read_also_renews_the_lease() {
    let mut subject = leader();
    let asked = subject.settle(lease_read_of(1));
    let round = round_of(&asked);
    let promises = bodies(&asked).into_iter().filter_map(|body| match body {
        Body::Heartbeat { promise, .. } => Some(promise),
        _ => None,
    });
    assert_eq!(promises.collect::<Vec<_>>(), [PROMISE; 2]);
    let answered = subject.promised(2, round, 1, PROMISE);
    assert_eq!(outcomes(&answered), [(1, Outcome::ReadReady(Index(1)))]);
    let second = subject.settle(lease_read_of(2));
    assert_eq!(outcomes(&second), [(2, Outcome::ReadReady(Index(1)))]);
    assert_eq!(bodies(&second), [], "no message is sent");
}

/// The promise in the reply counts, not the options of the leader (S43).
#[test]
fn a_lease_depends_on_the_promise_in_the_reply() {
    let mut subject = leader();
    let round = beat(&mut subject);
    subject.promised(2, round, 1, Span(0));
    assert!(!has_lease(&subject));
    subject.promised(3, round, 1, Span::from_millis(10));
    assert!(has_lease(&subject));
    subject.now = subject.now + Span::from_millis(10);
    assert!(!has_lease(&subject));
}

// Rule S37.
#[test]
fn a_leader_has_no_lease_before_its_first_commit() {
    let mut subject = Subject::with(3, leased());
    subject.elect();
    let round = beat(&mut subject);
    subject.promised(2, round, 0, PROMISE);
    assert!(!has_lease(&subject));
    subject.matched(2, 1);
    assert!(has_lease(&subject));
}

// Rule S27.
#[test]
fn a_lease_in_a_joint_configuration_needs_both_majorities() {
    for (first, second) in [(2, 4), (5, 3)] {
        let mut subject = Subject::joint(leased());
        let round = beat(&mut subject);
        subject.promised(first, round, 1, PROMISE);
        assert!(!has_lease(&subject));
        subject.promised(second, round, 1, PROMISE);
        assert!(has_lease(&subject));
    }
}

// Rule S43.
#[test]
fn a_lease_does_not_survive_a_new_election() {
    let mut subject = leader();
    let round = beat(&mut subject);
    subject.promised(2, round, 1, PROMISE);
    assert!(has_lease(&subject));
    subject.receive(3, 5, session(1), Body::StaleTerm);
    assert!(!has_lease(&subject));
    subject.elect();
    subject.matched(2, 2);
    assert!(!has_lease(&subject));
}

#[test]
fn lease_reads_ask_a_majority_while_leases_are_disabled() {
    let mut subject = Subject::new(3);
    subject.elect();
    subject.matched(2, 1);
    let round = beat(&mut subject);
    // The reply comes from a follower with other options, or is forged.
    subject.promised(2, round, 1, PROMISE);
    let asked = subject.settle(lease_read_of(1));
    assert_eq!(outcomes(&asked), []);
    let asks = bodies(&asked)
        .iter()
        .any(|body| matches!(body, Body::Heartbeat { promise, .. } if promise.0 > 0));
    assert!(!asks);
}

#[test]
fn a_single_node_cluster_has_a_lease_once_it_leads() {
    let mut subject = Subject::with(1, leased());
    subject.settle(Input::Campaign);
    assert_eq!(subject.role(), RoleKind::Leader);
    assert!(has_lease(&subject));
}

/// A lease also answers reads that other nodes forward.
#[test]
fn a_leader_with_a_lease_answers_forwarded_lease_reads_at_once() {
    // Among three voters, the request itself would confirm the read.
    let mut subject = Subject::with(5, leased());
    subject.elect();
    subject.matched(2, 1);
    subject.matched(4, 1);
    let round = beat(&mut subject);
    subject.promised(2, round, 1, PROMISE);
    subject.promised(4, round, 1, PROMISE);
    let question = Session {
        counter: 7,
        ..session(1)
    };
    for (consistency, at_once) in [
        (Consistency::Lease, true),
        (Consistency::Linearizable, false),
    ] {
        let read = Body::ForwardRead { consistency };
        let said = subject.receive(3, 1, question, read);
        let index = Some(Index(1));
        let answered = bodies(&said).contains(&Body::ForwardReadReply { index });
        assert_eq!(answered, at_once);
    }
}

#[test]
fn a_lease_read_is_forwarded_to_a_new_leader_as_linearizable() {
    let mut subject = Subject::with(3, leased());
    subject.receive(2, 1, session(1), append(id(0, 0), 0, vec![]));
    let asked = subject.settle(lease_read_of(1));
    let lease = Body::ForwardRead {
        consistency: Consistency::Lease,
    };
    assert_eq!(bodies(&asked), [lease]);
    let again = subject.receive(3, 2, session(2), append(id(0, 0), 0, vec![]));
    let linearizable = Body::ForwardRead {
        consistency: Consistency::Linearizable,
    };
    assert!(sent(&again).any(|e| e.to == member(3) && e.body == linearizable));
}

/// Returns the vote request of a transfer target, after node 2 released the promises made up to `round`.
fn transfer_vote(round: u64) -> Body {
    Body::RequestVote {
        last: id(0, 0),
        cause: Cause::Transfer(LeaderRound {
            leader: member(2),
            term: Term(1),
            round: Round(round),
        }),
    }
}

/// A voter helps a transfer target even while it receives messages from its leader (S19), because the leader has
/// released its promises (S40).
#[test]
fn a_voter_supports_the_target_of_a_transfer_at_once() {
    let mut subject = bound();
    let plain = subject.envelope(3, 2, session(2), request_vote(id(0, 0)));
    assert!(!granted(&subject.settle(Input::Receive(plain))));
    let asked = subject.envelope(3, 2, session(2), transfer_vote(1));
    assert!(granted(&subject.settle(Input::Receive(asked))));
}

/// This request arrives after the transfer failed and the leader renewed its lease (S42).
#[test]
fn a_late_transfer_request_does_not_release_a_later_promise() {
    let mut subject = bound();
    let later = subject.envelope(2, 1, session(1), asking(4, PROMISE));
    subject.settle(Input::Receive(later));
    let late = subject.envelope(3, 2, session(2), transfer_vote(3));
    assert!(!granted(&subject.settle(Input::Receive(late))));
    assert_eq!(subject.term(), 1);
}

/// An earlier boot may have made a promise in a later round than this boot has seen.
#[test]
fn a_transfer_does_not_release_promises_of_an_earlier_boot() {
    let state = HardState {
        term: Term(1),
        promised: PROMISE,
        ..HardState::default()
    };
    let mut subject = Subject::with_options(3, state, vec![], leased());
    let late = subject.envelope(2, 1, session(1), asking(1, PROMISE));
    subject.settle(Input::Receive(late));
    let asked = subject.envelope(3, 2, session(2), transfer_vote(1));
    assert!(!granted(&subject.settle(Input::Receive(asked))));
}

#[test]
fn a_transfer_vote_request_with_an_inconsistent_term_is_malformed() {
    // There is no term after the last one.
    for (led, term) in [(1, 3), (u64::MAX, u64::MAX)] {
        let mut subject = bound();
        let back = LeaderRound {
            leader: member(2),
            term: Term(led),
            round: Round(1),
        };
        let body = Body::RequestVote {
            last: id(0, 0),
            cause: Cause::Transfer(back),
        };
        let asked = subject.envelope(3, term, session(term), body);
        assert!(!granted(&subject.settle(Input::Receive(asked))));
        assert_eq!(subject.node.status().refused.malformed, 1);
    }
}
