//! Changing a member's address, after checking which node answers there.

use std::time::Duration;

use raft_core::{ClusterId, Identity, MemberChange, NodeId, StorageId};

use crate::transport::Inquiry;
use crate::transport::tcp::who_is::AskError;
use crate::types::membership::PATIENCE;

/// Time limit for the answer of a node to itself.
const OWN_PATIENCE: Duration = Duration::from_secs(1);

/// A member and its new address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Move {
    pub(crate) node: NodeId,
    pub(crate) address: String,
}

/// Reasons why a member's address was not changed: the member was not found at the new one.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MoveError {
    /// The node does not answer.
    #[error(
        "node {node} does not answer at {address}: {error}; start it there first, or use force if it will start \
         there later"
    )]
    Silent {
        /// The member whose address was to be changed.
        node: NodeId,
        /// The new address.
        address: String,
        /// The error of the operating system.
        error: String,
    },
    /// The address does not belong to a node.
    #[error("node {node} was expected at {address}: {error}")]
    NotAPeer {
        /// The member whose address was to be changed.
        node: NodeId,
        /// The new address.
        address: String,
        /// A description of what answered instead.
        error: String,
    },
    /// A different node answers at the address.
    #[error(
        "expected node {node} at {address}, found node {found}; give the address at which node {node} listens for \
         peers"
    )]
    OtherNode {
        /// The member whose address was to be changed.
        node: NodeId,
        /// The new address.
        address: String,
        /// The node that answered.
        found: NodeId,
    },
    /// The node has another store: it was created again, or belongs to another cluster.
    #[error(
        "node {node} at {address} has store {} of cluster {}, expected the member with store {} of cluster {}; \
         detach node {node} and attach the node at this address instead, or give the address of the member",
        found.0, found.1, expected.0, expected.1
    )]
    OtherStore {
        /// The member whose address was to be changed.
        node: NodeId,
        /// The new address.
        address: String,
        /// The store and the cluster of the member.
        expected: (StorageId, ClusterId),
        /// The store and the cluster of the node that answered.
        found: (StorageId, ClusterId),
    },
}

impl Move {
    /// Checks that `member` answers at the new address. Blocks while it waits for the answer.
    pub(crate) fn ask(
        &self,
        inquiry: &dyn Inquiry,
        member: Identity,
    ) -> Result<MemberChange, MoveError> {
        let (node, address) = (self.node, self.address.clone());
        match inquiry.who_is(&address, PATIENCE) {
            Ok(introduction) => self.compare(member, introduction.identity),
            Err(AskError::Io(error)) => {
                let error = error.to_string();
                Err(MoveError::Silent {
                    node,
                    address,
                    error,
                })
            }
            Err(AskError::Strange(error) | AskError::Untrusted(error)) => {
                Err(MoveError::NotAPeer {
                    node,
                    address,
                    error,
                })
            }
        }
    }

    /// Checks that nobody else answers at the address of the node itself, which has the identity `own`. The node need not
    /// reach itself there: an address may lead to it only from outside, and only peers check certificates.
    pub(crate) fn ask_itself(&self, inquiry: &dyn Inquiry, own: Identity) -> Result<(), MoveError> {
        match inquiry.who_is(&self.address, OWN_PATIENCE) {
            Ok(introduction) => self.compare(own, introduction.identity).map(drop),
            Err(AskError::Strange(error)) => Err(MoveError::NotAPeer {
                node: self.node,
                address: self.address.clone(),
                error,
            }),
            Err(AskError::Io(_) | AskError::Untrusted(_)) => Ok(()),
        }
    }

    fn compare(&self, expected: Identity, found: Identity) -> Result<MemberChange, MoveError> {
        if found == expected {
            return Ok(self.change());
        }
        let (node, address) = (self.node, self.address.clone());
        if found.member.node != node {
            let found = found.member.node;
            return Err(MoveError::OtherNode {
                node,
                address,
                found,
            });
        }
        Err(MoveError::OtherStore {
            node,
            address,
            expected: (expected.member.store, expected.cluster),
            found: (found.member.store, found.cluster),
        })
    }

    /// Returns the change of membership, without a check.
    pub(crate) fn change(&self) -> MemberChange {
        MemberChange::SetAddress {
            node: self.node,
            address: self.address.clone(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use raft_core::{GroupId, Member};

    fn identity(node: u64, store: u128, cluster: u128) -> Identity {
        Identity {
            group: GroupId(0),
            cluster: ClusterId(cluster),
            member: Member {
                node: NodeId(node),
                store: StorageId(store),
            },
        }
    }

    #[test]
    fn a_move_requires_the_exact_identity_of_the_member() {
        let moved = Move {
            node: NodeId(3),
            address: "db7:7103".to_string(),
        };
        let expected = identity(3, 0xa3, 7);
        let says = |found| match moved.compare(expected, found) {
            Ok(_) => String::new(),
            Err(error) => error.to_string(),
        };
        assert_eq!(says(expected), "");
        let other = says(identity(2, 0xa2, 7));
        assert!(other.contains("found node 2;"), "{other}");
        // A node that was reset, one of another cluster, and a copy that was made a single-node cluster.
        for found in [
            identity(3, 0xb3, 0),
            identity(3, 0xb3, 8),
            identity(3, 0xb3, 7),
        ] {
            let other = says(found);
            assert!(
                other.contains("b3 of cluster") && other.contains("a3 of cluster"),
                "{other}"
            );
        }
    }
}
