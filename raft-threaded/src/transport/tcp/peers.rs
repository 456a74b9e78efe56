//! All peers that this node sends to: the members of its configuration, and others that have contacted it ("guests").
//!
//! A node that is being attached knows no addresses, and one that was offline for long has outdated ones. So nodes
//! send their own address when they connect, and replies go there. Removed members are kept for a while, so that they
//! can be notified.
//!
//! Invariant: a member is first contacted at its address in the configuration. Alternatives are the address that it
//! sent itself, the one where it last answered, and those with stable connections since.

use std::collections::BTreeMap;

use mio::Token;
use raft_core::{ClusterId, Configuration, Identity, Member, NodeId, Span, Time};

use super::copied_store::Origin;
use super::outgoing::Outgoing;
use crate::net::security::Security;
use crate::transport::handshake::{Hello, Introduction, Opening, Situation};

/// How long a guest is kept after the last message from or to it.
const GUEST_IDLE_MAX: Span = Span(30_000_000_000);

/// A peer and its known addresses.
#[derive(Debug)]
pub(crate) struct Peer {
    pub(crate) connection: Outgoing,
    /// The address in the configuration; `None` for a guest.
    configured: Option<String>,
    /// The address that the peer sent itself.
    told: Option<String>,
    /// The cluster that the peer belongs to. A node without a cluster uses it in its hello.
    cluster: ClusterId,
    /// Whether the peer is stopping, as it said when it led.
    is_stopping: bool,
    /// Whether a message was sent to the peer since the last check.
    used: bool,
    /// The time at which the peer is removed if it is a guest.
    until: Time,
}

/// All peers that this node sends to.
#[derive(Debug)]
pub(super) struct Peers {
    own: Introduction,
    security: Security,
    /// The address of this node in the configuration.
    address: String,
    /// The situation of this node.
    situation: Situation,
    peers: BTreeMap<Member, Peer>,
}

impl Peers {
    /// `port` is where this node listens.
    pub(crate) const fn new(own: Introduction, port: u16, security: Security) -> Self {
        Self {
            own,
            security,
            address: String::new(),
            situation: Situation {
                port,
                is_stopping: false,
                takes_opaque: false,
            },
            peers: BTreeMap::new(),
        }
    }

    /// Returns the identity of this node.
    pub(crate) const fn own(&self) -> &Introduction {
        &self.own
    }

    pub(super) fn get(&self, member: Member) -> Option<&Outgoing> {
        Some(&self.peers.get(&member)?.connection)
    }

    pub(crate) fn get_mut(&mut self, member: Member) -> Option<&mut Outgoing> {
        let peer = self.peers.get_mut(&member)?;
        Some(&mut peer.connection)
    }

    /// Returns the connection for sending a message, which extends the lifetime of a guest.
    #[inline]
    pub(super) fn addressed(&mut self, member: Member) -> Option<&mut Outgoing> {
        let peer = self.peers.get_mut(&member)?;
        peer.used = true;
        Some(&mut peer.connection)
    }

    pub(super) fn by_token(&mut self, token: Token) -> Option<(Member, &mut Outgoing)> {
        let mut connections = self.connections_mut();
        connections.find(|(_, connection)| connection.token() == token)
    }

    /// Returns whether the configuration has a member on this machine, and whether it has this port.
    pub(super) fn fits(&self, member: Member, (host, port): Origin) -> [bool; 2] {
        let peer = self.peers.get(&member);
        let Some((peer, endpoint)) =
            peer.and_then(|peer| Some((peer, peer.configured.as_deref()?)))
        else {
            return [false; 2];
        };
        let configured = endpoint.rsplit_once(':').map(|(_, port)| port);
        [
            host.is_some_and(|host| peer.connection.knows(endpoint, host)),
            configured == Some(&*port.to_string()),
        ]
    }

    /// Returns the peers with an open connection.
    pub(super) fn listening(&self) -> impl Iterator<Item = Member> {
        let open = self.peers.iter().filter(|(_, p)| p.connection.is_open());
        open.map(|(member, _)| *member)
    }

    pub(super) fn connections(&self) -> impl Iterator<Item = &Outgoing> {
        self.peers.values().map(|peer| &peer.connection)
    }

    pub(super) fn connections_mut(&mut self) -> impl Iterator<Item = (Member, &mut Outgoing)> {
        let peers = self.peers.iter_mut();
        peers.map(|(member, peer)| (*member, &mut peer.connection))
    }

    /// Tells all peers that this node is stopping.
    pub(super) fn stop(&mut self) {
        self.situation.is_stopping = true;
        self.refresh_hellos();
    }

    /// Tells all peers that this node takes opaque messages.
    pub(super) fn take_opaque(&mut self) {
        self.situation.takes_opaque = true;
        self.refresh_hellos();
    }

    /// Records whether a peer is stopping, as its latest hello says.
    pub(super) fn note_stopping(&mut self, member: Member, is_stopping: bool) {
        if let Some(peer) = self.peers.get_mut(&member) {
            peer.is_stopping = is_stopping;
        }
    }

    pub(crate) fn is_stopping(&self, node: NodeId) -> bool {
        let mut peers = self.peers.iter();
        peers.any(|(member, peer)| member.node == node && peer.is_stopping)
    }

    /// Changes the identity of this node. If it becomes another member, all earlier peers are removed.
    pub(crate) fn set_identity(&mut self, identity: Identity) {
        if self.own.identity.member != identity.member {
            self.peers.clear();
        }
        self.own.identity = identity;
        self.refresh_hellos();
    }

    /// Updates the members and their addresses from a configuration.
    ///
    /// A node that is not in it may have an old one: a new node that has not caught up, or a removed one. It waits until its
    /// leader connects, because another store may use the address of a former member.
    pub(super) fn set_members(
        &mut self,
        configuration: &Configuration,
        now: Time,
        mut token: impl FnMut() -> Token,
    ) {
        let own = self.own.identity.member;
        let address = configuration.addresses.get(&own);
        self.address = address.cloned().unwrap_or_default();
        let is_member = configuration.contains(own);
        for (member, peer) in &mut self.peers {
            let endpoint = configuration.addresses.get(member);
            peer.set_endpoint(endpoint.filter(|_| is_member), now);
        }
        for (member, address) in &configuration.addresses {
            // Another store of this node has the same address, or is being replaced.
            if is_member && member.node != own.node && !self.peers.contains_key(member) {
                let guard = (member.node, self.security.clone());
                let mut peer = Peer::new(address, token(), guard);
                peer.configured = Some(address.clone());
                self.peers.insert(*member, peer);
            }
        }
        self.refresh_hellos();
    }

    /// Records the address in the hello of a peer that has connected to this node.
    pub(super) fn greeted(&mut self, hello: &Hello, now: Time, token: impl FnOnce() -> Token) {
        if hello.address.is_empty() || hello.from.member == self.own.identity.member {
            return;
        }
        let member = hello.from.member;
        let guard = (member.node, self.security.clone());
        let new = || Peer::new(&hello.address, token(), guard);
        let peer = self.peers.entry(member).or_insert_with(new);
        peer.cluster = hello.from.cluster;
        peer.told = Some(hello.address.clone());
        let endpoint = peer.configured.as_deref().unwrap_or(&hello.address);
        peer.connection
            .set_endpoints(endpoint, peer.told.as_deref(), now);
        peer.connection.hurry(now);
        self.refresh_hellos();
    }

    /// Removes guests after a time without messages from or to them, or when their connection fails: another store may use
    /// their address next. A guest that connects again is dialed again.
    pub(super) fn forget_guests(&mut self, now: Time, speaking: impl Fn(Member) -> bool) {
        if self.peers.values().all(|peer| peer.configured.is_some()) {
            return;
        }
        self.peers.retain(|member, peer| {
            let is_speaking = speaking(*member);
            if core::mem::take(&mut peer.used) || is_speaking || peer.until == Time(0) {
                peer.until = now + GUEST_IDLE_MAX;
            }
            let is_gone = !is_speaking && peer.connection.has_failed();
            peer.configured.is_some() || (now < peer.until && !is_gone)
        });
    }

    /// Updates the hello for all peers. Connected peers receive it immediately if it has changed.
    fn refresh_hellos(&mut self) {
        for (member, peer) in &mut self.peers {
            let own = self.own.identity;
            let cluster = match own.cluster {
                ClusterId::NONE => peer.cluster,
                cluster => cluster,
            };
            let hello = Hello {
                from: Identity { cluster, ..own },
                boot: self.own.boot,
                to: *member,
                address: self.address.clone(),
            };
            peer.connection
                .set_hello(&Opening::Peer(hello).encode_with(self.situation));
        }
    }
}

impl Peer {
    fn new(address: &str, token: Token, guard: (NodeId, Security)) -> Self {
        Self {
            connection: Outgoing::new(address.to_string(), token, guard),
            configured: None,
            told: None,
            cluster: ClusterId::NONE,
            is_stopping: false,
            used: false,
            until: Time(0),
        }
    }

    /// Updates the address from the latest configuration, or marks the peer as a guest if it has none.
    fn set_endpoint(&mut self, address: Option<&String>, now: Time) {
        if let Some(address) = address
            && self.configured.as_ref() != Some(address)
        {
            self.connection.move_to(address, self.told.as_deref(), now);
        }
        self.configured = address.cloned();
        self.until = Time(0);
    }
}

#[cfg(test)]
mod tests {

    use super::*;
    use crate::net::resolver::LookupError;
    use crate::transport::fixtures::{self, identity, identity_with, introduction, member};

    const SECOND: u64 = 1_000_000_000;

    /// Returns the peers of node 1 of a cluster, before it knows any.
    fn empty(cluster: u128) -> Peers {
        let own = introduction(identity_with(1, 1, cluster));
        Peers::new(own, 1, Security::default())
    }

    /// Returns the same after a configuration with node 2.
    fn with_member() -> Peers {
        let mut peers = empty(7);
        peers.set_members(&members(&[(1, "a:1"), (2, "b:1")]), Time(0), || Token(2));
        peers
    }

    fn members(endpoints: &[(u64, &str)]) -> Configuration {
        let ids = endpoints.iter().map(|(node, _)| member(*node));
        let mut configuration = Configuration::of_voters(ids);
        for (node, endpoint) in endpoints {
            let endpoint = (*endpoint).to_string();
            configuration.addresses.insert(member(*node), endpoint);
        }
        configuration
    }

    fn hello(node: u64, address: &str) -> Hello {
        fixtures::hello(identity(node), member(1), address)
    }

    fn endpoint(peers: &Peers, node: u64) -> Option<Vec<&str>> {
        let peer = peers.peers.get(&member(node))?;
        Some(peer.connection.endpoints())
    }

    #[test]
    fn a_member_has_its_configured_and_its_announced_address() {
        let mut peers = with_member();
        assert_eq!(endpoint(&peers, 1), None, "no connection to itself");
        assert_eq!(endpoint(&peers, 2).unwrap(), ["b:1"]);
        peers.greeted(&hello(2, "b:2"), Time(0), || unreachable!("it is known"));
        assert_eq!(endpoint(&peers, 2).unwrap(), ["b:1", "b:2"]);
        peers.set_members(&members(&[(1, "a:1"), (2, "b:3")]), Time(0), || Token(3));
        assert_eq!(endpoint(&peers, 2).unwrap(), ["b:3", "b:2"]);
    }

    #[test]
    fn a_sender_outside_the_configuration_is_kept_until_long_silent() {
        let mut peers = empty(0);
        peers.greeted(&hello(2, ""), Time(0), || {
            unreachable!("the hello has no address")
        });
        peers.greeted(&hello(2, "b:2"), Time(0), || Token(2));
        assert_eq!(endpoint(&peers, 2).unwrap(), ["b:2"]);
        let speaking = |asked| asked == member(2);
        peers.forget_guests(Time(SECOND), speaking);
        peers.forget_guests(Time(100 * SECOND), speaking);
        peers.forget_guests(Time(120 * SECOND), |_| false);
        assert!(endpoint(&peers, 2).is_some(), "removed too early");
        peers.forget_guests(Time(131 * SECOND), |_| false);
        assert_eq!(endpoint(&peers, 2), None);
        assert!(peers.by_token(Token(2)).is_none());
    }

    /// A removed member still has to be notified.
    #[test]
    fn a_removed_member_is_kept_for_a_while() {
        let mut peers = with_member();
        peers.set_members(&members(&[(1, "a:1")]), Time(0), || Token(3));
        peers.forget_guests(Time(SECOND), |_| false);
        assert!(peers.addressed(member(2)).is_some());
        // A message was just sent to it.
        peers.forget_guests(Time(40 * SECOND), |_| false);
        assert!(endpoint(&peers, 2).is_some());
        // Name resolution and reconnecting do not count as messages.
        assert!(peers.get_mut(member(2)).is_some());
        peers.forget_guests(Time(71 * SECOND), |_| false);
        assert_eq!(endpoint(&peers, 2), None);
    }

    /// Regression: a node was replaced by one with an empty disk. Its peers kept dialing the former store, and the
    /// metric of refused messages grew.
    #[test]
    fn a_removed_member_is_not_dialed_after_a_failed_connection() {
        let poll = mio::Poll::new().unwrap();
        let registry = poll.registry();
        let mut peers = with_member();
        let connection = peers.get_mut(member(2)).unwrap();
        connection.dial(Time(0), registry);
        let error = LookupError::NoSuchName("no such name".to_string());
        connection.resolved("b:1", &Err(error), Time(0), registry);
        peers.forget_guests(Time(SECOND), |_| false);
        assert!(endpoint(&peers, 2).is_some(), "it is a member");
        peers.set_members(&members(&[(1, "a:1")]), Time(0), || Token(3));
        peers.forget_guests(Time(SECOND), |_| true);
        assert!(endpoint(&peers, 2).is_some(), "it waits for a reply");
        peers.forget_guests(Time(SECOND), |_| false);
        assert_eq!(endpoint(&peers, 2), None);
    }

    /// Regression: a new node restarted with an old configuration, and dialed former members forever.
    #[test]
    fn a_node_outside_its_configuration_waits_for_its_leader() {
        let mut peers = empty(7);
        let old = members(&[(2, "b:1"), (3, "c:1")]);
        peers.set_members(&old, Time(0), || unreachable!("nobody is dialed"));
        peers.greeted(&hello(3, "c:1"), Time(0), || Token(2));
        assert_eq!(endpoint(&peers, 2), None);
        assert_eq!(endpoint(&peers, 3).unwrap(), ["c:1"], "it is the leader");
    }

    #[test]
    fn a_node_that_left_its_cluster_forgets_its_peers() {
        let mut peers = with_member();
        peers.set_identity(identity_with(1, 99, 8));
        assert_eq!(endpoint(&peers, 2), None);
        assert!(peers.by_token(Token(2)).is_none());
    }
}
