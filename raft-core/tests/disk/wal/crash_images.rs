//! Possible contents of a disk after a power loss: any part of the unsynced data may survive.

use raft_core::Persist;
use raft_core::wal::Wal;
use raft_sim::MemoryDisk;

use super::model::{Model, model, new_store, open, options, script};
use crate::sizes::sized;

/// Images tested at each moment, unless `RAFT_CRASH_IMAGES` sets another number: all sets of surviving sectors, or a
/// random sample of this size.
const IMAGES_MAX: u64 = 24;
/// One of this many images is also recovered with interruptions.
const CUT_AGAIN_ONE_IN: u64 = 16;

/// At every operation of a long script, recovery must return one of the states since the last sync, whichever sectors
/// survived (D1). The same holds if recovery itself is interrupted at any operation.
#[test]
fn recovery_keeps_all_synced_writes_for_any_surviving_sectors() {
    let wanted = std::env::var("RAFT_CRASH_IMAGES").map(|images| images.parse().unwrap());
    let (images_max, script) = (
        wanted.unwrap_or_else(|_| sized(IMAGES_MAX / 2, IMAGES_MAX)),
        script(),
    );
    let (mut images, mut cut, mut finished) = (0_u64, 0, false);
    while !finished {
        let (ended, synced, disk) = run_until_off(new_store(), &script, cut);
        (finished, cut) = (ended, cut + 1);
        let allowed: Vec<Model> = (synced..=script.len())
            .map(|n| model(&script[..n]))
            .collect();
        let mut sectors = 0_u32;
        disk.image().lose_power_where(|| {
            sectors += 1;
            false
        });
        let sets = 1_u64.checked_shl(sectors).unwrap_or(u64::MAX);
        for number in 0..sets.min(images_max) {
            let image = disk.image();
            let (mut set, mut random) = (number, number + cut);
            image.lose_power_where(|| {
                let survives = set & 1 == 1;
                set >>= 1;
                if sets <= images_max {
                    survives
                } else {
                    coin(&mut random)
                }
            });
            if number.is_multiple_of(CUT_AGAIN_ONE_IN) {
                images += check_cut_again(&image, number, &allowed);
            }
            check(&image, &allowed);
            images += 1;
        }
    }
    println!("{images} images of {cut} moments");
    // The long variant promises a million.
    let least = if images_max >= 100_000 {
        1_000_000
    } else {
        1_000
    };
    assert!(images > least, "{images} images");
}

fn check(disk: &MemoryDisk, allowed: &[Model]) {
    let (mut wal, restored) = open(disk);
    let shown = Model::shown_by(&mut wal, &restored);
    assert!(
        allowed.contains(&shown),
        "found {} entries and term {}, none of {} states",
        shown.log.len(),
        shown.term,
        allowed.len()
    );
}

/// Interrupts recovery at each of its operations; returns the number of images tested.
fn check_cut_again(disk: &MemoryDisk, pattern: u64, allowed: &[Model]) -> u64 {
    for operations in 0.. {
        let image = disk.image();
        image.turn_off_after(image.operations() + operations);
        let finished = Wal::recover(image.clone(), options()).is_ok();
        image.lose_power(pattern);
        check(&image, allowed);
        if finished {
            return operations + 1;
        }
    }
    unreachable!("every start ends")
}

/// The machine loses power at every operation of a long script, any unsynced data may survive, and recovery is
/// interrupted too. The log must contain everything that was synced and nothing that was never written.
#[test]
fn recovery_keeps_all_synced_writes_after_any_power_loss() {
    switch_off_at_every_operation(new_store);
}

/// Regression: the last eight of 25 acknowledged writes were lost, because a later write shared their block. The log
/// was created on a disk with smaller blocks.
#[test]
fn a_destroyed_block_contains_no_synced_writes() {
    switch_off_at_every_operation(|| {
        let disk = new_store();
        let (mut wal, _) = open(&disk);
        wal.append(&script()[0]).unwrap();
        wal.sync().unwrap();
        disk.set_block_bytes(4 << 10);
        disk
    });
}

fn switch_off_at_every_operation(disk: impl Fn() -> MemoryDisk) {
    let script = script();
    let mut total = 0;
    let seeds: u64 = sized(1, 3);
    for seed in 0..seeds {
        let mut cut = 0;
        loop {
            let (finished, synced, disk) = run_until_off(disk(), &script, cut);
            let mut random = seed * 1_000_003 + cut;
            disk.lose_power_where(|| coin(&mut random));
            recover_in_pieces(&disk, &mut random);
            let (mut wal, restored) = open(&disk);
            let shown = Model::shown_by(&mut wal, &restored);
            let allowed = (synced..=script.len()).any(|n| model(&script[..n]) == shown);
            assert!(
                allowed,
                "seed {seed}, off after {cut}: {synced} writes were synced, found {} entries, term {}",
                shown.log.len(),
                shown.term
            );
            total += 1;
            cut += 1;
            if finished {
                break;
            }
        }
    }
    assert!(
        total >= 67 * seeds,
        "the script has many operations: {total}"
    );
}

/// Runs the script until the power fails. Returns whether it completed, the number of synced writes, and the disk.
fn run_until_off(
    disk: MemoryDisk,
    script: &[Persist],
    operations: u64,
) -> (bool, usize, MemoryDisk) {
    let (wal, _) = open(&disk);
    let mut wal = wal;
    disk.turn_off_after(disk.operations() + operations);
    let mut synced = 0;
    for (place, persist) in script.iter().enumerate() {
        let done = wal.append(persist).and_then(|()| wal.write());
        // Every third write shares its sync with the next.
        let done = done.and_then(|()| if place % 3 == 0 { Ok(()) } else { wal.sync() });
        match done {
            Ok(()) if place % 3 == 0 => {}
            Ok(()) => synced = place + 1,
            Err(_) => return (false, synced, disk),
        }
        let _ = wal.maintain();
    }
    let finished = wal.close().is_ok();
    (finished, synced, disk)
}

/// Interrupts recovery by several power losses, each one later than the last.
fn recover_in_pieces(disk: &MemoryDisk, random: &mut u64) {
    for operations in [0, 2, 5, 7, 9, 11] {
        disk.turn_off_after(disk.operations() + operations);
        let _ = Wal::recover(disk.clone(), options());
        disk.lose_power_where(|| coin(random));
    }
}

fn coin(random: &mut u64) -> bool {
    *random = random
        .wrapping_mul(6_364_136_223_846_793_005)
        .wrapping_add(1_442_695_040_888_963_407);
    (*random >> 33).is_multiple_of(2)
}
