//! `raft-sim merge`: combines the records of shards.

use std::path::PathBuf;

use crate::analysis::sweep::{Record, Sweep};

use super::{App, Ending, Failure};

/// Combine the records of shards into the summary of the whole sweep
///
/// Example: raft-sim merge shard-*.jsonl
#[derive(Debug, clap::Args)]
#[command(verbatim_doc_comment)]
pub struct Arguments {
    /// Files written by `raft-sim run --json`.
    #[arg(required = true)]
    files: Vec<PathBuf>,
    /// Print one line of JSON for each run instead of the summary.
    #[arg(long)]
    json: bool,
}

pub fn run(app: &App, arguments: &Arguments) -> Result<Ending, Failure> {
    let mut records: Vec<Record> = Vec::new();
    for path in &arguments.files {
        let text = super::read(path)?;
        let lines = text.lines().zip(1_u64..);
        for (line, number) in lines.filter(|(line, _)| !line.trim().is_empty()) {
            let path = path.display();
            let expected = format!("a record of {} run --json", app.name);
            let told = |error| format!("{path} line {number}: expected {expected}: {error}");
            let record = serde_json::from_str(line).map_err(told);
            records.push(record.map_err(Failure::Usage)?);
        }
    }
    let sweep = Sweep::new(records).map_err(Failure::usage)?;
    sweep.check_whole().map_err(Failure::usage)?;
    super::run::show(app, &sweep, arguments.json, "")
}
