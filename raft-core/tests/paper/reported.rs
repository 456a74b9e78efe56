//! Faults reported for other implementations, reproduced with this one. Each test names the project and the issue.

use std::sync::atomic::{AtomicU64, Ordering};

use raft_core::{
    AppendOutcome, Body, Configuration, Consistency, EntryId, HardState, Index, Input,
    MemberChange, Options, Outcome, ProgressState, RequestId, Restored, RoleKind, Span, Term,
    TermRuns,
};

use super::group::{Group, add_learner, add_voter, identity, remove};
use super::subject::{
    self, Subject, append, bodies, fetching, heartbeat, id, log, member, pre_vote_reply, sent,
    session, snapshot,
};

const MILLI: Span = Span(1_000_000);
const SECOND: Span = Span(1_000_000_000);

fn is_committed(outcome: Option<&Outcome>) -> bool {
    matches!(outcome, Some(Outcome::Committed(_)))
}

/// Returns the index up to which a node acknowledges the log.
fn matched(actions: &[raft_core::Action]) -> Option<u64> {
    let matched = bodies(actions).into_iter().filter_map(|body| match body {
        Body::AppendReply(AppendOutcome::Matched(index)) => Some(index.0),
        _ => None,
    });
    matched.max()
}

/// Returns the replication state of node 3.
fn state(leader: &Subject) -> ProgressState {
    let status = leader.node.status();
    let mut peers = status.replication();
    peers.find(|(peer, _)| *peer == member(3)).unwrap().1
}

/// See hashicorp/raft #697.
#[test]
fn a_snapshot_replaces_a_log_that_differs_at_its_last_entry() {
    let mut subject = Subject::new(3);
    let own = log(&[(1, 1), (1, 2), (2, 3), (2, 4), (2, 5), (2, 6)]);
    let body = append(id(0, 0), 2, own);
    subject.settle(Input::Receive(subject.envelope(3, 2, session(2), body)));
    let offer = Body::InstallSnapshot {
        id: id(4, 4),
        source: member(2),
    };
    let asked = subject.receive(2, 5, session(5), offer);
    let (ticket, ..) = fetching(&asked).unwrap();
    let done = subject.settle(Input::SnapshotReceived {
        ticket,
        snapshot: snapshot(4, 4),
    });
    assert_eq!(matched(&done), Some(4));
    let next = append(id(4, 4), 5, log(&[(5, 5)]));
    let next = subject.envelope(2, 5, session(5), next);
    assert_eq!(matched(&subject.settle(Input::Receive(next))), Some(5));
    assert_eq!(subject.last(), id(5, 5));
}

/// See hashicorp/raft #696.
#[test]
fn an_interrupted_transfer_does_not_affect_later_leaders() {
    let mut group = Group::led(3);
    group.lose = |envelope| matches!(envelope.body, Body::TimeoutNow { .. });
    let transfer = group.transfer(1, Some(2));
    group.cut.extend([2, 3]);
    group.pass(SECOND);
    assert_ne!(group.role(1), RoleKind::Leader);
    assert!(group.outcome(transfer).is_some());
    group.cut.clear();
    group.lose = |_| false;
    group.input(1, Input::Campaign);
    group.pass(SECOND);
    let leader = group.leader().unwrap();
    let request = group.propose(leader);
    assert!(is_committed(group.outcome(request).as_ref()));
}

/// The follower has compacted an entry whose acknowledgement was lost (scylladb #9552).
#[test]
fn an_append_that_begins_below_the_followers_snapshot_is_acknowledged() {
    let mut subject = Subject::compacted(id(1, 7), vec![]);
    subject.settle(Input::Tick);
    let again = append(id(1, 5), 7, log(&[(1, 6), (1, 7), (1, 8)]));
    let again = subject.envelope(2, 1, session(1), again);
    assert_eq!(matched(&subject.settle(Input::Receive(again))), Some(8));
}

/// See scylladb #10010.
#[test]
fn a_forwarded_removal_of_the_leader_has_an_outcome() {
    let mut group = Group::led(3);
    let request = group.changes(2, &[remove(1)]);
    group.pass(SECOND);
    assert!(matches!(group.outcome(request), Some(Outcome::Changed(_))));
    assert_ne!(group.leader(), Some(1));
}

/// The learner lost its leader, and an idle cluster sends it no entries (scylladb #10379).
#[test]
fn a_returning_learner_forwards_requests_in_an_idle_cluster() {
    let mut group = Group::led(3);
    group.add_outsider(4);
    let added = group.changes(1, &[add_learner(4)]);
    assert!(matches!(group.outcome(added), Some(Outcome::Changed(_))));
    group.cut.insert(4);
    group.pass(Span(5 * SECOND.0));
    assert_eq!(group.nodes[&4].status().leader, None);
    group.cut.clear();
    group.pass(SECOND);
    let request = group.propose(4);
    group.pass(SECOND);
    assert!(is_committed(group.outcome(request).as_ref()));
}

/// See rabbitmq/ra #607.
#[test]
fn a_candidate_that_is_offered_a_snapshot_becomes_a_follower() {
    let mut subject = Subject::new(3);
    let asked = subject.settle(Input::Campaign);
    for question in sent(&asked).cloned().collect::<Vec<_>>() {
        let granted = pre_vote_reply(true);
        let reply = subject.envelope(question.to.node.0, 0, question.session, granted);
        subject.settle(Input::Receive(reply));
    }
    assert_eq!(subject.role(), RoleKind::Candidate);
    let offer = Body::InstallSnapshot {
        id: id(1, 9),
        source: member(2),
    };
    let asked = subject.receive(2, 1, session(1), offer);
    assert_eq!(subject.role(), RoleKind::Follower);
    assert!(fetching(&asked).is_some());
}

/// Verification takes ten minutes, while the leader repeats its offer (`ClickHouse` #112405).
#[test]
fn a_snapshot_is_acknowledged_after_a_long_verification() {
    let mut subject = Subject::new(3);
    let offer = || Body::InstallSnapshot {
        id: id(4, 7),
        source: member(2),
    };
    let first = subject.envelope(2, 5, session(5), offer());
    let (ticket, ..) = fetching(&subject.settle(Input::Receive(first))).unwrap();
    for round in 1..12_000 {
        subject.now = subject.now + Span(50 * MILLI.0);
        let again = subject.receive(2, 5, session(5), offer());
        assert_eq!(fetching(&again), None);
        subject.receive(2, 5, session(5), heartbeat(0, round));
    }
    let done = subject.settle(Input::SnapshotReceived {
        ticket,
        snapshot: snapshot(4, 7),
    });
    assert_eq!(matched(&done), Some(7));
}

/// Returns a leader that has compacted its log up to entry 7, and a function by which node 3 reports missing entries.
fn lacking(previous: u64) -> (Subject, impl Fn(&mut Subject, u64)) {
    let mut leader = Subject::compacted(id(1, 7), log(&[(1, 8)]));
    leader.settle(Input::Tick);
    leader.elect();
    leader.matched(2, 9);
    let lacks = |leader: &mut Subject, previous| {
        let outcome = AppendOutcome::Conflict {
            previous: Index(previous),
            hint: id(0, 0),
        };
        let (term, body) = (leader.term(), Body::AppendReply(outcome));
        let reply = leader.envelope(3, term, session(term), body);
        leader.settle(Input::Receive(reply));
    };
    lacks(&mut leader, previous);
    (leader, lacks)
}

/// The leader's side of `ClickHouse` #112405.
#[test]
fn a_snapshot_is_offered_until_the_follower_has_it() {
    let (mut leader, _) = lacking(8);
    assert_eq!(state(&leader), ProgressState::Snapshot);
    for _ in 0..crate::sizes::sized(1_000, 20_000) {
        let ticked = leader.time_out();
        if let Some(round) = subject::latest_round(&ticked) {
            leader.heartbeat_reply(2, round, 9);
            leader.heartbeat_reply(3, round, 0);
        }
    }
    assert_eq!(state(&leader), ProgressState::Snapshot);
    leader.matched(3, 7);
    assert_eq!(state(&leader), ProgressState::Replicate);
}

/// See `ClickHouse` #103406.
#[test]
fn late_rejections_do_not_revert_progress_made_by_a_snapshot() {
    let (mut leader, lacks) = lacking(8);
    leader.matched(3, 7);
    for previous in [8, 7, 6] {
        lacks(&mut leader, previous);
        let status = leader.node.status();
        let mut peers = status.peers();
        let (_, matched, next) = peers.find(|(peer, ..)| *peer == member(3)).unwrap();
        assert!(next > matched && matched >= Index(7), "{previous}: {next}");
    }
    // One append and its reply restore replication.
    leader.matched(3, 9);
    assert_eq!(state(&leader), ProgressState::Replicate);
}

/// The follower was briefly reported as unreachable, and no new entries follow (etcd-io/raft #52).
#[test]
fn an_up_to_date_follower_resumes_replication_in_an_idle_group() {
    let mut group = Group::led(3);
    group.propose(1);
    group.input(1, Input::PeerUnreachable { peer: member(3) });
    group.pass(Span(200 * MILLI.0));
    let status = group.nodes[&1].status();
    let mut states = status.replication().map(|(_, state)| state);
    assert!(states.all(|state| state == ProgressState::Replicate));
}

/// All vote requests were lost (redpanda #31547).
#[test]
fn a_node_one_term_ahead_of_its_leader_rejoins() {
    let mut group = Group::led(3);
    group.lose = |envelope| matches!(envelope.body, Body::RequestVote { .. });
    group.transfer(1, Some(2));
    assert_eq!(group.role(2), RoleKind::Candidate);
    group.lose = |_| false;
    group.pass(SECOND);
    let leader = group.leader().unwrap();
    let request = group.propose(leader);
    assert!(is_committed(group.outcome(request).as_ref()));
    let mut terms = group.nodes.values().map(|node| node.status().term);
    let term = terms.next().unwrap();
    assert!(terms.all(|other| other == term));
}

/// Returns the stored state of four entries of term 1, with this commit index.
fn stored(
    commit: u64,
    before: Configuration,
    configurations: Vec<(u64, Configuration)>,
) -> Restored {
    let mut terms = TermRuns::new(EntryId::ZERO);
    (1..=4).for_each(|index| terms.append(id(1, index)));
    let configurations = configurations.into_iter();
    Restored {
        hard_state: HardState {
            term: Term(1),
            commit: Index(commit),
            ..HardState::default()
        },
        terms,
        configurations: configurations
            .map(|(index, configuration)| (Index(index), configuration.into()))
            .collect(),
        ..Restored::new(identity(1), before)
    }
}

/// The remaining one of two voters does not know that the change is committed (camunda #62837).
#[test]
fn the_last_voter_restarts_with_an_uncommitted_configuration() {
    let joint = Configuration {
        outgoing: [1, 2].map(member).into(),
        ..Configuration::of_voters([member(1)])
    };
    let alone = Configuration::of_voters([member(1)]);
    let before = Configuration::of_voters([1, 2].map(member));
    let restored = stored(0, before, vec![(3, joint), (4, alone)]);
    let mut subject = Subject::from_store(2, restored, Options::default());
    let mut actions = subject.time_out();
    for _ in 0..5 {
        actions = subject.persisted(&actions);
    }
    assert_eq!((subject.role(), subject.commit()), (RoleKind::Leader, 5));
}

/// The commit index on the disk may be older than the change (hashicorp/raft #476).
#[test]
fn a_node_without_a_vote_does_not_campaign_after_a_restart() {
    let voters = || Configuration::of_voters([2, 3, 4].map(member));
    let learner = Configuration {
        learners: [member(1)].into(),
        ..voters()
    };
    for (before, changes) in [
        (voters(), vec![(2, learner.clone())]),
        (learner, vec![(3, voters())]),
    ] {
        let text = format!("{changes:?}");
        let restored = stored(1, before, changes);
        let mut subject = Subject::from_store(4, restored, Options::default());
        for _ in 0..3 {
            subject.time_out();
            assert_eq!(subject.role(), RoleKind::Follower, "{text}");
        }
    }
}

/// See tikv/raft-rs #584.
#[test]
fn a_demoted_leader_transfers_leadership() {
    let mut group = Group::led(3);
    let request = group.changes(
        1,
        &[MemberChange::Demote {
            node: raft_core::NodeId(1),
        }],
    );
    group.pass(MILLI);
    assert!(matches!(group.outcome(request), Some(Outcome::Changed(_))));
    assert!(matches!(group.leader(), Some(2 | 3)));
    assert_eq!(group.learners(2), [1]);
}

/// Number of messages sent, and the number after which all are lost.
static SENT: AtomicU64 = AtomicU64::new(0);
static DELIVERED: AtomicU64 = AtomicU64::new(0);

/// After a number of messages, all others are lost for two seconds (microsoft/CCF #5973).
#[test]
fn a_single_node_can_be_replaced_by_another() {
    for delivered in 0..60 {
        let mut group = Group::led(1);
        group.add_outsider(2);
        SENT.store(0, Ordering::Relaxed);
        DELIVERED.store(delivered, Ordering::Relaxed);
        group.lose = |_| SENT.fetch_add(1, Ordering::Relaxed) >= DELIVERED.load(Ordering::Relaxed);
        let request = group.changes(1, &[add_voter(2), remove(1)]);
        group.pass(Span(2 * SECOND.0));
        group.lose = |_| false;
        group.pass(Span(20 * SECOND.0));
        let leader = group.leader().expect("there is a leader");
        let write = group.propose(leader);
        assert!(
            is_committed(group.outcome(write).as_ref()),
            "{delivered} messages"
        );
        assert!(group.outcome(request).is_some(), "{delivered} messages");
    }
}

/// See restate #2950 and etcd #11483.
#[test]
fn a_read_waits_for_the_first_commit_of_a_new_leader() {
    let mut group = Group::led(3);
    group.propose(1);
    group.lose = |envelope| matches!(envelope.body, Body::AppendEntries { .. });
    group.cut.insert(1);
    group.pass(SECOND);
    if !matches!(group.leader(), Some(2 | 3)) {
        group.input(2, Input::Campaign);
    }
    let leader = group.leader().unwrap();
    let reads = [(1_001, leader), (1_002, 5 - leader)];
    for (request, node) in reads {
        let read = Input::Read {
            request: RequestId(request),
            consistency: Consistency::Linearizable,
        };
        group.input(node, read);
    }
    assert_eq!((group.outcome(1_001), group.outcome(1_002)), (None, None));
    group.lose = |_| false;
    group.pass(SECOND);
    for (request, _) in reads {
        let outcome = group.outcome(request);
        assert!(matches!(outcome, Some(Outcome::ReadReady(_))));
    }
}

/// See `MatrixOne` #23281.
#[test]
fn a_snapshot_right_after_a_membership_change_contains_it() {
    let mut group = Group::led(3);
    let request = group.changes(1, &[remove(3)]);
    let Some(Outcome::Changed(changed)) = group.outcome(request) else {
        panic!("{:?}", group.outcome(request));
    };
    let at = |index| group.nodes[&1].snapshot_meta(index).unwrap();
    assert_eq!(at(changed.index).configured, changed);
    assert_eq!(at(changed.index).configuration.voters.len(), 2);
    assert!(at(changed.index.previous()).configuration.is_joint());
}
