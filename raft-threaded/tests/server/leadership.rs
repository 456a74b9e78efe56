//! Reports of leadership: a program may act on one node at a time.

use raft_core::{NodeId, RoleKind, Term};
use raft_threaded::{LeadershipEvents, Network, Server};

use crate::support::{Counter, elect, eventually, kill, network_options};

/// Three servers, each with a receiver of its reports.
struct Cluster {
    network: Network,
    servers: Vec<Server<Counter>>,
    events: Vec<LeadershipEvents>,
}

impl Cluster {
    fn start(has_leases: bool) -> Self {
        let network = Network::new().unwrap();
        let mut options = network_options();
        if has_leases {
            options.node.lease_promise = options.node.election_timeout;
        }
        let disks = Network::init(&[1, 2, 3].map(NodeId)).unwrap().into_iter();
        let servers = disks.map(|disk| network.start(options, disk, Counter::default()).unwrap());
        let servers: Vec<_> = servers.collect();
        let events = servers.iter().map(Server::leadership).collect();
        elect(&servers[0]);
        Self {
            network,
            servers,
            events,
        }
    }

    /// Waits for a token later than `last`. Returns the position of the node that has it.
    fn leader_after(&mut self, last: Term) -> (usize, Term) {
        let events = &mut self.events;
        eventually("a token", || {
            let tokens = events.iter_mut().map(LeadershipEvents::token);
            let mut tokens = tokens.enumerate();
            tokens.find_map(|(place, token)| Some((place, token.filter(|token| *token > last)?)))
        })
    }
}

#[test]
fn tokens_of_successive_leaders_do_not_overlap() {
    let mut cluster = Cluster::start(true);
    let (old, first) = cluster.leader_after(Term(0));
    let seen = cluster.events[old].wait().unwrap();
    assert_eq!((seen.token, seen.role), (Some(first), RoleKind::Leader));
    let member = cluster.servers[old].identity().member;
    cluster.network.cut_off(member.node);
    assert_eq!(cluster.events[old].wait().unwrap().token, None);
    let (new, second) = cluster.leader_after(first);
    assert_eq!(cluster.events[old].token(), None);
    cluster.network.reconnect(member.node);
    let leader = cluster.servers[new].identity().member;
    let follows = |events: &mut LeadershipEvents| {
        let next = events.wait().unwrap();
        assert_eq!(next.token, None);
        (next.leader == Some(leader)).then_some(next.term)
    };
    let old = &mut cluster.events[old];
    assert_eq!(eventually("the new leader", || follows(old)), second);
}

#[test]
fn a_leader_has_no_token_after_a_transfer() {
    let mut cluster = Cluster::start(false);
    let (old, first) = cluster.leader_after(Term(0));
    let client = cluster.servers[old].client();
    // A repetition after an unknown outcome must not move the leadership back.
    let target = &cluster.servers[(old + 1) % 3];
    eventually("a transfer", || {
        let moved = client.transfer_leadership(Some(target.identity().member.node));
        (moved.is_ok() || target.status()?.is_leader()).then_some(())
    });
    let (new, second) = cluster.leader_after(first);
    assert_ne!(old, new);
    assert_eq!(cluster.events[old].token(), None);
    let status = cluster.servers[new].status().unwrap().node;
    assert_eq!(status.leadership.token, Some(second));
    assert!(status.address_of(NodeId(1)).is_some());
}

#[test]
fn a_new_receiver_of_a_leader_has_the_token_from_its_first_state_on() {
    let network = Network::new().unwrap();
    let disk = Network::init(&[NodeId(1)]).unwrap().remove(0);
    let server = network.start(network_options(), disk, Counter::default());
    let server = server.unwrap();
    let token = eventually("a token", || server.status()?.node.leadership.token);
    let mut events = server.leadership();
    assert_eq!(events.wait().unwrap().token, Some(token));
    assert_eq!(events.token(), Some(token));
}

#[test]
fn leadership_events_end_with_the_server() {
    let mut cluster = Cluster::start(false);
    let (leader, token) = cluster.leader_after(Term(0));
    let mut events = cluster.events.remove(leader);
    let executor = tokio::runtime::Builder::new_current_thread().build();
    executor.unwrap().block_on(async {
        assert_eq!(events.next().await.unwrap().token, Some(token));
        kill(cluster.servers.remove(leader));
        while let Some(leadership) = events.next().await {
            assert_eq!(leadership.token, None);
        }
    });
    assert_eq!(events.token(), None);
}
