//! Disks that were reset to an earlier state, for example by restoring a virtual machine or a data folder. The member
//! keeps its identity but lacks entries that it acknowledged.

use raft_core::{
    Action, Alert, AppendOutcome, Body, Boot, Cause, Event, HardState, Index, Input, Node, Options,
    Outcome, Restored, RoleKind, Session, Span, Term, TermRuns,
};

use super::group::{Group, identity};
use super::subject::{
    Subject, append, bodies, command, empty, heartbeat, id, log, member, outcomes, pre_vote_reply,
    request_vote, round_of, sent, session, vote_reply,
};

const SECOND: Span = Span(1_000_000_000);

/// Returns a group of three in which node 3 runs on its disk from `lives` boots ago, with `kept` entries.
fn rolled_back(kept: u64, lives: u64) -> Group {
    let mut group = Group::led(3);
    for _ in 0..20 {
        group.propose(1);
    }
    // The others have received messages from three boots of node 3.
    for boot in 2..=4 {
        restart(&mut group, boot, 21);
        group.pass(SECOND);
    }
    restart(&mut group, 4 - lives, kept);
    group
}

/// Restarts node 3 with this boot and this many entries, all of term 1.
fn restart(group: &mut Group, boot: u64, entries: u64) {
    let mut terms = TermRuns::new(raft_core::EntryId::ZERO);
    (1..=entries).for_each(|index| terms.append(id(1, index)));
    let restored = Restored {
        identity: identity(3),
        boot: Boot(boot),
        hard_state: HardState {
            term: Term(u64::from(entries > 0)),
            ..HardState::default()
        },
        terms,
        tail: Vec::from_iter((1..=entries).map(|index| command(1, index))),
        ..empty(3)
    };
    let node = Node::new(group.now, Options::default(), restored, 0).unwrap();
    group.nodes.insert(3, node);
}

fn last(group: &Group, node: u64) -> u64 {
    group.nodes[&node].status().last.index.0
}

/// Regression: the leader treated the missing entries as acknowledged and never sent them again. With another node
/// down, nothing was committed.
#[test]
fn a_follower_receives_all_entries_again_after_a_disk_rollback() {
    for lives in [0, 1, 3] {
        for kept in [0, 5, 20] {
            let mut group = rolled_back(kept, lives);
            group.pass(SECOND);
            assert_eq!(
                last(&group, 3),
                last(&group, 1),
                "{lives} lives ago, with {kept} entries"
            );
            assert_eq!(group.nodes[&3].status().recovering, None);
            group.cut.insert(2);
            let request = group.propose(1);
            assert!(matches!(
                group.outcome(request),
                Some(Outcome::Committed(_))
            ));
            assert_eq!(group.leader(), Some(1));
        }
    }
}

/// Regression: the node counted its forwarded writes from the beginning of the same boot again. The leader took them for
/// repetitions and ignored them, so each ended with an unknown outcome after seconds.
#[test]
fn a_node_forwards_writes_right_after_a_disk_rollback() {
    for kept in [5, 20] {
        let mut group = rolled_back(kept, 0);
        for _ in 0..3 {
            group.pass(SECOND);
            for _ in 0..10 {
                let request = group.propose(3);
                let outcome = group.outcome(request);
                assert!(
                    matches!(outcome, Some(Outcome::Committed(_))),
                    "{outcome:?}"
                );
            }
            restart(&mut group, 4, kept);
        }
    }
}

/// The other nodes remember later boots of it, but must accept it as an ordinary member.
#[test]
fn a_node_that_recovered_from_a_rollback_votes_and_leads() {
    let mut group = rolled_back(5, 3);
    group.pass(SECOND);
    group.cut.insert(1);
    group.pass(Span(5 * SECOND.0));
    assert!(matches!(group.leader(), Some(2 | 3)));
    let led = group.leader().unwrap();
    let other = 5 - led;
    let request = group.transfer(led, Some(other));
    group.pass(SECOND);
    assert!(matches!(
        group.outcome(request),
        Some(Outcome::Transferred(_))
    ));
    assert_eq!(group.leader(), Some(other));
    let request = group.propose(3);
    assert!(matches!(
        group.outcome(request),
        Some(Outcome::Committed(_))
    ));
}

/// Returns node 1 with one entry, after its leader reported that it had acknowledged five.
fn recovering() -> (Subject, Vec<Action>) {
    let state = HardState {
        term: Term(1),
        ..HardState::default()
    };
    let mut subject = Subject::restored(3, state, log(&[(1, 1)]));
    let told = subject.receive(2, 1, session(1), heartbeat(5, 1));
    (subject, told)
}

fn asks_for_votes(actions: &[Action]) -> bool {
    bodies(actions)
        .iter()
        .any(|body| matches!(body, Body::RequestPreVote { .. } | Body::RequestVote { .. }))
}

/// The node may have had the only other copy of a committed entry. With its vote, a leader without that entry could
/// win.
#[test]
fn a_node_that_lost_acknowledged_entries_helps_to_elect_nobody_without_them() {
    let (mut subject, told) = recovering();
    let alert = Alert::Forgot {
        peer: member(1),
        acknowledged: Index(5),
        lacks: Index(2),
    };
    assert!(told.contains(&Action::Alert(alert)));
    assert_eq!(subject.node.status().recovering, Some(Index(5)));
    for _ in 0..5 {
        assert!(!asks_for_votes(&subject.time_out()));
    }
    assert!(!asks_for_votes(&subject.settle(Input::Campaign)));
    let later = |term: u64| Session {
        term: Term(term),
        ..Session::default()
    };
    let last = id(1, 5);
    for (last, granted) in [(id(1, 4), false), (last, true)] {
        let said = subject.receive(3, 1, later(2), Body::RequestPreVote { last });
        assert_eq!(bodies(&said), [pre_vote_reply(granted)]);
    }
    // It may have voted in the term of the loss.
    let said = subject.receive(3, 1, later(1), request_vote(last));
    assert_eq!(bodies(&said), [vote_reply(false)]);
    let asked = subject.envelope(3, 2, later(2), request_vote(id(1, 4)));
    let said = bodies(&subject.settle(Input::Receive(asked)));
    assert_eq!(said, [vote_reply(false)]);
    // The missing entries arrive, but count only once they are durable.
    let rest = log(&[(1, 2), (1, 3), (1, 4), (1, 5)]);
    let filled = subject.receive(3, 2, session(2), append(id(1, 1), 5, rest));
    subject.receive(3, 2, session(2), heartbeat(5, 1));
    assert_eq!(subject.node.status().recovering, Some(Index(5)));
    subject.persisted(&filled);
    assert_eq!(subject.node.status().recovering, None);
    subject.now = subject.now + Options::default().election_timeout;
    let asked = subject.envelope(2, 3, later(3), request_vote(last));
    let said = bodies(&subject.settle(Input::Receive(asked)));
    assert_eq!(said, [vote_reply(true)]);
}

/// An entry of the leader's term proves that the log up to it is the leader's (§5.3).
#[test]
fn a_recovery_ends_once_the_last_lost_entry_is_durable_even_without_a_commit_index() {
    let (mut subject, _) = recovering();
    for (index, recovering) in [(2, Some(5)), (3, Some(5)), (4, Some(5)), (5, None)] {
        let next = append(id(1, index - 1), 1, log(&[(1, index)]));
        let next = subject.envelope(2, 1, session(1), next);
        subject.settle(Input::Receive(next));
        assert_eq!(subject.node.status().recovering, recovering.map(Index));
    }
    assert!(subject.commit() < 5);
}

/// A leader reports only acknowledged entries, so a node that is merely behind does not enter recovery.
#[test]
fn a_node_that_is_merely_behind_does_not_enter_recovery() {
    let mut group = Group::led(3);
    group.lose =
        |envelope| envelope.to.node.0 == 3 && matches!(envelope.body, Body::AppendEntries { .. });
    for _ in 0..5 {
        group.propose(1);
    }
    group.pass(SECOND);
    assert!(last(&group, 3) < last(&group, 1));
    assert_eq!(group.nodes[&3].status().recovering, None);
    assert!(
        !group
            .alerts
            .iter()
            .any(|(_, alert)| matches!(alert, Alert::Forgot { .. }))
    );
}

/// Returns the leader of three nodes, whose peer 2 has acknowledged everything.
fn leader() -> Subject {
    let mut subject = Subject::new(3);
    subject.elect();
    for request in 1..=4 {
        subject.propose(request);
    }
    subject.matched(2, 5);
    subject
}

fn lacks(subject: &mut Subject, exchange: Session, previous: u64) {
    let conflict = AppendOutcome::Conflict {
        previous: Index(previous),
        hint: id(0, 0),
    };
    subject.receive(2, 1, exchange, Body::AppendReply(conflict));
}

fn matched(subject: &Subject) -> u64 {
    let mut peers = subject.node.status().peers();
    peers.find(|(peer, ..)| *peer == member(2)).unwrap().1.0
}

/// A late reply looks the same, and must not lower the acknowledged index (S50).
#[test]
fn acknowledged_entries_are_lost_only_if_a_later_session_reports_it() {
    let mut subject = leader();
    subject.step(Input::PeerUnreachable { peer: member(2) });
    lacks(&mut subject, session(1), 5);
    assert_eq!(matched(&subject), 5);
    let beat = subject.time_out();
    let exchange = sent(&beat)
        .find(|envelope| envelope.to == member(2))
        .unwrap()
        .session;
    assert!(exchange.counter > 0);
    lacks(&mut subject, session(1), 5);
    assert_eq!(matched(&subject), 5, "the reply is too old");
    lacks(&mut subject, exchange, 5);
    assert_eq!(matched(&subject), 0);
    assert_eq!(subject.commit(), 5, "committed entries stay committed");
    // The leader reports the loss until the peer has caught up, even if the peer restarts.
    let beat = bodies(&subject.time_out());
    let told = beat.iter().any(|body| {
        matches!(
            body,
            Body::Heartbeat {
                commit: Index(5),
                ..
            }
        )
    });
    assert!(told, "{beat:?}");
}

/// The message answers a request sent after the later boot fell silent, so its process is running.
#[test]
fn a_message_of_an_earlier_boot_counts_if_provably_current() {
    let mut subject = leader();
    let answer = |subject: &mut Subject, boot: u64, round: u64| {
        let body = Body::HeartbeatReply {
            round: raft_core::Round(round),
            received: Index(0),
            matched: Index(0),
            promised: Span(0),
            disk: raft_core::DiskHealth::Healthy,
        };
        let beat = sent(&subject.node.clone().step(Event {
            at: subject.now + Options::default().heartbeat_interval,
            input: Input::Tick,
        }))
        .find(|envelope| envelope.to == member(2))
        .unwrap()
        .session;
        let mut reply = subject.envelope(2, 1, beat, body);
        reply.boot = Boot(boot);
        subject.step(Input::Receive(reply));
        subject.node.status().refused.earlier_boot
    };
    let early = round_of(&subject.time_out());
    assert_eq!(answer(&mut subject, 5, early), 0);
    assert_eq!(answer(&mut subject, 3, early), 1, "the message may be old");
    let late = round_of(&subject.time_out());
    assert_eq!(
        answer(&mut subject, 3, late),
        1,
        "only a running process knows this round"
    );
}

/// A vote was durable before it was sent.
#[test]
fn a_vote_of_an_earlier_boot_counts() {
    let mut subject = Subject::new(3);
    let mut newer = subject.envelope(2, 0, session(0), Body::StaleTerm);
    newer.boot = Boot(5);
    subject.step(Input::Receive(newer));
    subject.elect();
    assert_eq!(subject.role(), RoleKind::Leader);
    assert_eq!(subject.node.status().refused.earlier_boot, 0);
    let mut candidate = subject.envelope(
        2,
        9,
        session(9),
        Body::RequestVote {
            last: id(9, 9),
            cause: Cause::Timeout,
        },
    );
    candidate.boot = Boot(1);
    assert_eq!(outcomes(&subject.step(Input::Receive(candidate))), []);
    assert_eq!(subject.node.status().refused.earlier_boot, 0);
}

/// A copy of a store has an earlier boot number, and may get the same heartbeats as the original.
#[test]
fn an_earlier_boot_is_refused_in_a_round_that_the_later_boot_answered_at_once() {
    let mut subject = leader();
    for round in 1..=3 {
        let beats = subject.time_out();
        let beat = sent(&beats).find(|beat| beat.to == member(2)).unwrap();
        let body = Body::HeartbeatReply {
            round: raft_core::Round(round_of(&beats)),
            received: Index(5),
            matched: Index(5),
            promised: Span(0),
            disk: raft_core::DiskHealth::Healthy,
        };
        for boot in [5, 3] {
            let mut reply = subject.envelope(2, 1, beat.session, body.clone());
            reply.boot = Boot(boot);
            subject.step(Input::Receive(reply));
        }
        assert_eq!(subject.node.status().refused.earlier_boot, round);
    }
}

/// The process before the restart may have answered that round.
#[test]
fn a_late_answer_to_the_round_in_which_a_peer_restarted_proves_no_rollback() {
    let mut subject = leader();
    let round = round_of(&subject.time_out());
    let last = subject.last();
    let mut restarted = subject.envelope(2, 1, session(2), Body::RequestPreVote { last });
    restarted.boot = Boot(2);
    subject.step(Input::Receive(restarted));
    subject.heartbeat_reply(2, round, 5);
    assert_eq!(subject.node.status().refused.earlier_boot, 1);
}
