//! Fuzzes the reader of recordings, which are files that people send to each other.

use std::sync::OnceLock;

use raft_core::record::{Occasion, RecordedNode, Recording};
use raft_core::{
    Bytes, ClusterId, Configuration, GroupId, Identity, Member, Node, NodeId, Options, Restored,
    StorageId, Time,
};

/// The size of the length and the checksum before each section.
const SECTION_HEADER_BYTES: usize = 8;

/// Checks that any file is read or refused without a panic. The bytes are tried as a file, and with correct checksums as
/// the only part of a recording and as its calls.
pub fn recording(bytes: &[u8]) {
    let _ = Recording::read(&Bytes::copy_from_slice(bytes));
    let (before, part) = empty();
    let read = |part: &[u8]| {
        let length = u32::try_from(part.len()).expect("inputs are small");
        let checksum = crc32fast::hash(part).to_le_bytes();
        let file = [before, &length.to_le_bytes(), &checksum, part].concat();
        Recording::read(&file.into())
    };
    // A whole part contains its own checkpoint, which can be that of any node.
    let _ = read(bytes);
    if let Ok(recording) = read(&[part, bytes].concat()) {
        assert_eq!(recording.identity().member.node, NodeId(1));
    }
}

/// Returns a recording without calls: everything before its only part, and the part.
fn empty() -> (&'static [u8], &'static [u8]) {
    static EMPTY: OnceLock<(Vec<u8>, Vec<u8>)> = OnceLock::new();
    let (before, part) = EMPTY.get_or_init(|| {
        let member = Member {
            node: NodeId(1),
            store: StorageId(1),
        };
        let identity = Identity {
            group: GroupId(0),
            cluster: ClusterId(1),
            member,
        };
        let restored = Restored::new(identity, Configuration::of_voters([member]));
        let node =
            Node::new(Time(0), Options::default(), restored, 0).expect("a new store is valid");
        let mut node = RecordedNode::new(node);
        node.record(1 << 20);
        let file = node.recording(&Occasion::new("", Time(0), 0));
        let mut pieces = file.expect("the node is recorded");
        let part = pieces.pop().expect("the part is the last piece").to_vec();
        let mut before = pieces.concat();
        before.truncate(before.len() - SECTION_HEADER_BYTES);
        (before, part)
    });
    (before, part)
}
