//! `raft-kv solo` and `raft-kv reset`: take a node out of its cluster, while it runs or while it is stopped.

use std::path::PathBuf;

use raft_core::ClusterId;
use raft_threaded::{Force, SoloOutcome};

use super::cluster::words;
use crate::args::{self, paths};
use crate::failure::Failure;
use crate::request::number_at;
use crate::request::target::Target;

/// Arguments of `solo`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Use this only if a majority of the voters is lost for good. The node keeps its whole log, including entries that may
never have been committed, gets a new cluster id, and serves alone. Then attach new nodes to it.

Choose the survivor with the highest `last term` in `raft-kv status`, and among those the highest
`last index`. For stopped nodes, `raft-kv wal salvage` makes this choice from their folders. Keep
the folders of the other survivors until you have checked the data.

The command prints how many entries were not known to be committed (for a stopped node, an upper bound). The old nodes
must never run again: if a majority of them is still alive, the cluster splits into two that diverge. Hence --force.

Examples:
  raft-kv solo --to db1:6379 --force
  raft-kv solo --data node-1 --force
  raft-kv solo --data node-1 --force --address db7:7101")]
pub(crate) struct Solo {
    #[command(flatten)]
    target: RunningOrStopped,
    /// Fail unless the node belongs to this cluster: `cluster_id` of `status --json`.
    #[arg(long, value_name = "CLUSTER", value_parser = args::cluster_id)]
    expect: Option<ClusterId>,
    /// Proceed although the cluster has other voters.
    #[arg(long)]
    force: bool,
    /// The address at which new nodes will reach the stopped node [default: its address in the log]. For a running
    /// node, use `raft-kv move`.
    #[arg(long, value_name = "HOST:PORT", value_parser = args::host_port, requires = "data")]
    address: Option<String>,
}

/// Arguments of `reset`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
All data on the node is deleted, and the node waits to be attached to a cluster. To return a detached node to its old
cluster, attach it without a reset. After `solo` or a restore, check the data of the new cluster
first: this node may have the only copy of some writes.

Its log, snapshots and recordings are removed. The notes of its history stay; they have no keys or values. The disk is not
overwritten, so tools that read the device may still find data.

Detach the node first, via another node. A node that was removed while it was down learns that from the others once it
runs; without them, it needs --force. A running node restarts automatically.

Examples:
  raft-kv detach --to db1:6379 4 && raft-kv reset --to db4:6379
  raft-kv reset --data node-4")]
pub(crate) struct Reset {
    #[command(flatten)]
    target: RunningOrStopped,
    /// Proceed although the node is a member according to its own log.
    #[arg(long)]
    force: bool,
}

/// The node to act on, running or stopped.
#[derive(Debug, clap::Args)]
struct RunningOrStopped {
    #[command(flatten)]
    to: Target,
    /// The data folder of the node, instead of --to, if the node is stopped.
    #[arg(long, value_name = "DIR", value_parser = paths::folder(), conflicts_with_all = ["to", "timeout"])]
    data: Option<PathBuf>,
}

const fn force(forced: bool) -> Force {
    if forced { Force::Yes } else { Force::No }
}

pub(crate) fn solo(arguments: &Solo) -> Result<(), Failure> {
    let Some(data) = &arguments.target.data else {
        let SoloOutcome { committed, last } = online_solo(arguments)?;
        println!("the node is a cluster of its own now");
        if last > committed {
            let first = committed + 1;
            println!("entries {first} to {last} were kept, though not known to be committed");
        }
        return Ok(());
    };
    let expect = arguments.expect;
    let force = force(arguments.force);
    let alone = raft_threaded::solo_stopped_at(data, expect, force, arguments.address.as_deref());
    let (SoloOutcome { committed, last }, address) = alone.map_err(with_hint)?;
    println!("the node is a cluster of its own now");
    if last > committed {
        let first = committed + 1;
        println!(
            "entries {first} to {last} were kept; some of the last ones may never have been committed: the log of a \
             stopped node records the commit index only occasionally"
        );
    }
    match address {
        Some(address) => println!(
            "new nodes will reach it at {address}; once it runs, `raft-kv move` changes that"
        ),
        None => println!(
            "its log has no address for it, so no nodes can be attached: start it, then set the address at which new nodes \
             will reach it with `raft-kv move ID=HOST:PORT`"
        ),
    }
    Ok(())
}

fn online_solo(arguments: &Solo) -> Result<SoloOutcome, Failure> {
    let expect = arguments.expect.iter();
    let expect = expect.flat_map(|expect| ["EXPECT".to_string(), expect.to_string()]);
    let mut words = words("RAFT.SOLO", expect);
    words.extend(arguments.force.then(|| "FORCE".to_string()));
    let answer = arguments.target.to.administer(&words)?;
    // In RESP2 a map is an array of alternating names and values.
    match number_at(&answer, 1).zip(number_at(&answer, 3)) {
        Some((committed, last)) => Ok(SoloOutcome { committed, last }),
        None => Err(format!("unexpected reply {answer:?}").into()),
    }
}

pub(crate) fn reset(arguments: &Reset) -> Result<(), Failure> {
    if let Some(data) = &arguments.target.data {
        let reset = raft_threaded::reset_stopped(data, force(arguments.force));
        let node = reset.map_err(with_hint)?.member.node;
        println!("node {node} is empty now; start it with `raft-kv serve` and attach it");
    } else {
        let force = arguments.force.then(|| "FORCE".to_string());
        arguments
            .target
            .to
            .administer(&words("RAFT.RESET", force))?;
        // The node restarts, and `attach` needs its answer.
        arguments.target.to.wait_for_standing("waiting")?;
        println!("the node is empty now, and waits to be attached");
    }
    Ok(())
}

fn with_hint(error: raft_threaded::StorageError) -> String {
    let hint = error.could_be_forced().then_some(" (--force)");
    format!("{error}{}", hint.unwrap_or_default())
}
