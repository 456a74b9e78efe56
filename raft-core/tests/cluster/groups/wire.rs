//! Helpers that encode and decode packets.

use raft_core::Bytes;
use raft_core::groups::Packet;

pub(super) fn encoded(packet: &Packet) -> Vec<u8> {
    let mut bytes = Vec::new();
    packet.encode(&mut bytes);
    bytes
}

pub(super) fn decode(bytes: &[u8]) -> Result<Packet, String> {
    Packet::decode(&Bytes::copy_from_slice(bytes)).map_err(|error| error.to_string())
}

pub(super) fn check_round_trip(packet: &Packet) {
    assert_eq!(decode(&encoded(packet)).as_ref(), Ok(packet));
}

/// The end of each pulse: the withdrawal of a claim on the highest store, with the version in place of a group.
fn version() -> Vec<u8> {
    [&[4, 254][..], &[255; 16], &[0]].concat()
}

/// Returns a packet as a host with an earlier version sends it.
pub(super) fn with_version(packet: &Packet, earlier: u8) -> Packet {
    let mut bytes = encoded(packet);
    if packet.is_pulse() {
        assert!(bytes.ends_with(&version()));
        let position = bytes.len() - version().len();
        bytes[position] = earlier;
    }
    decode(&bytes).unwrap()
}
