//! `raft-kv secret`: creates secrets for nodes and passwords for clients.

use std::io::{self, ErrorKind, Write};
use std::path::{Path, PathBuf};

use raft_threaded::os::private_files;

use crate::failure::Failure;
use crate::stream::{as_file, is_standard_output};

#[derive(Debug, clap::Args)]
#[command(after_help = "\
Each file gets its own 32 random bytes, as 64 hexadecimal digits. Only its owner can read it. Give all nodes the same
secret with `serve --secret-file`, and never give it to a client. A second file makes a good --require-pass-file.

Example:
  raft-kv secret secret password")]
pub(crate) struct Arguments {
    /// The files to create.
    #[arg(value_name = "FILE", required = true)]
    files: Vec<PathBuf>,
}

pub(crate) fn run(arguments: &Arguments) -> Result<(), Failure> {
    let files = &arguments.files;
    for (position, file) in files.iter().enumerate() {
        let Err(error) = create(file) else {
            continue;
        };
        // The corrected command would refuse the files that this one has created.
        for created in files[..position]
            .iter()
            .filter(|file| !is_standard_output(file))
        {
            let _ = std::fs::remove_file(created);
        }
        let advice = if error.kind() == ErrorKind::AlreadyExists {
            "; a cluster may be using it, so choose another name"
        } else {
            ""
        };
        return Err(format!("cannot create {}: {error}{advice}", file.display()).into());
    }
    Ok(())
}

fn create(path: &Path) -> io::Result<()> {
    let mut bytes = [0; 32];
    getrandom::fill(&mut bytes).map_err(|error| io::Error::other(error.to_string()))?;
    let digits: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
    let line = digits + "\n";
    if is_standard_output(path) {
        return as_file(io::stdout())?.write_all(line.as_bytes());
    }
    let mut file = private_files::options().create_new(true).open(path)?;
    file.write_all(line.as_bytes())?;
    file.sync_all()
}
