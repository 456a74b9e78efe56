//! `raft-sim scenario`: runs text scenarios.

use std::path::{Path, PathBuf};

use raft_sim::scenario::{self, ScenarioError};

use crate::{Ending, Failure, files};

/// Run text scenarios
///
/// With UPDATE_EXPECT=1 in the environment, the expected states in the files are replaced by the actual ones.
/// A scenario from a pipe is then written to standard output.
///
/// Example: raft-sim scenario raft-sim/scenarios/*.txt
#[derive(Debug, clap::Args)]
#[command(verbatim_doc_comment)]
pub(crate) struct Arguments {
    /// Scenario files, or - for standard input.
    #[arg(required = true)]
    files: Vec<PathBuf>,
    #[command(flatten)]
    planting: crate::scope::Planting,
}

pub(crate) fn run(arguments: &Arguments) -> Result<Ending, Failure> {
    arguments.planting.plant()?;
    let update = std::env::var_os("UPDATE_EXPECT");
    let update = update.is_some_and(|value| !["", "0", "false"].iter().any(|off| value == *off));
    files::announce(
        arguments
            .files
            .iter()
            .map(|path| update.then(|| updated_file(path))),
    )?;
    let mut ending = Ending::Held;
    for path in &arguments.files {
        let text = crate::read(path)?;
        let result = if update {
            scenario::updated(&text).map(|text| crate::write(updated_file(path), text))
        } else {
            scenario::run(&text).map(Ok)
        };
        match result {
            Ok(Ok(())) => crate::print(&format!("{}: ok\n", path.display())),
            Ok(Err(failure)) => return Err(failure),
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

/// Returns the file that gets the updated text of a scenario.
fn updated_file(path: &Path) -> &Path {
    if files::is_stream(path) {
        Path::new(files::DASH)
    } else {
        path
    }
}
