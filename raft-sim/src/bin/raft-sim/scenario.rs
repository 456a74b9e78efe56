//! `raft-sim scenario`: runs text scenarios.

use std::path::PathBuf;

use raft_sim::scenario::{self, ScenarioError};

use crate::{Ending, Failure};

/// Run text scenarios
///
/// With UPDATE_EXPECT=1 in the environment, the expected states in the files are replaced by the actual ones.
///
/// Example: raft-sim scenario raft-sim/scenarios/*.txt
#[derive(Debug, clap::Args)]
#[command(verbatim_doc_comment)]
pub(crate) struct Arguments {
    /// Scenario files.
    #[arg(required = true)]
    files: Vec<PathBuf>,
    #[command(flatten)]
    planting: crate::scope::Planting,
}

pub(crate) fn run(arguments: &Arguments) -> Result<Ending, Failure> {
    arguments.planting.plant()?;
    let update = std::env::var_os("UPDATE_EXPECT").is_some();
    let mut ending = Ending::Held;
    for path in &arguments.files {
        let text = crate::read(path)?;
        let result = if update {
            scenario::updated(&text).map(|text| std::fs::write(path, text))
        } else {
            scenario::run(&text).map(Ok)
        };
        match result {
            Ok(Ok(())) => crate::print(&format!("{}: ok\n", path.display())),
            Ok(Err(error)) => return Err(Failure::writing(path, &error)),
            Err(error @ ScenarioError::Command { .. }) => {
                return Err(Failure::invalid(path, &error));
            }
            Err(error) => {
                crate::print(&format!("{}: {error}\n", path.display()));
                ending = Ending::Broken;
            }
        }
    }
    Ok(ending)
}
