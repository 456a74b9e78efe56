//! Whole clusters that run themselves from a list of peers. `formation.rs` has single rounds.

use raft_core::replica::{Admin, FormationWait, HealthIssue, RequestError};
use raft_core::{ClusterId, Input, MemberChange, NodeId, Rejection, Term};

use super::listed_nodes::Nodes;

fn has_cluster(nodes: &Nodes, node: u64) -> bool {
    nodes.status(node).identity.cluster != ClusterId::NONE
}

fn awaits_voters(found: u32, needed: u32) -> Result<(), RequestError> {
    Err(Rejection::AwaitsVoters { found, needed }.into())
}

/// Returns a cluster of three, its leader, and a follower.
fn three() -> (Nodes, u64, u64) {
    let nodes = Nodes::formed(3);
    let leader = nodes.leaders()[0];
    (nodes, leader, leader % 3 + 1)
}

/// Runs until the leader has made the present store of a node a member.
fn run_until_added(nodes: &mut Nodes, leader: u64, node: u64) {
    let new = nodes.status(node).identity.member;
    nodes.run_until("the learner", |nodes| {
        nodes.status(leader).configuration.contains(new)
    });
    // The other voters get the entry.
    nodes.run_steps(2);
}

/// Regression: the store ignored `Bootstrap` from then on, and a blank store never votes. Two sound
/// nodes of three elected nobody, for ever.
#[test]
fn a_bound_store_that_has_heard_the_first_leader_votes_after_its_loss() {
    let mut nodes = Nodes::forming(3);
    nodes.run_until("a start", |nodes| (1..=3).any(|n| has_cluster(nodes, n)));
    let late = (1..=3).rfind(|node| !has_cluster(&nodes, *node)).unwrap();
    nodes.stop(late);
    nodes.run_until("a leader", |nodes| !nodes.leaders().is_empty());
    let leader = nodes.leaders()[0];
    nodes.write(leader, 7).unwrap();
    nodes.run_until("a heartbeat", |nodes| {
        nodes.wire.iter().any(|sent| sent.to.node.0 == late)
    });
    nodes.start(late, 3);
    nodes.start_empty(leader, 3);

    nodes.wait_for_voters(3);
    nodes.run_until("the write", |nodes| {
        (1..=3).all(|n| nodes.journal(n) == [7])
    });
}

/// Regression: a bound store took a new id, and the other two started the cluster without it.
#[test]
fn one_init_at_any_moment_of_a_formation_gives_one_cluster() {
    for node in 1..=3 {
        for steps in (0..150).step_by(15) {
            let mut nodes = Nodes::forming(3);
            nodes.run_steps(steps);
            nodes.init(node);
            nodes.wait_for_voters(3);
        }
    }
}

/// The others count the seat of its earlier disk as lost, and may start at any moment.
#[test]
fn the_new_disk_of_a_bound_node_refuses_init_once_the_others_can_start() {
    for steps in (0..150).step_by(10) {
        let mut nodes = Nodes::forming(3);
        let is_bound = |nodes: &Nodes| {
            nodes.wait(2) == Some(&FormationWait::Creation(vec![NodeId(1), NodeId(3)]))
        };
        nodes.run_until("a binding", is_bound);
        nodes.start_empty(3, 3);
        nodes.run_steps(steps);
        nodes.init(3);
        nodes.wait_for_voters(3);
    }
}

/// Regression: the leader of another deployment with the same names began to replace its member
/// with this node. The node stored that it had seen a cluster, and its own never formed.
#[test]
fn a_leader_leaves_an_empty_node_alone_that_has_not_found_its_cluster() {
    let (mut nodes, leader, node) = three();
    nodes.stranger = Some(node);
    nodes.start_empty(node, 3);
    nodes.run_seconds(20);
    assert_eq!(nodes.status(node).term, Term(0));
    assert_eq!(nodes.status(leader).configuration.members().len(), 3);
}

/// Regression: the learner had no trouble, so an operator wiped the next node and lost the quorum.
#[test]
fn a_replacement_has_a_trouble_until_the_lost_store_has_no_vote() {
    let (mut nodes, leader, node) = three();
    let lost = nodes.status(node).identity.member;
    nodes.start_empty(node, 3);
    run_until_added(&mut nodes, leader, node);
    // The next leader has to begin the replacement again.
    nodes.run_until("the log", |nodes| has_cluster(nodes, node));
    nodes.start(leader, 3);
    let mut seen = Vec::new();
    while !nodes.troubles(node).is_empty() {
        seen.extend(nodes.troubles(node));
        nodes.run_steps(1);
    }
    let status = nodes.status(node);
    assert!(!status.configuration.contains(lost));
    assert!(status.configured.index <= status.commit_index);
    assert!(seen.contains(&HealthIssue::NotVotingYet), "{seen:?}");
}

#[test]
fn voters_and_a_demoted_learner_have_no_trouble_while_another_node_joins() {
    let mut nodes = Nodes::formed(4);
    let leader = nodes.leaders()[0];
    let learner = leader % 4 + 1;
    let voter = learner % 4 + 1;
    nodes.change(
        leader,
        [MemberChange::Demote {
            node: NodeId(learner),
        }],
    );
    nodes.run_seconds(1);
    nodes.start_empty(voter % 4 + 1, 4);
    for step in 0..1_200 {
        if step == 1_100 {
            assert_eq!(nodes.troubles(voter % 4 + 1), []);
            nodes.change(
                leader,
                [MemberChange::Promote {
                    node: NodeId(learner),
                }],
            );
        }
        assert_eq!([nodes.troubles(learner), nodes.troubles(voter)], [[], []]);
        nodes.run_steps(1);
    }
    nodes.wait_for_voters(4);
}

/// Regression: the abandoned store stayed a learner, and `check` failed until an operator came.
#[test]
fn a_replacement_is_undone_at_any_stage_if_the_volume_comes_back() {
    for steps in (0..40).step_by(4) {
        let (mut nodes, leader, node) = three();
        let volume = nodes.disks[&node].clone();
        nodes.start_empty(node, 3);
        run_until_added(&mut nodes, leader, node);
        nodes.run_steps(steps);
        nodes.disks.insert(node, volume);
        nodes.start(node, 3);
        nodes.start(leader, 3);
        nodes.run_seconds(2);
        nodes.wait_for_voters(3);
        assert_eq!(nodes.write(node, 1), Ok(()));
    }
}

#[test]
fn the_next_leader_finishes_the_replacement_that_an_operator_has_begun() {
    let mut nodes = Nodes::formed(3);
    nodes.keeps_lost_members = true;
    (1..=3).for_each(|node| nodes.start(node, 3));
    nodes.wait_for_voters(3);
    nodes.run_seconds(1);
    let leader = nodes.leaders()[0];
    let node = leader % 3 + 1;
    nodes.start_empty(node, 3);
    let new = nodes.status(node).identity.member;
    let change = Admin::replacement(&nodes.status(leader), new, format!("db{node}"));
    nodes.change(leader, change.unwrap().changes);
    run_until_added(&mut nodes, leader, node);
    nodes.start(leader, 3);
    nodes.wait_for_voters(3);
}

/// Regression: each start learned the detached nodes again from old configurations in the log.
#[test]
fn a_cluster_scales_from_five_to_three_and_back() {
    let mut nodes = Nodes::formed(5);
    nodes.run_seconds(1);
    let leaving = [4, 5].map(|node| MemberChange::Remove { node: NodeId(node) });
    nodes.change(1, leaving);
    nodes.wait_for_voters(3);
    for listed in [3, 5] {
        for node in 1..=3 {
            nodes.start(node, listed);
            nodes.run_seconds(3);
        }
    }
    // Node 5 still runs with its old store, which remembers both nodes.
    nodes.start_empty(4, 5);
    nodes.wait_for_voters(4);
    nodes.start_empty(5, 5);
    nodes.wait_for_voters(5);
}

/// Regression: the node acknowledged writes alone, and reported nothing.
#[test]
fn writes_wait_after_an_import_until_a_majority_of_the_list_votes() {
    let mut nodes = Nodes::default();
    nodes.import(1);
    for steps in [0, 1, 2, 100] {
        nodes.start(1, 5);
        nodes.run_steps(steps);
    }
    assert_eq!(nodes.write(1, 6), awaits_voters(1, 3));
    assert_eq!(nodes.troubles(1), [HealthIssue::AwaitsVoters(3)]);

    nodes.start_empty(2, 5);
    nodes.wait_for_voters(2);
    let request = nodes.request();
    let to = Some(NodeId(2));
    nodes.tell(1, Input::TransferLeadership { request, to });
    nodes.run_until("the transfer", |nodes| nodes.leaders() == [2]);
    assert_eq!(nodes.write(2, 6), awaits_voters(2, 3));

    nodes.start_empty(3, 5);
    let waiting = nodes.begin_write(1, 7);
    assert_eq!(nodes.reply(waiting), Ok(()));
    assert_eq!(nodes.journal(1), [5, 7]);

    // The wait is over for good.
    nodes.wait_for_voters(3);
    nodes.change(
        1,
        [2, 3].map(|node| MemberChange::Remove { node: NodeId(node) }),
    );
    nodes.wait_for_voters(1);
    nodes.start(1, 7);
    assert_eq!(nodes.write(1, 8), Ok(()));
}

#[test]
fn an_operator_a_shorter_list_or_solo_ends_the_wait_for_good() {
    let lift = |nodes: &mut Nodes| nodes.change(1, [MemberChange::AwaitVoters { voters: 0 }]);
    let shorten = |nodes: &mut Nodes| nodes.start(1, 1);
    let solo = |nodes: &mut Nodes| nodes.solo(1);
    for end in [lift, shorten, solo] {
        let mut nodes = Nodes::default();
        nodes.import(1);
        nodes.start(1, 3);
        nodes.run_seconds(2);
        end(&mut nodes);
        nodes.run_seconds(2);
        assert_eq!(nodes.write(1, 6), Ok(()));
        nodes.start(1, 3);
        nodes.wait_for_voters(1);
        assert_eq!(nodes.write(1, 7), Ok(()));
    }
}

#[test]
fn a_longer_list_makes_no_write_wait() {
    let mut nodes = Nodes::default();
    nodes.import(1);
    nodes.start(1, 1);
    nodes.run_seconds(2);
    nodes.start(1, 3);
    nodes.wait_for_voters(1);
    assert_eq!(nodes.write(1, 6), Ok(()));
}

/// Regression: one backup that was restored on each node gave three clusters that took writes.
#[test]
fn clusters_without_a_majority_of_their_common_list_take_no_writes() {
    let mut nodes = Nodes::default();
    for node in [1, 2] {
        nodes.start_empty(node, 3);
        nodes.init(node);
    }
    nodes.import(3);
    nodes.start(3, 3);
    nodes.run_seconds(5);
    let other = |node| Err(Rejection::OtherCluster(NodeId(node)).into());
    assert_eq!(nodes.write(1, 6), other(2));
    assert_eq!(nodes.write(2, 6), other(1));
    nodes.change(3, [MemberChange::AwaitVoters { voters: 0 }]);
    assert_eq!(nodes.write(3, 6), other(1));
    assert_eq!(nodes.troubles(3), [HealthIssue::SplitOff(NodeId(1))]);

    // A restart opens no window.
    nodes.start(1, 3);
    nodes.poll_once(1);
    assert_eq!(
        nodes.troubles(1).pop(),
        Some(HealthIssue::SplitOff(NodeId(2)))
    );

    // With a majority, a cluster goes on beside the one that is left.
    nodes.start_empty(2, 3);
    nodes.stop(3);
    nodes.wait_for_voters(2);
    nodes.start(3, 3);
    nodes.run_seconds(5);
    assert_eq!(nodes.write(1, 6), Ok(()));
}

/// Regression: it became a second cluster, whose reads lacked all keys.
#[test]
fn a_wiped_node_refuses_init_before_its_first_round() {
    let (mut nodes, _, node) = three();
    nodes.start_empty(node, 3);
    nodes.poll_once(node);
    nodes.init(node);
    assert!(!has_cluster(&nodes, node));
}

#[test]
fn an_operator_allows_writes_while_a_new_voter_catches_up() {
    let mut nodes = Nodes::default();
    nodes.import(1);
    nodes.start(1, 3);
    nodes.run_seconds(2);
    nodes.start_empty(2, 3);
    run_until_added(&mut nodes, 1, 2);
    nodes.stop(2);
    nodes.change(1, [MemberChange::AwaitVoters { voters: 0 }]);
    assert_eq!(nodes.write(1, 6), Ok(()));
    nodes.start(2, 3);
    nodes.wait_for_voters(2);
}

#[test]
fn a_learner_that_the_voters_do_not_list_has_no_trouble() {
    let (mut nodes, leader, _) = three();
    nodes.start_empty(4, 4);
    let member = nodes.status(4).identity.member;
    let address = "db4".to_string();
    nodes.run_seconds(2);
    nodes.change(leader, [MemberChange::AddLearner { member, address }]);
    nodes.run_until("a ready learner", |nodes| nodes.troubles(4).is_empty());
}

/// Regression: the term of a restore was taken for that of `Solo`, once a node had joined.
#[test]
fn a_minority_with_joiners_takes_writes_beside_another_cluster_only_after_solo() {
    let mut nodes = Nodes::default();
    nodes.import(1);
    nodes.start(1, 5);
    nodes.start_empty(2, 5);
    nodes.wait_for_voters(2);
    nodes.change(1, [MemberChange::AwaitVoters { voters: 0 }]);
    nodes.import(3);
    nodes.start(3, 5);
    nodes.run_seconds(5);
    let refusal = Rejection::OtherCluster(NodeId(3));
    assert_eq!(nodes.write(2, 6), Err(refusal.into()));

    nodes.solo(1);
    nodes.stop(3);
    nodes.start_empty(2, 5);
    nodes.wait_for_voters(2);
    nodes.start(3, 5);
    nodes.run_seconds(5);
    assert_eq!(nodes.write(2, 6), Ok(()));
}
