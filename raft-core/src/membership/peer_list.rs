//! The list of nodes that a program gives to each of them at its start.

use alloc::string::String;
use alloc::vec::Vec;

use crate::membership::change::{ADDRESS_BYTES_MAX, MEMBERS_MAX};
use crate::primitives::NodeId;

/// The nodes of a cluster with their addresses, and what they may do without an operator.
///
/// Each node gets the same list, which includes itself. Its addresses take precedence until the
/// configuration has them, so all of them can change at once. See [the guide](crate::guide::forming).
///
/// ```
/// use raft_core::{NodeId, PeerList};
///
/// let nodes = [1, 2, 3].map(|node| (NodeId(node), format!("db{node}:7100")));
/// let peers = PeerList::new(nodes).form_cluster().replace_lost();
/// assert_eq!(peers.address(NodeId(2)), Some("db2:7100"));
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerList {
    /// Sorted by node.
    pub(crate) nodes: Vec<(NodeId, String)>,
    pub(crate) forms_cluster: bool,
    pub(crate) replaces_lost: bool,
}

/// The reason why a node cannot use a [`PeerList`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum PeerListError {
    /// The list lacks the node that got it.
    #[error("expected this node, {0}, in the list of peers, found only others")]
    OwnNodeMissing(NodeId),
    /// A node is listed twice.
    #[error("expected each node once in the list of peers, found node {0} twice")]
    SameNode(NodeId),
    /// Two nodes have the same address.
    #[error("expected an address for each peer, found the same one for nodes {0} and {1}")]
    SameAddress(NodeId, NodeId),
    /// The address of a node is empty, or longer than [`ADDRESS_BYTES_MAX`].
    #[error("expected an address of 1 to {ADDRESS_BYTES_MAX} bytes for node {0}, found {1} bytes")]
    AddressLength(NodeId, usize),
    /// The list has more than [`MEMBERS_MAX`] nodes.
    #[error("expected at most {MEMBERS_MAX} peers, found {0}")]
    TooMany(usize),
    /// The node has no cluster yet, and cannot read to which formation it is bound.
    #[error(
        "the record of this node's formation is damaged; the node has no data yet, so empty its \
         data folder and start it again"
    )]
    DamagedRecord,
}

impl PeerList {
    /// Creates a list that only provides addresses. The order of the nodes does not matter.
    pub fn new<A: Into<String>>(nodes: impl IntoIterator<Item = (NodeId, A)>) -> Self {
        let nodes = nodes.into_iter();
        let mut nodes: Vec<_> = nodes.map(|(node, place)| (node, place.into())).collect();
        nodes.sort_unstable();
        Self {
            nodes,
            forms_cluster: false,
            replaces_lost: false,
        }
    }

    /// Lets an empty node become a voter by itself. The listed nodes create a cluster if all of
    /// them are empty; otherwise an empty one joins the cluster that exists.
    ///
    /// There is never a second cluster while one listed node keeps a data folder that has joined or
    /// seen the first.
    #[must_use]
    pub const fn form_cluster(mut self) -> Self {
        self.forms_cluster = true;
        self
    }

    /// Lets this node, while it leads, replace a member that has lost its disk: the member's store
    /// is silent, and its address answers with an empty one.
    #[must_use]
    pub const fn replace_lost(mut self) -> Self {
        self.replaces_lost = true;
        self
    }

    /// Returns the address of a node, if it is listed.
    #[must_use]
    pub fn address(&self, node: NodeId) -> Option<&str> {
        let found = self.iter().find(|(listed, _)| *listed == node);
        found.map(|(_, address)| address)
    }

    /// Returns the nodes and their addresses, in the order of their ids.
    pub fn iter(&self) -> impl Iterator<Item = (NodeId, &str)> {
        (self.nodes.iter()).map(|(node, address)| (*node, address.as_str()))
    }

    /// Returns the smallest number of nodes that is more than half of the list.
    pub(crate) fn majority(&self) -> u32 {
        u32::try_from(self.nodes.len() / 2 + 1).unwrap_or(u32::MAX)
    }

    /// Returns the addresses, so that a transport can give each of them one spelling.
    pub fn addresses_mut(&mut self) -> impl Iterator<Item = &mut String> {
        self.nodes.iter_mut().map(|(_, address)| address)
    }

    /// Checks that the node `own` can use this list.
    ///
    /// # Errors
    ///
    /// The first problem of the list.
    pub fn check(&self, own: NodeId) -> Result<(), PeerListError> {
        if self.nodes.len() > MEMBERS_MAX {
            return Err(PeerListError::TooMany(self.nodes.len()));
        }
        for (place, (node, address)) in self.iter().enumerate() {
            if !(1..=ADDRESS_BYTES_MAX).contains(&address.len()) {
                return Err(PeerListError::AddressLength(node, address.len()));
            }
            for (earlier, its_address) in self.iter().take(place) {
                if earlier == node {
                    return Err(PeerListError::SameNode(node));
                }
                if its_address == address {
                    return Err(PeerListError::SameAddress(earlier, node));
                }
            }
        }
        match self.address(own) {
            Some(_) => Ok(()),
            None => Err(PeerListError::OwnNodeMissing(own)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn list(nodes: &[(u64, &str)]) -> PeerList {
        PeerList::new(nodes.iter().map(|(node, place)| (NodeId(*node), *place)))
    }

    #[test]
    fn the_order_of_the_nodes_does_not_matter() {
        assert_eq!(list(&[(2, "b"), (1, "a")]), list(&[(1, "a"), (2, "b")]));
    }

    #[test]
    fn a_list_has_the_own_node_and_distinct_nodes_and_addresses() {
        let [one, two] = [1, 2].map(NodeId);
        let check = |nodes| list(nodes).check(one).err();
        assert_eq!(check(&[(1, "a"), (2, "b")]), None);
        assert_eq!(check(&[]), Some(PeerListError::OwnNodeMissing(one)));
        assert_eq!(
            check(&[(1, "a"), (1, "b")]),
            Some(PeerListError::SameNode(one))
        );
        assert_eq!(
            check(&[(2, "a"), (1, "a")]),
            Some(PeerListError::SameAddress(one, two))
        );
        assert_eq!(
            check(&[(1, "")]),
            Some(PeerListError::AddressLength(one, 0))
        );
        let many = PeerList::new((1..=257).map(|node| (NodeId(node), "a")));
        assert_eq!(many.check(one), Err(PeerListError::TooMany(257)));
    }
}
