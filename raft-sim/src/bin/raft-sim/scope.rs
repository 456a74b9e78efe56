//! Options shared by the subcommands that run seeds.

use std::ops::RangeInclusive;

use raft_core::Span;
use raft_sim::{Profile, RegisterWorkload, Simulation};

use crate::Failure;
use crate::text::{number, time};

pub(crate) const GROUPS: RangeInclusive<u64> = 2..=30;

#[derive(Clone, Debug, clap::Args)]
#[group(id = "scope")]
pub(crate) struct Arguments {
    /// Number of voters [1 to 64]; by default each seed draws it from 1 to 12.
    #[arg(long, value_parser = number::<u64>(1..=64))]
    pub(crate) nodes: Option<u64>,
    /// Duration of the faults in each run, in simulated time: 500ms, 60s, 10m.
    #[arg(long, default_value = "60s", value_parser = time)]
    pub(crate) time: Span,
    /// Faults to inject: quiet, tolerated, detected, outside, reference.
    ///
    /// tolerated: crashes, power loss, network and clock faults, full disks. All invariants must hold.
    /// detected: also failed, wiped and corrupted disks. All invariants must hold; nodes with such disks drop out.
    /// outside: also disks that lose synced writes or revert to an older image. No node may panic; detected damage
    /// raises an alert.
    /// reference: a fixed load with few faults, for benchmarks.
    /// quiet: no faults.
    #[arg(long, verbatim_doc_comment, default_value_t = Profile::Tolerated)]
    profile: Profile,
    /// Let the replicas compare their states every simulated second; a difference is a violation.
    #[arg(long)]
    compare: bool,
    /// Run 2 to 30 groups on hosts that share links and faults; --nodes is then the number of hosts, by default 3 to 7.
    #[arg(long)]
    pub(crate) groups: bool,
    /// Keep the replicas of each host in one shared log; no disk is then damaged, emptied or rolled back.
    #[arg(long, requires = "groups")]
    pub(crate) shared_log: bool,
    /// Let an operator move and remove groups, drain and replace hosts, and balance leaders; crashes interrupt the calls.
    #[arg(long, requires = "groups")]
    pub(crate) procedures: bool,
    #[command(flatten)]
    pub(crate) planting: Planting,
}

impl Arguments {
    pub(crate) fn simulation(&self) -> Result<Simulation<RegisterWorkload>, Failure> {
        self.planting.plant()?;
        let mut simulation = Simulation::new(RegisterWorkload)
            .time(self.time)
            .profile(self.profile);
        if let Some(nodes) = self.nodes {
            simulation = simulation.nodes(nodes);
        }
        if let Some(interval) = self.compare_interval() {
            simulation = simulation.comparing(interval);
        }
        if self.groups {
            simulation = simulation.groups(GROUPS);
        }
        if self.shared_log {
            simulation = simulation.shared_log();
        }
        if self.procedures {
            simulation = simulation.procedures();
        }
        Ok(simulation)
    }

    pub(crate) fn compare_interval(&self) -> Option<Span> {
        self.compare.then(|| Span::from_millis(1_000))
    }
}

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Planting {
    /// Plant a bug in the code under test, by its id.
    #[cfg_attr(raft_planted, arg(long))]
    #[cfg_attr(not(raft_planted), arg(skip))]
    plant: Option<String>,
}

impl Planting {
    pub(crate) fn plant(&self) -> Result<(), Failure> {
        plant(self.plant.as_deref())
    }

    /// Returns the id of the bug. [`Planting::plant`] rejects unknown ones.
    pub(crate) fn planted(&self) -> Option<String> {
        self.plant.clone()
    }
}

/// Returns the lines of a test that plant a bug, if there is one.
pub(crate) fn planting_lines(bug: Option<&str>) -> String {
    let lines = bug.map(|bug| {
        format!(
            "    let bug = raft_core::planted::Bug::ALL.iter().find(|bug| bug.id() == {bug:?});\n    \
             raft_core::planted::plant(bug.copied());\n"
        )
    });
    lines.unwrap_or_default()
}

/// Plants a bug, or removes the planted one. Only builds with `--cfg raft_planted` contain bugs to plant.
#[cfg(raft_planted)]
pub(crate) fn plant(bug: Option<&str>) -> Result<(), Failure> {
    use raft_core::planted::{Bug, plant};

    let bug = bug.map(|id| {
        let ids: Vec<&str> = Bug::ALL.iter().map(|bug| bug.id()).collect();
        let text = format!("unknown bug {id}: expected one of {}", ids.join(", "));
        let bug = Bug::ALL.iter().copied().find(|bug| bug.id() == id);
        bug.ok_or(Failure::Usage(text))
    });
    plant(bug.transpose()?);
    Ok(())
}

/// Rejects any bug: this build contains none to plant.
#[cfg(not(raft_planted))]
pub(crate) fn plant(bug: Option<&str>) -> Result<(), Failure> {
    match bug {
        None => Ok(()),
        Some(bug) => Err(Failure::Usage(format!(
            "cannot plant bug {bug}: this build contains no planted bugs; build it with .ci/planted"
        ))),
    }
}
