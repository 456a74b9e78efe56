//! The program's code panics, fails, hangs or blocks: the table of `docs/failures.md`.

use std::fmt::Display;
use std::path::Path;
use std::sync::{Arc, Condvar, Mutex, mpsc};
use std::thread;
use std::time::Duration;

use raft_core::replica::{
    Applied, ClientSession, Command, CommandError, Durable, Image, ImageError, Serde, Sink, Source,
    StateMachine, decode_reply, encode_reply,
};
use raft_core::{Bytes, EntryId, NodeId, Span};
use raft_threaded::{
    Client, ClientError, ClientPort, InitialMember, Network, NetworkOptions, RemoteClient,
    RemoteOptions, Retry, Server, ServerOptions, StopError, init,
};

use self::Effect::{Refused, Stops};
use crate::support::{Counter, add, eventually, free_port};

const PATIENCE: Duration = Duration::from_secs(60);

#[derive(Clone, Copy, Debug, PartialEq)]
enum Fault {
    Panic,
    Error,
    Hang,
}

/// Makes one method of one node fail. Values refer to it by its number, because some methods have no `self`.
#[derive(Default)]
struct Trap {
    /// The method with its fault, and whether it was called.
    state: Mutex<(Option<(&'static str, Fault)>, bool)>,
    changed: Condvar,
}

static TRAPS: Mutex<Vec<Arc<Trap>>> = Mutex::new(Vec::new());

fn new_trap() -> usize {
    let mut traps = TRAPS.lock().unwrap();
    traps.push(Arc::default());
    traps.len() - 1
}

fn trap(number: usize) -> Arc<Trap> {
    Arc::clone(&TRAPS.lock().unwrap()[number])
}

impl Trap {
    fn set(&self, fault: Option<(&'static str, Fault)>) {
        self.state.lock().unwrap().0 = fault;
        self.changed.notify_all();
    }

    fn is_reached(&self) -> bool {
        self.state.lock().unwrap().1
    }
}

/// Panics or hangs if the method is to. Returns whether it is to report an error.
fn fails(number: usize, method: &str) -> bool {
    let trap = trap(number);
    let mut state = trap.state.lock().unwrap();
    let Some((_, fault)) = state.0.filter(|(set, _)| *set == method) else {
        return false;
    };
    state.1 = true;
    let hangs = |state: &mut (Option<_>, _)| fault == Fault::Hang && state.0.is_some();
    drop(trap.changed.wait_while(state, hangs));
    assert!(fault != Fault::Panic, "broken");
    fault == Fault::Error
}

/// A command, reply or image: a trap and a count.
#[derive(Clone, Copy, Debug)]
struct Value(usize, u64);

impl Command for Value {
    fn encode(&self) -> Bytes {
        fails(self.0, "Command::encode");
        Serde((self.0, self.1)).encode()
    }

    fn is_readable(&self, _: &Bytes) -> bool {
        !fails(self.0, "Command::is_readable")
    }

    fn decode(bytes: &Bytes) -> Result<Self, CommandError> {
        let Serde((trap, count)) = Serde::decode(bytes)?;
        if fails(trap, "Command::decode") {
            return Err(CommandError("broken".into()));
        }
        Ok(Self(trap, count))
    }
}

impl Image for Value {
    fn write(&self, sink: &mut dyn Sink) -> Result<(), ImageError> {
        Serde((self.0, self.1)).write(sink)?;
        if fails(self.0, "Image::write") {
            return Err(ImageError::Malformed("broken".into()));
        }
        Ok(())
    }

    fn read(source: &mut dyn Source) -> Result<Self, ImageError> {
        let Serde((trap, count)) = Serde::read(source)?;
        if fails(trap, "Image::read") {
            return Err(ImageError::Malformed("broken".into()));
        }
        Ok(Self(trap, count))
    }
}

#[derive(Default)]
struct Machine {
    trap: usize,
    count: u64,
    needs_time: bool,
    error: Mutex<Option<String>>,
}

impl Machine {
    fn new(trap: usize) -> Self {
        Self {
            trap,
            ..Self::default()
        }
    }

    fn enter(&self, method: &str) {
        if fails(self.trap, &format!("StateMachine::{method}")) {
            *self.error.lock().unwrap() = Some("broken".into());
        }
    }

    fn value(&self) -> Value {
        Value(self.trap, self.count)
    }
}

impl StateMachine for Machine {
    type Command = Value;
    type Query = ();
    type Reply = Value;
    type Image = Value;

    fn apply(&mut self, entry: Applied<Value>) -> Value {
        self.enter("apply");
        (self.count, self.needs_time) = (self.count + entry.command.1, true);
        self.value()
    }

    fn apply_encoded(&mut self, _: EntryId, _: &[u8]) -> Option<Value> {
        self.enter("apply_encoded");
        None
    }

    fn prepare<'a>(&self, _: impl Iterator<Item = &'a [u8]>) {
        self.enter("prepare");
    }

    fn knows(&self, _: &Value) -> bool {
        self.enter("knows");
        true
    }

    fn commands_version(&self) -> u32 {
        self.enter("commands_version");
        1
    }

    fn version_of(&self, _: &Value) -> u32 {
        self.enter("version_of");
        0
    }

    fn version_agreed(&mut self, _: EntryId, _: u32) {
        self.enter("version_agreed");
    }

    fn query(&self, (): &()) -> Value {
        self.enter("query");
        self.value()
    }

    fn next_deadline(&self) -> Option<Span> {
        self.enter("next_deadline");
        self.needs_time.then_some(Span(0))
    }

    fn elapsed(&mut self, _: EntryId, _: Span) {
        self.enter("elapsed");
        self.needs_time = false;
    }

    fn encode_reply(reply: &Value) -> Option<Bytes> {
        let fails = fails(reply.0, "StateMachine::encode_reply");
        (!fails).then(|| encode_reply(&(reply.0, reply.1)))
    }

    fn decode_reply(bytes: &Bytes) -> Option<Value> {
        let (trap, count) = decode_reply(bytes)?;
        (!fails(trap, "StateMachine::decode_reply")).then_some(Value(trap, count))
    }

    fn image(&self) -> Value {
        self.enter("image");
        self.value()
    }

    fn canonical_image(&self) -> Option<u32> {
        self.enter("canonical_image");
        None
    }

    fn restore(&mut self, image: Value) {
        self.enter("restore");
        self.count = image.1;
    }

    /// A store that is empty at each start.
    fn durable(&self) -> Option<Durable> {
        self.enter("durable");
        Some(Durable::default())
    }

    fn settle(&mut self, _: &Durable) {
        assert_eq!(
            *self.error.lock().unwrap(),
            None,
            "a failed state is settled"
        );
        self.enter("settle");
    }

    fn fatal_error(&self) -> Option<String> {
        self.enter("fatal_error");
        self.error.lock().unwrap().clone()
    }
}

/// The request that makes the node call the method.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Cause {
    Command,
    Plain,
    Query,
    StaleQuery,
    RemoteCommand,
    RemoteQuery,
    Snapshot,
    Agreement,
    Time,
    Start,
}

#[derive(Clone, Copy, Debug)]
enum Effect {
    /// The request fails with this text, and the node goes on.
    Refused(&'static str),
    /// The node stops with this text.
    Stops(&'static str),
}

const REFUSED: Effect = Refused("` panicked: broken");
const AT_ENTRY: Effect = Stops("` panicked at entry ");
const AT_START: Effect = Stops("` panicked: broken");
const REPORTED: Option<Effect> = Some(Stops("` reported an error"));

/// The method, the cause of its call, the effect of a panic, and that of an error if it can report one.
type Row = (&'static str, Cause, Effect, Option<Effect>);

#[rustfmt::skip]
const TABLE: [Row; 25] = [
    ("StateMachine::query", Cause::Query, REFUSED, REPORTED),
    ("StateMachine::query", Cause::StaleQuery, REFUSED, REPORTED),
    ("StateMachine::query", Cause::RemoteQuery, REFUSED, None),
    ("StateMachine::knows", Cause::Command, REFUSED, REPORTED),
    ("StateMachine::version_of", Cause::Command, REFUSED, REPORTED),
    ("Command::encode", Cause::Command, REFUSED, None),
    ("Command::is_readable", Cause::Command, REFUSED, Some(Refused("cannot be read back"))),
    ("Command::decode", Cause::RemoteCommand, REFUSED, Some(Refused("broken"))),
    ("StateMachine::encode_reply", Cause::RemoteQuery, REFUSED, Some(Refused("encode_reply"))),
    ("StateMachine::decode_reply", Cause::RemoteQuery, REFUSED, Some(Refused("cannot read the reply"))),
    ("StateMachine::image", Cause::Snapshot, Refused("` panicked at entry "), REPORTED),
    ("Image::write", Cause::Snapshot, REFUSED, Some(Refused("snapshot"))),
    ("StateMachine::apply", Cause::Command, AT_ENTRY, REPORTED),
    ("StateMachine::apply_encoded", Cause::Plain, AT_ENTRY, REPORTED),
    ("StateMachine::prepare", Cause::Command, AT_ENTRY, REPORTED),
    ("StateMachine::encode_reply", Cause::Command, AT_ENTRY, None),
    ("StateMachine::settle", Cause::Command, AT_ENTRY, REPORTED),
    ("StateMachine::fatal_error", Cause::Command, AT_ENTRY, None),
    ("StateMachine::version_agreed", Cause::Agreement, AT_ENTRY, REPORTED),
    ("StateMachine::next_deadline", Cause::Time, AT_ENTRY, REPORTED),
    ("StateMachine::elapsed", Cause::Time, AT_ENTRY, REPORTED),
    ("StateMachine::restore", Cause::Start, AT_ENTRY, REPORTED),
    ("Image::read", Cause::Start, AT_ENTRY, Some(Stops(""))),
    ("StateMachine::durable", Cause::Start, AT_START, REPORTED),
    ("StateMachine::commands_version", Cause::Start, AT_START, REPORTED),
];

fn seats(folder: &Path, nodes: u64) -> Vec<InitialMember> {
    let seat = |node| InitialMember {
        node: NodeId(node),
        data: folder.join(node.to_string()),
        address: format!("127.0.0.1:{}", free_port()),
    };
    let seats: Vec<InitialMember> = (1..=nodes).map(seat).collect();
    init(&seats).unwrap();
    seats
}

fn start(seat: &InitialMember, trap: usize) -> Result<Server<Machine>, String> {
    let mut options = ServerOptions::new(&seat.data, seat.address.parse().unwrap());
    options.log.segment_bytes = 64 << 10;
    Server::start(options, Machine::new(trap)).map_err(|error| error.to_string())
}

/// Runs a new cluster with a hold until it has begun, so that version 1 still needs an agreement.
fn found_with_version_0(seats: &[InitialMember]) {
    let start = |seat: &InitialMember| {
        let mut options = ServerOptions::new(&seat.data, seat.address.parse().unwrap());
        options.log.segment_bytes = 64 << 10;
        options.node.holds_versions = true;
        Server::start(options, Machine::new(new_trap())).unwrap()
    };
    let servers: Vec<_> = seats.iter().map(start).collect();
    assert_eq!(count(&servers[0]), 0);
}

fn remote<S>(server: &Server<S>) -> RemoteClient<S>
where
    S: StateMachine<Command: Send, Query = (), Reply: Send> + Send + 'static,
{
    let port = ClientPort::new(([127, 0, 0, 1], 0).into());
    let port = server.serve_clients(port).unwrap().to_string();
    let client = RemoteClient::new(RemoteOptions::new([port])).unwrap();
    client.with_timeout(PATIENCE)
}

fn text<T>(result: Result<T, impl Display>) -> Result<(), String> {
    result.map(drop).map_err(|error| error.to_string())
}

/// Makes requests until one has reached the trap, and returns its result.
fn provoke(server: &Server<Machine>, cause: Cause, number: usize) -> Result<(), String> {
    let (client, command) = (server.client(), Value(number, 0));
    let remote = remote(server);
    eventually("a call of the method", || {
        let result = match cause {
            Cause::Command | Cause::Time => text(client.with_timeout(PATIENCE).propose(command)),
            Cause::Plain => text(client.without_retries().propose(command)),
            Cause::Query | Cause::Start => text(client.with_timeout(PATIENCE).query(())),
            Cause::StaleQuery => text(client.query_stale(())),
            Cause::RemoteCommand => text(remote.propose(&command)),
            Cause::RemoteQuery => text(remote.query(&())),
            Cause::Snapshot => text(client.snapshot()),
            Cause::Agreement => text(client.agree_version(1)),
        };
        trap(number).is_reached().then_some(result)
    })
}

fn count(server: &Server<Machine>) -> u64 {
    server.client().with_timeout(PATIENCE).query(()).unwrap().1
}

/// Lets a method of a follower fail. The other nodes go on, and the follower recovers with all data.
fn check(method: &'static str, cause: Cause, fault: Fault, effect: Option<Effect>) {
    let folder = tempfile::tempdir().unwrap();
    let seats = seats(folder.path(), 3);
    if cause == Cause::Agreement {
        found_with_version_0(&seats);
    }
    let traps = [(); 3].map(|()| new_trap());
    let servers = (0..3).map(|at| start(&seats[at], traps[at]).unwrap());
    let mut servers: Vec<_> = servers.collect();
    let leads = |server: &Server<Machine>| server.status().unwrap().is_leader();
    let at = (eventually("a leader", || servers.iter().position(leads)) + 1) % 3;
    let (server, seat, number) = (servers.remove(at), &seats[at], traps[at]);
    let others = servers[0].client().with_timeout(PATIENCE);
    let one = Value(new_trap(), 1);
    others.propose(one).unwrap();
    // A node that lags could fetch an image with the trap.
    for server in servers.iter().chain([&server]) {
        assert_eq!(count(server), 1);
    }
    let running = if cause == Cause::Start {
        server.client().snapshot().unwrap();
        server.shutdown().unwrap();
        None
    } else {
        Some(server)
    };
    trap(number).set(Some((method, fault)));
    let (server, result) = thread::scope(|scope| {
        let caller = scope.spawn(|| {
            let server = running.map_or_else(|| start(seat, number), Ok);
            let result = server.as_ref().map_err(String::clone);
            let result = result.and_then(|server| provoke(server, cause, number));
            (server, result)
        });
        if fault == Fault::Hang {
            eventually("the call", || trap(number).is_reached().then_some(()));
            let reply = others.propose(one);
            trap(number).set(None);
            reply.unwrap();
        }
        caller.join().unwrap()
    });
    let named = |said: &str, expected: &str| {
        assert!(
            said.contains(expected) && !said.contains("please report"),
            "{said}"
        );
        let is_named = said.contains(method) && said.contains("broken");
        assert!(is_named || fault != Fault::Panic, "{said}");
    };
    trap(number).set(None);
    let server = match effect {
        None => server.unwrap(),
        Some(Refused(expected)) => {
            named(&result.unwrap_err(), expected);
            let mut files = seat.data.read_dir().unwrap();
            let is_snapshot = |name: &str| name.starts_with("snapshot");
            assert!(!files.any(|file| is_snapshot(file.unwrap().file_name().to_str().unwrap())));
            server.unwrap()
        }
        Some(Stops(expected)) => {
            assert!(
                result.is_err() || cause == Cause::Time,
                "a failed state gave a reply"
            );
            let stopped = server.and_then(|server| text(server.wait()));
            named(&stopped.unwrap_err(), expected);
            start(seat, number).unwrap()
        }
    };
    if fault != Fault::Hang {
        others.propose(one).unwrap();
    }
    assert_eq!(count(&server), 2);
    server.client().snapshot().unwrap();
    assert!(!servers.iter().any(Server::is_stopped));
}

#[test]
fn each_method_panics_fails_and_hangs_and_the_cluster_goes_on() {
    let canonical = (
        "StateMachine::canonical_image",
        Cause::Start,
        AT_START,
        REPORTED,
    );
    let mut cases = Vec::new();
    for (method, cause, panic, error) in TABLE.into_iter().chain([canonical]) {
        cases.push((method, cause, Fault::Panic, Some(panic)));
        cases.extend(error.map(|error| (method, cause, Fault::Error, Some(error))));
        cases.push((method, cause, Fault::Hang, None));
    }
    let cases = Mutex::new(cases);
    let failed = Mutex::new(Vec::new());
    let next = || cases.lock().unwrap().pop();
    thread::scope(|scope| {
        for _ in 0..12 {
            scope.spawn(|| {
                while let Some(case) = next() {
                    if std::panic::catch_unwind(|| check(case.0, case.1, case.2, case.3)).is_err() {
                        failed.lock().unwrap().push(case);
                    }
                }
            });
        }
    });
    let failed = failed.into_inner().unwrap();
    assert!(failed.is_empty(), "{failed:?}");
}

#[test]
fn a_corrected_program_recovers_from_a_command_that_stopped_every_node() {
    let network = Network::new().unwrap();
    let disks = Network::init(&[1, 2, 3].map(NodeId)).unwrap();
    let number = new_trap();
    let start = || {
        let start = |disk| network.start(NetworkOptions::default(), disk, Machine::new(number));
        let servers = disks.iter().cloned().map(start);
        servers.collect::<Result<Vec<_>, _>>().unwrap()
    };
    let servers = start();
    let patient = servers[0].client().with_timeout(PATIENCE);
    patient.propose(Value(number, 1)).unwrap();
    servers
        .iter()
        .for_each(|server| assert_eq!(count(server), 1));
    let id = eventually("a session opens", || servers[0].client().register().ok());
    let serial = ClientSession::new(id).begin().unwrap();
    trap(number).set(Some(("StateMachine::apply", Fault::Panic)));
    // The last node may never learn that the entry is committed, so no client may wait for it to stop.
    eventually("a majority stops", || {
        let mut running = servers.iter().filter(|server| !server.is_stopped());
        let (Some(server), Some(_)) = (running.next(), running.next()) else {
            return Some(());
        };
        let result = server.client().propose_in(serial, Value(number, 10));
        assert!(result.is_err(), "{result:?}");
        None
    });
    for error in servers
        .into_iter()
        .filter_map(|server| server.shutdown().err())
    {
        assert!(
            error
                .to_string()
                .contains("`StateMachine::apply` panicked at entry")
        );
    }
    trap(number).set(None);
    start()
        .iter()
        .for_each(|server| assert_eq!(count(server), 11));
}

/// Regression: the history, which operators share, had the text of a panic in a snapshot.
#[test]
fn the_history_has_no_words_of_the_state_machine() {
    let folder = tempfile::tempdir().unwrap();
    let member = InitialMember {
        node: NodeId(1),
        data: folder.path().join("node"),
        address: format!("127.0.0.1:{}", free_port()),
    };
    init(std::slice::from_ref(&member)).unwrap();
    let number = new_trap();
    let options = ServerOptions::new(&member.data, member.address.parse().unwrap());
    let server = Server::start(options, Machine::new(number)).unwrap();
    assert_eq!(count(&server), 0);
    trap(number).set(Some(("StateMachine::image", Fault::Panic)));
    let error = server.client().snapshot().unwrap_err().to_string();
    assert!(error.contains("broken"), "{error}");

    let file = folder.path().join("recording");
    server.record(&file).unwrap();
    let text = String::from_utf8_lossy(&std::fs::read(file).unwrap()).into_owned();
    assert!(text.contains("take a snapshot: the state machine failed"));
    assert!(!text.contains("broken"));
}

/// In a network, the replica calls the state machine itself, in the middle of its other work.
#[test]
fn a_network_contains_failures_too() {
    let (network, number) = (Network::new().unwrap(), new_trap());
    let disk = Network::init(&[NodeId(1)]).unwrap().remove(0);
    let server = network.start(NetworkOptions::default(), disk, Machine::new(number));
    let server = server.unwrap();
    let client = server.client();
    assert_eq!(count(&server), 0);
    trap(number).set(Some(("StateMachine::query", Fault::Panic)));
    assert_eq!(client.query(()).unwrap_err().retry(), Retry::Never);
    trap(number).set(Some(("StateMachine::image", Fault::Panic)));
    assert!(matches!(client.snapshot(), Err(ClientError::Panicked(_))));
    assert!(
        client
            .status()
            .unwrap()
            .snapshot_failure
            .unwrap()
            .contains("broken")
    );
    trap(number).set(Some(("StateMachine::apply", Fault::Error)));
    assert_eq!(
        client.propose(Value(number, 1)).unwrap_err(),
        ClientError::Stopped
    );
    assert!(matches!(server.wait(), Err(StopError::Machine(failure)) if !failure.panicked));
}

/// Returns the result of a call in a callback.
fn in_callback<T: Send + 'static>(
    client: &Client<Counter>,
    call: impl FnOnce() -> T + Send + 'static,
) -> T {
    let (sender, result) = mpsc::channel();
    client
        .submit(Serde(0), move |_| sender.send(call()).unwrap())
        .unwrap();
    result.recv_timeout(PATIENCE).unwrap()
}

/// Regression: a blocking call in a callback stopped the node forever, without a message.
#[test]
fn blocking_calls_in_callbacks_fail_at_once() {
    let folder = tempfile::tempdir().unwrap();
    let seat = seats(folder.path(), 1).remove(0);
    let mut options = ServerOptions::new(&seat.data, seat.address.parse().unwrap());
    options.node.request_timeout = Span::from_millis(60_000);
    let disk = Network::init(&[NodeId(1)]).unwrap().remove(0);
    let network = Network::new().unwrap();
    let servers = [
        Server::start(options, Counter::default()).unwrap(),
        network
            .start(NetworkOptions::default(), disk, Counter::default())
            .unwrap(),
    ];
    for server in servers {
        let (client, inner) = (server.client(), server.client());
        add(&client, 1);
        let (errors, status) = in_callback(&client, move || {
            let errors = [
                inner.propose(Serde(5)).err(),
                inner.with_timeout(PATIENCE).propose(Serde(5)).err(),
                inner.snapshot().err(),
                inner.to_async().query(()).wait().err(),
            ];
            (errors, inner.status())
        });
        let expected =
            [false, false, false, true].map(|sent| Some(ClientError::WouldDeadlock { sent }));
        assert_eq!((errors, status.is_none()), (expected, true));
        assert_eq!(add(&client, 1).0, 2, "refused commands have no effect");

        let (remote, (sender, results)) = (remote(&server), mpsc::channel());
        let inner = remote.clone();
        let blocks = move |_| {
            sender
                .send([inner.query(&()), inner.to_async().query(&()).wait()])
                .unwrap()
        };
        remote.submit(&Serde(0), blocks).unwrap();
        for result in results.recv_timeout(PATIENCE).unwrap() {
            assert!(result.unwrap_err().to_string().contains("a blocking call"));
        }

        assert_eq!(
            in_callback(&client, move || server.shutdown()),
            Err(StopError::WouldDeadlock)
        );
        eventually("the end", || client.status().is_none().then_some(()));
    }
}
