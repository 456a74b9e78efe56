//! One id, two groups: a creation asks the other hosts first, and twins that arise all the same are found.

use raft_core::groups::{GroupsError, GroupsInput, ReplicaId};
use raft_core::{ClusterId, GroupId, Identity, Member, NodeId, RequestId, Span, StorageId};

use super::host::Store;
use super::procedures::{replace, set_hosts};
use super::world::{Fate, World, nodes};

/// Returns hosts whose creations go on without those that are silent.
fn skipping_silent_hosts(count: u64) -> World {
    World::with(count, |_, program| {
        program.host.requires_all_answers = false
    })
}

/// Returns four hosts. Group 1 was created on hosts 1 and 2, has a value, and has moved to hosts 3 and 4.
fn with_a_moved_group() -> World {
    move_a_group(World::new(4))
}

fn move_a_group(world: World) -> World {
    let mut world = world.with_groups(1, &[1, 2]);
    world.write(1, 1, 7).unwrap();
    for (old, new) in [(1, 3), (2, 4)] {
        world.attach(old, 1, new).unwrap();
        world.settle();
        world.detach(new, 1, old).unwrap();
        world.settle();
        world.delete(old, 1, false).unwrap();
    }
    world
}

fn exists_on(world: &World, host: u64) -> Result<(), GroupsError> {
    let found = world.status(host, 1).identity.cluster;
    let host = NodeId(host);
    Err(GroupsError::OtherCluster { host, found })
}

/// Returns a store that a host makes from a backup.
fn restored_on(host: u64, group: u64) -> Identity {
    Identity {
        group: GroupId(group),
        cluster: ClusterId(host.into()),
        member: Member {
            node: NodeId(host),
            store: StorageId(host.into()),
        },
    }
}

fn begin_reserve(world: &mut World, host: u64, group: u64) -> RequestId {
    let identity = restored_on(host, group);
    world.ask(host, |request| GroupsInput::Reserve { request, identity })
}

/// Reserves an id, and gives it up again.
fn check_unused(world: &mut World, host: u64, group: u64) -> Result<(), GroupsError> {
    let request = begin_reserve(world, host, group);
    let result = world.result(request);
    world.handle(host, GroupsInput::StoreRefused(restored_on(host, group)));
    result
}

fn twins(world: &World, group: u64) -> Vec<Option<u64>> {
    let twin = |host: &u64| Some(world.groups(*host).twin(GroupId(group))?.0);
    world.hosts.keys().map(twin).collect()
}

/// Regression: it made a second, empty group, from which clients read.
#[test]
fn a_creation_that_is_repeated_after_all_replicas_have_moved_fails_and_leaves_nothing() {
    for restarts in [false, true] {
        let mut world = with_a_moved_group();
        if restarts {
            world.restart(1);
        }
        assert_eq!(world.create(1, 1, &[1, 2]), exists_on(&world, 3));
        world.settle();
        assert!(
            [1, 2]
                .iter()
                .all(|host| world.hosts[host].stores.is_empty())
        );
    }
}

#[test]
fn a_host_that_creates_a_group_elsewhere_looks_at_its_own_replicas() {
    let mut world = World::new(2).with_groups(1, &[1]);
    assert_eq!(world.create(1, 1, &[2]), exists_on(&world, 1));
}

#[test]
fn a_creation_can_be_repeated_while_the_group_has_only_gained_hosts() {
    let mut world = World::new(3).with_groups(1, &[1, 2]);
    world.attach(1, 1, 3).unwrap();
    assert_eq!(world.create(3, 1, &[1, 2]), Ok(()));
}

#[test]
fn lost_questions_are_repeated() {
    let mut world = with_a_moved_group();
    world.lose(|work| work.host > 2 && work.packet().is_some_and(|packet| !packet.is_pulse()));
    let request = world.begin_create(1, 1, &[1, 2]);
    world.run(1_000);
    world.heal();
    assert_eq!(world.result(request), exists_on(&world, 3));
}

fn move_from_first_to_second(world: &mut World) {
    world.attach(1, 1, 2).unwrap();
    world.detach(1, 1, 1).unwrap();
    world.run(20);
    world.delete(1, 1, false).unwrap();
}

/// Regression: the new host answered before the group arrived, and the old one after it had left.
#[test]
fn a_group_that_moves_between_the_answers_is_found() {
    let mut world = World::new(3).with_groups(1, &[1]);
    world.hold(|work| work.host == 3 && work.touches(1));
    let request = world.begin_create(3, 1, &[1]);
    world.run(10);
    move_from_first_to_second(&mut world);
    assert!(!world.done.contains_key(&request));
    world.release();
    assert_eq!(world.result(request), exists_on(&world, 2));
    assert!(world.hosts[&1].stores.is_empty());
}

/// Regression: the survey left out the only host of the group, which was empty when it returned. It got a twin.
#[test]
fn a_group_that_moves_from_a_host_that_was_left_out_is_found() {
    let mut world = skipping_silent_hosts(3).with_groups(1, &[1]);
    world.hold(|work| work.touches(1) && work.touches(3));
    world.run(3_000);
    let request = world.begin_create(3, 1, &[1]);
    world.run(10);
    move_from_first_to_second(&mut world);
    world.release();
    assert_eq!(world.result(request), exists_on(&world, 2));
}

#[test]
fn an_answer_of_the_first_round_does_not_count_for_the_second() {
    let mut world = World::new(3).with_groups(1, &[1]);
    world.hold(|work| {
        let text = format!("{:?}", work.packet());
        (work.host == 3 && work.touches(1) && text.contains("AskClusters"))
            || (work.host == 2 && work.touches(3) && text.contains("OtherClusters"))
    });
    let request = world.begin_create(3, 1, &[1]);
    // The question is repeated after a link timeout, so host 2 answers twice.
    world.run(300);
    move_from_first_to_second(&mut world);
    world.set_rule(|work| {
        let is_far = work.touches(2) && work.touches(3);
        Fate::After(vec![if is_far { 20 } else { 1 }])
    });
    for sender in [3, 2] {
        let held = Vec::from_iter(world.held.extract_if(.., |work| work.host == sender));
        held.into_iter().for_each(|work| world.perform(work));
        world.run(5);
    }
    assert_eq!(world.result(request), exists_on(&world, 2));
}

#[test]
fn a_host_that_returns_during_the_second_round_is_asked() {
    let mut world = move_a_group(skipping_silent_hosts(4));
    [3, 4].into_iter().for_each(|host| world.crash(host));
    world.run(3_000);
    let request = world.begin_create(1, 1, &[1, 2]);
    world.run(1);
    // Host 2 has answered once, and then stalls.
    world.hold(|work| work.host == 1 && work.touches(2) && !work.packet().unwrap().is_pulse());
    world.run(10);
    world.restart(3);
    world.run(1_500);
    world.release();
    assert_eq!(world.result(request), exists_on(&world, 3));
}

#[test]
fn hosts_that_return_while_a_creation_waits_are_asked() {
    let mut world = move_a_group(skipping_silent_hosts(4));
    [2, 3, 4].into_iter().for_each(|host| world.crash(host));
    world.run(1_000);
    let request = world.begin_create(1, 1, &[1, 2]);
    world.run(5_000);
    world.restart(3);
    world.run(1_000);
    world.restart(2);
    assert_eq!(world.result(request), exists_on(&world, 3));
}

#[test]
fn the_id_of_a_group_is_unused_once_no_host_has_it() {
    let mut world = with_a_moved_group();
    assert_eq!(check_unused(&mut world, 1, 2), Ok(()));
    for host in [3, 4] {
        assert_eq!(check_unused(&mut world, 1, 1), exists_on(&world, host));
        world.delete(host, 1, true).unwrap();
    }
    assert_eq!(check_unused(&mut world, 1, 1), Ok(()));
}

/// Regression: a program created a tenant's group if it was missing. While the group's only host
/// restarted, that made a second one, and both took writes.
#[test]
fn a_creation_fails_while_a_host_is_silent_until_that_is_forgotten() {
    let mut world = World::new(3).with_groups(1, &[3]);
    world.crash(3);
    world.run(5_000);
    let unanswered = GroupsError::NotSurveyed(NodeId(3));
    assert_eq!(world.create(1, 1, &[1]), Err(unanswered));
    assert_eq!(check_unused(&mut world, 2, 1), Err(unanswered));
    assert_eq!(world.hosts_with(1), [3]);
    assert!(unanswered.to_string().contains("`raft-hosts set-hosts`"));

    world.groups_mut(1).set_hosts(&nodes(&[1, 2]));
    assert_eq!(world.create(1, 1, &[1]), Ok(()));
}

#[test]
fn a_silent_host_prevents_no_move_replacement_or_repeated_creation() {
    let mut world = World::new(5).with_groups(2, &[1, 2, 3]);
    world.create(1, 3, &[1, 2]).unwrap();
    world.crash(3);
    world.run(5_000);
    assert_eq!(world.create(4, 3, &[1, 2]), Ok(()));
    assert_eq!(world.attach(1, 3, 4), Ok(()));

    let moved = world.call(1, set_hosts(1, &[1, 2, 5])).unwrap();
    assert_eq!((moved.finished, world.voters(1, 1)), (1, vec![1, 2, 5]));
    world.complete(1, replace(3, 4));
    assert_eq!(world.voters(1, 2), [1, 2, 4]);
}

#[test]
fn a_host_that_gives_no_answer_blocks_a_creation_only_if_all_answers_are_required() {
    let dies: fn(&mut World) = |world| world.crash(3);
    let sends_only_pulses: fn(&mut World) = |world| {
        world.lose(|work| work.host == 3 && work.packet().is_some_and(|packet| !packet.is_pulse()))
    };
    for (fault, millis_max) in [(dies, 20), (sends_only_pulses, 2_300)] {
        let mut world = World::with(3, |host, program| {
            program.host.requires_all_answers = host == 2
        });
        fault(&mut world);
        world.run(5_000);
        let end = world.now + Span::from_millis(millis_max);
        assert_eq!(world.create(1, 1, &[1, 2]), Ok(()));
        assert!(world.now < end);
        let unanswered = Err(GroupsError::NotSurveyed(NodeId(3)));
        assert_eq!(world.create(2, 2, &[1, 2]), unanswered);
        assert_eq!(check_unused(&mut world, 2, 2), unanswered);
        assert_eq!(world.groups(1).status().replicas, 1);
    }
}

#[test]
fn twins_are_known_from_when_their_hosts_are_linked_until_one_is_deleted() {
    // The twins are beyond the first question.
    const GROUPS: u64 = 1_001;
    let mut world = World::with(2, |_, program| {
        program.replica.check_invariants = false;
        program.host.requires_all_answers = false;
    });
    world.lose(|work| work.touches(2));
    world.run(3_000);
    for group in 1..GROUPS {
        world.begin_create(1, group, &[1]);
    }
    for host in [1, 2] {
        world.create(host, GROUPS, &[host]).unwrap();
    }
    world.settle();
    assert_eq!(twins(&world, GROUPS), [None, None]);
    world.heal();
    world.run(500);
    assert_eq!(twins(&world, GROUPS), [Some(2), Some(1)]);
    assert_eq!(twins(&world, 1), [None, None]);

    world.crash(2);
    world.run(5_000);
    assert_eq!(world.groups(1).twin(GroupId(GROUPS)), Some(NodeId(2)));
    world.restart(2);
    world.run(500);
    assert_eq!(twins(&world, GROUPS), [Some(2), Some(1)]);

    world.delete(2, GROUPS, true).unwrap();
    world.settle();
    assert_eq!(twins(&world, GROUPS), [None, None]);
}

/// Regression: both surveys found the id free, and each creation made a group of its own.
#[test]
fn of_two_simultaneous_creations_on_different_hosts_exactly_one_succeeds() {
    for callers in [[1, 2], [2, 1], [1, 1]] {
        for (delay, slow_host) in (0..14).flat_map(|delay| (1..=4).map(move |host| (delay, host))) {
            let mut world = World::new(4);
            world.run(200);
            world.set_rule(move |work| {
                Fate::After(vec![if work.host == slow_host { 5 } else { 1 }])
            });
            let first = world.begin_create(callers[0], 1, &[3]);
            world.run(delay);
            let second = world.begin_create(callers[1], 1, &[4]);
            let results = [first, second].map(|request| world.result(request));
            let successes = results.iter().filter(|result| result.is_ok()).count();
            assert_eq!(successes, 1, "{callers:?}, {delay} ms: {results:?}");
        }
    }
}

/// Regression: while a large backup was copied, a creation found its id free, and made a twin.
#[test]
fn a_reserved_id_is_used_until_its_store_is_refused() {
    let mut world = World::new(3);
    let request = begin_reserve(&mut world, 2, 1);
    assert_eq!(world.result(request), Ok(()));
    world.run(60_000);
    let (host, found) = (NodeId(2), restored_on(2, 1).cluster);
    let taken = Err(GroupsError::OtherCluster { host, found });
    for caller in 1..=3 {
        assert_eq!(world.create(caller, 1, &[3]), taken);
    }
    assert_eq!(check_unused(&mut world, 1, 1), taken);

    world.handle(2, GroupsInput::StoreRefused(restored_on(2, 1)));
    assert_eq!(world.create(1, 1, &[3]), Ok(()));
}

/// Regression: after a restore had failed on a full host, no host could use its id any more.
#[test]
fn a_reserved_id_is_free_once_its_store_is_deleted() {
    let mut world = World::with(2, |_, program| program.host.replicas_max = 1);
    let request = begin_reserve(&mut world, 1, 1);
    assert_eq!(world.result(request), Ok(()));
    world.create(1, 2, &[1]).unwrap();

    let identity = restored_on(1, 1);
    let now = world.now;
    let replica = Store::restored(identity).open(now, &world.host(1).program);
    let id = ReplicaId {
        group: identity.group,
        store: identity.member.store,
        boot: replica.status().boot,
    };
    let inserted = world.groups_mut(1).insert(now, replica);
    assert_eq!(inserted, Err(GroupsError::Full(NodeId(1))));
    world.handle(1, GroupsInput::StoreDeleted(id));
    assert_eq!(world.create(2, 1, &[2]), Ok(()));
}

#[test]
fn of_a_reservation_and_a_simultaneous_rival_exactly_one_succeeds() {
    let rivals: [fn(&mut World, u64) -> RequestId; 2] = [
        |world, host| world.begin_create(host, 1, &[3]),
        |world, host| begin_reserve(world, host, 1),
    ];
    for (callers, rival) in [[1, 2], [2, 1]]
        .into_iter()
        .flat_map(|callers| rivals.map(|rival| (callers, rival)))
    {
        for (delay, slow_host) in (0..14).flat_map(|delay| (1..=3).map(move |host| (delay, host))) {
            let mut world = World::new(3);
            world.run(200);
            world.set_rule(move |work| {
                Fate::After(vec![if work.host == slow_host { 5 } else { 1 }])
            });
            let first = rival(&mut world, callers[0]);
            world.run(delay);
            let second = begin_reserve(&mut world, callers[1], 1);
            let results = [first, second].map(|request| world.result(request));
            let successes = results.iter().filter(|result| result.is_ok()).count();
            assert_eq!(successes, 1, "{callers:?}, {delay} ms: {results:?}");
        }
    }
}

#[test]
fn simultaneous_creations_on_the_same_hosts_all_succeed() {
    let mut world = World::new(3);
    let requests = [3, 2, 1, 1].map(|host| world.begin_create(host, 1, &[2, 3]));
    assert_eq!(requests.map(|request| world.result(request)), [Ok(()); 4]);
}

/// Regression: each question restarted the surveys of a higher host, whose new questions did the
/// same at the next one. While one host was down, a few creations flooded all links.
#[test]
fn rivals_that_wait_for_a_host_ask_once_in_a_link_timeout() {
    let mut world = World::new(5);
    world.settle();
    world.crash(5);
    let before = world.count_sent(4, 1, "AskClusters");
    let callers = [1, 2, 3, 4].repeat(3).into_iter();
    let requests = Vec::from_iter(callers.map(|host| world.begin_create(host, 1, &[2, 3])));
    world.run(2_000);
    // Host 4 has three calls, and eight link timeouts have passed.
    let asked = world.count_sent(4, 1, "AskClusters") - before;
    assert!(asked <= 3 * (1 + 8), "{asked}");

    world.restart(5);
    for request in requests {
        assert_eq!(world.result(request), Ok(()));
    }
}

#[test]
fn twins_of_simultaneous_creations_are_found_on_both_hosts() {
    let mut world = skipping_silent_hosts(2);
    world.settle();
    world.hold(|work| work.host == 2 && work.packet().is_none());
    let requests = [1, 2].map(|host| world.begin_create(host, 1, &[host]));
    // Host 1 has its group, and has asked about it, before host 2 has a store.
    world.run(200);
    world.release();
    assert_eq!(requests.map(|request| world.result(request)), [Ok(()); 2]);
    world.run(200);
    assert_eq!(twins(&world, 1), [Some(2), Some(1)]);
}

#[test]
fn a_new_link_finds_the_twins_of_more_groups_than_fit_in_one_question() {
    let mut world = World::new(2);
    let groups = (0..2_100).chain([u64::MAX]).map(GroupId);
    for host in [1, 2] {
        let member = Member {
            node: NodeId(host),
            store: StorageId(host.into()),
        };
        let cluster = ClusterId(host.into());
        for group in groups.clone() {
            world.handle(
                host,
                GroupsInput::StoreWithoutReplica(Identity {
                    group,
                    cluster,
                    member,
                }),
            );
        }
    }
    world.run(900);
    for group in groups {
        assert_eq!(world.groups(1).twin(group), Some(NodeId(2)));
    }
}

#[test]
fn a_question_about_twins_is_repeated_once_in_each_link_timeout() {
    let mut world = World::new(2).with_groups(1, &[1]);
    world.lose(|work| work.is_kind("OtherClusters"));
    world.restart(1);
    world.run(500);
    world.sent.clear();
    world.run(1_000);
    assert_eq!(world.count_sent(1, 2, "AskClusters"), 4);
}

#[test]
fn a_host_that_answers_the_survey_but_creates_no_store_is_not_blamed_for_the_survey() {
    let mut world = World::with(2, |_, program| {
        program.host.call_timeout = Span::from_millis(1_000);
    });
    world.hold(|work| work.host == 2 && work.packet().is_none());
    assert_eq!(
        world.create(1, 1, &[1, 2]),
        Err(GroupsError::NoAnswer(NodeId(2)))
    );
}
