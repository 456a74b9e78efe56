//! The log and the snapshots of an engine in a redb database, and their conformance test.
//!
//! `cargo run -p raft-sim --example redb_log [SEEDS]`
//!
//! Copy `store`, which works with any driver. The driver here does one thing at a time.

mod file;
mod store;

use std::error::Error;

use raft_core::engine::{Engine, EngineOptions, LogWorker, OpenError, Output};
use raft_core::wal::DiskError;
use raft_core::{Event, Input, Time};
use raft_sim::conformance::DiskFaults;
use raft_sim::conformance::engine::{self, Commands, Driver};
use redb::Database;

use self::file::File;

#[derive(Default)]
struct Tested {
    file: File,
    running: Option<(Engine<Commands>, LogWorker)>,
}

fn cannot_open(error: impl Error) -> DiskError {
    DiskError::Failed {
        operation: "opening",
        name: "the database".to_string(),
        message: error.to_string(),
    }
}

impl Driver for Tested {
    fn start(
        &mut self,
        at: Time,
        options: EngineOptions,
        machine: Commands,
        seed: u128,
    ) -> Result<(), OpenError> {
        let database = Database::builder().create_with_backend(self.file.clone());
        let storage = store::storage(database.map_err(cannot_open)?).map_err(cannot_open)?;
        self.running = Some(Engine::open(at, options, storage, machine, seed)?);
        Ok(())
    }

    fn engine(&self) -> &Engine<Commands> {
        &self.running.as_ref().expect("the node runs").0
    }

    fn engine_mut(&mut self) -> &mut Engine<Commands> {
        &mut self.running.as_mut().expect("the node runs").0
    }

    fn next_deadline(&self) -> Option<Time> {
        let (engine, log) = self.running.as_ref()?;
        let deadlines = [engine.next_deadline(), log.next_deadline()];
        deadlines.into_iter().flatten().min()
    }

    fn step(&mut self, at: Time, rest: &mut Vec<Output<Commands>>) -> bool {
        let (engine, log) = self.running.as_mut().expect("the node runs");
        let is_due = |deadline: Option<Time>| deadline.is_some_and(|due| due <= at);
        if is_due(log.next_deadline()) {
            let mut results = Vec::new();
            log.step(at, &mut results);
            for result in results {
                engine.complete(at, result);
            }
            return true;
        }
        if is_due(engine.next_deadline()) {
            let input = Input::Tick;
            engine.handle(Event { at, input });
        }
        let mut outputs = Vec::new();
        engine.drain(&mut outputs);
        let has_worked = !outputs.is_empty();
        for output in outputs {
            if let Output::Log(job) = output {
                log.push(job);
            } else if let Output::Job(job) = output {
                engine.complete(at, job.run());
            } else {
                rest.push(output);
            }
        }
        has_worked
    }

    fn lose_power(&mut self, _pattern: u64) {
        // The database writes when it is dropped, so the next start gets a copy of the file.
        self.file = self.file.after_power_loss();
        self.running = None;
    }

    fn set_disk_faults(&mut self, faults: DiskFaults) {
        self.file.set_faults(faults);
    }
}

fn main() -> Result<(), Box<dyn Error>> {
    let argument = std::env::args().nth(1);
    let seeds = argument.map_or(Ok(1), |seeds| seeds.parse())?;
    engine::run(0..seeds, |_| Tested::default())?;
    println!("seeds 0..{seeds} have found no mistake");
    Ok(())
}
