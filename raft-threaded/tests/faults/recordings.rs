//! Recordings of running servers.

use std::net::Ipv4Addr;
use std::path::Path;

use crate::support::{Cluster, done, eventually, free_port, refused, set};
use raft_core::record::Recording;
use raft_core::replica::{Applied, Command, Serde, StateMachine, command_of};
use raft_core::{Action, Bytes, NodeId, Payload, Term};
use raft_sim::incident::Incident;
use raft_threaded::{InitialMember, Server, ServerOptions, init};

fn read(file: &Path) -> Recording {
    Recording::read(&std::fs::read(file).unwrap().into()).unwrap()
}

/// Replays a file. Returns the reason why it was saved, and the last term.
fn replayed(file: &Path) -> (String, Term) {
    let recording = read(file);
    let mut replay = recording.replay();
    let differs = replay.by_ref().position(|step| !step.is_same);
    assert_eq!(differs, None, "the replay differs at this call");
    let term = replay.node().status().term;
    (recording.occasion().reason.clone(), term)
}

#[test]
fn every_node_of_a_cluster_can_be_recorded_and_replayed() {
    let cluster = Cluster::new(3).with_short_timeout().start();
    cluster.wait_for_leader();
    (0..50).for_each(|number| set(&cluster, number % 3, &format!("key-{number}")));
    for node in 0..3 {
        let file = cluster.folder.path().join(format!("{node}.rec"));
        let (to, name) = (cluster.nodes[node].to(), file.display().to_string());
        let said = done(&["record", "--to", &to, &name]);
        assert!(said.contains("bytes of events"), "{said}");
        assert!(refused(&["record", "--to", &to, &name]).contains("the file exists"));
        let (reason, term) = replayed(&file);
        assert_eq!(reason, "an operator asked for it");
        assert!(term > Term(0));
        let bytes = std::fs::read(&file).unwrap();
        assert!(!bytes.windows(4).any(|part| part == b"key-"));
    }
}

#[test]
fn a_transfer_has_the_order_as_its_only_reason() {
    let cluster = Cluster::new(3).with_short_timeout().start();
    let leader = cluster.wait_for_leader();
    let next = (leader + 1) % 3;
    let (to, node) = (cluster.nodes[leader].to(), (next + 1).to_string());
    done(&["transfer", "--to", &to, "--node", &node]);
    set(&cluster, next, "key");
    let recordings = (0..3).map(|node| {
        let file = cluster.folder.path().join(format!("{node}.rec"));
        let (to, name) = (cluster.nodes[node].to(), file.display().to_string());
        done(&["record", "--to", &to, &name]);
        (name, read(&file))
    });
    let summary = Incident::new(recordings).to_string();
    let asked = leader + 1;
    let expected = format!(": node {asked} received an order to transfer leadership");
    let is_sole = |line: &str| line.contains(", term ") && line.ends_with(&expected);
    assert!(summary.lines().any(is_sole), "{summary}");
}

/// A state machine that panics at a command.
#[derive(Default)]
struct Fragile;

impl StateMachine for Fragile {
    type Command = Serde<u64>;
    type Query = ();
    type Reply = ();

    fn apply(&mut self, entry: Applied<Serde<u64>>) {
        assert!(entry.command.0 != 13, "a bug in the program");
    }

    fn query(&self, (): &()) {}

    type Image = Serde<()>;

    fn image(&self) -> Serde<()> {
        Serde(())
    }

    fn restore(&mut self, _: Serde<()>) {}

    fn encode_reply(_: &()) -> Option<Bytes> {
        None
    }

    fn decode_reply(_: &Bytes) -> Option<()> {
        None
    }
}

#[test]
fn a_panic_leaves_a_recording_that_the_next_start_reports() {
    let folder = tempfile::tempdir().unwrap();
    let data = folder.path().join("node-1");
    let seat = InitialMember {
        node: NodeId(1),
        data: data.clone(),
        address: "127.0.0.1:7101".to_string(),
    };
    init(&[seat]).unwrap();
    let listen = || (Ipv4Addr::LOCALHOST, free_port()).into();
    let server = Server::start(ServerOptions::new(&data, listen()), Fragile).unwrap();
    server.record_commands().unwrap();
    let client = server.client();
    eventually("a leader", || client.propose(Serde(1)).ok());
    assert!(client.propose(Serde(13)).is_err());
    server.wait().unwrap_err();

    let server = Server::start(
        ServerOptions::new(&data, listen()),
        crate::support::Counter::default(),
    );
    let server = server.unwrap();
    let files = server.status().unwrap().recordings;
    assert_eq!(files.len(), 1, "{files:?}");
    let (reason, _) = replayed(Path::new(&files[0]));
    assert_eq!(reason, "the state machine failed");
    let recording = read(Path::new(&files[0]));
    let actions = recording.replay().flat_map(|step| step.actions);
    let applied = actions.flat_map(|action| {
        if let Action::Apply { entries } = action {
            return entries.to_vec();
        }
        Vec::new()
    });
    let commands = applied.filter_map(|entry| match entry.payload {
        Payload::Command(command) => command_of(&command),
        Payload::Noop | Payload::Configuration(_) => None,
    });
    assert_eq!(commands.last(), Some(Serde(13_u64).encode()));
}
