//! An async service with replicated state: tokio serves the clients, and each request is a future.
//!
//! `cargo run -p raft-threaded --example async_service -- serve`
//!
//! Connect with `nc 127.0.0.1 7441`, 7442 or 7443, and enter numbers to add them. Without the argument, a hundred clients do
//! so.

use std::error::Error;
use std::io;

use raft_core::Bytes;
use raft_core::replica::{Applied, Described, StateMachine};
use raft_threaded::{AsyncClient, Server, ServerOptions, parse_nodes};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};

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
        let answer = match line.trim().parse::<u64>() {
            // The client retries across elections, and the number is still added only once.
            Ok(number) => match counter.propose(number).await {
                Ok(sum) => sum.to_string(),
                Err(error) => error.to_string(),
            },
            Err(_) => format!("expected a number, found {line:?}"),
        };
        writer.write_all(format!("{answer}\n").as_bytes()).await?;
    }
    Ok(())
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
    // All three nodes run in this process. `docs/service.md` starts a cluster on several machines.
    let folder = tempfile::tempdir()?;
    let peers = parse_nodes("1=127.0.0.1:7431,2=127.0.0.1:7432,3=127.0.0.1:7433")?;
    let mut servers = Vec::new();
    for (&(node, _), port) in peers.iter().zip(7441..) {
        let data = folder.path().join(format!("node-{node}"));
        let options = ServerOptions::with_peers(node, data, peers.clone());
        let server = Server::start(options, Counter::default())?;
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
    let sum = servers[0].client().to_async().query(()).await?;
    println!("100 clients added 1 ten times each: {sum}");
    assert_eq!(sum, 1_000);
    for server in &servers {
        server.stop().await?;
    }
    Ok(())
}
