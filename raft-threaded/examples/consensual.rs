//! The script from the README of the Python library [consensual](https://pypi.org/project/consensual): two nodes with
//! a processor named `dummy` start alone, form a cluster, and separate again.
//!
//! In Python, each step returns `None` or an error message, and `enqueue` returns before the call is processed. Here,
//! `enqueue` returns the result of the processor after the call is committed.

use std::error::Error;

use raft_core::replica::{Processors, RequestError};
use raft_core::{IdentityRefusal, NodeId, Rejection};
use raft_threaded::{
    CallError, Client, ClientError, Force, Joiner, MemberRole, MemoryDisk, Network, NetworkOptions,
    Server,
};

/// The replicated state: the parameters of all calls.
type Processed = Vec<i64>;
type Node = Server<Processors<Processed>>;

const NODE: NodeId = NodeId(1);
const OTHER: NodeId = NodeId(2);

/// Creates the processors, which must be the same on every node.
fn processors() -> Processors<Processed> {
    Processors::new(Vec::new()).with(
        "dummy",
        |processed: &mut Processed, parameters: i64| -> Result<Processed, String> {
            processed.push(parameters);
            Ok(processed.clone())
        },
    )
}

fn main() -> Result<(), Box<dyn Error>> {
    let network = Network::new()?;
    let start = |disk: &MemoryDisk| -> Result<Node, Box<dyn Error>> {
        let options = NetworkOptions::default();
        Ok(network.start(options, disk.clone(), processors())?)
    };
    let disks = Network::init(&[NODE])?;
    let other_disk = Network::init_joiner(OTHER)?;
    let (server, other_server) = (start(&disks[0])?, start(&other_disk)?);
    let (node, other) = (server.client(), other_server.client());

    tell("node.solo()", solo(&server));
    tell("node.enqueue('dummy', 42)", enqueue(&node, 42));
    let joiner = Joiner {
        node: OTHER,
        address: Network::address(OTHER),
        part: MemberRole::Voter,
    };
    tell("node.attach_nodes([other])", node.attach(vec![joiner]));
    tell("node.enqueue('dummy', 42)", enqueue(&node, 42));
    tell("other.detach_nodes([node])", other.detach(&[NODE]));
    tell("other.solo()", solo(&other_server));
    // A node without others leaves its cluster by deleting its data, which also stops the server.
    tell("other.detach()", other.reset(Force::Yes));
    let ended = other_server.wait();
    println!("{:<30} {}", "", ended.expect_err("the server was reset"));
    let other_server = start(&other_disk)?;
    tell("other.detach()", other_server.client().detach(&[OTHER]));
    Ok(())
}

/// Makes a node a single-node cluster, after its current cluster has a leader.
fn solo(server: &Node) -> Result<u64, Box<dyn Error>> {
    let status = loop {
        let status = server.status().ok_or("the server has stopped")?;
        if status.leader.is_some() {
            break status;
        }
        std::thread::yield_now();
    };
    let cluster = status.cluster_id.parse()?;
    // A node that was just attached may still be restoring the snapshot of its leader.
    let restoring = ClientError::from(Rejection::Identity(IdentityRefusal::Restoring));
    loop {
        match server.client().solo(cluster, Force::Yes) {
            Err(error) if error == restoring => std::thread::yield_now(),
            alone => return Ok(alone?.last),
        }
    }
}

fn enqueue(
    client: &Client<Processors<Processed>>,
    parameters: i64,
) -> Result<Processed, Box<dyn Error>> {
    loop {
        match client.enqueue::<_, Processed, String>("dummy", parameters) {
            // The node has no leader right after `solo`. A rejected request has no effect, so try again.
            Err(CallError::Client(ClientError::Request(RequestError::Rejected(_)))) => {
                std::thread::yield_now();
            }
            processed => return Ok(processed??),
        }
    }
}

fn tell<T: std::fmt::Debug>(step: &str, outcome: Result<T, impl std::fmt::Display>) {
    match outcome {
        Ok(answer) => println!("{step:<30} {answer:?}"),
        Err(error) => println!("{step:<30} rejected: {error}"),
    }
}
