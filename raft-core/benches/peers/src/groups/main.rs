//! Compares commits per second of many active groups on three hosts: `Groups` of this core, and tikv's `raft`.
//!
//! Both run under the same driver and load. Runs of the cores alternate, and a figure is the median of the runs, per second
//! of processor time of the thread.

#[path = "../../../callgrind/mod.rs"]
mod callgrind;
#[path = "../clock.rs"]
mod clock;
#[path = "../figures.rs"]
mod figures;
#[path = "../../../../tests/allocations/hosts.rs"]
mod hosts;
#[path = "../store.rs"]
mod store;
mod tikv;

use std::sync::Arc;

use raft_core::{Bytes, Options, Time};

use crate::callgrind::{instructions, profile};
use crate::clock::processor_nanos;
use crate::figures::{Ratio, Runs};
use crate::hosts::{Blob, Host, Hosts, Ours, Setup};
use crate::tikv::{Mode, Proposing, Tikv};

const USAGE: &str = "usage: groups [--quick | --instructions]";
const GROUPS: usize = 1_000;
const OUTSTANDING: u64 = 8;
const ROUND_COMMITS: u64 = GROUPS as u64 * OUTSTANDING;
const COMMAND_BYTES: u64 = 128;
/// Odd, so that the median is one of the runs.
const RUNS: usize = 7;
/// The rounds of a run, each of 5 ms on the clock of the hosts.
const ROUNDS: u64 = 60;
const WARM_UP_ROUNDS: u64 = 20;

/// A host that takes commands.
trait Loaded: Host {
    fn propose(&mut self, now: Time, group: usize, count: u64, command: &Bytes);

    /// Returns the sum of all replies, each of which is the size of its command.
    fn replied(&self) -> u64;
}

impl Loaded for Ours {
    fn propose(&mut self, now: Time, group: usize, count: u64, command: &Bytes) {
        let command = Blob(command.clone());
        self.ask(group, count, |replica, id| {
            replica.propose(now, id, &command)
        });
    }

    fn replied(&self) -> u64 {
        self.replied
    }
}

const fn leader(group: usize) -> usize {
    group % 3
}

/// Proposes commands at every leader, runs the hosts until they are idle, and checks the replies.
fn round<H: Loaded>(hosts: &mut Hosts<H>, command: &Bytes) {
    let replied = |hosts: &Hosts<H>| hosts.hosts.iter().map(H::replied).sum::<u64>();
    let before = replied(hosts);
    for group in 0..GROUPS {
        hosts.hosts[leader(group)].propose(hosts.now, group, OUTSTANDING, command);
    }
    hosts.pass(5);
    assert_eq!(replied(hosts) - before, ROUND_COMMITS * COMMAND_BYTES);
}

/// A core to measure.
#[derive(Clone, Copy, Debug)]
enum Core {
    Ours,
    /// With these values of `Mode::skip_bcast_commit` and `Mode::proposing`.
    Tikv(bool, Proposing),
}

impl Core {
    const ALL: [Self; 5] = [
        Self::Ours,
        Self::Tikv(false, Proposing::Copied),
        Self::Tikv(true, Proposing::Copied),
        Self::Tikv(true, Proposing::Shared(1)),
        Self::Tikv(true, Proposing::Shared(OUTSTANDING)),
    ];

    /// Starts hosts; returns a function that runs one round.
    fn start(self) -> Box<dyn FnMut()> {
        let command = Bytes::from_iter((0..COMMAND_BYTES).map(|_| 7));
        let Self::Tikv(skip_bcast_commit, proposing) = self else {
            let setup = Setup {
                groups: GROUPS,
                options: ReplicaOptions::default(),
                version: 0,
            };
            let mut hosts = Hosts::idle(&setup, leader);
            return Box::new(move || round(&mut hosts, &command));
        };
        let mut hosts = Tikv::elected(Mode {
            skip_bcast_commit,
            proposing,
        });
        Box::new(move || round(&mut hosts, &command))
    }

    /// Returns the commits per second of new hosts, after a warm-up.
    fn run(self) -> u64 {
        let mut round = self.start();
        (0..WARM_UP_ROUNDS).for_each(|_| round());
        let start = processor_nanos();
        (0..ROUNDS).for_each(|_| round());
        ROUNDS * ROUND_COMMITS * 1_000_000_000 / (processor_nanos() - start)
    }

    /// Returns the instructions per commit.
    fn count(place: usize) -> Result<u64, String> {
        let whole_run =
            |rounds: u64| instructions(&profile(&[place.to_string(), rounds.to_string()])?);
        Ok((whole_run(20)? - whole_run(10)?) / (10 * ROUND_COMMITS))
    }
}

fn compare() {
    println!(
        "| ours | tikv | skip_bcast_commit | ratio | also shared bytes | ratio | also one message | ratio |\n\
         | --: | --: | --: | --: | --: | --: | --: | --: |"
    );
    let mut rates = [const { Vec::new() }; 5];
    for _ in 0..RUNS {
        for (rates, core) in rates.iter_mut().zip(Core::ALL) {
            rates.push(core.run());
        }
    }
    let [ours, tikv, quiet, shared, together] = rates.map(Runs::new);
    let ratio = |other: u64| Ratio::of(ours.median, other);
    println!(
        "| {ours} | {tikv} | {quiet} | {} | {shared} | {} | {together} | **{}** |",
        ratio(tikv.median.max(quiet.median)),
        ratio(shared.median),
        ratio(together.median)
    );
    println!("\nThousands of commits per second: median (least–most).");
}

fn main() -> Result<(), String> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    match &arguments[..] {
        [] => compare(),
        // The whole comparison is quick.
        [flag] if flag == "--quick" => compare(),
        [flag] if flag == "--instructions" => {
            for (place, core) in Core::ALL.into_iter().enumerate() {
                println!("{core:?}: {} instructions per commit", Core::count(place)?);
            }
        }
        // A run under callgrind.
        [place, rounds] => {
            let core = place.parse().ok().and_then(|at: usize| Core::ALL.get(at));
            let mut round = core.ok_or(USAGE)?.start();
            (0..rounds.parse::<u64>().map_err(|_| USAGE)?).for_each(|_| round());
        }
        _ => return Err(USAGE.into()),
    }
    Ok(())
}
