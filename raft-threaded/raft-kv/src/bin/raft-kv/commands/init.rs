//! `raft-kv init`: creates a new cluster, with a node that runs and waits, or as data folders.

use std::path::{Path, PathBuf};

use raft_core::NodeId;
use raft_kv::resp::Reply;
use raft_threaded::{InitialMember, StartError};

use super::cluster::words;
use crate::args::nodes::{NodeAddress, NodeAddresses, all};
use crate::args::{counted, paths};
use crate::failure::{Failure, not_understood};
use crate::request::target::Target;

/// Arguments of `init`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Run this once in the life of a cluster. Start every node with `serve --join`: it waits. Then create the cluster with one
of them, and attach the others. All machines have the same files from `raft-kv secret secret password`:

  db1$ raft-kv serve --join --id 1 --data node-1 --peer-addr 0.0.0.0:7101 --client-addr 0.0.0.0:6379 --secret-file secret --require-pass-file password
  db2$ raft-kv serve --join --id 2 --data node-2 --peer-addr 0.0.0.0:7102 --client-addr 0.0.0.0:6379 --secret-file secret --require-pass-file password
  db3$ raft-kv serve --join --id 3 --data node-3 --peer-addr 0.0.0.0:7103 --client-addr 0.0.0.0:6379 --secret-file secret --require-pass-file password
  db1$ export REDISCLI_AUTH=$(cat password)
  db1$ raft-kv init --to 127.0.0.1:6379 1=db1:7101
  db1$ raft-kv attach 2=db2:7102 3=db3:7103

If the command was interrupted, repeat it. A node that is a member already creates no second cluster. A node that lost
its disk is a new node: attach it, because its cluster still exists.

Without --to, the command creates data folders for nodes that are not running. If you name several nodes, all of them are
voters from the start. Move each folder to its machine:

  raft-kv init 1=db1:7101 2=db2:7102 3=db3:7103")]
pub(crate) struct Arguments {
    /// The folder to create the data folders in: DIR/node-1, DIR/node-2, …
    #[arg(
        long,
        value_name = "DIR",
        value_parser = paths::folder(),
        default_value = "raft-kv-data",
        conflicts_with = "to"
    )]
    dir: PathBuf,
    /// The nodes, each with the address at which its peers reach it; spaces or commas separate them.
    #[arg(value_name = "ID=HOST:PORT", required = true)]
    nodes: Vec<NodeAddresses>,
    /// Present if an argument of it is given.
    #[command(flatten)]
    running: Option<Target>,
}

pub(crate) fn run(arguments: &Arguments) -> Result<(), Failure> {
    let nodes = all(arguments.nodes.clone())?;
    match &arguments.running {
        Some(target) => create_with(target, &nodes),
        None => create_folders(&arguments.dir, &nodes),
    }
}

/// Creates a cluster with a node that runs and waits.
fn create_with(target: &Target, nodes: &[NodeAddress]) -> Result<(), Failure> {
    let [NodeAddress { id, address }] = nodes else {
        return Err(not_understood(format!(
            "--to creates a cluster with one node, found {}; add the others with `raft-kv attach`",
            nodes.len()
        )));
    };
    let answer = target.administer(&words("RAFT.INIT", [id.to_string(), address.clone()]))?;
    if answer == Reply::Integer(0) {
        println!("the cluster exists, with node {id} at {address}; nothing was changed");
    } else {
        println!("created a cluster with node {id} at {address}; add nodes with `raft-kv attach`");
    }
    Ok(())
}

fn create_folders(dir: &Path, nodes: &[NodeAddress]) -> Result<(), Failure> {
    let member = |node: &NodeAddress| InitialMember {
        node: NodeId(node.id),
        data: dir.join(format!("node-{}", node.id)),
        address: node.address.clone(),
    };
    let members: Vec<InitialMember> = nodes.iter().map(member).collect();
    let cluster = raft_threaded::init(&members).map_err(|error| {
        if matches!(error, StartError::SameAddress { .. }) {
            not_understood(error.to_string())
        } else {
            error.into()
        }
    })?;
    println!(
        "cluster {cluster} with {}:",
        counted(members.len(), "voter")
    );
    for member in &members {
        let data = member.data.display();
        println!("  node {}  {}  {data}", member.node, member.address);
    }
    println!("Create a secret for the nodes and a password for clients:");
    println!("  raft-kv secret secret password");
    println!("Move each folder to its machine, copy both files there, and start its node:");
    for NodeAddress { id, address } in nodes {
        let port = address.rsplit_once(':').map_or("7101", |(_, port)| port);
        println!(
            "  raft-kv serve --id {id} --data node-{id} --peer-addr 0.0.0.0:{port} --client-addr 0.0.0.0:6379 --secret-file secret --require-pass-file password"
        );
    }
    println!("Never copy a folder to a second machine: each folder is one voter.");
    if let [only] = &members[..] {
        println!("To add a node, start it on an empty folder, then attach it on this machine:");
        let second = only.node.next();
        let address = "HOST:7102";
        println!(
            "  raft-kv serve --join --id {second} --data node-{second} --peer-addr 0.0.0.0:7102 --secret-file secret"
        );
        println!("  raft-kv attach {second}={address}");
    }
    Ok(())
}
