//! A replicated SQLite service, with gRPC for clients and peers on one port.
//!
//! This file imports a database and starts nodes. Read `store`, `service` and `peers` next.

mod peers;
mod service;
mod store;
mod proto {
    tonic::include_proto!("notes");
}

use std::error::Error;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use clap::Parser;
use raft_threaded::raft_core::replica::ImportOptions;
use raft_threaded::raft_core::{NodeId, PeerList};
use raft_threaded::{Server, ServerOptions, import, mark_unfinished};
use tokio::runtime::Runtime;
use tonic::service::Routes;
use tonic::transport::server::TcpIncoming;

use crate::peers::Peers;
use crate::proto::notes_server::NotesServer;
use crate::service::Service;
use crate::store::Store;

type Result<T> = std::result::Result<T, Box<dyn Error>>;

/// A replicated SQLite service.
#[derive(Parser)]
struct Arguments {
    /// The addresses of nodes 1, 2, 3 and so on; the same list on each node
    #[arg(default_values = ["127.0.0.1:7441", "127.0.0.1:7442", "127.0.0.1:7443"])]
    addresses: Vec<String>,
    /// Run only this node, instead of all
    #[arg(long)]
    node: Option<u64>,
    /// An existing folder inside the volume, for the folders of the nodes
    #[arg(long, default_value = "notes-data")]
    data: PathBuf,
    /// Create the cluster from this database, on the given node or the first one, and exit
    #[arg(long, value_name = "FILE")]
    import: Option<PathBuf>,
    /// Listen beyond loopback, although every machine that reaches the port can change all data
    #[arg(long)]
    trusted_network: bool,
}

fn main() -> ExitCode {
    tracing_subscriber::fmt().init();
    let result = run(Arguments::parse()).inspect_err(|error| eprintln!("error: {error}"));
    result.map_or(ExitCode::FAILURE, |()| ExitCode::SUCCESS)
}

fn run(arguments: Arguments) -> Result<()> {
    let list = PeerList::new((1..).map(NodeId).zip(arguments.addresses));
    let first = NodeId(arguments.node.unwrap_or(1));
    list.check(first)?;
    // Nodes that created this folder could form an empty cluster while their volumes are missing.
    if !arguments.data.is_dir() {
        let data = arguments.data.display();
        return Err(format!("{data} is missing; mount its volume, or create it if new").into());
    }

    // Starting and waiting block, so they run on this thread, which is no worker of the runtime.
    let runtime = Runtime::new()?;
    let _context = runtime.enter();
    let mut servers = Vec::new();
    for (node, address) in list.iter() {
        if arguments.node.is_some() && node != first {
            continue;
        }
        let folder = arguments.data.join(format!("node-{node}"));
        std::fs::create_dir_all(&folder)?;
        if let Some(file) = &arguments.import {
            mark_unfinished(&folder.join("raft"))?;
            let old = Store::for_import(file, &folder)?;
            let options = ImportOptions::default();
            let imported = import(&folder.join("raft"), (node, address), &old, &options)?;
            println!("created cluster {} on node {node}", imported.cluster);
            return Ok(());
        }
        // With this list, the nodes form their cluster, follow new addresses and replace lost disks.
        let options = ServerOptions::with_peers(node, folder.join("raft"), list.iter());
        let socket = listen(address, arguments.trusted_network)?;
        servers.push(start(options, socket, &folder)?);
    }
    Ok(servers.iter().try_for_each(Server::wait)?)
}

/// Opens the port of a node. The library cannot protect a custom transport, and this one
/// authenticates nobody, so it serves other machines only if they are declared trusted.
fn listen(address: &str, trusts_network: bool) -> Result<TcpListener> {
    let socket = TcpListener::bind(address)?;
    if !socket.local_addr()?.ip().is_loopback() && !trusts_network {
        let why = "any machine that reaches it could read and change all data";
        let advice = "use 127.0.0.1, or add --trusted-network";
        return Err(format!("cannot listen on {address}: {why}; {advice}").into());
    }
    socket.set_nonblocking(true)?;
    Ok(socket)
}

/// Starts a node, and serves its clients and peers.
fn start(options: ServerOptions, socket: TcpListener, folder: &Path) -> Result<Server<Store>> {
    let store = Store::open(folder)?;
    let file = store.file.clone();
    let mut routes = Routes::builder();
    let server = Server::start_with_transport(options, store, |mailbox| {
        routes.add_service(peers::service(mailbox.clone()));
        Ok(Peers::new(mailbox))
    })?;
    let client = server
        .client()
        .to_async()
        .with_timeout(Duration::from_secs(10));
    routes.add_service(NotesServer::new(Service { client, file }));

    let socket = TcpIncoming::from(tokio::net::TcpListener::from_std(socket)?);
    let grpc = tonic::transport::Server::builder().add_routes(routes.routes());
    tokio::spawn(grpc.serve_with_incoming(socket.with_nodelay(Some(true))));
    Ok(server)
}
