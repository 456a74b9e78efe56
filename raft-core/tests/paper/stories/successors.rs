//! The choice of the next leader, and transfers that fail again and again.

use raft_core::{Body, Input, Options, Outcome, Rejection, TransferRefusal};

use super::net::{Net, ms, remove};

/// Regression: a node whose writes take longer than an election deposed the leader 80 times a minute.
#[test]
fn a_preferred_node_that_cannot_win_tries_less_and_less_often() {
    let mut net = Net::with_priorities(&[1, 1, 2]);
    net.write_time.insert(3, ms(600));
    for (seconds, most) in [(60, 8), (120, 4), (160, 2)] {
        let before = net.status(1).term.0;
        net.pass(ms(seconds * 1_000));
        let terms = net.status(1).term.0 - before;
        assert!(terms <= most, "{terms} terms in {seconds} s");
    }
    net.write_time.clear();
    net.pass(ms(165_000));
    assert_eq!(net.leader(), Some(3));
}

/// Proposals wait during each attempt, which appends an entry when it ends.
#[test]
fn a_leader_repeats_a_failed_transfer_less_and_less_often() {
    let mut net = Net::with_priorities(&[1, 1, 2]);
    net.lose(|_, _, body| matches!(body, Body::TimeoutNow { .. }));
    net.pass(ms(60_000));
    let attempts = net.status(1).last.index.0 - 1;
    assert!((3..=8).contains(&attempts), "{attempts}");
}

/// Regression: the first of the nodes with the longest log was chosen.
#[test]
fn a_leader_that_leaves_avoids_a_node_of_priority_zero() {
    let ways: [fn(&mut Net); 4] = [
        |net| _ = net.transfer(1, None),
        |net| _ = net.ask(1, |request| Input::StepDown { request }),
        |net| _ = net.change(1, [remove(1)]),
        |net| net.input(1, Input::StorageFull),
    ];
    for leave in ways {
        for (priorities, next) in [([1, 0, 1], 3), ([1, 1, 0], 2), ([1, 0, 0], 2)] {
            let mut net = Net::with_priorities(&priorities);
            net.write(1);
            leave(&mut net);
            net.pass(ms(100));
            assert_eq!(net.leader(), Some(next), "{priorities:?}");
        }
    }
}

/// Regression: nodes whose state machines hung on the same command handed leadership back and forth.
#[test]
fn a_transfer_without_a_target_avoids_nodes_whose_state_machines_hang() {
    let mut net = Net::led(3);
    net.hung.extend([1, 2]);
    net.write(1);
    net.pass(ms(500));
    net.transfer(1, None);
    assert_eq!(net.leader(), Some(3));
    net.pass(ms(500));
    let request = net.transfer(3, None);
    let refusal = Rejection::Transfer(TransferRefusal::NobodyElse);
    assert_eq!(net.outcome(request), Outcome::Rejected(refusal));
}

/// Under load, every state machine lags a little.
#[test]
fn a_state_machine_may_lag_for_an_election_timeout_before_its_node_is_avoided() {
    for (lag, next) in [(240, 2), (400, 3)] {
        let mut net = Net::led(3);
        net.hung.insert(2);
        net.write(1);
        net.pass(ms(lag));
        net.transfer(1, None);
        assert_eq!(net.leader(), Some(next), "after {lag} ms");
    }
}

#[test]
fn a_node_with_a_wrong_state_hands_over_but_still_votes_and_stores() {
    let mut net = Net::with_priorities(&[2, 1, 1]);
    net.input(1, Input::StateJudged { is_wrong: true });
    net.pass(ms(60_000));
    assert_eq!(net.leader(), Some(2));
    net.stop(2);
    net.pass(ms(2_000));
    net.write(3);
    assert_eq!(net.leader(), Some(3));
    net.input(1, Input::StateJudged { is_wrong: false });
    net.pass(ms(2_000));
    assert_eq!(net.leader(), Some(1));
}

/// Three of five run, and the link between 2 and 3 is down. So only node 1 can win.
#[test]
fn a_wrong_leader_whose_successors_cannot_win_tries_less_and_less_often() {
    let mut net = Net::led(5);
    net.stop(4);
    net.stop(5);
    net.lose(|from, to, _| from + to == 5 && from.min(to) == 2);
    net.write(2);
    net.input(1, Input::StateJudged { is_wrong: true });
    net.pass(ms(540_000));
    let before = net.status(1).term.0;
    let mut led = 0;
    for _ in 0..6_000 {
        net.pass(ms(10));
        led += u32::from(net.leader().is_some());
    }
    let terms = net.status(1).term.0 - before;
    assert!(
        terms <= 8,
        "{terms} terms in the tenth minute, with a leader for {} % of it",
        led / 60
    );
}

#[test]
fn a_new_leader_avoids_a_node_of_priority_zero() {
    let mut net = Net::with_priorities(&[0, 1, 1]);
    net.transfer(1, Some(2));
    net.pass(ms(1_000));
    net.transfer(2, Some(3));
    net.pass(ms(20));
    assert_eq!(net.leader(), Some(3));
    net.transfer(3, None);
    net.pass(ms(100));
    assert_eq!(net.leader(), Some(2));
}

#[test]
fn a_new_leader_avoids_a_node_that_has_hung_for_a_minute() {
    let mut net = Net::led(3);
    net.hung.insert(1);
    net.write(2);
    net.transfer(1, Some(2));
    net.pass(ms(60_000));
    net.transfer(2, Some(3));
    net.pass(ms(250));
    assert_eq!(net.leader(), Some(3));
    net.transfer(3, None);
    net.pass(ms(100));
    assert_eq!(net.leader(), Some(2));
}

/// The first tick of a leader comes before the replies to its first heartbeat.
#[test]
fn a_leader_that_is_elected_with_a_full_disk_avoids_priority_zero() {
    let mut net = Net::stopped(3, Options::default());
    net.options.get_mut(&2).unwrap().priority = 0;
    net.latency = ms(1);
    for node in 1..=3 {
        net.start(node);
    }
    net.input(1, Input::StorageFull);
    net.input(1, Input::Campaign);
    net.pass(ms(200));
    assert_eq!(net.leader(), Some(3));
}

#[test]
fn a_transfer_to_a_dead_node_does_not_succeed() {
    let mut net = Net::led(3);
    net.stop(2);
    net.stop(3);
    net.pass(ms(150));
    let request = net.transfer(1, Some(3));
    let outcome = net.outcome(request);
    assert!(
        !matches!(outcome, Outcome::Transferred(_)),
        "{outcome:?}; leader {:?}",
        net.leader()
    );
}

/// Regression: the back-off of failed transfers to a preferred node kept a wrong leader in office.
#[test]
fn a_transfer_for_another_cause_does_not_wait() {
    let mut net = Net::with_priorities(&[1, 1, 2]);
    net.lose(|_, to, body| to == 3 && matches!(body, Body::TimeoutNow { .. }));
    net.pass(ms(60_000));
    net.hung.insert(3);
    net.write(1);
    net.pass(ms(500));
    assert_eq!(net.leader(), Some(1));
    net.input(1, Input::StateJudged { is_wrong: true });
    net.pass(ms(100));
    assert_eq!(net.leader(), Some(2));
}
