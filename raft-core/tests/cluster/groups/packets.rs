//! The encoding of packets.

use raft_core::NodeId;

use super::wire::{decode, encoded};
use super::world::World;

/// Hosts of different releases exchange these bytes.
#[test]
fn the_encoding_of_each_message_between_hosts_is_fixed() {
    /// Checks the content of a message from host 2 to host 3.
    fn check(content: &[u8], expected: &str) {
        let bytes = [&[1, 2, 3], content].concat();
        let packet = decode(&bytes).unwrap();
        assert_eq!((packet.sender(), packet.to()), (NodeId(2), NodeId(3)));
        assert_eq!(packet.is_pulse(), expected.starts_with("Pulse"));
        assert_eq!(encoded(&packet), bytes);
        // Without the leading zeros of long ids.
        let found = format!("{packet:?}").replace(&"0".repeat(31), "");
        assert!(found.contains(expected), "{found}");
    }
    check(
        &[0, 4, 5, 1, 6, 7, 1, 2, 8, 9, 1, 1, 2, 3, 4, 5, 0],
        "Pulse { version: 0, versions: HostVersions { offer: None, enabled: None }, stamp: Stamp { session: 4, number: 5 }, \
         echo: Some(Stamp { session: 6, number: 7 }), is_listed: true, \
         changes: [((GroupId(8), StorageId(9)), Some(Claim { store: StorageId(1), boot: Boot(2), term: Term(3) })), \
         ((GroupId(4), StorageId(5)), None)] }",
    );
    check(
        &[1, 251, 0, 1, 5],
        "Prepare { call: 256, group: GroupId(5) }",
    );
    check(
        &[2, 4, 5, 1, 6, 7],
        "Bootstrap { call: 4, group: GroupId(5), voters: [Member { node: NodeId(6), store: StorageId(7) }] }",
    );
    check(
        &[3, 4, 0, 5, 6, 7, 8],
        "Prepared { call: 4, store: Ok(Store { id: StorageId(5), cluster: ClusterId(6), versions: Versions { commands: 7, \
         records: 8 } }) }",
    );
    check(&[3, 4, 1, 0], "Prepared { call: 4, store: Err(Refused) }");
    check(&[3, 4, 1, 1], "Prepared { call: 4, store: Err(Full) }");
    check(&[3, 4, 1, 2], "Prepared { call: 4, store: Err(NoSpace) }");
    check(&[4, 5, 6], "Confirm { call: 5, ticket: 6 }");
    check(
        &[5, 6, 7, 8],
        "Confirmed { call: 6, group: GroupId(7), ticket: 8 }",
    );
    check(
        &[6, 4, 1, 5, 7],
        "AskClusters { call: 4, groups: [(GroupId(5), ClusterId(7))] }",
    );
    check(
        &[7, 4, 1, 5, 7],
        "OtherClusters { call: 4, groups: [(GroupId(5), ClusterId(7))] }",
    );
}

#[test]
fn the_encoding_of_the_note_of_a_roster_is_fixed() {
    let bytes = [2, 9, 1, 1, 7, 3, 1, 2, 3, 4, 5, 6];
    let packet = decode(&bytes).unwrap();
    assert_eq!(encoded(&packet), bytes);
    let found = format!("{packet:?}");
    for expected in [
        "Confirm { call: 5, ticket: 6 }",
        "digest: 9",
        "NodeId(7): Entry { changes: 3, is_forgotten: true }",
    ] {
        assert!(found.contains(expected), "{found}");
    }
}

#[test]
fn bytes_that_are_not_exactly_one_packet_are_refused() {
    let mut world = World::new(2).with_groups(1, &[1, 2]);
    world.write(2, 1, 7).unwrap();
    for bytes in world.sent.iter().take(30).map(encoded) {
        assert!((0..bytes.len()).all(|length| decode(&bytes[..length]).is_err()));
        assert!(decode(&[&bytes[..], &[0]].concat()).is_err());
    }
    let unknown = decode(&[3, 0]).unwrap_err();
    assert!(unknown.contains("kind 3, expected 0 (group), 1 or 2 (host)"));
    // An unknown content, a number that is longer than necessary, and more voters than fit into memory.
    assert!(decode(&[1, 2, 3, 8, 0, 0]).is_err());
    assert!(decode(&[1, 2, 3, 1, 251, 4, 0, 5]).is_err());
    assert!(decode(&[&[1, 2, 3, 2, 4, 5, 253][..], &[255; 8]].concat()).is_err());
}
