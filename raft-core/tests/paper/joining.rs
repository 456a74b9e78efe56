//! Stores that do not belong to a cluster yet (P6).

use std::collections::BTreeSet;

use raft_core::{
    Action, AppendOutcome, Body, Boot, Cause, ClusterId, Configuration, Entry, Envelope, HardState,
    Identity, Index, Input, MembershipChange, Options, Payload, RequestId, Restored, Round,
    Session, SnapshotMark, SnapshotTicket, Span, StorageId, Term,
};

use super::group::add_learner;
use super::subject::{
    Subject, append, bodies, empty, fetching, id, log, member, persists, restores, sent, session,
    snapshot, vote_reply,
};

pub(super) fn blank() -> Subject {
    let identity = Identity {
        cluster: ClusterId::NONE,
        ..empty(0).identity
    };
    let restored = Restored::new(identity, Configuration::default());
    Subject::from_store(3, restored, Options::default())
}

/// Returns a node that fetches the snapshot up to entry 7 of term 4, with its actions and the ticket of the request.
fn offered() -> (Subject, Vec<Action>, SnapshotTicket) {
    let mut subject = blank();
    let offer = Body::InstallSnapshot {
        id: id(4, 7),
        source: member(2),
    };
    let asked = subject.receive(2, 5, session(5), offer);
    let (ticket, ..) = fetching(&asked).unwrap();
    (subject, asked, ticket)
}

/// Returns a message from node 2 of another cluster.
fn foreign(subject: &Subject, body: Body) -> Envelope {
    let mut envelope = subject.envelope(2, 5, session(5), body);
    envelope.from.cluster = ClusterId(2);
    *envelope
}

fn heartbeat() -> Body {
    Body::Heartbeat {
        commit: Index(9),
        read_index: Index(9),
        priority: 1,
        round: Round(1),
        promise: Span(0),
    }
}

#[test]
fn a_blank_store_answers_under_the_cluster_id_of_the_leader() {
    let mut subject = blank();
    let actions = subject.settle(Input::Receive(subject.envelope(
        2,
        5,
        session(5),
        append(id(0, 0), 1, log(&[(5, 1)])),
    )));
    let reply = sent(&actions).next().unwrap();
    assert_eq!(reply.body, Body::AppendReply(AppendOutcome::Blank));
    assert_eq!((reply.from.cluster, reply.term), (ClusterId(1), Term(5)));
    assert_eq!(subject.last(), id(0, 0));
    let actions = subject.receive(2, 5, session(5), heartbeat());
    let reply = Body::HeartbeatReply {
        round: Round(1),
        received: Index(0),
        matched: Index(0),
        promised: Span(0),
        disk: raft_core::DiskHealth::Healthy,
    };
    assert_eq!(bodies(&actions), [reply]);
}

#[test]
fn a_blank_store_answers_one_cluster_at_a_time() {
    let mut subject = blank();
    subject.receive(2, 5, session(5), heartbeat());
    let other = foreign(&subject, heartbeat());
    let refused = subject.step(Input::Receive(Box::new(other)));
    assert_eq!(sent(&refused).count(), 0);
    assert_eq!(subject.node.status().refused.foreign, 1);
    let mut subject = blank();
    let other = foreign(&subject, heartbeat());
    let heard = subject.step(Input::Receive(Box::new(other)));
    assert_eq!(sent(&heard).next().unwrap().from.cluster, ClusterId(2));
    let mut nobody = subject.envelope(2, 5, session(5), heartbeat());
    nobody.from.cluster = ClusterId::NONE;
    assert_eq!(sent(&subject.step(Input::Receive(nobody))).count(), 0);
}

#[test]
fn a_blank_store_ignores_followers_until_it_hears_a_leader() {
    let mut subject = blank();
    for refused in [1, 1] {
        subject.receive(2, 5, session(5), Body::StaleTerm);
        assert_eq!(subject.node.status().refused.foreign, refused);
        subject.receive(2, 5, session(5), heartbeat());
    }
}

#[test]
fn a_blank_store_neither_votes_nor_campaigns() {
    let mut subject = blank();
    let last = id(9, 9);
    for question in [
        Body::RequestPreVote { last },
        Body::RequestVote {
            last,
            cause: Cause::Timeout,
        },
    ] {
        let asked = Session {
            term: Term(6),
            ..Session::default()
        };
        assert_eq!(sent(&subject.receive(2, 6, asked, question)).count(), 0);
    }
    assert_eq!(subject.settle(Input::Campaign), []);
    assert_eq!(sent(&subject.time_out()).count(), 0);
}

/// The store belongs to the cluster once the snapshot is durable (S22, S62).
#[test]
fn a_blank_store_joins_with_its_first_snapshot_in_one_write() {
    let (mut subject, asked, ticket) = offered();
    subject.persisted(&asked);
    let snapshot = snapshot(4, 7);
    let installed = subject.step(Input::SnapshotReceived { ticket, snapshot });
    let persist = persists(&installed).next().unwrap();
    let joined = Identity {
        cluster: ClusterId(1),
        ..empty(3).identity
    };
    assert_eq!(persist.identity.as_deref(), Some(&joined));
    assert!(matches!(
        persist.snapshot.as_deref(),
        Some(SnapshotMark::Installed(_))
    ));
    assert_eq!(
        persist.hard_state.as_ref().map(|state| state.term),
        Some(Term(5))
    );
    let done = subject.persisted(&installed);
    let reply = Body::AppendReply(AppendOutcome::Matched(Index(7)));
    assert_eq!(bodies(&done), [reply]);
    assert_eq!(restores(&done), [id(4, 7)]);
    // From then on it is an ordinary member: it votes on request and ignores other clusters.
    let question = Body::RequestVote {
        last: id(9, 9),
        cause: Cause::Timeout,
    };
    let asked = Session {
        term: Term(9),
        ..Session::default()
    };
    subject.now = subject.now + Options::default().election_timeout;
    let envelope = subject.envelope(3, 9, asked, question);
    let voted = subject.settle(Input::Receive(envelope));
    assert!(bodies(&voted).contains(&vote_reply(true)));
    let other = foreign(&subject, heartbeat());
    assert_eq!(
        sent(&subject.step(Input::Receive(Box::new(other)))).count(),
        0
    );
}

/// If the node crashes before it has joined, the store stays blank.
#[test]
fn a_store_that_never_joined_can_be_attached_to_another_cluster() {
    let identity = Identity {
        cluster: ClusterId::NONE,
        ..empty(0).identity
    };
    let restored = Restored {
        boot: Boot(2),
        hard_state: HardState {
            term: Term(5),
            ..HardState::default()
        },
        ..Restored::new(identity, Configuration::default())
    };
    let mut subject = Subject::from_store(3, restored, Options::default());
    let other = foreign(&subject, append(id(0, 0), 0, vec![]));
    let actions: Vec<Action> = subject.step(Input::Receive(Box::new(other)));
    let reply = sent(&actions).next().unwrap();
    assert_eq!(reply.body, Body::AppendReply(AppendOutcome::Blank));
    assert_eq!(reply.from.cluster, ClusterId(2));
}

/// The first cluster may have been an abandoned attempt of the operator to attach the store.
#[test]
fn a_blank_store_may_change_clusters_after_four_silent_election_timeouts() {
    let (mut subject, _, ticket) = offered();
    let silence = Span(4 * Options::default().election_timeout.0);
    let end = subject.now + silence;
    subject.now = subject.now + Span(silence.0 - 1);
    let answers = |subject: &mut Subject| {
        let other = foreign(subject, heartbeat());
        sent(&subject.step(Input::Receive(Box::new(other)))).count()
    };
    assert_eq!(answers(&mut subject), 0);
    subject.now = end;
    assert_eq!(answers(&mut subject), 1);
    let snapshot = snapshot(4, 7);
    subject.step(Input::SnapshotReceived { ticket, snapshot });
    assert_eq!(
        subject.last(),
        id(0, 0),
        "the snapshot belongs to the first cluster"
    );
}

/// The node joined a cluster with a snapshot and then continued alone.
#[test]
fn a_store_that_left_its_cluster_uses_its_own_cluster_id() {
    let (mut subject, asked, ticket) = offered();
    let snapshot = snapshot(4, 7);
    subject.persisted(&asked);
    subject.settle(Input::SnapshotReceived { ticket, snapshot });
    subject.settle(Input::Solo {
        request: RequestId(1),
        expect: ClusterId(1),
        cluster: ClusterId(2),
        store: StorageId(901),
        term_min: Term(0),
    });
    let said = subject.settle(Input::ChangeMembership {
        request: RequestId(2),
        change: MembershipChange::new([add_learner(3)]),
    });
    let clusters = sent(&said).map(|envelope| envelope.from.cluster);
    assert_eq!(clusters.collect::<BTreeSet<_>>(), [ClusterId(2)].into());
}

/// Regression: a store that was receiving a snapshot from one cluster was attached to another. It answered with the
/// term of the first cluster, and the new leader stepped down repeatedly.
#[test]
fn a_blank_store_adopts_the_term_of_the_cluster_it_hears() {
    let (mut subject, ..) = offered();
    assert_eq!(subject.term(), 5);
    subject.now = subject.now + Span(4 * Options::default().election_timeout.0);
    let restored = Restored {
        boot: Boot(2),
        hard_state: HardState {
            term: Term(5),
            promised: Span(7),
            ..HardState::default()
        },
        ..Restored::new(blank().node.status().identity, Configuration::default())
    };
    // In the same boot, or after a restart that finds the term on the disk.
    let restarted = Subject::from_store(3, restored, Options::default());
    for mut subject in [subject, restarted] {
        let mut other = foreign(&subject, heartbeat());
        (other.term, other.session) = (Term(2), session(2));
        let said = subject.settle(Input::Receive(Box::new(other)));
        let answer = sent(&said).next().unwrap();
        assert!(matches!(answer.body, Body::HeartbeatReply { .. }));
        assert_eq!((answer.from.cluster, answer.term), (ClusterId(2), Term(2)));
    }
}

/// A blank store has no vote to withhold, and may join another cluster at any time.
#[test]
fn a_blank_store_promises_nothing() {
    let mut subject = blank();
    let asks = Body::Heartbeat {
        commit: Index(0),
        read_index: Index(0),
        round: Round(1),
        promise: Span(100),
        priority: 1,
    };
    let said = bodies(&subject.settle(Input::Receive(subject.envelope(2, 5, session(5), asks))));
    assert!(
        matches!(
            said[..],
            [Body::HeartbeatReply {
                promised: Span(0),
                ..
            }]
        ),
        "{said:?}"
    );
}

/// Regression: a node behind a slow link was called removed while it received the log.
#[test]
fn a_store_that_receives_its_cluster_was_no_member_before() {
    // The subject is node 1.
    let others = Configuration::of_voters([2, 3].map(member));
    let all = Configuration::of_voters([1, 2, 3].map(member));
    let mut subject = Subject::from_store(
        3,
        Restored::new(empty(0).identity, others.clone()),
        Options::default(),
    );
    assert!(!subject.node.status().was_member());
    for (index, configuration) in [(1, all), (2, others)] {
        let entry = Entry {
            id: id(1, index),
            payload: Payload::Configuration(configuration.into()),
        };
        let previous = if index == 1 {
            id(0, 0)
        } else {
            id(1, index - 1)
        };
        subject.receive(2, 1, session(1), append(previous, 0, vec![entry]));
        assert!(subject.node.status().was_member());
    }
}
