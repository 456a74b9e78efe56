//! `raft-sim view`: draws a run as an HTML page.

use std::path::PathBuf;

use raft_sim::Timeline;

use crate::replay::Source;
use crate::{Ending, Failure, files, scope};

/// Draw the timeline of a run as an HTML page
///
/// The page is self-contained: it loads nothing from the network.
///
/// Example: raft-sim view 17 --html run.html
#[derive(Debug, clap::Args)]
#[command(verbatim_doc_comment)]
pub(crate) struct Arguments {
    /// A seed, or a schedule file written by `raft-sim shrink`.
    #[arg(value_name = "SEED|FILE")]
    source: Source,
    #[command(flatten)]
    scope: scope::Arguments,
    /// File to write the page to.
    #[arg(long, value_name = "FILE", default_value = "run.html")]
    html: PathBuf,
}

pub(crate) fn run(arguments: &Arguments) -> Result<Ending, Failure> {
    files::announce([Some(&arguments.html)])?;
    let seen = arguments.source.see(&arguments.scope)?;
    let page = Timeline {
        title: &seen.title,
        subtitle: &seen.subtitle,
        nodes: seen.nodes,
        trace: &seen.trace,
        violation: seen.violation.as_ref(),
    };
    crate::write(&arguments.html, page.html())?;
    let path = arguments.html.display();
    let events = seen.trace.events.len();
    crate::print(&format!("{path}: {events} events; open it in a browser\n"));
    Ok(seen.ending())
}
