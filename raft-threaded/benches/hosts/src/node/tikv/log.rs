//! The threads that write and purge `raft-engine`.

use std::fs::{self, File};
use std::path::Path;
use std::time::Duration;

use crossbeam_channel::Receiver;
use raft::eraftpb::{Entry, HardState};
use raft_engine::{Command, Config, Engine, LogBatch, MessageExt, ReadableSize};

use crate::node::tikv::{Call, Handle};
use crate::orders::Counters;
use crate::{Result, clock};

/// The size of a file, and that of the log from which it is purged, as in a `Host`.
const FILE_MIB: u64 = 64;
const LOG_MIB: u64 = 1_024;
/// The files that are ready for reuse at the start.
const RECYCLED_FILES: u64 = 2;
const PURGE_INTERVAL: Duration = Duration::from_secs(10);
const STATE_KEY: &[u8] = b"s";

/// The writes of one round of the driver.
pub(super) struct Round {
    pub(super) number: u64,
    pub(super) writes: Vec<Write>,
}

pub(super) struct Write {
    pub(super) group: u64,
    pub(super) entries: Vec<Entry>,
    pub(super) state: Option<HardState>,
}

/// Describes the entries of `raft` to the engine.
pub(super) struct Entries;

impl MessageExt for Entries {
    type Entry = Entry;

    fn index(entry: &Entry) -> u64 {
        entry.index
    }
}

pub(super) fn create(folder: &Path, is_recycling: bool) -> Result<Engine> {
    if !is_recycling {
        return Ok(Engine::open(config(folder))?);
    }
    let engine = Engine::open(Config {
        prefill_for_recycle: true,
        prefill_limit: Some(ReadableSize::mb(RECYCLED_FILES * FILE_MIB)),
        ..config(folder)
    })?;
    // Syncs are faster in a recycled file, whose blocks exist. The first file is never one, so fill it with a group that
    // is then deleted.
    let mut batch = LogBatch::default();
    for _ in 0..FILE_MIB {
        batch.put(0, STATE_KEY.to_vec(), vec![0; 1 << 20])?;
        engine.write(&mut batch, false)?;
    }
    batch.add_command(0, Command::Clean);
    engine.write(&mut batch, true)?;
    // The engine does not sync the files that it prepares, which would slow down the first writes.
    for file in fs::read_dir(folder)? {
        File::open(file?.path())?.sync_all()?;
    }
    Ok(engine)
}

/// Opens a log. Returns the time that this took, and the number of its entries.
pub(in crate::node) fn time_opening(folder: &Path) -> Result<(Duration, u64)> {
    let began = clock::now();
    let engine = Engine::open(config(folder))?;
    let time = clock::now() - began;
    let groups = engine.raft_groups().into_iter();
    let entries = groups.filter_map(|group| engine.last_index(group)).sum();
    Ok((time, entries))
}

/// Writes all rounds that wait as one batch with one sync, again and again.
pub(super) fn write(engine: &Engine, rounds: &Receiver<Round>, driver: &Handle) -> Result<()> {
    let (mut batch, mut counters) = (LogBatch::default(), Counters::default());
    while let Ok(first) = rounds.recv() {
        let mut last = first.number;
        for round in [first].into_iter().chain(rounds.try_iter()) {
            last = round.number;
            counters.writes += round.writes.len() as u64;
            for write in round.writes {
                batch.add_entries::<Entries>(write.group, &write.entries)?;
                if let Some(state) = write.state {
                    batch.put_message(write.group, STATE_KEY.to_vec(), &state)?;
                }
            }
        }
        engine.write(&mut batch, true)?;
        counters.syncs += 1;
        driver.call(Call::Persisted(last, counters))?;
    }
    Ok(())
}

/// Frees old files, and asks the groups that are in the way to compact their logs.
pub(super) fn purge(engine: &Engine, driver: &Handle) -> Result<()> {
    loop {
        clock::sleep(PURGE_INTERVAL);
        driver.call(Call::Compact(engine.purge_expired_files()?))?;
    }
}

fn config(folder: &Path) -> Config {
    Config {
        dir: folder.to_string_lossy().into_owned(),
        target_file_size: ReadableSize::mb(FILE_MIB),
        purge_threshold: ReadableSize::mb(LOG_MIB),
        // The commands are random, so compressing them would only cost time.
        batch_compression_threshold: ReadableSize(0),
        ..Config::default()
    }
}
