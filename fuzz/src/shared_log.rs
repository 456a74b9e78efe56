//! Fuzzes the shared log: writes it, fills the disk, loses power, damages a file and reads it again.

use arbitrary::Unstructured;
use raft_core::wal::SharedWal;

use self::model::{Dice, Host, SEGMENT, new_disk};

#[expect(dead_code, reason = "the tests of the log use the rest of their model")]
#[expect(
    clippy::unwrap_used,
    clippy::cast_possible_truncation,
    reason = "it is the code of a test, which may panic"
)]
#[path = "../../raft-core/tests/disk/shared/model.rs"]
mod model;

/// Few enough that cleaning begins soon.
const SEGMENTS: u64 = 4;
const STEPS_MAX: usize = 200;

/// Checks that every start finds each store as it was acknowledged, or as a later task left it. If the log was closed
/// and a byte was changed, a start may also refuse it, or report entries as damaged.
pub fn shared_wal(bytes: &[u8]) {
    let _ = run(&mut Unstructured::new(bytes));
}

fn run(choices: &mut Unstructured<'_>) -> arbitrary::Result<()> {
    let disk = new_disk();
    let mut host = Host::start(&disk, SEGMENTS).expect("a new log opens");
    let (file, place, mask): (u8, u16, u8) = choices.arbitrary()?;
    disk.set_late(choices.arbitrary()?);
    for _ in 0..STEPS_MAX.min(choices.len() / 3) {
        let (step, value): (u8, u16) = choices.arbitrary()?;
        match step % 16 {
            0 => {
                host.wal.write().expect("the disk works");
                disk.lose_power(value.into());
                disk.set_capacity(None);
                let next = Host::start(&disk, SEGMENTS).expect("an undamaged log opens");
                host.check(&next);
                host = next;
            }
            1 => disk.set_capacity(Some(disk.used() + u64::from(value) % (4 * SEGMENT))),
            2..6 => drop(host.round().expect("the disk works")),
            _ => host.act(&mut Dice(value.into())),
        }
    }
    disk.set_capacity(None);
    host.settle();
    let written = Host::start(&disk, SEGMENTS).expect("an undamaged log opens");
    host.check(&written);
    let Host {
        wal, mut stores, ..
    } = written;
    wal.close().expect("the disk works");

    let names = disk.names();
    let name = &names[usize::from(file) % names.len()];
    let mut bytes = disk.file(name).unwrap_or_default();
    if let Some(byte) = bytes.get_mut(usize::from(place) % (8 << 10)) {
        *byte ^= mask;
    }
    disk.set_file(name, bytes);
    let _ = SharedWal::inspect(&mut disk.clone(), |_| None, drop);
    if let Ok(found) = Host::start(&disk, SEGMENTS) {
        for (group, from) in &found.damaged {
            let store = stores.get_mut(group).expect("a store that was written");
            store.log.retain(|entry| entry.id.index < *from);
        }
        assert_eq!(found.stores, stores);
    }
    Ok(())
}
