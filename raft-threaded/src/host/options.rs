//! The options of a host.
//!
//! This code runs on the caller's thread.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use raft_core::groups::GroupsOptions;
use raft_core::wal::SharedWalOptions;
use raft_core::{ADDRESS_BYTES_MAX, GroupId, NodeId, Options, Span};

use crate::address::{check_not_for_listening, is_one_place, parse_member_address};
use crate::net::security::Credentials;
#[cfg(feature = "tls")]
use crate::net::tls::{Secret, TlsOptions};
use crate::runtime::hosted::DeletionHook;
use crate::storage::snapshots::SNAPSHOT_DISTANCE_FACTOR;

/// The data folder, addresses and tunables of a [`Host`](crate::Host).
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct HostOptions {
    /// The data folder, created by [`init_first_host`](crate::init_first_host) or
    /// [`init_host`](crate::init_host).
    pub data: PathBuf,
    /// The address to listen on for other hosts.
    pub listen: SocketAddr,
    /// All hosts with their addresses, as `host:port` or in the form of a custom transport. Include
    /// this one: hosts that do not list it yet answer there.
    ///
    /// This adds to the hosts in the data folder, and replaces their addresses. Only
    /// [`Host::set_hosts`](crate::Host::set_hosts) forgets a host, or adds a forgotten one again.
    pub hosts: BTreeMap<NodeId, String>,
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
    /// The address of an HTTP port for metrics and probes, as
    /// [`ServerOptions::metrics`](crate::ServerOptions::metrics). The host is ready unless it has
    /// replicas and none serves clients.
    ///
    /// Default: none.
    #[cfg(feature = "metrics")]
    pub metrics: Option<SocketAddr>,
    /// Tunables of each replica; times are in nanoseconds.
    pub node: Options,
    /// The budgets that all replicas share. The host sets `pulse_interval` and `link_timeout` to the heartbeat interval and the
    /// election timeout of `node`, which should be the same on all hosts.
    ///
    /// Default: a `snapshot_distance_factor` of 2, as for a server.
    pub groups: GroupsOptions,
    /// Tunables of the log.
    pub log: SharedWalOptions,
    /// The interval at which the members of each group [compare their states](crate::ServerOptions::compare_interval).
    ///
    /// Default 0, which means never, because each comparison wakes an idle group.
    pub compare_interval: Duration,
    /// The memory for the latest [events](crate::guide::watching) that each replica has for itself. Beyond
    /// it, replicas share [`GroupsOptions::shared_event_bytes`].
    ///
    /// Default 256 KiB.
    pub event_bytes_max: usize,
    pub(super) on_deleted: DeletionHook,
    /// A host that was given to [`HostOptions::new`] with two addresses.
    pub(super) repeated: Option<NodeId>,
}

impl HostOptions {
    /// Creates options with every tunable at its default. If a host is given with two addresses, the start fails.
    pub fn new(
        data: impl Into<PathBuf>,
        listen: SocketAddr,
        hosts: impl IntoIterator<Item = (NodeId, String)>,
    ) -> Self {
        let HostList { hosts, repeated } = collect_hosts(hosts);
        let mut groups = GroupsOptions::default();
        groups.snapshot_distance_factor = SNAPSHOT_DISTANCE_FACTOR;
        Self {
            data: data.into(),
            listen,
            hosts,
            repeated,
            #[cfg(feature = "tls")]
            secret: None,
            #[cfg(feature = "tls")]
            tls: None,
            trusts_network: false,
            #[cfg(feature = "metrics")]
            metrics: None,
            node: Options::default(),
            groups,
            log: SharedWalOptions::default(),
            compare_interval: Duration::ZERO,
            event_bytes_max: 256 << 10,
            on_deleted: DeletionHook::default(),
        }
    }

    /// Sets the election timeout of all replicas, and adjusts the options that depend on it: see
    /// [`Options::set_election_timeout`] and [`GroupsOptions::set_election_timeout`].
    pub fn set_election_timeout(&mut self, timeout: impl Into<Span>) {
        let timeout = timeout.into();
        self.node.set_election_timeout(timeout);
        self.groups.set_election_timeout(timeout);
    }

    /// Sets a function that removes the files of a group's state machine, if it has any. A procedure on any host can delete a replica
    /// here. The function runs on a thread of the host after each deletion, and the group gets no new replica before it has returned.
    /// A crash can come between the two, so also remove the files of unknown groups after a start.
    /// Spare those that still wait for an [import](crate::Host::import). An import that fails does
    /// not call the function.
    pub fn on_deleted(&mut self, remove_files: impl Fn(GroupId) + Send + Sync + 'static) {
        self.on_deleted = DeletionHook::new(remove_files);
    }

    pub(crate) const fn credentials(&self) -> Credentials<'_> {
        Credentials {
            #[cfg(feature = "tls")]
            tls: self.tls.as_ref(),
            #[cfg(feature = "tls")]
            secret: self.secret.as_ref(),
            ..Credentials::plain(self.trusts_network)
        }
    }
}

/// The addresses that the transport of a host understands.
#[derive(Clone, Copy, Debug)]
pub(super) enum AddressForm {
    /// `host:port`, for TCP.
    Socket,
    /// Any text, for a custom transport.
    Opaque,
}

impl AddressForm {
    /// Returns an address in normal form, or the reason why the text is none.
    pub(super) fn parse(self, text: &str) -> Result<String, String> {
        check_not_for_listening(text).map_err(|error| error.to_string())?;
        match self {
            Self::Socket => parse_member_address(text).map_err(|error| error.to_string()),
            Self::Opaque if (1..=ADDRESS_BYTES_MAX).contains(&text.len()) => Ok(text.to_string()),
            Self::Opaque => Err(format!(
                "expected 1 to {ADDRESS_BYTES_MAX} bytes, found {}",
                text.len()
            )),
        }
    }

    /// Returns whether two addresses are known to lead to the same host.
    pub(super) fn is_same(self, one: &str, other: &str) -> bool {
        match self {
            Self::Socket => is_one_place(one, other),
            Self::Opaque => one == other,
        }
    }
}

/// A list of hosts that the program has given, before its check.
pub(super) struct HostList {
    /// The first address of each host.
    pub(super) hosts: BTreeMap<NodeId, String>,
    /// A host that was given with two different addresses, which makes the list invalid.
    pub(super) repeated: Option<NodeId>,
}

/// Sorts hosts by their ids. A host with two addresses is only noted, because [`HostOptions::new`] cannot fail.
pub(super) fn collect_hosts(list: impl IntoIterator<Item = (NodeId, String)>) -> HostList {
    let mut hosts = BTreeMap::new();
    let mut repeated = None;
    for (host, address) in list {
        let first_address = hosts.entry(host).or_insert_with(|| address.clone());
        if *first_address != address {
            repeated = Some(host);
        }
    }
    HostList { hosts, repeated }
}
