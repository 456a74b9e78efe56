//! Initial states in a cluster that begins with `Input::Bootstrap`.

use std::collections::{BTreeMap, VecDeque};

use raft_core::replica::{Applied, Described, Output, SessionId, Simple, SimpleMachine};
use raft_core::{
    Action, Body, ClusterId, Configuration, Event, GroupId, Identity, Index, Input, Options,
    Payload, RequestId, Restored, RoleKind,
};

use super::subject::{Subject, member};

struct Number(u64);

impl SimpleMachine for Number {
    type Command = u64;
    type Query = ();
    type Reply = u64;
    type Image = u64;

    fn apply(&mut self, entry: Applied<u64>) -> u64 {
        self.0 = entry.command;
        self.0
    }

    fn query(&self, (): &()) -> u64 {
        self.0
    }

    fn image(&self) -> u64 {
        self.0
    }

    fn restore(&mut self, image: u64) {
        self.0 = image;
    }
}

fn blank(node: u64, number: u64) -> Subject<Simple<Number>> {
    let identity = Identity {
        group: GroupId(0),
        cluster: ClusterId::NONE,
        member: member(node),
    };
    let restored = Restored::new(identity, Configuration::default());
    Subject::of_store(Options::default(), restored, Simple(Number(number)))
}

/// Lets the first nodes write the first entry, and node 1 lead. Returns whether node 3 is offered
/// entries or a snapshot.
fn is_third_served(numbers: [u64; 3], founded: usize) -> bool {
    let mut nodes = Vec::from_iter((1..).zip(numbers).map(|(node, number)| blank(node, number)));
    for node in &mut nodes[..founded] {
        node.tell(Input::Bootstrap {
            cluster: ClusterId(1),
            voters: [1, 2, 3].map(member).into(),
            versions: node.replica.known_versions(),
        });
    }

    let mut is_served = false;
    let mut outputs = VecDeque::from(nodes[0].tell(Input::Campaign));
    for _ in 0..50 {
        while let Some(output) = outputs.pop_front() {
            let Output::Action(Action::Send(envelope)) = output else {
                continue;
            };
            let replicates = matches!(
                envelope.body,
                Body::AppendEntries { .. } | Body::InstallSnapshot { .. }
            );
            is_served |= replicates && envelope.to == member(3);
            let place = usize::try_from(envelope.to.node.0).unwrap() - 1;
            outputs.extend(nodes[place].tell(Input::Receive(envelope)));
        }
        for node in &mut nodes {
            node.now = node.now + Options::default().heartbeat_interval;
            outputs.extend(node.tell(Input::Tick));
        }
    }
    assert_eq!(nodes[0].replica.status().role, RoleKind::Leader);
    is_served
}

#[test]
fn only_a_founder_with_an_equal_state_is_served_also_if_it_has_missed_the_founding() {
    for founded in [3, 2] {
        assert!(is_third_served([5, 5, 5], founded), "{founded}");
        assert!(!is_third_served([5, 5, 7], founded), "{founded}");
        assert!(!is_third_served([5, 5, 0], founded), "{founded}");
    }
}

/// Commands in the turn of the first election came before the hash, which was then left out.
#[test]
fn the_hash_of_initial_data_comes_before_the_commands_of_the_same_turn() {
    let mut nodes = [1, 2].map(|node| blank(node, 5));
    for node in &mut nodes {
        node.tell(Input::Bootstrap {
            cluster: ClusterId(1),
            voters: [1, 2].map(member).into(),
            versions: node.replica.known_versions(),
        });
    }

    let mut log = BTreeMap::new();
    let mut outputs = VecDeque::from(nodes[0].tell(Input::Campaign));
    while let Some(output) = outputs.pop_front() {
        let Output::Action(Action::Send(envelope)) = output else {
            continue;
        };
        if let Body::AppendEntries { entries, .. } = &envelope.body {
            log.extend(
                entries
                    .iter()
                    .map(|entry| (entry.id.index, entry.payload.clone())),
            );
        }
        let place = usize::try_from(envelope.to.node.0).unwrap() - 1;
        outputs.extend(nodes[place].act(|replica, at| {
            let has_led = replica.status().role == RoleKind::Leader;
            let input = Input::Receive(envelope);
            replica.handle(Event { at, input });
            if !has_led && replica.status().role == RoleKind::Leader {
                for request in (0..300).map(RequestId) {
                    replica.propose(at, request, &Described(7));
                }
            }
        }));
    }
    // The members and the agreement come first.
    let is_mark = matches!(&log[&Index(3)], Payload::Command(command) if SessionId::of_ending(command).is_some());
    assert!(is_mark, "{:?}", log[&Index(3)]);
    assert_eq!(log.keys().last(), Some(&Index(303)));
}
