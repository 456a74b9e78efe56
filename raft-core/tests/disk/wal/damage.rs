//! A single flipped bit anywhere in a store: either no data is lost, or recovery names the damaged file.

use raft_core::replica::{Image, Serde};
use raft_core::wal::{RecoveryError, SnapshotError, SnapshotStore, Wal, WalOptions};
use raft_core::{
    CompactLog, Configuration, Entry, EntryId, HardState, SnapshotMark, SnapshotMeta, Term,
};
use raft_sim::MemoryDisk;

use super::model::{MEMBER, entries, entry, new_store, persist, read_undamaged};
use crate::sizes::sized;

const OPTIONS: WalOptions = WalOptions {
    segment_bytes: 4 << 10,
    tail_bytes_max: 1 << 20,
};

/// Returns a closed log that begins after a snapshot and has a sealed segment.
fn folder() -> MemoryDisk {
    let disk = new_store();
    let (mut wal, _) = Wal::recover(disk.clone(), OPTIONS).unwrap();
    for index in 1..=4 {
        wal.append(&persist(1, entries(1, index..=index, 40)))
            .unwrap();
        wal.sync().unwrap();
    }
    let meta = SnapshotMeta {
        term: Term(1),
        id: entry(1, 3, 40).id,
        configured: EntryId::ZERO,
        configuration: Configuration::of_voters([MEMBER]).into(),
    };
    let mut store = SnapshotStore::open(disk.clone()).unwrap();
    let image = Serde(String::from("three entries"));
    let taken = store.take(&meta, &mut |sink| image.write(sink));
    taken.unwrap();
    let mut mark = persist(1, vec![]);
    mark.snapshot = Some(Box::new(SnapshotMark::Taken(meta.clone())));
    wal.append(&mark).unwrap();
    wal.sync().unwrap();
    let compacted = wal.compact(&CompactLog {
        base: meta.id,
        configured: meta.configured,
        configuration: meta.configuration,
    });
    compacted.unwrap();
    for index in 5..=8 {
        wal.append(&persist(2, entries(2, index..=index, 400)))
            .unwrap();
        wal.sync().unwrap();
    }
    wal.close().unwrap();
    disk
}

type Found = (String, Vec<Entry>, HardState);

/// Returns the recovered contents, or the name of the damaged file.
fn start(disk: &MemoryDisk) -> Result<Found, String> {
    let (mut wal, restored) = match Wal::recover(disk.clone(), OPTIONS) {
        Ok(started) => started,
        Err(RecoveryError::Damaged { file, .. }) => return Err(file),
        Err(error) => panic!("{error}"),
    };
    let id = restored.snapshot.as_ref().unwrap().id;
    let mut store = SnapshotStore::open(disk.clone()).unwrap();
    let image = match store.image::<Serde<String>>(id) {
        Ok(Serde(image)) => image,
        Err(SnapshotError::Damaged { file, .. }) => return Err(file),
        Err(error) => panic!("{error}"),
    };
    let (from, to) = (id.index.next().0, restored.terms.last().index.0);
    let entries = read_undamaged(&mut wal, from, to);
    let entries = entries.map_err(|index| wal.file_of(index).unwrap())?;
    Ok((image, entries, restored.hard_state))
}

#[test]
fn every_flipped_bit_in_a_folder_is_detected_or_harmless() {
    // The distance between flipped bits. Debug builds are slow, so they flip only some.
    let stride: u64 = if cfg!(debug_assertions) {
        sized(31, 5)
    } else {
        1
    };
    let folder = folder();
    let whole = start(&folder.image()).unwrap();
    let names = folder.names();
    let has = |end| names.iter().filter(|name| name.ends_with(end)).count();
    assert!(has(".wal") > 1 && has(".snap") == 1, "{names:?}");
    let newest = names.iter().rfind(|name| name.ends_with(".wal"));
    for name in &names {
        let bytes = folder.file(name).unwrap();
        let written = bytes.iter().rposition(|byte| *byte != 0);
        let bits = written.map_or(0, |last| (last as u64 + 1) * 8);
        let mut seen = 0;
        for bit in (0..bits).step_by(usize::try_from(stride).unwrap()) {
            let disk = folder.image();
            disk.flip(name, bit);
            match start(&disk) {
                Ok(restored) => assert_eq!(restored, whole, "bit {bit} of {name}"),
                Err(file) => {
                    assert_eq!(&file, name, "bit {bit}");
                    seen += 1;
                }
            }
        }
        let expected = if name.ends_with(".snap") {
            bits.div_ceil(stride)
        } else if Some(name) == newest {
            // The last record only marks the log as closed.
            (bits - bits % (512 * 8)).div_ceil(stride)
        } else {
            // Half of the segment is compacted.
            seen.max(bits / stride / 3)
        };
        assert_eq!(seen, expected, "of {bits} bits of {name}");
    }
}
