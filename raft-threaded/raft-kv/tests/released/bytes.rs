//! What `raft-kv` reads from released data and writes again has the same bytes: a node of the released version may have
//! to read them, in a cluster that is upgraded or when it goes back.

use std::path::Path;

use raft_core::replica::{
    Command, Image, ReplicaImage, ReplicatedRequest, SessionId, StateMachine,
};
use raft_core::wal::{InspectedFile, SnapshotStore};
use raft_core::{Bytes, EntryId, Payload};
use raft_kv::{KvCommand, KvImage, KvStore};
use raft_threaded::{FileDisk, MemoryDisk, inspect};

use super::verify;

/// Returns a request of the log, read and written again. Raises `version` to the one that its command needs.
fn again(request: &Bytes, version: &mut u32) -> Bytes {
    let begins_session = SessionId::of_beginning(EntryId::ZERO, request).is_some();
    if begins_session || SessionId::of_ending(request).is_some() {
        // It contains nothing of `raft-kv`, and may have a form that `ReplicatedRequest` lacks.
        return request.clone();
    }
    let mut again = |command: Bytes| {
        let command = KvCommand::decode(&command).expect("a command");
        *version = KvStore::default().version_of(&command).max(*version);
        command.encode()
    };
    let request = match ReplicatedRequest::decode(request).unwrap() {
        ReplicatedRequest::Plain(command) => ReplicatedRequest::Plain(again(command)),
        ReplicatedRequest::InSession { serial, command } => ReplicatedRequest::InSession {
            serial,
            command: again(command),
        },
        other => other,
    };
    request.encode()
}

/// Checks the log and the snapshot of node 1, and returns the highest version that a command in the log needs.
pub(super) fn check(folder: &Path) -> u32 {
    let data = folder.join("node-1");
    verify(&data);
    let mut commands = 0;
    let mut version = 0;
    inspect(&data, |file| {
        let InspectedFile::Segment(segment) = file else {
            return;
        };
        for entry in segment.records.iter().flat_map(|record| &record.entries) {
            if let Payload::Command(request) = &entry.payload {
                let written = again(request, &mut version);
                assert_eq!(written, request, "the bytes of entry {}", entry.id);
                commands += 1;
            }
        }
    })
    .unwrap();
    assert!(commands > 0, "no command in the log");

    let mut released = SnapshotStore::open(FileDisk::open(&data).unwrap()).unwrap();
    let meta = released.latest().unwrap().expect("a snapshot");
    let image: ReplicaImage<KvImage> = released.image(meta.id).unwrap();
    let mut today = SnapshotStore::open(MemoryDisk::new()).unwrap();
    today.take(&meta, &mut |sink| image.write(sink)).unwrap();
    let length = released.length(meta.id).unwrap();
    assert_eq!(
        today.chunk(meta.id, 0, length).unwrap(),
        released.chunk(meta.id, 0, length).unwrap(),
        "the bytes of a snapshot"
    );
    version
}
