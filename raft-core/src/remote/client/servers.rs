//! The servers that a client knows: those in its options, and the members that it has learned from them.
//!
//! Each group has its own list. A client of servers has one, which grows from rosters: a roster is one node's list of the members, and is
//! *current* if that node has contact with a leader. For a group of hosts, the list grows only by `set_host`, and its roster stays empty.
//!
//! Invariant: the addresses in the options are never forgotten. A learned one is used only for the cluster that named it,
//! and a given one for another cluster only if all members of the known one were unreachable or without a cluster since it answered.
//! That is checked whenever a server names a cluster that it has not named before on its link.
//! Without `follows_recovery`, [`super::identity`] has refused any other cluster before.

use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::net::SocketAddr;
use core::ops::{Deref, DerefMut};

use super::error::{Cause, Failed};
use super::ranking::Rank;
use crate::remote::format::calls::MemberList;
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

/// The outcome of an attempt to connect to a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Reach {
    /// The client has accepted the server's welcome, or the cluster that it has named later.
    Connected,
    Failed,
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
    roster: MemberList,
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
            roster: MemberList::default(),
            gone: None,
        }
    }

    /// Returns the indexes of the servers that may be asked, in a circle that begins after `server` and ends with it.
    pub(super) fn after(&self, server: usize) -> impl Iterator<Item = usize> {
        let all = (server + 1..self.len()).chain(0..=server);
        all.filter(|server| self.is_in_use(*server))
    }

    /// Returns the server for the next attempt at a request, after `failed`. Each has its turn once in a round, in the
    /// order of `rank`. Among equals, those that were unreachable or have left the cluster come last.
    ///
    /// Adds `failed` to `tried`, and empties that set when the round is complete.
    /// The result may be `failed` itself in the new round.
    pub(super) fn next(
        &self,
        failed: usize,
        tried: &mut BTreeSet<usize>,
        rank: impl Fn(usize) -> Rank,
    ) -> usize {
        tried.insert(failed);
        if self.after(failed).all(|server| tried.contains(&server)) {
            tried.clear();
        }

        let untried = self.after(failed).filter(|server| !tried.contains(server));
        let best = untried.min_by_key(|server| (rank(*server), self.is_doubtful(*server)));
        best.unwrap_or(0)
    }

    /// Returns whether a server was unreachable, or has told an id that is not in the roster.
    fn is_doubtful(&self, server: usize) -> bool {
        let server = &self[server];
        let members = &self.roster.members;
        let has_left = |id| !members.is_empty() && members.iter().all(|(member, _)| *member != id);
        server.is_unreachable || server.id.is_some_and(has_left)
    }

    /// Returns whether members are known, and all are among these nodes. One without a known address counts: it may still serve clients.
    /// A poll for events uses this to find out whether all members have refused it.
    pub(super) fn are_all(&self, nodes: &BTreeSet<NodeId>) -> bool {
        let members = &self.roster.members;
        !members.is_empty() && members.iter().all(|(node, _)| nodes.contains(node))
    }

    /// Notes the outcome of an attempt to connect. While another cluster answers at a given address, also collects the servers that
    /// count as gone.
    pub(super) fn note_attempt(&mut self, server: usize, reach: Reach) {
        let had_failed_before = self[server].is_unreachable;
        self[server].is_unreachable = reach == Reach::Failed;
        if reach == Reach::Connected {
            // The client has a server to use, so the failures so far must not count towards a later change of the cluster.
            self.gone = None;
        } else if let Some(gone) = &mut self.gone {
            // The others were not tried while this one served the client. They may be back.
            if !had_failed_before {
                gone.clear();
            }
            gone.insert(server);
        }
    }

    /// Notes that a server has sent a roster without a cluster. It may be a former member that waits to be attached, which must not
    /// keep the client from a new cluster. So it counts as unreachable.
    pub(super) fn note_no_member(&mut self, server: usize) {
        if self.knows_cluster() {
            self.note_attempt(server, Reach::Failed);
        }
    }

    /// Returns whether the client has a cluster to stay with. It has none unless it follows the members of servers.
    pub(super) fn knows_cluster(&self) -> bool {
        self.roster.cluster != ClusterId::NONE
    }

    /// Checks that the client may use a server that names the cluster `found`. Runs only for a cluster of servers, never for
    /// hosts. After an error, the caller closes the link, and the server counts as unreachable.
    ///
    /// `found` is [`ClusterId::NONE`] if the server is still starting, or belongs to no cluster. Once a
    /// cluster is known, such a server is accepted only at a given address.
    ///
    /// `NotHere` means that the failure lasts: a request ends if all servers fail so in one round. `NotDone` may pass, so it lets
    /// the request go on until its deadline. After either, the next round tries the server again.
    pub(super) fn check(&mut self, server: usize, found: ClusterId) -> Result<(), Failed> {
        let expected = self.roster.cluster;
        self[server].cluster = found;
        if found == expected {
            return Ok(());
        }
        let mismatch = |failure, advice| {
            let other = if found == ClusterId::NONE {
                "a node without a cluster".to_string()
            } else {
                format!("one of cluster {found}")
            };
            let why = format!("expected a member of cluster {expected}, found {other}: {advice}");
            Failed::new(failure, Cause::Broken(why))
        };

        // A learned address is valid only for the cluster that has named it.
        if server >= self.given {
            let advice = "if the cluster was restored there, or that node went `solo`, create a client with its addresses";
            return Err(mismatch(Failure::NotHere, advice));
        }
        // An address from the options may lead to a new cluster, but only after the known one is gone.
        if found != ClusterId::NONE
            && self
                .after(server)
                .any(|other| self.may_remain(other, found))
        {
            if self.gone.is_none() {
                self.gone = Some(BTreeSet::new());
            }
            // The client cannot tell a wrong address from a node that has gone solo, whose address is right.
            let advice = "give the client the addresses of one cluster; after `solo` or a restore, stop the former members";
            return Err(mismatch(Failure::NotDone, advice));
        }
        Ok(())
    }

    /// Returns whether a server may still be a working member of the known cluster, now that the cluster `found` answers elsewhere.
    fn may_remain(&self, server: usize, found: ClusterId) -> bool {
        let node = &self[server];
        // The client keeps its roster until it finds a leader of the new cluster, and has to reach all nodes for that. So a node that
        // has answered for the new cluster does not count, even if the old roster has its address.
        if node.cluster == found {
            return false;
        }
        let has_failed_since = self
            .gone
            .as_ref()
            .is_some_and(|gone| gone.contains(&server));
        if node.is_unreachable && has_failed_since {
            return false;
        }
        let mut members = self.roster.members.iter();
        members.any(|(id, address)| node.id == Some(*id) || address.as_ref() == Some(&node.address))
    }

    /// Takes the roster of a server, and adds a server for each new address in it. A roster that is not current may name former
    /// members only. So it removes no member, and does not replace the roster of another cluster.
    pub(super) fn learn(&mut self, mut roster: MemberList) {
        // The loopback address of another machine would lead to some program on this one, which would get the password.
        let given = &self.nodes[..self.given];
        let allows_loopback = given.iter().any(|node| is_loopback(&node.address));
        if !allows_loopback {
            for (_, address) in &mut roster.members {
                if address.as_deref().is_some_and(is_loopback) {
                    *address = None;
                }
            }
        }

        if roster.cluster == self.roster.cluster {
            self.complete(&mut roster);
        } else if !roster.is_current && !self.roster.members.is_empty() {
            return;
        }

        self.roster = roster.clone();
        for (_, address) in roster.members {
            if let Some(address) = address {
                self.add(&address);
            }
        }
    }

    /// Adds to a new roster of the known cluster the members and addresses that the client has to keep from the previous one.
    fn complete(&self, roster: &mut MemberList) {
        for (node, known) in &self.roster.members {
            match roster.members.iter_mut().find(|(member, _)| member == node) {
                Some((_, told)) => {
                    // Only a current roster may change an address, and none removes it.
                    let may_be_outdated = !roster.is_current && known.is_some();
                    if told.is_none() || may_be_outdated {
                        told.clone_from(known);
                    }
                }
                // Only a current roster may remove a member.
                None if roster.is_current => {}
                None => roster.members.push((*node, known.clone())),
            }
        }
    }

    /// Sets a host that the client has learned. Its index is that of an earlier one, or the next. The state of a server is kept if its
    /// address stays the same. A forgotten host keeps its index, and is no longer asked.
    pub(super) fn set_host(&mut self, index: usize, address: &str, is_forgotten: bool) {
        match self.nodes.get_mut(index) {
            Some(known) if known.address == address => {}
            Some(former) => *former = Server::at(address),
            None => self.nodes.push(Server::at(address)),
        }
        self[index].is_named_host = !is_forgotten;
    }

    /// Adds a server unless its address is known. It takes the place of a former member without a link, if there is one.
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

    /// Returns whether a server may be asked: its address is in the options, in a list of hosts, or in the roster.
    fn is_in_use(&self, server: usize) -> bool {
        if server < self.given || self[server].is_named_host {
            return true;
        }
        let mut members = self.roster.members.iter();
        members.any(|(_, address)| address.as_ref() == Some(&self[server].address))
    }
}

/// Returns whether `host:port` names this machine: by a loopback IP address, or as `localhost`. It resolves no other name.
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

    fn reach(is_accepted: bool) -> Reach {
        if is_accepted {
            Reach::Connected
        } else {
            Reach::Failed
        }
    }

    /// Returns whether a client with one address in its options would connect to another one that a member advertises.
    fn learns(given: &str, advertised: &str) -> bool {
        let mut servers = Servers::new(&[given.to_string()]);
        servers.learn(MemberList {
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
        servers.learn(MemberList {
            cluster: ClusterId(1),
            is_current: true,
            members: members.map(|(id, address)| (id, Some(address))).into(),
        });
        let accepted = [0, 1, 2, 0, 1].map(|server| {
            let is_accepted = servers.check(server, ClusterId(2)).is_ok();
            servers.note_attempt(server, reach(is_accepted));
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
        servers.learn(MemberList {
            cluster: ClusterId(1),
            is_current: true,
            members: members.into(),
        });
        let mut moves_after = |failures: &[usize]| {
            for server in failures {
                servers.note_attempt(*server, Reach::Failed);
            }
            let moves = servers.check(other, ClusterId(2)).is_ok();
            servers.note_attempt(other, reach(moves));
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

    /// After `solo`, the errors told the operator to correct addresses that were right, or spoke only of a restore.
    #[test]
    fn the_error_for_another_cluster_names_the_remedy_after_solo() {
        let mut servers = Servers::new(&["db1:7200".to_string()]);
        servers.learn(MemberList {
            cluster: ClusterId(1),
            members: vec![
                (NodeId(1), Some("db1:7200".to_string())),
                (NodeId(2), Some("db2:7200".to_string())),
            ],
            is_current: true,
        });
        for (server, advice) in [
            (0, "stop the former members"),
            (1, "went `solo`, create a client"),
        ] {
            let failed = servers.check(server, ClusterId(2)).unwrap_err();
            let text = format!("{failed:?}");
            assert!(text.contains(advice), "{text}");
        }
    }

    /// The options may spell the address of a member differently than the roster does.
    #[test]
    fn a_server_with_the_id_of_a_member_keeps_the_client_from_another_cluster() {
        let [other, alias] = [0, 1];
        for (id, moves) in [
            (Some(NodeId(1)), false),
            (Some(NodeId(9)), true),
            (None, true),
        ] {
            let mut servers = Servers::new(&["other:7200", "alias:7200"].map(String::from));
            servers.learn(MemberList {
                cluster: ClusterId(1),
                is_current: true,
                members: vec![(NodeId(1), None)],
            });
            servers[alias].id = id;
            assert_eq!(servers.check(other, ClusterId(2)).is_ok(), moves, "{id:?}");
        }
    }
}
