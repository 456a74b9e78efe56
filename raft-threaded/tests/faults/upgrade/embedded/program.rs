//! A program that runs a server, a host, or remote clients of either, and follows the orders of a test.
//!
//! The test runs this code as the current version. `.ci/compat/released` builds the same file against the last release, so it
//! may use only the API of both.
//!
//! The standard input is a socket. Each order and each answer is a line of JSON. Any panic ends the process.

use std::collections::BTreeMap;
use std::error::Error;
use std::io::{self, BufRead, BufReader, Write};
use std::net::SocketAddr;
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use raft_core::replica::{Applied, Described, Filter, Outbox, Simple, SimpleMachine, StateMachine};
use raft_core::{ClusterId, GroupId, NodeId, Options};
use raft_threaded::{
    Client, ClientError, ClientPort, Force, Host, HostOptions, InitialMember, Password,
    RemoteAdmin, RemoteClient, RemoteHosts, RemoteOptions, Server, ServerOptions, WatchError, init,
    init_host,
};
use serde::{Deserialize, Serialize};

/// The variable with the [`Settings`].
pub(crate) const SETTINGS: &str = "RAFT_UPGRADE_SETTINGS";
/// The time after which a request counts as failed.
pub(crate) const PATIENCE: Duration = Duration::from_secs(60);
pub(crate) const ADMIN_PASSWORD: &str = "sesame";
/// The counter of [`Order::Add`]. Remote clients use other ones.
pub(crate) const LOCAL_COUNTER: u64 = 0;

/// The folder and the addresses of a server or a host.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Machine {
    pub(crate) node: NodeId,
    pub(crate) data: PathBuf,
    pub(crate) peers: SocketAddr,
    pub(crate) clients: SocketAddr,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Settings {
    pub(crate) machines: Vec<Machine>,
    pub(crate) role: Role,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Role {
    /// The server on the machine at this place in the list.
    Server(usize),
    /// The host on the machine at this place in the list.
    Host(usize),
    /// A client that raises a counter in a group. Servers have no group.
    Client {
        group: Option<GroupId>,
        counter: u64,
    },
}

/// An order. A server ignores the groups in it, and a client uses its own.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Order {
    /// Succeed if no replica is in trouble.
    CheckHealth,
    /// Raise [`LOCAL_COUNTER`] through this node, and return it.
    Add(GroupId),
    /// Return a counter, with all acknowledged commands.
    Read(GroupId, u64),
    Lead(GroupId),

    // For hosts.
    Create(GroupId),
    Attach(GroupId, NodeId),
    Detach(GroupId, NodeId),
    /// Delete a replica that knows of its removal.
    DeleteRemoved(GroupId),
    Delete(GroupId),
    Restore(GroupId, PathBuf),
    /// Return the bytes that cleaning has copied since the start.
    CountCopiedBytes,

    // For clients.
    /// Return the number of rounds in which every call has given its result.
    CountRounds,
    Transfer(NodeId),
    Backup(NodeId, PathBuf),
    /// Run admin jobs at this host, and save a backup of all groups in this folder.
    RunJobs(NodeId, PathBuf),
    /// End the load, and return the counter.
    Finish,
}

/// A number, which is 0 if the order asks for none, or the text of an error.
pub(crate) type Answer = Result<u64, String>;
type Outcome = Result<u64, Box<dyn Error>>;

/// Raises a counter. The padding fills the log.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct Raise {
    counter: u64,
    padding: String,
}

fn raise(counter: u64) -> Described<Raise> {
    let padding = " ".repeat(500);
    Described(Raise { counter, padding })
}

/// Counters. A reply or an event that is not the next number shows a command that was lost or repeated.
#[derive(Default)]
struct Counters {
    values: BTreeMap<u64, u64>,
    outbox: Outbox,
}

fn key(counter: u64) -> String {
    format!("{counter}/")
}

impl SimpleMachine for Counters {
    type Command = Raise;
    type Query = u64;
    type Reply = u64;
    type Image = BTreeMap<u64, u64>;

    fn apply(&mut self, entry: Applied<Raise>) -> u64 {
        let counter = entry.command.counter;
        let value = self.values.entry(counter).or_default();
        *value += 1;
        self.outbox.emit(key(counter), &Described(*value));
        *value
    }

    fn outbox(&mut self) -> Option<&mut Outbox> {
        Some(&mut self.outbox)
    }

    fn query(&self, counter: &u64) -> u64 {
        self.values.get(counter).copied().unwrap_or(0)
    }

    fn image(&self) -> Self::Image {
        self.values.clone()
    }

    fn restore(&mut self, image: Self::Image) {
        self.values = image;
    }
}

/// Runs the program until its input ends, if the environment has settings. Returns whether it has.
pub(crate) fn run() -> bool {
    let Ok(settings) = std::env::var(SETTINGS) else {
        return false;
    };
    tracing_subscriber::fmt()
        .with_ansi(false)
        .with_writer(io::stderr)
        .init();
    std::panic::set_hook(Box::new(|panic| {
        eprintln!("{panic}");
        std::process::exit(101);
    }));
    let Settings { machines, role } = serde_json::from_str(&settings).unwrap();
    match role {
        Role::Server(place) => run_server(&machines, &machines[place]),
        Role::Host(place) => run_host(&machines, &machines[place]),
        Role::Client { group, counter } => run_client(&machines, group, counter),
    }
    true
}

/// Says that the program has started, and answers orders until the input ends.
fn answer_orders(mut follow: impl FnMut(Order) -> Outcome) {
    let socket = UnixStream::from(io::stdin().as_fd().try_clone_to_owned().unwrap());
    let send = |answer: Answer| {
        writeln!(&socket, "{}", serde_json::to_string(&answer).unwrap()).unwrap();
    };
    send(Ok(0));
    for line in BufReader::new(&socket).lines() {
        let order = serde_json::from_str(&line.unwrap()).unwrap();
        send(follow(order).map_err(|error| error.to_string()));
    }
}

/// Returns options with which busy groups take snapshots often, and a node that was away needs one.
fn node_options() -> Options {
    Options {
        snapshot_log_bytes: 32 << 10,
        compact_keep_bytes: 0,
        ..Options::default()
    }
}

fn client_port(machine: &Machine) -> ClientPort {
    let mut port = ClientPort::new(machine.clients);
    port.admin_password = Some(Password::from_secret(ADMIN_PASSWORD).unwrap());
    port
}

type LocalClient = Client<Simple<Counters>>;
type Command = <Simple<Counters> as StateMachine>::Command;
type Query = <Simple<Counters> as StateMachine>::Query;

// The only calls that differ: the last release repeats requests only in a session.
cfg_select! {
    test => {
        fn propose(client: &LocalClient, command: Command) -> Result<u64, ClientError> {
            client.with_timeout(PATIENCE).propose(command)
        }

        fn query(client: &LocalClient, query: Query) -> Result<u64, ClientError> {
            client.with_timeout(PATIENCE).query(query)
        }
    }
    _ => {
        fn propose(client: &LocalClient, command: Command) -> Result<u64, ClientError> {
            client.session(PATIENCE).propose(&command)
        }

        fn query(client: &LocalClient, query: Query) -> Result<u64, ClientError> {
            client.session(PATIENCE).query(&query)
        }
    }
}

/// Follows the orders that servers and hosts have in common.
fn follow_in_group(client: &LocalClient, order: &Order) -> Outcome {
    match order {
        Order::Add(_) => Ok(propose(client, raise(LOCAL_COUNTER))?),
        Order::Read(_, counter) => Ok(query(client, Described(*counter))?),
        Order::Lead(_) => Ok(client.campaign()?.0),
        _ => panic!("{order:?} is for another role"),
    }
}

fn run_server(machines: &[Machine], own: &Machine) {
    // The server that starts first creates the folders of all.
    if !own.data.exists() {
        let seats = machines.iter().map(|machine| InitialMember {
            node: machine.node,
            data: machine.data.clone(),
            address: machine.peers.to_string(),
        });
        init(&Vec::from_iter(seats)).unwrap();
    }
    let mut options = ServerOptions::new(&own.data, own.peers);
    options.node = node_options();
    options.log.segment_bytes = 256 << 10;
    let server = Server::start(options, Simple(Counters::default())).unwrap();
    server.serve_clients(client_port(own)).unwrap();
    let client = server.client();
    answer_orders(|order| match order {
        Order::CheckHealth => Ok(client.position()?.index.0),
        order => follow_in_group(&client, &order),
    });
    server.shutdown().unwrap();
}

fn run_host(machines: &[Machine], own: &Machine) {
    if !own.data.exists() {
        init_host(own.node, ClusterId(7), &own.data).unwrap();
    }
    let hosts = machines
        .iter()
        .map(|machine| (machine.node, machine.peers.to_string()));
    let mut options = HostOptions::new(&own.data, own.peers, hosts);
    options.node = node_options();
    options.log.segment_bytes = 128 << 10;
    options.log.log_bytes_max = 1 << 20;
    options.event_bytes_max = 16 << 20;
    let host = Host::start(options, |_| Some(Simple(Counters::default()))).unwrap();
    host.serve_clients(client_port(own)).unwrap();
    let all = Vec::from_iter(machines.iter().map(|machine| machine.node));
    answer_orders(|order| follow_as_host(&host, &all, order));
    host.shutdown().unwrap();
}

fn follow_as_host(host: &Host<Simple<Counters>>, all: &[NodeId], order: Order) -> Outcome {
    let is_voter = |group, node| {
        let mut groups = host.groups();
        groups.any(|status| status.group == group && status.voters.contains(&node))
    };
    match order {
        Order::Add(group) | Order::Read(group, _) | Order::Lead(group) => {
            return follow_in_group(&host.client(group)?, &order);
        }
        Order::CountCopiedBytes => return Ok(host.status().unwrap().log_copied_bytes),
        Order::CheckHealth => {
            if let Some(status) = host.groups().find(|status| status.trouble.is_some()) {
                return Err(format!("{status:?}").into());
            }
        }
        Order::Create(group) => host.create(group, all)?,
        // An attempt with an unknown outcome may have succeeded.
        Order::Attach(group, node) if is_voter(group, node) => {}
        Order::Detach(group, node) if !is_voter(group, node) => {}
        Order::Attach(group, node) => host.attach(group, node)?,
        Order::Detach(group, node) => host.detach(group, node)?,
        Order::DeleteRemoved(group) => host.delete(group, Force::No)?,
        Order::Delete(group) => host.delete(group, Force::Yes)?,
        Order::Restore(group, backup) => host.restore(group, &backup)?,
        _ => panic!("{order:?} is for another role"),
    }
    Ok(0)
}

/// The state that the thread of a client's load shares.
#[derive(Default)]
struct Progress {
    rounds: AtomicU64,
    is_finished: AtomicBool,
}

fn run_client(machines: &[Machine], group: Option<GroupId>, counter: u64) {
    let addresses = machines.iter().map(|machine| machine.clients.to_string());
    let mut options = RemoteOptions::new(addresses);
    options.group = group;
    options.timeout = PATIENCE;
    let client = RemoteClient::new(options.clone()).unwrap();
    options.password = Some(Password::from_secret(ADMIN_PASSWORD).unwrap());
    let admin = RemoteAdmin::new(options.clone()).unwrap();

    let progress = Arc::new(Progress::default());
    let work = {
        let admin = admin.clone();
        let progress = Arc::clone(&progress);
        move || load(&client, &admin, counter, &progress)
    };
    let mut thread: Option<JoinHandle<u64>> = Some(thread::Builder::new().spawn(work).unwrap());
    answer_orders(|order| match order {
        Order::CountRounds => Ok(progress.rounds.load(Ordering::Relaxed)),
        Order::Transfer(node) => Ok(admin.transfer_leadership(Some(node))?.0),
        Order::Backup(node, file) => Ok(admin.backup(node, &file)?.index.0),
        Order::RunJobs(node, folder) => run_jobs(machines, node, options.clone(), &folder),
        Order::Finish => {
            progress.is_finished.store(true, Ordering::Relaxed);
            Ok(thread.take().unwrap().join().unwrap())
        }
        _ => panic!("{order:?} is for another role"),
    });
}

/// Runs admin jobs that change nothing at one host, and a backup of all groups. Returns the number
/// of groups that the host lists.
fn run_jobs(
    machines: &[Machine],
    node: NodeId,
    mut options: RemoteOptions,
    folder: &Path,
) -> Outcome {
    let group = options.group.take().expect("only hosts have jobs");
    let all_hosts = RemoteHosts::new(options.clone())?;
    let own = machines.iter().filter(|machine| machine.node == node);
    options.nodes = Vec::from_iter(own.map(|machine| machine.clients.to_string()));
    options.follows_members = false;
    let host = RemoteHosts::new(options)?;

    let all = Vec::from_iter(machines.iter().map(|machine| machine.node));
    host.admin().set_group_hosts(group, &all)?;
    host.status(node)?;
    host.troubles(node)?;
    let listed = host.admin().list()?.groups.len();
    // A backup is read at the leader of each group, so it needs the ports of all hosts.
    all_hosts.backup_all(folder, |_| {})?;
    Ok(listed as u64)
}

/// Raises a counter again and again, and checks each kind of call against it. Returns its last value. No call may fail.
fn load(
    client: &RemoteClient<Simple<Counters>>,
    admin: &RemoteAdmin,
    counter: u64,
    progress: &Progress,
) -> u64 {
    let query = Described(counter);
    let subscribe = |expected: u64| {
        let (found, position) = client.query_with_position(&query).unwrap();
        assert_eq!(found, expected, "the query with a position");
        client.watch::<Described<u64>>(position, Filter::prefix(key(counter)))
    };
    let mut value = 0;
    let mut events = subscribe(value);
    while !progress.is_finished.load(Ordering::Relaxed) {
        value += 1;
        assert_eq!(client.propose(&raise(counter)), Ok(value), "the command");
        assert_eq!(client.query(&query), Ok(value), "the query");
        assert!(client.query_stale(&query).unwrap().reply <= value);
        assert!(admin.members().unwrap().len() > 1);
        match events.wait() {
            Ok(event) => {
                assert_eq!(event.value.0, value, "the event");
                progress.rounds.fetch_add(1, Ordering::Relaxed);
            }
            // Nodes lack the events from before a restart or a snapshot. Such a round is no progress.
            Err(WatchError::Gap(_)) => events = subscribe(value),
            Err(error) => panic!("the subscriber has failed: {error}"),
        }
    }
    value
}

#[cfg_attr(
    test,
    expect(dead_code, reason = "only the released builds are programs")
)]
fn main() {
    assert!(run(), "expected settings in {SETTINGS}");
}
