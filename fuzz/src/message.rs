//! Fuzzes the decoder of messages, which may come from any program.

use raft_core::groups::{GroupsInput, Packet};
use raft_core::{Bytes, NodeId, codec};

use crate::host::Host;

/// Checks that a message or a run of entries, once decoded, decodes to the same value after it was encoded again.
///
/// The input is also one packet between hosts, and a series of them with a length byte each. No series makes a host panic.
pub fn decode_message(bytes: &[u8]) {
    let bytes = Bytes::copy_from_slice(bytes);
    if let Ok(envelope) = codec::decode_envelope(&bytes) {
        let mut written = Vec::new();
        codec::encode_control(&envelope, &mut written);
        codec::encode_bulk(&envelope.body, &mut written);
        assert_eq!(codec::decode_envelope(&written.into()), Ok(envelope));
    }
    if let Ok(entries) = codec::decode_entries(&bytes) {
        let mut written = Vec::new();
        codec::encode_entries(&entries, &mut written);
        assert_eq!(codec::decode_entries(&written.into()), Ok(entries));
    }
    decode_packet(&bytes);
    let (mut host, mut rest) = (None, bytes);
    while let Some(&length) = rest.first() {
        let frame = rest.split_to(rest.len().min(1 + usize::from(length)));
        if let Some(packet) = decode_packet(&frame.slice(1..)) {
            let host = host.get_or_insert_with(|| Host::new(NodeId(1)));
            host.step(GroupsInput::Receive(packet));
        }
    }
}

/// Decodes a packet, and checks that it survives encoding. A message between hosts has only one encoding.
fn decode_packet(frame: &Bytes) -> Option<Packet> {
    let packet = Packet::decode(frame).ok()?;
    let mut written = Vec::new();
    packet.encode(&mut written);
    assert!(written == *frame || matches!(packet, Packet::Group(_)));
    assert_eq!(Packet::decode(&written.into()).as_ref(), Ok(&packet));
    Some(packet)
}
