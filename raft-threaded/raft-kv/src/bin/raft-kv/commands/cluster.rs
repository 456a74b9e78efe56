//! Commands that change a running cluster. Any node of the cluster accepts them.

use raft_threaded::{List, list_of};

use crate::args;
use crate::args::nodes::{NodeAddress, NodeAddresses, all, each_once};
use crate::failure::Failure;
use crate::request::target::Target;
use crate::request::text;

/// The condition for a change: the expected configuration.
#[derive(Debug, clap::Args)]
struct Expect {
    /// Fail unless this is the current configuration: `configuration_id` of `members --json`.
    #[arg(long, value_name = "TERM.INDEX", value_parser = args::entry_id)]
    expect: Option<String>,
}

/// Arguments of `attach`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Start each new node first: `raft-kv serve --join --id 4 --data DIR --peer-addr 0.0.0.0:7104 --secret-file FILE`.
A node that was detached from this cluster can be attached again with its data.

A new node receives the data first and becomes a voter once it has caught up. To go from one odd number of voters to the
next, attach two nodes with one command. A node that is already a learner becomes a voter, as with `promote`.

Examples:
  raft-kv attach --to db1:6379 4=db4:7104
  raft-kv attach --to db1:6379 2=db2:7102 3=db3:7103
  raft-kv attach --to db1:6379 9=dr1:7109 --learner")]
pub(crate) struct Attach {
    #[command(flatten)]
    to: Target,
    /// The nodes, each with the address at which it listens for peers; spaces or commas separate them.
    #[arg(value_name = "ID=HOST:PORT", required = true)]
    nodes: Vec<NodeAddresses>,
    /// Add the nodes as learners, which receive the log but do not vote until `promote`. Does not wait for their data.
    #[arg(long)]
    learner: bool,
    #[command(flatten)]
    expect: Expect,
}

/// Arguments of `detach`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
A detached node refuses all clients and can be stopped. `raft-kv attach` adds it again with its data, and it receives
the entries that it missed; `raft-kv reset` deletes its data, so that it can join another cluster. A node that is lost
can be detached, too, and so can the leader; --to names a node that runs.

Examples:
  raft-kv detach --to db1:6379 4
  raft-kv detach --to db1:6379 4 5")]
pub(crate) struct Detach {
    #[command(flatten)]
    to: Target,
    /// The ids of the nodes.
    #[arg(value_name = "ID", value_parser = list_of(args::node_id), required = true)]
    nodes: Vec<List<u64>>,
    #[command(flatten)]
    expect: Expect,
}

/// Arguments of `replace`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Start the node with its id and an empty folder first: `raft-kv serve --join --id 3 --data DIR ...`. It keeps its role.
The other voters need a majority. The command can be repeated after any error, and has no effect once the node is
replaced. `raft-kv serve --replace-lost` makes it unnecessary.

Example:
  raft-kv replace --to db1:6379 3=db3:7103")]
pub(crate) struct Replace {
    #[command(flatten)]
    to: Target,
    /// The node, and the address at which it listens for peers.
    #[arg(value_name = "ID=HOST:PORT")]
    place: NodeAddress,
    #[command(flatten)]
    expect: Expect,
}

/// Arguments of `promote` and `demote`.
#[derive(Debug, clap::Args)]
pub(crate) struct Nodes {
    #[command(flatten)]
    to: Target,
    /// The ids of the nodes, which change together.
    #[arg(value_name = "ID", value_parser = list_of(args::node_id), required = true)]
    nodes: Vec<List<u64>>,
    #[command(flatten)]
    expect: Expect,
}

/// Arguments of `move`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Stop the node, start it at the new address, then run this command: it checks that this very node answers there.

In a cluster of two voters, no change can be committed while one is stopped. There, use --force before you stop the
node: nothing is checked, and the peers try both addresses until the node answers at the new one.

Examples:
  raft-kv move --to db1:6379 3=db7:7103
  raft-kv move --to db1:6379 3=db7:7103 --force")]
pub(crate) struct Move {
    #[command(flatten)]
    to: Target,
    /// The node, and the new address at which its peers reach it.
    #[arg(value_name = "ID=HOST:PORT")]
    place: NodeAddress,
    /// Skip the check that the node answers at the new address, because it will be started there later.
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    expect: Expect,
}

/// Arguments of `transfer`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
The command fails if the other node does not take over in time; the leader then continues to lead.

Examples:
  raft-kv transfer --to db1:6379
  raft-kv transfer --to db1:6379 --node 2")]
pub(crate) struct Transfer {
    #[command(flatten)]
    to: Target,
    /// The new leader [default: a healthy voter that is up to date].
    #[arg(long, value_name = "ID", value_parser = args::node_id)]
    node: Option<u64>,
}

impl Target {
    fn change(&self, mut words: Vec<String>, expect: Expect, done: &str) -> Result<(), Failure> {
        if let Some(expect) = expect.expect {
            words.extend(["EXPECT".to_string(), expect]);
        }
        let id = text(self.administer(&words)?)?;
        println!("{done}; the configuration is {id} now");
        Ok(())
    }
}

pub(crate) fn words(first: &str, rest: impl IntoIterator<Item = String>) -> Vec<String> {
    core::iter::once(first.to_string()).chain(rest).collect()
}

pub(super) fn list(ids: impl Iterator<Item = u64>) -> String {
    let ids: Vec<String> = ids.map(|id| id.to_string()).collect();
    ids.join(", ")
}

pub(crate) fn attach(arguments: Attach) -> Result<(), Failure> {
    let nodes = all(arguments.nodes)?;
    let pairs = nodes.iter();
    let pairs = pairs.flat_map(|node| [node.id.to_string(), node.address.clone()]);
    let mut order = words("RAFT.ATTACH", pairs);
    order.extend(arguments.learner.then(|| "LEARNER".to_string()));
    let done = format!("attached {}", list(nodes.iter().map(|n| n.id)));
    arguments.to.change(order, arguments.expect, &done)
}

pub(crate) fn detach(arguments: Detach) -> Result<(), Failure> {
    let nodes = arguments.nodes.concat();
    each_once(nodes.iter().copied())?;
    let order = words("RAFT.DETACH", nodes.iter().map(u64::to_string));
    let done = format!("detached {}", list(nodes.iter().copied()));
    arguments.to.change(order, arguments.expect, &done)
}

pub(crate) fn replace(arguments: Replace) -> Result<(), Failure> {
    let NodeAddress { id, address } = arguments.place;
    let done = format!("node {id} is a member with the store at {address}");
    let order = words("RAFT.REPLACE", [id.to_string(), address]);
    arguments.to.change(order, arguments.expect, &done)
}

pub(crate) fn promote(arguments: Nodes) -> Result<(), Failure> {
    change_role("RAFT.PROMOTE", arguments, ["is a voter", "are voters"])
}

pub(crate) fn demote(arguments: Nodes) -> Result<(), Failure> {
    change_role("RAFT.DEMOTE", arguments, ["is a learner", "are learners"])
}

fn change_role(verb: &str, arguments: Nodes, [one, several]: [&str; 2]) -> Result<(), Failure> {
    let nodes = arguments.nodes.concat();
    each_once(nodes.iter().copied())?;
    let order = words(verb, nodes.iter().map(u64::to_string));
    let done = match &nodes[..] {
        [node] => format!("node {node} {one}"),
        nodes => format!("nodes {} {several}", list(nodes.iter().copied())),
    };
    arguments.to.change(order, arguments.expect, &done)
}

pub(crate) fn allow_writes(to: &Target) -> Result<(), Failure> {
    to.administer(&words("RAFT.ALLOWWRITES", None))?;
    println!("writes no longer wait for voters");
    Ok(())
}

pub(crate) fn set_address(arguments: Move) -> Result<(), Failure> {
    let NodeAddress { id, address } = arguments.place;
    let done = format!("peers reach node {id} at {address}");
    let mut order = words("RAFT.MOVE", [id.to_string(), address]);
    order.extend(arguments.force.then(|| "FORCE".to_string()));
    arguments.to.change(order, arguments.expect, &done)
}

pub(crate) fn transfer(arguments: &Transfer) -> Result<(), Failure> {
    let node = arguments.node.map(|node| node.to_string());
    arguments.to.administer(&words("RAFT.TRANSFER", node))?;
    match arguments.node {
        Some(node) => println!("leadership transferred to node {node}"),
        None => println!("leadership transferred to another node"),
    }
    Ok(())
}

pub(crate) fn step_down(to: &Target) -> Result<(), Failure> {
    to.administer(&words("RAFT.STEPDOWN", None))?;
    println!("the leader stepped down");
    Ok(())
}

pub(crate) fn campaign(to: &Target) -> Result<(), Failure> {
    to.administer(&words("RAFT.CAMPAIGN", None))?;
    println!("the node leads");
    Ok(())
}

pub(crate) fn agree(to: &Target) -> Result<(), Failure> {
    to.administer(&words("RAFT.AGREE", None))?;
    println!("the cluster uses all features of this version");
    Ok(())
}

pub(crate) fn snapshot(to: &Target) -> Result<(), Failure> {
    let id = text(to.administer(&words("RAFT.SNAPSHOT", None))?)?;
    println!("the node has a snapshot up to entry {id}");
    Ok(())
}
