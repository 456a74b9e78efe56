//! Leaving a cluster: a node continues alone with its data, or is wiped.

use raft_core::{
    Action, Body, Bytes, ClusterId, Configuration, HaltReason, IdentityRefusal, Index, Input,
    NodeId, Options, Outcome, Rejection, RequestId, Restored, RoleKind, Session, Span, StorageId,
};

use super::group::{Group, identity};
use super::subject::{Subject, append, halted, id, log, member, outcomes, persists, session};

const SECOND: Span = Span(1_000_000_000);

fn solo(request: u64, expect: u128) -> Input {
    Input::Solo {
        request: RequestId(request),
        expect: ClusterId(expect),
        cluster: ClusterId(2),
        store: StorageId(901),
        term_min: raft_core::Term(0),
    }
}

/// The majority was destroyed. The survivor keeps all its entries and reports which were not known to be committed.
#[test]
fn a_survivor_continues_alone_with_all_its_entries() {
    let mut group = Group::led(3);
    group.propose(1);
    group.cut.extend([2, 3]);
    let lost = group.propose(1);
    let before = group.nodes[&1].status();
    let (committed, last) = (before.commit_index, before.last.index);
    assert_eq!((committed, last), (Index(2), Index(3)));
    let request = group.solo(1, 1);
    assert_eq!(
        group.outcome(request),
        Some(Outcome::Alone { committed, last })
    );
    assert_eq!(group.role(1), RoleKind::Leader);
    assert!(matches!(group.outcome(lost), Some(Outcome::Committed(_))));
    let next = group.propose(1);
    assert!(matches!(group.outcome(next), Some(Outcome::Committed(_))));
    let identity = group.nodes[&1].status().identity;
    assert_eq!(
        (identity.cluster, identity.member.store),
        (ClusterId(2), StorageId(901))
    );
}

/// The survivor had missed later leaders, so its fencing token was lower than theirs.
#[test]
fn a_survivor_leads_in_the_term_that_its_driver_demands() {
    let mut subject = Subject::from_store(
        3,
        Restored::new(identity(1), Configuration::of_voters([1, 2, 3].map(member))),
        Options::default(),
    );
    let term_min = raft_core::Term(1 << 50);
    subject.settle(Input::Solo {
        request: RequestId(1),
        expect: ClusterId(1),
        cluster: ClusterId(2),
        store: StorageId(901),
        term_min,
    });
    let status = subject.node.status();
    assert_eq!((status.role, status.term), (RoleKind::Leader, term_min));
}

/// Regression: a node was restored from a backup, into a new store. As a cluster of one it had no address, and no node
/// could be attached to it.
#[test]
fn a_replacement_store_keeps_the_address_of_its_node() {
    let mut configuration = Configuration::of_voters([1, 2, 3].map(member));
    for node in 1..=3 {
        let address = format!("db{node}:7101");
        configuration.addresses.insert(member(node), address);
    }
    let mut salvaged = identity(1);
    salvaged.member.store = StorageId(800);
    let restored = Restored::new(salvaged, configuration);
    let mut subject = Subject::from_store(3, restored, Options::default());
    subject.settle(solo(1, 1));
    let status = subject.node.status();
    let addresses = status.configuration.addresses.iter();
    let addresses: Vec<_> = addresses.map(|(member, at)| (*member, &at[..])).collect();
    assert_eq!(addresses, [(status.identity.member, "db1:7101")]);
}

/// With a single write, a crash leaves either the old or the new identity.
#[test]
fn a_solo_request_writes_identity_term_vote_and_configuration_together() {
    let mut subject = Subject::new(3);
    let appended = subject.receive(
        2,
        4,
        session(4),
        append(id(0, 0), 0, log(&[(4, 1), (4, 2)])),
    );
    assert_eq!(persists(&appended).count(), 1);
    let asked = subject.step(solo(1, 1));
    let writes: Vec<_> = persists(&asked).collect();
    let [write] = writes[..] else {
        panic!("expected one write, found {writes:?}");
    };
    let identity = write.identity.as_ref().unwrap();
    assert_eq!(
        (identity.cluster, identity.member.store),
        (ClusterId(2), StorageId(901))
    );
    assert_eq!(write.store, StorageId(901));
    let state = write.hard_state.as_ref().unwrap();
    assert_eq!((state.term.0, state.voted_for), (5, Some(identity.member)));
    let last = write.entries.last().unwrap();
    assert_eq!(last.id, id(5, 3));
    assert_eq!(
        subject.role(),
        RoleKind::Candidate,
        "it becomes leader once that is durable"
    );
    let done = subject.persisted(&asked);
    assert_eq!(subject.role(), RoleKind::Leader);
    // As the only voter, it needs only its own disk.
    assert_eq!(
        outcomes(&done),
        [(
            1,
            Outcome::Alone {
                committed: Index(0),
                last: Index(2)
            }
        )]
    );
}

/// This holds from the request on, before the new identity is durable.
#[test]
fn messages_of_the_old_cluster_are_refused_after_a_solo_request() {
    let mut subject = Subject::new(3);
    let entries = log(&[(4, 1)]);
    let append = append(id(0, 0), 1, entries);
    subject.step(solo(1, 1));
    let refused = subject.receive(2, 9, session(9), append);
    assert_eq!(super::subject::bodies(&refused), []);
    assert_eq!(subject.term(), 1);
    assert_eq!(subject.node.status().refused.foreign, 1);
}

#[test]
fn the_old_cluster_continues_without_the_member_that_left() {
    let mut group = Group::led(3);
    let request = group.solo(3, 1);
    assert!(matches!(
        group.outcome(request),
        Some(Outcome::Alone { .. })
    ));
    group.pass(SECOND);
    let proposal = group.propose(1);
    assert!(matches!(
        group.outcome(proposal),
        Some(Outcome::Committed(_))
    ));
    assert_eq!(
        group.voters(1),
        [1, 2, 3],
        "a dead member until it is detached"
    );
    assert_eq!(group.voters(3), [3]);
    assert_eq!(group.role(3), RoleKind::Leader);
}

#[test]
fn a_solo_request_for_another_cluster_is_refused() {
    let mut group = Group::led(3);
    let request = group.solo(2, 7);
    let refusal = IdentityRefusal::OtherCluster {
        expected: ClusterId(7),
        found: ClusterId(1),
    };
    assert_eq!(
        group.outcome(request),
        Some(Outcome::Rejected(Rejection::Identity(refusal)))
    );
}

#[test]
fn a_reset_wipes_the_store_and_then_halts_the_node() {
    let mut subject = Subject::new(1);
    subject.elect();
    let input = Input::Reset {
        request: RequestId(1),
        store: StorageId(77),
    };
    let asked = subject.step(input);
    assert!(asked.contains(&Action::Wipe {
        store: StorageId(77)
    }));
    assert_eq!(outcomes(&asked), []);
    // The node is fenced as soon as the request arrives.
    let refused = subject.step(Input::Propose {
        request: RequestId(2),
        command: Bytes::new(),
    });
    assert_eq!(
        outcomes(&refused),
        [(2, Outcome::Rejected(Rejection::Halted))]
    );
    let other = subject.step(Input::Wiped {
        store: StorageId(78),
    });
    assert_eq!(outcomes(&other), []);
    let done = subject.step(Input::Wiped {
        store: StorageId(77),
    });
    assert_eq!(outcomes(&done), [(1, Outcome::Emptied)]);
    assert_eq!(halted(&done), Some(HaltReason::Emptied));
}

/// Regression: a survivor under load was told to continue alone while its disk was writing. The completions named its
/// old store and were ignored, so the write window stayed full and the new identity was never written.
#[test]
fn a_node_with_a_busy_disk_can_continue_alone() {
    let options = Options {
        inflight_persists_max: 1,
        ..Options::default()
    };
    let mut subject = Subject::with(3, options);
    subject.elect();
    subject.matched(2, 1);
    let writing = subject.step(Input::Propose {
        request: RequestId(1),
        command: Bytes::from_static(b"x"),
    });
    assert_eq!(persists(&writing).count(), 1);
    assert_eq!(persists(&subject.step(solo(2, 1))).count(), 0, "no room");
    let written = subject.persisted(&writing);
    let alone = persists(&written)
        .next()
        .expect("the write window has space");
    assert_eq!(
        alone.identity.as_ref().map(|id| id.cluster),
        Some(ClusterId(2))
    );
    let mut done = subject.persisted(&written);
    done.extend(subject.persisted(&done.clone()));
    let expected = Outcome::Alone {
        committed: Index(1),
        last: Index(2),
    };
    assert!(outcomes(&done).contains(&(2, expected)), "{done:?}");
}

/// Regression: while a slow disk was wiped, the node's timer stayed due, and its driver kept a processor busy (I21).
#[test]
fn a_node_being_reset_has_no_deadline() {
    let mut subject = Subject::new(3);
    subject.elect();
    assert!(subject.node.next_deadline().is_some());
    let actions = subject.step(Input::Reset {
        request: RequestId(1),
        store: StorageId(77),
    });
    assert!(actions.contains(&Action::Wipe {
        store: StorageId(77)
    }));
    assert_eq!(subject.node.next_deadline(), None);
}

#[test]
fn a_node_being_reset_sends_no_messages() {
    let mut group = Group::led(3);
    let before = group.sent.len();
    let request = group.reset(2);
    assert_eq!(group.outcome(request), Some(Outcome::Emptied));
    group.pass(SECOND);
    let from_it = group.sent[before..]
        .iter()
        .filter(|e| e.from.member.node == NodeId(2));
    assert_eq!(from_it.count(), 0);
    let proposal = group.propose(1);
    assert!(matches!(
        group.outcome(proposal),
        Some(Outcome::Committed(_))
    ));
}

/// The node belongs to its own cluster, even if late messages of the old one arrive.
#[test]
fn a_removed_node_that_continues_alone_is_no_longer_removed() {
    let mut subject = Subject::new(3);
    let configured = id(9, 100);
    subject.receive(2, 9, Session::default(), Body::NotAMember { configured });
    assert_eq!(subject.node.status().removed, Some(configured));
    subject.settle(solo(1, 1));
    let status = subject.node.status();
    assert_eq!((status.role, status.removed), (RoleKind::Leader, None));
}

#[test]
fn requests_at_a_node_being_reset_end_unknown_at_once() {
    let mut subject = Subject::new(3);
    subject.elect();
    subject.propose(1);
    let (request, store) = (RequestId(2), StorageId(77));
    let asked = subject.step(Input::Reset { request, store });
    assert_eq!(outcomes(&asked), [(1, Outcome::Unknown)]);
}

/// Regression: node 3 was receiving a snapshot when its operator made it continue alone. The snapshot was installed
/// anyway, with the members of the old cluster, and the survivor never became leader.
#[test]
fn a_pending_snapshot_is_not_installed_after_a_solo_request() {
    let mut subject = Subject::new(3);
    let body = append(id(0, 0), 3, log(&[(1, 1), (1, 2), (1, 3)]));
    subject.settle(Input::Receive(subject.envelope(2, 5, session(5), body)));
    let offer = Body::InstallSnapshot {
        id: id(4, 7),
        source: member(2),
    };
    let asked = subject.receive(2, 5, session(5), offer);
    let (ticket, ..) = super::subject::fetching(&asked).unwrap();
    for before_it_is_durable in [true, false] {
        let mut subject = subject.clone();
        let leaves = subject.step(solo(1, 1));
        if !before_it_is_durable {
            subject.persisted(&leaves);
        }
        let snapshot = super::subject::snapshot(4, 7);
        subject.settle(Input::SnapshotReceived { ticket, snapshot });
        let mut last = subject.persisted(&leaves);
        while !last.is_empty() {
            last = subject.persisted(&last);
        }
        let status = subject.node.status();
        let own = status.identity.member;
        assert_eq!(status.role, RoleKind::Leader);
        assert_eq!(status.configuration.to_string(), "voters=1");
        assert!(status.configuration.is_voter(own) && status.last < id(9, 6));
    }
}
