//! A replicated counter: three servers over TCP, each with a data folder.
//!
//! Run this in three terminals, in any order, with 1, 2 and 3 as the last argument:
//!
//! ```text
//! cargo run -p raft-threaded --example counter -- 1
//! ```
//!
//! Enter a number to add it, or an empty line to query the sum. Stop one server with Ctrl-C, continue on another one,
//! and start the first again. Without an argument, a single process runs all of these steps.

use std::error::Error;
use std::path::Path;

use raft_core::NodeId;
use raft_core::replica::{Applied, Described, StateMachine};
use raft_threaded::{Server, ServerOptions, parse_nodes};

/// The replicated state.
#[derive(Default)]
struct Counter(u64);

impl StateMachine for Counter {
    type Command = Described<u64>;
    type Query = ();
    type Reply = u64;

    fn apply(&mut self, entry: Applied<Described<u64>>) -> u64 {
        self.0 = self.0.wrapping_add(entry.command.0);
        self.0
    }

    fn query(&self, (): &()) -> u64 {
        self.0
    }

    // Encoded replies are kept for a while, so that a retry gets the same reply if the first one was lost.
    fn encode_reply(reply: &u64) -> Option<raft_core::Bytes> {
        Described::encode_reply(reply)
    }

    fn decode_reply(bytes: &raft_core::Bytes) -> Option<u64> {
        Described::decode_reply(bytes)
    }

    type Image = Described<u64>;

    fn image(&self) -> Described<u64> {
        Described(self.0)
    }

    fn restore(&mut self, image: Described<u64>) {
        self.0 = image.0;
    }
}

/// All three nodes are on this machine. `docs/service.md` starts a cluster on several.
const PEERS: &str = "1=127.0.0.1:7421,2=127.0.0.1:7422,3=127.0.0.1:7423";

/// Starts a node. At their first start, the three form their cluster.
fn start(folder: &Path, node: NodeId) -> Result<Server<Counter>, Box<dyn Error>> {
    let data = folder.join(format!("node-{node}"));
    let options = ServerOptions::with_peers(node, data, parse_nodes(PEERS)?);
    Ok(Server::start(options, Counter::default())?)
}

fn main() -> Result<(), Box<dyn Error>> {
    match std::env::args().nth(1) {
        Some(number) => by_hand(&number),
        None => by_itself(),
    }
}

fn by_hand(number: &str) -> Result<(), Box<dyn Error>> {
    let folder = std::env::temp_dir().join("raft-counter");
    std::fs::create_dir_all(&folder)?;
    let server = start(&folder, NodeId(number.parse()?))?;
    // It waits for a leader, and applies each command once.
    let client = server.client();
    println!("Enter a number to add it, or an empty line to query the sum.");
    for line in std::io::stdin().lines() {
        let line = line?;
        let answer = match line.trim() {
            "" => client.query(()),
            text => match text.parse::<u64>() {
                Ok(number) => client.propose(number),
                Err(_) => {
                    println!("expected a number, found {text:?}");
                    continue;
                }
            },
        };
        match answer {
            Ok(sum) => println!("{sum}"),
            Err(error) => println!("{error}"),
        }
    }
    server.shutdown()?;
    Ok(())
}

fn by_itself() -> Result<(), Box<dyn Error>> {
    let folder = tempfile::tempdir()?;
    let mut servers = Vec::new();
    for node in [1, 2, 3].map(NodeId) {
        servers.push(start(folder.path(), node)?);
    }
    for server in &servers {
        let node = server.identity().member.node;
        let sum = server.client().propose(1)?;
        println!("added 1 on node {node}: {sum}");
    }
    let leads = |server: &Server<Counter>| server.status().is_some_and(|status| status.is_leader());
    let leader = servers.iter().position(leads).unwrap_or(0);
    let node = servers[leader].identity().member.node;
    println!("stopping node {node}");
    servers.remove(leader).shutdown()?;
    println!("added 1: {}", servers[0].client().propose(1)?);
    println!("restarting it");
    let sum = start(folder.path(), node)?.client().query(())?;
    println!("its state after the restart: {sum}");
    assert_eq!(sum, 4);
    Ok(())
}
