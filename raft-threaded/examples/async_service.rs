//! An async service with replicated state: tokio serves the clients, and each request is a future.
//!
//! `cargo run -p raft-threaded --example async_service -- serve`
//!
//! Connect with `nc 127.0.0.1 7441`, 7442 or 7443, and enter numbers to add them. Without the argument, a hundred clients do
//! so.

use std::error::Error;
use std::io;
use std::time::Duration;

use raft_core::replica::{Applied, Described, RequestError, StateMachine};
use raft_core::{Bytes, NodeId};
use raft_threaded::{AsyncClient, ClientError, InitialMember, Server, ServerOptions, init};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{sleep, timeout};

const PATIENCE: Duration = Duration::from_secs(10);
const PAUSE: Duration = Duration::from_millis(20);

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

    type Image = Described<u64>;

    fn image(&self) -> Described<u64> {
        Described(self.0)
    }

    fn restore(&mut self, image: Described<u64>) {
        self.0 = image.0;
    }

    fn encode_reply(reply: &u64) -> Option<Bytes> {
        Described::encode_reply(reply)
    }

    fn decode_reply(bytes: &Bytes) -> Option<u64> {
        Described::decode_reply(bytes)
    }
}

async fn serve(listener: TcpListener, counter: AsyncClient<Counter>) -> io::Result<()> {
    loop {
        let (connection, _) = listener.accept().await?;
        tokio::spawn(answer(connection, counter.clone()));
    }
}

async fn answer(mut connection: TcpStream, counter: AsyncClient<Counter>) -> io::Result<()> {
    let (reader, mut writer) = connection.split();
    let mut lines = BufReader::new(reader).lines();
    while let Some(line) = lines.next_line().await? {
        let answer = match line.trim().parse() {
            Ok(number) => match timeout(PATIENCE, propose(&counter, number)).await {
                Ok(Ok(sum)) => sum.to_string(),
                Ok(Err(error)) => error.to_string(),
                // The future is dropped, but not the request.
                Err(_) => "no answer yet: the number may still be added".to_string(),
            },
            Err(_) => format!("expected a number, found {line:?}"),
        };
        writer.write_all(format!("{answer}\n").as_bytes()).await?;
    }
    Ok(())
}

/// Proposes a number, and repeats that while it had no effect. A node rejects commands until it has connected to a leader.
async fn propose(counter: &AsyncClient<Counter>, number: u64) -> Result<u64, ClientError> {
    loop {
        match counter.propose(Described(number)).await {
            Err(ClientError::Request(RequestError::Rejected(_) | RequestError::Superseded(_))) => {
                sleep(PAUSE).await;
            }
            // After other errors, the number may have been added. Only a session can repeat it safely: `AsyncClient::session`.
            result => return result,
        }
    }
}

/// Returns the sum. A query has no effect, so it can be repeated after any error.
async fn sum(counter: &AsyncClient<Counter>) -> u64 {
    loop {
        match counter.query(()).await {
            Ok(sum) => return sum,
            Err(_) => sleep(PAUSE).await,
        }
    }
}

/// Adds 1 ten times through the service of one node.
async fn add(port: u16) -> io::Result<()> {
    let mut connection = TcpStream::connect(("127.0.0.1", port)).await?;
    let (reader, mut writer) = connection.split();
    let mut answers = BufReader::new(reader).lines();
    for _ in 0..10 {
        writer.write_all(b"1\n").await?;
        let answer = answers.next_line().await?.unwrap_or_default();
        if answer.parse::<u64>().is_err() {
            return Err(io::Error::other(answer));
        }
    }
    Ok(())
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    // All three nodes run in this process. `docs/embedding.md` starts a cluster on several machines.
    let folder = tempfile::tempdir()?;
    let member = |node: u64| InitialMember {
        node: NodeId(node),
        data: folder.path().join(format!("node-{node}")),
        address: format!("127.0.0.1:743{node}"),
    };
    let members = [1, 2, 3].map(member);
    init(&members)?;
    let mut servers = Vec::new();
    for (member, port) in members.iter().zip(7441..) {
        let options = ServerOptions::new(&member.data, member.address.parse()?);
        let server = Server::start(options, Counter::default())?;
        // The larger the state, the longer the log between two snapshots.
        server.scale_snapshot_distance(2)?;
        let listener = TcpListener::bind(("127.0.0.1", port)).await?;
        tokio::spawn(serve(listener, server.client().to_async()));
        servers.push(server);
    }
    if std::env::args().nth(1).is_some() {
        println!("serving on 127.0.0.1, ports 7441 to 7443");
        std::future::pending::<()>().await;
    }
    let clients = (0..100).map(|number| tokio::spawn(add(7441 + number % 3)));
    for client in clients.collect::<Vec<_>>() {
        client.await??;
    }
    let sum = timeout(PATIENCE, sum(&servers[0].client().to_async())).await?;
    println!("100 clients added 1 ten times each: {sum}");
    assert_eq!(sum, 1_000);
    Ok(())
}
