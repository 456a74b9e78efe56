//! A complete member on tokio, with TCP and files, and without the threads of `Server`.
//!
//! `cargo run -p raft-threaded --example tokio_member` starts three members. They form their
//! cluster, take snapshots, and replace a lost disk.
//!
//! Copy `driver` and `network`. `cargo test -p raft-threaded --example tokio_member` runs the same
//! code under turmoil, with crashes and partitions, and checks that its history is linearizable.

mod driver;
mod network;
#[cfg(test)]
mod simulation;

use std::io;
use std::path::Path;
use std::time::Duration;

use raft_core::engine::{EngineOptions, Storage};
use raft_core::replica::{Applied, Described, RequestError, Simple, SimpleMachine};
use raft_core::wal::WalOptions;
use raft_core::{NodeId, Options, PeerList};
use raft_threaded::FileDisk;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinHandle;

use self::driver::{Failure, Reply, Request};
use self::network::Listener;

/// The replicated state: one number.
#[derive(Default)]
struct Register(Option<u64>);

impl SimpleMachine for Register {
    type Command = u64;
    type Query = ();
    type Reply = Option<u64>;
    type Image = Option<u64>;

    fn apply(&mut self, entry: Applied<u64>) -> Option<u64> {
        self.0.replace(entry.command)
    }

    fn query(&self, (): &()) -> Option<u64> {
        self.0
    }

    fn image(&self) -> Option<u64> {
        self.0
    }

    fn restore(&mut self, image: Option<u64>) {
        self.0 = image;
    }
}

type Client = mpsc::Sender<(Request<Simple<Register>>, Reply<Option<u64>>)>;

impl Listener for TcpListener {
    type Stream = TcpStream;

    async fn accept(&self) -> io::Result<TcpStream> {
        Ok(self.accept().await?.0)
    }

    async fn connect(address: &str) -> io::Result<TcpStream> {
        let stream = TcpStream::connect(address).await?;
        stream.set_nodelay(true)?;
        Ok(stream)
    }
}

fn options(node: u64, addresses: &[String]) -> EngineOptions {
    let peers = PeerList::new((1..).map(NodeId).zip(addresses));
    let mut options = EngineOptions::new(NodeId(node), peers.form_cluster().replace_lost());
    // Small limits, so that a short run compacts its log.
    let small_log = Options {
        snapshot_log_bytes: 1_000,
        compact_keep_bytes: 0,
        ..Options::default()
    };
    options.replica = small_log.into();
    options
}

/// Writes a value, or reads the present one.
async fn ask(client: &Client, value: Option<u64>) -> Result<Option<u64>, RequestError> {
    let (reply, result) = oneshot::channel();
    let request = match value {
        Some(value) => Request::Command(Described(value)),
        None => Request::Query(Described(())),
    };
    client.send((request, reply)).await.ok();
    result.await.unwrap_or(Err(RequestError::Unknown))
}

/// Repeats a request for up to a minute. A command can then be applied twice; sessions prevent that.
async fn insist(client: &Client, value: Option<u64>) -> Result<Option<u64>, Failure> {
    let repeat = async {
        loop {
            match ask(client, value).await {
                Ok(reply) => return reply,
                Err(_) => tokio::time::sleep(Duration::from_millis(50)).await,
            }
        }
    };
    Ok(tokio::time::timeout(Duration::from_secs(60), repeat).await?)
}

struct Member {
    client: Client,
    task: JoinHandle<Result<(), Failure>>,
}

impl Member {
    /// The folder must exist, so that a volume that is not mounted does not count as a lost disk.
    fn start(options: EngineOptions, folder: &Path, on: TcpListener) -> Result<Self, Failure> {
        let storage = Storage::files(FileDisk::open(folder)?, WalOptions::default());
        let (client, requests) = mpsc::channel(256);
        let machine = Simple::default();
        let task = tokio::spawn(driver::run(options, storage, machine, on, requests));
        Ok(Self { client, task })
    }

    async fn stop(self) -> Result<(), Failure> {
        drop(self.client);
        self.task.await?
    }
}

#[tokio::main]
async fn main() -> Result<(), Failure> {
    let (mut listeners, mut addresses) = (Vec::new(), Vec::new());
    for _ in 1..=3 {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        addresses.push(listener.local_addr()?.to_string());
        listeners.push(listener);
    }
    let (mut members, mut folders) = (Vec::new(), Vec::new());
    for (node, listener) in (1..).zip(listeners) {
        let folder = tempfile::tempdir()?;
        members.push(Member::start(
            options(node, &addresses),
            folder.path(),
            listener,
        )?);
        folders.push(folder);
    }
    for value in 1..=100 {
        insist(&members[0].client, Some(value)).await?;
    }
    println!("the nodes have formed a cluster, and have written 100 values");

    members.remove(2).stop().await?;
    let empty = tempfile::tempdir()?;
    let listener = TcpListener::bind(&addresses[2]).await?;
    members.push(Member::start(
        options(3, &addresses),
        empty.path(),
        listener,
    )?);
    assert_eq!(insist(&members[2].client, None).await?, Some(100));
    println!("node 3 has lost its disk, and has the state again");

    for member in members {
        member.stop().await?;
    }
    Ok(())
}
