//! Crashes of a host: at random operations of its disk, right after each report, and during a copy.

use raft_core::wal::{DiskError, SharedWal, SharedWalOptions};
use raft_sim::MemoryDisk;

use super::host_of;
use super::model::{Dice, GROUPS, Host, SEGMENT, new_disk, options};
use crate::sizes::sized;

/// The size of the log in segments. It is small, so that cleaning is always busy.
const SEGMENTS: u64 = 8;

/// Returns the number of images that `RAFT_CRASH_IMAGES` asks for.
fn images_wanted() -> u64 {
    std::env::var("RAFT_CRASH_IMAGES").map_or(sized(300, 2_000), |images| images.parse().unwrap())
}

/// A host with random tasks, whose driver calls the log in any order.
struct Run {
    disk: MemoryDisk,
    host: Host,
    dice: Dice,
    /// Whether an image of the disk loses power after each call that has reported something or removed a segment.
    checks_calls: bool,
    images: u64,
    /// How often logs were changed while a copy was incomplete.
    interrupted_copies: u64,
}

impl Run {
    fn new(seed: u64, checks_calls: bool) -> Self {
        let disk = new_disk();
        let mut dice = Dice(seed);
        if seed.is_multiple_of(2) {
            disk.set_block_bytes(512 << (1 + dice.below(3)));
        }
        disk.set_late(seed.is_multiple_of(3));
        Self {
            host: Host::start(&disk, SEGMENTS).unwrap(),
            disk,
            dice,
            checks_calls,
            images: 0,
            interrupted_copies: 0,
        }
    }

    /// Runs so many steps, or until the machine is off. The disk may be nearly full meanwhile.
    fn live(&mut self, steps: u64) {
        let is_small = self.dice.below(4) == 0;
        let capacity = is_small.then(|| self.disk.used() + self.dice.below(3 * SEGMENT));
        self.disk.set_capacity(capacity);
        for _ in 0..steps {
            if let Err(error) = self.step() {
                assert!(error.to_string().contains("the machine is off"), "{error}");
                break;
            }
        }
        self.disk.set_capacity(None);
    }

    fn step(&mut self) -> Result<(), DiskError> {
        for _ in 0..self.dice.below(8) {
            self.host.act(&mut self.dice);
        }
        if self.dice.below(3) == 0 {
            // Maintenance finds records that are not synced.
            self.host.wal.write()?;
        } else {
            self.call(Host::sync)?;
        }
        // The second step finds the records of the first one.
        for _ in 0..=self.dice.below(2) {
            self.maintain()?;
        }
        match self.dice.below(8) {
            0 | 1 => self.host.wal.rest(),
            2 => {
                let group = self.dice.below(GROUPS);
                self.call(|host| host.check_entries(group))
            }
            _ => Ok(()),
        }
    }

    /// A step of maintenance copies all of these small logs at once. So a read fails now and then, which leaves the copy
    /// incomplete, and then the replicas replace or compact entries.
    fn maintain(&mut self) -> Result<(), DiskError> {
        let copied = self.host.wal.space().copied_bytes;
        let attempts = self.dice.below(12);
        let disk = self.disk.clone();
        let maintained = self.call(|host| {
            disk.set_refusing(Some(attempts));
            let maintained = host.maintain();
            disk.set_refusing(None);
            maintained
        });
        match maintained {
            Err(error) if error.to_string().contains("too many open files") => {
                assert!(!self.host.wal.has_failed(), "{error}");
            }
            other => return other.map(drop),
        }
        if self.host.wal.space().copied_bytes > copied {
            self.interrupted_copies += 1;
            for group in 0..GROUPS {
                if self.host.takes_entries(group) {
                    match self.dice.below(6) {
                        0 | 1 => self.host.compact(group, self.dice.below(6) as usize),
                        _ => self.host.configure(group, self.dice.below(12)),
                    }
                }
            }
        }
        Ok(())
    }

    /// Calls the log, and checks that what it has reported is durable, and that nothing needs what it has removed.
    fn call<T>(&mut self, call: impl FnOnce(&mut Host) -> T) -> T {
        let reports = self.host.reports;
        let oldest = self.oldest_segment();
        let result = call(&mut self.host);
        if self.checks_calls && (self.host.reports > reports || self.oldest_segment() != oldest) {
            self.check_image(&self.image_without_power(0));
        }
        result
    }

    fn oldest_segment(&self) -> Option<String> {
        self.disk
            .names()
            .into_iter()
            .find(|name| name.ends_with(".wal"))
    }

    fn image_without_power(&self, pattern: u64) -> MemoryDisk {
        let image = self.disk.image();
        image.set_capacity(None);
        image.lose_power(pattern);
        image
    }

    fn check_image(&mut self, image: &MemoryDisk) {
        self.host.check(&Host::start(image, SEGMENTS).unwrap());
        self.images += 1;
    }

    /// Checks a power failure, and a second one during the start that follows.
    fn check_two_failures(&mut self, pattern: u64) {
        let image = self.image_without_power(pattern);
        image.turn_off_after(image.operations() + self.dice.below(14));
        drop(SharedWal::recover(image.clone(), options(SEGMENTS)));
        image.lose_power(self.dice.0);
        self.check_image(&image);
    }

    /// Starts the host again. If only its process has ended, what the next one finds must survive a power failure.
    fn restart(&mut self) {
        if self.dice.below(2) == 0 {
            self.disk.lose_power(self.dice.0);
        }
        self.disk.turn_off_after(u64::MAX);
        let next = Host::start(&self.disk, SEGMENTS).unwrap();
        self.host.check(&next);
        self.host = next;
        self.images += 1;
        self.check_image(&self.image_without_power(0));
    }
}

/// Repeats a run with new seeds until there are enough images.
fn repeat(wanted: u64, run: impl Fn(u64) -> Run) {
    let (mut images, mut interrupted_copies) = (0, 0);
    let mut seed = 0;
    while images < wanted {
        let ended = run(seed);
        images += ended.images;
        interrupted_copies += ended.interrupted_copies;
        seed += 1;
    }
    println!("{images} images of {seed} seeds, {interrupted_copies} interrupted copies");
    assert!(
        interrupted_copies > 0,
        "the runs must reach incomplete copies"
    );
}

/// Each life ends after a random number of operations of the disk, some of them during recovery.
#[test]
fn acknowledged_tasks_of_all_replicas_survive_every_crash() {
    repeat(images_wanted(), |seed| {
        let mut run = Run::new(seed, false);
        for _ in 0..20 {
            let operations = run.disk.operations() + run.dice.below(160);
            run.disk.turn_off_after(operations);
            run.live(60);
            for pattern in [0, u64::MAX, run.dice.0, !run.dice.0] {
                run.check_two_failures(pattern);
            }
            run.restart();
        }
        run
    });
}

/// A crash at a random operation rarely hits the moment between an early report, or an early removal, and the next sync.
#[test]
fn a_power_failure_right_after_a_report_or_a_removal_loses_nothing() {
    repeat(images_wanted() / 2, |seed| {
        let mut run = Run::new(seed, true);
        for _ in 0..4 {
            run.live(50);
            run.restart();
        }
        run
    });
}

/// Some windows are one operation long, such as that in which the file of a removed segment is overwritten.
#[test]
fn the_power_can_fail_at_each_operation_of_a_lap_through_the_log() {
    const FEW_SEGMENTS: u64 = 4;
    let lap = |host: &mut Host| -> Result<(), DiskError> {
        host.configure(0, 0);
        while host.wal.stats().segments < 2 * FEW_SEGMENTS {
            host.append(1, 0, 1, 2_000);
            host.compact(1, 1);
            host.round()?;
        }
        // Without retained entries, each segment becomes the spare as soon as the next one begins.
        host.delete(0);
        while host.wal.stats().segments < 4 * FEW_SEGMENTS {
            host.append(1, 0, 1, 2_000);
            host.compact(1, 0);
            host.round()?;
        }
        Ok(())
    };
    for operations in 0.. {
        let disk = new_disk();
        let mut host = host_of(&disk, FEW_SEGMENTS, 2);
        disk.turn_off_after(disk.operations() + operations);
        let is_finished = lap(&mut host).is_ok();
        for pattern in [0, u64::MAX] {
            let image = disk.image();
            image.lose_power(pattern);
            host.check(&Host::start(&image, FEW_SEGMENTS).unwrap());
        }
        if is_finished {
            assert!(host.wal.space().copied_bytes > 0);
            break;
        }
    }
}

/// Returns a host that has copied a part of the log of group 0, which is larger than one step of cleaning.
fn host_during_a_copy(disk: &MemoryDisk, options: SharedWalOptions) -> Host {
    const ENTRY_BYTES: u64 = 30_000;
    const ENTRIES: u64 = 50;
    let mut host = Host::start_with(disk, options).unwrap();
    (0..2).for_each(|group| host.open(group));
    host.settle();
    for _ in 0..ENTRIES {
        host.configure(0, 0);
        host.append(0, 0, 1, ENTRY_BYTES);
    }
    host.settle();
    while host.wal.space().copied_bytes == 0 {
        assert!(
            host.wal.stats().bytes < 2 * options.log_bytes_max,
            "cleaning begins"
        );
        host.append(1, 0, 1, 4 * ENTRY_BYTES);
        host.compact(1, 0);
        host.round().unwrap();
    }
    let copied = host.wal.space().copied_bytes;
    assert!(copied < ENTRIES * ENTRY_BYTES, "the copy is incomplete");
    host
}

#[test]
fn a_replica_can_change_its_log_in_any_way_during_a_copy() {
    let mut options = SharedWalOptions::default();
    options.segment_bytes = 512 << 10;
    options.log_bytes_max = 8 << 20;
    // The log has 150 entries, of which about 100 are copied.
    let changes: [fn(&mut Host); 6] = [
        |host| host.configure(0, 10),
        |host| host.configure(0, 100),
        |host| host.compact(0, 140),
        |host| host.compact(0, 10),
        |host| host.install(0, 20, 2),
        |host| host.delete(0),
    ];
    for change in changes {
        let disk = new_disk();
        let mut host = host_during_a_copy(&disk, options);
        change(&mut host);
        host.settle();
        host.check_entries(0).unwrap();
        let image = disk.image();
        image.lose_power(0);
        host.check(&Host::start_with(&image, options).unwrap());
        // A start counts the records again, so this shows those that the copy keeps needlessly.
        let retained = host.wal.space().retained_bytes;
        host.wal.close().unwrap();
        let next = Host::start_with(&disk, options).unwrap();
        assert_eq!(next.wal.space().retained_bytes, retained);
    }
}

/// The replica still has entries in the oldest segment afterwards, so the copy goes on, but not where it had stopped.
#[test]
fn a_compaction_can_overtake_a_copy() {
    let disk = new_disk();
    let mut host = host_of(&disk, SEGMENTS, 2);
    (0..8).for_each(|_| host.append(0, 0, 1, 600));
    host.settle();
    while host.wal.space().copied_bytes == 0 {
        assert!(host.wal.stats().segments < 4 * SEGMENTS, "cleaning begins");
        host.append(1, 0, 1, 1_000);
        host.compact(1, 0);
        host.sync().unwrap();
        // The copy stops after one or two records.
        disk.set_refusing(Some(2));
        drop(host.maintain());
        disk.set_refusing(None);
    }
    host.compact(0, 2);
    host.settle();
    host.check_entries(0).unwrap();
    host.check(&Host::start(&disk, SEGMENTS).unwrap());
}
