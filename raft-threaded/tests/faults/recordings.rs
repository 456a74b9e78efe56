//! Recordings of running servers.

use std::net::Ipv4Addr;
use std::path::Path;

use raft_core::replica::{Applied, Command, Serde, StateMachine, command_of};
use raft_core::{Action, Bytes, NodeId, Payload};
use raft_threaded::{InitialMember, Server, ServerOptions, init};

use crate::replay::{read, replayed};
use crate::support::{eventually, free_port};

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
    let mut options = ServerOptions::new(&data, listen());
    options.records_commands = true;
    let server = Server::start(options, Fragile).unwrap();
    let client = server.client().without_retries();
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
