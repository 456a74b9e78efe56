//! A server logs which of its ports are not protected.

use std::net::{Ipv4Addr, SocketAddr};

use raft_core::NodeId;
use raft_threaded::{ClientPort, Password, Server, ServerOptions, init_joiner};

use crate::support::{Counter, free_port, log};

#[test]
fn an_embedded_client_port_with_a_password_warns_of_the_peer_port() {
    let folder = tempfile::tempdir().unwrap();
    init_joiner(NodeId(1), folder.path()).unwrap();
    let peers = SocketAddr::from((Ipv4Addr::LOCALHOST, free_port()));
    let warning = format!("the same secret address={peers}");
    log();
    let options = ServerOptions::new(folder.path(), peers);
    let server = Server::start(options, Counter::default()).unwrap();
    let mut port = ClientPort::new((Ipv4Addr::LOCALHOST, 0).into());
    server.serve_clients(port.clone()).unwrap();
    assert!(!log().contains(&warning));
    port.password = Some(Password::from_secret("sesame").unwrap());
    server.serve_clients(port).unwrap();
    assert!(log().contains(&warning), "{}", log());
}
