//! A follower whose leader fails while forwarded proposals are pending.

use std::collections::VecDeque;

use raft_core::{Action, Bytes, Event, Input, RequestId, Time};

use crate::cluster::node::{carried_out, node};

/// Forwards this many proposals, and ends all of them in one event.
pub(crate) fn run(requests: u64) {
    let event = |input| Event { at: Time(1), input };
    let mut nodes = [node(1, 2), node(2, 2)];
    let mut inputs = VecDeque::from([(0, Input::Campaign)]);
    while let Some((place, input)) = inputs.pop_front() {
        for action in nodes[place].step(event(input)) {
            if let Action::Send(envelope) = action {
                inputs.push_back((1 - place, Input::Receive(envelope)));
            } else if let Some(done) = carried_out(&action) {
                inputs.push_back((place, done));
            }
        }
    }
    let [leader, mut follower] = nodes;
    for request in (0..requests).map(RequestId) {
        let command = Bytes::from_static(b"x");
        follower.handle(event(Input::Propose { request, command }));
    }
    follower.drain(&mut Vec::new());
    let peer = leader.status().identity.member;
    let actions = follower.step(event(Input::PeerDown { peer }));
    let ended = actions
        .iter()
        .filter(|action| matches!(action, Action::Resolve { .. }));
    assert_eq!(ended.count() as u64, requests);
}
