//! The commands that libraries send when they connect, and what they conclude from the replies.

use super::{check, one_node};
use crate::sizes::sized;
use crate::support::{Client, Cluster, Value, eventually, shown};

fn info(client: &mut Client, sections: &[&str]) -> String {
    let words = [&["INFO"], sections].concat();
    let Value::Bulk(Some(text)) = client.call(&words).unwrap() else {
        panic!("INFO answers a text");
    };
    String::from_utf8(text).unwrap()
}

/// Without a version, StackExchange.Redis took the server for Redis 2 and rounded lifetimes to seconds, and Spring Boot
/// reported it as down.
#[test]
fn info_has_sections_and_names_a_redis_version() {
    let (_cluster, mut client) = one_node();
    check(&mut client, "MSET a 1 b 2 -> OK\nSETEX c 100 3 -> OK");
    let server = info(&mut client, &["server"]);
    assert!(
        server.starts_with("# Server\r\nredis_version:7."),
        "{server}"
    );
    assert!(server.contains("\r\nredis_mode:standalone\r\n"), "{server}");
    assert!(!server.contains("# Clients"), "{server}");

    let two = info(&mut client, &["CLIENTS", "keyspace", "nothing"]);
    assert_eq!(
        two,
        "# Clients\r\nconnected_clients:1\r\n\r\n# Keyspace\r\ndb0:keys=3,expires=1,avg_ttl=0\r\n"
    );
    assert_eq!(info(&mut client, &["nothing"]), "");

    let titles = |text: &str| text.matches("# ").count();
    let all = info(&mut client, &[]);
    for every in ["all", "default", "everything"] {
        let same = info(&mut client, &["server", every]);
        assert_eq!(titles(&same), titles(&all), "{every}");
    }
    // Without these, BullMQ and Sidekiq warn, and ioredis waits.
    for line in ["maxmemory_policy:noeviction", "loading:0", "used_memory:"] {
        assert!(all.contains(&format!("\r\n{line}")), "{line}: {all}");
    }
}

/// valkey-glide refused a cluster in which each node called itself the master. StackExchange.Redis never writes to a node
/// that calls itself a replica.
#[test]
fn info_names_exactly_one_master_per_cluster() {
    let cluster = Cluster::started(3);
    let mut clients: Vec<_> = cluster
        .nodes
        .iter()
        .map(|node| Client::connect(node.client).unwrap())
        .collect();
    eventually("exactly one master", || {
        let mut roles: Vec<_> = clients
            .iter_mut()
            .map(|client| info(client, &["replication"]))
            .map(|text| text.lines().nth(1).unwrap_or_default().to_string())
            .collect();
        roles.sort();
        let expected = ["role:active-replica", "role:active-replica", "role:master"];
        (roles == expected).then_some(())
    });
    for client in &mut clients {
        let role = shown(&client.call(&["ROLE"]).unwrap());
        assert!(role.starts_with("[\"master\" "), "{role}");
    }
}

#[test]
fn connection_commands_of_client_libraries_are_answered() {
    let (_cluster, mut client) = one_node();
    check(
        &mut client,
        r#"
        CLIENT SETINFO LIB-NAME redis-py -> OK
        CLIENT SETINFO LIB-VER 8.2.1 -> OK
        CLIENT SETNAME worker:1 -> OK
        CLIENT GETNAME -> "worker:1"
        CLIENT SETNAME Jörg -> (error) ERR Client names cannot contain spaces, newlines or special characters.
        CLIENT NO-EVICT ON -> OK
        CLIENT NO-TOUCH ON -> OK
        CLIENT REPLY ON -> OK
        CLIENT TRACKING OFF -> OK
        CLIENT TRACKING ON -> (error) ERR unknown subcommand 'TRACKING' of CLIENT
        CONFIG GET databases -> ["databases" "1"]
        CONFIG GET maxmemory-* -> ["maxmemory-policy" "noeviction"]
        CONFIG GET Proto-Max-Bulk-Len timeout -> ["timeout" "0" "proto-max-bulk-len" "8388608"]
        CONFIG GET requirepass -> []
        FUNCTION FLUSH SYNC -> OK
        FUNCTION LIST -> []
        FUNCTION STATS -> (error) ERR unknown subcommand 'STATS' of FUNCTION
        COMMAND GETKEYS MSET a 1 b 2 -> ["a" "b"]
        COMMAND LIST FILTERBY PATTERN getd* -> ["getdel"]
        COMMAND INFO get nothing -> [["get" (integer) 2 [readonly fast] (integer) 1 (integer) 1 (integer) 1 [] [] [] []] (nil)]
        "#,
    );
}

#[test]
fn reset_restores_the_state_of_a_new_connection() {
    let (_cluster, mut client) = one_node();
    client.call(&["HELLO", "3"]).unwrap();
    check(
        &mut client,
        r#"
        CLIENT SETNAME me -> OK
        READONLY -> OK
        SELECT 1 -> (error) ERR DB index is out of range: there is only 0
        MULTI -> OK
        PING -> QUEUED
        RESET -> RESET
        CLIENT GETNAME -> (nil)
        RAFT.READS -> "LINEARIZABLE"
        SET a 1 -> OK
        EXEC -> (error) ERR EXEC without MULTI
        "#,
    );
    client.send(&super::request(&["GET", "nothing"])).unwrap();
    assert_eq!(client.line().unwrap(), "$-1");
}

/// ioredis and redis-py recognise this text, and continue without a password.
#[test]
fn an_unneeded_password_is_refused_as_in_redis() {
    let (_cluster, mut client) = one_node();
    check(
        &mut client,
        r"
        AUTH x -> (error) ERR AUTH <password> called without any password configured for the default user. Are you sure your configuration is correct?
        AUTH default x -> OK
        AUTH somebody x -> (error) WRONGPASS invalid username-password pair or user is disabled.
        ",
    );
}

/// Deleting 70,000 keys with one command ended the connection.
#[test]
fn a_command_may_have_half_a_million_arguments() {
    let (_cluster, mut client) = one_node();
    check(&mut client, "MSET 5 a 400000 b -> OK");
    let keys = (0..500_000).step_by(sized(5, 1)).map(|key| key.to_string());
    let words: Vec<String> = std::iter::once("DEL".to_string()).chain(keys).collect();
    assert_eq!(client.call(&words).unwrap(), Value::Integer(2));
    check(&mut client, "PING -> PONG");
}

#[test]
fn an_inline_command_may_have_quotes() {
    let (_cluster, mut client) = one_node();
    client
        .send(b"SET greeting \"hello \\x41\\n\"\r\nGET 'greeting'\r\n")
        .unwrap();
    assert_eq!(client.receive().unwrap(), Value::ok());
    assert_eq!(client.receive().unwrap(), Value::bulk("hello A\n"));
    client.send(b"SET a \"b\r\n").unwrap();
    let refused = shown(&client.receive().unwrap());
    assert!(refused.contains("unbalanced quotes"), "{refused}");
    assert!(client.is_closed(), "the connection is closed");
}

#[test]
fn texts_and_flags_have_the_types_of_redis_in_version_3() {
    let cluster = Cluster::started(1);
    for (command, expected) in [
        ("INFO cluster", "=34 txt:# Cluster"),
        ("CLIENT LIST TYPE pubsub", "=4 txt:"),
        (
            "COMMAND INFO get",
            "*1 *10 $3 get :2 ~2 +readonly +fast :1 :1 :1 ~0 ~0 ~0 ~0",
        ),
    ] {
        let mut client = Client::connect(cluster.nodes[0].client).unwrap();
        client.call(&["HELLO", "3"]).unwrap();
        client
            .send(format!("{command}\r\nQUIT\r\n").as_bytes())
            .unwrap();
        let lines = (0..20).map(|_| client.line().unwrap());
        let found = Vec::from_iter(lines).join(" ");
        assert!(found.starts_with(expected), "{command}: {found}");
    }
}
