//! Full disks are no dead end: an intact log keeps its node running, and some node answers queries.

use raft_core::{DiskHealth, Input, MemberChange, MembershipChange, NodeId, Options, RoleKind};

use super::world::{World, member, server_of};

/// Returns whether some server answers a query within a minute.
fn answers(world: &mut World) -> bool {
    (0..120).any(|_| {
        let servers = 0..world.servers.len();
        let ask = |server| world.ask(server, |replica, at, id| replica.query(at, id, ()));
        let reads = Vec::from_iter(servers.map(ask));
        world.run(500);
        reads.iter().any(|read| world.reply(*read).is_some())
    })
}

/// Regression: it read an entry that the next leader had replaced, and halted with a damaged log.
#[test]
fn a_former_leader_with_an_uncommitted_entry_runs_on_a_full_disk() {
    let options = Options {
        apply_bytes_max: 20_000,
        ..Options::default()
    };
    let mut world = World::with(3, options, 64 << 10, 300_000);
    world.wal.tail_bytes_max = 0;
    for _ in 0..3 {
        world.write(0, 15_000);
    }
    world.run(100);
    world.lose(|envelope| server_of(envelope.from.member) == 0);
    world.write(0, 100);
    world.run(10);
    world.kill(0);
    world.lose(|_| false);
    world.run(2_000);
    for _ in 0..40 {
        world.write(world.leader(), 10_000);
    }
    world.run(100);

    world.fill(0);
    // The state machine is busy for a moment, as after any start with a long log.
    world.defers_calls = true;
    world.pauses_tasks = true;
    world.start(0);
    world.run(1_000);
    world.pauses_tasks = false;
    world.run(1_000);
    assert_eq!(world.replica(0).status().disk, DiskHealth::Full);
    assert_eq!(world.replica(0).unchecked_machine().count, 43);
}

/// Regression: its entry kept the commands before it, so no later leader committed an entry.
#[test]
fn queries_go_on_after_a_change_of_members_without_space() {
    let mut world = World::with(3, Options::default(), 64 << 10, 100_000);
    (0..3).for_each(|server| world.fill(server));
    for _ in 0..60 {
        world.write(0, 10_000);
    }
    world.run(2_000);
    let change = MembershipChange::new([MemberChange::AddVoter {
        member: member(3),
        address: "new".into(),
    }]);
    world.tell(0, |request| Input::ChangeMembership { request, change });
    world.run(6_000);
    world.start(0);
    assert!(answers(&mut world));
}

/// Regression: the vote could neither extend that segment nor begin the next one.
#[test]
fn a_start_that_copied_a_record_above_the_size_of_a_segment_stores_its_vote() {
    let mut world = World::with(1, Options::default(), 64 << 10, 100_000);
    world.write(0, 70_000);
    world.run(10);
    world.start(0);
    world.fill(0);
    assert!(answers(&mut world));
}

/// Regression: the leader's first entry shared a write with the command, which had no space.
#[test]
fn a_command_that_waited_for_the_election_does_not_block_queries() {
    let mut world = World::with(3, Options::default(), 1 << 20, 3 << 20);
    (1..3).for_each(|server| world.fill(server));
    for _ in 0..18 {
        world.write(0, 100_000);
    }
    world.run(500);
    let to = Some(NodeId(2));
    world.tell(0, |request| Input::TransferLeadership { request, to });
    assert!((0..100).any(|_| {
        world.run(1);
        world.replica(1).status().role == RoleKind::Candidate
    }));
    world.write(1, 700_000);
    world.run(1_000);
    assert!(answers(&mut world));
}
