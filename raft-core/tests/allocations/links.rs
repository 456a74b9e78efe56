//! The memory for a link does not depend on the replicas that have no partner behind it.

#![expect(clippy::unwrap_used, reason = "a test may panic")]

use raft_core::groups::{Groups, GroupsInput, GroupsOptions, GroupsOutput};
use raft_core::{ClusterId, GroupId, Identity, Member, NodeId, Span, StorageId, Time};

use crate::hosts::Sum;

/// Returns the bytes that two hosts allocate for pulses until they are linked, if the first has so many stores.
fn bytes_for_a_link(stores: u64) -> u64 {
    let nodes = [NodeId(1), NodeId(2)];
    let mut now = Time(0);
    let mut hosts = nodes.map(|node| {
        Groups::<Sum>::new(now, node, GroupsOptions::default(), node.0.into()).unwrap()
    });
    hosts[0].set_hosts(&nodes);
    for group in 1..=stores {
        let identity = Identity {
            group: GroupId(group),
            cluster: ClusterId(1),
            member: Member {
                node: nodes[0],
                store: StorageId(group.into()),
            },
        };
        hosts[0].handle(now, GroupsInput::StoreWithoutReplica(identity));
    }
    let mut bytes = 0;
    for from in [0, 1].repeat(4) {
        now = now + Span::from_millis(25);
        let mut outputs = Vec::new();
        hosts[from].handle(now, GroupsInput::Tick);
        hosts[from].drain(&mut outputs);
        for output in outputs {
            if let GroupsOutput::Send(packet) = output
                && packet.is_pulse()
            {
                let receive = || hosts[1 - from].handle(now, GroupsInput::Receive(packet));
                bytes += allocation_counter::measure(receive).bytes_total;
            }
        }
    }
    assert_eq!(Vec::from_iter(hosts[0].links()), [(nodes[1], true)]);
    bytes
}

/// Regression: each link copied the ids of all groups, so a drain in which many links changed delayed the pulses.
#[test]
fn a_link_that_comes_up_copies_no_list_of_groups() {
    assert_eq!(bytes_for_a_link(2_000), bytes_for_a_link(1));
}
