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
use std::time::Duration;

use raft_core::NodeId;
use raft_core::replica::{Applied, Described, StateMachine};
use raft_threaded::{InitialMember, Server, ServerOptions, Session, init};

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

/// The folders and addresses of the three nodes, all on this machine. `docs/embedding.md` starts a cluster on
/// several.
fn members(folder: &Path) -> Vec<InitialMember> {
    let member = |node: u64| InitialMember {
        node: NodeId(node),
        data: folder.join(format!("node-{node}")),
        address: format!("127.0.0.1:742{node}"),
    };
    (1..=3).map(member).collect()
}

fn start(member: &InitialMember) -> Result<Server<Counter>, Box<dyn Error>> {
    let options = ServerOptions::new(&member.data, member.address.parse()?);
    let server = Server::start(options, Counter::default())?;
    // The larger the state, the longer the log between two snapshots.
    server.scale_snapshot_distance(2)?;
    Ok(server)
}

/// Opens a session, which waits for a leader and applies each command once.
fn session(server: &Server<Counter>) -> Session<Counter> {
    server.client().session(Duration::from_secs(10))
}

fn main() -> Result<(), Box<dyn Error>> {
    match std::env::args().nth(1) {
        Some(number) => by_hand(&number),
        None => by_itself(),
    }
}

fn by_hand(number: &str) -> Result<(), Box<dyn Error>> {
    let members = members(&std::env::temp_dir().join("raft-counter"));
    let member = members
        .iter()
        .find(|member| member.node.to_string() == number);
    let member = member.ok_or("expected 1, 2 or 3")?;
    // The first process creates the folders of all three nodes in one call, because each call creates a separate
    // cluster.
    if !member.data.exists() {
        init(&members)?;
    }
    let server = start(member)?;
    let mut session = session(&server);
    println!("Enter a number to add it, or an empty line to query the sum.");
    for line in std::io::stdin().lines() {
        let line = line?;
        let answer = match line.trim() {
            "" => session.query(&()),
            text => match text.parse() {
                Ok(number) => session.propose(&Described(number)),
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
    let members = members(folder.path());
    init(&members)?;
    let mut servers = members.iter().map(start).collect::<Result<Vec<_>, _>>()?;
    for server in &servers {
        let (node, sum) = (
            server.identity().member.node,
            session(server).propose(&Described(1))?,
        );
        println!("added 1 on node {node}: {sum}");
    }
    let leads = |server: &Server<Counter>| server.status().is_some_and(|status| status.is_leader());
    let leader = servers.iter().position(leads).unwrap_or(0);
    println!("stopping node {}", servers[leader].identity().member.node);
    servers.remove(leader).shutdown()?;
    println!("added 1: {}", session(&servers[0]).propose(&Described(1))?);
    println!("restarting it");
    servers.push(start(&members[leader])?);
    let sum = session(&servers[2]).query(&())?;
    println!("its state after the restart: {sum}");
    assert_eq!(sum, 4);
    Ok(())
}
