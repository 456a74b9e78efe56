//! Clients of hosts in other processes: `Host::serve_clients`, `RemoteOptions::group` and `RemoteHosts`.
//!
//! `RAFT_REMOTE_GROUPS` sets the number of groups for the tests of `RemoteHosts`, which are in [`all_groups`].

#![cfg(feature = "raft-kv")]

mod all_groups;
mod operating;
mod other_clusters;

use std::cell::RefCell;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener};
use std::path::Path;
use std::sync::Arc;
use std::task::{Context, Wake, Waker};
use std::thread::{self, ThreadId};
use std::time::Duration;

use crossbeam_channel::{RecvTimeoutError, Sender, unbounded};
use raft_core::replica::{Applied, Described, Filter, Outbox, Simple, SimpleMachine};
use raft_core::{ClusterId, GroupId, NodeId, Span};
use raft_threaded::{
    ClientError, ClientPort, Force, Host, HostOptions, Network, NetworkOptions, Password,
    RemoteAdmin, RemoteClient, RemoteError, RemoteOptions, StartError, WatchError, init_host,
};
use tempfile::TempDir;

use crate::sizes::sized;
use crate::support::{
    Authority, Counter, LONG_ELECTION_TIMEOUT, Numbers, eventually, free_port, next_number,
};

/// The number at which the replicas on host 1 panic.
pub(crate) const POISON: u64 = 666;
/// The number after which a replica has a deadline that it never moves.
pub(crate) const STAYS_DUE: u64 = u64::MAX;
const CLUSTER: ClusterId = ClusterId(7);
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

    fn next_deadline(&self) -> Option<Span> {
        (self.numbers.last() == Some(&STAYS_DUE)).then_some(Span(0))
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

/// Creates the data of a host without peers, within a folder.
pub(crate) fn init_single_host(folder: &Path) -> HostOptions {
    let data = folder.join("host");
    init_host(NodeId(1), CLUSTER, &data).unwrap();
    let address = format!("127.0.0.1:{}", free_port());
    let mut options = HostOptions::new(data, address.parse().unwrap(), [(NodeId(1), address)]);
    options.log.segment_bytes = 1 << 20;
    options
}

pub(crate) fn start_single_host(options: &HostOptions) -> Result<Host<Simple<List>>, StartError> {
    Host::start(options.clone(), |_| Some(List::at(NodeId(1))))
}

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

    /// Starts hosts for a test that waits until they give up on each other.
    fn with_short_timeout(count: u64) -> Self {
        Self::start_with(count, false, |options| {
            options.node.election_timeout = raft_core::Options::default().election_timeout;
        })
    }

    fn start_with(count: u64, is_protected: bool, adjust: impl Fn(&mut HostOptions)) -> Self {
        Self::start_in(CLUSTER, count, is_protected, adjust)
    }

    fn start_in(
        cluster: ClusterId,
        count: u64,
        is_protected: bool,
        adjust: impl Fn(&mut HostOptions),
    ) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let authority = is_protected.then(|| Authority::new(folder.path(), "authority"));
        let peer = |id| (NodeId(id), format!("127.0.0.1:{}", free_port()));
        let peers: Vec<_> = (1..=count).map(peer).collect();
        let password = Password::new("sesame").filter(|_| is_protected);
        let mut settings = Vec::new();
        let (mut hosts, mut addresses) = (Vec::new(), Vec::new());
        for (node, address) in peers.clone() {
            let data = folder.path().join(format!("host-{node}"));
            init_host(node, cluster, &data).unwrap();
            let mut options = HostOptions::new(&data, address.parse().unwrap(), peers.clone());
            options.log.segment_bytes = 1 << 20;
            options.node.election_timeout = LONG_ELECTION_TIMEOUT;
            adjust(&mut options);
            let name = format!("raft-node-{node}");
            options.tls = authority
                .as_ref()
                .map(|authority| authority.certify(&data, &[&name]));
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
        options.follows_members = false;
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
    assert_eq!(
        Vec::from_iter(members.iter().map(|member| member.id.0)),
        [2, 3]
    );

    let follower = members.iter().find(|member| !member.leader).unwrap().id;
    let term = admin.transfer_leadership(Some(follower)).unwrap();
    let leads = || {
        admin
            .status(follower)
            .ok()
            .filter(|status| status.role == "leader")
    };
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
        .start(NetworkOptions::default(), disk, Counter::default())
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
        let hello = frame(b"raft-cli\x01\0\x05\0\0\0\x01\x05");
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
    let count =
        std::env::var("RAFT_REMOTE_GROUPS").map_or(sized(6, 30), |count| count.parse().unwrap());
    (1_000..).map(GroupId).take(count)
}
