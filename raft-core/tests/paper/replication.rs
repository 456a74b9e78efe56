//! Log replication (§5.3) and the commit rule (§5.4.2).

use raft_core::{
    Action, AppendOutcome, Body, Bytes, Configuration, Entry, HaltReason, HardState, Index, Input,
    LogReadOutcome, Options, Payload, RequestId, Round, Span, Term,
};

use super::group::Group;
use super::subject::{
    Subject, append, bodies, command, halted, heartbeat, id, log, member, read_of, sent, session,
};

fn conflict(actions: &[Action]) -> Option<(u64, raft_core::EntryId)> {
    bodies(actions).into_iter().find_map(|body| match body {
        Body::AppendReply(AppendOutcome::Conflict { previous, hint }) => Some((previous.0, hint)),
        _ => None,
    })
}

/// Returns the appends sent to a peer: the index before the first entry, and the number of entries.
fn appends(actions: &[Action], to: u64) -> Vec<(u64, usize)> {
    let to_peer = sent(actions).filter(|envelope| envelope.to == member(to));
    let appends = to_peer.filter_map(|envelope| match &envelope.body {
        Body::AppendEntries {
            previous, entries, ..
        } => Some((previous.index.0, entries.len())),
        _ => None,
    });
    appends.collect()
}

fn restored(term: u64, ids: &[(u64, u64)]) -> Subject {
    let state = HardState {
        term: Term(term),
        ..HardState::default()
    };
    Subject::restored(3, state, log(ids))
}

/// The consistency check of §5.3.
#[test]
fn entries_are_refused_when_the_previous_one_is_missing() {
    let mut subject = restored(1, &[(1, 1)]);
    let got = subject.receive(2, 2, session(2), append(id(2, 5), 0, log(&[(2, 6)])));
    assert_eq!(conflict(&got), Some((5, id(1, 1))));
    assert_eq!(subject.last(), id(1, 1));
}

/// §5.3: "If an existing entry conflicts with a new one, delete the existing entry and all that
/// follow it".
#[test]
fn a_conflicting_entry_is_replaced_with_all_that_follow() {
    let mut subject = restored(1, &[(1, 1), (1, 2), (1, 3)]);
    subject.receive(2, 2, session(2), append(id(1, 1), 0, log(&[(2, 2)])));
    assert_eq!(subject.last(), id(2, 2));
}

/// The append is a duplicate, or an old one that arrives late (S47, L01).
#[test]
fn a_shorter_matching_append_truncates_nothing() {
    let mut subject = restored(1, &[(1, 1), (1, 2), (1, 3)]);
    subject.receive(2, 1, session(1), append(id(0, 0), 0, log(&[(1, 1)])));
    assert_eq!(subject.last(), id(1, 3));
}

// Rule S45; bug L03.
#[test]
fn a_follower_commits_only_entries_that_match_its_leader() {
    let mut subject = restored(1, &[(1, 1), (1, 2), (1, 3)]);
    subject.receive(2, 2, session(2), append(id(1, 1), 3, vec![]));
    assert_eq!(
        subject.commit(),
        1,
        "entries 2 and 3 may be another leader's"
    );
    subject.receive(2, 2, session(2), heartbeat(3, 1));
    assert_eq!(subject.commit(), 1);
}

/// After a truncation, the truncated entries no longer count as matching.
#[test]
fn truncated_entries_no_longer_count_as_matching() {
    let mut subject = Subject::new(3);
    let ten: Vec<(u64, u64)> = (1..=10).map(|index| (3, index)).collect();
    subject.receive(2, 5, session(5), append(id(0, 0), 0, log(&ten)));
    subject.receive(2, 5, session(5), append(id(3, 4), 10, log(&[(4, 5)])));
    assert_eq!((subject.last(), subject.commit()), (id(4, 5), 5));
}

// Rule S46.
#[test]
fn a_heartbeat_limits_the_commit_index_to_the_peers_match_index() {
    let mut subject = Subject::new(3);
    subject.elect();
    subject.propose(1);
    subject.matched(2, 2);
    assert_eq!(subject.commit(), 2);
    let beat = subject.time_out();
    let told = sent(&beat)
        .find(|envelope| envelope.to == member(3))
        .unwrap();
    assert!(matches!(
        told.body,
        Body::Heartbeat {
            commit: Index(0),
            ..
        }
    ));
}

// Rule S48.
#[test]
fn a_leader_that_contradicts_a_committed_entry_halts_the_node() {
    let mut subject = Subject::new(3);
    let body = append(id(0, 0), 2, log(&[(1, 1), (1, 2)]));
    subject.settle(Input::Receive(subject.envelope(2, 1, session(1), body)));
    let got = subject.receive(3, 2, session(2), append(id(1, 1), 0, log(&[(2, 2)])));
    let reason = HaltReason::CommittedConflict {
        index: Index(2),
        committed: Term(1),
        found: Term(2),
    };
    assert_eq!(halted(&got), Some(reason));
    // Regression: a restarted node had forgotten the commit index, and replaced the only copy of a committed entry.
    let written = got.iter().find_map(|action| match action {
        Action::Persist(persist) => persist.hard_state.as_deref(),
        _ => None,
    });
    assert_eq!(written.unwrap().commit, Index(2));
}

// Rule S49.
#[test]
fn an_append_below_the_commit_index_is_answered_with_the_index_verified_for_its_leader() {
    let matched = |index| Body::AppendReply(AppendOutcome::Matched(Index(index)));
    let mut subject = Subject::new(3);
    let body = append(id(0, 0), 3, log(&[(1, 1), (1, 2), (1, 3)]));
    subject.settle(Input::Receive(subject.envelope(2, 1, session(1), body)));
    let early = || append(id(1, 1), 2, log(&[(1, 2)]));

    // This leader has already sent all three entries.
    let got = subject.receive(2, 1, session(1), early());
    assert_eq!(bodies(&got), [matched(3)]);

    // The next leader has shown only two. etcd would answer with the commit index.
    let got = subject.settle(Input::Receive(subject.envelope(3, 2, session(2), early())));
    assert_eq!(bodies(&got), [matched(2)]);
}

/// The leader skips one conflicting term per round trip instead of one entry (§5.3).
#[test]
fn a_leader_skips_conflicting_entries_by_term() {
    let ids: Vec<(u64, u64)> = (1..=100)
        .map(|i| (1, i))
        .chain((101..=200).map(|i| (5, i)))
        .collect();
    let mut subject = restored(5, &ids);
    subject.elect();
    // The follower has 150 entries of term 2 where the leader has entries of term 5.
    let reply = AppendOutcome::Conflict {
        previous: Index(200),
        hint: id(2, 150),
    };
    let reply = subject.envelope(2, 6, session(6), Body::AppendReply(reply));
    let next = subject.step(Input::Receive(reply));
    assert_eq!(
        appends(&next, 2).first().map(|(previous, _)| *previous),
        Some(100)
    );
}

// Rule S50.
#[test]
fn late_replies_do_not_lower_the_match_or_next_index() {
    let mut subject = Subject::new(3);
    subject.elect();
    for request in 1..=5 {
        subject.propose(request);
    }
    subject.matched(2, 6);
    subject.matched(2, 3);
    let stale = AppendOutcome::Conflict {
        previous: Index(4),
        hint: id(0, 0),
    };
    subject.receive(2, 1, session(1), Body::AppendReply(stale));
    let known: Vec<_> = subject.node.status().peers().collect();
    assert_eq!(known[0], (member(2), Index(6), Index(7)));
}

/// The reply belongs to an earlier session (S50, L20).
#[test]
fn an_append_reply_of_another_session_is_refused() {
    let mut subject = Subject::new(3);
    subject.elect();
    let mut other = session(1);
    other.counter = 7;
    subject.receive(
        2,
        1,
        other,
        Body::AppendReply(AppendOutcome::Matched(Index(1))),
    );
    assert_eq!(subject.commit(), 0);
    assert_eq!(subject.node.status().refused.stale_session, 1);
}

// Rule S51.
#[test]
fn appends_are_pipelined_up_to_the_window() {
    let options = Options {
        inflight_appends_max: 2,
        ..Options::default()
    };
    let mut subject = Subject::with_options(3, HardState::default(), vec![], options);
    subject.elect();
    subject.matched(2, 1);
    let sent_at = |actions: &[Action]| appends(actions, 2);
    assert_eq!(sent_at(&subject.propose(1)), [(1, 1)]);
    assert_eq!(sent_at(&subject.propose(2)), [(2, 1)]);
    assert_eq!(sent_at(&subject.propose(3)), [], "two are on their way");
    assert_eq!(sent_at(&subject.matched(2, 2)), [(3, 1)]);
}

/// An append was lost and no new proposal arrives. The leader must notice it with any round-trip time (S51).
#[test]
fn a_lost_append_is_sent_again_after_a_heartbeat_reply() {
    let mut subject = Subject::new(3);
    subject.elect();
    subject.matched(2, 1);
    subject.matched(3, 1);
    subject.propose(1);
    subject.time_out();
    subject.heartbeat_reply(3, 1, 2);
    subject.time_out();
    // The reply to the first heartbeat arrives after the second was sent.
    let again = subject.heartbeat_reply(2, 1, 1);
    assert_eq!(appends(&again, 2), [(1, 1)]);
}

#[test]
fn a_heartbeat_reply_replaces_a_lost_append_reply() {
    let mut subject = Subject::new(3);
    subject.elect();
    subject.matched(2, 1);
    subject.propose(1);
    subject.time_out();
    subject.heartbeat_reply(2, 1, 2);
    assert_eq!(subject.commit(), 2);
}

// Rules S53 and S57.
#[test]
fn impossible_messages_are_refused_and_counted_as_malformed() {
    let mut subject = restored(1, &[(1, 1)]);
    for nonsense in [
        append(id(1, 1), 0, log(&[(2, 3)])),
        append(id(1, 1), 0, log(&[(2, 2), (1, 3)])),
        append(id(1, 1), 0, log(&[(9, 2)])),
        append(id(1, u64::MAX), 0, log(&[(2, 2)])),
        append(id(9, 1), 0, vec![]),
    ] {
        subject.receive(2, 2, session(2), nonsense);
    }
    assert_eq!(subject.last(), id(1, 1));
    assert_eq!(subject.node.status().refused.malformed, 5);
    subject.elect();
    let term = subject.term();
    for (round, received, matched) in [(99, 0, 0), (0, 99, 0), (0, 0, 1)] {
        let body = Body::HeartbeatReply {
            round: Round(round),
            received: Index(received),
            matched: Index(matched),
            promised: Span(0),
            disk: raft_core::DiskHealth::Healthy,
        };
        subject.receive(2, term, session(term), body);
    }
    subject.receive(
        2,
        term,
        session(term),
        Body::AppendReply(AppendOutcome::Matched(Index(99))),
    );
    assert_eq!(subject.node.status().refused.malformed, 9);
}

/// §5.4.2, Figure 8 (S44, C01).
#[test]
fn an_older_term_commits_only_through_an_entry_of_the_current_term() {
    let mut subject = restored(2, &[(1, 1), (2, 2)]);
    subject.elect();
    subject.matched(2, 2);
    assert_eq!(subject.commit(), 0, "on a majority, but not committed");
    subject.matched(2, 3);
    assert_eq!(subject.commit(), 3);
}

/// A leader learns what is committed by committing an entry of its own term (§8, S44, C05).
#[test]
fn a_new_leader_starts_its_term_with_a_no_op() {
    let mut subject = restored(2, &[(1, 1), (2, 2)]);
    let elected = subject.elect();
    assert_eq!(subject.last(), id(3, 3));
    let appended = sent(&elected).find_map(|envelope| match &envelope.body {
        Body::AppendEntries { entries, .. } => entries.last().cloned(),
        _ => None,
    });
    assert_eq!(appended.map(|entry| entry.payload), Some(Payload::Noop));
}

// Rule S55.
#[test]
fn a_proposal_after_stepping_down_is_not_appended() {
    let mut subject = Subject::new(3);
    subject.elect();
    let last = subject.last();
    subject.receive(2, 9, session(9), append(id(0, 0), 0, vec![]));
    subject.propose(1);
    assert_eq!(subject.last(), last);
}

// Rule S56.
#[test]
fn proposals_beyond_the_quota_are_refused_but_one_is_always_accepted() {
    let options = Options {
        uncommitted_bytes_max: 100,
        ..Options::default()
    };
    let mut subject = Subject::with_options(3, HardState::default(), vec![], options);
    subject.elect();
    let large = Bytes::from(vec![0; 5_000]);
    let refused = |actions: &[Action]| {
        actions.iter().any(|action| {
            matches!(
                action,
                Action::Resolve {
                    outcome: raft_core::Outcome::Rejected(_),
                    ..
                }
            )
        })
    };
    let propose = |subject: &mut Subject, request| {
        let (request, command) = (RequestId(request), large.clone());
        subject.settle(Input::Propose { request, command })
    };
    assert!(!refused(&propose(&mut subject, 1)));
    assert!(refused(&propose(&mut subject, 2)));
    subject.matched(2, 2);
    assert!(!refused(&propose(&mut subject, 3)));
}

/// Dissertation §4.1 (S25, M04).
#[test]
fn a_configuration_applies_from_its_append_to_its_truncation() {
    let mut subject = Subject::new(3);
    let change = |term, index, voters: u64| Entry {
        payload: Payload::Configuration(Configuration::of_voters((1..=voters).map(member)).into()),
        ..command(term, index)
    };
    let voters = |subject: &Subject| subject.node.status().configuration.voters.len();
    let entries = vec![change(1, 1, 4), change(1, 2, 5)];
    subject.receive(2, 1, session(1), append(id(0, 0), 0, entries));
    assert_eq!(voters(&subject), 5);
    subject.receive(3, 2, session(2), append(id(1, 1), 0, log(&[(2, 2)])));
    assert_eq!(voters(&subject), 4);
    subject.receive(3, 3, session(3), append(id(0, 0), 0, log(&[(3, 1)])));
    assert_eq!(voters(&subject), 3);
}

/// Entries that were evicted from memory are read back in pieces of limited size, and checked (P5).
#[test]
fn a_peer_far_behind_is_sent_entries_from_the_disk() {
    let options = Options {
        tail_bytes_max: 0,
        ..Options::default()
    };
    let state = HardState {
        term: Term(1),
        ..HardState::default()
    };
    let all: Vec<(u64, u64)> = (1..=20).map(|index| (1, index)).collect();
    let mut subject = Subject::with_options(3, state, log(&all), options);
    subject.elect();
    subject.matched(3, 21);
    assert_eq!(subject.commit(), 21);
    let behind = AppendOutcome::Conflict {
        previous: Index(20),
        hint: id(0, 0),
    };
    let reply = subject.envelope(2, 2, session(2), Body::AppendReply(behind));
    let actions = subject.step(Input::Receive(reply));
    let read = actions.iter().find_map(|action| match action {
        Action::ReadLog(read) => Some(*read),
        _ => None,
    });
    let read = read.expect("the entries are not in memory");
    assert_eq!(read.from, Index(1));
    let outcome = LogReadOutcome::Entries(log(&all[..5]));
    let sent = subject.step(Input::LogRead {
        ticket: read.ticket,
        outcome,
    });
    assert_eq!(appends(&sent, 2), [(0, 5)]);
}

/// Regression: a reply without new information must not discard a log read in progress.
#[test]
fn a_pending_log_read_is_not_repeated_with_each_heartbeat() {
    let state = HardState {
        term: Term(1),
        ..HardState::default()
    };
    let all: Vec<(u64, u64)> = (1..=20).map(|index| (1, index)).collect();
    let mut subject = Subject::with_log_on_disk(3, state, &log(&all));
    subject.elect();
    let behind = AppendOutcome::Conflict {
        previous: Index(20),
        hint: id(1, 4),
    };
    let reply = subject.envelope(2, 2, session(2), Body::AppendReply(behind));
    let reads = |actions: &[Action]| {
        actions
            .iter()
            .filter(|action| matches!(action, Action::ReadLog(_)))
            .count()
    };
    assert_eq!(reads(&subject.step(Input::Receive(reply))), 1);
    for round in 1..=3 {
        subject.time_out();
        assert_eq!(reads(&subject.heartbeat_reply(2, round, 4)), 0);
    }
}

/// Regression: a follower that refuses entries must not receive them again with every read.
#[test]
fn a_probe_is_repeated_with_heartbeats_but_not_with_reads() {
    let mut subject = Subject::new(3);
    subject.elect();
    for request in 0..5 {
        let request = RequestId(request);
        let asked = subject.step(read_of(request));
        assert_eq!(appends(&asked, 2), []);
        let round = u64::try_from(bodies(&asked).len()).unwrap() / 2 * (request.0 + 1);
        assert_eq!(appends(&subject.heartbeat_reply(2, round, 0), 2), []);
    }
    subject.time_out();
    assert_eq!(appends(&subject.heartbeat_reply(2, 6, 0), 2), [(0, 1)]);
}

#[test]
fn a_node_halts_if_entries_on_the_disk_have_changed() {
    let state = HardState {
        term: Term(1),
        commit: Index(1),
        ..HardState::default()
    };
    for (outcome, expected) in [
        (LogReadOutcome::Entries(log(&[(1, 1)])), None),
        (LogReadOutcome::Damaged, Some(1)),
        (LogReadOutcome::Entries(log(&[(9, 1)])), Some(1)),
        (LogReadOutcome::Entries(vec![]), Some(1)),
    ] {
        let mut subject = Subject::with_log_on_disk(1, state, &log(&[(1, 1)]));
        let first = subject.step(Input::Tick);
        let Some(Action::ReadLog(read)) = first.first() else {
            panic!("the entries to apply are not in memory: {first:?}");
        };
        let ticket = read.ticket;
        let actions = subject.step(Input::LogRead { ticket, outcome });
        let expected = expected.map(|index| HaltReason::LogDamaged {
            index: Index(index),
        });
        assert_eq!(halted(&actions), expected);
    }
}

/// Proposals passed in before one `drain` result in one write and one append per peer.
#[test]
fn a_batch_of_proposals_is_written_and_sent_once() {
    let mut subject = Subject::new(3);
    subject.elect();
    subject.matched(2, 1);
    subject.matched(3, 1);
    for request in 0..100 {
        let at = subject.now;
        let (request, command) = (RequestId(request), Bytes::from_static(b"x"));
        let input = Input::Propose { request, command };
        subject.node.handle(raft_core::Event { at, input });
    }
    let mut actions = Vec::new();
    subject.node.drain(&mut actions);
    assert_eq!(appends(&actions, 2), [(1, 100)]);
    assert_eq!(appends(&actions, 3), [(1, 100)]);
    let written: Vec<_> = super::subject::persists(&actions).collect();
    assert_eq!(written.len(), 1);
    let shared = sent(&actions).all(|envelope| match &envelope.body {
        Body::AppendEntries { entries, .. } => std::sync::Arc::ptr_eq(entries, &written[0].entries),
        _ => true,
    });
    assert!(shared, "peers and disk share one run of entries");
}

#[test]
fn a_restarted_peer_is_probed_again() {
    let mut subject = Subject::new(3);
    subject.elect();
    subject.matched(2, 1);
    subject.propose(1);
    let round = Body::HeartbeatReply {
        round: Round(0),
        received: Index(0),
        matched: Index(0),
        promised: Span(0),
        disk: raft_core::DiskHealth::Healthy,
    };
    let mut reply = subject.envelope(2, 1, session(1), round);
    reply.boot = raft_core::Boot(2);
    let actions = subject.step(Input::Receive(reply));
    assert_eq!(
        appends(&actions, 2),
        [(1, 1)],
        "from the last entry known to be durable there"
    );
    assert_eq!(sent(&actions).next().unwrap().session.counter, 1);
    subject.now = subject.now + Span::from_millis(1);
    // Late replies of the earlier boot do not count.
    subject.receive(
        2,
        1,
        session(1),
        Body::AppendReply(AppendOutcome::Matched(Index(2))),
    );
    assert_eq!(subject.commit(), 1);
}

/// Late and repeated replies never lower the next index (S52).
#[test]
fn next_index_stays_above_match_index_for_any_order_of_replies() {
    let mut subject = Subject::new(3);
    subject.elect();
    for request in 1..=4 {
        subject.propose(request);
    }
    let peer = |subject: &Subject| {
        let status = subject.node.status();
        let mut peers = status.peers().filter(|(peer, ..)| *peer == member(2));
        let (_, matched, next) = peers.next().unwrap();
        (matched.0, next.0)
    };
    subject.matched(2, 1);
    let conflict = AppendOutcome::Conflict {
        previous: Index(5),
        hint: id(1, 1),
    };
    for (answer, expected) in [
        (AppendOutcome::Matched(Index(4)), 4),
        (AppendOutcome::Matched(Index(2)), 4),
        (conflict, 4),
        (AppendOutcome::Matched(Index(4)), 4),
        (AppendOutcome::Matched(Index(5)), 5),
        (conflict, 5),
    ] {
        let term = subject.term();
        subject.receive(2, term, session(term), Body::AppendReply(answer));
        let (matched, next) = peer(&subject);
        assert_eq!(matched, expected);
        assert!(next > matched, "{next} is sent next, {matched} is matched");
    }
}

/// A driver that proposes on behalf of a follower lets it wait for the entry.
#[test]
fn a_follower_that_awaits_the_commit_index_gets_it_before_the_next_heartbeat() {
    let mut group = Group::led_with(3, Options::default());
    group.propose(1);
    let committed = |group: &Group, node| group.nodes[&node].status().commit_index;
    assert!(committed(&group, 2) < committed(&group, 1));
    group.input(1, Input::CommitAwaited { peer: member(2) });
    assert_eq!(committed(&group, 2), committed(&group, 1));
    assert!(committed(&group, 3) < committed(&group, 1));
}

/// Regression: on a slow link, each new leader lost its majority behind its first large append.
#[test]
fn appends_shrink_with_each_term_without_a_commit_until_the_next_commit() {
    /// Returns the number of entries in the first append to a peer that reports an empty log.
    fn first_append(subject: &mut Subject, peer: u64) -> usize {
        let entries = bodies(&subject.matched(peer, 0))
            .into_iter()
            .find_map(|body| match body {
                Body::AppendEntries { entries, .. } => Some(entries.len()),
                _ => None,
            });
        entries.unwrap()
    }
    for (fruitless, expected) in [(0, 104), (1, 26), (2, 6), (3, 1), (1_000, 1)] {
        let hard_state = HardState {
            term: Term(fruitless),
            ..HardState::default()
        };
        let mut subject = Subject::restored(3, hard_state, vec![]);
        subject.elect();
        for request in 0..200 {
            subject.settle(Input::Propose {
                request: RequestId(request),
                command: vec![7; 10_000].into(),
            });
        }
        assert_eq!(first_append(&mut subject, 2), expected, "{fruitless} terms");
        subject.matched(2, 1);
        assert_eq!(first_append(&mut subject, 3), 104);
    }
}
