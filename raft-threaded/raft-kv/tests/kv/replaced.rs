//! A `KvClient` that outlives its cluster: another one answers at its address.

use std::net::SocketAddr;

use raft_core::NodeId;
use raft_kv::resp::{Link, Reply};
use raft_kv::{Access, KvClient, KvClientOptions, KvOptions, KvServer};
use raft_threaded::{InitialMember, ServerOptions, ServerStatus, init};

use crate::support::{PATIENCE, check_names_both, eventually, free_port};

/// The old client's write was refused, because another command had its sequence. With an equal command it was dropped.
#[test]
fn a_kv_client_uses_a_cluster_that_was_created_again_only_by_choice_and_in_a_new_session() {
    let folder = tempfile::tempdir().unwrap();
    let clients = SocketAddr::from(([127, 0, 0, 1], free_port()));
    let create = |name: &str| {
        let seat = InitialMember {
            node: NodeId(1),
            data: folder.path().join(name),
            address: format!("127.0.0.1:{}", free_port()),
        };
        init(std::slice::from_ref(&seat)).unwrap();
        let options = KvOptions {
            server: ServerOptions::new(&seat.data, seat.address.parse().unwrap()),
            clients,
            clients_max: 16,
            access: Access::default(),
        };
        let server = KvServer::start(options).unwrap();
        eventually("a leader", || {
            server.status().filter(ServerStatus::is_leader)
        });
        server
    };
    let client = |follows_recovery| {
        KvClient::new(KvClientOptions {
            follows_recovery,
            ..KvClientOptions::new([clients.to_string()])
        })
    };
    let cluster_of = |client: &mut KvClient| {
        let Ok(Reply::Bulk(json)) = client.call(&["RAFT.STATUS"]) else {
            panic!("the node has no status");
        };
        let status: serde_json::Value = serde_json::from_slice(&json).unwrap();
        status["cluster_id"].as_str().unwrap().to_string()
    };
    let (server, mut old) = (create("old"), client(true));
    assert_eq!(old.call(&["INCR", "n"]), Ok(Reply::Integer(1)));
    let mut reader = client(false);
    assert_eq!(reader.call(&["GET", "n"]), Ok(Reply::text("1")));
    let own = cluster_of(&mut old);
    server.stopper()();
    server.wait().unwrap();

    let (_server, mut new) = (create("new"), client(false));
    assert_eq!(new.call(&["INCR", "n"]), Ok(Reply::Integer(1)));
    assert_eq!(new.call(&["INCR", "n"]), Ok(Reply::Integer(2)));
    let other = cluster_of(&mut new);
    check_names_both(reader.call(&["GET", "n"]), &own, &other);
    check_names_both(reader.call(&["INCR", "n"]), &own, &other);
    assert_eq!(old.call(&["GET", "n"]), Ok(Reply::text("2")));
    assert_eq!(old.call(&["INCR", "n"]), Ok(Reply::Integer(3)));

    // `solo` replaces the cluster behind the open connection of `new`.
    let mut operator = Link::connect(&clients.to_string(), None, PATIENCE).unwrap();
    let reply = operator.call(&["RAFT.SOLO", "FORCE"], PATIENCE).unwrap();
    assert!(!matches!(reply, Reply::Error(_)), "{reply:?}");
    let rescued = cluster_of(&mut old);
    check_names_both(new.call(&["GET", "n"]), &other, &rescued);
    assert_eq!(old.call(&["INCR", "n"]), Ok(Reply::Integer(4)));
}
