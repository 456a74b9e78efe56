//! Clients of hosts in other processes: `Host::serve_clients`, `RemoteOptions::group` and `RemoteHosts`.
//!
//! `RAFT_REMOTE_GROUPS` sets the number of groups for the tests of `RemoteHosts`, whose names begin with `one_client_`.

#![cfg(feature = "raft-kv")]

use std::cell::RefCell;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;
use std::task::{Context, Wake, Waker};
use std::thread::{self, ThreadId};
use std::time::Duration;

use crossbeam_channel::{RecvTimeoutError, Sender, unbounded};
use raft_core::replica::{Applied, Described, Filter, Outbox, Simple, SimpleMachine};
use raft_core::{ClusterId, GroupId, NodeId, Span};
use raft_threaded::{
    ClientError, ClientPort, Force, Host, HostOptions, Network, NetworkOptions, Password, Pending,
    RemoteAdmin, RemoteClient, RemoteError, RemoteHosts, RemoteOptions, WatchError, init_host,
};
use tempfile::TempDir;

use crate::support::{Authority, Numbers, eventually, free_port, next_number};

/// The number at which the replicas on host 1 panic.
pub(crate) const POISON: u64 = 666;
const PATIENCE: Duration = Duration::from_secs(60);

/// Keeps and emits numbers.
pub(crate) struct List {
    host: NodeId,
    numbers: Vec<u64>,
    outbox: Outbox,
}

impl List {
    fn at(host: NodeId) -> Simple<Self> {
        let (numbers, outbox) = Default::default();
        Simple(Self {
            host,
            numbers,
            outbox,
        })
    }
}

impl SimpleMachine for List {
    type Command = u64;
    type Query = ();
    type Reply = Vec<u64>;
    type Image = Vec<u64>;

    fn apply(&mut self, Applied { command, .. }: Applied<u64>) -> Vec<u64> {
        assert_ne!((self.host, command), (NodeId(1), POISON), "planned panic");
        self.numbers.push(command);
        self.outbox.emit("number", &Described(command));
        self.numbers.clone()
    }

    fn outbox(&mut self) -> Option<&mut Outbox> {
        Some(&mut self.outbox)
    }

    fn query(&self, (): &()) -> Vec<u64> {
        self.numbers.clone()
    }

    fn image(&self) -> Vec<u64> {
        self.numbers.clone()
    }

    fn restore(&mut self, image: Vec<u64>) {
        self.numbers = image;
    }
}

type Lists = RemoteClient<Simple<List>>;

/// Hosts with the ids from 1 on, and their client ports.
pub(crate) struct Hosts {
    pub(crate) hosts: Vec<Host<Simple<List>>>,
    /// The options of a client of all hosts, without a group.
    options: RemoteOptions,
    settings: Vec<(HostOptions, ClientPort)>,
    folder: TempDir,
}

impl Hosts {
    /// Starts hosts, with TLS and passwords if they are protected.
    pub(crate) fn start(count: u64, is_protected: bool) -> Self {
        Self::start_with(count, is_protected, |_| {})
    }

    fn start_with(count: u64, is_protected: bool, adjust: impl Fn(&mut HostOptions)) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let authority = is_protected.then(|| Authority::new(folder.path(), "authority"));
        let peer = |id| (NodeId(id), format!("127.0.0.1:{}", free_port()));
        let peers: Vec<_> = (1..=count).map(peer).collect();
        let password = Password::new("sesame").filter(|_| is_protected);
        let mut settings = Vec::new();
        let (mut hosts, mut addresses) = (Vec::new(), Vec::new());
        for (node, address) in peers.clone() {
            let data = folder.path().join(format!("host-{node}"));
            init_host(node, ClusterId(7), &data).unwrap();
            let mut options = HostOptions::new(&data, address.parse().unwrap(), peers.clone());
            options.log.segment_bytes = 1 << 20;
            adjust(&mut options);
            let name = format!("raft-node-{node}");
            options.tls = authority.as_ref().map(|it| it.certify(&data, &[&name]));
            let mut port = ClientPort::new(([127, 0, 0, 1], free_port()).into());
            port.password.clone_from(&password);
            port.admin_password = Password::new("admin");
            addresses.push(port.listen.to_string());
            hosts.push(start_host(node, &options, &port));
            settings.push((options, port));
        }
        let mut options = RemoteOptions::new(addresses);
        (options.timeout, options.password) = (PATIENCE, password);
        options.tls_ca = authority.map(|authority| authority.file);
        Self {
            hosts,
            options,
            settings,
            folder,
        }
    }

    /// Creates a group on the hosts with these ids.
    pub(crate) fn create(&self, group: u64, nodes: &[u64]) {
        let nodes: Vec<_> = nodes.iter().copied().map(NodeId).collect();
        self.hosts[0].create(GroupId(group), &nodes).unwrap();
    }

    /// Creates [`many_groups`] on the hosts with these ids.
    fn create_many(&self, nodes: &[u64]) {
        let nodes = Vec::from_iter(nodes.iter().copied().map(NodeId));
        self.hosts[0]
            .create_all(many_groups().map(|group| (group, nodes.clone())))
            .unwrap();
    }

    fn stop_last(&mut self) {
        self.hosts.pop().unwrap().shutdown().unwrap();
    }

    fn start_last(&mut self) {
        let place = self.hosts.len();
        let (options, port) = &self.settings[place];
        self.hosts
            .push(start_host(NodeId(place as u64 + 1), options, port));
    }

    /// Returns how many messages and writes the groups of each host have caused.
    fn work(&self) -> Vec<(u64, u64)> {
        let all = self.hosts.iter().map(|host| host.status().unwrap());
        Vec::from_iter(all.map(|status| (status.group_messages, status.log_writes)))
    }

    /// Returns whether the work has not grown after some time.
    fn stays_at(&self, before: &[(u64, u64)], time: Duration) -> bool {
        crossbeam_channel::after(time).recv().unwrap();
        self.work() == before
    }

    fn options(&self, group: u64) -> RemoteOptions {
        let mut options = self.options.clone();
        options.group = Some(GroupId(group));
        options
    }

    pub(crate) fn client(&self, group: u64) -> Lists {
        RemoteClient::new(self.options(group)).unwrap()
    }

    /// Returns a client that knows only the first host.
    fn client_of_first(&self, group: u64) -> Lists {
        let mut options = self.options(group);
        options.nodes.truncate(1);
        RemoteClient::new(options).unwrap()
    }
}

fn start_host(node: NodeId, options: &HostOptions, port: &ClientPort) -> Host<Simple<List>> {
    let host = Host::start(options.clone(), move |_| Some(List::at(node))).unwrap();
    host.serve_clients(port.clone()).unwrap();
    host
}

pub(crate) fn any_port() -> SocketAddr {
    SocketAddr::from(([127, 0, 0, 1], 0))
}

fn push(client: &Lists, number: u64) -> Vec<u64> {
    client.propose(&Described(number)).unwrap()
}

fn watch(client: &Lists) -> Numbers {
    client.watch(client.position().unwrap(), Filter::ALL)
}

/// Checks that a command is refused with this cause. A client that kept trying would report another error.
#[track_caller]
fn check_refused(options: RemoteOptions, cause: &str) {
    let result = Lists::new(options).unwrap().propose(&Described(1));
    let is_refused = matches!(&result, Err(RemoteError::Refused(why)) if why.contains(cause));
    assert!(is_refused, "expected '{cause}', got {result:?}");
}

#[test]
fn one_protected_port_keeps_the_commands_and_events_of_groups_apart() {
    let hosts = Hosts::start(3, true);
    // The first host has no replica of the last group.
    let groups = [(1, &[1, 2, 3][..]), (2, &[1]), (u64::MAX, &[2, 3])];
    let clients = groups.map(|(group, nodes)| {
        hosts.create(group, nodes);
        let client = hosts.client(group);
        (group, watch(&client), client)
    });
    for (group, _, client) in &clients {
        assert_eq!(push(client, *group), [*group]);
        assert_eq!(push(client, 0), [*group, 0]);
    }
    for (group, mut numbers, client) in clients {
        assert_eq!(client.query(&Described(())).unwrap(), [group, 0]);
        assert_eq!([(); 2].map(|()| next_number(&mut numbers)), [group, 0]);
    }
    // Without the password, a client does not learn which groups exist.
    for group in [1, 9] {
        let mut options = hosts.options(group);
        options.password = Password::new("wrong");
        check_refused(options, "the password is wrong");
    }
}

#[test]
fn an_administrator_acts_on_one_group() {
    let hosts = Hosts::start(3, false);
    hosts.create(1, &[1, 2]);
    hosts.create(2, &[2, 3]);
    push(&hosts.client(1), 10);
    push(&hosts.client(2), 20);
    let mut options = hosts.options(2);
    let refused = RemoteAdmin::new(options.clone()).unwrap().members();
    assert!(refused.unwrap_err().to_string().contains("administration"));
    options.password = Password::new("admin");
    let admin = RemoteAdmin::new(options).unwrap();
    let members = admin.members().unwrap();
    assert_eq!(Vec::from_iter(members.iter().map(|it| it.id.0)), [2, 3]);

    let follower = members.iter().find(|it| !it.leader).unwrap().id;
    let term = admin.transfer_leadership(Some(follower)).unwrap();
    let leads = || admin.status(follower).ok().filter(|it| it.role == "leader");
    let status = eventually("the new leader", leads);
    assert!(status.id == follower && status.term >= term, "{status:?}");

    let file = hosts.folder.path().join("backup");
    admin.backup(NodeId(3), &file).unwrap();
    hosts.hosts[0].restore(GroupId(3), &file).unwrap();
    assert_eq!(push(&hosts.client(3), 30), [20, 30]);
}

/// The welcome of a host names no cluster. The old client's write got the reply to another client, and was never applied.
#[test]
fn no_handle_reaches_a_group_that_was_restored_again() {
    let hosts = Hosts::start(1, false);
    let (host, group) = (&hosts.hosts[0], GroupId(1));
    let file = hosts.folder.path().join("backup");
    hosts.create(1, &[1]);
    push(&hosts.client(1), 0);
    host.client(group).unwrap().backup(&file).unwrap();
    let restore = || {
        host.delete(group, Force::Yes).unwrap();
        host.restore(group, &file).unwrap();
        hosts.client(1)
    };
    let old = restore();
    let start = old.position().unwrap();
    assert_eq!(push(&old, 1), [0, 1]);
    let mut local = host.client(group).unwrap().session(PATIENCE);
    local.propose(&Described(2)).unwrap();

    let new = restore();
    assert_eq!(push(&new, 10), [0, 10]);
    assert_eq!(push(&new, 20), [0, 10, 20]);
    // A command on the closed connection would have an unknown outcome.
    eventually("the new group", || old.query(&Described(())).ok());
    assert_eq!(push(&old, 3), [0, 10, 20, 3]);
    assert_eq!(local.propose(&Described(4)), Err(ClientError::Stopped));
    let mut numbers: Numbers = old.watch(start, Filter::ALL);
    let gap = numbers.wait();
    assert!(matches!(gap, Err(WatchError::Gap(_))), "{gap:?}");
}

#[test]
fn a_client_with_the_wrong_kind_of_port_or_an_unknown_group_is_told_so() {
    let hosts = Hosts::start(2, false);
    hosts.create(0, &[1]);
    check_refused(hosts.options.clone(), "name one in `RemoteOptions::group`");
    check_refused(hosts.options(9), "group 9");
    assert_eq!(hosts.client(0).query(&Described(())).unwrap(), [0; 0]);

    let (network, node) = (Network::new().unwrap(), NodeId(1));
    let disk = Network::init(&[node]).unwrap().remove(0);
    let server = network
        .start(NetworkOptions::default(), disk, List::at(node))
        .unwrap();
    let address = server.serve_clients(ClientPort::new(any_port())).unwrap();
    let mut options = hosts.options(0);
    options.nodes = vec![address.to_string()];
    check_refused(options, "unset `RemoteOptions::group`");
    assert_eq!(server.status().unwrap().refused_clients, Some(1));
}

/// A server before format 1.3 ignores the end of the hello, and would apply the commands to its own state.
#[test]
fn a_client_with_a_group_sends_no_request_to_an_older_server() {
    let frame = |body: &[u8]| {
        let header = [u32::try_from(body.len()).unwrap(), crc32fast::hash(body)];
        [header.map(u32::to_le_bytes).as_flattened(), body].concat()
    };
    let limits = b"\0\0\0\0\x01\0\0\0\0\0\x04\0\0";
    // Since 1.2 with node 1 and an empty roster of cluster 9.
    for (minor, member) in [(1, &b""[..]), (2, b"\x01\x09\x01\0")] {
        let welcome = frame(&[&b"raft-cli\x01\0"[..], &[minor, 0], limits, member].concat());
        let listener = TcpListener::bind(any_port()).unwrap();
        let mut options = RemoteOptions::new([listener.local_addr().unwrap().to_string()]);
        (options.group, options.patience) = (Some(GroupId(5)), PATIENCE);
        let serve = move || {
            let (mut stream, mut received) = (listener.accept().unwrap().0, Vec::new());
            stream.write_all(&welcome).unwrap();
            stream.read_to_end(&mut received).unwrap();
            received
        };
        let server = thread::Builder::new().spawn(serve).unwrap();
        check_refused(options, "unset `RemoteOptions::group`");
        let hello = frame(b"raft-cli\x01\0\x04\0\0\0\x01\x05");
        assert_eq!(server.join().unwrap(), hello);
    }
}

#[test]
fn clients_follow_a_replica_that_moves_away_and_back() {
    let hosts = Hosts::start(3, false);
    let (group, [first, second]) = (GroupId(1), [&hosts.hosts[0], &hosts.hosts[1]]);
    let relocate = |from: &Host<_>, to: &Host<_>| {
        eventually("a new member", || from.attach(group, to.id()).ok());
        eventually("a removal", || to.detach(group, from.id()).ok());
        from.delete(group, Force::Yes).unwrap();
    };
    // The replica on host 3 stays, and has the events that new ones lack.
    hosts.create(1, &[1, 3]);
    let (client, narrow) = (hosts.client(1), hosts.client_of_first(1));
    // It is connected to the first replica, and sends nothing until there is another one.
    let idle = hosts.client_of_first(1);
    let mut numbers = watch(&client);
    assert_eq!(push(&narrow, 1), [1]);
    assert_eq!(idle.query(&Described(())).unwrap(), [1]);
    assert_eq!(next_number(&mut numbers), 1);

    relocate(first, second);
    assert_eq!(push(&client, 2), [1, 2]);
    assert_eq!(next_number(&mut numbers), 2);
    let error = narrow.query(&Described(())).unwrap_err();
    assert!(matches!(error, RemoteError::Refused(_)), "{error}");

    relocate(second, first);
    assert_eq!(push(&client, 3), [1, 2, 3]);
    assert_eq!(push(&narrow, 4), [1, 2, 3, 4]);
    assert_eq!(push(&idle, 5), [1, 2, 3, 4, 5]);
    assert_eq!([(); 3].map(|()| next_number(&mut numbers)), [3, 4, 5]);
}

#[test]
fn a_halted_replica_sends_only_its_own_clients_to_the_next_host() {
    let hosts = Hosts::start(3, false);
    hosts.create(1, &[1, 2, 3]);
    hosts.create(2, &[1]);
    let (client, other) = (hosts.client(1), hosts.client_of_first(2));
    let mut numbers = watch(&client);
    assert_eq!(push(&other, 1), [1]);
    let retries = other.retries();

    assert_eq!(push(&client, POISON), [POISON]);
    assert_eq!(push(&client, 2), [POISON, 2]);
    assert_eq!([(); 2].map(|()| next_number(&mut numbers)), [POISON, 2]);
    let narrow = hosts.client_of_first(1);
    let cause = eventually("a halt", || narrow.query(&Described(())).err());
    assert!(cause.to_string().contains("halted"), "{cause}");
    assert_eq!(push(&other, 2), [1, 2]);
    assert_eq!(other.retries(), retries);
}

#[test]
fn a_group_with_idle_clients_and_subscribers_becomes_silent() {
    let hosts = Hosts::start(3, false);
    hosts.create(1, &[1, 2, 3]);
    let client = hosts.client(1);
    let mut numbers = watch(&client);
    push(&client, 1);
    assert_eq!(next_number(&mut numbers), 1);
    eventually("two seconds of silence", || {
        let before = hosts.work();
        assert_eq!(numbers.wait_timeout(Duration::from_secs(2)), Ok(None));
        (hosts.work() == before).then_some(())
    });
    push(&client, 2);
    assert_eq!(next_number(&mut numbers), 2);
}

/// Reports the thread that wakes it. That thread keeps the channel open until it ends.
struct Witness(Sender<ThreadId>);

impl Wake for Witness {
    fn wake(self: Arc<Self>) {
        thread_local!(static KEPT: RefCell<Option<Sender<ThreadId>>> = const { RefCell::new(None) });
        KEPT.set(Some(self.0.clone()));
        self.0.send(thread::current().id()).unwrap();
    }
}

#[test]
fn the_subscribers_of_all_groups_share_a_thread_that_ends_with_the_last() {
    let hosts = Hosts::start(1, false);
    let (sender, threads) = unbounded();
    let waker = Waker::from(Arc::new(Witness(sender)));
    let subscribers = [1, 2, 3].map(|group| {
        hosts.create(group, &[1]);
        let (remote, local) = (
            hosts.client(group),
            hosts.hosts[0].client(GroupId(group)).unwrap(),
        );
        let start = remote.position().unwrap();
        let mut numbers: Numbers = local.watch(start, Filter::ALL);
        assert!(
            numbers
                .poll_next(&mut Context::from_waker(&waker))
                .is_pending()
        );
        push(&remote, group);
        (
            start,
            threads.recv_timeout(PATIENCE).unwrap(),
            remote,
            numbers,
        )
    });
    let [(start, first, ..), (_, second, ..), (_, third, ..)] = subscribers;
    assert_eq!([second, third], [first; 2]);
    drop((subscribers, waker));
    assert_eq!(
        threads.recv_timeout(PATIENCE),
        Err(RecvTimeoutError::Disconnected)
    );

    // A later subscriber also gets the events of the time in which there was none.
    let local = hosts.hosts[0].client(GroupId(1)).unwrap();
    local.propose(Described(4)).unwrap();
    let mut numbers: Numbers = hosts.client(1).watch(start, Filter::ALL);
    assert_eq!([(); 2].map(|()| next_number(&mut numbers)), [1, 4]);
}

/// The ids lie above [`POISON`], so they can serve as commands.
fn many_groups() -> impl Iterator<Item = GroupId> {
    let count = std::env::var("RAFT_REMOTE_GROUPS").map_or(30, |count| count.parse().unwrap());
    (1_000..).map(GroupId).take(count)
}

/// Writes to all of [`many_groups`] at once, and then reads. Each must hold its own id once for each round so far.
fn push_to_all(remote: &RemoteHosts, round: usize) {
    let client = |group| remote.group::<Simple<List>>(group).to_async();
    let check = |replies: Vec<Pending<Vec<u64>, RemoteError>>| {
        for (group, reply) in many_groups().zip(replies) {
            assert_eq!(reply.wait(), Ok(vec![group.0; round]));
        }
    };
    check(
        many_groups()
            .map(|group| client(group).propose(&Described(group.0)))
            .collect(),
    );
    check(
        many_groups()
            .map(|group| client(group).query(&Described(())))
            .collect(),
    );
}

/// Returns a subscriber for each of [`many_groups`], with a poll under way.
fn watch_all(remote: &RemoteHosts) -> Vec<Numbers> {
    let clients =
        Vec::from_iter(many_groups().map(|group| remote.group::<Simple<List>>(group).to_async()));
    let positions = Vec::from_iter(clients.iter().map(|client| client.position()));
    let subscribers = clients
        .iter()
        .zip(positions)
        .map(|(client, position)| client.watch(position.wait().unwrap(), Filter::ALL));
    let mut subscribers = Vec::from_iter(subscribers);
    poll_all(&mut subscribers);
    subscribers
}

/// Renews the polls of subscribers that have no events.
fn poll_all(subscribers: &mut [Numbers]) {
    for numbers in subscribers {
        let polled = numbers.poll_next(&mut Context::from_waker(Waker::noop()));
        assert!(polled.is_pending(), "{polled:?}");
    }
}

fn check_next_events(subscribers: &mut [Numbers]) {
    for (group, numbers) in many_groups().zip(subscribers) {
        assert_eq!(next_number(numbers), group.0);
    }
}

/// Returns the numbers of threads, sockets and other descriptors of this process.
#[cfg(target_os = "linux")]
fn resources() -> [usize; 3] {
    use std::fs::{read_dir, read_link};
    let threads = read_dir("/proc/self/task").unwrap().count();
    let descriptors = read_dir("/proc/self/fd").unwrap();
    let targets =
        Vec::from_iter(descriptors.filter_map(|entry| read_link(entry.ok()?.path()).ok()));
    let sockets = targets
        .iter()
        .filter(|target| target.to_string_lossy().starts_with("socket:"))
        .count();
    [threads, sockets, targets.len() - sockets]
}

/// The client runs in a process of its own, in which nothing else starts a thread or opens a socket.
#[cfg(target_os = "linux")]
#[test]
fn one_client_uses_all_groups_with_one_thread_and_three_connections() {
    const ADDRESSES: &str = "RAFT_REMOTE_ADDRESSES";
    const COUNTED: &str = "the resources were counted";
    if let Ok(addresses) = std::env::var(ADDRESSES) {
        let [threads, sockets, others] = resources();
        let mut options = RemoteOptions::new(addresses.split(','));
        options.timeout = PATIENCE;
        let remote = RemoteHosts::new(options).unwrap();
        let mut subscribers = watch_all(&remote);
        push_to_all(&remote, 1);
        check_next_events(&mut subscribers);
        // The threads that have connected may still be ending. The other descriptors are the poller and its waker.
        eventually("one thread", || {
            (resources()[0] == threads + 1).then_some(())
        });
        assert_eq!(resources(), [threads + 1, sockets + 3, others + 2]);
        drop((subscribers, remote));
        eventually("the end of the client", || {
            (resources() == [threads, sockets, others]).then_some(())
        });
        return println!("{COUNTED}");
    }
    let hosts = Hosts::start(3, false);
    hosts.create_many(&[1, 2, 3]);
    let output = std::process::Command::new(std::env::current_exe().unwrap())
        .args(["--nocapture", "--exact", thread::current().name().unwrap()])
        .env(ADDRESSES, hosts.options.nodes.join(","))
        .output()
        .unwrap();
    assert!(
        output.status.success() && String::from_utf8_lossy(&output.stdout).contains(COUNTED),
        "{output:?}"
    );
}

#[test]
fn one_client_serves_other_groups_while_it_retries_a_group_without_a_leader() {
    const COMMANDS: u64 = 50;
    const QUERIES: usize = 3_000;
    let mut hosts = Hosts::start(2, false);
    hosts.create(1, &[1, 2]);
    hosts.create_many(&[1]);
    let mut options = hosts.options.clone();
    options.nodes.truncate(1);
    options.requests_max = usize::try_from(COMMANDS).unwrap() + QUERIES;
    let remote = RemoteHosts::new(options).unwrap();
    let stuck: Lists = remote.group(GroupId(1)).with_timeout(10 * PATIENCE);
    push(&stuck, 0);
    push_to_all(&remote, 1);

    hosts.stop_last();
    let commands =
        Vec::from_iter((1..=COMMANDS).map(|number| stuck.to_async().propose(&Described(number))));
    let queries = Vec::from_iter((0..QUERIES).map(|_| stuck.to_async().query(&Described(()))));
    eventually("the loss of the leader", || {
        (hosts.hosts[0].status()?.leaderless == 1).then_some(())
    });
    let mut subscribers = watch_all(&remote);
    for round in 2..=4 {
        push_to_all(&remote, round);
        check_next_events(&mut subscribers);
    }
    // None of the requests has ended, so the group still has no place for another.
    let error = stuck.position().unwrap_err();
    assert!(error.to_string().contains("wait already"), "{error}");

    hosts.start_last();
    for request in commands.into_iter().chain(queries) {
        request.wait().unwrap();
    }
    let mut numbers = stuck.query(&Described(())).unwrap();
    numbers.sort_unstable();
    assert_eq!(numbers, Vec::from_iter(0..=COMMANDS));
}

/// No timeout ends an attempt, so a request that waited behind those of the stuck group would fail at any machine speed.
#[test]
fn one_client_serves_other_groups_while_a_host_holds_the_requests_of_one() {
    let mut hosts = Hosts::start_with(2, false, |options| {
        let long = Span::from_millis(600_000);
        options.node.request_timeout = long;
        options.node.election_timeout = long;
        options.node.disk_stall_timeout = long;
        options.node.catch_up_timeout = long;
        options.groups.link_timeout = long;
        options.groups.call_timeout = long;
    });
    hosts.options.patience = 10 * PATIENCE;
    hosts.options.nodes.truncate(1);
    hosts.create(1, &[1, 2]);
    hosts.create(2, &[1]);
    for group in [1, 2] {
        let client = hosts.hosts[0].client(GroupId(group)).unwrap();
        eventually("a leader", || client.campaign().ok());
    }
    let remote = RemoteHosts::new(hosts.options.clone()).unwrap();
    let stuck: Lists = remote.group(GroupId(1)).with_timeout(10 * PATIENCE);
    let other: Lists = remote.group(GroupId(2));
    push(&stuck, 0);
    push(&other, 0);

    hosts.stop_last();
    let retries = stuck.retries();
    let queries = Vec::from_iter((0..3_000).map(|_| stuck.to_async().query(&Described(()))));
    let mut numbers = watch(&other);
    assert_eq!(push(&other, 1), [0, 1]);
    assert_eq!(other.query(&Described(())).unwrap(), [0, 1]);
    assert_eq!(next_number(&mut numbers), 1);
    assert_eq!(stuck.retries(), retries, "no attempt has made room");

    hosts.hosts[0].delete(GroupId(1), Force::Yes).unwrap();
    for query in queries {
        assert!(matches!(query.wait(), Err(RemoteError::Refused(_))));
    }
}

#[test]
fn one_client_keeps_no_group_awake_with_its_sessions_and_subscribers() {
    let hosts = Hosts::start(3, false);
    hosts.create_many(&[1, 2, 3]);
    let remote = RemoteHosts::new(hosts.options.clone()).unwrap();
    push_to_all(&remote, 1);
    // A stalled machine causes elections, so the whole sequence may be repeated.
    eventually("silence while subscribers leave", || {
        let mut subscribers = watch_all(&remote);
        eventually("silence while subscribers wait", || {
            let before = hosts.work();
            let is_silent = (0..4).all(|_| {
                poll_all(&mut subscribers);
                hosts.stays_at(&before, Duration::from_millis(500))
            });
            is_silent.then_some(())
        });
        let before = hosts.work();
        drop(subscribers);
        // In this time, the last polls end and the ports release the replicas.
        hosts
            .stays_at(&before, Duration::from_secs(5))
            .then_some(())
    });
    push_to_all(&remote, 2);
}

#[test]
fn one_client_goes_on_through_the_restart_of_a_host_and_returns_to_it() {
    let mut hosts = Hosts::start(3, true);
    hosts.create_many(&[1, 2, 3]);
    hosts.create(1, &[3]);
    let remote = RemoteHosts::new(hosts.options.clone()).unwrap();
    let only_on_last: Lists = remote.group(GroupId(1)).with_timeout(3 * PATIENCE);
    assert_eq!(push(&only_on_last, 1), [1]);
    let mut subscribers = watch_all(&remote);
    push_to_all(&remote, 1);
    check_next_events(&mut subscribers);

    thread::scope(|scope| {
        scope.spawn(|| hosts.stop_last());
        push_to_all(&remote, 2);
    });
    check_next_events(&mut subscribers);
    push_to_all(&remote, 3);
    check_next_events(&mut subscribers);

    let waiting = only_on_last.to_async().propose(&Described(2));
    hosts.start_last();
    assert_eq!(waiting.wait().unwrap(), [1, 2]);
    push_to_all(&remote, 4);
    check_next_events(&mut subscribers);
}

#[test]
fn one_client_is_refused_only_for_the_group_that_no_host_has() {
    let hosts = Hosts::start(1, false);
    hosts.create(1, &[1]);
    let error = RemoteHosts::new(hosts.options(1)).unwrap_err();
    assert!(error.to_string().contains("unset `RemoteOptions::group`"));

    let remote = RemoteHosts::new(hosts.options.clone()).unwrap();
    let later: Lists = remote.group(GroupId(9));
    // This request opens the connection.
    let refused = later.to_async().propose(&Described(1));
    assert_eq!(push(&remote.group(GroupId(1)), 2), [2]);
    let error = refused.wait().unwrap_err();
    assert!(
        matches!(&error, RemoteError::Refused(why) if why.contains("group 9")),
        "{error}"
    );
    hosts.create(9, &[1]);
    assert_eq!(push(&later, 3), [3]);
}
