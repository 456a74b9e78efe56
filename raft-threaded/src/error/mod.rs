//! Errors of servers and clients.

pub(crate) mod admin;
pub(crate) mod advice;
pub(crate) mod credentials;
pub(crate) mod orders;
pub(crate) mod probe;
pub(crate) mod remote;
pub(crate) mod retry;
pub(crate) mod storage;

use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use raft_core::replica::{ImageError, MachineFailure, RequestError, SnapshotRefusal};
use raft_core::wal::{DiskError, RecoveryError};
use raft_core::{ClusterId, HaltReason, Index, NodeId, PeerListError, Rejection, RestoreError};

use crate::address::InvalidAddress;
use crate::error::advice::Advised;
use crate::error::probe::ProbeError;
use crate::error::retry::{Failure, Retry};
use crate::os::disk_limit::{DiskLimit, explained};
use crate::os::random::NoRandomness;
use crate::threads::serving::WOULD_DEADLOCK;

pub(crate) use raft_core::wal::{IMPORTING, SALVAGING};

/// The file that a salvage or a restore keeps while it moves its store into the data folder.
pub(crate) const SALVAGING_MOVES: &str = "salvaging/moves";

/// Reasons why a server cannot start; the operator must act.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The data folder cannot be used.
    #[error("the data folder {directory} cannot be used: {error}{made}", made = made_by(error))]
    Data {
        /// The folder.
        directory: PathBuf,
        /// The error of the file system.
        error: io::Error,
    },
    /// Another process uses the data folder, or another server of this process. A server whose state machine hangs uses
    /// it until the call returns ([`StopError::MachineHangs`]).
    #[error(
        "the data folder {directory} is in use by another process, or by another server in this process; stop it, or \
         use a different folder"
    )]
    InUse {
        /// The folder.
        directory: PathBuf,
    },
    /// The data folder holds no log.
    #[error(
        "the data folder {directory} holds no log; {init} creates a new cluster, and {join} a node that is to be \
         attached to an existing one (an empty folder never becomes a voter automatically)",
        init = Advised::CreateFolders,
        join = Advised::CreateJoiner
    )]
    NoLog {
        /// The folder.
        directory: PathBuf,
    },
    /// The data folder holds files of a node, but not its log.
    #[error(
        "the data folder {directory} contains {file}, but no log: put the files back whose names end in .wal, or replace the \
         node: {detach}, then {attach} with an empty folder",
        detach = Advised::Detach,
        attach = Advised::Attach
    )]
    LogMissing {
        /// The folder.
        directory: PathBuf,
        /// A file of the node.
        file: String,
    },
    /// The folder for a new node is not empty, or a folder holds an unfinished
    /// [`import`](crate::import), restore or salvage.
    #[error("the data folder {directory} {}", not_empty(file))]
    NotEmpty {
        /// The folder.
        directory: PathBuf,
        /// A file in the folder.
        file: String,
    },
    /// The folder for a new node was already created, and its node has never run.
    #[error(
        "the data folder {directory} was already created and its node has never run: start that node, or remove the \
         folder to create another cluster"
    )]
    NeverRan {
        /// The folder.
        directory: PathBuf,
    },
    /// The disk is full: it lacks space or inodes, or a quota is used up.
    #[error("{}", no_room(directory))]
    NoRoom {
        /// The folder.
        directory: PathBuf,
    },
    /// The log is damaged or unreadable.
    #[error("the log in {directory} cannot be used: {error}{left}", left = left_by(error))]
    Recovery {
        /// The folder.
        directory: PathBuf,
        /// The cause.
        error: RecoveryError,
    },
    /// The log on a disk provided by the program cannot be used, or there is none.
    #[error("the log on the provided disk cannot be used: {0}")]
    Disk(#[from] RecoveryError),
    /// A server with the same id already runs in this network.
    #[error("node {node} already runs in this network; stop that server first, or use another id")]
    Running {
        /// The id.
        node: NodeId,
    },
    /// The recovered state or an option is invalid.
    #[error(transparent)]
    Restore(#[from] RestoreError),
    /// The folder belongs to a different node than requested.
    #[error("the data folder {directory} belongs to node {found}, but node {asked} was requested")]
    WrongNode {
        /// The folder.
        directory: PathBuf,
        /// The node that the folder belongs to.
        found: u64,
        /// The requested node.
        asked: u64,
    },
    /// Two nodes of a new cluster have the same id.
    #[error("node {node} is given twice; give each node its own id")]
    SameNode {
        /// The id.
        node: NodeId,
    },
    /// Two nodes of a new cluster have the same address.
    #[error(
        "node {second} at {address} has the same address as node {first}; give each node the address at which it \
         alone listens for peers"
    )]
    SameAddress {
        /// The address of the second node. It may be spelled differently from that of the first.
        address: String,
        /// The first node.
        first: NodeId,
        /// The second node.
        second: NodeId,
    },
    /// The list of peers in the options is invalid.
    #[error("cannot use the list of peers: {0}")]
    Peers(ClientError),
    /// The server cannot listen on an address.
    #[error("cannot listen on {address} for {purpose}: {error}{hint}", hint = hint(error))]
    Listen {
        /// The address.
        address: SocketAddr,
        /// The purpose of the listener.
        purpose: &'static str,
        /// The error of the operating system.
        error: io::Error,
    },
    /// The port for peers is beyond loopback, and would admit strangers.
    #[error(
        "any machine that reaches the port for peers, {address}, could read and change all data. Give all nodes the \
         same secret ({secret}) or certificates ({tls}), listen on 127.0.0.1, or declare the network trusted \
         ({trust}). The rounds before a secret is required need the old secret, or that declaration if the cluster \
         had none",
        secret = Advised::Secret,
        tls = Advised::Encrypt,
        trust = Advised::TrustNetwork
    )]
    OpenPeerPort {
        /// The address of the port.
        address: SocketAddr,
    },
    /// A port for clients is beyond loopback, and has no password.
    #[error(
        "any machine that reaches the port for clients, {address}, could read and change all data, also with TLS. \
         Require a password ({password}), listen on 127.0.0.1, or declare the network trusted ({trust})",
        password = Advised::Password,
        trust = Advised::TrustNetwork
    )]
    OpenClientPort {
        /// The address of the port.
        address: SocketAddr,
    },
    /// A password of clients is the secret of the nodes.
    #[error(
        "a password is the secret of the nodes, so each client could act as a node; use another password"
    )]
    SecretIsPassword,
    /// A secret was given together with a custom transport.
    #[error(
        "a custom transport does not use the secret; remove it, and authenticate peers in the transport"
    )]
    SecretWithTransport,
    /// A file of keys or certificates cannot be used.
    #[error("{file}: {error}")]
    Tls {
        /// The file.
        file: PathBuf,
        /// The problem with the file.
        error: String,
    },
    /// The state machine panicked.
    #[error("{0}; correct the program, and start it with the same data")]
    Machine(#[from] Box<MachineFailure>),
    /// The operating system refused a resource.
    #[error("{what}: {error}")]
    System {
        /// The action that failed.
        what: &'static str,
        /// The error of the operating system.
        error: io::Error,
    },
}

impl From<Rejection> for ClientError {
    fn from(rejection: Rejection) -> Self {
        RequestError::Rejected(rejection).into()
    }
}

impl From<NoRandomness> for StartError {
    fn from(NoRandomness(error): NoRandomness) -> Self {
        Self::system("the operating system provides no random numbers")(io::Error::other(error))
    }
}

impl StartError {
    /// Returns the conversion of an error of the operating system.
    pub(crate) fn system(what: &'static str) -> impl Fn(io::Error) -> Self + Copy {
        move |error| Self::System { what, error }
    }

    pub(crate) fn data(directory: &Path, error: io::Error) -> Self {
        let error = explained(error, directory);
        let directory = directory.to_path_buf();
        Self::Data { directory, error }
    }
}

fn not_empty(file: &str) -> String {
    if file == IMPORTING {
        return "holds an unfinished import; call `import` again, or empty the folder to give up the import"
            .to_string();
    }
    if file == SALVAGING_MOVES {
        return "holds only an unfinished restore or salvage; repeat that command, or empty the \
                folder to give it up"
            .to_string();
    }
    if file == SALVAGING {
        return format!(
            "holds an unfinished restore, salvage or import, and an empty node could form an empty \
             cluster in its place; repeat that command, or delete the subfolder {SALVAGING} to give \
             it up"
        );
    }
    format!(
        "contains {file}, but the folder of a new node must be empty; use another folder, or move its \
         contents away"
    )
}

fn no_room(directory: &Path) -> String {
    let limit = DiskLimit::recent(directory);
    let directory = directory.display();
    match limit {
        Some(limit) => format!("cannot write the log in {directory}: {limit}. No data is lost"),
        None => format!(
            "no space left for the log in {directory}: each start writes a small record. No data is \
             lost: free some space and start again"
        ),
    }
}

fn made_by(error: &io::Error) -> String {
    if error.kind() != io::ErrorKind::NotFound {
        return String::new();
    }
    let init = Advised::CreateFolders;
    let join = Advised::CreateJoiner;
    format!(
        "; {init} creates the folders of a new cluster, and {join} the folder of a node that is to be attached to one"
    )
}

fn left_by(error: &RecoveryError) -> String {
    match error {
        RecoveryError::Damaged { .. } => {
            let detach = Advised::Detach;
            let attach = Advised::Attach;
            format!(
                "; if a majority of the other nodes runs, replace this node: {detach}, then {attach} with an empty folder; \
                 otherwise use {}",
                Advised::Salvage
            )
        }
        RecoveryError::Disk(_) => {
            "; there is no sign of damage: start again when the cause is gone".to_string()
        }
        RecoveryError::Empty
        | RecoveryError::Exists { .. }
        | RecoveryError::NotALog { .. }
        | RecoveryError::Version { .. }
        | RecoveryError::UnknownRecord { .. }
        | RecoveryError::Foreign { .. }
        | RecoveryError::Options(_) => String::new(),
    }
}

fn hint(error: &io::Error) -> &'static str {
    if error.kind() == io::ErrorKind::AddrInUse {
        "; another process listens there, or this one already does: choose another port"
    } else {
        ""
    }
}

/// Returns the next step after a failure of the log.
fn after(error: &DiskError) -> String {
    match error {
        DiskError::NotFound { .. } => format!(
            "files of this node were deleted or moved: if you cannot put them back, replace the node: {}, then {} with an \
             empty folder",
            Advised::Detach,
            Advised::Attach
        ),
        DiskError::Full { .. } | DiskError::Failed { .. } => "restart to recover".to_string(),
    }
}

/// Reasons why a running server stopped.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StopError {
    /// The node halted.
    #[error("the node halted: {0}")]
    Halted(HaltReason),
    /// The log failed.
    #[error("the log failed and nothing was acknowledged since then: {0}; {next}", next = after(.0))]
    Log(DiskError),
    /// A thread of the server panicked, which is a bug of this crate or of a [front](crate::front).
    #[error(
        "the {thread} thread panicked; please report this, unless it was in a `Front` of yours"
    )]
    Panicked {
        /// The name of the thread.
        thread: &'static str,
    },
    /// The server has stopped, and the log is closed, but a call of its state machine has not returned within
    /// [`Options::request_timeout`](raft_core::Options#structfield.request_timeout). The thread of the call is left
    /// behind, and the data folder stays locked, because the state machine may have files of its own.
    #[error(
        "the server has stopped, but a call of its state machine has not returned; the data folder stays locked until it \
         returns, or until the process ends"
    )]
    MachineHangs,
    /// The program's code panicked, or the state machine reported an error: see [the guide](crate::guide::failures).
    #[error("{0}; the log is intact: remove the cause, and start the node with the same data")]
    Machine(Box<MachineFailure>),
    /// The call was made on a thread of the server, which cannot wait for itself. A stop goes on.
    #[error("{WOULD_DEADLOCK}")]
    WouldDeadlock,
}

/// Reasons why a call of a [`crate::Client`] has no reply.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ClientError {
    /// The request was rejected or superseded, or its outcome is not known.
    #[error(transparent)]
    Request(#[from] RequestError),
    /// Too many requests wait for the server; this one was not accepted.
    #[error("too many requests wait for the server")]
    Overloaded,
    /// The server stopped before it answered: the outcome of a command is not known.
    #[error("the server stopped before it answered")]
    Stopped,
    /// The server has begun a planned stop, and did not accept the request. Ask another one.
    #[error("this node was told to stop, and takes no more requests")]
    Closed,
    /// The timeout of the client has passed before any attempt ended. The request had no effect.
    #[error("nothing was done in time: the node, its leader or its state machine is too slow")]
    TimedOut,
    /// The node belongs to no cluster.
    #[error(
        "node {node} is in no cluster yet: with a list of peers, its status says what it waits for; \
         otherwise it waits to be attached with {attach}, and {init} creates a new cluster",
        attach = Advised::AttachNode(*node),
        init = Advised::Init
    )]
    NoCluster {
        /// The node.
        node: NodeId,
    },
    /// The node is not a member of its cluster: it was removed, or it is still being attached.
    #[error(
        "node {node} was removed from its cluster, or is still being attached: ask a member; {attach} adds it \
         again with its data ({replace} if another disk has its place), and {reset} empties it",
        attach = Advised::Attach,
        replace = Advised::Replace,
        reset = Advised::Reset
    )]
    NotAMember {
        /// The node.
        node: NodeId,
    },
    /// The node was removed from its cluster while it was offline, as other nodes report.
    #[error(
        "node {node} was removed from its cluster by entry {index} while it was offline: ask a member; {attach} \
         adds it again with its data ({replace} if another disk has its place), and {reset} empties it",
        attach = Advised::Attach,
        replace = Advised::Replace,
        reset = Advised::Reset
    )]
    Removed {
        /// The node.
        node: NodeId,
        /// The entry with the configuration that removed it.
        index: Index,
    },
    /// No snapshot was taken.
    #[error(transparent)]
    Snapshot(#[from] SnapshotRefusal),
    /// No snapshot was taken, because of the image of the state machine. The node goes on, and keeps its log.
    #[error("no snapshot was taken: {0}")]
    Image(ImageError),
    /// The list of peers is invalid, or the node cannot use it.
    #[error(transparent)]
    PeerList(#[from] PeerListError),
    /// The server has a list of peers already.
    #[error("this server has a list of peers already; restart it to give it another one")]
    HasPeers,
    /// The new address of a node is invalid; nothing was changed.
    #[error("'{address}' is no address: {error}")]
    Address {
        /// The text.
        address: String,
        /// The cause.
        error: InvalidAddress,
    },
    /// A node that was to be attached or moved did not answer as expected; nothing was changed.
    #[error(transparent)]
    Probe(#[from] ProbeError),
    /// Nodes were to be added, but could not connect to the leader. Nothing was changed, unless an earlier leader had begun the
    /// attachment: the nodes may then be learners until it is repeated.
    #[error(
        "node {node} leads the cluster and has no address at which new nodes can reach it: set it with {}, then try \
         again",
        Advised::MoveNode(*node)
    )]
    NoAddress {
        /// The leader.
        node: NodeId,
    },
    /// Too few of the voters that would remain after a change answer the leader and can store entries; nothing was changed.
    #[error(
        "the remaining voters would have no majority, because the leader has no contact with {}; a node that lacks entries \
         or is loading its state counts as missing, too; nothing was changed: start the missing nodes and let them catch up, or remove them first \
         with {}",
        names(missing),
        Advised::Detach
    )]
    NoMajorityLeft {
        /// The remaining voters that do not answer, have lost their data, lack committed entries,
        /// or cannot serve yet.
        missing: Vec<NodeId>,
    },
    /// A request was meant for another node.
    #[error("this is node {found}, but node {node} was requested")]
    OtherNode {
        /// The requested node.
        node: NodeId,
        /// The node that received the request.
        found: NodeId,
    },
    /// The node was to create a cluster, but belongs to one, with another address.
    #[error(
        "node {node} already belongs to cluster {cluster}, where it has the address {address}; {} changes it",
        Advised::Move
    )]
    Occupied {
        /// The node.
        node: NodeId,
        /// The cluster that it belongs to.
        cluster: ClusterId,
        /// Its address there.
        address: String,
    },
    /// The node was to create a cluster, but members of another one still connect to it: it has lost its data.
    #[error(
        "the members of a cluster connect to node {node}, which is one of them and has lost its data: {replace} on a \
         member refills it; for a cluster of its own, remove it there first with {detach}, or stop the others",
        replace = Advised::Replace,
        detach = Advised::Detach
    )]
    Wanted {
        /// The node.
        node: NodeId,
    },
    /// The node was to become a single-node cluster, but other voters may still be running.
    #[error(
        "{others} {}: if a majority of the voters is still running, two clusters will serve diverging histories; \
         stop the others permanently, or make sure that they never start again, then use force at the \
         survivor with the highest last term, and among those the highest last index",
        if *others == 1 { "other voter exists" } else { "other voters exist" }
    )]
    OtherVoters {
        /// The number of other voters.
        others: u64,
    },
    /// The node's data was to be deleted, but the node is still a member.
    #[error(
        "node {node} is a member according to its log: a reset would delete its data, and the cluster would lose \
         its vote; detach it first and let that finish, or use force if it was detached while it was offline, or is the \
         only member"
    )]
    StillAMember {
        /// The node.
        node: NodeId,
    },
    /// New ids could not be generated.
    #[error("the operating system provides no random numbers")]
    NoRandomness,
    /// The program's code panicked without changing the state. The request had no effect, and the node goes on.
    #[error("{0}")]
    Panicked(Box<MachineFailure>),
    /// A blocking call was made on a thread of the server: in a callback, or in the state machine.
    #[error("{WOULD_DEADLOCK}")]
    WouldDeadlock {
        /// Whether the request was already under way, so that it may take effect.
        sent: bool,
    },
}

impl ClientError {
    /// Returns the error for a text that is no address.
    pub(crate) fn address(text: &str, error: InvalidAddress) -> Self {
        let address = text.to_string();
        Self::Address { address, error }
    }

    /// Returns the text for probes and the history, which show no user data. The words of a state
    /// machine may contain some.
    pub(crate) fn redacted(&self) -> String {
        if let Self::Panicked(_) | Self::Image(_) = self {
            return "the state machine failed; the log of the node has the cause".to_string();
        }
        self.to_string()
    }

    /// Returns whether the request may be sent again. A [`Client`](crate::Client) with retries has done so
    /// for as long as it was allowed to.
    #[must_use]
    pub const fn retry(&self) -> Retry {
        Retry::after(self.failure())
    }

    /// Returns what the error says about the attempt.
    #[must_use]
    pub const fn failure(&self) -> Failure {
        match self {
            Self::Request(error) => Failure::of(error),
            Self::Overloaded | Self::Closed | Self::TimedOut => Failure::NotDone,
            Self::Stopped | Self::WouldDeadlock { sent: true } => Failure::Stopped,
            Self::NoCluster { .. } | Self::NotAMember { .. } | Self::Removed { .. } => {
                Failure::NotHere
            }
            Self::Snapshot(_)
            | Self::Image(_)
            | Self::Address { .. }
            | Self::Probe(_)
            | Self::PeerList(_)
            | Self::HasPeers
            | Self::NoAddress { .. }
            | Self::NoMajorityLeft { .. }
            | Self::OtherNode { .. }
            | Self::Occupied { .. }
            | Self::OtherVoters { .. }
            | Self::StillAMember { .. }
            | Self::Wanted { .. }
            | Self::Panicked(_)
            | Self::WouldDeadlock { sent: false }
            | Self::NoRandomness => Failure::Refused,
        }
    }

    /// Returns whether the call would succeed with [`crate::Force::Yes`].
    #[must_use]
    pub const fn could_be_forced(&self) -> bool {
        // After other errors of a move, another node or service is at that address: force would only send peers to the
        // wrong place.
        matches!(
            self,
            Self::OtherVoters { .. }
                | Self::StillAMember { .. }
                | Self::Probe(ProbeError::Silent {
                    is_member: true,
                    ..
                })
        )
    }
}

/// Returns the names of nodes, joined by "and".
pub(crate) fn names(nodes: &[NodeId]) -> String {
    let nodes: Vec<String> = nodes.iter().map(|node| format!("node {node}")).collect();
    nodes.join(" and ")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Regression: programs that embed a server were told to use `raft-kv`, which they do not have.
    #[test]
    fn errors_of_the_library_name_its_calls() {
        let node = NodeId(3);
        let error = String::new();
        let directory = PathBuf::new();
        let silent = ProbeError::Silent {
            node,
            is_member: false,
            address: String::new(),
            error,
        };
        let missing = StartError::data(&directory, io::ErrorKind::NotFound.into());
        let errors: [(&str, &dyn std::fmt::Display); 6] = [
            ("`Client::attach`", &ClientError::NoCluster { node }),
            ("`Client::reset`", &ClientError::NotAMember { node }),
            ("`Client::set_address`", &ClientError::NoAddress { node }),
            ("`init_joiner`", &silent),
            ("`init`", &StartError::NoLog { directory }),
            ("`init`", &missing),
        ];
        for (call, error) in errors {
            let said = error.to_string();
            assert!(said.contains(call) && !said.contains("raft-kv"), "{said}");
        }
    }
}
