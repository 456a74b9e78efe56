//! The inputs that a host gives to a node, in cases that no correct host causes.

use raft_core::{
    Action, Body, Boot, ClusterId, Configuration, Envelope, Event, GroupId, Identity, Index, Input,
    LinkState, Member, Node, NodeId, Options, Restored, RoleKind, Round, Session, Span, StorageId,
    Term, Time,
};

const CLUSTER: ClusterId = ClusterId(7);

fn member(node: u64) -> Member {
    let (node, store) = (NodeId(node), StorageId(node.into()));
    Member { node, store }
}

fn identity(node: u64, cluster: ClusterId) -> Identity {
    Identity {
        group: GroupId(1),
        cluster,
        member: member(node),
    }
}

fn blank() -> Restored {
    Restored::new(identity(1, ClusterId::NONE), Configuration::default())
}

fn node(restored: Restored) -> Node {
    Node::new(Time(0), Options::default(), restored, 0).unwrap()
}

/// Gives a node an input, and completes its writes.
fn tell(node: &mut Node, at: Time, input: Input) {
    for action in node.step(Event { at, input }) {
        if let Action::Persist(write) = action {
            tell(node, at, write.persisted());
        }
    }
}

/// Returns a heartbeat of node 2 in term 2.
fn heartbeat() -> Input {
    let term = Term(2);
    Input::Receive(Box::new(Envelope {
        from: identity(2, CLUSTER),
        boot: Boot(1),
        to: member(1),
        term,
        session: Session {
            term,
            added: Index(0),
            counter: 0,
        },
        body: Body::Heartbeat {
            commit: Index(0),
            read_index: Index(0),
            round: Round(1),
            promise: Span(0),
            priority: 1,
        },
    }))
}

fn follower() -> Node {
    let voters = Configuration::of_voters([1, 2, 3].map(member));
    let mut node = node(Restored::new(identity(1, CLUSTER), voters));
    tell(&mut node, Time(0), heartbeat());
    node
}

/// Returns whether a node accepts an initial configuration.
fn accepts(mut node: Node, cluster: ClusterId, voters: &[Member]) -> bool {
    let (before, voters) = (node.status().identity, voters.to_vec());
    let versions = raft_core::Versions::of_program(0);
    tell(
        &mut node,
        Time(0),
        Input::Bootstrap {
            cluster,
            voters,
            versions,
        },
    );
    let is_accepted = node.status().last.index == Index(1);
    assert_eq!(node.status().identity != before, is_accepted);
    is_accepted
}

#[test]
fn only_a_blank_store_in_term_0_accepts_an_initial_configuration() {
    let voters = [1, 2].map(member);
    assert!(accepts(node(blank()), CLUSTER, &voters));
    let in_cluster = Restored::new(identity(1, ClusterId(8)), Configuration::of_voters(voters));
    assert!(!accepts(node(in_cluster), CLUSTER, &voters));
    let mut later = blank();
    later.hard_state.term = Term(1);
    assert!(!accepts(node(later), CLUSTER, &voters));
    let mut joining = node(blank());
    tell(&mut joining, Time(0), heartbeat());
    assert!(!accepts(joining, CLUSTER, &voters));
}

#[test]
fn an_initial_configuration_has_to_be_legal_and_to_contain_the_store() {
    let other_store = Member {
        store: StorageId(9),
        ..member(1)
    };
    let too_many = Vec::from_iter((1..=257).map(member));
    for voters in [&[][..], &[member(2)], &[other_store], &too_many] {
        assert!(!accepts(node(blank()), CLUSTER, voters), "{voters:?}");
    }
    assert!(!accepts(node(blank()), ClusterId::NONE, &[member(1)]));
}

#[test]
fn only_the_claim_of_the_leader_in_its_term_stops_the_election_timer() {
    let stops = |peer, term| {
        let input = Input::Link {
            peer: member(peer),
            term: Term(term),
            state: LinkState::Claimed,
            heard: Time(0),
        };
        let mut node = follower();
        tell(&mut node, Time(0), input);
        node.next_deadline() == Some(Time(u64::MAX))
    };
    assert!(stops(2, 2));
    assert!(!stops(2, 1) && !stops(2, 3) && !stops(3, 2) && !stops(1, 2));
}

#[test]
fn a_postponed_campaign_starts_at_the_next_timeout() {
    let mut node = follower();
    let due = node.next_deadline().unwrap();
    tell(&mut node, Time(1), Input::PostponeCampaign);
    assert_eq!(node.next_deadline(), Some(due));
    tell(&mut node, due, Input::PostponeCampaign);
    tell(&mut node, due, Input::Tick);
    assert_eq!(node.status().role, RoleKind::Follower);
    let next = node.next_deadline().unwrap();
    tell(&mut node, next, Input::Tick);
    assert_eq!(node.status().role, RoleKind::PreCandidate);
}
