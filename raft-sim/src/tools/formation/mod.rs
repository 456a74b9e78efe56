//! Checks that nodes form one cluster from a list of peers, and replace lost disks.
//!
//! Each seed starts one to five nodes with the real `Formation`, replica and log. Nodes crash and
//! lose their disks at random times and right at the steps of the formation. Answers come late,
//! links are cut, lists differ, and all addresses change. An operator detaches nodes, wipes disks
//! when all nodes are ready, mounts volumes late, calls `init` by mistake, and scales the cluster
//! down and up. One node keeps its disk. Then the faults end, and the run checks the [`Rule`]s.
//!
//! ```
//! let outcome = raft_sim::formation::run(7).expect("no rule is broken");
//! println!("{outcome}");
//! ```

mod checker;
mod faults;
mod heal;
mod operator;
mod server;
mod world;

use std::fmt;

use raft_core::Span;

use self::world::World;
use crate::base::panics::caught;

/// The properties of every run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Rule {
    /// There is never a second cluster.
    OneCluster,
    /// Each first voter of a cluster was given the list of these voters.
    AgreedList,
    /// No voter is replaced while its disk exists, or unless the list allows it.
    OnlyLostDisks,
    /// A node that was detached never becomes a member again.
    DetachedStays,
    /// When all nodes are ready, all voters have their disks, so that one node may go.
    ReadyIsSafe,
    /// An imported cluster acknowledges no write before a majority of its list are voters.
    WritesWait,
    /// After the faults, all other listed nodes are voters at their listed addresses.
    Completes,
    /// Each of them has all acknowledged writes.
    KeepsWrites,
    /// No node panics or halts.
    NoPanic,
}

/// A broken rule.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("seed {seed}: {rule}: {text}")]
#[non_exhaustive]
pub struct Failure {
    /// The seed of the run.
    pub seed: u64,
    /// The rule.
    pub rule: Rule,
    /// The violation, and the events before it.
    pub text: String,
}

/// The end of a run that has broken no rule.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Outcome {
    /// The cluster is complete, and has needed no replacement.
    Formed,
    /// It is complete after lost disks were replaced automatically.
    Replaced,
    /// It is complete after an operator has replaced lost disks.
    ReplacedByOperator,
    /// Lost disks have interrupted its creation. A node said so, and an operator created it.
    CreatedByOperator,
    /// It is complete after an operator has removed nodes, and has added them again.
    Scaled,
    /// At least half of the voters have lost their disks, so the nodes wait.
    MajorityLost,
    /// The only voter has lost its disk, so the nodes wait instead of forming an empty cluster.
    OnlyVoterLost,
}

impl Rule {
    /// Returns a short name.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::OneCluster => "one cluster",
            Self::AgreedList => "agreed list",
            Self::OnlyLostDisks => "only lost disks",
            Self::DetachedStays => "detached stays",
            Self::ReadyIsSafe => "ready is safe",
            Self::WritesWait => "writes wait",
            Self::Completes => "completes",
            Self::KeepsWrites => "keeps writes",
            Self::NoPanic => "no panic",
        }
    }
}

impl fmt::Display for Rule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Formed => "complete without a replacement",
            Self::Replaced => "complete after automatic replacements",
            Self::ReplacedByOperator => "complete after replacements by an operator",
            Self::CreatedByOperator => "complete after an operator created the cluster",
            Self::Scaled => "complete after scaling down and up",
            Self::MajorityLost => {
                "waiting, because at least half of the voters have lost their disks"
            }
            Self::OnlyVoterLost => "waiting, because the only voter has lost its disk",
        })
    }
}

/// Runs one seed.
///
/// # Errors
///
/// The first rule that it breaks.
pub fn run(seed: u64) -> Result<Outcome, Failure> {
    let mut world = World::new(seed);
    let ended = caught(|| {
        world.run_with_faults();
        let outcome = world.heal();
        world.scale(outcome)
    });
    let outcome = ended.unwrap_or_else(|panic| {
        world.checker.fail(Rule::NoPanic, panic);
        Outcome::MajorityLost
    });
    match world.checker.into_failure() {
        Some((rule, text)) => Err(Failure { seed, rule, text }),
        None => Ok(outcome),
    }
}

const fn seconds(count: u64) -> Span {
    Span::from_secs(count)
}
