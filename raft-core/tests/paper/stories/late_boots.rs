//! Messages that are delayed across a restart of their sender. No disk goes back in time here.
//!
//! Regression: such a message passed for the proof of a rollback. The leader forgot what the sender had forwarded, and a copy
//! of a command took effect again.

use raft_core::{Body, Envelope, Input, Payload};

use super::net::{Fate, Net, ms};

/// Keeps the messages of node 2 back.
fn hold_node_2(net: &mut Net) {
    net.rule = Box::new(|from, _, _| match from {
        2 => Fate::Waits,
        _ => Fate::Arrives,
    });
}

/// Returns the latest such message to node 1 that was kept back.
#[track_caller]
fn held(net: &Net, is_meant: impl Fn(&Body) -> bool) -> Envelope {
    let mut to_leader = net.waiting.iter().filter(|held| held.to.node.0 == 1);
    *to_leader
        .rfind(|held| is_meant(&held.body))
        .unwrap()
        .clone()
}

fn forward(net: &mut Net) -> Envelope {
    net.propose(2);
    held(net, |body| matches!(body, Body::ForwardProposals { .. }))
}

fn deliver(net: &mut Net, messages: &[&Envelope]) {
    for message in messages {
        net.input(1, Input::Receive(Box::new((*message).clone())));
    }
}

fn commands(net: &Net) -> usize {
    let entries = net.disks[&net.leader().unwrap()].entries.iter();
    entries
        .filter(|entry| matches!(entry.payload, Payload::Command(_)))
        .count()
}

#[test]
fn a_late_reply_to_a_heartbeat_is_no_proof_of_a_rollback() {
    let mut net = Net::led(3);
    hold_node_2(&mut net);
    net.pass(ms(60));
    let late = held(&net, |body| matches!(body, Body::HeartbeatReply { .. }));
    net.start(2);
    net.pass(ms(60));
    let command = forward(&mut net);
    deliver(&mut net, &[&command, &late, &command]);
    assert_eq!(commands(&net), 1);
    assert_eq!(net.status(1).refused.earlier_boot, 1);
}

/// Returns a cluster in which node 2 has forwarded a command and has then asked for a vote, and both messages.
fn with_a_late_campaign() -> (Net, Envelope, Envelope) {
    let mut net = Net::led(3);
    hold_node_2(&mut net);
    let command = forward(&mut net);
    net.rule = Box::new(|from, to, body| match (from, to, body) {
        (1, ..) => Fate::Lost,
        (2, 3, Body::RequestPreVote { .. }) | (3, 2, _) => Fate::Arrives,
        _ => Fate::Waits,
    });
    // The leader is paused meanwhile.
    let leader = net.nodes.remove(&1).unwrap();
    let asks = |held: &Envelope| {
        matches!(held.body, Body::RequestVote { .. }) && held.from.member.node.0 == 2
    };
    for _ in 0..1_000 {
        if net.waiting.iter().any(|held| asks(held)) {
            break;
        }
        net.pass(ms(10));
    }
    net.waiting.retain(|held| asks(held));
    let campaign = held(&net, |_| true);
    net.start(2);
    net.nodes.insert(1, leader);
    (net, command, campaign)
}

#[test]
fn a_late_request_for_a_vote_is_no_proof_of_a_rollback() {
    let (mut net, command, campaign) = with_a_late_campaign();
    net.input(2, Input::Campaign);
    let of_next_boot = held(&net, |body| matches!(body, Body::RequestPreVote { .. }));
    assert!(of_next_boot.boot > campaign.boot);
    deliver(&mut net, &[&command, &of_next_boot, &campaign, &command]);
    let entries = net.disks[&1].entries.iter();
    let commands = entries.filter(|entry| matches!(entry.payload, Payload::Command(_)));
    assert_eq!(commands.count(), 1);
}

/// The earlier boot had entered a term without storing it. The refusal would make node 2 propose the command again.
#[test]
fn a_leader_that_a_late_message_deposes_does_not_return_a_command_that_it_has_appended() {
    let mut net = Net::led(3);
    hold_node_2(&mut net);
    let earlier_command = forward(&mut net);
    let mut late = earlier_command.clone();
    (late.term, late.body) = (late.term.next(), Body::StaleTerm);
    net.start(2);
    net.pass(ms(60));
    let command = forward(&mut net);
    // The first reply is lost.
    net.lose(|_, _, body| {
        matches!(
            body,
            Body::ForwardProposalsReply { .. } | Body::ProposalsReceipt
        )
    });
    deliver(&mut net, &[&command]);
    net.heal();
    deliver(&mut net, &[&late, &earlier_command, &command]);
    net.pass(ms(10_000));
    assert_eq!(commands(&net), 1);
}
