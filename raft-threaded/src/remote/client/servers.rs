//! The servers that a client knows: those in its options, and the members that it has learned from them.
//!
//! Invariant: the addresses in the options are never forgotten. A learned one is used only for the cluster that named it,
//! and a given one for another cluster only if no member of the known one can be reached.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::ops::{Deref, DerefMut};

use raft_core::{ClusterId, NodeId};

use super::connection::{Cause, Failed, Link, Node};
use crate::types::retry::Failure;
use crate::types::roster::Roster;

/// The servers by their index, which stays the same while a server is in use.
pub(super) struct Servers {
    nodes: Vec<Node>,
    /// The number of servers from the options, which come first.
    given: usize,
    /// The members, as far as the servers have told them.
    roster: Roster,
}

impl Deref for Servers {
    type Target = [Node];

    fn deref(&self) -> &[Node] {
        &self.nodes
    }
}

impl DerefMut for Servers {
    fn deref_mut(&mut self) -> &mut [Node] {
        &mut self.nodes
    }
}

impl Servers {
    pub(super) fn new(addresses: &[String]) -> Self {
        Self {
            nodes: addresses.iter().map(|address| Node::at(address)).collect(),
            given: addresses.len(),
            roster: Roster::default(),
        }
    }

    /// Returns the servers that may be asked, beginning after one of them.
    pub(super) fn after(&self, server: usize) -> impl Iterator<Item = usize> {
        let all = (server + 1..self.len()).chain(0..=server);
        all.filter(|server| self.is_in_use(*server))
    }

    /// Returns the server for the next attempt at a request, after `failed`. Each has its turn once in a round. Those that were
    /// unreachable or have left the cluster come last.
    pub(super) fn next(&self, failed: usize, tried: &mut BTreeSet<usize>) -> usize {
        tried.insert(failed);
        if self.after(failed).all(|server| tried.contains(&server)) {
            tried.clear();
        }
        let is_doubtful = |server: &usize| {
            let node = &self[*server];
            let has_left = |id| self.roster.members.iter().all(|it| it.0 != id);
            node.is_unreachable || node.id.is_some_and(has_left)
        };
        let untried = self.after(failed).filter(|server| !tried.contains(server));
        untried.min_by_key(is_doubtful).unwrap_or(0)
    }

    /// Returns whether all members are among these nodes. One without a known address may still serve clients.
    pub(super) fn are_all(&self, nodes: &BTreeSet<NodeId>) -> bool {
        let members = &self.roster.members;
        !members.is_empty() && members.iter().all(|(node, _)| nodes.contains(node))
    }

    /// Checks the cluster of a server that was just connected. Servers of earlier releases do not tell it.
    pub(super) fn check(&self, server: usize, found: ClusterId) -> Result<(), Failed> {
        let expected = self.roster.cluster;
        let may_remain = |(other, node): (usize, &Node)| {
            let is_node = |(id, address): &(_, Option<_>)| {
                node.id == Some(*id) || address.as_ref() == Some(&node.address)
            };
            other != server && !node.is_unreachable && self.roster.members.iter().any(is_node)
        };
        let (failure, advice) = if found == expected {
            return Ok(());
        } else if server >= self.given {
            let advice = "if the cluster was restored there, create a client with its addresses";
            (Failure::NotHere, advice)
        } else if found != ClusterId::NONE && self.iter().enumerate().any(may_remain) {
            let advice = "give the client the addresses of one cluster";
            (Failure::NotDone, advice)
        } else {
            return Ok(());
        };
        let why = format!(
            "expected a member of cluster {expected}, but another server answers there: {advice}"
        );
        Err(Failed(failure, Cause::Broken(why)))
    }

    /// Learns the members from a server. One that is cut off may know former members only, so it removes none.
    pub(super) fn learn(&mut self, mut roster: Roster) {
        // The loopback address of another machine would lead to some program on this one, which would get the password.
        let mut given = self.nodes[..self.given].iter();
        if !given.any(|node| is_loopback(&node.address)) {
            for (_, address) in &mut roster.members {
                address.take_if(|it| is_loopback(it));
            }
        }
        if roster.cluster == self.roster.cluster {
            for (node, address) in &self.roster.members {
                let is_kept = !roster.is_current && address.is_some();
                match roster.members.iter_mut().find(|it| it.0 == *node) {
                    Some((_, told)) if told.is_none() || is_kept => told.clone_from(address),
                    None if !roster.is_current => roster.members.push((*node, address.clone())),
                    Some(_) | None => {}
                }
            }
        } else if !roster.is_current && !self.roster.members.is_empty() {
            return;
        }
        self.roster = roster.clone();
        for address in roster.members.into_iter().filter_map(|it| it.1) {
            self.add(&address);
        }
    }

    /// Adds a server, in the place of a former member if there is one.
    fn add(&mut self, address: &str) {
        if self.iter().any(|node| node.address == address) {
            return;
        }
        let is_free = |server: &usize| {
            let node = &self[*server];
            let is_idle =
                matches!(node.link, Link::Idle) && node.queue.is_empty() && node.silent.is_empty();
            is_idle && !self.is_in_use(*server)
        };
        match (0..self.len()).find(is_free) {
            Some(free) => self[free] = Node::at(address),
            None => self.nodes.push(Node::at(address)),
        }
    }

    fn is_in_use(&self, server: usize) -> bool {
        let (address, members) = (Some(&self[server].address), &self.roster.members);
        server < self.given || members.iter().any(|it| it.1.as_ref() == address)
    }
}

fn is_loopback(address: &str) -> bool {
    match address.parse::<SocketAddr>() {
        Ok(address) => address.ip().to_canonical().is_loopback(),
        Err(_) => address.to_ascii_lowercase().starts_with("localhost:"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns whether a client with one address in its options would connect to another one that a member advertises.
    fn learns(given: &str, advertised: &str) -> bool {
        let mut servers = Servers::new(&[given.to_string()]);
        servers.learn(Roster {
            cluster: ClusterId(1),
            is_current: true,
            members: vec![(NodeId(1), Some(advertised.to_string()))],
        });
        servers.after(0).count() == 2
    }

    /// Behind a proxy, a server advertises its loopback address. Its clients sent their password to that port of their own machine.
    #[test]
    fn only_a_client_of_a_loopback_address_learns_others() {
        for loopback in ["127.0.0.1:7200", "[::1]:7200", "localhost:7200"] {
            assert!(!learns("db1:7200", loopback), "{loopback}");
            assert!(learns("127.0.0.1:7201", loopback), "{loopback}");
        }
        assert!(learns("db1:7200", "db2:7200"));
    }
}
