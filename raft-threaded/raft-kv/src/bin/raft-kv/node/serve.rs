//! `raft-kv serve`: runs one node of a cluster.

use std::io::{self, Read};
use std::net::{SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::Duration;

use raft_core::{ClusterId, HaltReason, NodeId};
use raft_kv::{KvOptions, KvServer};
use raft_threaded::{
    Password, ServerOptions, StartError, StopError, identity_of, init_if_empty, init_joiner,
};
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use signal_hook::iterator::Signals;

use super::settings::Settings;
use super::{logging, repeats};
use crate::args::paths;
use crate::failure::{Failure, not_understood};

/// The maximum number of connected clients.
const CLIENTS_MAX: u64 = 10_000;
/// File descriptors reserved for everything but clients: the log, without which the node halts; the peer port,
/// which accepts up to 256 connections that have not identified themselves; 64 for metrics; and 32 for operators.
const FILES_RESERVED: u64 = 512;

const WHICH_DATA: &str = "which data folder? Give --data DIR; `raft-kv init` or --join creates one";
const WHICH_NODE: &str = "which node? Give --id N, an id that no member has";
const WHICH_ADDRESS: &str = "where to listen for peers? Give --peer-addr IP:PORT";

/// Arguments of `serve`; flags override the file.
#[derive(Debug, clap::Args)]
#[command(
    args_override_self = true,
    after_help = "\
--data and --peer-addr are required, as flags or in the file.

Repeated --peers and --log add up, also with those of the file. Otherwise a flag overrides the file.
If a number or --log-format is given twice, the last one counts. Two different ids, folders, files
or rounds are refused. So are two addresses to listen on, unless the last one includes the others,
as 0.0.0.0:7101 includes 10.0.0.1:7101.

SIGTERM, SIGINT or Ctrl-C shuts the node down cleanly; a second signal ends it immediately. SIGHUP has no effect: changed
files with passwords and certificates are used within a second without it.

Use the same --heartbeat-ms, --election-timeout-ms, --lease-ms and --clock-drift-per-mille on all nodes of a cluster.
To change them, restart one node at a time. Raise --election-timeout-ms on all nodes before
--heartbeat-ms, and lower it afterwards.

Examples:
  raft-kv serve --id 1 --data node-1 --peer-addr 127.0.0.1:7101
  raft-kv serve --join --id 4 --data node-4 --peer-addr 0.0.0.0:7104 --secret-file secret --client-addr 0.0.0.0:6379 --require-pass-file password
  raft-kv serve --id 2 --data /mnt/volume/raft-kv/node-2 --peer-addr 0.0.0.0:7101 --secret-file secret --form-cluster --peers 1=db1:7101,2=db2:7101,3=db3:7101
  raft-kv serve --config /etc/raft-kv/node.toml --log debug"
)]
pub(crate) struct Arguments {
    /// Create the data folder if it is missing or empty, and wait to be attached to a cluster. If the folder already
    /// belongs to a cluster, the flag has no effect. With --peers, the folder's parent has to exist.
    #[arg(long)]
    join: bool,
    /// A TOML file with any of the settings below, with underscores in their names: client_addr = "…".
    #[arg(long, value_name = "FILE", value_parser = paths::input())]
    config: Option<PathBuf>,
    #[command(flatten)]
    settings: Settings,
    /// Stop at the end of standard input, so that no node outlives the process that started it.
    #[arg(long, hide = true)]
    stop_with_stdin: bool,
    /// The size of log segments, for tests: most of a start is spent on filling or reading them.
    #[arg(long, hide = true)]
    segment_bytes: Option<u64>,
}

pub(crate) fn run(arguments: Box<Arguments>) -> Result<(), Failure> {
    repeats::check(std::env::args_os().skip(1))?;
    let mut settings = arguments.settings;
    if let Some(file) = &arguments.config {
        settings = settings.or(Settings::read(file)?);
    }
    settings.check_standard_input(arguments.config.as_ref())?;
    let node = settings.node_options()?;
    let tls = settings.tls()?;
    let peers = settings.peer_list()?;
    let secret = settings.secret()?;
    let _log = logging::start(&settings.log, settings.log_format)?;
    let access = settings.access()?;
    if let Some(count @ 2..) = access.password.as_ref().map(Password::count) {
        tracing::warn!("each of the {count} lines of the password file is a valid password");
    }
    let data = settings.data.clone();
    let data = data.ok_or_else(|| not_understood(WHICH_DATA))?;
    let peer_addr = settings
        .peer_addr
        .ok_or_else(|| not_understood(WHICH_ADDRESS))?;
    let clients = settings.client_addr;
    let clients = clients.unwrap_or_else(|| SocketAddr::from(([127, 0, 0, 1], 6379)));
    let mut listened = vec![(peer_addr, "peers"), (clients, "clients")];
    listened.extend(settings.metrics_addr.map(|address| (address, "metrics")));
    let may_be_empty = settings.form_cluster || arguments.join;
    let if_empty = match (may_be_empty, &peers) {
        (true, Some(_)) => IfEmpty::FollowList,
        (true, None) => IfEmpty::Join,
        (false, _) => IfEmpty::Fail,
    };
    let mut server = ServerOptions::new(&data, peer_addr);
    server.node = node;
    server.secret = secret;
    server.tls = tls;
    server.trusts_network = settings.trusted_network;
    server.peers = peers;
    server.metrics = settings.metrics_addr;
    server.records_commands = settings.record_commands;
    // A configured distance stays fixed.
    if settings.snapshot_log_mib.is_some() {
        server.snapshot_distance_factor = 0;
    }
    if let Some(millis) = settings.compare_ms {
        server.compare_interval = Duration::from_millis(millis);
    }
    if let Some(bytes) = arguments.segment_bytes {
        server.log.segment_bytes = bytes;
    }
    let options = KvOptions {
        server,
        clients,
        clients_max: raise_open_files()?,
        access,
    };
    options.check_ports()?;
    settings.check_listed_peers(options.server.peers.as_ref())?;
    prepare(&data, settings.id, if_empty, &listened)?;
    let stopper = Stopper::default();
    stop_on_signals(&stopper)?;
    if arguments.stop_with_stdin {
        stop_with_stdin(&stopper)?;
    }
    serve(&options, &settings, &stopper)
}

/// Serves until it is told to stop. After a reset, the node starts again and waits to be attached.
fn serve(options: &KvOptions, settings: &Settings, stopper: &Stopper) -> Result<(), Failure> {
    loop {
        let started = KvServer::start_with(options.clone(), &settings.limits())?;
        let data = options.server.data.display();
        let clients = options.clients;
        let peers = options.server.listen;
        let version = env!("CARGO_PKG_VERSION");
        tracing::info!(%clients, %peers, %data, %version, "serving");
        let identity = started.identity();
        // A node with a list of peers logs what it waits for.
        if identity.cluster == ClusterId::NONE && options.server.peers.is_none() {
            let node = identity.member.node;
            let place = place_of(peers);
            tracing::info!(
                "waiting to be attached: raft-kv attach --to CLIENT-ADDRESS-OF-ANY-MEMBER {node}={place}; for the \
                 first node of a new cluster, see raft-kv init --help"
            );
        }
        stopper.set(started.stopper());
        match started.wait() {
            Err(StopError::Halted(HaltReason::Emptied)) if !stopper.is_stopping() => {
                tracing::info!("the node was reset: restarting, then waiting to be attached");
            }
            Err(StopError::Halted(HaltReason::Emptied)) | Ok(()) => break,
            Err(error) => return Err(error.into()),
        }
    }
    tracing::info!("stopped");
    Ok(())
}

/// Returns the address at which peers reach a node that listens here, with a placeholder for an unknown host.
fn place_of(listen: SocketAddr) -> String {
    if listen.ip().is_unspecified() {
        format!("HOST:{}", listen.port())
    } else {
        listen.to_string()
    }
}

/// The action of a node whose data folder is missing or empty.
#[derive(Clone, Copy, PartialEq)]
enum IfEmpty {
    Fail,
    /// It waits to be attached.
    Join,
    /// It may become a voter without an operator: by its own flags, or by the leader's
    /// `--replace-lost`.
    FollowList,
}

/// Creates the data folder if there is none and the node may be empty. Fails if the folder belongs
/// to another node than `asked`, without opening its log.
fn prepare(
    data: &Path,
    asked: Option<u64>,
    if_empty: IfEmpty,
    listened: &[(SocketAddr, &'static str)],
) -> Result<(), Failure> {
    if if_empty == IfEmpty::Fail && asked.is_none() {
        return Ok(());
    }
    let found = identity_of(data);
    let is_empty = !data.is_dir() || matches!(found, Err(StartError::NoLog { .. }));
    if is_empty && if_empty != IfEmpty::Fail {
        let id = NodeId(asked.ok_or_else(|| not_understood(WHICH_NODE))?);
        check_free(listened)?;
        let identity = if if_empty == IfEmpty::FollowList {
            init_if_empty(id, data)?
        } else {
            init_joiner(id, data)?
        };
        let store = identity.member.store;
        tracing::info!(
            data = %data.display(),
            %store,
            "created an empty store; if this node had data, stop it, and check --data and that its disk is mounted"
        );
        return Ok(());
    }
    // An empty store may stand beside an unfinished restore.
    if let Ok(identity) = &found
        && identity.cluster == ClusterId::NONE
    {
        init_if_empty(identity.member.node, data)?;
    }
    // Without an expected id, opening the folder later reports what is wrong with it.
    let Some(asked) = asked else {
        return Ok(());
    };
    let found = found?.member.node.0;
    if found == asked {
        return Ok(());
    }
    let directory = data.to_path_buf();
    Err(StartError::WrongNode {
        directory,
        found,
        asked,
    }
    .into())
}

/// Checks that the addresses are free before a folder is created, so that a failed start leaves none behind.
fn check_free(listened: &[(SocketAddr, &'static str)]) -> Result<(), StartError> {
    // Bind all of them together: two of them may conflict with each other.
    let listeners = listened.iter().map(|(address, purpose)| {
        TcpListener::bind(address).map_err(|error| StartError::Listen {
            address: *address,
            purpose,
            error,
        })
    });
    listeners.collect::<Result<Vec<_>, _>>().map(drop)
}

/// Raises the limit of open files to the maximum; returns how many clients it allows.
fn raise_open_files() -> Result<usize, Failure> {
    use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

    let Rlimit { maximum, .. } = getrlimit(Resource::Nofile);
    let raise = |current| setrlimit(Resource::Nofile, Rlimit { current, maximum });
    // If the maximum is unlimited, macOS refuses it, and takes up to `OPEN_MAX` files (`setrlimit(2)`).
    let _ = raise(maximum).or_else(|_| raise(Some(10_240)));
    let limit = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
    let room = limit.saturating_sub(FILES_RESERVED).min(CLIENTS_MAX);
    if room == 0 {
        return Err(format!(
            "this process may open {limit} files, expected more than {FILES_RESERVED}, and one for each client: \
             raise the limit (`ulimit -n`, or LimitNOFILE= of systemd)"
        )
        .into());
    }
    Ok(usize::try_from(room).unwrap_or(usize::MAX))
}

/// Stops the server that is running, and keeps another one from starting.
#[derive(Clone, Default)]
struct Stopper {
    stopping: Arc<AtomicBool>,
    stop: Arc<Mutex<Option<Stop>>>,
}

type Stop = Box<dyn Fn() + Send>;

pub(super) fn locked<T>(value: &Mutex<T>) -> MutexGuard<'_, T> {
    value.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Stopper {
    fn set(&self, stop: Stop) {
        let mut present = locked(&self.stop);
        if self.is_stopping() {
            stop();
        }
        *present = Some(stop);
    }

    fn is_stopping(&self) -> bool {
        self.stopping.load(Ordering::SeqCst)
    }

    fn stop(&self) {
        self.stopping.store(true, Ordering::SeqCst);
        if let Some(stop) = &*locked(&self.stop) {
            stop();
        }
    }
}

fn stop_on_signals(stopper: &Stopper) -> Result<(), Failure> {
    // A second signal ends the process immediately.
    let asked = Arc::new(AtomicBool::new(false));
    for signal in [SIGINT, SIGTERM] {
        signal_hook::flag::register_conditional_shutdown(signal, 1, Arc::clone(&asked))?;
        signal_hook::flag::register(signal, Arc::clone(&asked))?;
    }
    let mut signals = Signals::new([SIGINT, SIGTERM, SIGHUP])?;
    let stopper = stopper.clone();
    let thread = thread::Builder::new().name("raft-signals".to_string());
    thread.spawn(move || {
        for signal in signals.forever() {
            if signal != SIGHUP {
                tracing::info!("stopping");
                return stopper.stop();
            }
            tracing::info!(
                "SIGHUP has no effect: changed files with passwords and certificates are used automatically; \
                 other settings need a restart"
            );
        }
    })?;
    Ok(())
}

fn stop_with_stdin(stopper: &Stopper) -> Result<(), Failure> {
    let stopper = stopper.clone();
    let thread = thread::Builder::new().name("raft-stdin".to_string());
    thread.spawn(move || {
        let mut rest = [0; 64];
        while io::stdin().read(&mut rest).is_ok_and(|count| count > 0) {}
        stopper.stop();
    })?;
    Ok(())
}
