//! Inconsistent stored state that a node must refuse.

use std::sync::Arc;

use raft_core::{
    Boot, ClusterId, Configuration, EntryId, GroupId, HardState, Identity, Index, Member, Node,
    NodeId, Options, Payload, RestoreError, Restored, SnapshotMeta, Span, StorageId, StoreState,
    Term, TermRuns, Time,
};

use super::subject::{empty, id, log};

/// Returns the error for a changed store whose log has two entries of term 1.
fn wrong(change: impl FnOnce(&mut Restored)) -> Option<RestoreError> {
    let mut terms = TermRuns::new(EntryId::ZERO);
    (1..=2).for_each(|index| terms.append(id(1, index)));
    let mut restored = Restored {
        hard_state: HardState {
            term: Term(2),
            ..HardState::default()
        },
        terms,
        ..empty(3)
    };
    change(&mut restored);
    Node::new(Time(0), Options::default(), restored, 0).err()
}

fn gap(expected: u64, found: u64) -> Option<RestoreError> {
    let (expected, found) = (Index(expected), Index(found));
    Some(RestoreError::Gap { expected, found })
}

#[test]
fn the_entries_in_memory_must_be_the_end_of_the_log() {
    for (tail, error) in [
        (&[][..], None),
        (&[(1, 2)], None),
        (&[(1, 1), (1, 2)], None),
        (&[(1, 1), (1, 2), (1, 3)], gap(1, 1)),
        (&[(1, 1)], gap(2, 1)),
        (&[(2, 2)], gap(2, 2)),
    ] {
        assert_eq!(wrong(|restored| restored.tail = log(tail)), error);
    }
}

#[test]
fn configurations_must_be_log_entries_in_ascending_order() {
    for (indexes, error) in [
        (&[1, 2][..], None),
        (&[1, 1], gap(1, 1)),
        (&[2, 1], gap(2, 1)),
        (&[3], gap(0, 3)),
    ] {
        let found = wrong(|restored| {
            let configuration = |index: &u64| (Index(*index), Arc::clone(&restored.configuration));
            restored.configurations = indexes.iter().map(configuration).collect();
        });
        assert_eq!(found, error, "{indexes:?}");
    }
}

#[test]
fn configurations_must_agree_with_the_entries_in_memory() {
    let differs = Some(RestoreError::Configuration { index: Index(2) });
    // The number of voters in the entry and in the list, if they have a configuration.
    for (in_entry, listed, error) in [
        (Some(2), Some(2), None),
        (Some(2), Some(1), differs),
        (Some(2), None, differs),
        (None, Some(2), differs),
    ] {
        let found = wrong(|restored| {
            restored.tail = log(&[(1, 2)]);
            if let Some(voters) = in_entry {
                restored.tail[0].payload = Payload::Configuration(empty(voters).configuration);
            }
            let listed = listed.map(|voters| (Index(2), empty(voters).configuration));
            restored.configurations.extend(listed);
        });
        assert_eq!(found, error, "{in_entry:?}, {listed:?}");
    }
}

/// Compacts the first entry into a snapshot with so many voters.
fn compact(restored: &mut Restored, voters: u64) {
    restored.terms.compact(Index(1));
    restored.snapshot = Some(SnapshotMeta {
        id: id(1, 1),
        term: Term(1),
        configured: EntryId::ZERO,
        configuration: empty(voters).configuration,
    });
}

#[test]
fn the_snapshot_must_have_the_configuration_of_its_entry() {
    assert_eq!(wrong(|restored| compact(restored, 3)), None);
    let differs = RestoreError::Configuration { index: Index(1) };
    assert_eq!(wrong(|restored| compact(restored, 2)), Some(differs));
}

#[test]
fn the_entries_in_memory_must_not_include_the_base() {
    let found = wrong(|restored| {
        compact(restored, 3);
        restored.tail = log(&[(1, 1), (1, 2)]);
    });
    assert_eq!(found, gap(2, 1));
}

#[test]
fn a_store_with_entries_must_have_a_cluster() {
    let found = wrong(|restored| restored.identity.cluster = ClusterId::NONE);
    assert_eq!(found, Some(RestoreError::NoCluster { last: id(1, 2) }));
}

#[test]
fn a_commit_index_above_the_log_is_valid() {
    assert_eq!(
        wrong(|restored| restored.hard_state.commit = Index(9)),
        None
    );
}

#[test]
fn the_encoding_of_a_store_state_is_stable() {
    let member = Member {
        node: NodeId(2),
        store: StorageId(3),
    };
    let identity = Identity {
        group: GroupId(4),
        cluster: ClusterId(5),
        member,
    };
    let state = StoreState::new(identity, Configuration::of_voters([member]));
    let bytes = state.encode();
    let expected = [
        1, 4, 5, 2, 3, 0, 0, 0, 0, 0, 0, 0, 0, 0, 1, 2, 3, 0, 0, 0, 0,
    ];
    assert_eq!(bytes, expected);
    assert_eq!(StoreState::decode(&bytes), Ok(state));
}

/// A state in format 1, with a value in every field. Stores contain such bytes, so they must never change.
const FORMAT_1: &[&[u8]] = &[
    &[1],                           // version
    &[4, 5, 2, 3, 6],               // identity, boot
    &[9, 1, 7, 8, 251, 44, 1, 30],  // hard state
    &[7, 20, 6, 10],                // base, configured
    &[1, 2, 3, 1, 7, 8, 1, 11, 12], // voters, outgoing, learners
    &[1, 2, 3, 1, b'a'],            // addresses
    &[1, 8, 25, 9, 7, 21],          // snapshot: id, term, configured
    &[1, 2, 3, 0, 0, 0],            // its configuration
];

#[test]
fn a_store_state_of_format_1_is_decoded() {
    let member = |node, store| Member {
        node: NodeId(node),
        store: StorageId(store),
    };
    let bytes = FORMAT_1.concat();
    let mut state = StoreState::decode(&bytes).unwrap();
    assert_eq!(state.encode(), bytes);
    let found = state.start([], 0).unwrap();
    let identity = Identity {
        group: GroupId(4),
        cluster: ClusterId(5),
        member: member(2, 3),
    };
    assert_eq!((found.identity, found.boot), (identity, Boot(7)));
    let hard_state = HardState {
        term: Term(9),
        voted_for: Some(member(7, 8)),
        promised: Span(300),
        commit: Index(30),
    };
    assert_eq!(found.hard_state, hard_state);
    assert_eq!(
        (found.terms.base(), found.configured),
        (id(7, 20), id(6, 10))
    );
    let voters = Configuration::of_voters([member(2, 3)]);
    let joint = Configuration {
        outgoing: [member(7, 8)].into_iter().collect(),
        learners: [member(11, 12)].into_iter().collect(),
        addresses: [(member(2, 3), "a".into())].into(),
        ..voters.clone()
    };
    assert_eq!(*found.configuration, joint);
    let snapshot = SnapshotMeta {
        id: id(8, 25),
        term: Term(9),
        configured: id(7, 21),
        configuration: voters.into(),
    };
    assert_eq!(found.snapshot, Some(snapshot));
}

#[test]
fn a_store_state_that_is_cut_or_of_another_format_is_refused() {
    let mut bytes = FORMAT_1.concat();
    for length in 0..bytes.len() {
        assert!(StoreState::decode(&bytes[..length]).is_err(), "{length}");
    }
    bytes[0] = 2;
    let error = StoreState::decode(&bytes).unwrap_err().to_string();
    assert!(error.ends_with("has format 2, expected 1"), "{error}");
}
