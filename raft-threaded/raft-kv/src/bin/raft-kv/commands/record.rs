//! `raft-kv record`.

use std::io::Write;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use raft_core::record::Archive;
use raft_kv::resp::Reply;
use raft_threaded::{List, StorageError, collect_history, list_of, save_recording};

use crate::args::{self, paths};
use crate::failure::Failure;
use crate::request::CallError;
use crate::request::target::Target;
use crate::stream::Stream;

/// Arguments of `record`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
The file has the history of each node, the recordings of incidents that it has saved, and its latest messages, elections, writes
and requests. `raft-sim incident FILE` says what happened. The file has the addresses of nodes and of operators, but keys and
values only if a node runs with --record-commands.

If a node does not answer, the file has the others, and the exit code is 1.

Examples:
  raft-kv record --from db1:6379,db2:6379,db3:6379 night.rec
  raft-kv record --data /var/lib/raft-kv/data/node-2 db2.rec
  raft-kv record - | raft-sim incident -")]
pub(crate) struct Arguments {
    #[command(flatten)]
    to: Target,
    /// The client addresses of several nodes, instead of --to.
    #[arg(long, value_name = "HOST:PORT", value_parser = list_of(args::host_port), conflicts_with = "to")]
    from: Vec<List<String>>,
    /// The data folder of a node, which need not run. It can be given several times, also with --from.
    #[arg(long, value_name = "DIR", value_parser = paths::folder(), conflicts_with = "to")]
    data: Vec<PathBuf>,
    /// The file to create, on this machine, or - for standard output.
    #[arg(value_name = "FILE")]
    file: PathBuf,
}

pub(crate) fn run(arguments: &Arguments) -> Result<(), Failure> {
    let from = &arguments.from.concat();
    let data = &arguments.data;
    let file = &arguments.file;
    let name = file.to_string_lossy();
    let port = name.rsplit_once(':').map(|(_, port)| port.parse::<u16>());
    if !from.is_empty() && matches!(port, Some(Ok(_))) {
        return Err(format!(
            "expected a file name, found the address {name}: separate addresses with commas"
        )
        .into());
    }
    let stream = Stream::open(file)?;
    let is_asked = data.is_empty() || !from.is_empty();
    let targets = arguments.to.or_each(from).into_iter().filter(|_| is_asked);
    let asked = targets.map(|(name, target)| (name, ask(&target)));
    let read = data.iter().map(|data| {
        let pieces = collect_history(data).map_err(Failure::from);
        (data.display().to_string(), pieces)
    });
    let mut all = Vec::new();
    let mut failures = Vec::new();
    for (name, pieces) in asked.chain(read) {
        match pieces {
            // The file of one node begins with its recording, which is all that some programs read.
            Ok(pieces) if from.len() + data.len() <= 1 => all = pieces,
            Ok(pieces) => all.extend(Archive::attachment(&name, pieces)),
            Err(error) => failures.push(error.to_string()),
        }
    }
    if !all.is_empty() || failures.is_empty() {
        save(&all, file, stream)?;
    }
    if failures.is_empty() {
        return Ok(());
    }
    Err(failures.join("; ").into())
}

fn save(pieces: &[Bytes], file: &Path, stream: Option<Stream>) -> Result<(), Failure> {
    let bytes: usize = pieces.iter().map(Bytes::len).sum();
    let contents = format!("has the latest {bytes} bytes of events");
    let Some(mut stream) = stream else {
        save_recording(file, pieces)?;
        println!("{} {contents}", file.display());
        return Ok(());
    };
    if pieces.is_empty() {
        return Err(StorageError::NoRecording.into());
    }
    let written = pieces.iter().try_for_each(|piece| stream.write_all(piece));
    written.map_err(|error| format!("cannot write the recording to {}: {error}", stream.name))?;
    stream.report(&format!("{} {contents}", stream.name));
    Ok(())
}

/// Returns the recording of a node, and its attachments.
fn ask(target: &Target) -> Result<Vec<Bytes>, Failure> {
    let mut all = pieces(target.administer(&["RAFT.RECORD".to_string()])?)?;
    for number in 0_usize.. {
        let more = target.administer(&["RAFT.HISTORY".to_string(), number.to_string()]);
        match more.and_then(|reply| Ok(pieces(reply)?)) {
            Ok(more) if more.is_empty() => break,
            Ok(more) => all.extend(more),
            // The disk of the node does not answer. Its recording is worth most then.
            Err(error) => {
                eprintln!("raft-kv: warning: the saved files are missing or incomplete: {error}");
                break;
            }
        }
    }
    Ok(all)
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
