//! The servers that a client knows: those in its options, and the members that it has learned from them.
//!
//! Invariant: the addresses in the options are never forgotten. A learned one is used only for the cluster that named it,
//! and a given one for another cluster only if attempts to reach all members of the known one have failed since it answered.

use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::net::SocketAddr;
use core::ops::{Deref, DerefMut};

use super::error::{Cause, Failed};
use crate::remote::format::calls::Roster;
use crate::remote::link_id::LinkId;
use crate::remote::retry::Failure;
use crate::{ClusterId, NodeId};

/// A server, as the requests of one group have found it.
#[derive(Debug, Default)]
pub(super) struct Server {
    pub(super) address: String,
    /// The node that answered there last, if it told its id.
    pub(super) id: Option<NodeId>,
    /// The cluster that answered there last.
    cluster: ClusterId,
    /// Whether the last attempt to connect has failed.
    pub(super) is_unreachable: bool,
    /// The connection that takes the requests.
    pub(super) link: Option<LinkId>,
    /// The latest failure of the server, unless it has replied since.
    pub(super) failed: Option<Failed>,
    /// Whether it is a host that other hosts name.
    is_named_host: bool,
}

impl Server {
    fn at(address: &str) -> Self {
        Self {
            address: address.to_string(),
            ..Self::default()
        }
    }
}

/// The servers by their index, which stays the same while a server is in use.
#[derive(Debug)]
pub(super) struct Servers {
    nodes: Vec<Server>,
    /// The number of servers from the options, which come first.
    given: usize,
    /// The members, as far as the servers have told them.
    roster: Roster,
    /// While another cluster answers at a given address: the servers that were unreachable since.
    gone: Option<BTreeSet<usize>>,
}

impl Deref for Servers {
    type Target = [Server];

    fn deref(&self) -> &[Server] {
        &self.nodes
    }
}

impl DerefMut for Servers {
    fn deref_mut(&mut self) -> &mut [Server] {
        &mut self.nodes
    }
}

impl Servers {
    pub(super) fn new(addresses: &[String]) -> Self {
        Self {
            nodes: addresses
                .iter()
                .map(|address| Server::at(address))
                .collect(),
            given: addresses.len(),
            roster: Roster::default(),
            gone: None,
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
            let has_left = |id| self.roster.members.iter().all(|member| member.0 != id);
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

    /// Notes the outcome of an attempt to connect.
    pub(super) fn note_attempt(&mut self, server: usize, has_failed: bool) {
        let had_failed = core::mem::replace(&mut self[server].is_unreachable, has_failed);
        self.gone.take_if(|_| !has_failed);
        if let Some(gone) = &mut self.gone {
            // The others were not tried while this one served the client.
            gone.retain(|_| had_failed);
            gone.insert(server);
        }
    }

    /// Checks the cluster of a server that was just connected. Servers of earlier releases do not tell it.
    pub(super) fn check(&mut self, server: usize, found: ClusterId) -> Result<(), Failed> {
        let expected = self.roster.cluster;
        self[server].cluster = found;
        let may_remain = |other: usize| {
            let node = &self[other];
            let is_gone = node.is_unreachable && self.gone.iter().any(|gone| gone.contains(&other));
            let is_node = |(id, address): &(_, Option<_>)| {
                node.id == Some(*id) || address.as_ref() == Some(&node.address)
            };
            // The client keeps its roster until it finds a leader of the new cluster, and has to reach all nodes for that.
            node.cluster != found && !is_gone && self.roster.members.iter().any(is_node)
        };
        let (failure, advice) = if found == expected {
            return Ok(());
        } else if server >= self.given {
            let advice = "if the cluster was restored there, create a client with its addresses";
            (Failure::NotHere, advice)
        } else if found != ClusterId::NONE && self.after(server).any(may_remain) {
            self.gone.get_or_insert_default();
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
                address.take_if(|address| is_loopback(address));
            }
        }
        if roster.cluster == self.roster.cluster {
            for (node, address) in &self.roster.members {
                let is_kept = !roster.is_current && address.is_some();
                match roster.members.iter_mut().find(|member| member.0 == *node) {
                    Some((_, told)) if told.is_none() || is_kept => told.clone_from(address),
                    None if !roster.is_current => roster.members.push((*node, address.clone())),
                    Some(_) | None => {}
                }
            }
        } else if !roster.is_current && !self.roster.members.is_empty() {
            return;
        }
        self.roster = roster.clone();
        for address in roster.members.into_iter().filter_map(|member| member.1) {
            self.add(&address);
        }
    }

    /// Sets a host that the client has learned. Its index is that of an earlier one, or the next.
    pub(super) fn set_host(&mut self, index: usize, address: &str, is_forgotten: bool) {
        match self.nodes.get_mut(index) {
            Some(known) if known.address == address => {}
            Some(former) => *former = Server::at(address),
            None => self.nodes.push(Server::at(address)),
        }
        self[index].is_named_host = !is_forgotten;
    }

    /// Adds a server, in the place of a former member if there is one.
    fn add(&mut self, address: &str) {
        if self.iter().any(|node| node.address == address) {
            return;
        }
        let is_free = |server: &usize| self[*server].link.is_none() && !self.is_in_use(*server);
        match (0..self.len()).find(is_free) {
            Some(free) => self[free] = Server::at(address),
            None => self.nodes.push(Server::at(address)),
        }
    }

    fn is_in_use(&self, server: usize) -> bool {
        let (address, members) = (Some(&self[server].address), &self.roster.members);
        server < self.given
            || self[server].is_named_host
            || members.iter().any(|member| member.1.as_ref() == address)
    }
}

pub(super) fn is_loopback(address: &str) -> bool {
    match address.parse::<SocketAddr>() {
        Ok(address) => address.ip().to_canonical().is_loopback(),
        Err(_) => address.to_ascii_lowercase().starts_with("localhost:"),
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec;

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

    /// A client reached one node of a new cluster at the same addresses, and took it for a remaining member of the old one. While
    /// that node had no leader, the client refused the other two.
    #[test]
    fn a_node_of_the_new_cluster_is_no_member_of_the_old_one() {
        let members = [1, 2, 3].map(|id| (NodeId(id), format!("db{id}:7200")));
        let mut servers = Servers::new(&members.clone().map(|(_, address)| address));
        servers.learn(Roster {
            cluster: ClusterId(1),
            is_current: true,
            members: members.map(|(id, address)| (id, Some(address))).into(),
        });
        let accepted = [0, 1, 2, 0, 1].map(|server| {
            let is_accepted = servers.check(server, ClusterId(2)).is_ok();
            servers.note_attempt(server, !is_accepted);
            is_accepted
        });
        assert_eq!(accepted, [false, false, true, true, true]);
    }

    /// Members that had been unreachable once, long ago, counted as gone. When the last one failed, writes went to another cluster.
    #[test]
    fn the_members_are_tried_again_before_another_cluster_is_used() {
        let [other, first, second] = [0, 1, 2];
        let mut servers = Servers::new(&["other:7200".to_string()]);
        let members = [1, 2].map(|id| (NodeId(id), Some(format!("db{id}:7200"))));
        servers.learn(Roster {
            cluster: ClusterId(1),
            is_current: true,
            members: members.into(),
        });
        let mut moves_after = |failures: &[usize]| {
            for server in failures {
                servers.note_attempt(*server, true);
            }
            let moves = servers.check(other, ClusterId(2)).is_ok();
            servers.note_attempt(other, !moves);
            moves
        };
        assert!(!moves_after(&[second]));
        // The first member serves the client for any time, and then fails.
        assert!(!moves_after(&[second, first]));
        assert!(moves_after(&[second]));
        // Failures before the other cluster has answered do not count either.
        assert!(!moves_after(&[first, second]));
        assert!(moves_after(&[first, second]));
    }
}
