//! `raft-kv backup` and `raft-kv restore`.

use std::path::{Path, PathBuf};

use raft_core::replica::SnapshotRefusal;
use raft_core::wal::{Chunk, SnapshotError};
use raft_core::{EntryId, Index, NodeId};
use raft_kv::resp::Reply;
use raft_kv::{self, KvRestored, KvVerified};
use raft_threaded::{mark_unfinished, save_backup, save_export, stream_backup, stream_export};

use crate::args::nodes::NodeAddress;
use crate::args::{counted, paths};
use crate::failure::{Failure, not_understood};
use crate::request::target::Target;
use crate::request::{CallError, ask, confirming_read, text};
use crate::stream::Stream;

/// Arguments of `backup`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
The backup has every write that was acknowledged before, and its checksums are verified. The command fails if the node is not
a member, is cut off from the leader, or does not catch up in time. The node goes on. Without disk space for a second
snapshot, it sends its state from memory. An existing file is not replaced, and a failed or interrupted backup leaves no file.
A pipe may have received a part by then, so check the exit code (`set -o pipefail`).

Examples:
  raft-kv backup --to db2:6379 monday.backup
  raft-kv backup --verify monday.backup
  raft-kv backup - | gzip > monday.gz
  gunzip < monday.gz | raft-kv backup --verify -")]
pub(crate) struct Backup {
    #[command(flatten)]
    to: Target,
    /// Save what the node has, even if acknowledged writes are missing.
    #[arg(long)]
    stale: bool,
    /// Check that an existing backup is intact and decodes, and print what it has. Needs no node, and little memory.
    #[arg(long, conflicts_with_all = ["to", "timeout", "stale"])]
    verify: bool,
    /// The file to create or verify, on this machine, or - for standard output or input.
    #[arg(value_name = "FILE")]
    file: PathBuf,
}

/// Arguments of `restore`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
The new cluster has one node, with the keys of the backup. The old cluster may go on. Keys with an absolute time of expiry keep
it, by the clock of this machine; other lifetimes go on where the backup left them. The command verifies the checksums;
`backup --verify` also decodes the data. Start the node, then attach others:

  db7$ raft-kv restore --data node-7 7=db7:7101 monday.backup
  db7$ raft-kv serve --id 7 --data node-7 --peer-addr 0.0.0.0:7101 --secret-file secret
  db8$ raft-kv serve --join --id 8 --data node-8 --peer-addr 0.0.0.0:7101 --secret-file secret
  db7$ raft-kv attach 8=db8:7101

After a failure, the folder keeps the subfolder `salvaging`, and no node starts there. Repeat the
restore, or delete that subfolder to give it up.")]
pub(crate) struct Restore {
    /// The data folder to create for the node.
    #[arg(long, value_name = "DIR", value_parser = paths::folder())]
    data: PathBuf,
    /// The node, and the address at which its peers will reach it.
    #[arg(value_name = "ID=HOST:PORT")]
    node: String,
    /// The backup, or - for standard input.
    #[arg(value_name = "FILE", value_parser = paths::input())]
    file: PathBuf,
}

pub(crate) fn backup(arguments: &Backup) -> Result<(), Failure> {
    let Backup { to, file, .. } = arguments;
    if arguments.verify {
        return verify(&paths::to_read(file.clone()));
    }
    let mut stream = Stream::open(file)?;
    // One connection for all requests: behind a load balancer, the next one may reach another node.
    let mut link = to.connect()?;
    let mut send = |words: &[String]| to.repeat(|left| ask(&mut link, words, left));
    if !arguments.stale {
        send(&confirming_read()).map_err(|error| {
            format!("{error}\nno backup was written: the node has not confirmed that it has all writes, and --stale is not given")
        })?;
    }
    let snapshot = send(&["RAFT.SNAPSHOT".to_string()]);
    let mut read = |id: &str, offset: u64| {
        let words = ["RAFT.SNAPSHOT", "READ", id, &offset.to_string()].map(str::to_string);
        Ok::<_, Failure>(part(&send(&words)?)?)
    };
    let copied = snapshot
        .and_then(text)
        .map_err(Failure::from)
        .and_then(|id| {
            let read = |offset| read(&id, offset);
            match &mut stream {
                Some(stream) => stream_backup(stream, read).map(drop)?,
                None => save_backup(file, read)?,
            }
            Ok(id)
        });
    let id = match copied {
        // A second attempt would follow the bytes of the first.
        Err(error) if stream.as_ref().is_some_and(|stream| stream.is_begun) => {
            return Err(
                format!("{error}\nthe output is incomplete: discard it, and try again").into(),
            );
        }
        Err(refusal) if lacks_snapshot(&refusal) => {
            let read = |id: EntryId, offset| read(&id.to_string(), offset);
            let saved = match &mut stream {
                Some(stream) => stream_export(stream, read),
                None => save_export(file, Index(0), read),
            };
            let last = saved.map_err(|error| {
                format!("{refusal}\nthe backup failed without a snapshot, too: {error}")
            })?;
            last.to_string()
        }
        copied => copied?,
    };
    let mut contents = format!("has everything up to entry {id}");
    if arguments.stale {
        contents += "\nwrites that were acknowledged before the backup may be missing";
    }
    match stream {
        Some(stream) => stream.report(&format!("{} {contents}", stream.name)),
        None => println!("{} {contents}", file.display()),
    }
    Ok(())
}

/// Returns whether the node could take no snapshot, or has removed it during the copy. Both happen if its disk is short of space.
fn lacks_snapshot(failure: &Failure) -> bool {
    let refusal = failure.to_string();
    let gone = SnapshotError::Missing {
        name: String::new(),
    };
    refusal.contains(&SnapshotRefusal::Failed.to_string()) || refusal.contains(&gone.to_string())
}

fn verify(file: &Path) -> Result<(), Failure> {
    let KvVerified { last, keys, .. } = raft_kv::verify(file)?;
    let file = file.display();
    let keys = counted(usize::try_from(keys)?, "key");
    println!("{file} is intact, and has {keys}: everything up to entry {last}");
    Ok(())
}

fn part(reply: &Reply) -> Result<Chunk, CallError> {
    if let Reply::Array(part) = reply
        && let [Reply::Integer(total), Reply::Bulk(bytes)] = &part[..]
        && let Ok(total) = u64::try_from(*total)
    {
        let bytes = bytes.clone();
        return Ok(Chunk { total, bytes });
    }
    Err(CallError::Nonsense(format!("{reply:?}")))
}

pub(crate) fn restore(arguments: &Restore) -> Result<(), Failure> {
    let Restore { data, node, file } = arguments;
    // A script may start the nodes after any failure, including a mistyped address.
    mark_unfinished(data)?;
    let node: NodeAddress = node.parse().map_err(not_understood)?;
    let KvRestored {
        cluster,
        last,
        expired,
        ..
    } = raft_kv::restore(file, (NodeId(node.id), &node.address), data)?;
    let data = data.display();
    let id = node.id;
    println!("{data} has everything up to entry {last}, in the new cluster {cluster}");
    if expired > 0 {
        println!(
            "{} reached the time of expiry since the backup",
            counted(usize::try_from(expired)?, "key")
        );
    }
    println!("start node {id} with it, then add others with `raft-kv attach`");
    Ok(())
}
