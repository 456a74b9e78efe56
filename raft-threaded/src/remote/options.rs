//! Options of a client port, and of clients.
//!
//! The checks run on the thread that opens a port or creates a client. `is_admin` runs on the thread of the port.

use std::net::SocketAddr;
#[cfg(feature = "tls")]
use std::path::PathBuf;
use std::time::Duration;

use raft_core::remote::PortOptions;
use raft_core::{ClusterId, GroupId, NodeId, Span};

use crate::address::parse_address;
use crate::net::password::Password;

/// The longest patience: a year, which can be added to any time without an overflow.
const PATIENCE_MAX: Duration = Duration::from_secs(365 * 86_400);

/// The options of a port for [`RemoteClient`](crate::RemoteClient), see
/// [`Server::serve_clients`](crate::Server::serve_clients).
///
/// ```
/// use raft_threaded::{ClientPort, Password};
///
/// let mut port = ClientPort::new("0.0.0.0:7200".parse()?);
/// port.password = Some(Password::from_secret("open sesame")?);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct ClientPort {
    /// The address to listen on.
    pub listen: SocketAddr,
    /// The password that clients must send. Connections end within about two seconds if their password is
    /// removed from its file.
    ///
    /// Default: none. Beyond loopback, the port then needs `trusts_network`.
    pub password: Option<Password>,
    /// Allows a port beyond loopback without a password. Every machine that reaches it can then send
    /// commands and queries.
    ///
    /// Default: false.
    pub trusts_network: bool,
    /// The password of a [`RemoteAdmin`](crate::RemoteAdmin), which must differ from that of clients. It also allows commands
    /// and queries.
    ///
    /// Default: none, which turns remote administration off.
    pub admin_password: Option<Password>,
    /// The address at which clients reach this port, as `host:port`. They learn it from any member, so it must be valid for the
    /// certificate, too. A loopback address is used only by clients that were given one.
    ///
    /// Default: the address that the port listens on. If that is `0.0.0.0` or `[::]`, the host is the one at which peers reach
    /// this node.
    pub advertise: Option<String>,
    /// The maximum number of clients. Another one is refused, and tries the next server. Administrators have eight more places.
    ///
    /// Each client needs a file descriptor. The port also refuses clients that would take one of the
    /// last 64 that the process may open, and on a host two more for each other host. These are left
    /// to files, peers and administrators.
    ///
    /// Default: 1,024.
    pub clients_max: usize,
    /// The size of the largest command or query.
    ///
    /// Default: 16 MiB, as [`Options::command_bytes_max`](raft_core::Options::command_bytes_max), which also applies.
    pub request_bytes_max: u64,
    /// The maximum number of requests of one client without an answer, at least 1. Further ones wait. At a host, the
    /// limit applies to each group.
    ///
    /// Default: 1,024.
    pub requests_max: u32,
    /// The size of one client's requests without an answer from which further ones wait; at a host, for each group. Its queries
    /// and events also wait while it has this many bytes of unread answers.
    ///
    /// Default: 16 MiB.
    pub waiting_bytes_max: usize,
    /// The memory for requests without an answer and for unread answers, of all clients together.
    ///
    /// Each client may use as much as is free. While there is less, the requests of those that use most wait. A client
    /// that does not read its answers is disconnected after two minutes, or after five seconds if it sends more requests
    /// than fit. The largest request always fits. Besides, the server keeps up to 64 KiB of the input of each client.
    /// One reply or batch of events for each client, and the replies to commands, can exceed the limit.
    ///
    /// Default: 256 MiB.
    pub memory_bytes_max: usize,
    /// The maximum time from the connection to the password.
    ///
    /// Default: 10 s.
    pub handshake_timeout: Duration,
    /// The time after which a connection without traffic is closed. Its client connects again when it needs to. A client that
    /// follows the members or watches events is never idle.
    ///
    /// Default: 10 min.
    pub idle_timeout: Duration,
}

impl ClientPort {
    /// Returns the default options for a port at this address.
    #[must_use]
    pub const fn new(listen: SocketAddr) -> Self {
        Self {
            listen,
            password: None,
            trusts_network: false,
            admin_password: None,
            advertise: None,
            clients_max: 1_024,
            request_bytes_max: 16 << 20,
            requests_max: 1_024,
            waiting_bytes_max: 16 << 20,
            memory_bytes_max: 256 << 20,
            handshake_timeout: Duration::from_secs(10),
            idle_timeout: Duration::from_secs(600),
        }
    }

    /// Returns the options for the sans-IO port of this node.
    pub(super) fn limits(&self, node: NodeId) -> PortOptions {
        let mut options = PortOptions::new(node);
        options.has_administration = self.admin_password.is_some();
        options.clients_max = self.clients_max;
        options.request_bytes_max = self.request_bytes_max;
        options.requests_max = self.requests_max;
        options.waiting_bytes_max = self.waiting_bytes_max;
        options.memory_bytes_max = self.memory_bytes_max;
        options.handshake_timeout = Span::from(self.handshake_timeout);
        options.idle_timeout = Span::from(self.idle_timeout);
        options
    }

    /// Returns why no port can be opened with these options, if so.
    pub(super) fn check(&self) -> Result<(), String> {
        if self.clients_max == 0 || self.handshake_timeout.is_zero() || self.idle_timeout.is_zero()
        {
            let why = "`clients_max`, `handshake_timeout` and `idle_timeout` must be above zero";
            return Err(why.to_string());
        }
        if let (Some(admin), Some(client)) = (&self.admin_password, &self.password)
            && client.is(&admin.first())
        {
            let why =
                "`admin_password` must differ from `password`, or every client could administer";
            return Err(why.to_string());
        }

        let Some(text) = &self.advertise else {
            return Ok(());
        };
        let address = parse_address(text)
            .map_err(|error| format!("`advertise` is '{text}', which is no address: {error}"))?;
        match address.parse::<SocketAddr>() {
            Ok(address) if address.ip().is_unspecified() => Err(format!(
                "`advertise` is '{text}', expected a host that clients can reach"
            )),
            Ok(_) | Err(_) => Ok(()),
        }
    }

    /// Returns whether a client has shown the password for administration.
    pub(super) fn is_admin(&self, shown: &[u8]) -> bool {
        let is_shown = |password: &Password| password.is(shown);
        // The files of both passwords may have become equal since the start, which must not make every client an administrator.
        self.admin_password.as_ref().is_some_and(is_shown)
            && !self.password.as_ref().is_some_and(is_shown)
    }

    /// Returns the address that the members tell clients for a port that listens at `bound`. For a port that listens on all interfaces,
    /// it is only `:port`, which stands for the host at which peers reach this node.
    pub(super) fn advertised(&self, bound: SocketAddr) -> String {
        match &self.advertise {
            Some(address) => parse_address(address).unwrap_or_else(|_| address.clone()),
            None if bound.ip().is_unspecified() => format!(":{}", bound.port()),
            None => bound.to_string(),
        }
    }
}

/// The options of a [`RemoteClient`](crate::RemoteClient).
///
/// ```
/// use raft_threaded::RemoteOptions;
/// use std::time::Duration;
///
/// let mut options = RemoteOptions::new(["db1:7200", "db2:7200", "db3:7200"]);
/// options.timeout = Duration::from_secs(5);
/// ```
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct RemoteOptions {
    /// The addresses of the client ports, preferably all. Any server accepts any request; the client stays with one
    /// until it fails.
    pub nodes: Vec<String>,
    /// The group to use, if the addresses are those of hosts. A host refuses a client without a group, and a server refuses one with a group.
    /// For many groups, use [`RemoteHosts`](crate::RemoteHosts) instead.
    ///
    /// Default: none.
    pub group: Option<GroupId>,
    /// The cluster of the hosts, as in their [status](crate::HostStatus). With it, even the first
    /// connection is checked.
    ///
    /// Default: none. The client stays with the first cluster that a host names.
    pub host_cluster: Option<ClusterId>,
    /// Whether the client moves on to another cluster that takes the place of its own, as after a
    /// restore or `solo`. It cannot tell a recovered cluster from an unrelated one. It never moves
    /// to another cluster of hosts.
    ///
    /// Default: false. The client stays with the cluster that it has met first, for each group. A
    /// request that finds only another one fails with both ids.
    pub follows_recovery: bool,
    /// Whether the client learns the addresses of all members, and of new ones, once it has connected. It then keeps a
    /// connection even while it is idle, and survives the replacement of all servers in `nodes`. With a `group`, it
    /// learns the addresses of all hosts from those that it uses, and keeps no connection for that.
    ///
    /// Default: true.
    pub follows_members: bool,
    /// The password, if the servers require one.
    pub password: Option<Password>,
    /// The file with the certificates of the authority, if the servers encrypt. Each server's certificate must be valid
    /// for its host name; at a loopback address, that of any node is valid.
    #[cfg(feature = "tls")]
    pub tls_ca: Option<PathBuf>,
    /// The maximum duration of a request, including retries. If it is below `patience`, a request
    /// fails at a silent server, and the next one goes to another.
    ///
    /// Default: 30 s.
    pub timeout: Duration,
    /// The maximum time to wait for one server before a request is sent to the next. The first reply counts, also if
    /// it is that of an earlier attempt. A query that the state machine is executing by then goes to no other server.
    ///
    /// Default: 2 s, longer than an election usually takes.
    #[doc(alias("timeout"))]
    pub patience: Duration,
    /// The maximum number of requests without a reply. Another one fails at once. With [`RemoteHosts`](crate::RemoteHosts), each
    /// client of a group has this limit.
    ///
    /// Default: 65,536.
    pub requests_max: usize,
}

impl RemoteOptions {
    /// Returns the default options for these servers.
    pub fn new<A: Into<String>>(nodes: impl IntoIterator<Item = A>) -> Self {
        Self {
            nodes: nodes.into_iter().map(Into::into).collect(),
            group: None,
            host_cluster: None,
            follows_recovery: false,
            follows_members: true,
            password: None,
            #[cfg(feature = "tls")]
            tls_ca: None,
            timeout: Duration::from_secs(30),
            patience: Duration::from_secs(2),
            requests_max: 65_536,
        }
    }

    /// Returns why no request can succeed with these options, if so. Limits the patience to what timers accept.
    pub(super) fn check(&mut self) -> Result<(), String> {
        self.patience = self.patience.min(PATIENCE_MAX);
        if self.requests_max == 0 {
            return Err("`requests_max` must be above zero".to_string());
        }
        #[cfg(feature = "tls")]
        if let Some(file) = &self.tls_ca
            && let Err(error) = std::fs::File::open(file)
        {
            return Err(format!("cannot read `tls_ca`, {}: {error}", file.display()));
        }
        Ok(())
    }
}
