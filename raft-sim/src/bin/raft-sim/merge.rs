//! `raft-sim merge`: combines the records of shards.

use std::path::PathBuf;

use raft_sim::sweep::{Record, Sweep};

use crate::{Ending, Failure};

/// Combine the records of shards into the summary of the whole sweep
///
/// Example: raft-sim merge shard-*.jsonl
#[derive(Debug, clap::Args)]
#[command(verbatim_doc_comment)]
pub(crate) struct Arguments {
    /// Files written by `raft-sim run --json`.
    #[arg(required = true)]
    files: Vec<PathBuf>,
    /// Print one line of JSON for each run instead of the summary.
    #[arg(long)]
    json: bool,
}

pub(crate) fn run(arguments: &Arguments) -> Result<Ending, Failure> {
    let mut records: Vec<Record> = Vec::new();
    for path in &arguments.files {
        let text = crate::read(path)?;
        let lines = text.lines().zip(1_u64..);
        for (line, number) in lines.filter(|(line, _)| !line.trim().is_empty()) {
            let path = path.display();
            let expected = "a record of raft-sim run --json";
            let told = |error| format!("{path} line {number}: expected {expected}: {error}");
            let record = serde_json::from_str(line).map_err(told);
            records.push(record.map_err(Failure::Usage)?);
        }
    }
    let sweep = Sweep::new(records).map_err(Failure::usage)?;
    sweep.check_whole().map_err(Failure::usage)?;
    crate::run::show(&sweep, arguments.json)
}
