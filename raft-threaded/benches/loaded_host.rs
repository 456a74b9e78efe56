//! A host with the load of the benchmark `active`, for `host-costs`. It answers each line of its input with a number.
//!
//! `.ci/scripts/build-host` builds it. It is a bench target because CI lints those without linking them.

use std::collections::BTreeMap;
use std::error::Error;
use std::path::Path;
use std::sync::mpsc::{Sender, channel};

use raft_core::replica::{Applied, Serde, StateMachine};
use raft_core::{Bytes, ClusterId, GroupId, NodeId, Span};
use raft_threaded::{Client, Host, HostOptions, init_host};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const USAGE: &str = "usage: loaded_host ID DATA PEER_1,PEER_2,PEER_3";
const HOSTS: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];
const GROUPS: u64 = 1_000;
const COMMAND_BYTES: usize = 128;

type Fallible<T> = Result<T, Box<dyn Error>>;

/// Adds the words of its commands.
struct Sum(u64);

impl StateMachine for Sum {
    type Command = Bytes;
    type Query = ();
    type Reply = u64;
    type Image = Serde<u64>;

    fn apply(&mut self, entry: Applied<Bytes>) -> u64 {
        for word in entry.command.as_chunks().0 {
            self.0 = self.0.wrapping_add(u64::from_le_bytes(*word));
        }
        self.0
    }

    fn query(&self, (): &()) -> u64 {
        self.0
    }

    fn image(&self) -> Serde<u64> {
        Serde(self.0)
    }

    fn restore(&mut self, image: Serde<u64>) {
        self.0 = image.0;
    }

    fn encode_reply(_: &u64) -> Option<Bytes> {
        None
    }

    fn decode_reply(_: &Bytes) -> Option<u64> {
        None
    }
}

/// A client that sends its next command from the callback of the last one.
struct Caller {
    client: &'static Client<Sum>,
    commands_left: u64,
    /// Gets a message if all commands have succeeded.
    finished: Sender<()>,
}

impl Caller {
    fn send(mut self) {
        if self.commands_left == 0 {
            return self.finished.send(()).expect("the load waits");
        }
        self.commands_left -= 1;
        let command = Bytes::from(vec![7; COMMAND_BYTES]);
        let submitted = self.client.submit(command, move |reply| {
            reply.expect("no command fails");
            self.send();
        });
        submitted.expect("the host takes a command for each group");
    }
}

fn main() -> Fallible<()> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [id, data, peers] = arguments.as_slice() else {
        // No error, because `cargo bench` runs all bench targets.
        println!("{USAGE}");
        return Ok(());
    };
    let id = NodeId(id.parse()?);
    let host = start(id, Path::new(data), peers)?;
    let mut clients: &[Client<Sum>] = &[];
    for line in std::io::stdin().lines() {
        let status = || host.status().ok_or("the host has stopped");
        let answer = match Vec::from_iter(line?.split_whitespace())[..] {
            ["LINKS"] => status()?.links.iter().filter(|link| link.is_up).count() as u64,
            ["MESSAGES"] => status()?.group_messages,
            ["LEAD"] => {
                clients = lead_share(&host, id)?.leak();
                clients.len() as u64
            }
            ["STOP_CLOCK"] => {
                raft_threaded::os::clock::stop_clock();
                0
            }
            ["LOAD", commands_each] => load(clients, commands_each.parse()?)?,
            _ => return Err("unknown order".into()),
        };
        println!("{answer}");
    }
    Ok(())
}

fn start(id: NodeId, data: &Path, peers: &str) -> Fallible<Host<Sum>> {
    init_host(id, ClusterId(1), data)?;
    let peers = peers.split(',').map(String::from);
    let hosts: BTreeMap<NodeId, String> = HOSTS.into_iter().zip(peers).collect();
    let listen = hosts.get(&id).ok_or(USAGE)?.parse()?;
    let mut options = HostOptions::new(data, listen, hosts);
    // Valgrind is slow, and the leaders have to stay where they are.
    options.node.election_timeout = Span::from_millis(10_000);
    options.node.request_timeout = Span::from_millis(30_000);
    options.node.disk_stall_timeout = Span::from_millis(120_000);
    options.groups.call_timeout = Span::from_millis(120_000);
    Ok(Host::start(options, |_| Some(Sum(0)))?)
}

/// Creates every third group and campaigns in it. Returns the clients of these groups.
fn lead_share(host: &Host<Sum>, id: NodeId) -> Fallible<Vec<Client<Sum>>> {
    let groups = (id.0..=GROUPS).step_by(HOSTS.len()).map(GroupId);
    host.create_all(groups.clone().map(|group| (group, HOSTS.to_vec())))?;
    let mut clients = Vec::new();
    let mut campaigns = Vec::new();
    for group in groups {
        let client = host.client(group)?;
        campaigns.push(client.to_async().campaign());
        clients.push(client);
    }
    for campaign in campaigns {
        campaign.wait()?;
    }
    Ok(clients)
}

/// Lets each client send so many commands, one at a time. Returns the number of all.
fn load(clients: &'static [Client<Sum>], commands_each: u64) -> Fallible<u64> {
    let (finished, ends) = channel();
    for client in clients {
        let caller = Caller {
            client,
            commands_left: commands_each,
            finished: finished.clone(),
        };
        caller.send();
    }
    drop(finished);
    if ends.iter().count() < clients.len() {
        return Err("a command has failed".into());
    }
    Ok(clients.len() as u64 * commands_each)
}
