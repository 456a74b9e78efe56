//! Large requests that a release has accepted, and that an upgrade must therefore not refuse.

use crate::support::{Client, Cluster, Value, request, set, shown};

fn started(flags: &[&str]) -> Cluster {
    let mut cluster = Cluster::new(1);
    cluster.nodes[0]
        .flags
        .extend(flags.iter().map(ToString::to_string));
    cluster.start_all();
    set(&cluster, 0, "ready");
    cluster
}

fn connect(cluster: &Cluster) -> Client {
    Client::connect(cluster.nodes[0].client).unwrap()
}

/// Regression: a client with a long name could not connect after an upgrade.
#[test]
fn long_names_are_accepted_and_shortened_only_in_a_large_list() {
    let cluster = started(&[]);
    let name = "n".repeat(7 << 20);
    let mut clients = Vec::new();
    let mut listed_names = Vec::new();
    for _ in 0..3 {
        let mut client = connect(&cluster);
        let library = ["CLIENT", "SETINFO", "LIB-NAME", &name[..1_000]];
        assert_eq!(client.call(&library).unwrap(), Value::ok());
        assert_eq!(
            client.call(&["CLIENT", "SETNAME", &name]).unwrap(),
            Value::ok()
        );
        assert!(client.typed("CLIENT GETNAME").unwrap() == Value::bulk(&name));
        let Value::Bulk(Some(list)) = client.typed("CLIENT LIST").unwrap() else {
            panic!("a list is a string");
        };
        listed_names.push(list.len() / name.len());
        clients.push(client);
    }
    assert_eq!(listed_names, [1, 2, 0]);
}

/// Regression: an upgrade limited them to 10,000.
#[test]
fn many_commands_are_described_in_pipelines_and_transactions() {
    const ROUNDS: usize = 4_000;
    let cluster = started(&[]);
    let mut client = connect(&cluster);
    let Value::Array(round) = client.typed("COMMAND INFO get x Set").unwrap() else {
        panic!("the descriptions are an array");
    };
    let expected = Value::Array(vec![round; ROUNDS].concat());
    let words = [vec!["COMMAND", "INFO"], ["get", "x", "Set"].repeat(ROUNDS)].concat();

    let increment = request(&["INCR", "n"]);
    client
        .send(&[increment, request(&words)].concat().repeat(2))
        .unwrap();
    for number in 1..=2 {
        assert_eq!(client.receive().unwrap(), Value::Integer(number));
        assert!(client.receive().unwrap() == expected);
    }

    client.typed("MULTI").unwrap();
    client.call(&words).unwrap();
    assert!(client.typed("EXEC").unwrap() == Value::Array(vec![expected]));
}

#[cfg(feature = "scripts")]
#[test]
fn many_scripts_are_looked_up() {
    const ROUNDS: usize = 6_000;
    let cluster = started(&[]);
    let mut client = connect(&cluster);
    let digest = shown(&client.typed("SCRIPT LOAD return").unwrap());
    let digests = format!(" {} x", digest.trim_matches('"').to_uppercase()).repeat(ROUNDS);
    let expected = vec![[Value::Integer(1), Value::Integer(0)]; ROUNDS].concat();
    assert!(client.typed(&format!("SCRIPT EXISTS{digests}")).unwrap() == Value::Array(expected));
}

/// Regression: with the same flag, the pipeline had no room until the transactions were ended.
#[test]
fn open_transactions_leave_the_memory_for_clients_to_a_pipeline() {
    let cluster = started(&["--client-memory-mib=96"]);
    let value = "x".repeat(4 << 20);
    let mut holders = Vec::from_iter((0..9).map(|_| connect(&cluster)));
    for holder in &mut holders {
        holder.typed("MULTI").unwrap();
        for _ in 0..3 {
            assert_eq!(shown(&holder.call(&["ECHO", &value]).unwrap()), "QUEUED");
        }
    }

    let mut client = connect(&cluster);
    client.buffer_little().unwrap();
    client.send(&request(&["ECHO", &value]).repeat(8)).unwrap();
    for _ in 0..8 {
        assert!(client.receive().unwrap() == Value::bulk(&value));
    }
    for holder in &mut holders {
        assert_eq!(holder.typed("DISCARD").unwrap(), Value::ok());
    }
}

/// Regression: a node with 64 of 512 MiB in use ended the readers of one value for lack of memory.
#[cfg(target_os = "linux")]
#[test]
fn replies_that_share_a_value_do_not_make_the_process_short_of_memory() {
    let mut cluster = Cluster::new(1);
    cluster.nodes[0].limit("-d 1048576");
    cluster.start_all();
    set(&cluster, 0, "ready");

    let mut readers = Vec::from_iter((0..20).map(|_| connect(&cluster)));
    let value = "x".repeat(1 << 20);
    assert_eq!(readers[0].call(&["SET", "a", &value]).unwrap(), Value::ok());
    let command = format!("MGET{}\r\n", " a".repeat(60));
    for reader in &mut readers {
        reader.buffer_little().unwrap();
        reader.send(command.as_bytes()).unwrap();
        assert_eq!(reader.line().unwrap(), "*60");
    }
}
