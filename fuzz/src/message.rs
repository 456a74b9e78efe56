//! Fuzzes the decoder of messages, which may come from any program.

use raft_core::groups::{GroupsInput, HostMessage, Packet};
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

/// Decodes a packet, and checks that it survives encoding.
///
/// The encodings of a message between hosts differ only in the order within sets and maps. Those of a group's message may also
/// differ in the first index of an empty run of entries.
fn decode_packet(frame: &Bytes) -> Option<Packet> {
    let packet = Packet::decode(frame).ok()?;
    let mut written = Vec::new();
    packet.encode(&mut written);
    match &packet {
        Packet::Group(_) => assert_eq!(written.len(), frame.len()),
        Packet::Host(message) if may_contain_sets(message) => {
            assert_eq!(sorted(&written), sorted(frame))
        }
        Packet::Host(_) => assert_eq!(written, *frame),
    }
    assert_eq!(Packet::decode(&written.into()).as_ref(), Ok(&packet));
    Some(packet)
}

/// Returns whether the message belongs to a procedure. Only these carry sets and maps, which the decoder accepts in any order.
fn may_contain_sets(message: &HostMessage) -> bool {
    // The kind of the message is private.
    let text = format!("{message:?}");
    text.contains("content: Order(") || text.contains("content: Answer(")
}

fn sorted(bytes: &[u8]) -> Vec<u8> {
    let mut bytes = bytes.to_vec();
    bytes.sort_unstable();
    bytes
}
