//! The options, inputs and outputs of a client.

use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;

use super::error::TaskError;
use super::task::Reply;
use crate::remote::link_id::LinkId;
use crate::{ClusterId, RequestId, Span};

/// The options of a [`Client`](super::Client).
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct ClientOptions {
    /// The addresses of the client ports. For groups, name all hosts to which a replica may move.
    pub nodes: Vec<String>,
    /// Whether the client learns the addresses of all members from servers, and those of all hosts from hosts.
    ///
    /// Default: true.
    pub follows_members: bool,
    /// The cluster that each host has to [name](crate::remote::PortOptions::host_cluster). It does
    /// not apply to servers.
    ///
    /// Default: none. The client then stays with the first cluster that a host names.
    pub host_cluster: Option<ClusterId>,
    /// Whether the client moves on to another cluster that takes the place of its own, as after a
    /// restore or `solo`. It cannot tell a recovered cluster from an unrelated one. It never moves
    /// to another cluster of hosts.
    ///
    /// Default: false. The client stays with the cluster that it has met first, for each group.
    pub follows_recovery: bool,
    /// Whether each group begins at another host. Otherwise all begin at the first one.
    ///
    /// Default: false.
    pub spreads_groups: bool,
    /// The time after which a request leaves its server for the next one, unless the program's code is executing it.
    ///
    /// Default: 2 s, longer than an election usually takes.
    pub patience: Span,
}

impl ClientOptions {
    /// Returns the default options for these servers.
    pub fn new<A: Into<String>>(nodes: impl IntoIterator<Item = A>) -> Self {
        Self {
            nodes: nodes.into_iter().map(Into::into).collect(),
            follows_members: true,
            host_cluster: None,
            follows_recovery: false,
            spreads_groups: false,
            patience: Span::from_millis(2_000),
        }
    }
}

/// An input of a client. Inputs for a link that has ended are ignored.
#[derive(Debug)]
#[non_exhaustive]
pub enum ClientInput<'a> {
    /// A link is open. The client sends this password on it, which may be empty. If it knows its
    /// cluster, it first checks that the server belongs to no other one.
    Connected(LinkId, Bytes),
    /// Bytes have arrived.
    Received(LinkId, &'a [u8]),
    /// So many bytes of [`Client::unsent`](super::Client::unsent) were written.
    Written(LinkId, usize),
    /// A link has ended, or could not be opened.
    Closed(LinkId, LinkError),
    /// The deadline has come.
    Tick,
}

/// The reason why a link has ended, or could not be opened.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum LinkError {
    /// The server has closed it.
    Ended,
    /// The server did not answer in time.
    TimedOut,
    /// It has failed with this error. Another attempt may succeed.
    Failed(String),
    /// A setting rules this server out, such as a certificate.
    Refused(String),
}

/// Work for the driver of a client. It may ignore variants that are added later.
#[derive(Debug)]
#[non_exhaustive]
pub enum ClientOutput {
    /// Open a link to this address, and report the result. The client gives up after its patience.
    Connect(LinkId, String),
    /// Write [`Client::unsent`](super::Client::unsent), now and whenever the link has room, until it is empty.
    Write(LinkId),
    /// Close a link, or stop opening it. It may have ended already.
    Close(LinkId),
    /// A request has ended.
    Done(RequestId, Result<Reply, TaskError>),
}
