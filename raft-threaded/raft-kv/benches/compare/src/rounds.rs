//! Rounds of the comparison. In each round, every system starts with new folders, runs every load, and stops.

use std::collections::BTreeMap;

use crate::Failure;
use crate::case::{CASES, Case};
use crate::figures::{Figure, Spread, thousandths};
use crate::floors::Floors;
use crate::load::Load;
use crate::systems::{Scene, System, etcd, ours, redis};

/// Attempts per load before the run fails.
const ATTEMPTS: u32 = 4;

/// Systems, number of rounds and duration of loads.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Plan<'a> {
    pub(crate) rounds: usize,
    /// Duration of each load.
    pub(crate) seconds: u64,
    pub(crate) systems: &'a [System],
}

/// Results of all rounds.
#[derive(Debug, Default)]
pub(crate) struct Rounds {
    rounds: Vec<BTreeMap<(usize, System), Figure>>,
    floors: Vec<Floors>,
    /// Loads during which the leader changed, which makes them slower.
    handovers: usize,
    /// Loads that were repeated because a request was refused or lost.
    repeated: usize,
}

impl Rounds {
    /// Runs all rounds and prints the progress.
    ///
    /// # Errors
    ///
    /// A system or a load fails, or the run was interrupted.
    pub(crate) fn run(scene: &Scene, plan: Plan<'_>) -> Result<Self, Failure> {
        let mut rounds = Self::default();
        for round in 0..plan.rounds {
            rounds.floors.push(Floors::measure(scene)?);
            rounds.rounds.push(BTreeMap::new());
            // The order rotates, because a system can slow the disk for the next one.
            for turn in 0..plan.systems.len() {
                let system = plan.systems[(round + turn) % plan.systems.len()];
                rounds.run_system(scene, plan, system)?;
            }
        }
        Ok(rounds)
    }

    /// Starts one system and runs every load on it.
    fn run_system(&mut self, scene: &Scene, plan: Plan<'_>, system: System) -> Result<(), Failure> {
        let round = self.rounds.len();
        let name = system.name();
        eprintln!("round {round} of {}: {name} starts", plan.rounds);
        let mut running = Running::start(scene, system)?;
        for (place, case) in CASES.iter().enumerate() {
            let figure = self.attempt(scene, plan, &mut running, case)?;
            eprintln!(
                "round {round} of {}: {name}, {}: {} per second, p50 {} µs, p99 {} µs",
                plan.rounds, case.name, figure.rate, figure.p50, figure.p99
            );
            let figures = self.rounds.last_mut().ok_or("no round has begun")?;
            figures.insert((place, system), figure);
        }
        Ok(())
    }

    /// Runs one load, and repeats it if a request is refused, because that ends the load without a result.
    fn attempt(
        &mut self,
        scene: &Scene,
        plan: Plan<'_>,
        running: &mut Running,
        case: &Case,
    ) -> Result<Figure, Failure> {
        for attempt in 1.. {
            let leader = running.leader()?;
            let load = Load {
                scene,
                system: running.system(),
                port: leader,
                seconds: plan.seconds,
            };
            let figure = load.run(case);
            scene.stage.check()?;
            if running.leader()? != leader {
                eprintln!("the leader changed during this load");
                self.handovers += 1;
            }
            match figure {
                Err(error) if attempt < ATTEMPTS => eprintln!("repeating the load: {error}"),
                figure => return figure,
            }
            self.repeated += 1;
        }
        Err("no attempt was made".into())
    }

    /// Summarizes one number of a system and load over all rounds.
    pub(crate) fn spread(
        &self,
        case: usize,
        system: System,
        what: fn(&Figure) -> u64,
    ) -> Option<Spread> {
        let figures = self.rounds.iter();
        let figures = figures.filter_map(|round| round.get(&(case, system)));
        Spread::of(figures.map(what))
    }

    /// Summarizes the ratio of raft-kv to another system in the same round, in thousandths.
    pub(crate) fn ratio(
        &self,
        case: usize,
        of: System,
        what: fn(&Figure) -> u64,
    ) -> Option<Spread> {
        let ratios = self.rounds.iter().filter_map(|round| {
            let (ours, other) = (round.get(&(case, System::Ours))?, round.get(&(case, of))?);
            Some(thousandths(what(ours), what(other)))
        });
        Spread::of(ratios)
    }

    /// Summarizes one of the floors over all rounds.
    pub(crate) fn floor(&self, which: fn(&Floors) -> u64) -> Option<Spread> {
        Spread::of(self.floors.iter().map(which))
    }

    pub(crate) fn len(&self) -> usize {
        self.rounds.len()
    }

    pub(crate) fn handovers(&self) -> usize {
        self.handovers
    }

    pub(crate) fn repeated(&self) -> usize {
        self.repeated
    }
}

/// A running system.
enum Running {
    Ours(System, ours::Cluster),
    Redis(redis::Server),
    Etcd(etcd::Cluster),
}

impl Running {
    fn start(scene: &Scene, system: System) -> Result<Self, Failure> {
        Ok(match system {
            System::Ours => Self::Ours(system, ours::Cluster::start(scene)?),
            System::Baseline => Self::Ours(
                system,
                ours::Cluster::start_program(scene, &scene.baseline, &[])?,
            ),
            System::Redis => Self::Redis(redis::Server::start(scene)?),
            System::Etcd => Self::Etcd(etcd::Cluster::start(scene)?),
        })
    }

    fn system(&self) -> System {
        match self {
            Self::Ours(system, _) => *system,
            Self::Redis(_) => System::Redis,
            Self::Etcd(_) => System::Etcd,
        }
    }

    /// Returns the port to which loads are sent.
    fn leader(&mut self) -> Result<u16, Failure> {
        match self {
            Self::Ours(_, cluster) => {
                let leader = cluster.settle()?;
                Ok(cluster.port(leader))
            }
            Self::Redis(server) => Ok(server.port()),
            Self::Etcd(cluster) => {
                let leader = cluster.settle()?;
                Ok(cluster.port(leader))
            }
        }
    }
}
