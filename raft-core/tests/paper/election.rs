//! Leader election (§5.2), the election restriction (§5.4.1) and pre-vote (dissertation §9.6).

use raft_core::{Body, HaltReason, HardState, Index, Input, Options, RoleKind, Span, Term};

use super::subject::{
    Subject, append, bodies, halted, id, log, member, persists, pre_vote_reply, read_of,
    request_vote, sent, session, vote_reply, written_state,
};

fn granted(actions: &[raft_core::Action]) -> Option<bool> {
    bodies(actions).into_iter().find_map(|body| match body {
        Body::VoteReply { granted, .. } | Body::PreVoteReply { granted, .. } => Some(granted),
        _ => None,
    })
}

/// §5.2: "each server will vote for at most one candidate in a given term".
#[test]
fn a_node_votes_for_at_most_one_candidate_per_term() {
    let mut subject = Subject::new(3);
    let ask = request_vote(id(0, 0));
    let first = subject.receive(2, 1, session(1), ask.clone());
    let reply = subject.persisted(&first);
    assert_eq!(granted(&reply), Some(true));
    let second = subject.receive(3, 1, session(1), ask);
    assert_eq!(granted(&second), Some(false));
}

// Rule S9.
#[test]
fn a_repeated_vote_request_gets_the_same_reply() {
    let mut subject = Subject::new(3);
    let ask = request_vote(id(0, 0));
    let first = subject.receive(2, 1, session(1), ask.clone());
    subject.persisted(&first);
    let again = subject.receive(2, 1, session(1), ask);
    assert_eq!(granted(&again), Some(true));
    assert_eq!(persists(&again).count(), 0, "nothing new to remember");
}

// Rule S1.
#[test]
fn a_vote_is_sent_only_after_it_is_durable() {
    let mut subject = Subject::new(3);
    let asked = subject.receive(2, 1, session(1), request_vote(id(0, 0)));
    assert_eq!(granted(&asked), None);
    let persist = persists(&asked).next().unwrap();
    let state = persist.hard_state.as_ref().unwrap();
    assert_eq!((state.term, state.voted_for), (Term(1), Some(member(2))));
    assert_eq!(granted(&subject.persisted(&asked)), Some(true));
}

// Rules S1 and S2.
#[test]
fn a_candidate_requests_votes_only_after_its_own_is_durable() {
    let mut subject = Subject::new(3);
    let asking = subject.time_out();
    let question = sent(&asking).next().unwrap().session;
    let won = subject.receive(2, 0, question, pre_vote_reply(true));
    assert_eq!(subject.role(), RoleKind::Candidate);
    assert_eq!(
        bodies(&won),
        [],
        "nothing is sent before the vote is durable"
    );
    let durable = subject.persisted(&won);
    assert!(matches!(
        bodies(&durable)[..],
        [Body::RequestVote { .. }, Body::RequestVote { .. }]
    ));
    // With one more vote, the candidate has two of three.
    let ballot = sent(&durable).next().unwrap().session;
    subject.receive(2, 1, ballot, vote_reply(true));
    assert_eq!(subject.role(), RoleKind::Leader);
}

/// Logs are compared by the last term, then by length (§5.4.1, S10).
#[test]
fn a_candidate_with_an_outdated_log_gets_no_vote() {
    let state = HardState {
        term: Term(5),
        ..HardState::default()
    };
    for (last, expected) in [
        (id(5, 1), true),
        (id(4, 2), true),
        (id(4, 3), true),
        (id(4, 1), false),
        (id(3, 9), false),
    ] {
        let mut subject = Subject::restored(3, state, log(&[(2, 1), (4, 2)]));
        let asked = subject.settle(Input::Receive(subject.envelope(
            2,
            6,
            session(6),
            request_vote(last),
        )));
        assert_eq!(granted(&asked), Some(expected), "{last:?}");
    }
}

// A planted bug, E06, counts such votes.
#[test]
fn a_vote_of_an_earlier_attempt_does_not_count() {
    let mut subject = Subject::new(5);
    subject.settle(Input::Campaign);
    let mut stale = session(1);
    stale.counter = 1;
    for peer in subject.peers() {
        subject.receive(peer, 0, stale, vote_reply(true));
        subject.receive(peer, 0, stale, pre_vote_reply(true));
    }
    assert_eq!(subject.role(), RoleKind::PreCandidate);
}

// Rule S9.
#[test]
fn a_repeated_vote_counts_once() {
    let mut subject = Subject::new(5);
    let asking = subject.settle(Input::Campaign);
    let question = sent(&asking).next().unwrap().session;
    for _ in 0..3 {
        subject.receive(2, 0, question, pre_vote_reply(true));
    }
    assert_eq!(
        subject.role(),
        RoleKind::PreCandidate,
        "two of five, not four"
    );
}

/// With an even number of voters, half of them are not a majority. The planted bug E09 counts them as one.
#[test]
fn half_the_votes_are_not_a_majority() {
    let mut subject = Subject::new(4);
    let asking = subject.settle(Input::Campaign);
    let question = sent(&asking).next().unwrap().session;
    subject.receive(2, 0, question, pre_vote_reply(true));
    assert_eq!(subject.role(), RoleKind::PreCandidate);
    subject.receive(3, 0, question, pre_vote_reply(true));
    assert_eq!(subject.role(), RoleKind::Candidate);
}

// Rule S13.
#[test]
fn a_pre_vote_changes_nothing_at_the_receiver() {
    let mut subject = Subject::new(3);
    let deadline = subject.node.next_deadline();
    let asked = subject.receive(2, 7, session(8), Body::RequestPreVote { last: id(0, 0) });
    assert_eq!(granted(&asked), Some(true));
    assert_eq!(subject.term(), 0);
    assert_eq!(persists(&asked).count(), 0);
    assert_eq!(subject.node.next_deadline(), deadline);
}

// Rule S14.
#[test]
fn pre_vote_grants_echo_the_term_and_rejections_correct_it() {
    let state = HardState {
        term: Term(4),
        ..HardState::default()
    };
    let mut subject = Subject::restored(3, state, vec![]);
    let yes = subject.receive(2, 4, session(5), Body::RequestPreVote { last: id(0, 0) });
    assert_eq!(sent(&yes).next().unwrap().session.term, Term(5));
    let no = subject.receive(2, 2, session(3), Body::RequestPreVote { last: id(0, 0) });
    assert_eq!(granted(&no), Some(false));
    assert_eq!(sent(&no).next().unwrap().term, Term(4));
}

// Rules S15 and S8.
#[test]
fn a_higher_term_in_a_rejection_is_adopted_without_a_vote() {
    let mut subject = Subject::new(3);
    let asking = subject.settle(Input::Campaign);
    let question = sent(&asking).next().unwrap().session;
    let actions = subject.receive(2, 9, question, pre_vote_reply(false));
    assert_eq!((subject.role(), subject.term()), (RoleKind::Follower, 9));
    let state = written_state(&actions);
    assert_eq!(state.voted_for, None);
}

// Rule S16.
#[test]
fn a_pre_candidate_knows_no_leader() {
    let mut subject = Subject::new(3);
    let heard = subject.receive(2, 1, session(1), append(id(0, 0), 0, vec![]));
    subject.persisted(&heard);
    assert_eq!(subject.node.status().leader, Some(member(2)));
    subject.time_out();
    assert_eq!(subject.role(), RoleKind::PreCandidate);
    assert_eq!(subject.node.status().leader, None);
}

// Rule S17.
#[test]
fn a_leader_ignores_late_pre_votes_and_campaign_requests() {
    let mut subject = Subject::new(3);
    let asking = subject.settle(Input::Campaign);
    let question = sent(&asking).next().unwrap().session;
    subject.elect();
    let term = subject.term();
    subject.receive(3, term, question, pre_vote_reply(true));
    subject.settle(Input::Campaign);
    assert_eq!((subject.role(), subject.term()), (RoleKind::Leader, term));
}

// Rule S18.
#[test]
fn a_leader_of_an_earlier_term_gets_a_stale_term_reply() {
    let state = HardState {
        term: Term(5),
        ..HardState::default()
    };
    let mut subject = Subject::restored(3, state, vec![]);
    let told = subject.receive(2, 3, session(3), append(id(0, 0), 0, vec![]));
    assert_eq!(bodies(&told), [Body::StaleTerm]);
    assert_eq!(sent(&told).next().unwrap().term, Term(5));
}

/// A voter that recently received a message from its leader ignores candidates (dissertation §4.2.3, S19).
#[test]
fn a_node_that_hears_its_leader_ignores_candidates() {
    let mut subject = Subject::new(3);
    subject.receive(2, 1, session(1), append(id(0, 0), 0, vec![]));
    let asked = subject.receive(3, 9, session(9), request_vote(id(9, 9)));
    assert_eq!(bodies(&asked), []);
    assert_eq!(subject.term(), 1);
    let asked = subject.receive(3, 1, session(2), Body::RequestPreVote { last: id(9, 9) });
    assert_eq!(granted(&asked), Some(false));
    // After an election timeout without messages from the leader, the voter answers the candidate.
    subject.now = subject.now + Span::from_millis(250);
    let asked = subject.receive(3, 1, session(2), Body::RequestPreVote { last: id(9, 9) });
    assert_eq!(granted(&asked), Some(true));
}

/// Only the leader of the current term, or a granted vote, resets the timer (§5.2, S20, E17).
#[test]
fn a_message_of_an_earlier_term_does_not_reset_the_timer() {
    let state = HardState {
        term: Term(5),
        ..HardState::default()
    };
    let mut subject = Subject::restored(3, state, log(&[(5, 1)]));
    let deadline = subject.node.next_deadline();
    subject.now = subject.now + Span::from_millis(100);
    subject.receive(2, 4, session(4), append(id(0, 0), 0, vec![]));
    subject.receive(3, 6, session(6), request_vote(id(0, 0)));
    assert_eq!(
        subject.term(),
        6,
        "the node adopts the term but does not vote"
    );
    assert_eq!(subject.node.next_deadline(), deadline);
}

/// Dissertation §4.1: "servers process incoming RPC requests without consulting their current configurations" (S21).
/// The planted bug M10 breaks this.
#[test]
fn a_candidate_outside_the_configuration_gets_a_vote() {
    let mut subject = Subject::new(3);
    let ask = request_vote(id(0, 0));
    let asked = subject.receive(9, 1, session(1), ask);
    assert_eq!(granted(&subject.persisted(&asked)), Some(true));
}

fn configuration(change: raft_core::Configuration) -> raft_core::Entry {
    raft_core::Entry {
        id: id(1, 1),
        payload: raft_core::Payload::Configuration(change.into()),
    }
}

/// The learner may have been promoted without knowing it yet (S22).
#[test]
fn a_learner_grants_votes_but_does_not_campaign() {
    let mut subject = Subject::new(3);
    let mut change = raft_core::Configuration::of_voters([member(2), member(3)]);
    change.learners.insert(member(1));
    let body = append(id(0, 0), 1, vec![configuration(change)]);
    subject.settle(Input::Receive(subject.envelope(2, 1, session(1), body)));
    subject.time_out();
    assert_eq!(subject.role(), RoleKind::Follower);
    let asked = subject.receive(3, 2, session(2), request_vote(id(1, 1)));
    assert_eq!(granted(&subject.persisted(&asked)), Some(true));
}

/// Until the change is committed, this node may be the only one that can win (dissertation §4.2.2, S30).
#[test]
fn a_node_being_removed_campaigns_without_counting_its_own_vote() {
    let mut subject = Subject::new(3);
    let change = raft_core::Configuration::of_voters([member(2), member(3)]);
    let body = append(id(0, 0), 0, vec![configuration(change)]);
    subject.settle(Input::Receive(subject.envelope(2, 1, session(1), body)));
    let asking = subject.time_out();
    assert_eq!(subject.role(), RoleKind::PreCandidate);
    let question = sent(&asking).next().unwrap().session;
    subject.receive(2, 1, question, pre_vote_reply(true));
    assert_eq!(
        subject.role(),
        RoleKind::PreCandidate,
        "one of two votes, without its own"
    );
    subject.receive(3, 1, question, pre_vote_reply(true));
    assert_eq!(subject.role(), RoleKind::Candidate);
}

// Rule S24.
#[test]
fn a_node_halts_when_terms_are_exhausted() {
    let state = HardState {
        term: Term(u64::MAX),
        ..HardState::default()
    };
    let mut subject = Subject::restored(1, state, vec![]);
    let actions = subject.time_out();
    assert_eq!(halted(&actions), Some(HaltReason::TermExhausted));
    assert_eq!(subject.node.next_deadline(), None);
}

/// Check-quorum, dissertation §6.2.
#[test]
fn a_leader_without_contact_to_a_majority_steps_down() {
    let mut subject = Subject::new(3);
    subject.elect();
    let (term, heard) = (subject.term(), subject.now);
    let timeout = Options::default().election_timeout;
    while subject.now <= heard + timeout {
        assert_eq!(subject.role(), RoleKind::Leader);
        subject.time_out();
    }
    assert_eq!((subject.role(), subject.term()), (RoleKind::Follower, term));
}

/// Regression: reads start heartbeat rounds of their own, which must not keep a leader without a majority in office.
#[test]
fn reads_do_not_keep_an_isolated_leader_in_office() {
    let mut subject = Subject::new(3);
    subject.elect();
    for read in 0..100 {
        subject.now = subject.now + Span::from_millis(20);
        let request = raft_core::RequestId(read);
        subject.step(read_of(request));
        if subject.node.next_deadline().unwrap() <= subject.now {
            subject.step(Input::Tick);
        }
    }
    assert_ne!(subject.role(), RoleKind::Leader);
}

// Rule S7.
#[test]
fn a_single_voter_leads_and_commits_only_after_disk_writes() {
    let mut subject = Subject::new(1);
    let voting = subject.time_out();
    assert_eq!(subject.role(), RoleKind::Candidate);
    let leading = subject.persisted(&voting);
    assert_eq!((subject.role(), subject.commit()), (RoleKind::Leader, 0));
    subject.persisted(&leading);
    assert_eq!(subject.commit(), 1);
}

/// A node that steps down within a term keeps its vote. The planted bug E05 clears it.
#[test]
fn a_candidate_that_meets_the_leader_of_its_term_keeps_its_vote() {
    let mut subject = Subject::new(3);
    let asking = subject.settle(Input::Campaign);
    let question = sent(&asking).next().unwrap().session;
    let reply = subject.envelope(2, 0, question, pre_vote_reply(true));
    subject.settle(Input::Receive(reply));
    assert_eq!((subject.role(), subject.term()), (RoleKind::Candidate, 1));
    subject.receive(2, 1, session(1), append(id(0, 0), 0, vec![]));
    assert_eq!(subject.role(), RoleKind::Follower);
    let asked = subject.receive(3, 1, session(1), request_vote(id(0, 0)));
    assert_eq!(granted(&asked), Some(false));
}

/// A node that cannot write could not win, and would only increase the term (V4).
#[test]
fn a_node_whose_disk_stalls_does_not_campaign() {
    let mut subject = Subject::new(3);
    let heard = subject.receive(2, 1, session(1), append(id(0, 0), 0, vec![]));
    subject.time_out();
    assert_eq!(subject.role(), RoleKind::Follower);
    subject.persisted(&heard);
    subject.time_out();
    assert_eq!(subject.role(), RoleKind::PreCandidate);
}

/// Regression: a single voter must become leader eventually, however slow its disk is.
#[test]
fn a_candidate_with_a_slow_disk_remains_a_candidate() {
    let mut subject = Subject::new(1);
    let voting = subject.time_out();
    subject.time_out();
    assert_eq!((subject.role(), subject.term()), (RoleKind::Candidate, 1));
    subject.persisted(&voting);
    assert_eq!(subject.role(), RoleKind::Leader);
}

#[test]
fn election_timeouts_vary_between_one_and_two_times_the_minimum() {
    let mut seen = std::collections::BTreeSet::new();
    let mut subject = Subject::new(3);
    for _ in 0..50 {
        let wait = subject.node.next_deadline().unwrap() - subject.now;
        assert!((250_000_000..500_000_000).contains(&wait.0), "{wait:?}");
        seen.insert(wait);
        subject.time_out();
    }
    assert!(seen.len() > 40, "jitter is spread: {}", seen.len());
    assert_eq!(subject.last().index, Index(0));
}

/// The reply to a vote request of an earlier term may arrive at any time. The planted bug E06 counts it.
#[test]
fn a_vote_for_an_earlier_term_does_not_count() {
    let mut subject = Subject::new(3);
    let asking = subject.settle(Input::Campaign);
    let question = sent(&asking).next().unwrap().session;
    let granted = pre_vote_reply(true);
    let reply = subject.envelope(2, 0, question, granted);
    subject.settle(Input::Receive(reply));
    assert_eq!(subject.role(), RoleKind::Candidate);
    let earlier = vote_reply(true);
    subject.receive(3, 0, session(0), earlier);
    assert_eq!(subject.role(), RoleKind::Candidate);
}

/// The leader already has the votes of a majority, so another candidate cannot win this term.
#[test]
fn a_follower_grants_no_vote_in_its_leaders_term() {
    let mut subject = Subject::new(3);
    subject.receive(2, 1, session(1), append(id(0, 0), 0, vec![]));
    let asked = subject.receive(3, 1, session(1), request_vote(id(0, 0)));
    assert_eq!(granted(&asked), Some(false));
}

#[test]
fn a_pre_vote_is_granted_only_for_a_higher_term() {
    let state = HardState {
        term: Term(4),
        ..HardState::default()
    };
    for (term, expected) in [(3, false), (4, false), (5, true)] {
        let mut subject = Subject::restored(3, state, vec![]);
        let question = Body::RequestPreVote { last: id(0, 0) };
        let asked = subject.receive(2, term - 1, session(term), question);
        assert_eq!(granted(&asked), Some(expected));
    }
}
