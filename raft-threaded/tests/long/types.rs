//! States and commands of serde types: images that cannot be read back, programs with other types, and migrations.
//!
//! `server/upgrades.rs` and the core's `replica/encodings.rs` have the short tests.

use std::marker::PhantomData;
use std::path::Path;
use std::time::Duration;

use raft_core::replica::{
    Applied, Described, Migrating, RequestError, Serde, Simple, SimpleMachine, StateMachine,
};
use raft_core::{Bytes, EntryId, HaltReason, NodeId};
use raft_threaded::{
    ClientError, ClientPort, InitialMember, Network, RemoteClient, RemoteError, RemoteOptions,
    Server, StopError, init, restore_backup,
};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::mixed::join;
use crate::support::{SendMachine, eventually, free_port, server_options};

const WAIT: Duration = Duration::from_secs(60);

#[derive(Clone, Serialize, Deserialize)]
enum Old {
    Add(u64),
    Sub(u64),
}

#[derive(Clone, Serialize, Deserialize)]
enum New {
    Add(u64),
    Mul(u64),
    Sub(u64),
}

impl From<Old> for New {
    fn from(old: Old) -> Self {
        match old {
            Old::Add(number) => Self::Add(number),
            Old::Sub(number) => Self::Sub(number),
        }
    }
}

impl New {
    const fn of(self, sum: u64) -> u64 {
        match self {
            Self::Add(number) => sum + number,
            Self::Mul(number) => sum * number,
            Self::Sub(number) => sum - number,
        }
    }
}

/// Has only the four required methods.
struct Sum<C>(u64, PhantomData<C>);

const fn sum<C>() -> Simple<Sum<C>> {
    Simple(Sum(10, PhantomData))
}

impl<C: Into<New> + Serialize + DeserializeOwned> SimpleMachine for Sum<C> {
    type Command = C;
    type Query = u64;
    type Reply = u64;
    type Image = u64;

    fn apply(&mut self, entry: Applied<C>) -> u64 {
        self.0 = entry.command.into().of(self.0);
        self.0
    }
    fn query(&self, more: &u64) -> u64 {
        self.0 + more
    }
    fn image(&self) -> u64 {
        self.0
    }
    fn restore(&mut self, image: u64) {
        self.0 = image;
    }
}

/// A program on `Serde`. Its image is `I`.
struct Compact<I>(u64, PhantomData<I>);

const fn compact<I>() -> Compact<I> {
    Compact(10, PhantomData)
}

impl<I> StateMachine for Compact<I>
where
    I: From<u64> + Into<u64> + Serialize + DeserializeOwned + Send + 'static,
{
    type Command = Serde<Old>;
    type Query = ();
    type Reply = u64;
    type Image = Serde<I>;

    fn apply(&mut self, entry: Applied<Serde<Old>>) -> u64 {
        self.0 = New::from(entry.command.0).of(self.0);
        self.0
    }
    fn query(&self, (): &()) -> u64 {
        self.0
    }
    fn image(&self) -> Serde<I> {
        Serde(self.0.into())
    }
    fn restore(&mut self, image: Serde<I>) {
        self.0 = image.0.into();
    }
    fn encode_reply(_: &u64) -> Option<Bytes> {
        None
    }
    fn decode_reply(_: &Bytes) -> Option<u64> {
        None
    }
}

/// An image that `Serde` cannot read back.
#[derive(Clone, Serialize, Deserialize)]
struct Skipping {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    note: Option<String>,
    sum: u64,
}

impl From<u64> for Skipping {
    fn from(sum: u64) -> Self {
        Self { note: None, sum }
    }
}

impl From<Skipping> for u64 {
    fn from(image: Skipping) -> Self {
        image.sum
    }
}

/// The program between `Compact<u64>` and `Sum<New>`.
struct Between {
    sum: u64,
    is_agreed: bool,
}

impl StateMachine for Between {
    type Command = Serde<Migrating<Old, New>>;
    type Query = ();
    type Reply = u64;
    type Image = Serde<Migrating<u64>>;

    fn commands_version(&self) -> u32 {
        1
    }
    fn version_of(&self, command: &Self::Command) -> u32 {
        matches!(command.0, Migrating::New(_)).into()
    }
    fn version_agreed(&mut self, _: EntryId, version: u32) {
        self.is_agreed = version >= 1;
    }
    fn apply(&mut self, entry: Applied<Self::Command>) -> u64 {
        self.sum = match entry.command.0 {
            Migrating::Old(old) => New::from(old).of(self.sum),
            Migrating::New(Described(new)) => new.of(self.sum),
        };
        self.sum
    }
    fn query(&self, (): &()) -> u64 {
        self.sum
    }
    fn image(&self) -> Self::Image {
        Serde(match self.is_agreed {
            true => Migrating::New(Described(self.sum)),
            false => Migrating::Old(self.sum),
        })
    }
    fn restore(&mut self, image: Self::Image) {
        let (Migrating::Old(sum) | Migrating::New(Described(sum))) = image.0;
        self.sum = sum;
    }

    fn encode_reply(_: &u64) -> Option<Bytes> {
        None
    }

    fn decode_reply(_: &Bytes) -> Option<u64> {
        None
    }
}

/// `Sum<New>` in a cluster that has agreed on version 1.
struct After(Sum<New>);

impl SimpleMachine for After {
    type Command = New;
    type Query = u64;
    type Reply = u64;
    type Image = u64;

    fn commands_version(&self) -> u32 {
        1
    }
    fn apply(&mut self, entry: Applied<New>) -> u64 {
        self.0.apply(entry)
    }
    fn query(&self, more: &u64) -> u64 {
        self.0.query(more)
    }
    fn image(&self) -> u64 {
        self.0.image()
    }
    fn restore(&mut self, image: u64) {
        self.0.restore(image);
    }
}

fn seat(data: &Path) -> InitialMember {
    let (node, data) = (NodeId(1), data.to_path_buf());
    let address = format!("127.0.0.1:{}", free_port());
    InitialMember {
        node,
        data,
        address,
    }
}

fn alone(folder: &Path) -> InitialMember {
    let seat = seat(&folder.join("node"));
    init(std::slice::from_ref(&seat)).unwrap();
    seat
}

fn start<S: SendMachine>(seat: &InitialMember, machine: S) -> Server<S> {
    let mut options = server_options(&seat.data, seat.address.parse().unwrap());
    options.log.segment_bytes = 1 << 20;
    Server::start(options, machine).unwrap()
}

fn run<S: SendMachine<Command: Clone>>(server: &Server<S>, command: S::Command) -> S::Reply {
    server.client().with_timeout(WAIT).propose(command).unwrap()
}

#[track_caller]
fn halts_at_an_intact_snapshot<S: SendMachine>(server: Server<S>) {
    let error = server.wait().unwrap_err();
    let is_unknown = matches!(error, StopError::Halted(HaltReason::SnapshotUnknown { .. }));
    assert!(
        is_unknown && !error.to_string().contains("damaged"),
        "{error}"
    );
}

/// Regression: the image became a snapshot and a backup, the log was compacted, and no node started again.
#[test]
fn an_unreadable_image_becomes_neither_a_snapshot_nor_a_backup() {
    let folder = tempfile::tempdir().unwrap();
    let (seat, backup) = (alone(folder.path()), folder.path().join("backup"));
    let server = start(&seat, compact::<Skipping>());
    assert_eq!(run(&server, Serde(Old::Add(1))), 11);
    let causes = [
        server.client().snapshot().unwrap_err().to_string(),
        server.client().backup(&backup).unwrap_err().to_string(),
        eventually("the cause", || server.status().unwrap().snapshot_failure),
    ];
    for cause in causes {
        assert!(
            cause.contains("cannot be read back") && cause.contains("Skipping"),
            "{cause}"
        );
    }
    assert!(!backup.exists());
    assert_eq!(run(&server, Serde(Old::Add(1))), 12);
    server.shutdown().unwrap();
    assert_eq!(run(&start(&seat, compact::<u64>()), Serde(Old::Add(1))), 13);
}

/// Regression: the operator was told that the file was damaged, and to replace the node.
#[test]
fn an_image_of_other_types_is_kept_at_a_start_and_after_a_restore() {
    let folder = tempfile::tempdir().unwrap();
    let (original, backup) = (alone(folder.path()), folder.path().join("backup"));
    let server = start(&original, compact::<u64>());
    run(&server, Serde(Old::Add(1)));
    server.client().backup(&backup).unwrap();
    server.shutdown().unwrap();
    let restored = seat(&folder.path().join("restored"));
    restore_backup(&backup, (restored.node, &restored.address), &restored.data).unwrap();
    for seat in [original, restored] {
        halts_at_an_intact_snapshot(start(&seat, sum::<Old>()));
        assert_eq!(run(&start(&seat, compact::<u64>()), Serde(Old::Add(1))), 12);
    }
}

#[test]
fn an_image_of_other_types_from_a_peer_is_kept() {
    let network = Network::new().unwrap();
    let first = join(
        &network,
        &Network::init(&[NodeId(1)]).unwrap()[0],
        compact::<u64>(),
    );
    run(&first, Serde(Old::Add(1)));
    first.client().snapshot().unwrap();
    let (node, part) = (NodeId(2), raft_threaded::MemberRole::Learner);
    let disk = Network::init_joiner(node).unwrap();
    let second = join(&network, &disk, sum::<Old>());
    let address = Network::address(node);
    let joiners = vec![raft_threaded::Joiner {
        node,
        address,
        part,
    }];
    let _attaching = first.client().to_async().attach(joiners);
    halts_at_an_intact_snapshot(second);
    let second = join(&network, &disk, compact::<u64>());

    assert_eq!(
        eventually("the state", || second.client().query(()).ok()),
        11
    );
}

/// Regression: remote commands took effect and then failed without `encode_reply`. A client or a program with one more
/// variant ran other commands than were meant.
#[test]
fn a_simple_machine_serves_remote_clients_and_never_misreads_a_variant() {
    let folder = tempfile::tempdir().unwrap();
    let seat = alone(folder.path());
    let server = start(&seat, sum::<Old>());
    let port = ClientPort::new(([127, 0, 0, 1], 0).into());
    let options = RemoteOptions::new([server.serve_clients(port).unwrap().to_string()]);
    let client = RemoteClient::<Simple<Sum<New>>>::new(options);
    let client = client.unwrap().with_timeout(WAIT);
    let unknown = client.propose(&Described(New::Mul(3)));
    assert!(
        matches!(unknown, Err(RemoteError::Refused(_))),
        "{unknown:?}"
    );
    assert_eq!(client.propose(&Described(New::Sub(3))).unwrap(), 7);
    assert_eq!(client.query(&Described(100)).unwrap(), 107);
    drop(client);
    server.shutdown().unwrap();
    assert_eq!(run(&start(&seat, sum::<New>()), Described(New::Mul(2))), 14);
}

#[test]
fn a_cluster_moves_from_serde_to_described_and_can_return_until_it_agrees() {
    let network = Network::new().unwrap();
    let disk = &Network::init(&[NodeId(1)]).unwrap()[0];
    let between = || {
        join(
            &network,
            disk,
            Between {
                sum: 10,
                is_agreed: false,
            },
        )
    };
    let double = || Serde(Migrating::New(Described(New::Mul(2))));
    let server = join(&network, disk, compact::<u64>());
    run(&server, Serde(Old::Add(3)));
    server.client().snapshot().unwrap();
    run(&server, Serde(Old::Sub(1)));
    server.shutdown().unwrap();

    let server = between();
    assert_eq!(run(&server, Serde(Migrating::Old(Old::Add(1)))), 13);
    let refusal = RequestError::VersionNotAgreed {
        needed: 1,
        agreed: 0,
    };
    assert_eq!(
        server.client().propose(double()),
        Err(ClientError::Request(refusal))
    );
    server.client().snapshot().unwrap();
    run(&server, Serde(Migrating::Old(Old::Sub(2))));
    server.shutdown().unwrap();

    let server = join(&network, disk, compact::<u64>());
    assert_eq!(run(&server, Serde(Old::Add(1))), 12);
    server.shutdown().unwrap();

    let server = between();
    eventually("an agreement", || server.client().agree_version(1).ok());
    server.client().snapshot().unwrap();
    assert_eq!(run(&server, double()), 24);
    server.shutdown().unwrap();

    let server = join(&network, disk, Simple(After(sum().0)));
    assert_eq!(run(&server, Described(New::Add(1))), 25);
}
