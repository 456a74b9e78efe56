//! The preferred leader: `Options::priority`.

use raft_core::{
    Action, Body, Configuration, HandOverReason, HardState, Index, Input, Member, Node,
    Observation, Options, Outcome, Rejection, Restored, RoleKind, Round, Span, Term,
};

use super::group::{Group, identity};
use super::subject::{Subject, bodies, latest_round, log, member, round_of, session, vote_reply};

const TIMEOUT: Span = Span::from_millis(250);
const BEAT: Span = Span::from_millis(50);

fn of_priority(priority: u32) -> Subject {
    let options = Options {
        priority,
        ..Options::default()
    };
    Subject::with(3, options)
}

/// Returns a heartbeat of node 2, which has this priority and an empty log.
fn beat(round: u64, priority: u32) -> Body {
    Body::Heartbeat {
        commit: Index(0),
        read_index: Index(0),
        round: Round(round),
        promise: Span(0),
        priority,
    }
}

fn hear(subject: &mut Subject, body: Body) -> Vec<Action> {
    let message = subject.envelope(2, 1, session(1), body);
    subject.settle(Input::Receive(message))
}

/// Returns the heartbeats after which a follower asked its leader for a transfer.
fn asked_at(subject: &mut Subject, priority: u32, beats: u64) -> Vec<u64> {
    let mut asked = Vec::new();
    for round in 1..=beats {
        let said = bodies(&hear(subject, beat(round, priority)));
        if said
            .iter()
            .any(|body| matches!(body, Body::RequestLeadership { .. }))
        {
            asked.push(round);
        }
        subject.now = subject.now + BEAT;
    }
    asked
}

fn handed_over(actions: &[Action]) -> Option<(Member, HandOverReason)> {
    actions.iter().find_map(|action| match action {
        Action::Observed(Observation::HandsOver { to, reason }) => Some((*to, *reason)),
        _ => None,
    })
}

/// Returns, for each of these election timeouts, whether the node campaigned.
fn campaigns(subject: &mut Subject, timeouts: usize) -> Vec<bool> {
    let ended = (0..timeouts).map(|_| {
        subject.time_out();
        subject.role() != RoleKind::Follower
    });
    ended.collect()
}

#[test]
fn a_node_of_priority_zero_waits_three_extra_election_timeouts() {
    let mut subject = of_priority(0);
    assert_eq!(
        campaigns(&mut subject, 5),
        [false, false, false, true, true]
    );
    hear(&mut subject, beat(1, 1));
    assert_eq!(campaigns(&mut subject, 4), [false, false, false, true]);
}

#[test]
fn a_node_of_priority_zero_campaigns_at_once_on_request() {
    let mut subject = of_priority(0);
    subject.settle(Input::Campaign);
    assert_eq!(subject.role(), RoleKind::PreCandidate);
}

#[test]
fn a_node_requested_to_lead_gets_leadership_or_campaigns_for_it() {
    let mut group = Group::led(3);
    let handed = group.transfer(2, Some(2));
    group.pass(BEAT);
    let transferred = |term| Some(Outcome::Transferred(Term(term)));
    assert_eq!(group.outcome(handed), transferred(2));
    assert_eq!(group.leader(), Some(2));

    group.nodes.remove(&2);
    group.pass(Span(2 * TIMEOUT.0));
    group.cut.insert(1);
    group.pass(Span(4 * TIMEOUT.0));
    assert_eq!(group.leader(), None);
    let campaigned = group.transfer(3, Some(3));
    group.pass(BEAT);
    assert_eq!(group.outcome(campaigned), None);
    group.cut.clear();
    group.pass(Span(4 * TIMEOUT.0));
    assert!(matches!(
        group.outcome(campaigned),
        Some(Outcome::Transferred(_))
    ));
    assert_eq!(group.leader(), Some(3));
}

#[test]
fn a_node_that_cannot_become_leader_on_request_reports_it() {
    let mut group = Group::led(3);
    group.cut.extend([1, 2]);
    group.pass(Span(4 * TIMEOUT.0));
    let ordered = group.transfer(3, Some(3));
    group.pass(Options::default().request_timeout);
    let nobody = Rejection::NotLeader { leader: None };
    assert_eq!(group.outcome(ordered), Some(Outcome::Rejected(nobody)));
}

/// Regression: the leader died, and only the node of priority 0 had the last committed entry. A majority was running
/// but never had a leader.
#[test]
fn a_node_of_priority_zero_leads_only_while_no_other_can() {
    let mut group = Group::led(3);
    let passive = Options {
        priority: 0,
        ..Options::default()
    };
    let voters = Configuration::of_voters((1..=3).map(member));
    for node in 1..=3 {
        group.add(node, voters.clone());
    }
    let restored = Restored::new(identity(3), voters);
    let node = Node::new(group.now, passive, restored, 0).unwrap();
    group.nodes.insert(3, node);
    group.lead(1);
    group.cut.insert(2);
    let request = group.propose(1);
    assert!(matches!(
        group.outcome(request),
        Some(Outcome::Committed(_))
    ));
    group.nodes.remove(&1);
    group.cut.clear();
    group.pass(Span(10 * TIMEOUT.0));
    assert_eq!(group.leader(), Some(3));
    group.pass(Span(10 * TIMEOUT.0));
    assert_eq!(group.leader(), Some(2), "it has everything now");
}

#[test]
fn a_node_of_priority_zero_votes_like_any_other() {
    let mut subject = of_priority(0);
    let ask = super::subject::request_vote(super::subject::id(0, 0));
    let asked = subject.envelope(2, 1, session(1), ask);
    let said = bodies(&subject.settle(Input::Receive(asked)));
    assert_eq!(said, [vote_reply(true)]);
}

/// Four election timeouts are twenty heartbeats.
#[test]
fn a_follower_of_higher_priority_requests_leadership_periodically() {
    let mut subject = of_priority(2);
    assert_eq!(asked_at(&mut subject, 1, 70), [21, 41, 61]);
}

/// Regression: a process that paused for seconds, again and again, got leadership back each time.
#[test]
fn a_paused_or_deposed_node_waits_longer_before_requesting_leadership() {
    // Forty election timeouts are two hundred heartbeats.
    let mut paused = of_priority(2);
    assert_eq!(asked_at(&mut paused, 1, 5), [] as [u64; 0]);
    paused.now = paused.now + TIMEOUT;
    assert_eq!(asked_at(&mut paused, 1, 210), [201]);
    let mut deposed = of_priority(2);
    deposed.elect();
    let later = deposed.envelope(2, 2, session(2), beat(1, 1));
    deposed.settle(Input::Receive(later));
    let mut asked = Vec::new();
    for round in 2..=230 {
        deposed.now = deposed.now + BEAT;
        let message = deposed.envelope(2, 2, session(2), beat(round, 1));
        let said = bodies(&deposed.settle(Input::Receive(message)));
        let asks = |body: &Body| matches!(body, Body::RequestLeadership { .. });
        asked.extend(said.iter().any(asks).then_some(round));
    }
    assert_eq!(asked, [201, 221]);
}

#[test]
fn a_node_requests_leadership_only_from_a_lower_priority() {
    for own in [0, 1, 5] {
        let mut subject = of_priority(own);
        assert_eq!(asked_at(&mut subject, 5, 70), [] as [u64; 0]);
    }
}

#[test]
fn a_follower_that_is_behind_does_not_request_leadership() {
    let mut subject = of_priority(2);
    hear(&mut subject, beat(1, 1));
    subject.now = subject.now + Span(TIMEOUT.0 * 3);
    hear(&mut subject, beat(2, 1));
    subject.now = subject.now + TIMEOUT;
    let behind = Body::Heartbeat {
        commit: Index(0),
        read_index: Index(9),
        round: Round(3),
        promise: Span(0),
        priority: 1,
    };
    let said = bodies(&hear(&mut subject, behind));
    assert!(matches!(said[..], [Body::HeartbeatReply { .. }]));
}

/// Returns a leader of this priority. Its peer 2 has the whole log, and its peer 3 nothing.
fn leader(priority: u32) -> Subject {
    let mut subject = of_priority(priority);
    subject.elect();
    subject.matched(2, 1);
    for _ in 0..3 {
        let round = round_of(&subject.time_out());
        subject.heartbeat_reply(2, round, 1);
        subject.heartbeat_reply(3, round, 0);
    }
    subject
}

fn request(subject: &mut Subject, from: u64, priority: u32) -> Option<(Member, HandOverReason)> {
    let body = Body::RequestLeadership { priority };
    let said = subject.receive(from, 1, session(1), body);
    handed_over(&said)
}

#[test]
fn a_leader_hands_over_to_a_voter_of_higher_priority() {
    let given = Some((member(2), HandOverReason::Priority));
    for (from, own, theirs, expected) in [
        (2, 1, 2, given),
        (2, 2, 2, None),
        (2, 3, 2, None),
        (3, 1, 2, None),
        // Not a member.
        (4, 1, 2, None),
    ] {
        let mut subject = leader(own);
        assert_eq!(request(&mut subject, from, theirs), expected);
    }
}

/// The new leader would first have to catch up, and writes would wait. Under load, every voter lags a little.
#[test]
fn a_leader_does_not_hand_over_to_a_lagging_disk() {
    let mut subject = leader(1);
    subject.matched(3, 1);
    for request in 1..=5 {
        subject.propose(request);
    }
    subject.matched(2, 6);
    let mut busy = subject.clone();
    assert!(request(&mut busy, 3, 2).is_some());
    for _ in 0..2 {
        let round = round_of(&subject.time_out());
        let body = Body::HeartbeatReply {
            round: Round(round),
            received: Index(6),
            matched: Index(1),
            promised: Span(0),
            disk: raft_core::DiskHealth::Healthy,
        };
        subject.receive(3, 1, session(1), body);
    }
    assert_eq!(request(&mut subject, 3, 2), None);
    assert_eq!(
        request(&mut subject, 2, 2).map(|(to, _)| to),
        Some(member(2))
    );
}

#[test]
fn a_leader_hands_over_for_priority_at_most_once_per_interval() {
    let mut subject = leader(1);
    assert!(request(&mut subject, 2, 2).is_some());
    assert!(request(&mut subject, 2, 2).is_none());
    let again = subject.now + Span(TIMEOUT.0 * 4);
    while subject.now < again {
        let ticked = subject.time_out();
        if let Some(round) = latest_round(&ticked) {
            let last = subject.last().index.0;
            subject.heartbeat_reply(2, round, last);
        }
    }
    assert!(request(&mut subject, 2, 2).is_some());
}

#[test]
fn a_leadership_request_of_another_session_is_refused() {
    let mut subject = leader(1);
    let body = Body::RequestLeadership { priority: 2 };
    let said = subject.receive(2, 1, session(7), body);
    assert_eq!(handed_over(&said), None);
    assert_eq!(subject.node.status().refused.stale_session, 1);
}

/// Until then the leader does not know which peers have all committed entries.
#[test]
fn a_leader_does_not_hand_over_before_its_first_commit() {
    let state = HardState {
        term: Term(1),
        ..HardState::default()
    };
    let mut subject = Subject::restored(3, state, log(&[(1, 1)]));
    subject.elect();
    subject.matched(2, 1);
    let body = Body::RequestLeadership { priority: 2 };
    let said = subject.receive(2, 2, session(2), body);
    assert_eq!(handed_over(&said), None);
}

#[test]
fn a_leader_does_not_hand_over_during_a_membership_change() {
    let mut subject = Subject::joint(Options::default());
    let body = Body::RequestLeadership { priority: 2 };
    let said = subject.receive(4, 1, session(1), body);
    assert_eq!(handed_over(&said), None);
}
