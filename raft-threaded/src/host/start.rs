//! The data folder of a host, and its start.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use raft_core::groups::Groups;
use raft_core::replica::StateMachine;
use raft_core::wal::{RecoveryError, SharedWal};
use raft_core::{ClusterId, GroupId, NodeId, RestoreError, Versions};
use tracing::info;

use super::handle::HostHandle;
use super::options::HostOptions;
use super::{Host, Running};
use crate::base::clock;
use crate::base::inbox::{Outlet, inbox};
use crate::base::random::random;
use crate::base::threads::spawn;
use crate::net::listener::listen;
use crate::net::stream::Security;
use crate::runtime::hosted::{Replicas, Setup, call_limits};
use crate::runtime::main_loop::io::Io;
use crate::runtime::main_loop::{MainLoop, TCP_TOKENS, threads};
use crate::runtime::resources::Resources;
use crate::server::frame_bytes_max;
use crate::server::ports::Ports;
use crate::server::start::{LOG_EVENTS_WAITING, poller};
use crate::storage::disk::file::FileDisk;
use crate::storage::folder::snapshot_folders::{SNAPSHOTS, remove_leftovers};
use crate::storage::folder::{check_unused, open, recovery};
use crate::storage::log::writer::LogEvent;
use crate::storage::log::{shared, writer};
use crate::storage::usage::Changes;
use crate::storage::usage::disk::DiskGauge;
use crate::storage::usage::log::LogGauge;
use crate::transport::Introduction;
use crate::transport::handshake::host_identity;
use crate::transport::tcp::Tcp;
use crate::types::address::{is_one_place, parse_address};
use crate::types::error::StartError;

/// Creates the data folder of a [`Host`], without groups. All hosts that work together get the same `cluster`, such as a random
/// number, and refuse other hosts.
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
    /// [halted](crate::Trouble::Halted).
    ///
    /// # Errors
    ///
    /// If the folder is in use or holds no usable log of a host, if the address is in use, or if an option is invalid.
    pub fn start(
        mut options: HostOptions,
        machine: impl Fn(GroupId) -> Option<S> + Send + Sync + 'static,
    ) -> Result<Self, StartError> {
        complete(&mut options)?;
        let data = &options.data;
        let hosts = parse_hosts(&options.hosts, options.repeated)?;
        let mut disk = open_host(data)?;
        let unusable = |error| unusable(data, error);
        let (node, cluster) = SharedWal::peek(&mut disk).map_err(unusable)?;
        let groups = Groups::new(clock::now(), node, options.groups, random()?)
            .map_err(RestoreError::from)?;
        let security = security(&options, node)?;
        // Listen before opening the log: a start that fails because the port is in use must not consume a boot number.
        let listener = listen(options.listen, "hosts")?;
        let mut ports = Ports::new(security.clone());
        ports.peers = listener.local_addr().ok();
        disk.log_sync_method();
        let (wal, stores) = SharedWal::recover(disk.clone(), options.log).map_err(unusable)?;
        info!(node = node.0, %cluster, boot = wal.boot().0, replicas = stores.len(), "recovered");
        let stored = stores.iter().map(|store| store.identity.group).collect();
        remove_leftovers(&disk, &stored);

        let (poll, registry, wakeup) = poller()?;
        let own = Introduction {
            identity: host_identity(node, cluster),
            boot: wal.boot(),
            versions: Versions::default(),
        };
        let changes = Arc::new(Changes::new(&wal));
        let setup = Setup {
            host: own.identity,
            boot: own.boot,
            machine: Box::new(machine),
            on_deleted: options.on_deleted.clone(),
            options: Arc::new(options.node),
            compare_interval: clock::span(options.compare_interval),
            event_bytes_max: options.event_bytes_max,
            replicas_max: options.groups.replicas_max as usize,
            disk: disk.clone(),
            changes: Arc::clone(&changes),
        };
        // The folder stays locked while a state machine, which can have files there, may be called.
        let (alive, pools) = crossbeam_channel::bounded(0);
        let mut replicas = Replicas::new(groups, setup, &wakeup, &Arc::new((disk.clone(), alive)));
        replicas.space = wal.space();
        stores.into_iter().for_each(|store| replicas.start(store));

        let tcp = Tcp::new(
            own,
            (listener, security.clone()),
            TCP_TOKENS,
            frame_bytes_max(&options.node),
            &registry,
        );
        let tcp = tcp.map_err(StartError::system("cannot poll the port for hosts"))?;
        let (log_outlet, log_events) = inbox(LOG_EVENTS_WAITING, &wakeup);
        let log_gauge = LogGauge::new(Arc::clone(&changes), &options.log);
        let resources = watch(&options, changes, security, log_outlet.clone());
        let mut io = Io::new(registry, Box::new(tcp), resources);
        replicas.set_hosts(&mut io, hosts);
        let handle = HostHandle::new(&replicas, &own, &options.data);
        let (jobs, taken) = writer::queue();
        let replicas = Box::new(replicas);
        let main_loop = MainLoop::new(io, (Box::new(jobs), log_events), replicas, &wakeup);
        let log = spawn("raft-log", move || {
            shared::run(wal, &taken, log_outlet, log_gauge)
        });
        let log = log.map_err(StartError::system("cannot start the log thread"))?;
        let stopped = main_loop.stop_flag();
        let (ended, threads) =
            threads::start(main_loop, poll, wakeup, call_limits(&options.node), disk)
                .map_err(StartError::system("cannot start the replica thread"))?;
        let patience = Duration::from_nanos(options.node.request_timeout.0);
        let running = Some(Running {
            ended,
            stopped,
            threads,
            log,
            pools,
            patience,
        });
        Ok(Self {
            handle,
            ports,
            running,
        })
    }
}

/// Starts to measure the disk, the memory and the certificates.
fn watch(
    options: &HostOptions,
    changes: Arc<Changes>,
    security: Security,
    log: Outlet<LogEvent>,
) -> Resources {
    let gauge = DiskGauge::new(changes, options.data.join(SNAPSHOTS), options.log);
    Resources::watch(
        options.data.clone(),
        // The log begins a segment for entries only if two more fit.
        3 * options.log.segment_bytes,
        Some(gauge),
        security,
        Box::new(|| None),
        log,
    )
}

/// Checks the options of the replicas, and sets those that follow from them.
fn complete(options: &mut HostOptions) -> Result<(), StartError> {
    options.node.validate().map_err(RestoreError::from)?;
    options.log.validate().map_err(RestoreError::from)?;
    // Mix in randomness, so that hosts with the same seed do not time out in step.
    options.node.seed ^= u64::try_from(random()? >> 64).unwrap_or(0);
    options.groups.pulse_interval = options.node.heartbeat_interval;
    options.groups.link_timeout = options.node.election_timeout;
    Ok(())
}

/// Returns the hosts with their addresses in normal form.
pub(super) fn parse_hosts(
    hosts: &BTreeMap<NodeId, String>,
    repeated: Option<NodeId>,
) -> Result<BTreeMap<NodeId, String>, StartError> {
    if let Some(host) = repeated {
        let why = format!("expected one address for each host, found two for host {host}");
        return Err(invalid("invalid list of hosts", why));
    }
    let mut parsed: BTreeMap<NodeId, String> = BTreeMap::new();
    for (&second, text) in hosts {
        let address = parse_address(text).map_err(|error| {
            invalid(
                "invalid list of hosts",
                format!("'{text}' of host {second} is no address: {error}"),
            )
        })?;
        if let Some((&first, _)) = parsed
            .iter()
            .find(|(_, other)| is_one_place(other, &address))
        {
            return Err(StartError::SameAddress {
                address,
                first,
                second,
            });
        }
        parsed.insert(second, address);
    }
    Ok(parsed)
}

fn invalid(what: &'static str, why: String) -> StartError {
    StartError::system(what)(io::Error::new(ErrorKind::InvalidInput, why))
}

/// Returns the error for a log that does not open. That of a host cannot be salvaged.
fn unusable(data: &Path, error: RecoveryError) -> StartError {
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

/// Opens a data folder. The advice for one without a log is not that for a server.
fn open_host(data: &Path) -> Result<FileDisk, StartError> {
    match open(data) {
        Err(error) if matches!(error, StartError::NoLog { .. }) || !data.exists() => {
            let why = "it holds no log; check that its disk is mounted, or create the folder of a new host with `init_host`";
            Err(StartError::data(data, io::Error::other(why)))
        }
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

#[cfg_attr(
    not(feature = "tls"),
    expect(
        unused_variables,
        clippy::unnecessary_wraps,
        reason = "there are no keys"
    )
)]
fn security(options: &HostOptions, node: NodeId) -> Result<Security, StartError> {
    #[cfg(feature = "tls")]
    if let Some(tls) = options.tls.clone() {
        return Ok(tls.keys(node)?.into());
    }
    Ok(Security::default())
}
