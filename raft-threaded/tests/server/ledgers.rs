//! A cluster in this process whose servers emit events and have client ports.

use std::collections::BTreeMap;
use std::time::Duration;

use raft_core::NodeId;
use raft_core::replica::Simple;
use raft_threaded::{
    Client, ClientPort, Joiner, MemberRole, MemoryDisk, Network, NetworkOptions, Password,
    RemoteAdmin, RemoteClient, RemoteOptions, Server,
};

use crate::support::{Ledger, LedgerClient, elect, eventually, network_options};

pub(crate) struct Ledgers {
    pub(crate) network: Network,
    pub(crate) servers: BTreeMap<u64, Server<Simple<Ledger>>>,
    pub(crate) addresses: BTreeMap<u64, String>,
    joiner_options: NetworkOptions,
    configure: fn(&mut ClientPort),
}

pub(crate) fn short_timeouts() -> NetworkOptions {
    let mut options = NetworkOptions::default();
    options.node.request_timeout = raft_core::Span::from_millis(1_000);
    options
}

impl Ledgers {
    /// Starts a cluster, and waits until all nodes know each other's ports.
    pub(crate) fn start(nodes: usize) -> Self {
        Self::start_with(&vec![network_options(); nodes])
    }

    /// The same, with a node for each of these limits of events.
    pub(crate) fn with_event_bytes(options: NetworkOptions, limits: &[usize]) -> Self {
        let of_node = |&event_bytes_max| NetworkOptions {
            event_bytes_max,
            ..options
        };
        Self::start_with(&Vec::from_iter(limits.iter().map(of_node)))
    }

    /// The same for tests that wait until nodes miss each other. The leader may change at any time.
    pub(crate) fn with_short_timeout(nodes: usize) -> Self {
        Self::start_with(&vec![short_timeouts(); nodes])
    }

    fn start_with(options: &[NetworkOptions]) -> Self {
        let cluster = Self::new(options, |port| {
            port.admin_password = Some(Password::from_secret("admin").unwrap())
        });
        for &node in cluster.servers.keys() {
            let admin = cluster.admin(node);
            eventually("the addresses of all members", || {
                let members = admin.status(NodeId(node)).unwrap().members;
                members
                    .iter()
                    .all(|member| member.client_address.is_some())
                    .then_some(())
            });
        }
        cluster
    }

    pub(crate) fn with(nodes: usize, configure: fn(&mut ClientPort)) -> Self {
        Self::new(&vec![network_options(); nodes], configure)
    }

    fn new(options: &[NetworkOptions], configure: fn(&mut ClientPort)) -> Self {
        let mut cluster = Self {
            network: Network::new().unwrap(),
            servers: BTreeMap::new(),
            addresses: BTreeMap::new(),
            joiner_options: options[0],
            configure,
        };
        let ids: Vec<_> = (1..).take(options.len()).map(NodeId).collect();
        for ((node, disk), options) in (1..).zip(Network::init(&ids).unwrap()).zip(options) {
            cluster.run(node, disk, *options);
        }
        elect(&cluster.servers[&1]);
        eventually("a leader", || cluster.local(1).position().ok());
        cluster
    }

    fn run(&mut self, node: u64, disk: MemoryDisk, options: NetworkOptions) {
        let server = self
            .network
            .start(options, disk, Simple(Ledger::default()))
            .unwrap();
        let mut port = ClientPort::new("127.0.0.1:0".parse().unwrap());
        (self.configure)(&mut port);
        self.addresses
            .insert(node, server.serve_clients(port).unwrap().to_string());
        self.servers.insert(node, server);
    }

    /// Starts a node that waits to be attached.
    pub(crate) fn joiner(&mut self, id: u64) -> Joiner {
        let node = NodeId(id);
        self.run(id, Network::init_joiner(node).unwrap(), self.joiner_options);
        let (address, part) = (Network::address(node), MemberRole::Voter);
        Joiner {
            node,
            address,
            part,
        }
    }

    /// Cuts a node off, and lets it forget the ports of the others, as after a restart.
    pub(crate) fn isolate(&self, node: u64) {
        self.network.cut_off(NodeId(node));
        let admin = self.admin(node);
        eventually("a node that knows only its own port", || {
            let members = admin.status(NodeId(node)).unwrap().members;
            if members
                .iter()
                .filter(|member| member.client_address.is_some())
                .count()
                == 1
            {
                return Some(());
            }
            let mut port = ClientPort::new("127.0.0.1:0".parse().unwrap());
            port.advertise = Some(self.addresses[&node].clone());
            self.servers[&node].serve_clients(port).unwrap();
            None
        });
    }

    pub(crate) fn local(&self, node: u64) -> Client<Simple<Ledger>> {
        self.servers[&node].client()
    }

    /// Returns options with the address of only one node.
    pub(crate) fn options(&self, node: u64) -> RemoteOptions {
        let mut options = RemoteOptions::new([&self.addresses[&node]]);
        options.timeout = Duration::from_secs(60);
        options
    }

    pub(crate) fn remote(&self, node: u64) -> LedgerClient {
        RemoteClient::new(self.options(node)).unwrap()
    }

    pub(crate) fn admin(&self, node: u64) -> RemoteAdmin {
        let mut options = self.options(node);
        options.password = Some(Password::from_secret("admin").unwrap());
        RemoteAdmin::new(options).unwrap()
    }
}
