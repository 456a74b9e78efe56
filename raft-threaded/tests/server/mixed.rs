//! Clusters in which two programs have different types. `long/upgrades.rs` uses this file, too.
//!
//! Each type compiles the whole server again, so the short tests use only the two that are here.

use std::fmt::Debug;
use std::net::SocketAddr;
use std::time::Duration;

use raft_core::replica::{
    Applied, Command, Image, RequestError, StateMachine, decode_reply, encode_reply,
};
use raft_core::{Bytes, HaltReason, NodeId, Term};
use raft_threaded::{
    ClientPort, MemoryDisk, Network, RemoteClient, RemoteError, RemoteOptions, Retry, Server,
    StopError,
};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::support::{SendMachine, eventually, kill, network_options};

const WAIT: Duration = Duration::from_secs(60);

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Key {
    pub(crate) key: u8,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Added {
    key: u8,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) life: Option<u8>,
}

pub(crate) const KEY: Key = Key { key: 7 };
pub(crate) const UNSET: Added = Added { key: 7, life: None };
pub(crate) const SET: Added = Added {
    key: 7,
    life: Some(3),
};

/// A command that is also an image.
pub(crate) trait Value: Command + Image + Clone + Debug {}
impl<C: Command + Image + Clone + Debug> Value for C {}

/// A program whose state is its last command. It answers with all commands and images that it has decoded, as text.
pub(crate) struct Program<C> {
    last: Option<C>,
    seen: Vec<String>,
    version_of: Option<fn(&C) -> u32>,
}

impl<C> Default for Program<C> {
    fn default() -> Self {
        Self {
            last: None,
            seen: Vec::new(),
            version_of: None,
        }
    }
}

impl<C: Value> StateMachine for Program<C> {
    type Command = C;
    type Query = ();
    type Reply = Vec<String>;
    type Image = C;

    fn apply(&mut self, entry: Applied<C>) -> Vec<String> {
        self.restore(entry.command);
        self.seen.clone()
    }
    fn query(&self, (): &()) -> Vec<String> {
        self.seen.clone()
    }
    fn image(&self) -> C {
        self.last.clone().unwrap()
    }
    fn restore(&mut self, image: C) {
        self.seen.push(format!("{image:?}"));
        self.last = Some(image);
    }
    fn commands_version(&self) -> u32 {
        self.version_of.is_some().into()
    }
    fn version_of(&self, command: &C) -> u32 {
        self.version_of.map_or(0, |version_of| version_of(command))
    }
    fn encode_reply(reply: &Vec<String>) -> Option<Bytes> {
        Some(encode_reply(reply))
    }
    fn decode_reply(bytes: &Bytes) -> Option<Vec<String>> {
        decode_reply(bytes)
    }
}

/// A server with a client port.
pub(crate) struct Node<S: SendMachine> {
    server: Server<S>,
    pub(crate) port: SocketAddr,
    disk: MemoryDisk,
}

impl<S: SendMachine<Query: Serialize + DeserializeOwned>> Node<S> {
    fn start(network: &Network, disk: MemoryDisk, machine: S) -> Self {
        let server = join(network, &disk, machine);
        let port = server.serve_clients(any_port()).unwrap();
        Self { server, port, disk }
    }

    pub(crate) fn lead(&self) -> Term {
        eventually("the leadership", || self.server.client().campaign().ok())
    }

    fn stop(self) -> MemoryDisk {
        kill(self.server);
        self.disk
    }
}

impl<C: Value> Node<Program<C>> {
    /// Checks that the program has decoded this value so many times, and nothing else.
    #[track_caller]
    fn has_seen(&self, value: &C, times: usize) {
        let seen = eventually("the state", || self.server.client().query(()).ok());
        assert_eq!(seen, vec![format!("{value:?}"); times]);
    }

    fn stop_after_snapshot(self) -> MemoryDisk {
        self.server.client().snapshot().unwrap();
        self.stop()
    }
}

pub(crate) fn any_port() -> ClientPort {
    ClientPort::new(([127, 0, 0, 1], 0).into())
}

/// Starts two voters, so that nothing is committed without both programs.
pub(crate) fn mixed<A, B>(first: A, second: B) -> (Network, Node<A>, Node<B>)
where
    A: SendMachine<Query: Serialize + DeserializeOwned>,
    B: SendMachine<Query: Serialize + DeserializeOwned>,
{
    let network = Network::new().unwrap();
    let disks = Network::init(&[NodeId(1), NodeId(2)]).unwrap();
    let first = Node::start(&network, disks[0].clone(), first);
    let second = Node::start(&network, disks[1].clone(), second);
    (network, first, second)
}

fn programs<A: Value, B: Value>() -> (Network, Node<Program<A>>, Node<Program<B>>) {
    mixed(Program::default(), Program::default())
}

/// Returns the options of a client that uses only this port.
pub(crate) fn only(port: SocketAddr) -> RemoteOptions {
    let mut options = RemoteOptions::new([port.to_string()]);
    (options.timeout, options.follows_members) = (WAIT, false);
    options
}

/// Sends a command from a client of the program that has its type.
fn send<C: Value>(port: SocketAddr, command: &C) -> Result<Vec<String>, RemoteError> {
    RemoteClient::<Program<C>>::new(only(port))?.propose(command)
}

#[track_caller]
pub(crate) fn is_refused<T: Debug>(result: Result<T, RemoteError>, cause: &str) {
    let has_cause = matches!(&result, Err(RemoteError::Refused(why)) if why.contains(cause));
    assert!(has_cause, "{result:?}");
}

/// Sends a command to each program as the leader and as the follower. The second program has to read it as `read`.
#[track_caller]
pub(crate) fn clients_work<A: Value, B: Value>(sent: &A, read: &B) -> (Network, [MemoryDisk; 2]) {
    let (network, first, second) = programs::<A, B>();
    let send_to_both = || [second.port, first.port].map(|port| send(port, sent).unwrap());
    second.lead();
    send_to_both();
    first.lead();
    send_to_both();
    first.has_seen(sent, 4);
    second.has_seen(read, 4);
    let disks = [first.stop_after_snapshot(), second.stop_after_snapshot()];
    (network, disks)
}

/// Checks that two programs read each other's commands and snapshots as these values.
#[track_caller]
pub(crate) fn compatible<A: Value, B: Value>(old: &A, new: &B) {
    clients_work(new, old);
    let (network, [of_old, of_new]) = clients_work(old, new);
    let upgraded = Node::start(&network, of_old, Program::<B>::default());
    let returned = Node::start(&network, of_new, Program::<A>::default());
    upgraded.lead();
    upgraded.has_seen(new, 1);
    returned.has_seen(old, 1);
}

/// Checks all that happens if a program with commands `R` meets one that it cannot read. The error has to name
/// `mistake`, and its advice has to work: a program that reads the command as `mended` loses nothing.
#[track_caller]
pub(crate) fn halts<R: Value>(written: &impl Value, mistake: &str, mended: &impl Value) {
    fn program<C>(_: &C) -> Program<C> {
        Program::default()
    }
    let (network, reader, writer) = mixed(Program::<R>::default(), program(written));
    reader.lead();
    is_refused(send(reader.port, written), "run the same version");

    eventually("an entry", || {
        let term = writer.lead();
        let result = writer
            .server
            .client()
            .propose_in_term(term, written.clone());
        let had_no_effect = result.is_err_and(|error| error.retry() == Retry::Safe);
        (!had_no_effect).then_some(())
    });
    let error = reader.server.wait().unwrap_err();
    let is_unknown = matches!(error, StopError::Halted(HaltReason::CommandUnknown { .. }));
    assert!(is_unknown && error.to_string().contains(mistake), "{error}");
    let reader = Node::start(&network, reader.disk, program(mended));
    reader.lead();
    reader.has_seen(mended, 1);
    writer.has_seen(written, 1);

    let disk = writer.stop_after_snapshot();
    let error = join(&network, &disk, Program::<R>::default()).wait();
    let is_unknown = matches!(
        error,
        Err(StopError::Halted(HaltReason::SnapshotUnknown { .. }))
    );
    assert!(is_unknown, "{error:?}");
    let writer = Node::start(&network, disk, program(mended));
    writer.lead();
    writer.has_seen(mended, 1);
}

/// Checks that a command of version 1 reaches no old program, and is accepted after the agreement.
#[track_caller]
pub(crate) fn waits_for_the_agreement<O: Value, N: Value>(command: &N, version_of: fn(&N) -> u32) {
    let upgraded = || Program {
        version_of: Some(version_of),
        ..Program::default()
    };
    let (network, old, new) = mixed(Program::<O>::default(), upgraded());
    new.lead();
    let (needed, agreed) = (1, 0);
    let too_early = RequestError::VersionNotAgreed { needed, agreed }.to_string();
    let error = send(new.port, command).unwrap_err().to_string();
    assert!(error.contains(&too_early), "{error}");
    let old = Node::start(&network, old.stop(), upgraded());
    new.lead();
    eventually("an agreement", || new.server.client().agree_version(1).ok());
    send(new.port, command).unwrap();
    old.has_seen(command, 1);
}

pub(crate) fn join<S: SendMachine>(network: &Network, disk: &MemoryDisk, machine: S) -> Server<S> {
    let server = network.start(network_options(), disk.clone(), machine);
    server.unwrap()
}
