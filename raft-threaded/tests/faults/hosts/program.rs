//! The program of a host's process: this test program again, with its settings in a variable.
//!
//! Its standard input is a socket. Orders and answers are lines of JSON with a number, because many orders run at a time.

use std::collections::BTreeMap;
use std::io::{self, BufRead, BufReader, Write};
use std::net::{Ipv4Addr, SocketAddr};
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use raft_core::groups::GroupsError;
use raft_core::replica::{Applied, Described, RequestError, Simple, SimpleMachine};
use raft_core::{ChangeRefusal, GroupId, NodeId, Rejection, RoleKind, Span};
use raft_threaded::{
    AdminError, ClientError, ClientPort, Force, HealthIssue, Host, HostOptions, Password, Retry,
};
use serde::{Deserialize, Serialize};

/// The variable with the [`Settings`].
pub(super) const SETTINGS: &str = "RAFT_HOST_SETTINGS";
pub(super) const ADMIN_PASSWORD: &str = "admin";
/// The bytes that each command has besides its text, so that the log fills quickly.
const PADDING: usize = 600;

static IMAGES: AtomicU64 = AtomicU64::new(0);
static RESTORES: AtomicU64 = AtomicU64::new(0);

/// The texts of a group, by key.
pub(super) type Texts = BTreeMap<u64, String>;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Settings {
    pub(super) data: PathBuf,
    pub(super) port: u16,
    pub(super) client_port: u16,
    pub(super) hosts: Vec<(NodeId, String)>,
    pub(super) segment_bytes: u64,
    pub(super) log_bytes_max: u64,
    pub(super) election_millis: u64,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum Order {
    Append(GroupId, u64, String),
    /// Read one key, or all of them.
    Read(GroupId, Option<u64>),
    Create(Vec<(GroupId, Vec<NodeId>)>),
    Attach(GroupId, NodeId),
    Detach(GroupId, NodeId),
    /// Delete a replica that was detached.
    Delete(GroupId),
    Status,
    Groups,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Answer {
    Done,
    Texts(Texts),
    Status(Status),
    Groups(BTreeMap<GroupId, Replica>),
    /// The order had no effect, because a disk is full.
    Full,
    /// The order had no effect.
    Refused(String),
    /// The order may have had an effect, or may still have one.
    Unknown(String),
}

/// The counters of a host since its start.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Status {
    pub(super) boot: u64,
    /// The hosts to which the link is up.
    pub(super) linked: Vec<NodeId>,
    pub(super) halted: usize,
    pub(super) troubled: usize,
    /// The number of replicas without space for their entries.
    pub(super) full: usize,
    pub(super) syncs: u64,
    pub(super) file_bytes: u64,
    pub(super) copied_bytes: u64,
    pub(super) images: u64,
    pub(super) restores: u64,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Replica {
    pub(super) leads: bool,
    pub(super) leader: Option<NodeId>,
    pub(super) voters: Vec<NodeId>,
    pub(super) learners: Vec<NodeId>,
    pub(super) applied: u64,
    pub(super) trouble: Option<String>,
}

/// A state machine that only appends, so that no later write hides a lost one.
#[derive(Default)]
struct Appender(Texts);

impl SimpleMachine for Appender {
    /// A key, a text and padding.
    type Command = (u64, String, String);
    type Query = Option<u64>;
    type Reply = Texts;
    type Image = Texts;

    fn apply(&mut self, entry: Applied<Self::Command>) -> Texts {
        let (key, text, _) = entry.command;
        self.0.entry(key).or_default().push_str(&text);
        Texts::new()
    }

    fn query(&self, key: &Option<u64>) -> Texts {
        let texts = self.0.range(key.unwrap_or(0)..=key.unwrap_or(u64::MAX));
        texts.map(|(key, text)| (*key, text.clone())).collect()
    }

    fn image(&self) -> Texts {
        IMAGES.fetch_add(1, Ordering::Relaxed);
        self.0.clone()
    }

    fn restore(&mut self, image: Texts) {
        RESTORES.fetch_add(1, Ordering::Relaxed);
        self.0 = image;
    }
}

type Appenders = Host<Simple<Appender>>;

/// Runs a host until its input ends, if this process is one. Returns whether it was.
pub(super) fn serve() -> bool {
    let Ok(settings) = std::env::var(SETTINGS) else {
        return false;
    };
    tracing_subscriber::fmt()
        .with_ansi(false)
        .with_writer(io::stderr)
        .init();
    let settings: Settings = serde_json::from_str(&settings).unwrap();
    let mut port = ClientPort::new((Ipv4Addr::LOCALHOST, settings.client_port).into());
    port.admin_password = Some(Password::from_secret(ADMIN_PASSWORD).unwrap());
    let host = Host::start(options(settings), |_| Some(Simple(Appender::default())));
    let host = Arc::new(host.unwrap());
    host.serve_clients(port).unwrap();
    let socket = UnixStream::from(io::stdin().as_fd().try_clone_to_owned().unwrap());
    let answers = Arc::new(Mutex::new(socket.try_clone().unwrap()));
    let mut runtime = tokio::runtime::Builder::new_multi_thread();
    let runtime = runtime.worker_threads(1).build().unwrap();
    for line in BufReader::new(socket).lines().map_while(Result::ok) {
        let (number, order): (u64, Order) = serde_json::from_str(&line).unwrap();
        let (host, answers) = (Arc::clone(&host), Arc::clone(&answers));
        runtime.spawn(async move {
            let answer = obey(host, order).await;
            let line = serde_json::to_string(&(number, answer)).unwrap() + "\n";
            // This fails if the test has ended.
            let _ = answers.lock().unwrap().write_all(line.as_bytes());
        });
    }
    runtime.shutdown_background();
    true
}

fn options(settings: Settings) -> HostOptions {
    let listen = SocketAddr::from((Ipv4Addr::LOCALHOST, settings.port));
    let mut options = HostOptions::new(&settings.data, listen, settings.hosts);
    options.log.segment_bytes = settings.segment_bytes;
    options.log.log_bytes_max = settings.log_bytes_max;
    options.node.election_timeout = Span::from_millis(settings.election_millis);
    // Requests end within a fault, so that their errors become part of the history.
    options.node.request_timeout = Span::from_millis(2 * settings.election_millis);
    options.groups.call_timeout = Span::from_millis(10 * settings.election_millis);
    // Busy groups take snapshots by themselves, and followers that were away need them.
    options.node.snapshot_log_bytes = 16 << 10;
    options.node.compact_keep_bytes = 0;
    // Entries are read back from the log, also after the cleaner has moved them.
    options.node.tail_bytes_max = 1 << 10;
    options
}

async fn obey(host: Arc<Appenders>, order: Order) -> Answer {
    let (Order::Append(group, ..) | Order::Read(group, _)) = order else {
        let work = tokio::task::spawn_blocking(move || administer(&host, order));
        return work.await.unwrap();
    };
    let client = match host.client(group) {
        // With retries, so that the history also shows a command that took effect twice.
        Ok(client) => client.to_async().with_timeout(Duration::from_secs(2)),
        Err(error) => return Answer::Refused(error.to_string()),
    };
    let result = match order {
        Order::Append(_, key, text) => {
            let command = Described((key, text, " ".repeat(PADDING)));
            client.propose(command).await.map(|_| Answer::Done)
        }
        Order::Read(_, key) => client.query(Described(key)).await.map(Answer::Texts),
        _ => unreachable!("other orders have no client"),
    };
    result.unwrap_or_else(|error| failure(&error))
}

/// Returns what an error promises about the effect of a request. The check of the history holds the host to it.
fn failure(error: &ClientError) -> Answer {
    match error {
        ClientError::Request(RequestError::ReplyLost(_)) => Answer::Done,
        ClientError::Request(RequestError::Rejected(
            Rejection::StorageFull | Rejection::OwnStorageFull,
        )) => Answer::Full,
        _ if error.retry() == Retry::IfIdempotent => Answer::Unknown(error.to_string()),
        _ => Answer::Refused(error.to_string()),
    }
}

fn administer(host: &Appenders, order: Order) -> Answer {
    let result = match order {
        Order::Create(groups) => host.create_all(groups),
        Order::Attach(group, node) => host.attach(group, node),
        Order::Detach(group, node) => detach(host, group, node),
        Order::Delete(group) => delete(host, group),
        Order::Status => return status(host),
        Order::Groups => return groups(host),
        Order::Append(..) | Order::Read(..) => unreachable!("these orders do not block"),
    };
    result.map_or_else(
        |error| Answer::Unknown(error.to_string()),
        |()| Answer::Done,
    )
}

/// Detaches a host. Also succeeds if an interrupted attempt has done so.
fn detach(host: &Appenders, group: GroupId, node: NodeId) -> Result<(), AdminError> {
    let gone = RequestError::Rejected(ChangeRefusal::NotAMember(node).into());
    match host.detach(group, node) {
        Err(AdminError::Group(GroupsError::Change(error))) if error == gone => Ok(()),
        result => result,
    }
}

/// Deletes a replica, with force if it has missed its removal. Also succeeds if an interrupted attempt has done so.
fn delete(host: &Appenders, group: GroupId) -> Result<(), AdminError> {
    match host.delete(group, Force::No) {
        Err(AdminError::Group(GroupsError::StillAMember(_))) => host.delete(group, Force::Yes),
        Err(AdminError::NoReplica(_) | AdminError::Group(GroupsError::NoReplica(_))) => Ok(()),
        result => result,
    }
}

fn status(host: &Appenders) -> Answer {
    let Some(status) = host.status() else {
        return Answer::Refused("the host has stopped".to_string());
    };
    let linked = status.links.iter().filter(|link| link.is_up);
    Answer::Status(Status {
        boot: status.boot,
        linked: linked.map(|link| link.host).collect(),
        halted: status.halted,
        troubled: status.troubled,
        full: host
            .groups()
            .filter(|status| status.trouble == Some(HealthIssue::DiskFull))
            .count(),
        syncs: status.log_syncs,
        file_bytes: status.log_file_bytes,
        copied_bytes: status.log_copied_bytes,
        images: IMAGES.load(Ordering::Relaxed),
        restores: RESTORES.load(Ordering::Relaxed),
    })
}

fn groups(host: &Appenders) -> Answer {
    let replicas = host.groups().map(|status| {
        let replica = Replica {
            leads: status.role == RoleKind::Leader,
            leader: status.leader,
            voters: status.voters,
            learners: status.learners,
            applied: status.applied_index,
            trouble: status.trouble.map(|trouble| format!("{trouble:?}")),
        };
        (status.group, replica)
    });
    Answer::Groups(replicas.collect())
}
