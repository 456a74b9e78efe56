//! One client function runs on three real servers, and then in simulated clusters with faults.
//!
//! `cargo run -p raft-threaded --example simulated_client`

use std::collections::BTreeMap;
use std::error::Error;

use raft_core::remote::{ClusterClient, TaskError};
use raft_core::replica::{Applied, Described, Simple, SimpleMachine};
use raft_core::{NodeId, Span};
use raft_sim::client::{ClientSimulation, Environment};
use raft_threaded::{
    ClientPort, InitialMember, RemoteClient, RemoteOptions, Server, ServerOptions, init,
};

const INVOICES: u64 = 10;
const AMOUNT: u64 = 5;
/// The time after which a payer gives up.
const PATIENCE: Span = Span::from_millis(3_600_000);

/// The amount that was paid for each invoice.
#[derive(Default)]
struct Payments(BTreeMap<u64, u64>);

impl SimpleMachine for Payments {
    /// An invoice and its amount. Paying it again has no effect.
    type Command = (u64, u64);
    type Query = ();
    /// The sum of all payments.
    type Reply = u64;
    type Image = BTreeMap<u64, u64>;

    fn apply(&mut self, entry: Applied<(u64, u64)>) -> u64 {
        let (invoice, amount) = entry.command;
        self.0.entry(invoice).or_insert(amount);
        self.query(&())
    }

    fn query(&self, (): &()) -> u64 {
        self.0.values().sum()
    }

    fn image(&self) -> Self::Image {
        self.0.clone()
    }

    fn restore(&mut self, image: Self::Image) {
        self.0 = image;
    }
}

/// Pays all invoices, and returns the sum. It takes its time from the client, too.
async fn pay_all(client: impl ClusterClient<Simple<Payments>>) -> Result<u64, TaskError> {
    let end = client.now() + PATIENCE;
    let mut sum = 0;
    for invoice in 0..INVOICES {
        sum = loop {
            match client.propose(&Described((invoice, AMOUNT))).await {
                Ok(sum) => break sum,
                Err(error) if client.now() >= end => return Err(error),
                // Whatever has become of the payment, repeating it is safe.
                Err(_) => client.sleep(Span::from_millis(100)).await,
            }
        };
    }
    Ok(sum)
}

fn on_real_servers() -> Result<u64, Box<dyn Error>> {
    let folder = tempfile::tempdir()?;
    let members = [1, 2, 3].map(|node| InitialMember {
        node: NodeId(node),
        data: folder.path().join(format!("node-{node}")),
        address: format!("127.0.0.1:754{node}"),
    });
    init(&members)?;
    let mut servers = Vec::new();
    let mut addresses = Vec::new();
    for member in members {
        let options = ServerOptions::new(member.data, member.address.parse()?);
        let server = Server::start(options, Simple(Payments::default()))?;
        let port = ClientPort::new("127.0.0.1:0".parse()?);
        addresses.push(server.serve_clients(port)?.to_string());
        servers.push(server);
    }

    let client = RemoteClient::new(RemoteOptions::new(addresses))?.to_async();
    let runtime = tokio::runtime::Runtime::new()?;
    Ok(runtime.block_on(runtime.spawn(pay_all(client)))??)
}

fn in_simulation(environment: &Environment) -> Result<(), String> {
    let cluster = environment.remote_cluster(|| Simple(Payments::default()));
    // This process may pause, or crash and start again.
    let payer = cluster
        .spawn_client(async |client| pay_all(client).await.map_err(|error| error.to_string()));
    match environment.block_on(payer) {
        sum if sum == INVOICES * AMOUNT => Ok(()),
        sum => Err(format!("{sum} was paid, expected {}", INVOICES * AMOUNT)),
    }
}

fn main() -> Result<(), Box<dyn Error>> {
    let sum = on_real_servers()?;
    assert_eq!(sum, INVOICES * AMOUNT);
    println!("on real servers, {sum} was paid");

    ClientSimulation::new(in_simulation)
        .time(PATIENCE)
        .check(0..20);
    println!("in 20 simulated clusters, too");
    Ok(())
}
