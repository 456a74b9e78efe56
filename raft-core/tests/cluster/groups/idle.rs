//! Idle groups are silent, and wake for every reason that needs it.

use raft_core::groups::{GroupsInput, GroupsOutput, Packet};
use raft_core::record::{Occasion, Recording};
use raft_core::replica::{Filter, Position, RequestError, WatchRefusal};
use raft_core::wal::LaneEvent;
use raft_core::{Index, Input, MemberChange, MembershipChange, NodeId, Rejection, Span, Time};

use super::scenarios;
use super::world::World;

const ALL: &[u64] = &[1, 2, 3];

fn idle() -> World {
    World::new(3).with_groups(1, ALL)
}

#[test]
fn idle_groups_keep_their_leaders_and_get_no_turns() {
    for hosts in [&[1][..], &[1, 2], ALL] {
        let mut world = World::new(3).with_groups(2, hosts);
        let (turns, term) = (world.turns.len(), world.status(1, 1).term);
        assert!((0..6).all(|_| world.is_silent()));
        assert_eq!(world.turns.len(), turns);
        assert_eq!((world.leaders(1), world.status(1, 1).term), (vec![1], term));
    }
}

#[test]
fn any_replica_of_an_idle_group_answers_without_waiting_for_a_timer() {
    let mut world = idle();
    for (count, host) in [(1, 1), (2, 2), (3, 3)] {
        let begun = world.now;
        assert_eq!(world.write(host, 1, host), Ok(count));
        assert!(world.now - begun < Span::from_millis(10));
        world.settle();
        assert!(ALL.iter().all(|host| world.values(*host, 1).len() == count));
        let begun = world.now;
        assert_eq!(world.read(host, 1), Ok(count));
        assert!(world.now - begun < Span::from_millis(10));
        world.settle();
    }
}

#[test]
fn claims_answer_no_read() {
    let mut world = idle();
    world.lose(|work| work.packet().is_some_and(|packet| !packet.is_pulse()));
    let refused = Rejection::NotLeader { leader: None };
    assert_eq!(world.read(1, 1), Err(refused.into()));
    world.heal();
    world.settle();
    assert_eq!(world.read(1, 1), Ok(0));
}

#[test]
fn a_lost_append_is_repeated() {
    let mut world = idle();
    world.lose(|work| work.touches(3) && work.packet().is_some_and(|packet| !packet.is_pulse()));
    world.write(1, 1, 7).unwrap();
    world.run(1_000);
    world.heal();
    world.settle();
    assert_eq!(world.values(3, 1), [7]);
}

#[test]
fn a_report_about_a_working_peer_does_not_block_an_idle_group() {
    let reports = [
        |peer| Input::PeerUnreachable { peer },
        |peer| Input::PeerDown { peer },
    ];
    for (report, (host, other)) in reports
        .into_iter()
        .flat_map(|report| [(report, (2, 1)), (report, (1, 2))])
    {
        for pause in [0, 2_000] {
            let mut world = idle();
            let peer = world.status(other, 1).identity.member;
            world.tell(host, 1, report(peer));
            world.run(pause);
            let begun = world.now;
            assert_eq!((world.read(2, 1), world.write(2, 1, 7)), (Ok(0), Ok(1)));
            assert!(world.now - begun < Span::from_millis(500));
            world.settle();
            assert_eq!(world.leaders(1), [1]);
        }
    }
}

#[test]
fn groups_of_a_silent_host_spread_over_the_others_and_go_idle() {
    let mut world = World::new(3).with_groups(12, ALL);
    world.crash(1);
    assert!(world.run_until(1_000, |world| {
        (1..=12).all(|group| world.leaders(group).len() == 1)
    }));
    let on_second = (1..=12)
        .filter(|group| world.leaders(*group) == [2])
        .count();
    assert!((2..=10).contains(&on_second), "{on_second}");
    world.write(2, 1, 7).unwrap();
    world.settle();
    world.restart(1);
    world.settle();
    assert_eq!(world.values(1, 1), [7]);
}

#[test]
fn a_report_of_a_failed_host_speeds_up_the_election() {
    let failover = |is_reported| {
        let mut world = idle();
        world.crash(1);
        for host in [2, 3].into_iter().filter(|_| is_reported) {
            world.handle(host, GroupsInput::HostDown(NodeId(1)));
        }
        assert!(world.run_until(1_000, |world| world.leaders(1).len() == 1));
        world.now
    };
    assert!(failover(true) + Span::from_millis(150) < failover(false));
}

#[test]
fn a_false_report_of_a_failed_host_changes_no_leader() {
    let mut world = idle();
    world.handle(2, GroupsInput::HostDown(NodeId(1)));
    world.handle(2, GroupsInput::HostDown(NodeId(9)));
    assert_eq!(world.linked(2), [3]);
    world.settle();
    assert_eq!((world.leaders(1), world.linked(2)), (vec![1], vec![1, 3]));
}

#[test]
fn an_idle_leader_without_a_majority_steps_down() {
    let mut world = idle();
    world.lose(|work| work.touches(1));
    world.run(1_000);
    assert!(matches!(world.leaders(1)[..], [2 | 3]));
}

#[test]
fn an_idle_follower_takes_over_on_request() {
    let mut world = idle();
    let to = Some(NodeId(3));
    world.order(2, 1, |request| Input::TransferLeadership { request, to });
    world.settle();
    assert_eq!(world.leaders(1), [3]);
    world.order(3, 1, |request| Input::StepDown { request });
    world.settle();
    assert!(matches!(world.leaders(1)[..], [1 | 2]));
}

#[test]
fn an_idle_leader_ends_a_transfer_that_does_not_complete() {
    scenarios::transfer_that_never_completes().unwrap();
}

#[test]
fn a_follower_on_a_dead_host_gets_no_heartbeats() {
    scenarios::follower_on_a_dead_host().unwrap();
}

#[test]
fn a_learner_goes_idle_and_follows_the_next_leader() {
    let mut world = World::new(4).with_groups(1, &[1, 2, 3, 4]);
    let change = MembershipChange::new([MemberChange::Demote { node: NodeId(4) }]);
    world.order(1, 1, |request| Input::ChangeMembership { request, change });
    world.settle();
    world.crash(1);
    world.settle();
    assert_eq!(world.write(4, 1, 7), Ok(1));
}

#[test]
fn the_voter_with_the_highest_priority_gets_an_idle_group_back() {
    let mut world = World::with(3, |host, program| {
        program.replica.priority = [1, 2][usize::from(host == 3)]
    });
    world = world.with_groups(1, ALL);
    assert_eq!(world.leaders(1), [3]);
    world.crash(3);
    world.settle();
    world.restart(3);
    world.settle();
    assert_eq!(world.leaders(1), [3]);
}

#[test]
fn a_group_with_leases_keeps_its_heartbeats() {
    let mut world = World::with(3, |_, program| {
        program.replica.lease_promise = Span::from_millis(200)
    });
    world.create(1, 1, ALL).unwrap();
    world.run(2_000);
    assert!(!world.is_silent());
    let leader = world.replica(world.leaders(1)[0], 1);
    assert!(leader.leads_until().is_some_and(|until| until > world.now));
}

#[test]
fn subscribers_are_cut_off_only_when_the_link_is_lost() {
    let events = |world: &World, host| {
        let replica = world.replica(host, 1);
        let after = Position::after(replica.identity(), replica.status().last_applied);
        replica.events(world.now, after, &Filter::ALL).map(drop)
    };
    for host in [1, 2] {
        let mut world = idle();
        world.write(1, 1, 7).unwrap();
        world.run(5_000);
        assert_eq!(events(&world, host), Ok(()));
        world.lose(move |work| work.touches(host));
        world.run(1_500);
        assert_eq!(events(&world, host), Err(WatchRefusal::CutOff));
        world.heal();
        world.settle();
        assert_eq!(events(&world, host), Ok(()));
    }
}

/// A group with heartbeats gives its subscribers four election timeouts, which is more than an election takes.
#[test]
fn a_failover_of_an_idle_group_cuts_off_no_subscriber() {
    let mut world = idle();
    world.run(5_000);
    world.crash(1);
    let is_cut_off = |world: &World| world.replica(2, 1).current_until() <= world.now;
    assert!(!world.run_until(2_000, is_cut_off));
}

#[test]
fn the_leader_learns_of_a_full_disk_at_an_idle_follower() {
    let mut world = idle();
    let full =
        |world: &World| Vec::from_iter(world.status(1, 1).full_disks().map(|disk| disk.node.0));
    world.tell(2, 1, Input::StorageFull);
    world.tell(3, 1, Input::StorageFull);
    world.run(500);
    assert_eq!(full(&world), [2, 3]);
    let refused = RequestError::Rejected(Rejection::StorageFull);
    assert_eq!(world.write(1, 1, 7), Err(refused));
    world.tell(2, 1, Input::StorageAvailable);
    world.tell(3, 1, Input::StorageAvailable);
    world.settle();
    assert_eq!((full(&world), world.write(1, 1, 7)), (vec![], Ok(1)));
}

#[test]
fn an_idle_leader_with_a_full_or_stalled_disk_hands_over() {
    let mut world = idle();
    world.tell(1, 1, Input::StorageFull);
    world.run(3_000);
    assert!(matches!(world.leaders(1)[..], [2 | 3]));

    let mut world = idle();
    world.hold(|work| work.host == 1 && work.writes().is_some());
    assert!(world.is_silent());
    world.propose(1, 1, 7);
    world.run(3_000);
    assert!(matches!(world.leaders(1)[..], [2 | 3]));
    assert_eq!(world.values(2, 1), [7]);
}

#[test]
fn recordings_of_hosted_replicas_replay_exactly() {
    let mut world = World::with(4, |_, program| {
        (
            program.records,
            program.host.campaigns_max,
            program.host.undurable_bytes_max,
        ) = (true, 1, 1);
    });
    world = world.with_groups(4, ALL);
    for value in 0..3 {
        world.propose(1, 1, value);
    }
    world.settle();
    world.attach(2, 1, 4).unwrap();
    world.lose(|work| work.touches(1));
    world.run(1_500);
    world.heal();
    world.settle();
    for (host, group) in [(1, 1), (2, 1), (3, 1), (4, 1), (2, 2), (3, 3), (2, 4)] {
        let replica = world.replica(host, group);
        let occasion = Occasion::new("a test", world.now, 0);
        let (_, parts) = replica.recording(&occasion, Time(0)).unwrap();
        let recording = Recording::read(&parts.concat().into()).unwrap();
        let mut replay = recording.replay();
        assert!(replay.all(|step| step.is_same), "host {host}");
        let (found, expected) = (replay.node().status(), replica.status());
        assert!(found.last == expected.last && found.last.index > Index(1));
        assert_eq!(replay.node().next_deadline(), replica.next_deadline());
    }
}

#[test]
fn a_slow_call_after_an_idle_time_cuts_off_no_subscriber() {
    let mut world = World::with(3, |_, program| program.defers_calls = true).with_groups(1, ALL);
    world.run(5_000);
    world.hold(|work| work.host == 2 && matches!(work.output, GroupsOutput::Task(..)));
    world.propose(1, 1, 7);
    let is_cut_off = |world: &World| world.replica(2, 1).current_until() <= world.now;
    assert!(!world.run_until(900, is_cut_off));
    assert!(world.run_until(500, is_cut_off));
}

/// Pulses go ahead of queued packets, so they can arrive while nothing else does.
#[test]
fn a_leader_of_which_only_pulses_arrive_is_replaced() {
    let mut world = idle();
    world.lose(|work| work.host == 1 && work.packet().is_some_and(|packet| !packet.is_pulse()));
    world.propose(1, 1, 7);
    world.run(30_000);
    assert!(matches!(world.leaders(1)[..], [2 | 3]));
}

/// The other members commit, and this one hears only pulses of them.
#[test]
fn subscribers_of_a_follower_that_gets_only_pulses_are_cut_off() {
    let mut world = idle();
    world.lose(|work| work.touches(3) && work.packet().is_some_and(|packet| !packet.is_pulse()));
    world.write(1, 1, 7).unwrap();
    world.run(30_000);
    assert!(world.replica(3, 1).current_until() <= world.now);
}

/// Regression: the group was silent before the follower could notice, so its leader handed over to it.
#[test]
fn a_follower_whose_state_machine_hangs_at_the_last_entry_is_no_successor() {
    for (hung, other) in [(2, 3), (3, 2)] {
        let mut world =
            World::with(3, |_, program| program.defers_calls = true).with_groups(1, ALL);
        world.hold(move |work| work.host == hung && matches!(work.output, GroupsOutput::Task(..)));
        world.write(1, 1, 7).unwrap();
        world.run(3_000);
        world.tell(1, 1, Input::StorageFull);
        world.run(3_000);
        assert_eq!(world.leaders(1), [other]);
        world.tell(1, 1, Input::StorageAvailable);
        world.release();
        world.settle();
    }
}

/// Each offer would cause another report of the transport, and each report another offer.
#[test]
fn an_idle_leader_offers_no_snapshot_behind_a_link_that_is_down() {
    let mut world = idle();
    let leader = world.leaders(1)[0];
    let lost = leader % 3 + 1;
    let peer = world.status(lost, 1).identity.member;
    world.crash(lost);
    assert_eq!(world.write(leader, 1, 7), Ok(1));
    world.run(5_000);
    world.request(leader, 1, |replica, at, request| {
        replica.complete(at, LaneEvent::RunningOut);
        replica.snapshot(at, request);
    });
    world.settle();
    let is_offer = |packet: &&Packet| format!("{packet:?}").contains("InstallSnapshot");
    let offers = |world: &World| world.sent.iter().filter(is_offer).count();
    let before = offers(&world);
    world.tell(leader, 1, Input::PeerUnreachable { peer });
    world.run(1_000);
    assert_eq!(offers(&world), before);

    world.restart(lost);
    world.settle();
    assert!(offers(&world) > before);
    assert_eq!(world.values(lost, 1), [7]);
}
