//! The error for a list of peers.

use raft_core::PeerListError;

use crate::address::InvalidAddress;
use crate::error::ClientError;

/// Reasons why a server has not taken a list of peers.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum PeersError {
    /// The list is invalid, or the node cannot use it.
    #[error(transparent)]
    List(#[from] PeerListError),
    /// The transport does not understand an address.
    #[error("'{address}' in the list of peers is no address: {error}")]
    Address {
        /// The text.
        address: String,
        /// The cause.
        error: InvalidAddress,
    },
    /// The server has a list already.
    #[error("this server has a list of peers already; restart it to give it another one")]
    AlreadySet,
    /// The server has not answered.
    #[error(transparent)]
    Server(#[from] ClientError),
}
