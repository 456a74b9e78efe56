//! The work and the information that an engine has for its driver.

use alloc::boxed::Box;
use alloc::string::String;
use alloc::sync::Arc;
use core::fmt;

use bytes::Bytes;

use super::admin::request::AdminError;
use super::jobs::Job;
use super::questions::Introduction;
use super::storage::worker::LogJob;
use crate::action::{Alert, HaltReason, Observation, Outcome};
use crate::membership::change::MembershipChange;
use crate::membership::configuration::Configuration;
use crate::message::Envelope;
use crate::primitives::{EntryId, NodeId, RequestId, Span};
use crate::replica::{self, FormationWait, RequestError, StateMachine, Task};
use crate::wal::{DiskError, LogWarning, SnapshotError};

/// Work for the driver of an [`Engine`](super::Engine).
pub enum Output<S: StateMachine> {
    /// Pass it to [`Endpoint::send`](super::Endpoint::send).
    Peer(PeerOutput),
    /// Pass it to [`LogWorker::push`](super::LogWorker::push), in the order of the outputs.
    Log(LogJob),
    /// [Run](Job::run) it on any thread, and pass the result to [`complete`](super::Engine::complete).
    Job(Job<S>),
    /// The same for [deferred](replica::ReplicaOptions::defers_calls) calls of the state machine.
    Call(Task<S>),
    /// The result of a command or a query, or the error of another request to the replica.
    Reply {
        /// The request.
        request: RequestId,
        /// The reply of the state machine, or the reason why there is none.
        result: Result<S::Reply, RequestError>,
    },
    /// The result of [`Engine::admin`](super::Engine::admin).
    Admin {
        /// The request.
        request: RequestId,
        /// The outcome, or the reason why there is none.
        result: Result<Outcome, Box<AdminError>>,
    },
    /// The result of another request to the replica: `Done`, `Registered`, `Snapshot` or `Exported`.
    Replica(Box<replica::Output<S>>),
    /// Write it to the log of the program.
    Notice(Box<Notice>),
    /// The node has stopped for good. Close the [`LogWorker`](super::LogWorker), and exit. It is
    /// the last output of its drain, and the notices before it have the details.
    Halt(HaltReason),
}

/// Work for the transport. An [`Endpoint`](super::Endpoint) turns all of it into bytes.
#[derive(Clone, Debug)]
pub enum PeerOutput {
    /// Send this message to its member, or drop it.
    Send(Box<Envelope>),
    /// Ask the node at an address who it is, and pass its answer to
    /// [`Engine::answered`](super::Engine::answered). It is repeated until then, or until the timeout.
    Ask {
        /// The id of the question.
        question: u64,
        /// The address.
        address: String,
        /// The time for which the answer is of use.
        timeout: Span,
        /// Whether the answer needs the report.
        wants_report: bool,
    },
    /// Answer such questions with this introduction and this report from now on.
    Introduce(Box<Introduction>, Option<Bytes>),
    /// Use the addresses in this configuration from now on. A node that is joining lacks those of
    /// its peers, so each message should carry the address of its sender.
    Addresses(Arc<Configuration>),
}

/// Information for operators. Ignoring it harms no node.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum Notice {
    /// The role, the leader or the configuration has changed.
    Observed(Observation),
    /// The node has found a problem.
    Alert(Alert),
    /// The replica reports on its state machine or its clients.
    Replica(replica::Notice),
    /// The disk has trouble, and the log goes on.
    Log(LogWarning),
    /// Commands wait until the disk has this many free bytes; 0 if that is not known.
    DiskFull(u64),
    /// A snapshot could not be taken, restored, received or found. The node tries again, or halts.
    Snapshot(SnapshotError),
    /// A small record beside the log could not be stored. The node tries again.
    Record(DiskError),
    /// The storage has failed, so the node halts.
    StorageFailed(DiskError),
    /// The store is emptied as soon as all jobs have returned.
    Wiping,
    /// The node has no cluster yet, for this reason.
    Waiting(FormationWait),
    /// A listed node does not answer. The text has its address and the cause.
    Silent(String),
    /// A listed node belongs to another cluster.
    OtherCluster(NodeId),
    /// This leader requests a change by itself, as its list of peers demands.
    Changing(RequestId, MembershipChange),
    /// That change has ended.
    Changed(RequestId, Result<Outcome, RequestError>),
    /// An attachment that has waited for a leader is repeated, on top of this configuration.
    Repeating(RequestId, Option<EntryId>),
}

impl Notice {
    /// Returns whether an operator may have to act.
    #[must_use]
    pub const fn is_warning(&self) -> bool {
        match self {
            Self::Replica(notice) => !matches!(notice, replica::Notice::DirectoryChanged(_)),
            Self::Changed(_, result) => result.is_err(),
            Self::Alert(_)
            | Self::Log(_)
            | Self::DiskFull(_)
            | Self::Snapshot(_)
            | Self::Record(_)
            | Self::StorageFailed(_)
            | Self::Silent(_)
            | Self::OtherCluster(_) => true,
            Self::Observed(_)
            | Self::Wiping
            | Self::Waiting(_)
            | Self::Changing(..)
            | Self::Repeating(..) => false,
        }
    }
}

impl fmt::Display for Notice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Observed(observation) => describe(observation, f),
            Self::Alert(alert) => alert.fmt(f),
            Self::Replica(notice) => notice.fmt(f),
            Self::Log(
                warning @ (LogWarning::Retrying(cause)
                | LogWarning::NotPrepared(cause)
                | LogWarning::NoIdleMarker(cause)),
            ) => write!(f, "{warning}: {cause}"),
            Self::Log(
                warning @ (LogWarning::Damaged { file, index }
                | LogWarning::OldPartDamaged { file, index }),
            ) => write!(f, "{warning}: entry {index} in {file}"),
            Self::DiskFull(0) => f.write_str("the disk is full"),
            Self::DiskFull(bytes) => write!(f, "the disk is full; it needs {bytes} free bytes"),
            Self::Snapshot(error) => write!(f, "work on a snapshot has failed: {error}"),
            Self::Record(error) => write!(f, "cannot store a record; trying again: {error}"),
            Self::StorageFailed(error) => write!(f, "the storage has failed: {error}"),
            Self::Wiping => f.write_str("emptying the store"),
            Self::Waiting(wait) => write!(f, "this node has no cluster yet: {wait}"),
            Self::Silent(text) => write!(f, "no answer from {text}"),
            Self::OtherCluster(node) => write!(f, "listed node {node} belongs to another cluster"),
            Self::Changing(_, change) => write!(f, "changing the members: {:?}", change.changes),
            Self::Changed(_, Ok(_)) => f.write_str("changed the members"),
            Self::Changed(_, Err(error)) => write!(f, "cannot change the members: {error}"),
            Self::Repeating(..) => f.write_str("repeating an attachment that waited for a leader"),
        }
    }
}

fn describe(observation: &Observation, f: &mut fmt::Formatter<'_>) -> fmt::Result {
    match observation {
        Observation::Role { term, role } => write!(f, "{} in term {term}", role.as_str()),
        Observation::Leader { term, leader } => match leader {
            Some(leader) => write!(f, "node {} leads in term {term}", leader.node),
            None => write!(f, "no leader in term {term}"),
        },
        Observation::Configuration { id, configuration } => {
            write!(f, "members from entry {} on: {configuration}", id.index)
        }
        Observation::HandsOver { to, .. } => {
            write!(f, "transferring leadership to node {}", to.node)
        }
    }
}

impl<S: StateMachine> From<Notice> for Output<S> {
    fn from(notice: Notice) -> Self {
        Self::Notice(Box::new(notice))
    }
}

// Replies and the contents of snapshots do not belong in a driver's log.
impl<S: StateMachine> fmt::Debug for Output<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Peer(output) => output.fmt(f),
            Self::Log(job) => job.fmt(f),
            Self::Job(job) => job.fmt(f),
            Self::Call(task) => task.fmt(f),
            Self::Reply { request, result } => {
                write!(f, "Reply {request} {:?}", result.as_ref().map(drop))
            }
            Self::Admin { request, result } => write!(f, "Admin {request} {result:?}"),
            Self::Replica(output) => output.fmt(f),
            Self::Notice(notice) => fmt::Debug::fmt(notice, f),
            Self::Halt(reason) => write!(f, "Halt {reason:?}"),
        }
    }
}
