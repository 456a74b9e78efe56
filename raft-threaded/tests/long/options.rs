//! Options that change while the data of servers and hosts stays.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use raft_core::replica::{Applied, Serde, StateMachine, decode_reply, encode_reply};
use raft_core::{Bytes, ClusterId, GroupId, NodeId, Options, Span};
use raft_threaded::{
    Client, HealthIssue, Host, HostOptions, InitialMember, Mailbox, Server, ServerOptions,
    Transport, init, init_host,
};
use tempfile::TempDir;

use crate::support::{LONG_ELECTION_TIMEOUT, eventually, free_port, kill, kill_host};

const PATIENCE: Duration = Duration::from_secs(60);
const NODES: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];
/// More than a whole queue of a node with a limit of 1 MiB takes.
const LARGE_BYTES: usize = 37 << 20;

/// Counts its commands.
#[derive(Default)]
struct Count(u64);

impl StateMachine for Count {
    type Command = Bytes;
    type Query = ();
    type Reply = u64;
    type Image = Serde<u64>;

    fn apply(&mut self, _: Applied<Bytes>) -> u64 {
        self.0 += 1;
        self.0
    }
    fn query(&self, (): &()) -> u64 {
        self.0
    }
    fn image(&self) -> Serde<u64> {
        Serde(self.0)
    }
    fn restore(&mut self, image: Serde<u64>) {
        self.0 = image.0;
    }
    fn encode_reply(reply: &u64) -> Option<Bytes> {
        Some(encode_reply(reply))
    }
    fn decode_reply(bytes: &Bytes) -> Option<u64> {
        decode_reply(bytes)
    }
}

/// Delivers letters within the process, unless they are longer than `bytes_max`.
#[derive(Clone)]
struct Post {
    mailboxes: Arc<Mutex<BTreeMap<String, Mailbox>>>,
    bytes_max: usize,
}

impl Transport for Post {
    fn send(&mut self, address: &str, letter: Bytes) {
        let mailbox = self.mailboxes.lock().unwrap().get(address).cloned();
        if let Some(mailbox) = mailbox.filter(|_| letter.len() <= self.bytes_max) {
            let _ = mailbox.deliver(letter);
        }
    }
}

impl Post {
    fn new(bytes_max: usize) -> Self {
        Self {
            mailboxes: Arc::default(),
            bytes_max,
        }
    }

    fn start(&self, options: ServerOptions) -> Server<Count> {
        let address = options.listen.to_string();
        let connect = |mailbox| {
            self.mailboxes.lock().unwrap().insert(address, mailbox);
            Ok(self.clone())
        };
        Server::start_with_transport(options, Count::default(), connect).unwrap()
    }
}

/// The data folders and addresses of three servers or hosts.
struct Folders {
    seats: [InitialMember; 3],
    _folder: TempDir,
}

impl Folders {
    fn empty() -> Self {
        let folder = tempfile::tempdir().unwrap();
        let seats = NODES.map(|node| InitialMember {
            node,
            data: folder.path().join(node.to_string()),
            address: format!("127.0.0.1:{}", free_port()),
        });
        Self {
            seats,
            _folder: folder,
        }
    }

    fn of_servers() -> Self {
        let folders = Self::empty();
        init(&folders.seats).unwrap();
        folders
    }

    fn of_hosts() -> Self {
        let folders = Self::empty();
        for seat in &folders.seats {
            init_host(seat.node, ClusterId(7), &seat.data).unwrap();
        }
        folders
    }

    fn server(&self, place: usize, node: Options) -> ServerOptions {
        let seat = &self.seats[place];
        let mut options = ServerOptions::new(&seat.data, seat.address.parse().unwrap());
        options.node = node;
        options.log.segment_bytes = 1 << 20;
        options
    }

    fn host(&self, place: usize, node: Options) -> HostOptions {
        let seat = &self.seats[place];
        let hosts = self
            .seats
            .iter()
            .map(|seat| (seat.node, seat.address.clone()));
        let mut options = HostOptions::new(&seat.data, seat.address.parse().unwrap(), hosts);
        options.node = node;
        options.log.segment_bytes = 1 << 20;
        options
    }
}

fn start_server(options: ServerOptions) -> Server<Count> {
    Server::start(options, Count::default()).unwrap()
}

fn start_host(options: HostOptions) -> Host<Count> {
    Host::start(options, |_| Some(Count::default())).unwrap()
}

fn write(client: &Client<Count>, bytes: usize) -> u64 {
    let command = vec![0; bytes];
    client.with_timeout(PATIENCE).propose(command).unwrap()
}

fn count(client: &Client<Count>) -> u64 {
    eventually("an answer", || client.query(()).ok())
}

fn with_limit(command_bytes_max: u64) -> Options {
    Options {
        election_timeout: LONG_ELECTION_TIMEOUT,
        command_bytes_max,
        ..Options::default()
    }
}

/// Returns options that differ from the defaults in most fields, with limits at or near their minimum.
fn tight() -> Options {
    Options {
        heartbeat_interval: Span::from_millis(100),
        election_timeout: Span::from_millis(400),
        lease_promise: Span::from_millis(300),
        command_bytes_max: 100,
        append_bytes_max: 1,
        inflight_appends_max: 1,
        inflight_bytes_max: 1,
        uncommitted_bytes_max: 1,
        undurable_bytes_max: 1,
        inflight_persists_max: 1,
        tail_bytes_max: 0,
        apply_bytes_max: 1,
        requests_max: 1,
        snapshot_log_bytes: 1,
        compact_keep_bytes: 0,
        compact_wait_bytes_max: 0,
        snapshot_chunk_bytes: 64,
        snapshot_chunks_max: 1,
        sessions_max: 4,
        session_reply_bytes_max: 16,
        ..Options::default()
    }
}

fn check_lowered_limit(start: impl Fn(ServerOptions) -> Server<Count>) {
    let folders = Folders::of_servers();
    let two = [0, 1].map(|place| start(folders.server(place, with_limit(64 << 20))));
    write(&two[0].client(), LARGE_BYTES);
    drop(two);

    let all = [0, 1, 2].map(|place| start(folders.server(place, with_limit(1 << 20))));
    assert_eq!(count(&all[2].client()), 1);
}

/// Regression: the follower never got the entry, so the cluster survived no further failure.
#[test]
fn a_follower_gets_an_entry_above_the_lowered_command_limit() {
    check_lowered_limit(start_server);
}

#[test]
fn a_mailbox_takes_an_entry_above_the_lowered_command_limit() {
    let post = Post::new(usize::MAX);
    check_lowered_limit(|options| post.start(options));
}

#[test]
fn a_host_gets_an_entry_above_the_lowered_command_limit() {
    let folders = Folders::of_hosts();
    let start_all =
        |limit| [0, 1, 2].map(|place| start_host(folders.host(place, with_limit(limit))));
    let [first, second, third] = start_all(64 << 20);
    first.create(GroupId(1), &NODES).unwrap();
    drop(third);
    write(&first.client(GroupId(1)).unwrap(), LARGE_BYTES);
    drop([first, second]);

    let all = start_all(1 << 20);
    assert_eq!(count(&all[2].client(GroupId(1)).unwrap()), 1);
}

#[test]
fn a_follower_reports_an_entry_that_its_transport_cannot_carry() {
    let folders = Folders::of_servers();
    let post = Post::new(usize::MAX);
    let two = [0, 1].map(|place| post.start(folders.server(place, Options::default())));
    write(&two[0].client(), 20_000);
    drop(two);

    let post = Post::new(10_000);
    let all = [0, 1, 2].map(|place| post.start(folders.server(place, Options::default())));
    let trouble = eventually("the trouble", || {
        let mut troubles = all[2].status()?.troubles().into_iter();
        troubles.find(|trouble| matches!(trouble, HealthIssue::MissingEntry(_)))
    });
    assert!(trouble.prevents_service());
}

#[test]
fn rolling_restarts_lower_and_raise_the_options_of_servers() {
    let folders = Folders::of_servers();
    let usual = |place| folders.server(place, Options::default());
    let mut servers = Vec::from([0, 1, 2].map(usual).map(start_server));
    let mut written = write(&servers[0].client(), 2 << 20);
    for is_lowered in [true, false] {
        for place in 0..3 {
            kill(servers.remove(place));
            write(&servers[0].client(), 10);
            let mut options = usual(place);
            if is_lowered {
                options.node = tight();
                options.log.segment_bytes = 4 << 10;
                options.log.tail_bytes_max = 0;
            }
            servers.insert(place, start_server(options));
            written += 2;
            assert_eq!(write(&servers[place].client(), 10), written);
        }
    }
}

/// Regression: the replicas beyond `replicas_max` did not start, and were the same on each host.
#[test]
fn rolling_restarts_lower_and_raise_the_options_of_hosts() {
    let folders = Folders::of_hosts();
    let usual = |place| folders.host(place, Options::default());
    let mut hosts = Vec::from([0, 1, 2].map(usual).map(start_host));
    let groups = [1, 2, 3].map(GroupId);
    for group in groups {
        hosts[0].create(group, &NODES).unwrap();
        write(&hosts[0].client(group).unwrap(), 1 << 20);
    }
    let mut written = 1;
    let mut write_to_all = |host: &Host<Count>| {
        written += 1;
        for group in groups {
            assert_eq!(write(&host.client(group).unwrap(), 10), written);
        }
    };
    for is_lowered in [true, false] {
        for place in 0..3 {
            kill_host(hosts.remove(place));
            write_to_all(&hosts[0]);
            let mut options = usual(place);
            if is_lowered {
                options.node.lease_promise = Span::from_millis(200);
                // The log already has twelve times as much.
                options.log.segment_bytes = 64 << 10;
                options.log.log_bytes_max = 256 << 10;
                options.groups.replicas_max = 1;
                options.groups.tail_bytes_max = 1;
                options.groups.undurable_bytes_max = 1;
                options.groups.snapshots_taken_max = 1;
                options.groups.snapshots_received_max = 1;
            }
            hosts.insert(place, start_host(options));
            write_to_all(&hosts[place]);
        }
        let created = hosts[0].create(GroupId(4), &NODES);
        assert_eq!(created.is_err(), is_lowered, "{created:?}");
    }
}
