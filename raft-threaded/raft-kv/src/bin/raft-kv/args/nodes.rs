//! Nodes with their addresses, as arguments.

use std::collections::BTreeSet;
use std::str::FromStr;

use raft_threaded::parse_nodes;

use crate::failure::{Failure, not_understood};

/// A node and its address, as `1=10.0.0.1:7101`.
#[derive(Clone, Debug)]
pub(crate) struct NodeAddress {
    pub(crate) id: u64,
    pub(crate) address: String,
}

/// The nodes in one argument, usually one: `1=10.0.0.1:7101,2=10.0.0.2:7101`.
#[derive(Clone, Debug)]
pub(crate) struct NodeAddresses(Vec<NodeAddress>);

impl FromStr for NodeAddresses {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let nodes = parse_nodes(text).map_err(|error| error.to_string())?;
        let nodes = nodes.into_iter().map(|(node, address)| NodeAddress {
            id: node.0,
            address,
        });
        Ok(Self(nodes.collect()))
    }
}

impl FromStr for NodeAddress {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let NodeAddresses(nodes) = text.parse()?;
        let only = <[Self; 1]>::try_from(nodes);
        only.map(|[node]| node)
            .map_err(|nodes| format!("expected one node, found {}", nodes.len()))
    }
}

/// Returns the nodes of all arguments. Refuses a list that names a node twice.
pub(crate) fn all(arguments: Vec<NodeAddresses>) -> Result<Vec<NodeAddress>, Failure> {
    let nodes: Vec<NodeAddress> = arguments.into_iter().flat_map(|nodes| nodes.0).collect();
    each_once(nodes.iter().map(|node| node.id))?;
    Ok(nodes)
}

/// Refuses a list that names a node twice.
pub(crate) fn each_once(nodes: impl IntoIterator<Item = u64>) -> Result<(), Failure> {
    let mut named = BTreeSet::new();
    if let Some(node) = nodes.into_iter().find(|node| !named.insert(*node)) {
        let why = format!("node {node} is named twice; name each node once");
        return Err(not_understood(why));
    }
    Ok(())
}
