//! Random faults and requests, followed by a calm phase without requests.

use std::cell::Cell;
use std::rc::Rc;

use raft_core::groups::GroupsInput;
use raft_core::{DiskHealth, GroupId, Input, NodeId, RequestId};

use super::wire::check_round_trip;
use super::world::{Fate, World};
use crate::sizes::sized;

const HOSTS: u64 = 4;
/// The group whose members change.
const MOVING: u64 = 2;

/// A linear congruential generator, which its clones share.
#[derive(Clone)]
struct Dice(Rc<Cell<u64>>);

impl Dice {
    fn below(&self, end: u64) -> u64 {
        let state = self.0.get().wrapping_mul(6_364_136_223_846_793_005);
        self.0.set(state.wrapping_add(1_442_695_040_888_963_407));
        (self.0.get() >> 33) % end
    }
}

/// Cuts some links in one direction, and loses, repeats and delays the packets of the others. It may stall a disk, too.
fn disturb(world: &mut World, dice: Dice) {
    let (cuts, loss) = (dice.below(1 << 25) & dice.below(1 << 25), dice.below(30));
    let stalled = dice.below(3 * HOSTS);
    world.release();
    world.set_rule(move |work| {
        if work.host == stalled && work.packet().is_none() {
            return Fate::Held;
        }
        let Some(packet) = work.packet() else {
            return Fate::After(vec![1]);
        };
        let is_cut = cuts >> (work.host * 5 + packet.to().0) & 1 == 1;
        Fate::After(match dice.below(100) {
            roll if is_cut || roll < loss => vec![],
            90.. => vec![1, dice.below(2_000)],
            70.. => vec![dice.below(200)],
            _ => vec![1],
        })
    });
}

/// Lets one thing happen at a host that has a replica of the group. Returns the request for a write.
fn happen(
    world: &mut World,
    dice: &Dice,
    (host, group): (u64, u64),
    step: u64,
) -> Option<RequestId> {
    let (request, other) = (RequestId(u64::MAX - step), 1 + dice.below(HOSTS));
    match dice.below(20) {
        0..=2 => disturb(world, dice.clone()),
        3 | 4 => world.release(),
        5 => world.restart(other),
        6 => world.handle(host, GroupsInput::HostDown(NodeId(other))),
        7 => world.tell(host, group, Input::StepDown { request }),
        8 => world.tell(host, group, Input::StorageFull),
        9 => world.tell(host, group, Input::StorageAvailable),
        10 if group == MOVING => drop(world.begin_attach(host, group, other)),
        11 if group == MOVING => drop(world.begin_detach(host, group, other)),
        12 => {
            if let Some(peer) = world.status(host, group).leader {
                world.tell(host, group, Input::PeerUnreachable { peer });
            }
        }
        13 => drop(world.request(host, group, |replica, at, id| replica.query(at, id, ()))),
        _ => return Some(world.propose(host, group, step)),
    }
    None
}

/// Checks that all members that run follow one leader, and have its state. Returns that state.
fn check_group(world: &World, group: u64) -> &[u64] {
    let [leader] = world.leaders(group)[..] else {
        panic!("group {group} has the leaders {:?}", world.leaders(group));
    };
    let members = world.status(leader, group).configuration.members();
    let hosts = members.iter().map(|member| member.node.0);
    for host in hosts.filter(|host| world.hosts[host].groups.is_some()) {
        assert_eq!(world.status(host, group).leader.unwrap().node.0, leader);
        assert_eq!(world.values(host, group), world.values(leader, group));
    }
    world.values(leader, group)
}

fn run(seed: u64) -> World {
    let dice = Dice(Rc::new(Cell::new(seed)));
    let mut world = World::with(HOSTS, |_, program| {
        program.seed = seed.into();
        program.defers_calls = dice.below(2) == 0;
        program.replica.priority = [0, 1, 1, 1, 2][usize::try_from(dice.below(5)).unwrap()];
        (
            program.replica.snapshot_log_bytes,
            program.replica.compact_keep_bytes,
        ) = (200, 0);
        (
            program.host.snapshots_taken_max,
            program.host.snapshots_received_max,
        ) = (1, 1);
    });
    world = world.with_groups(2, &[1, 2, 3]);
    let mut writes = Vec::new();
    for step in 0..40 {
        let (host, group) = (1 + dice.below(3), 1 + dice.below(2));
        let request = happen(&mut world, &dice, (host, group), step);
        writes.extend(request.map(|request| (request, group, step)));
        world.run(1 + dice.below(600));
    }
    world.release();
    for (host, group) in (1..=3).flat_map(|host| [(host, 1), (host, 2)]) {
        if world.status(host, group).disk == DiskHealth::Full {
            world.tell(host, group, Input::StorageAvailable);
        }
    }
    world.run(12_000);
    // A replica that was removed while it was away campaigns until it is deleted. By now it knows of its removal.
    let leader = world.status(world.leaders(MOVING)[0], MOVING);
    let members = leader.configuration.clone();
    for host in (1..=HOSTS).filter(|host| members.member_of(NodeId(*host)).is_none()) {
        if world.groups(host).id(GroupId(MOVING)).is_some() {
            world.delete(host, MOVING, false).unwrap();
        }
    }
    world.settle();
    for (request, group, value) in writes {
        let is_acknowledged = world.replies.get(&request).is_some_and(Result::is_ok);
        assert!(check_group(&world, group).contains(&value) || !is_acknowledged);
    }
    // The other group has three voters, and does without any of them.
    for host in 1..=HOSTS {
        if world.groups(host).id(GroupId(MOVING)).is_some() {
            world.delete(host, MOVING, true).unwrap();
        }
    }
    world.crash(1 + dice.below(3));
    world.run(3_000);
    world.settle();
    check_group(&world, 1);
    world
}

#[test]
fn all_groups_are_led_and_silent_once_the_network_is_calm() {
    let seeds =
        std::env::var("QUICKCHECK_TESTS").map_or(sized(3, 12), |count| count.parse().unwrap());
    for seed in 0..seeds {
        println!("seed {seed}");
        run(seed);
    }
}

#[test]
fn the_packets_of_a_run_survive_encoding_and_decoding() {
    run(u64::MAX).sent.iter().for_each(check_round_trip);
}
