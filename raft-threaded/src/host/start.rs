//! The data folder of a host, and its start.
//!
//! This code runs on the caller's thread, which owns the replicas until `Running::start` hands them to the driving thread. A store
//! is the durable state of one replica, and the boot number counts the starts of the host.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::path::Path;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use mio::Registry;
use raft_core::collections::set_of;
use raft_core::groups::{Groups, GroupsOptions};
use raft_core::replica::StateMachine;
use raft_core::wal::{RecoveryError, SharedWal};
use raft_core::{ClusterId, GroupId, NodeId, RestoreError, Span, Versions};
use tracing::{info, warn};

use super::Host;
use super::handle::HostHandle;
use super::options::{AddressForm, HostOptions};
use crate::error::StartError;
use crate::net::listener::{Listener, listen};
use crate::net::security::Security;
use crate::os::clock;
use crate::os::random::random;
use crate::ports::Ports;
use crate::running::{Parts, Running, Workers};
use crate::runtime::hosted::{Replicas, Setup, call_limits};
use crate::runtime::main_loop::io::Io;
use crate::runtime::main_loop::{LOG_EVENTS_WAITING, TCP_TOKENS, poller};
use crate::runtime::resources::Resources;
use crate::storage::disk::file::FileDisk;
use crate::storage::folder::closed_mark::is_marked;
use crate::storage::folder::hosts_file::{HostsFile, StoredHosts};
use crate::storage::folder::snapshot_folders::{SNAPSHOTS, remove_leftovers};
use crate::storage::folder::{check_unused, open, recovery};
use crate::storage::log::shared;
use crate::storage::log::writer::LogEvent;
use crate::storage::usage::Changes;
use crate::storage::usage::disk::DiskGauge;
use crate::storage::usage::log::LogGauge;
use crate::threads::channel;
use crate::threads::inbox::{Outlet, Wakeup, inbox};
use crate::transport::custom::CustomTransport;
use crate::transport::handshake::host_identity;
use crate::transport::tcp::Tcp;
use crate::transport::{Introduction, Mailbox, PeerTransport, Transport, frame_bytes_max};

/// The number of segments that must fit on the disk: the log begins one for entries only if two more fit.
const SEGMENTS_NEEDED: u64 = 3;

/// Sets up the transport of the program.
type OpenCustom<'a> =
    Box<dyn FnOnce(Introduction, &Arc<Wakeup>) -> io::Result<CustomTransport> + 'a>;

/// How a host reaches the others.
enum Medium<'a> {
    Tcp,
    Custom(OpenCustom<'a>),
}

/// A [`Medium`] whose port, if it has one, is bound.
enum Endpoint<'a> {
    Tcp(Listener, Security),
    Custom(OpenCustom<'a>),
}

impl<'a> Medium<'a> {
    const fn address_form(&self) -> AddressForm {
        match self {
            Self::Tcp => AddressForm::Socket,
            Self::Custom(_) => AddressForm::Opaque,
        }
    }

    fn security(&self, options: &HostOptions, node: NodeId) -> Result<Security, StartError> {
        let credentials = options.credentials();
        match self {
            Self::Tcp => {
                credentials.check_peer_port(options.listen)?;
                credentials.load(|| Ok(node))
            }
            Self::Custom(_) => credentials.load_for_clients(),
        }
    }

    /// Binds the port for other hosts, if there is one, and notes it in `ports`.
    fn bind(self, options: &HostOptions, ports: &mut Ports) -> Result<Endpoint<'a>, StartError> {
        match self {
            Self::Tcp => {
                let listener = listen(options.listen, "hosts")?;
                ports.peers = listener.local_addr().ok();
                Ok(Endpoint::Tcp(listener, ports.security.clone()))
            }
            Self::Custom(open) => Ok(Endpoint::Custom(open)),
        }
    }
}

impl Endpoint<'_> {
    fn open(
        self,
        own: Introduction,
        options: &HostOptions,
        registry: &Registry,
        wakeup: &Arc<Wakeup>,
    ) -> Result<Box<dyn PeerTransport>, StartError> {
        match self {
            Self::Tcp(listener, security) => {
                let bytes_max = frame_bytes_max(&options.node);
                let tcp = Tcp::new(own, (listener, security), TCP_TOKENS, bytes_max, registry);
                let tcp = tcp.map_err(StartError::system("cannot poll the port for hosts"))?;
                Ok(Box::new(tcp))
            }
            Self::Custom(open) => {
                let custom = open(own, wakeup);
                let custom = custom.map_err(StartError::system("cannot set up the transport"))?;
                Ok(Box::new(custom))
            }
        }
    }
}

/// Begins a cluster of hosts: draws its id, and creates the data folder of its first [`Host`].
/// Returns the id, which [`init_host`] needs for each further host.
///
/// Hosts and remote clients refuse the hosts of other clusters by this id.
/// [`HostStatus::cluster`](crate::HostStatus::cluster) shows it later.
///
/// # Errors
///
/// If the folder cannot be created or is not empty.
pub fn init_first_host(node: NodeId, data: &Path) -> Result<ClusterId, StartError> {
    let cluster = ClusterId(random()?);
    init_host(node, cluster, data)?;
    Ok(cluster)
}

/// Creates the data folder of a further [`Host`], without groups. `cluster` is the id that
/// [`init_first_host`] has returned.
///
/// A host never creates its folder by itself, so a disk that is not mounted does not look like an empty host.
///
/// # Errors
///
/// If `cluster` is 0, or if the folder cannot be created or is not empty.
pub fn init_host(node: NodeId, cluster: ClusterId, data: &Path) -> Result<(), StartError> {
    if cluster == ClusterId::NONE {
        return Err(invalid(
            "cannot create a host",
            "expected a cluster id above 0".into(),
        ));
    }
    FileDisk::create_directory(data).map_err(|error| StartError::data(data, error))?;
    check_unused(data)?;
    SharedWal::create(&mut FileDisk::open(data)?, node, cluster)
        .map_err(|error| recovery(data, error))
}

impl<S> Host<S>
where
    S: StateMachine<Command: Send, Query: Send, Reply: Send> + Send + 'static,
{
    /// Opens the data folder, recovers the log, and starts all replicas.
    ///
    /// `machine` returns a new state machine for a group: now for each replica in the folder, and later on another thread for each
    /// new one. If it returns `None` or panics, a new replica is refused, and an existing one counts as
    /// [halted](crate::HealthIssue::Halted).
    ///
    /// # Errors
    ///
    /// If the folder is in use or holds no usable log of a host, if the address is in use, or if an option is invalid.
    /// Beyond loopback, also if the options have no secret, no certificates and no trusted network.
    pub fn start(
        options: HostOptions,
        machine: impl Fn(GroupId) -> Option<S> + Send + Sync + 'static,
    ) -> Result<Self, StartError> {
        Self::start_over(options, machine, Medium::Tcp)
    }

    /// Starts a host over a custom transport, as
    /// [`Server::start_with_transport`](crate::Server::start_with_transport) starts a server.
    /// `connect` receives the mailbox for incoming messages, and returns the transport for outgoing
    /// ones, which all groups share.
    ///
    /// The addresses in [`HostOptions::hosts`] can be any text of 1 to 1,024 bytes.
    /// [`HostOptions::listen`] is ignored. The transport has to encrypt messages and authenticate
    /// hosts: certificates apply only to client ports, and a secret is refused.
    ///
    /// # Errors
    ///
    /// As [`Host::start`], or the error that `connect` returned.
    pub fn start_with_transport<T: Transport + 'static>(
        options: HostOptions,
        machine: impl Fn(GroupId) -> Option<S> + Send + Sync + 'static,
        connect: impl FnOnce(Mailbox) -> io::Result<T>,
    ) -> Result<Self, StartError> {
        let letter_bytes_max = frame_bytes_max(&options.node);
        let open = |own, wakeup: &Arc<Wakeup>| {
            CustomTransport::open(own, letter_bytes_max, wakeup, connect)
        };
        Self::start_over(options, machine, Medium::Custom(Box::new(open)))
    }

    fn start_over(
        mut options: HostOptions,
        machine: impl Fn(GroupId) -> Option<S> + Send + Sync + 'static,
        medium: Medium<'_>,
    ) -> Result<Self, StartError> {
        complete_options(&mut options)?;
        let data = &options.data;
        let address_form = medium.address_form();
        let hosts = parse_hosts(&options.hosts, options.repeated, address_form)?;

        // Only the identity is read at first, because the checks below need it.
        let mut disk = open_host(data)?;
        let unusable = |error| log_error(data, error);
        let (node, cluster) = SharedWal::peek(&mut disk).map_err(unusable)?;
        let security = medium.security(&options, node)?;
        let mut stored = StoredHosts::read(data).map_err(|error| StartError::data(data, error))?;
        let hosts_file = HostsFile::new(data, stored.clone());
        // The program may have had another kind of transport.
        stored
            .addresses
            .retain(|_, address| address_form.parse(address).is_ok());

        // Listen before opening the log: a start that fails because the port is in use must not consume a boot number.
        let mut ports = Ports::new(security.clone());
        let endpoint = medium.bind(&options, &mut ports)?;
        let monitored = Arc::new(OnceLock::new());
        #[cfg(feature = "metrics")]
        if let Some(address) = options.metrics {
            super::metrics::open_port(&ports, address, &monitored)?;
        }

        FileDisk::log_sync_method();
        let (wal, stores) = SharedWal::recover(disk.clone(), options.log).map_err(unusable)?;
        info!(node = node.0, %cluster, boot = wal.boot().0, replicas = stores.len(), "recovered");
        // A crash may have interrupted a restore or a deletion, and left a folder of snapshots without a store.
        let stored_groups = set_of(stores.iter().map(|store| store.identity.group));
        remove_leftovers(&disk, &stored_groups);
        admit_stored_replicas(&mut options.groups, stores.len());
        let mut groups = Groups::new(clock::now(), node, options.groups, random()?)
            .map_err(RestoreError::from)?;
        groups.set_closed(is_closed(data)?);
        if options.node.holds_versions {
            groups.hold_versions();
        }

        let (poll, registry, wakeup) = poller()?;
        let own = Introduction {
            identity: host_identity(node, cluster),
            boot: wal.boot(),
            versions: Versions::default(),
        };
        let changes = Arc::new(Changes::new(&wal));
        let setup = setup(&options, &own, machine, &disk, &changes);
        // The threads of the pools keep these two until the last one ends. The disk keeps the folder locked while a state machine,
        // which can have files there, may be called. The channel tells `Running` of that end.
        let (pools_alive, pools_ended) = channel::bounded(0);
        let mut replicas = Replicas::new(
            groups,
            setup,
            hosts_file,
            &wakeup,
            &Arc::new((disk.clone(), pools_alive)),
        );
        replicas.space = wal.space();
        for store in stores {
            replicas.start(store);
        }

        let transport = endpoint.open(own, &options, &registry, &wakeup)?;
        let (log_outlet, log_events) = inbox(LOG_EVENTS_WAITING, &wakeup);
        let log_gauge = LogGauge::new(Arc::clone(&changes), &options.log);
        let resources = watch_resources(&options, &disk, changes, security, log_outlet.clone());
        let mut io = Io::new(registry, transport, resources, options.node.request_timeout);
        replicas.restore_hosts(&mut io, stored, hosts);
        // A host has to start on a full disk, too. A pool then reports the error, and tries again.
        let _ = replicas.hosts_file.flush();
        let handle = HostHandle::new(&replicas, &own, &options.data, address_form);

        let parts = Parts {
            io,
            replicas: Box::new(replicas),
            log_events,
            poll,
            wakeup,
            limits: call_limits(&options.node),
            disk: disk.clone(),
            workers: Workers::Pools {
                ended: pools_ended,
                timeout: Duration::from(options.node.request_timeout),
            },
        };
        let write_log = move |jobs: &_| shared::run(wal, jobs, log_outlet, log_gauge, disk);
        let running = Running::start(parts, ports, write_log)?;
        monitored.get_or_init(|| handle.clone());
        Ok(Self { handle, running })
    }
}

/// Returns whether the host was closed to new replicas before this start.
fn is_closed(data: &Path) -> Result<bool, StartError> {
    let is_closed = is_marked(data).map_err(|error| StartError::data(data, error))?;
    if is_closed {
        info!("this host is closed to new replicas");
    }
    Ok(is_closed)
}

/// Returns the settings and resources with which the host makes its replicas.
fn setup<S>(
    options: &HostOptions,
    own: &Introduction,
    machine: impl Fn(GroupId) -> Option<S> + Send + Sync + 'static,
    disk: &FileDisk,
    changes: &Arc<Changes>,
) -> Setup<S> {
    Setup {
        host: own.identity,
        boot: own.boot,
        machine: Box::new(machine),
        on_deleted: options.on_deleted.clone(),
        options: Arc::new(options.node),
        compare_interval: Span::from(options.compare_interval),
        event_bytes_max: options.event_bytes_max,
        replicas_max: options.groups.replicas_max as usize,
        scales_distance: options.groups.snapshot_distance_factor > 0,
        disk: disk.clone(),
        changes: Arc::clone(changes),
    }
}

/// Starts to measure the disk, the memory and the certificates. `log` gets a failure if the data folder is deleted.
fn watch_resources(
    options: &HostOptions,
    disk: &FileDisk,
    changes: Arc<Changes>,
    security: Security,
    log: Outlet<LogEvent>,
) -> Resources {
    let gauge = DiskGauge::new(changes, options.data.join(SNAPSHOTS), options.log);
    let needed_bytes = SEGMENTS_NEEDED * options.log.segment_bytes;
    Resources::watch(disk, needed_bytes, Some(gauge), security, None, log)
}

/// Checks the options of the replicas, and sets those that follow from them.
fn complete_options(options: &mut HostOptions) -> Result<(), StartError> {
    options.node.validate().map_err(RestoreError::from)?;
    options.log.validate().map_err(RestoreError::from)?;

    // For idle groups, the pulses between hosts replace the heartbeats, and a silent link replaces the election timeout.
    options.groups.pulse_interval = options.node.heartbeat_interval;
    options.groups.link_timeout = options.node.election_timeout;
    options.groups.validate().map_err(RestoreError::from)?;
    Ok(())
}

/// Raises `replicas_max` to the number of stores. Otherwise a lower value would stop the same groups
/// on each host.
fn admit_stored_replicas(options: &mut GroupsOptions, stores: usize) {
    let replicas = u32::try_from(stores).unwrap_or(u32::MAX);
    let replicas_max = options.replicas_max;
    if replicas > replicas_max {
        warn!(
            replicas,
            replicas_max,
            "this host has more replicas than `replicas_max`: their number is its limit until the next start"
        );
        options.replicas_max = replicas;
    }
}

/// Returns the hosts with their addresses in normal form. It fails if an address is invalid, if two hosts have the same one, or if
/// there is a `repeated` host, which was given with two addresses.
pub(super) fn parse_hosts(
    hosts: &BTreeMap<NodeId, String>,
    repeated: Option<NodeId>,
    form: AddressForm,
) -> Result<BTreeMap<NodeId, String>, StartError> {
    if let Some(host) = repeated {
        let why = format!("expected one address for each host, found two for host {host}");
        return Err(invalid("invalid list of hosts", why));
    }

    let mut parsed: BTreeMap<NodeId, String> = BTreeMap::new();
    for (&host, text) in hosts {
        let address = match form.parse(text) {
            Ok(address) => address,
            Err(error) => {
                let why = format!("'{text}' of host {host} is no address: {error}");
                return Err(invalid("invalid list of hosts", why));
            }
        };
        for (&earlier_host, earlier_address) in &parsed {
            if form.is_same(earlier_address, &address) {
                return Err(StartError::SameAddress {
                    address,
                    first: earlier_host,
                    second: host,
                });
            }
        }
        parsed.insert(host, address);
    }
    Ok(parsed)
}

/// Returns the error for an invalid argument: `what` has failed, for the reason `why`.
fn invalid(what: &'static str, why: String) -> StartError {
    StartError::system(what)(io::Error::new(ErrorKind::InvalidInput, why))
}

/// Returns the error for a log that does not open. Damage gets other advice than on a server, because the log of a host cannot be
/// salvaged.
fn log_error(data: &Path, error: RecoveryError) -> StartError {
    let RecoveryError::Damaged {
        file,
        offset,
        expected,
        found,
    } = error
    else {
        return recovery(data, error);
    };
    let why = format!(
        "the log is damaged: {file} at offset {offset}: expected {expected}, found {found}; keep the files, and replace \
         this host from its peers"
    );
    StartError::data(data, io::Error::new(ErrorKind::InvalidData, why))
}

/// Opens and locks the data folder of a host. If it has no log, the error gives the advice for a host instead of that for a server.
fn open_host(data: &Path) -> Result<FileDisk, StartError> {
    match open(data) {
        // The folder is empty or missing, so it may never have had a host.
        Err(error) if matches!(error, StartError::NoLog { .. }) || !data.exists() => {
            let why = "it holds no log; check that its disk is mounted, or create the folder of a new host with `init_first_host` or `init_host`";
            Err(StartError::data(data, io::Error::other(why)))
        }
        // Other files show that the folder once had a log.
        Err(StartError::LogMissing { file, .. }) => {
            let why = format!(
                "it contains {file}, but no log; put the files back whose names end in .wal, or keep the folder and replace \
                 this host from its peers"
            );
            Err(StartError::data(
                data,
                io::Error::new(ErrorKind::InvalidData, why),
            ))
        }
        opened => opened,
    }
}
