//! A store with a journal and checkpoints: bugs in rare writes, in torn appends and after errors.

use std::sync::Mutex;

use raft_core::replica::{Applied, Durable, Serde, StateMachine, decode_reply, encode_reply};
use raft_core::wal::{Disk, DiskError};
use raft_core::{Bytes, EntryId, Span};
use raft_sim::{
    Coverage, Draw, MemoryDisk, MemoryFile, NodeContext, Request, Simulation, Workload,
};

use super::{SEEDS_TO_FIND, SEEDS_TO_FIND_SCALED, panic_of, scales, seeds_to_pass};

/// The sum, its entry and the sessions.
type Record = (u64, EntryId, Vec<u8>);

/// The length and the checksum of a record.
const HEADER_BYTES: usize = 8;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Bug {
    /// A checkpoint replaces the file with the entry before that with the sum.
    StoresEntryApart,
    /// It trusts each record that has its whole length.
    HasNoChecksum,
    /// A checkpoint relies on the truncation of the journal, which it does not sync.
    TruncatesWithoutSync,
    /// Each ninth batch since the start is a compaction, which does not sync its file.
    CompactsWithoutSync,
    /// After a failed write, it puts the checkpoint in place all the same.
    IgnoresFailedWrite,
    /// It repeats a failed sync, and takes the second for a success.
    RepeatsFailedSync,
    /// Its destructor panics if it was opened with a journal.
    PanicsWhenClosed,
}

#[derive(Clone, Copy, Debug)]
struct Design {
    bug: Option<Bug>,
    /// The entries between two checkpoints.
    batch: u64,
    /// Whether each `settle` between them is appended to the journal.
    has_journal: bool,
    has_errors: bool,
    /// Whether it panics after an error, while it holds a lock. It then also writes when it is dropped.
    panics: bool,
    /// The size of a further file that each checkpoint writes.
    ballast_bytes: usize,
}

const CORRECT: Design = Design {
    bug: None,
    batch: 16,
    has_journal: true,
    has_errors: false,
    panics: false,
    ballast_bytes: 0,
};

#[derive(Default)]
struct Sum {
    sum: u64,
    store: Option<Store>,
    error: Mutex<Option<DiskError>>,
}

struct Store {
    design: Design,
    disk: MemoryDisk,
    durable: Durable,
    checkpoint: EntryId,
    /// The journal and its length, once it was opened.
    journal: Option<(MemoryFile, u64)>,
    valid_bytes: u64,
    batches: u64,
}

fn checksum(bytes: &[u8]) -> u32 {
    let step = |sum: u32, byte: &u8| (sum ^ u32::from(*byte)).wrapping_mul(0x0100_0193);
    bytes.iter().fold(0x811c_9dc5, step)
}

impl Store {
    fn open(design: Design, disk: MemoryDisk) -> (Self, u64) {
        let read = |name| -> Record {
            let bytes = disk.file(name);
            bytes.map_or_else(Record::default, |bytes| {
                decode_reply(&bytes.into()).unwrap()
            })
        };
        let mut last = read("checkpoint");
        if design.bug == Some(Bug::StoresEntryApart) {
            (_, last.1, last.2) = read("entry");
        }
        let checkpoint = last.1;
        let journal = disk.file("journal").unwrap_or_default();
        let mut rest = &journal[..];
        while let Some((record, length)) = Self::first_record(design, rest) {
            // The journal may be older than the checkpoint. With the bug, only the sum is taken from it.
            if record.1.index > last.1.index {
                last = record;
            } else if design.bug == Some(Bug::TruncatesWithoutSync) {
                last.0 = record.0;
            }
            rest = &rest[length..];
        }
        let (sum, applied, sessions) = last;
        let store = Self {
            design,
            disk,
            durable: Durable { applied, sessions },
            checkpoint,
            journal: None,
            batches: 0,
            valid_bytes: (journal.len() - rest.len()) as u64,
        };
        (store, sum)
    }

    fn first_record(design: Design, bytes: &[u8]) -> Option<(Record, usize)> {
        let (length, rest) = bytes.split_first_chunk()?;
        let (expected, rest) = rest.split_first_chunk()?;
        let body = rest
            .get(..u32::from_le_bytes(*length) as usize)
            .filter(|body| !body.is_empty())?;
        let is_trusted = design.bug == Some(Bug::HasNoChecksum)
            || checksum(body) == u32::from_le_bytes(*expected);
        is_trusted.then(|| {
            (
                decode_reply(&body.to_vec().into()).unwrap(),
                HEADER_BYTES + body.len(),
            )
        })
    }

    fn write(&mut self, sum: u64, durable: &Durable) -> Result<(), DiskError> {
        let record = encode_reply(&(sum, durable.applied, &durable.sessions));
        if durable.applied.index.0 >= self.checkpoint.index.0 + self.design.batch {
            self.write_checkpoint(&record)?;
            self.checkpoint = durable.applied;
        } else if self.design.has_journal {
            self.append(&record)?;
        } else {
            return Ok(());
        }
        self.durable = durable.clone();
        Ok(())
    }

    fn write_checkpoint(&mut self, record: &[u8]) -> Result<(), DiskError> {
        if self.design.bug == Some(Bug::TruncatesWithoutSync) {
            let (journal, _) = self.journal()?;
            self.disk.set_length(&journal, 0)?;
            self.journal = Some((journal, 0));
            return self.replace("checkpoint", record);
        }
        if self.design.bug == Some(Bug::StoresEntryApart) {
            self.replace("entry", record)?;
        }
        if self.design.ballast_bytes > 0 {
            self.replace("ballast", &vec![1; self.design.ballast_bytes])?;
        }
        self.batches += 1;
        if self.design.bug == Some(Bug::CompactsWithoutSync) && self.batches.is_multiple_of(9) {
            let file = self.disk.create("compacted")?;
            self.disk.write_at(&file, 0, record)?;
            self.disk.rename("compacted", "checkpoint")?;
            return self.disk.sync_directory();
        }
        self.replace("checkpoint", record)?;
        if let Some((journal, length)) = &mut self.journal {
            self.disk.set_length(journal, 0)?;
            self.disk.sync(journal)?;
            *length = 0;
        }
        Ok(())
    }

    fn replace(&mut self, name: &str, bytes: &[u8]) -> Result<(), DiskError> {
        let file = self.disk.create("next")?;
        let written = self.disk.write_at(&file, 0, bytes);
        if self.design.bug != Some(Bug::IgnoresFailedWrite) {
            written?;
        }
        let synced = self.disk.sync(&file);
        if synced.is_err() && self.design.bug == Some(Bug::RepeatsFailedSync) {
            self.disk.sync(&file)?;
        } else {
            synced?;
        }
        self.disk.rename("next", name)?;
        self.disk.sync_directory()
    }

    fn append(&mut self, record: &[u8]) -> Result<(), DiskError> {
        let (journal, length) = self.journal()?;
        let header = [u32::try_from(record.len()).unwrap(), checksum(record)].map(u32::to_le_bytes);
        let bytes = [header.as_flattened(), record].concat();
        self.disk.write_at(&journal, length, &bytes)?;
        self.journal = Some((journal, length + bytes.len() as u64));
        self.disk.sync(&journal)
    }

    /// Returns the journal, without a torn record at its end.
    fn journal(&mut self) -> Result<(MemoryFile, u64), DiskError> {
        if let Some(journal) = self.journal {
            return Ok(journal);
        }
        let file = self
            .disk
            .open("journal")
            .or_else(|_| self.disk.create("journal"))?;
        self.disk.set_length(&file, self.valid_bytes)?;
        self.disk.sync(&file)?;
        self.disk.sync_directory()?;
        Ok(*self.journal.insert((file, self.valid_bytes)))
    }
}

impl Drop for Store {
    fn drop(&mut self) {
        let has_bug = self.design.bug == Some(Bug::PanicsWhenClosed);
        assert!(!has_bug || self.valid_bytes == 0, "cannot close the store");
        if self.design.panics && !std::thread::panicking() {
            self.replace("closed", &[1; 64]).unwrap();
        }
    }
}

impl StateMachine for Sum {
    type Command = Serde<u64>;
    type Query = ();
    type Reply = u64;
    type Image = Serde<u64>;

    fn apply(&mut self, entry: Applied<Serde<u64>>) -> u64 {
        self.sum += entry.command.0;
        self.sum
    }

    fn query(&self, (): &()) -> u64 {
        self.sum
    }

    fn image(&self) -> Serde<u64> {
        Serde(self.sum)
    }

    fn restore(&mut self, image: Serde<u64>) {
        self.sum = image.0;
    }

    fn durable(&self) -> Option<Durable> {
        self.store.as_ref().map(|store| store.durable.clone())
    }

    fn settle(&mut self, durable: &Durable) {
        let mut error = self.error.lock().unwrap();
        if let Some(store) = self.store.as_mut().filter(|_| error.is_none()) {
            *error = store.write(self.sum, durable).err();
            assert!(!store.design.panics || error.is_none(), "{error:?}");
        }
    }

    fn fatal_error(&self) -> Option<String> {
        self.error.lock().unwrap().as_ref().map(ToString::to_string)
    }

    fn encode_reply(_: &u64) -> Option<Bytes> {
        None
    }

    fn decode_reply(_: &Bytes) -> Option<u64> {
        None
    }
}

impl Workload for Design {
    type Machine = Sum;

    fn machine(&self) -> Sum {
        Sum::default()
    }

    fn machine_on(&self, context: &NodeContext) -> Sum {
        let (store, sum) = Store::open(*self, context.disk.clone());
        Sum {
            sum,
            store: Some(store),
            error: Mutex::default(),
        }
    }

    fn handles_disk_errors(&self) -> bool {
        self.has_errors
    }

    fn sometimes(
        &self,
        machine: &Sum,
        _: Option<(&Serde<u64>, &u64)>,
    ) -> Vec<(&'static str, bool)> {
        let has_written = |store: &Store| store.durable != Durable::default();
        vec![(
            "the store has an entry",
            machine.store.as_ref().is_some_and(has_written),
        )]
    }

    fn request(&self, draw: &mut Draw) -> Request<Serde<u64>, ()> {
        if draw.percent(10) {
            return Request::Query(());
        }
        Request::Command(Serde(draw.between(1, 99)))
    }
}

fn simulation(design: Design) -> Simulation<Design> {
    Simulation::new(design)
        .nodes(3)
        .time(Span::from_millis(3_000))
}

#[track_caller]
fn assert_found(design: Design, seeds: u64, says: &str) {
    let story = panic_of(|| simulation(design).check(0..seeds));
    println!("{story}");
    assert!(
        story.contains(says) && story.lines().count() <= 50,
        "{design:?}: {story}"
    );
}

#[test]
fn a_correct_store_passes_with_any_batch_and_with_errors() {
    for seed in seeds_to_pass(3) {
        for batch in scales().iter().map(|scale| 16 * scale) {
            let design = Design {
                batch,
                has_journal: seed % 2 == 0,
                has_errors: seed % 3 == 2,
                ..CORRECT
            };
            simulation(design).run(seed).assert_clean();
        }
    }
}

/// The checker asked the machine for its error after the panic, and dropped it on a full disk.
#[test]
fn a_store_may_panic_after_an_error() {
    let design = Design {
        has_errors: true,
        panics: true,
        ..CORRECT
    };
    simulation(design).without_nodes().check(seeds_to_pass(3));
}

#[test]
fn a_destructor_may_panic_only_after_an_error() {
    let design = Design {
        bug: Some(Bug::PanicsWhenClosed),
        has_errors: true,
        ..CORRECT
    };
    let violation = simulation(design).without_nodes().run(0).violation.unwrap();
    assert!(violation.text.contains("cannot close"), "{violation}");
}

/// A store that rewrote a growing state took minutes for one seed.
#[test]
fn a_search_for_rare_writes_ends_sooner_if_the_store_writes_much() {
    let checks = |ballast_bytes| {
        simulation(Design {
            ballast_bytes,
            ..CORRECT
        })
        .run(3)
        .checks
    };
    assert!(checks(1 << 18) + 3_000 < checks(0));
}

/// With a commit every 150 entries, the power hardly ever failed during one, and 100 seeds passed.
#[test]
fn a_commit_that_is_not_atomic_is_found_however_rare_it_is() {
    for batch in scales().iter().flat_map(|scale| [16 * scale, 150 * scale]) {
        let design = Design {
            bug: Some(Bug::StoresEntryApart),
            batch,
            has_journal: false,
            ..CORRECT
        };
        let is_found = |seed| simulation(design).run(seed).violation.is_some();
        assert!((0..SEEDS_TO_FIND).any(is_found), "{design:?}");
    }
}

#[test]
fn a_rare_checkpoint_beside_frequent_appends_is_interrupted() {
    for batch in scales().iter().map(|scale| 16 * scale) {
        let design = Design {
            bug: Some(Bug::TruncatesWithoutSync),
            batch,
            ..CORRECT
        };
        assert_found(design, SEEDS_TO_FIND_SCALED, "unsynced data of `journal`");
    }
}

/// Each batch was interrupted, so the store started again before it ever compacted.
#[test]
fn a_compaction_after_many_batches_without_a_restart_is_interrupted() {
    for batch in scales().iter().map(|scale| 16 * scale) {
        let design = Design {
            bug: Some(Bug::CompactsWithoutSync),
            batch,
            has_journal: false,
            ..CORRECT
        };
        // To shrink so long a run would take minutes in a debug build.
        let violation = (0..SEEDS_TO_FIND_SCALED)
            .find_map(|seed| simulation(design).run(seed).violation)
            .unwrap();
        assert!(
            violation.text.contains("unsynced data of `checkpoint`"),
            "{violation}"
        );
    }
}

#[test]
fn situations_can_be_about_the_store() {
    let (_, coverage) = simulation(CORRECT).without_nodes().cover(0);
    assert_eq!(coverage.unreached(), [""; 0]);
}

/// No file ever had its new length without its data, so a journal without checksums passed.
#[test]
fn a_journal_without_checksums_is_found() {
    let design = Design {
        bug: Some(Bug::HasNoChecksum),
        batch: 1_600,
        ..CORRECT
    };
    assert_found(
        design,
        SEEDS_TO_FIND_SCALED,
        "after writing `journal`, before syncing `journal`",
    );
}

#[test]
fn mistakes_after_errors_are_found_only_on_request() {
    for (bug, says) in [
        (Bug::IgnoresFailedWrite, "writing `next`, "),
        (Bug::RepeatsFailedSync, "got an error in syncing `next`"),
    ] {
        let design = Design {
            bug: Some(bug),
            ..CORRECT
        };
        simulation(design).without_nodes().check(0..3);
        for batch in scales().iter().map(|scale| 16 * scale) {
            assert_found(
                Design {
                    batch,
                    has_errors: true,
                    ..design
                },
                SEEDS_TO_FIND_SCALED,
                says,
            );
        }
    }
}

#[test]
fn a_sweep_lists_the_writes_that_no_power_failure_has_interrupted() {
    let cover = |batch, seeds: std::ops::Range<u64>| {
        let simulation = simulation(Design {
            batch,
            has_journal: false,
            ..CORRECT
        })
        .without_nodes();
        let mut coverage = Coverage::default();
        seeds.for_each(|seed| coverage.merge(&simulation.cover(seed).1));
        coverage
    };
    // The run of seed 0 is long enough for only one commit.
    let short = cover(3_500, 0..1);
    assert!(!short.uninterrupted_writes().is_empty());
    assert!(
        short.to_string().contains("no power failure interrupted: "),
        "{short}"
    );
    assert_eq!(cover(150, 0..3).uninterrupted_writes(), [""; 0]);
}

#[test]
fn an_append_can_leave_its_length_without_its_data() {
    let is_torn = |pattern| {
        let mut disk = MemoryDisk::new();
        disk.set_file("journal", vec![1; 500]);
        let file = disk.open("journal").unwrap();
        disk.write_at(&file, 500, &[2; 100]).unwrap();
        disk.lose_power(pattern);
        let bytes = disk.file("journal").unwrap();
        assert_eq!(bytes[..500], [1; 500]);
        bytes.len() == 600 && bytes[500] == 2 && bytes[599] == 0
    };
    assert!((0..100).any(is_torn));
}

#[test]
fn a_new_length_is_durable_only_after_a_sync() {
    let after_power_failure = |lengths: &[u64], syncs: bool, pattern| {
        let mut disk = MemoryDisk::new();
        disk.set_file("data", vec![1; 4]);
        let file = disk.open("data").unwrap();
        for length in lengths {
            disk.set_length(&file, *length).unwrap();
        }
        assert!(!disk.is_durable("data"));
        if syncs {
            disk.sync(&file).unwrap();
        }
        disk.lose_power(pattern);
        disk.file("data").unwrap()
    };
    for (lengths, expected) in [
        (&[2][..], &[1, 1][..]),
        (&[5], &[1, 1, 1, 1, 0]),
        (&[1, 3], &[1, 0, 0]),
    ] {
        assert_eq!(after_power_failure(lengths, false, 0), [1; 4]);
        assert_eq!(after_power_failure(lengths, false, u64::MAX), expected);
        assert_eq!(after_power_failure(lengths, true, 0), expected);
    }
}
