//! Initial states in a cluster that begins with `Input::Bootstrap`.

use std::collections::VecDeque;

use raft_core::replica::{Applied, Output, Simple, SimpleMachine};
use raft_core::{
    Action, Body, ClusterId, Configuration, GroupId, Identity, Input, Options, Restored, RoleKind,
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
