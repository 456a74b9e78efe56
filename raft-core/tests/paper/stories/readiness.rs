//! A member that has stored the log may still be unable to serve.

use raft_core::{
    Body, ChangeRefusal, Extension, Input, NodeId, Options, Outcome, Rejection, TransferRefusal,
};

use super::net::{Fate, Net, add_learner, add_voter, ms, promote, remove};

fn refusal(node: u64) -> Outcome {
    Outcome::Rejected(Rejection::Change(ChangeRefusal::NotCaughtUp(NodeId(node))))
}

fn is_extension(body: &Body) -> bool {
    Extension::of(body).is_some()
}

/// Returns a cluster of one, and the request that adds node 2, whose restore does not end yet.
fn adding_a_voter_that_loads() -> (Net, u64) {
    let mut net = Net::led(1);
    net.start_blank(2);
    net.slow_restore.insert(2);
    let request = net.change(1, [add_voter(2)]);
    net.pass(ms(1_000));
    assert!(net.status(2).restoring.is_some());
    (net, request)
}

/// Restarts a node, whose state machine then applies nothing.
fn restart_slowly(net: &mut Net, node: u64) {
    net.hung.insert(node);
    net.start(node);
    net.pass(ms(500));
}

/// Regression: the node became a voter at once. If its restore then failed, the majority was lost.
#[test]
fn a_new_voter_is_promoted_when_its_restore_ends() {
    let (mut net, request) = adding_a_voter_that_loads();
    net.pass(ms(200_000));
    net.write(1);
    assert!(!net.status(2).can_serve());
    assert_eq!(net.voters(1), [1]);

    net.end_restores();
    assert!(matches!(net.outcomes[&request], Outcome::Changed(_)));
    assert!(net.status(2).can_serve());
}

#[test]
fn a_restore_that_hangs_fails_the_change_within_the_limit_of_the_options() {
    let mut options = Options::default();
    (options.catch_up_timeout, options.catch_up_rounds) = (ms(2_000), 3);
    let mut net = Net::stopped(1, options).begun();
    net.start_blank(2);
    net.slow_restore.insert(2);

    let began = net.now;
    let request = net.change(1, [add_voter(2)]);
    assert_eq!(net.outcome(request), refusal(2));
    assert!((ms(60_000)..ms(63_000)).contains(&(net.now - began)));
    assert_eq!(net.status(1).configuration.to_string(), "voters=1");
    net.write(1);
}

#[test]
fn a_new_voter_that_stops_while_it_loads_is_given_up() {
    let (mut net, request) = adding_a_voter_that_loads();
    net.pass(ms(30_000));
    net.stop(2);
    let stopped = net.now;
    assert_eq!(net.outcome(request), refusal(2));
    assert!(net.now - stopped < ms(15_000));
}

#[test]
fn a_new_voter_may_restart_while_it_loads() {
    let (mut net, request) = adding_a_voter_that_loads();
    net.pass(ms(30_000));
    net.start(2);
    net.pass(ms(30_000));
    assert_eq!(net.voters(1), [1]);
    net.end_restores();
    assert!(matches!(net.outcome(request), Outcome::Changed(_)));
}

#[test]
fn an_answer_does_not_outlast_a_restart() {
    let mut net = Net::led(1);
    net.start_blank(2);
    net.start_blank(3);
    net.slow_restore.insert(3);
    let request = net.change(1, [add_voter(2), add_voter(3)]);
    net.pass(ms(1_000));
    assert!(net.status(2).can_serve());

    // The leader hears of the restart, but gets no new answer before node 3 is ready.
    net.rule = Box::new(|from, _, body| match from == 2 && is_extension(body) {
        true => Fate::Waits,
        false => Fate::Arrives,
    });
    restart_slowly(&mut net, 2);
    net.end_restores();
    net.pass(ms(500));
    net.deliver_waiting();
    net.pass(ms(20_000));
    assert!(!net.outcomes.contains_key(&request));
    assert_eq!(net.voters(1), [1]);
}

#[test]
fn a_learner_is_added_without_waiting_but_not_promoted_while_it_replays() {
    let mut net = Net::led(1);
    net.start_blank(2);
    net.slow_restore.insert(2);
    net.changed(1, [add_learner(2)]);
    net.end_restores();
    net.write(1);

    restart_slowly(&mut net, 2);
    let request = net.change(1, [promote(2)]);
    net.pass(ms(30_000));
    assert_eq!(net.voters(1), [1]);
    net.hung.clear();
    net.start(2);
    assert!(matches!(net.outcome(request), Outcome::Changed(_)));
}

#[test]
fn a_backlog_that_has_just_arisen_holds_up_a_promotion_and_the_removal_of_the_leader() {
    for is_voter in [false, true] {
        let mut net = Net::led(1);
        net.start_blank(2);
        net.changed(
            1,
            [if is_voter {
                add_voter(2)
            } else {
                add_learner(2)
            }],
        );
        net.hung.insert(2);
        let index = net.write(1).index;
        let request = net.change(1, [if is_voter { remove(1) } else { promote(2) }]);
        net.pass(ms(3_000));
        assert!(!net.outcomes.contains_key(&request));

        net.hung.clear();
        net.input(2, Input::Applied { index });
        assert!(matches!(net.outcome(request), Outcome::Changed(_)));
    }
}

#[test]
fn a_voter_that_replays_cannot_take_the_place_of_a_sound_one_but_can_be_removed() {
    let mut net = Net::led(3);
    restart_slowly(&mut net, 3);
    for sound in [1, 2] {
        let request = net.change(1, [remove(sound)]);
        assert_eq!(net.outcome(request), refusal(3));
    }
    net.changed(1, [remove(3)]);
}

/// Otherwise two such voters could never be removed, because each needs the other to serve.
#[test]
fn voters_that_replay_can_be_removed_one_by_one() {
    let mut net = Net::led(3);
    restart_slowly(&mut net, 2);
    restart_slowly(&mut net, 3);
    net.changed(1, [remove(3)]);
    net.changed(1, [remove(2)]);
}

#[test]
fn leadership_is_not_transferred_to_a_voter_that_replays() {
    let mut net = Net::led(3);
    restart_slowly(&mut net, 2);
    let request = net.transfer(1, Some(2));
    let refusal = Rejection::Transfer(TransferRefusal::TimedOut(NodeId(2)));
    assert_eq!(net.outcome(request), Outcome::Rejected(refusal));

    let request = net.transfer(1, None);
    net.outcome(request);
    assert_eq!(net.leader(), Some(3));
}

/// It does not even know yet which of its entries are committed.
#[test]
fn leadership_is_not_transferred_to_a_voter_that_has_just_restarted() {
    let mut net = Net::led(3);
    net.hung.insert(2);
    net.start(2);
    let request = net.transfer(1, Some(2));
    assert!(matches!(net.outcome(request), Outcome::Rejected(_)));
    assert_eq!(net.leader(), Some(1));
}

#[test]
fn voters_that_replay_still_vote_and_commit() {
    let mut net = Net::led(3);
    restart_slowly(&mut net, 2);
    net.stop(1);
    net.pass(ms(10_000));
    assert_eq!(net.leader(), Some(3));
    net.write(3);

    // If none can serve, one of them leads all the same.
    restart_slowly(&mut net, 3);
    net.pass(ms(20_000));
    assert!(net.leader().is_some());
}

/// Returns a cluster whose leader replays its log, while the two others can serve.
fn with_a_leader_that_replays() -> Net {
    let mut net = Net::led(3);
    net.stop(1);
    // The others lose their leader, but elect none.
    net.lose(|_, _, _| true);
    net.pass(ms(1_000));
    net.heal();
    net.hung.insert(1);
    net.start(1);
    net.input(1, Input::Campaign);
    assert_eq!(net.leader(), Some(1));
    net
}

#[test]
fn a_leader_that_replays_hands_over() {
    let mut net = with_a_leader_that_replays();
    net.pass(ms(1_000));
    assert!(matches!(net.leader(), Some(2 | 3)));
}

#[test]
fn a_leader_with_a_long_backlog_hands_over() {
    let mut net = Net::led(3);
    net.hung.insert(1);
    net.write(2);
    net.pass(ms(4_000));
    assert_eq!(net.leader(), Some(1));
    net.pass(ms(7_000));
    assert!(matches!(net.leader(), Some(2 | 3)));
}

#[test]
fn the_only_voter_can_be_replaced_although_it_applies_nothing() {
    let mut net = Net::led(1);
    net.start_blank(2);
    net.changed(1, [add_learner(2)]);
    net.hung.insert(1);
    net.write(1);
    let request = net.change(1, [promote(2)]);
    assert_eq!(net.outcome(request), refusal(1));
    net.changed(1, [promote(2), remove(1)]);
}

#[test]
fn a_leader_that_replays_is_not_left_as_the_only_voter() {
    let mut net = with_a_leader_that_replays();
    let request = net.change(1, [remove(2), remove(3)]);
    assert!(!matches!(net.outcome(request), Outcome::Changed(_)));
    assert_eq!(net.voters(1), [1, 2, 3]);
}

#[test]
fn a_learner_that_returns_after_an_hour_is_not_promoted_before_it_has_applied_the_log() {
    let mut net = Net::led(1);
    net.start_blank(2);
    net.changed(1, [add_learner(2)]);
    net.stop(1);
    net.pass(ms(3_600_000));
    net.hung.insert(2);
    net.start(1);
    net.pass(ms(1_000));
    net.change(1, [promote(2)]);
    net.pass(ms(1_000));
    assert_eq!(net.voters(1), [1]);
}

#[test]
fn a_node_cannot_serve_before_it_has_joined_or_while_it_fetches_a_snapshot() {
    let mut net = Net::compacting(3);
    net.start_blank(4);
    assert!(!net.status(4).can_serve());

    net.isolate(3);
    net.write(1);
    net.pass(ms(30_000));
    net.snapshot(1);
    net.pass(ms(1_000));
    net.slow_fetch.insert(3);
    net.heal();
    net.pass(ms(1_000));
    assert!(!net.status(3).can_serve());
}

#[test]
fn a_steady_lag_below_the_request_timeout_never_counts_as_loading() {
    let mut net = Net::led(3);
    net.hung.insert(3);
    let mut commits = Vec::new();
    for step in 0..400_usize {
        net.propose(1);
        net.pass(ms(50));
        commits.push(net.status(1).commit_index);
        if let Some(four_seconds_ago) = step.checked_sub(80) {
            let index = commits[four_seconds_ago];
            // The first report ends the batch that the state machine has, and brings the next one.
            net.input(3, Input::Applied { index });
            net.input(3, Input::Applied { index });
            assert!(net.status(3).can_serve(), "step {step}");
        }
    }
}

#[test]
fn a_change_ends_even_if_a_silent_member_keeps_restarting() {
    let mut options = Options::default();
    (options.catch_up_timeout, options.catch_up_rounds) = (ms(1_000), 2);
    let mut net = Net::stopped(1, options).begun();
    net.lose(|_, _, body| is_extension(body));
    net.start_blank(2);
    let request = net.change(1, [add_voter(2)]);
    for _ in 0..30 {
        net.pass(ms(900));
        net.start(2);
    }
    assert_eq!(net.outcomes[&request], refusal(2));
}

/// Regression: after 16 questions without an answer, a member that was still loading became a voter.
#[test]
fn a_member_that_never_answers_is_not_promoted() {
    let mut net = Net::led(1);
    net.lose(|_, _, body| is_extension(body));
    net.start_blank(2);
    let began = net.now;
    let request = net.change(1, [add_voter(2)]);
    assert_eq!(net.outcome(request), refusal(2));
    assert_eq!(net.voters(1), [1]);
    assert!(net.now - began < Options::default().catch_up_timeout.times(3));
}

/// The change must not keep the operator from removing that voter for as long as a load may take.
#[test]
fn a_change_that_needs_a_voter_that_never_answers_fails_soon() {
    let mut net = Net::led(3);
    net.lose(|_, to, body| to == 3 && is_extension(body));
    let began = net.now;
    let request = net.change(1, [remove(2)]);
    assert_eq!(net.outcome(request), refusal(3));
    assert!(net.now - began < Options::default().request_timeout.times(2));
    net.changed(1, [remove(3)]);
}
