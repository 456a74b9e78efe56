//! `raft-sim view`: draws a run as an HTML page.

use std::path::PathBuf;

use crate::Timeline;

use super::replay::Source;
use super::{App, Ending, Failure, files, scope};

/// Draw the timeline of a run as an HTML page
///
/// The page is self-contained: it loads nothing from the network.
///
/// Example: raft-sim view 17 --html run.html
#[derive(Debug, clap::Args)]
#[command(verbatim_doc_comment)]
pub struct Arguments {
    /// A seed, or a schedule file written by `raft-sim shrink`.
    #[arg(value_name = "SEED|FILE")]
    source: Source,
    #[command(flatten)]
    scope: scope::Arguments,
    /// File to write the page to.
    #[arg(long, value_name = "FILE", default_value = "run.html")]
    html: PathBuf,
}

pub fn run(app: &App, arguments: &Arguments) -> Result<Ending, Failure> {
    files::announce([Some(&arguments.html)])?;
    let seen = arguments.source.see(app, &arguments.scope)?;
    let page = Timeline {
        title: &seen.title,
        subtitle: &seen.subtitle,
        nodes: seen.nodes,
        trace: &seen.trace,
        violation: seen.violation.as_ref(),
    };
    super::write(&arguments.html, page.html())?;
    let path = arguments.html.display();
    let events = seen.trace.events.len();
    super::print(&format!("{path}: {events} events; open it in a browser\n"));
    Ok(seen.ending())
}
