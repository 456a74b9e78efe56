//! The options, inputs and outputs of a port, and what it asks of its driver.

use alloc::string::String;

use super::work::{Response, Work, WorkId};
use crate::remote::format::calls::MemberList;
use crate::remote::format::reason::NO_REPLICA;
use crate::remote::link_id::LinkId;
use crate::remote::retry::Failure;
use crate::replica::{EventLog, WatchRefusal};
use crate::{ClusterId, GroupId, NodeId, Span};

/// The options of a [`Port`](super::Port). `raft_threaded::ClientPort` explains the limits, and has the same defaults.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct PortOptions {
    /// The node of the port.
    pub node: NodeId,
    /// For the port of a host, the id that all hosts of its cluster share; `None` for a server. By
    /// it, clients tell this host from one of another cluster that has taken over its address.
    pub host_cluster: Option<ClusterId>,
    /// Whether there is a password for [`Access::Admin`]. The error for a refused order tells that.
    pub has_administration: bool,
    /// The most clients. Eight administrators may connect beyond it.
    pub clients_max: usize,
    /// The size of the largest command or query, at most 256 MiB.
    pub request_bytes_max: u64,
    /// The most requests without an answer, for each client and group.
    pub requests_max: u32,
    /// The size of these requests, or of a client's unread answers, from which no more requests are read. It also limits the
    /// memory of a client's subscribers.
    pub waiting_bytes_max: usize,
    /// The memory for all clients. It is raised so that the largest request fits.
    pub memory_bytes_max: usize,
    /// The longest time from the connection to the password.
    pub handshake_timeout: Span,
    /// The time after which a connection without traffic is closed.
    pub idle_timeout: Span,
}

impl PortOptions {
    /// Returns the default options for the port of a server.
    #[must_use]
    pub const fn new(node: NodeId) -> Self {
        Self {
            node,
            host_cluster: None,
            has_administration: false,
            clients_max: 1_024,
            request_bytes_max: 16 << 20,
            requests_max: 1_024,
            waiting_bytes_max: 16 << 20,
            memory_bytes_max: 256 << 20,
            handshake_timeout: Span::from_millis(10_000),
            idle_timeout: Span::from_millis(600_000),
        }
    }

    /// Returns whether the node is a host, whose clients name their groups.
    pub(super) const fn is_host(&self) -> bool {
        self.host_cluster.is_some()
    }
}

/// An input of a port. Inputs for a connection that has ended are ignored.
#[derive(Debug)]
#[non_exhaustive]
pub enum PortInput<'a> {
    /// Bytes have arrived: at most [`Port::readable`](super::Port::readable).
    Received(LinkId, &'a [u8]),
    /// So many bytes of [`Port::unsent`](super::Port::unsent) were written.
    Written(LinkId, usize),
    /// The TLS handshake has failed with this error. The refusal is for a client without TLS: send it unencrypted.
    TlsFailed(LinkId, &'a str),
    /// The connection has ended.
    Closed(LinkId),
    /// A work has ended.
    Done(WorkId, Response),
    /// The events or the roster of a replica may have changed.
    Changed(Option<GroupId>),
    /// The deadline has come.
    Tick,
}

/// Work for the driver of a port. It may ignore variants that are added later.
#[derive(Debug)]
#[non_exhaustive]
pub enum PortOutput {
    /// Write [`Port::unsent`](super::Port::unsent), now and whenever the connection has room, until it is empty.
    Write(LinkId),
    /// [`Port::readable`](super::Port::readable) is above zero again.
    Read(LinkId),
    /// Close the sending side: the client has been sent why it is refused.
    Finish(LinkId),
    /// Close the connection.
    Close(LinkId),
    /// Carry out a request, and report [`PortInput::Done`] exactly once.
    Work(Work),
    /// A client was refused for this reason. Clients repeat their attempts, so limit the rate of log lines.
    Refused(LinkId, String),
    /// The same for an order. The client stays connected.
    OrderRefused(LinkId, String),
    /// A client has sent a password, although the port requires none. The secret may be missing on this side.
    UnusedPassword(LinkId),
}

/// The rights of a password.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Access {
    /// Nothing.
    Denied,
    /// Commands, queries and events, for which the port requires no password.
    Open,
    /// Commands, queries and events.
    Client,
    /// Orders, too.
    Admin,
}

/// The reason why no replica takes the requests for a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Absence {
    /// The host does not have the group.
    #[error("{NO_REPLICA} {0}; ask one of the group's hosts")]
    NoReplica(GroupId),
    /// The replica has halted.
    #[error("the group's replica on this host has halted")]
    Halted,
    /// The replica may be back soon.
    #[error("the server is stopping or restarting")]
    Stopping,
}

impl Absence {
    /// Returns what it means for the client's next attempt.
    #[must_use]
    pub const fn failure(self) -> Failure {
        match self {
            Self::NoReplica(_) | Self::Halted => Failure::NotHere,
            Self::Stopping => Failure::NotDone,
        }
    }
}

/// The passwords and replicas that a port looks up during a drain. No method may block. The group is `None` on a server.
pub trait Backend {
    /// Checks a password, which is empty if the client has none. The port asks again each second, and for each order.
    fn access(&self, password: &[u8]) -> Access;

    /// Returns the roster of a replica, or `None` if it is not known yet. From then on, the port needs [`PortInput::Changed`].
    ///
    /// # Errors
    ///
    /// If there is no such replica.
    fn roster(&mut self, group: Option<GroupId>) -> Result<Option<MemberList>, Absence>;

    /// Notes that the port needs no more [`PortInput::Changed`] for a replica, until it asks for its roster again.
    fn release(&mut self, _group: Option<GroupId>) {}

    /// Calls a function with the events of a replica whose roster was known.
    ///
    /// # Errors
    ///
    /// As [`Replica::event_log`](crate::replica::Replica::event_log).
    fn with_events<T>(
        &self,
        group: Option<GroupId>,
        read: impl FnOnce(&EventLog) -> T,
    ) -> Result<T, WatchRefusal>;
}
