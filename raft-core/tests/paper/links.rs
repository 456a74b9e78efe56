//! Links that are slow or lose only some messages: the pace of heartbeats, and reports of lost proposals.

use raft_core::{Body, Bytes, Envelope, Input, LinkState, Session, Span, Term, Time};

use super::group::Group;
use super::subject::{Subject, member, round_of, sent, session};

const SECOND: Span = Span::from_millis(1_000);

/// Returns the claim of a node in term 1.
fn claim(node: u64, heard: Time) -> Input {
    Input::Link {
        peer: member(node),
        term: Term(1),
        state: LinkState::Claimed,
        heard,
    }
}

fn is_heartbeat_to(envelope: &Envelope, node: u64) -> bool {
    envelope.to == member(node) && matches!(envelope.body, Body::Heartbeat { .. })
}

/// On a slow host, each further heartbeat only delays the answers.
#[test]
fn a_claimed_peer_gets_the_next_heartbeat_only_if_it_has_answered_the_latest() {
    for answers_latest in [false, true] {
        let mut subject = Subject::new(3);
        subject.elect();
        subject.matched(2, 1);
        subject.matched(3, 1);
        let earlier = round_of(&subject.time_out());
        for node in 1..=3 {
            subject.step(claim(node, subject.now));
        }
        let latest = round_of(&subject.time_out());
        let answered = if answers_latest { latest } else { earlier };
        subject.heartbeat_reply(3, answered, 1);
        let next = subject.time_out();
        let is_sent = sent(&next).any(|envelope| is_heartbeat_to(envelope, 3));
        assert_eq!(is_sent, answers_latest);
    }
}

/// Returns an idle group whose nodes all have their claims.
fn idle_group() -> Group {
    let mut group = Group::led(3);
    for node in 1..=3 {
        group.input(1, claim(node, group.now));
        group.input(node, claim(1, group.now));
    }
    group.pass(SECOND.times(2));
    group.sent.clear();
    group
}

fn heartbeats(group: &Group) -> usize {
    group.was_sent(|body| matches!(body, Body::Heartbeat { .. }))
}

/// Each command took a round of heartbeats to announce its commit: eight messages instead of four.
#[test]
fn occasional_commands_share_the_notice_of_their_commit() {
    let mut group = idle_group();
    for _ in 0..40 {
        group.propose(1);
        group.pass(Span::from_millis(100));
    }
    assert!(heartbeats(&group) <= 2 * 9, "{}", heartbeats(&group));
    group.pass(Span::from_millis(500));
    assert_eq!([2, 3].map(|node| group.commit_index(node)), [41, 41]);
    group.sent.clear();
    group.pass(SECOND.times(4));
    assert_eq!(group.sent, []);
}

#[test]
fn only_a_notice_that_follows_another_and_that_nobody_awaits_is_deferred() {
    let soon = Span::from_millis(60);
    let mut group = idle_group();
    group.propose(1);
    group.pass(soon);
    assert_eq!(group.commit_index(2), 2, "the first command");
    group.propose(1);
    group.pass(soon);
    assert_eq!(group.commit_index(2), 2, "the second command");

    // The append with the commit index is lost, so only a heartbeat can tell it.
    group.lose = |envelope| matches!(envelope.body, Body::AppendEntries { .. });
    group.input(1, Input::CommitAwaited { peer: member(2) });
    group.pass(soon);
    assert_eq!(group.commit_index(2), 3, "an awaited command");
}

/// Otherwise one sick host would keep thousands of idle groups busy on the healthy ones.
#[test]
fn an_idle_leader_rarely_sends_heartbeats_to_a_peer_that_takes_no_entries() {
    let mut group = idle_group();
    group.lose =
        |envelope| envelope.to == member(3) && matches!(envelope.body, Body::AppendEntries { .. });
    group.propose(1);
    group.pass(SECOND.times(4));
    group.sent.clear();
    group.pass(SECOND.times(8));
    let beats = group.sent.iter().filter(|sent| is_heartbeat_to(sent, 3));
    let count = beats.count();
    assert!((1..=4).contains(&count), "{count} heartbeats");
}

/// Delivers a numbered message with these proposals from both followers to node 1, and lets a second pass.
fn forward(group: &mut Group, counter: u64, commands: &[Bytes]) {
    // In its sequence, it follows the number before it. Each loss has begun another pass.
    let pass = counter / 2;
    let added = raft_core::Index(1 << 32 | pass << 33 | 1 << 37);
    for node in [2, 3] {
        let mut earlier = group.sent.iter();
        let earlier = earlier.find(|sent| sent.from.member == member(node));
        let envelope = Envelope {
            term: Term(1),
            session: Session {
                counter,
                added,
                ..session(1)
            },
            body: Body::ForwardProposals {
                commands: commands.to_vec(),
            },
            ..earlier.unwrap().clone()
        };
        group.input(1, Input::Receive(Box::new(envelope)));
    }
    group.pass(SECOND);
}

/// An empty message follows proposals without an answer. A leader gives way after three losses in a row.
#[test]
fn proposals_that_were_only_answered_late_do_not_count_as_lost() {
    let mut group = Group::led(3);
    forward(&mut group, 1, &[Bytes::from_static(b"x")]);
    // The proposals with the numbers 3, 5 and 7 are lost.
    for counter in [2, 4, 6] {
        forward(&mut group, counter, &[]);
        assert_eq!(group.leader(), Some(1));
    }
    forward(&mut group, 8, &[]);
    assert!(matches!(group.leader(), Some(2 | 3)));
}
