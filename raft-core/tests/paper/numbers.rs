//! Received numbers that are too large to continue counting from.

use raft_core::{
    Action, AppendOutcome, Body, Boot, Bytes, Envelope, HaltReason, Index, Input, RoleKind,
    Session, Span, Term,
};

use super::group::Group;
use super::subject::{
    Subject, append, bodies, fetching, halted, heartbeat, id, pre_vote_reply, proposals_session,
    session, snapshot, vote_reply,
};

const SECOND: Span = Span(1_000_000_000);

/// Regression: a member with a broken disk sent the last possible term, and every node that received the message
/// adopted it.
#[test]
fn the_last_possible_term_is_refused_in_every_message() {
    let session = Session {
        term: Term(u64::MAX),
        ..Session::default()
    };
    for body in [
        Body::StaleTerm,
        pre_vote_reply(false),
        vote_reply(false),
        Body::AppendReply(AppendOutcome::Blank),
        append(id(0, 0), 0, vec![]),
        heartbeat(0, 1),
        super::subject::request_vote(id(9, 9)),
        Body::InstallSnapshot {
            id: id(4, 7),
            source: super::subject::member(2),
        },
        Body::ForwardReadReply { index: None },
    ] {
        let mut subject = Subject::new(3);
        subject.receive(2, u64::MAX, session, body.clone());
        assert_eq!(subject.term(), 0, "{body:?}");
        assert_eq!(subject.node.status().refused.malformed, 1, "{body:?}");
        subject.elect();
    }
}

/// A group can continue from every term it accepts, even with a member that was absent.
#[test]
fn a_group_continues_after_the_highest_accepted_term() {
    let highest = 1 << 32;
    for (term, accepted) in [(highest, true), (highest + 2, false)] {
        let mut group = Group::led(3);
        let before = group.nodes[&1].status().term;
        group.cut.insert(3);
        let from = raft_core::Identity {
            member: super::subject::member(2),
            ..super::group::identity(2)
        };
        let forged = Envelope {
            from,
            boot: Boot(1),
            to: super::subject::member(1),
            term: Term(term),
            session: session(0),
            body: Body::StaleTerm,
        };
        group.input(1, Input::Receive(Box::new(forged)));
        assert_eq!(group.nodes[&1].status().term > before, accepted);
        group.pass(SECOND);
        group.cut.clear();
        group.pass(Span(5 * SECOND.0));
        let leader = group.leader().unwrap();
        let request = group.propose(leader);
        assert!(group.outcome(request).is_some());
        let terms: Vec<Term> = group
            .nodes
            .values()
            .map(|node| node.status().term)
            .collect();
        assert!(terms.iter().all(|term| *term == terms[0]), "{terms:?}");
    }
}

#[test]
fn a_snapshot_with_the_last_possible_term_is_not_installed() {
    let mut subject = Subject::new(3);
    let offer = Body::InstallSnapshot {
        id: id(4, 7),
        source: super::subject::member(2),
    };
    let asked = subject.receive(2, 5, session(5), offer);
    let (ticket, ..) = fetching(&asked).unwrap();
    let mut snapshot = snapshot(4, 7);
    snapshot.term = Term(u64::MAX);
    subject.settle(Input::SnapshotReceived { ticket, snapshot });
    assert_eq!((subject.term(), subject.last()), (5, id(0, 0)));
}

/// A node remembers the latest boot of each member and refuses earlier ones, so it must not accept the last possible
/// boot.
#[test]
fn a_message_with_the_last_possible_boot_is_refused() {
    let mut subject = Subject::new(3);
    let mut last = subject.envelope(2, 1, session(1), heartbeat(0, 1));
    last.boot = Boot(u64::MAX);
    subject.step(Input::Receive(last));
    assert_eq!(subject.node.status().refused.malformed, 1);
    let answered = subject.receive(2, 1, session(1), heartbeat(0, 1));
    assert!(matches!(
        bodies(&answered)[..],
        [Body::HeartbeatReply { .. }]
    ));
}

/// A follower remembers the latest round to determine the age of its state.
#[test]
fn a_heartbeat_with_the_last_possible_round_is_refused() {
    let mut subject = Subject::new(3);
    let said = subject.receive(2, 1, session(1), heartbeat(0, u64::MAX));
    assert_eq!(bodies(&said), []);
    subject.receive(2, 1, session(1), heartbeat(0, 1));
    assert_eq!(subject.node.staleness(subject.now), Some(Span(0)));
}

/// A leader accepts each numbered message once, and treats numbers below the highest one as late.
#[test]
fn a_forwarded_message_with_the_last_possible_number_is_ignored() {
    let mut subject = Subject::new(3);
    subject.elect();
    let ask = |subject: &mut Subject, counter| {
        let session = proposals_session(counter);
        let commands = vec![Bytes::from_static(b"x")];
        subject.receive(2, 1, session, Body::ForwardProposals { commands });
        subject.last().index
    };
    let first = 1 << 32;
    assert_eq!(ask(&mut subject, first + 1), Index(2));
    assert_eq!(ask(&mut subject, u64::MAX), Index(2));
    assert_eq!(ask(&mut subject, first + 2), Index(3));
}

/// Only a node that reaches the last term itself halts.
#[test]
fn a_node_in_the_last_possible_term_halts_without_affecting_others() {
    let state = raft_core::HardState {
        term: Term(u64::MAX),
        ..raft_core::HardState::default()
    };
    let mut broken = Subject::restored(3, state, vec![]);
    let said: Vec<Action> = broken.time_out();
    assert_eq!(halted(&said), Some(HaltReason::TermExhausted));
    let mut group = Group::led(3);
    let voice = broken.envelope(3, u64::MAX, session(u64::MAX), heartbeat(0, 1));
    let mut voice = *voice;
    voice.to = super::subject::member(2);
    group.input(2, Input::Receive(Box::new(voice)));
    group.pass(SECOND);
    assert_eq!(group.role(1), RoleKind::Leader);
    assert_eq!(group.nodes[&2].status().term, Term(1));
}
