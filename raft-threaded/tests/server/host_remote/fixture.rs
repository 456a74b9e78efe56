//! Hosts with client ports, whose groups keep lists of numbers. `long` links to this file.
//!
//! `RAFT_REMOTE_GROUPS` sets the number of groups for the tests of `RemoteHosts`.

#![allow(dead_code, reason = "each test program uses a part")]

use crate::support::sizes::sized;
use crate::support::{Authority, LONG_ELECTION_TIMEOUT, Numbers, free_port, kill_host};
use raft_core::replica::{Applied, Described, Filter, Outbox, Simple, SimpleMachine};
use raft_core::{ClusterId, GroupId, NodeId, Span};
use raft_threaded::RemoteHosts;
use raft_threaded::{
    ClientPort, Host, HostOptions, Password, RemoteClient, RemoteOptions, StartError, init_host,
};
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;
use tempfile::TempDir;

/// The number at which the replicas on host 1 panic.
pub(crate) const POISON: u64 = 666;
/// The number after which a replica has a deadline that it never moves.
pub(crate) const STAYS_DUE: u64 = u64::MAX;
pub(crate) const CLUSTER: ClusterId = ClusterId(7);
pub(crate) const PATIENCE: Duration = Duration::from_secs(60);

/// Keeps and emits numbers.
pub(crate) struct List {
    host: NodeId,
    numbers: Vec<u64>,
    outbox: Outbox,
}

impl List {
    pub(crate) fn at(host: NodeId) -> Simple<Self> {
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

pub(crate) type Lists = RemoteClient<Simple<List>>;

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
    pub(crate) options: RemoteOptions,
    pub(crate) settings: Vec<(HostOptions, ClientPort)>,
    pub(crate) folder: TempDir,
}

impl Hosts {
    /// Starts hosts, with TLS and passwords if they are protected.
    pub(crate) fn start(count: u64, is_protected: bool) -> Self {
        Self::start_with(count, is_protected, |_| {})
    }

    /// Starts hosts for a test that waits until they give up on each other.
    pub(crate) fn with_short_timeout(count: u64) -> Self {
        Self::start_with(count, false, |options| {
            options.node.election_timeout = raft_core::Options::default().election_timeout;
        })
    }

    pub(crate) fn start_with(
        count: u64,
        is_protected: bool,
        adjust: impl Fn(&mut HostOptions),
    ) -> Self {
        Self::start_in(CLUSTER, count, is_protected, adjust)
    }

    pub(crate) fn start_in(
        cluster: ClusterId,
        count: u64,
        is_protected: bool,
        adjust: impl Fn(&mut HostOptions),
    ) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let authority = is_protected.then(|| Authority::new(folder.path(), "authority"));
        let peer = |id| (NodeId(id), format!("127.0.0.1:{}", free_port()));
        let peers: Vec<_> = (1..=count).map(peer).collect();
        let password = is_protected.then(|| Password::from_secret("sesame").unwrap());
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
            port.admin_password = Some(Password::from_secret("admin").unwrap());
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
    pub(crate) fn create_many(&self, nodes: &[u64]) {
        let nodes = Vec::from_iter(nodes.iter().copied().map(NodeId));
        self.hosts[0]
            .create_all(many_groups().map(|group| (group, nodes.clone())))
            .unwrap();
    }

    pub(crate) fn stop_last(&mut self) {
        kill_host(self.hosts.pop().unwrap());
    }

    pub(crate) fn start_last(&mut self) {
        let place = self.hosts.len();
        let (options, port) = &self.settings[place];
        self.hosts
            .push(start_host(NodeId(place as u64 + 1), options, port));
    }

    /// Returns how many messages and writes the groups of each host have caused.
    pub(crate) fn work(&self) -> Vec<(u64, u64)> {
        let all = self.hosts.iter().map(|host| host.status().unwrap());
        Vec::from_iter(all.map(|status| (status.group_messages, status.log_writes)))
    }

    /// Returns whether the work has not grown after some time.
    pub(crate) fn stays_at(&self, before: &[(u64, u64)], time: Duration) -> bool {
        crossbeam_channel::after(time).recv().unwrap();
        self.work() == before
    }

    pub(crate) fn options(&self, group: u64) -> RemoteOptions {
        let mut options = self.options.clone();
        options.group = Some(GroupId(group));
        options
    }

    pub(crate) fn client(&self, group: u64) -> Lists {
        RemoteClient::new(self.options(group)).unwrap()
    }

    /// Returns a client that knows only the first host.
    pub(crate) fn client_of_first(&self, group: u64) -> Lists {
        let mut options = self.options(group);
        options.nodes.truncate(1);
        options.follows_members = false;
        RemoteClient::new(options).unwrap()
    }

    /// Returns an administrator who is given the ports of so many hosts.
    pub(crate) fn administrator(&self, known: usize) -> RemoteHosts {
        let mut options = self.options.clone();
        options.nodes.truncate(known);
        options.password = Some(Password::from_secret("admin").unwrap());
        RemoteHosts::new(options).unwrap()
    }

    /// Creates groups on the first three hosts, each with the last two digits of its id as its first number. A larger one could
    /// be a planned panic of `List`.
    pub(crate) fn fill(&self, groups: u64) -> RemoteHosts {
        let remote = self.administrator(self.hosts.len());
        let placed = (0..groups).map(|group| (GroupId(group), ids([1, 2, 3])));
        remote.admin().create_all(placed).unwrap();
        for group in 0..groups {
            push(&remote.group(GroupId(group)), group % 100);
        }
        remote
    }
}

pub(crate) fn start_host(
    node: NodeId,
    options: &HostOptions,
    port: &ClientPort,
) -> Host<Simple<List>> {
    let host = Host::start(options.clone(), move |_| Some(List::at(node))).unwrap();
    host.serve_clients(port.clone()).unwrap();
    host
}

pub(crate) fn any_port() -> SocketAddr {
    SocketAddr::from(([127, 0, 0, 1], 0))
}

pub(crate) fn push(client: &Lists, number: u64) -> Vec<u64> {
    client.propose(&Described(number)).unwrap()
}

pub(crate) fn watch(client: &Lists) -> Numbers {
    client.watch(client.position().unwrap(), Filter::ALL)
}

/// The ids lie above [`POISON`], so they can serve as commands.
pub(crate) fn many_groups() -> impl Iterator<Item = GroupId> {
    let count =
        std::env::var("RAFT_REMOTE_GROUPS").map_or(sized(6, 30), |count| count.parse().unwrap());
    (1_000..).map(GroupId).take(count)
}

pub(crate) fn ids<const N: usize>(hosts: [u64; N]) -> Vec<NodeId> {
    hosts.map(NodeId).to_vec()
}
