//! Options shared by the subcommands that run seeds.

use raft_core::Span;

use super::text::{number, time};
use super::{App, Failure};
use crate::simulation::{Profile, Runner};

/// The fewest and the most groups, unless the program sets them.
const GROUPS: (u64, u64) = (2, 30);

#[derive(Clone, Debug, Default, PartialEq, Eq, clap::Args)]
#[group(id = "scope")]
pub struct Arguments {
    /// Number of voters [1 to 64]; by default each seed draws it from 1 to 12.
    #[arg(long, value_parser = number::<u64>(1..=64))]
    nodes: Option<u64>,
    /// Duration of the faults in each run, in simulated time: 500ms, 60s, 10m; 60s unless the program sets another.
    #[arg(long, value_parser = time)]
    time: Option<Span>,
    /// Faults to inject: quiet, tolerated, detected, outside, reference; tolerated unless the program sets another.
    ///
    /// tolerated: crashes, power loss, network and clock faults, full disks. All invariants must hold.
    /// detected: also failed, wiped and corrupted disks. All invariants must hold; nodes with such disks drop out.
    /// outside: also disks that lose synced writes or revert to an older image. No node may panic; detected damage
    /// raises an alert.
    /// reference: a fixed load with few faults, for benchmarks.
    /// quiet: no faults.
    #[arg(long, verbatim_doc_comment)]
    profile: Option<Profile>,
    /// Let the replicas compare their states every simulated second; a difference is a violation.
    #[arg(long)]
    compare: bool,
    /// Run 2 to 30 groups on hosts that share links and faults; --nodes is then the number of hosts, by default 3 to 7.
    #[arg(long)]
    groups: bool,
    /// Keep the replicas of each host in one shared log; no disk is then damaged, emptied or rolled back.
    #[arg(long, requires = "groups")]
    shared_log: bool,
    /// Let an operator move and remove groups, drain and replace hosts, and balance leaders; crashes interrupt the calls.
    #[arg(long, requires = "groups")]
    procedures: bool,
    /// Send the requests straight to the state machine, which is much faster.
    #[arg(long, conflicts_with_all = ["groups", "compare"])]
    without_nodes: bool,
    #[command(flatten)]
    pub planting: Planting,
}

impl Arguments {
    /// Returns the simulation of a program, with the settings of these arguments.
    pub(super) fn runner(&self, app: &App) -> Result<Runner, Failure> {
        self.planting.plant()?;
        let mut runner = app.runner.clone();
        let settings = &mut runner.settings;
        settings.scope.nodes = self.nodes.or(settings.scope.nodes);
        settings.scope.time = self.time.unwrap_or(settings.scope.time);
        settings.scope.profile = self.profile.unwrap_or(settings.scope.profile);
        if self.compare {
            settings.compare_interval = Span::from_millis(1_000);
        }
        settings.groups = settings.groups.or(self.groups.then_some(GROUPS));
        settings.shares_log |= self.shared_log;
        settings.runs_procedures |= self.procedures;
        settings.has_nodes &= !self.without_nodes;
        Ok(runner)
    }

    /// Returns the flags that repeat a run, and that its record lacks.
    pub(super) const fn unrecorded_flags(&self) -> &'static str {
        if self.compare { " --compare" } else { "" }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, clap::Args)]
pub struct Planting {
    /// Plant a bug in the code under test, by its id.
    #[cfg_attr(raft_planted, arg(long))]
    #[cfg_attr(not(raft_planted), arg(skip))]
    plant: Option<String>,
}

impl Planting {
    pub fn plant(&self) -> Result<(), Failure> {
        plant(self.plant.as_deref())
    }

    /// Returns the id of the bug. [`Planting::plant`] rejects unknown ones.
    pub fn planted(&self) -> Option<String> {
        self.plant.clone()
    }
}

/// Returns the lines of a test that plant a bug, if there is one.
pub fn planting_lines(bug: Option<&str>) -> String {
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
pub fn plant(bug: Option<&str>) -> Result<(), Failure> {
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
pub fn plant(bug: Option<&str>) -> Result<(), Failure> {
    match bug {
        None => Ok(()),
        Some(bug) => Err(Failure::Usage(format!(
            "cannot plant bug {bug}: this build contains no planted bugs; build it with .ci/planted"
        ))),
    }
}
