//! Compares our watches with those of etcd: the delay from a write to its notification, and events per second.
//!
//! Read first: [`load`], which is the same code for both systems.

pub(crate) mod clients;
mod etcd;
mod load;
mod order;
pub(crate) mod ours;

use std::collections::BTreeMap;

use self::etcd::Streams;
use self::load::{Case, IN_FLIGHT, Nodes};
use self::order::VALUE_BYTES;
use crate::figures::{Figure, Spread, thousandths, write_millis, write_rate, write_thousandths};
use crate::floors::Floors;
use crate::systems::{self, Scene};
use crate::{Failure, machine, programs};

const CASES: [Case; 3] = [
    Case {
        name: "1, at the leader",
        prefix: "a/",
        subscribers: 1,
        first_node: 0,
        single_writes: 1_000,
        burst_writes: 10_000,
    },
    Case {
        name: "1, at a follower",
        prefix: "b/",
        subscribers: 1,
        first_node: 1,
        single_writes: 1_000,
        burst_writes: 10_000,
    },
    Case {
        name: "1,000, at all nodes",
        prefix: "c/",
        subscribers: 1_000,
        first_node: 0,
        single_writes: 200,
        burst_writes: 2_000,
    },
];

/// A system, and the way in which its clients subscribe.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum System {
    Ours,
    Etcd(Streams),
}

/// The results of one round, by the name of the case. Their rates count events.
type Round = BTreeMap<(&'static str, System), Figure>;

/// One table of results.
struct Table {
    title: &'static str,
    what: fn(&Figure) -> u64,
    write: fn(u64) -> String,
    /// Returns the better of two results.
    better: fn(u64, u64) -> u64,
}

const TABLES: [Table; 3] = [
    Table {
        title: "delay p50, ms",
        what: |figure| figure.p50,
        write: write_millis,
        better: u64::min,
    },
    Table {
        title: "delay p99, ms",
        what: |figure| figure.p99,
        write: write_millis,
        better: u64::min,
    },
    Table {
        title: "events per second",
        what: |figure| figure.rate,
        write: write_events,
        better: u64::max,
    },
];

impl System {
    const ALL: [Self; 3] = [
        Self::Ours,
        Self::Etcd(Streams::Shared),
        Self::Etcd(Streams::Separate),
    ];

    /// Returns whether the system runs a case. With one subscriber, both kinds of streams are the same.
    fn runs(self, case: Case) -> bool {
        self != Self::Etcd(Streams::Separate) || case.subscribers > 1
    }

    const fn name(self) -> &'static str {
        match self {
            Self::Ours => "ours",
            Self::Etcd(Streams::Shared) => "etcd, shared stream",
            Self::Etcd(Streams::Separate) => "etcd, separate streams",
        }
    }
}

/// Runs all rounds and prints the results.
///
/// # Errors
///
/// A system or a load fails, a subscriber gets wrong events, or the run was interrupted.
pub(crate) fn run(scene: &Scene, count: usize) -> Result<(), Failure> {
    let (mut rounds, mut floors, mut handovers) = (Vec::new(), Vec::new(), 0);
    for number in 1..=count {
        floors.push(Floors::measure(scene)?);
        let mut round = Round::new();
        // The order rotates, because a system can slow the disk for the next one.
        let mut systems = System::ALL;
        systems.rotate_left((number - 1) % System::ALL.len());
        for system in systems {
            let mut running = Running::start(scene, system)?;
            for case in CASES.into_iter().filter(|case| system.runs(*case)) {
                let nodes = running.nodes()?;
                let figure = match system {
                    System::Ours => load::run(&scene.stage, ours::Api, nodes, case),
                    System::Etcd(streams) => load::run(&scene.stage, streams, nodes, case),
                };
                let name = format!("{}; {}", system.name(), case.name);
                let figure = figure.map_err(|error| format!("{name}: {error}"))?;
                eprintln!(
                    "round {number} of {count}: {name}: {} events per second, p50 {} µs, p99 {} µs",
                    figure.rate, figure.p50, figure.p99
                );
                handovers += usize::from(running.nodes()? != nodes);
                round.insert((case.name, system), figure);
            }
        }
        rounds.push(round);
    }
    let version = programs::version(&scene.stage, "etcd", scene.folder.path())?;
    println!("- {}; {version}", machine::computer());
    println!(
        "- floors (p50): a write of 128 B with fdatasync {} ms, a round trip over local TCP {} ms",
        show(floors.iter().map(|floors| floors.sync), write_millis),
        show(floors.iter().map(|floors| floors.round_trip), write_millis),
    );
    println!("- values of {VALUE_BYTES} B; writes in flight for events per second: {IN_FLIGHT}");
    println!(
        "- rounds: {count}, shown as median (minimum–maximum); loads during which the leader changed: {handovers}"
    );
    TABLES.iter().for_each(|table| table.print(&rounds));
    Ok(())
}

impl Table {
    fn print(&self, rounds: &[Round]) {
        let names = System::ALL.map(System::name).join(" | ");
        let title = self.title;
        println!("\n| {title}, by subscribers | {names} | ours / better etcd |");
        println!("| --- | --: | --: | --: | --: |");
        for Case { name, .. } in CASES {
            let of = |round: &Round, system| round.get(&(name, system)).map(self.what);
            let cells = System::ALL.map(|system| {
                let results = rounds.iter().filter_map(|round| of(round, system));
                show(results, self.write)
            });
            let ratios = rounds.iter().filter_map(|round| {
                let [ours, etcd @ ..] = System::ALL.map(|system| of(round, system));
                let etcd = etcd.into_iter().flatten().reduce(self.better);
                Some(thousandths(ours?, etcd?))
            });
            let (cells, ratios) = (cells.join(" | "), show(ratios, write_thousandths));
            println!("| {name} | {cells} | {ratios} |");
        }
    }
}

fn show(numbers: impl Iterator<Item = u64>, write: fn(u64) -> String) -> String {
    Spread::of(numbers).map_or("–".to_string(), |spread| spread.show(write))
}

/// Formats events per second, in millions from a million on.
fn write_events(rate: u64) -> String {
    if rate < 1_000_000 {
        return write_rate(rate);
    }
    format!("{} M", write_thousandths(rate / 1_000))
}

/// A running system.
enum Running {
    Ours(ours::Cluster),
    Etcd(systems::etcd::Cluster),
}

impl Running {
    fn start(scene: &Scene, system: System) -> Result<Self, Failure> {
        Ok(match system {
            System::Ours => Self::Ours(ours::Cluster::start(scene)?),
            System::Etcd(_) => Self::Etcd(systems::etcd::Cluster::start(scene)?),
        })
    }

    /// Waits until the followers have caught up, and returns the ports for clients.
    fn nodes(&mut self) -> Result<Nodes, Failure> {
        let (leader, mut ports): (usize, Nodes) = match self {
            Self::Ours(cluster) => (cluster.settle()?, cluster.ports()),
            Self::Etcd(cluster) => (
                cluster.settle()?,
                std::array::from_fn(|node| cluster.port(node)),
            ),
        };
        ports.rotate_left(leader);
        Ok(ports)
    }
}
