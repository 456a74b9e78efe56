//! The options of a server.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use raft_core::replica::ReplicaOptions;
use raft_core::wal::WalOptions;
use raft_core::{NodeId, Options, PeerList, Span};

use crate::address::parse_address;
use crate::error::StartError;
use crate::net::client_port::Endpoint;
use crate::net::security::{Credentials, check_client_port, check_password};
#[cfg(feature = "tls")]
use crate::net::tls::{Secret, TlsOptions};
use crate::storage::snapshots::SNAPSHOT_DISTANCE_FACTOR;

/// The data folder, addresses and tunables of a server.
///
/// ```
/// use raft_core::NodeId;
/// use raft_threaded::{ServerOptions, parse_nodes};
///
/// let peers = parse_nodes("1=db1:7100,2=db2:7100,3=db3:7100")?;
/// let options = ServerOptions::with_peers(NodeId(2), "/mnt/volume/app/node", peers);
/// assert_eq!(options.listen.to_string(), "0.0.0.0:7100");
/// # Ok::<(), raft_threaded::InvalidNode>(())
/// ```
#[derive(Clone, Debug)]
pub struct ServerOptions {
    /// The data folder. Without an `id`, create it first with [`init`](crate::init) or
    /// [`init_joiner`](crate::init_joiner).
    pub data: PathBuf,
    /// The id of this node. With it, the start creates the data folder of an empty node if there is
    /// none, by the rules of [`init_if_empty`](crate::init_if_empty).
    ///
    /// Default: none.
    pub id: Option<NodeId>,
    /// The list of all nodes, as for [`Server::set_peers`](crate::Server::set_peers).
    ///
    /// Default: none.
    pub peers: Option<PeerList>,
    /// The address to listen on for peers. Peers connect to the address in the configuration.
    pub listen: SocketAddr,
    /// The secret that all nodes share, which authenticates peers and encrypts their connections.
    ///
    /// Default: none. Beyond loopback, the start then needs `tls` or `trusts_network`.
    #[cfg(feature = "tls")]
    pub secret: Option<Secret>,
    /// Certificates, which encrypt the client ports. Without a `secret`, they also authenticate
    /// peers and encrypt their connections.
    ///
    /// Default: none.
    #[cfg(feature = "tls")]
    pub tls: Option<TlsOptions>,
    /// Allows plain connections with peers beyond loopback. Every machine that reaches the port, or
    /// takes the address of a peer, can then read and change all data.
    ///
    /// Default: false.
    pub trusts_network: bool,
    /// The address of an HTTP port with [`/metrics`, `/health` and `/ready`](crate::guide::monitoring).
    /// It opens before the log is recovered, and closes with the server.
    ///
    /// Default: none.
    #[cfg(feature = "metrics")]
    pub metrics: Option<SocketAddr>,
    /// Tunables of the node; times are in nanoseconds.
    pub node: Options,
    /// Tunables of the log.
    pub log: WalOptions,
    /// The interval at which the members compare their states, if the state machine has a
    /// [canonical image](raft_core::replica::StateMachine::canonical_image). Each comparison takes
    /// an image on each member, at about the same time. The interval of the leader counts. With 0,
    /// this server takes no part, and begins no comparison while it leads.
    ///
    /// Default: 10 minutes.
    pub compare_interval: Duration,
    /// The memory for the latest [events](crate::guide::watching) of the state machine, which
    /// decides how far subscribers may fall behind.
    ///
    /// Default: 64 MiB.
    pub event_bytes_max: usize,
    /// Lets the log grow to this multiple of the latest snapshot before the next one is taken, as
    /// far as the disk has room. With 0, the whole state is written after each
    /// [`snapshot_log_bytes`](Options::snapshot_log_bytes).
    ///
    /// Default: 2.
    pub snapshot_distance_factor: u32,
    /// Whether [recordings](crate::Server::record) contain whole commands, so that a test can replay
    /// the state machine, too. Otherwise they have only their sizes.
    ///
    /// Default: false.
    pub records_commands: bool,
}

impl ServerOptions {
    /// Creates the options of a node in a cluster that runs itself: the listed nodes form it, an
    /// empty node joins it, and a lost disk is replaced. Give all nodes the same list, which includes
    /// them. The page `forming` in the guide of `raft_core` has the rules.
    ///
    /// The parent of `data` has to exist. Create it once, inside the volume, so that the start fails
    /// if the volume is not mounted.
    ///
    /// The node listens at its listed address. If that has a name, it listens on the listed port of
    /// all IPv4 addresses, or of 127.0.0.1 for `localhost`. Set `listen` for anything else.
    #[must_use]
    pub fn with_peers<A: Into<String>>(
        id: NodeId,
        data: impl Into<PathBuf>,
        peers: impl IntoIterator<Item = (NodeId, A)>,
    ) -> Self {
        let peers = PeerList::new(peers).form_cluster().replace_lost();
        // Without such an address, the start refuses the list, or has a transport that needs none.
        let unused = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
        let listen = peers.address(id).and_then(listen_address);
        Self {
            id: Some(id),
            peers: Some(peers),
            ..Self::new(data, listen.unwrap_or(unused))
        }
    }

    /// Creates the options of a node in a cluster that is run by hand.
    #[must_use]
    pub fn new(data: impl Into<PathBuf>, listen: SocketAddr) -> Self {
        let replica = ReplicaOptions::default();
        Self {
            data: data.into(),
            id: None,
            peers: None,
            listen,
            #[cfg(feature = "tls")]
            secret: None,
            #[cfg(feature = "tls")]
            tls: None,
            trusts_network: false,
            #[cfg(feature = "metrics")]
            metrics: None,
            node: Options::default(),
            log: WalOptions::default(),
            compare_interval: replica.compare_interval.into(),
            event_bytes_max: replica.event_bytes_max,
            snapshot_distance_factor: SNAPSHOT_DISTANCE_FACTOR,
            records_commands: false,
        }
    }

    /// Checks that neither the port for peers nor that of a [front](crate::front) admits strangers.
    /// The start does so too, but this needs no data folder.
    ///
    /// # Errors
    ///
    /// If a port beyond loopback is unprotected and its network is not trusted, or if the password
    /// is the secret.
    pub fn check_ports(&self, clients: &Endpoint) -> Result<(), StartError> {
        let credentials = self.credentials();
        let password = clients.password.as_ref();
        credentials.check_peer_port(self.listen)?;
        check_client_port(clients.address, password, clients.trusts_network)?;
        check_password(password, credentials.secret)
    }

    pub(super) const fn credentials(&self) -> Credentials<'_> {
        Credentials {
            #[cfg(feature = "tls")]
            tls: self.tls.as_ref(),
            #[cfg(feature = "tls")]
            secret: self.secret.as_ref(),
            ..Credentials::plain(self.trusts_network)
        }
    }

    pub(super) fn replica(&self) -> ReplicaOptions {
        ReplicaOptions {
            compare_interval: Span::from(self.compare_interval),
            event_bytes_max: self.event_bytes_max,
            snapshot_distance_factor: self.snapshot_distance_factor,
            records_commands: self.records_commands,
            ..self.node.into()
        }
    }
}

/// Returns where a node listens whose peers connect to this address.
fn listen_address(listed: &str) -> Option<SocketAddr> {
    let address = parse_address(listed).ok()?;
    if let Ok(literal) = address.parse() {
        return Some(literal);
    }
    let (name, port) = address.rsplit_once(':')?;
    let ip = if name.eq_ignore_ascii_case("localhost") {
        Ipv4Addr::LOCALHOST
    } else {
        Ipv4Addr::UNSPECIFIED
    };
    Some(SocketAddr::from((ip, port.parse().ok()?)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_listens_where_its_peers_look_for_it() {
        for (listed, expected) in [
            ("10.0.0.1:7100", "10.0.0.1:7100"),
            ("[::1]:7100", "[::1]:7100"),
            (" tcp://127.0.0.2:7100/", "127.0.0.2:7100"),
            ("LocalHost:7100", "127.0.0.1:7100"),
            ("db1:7100", "0.0.0.0:7100"),
            ("queue/of/a/transport", "127.0.0.1:0"),
        ] {
            let options = ServerOptions::with_peers(NodeId(1), "data", [(NodeId(1), listed)]);
            assert_eq!(options.listen.to_string(), expected);
        }
    }
}
