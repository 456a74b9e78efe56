//! Compares the default client with single attempts, and measures the cost of idle sessions.
//!
//! ```sh
//! cargo bench -p raft-threaded --bench local_clients
//! ```

#![expect(clippy::float_arithmetic, reason = "rates and ratios are only printed")]

use std::collections::BTreeMap;
use std::error::Error;
use std::net::TcpListener;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use raft_core::replica::{Applied, Described, Durable, Serde, StateMachine};
use raft_core::{Bytes, ClusterId, GroupId, NodeId};
use raft_threaded::os::clock;
use raft_threaded::{
    AsyncClient, ClientError, Host, HostOptions, Network, NetworkOptions, Server, ServerOptions,
    init_host,
};
use tokio::runtime::{Builder, Runtime};

const NODES: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];
const GROUPS: u64 = 1_000;
const CLIENT_COUNTS: [usize; 2] = [1, 1_024];
const IDLE_SESSIONS: usize = 10_000;
const ROUNDS: usize = 7;
const PERIOD: Duration = Duration::from_secs(1);
const COMMAND: Bytes = Bytes::from_static(&[7; 128]);

type Fallible<T> = Result<T, Box<dyn Error>>;

/// Counts its commands.
#[derive(Default)]
struct Count {
    commands: u64,
    /// Stands for a store of its own, whose writes cost only their copies.
    durable: Option<Durable>,
    sessions: BTreeMap<u64, Vec<u8>>,
}

impl StateMachine for Count {
    type Command = Bytes;
    type Query = ();
    type Reply = u64;
    type Image = Serde<u64>;

    fn apply(&mut self, _: Applied<Bytes>) -> u64 {
        self.commands += 1;
        self.commands
    }

    fn query(&self, (): &()) -> u64 {
        self.commands
    }

    fn image(&self) -> Serde<u64> {
        Serde(self.commands)
    }

    fn restore(&mut self, image: Serde<u64>) {
        self.commands = image.0;
    }

    fn durable(&self) -> Option<Durable> {
        self.durable.clone()
    }

    fn settle(&mut self, durable: &Durable) {
        self.durable = Some(durable.clone());
    }

    fn stored_sessions(&self) -> Option<Vec<(u64, Vec<u8>)>> {
        Some(Vec::from_iter(self.sessions.clone()))
    }

    fn store_session(&mut self, key: u64, record: Option<&[u8]>) {
        match record {
            Some(record) => self.sessions.insert(key, record.to_vec()),
            None => self.sessions.remove(&key),
        };
    }

    fn encode_reply(reply: &u64) -> Option<Bytes> {
        Described::encode_reply(reply)
    }

    fn decode_reply(bytes: &Bytes) -> Option<u64> {
        Described::decode_reply(bytes)
    }
}

fn main() -> Fallible<()> {
    let executor = Builder::new_current_thread().build()?;
    on_servers(&executor, tempfile::tempdir()?.path())?;
    on_hosts(&executor, tempfile::tempdir()?.path())?;
    beside_idle_sessions(&executor)
}

fn on_servers(executor: &Runtime, folder: &Path) -> Fallible<()> {
    let peers = free_addresses()?;
    let mut servers = Vec::new();
    for node in NODES {
        let options = ServerOptions::with_peers(node, folder.join(node.to_string()), peers.clone());
        servers.push(Server::start(options, Count::default())?);
    }
    for server in &servers {
        server.client().propose(COMMAND)?;
    }
    let leader = servers[0].client();
    leader.campaign()?;
    compare_with_single_attempts(executor, "a server", &[leader.to_async()])
}

fn on_hosts(executor: &Runtime, folder: &Path) -> Fallible<()> {
    let addresses = free_addresses()?;
    let mut hosts = Vec::new();
    for (node, address) in &addresses {
        let data = folder.join(node.to_string());
        init_host(*node, ClusterId(1), &data)?;
        let options = HostOptions::new(data, address.parse()?, addresses.clone());
        hosts.push(Host::start(options, |_| Some(Count::default()))?);
    }
    let groups = (0..GROUPS).map(GroupId);
    hosts[0].create_all(groups.clone().map(|group| (group, NODES.to_vec())))?;
    let mut leaders = Vec::new();
    for (group, host) in groups.zip(hosts.iter().cycle()) {
        let client = host.client(group)?;
        client.query(())?;
        client.campaign()?;
        leaders.push(client.to_async());
    }
    compare_with_single_attempts(executor, "1,000 groups", &leaders)
}

fn beside_idle_sessions(executor: &Runtime) -> Fallible<()> {
    let start = || -> Fallible<Server<Count>> {
        let disk = Network::init(&NODES[..1])?.remove(0);
        let machine = Count {
            durable: Some(Durable::default()),
            ..Count::default()
        };
        Ok(Network::new()?.start(NetworkOptions::default(), disk, machine)?)
    };
    let servers = [start()?, start()?];
    let [crowded, empty] = servers
        .each_ref()
        .map(|server| [server.client().to_async()]);
    crowded[0].query(()).wait()?;
    for _ in 0..IDLE_SESSIONS {
        crowded[0].register().wait()?;
    }
    println!("with idle sessions / without:");
    compare(executor, 1, &crowded, &empty)
}

fn free_addresses() -> Fallible<Vec<(NodeId, String)>> {
    let mut addresses = Vec::new();
    let listeners = NODES.map(|_| TcpListener::bind("127.0.0.1:0"));
    for (node, listener) in NODES.into_iter().zip(listeners) {
        addresses.push((node, listener?.local_addr()?.to_string()));
    }
    Ok(addresses)
}

fn compare_with_single_attempts(
    executor: &Runtime,
    name: &str,
    leaders: &[AsyncClient<Count>],
) -> Fallible<()> {
    let single = Vec::from_iter(leaders.iter().map(AsyncClient::without_retries));
    println!("default / single attempts, on {name}:");
    for clients in CLIENT_COUNTS {
        compare(executor, clients, leaders, &single)?;
    }
    Ok(())
}

/// Prints the ratio of two throughputs, which are measured in turns.
fn compare(
    executor: &Runtime,
    clients: usize,
    measured: &[AsyncClient<Count>],
    base: &[AsyncClient<Count>],
) -> Fallible<()> {
    let mut ratios = Vec::new();
    let mut base_rate = 0.0;
    for _ in 0..ROUNDS {
        let rate = executor.block_on(throughput(clients, measured))?;
        base_rate = executor.block_on(throughput(clients, base))?;
        ratios.push(rate / base_rate);
    }
    ratios.sort_by(f64::total_cmp);
    let [least, median, most] = [0, ROUNDS / 2, ROUNDS - 1].map(|rank| ratios[rank]);
    println!("  {clients} clients: {median:.2} ({least:.2}–{most:.2}) of {base_rate:.0}/s");
    Ok(())
}

/// Returns the commands per second of clients that send one at a time, to one target after another.
async fn throughput(clients: usize, targets: &[AsyncClient<Count>]) -> Fallible<f64> {
    let targets = Arc::<[_]>::from(targets);
    let (start, end) = (clock::now(), clock::after(PERIOD));
    let tasks = Vec::from_iter((0..clients).map(|first| {
        let targets = Arc::clone(&targets);
        tokio::spawn(async move {
            let mut commands = 0_u32;
            let mut turn = first;
            while clock::now() < end {
                targets[turn % targets.len()].propose(COMMAND).await?;
                commands += 1;
                turn += 1;
            }
            Ok::<_, ClientError>(commands)
        })
    }));
    let mut commands = 0;
    for task in tasks {
        commands += task.await??;
    }
    Ok(f64::from(commands) / Duration::from(clock::now() - start).as_secs_f64())
}
