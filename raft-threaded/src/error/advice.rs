//! Names of the operations that errors and log lines recommend.
//!
//! They are the calls of this crate, unless the program has names of its own, such as commands.

use std::fmt;
use std::sync::OnceLock;

use raft_core::NodeId;

static NAMES: OnceLock<fn(Advised) -> String> = OnceLock::new();

/// Makes the errors and log lines of this process recommend the program's own commands and flags
/// instead of the calls of this crate. Only the first call has an effect.
pub fn name_operations(name: fn(Advised) -> String) {
    NAMES.get_or_init(|| name);
}

/// An operation that an error or a log line recommends. Its `Display` is the name in backquotes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Advised {
    /// Create the folders of a new cluster.
    CreateFolders,
    /// Create the folder of a node that waits to be attached.
    CreateJoiner,
    /// Start a node that waits to be attached.
    StartJoiner(NodeId),
    /// Create a cluster with a waiting node.
    Init,
    /// Add nodes to the cluster.
    Attach,
    /// Attach this node, as told to an operator who has not done it before.
    AttachNode(NodeId),
    /// Remove nodes from the cluster.
    Detach,
    /// Put an empty store in the place of a member's lost one.
    Replace,
    /// Turn a voter into a learner.
    Demote,
    /// Delete all data of a node.
    Reset,
    /// Set the address of a member.
    Move,
    /// Set the address of this node, as told to an operator who has not done it before.
    MoveNode(NodeId),
    /// Set the address of this node, which has no leader, at another one.
    MoveFromMember(NodeId),
    /// List the members.
    Members,
    /// Recover what is readable from a damaged log.
    Salvage,
    /// Set the memory for clients.
    ClientMemory,
    /// Encrypt the connections between nodes.
    Encrypt,
    /// Give a node the secret of its cluster.
    Secret,
    /// Require a password from clients.
    Password,
    /// Declare that only trusted machines reach a port.
    TrustNetwork,
}

impl Advised {
    const fn call(self) -> &'static str {
        match self {
            Self::CreateFolders => "`init`",
            Self::CreateJoiner | Self::StartJoiner(_) => "`init_joiner`",
            Self::Init => "`Client::init`",
            Self::Attach => "`Client::attach`",
            Self::AttachNode(_) => "`Client::attach` on a member",
            Self::Detach => "`Client::detach`",
            Self::Replace => "`Client::replace`",
            Self::Demote => "`Client::demote`",
            Self::Reset => "`Client::reset`",
            Self::Move | Self::MoveNode(_) => "`Client::set_address`",
            Self::MoveFromMember(_) => "`Client::set_address` on another member",
            Self::Members => "`Client::members`",
            Self::Salvage => "`salvage`",
            Self::ClientMemory => "`memory_bytes_max`",
            Self::Encrypt => "`ServerOptions::tls`",
            Self::Secret => "the option `secret`, with the feature `tls`",
            Self::Password => "the option `password`",
            Self::TrustNetwork => "the option `trusts_network`",
        }
    }
}

impl fmt::Display for Advised {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match NAMES.get() {
            Some(name) => f.write_str(&name(*self)),
            None => f.write_str(self.call()),
        }
    }
}
