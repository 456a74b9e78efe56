//! Names of the operations that errors and log lines recommend.
//!
//! A program that embeds this crate offers its calls, and `raft-kv` its commands. Only this module chooses between
//! them.

use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};

use raft_core::NodeId;

/// Whether operators of this process have the commands of `raft-kv`.
static HAS_COMMANDS: AtomicBool = AtomicBool::new(false);

/// Makes errors and log lines of this process name the commands of `raft-kv` instead of the calls of this crate.
pub fn name_commands() {
    HAS_COMMANDS.store(true, Ordering::Relaxed);
}

/// An operation that solves a problem. Its `Display` is the name in backquotes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Advised {
    /// Create the folders of a new cluster.
    CreateFolders,
    /// Create the folder of a node that waits to be attached.
    CreateJoiner,
    /// Start a node that waits to be attached.
    StartJoiner(NodeId),
    /// Create a cluster with a waiting node.
    Init,
    Attach,
    /// Attach this node, as told to an operator who has not done it before.
    AttachNode(NodeId),
    Detach,
    Replace,
    Demote,
    Reset,
    Move,
    /// Set the address of this node, as told to an operator who has not done it before.
    MoveNode(NodeId),
    /// Set the address of this node, which has no leader, at another one.
    MoveFromMember(NodeId),
    Members,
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
    fn command(self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let command: &str = match self {
            Self::StartJoiner(node) => {
                &format!("`raft-kv serve --join --id {node}` and an empty --data folder")
            }
            Self::AttachNode(node) => {
                &format!("`raft-kv attach --to CLIENT-ADDRESS-OF-A-MEMBER {node}=HOST:PEER-PORT`")
            }
            Self::MoveFromMember(node) => {
                &format!("`raft-kv move --to CLIENT-ADDRESS-OF-A-MEMBER {node}=HOST:PEER-PORT`")
            }
            Self::MoveNode(node) => &format!("`raft-kv move {node}=HOST:PEER-PORT`"),
            Self::CreateFolders => "`raft-kv init`",
            Self::CreateJoiner => "`raft-kv serve --join --id N`",
            Self::Init => "`raft-kv init --to`",
            Self::Attach => "`raft-kv attach`",
            Self::Detach => "`raft-kv detach`",
            Self::Replace => "`raft-kv replace`",
            Self::Demote => "`raft-kv demote`",
            Self::Reset => "`raft-kv reset`",
            Self::Move => "`raft-kv move`",
            Self::Members => "`raft-kv members`",
            Self::Salvage => "`raft-kv wal salvage`",
            Self::ClientMemory => "`--client-memory-mib`",
            Self::Encrypt => "`--tls-ca`",
            Self::Secret => "`--secret-file`, which `raft-kv secret FILE` creates",
            Self::Password => "`--require-pass-file`",
            Self::TrustNetwork => "`--trusted-network`",
        };
        f.write_str(command)
    }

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
        if HAS_COMMANDS.load(Ordering::Relaxed) {
            self.command(f)
        } else {
            f.write_str(self.call())
        }
    }
}
