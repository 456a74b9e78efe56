//! Clusters in which two programs have different types: the table of "Types that change" in `docs/upgrades.md`.

use std::fmt::Debug;
use std::net::SocketAddr;
use std::time::Duration;

use raft_core::replica::{
    Applied, Command, Described, Image, RequestError, Serde, Simple, SimpleMachine, StateMachine,
    decode_reply, encode_reply,
};
use raft_core::{Bytes, ClusterId, GroupId, HaltReason, NodeId, Term};
use raft_threaded::{
    ClientPort, Host, HostOptions, MemoryDisk, Network, RemoteClient, RemoteError, RemoteOptions,
    Retry, Server, StopError, init_host,
};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::support::{eventually, free_port};
use crate::types::{SendMachine, join};

const WAIT: Duration = Duration::from_secs(60);

macro_rules! data {
    ($($item:item)*) => { $(#[derive(Clone, Debug, Serialize, Deserialize)] $item)* };
}

data! {
    struct Key { key: u8 }
    struct Added { key: u8, #[serde(default, skip_serializing_if = "Option::is_none")] life: Option<u8> }
    struct AlwaysWritten { key: u8, #[serde(default)] life: Option<u8> }
    struct Required { key: u8, life: u8 }
    struct Defaulted { key: u8, #[serde(default)] life: u8 }
    struct Retired { key: u8, #[expect(dead_code, reason = "it is only printed")] #[serde(default, skip_serializing)] life: u8 }
    struct Reordered { life: u8, key: u8 }
    struct Renamed { #[serde(rename = "key")] name: u8 }
    struct Aliased { #[serde(alias = "key")] name: u8 }
    struct Name { name: u8 }
    struct Flat<T> { id: u8, #[serde(flatten)] rest: T }
    #[serde(tag = "type")] enum Tagged<T> { Set(T) }
    #[serde(untagged)] enum Untagged<T> { Number(u8), Other(T) }
    enum Two { Add(u8), Sub(u8) }
    enum Inserted { Mul(u8), Sub(u8), Add(u8) }
    enum Appended { Add(u8), Sub(u8), Mul(u8) }
    enum Plus { #[serde(rename = "Add")] Plus(u8), Sub(u8) }
}

const KEY: Key = Key { key: 7 };
const UNSET: Added = Added { key: 7, life: None };
const SET: Added = Added {
    key: 7,
    life: Some(3),
};
const REQUIRED: Required = Required { key: 7, life: 3 };

/// A command that is also an image.
trait Value: Command + Image + Clone + Debug {}
impl<C: Command + Image + Clone + Debug> Value for C {}

/// A program whose state is its last command. It answers with all commands and images that it has decoded, as text.
struct Program<C> {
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
struct Node<S: SendMachine> {
    server: Server<S>,
    port: SocketAddr,
    disk: MemoryDisk,
}

impl<S: SendMachine<Query: Serialize + DeserializeOwned>> Node<S> {
    fn start(network: &Network, disk: MemoryDisk, machine: S) -> Self {
        let server = join(network, &disk, machine);
        let port = server.serve_clients(any_port()).unwrap();
        Self { server, port, disk }
    }

    fn lead(&self) -> Term {
        eventually("the leadership", || self.server.client().campaign().ok())
    }

    fn stop(self) -> MemoryDisk {
        self.server.shutdown().unwrap();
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

fn any_port() -> ClientPort {
    ClientPort::new(([127, 0, 0, 1], 0).into())
}

/// Starts two voters, so that nothing is committed without both programs.
fn mixed<A, B>(first: A, second: B) -> (Network, Node<A>, Node<B>)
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
fn only(port: SocketAddr) -> RemoteOptions {
    let mut options = RemoteOptions::new([port.to_string()]);
    (options.timeout, options.follows_members) = (WAIT, false);
    options
}

/// Sends a command from a client of the program that has its type.
fn send<C: Value>(port: SocketAddr, command: &C) -> Result<Vec<String>, RemoteError> {
    RemoteClient::<Program<C>>::new(only(port))?.propose(command)
}

#[track_caller]
fn is_refused<T: Debug>(result: Result<T, RemoteError>, cause: &str) {
    let has_cause = matches!(&result, Err(RemoteError::Refused(why)) if why.contains(cause));
    assert!(has_cause, "{result:?}");
}

/// Sends a command to each program as the leader and as the follower. The second program has to read it as `read`.
#[track_caller]
fn clients_work<A: Value, B: Value>(sent: &A, read: &B) -> (Network, [MemoryDisk; 2]) {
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
fn compatible<A: Value, B: Value>(old: &A, new: &B) {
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
fn halts<R: Value>(written: &impl Value, mistake: &str, mended: &impl Value) {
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
fn waits_for_the_agreement<O: Value, N: Value>(command: &N, version_of: fn(&N) -> u32) {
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

/// Regression: an upgraded server encoded the command of an old client again, with its own new field or name. All old
/// nodes halted at it.
#[test]
fn an_upgraded_server_replicates_the_bytes_of_an_old_client() {
    let unset = AlwaysWritten { key: 7, life: None };
    clients_work(&Described(KEY), &Described(unset));
    clients_work(&Described(KEY), &Described(Aliased { name: 7 }));
}

/// Regression: an upgraded server left out a field that it no longer writes, and old nodes needed it.
#[test]
fn an_upgraded_server_keeps_a_field_that_it_does_not_write() {
    let retired = Retired { key: 7, life: 3 };
    clients_work(&Described(REQUIRED), &Described(retired));
}

#[test]
fn an_upgraded_host_replicates_the_bytes_of_an_old_client() {
    fn start<C: Value>(
        folder: &std::path::Path,
        peers: &[(NodeId, String)],
        place: usize,
    ) -> Host<Program<C>> {
        let (node, address) = &peers[place];
        let data = folder.join(format!("host-{node}"));
        init_host(*node, ClusterId(7), &data).unwrap();
        let mut options = HostOptions::new(&data, address.parse().unwrap(), peers.to_vec());
        options.log.segment_bytes = 1 << 20;
        Host::start(options, |_| Some(Program::default())).unwrap()
    }
    let (folder, group) = (tempfile::tempdir().unwrap(), GroupId(1));
    let peers = [1, 2].map(|id| (NodeId(id), format!("127.0.0.1:{}", free_port())));
    let new = start::<Described<AlwaysWritten>>(folder.path(), &peers, 0);
    let old = start::<Described<Key>>(folder.path(), &peers, 1);
    new.create(group, &[NodeId(1), NodeId(2)]).unwrap();
    let mut options = only(new.serve_clients(any_port()).unwrap());
    options.group = Some(group);
    let remote = RemoteClient::<Program<Described<Key>>>::new(options).unwrap();
    let (new, old) = (new.client(group).unwrap(), old.client(group).unwrap());
    eventually("a new leader", || new.campaign().ok());
    remote.propose(&Described(KEY)).unwrap();
    eventually("an old leader", || old.campaign().ok());
    remote.propose(&Described(KEY)).unwrap();
    let seen = eventually("the state", || old.query(()).ok());
    assert_eq!(seen, vec![format!("{:?}", Described(KEY)); 2]);
}

#[test]
fn neither_wrapper_reads_the_commands_of_the_other() {
    halts::<Serde<Key>>(&Described(KEY), "`version_of`", &Described(KEY));
    halts::<Described<Key>>(&Serde(KEY), "removed", &Serde(KEY));
}

#[test]
fn described_types_with_attributes_of_serde_can_grow() {
    fn wrapped<T: Clone>(rest: T) -> Described<(Tagged<T>, Untagged<T>, Flat<T>)> {
        let (tagged, untagged) = (Tagged::Set(rest.clone()), Untagged::Other(rest.clone()));
        Described((tagged, untagged, Flat { id: 1, rest }))
    }
    compatible(&wrapped(KEY), &wrapped(UNSET));
}

#[test]
fn described_fields_and_variants_may_move() {
    let new = (Reordered { life: 3, key: 7 }, Inserted::Add(1));
    compatible(&Described((REQUIRED, Two::Add(1))), &Described(new));
}

#[test]
fn compact_fields_and_variants_that_move_change_their_meaning() {
    let misread = (Reordered { life: 7, key: 3 }, Inserted::Mul(1));
    compatible(&Serde((REQUIRED, Two::Add(1))), &Serde(misread));
}

#[test]
fn a_new_variant_waits_for_the_agreement() {
    waits_for_the_agreement::<Described<Two>, _>(&Described(Inserted::Mul(2)), |command| {
        matches!(command.0, Inserted::Mul(_)).into()
    });
    compatible(&Serde(Two::Sub(1)), &Serde(Appended::Sub(1)));
    waits_for_the_agreement::<Serde<Two>, _>(&Serde(Appended::Mul(2)), |command| {
        matches!(command.0, Appended::Mul(_)).into()
    });
}

#[test]
fn an_unknown_variant_or_a_longer_tuple_halts_a_node() {
    let (described, compact) = (Described(Inserted::Mul(2)), Serde(Appended::Mul(2)));
    halts::<Described<Two>>(&described, "`version_of`", &described);
    halts::<Serde<Two>>(&compact, "`version_of`", &compact);
    let longer = Described((1_u8, 2_u8, 3_u8));
    halts::<Described<(u8, u8)>>(&longer, "`version_of`", &longer);
}

#[test]
fn a_new_field_is_omitted_until_the_agreement() {
    compatible(&Described(KEY), &Described(UNSET));
    waits_for_the_agreement::<Described<Key>, _>(&Described(SET), |command| {
        command.0.life.is_some().into()
    });
}

/// Regression: the error advised only `#[serde(default)]`, which does not help an old node.
#[test]
fn a_new_field_without_its_attributes_halts_a_node_that_names_them() {
    let unset = Described(AlwaysWritten { key: 7, life: None });
    halts::<Described<Key>>(&unset, "`skip_serializing_if`", &unset);
    let mended = Described(Defaulted { key: 7, life: 0 });
    halts::<Described<Required>>(&Described(KEY), "`#[serde(default)]`", &mended);
}

#[test]
fn a_compact_type_can_neither_get_nor_lose_a_field() {
    halts::<Serde<Key>>(&Serde(REQUIRED), "removed", &Serde(REQUIRED));
    halts::<Serde<Defaulted>>(&Serde(KEY), "`version_of`", &Serde(KEY));
}

#[test]
fn a_renamed_field_or_variant_keeps_its_name_in_the_data() {
    let new = (Renamed { name: 7 }, Plus::Plus(1));
    compatible(&Described((KEY, Two::Add(1))), &Described(new));
    let new = (Name { name: 7 }, Plus::Plus(1));
    compatible(&Serde((KEY, Two::Add(1))), &Serde(new));
}

#[test]
fn an_alias_does_not_help_old_nodes() {
    let aliased = Described(Aliased { name: 7 });
    halts::<Described<Key>>(&aliased, "renamed", &aliased);
}

#[test]
fn a_field_is_removed_in_two_releases() {
    let defaulted = |life| Described(Defaulted { key: 7, life });
    let retired = Described(Retired { key: 7, life: 0 });
    compatible(&Described(REQUIRED), &defaulted(3));
    compatible(&defaulted(0), &retired);
    halts::<Described<Required>>(&retired, "`#[serde(default)]`", &defaulted(0));
}

#[test]
fn an_unknown_field_is_an_error_in_a_query_and_ignored_in_a_reply() {
    /// Answers every query with its value.
    struct Constant<T>(T);

    impl<T: Serialize + DeserializeOwned + Clone> SimpleMachine for Constant<T> {
        type Command = ();
        type Query = T;
        type Reply = T;
        type Image = ();

        fn apply(&mut self, _: Applied<()>) -> T {
            self.0.clone()
        }
        fn query(&self, _: &T) -> T {
            self.0.clone()
        }
        fn image(&self) {}
        fn restore(&mut self, (): ()) {}
    }
    let (_network, old, new) = mixed(Simple(Constant(KEY)), Simple(Constant(SET)));
    new.lead();
    let client = RemoteClient::<Simple<Constant<Key>>>::new(only(new.port)).unwrap();
    assert_eq!(client.query(&Described(KEY)).unwrap().key, 7);
    assert_eq!(client.propose(&Described(())).unwrap().key, 7);
    let client = RemoteClient::<Simple<Constant<Added>>>::new(only(old.port)).unwrap();
    is_refused(client.query(&Described(SET)), "run the same version");
    assert_eq!(client.query(&Described(UNSET)).unwrap().life, None);
}
