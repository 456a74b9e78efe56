//! A driver of an engine passes, and each of its duties is named when it is broken on purpose.

use std::collections::VecDeque;

use raft_core::engine::{Engine, EngineOptions, LogWorker, OpenError, Output, Storage};
use raft_core::wal::WalOptions;
use raft_core::{Event, Input, Time};
use raft_sim::MemoryDisk;
use raft_sim::conformance::DiskFaults;
use raft_sim::conformance::engine::{self, Commands};

use super::SEEDS;

const MANUAL: &str = include_str!("../../../../raft-core/docs/engine.md");

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Bug {
    #[default]
    None,
    ConstantSeed,
    NeverTicks,
    NeverStepsLog,
    ReversesResults,
    DropsLogJobs,
    DropsJobs,
    NeverDrains,
    DropsMessages,
    LyingDisk,
    RollsBack,
}

#[derive(Default)]
struct Driver {
    bug: Bug,
    disk: MemoryDisk,
    /// The disk as it was after the latest start.
    copy: MemoryDisk,
    running: Option<(Engine<Commands>, LogWorker)>,
    outputs: VecDeque<Output<Commands>>,
}

impl engine::Driver for Driver {
    fn start(
        &mut self,
        at: Time,
        options: EngineOptions,
        machine: Commands,
        seed: u128,
    ) -> Result<(), OpenError> {
        let small_segments = WalOptions {
            segment_bytes: 64 << 10,
            ..WalOptions::default()
        };
        let storage = Storage::files(self.disk.clone(), small_segments);
        let seed = match self.bug {
            Bug::ConstantSeed => u128::MAX / 3,
            _ => seed,
        };
        self.running = Some(Engine::open(at, options, storage, machine, seed)?);
        self.disk.set_lying(self.bug == Bug::LyingDisk);
        if self.bug == Bug::RollsBack {
            self.copy = self.disk.image();
        }
        Ok(())
    }

    fn engine(&self) -> &Engine<Commands> {
        &self.running.as_ref().expect("it was started").0
    }

    fn engine_mut(&mut self) -> &mut Engine<Commands> {
        &mut self.running.as_mut().expect("it was started").0
    }

    fn next_deadline(&self) -> Option<Time> {
        let (engine, log) = self.running.as_ref()?;
        let own = engine.next_deadline()?;
        Some(log.next_deadline().map_or(own, |due| due.min(own)))
    }

    /// Outputs come first, so that jobs also reach the log in the middle of its rounds.
    fn step(&mut self, at: Time, rest: &mut Vec<Output<Commands>>) -> bool {
        let (engine, log) = self.running.as_mut().expect("it was started");
        let is_due = |deadline: Option<Time>| deadline.is_some_and(|due| due <= at);
        if is_due(engine.next_deadline()) && self.bug != Bug::NeverTicks {
            let input = Input::Tick;
            engine.handle(Event { at, input });
        }
        if self.outputs.is_empty() && self.bug != Bug::NeverDrains {
            let mut outputs = Vec::new();
            engine.drain(&mut outputs);
            self.outputs = outputs.into();
        }
        if let Some(output) = self.outputs.pop_front() {
            match (output, self.bug) {
                (Output::Log(_), Bug::DropsLogJobs)
                | (Output::Job(_), Bug::DropsJobs)
                | (Output::Peer(_), Bug::DropsMessages) => {}
                (Output::Log(job), _) => log.push(job),
                (Output::Job(job), _) => engine.complete(at, job.run()),
                (other, _) => rest.push(other),
            }
            return true;
        }
        if !is_due(log.next_deadline()) || self.bug == Bug::NeverStepsLog {
            return false;
        }
        let mut results = Vec::new();
        log.step(at, &mut results);
        if self.bug == Bug::ReversesResults {
            while log.step(at, &mut results) {}
            results.reverse();
        }
        for result in results {
            engine.complete(at, result);
        }
        true
    }

    fn lose_power(&mut self, pattern: u64) {
        self.running = None;
        self.outputs.clear();
        self.disk.lose_power(pattern);
        if self.bug == Bug::RollsBack {
            self.disk.become_image(&self.copy);
        }
    }

    fn set_disk_faults(&mut self, faults: DiskFaults) {
        self.disk.set_faults(faults);
    }
}

#[test]
fn a_driver_of_an_engine_passes() {
    assert_eq!(engine::run(0..SEEDS, |_| Driver::default()), Ok(()));
}

/// Returns the duties that a report names, after comparing each name with the guide.
fn named_duties(report: &str) -> Vec<u32> {
    let names = report.split("(`engine.md`, duty ").skip(1);
    let duties = names.map(|rest| {
        let (name, _) = rest.split_once(')').expect("a name ends with a bracket");
        let (number, words) = name.split_once(": ").expect("a number begins a name");
        let item = format!("\n{number}. **{words}");
        assert!(MANUAL.contains(&item), "the guide lacks duty {name}");
        number.parse().expect("a duty has a number")
    });
    duties.collect()
}

#[test]
fn each_broken_duty_is_named() {
    let bugs: [(Bug, &[u32]); 10] = [
        (Bug::ConstantSeed, &[1]),
        (Bug::NeverTicks, &[2]),
        (Bug::NeverStepsLog, &[3]),
        (Bug::ReversesResults, &[3]),
        (Bug::DropsLogJobs, &[3]),
        (Bug::DropsJobs, &[4]),
        (Bug::NeverDrains, &[5]),
        (Bug::DropsMessages, &[5]),
        (Bug::LyingDisk, &[6, 7]),
        (Bug::RollsBack, &[6, 7]),
    ];
    let mut missed = Vec::new();
    for (bug, duties) in bugs {
        let new = |_| Driver {
            bug,
            ..Driver::default()
        };
        let found = engine::run(0..20, new).err();
        let text = found.map_or_else(String::new, |mistake| mistake.to_string());
        println!("{bug:?}: {text}");
        if named_duties(&text) != duties || text.contains("driving.md") {
            missed.push(format!("{bug:?}: expected {duties:?}, found '{text}'"));
        }
    }
    assert!(missed.is_empty(), "{missed:#?}");
}
