//! Shell completions and manual pages.

use std::path::PathBuf;

use clap::CommandFactory as _;
use clap_complete::Shell;

use crate::args::paths;

/// Write completions for a shell
///
/// Examples:
///   source <(raft-kv completions bash)
///   raft-kv completions fish > ~/.config/fish/completions/raft-kv.fish
#[derive(Debug, clap::Args)]
#[command(verbatim_doc_comment)]
pub(crate) struct Completions {
    shell: Shell,
}

pub(crate) fn completions(arguments: &Completions) -> String {
    let mut text = Vec::new();
    let mut command = crate::Arguments::command();
    clap_complete::generate(arguments.shell, &mut command, "raft-kv", &mut text);
    String::from_utf8_lossy(&text).into_owned()
}

/// Write manual pages, one for each command
///
/// Example:
///   raft-kv man ~/.local/share/man/man1 && man raft-kv
#[derive(Debug, clap::Args)]
#[command(verbatim_doc_comment)]
pub(crate) struct Man {
    /// The folder to write them to; created if it does not exist.
    #[arg(value_parser = paths::folder())]
    folder: PathBuf,
}

pub(crate) fn man(arguments: &Man) -> std::io::Result<()> {
    std::fs::create_dir_all(&arguments.folder)?;
    clap_mangen::generate_to(crate::Arguments::command(), &arguments.folder)
}
