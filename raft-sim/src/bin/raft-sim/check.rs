//! `raft-sim check`: checks whether a recorded history is linearizable.

use std::path::PathBuf;

use indicatif::ProgressBar;
use raft_core::Span;
use raft_sim::history::{ModelKind, Operations, Verdict, check, picture};

use crate::{Ending, Failure, files, text};

/// Check whether a history of client operations is linearizable
///
/// A history has a line for each invocation and completion, in JSON or as in Jepsen's history.edn:
///   {"time":12,"process":3,"type":"invoke","f":"cas","key":"x","value":[1,2]}
///   {:time 12, :process 3, :type :invoke, :f :cas, :value ["x" [1 2]]}
/// `type` is invoke, ok, fail (had no effect) or info (result unknown); `f` is read, write or cas, and append with
/// --model kv. The key can be part of the value, as in the second line. Without `time`, the order of the lines counts.
///
/// A failed cas may not have reached the server. It counts as a comparison with a different value only if its `error`
/// is cas-failed, comparison-failed, did-not-succeed or precondition-failed.
///
/// Lines of the process `nemesis` and of operations without information are skipped and counted. Any other `f` of a
/// client is an error, because it may have changed a value.
///
/// If each write of a key has its own value, no search is necessary, and the time is nearly proportional to the length.
///
/// Exit codes: 0 linearizable, 100 not linearizable, 3 undecided within the timeout, 2 invalid file.
#[derive(Debug, clap::Args)]
#[command(verbatim_doc_comment)]
pub(crate) struct Arguments {
    /// Operations file, or - for standard input.
    file: PathBuf,
    /// Type of each key: register, or kv for strings with append.
    #[arg(long, default_value_t = ModelKind::Register)]
    model: ModelKind,
    /// Time limit of the search: 500ms, 60s, 10m.
    #[arg(long, default_value = "60s", value_parser = text::time)]
    timeout: Span,
    /// Draw a counterexample as an HTML page.
    #[arg(long, value_name = "FILE")]
    html: Option<PathBuf>,
}

pub(crate) fn run(arguments: &Arguments) -> Result<Ending, Failure> {
    files::announce([arguments.html.as_ref()])?;
    let path = &arguments.file;
    let reader = files::open(path).and_then(text::reader);
    let reader = reader.map_err(|error| Failure::reading(path, &error))?;
    let history = Operations::parse(reader, arguments.model);
    let history = history.map_err(|error| Failure::invalid(path, &error))?;
    let operations = history.operations;
    let skipped = history.skipped;
    if skipped.total() > 0 {
        crate::print(&format!("{skipped}\n"));
    }
    if operations.is_empty() {
        crate::print("the history contains no operations to check\n");
        return Ok(Ending::NothingProved);
    }
    let clock = ProgressBar::hidden();
    let late = || clock.elapsed().as_nanos() > u128::from(arguments.timeout.0);
    match check(&operations, arguments.model, late) {
        Verdict::Linearizable => {
            crate::print(&format!("linearizable: {} operations\n", operations.len()));
            Ok(Ending::Held)
        }
        Verdict::NotLinearizable(found) => {
            crate::print(&format!("not linearizable\n{found}\n"));
            if let Some(path) = &arguments.html {
                crate::write_page(path, picture(&found))?;
            }
            Ok(Ending::Broken)
        }
        Verdict::Unknown { keys } => {
            crate::print(&format!(
                "unknown: undecided within the timeout for {} keys, first {}; try a longer --timeout\n",
                keys.len(),
                keys.first().map_or("none", String::as_str)
            ));
            Ok(Ending::Undecided)
        }
    }
}
