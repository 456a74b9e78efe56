//! `raft-kv backup` and `raft-kv restore`.

use std::path::PathBuf;

use raft_core::NodeId;
use raft_core::wal::Chunk;
use raft_threaded::resp::Reply;
use raft_threaded::{restore_backup, save_backup};

use crate::args::nodes::NodeAddress;
use crate::failure::Failure;
use crate::request::target::Target;
use crate::request::{CallError, ask, text};

/// Arguments of `backup`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
The backup has every write that was acknowledged before, and is verified. The node goes on, and needs disk space for a
second snapshot. An existing file is not replaced, and an interrupted backup leaves no file.

Example:
  raft-kv backup --to db2:6379 monday.backup")]
pub(crate) struct Backup {
    #[command(flatten)]
    to: Target,
    /// The file to create, on this machine.
    #[arg(value_name = "FILE")]
    file: PathBuf,
}

/// Arguments of `restore`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
The new cluster has one node, with all keys of the backup. The old cluster may go on. Start the node, then attach others:

  db7$ raft-kv restore --data node-7 7=db7:7101 monday.backup
  db7$ raft-kv serve --id 7 --data node-7 --peer-addr 0.0.0.0:7101 --client-addr 0.0.0.0:6379
  db8$ raft-kv serve --join --id 8 --data node-8 --peer-addr 0.0.0.0:7101 --client-addr 0.0.0.0:6379
  db7$ raft-kv attach 8=db8:7101")]
pub(crate) struct Restore {
    /// The data folder to create for the node.
    #[arg(long, value_name = "DIR")]
    data: PathBuf,
    /// The node, and the address at which its peers will reach it.
    #[arg(value_name = "ID=HOST:PORT")]
    node: NodeAddress,
    /// The backup.
    #[arg(value_name = "FILE")]
    file: PathBuf,
}

pub(crate) fn backup(arguments: &Backup) -> Result<(), Failure> {
    let Backup { to, file } = arguments;
    // After this read, the node has applied every write that was acknowledged before it.
    let is_current = to.order(&["EXISTS".to_string(), String::new()]);
    let id = text(to.order(&["RAFT.SNAPSHOT".to_string()])?)?;
    let (mut link, timeout) = (to.connect()?, to.timeout());
    save_backup(file, |offset| {
        let words = ["RAFT.SNAPSHOT", "READ", &id, &offset.to_string()].map(str::to_string);
        Ok::<_, Failure>(part(&ask(&mut link, &words, timeout)?)?)
    })?;
    println!("{} has everything up to entry {id}", file.display());
    if let Err(error) = is_current {
        println!("the last writes before the backup may be missing: {error}");
    }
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
    let (cluster, last) = restore_backup(file, (NodeId(node.id), &node.address), data)?;
    let data = data.display();
    println!("{data} has everything up to entry {last}, in the new cluster {cluster}");
    println!(
        "start node {} with it, then add others with `raft-kv attach`",
        node.id
    );
    Ok(())
}
