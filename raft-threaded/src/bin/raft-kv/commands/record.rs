//! `raft-kv record`.

use std::path::PathBuf;

use bytes::Bytes;
use raft_threaded::resp::Reply;
use raft_threaded::save_recording;

use crate::failure::Failure;
use crate::request::CallError;
use crate::request::target::Target;

/// Arguments of `record`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Each node keeps its latest messages, elections, writes and requests in 32 MiB of memory. The file has the addresses of the
nodes and the sizes of commands, but keys and values only if the node runs with --record-commands. Nodes also save a recording
themselves when they halt, or when the data or the promises of nodes contradict each other: `raft-kv status` names the files.

Example:
  raft-kv record --to db2:6379 db2.rec")]
pub(crate) struct Arguments {
    #[command(flatten)]
    to: Target,
    /// The file to create, on this machine.
    #[arg(value_name = "FILE")]
    file: PathBuf,
}

pub(crate) fn run(arguments: &Arguments) -> Result<(), Failure> {
    let Arguments { to, file } = arguments;
    let pieces = pieces(to.order(&["RAFT.RECORD".to_string()])?)?;
    save_recording(file, &pieces)?;
    let bytes: usize = pieces.iter().map(Bytes::len).sum();
    println!("{} has the latest {bytes} bytes of events", file.display());
    Ok(())
}

fn pieces(reply: Reply) -> Result<Vec<Bytes>, CallError> {
    let Reply::Array(pieces) = reply else {
        return Err(CallError::Nonsense(format!("{reply:?}")));
    };
    let pieces = pieces.into_iter().map(|piece| {
        if let Reply::Bulk(bytes) = piece {
            return Ok(bytes);
        }
        Err(CallError::Nonsense(format!("{piece:?}")))
    });
    pieces.collect()
}
