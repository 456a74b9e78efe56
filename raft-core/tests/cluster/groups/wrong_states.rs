//! A member whose state is wrong forgets that in a restart. Its state still reaches nobody, even if no reminder arrives.

use raft_core::replica::Replica;
use raft_core::{Body, ClusterId, Event, Index, Input, NodeId, Span, StorageId};

use super::world::{Work, World};
use crate::sizes::sized;

const ALL: &[u64] = &[1, 2, 3];

fn is_verdict(work: &Work) -> bool {
    matches!(
        work.body(),
        Some(Body::StateWrong { .. } | Body::StateHash { .. })
    )
}

/// Host 3 has restarted from a wrong snapshot, with a corrected program. It does not learn of its verdict.
fn with_a_restarted_wrong_member() -> World {
    let mut world = World::with(4, |host, program| {
        program.compare_interval = Span::from_millis(10_000);
        program.is_faulty = host == 3;
    });
    world = world.with_groups(1, ALL);
    assert_eq!(world.write(1, 1, 7), Ok(1));
    world.run(200);
    for &host in ALL {
        world.request(host, 1, Replica::snapshot);
    }
    assert!(world.run_until(30_000, |world| world.replica(3, 1).is_wrong()));
    world.run(100);
    world.host(3).program.is_faulty = false;
    world.lose(|work| is_verdict(work) && work.touches(3));
    world.restart(3);
    world
}

/// Regression: the leader named the wrong member as the source, and the new voter answered from its snapshot.
#[test]
fn it_fills_no_new_member() {
    let mut world = with_a_restarted_wrong_member();
    world.run(1_000);
    // Every offer that names the leader is lost for a while.
    world.lose(|work| match work.body() {
        Some(Body::InstallSnapshot { source, .. }) => source.node.0 != 3,
        _ => is_verdict(work),
    });
    let request = world.begin_attach(1, 1, 4);
    world.run(1_000);
    world.lose(is_verdict);
    assert_eq!(world.result(request), Ok(()));
    assert_eq!(world.read(4, 1), Ok(1));
}

#[test]
fn it_answers_neither_queries_nor_commands() {
    let mut world = with_a_restarted_wrong_member();
    world.run(1_000);
    assert!(!world.replica(3, 1).is_wrong());
    assert!(world.read(3, 1).is_err());
    assert!(world.write(3, 1, 8).is_err());
    assert_eq!(world.read(2, 1), Ok(1));
}

#[test]
fn it_leaves_an_election_to_the_others() {
    let mut world = with_a_restarted_wrong_member();
    world.run(1_000);
    world.crash(1);
    world.hold(|work| {
        is_verdict(work)
            || work.host == 2 && matches!(work.body(), Some(Body::RequestPreVote { .. }))
    });
    world.run(500);
    world.tell(3, 1, Input::Campaign);
    world.run(50);
    assert!(world.leaders(1).is_empty());
    // It may be the only one that can win.
    assert!(world.run_until(5_000, |world| world.leaders(1) == [3]));
}

#[test]
fn an_idle_group_repeats_a_lost_reminder() {
    let mut world = with_a_restarted_wrong_member();
    world.run(3_000);
    world.heal();
    assert!(world.run_until(300, |world| world.replica(3, 1).is_wrong()));
}

/// The leader has missed the comparison that found it right again.
#[test]
fn its_requests_end_an_outdated_verdict() {
    let mut world = World::with(3, |host, program| {
        program.compare_interval = Span::from_millis(600_000);
        program.is_faulty = host == 3;
    });
    world = world.with_groups(1, ALL);
    world.write(1, 1, 7).unwrap();
    assert!(world.run_until(700_000, |world| world.replica(3, 1).is_wrong()));
    world.run(100);
    world.host(3).program.is_faulty = false;
    world.lose(|work| work.host == 3 && matches!(work.body(), Some(Body::StateHash { .. })));
    world.restart(3);
    world.run(10_000);
    assert!(
        !world.replica(3, 1).is_wrong() && world.replica(1, 1).diagnostics().divergence.is_some()
    );
    world.heal();
    assert_eq!(world.read(3, 1), Ok(1));
}

/// Nobody remembers the verdict, and the next regular comparison is far away.
#[test]
fn it_is_found_again_at_once_after_a_restart_of_all_members() {
    for delay in [0, 3_000] {
        let mut world = with_a_restarted_wrong_member();
        world.heal();
        for &host in ALL {
            world.crash(host);
            world.host(host).program.compare_interval = Span::from_millis(600_000);
        }
        world.restart(1);
        world.restart(2);
        world.run(delay);
        world.restart(3);
        assert!(world.run_until(2_000, |world| world.replica(3, 1).is_wrong()));
        assert_eq!(world.read(1, 1), Ok(1));
    }
}

/// The leader knew the verdict, and chose the wrong member as its successor. That answered 2 instead of 1.
#[test]
fn it_is_not_chosen_as_a_successor() {
    for to in [None, Some(NodeId(3))] {
        let mut world = with_a_restarted_wrong_member();
        world.run(1_000);
        // Host 2 would win a tie.
        world.host(2).program.replica.priority = 0;
        world.restart(2);
        world.run(1_000);
        assert!(world.leaders(1) == [1] && world.replica(1, 1).diagnostics().divergence.is_some());
        world.request(1, 1, |replica, at, request| {
            let input = Input::TransferLeadership { request, to };
            replica.handle(Event { at, input });
        });
        let leads = world.run_until(1_000, |world| world.leaders(1).contains(&3));
        assert!(!leads, "to {to:?}");
    }
}

/// Every member knew the verdict before the restart. The wrong one answered 2 instead of 1.
#[test]
fn with_its_stored_verdict_it_answers_no_query_after_a_restart_of_all_members() {
    let mut world = with_a_restarted_wrong_member();
    // No verdict is lost, but hashes take a while, as those of a large state do.
    world.hold(|work| matches!(work.body(), Some(Body::StateHash { .. })));
    ALL.iter().for_each(|host| world.crash(*host));
    world.host(3).program.recalls_verdicts = true;
    ALL.iter().for_each(|host| world.restart(*host));
    assert!(world.run_until(5_000, |world| !world.leaders(1).is_empty()));
    world.run(100);
    assert_ne!(world.read(3, 1), Ok(2));
}

/// No comparison can end the leader's verdict, so it ignored the requests for good. The member reported no cause.
#[test]
fn a_member_that_compares_no_more_either_serves_or_knows_its_verdict() {
    let mut world = World::with(3, |host, program| {
        program.compare_interval = Span::from_millis(10_000);
        program.is_faulty = host == 3;
    });
    world = world.with_groups(1, ALL);
    world.write(1, 1, 7).unwrap();
    assert!(world.run_until(30_000, |world| world.replica(3, 1).is_wrong()));
    world.host(3).program.is_faulty = false;
    world.host(3).program.compare_interval = Span(0);
    world.restart(3);
    world.run(60_000);
    assert_eq!(world.values(3, 1), [7]);
    let read = world.read(3, 1);
    assert!(read == Ok(1) || world.replica(3, 1).is_wrong(), "{read:?}");
}

#[test]
fn a_stored_verdict_ends_when_the_state_is_right_again() {
    let mut world = World::with(3, |_, program| {
        program.compare_interval = Span::from_millis(600_000)
    });
    world = world.with_groups(1, ALL);
    world.write(1, 1, 7).unwrap();
    world.run(10_000);
    world.host(3).store_verdict(1, Index(1));
    world.host(3).program.recalls_verdicts = true;
    world.restart(3);
    assert!(world.replica(3, 1).is_wrong());
    assert!(world.run_until(2_000, |world| !world.replica(3, 1).is_wrong()));
    assert_eq!(world.read(3, 1), Ok(1));
}

/// `Solo` is refused while the snapshot is read, as it is after each start.
#[test]
fn a_refused_solo_keeps_a_stored_verdict() {
    let mut world = with_a_restarted_wrong_member();
    ALL.iter().for_each(|host| world.crash(*host));
    world.host(3).program.recalls_verdicts = true;
    world.restart(3);
    let request = world.request(3, 1, |replica, at, request| {
        let input = Input::Solo {
            request,
            expect: replica.identity().cluster,
            cluster: ClusterId(77),
            store: StorageId(78),
            term_min: raft_core::Term(0),
        };
        replica.handle(Event { at, input });
    });
    let reply = world.reply(request);
    world.run(1_000);
    assert_eq!(world.voters(3, 1), ALL, "{reply:?}");
    let values = world.values(3, 1);
    assert!(world.replica(3, 1).is_wrong(), "{reply:?}, {values:?}");
}

/// The guide's way to set a verdict aside: one member at a time, and the wrong one last.
#[test]
fn a_restart_of_all_members_without_comparisons_ends_a_verdict() {
    for order in [[1, 2, 3], [2, 1, 3]] {
        let mut world = with_a_restarted_wrong_member();
        world.heal();
        for host in order {
            world.host(host).program.compare_interval = Span(0);
            world.restart(host);
            world.run(3_000);
        }
        world.run(sized(60_000, 600_000));
        assert!(!world.replica(3, 1).is_wrong(), "in the order {order:?}");
    }
}
