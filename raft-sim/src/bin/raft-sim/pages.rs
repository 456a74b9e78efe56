//! Shell completions and manual pages.

use std::path::PathBuf;

use clap::CommandFactory as _;
use clap_complete::Shell;

use crate::{Ending, Failure, files};

/// Print completions for a shell
///
/// Examples:
///   source <(raft-sim completions bash)
///   raft-sim completions fish > ~/.config/fish/completions/raft-sim.fish
#[derive(Debug, clap::Args)]
#[command(verbatim_doc_comment)]
pub(crate) struct Completions {
    shell: Shell,
}

pub(crate) fn completions(arguments: &Completions) -> Ending {
    let mut text = Vec::new();
    let mut command = crate::Arguments::command();
    clap_complete::generate(arguments.shell, &mut command, "raft-sim", &mut text);
    crate::print(&String::from_utf8_lossy(&text));
    Ending::Held
}

/// Write manual pages, one for each subcommand
///
/// Example:
///   raft-sim man ~/.local/share/man/man1 && man raft-sim
#[derive(Debug, clap::Args)]
#[command(verbatim_doc_comment)]
pub(crate) struct Man {
    /// Directory to write to; created if it does not exist.
    #[arg(value_parser = files::folder())]
    folder: PathBuf,
}

pub(crate) fn man(arguments: &Man) -> Result<Ending, Failure> {
    std::fs::create_dir_all(&arguments.folder)
        .and_then(|()| clap_mangen::generate_to(crate::Arguments::command(), &arguments.folder))
        .map_err(|error| Failure::Own(format!("cannot write manual pages: {error}")))?;
    Ok(Ending::Held)
}
