//! Recovery from a disk that went back in time.

use raft_core::{Body, EntryId, Input, Outcome};

use super::net::{Net, add_learner, add_voter, id, ms, remove};
use crate::subject::request_vote;

/// Three voters. Node 3 acknowledged a write, was down for five seconds, and runs on an earlier image of its disk. It was
/// told of its loss, and is fetching a snapshot, which takes time. If `lags`, node 2 does not have the write yet. Returns
/// the write.
fn recovering(lags: bool) -> (Net, EntryId) {
    let mut net = Net::compacting(3);
    net.write(1);
    let image = net.disks[&3].clone();
    net.lose(move |_, to, body| lags && to == 2 && matches!(body, Body::AppendEntries { .. }));
    net.slow_fetch.extend([2, 3]);
    for _ in 0..5 {
        net.write(1);
    }
    let written = net.write(1);
    net.snapshot(1);
    net.stop(3);
    net.pass(ms(5_000));
    net.start_from(3, &image);
    net.pass(ms(1_000));
    assert_eq!(net.leader(), Some(1));
    assert_eq!(net.status(3).recovering, Some(written.index));
    (net, written)
}

/// Regression: the leader took the reply of the blank store for a late one, and never filled it.
#[test]
fn a_voter_that_went_back_to_before_it_joined_is_filled_again() {
    let mut net = Net::led(2);
    net.start_blank(3);
    let image = net.disks[&3].clone();
    net.changed(1, [add_voter(3)]);
    net.write(1);
    net.start_from(3, &image);
    net.pass(ms(60_000));
    let (last, alerts) = (net.status(3).last, net.alerts.clone());
    net.stop(2);
    net.pass(ms(30_000));
    let outcome = net.try_write(1);
    assert!(
        matches!(outcome, Outcome::Committed(_)),
        "two of three run, led by {:?}, and a write ends as {outcome:?}; after a minute, node 3 had {last:?}; alerts {alerts:?}",
        net.leader()
    );
}

/// Regression: the node refused every vote, so the cluster had no leader.
#[test]
fn a_recovering_node_lets_a_node_with_all_entries_lead() {
    let (mut net, written) = recovering(false);
    assert!(net.has(2, written));
    net.stop(1);
    net.pass(ms(600_000));
    assert_eq!(
        net.leader(),
        Some(2),
        "two of three run for ten minutes, and node 2 has every entry"
    );
}

/// Regression: a restart forgot the loss, and an acknowledged write was lost.
#[test]
fn a_recovering_node_does_not_vote_after_a_restart() {
    let (mut net, written) = recovering(true);
    net.stop(1);
    net.heal();
    net.pass(ms(5_000));
    assert_eq!(net.leader(), None, "the guard holds");
    net.start(3);
    net.pass(ms(5_000));
    if let Some(leader) = net.leader() {
        assert!(
            net.has(leader, written),
            "node {leader} leads without the acknowledged entry {written:?}"
        );
    }
}

/// Regression: a follower that had learned the term from another node refused the leader for the whole term.
#[test]
fn a_node_that_went_back_by_some_boots_is_followed_by_all() {
    let mut net = Net::led(3);
    let image = net.disks[&3].clone();
    net.start(3);
    net.start(3);
    net.pass(ms(200));
    net.transfer(1, Some(3));
    net.pass(ms(200));
    net.transfer(3, Some(1));
    net.pass(ms(200));
    net.start_from(3, &image);
    net.pass(ms(5_000));
    assert_eq!(
        (net.leader(), net.status(3).last),
        (Some(1), net.status(1).last),
        "it has recovered"
    );
    // The link between 2 and 3 is down for a second, during which node 3 becomes the leader.
    net.lose(|from, to, _| from + to == 5);
    net.transfer(1, Some(3));
    net.pass(ms(1_000));
    net.heal();
    net.pass(ms(60_000));
    assert_eq!(net.leader(), Some(3));
    let outcome = net.try_write(2);
    let refused = net.status(2).refused.earlier_boot;
    assert!(
        matches!(outcome, Outcome::Committed(_)),
        "{outcome:?}; node 2 refused {refused} messages of its leader"
    );
}

#[test]
fn a_restarted_node_still_votes_for_all_entries_and_then_leads_itself() {
    let (mut net, written) = recovering(false);
    net.stop(1);
    net.start(3);
    assert_eq!(net.status(3).recovering, Some(written.index));
    net.pass(ms(5_000));
    assert_eq!(net.leader(), Some(2));
    net.snapshot(2);
    net.end_fetches();
    net.pass(ms(1_000));
    net.start(3);
    net.pass(ms(200));
    assert_eq!(net.status(3).recovering, None);
    net.transfer(2, Some(3));
    net.write(3);
    assert_eq!(net.leader(), Some(3));
}

/// The mark says that the whole log is committed, which is false for an entry that a leader replaced.
#[test]
fn a_loss_is_not_marked_on_a_disk_with_a_conflicting_tail() {
    for tail in [2, 20] {
        let mut net = Net::compacting(3);
        let agreed = net.write(1);
        net.isolate(1);
        for _ in 0..tail {
            net.propose(1);
        }
        let image = net.disks[&1].clone();
        net.pass(ms(2_000));
        net.heal();
        let leader = net.leader().unwrap();
        let written = (0..6).map(|_| net.write(leader)).last().unwrap();
        net.pass(ms(500));
        net.snapshot(leader);
        net.slow_fetch.insert(1);
        net.start_from(1, &image);
        net.pass(ms(1_000));
        assert_eq!(net.status(1).recovering, Some(written.index), "{tail}");
        assert!(net.disks[&1].hard_state.commit <= agreed.index, "{tail}");
        net.end_fetches();
        net.pass(ms(500));
        assert_eq!(net.status(1).recovering, None);
    }
}

/// A write that holds only a part of the committed entries must not look like the mark of a loss.
#[test]
fn a_crash_between_two_writes_is_no_loss() {
    let mut net = Net::led(3);
    net.stop(3);
    net.transfer(1, Some(2));
    for _ in 0..20 {
        net.write(2);
    }
    let options = net.options.get_mut(&3).unwrap();
    (options.append_bytes_max, options.inflight_persists_max) = (1, 1);
    net.write_time.insert(3, ms(60));
    net.start(3);
    net.pass(ms(100));
    // The next term is written while most entries still wait.
    net.transfer(2, Some(1));
    net.pass(ms(300));
    assert!(net.status(3).durable < net.status(3).commit_index);
    net.start(3);
    assert_eq!(net.status(3).recovering, None);
}

/// The boot after the restart has run before, and the leader knows its numbers.
#[test]
fn a_node_that_restarts_during_its_recovery_forwards_writes() {
    let mut net = Net::compacting(3);
    net.write(1);
    let image = net.disks[&3].clone();
    net.start(3);
    net.start(3);
    net.pass(ms(200));
    for _ in 0..5 {
        net.write(3);
    }
    net.snapshot(1);
    net.slow_fetch.insert(3);
    net.start_from(3, &image);
    net.pass(ms(1_000));
    net.start(3);
    assert!(net.status(3).recovering.is_some());
    net.end_fetches();
    net.pass(ms(1_000));
    net.write(3);
}

/// Node 3 acts in boot 3, goes back to boot 2, is repaired, and restarts into boot 3 again.
fn in_a_repeated_boot(before: fn(&mut Net), between: fn(&mut Net)) -> Net {
    let mut net = Net::led(3);
    net.write(1);
    let image = net.disks[&3].clone();
    net.start(3);
    net.start(3);
    net.pass(ms(200));
    before(&mut net);
    net.pass(ms(200));
    net.start_from(3, &image);
    net.pass(ms(5_000));
    assert_eq!(net.status(3).recovering, None);
    assert_eq!(net.status(3).last, net.status(1).last);
    between(&mut net);
    net.start(3);
    net.pass(ms(1_000));
    net
}

/// Regression: the leader took them for repetitions, and they ended as unknown.
#[test]
fn a_node_that_restarts_after_its_recovery_forwards_writes() {
    let mut net = in_a_repeated_boot(|net| (0..20).for_each(|_| _ = net.write(3)), |_| {});
    let outcomes: Vec<_> = (0..20).map(|_| net.try_write(3)).collect();
    let unknown = outcomes
        .iter()
        .filter(|outcome| **outcome == Outcome::Unknown)
        .count();
    assert_eq!(unknown, 0, "writes of 20 that end as unknown");
}

/// Regression: the change was reported as done, and was not made.
#[test]
fn a_change_after_a_recovery_does_not_get_the_outcome_of_an_earlier_one() {
    let mut net = in_a_repeated_boot(
        |net| {
            net.start_blank(4);
            net.changed(3, [add_learner(4)]);
        },
        |net| _ = net.write(3),
    );
    let request = net.change(3, [remove(2)]);
    let outcome = net.outcome(request);
    net.pass(ms(5_000));
    assert!(
        !matches!(outcome, Outcome::Changed(_)) || net.voters(1) == [1, 3],
        "the removal of node 2 ends as {outcome:?}, and the voters are {:?}",
        net.voters(1)
    );
}

/// Lets node 2 campaign until the recovering node 3 has stored a later term. No vote arrives, so that term has no leader.
fn waste_a_term(net: &mut Net) {
    let term = net.status(3).term;
    net.lose(|_, _, body| matches!(body, Body::VoteReply { .. }));
    net.pass(ms(2_000));
    assert!(net.disks[&3].hard_state.term > term);
    net.heal();
}

/// Regression: the restarted node took its present term for that of the loss, which no log could reach. A bare majority never
/// had a leader again.
#[test]
fn a_node_that_restarts_after_terms_without_a_leader_votes_for_all_entries() {
    for restarts in 1..=3 {
        let (mut net, written) = recovering(false);
        net.stop(1);
        for _ in 0..restarts {
            waste_a_term(&mut net);
            net.start(3);
        }
        assert_eq!(net.status(3).recovering, Some(written.index));
        net.pass(ms(5_000));
        assert_eq!(net.leader(), Some(2), "after {restarts} restarts");
    }
}

/// The node learns of the later term from a candidate that it refuses.
#[test]
fn the_term_of_a_loss_outlasts_a_restart_without_a_vote() {
    let (mut net, written) = recovering(false);
    let mut request = net.beats[&3].clone();
    net.stop(1);
    net.stop(2);
    net.pass(ms(1_000));
    request.term = request.term.next();
    request.session.term = request.term;
    request.body = request_vote(id(1, written.index.0 - 1));
    net.input(3, Input::Receive(request.clone()));
    assert_eq!(net.disks[&3].hard_state.term, request.term);
    net.start(3);
    net.start(2);
    net.pass(ms(5_000));
    assert_eq!(net.leader(), Some(2));
}

#[test]
fn a_restarted_node_refuses_a_long_log_from_before_the_term_of_its_loss() {
    let mut net = Net::compacting(3);
    net.write(1);
    // Node 1 keeps a long tail of term 1, which the others replace.
    net.isolate(1);
    (0..30).for_each(|_| _ = net.propose(1));
    net.stop(1);
    net.input(2, Input::Campaign);
    net.pass(ms(2_000));
    let leader = net.leader().unwrap();
    let other = 5 - leader;
    net.write(leader);
    let image = net.disks[&other].clone();
    let written = (0..5).map(|_| net.write(leader)).last().unwrap();
    net.snapshot(leader);
    net.slow_fetch.insert(other);
    net.start_from(other, &image);
    net.pass(ms(200));
    assert_eq!(net.status(other).recovering, Some(written.index));
    net.start(leader);
    let term = net.status(other).term;
    net.lose(|_, _, body| matches!(body, Body::VoteReply { .. }));
    net.pass(ms(2_000));
    assert!(net.status(other).term > term);
    net.stop(leader);
    net.heal();
    net.start(other);
    net.start(1);
    net.pass(ms(10_000));
    assert_eq!(net.leader(), None);
}

/// The vote held the term of an earlier loss. After a restart, the node took that for the term of the present one, and elected
/// a candidate without an acknowledged write.
#[test]
fn a_vote_from_an_earlier_loss_does_not_lower_the_term_of_the_next_one() {
    for restarts in [false, true] {
        let (mut net, _) = recovering(false);
        net.snapshot(2);
        net.start(1);
        net.lose(|from, _, body| from == 1 && matches!(body, Body::RequestPreVote { .. }));
        net.pass(ms(2_000));
        assert_eq!(net.leader(), Some(2));
        // Node 3 has voted in this term, while it was recovering.
        let image = net.disks[&3].clone();
        net.heal();
        net.end_fetches();
        net.pass(ms(2_000));
        assert_eq!(net.status(3).recovering, None);

        net.stop(1);
        let written = (0..5).map(|_| net.write(2)).last().unwrap();
        net.snapshot(2);
        net.slow_fetch.insert(3);
        net.start_from(3, &image);
        net.pass(ms(200));
        assert_eq!(net.disks[&3].hard_state.commit, written.index);
        net.stop(2);
        if restarts {
            net.start(3);
        }
        net.start(1);
        net.pass(ms(10_000));
        assert!(!net.has(1, written));
        assert_eq!(net.leader(), None, "restarts: {restarts}");
    }
}
