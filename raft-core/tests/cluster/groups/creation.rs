//! The options of a host, its errors, and the creation of groups.

use raft_core::groups::{Groups, GroupsError, GroupsOptions, GroupsOutput};
use raft_core::replica::RequestError;
use raft_core::{ClusterId, GroupId, Index, Input, NodeId, Span, Time};

use super::host::Journal;
use super::world::{Fate, World};

const ALL: &[u64] = &[1, 2, 3];

#[test]
fn each_option_is_checked_against_its_range() {
    fn check(name: &str, change: impl Fn(&mut GroupsOptions)) {
        let mut options = GroupsOptions::default();
        change(&mut options);
        let error = Groups::<Journal>::new(Time(0), NodeId(1), options, 1).unwrap_err();
        assert_eq!((error.option, Err(error)), (name, options.validate()));
    }
    check("link_timeout", |options| options.link_timeout = Span(1));
    check("link_timeout", |options| {
        options.link_timeout = Span(u64::MAX)
    });
    check("pulse_interval", |options| options.pulse_interval = Span(0));
    check("pulse_interval", |options| {
        options.pulse_interval = options.link_timeout
    });
    check("call_timeout", |options| {
        options.call_timeout = options.pulse_interval
    });
    check("replicas_max", |options| options.replicas_max = 0);
    check("replicas_max", |options| options.replicas_max = 262_145);
    check("drain_replicas_max", |options| {
        options.drain_replicas_max = 0
    });
    check("campaigns_max", |options| options.campaigns_max = 0);
    check("snapshots_taken_max", |options| {
        options.snapshots_taken_max = 0
    });
    check("snapshots_received_max", |options| {
        options.snapshots_received_max = 0
    });
    check("tail_bytes_max", |options| options.tail_bytes_max = 0);
    check("undurable_bytes_max", |options| {
        options.undurable_bytes_max = 0
    });
    check("requests_max", |options| options.requests_max = 0);
}

#[test]
fn each_error_names_its_cause() {
    fn check(error: GroupsError, expected: &str) {
        assert!(error.to_string().contains(expected), "{error}");
    }
    let (host, group, found) = (NodeId(7), GroupId(9), ClusterId(0xabc));
    check(GroupsError::UnknownHost(host), "host 7 is not known here");
    check(GroupsError::NoAnswer(host), "host 7 did not confirm");
    check(GroupsError::NotSurveyed(host), "host 7 did not say whether");
    check(GroupsError::Refused(host), "program on host 7 refused");
    check(GroupsError::Full(host), "host 7 has reached `replicas_max`");
    check(GroupsError::NoSpace(host), "the disk of host 7 is full");
    check(GroupsError::Busy, "`replicas_max` requests to create");
    let other = GroupsError::OtherCluster { host, found };
    check(other, "host 7 has a replica with this group id");
    check(other, &format!("in cluster {found}: the group exists"));
    check(GroupsError::NoReplica(group), "no such replica of group 9");
    check(GroupsError::StillAMember(group), "group 9 is a member");
    check(GroupsError::Occupied(group), "has a replica of group 9");
    check(RequestError::Unknown.into(), "the outcome is not known");
    let (expected, found) = (NodeId(1), host);
    let other = GroupsError::OtherNode { expected, found };
    check(other, "node id 7, expected 1");
    let (found, different) = (3, 2);
    let hosts = GroupsError::Hosts { found, different };
    check(hosts, "1 to 256 hosts, each once; found 3, of which 2");
}

/// Checks that group 1 is one working cluster on these hosts.
#[track_caller]
fn check_group(world: &mut World, hosts: &[u64]) {
    world.settle();
    assert_eq!(world.write(hosts[0], 1, 7), Ok(1));
    world.settle();
    for host in hosts {
        assert_eq!(world.voters(*host, 1), hosts);
        assert_eq!(world.values(*host, 1), [7]);
    }
}

#[test]
fn a_creation_succeeds_only_when_the_configuration_is_durable_on_all_hosts() {
    let mut world = World::new(3);
    world.hold(|work| work.host == 3 && work.writes().is_some());
    let request = world.begin_create(1, 1, ALL);
    world.run(1_000);
    assert!(world.done.is_empty());
    world.release();
    assert_eq!(world.result(request), Ok(()));
    for host in ALL {
        world.restart(*host);
    }
    check_group(&mut world, ALL);
}

#[test]
fn a_host_creates_a_group_of_which_it_is_no_member() {
    let mut world = World::new(3);
    assert_eq!(world.create(1, 1, &[3, 2]), Ok(()));
    assert_eq!(world.groups(1).status().replicas, 0);
    check_group(&mut world, &[2, 3]);
}

#[test]
fn repetitions_from_any_host_continue_the_same_group() {
    let mut world = World::new(3);
    world.set_rule(|work| Fate::After(work.packet().map_or(vec![1], |_| vec![1, 9, 700])));
    let requests = [1, 2, 3].map(|host| world.begin_create(host, 1, ALL));
    assert_eq!(requests.map(|request| world.result(request)), [Ok(()); 3]);
    check_group(&mut world, ALL);
    assert_eq!(world.create(2, 1, &[3, 1, 2]), Ok(()));
    assert_eq!(world.read(2, 1), Ok(1));
}

/// Regression: a replica answered one of them in each link timeout, so the last ones failed with `NoAnswer` on healthy hosts.
#[test]
fn many_simultaneous_creations_of_a_group_end_within_a_few_link_timeouts() {
    let mut world = World::new(3);
    let requests = Vec::from_iter((0..30).map(|number| world.begin_create(1 + number % 3, 1, ALL)));
    world.run(2_000);
    for request in requests {
        assert_eq!(world.done.get(&request), Some(&Ok(())));
    }
    check_group(&mut world, ALL);
}

#[test]
fn a_wrong_list_of_hosts_is_refused_before_any_store_is_created() {
    let mut world = World::new(2);
    let hosts = |found, different| Err(GroupsError::Hosts { found, different });
    assert_eq!(world.create(1, 1, &[]), hosts(0, 0));
    assert_eq!(world.create(1, 1, &[1, 2, 1]), hosts(3, 2));
    assert_eq!(world.create(1, 1, &Vec::from_iter(0..257)), hosts(257, 257));
    let unknown = GroupsError::UnknownHost(NodeId(3));
    assert_eq!(world.create(1, 1, ALL), Err(unknown));
    world.settle();
    assert!(world.hosts.values().all(|host| host.stores.is_empty()));
}

#[test]
fn a_creation_on_other_hosts_fails_and_leaves_the_group_alone() {
    let mut world = World::new(3).with_groups(1, &[1, 2]);
    let (host, found) = (NodeId(1), world.status(1, 1).identity.cluster);
    let other = GroupsError::OtherCluster { host, found };
    assert_eq!(world.create(3, 1, &[2, 3]), Err(other));
    check_group(&mut world, &[1, 2]);
    assert!(world.hosts[&3].stores.is_empty());
}

#[test]
fn of_two_simultaneous_creations_that_share_a_host_one_fails() {
    let mut world = World::new(3);
    let requests = [1, 3].map(|host| world.begin_create(host, 1, &[2, host]));
    let [first, second] = requests.map(|request| world.result(request));
    assert_eq!(first, Ok(()));
    assert!(matches!(second, Err(GroupsError::OtherCluster { .. })));
    assert_eq!(world.hosts_with(1), [1, 2]);
    check_group(&mut world, &[1, 2]);
}

#[test]
fn a_creation_that_a_program_refused_can_be_repeated() {
    let mut world = World::with(3, |host, program| program.refuses_stores = host == 2);
    let refused = GroupsError::Refused(NodeId(2));
    assert_eq!(world.create(1, 1, ALL), Err(refused));
    world.host(2).program.refuses_stores = false;
    assert_eq!(world.create(1, 1, ALL), Ok(()));
    check_group(&mut world, ALL);
}

/// Regression: the error blamed the program on that host.
#[test]
fn a_host_without_space_for_a_store_is_named_at_every_host() {
    let mut world = World::with(3, |host, program| program.lacks_space = host == 2);
    let no_space = Err(GroupsError::NoSpace(NodeId(2)));
    assert_eq!(world.create(1, 1, ALL), no_space);
    assert_eq!(world.create(2, 1, ALL), no_space);
    assert_eq!(world.create(1, 2, &[1]), Ok(()));
    world.settle();
    assert_eq!(world.attach(1, 2, 2), no_space);
    world.host(2).program.lacks_space = false;
    assert_eq!(world.create(1, 1, ALL), Ok(()));
    check_group(&mut world, ALL);
}

/// Regression: the request waited for its timeout, and then reported a host that does not answer.
#[test]
fn a_host_without_space_for_the_first_entry_is_named() {
    let mut world = World::new(3);
    world.hold(|work| work.host == 2 && work.writes().is_some());
    let created = world.begin_create(1, 1, ALL);
    world.run(600);
    world.tell(2, 1, Input::StorageFull);
    assert_eq!(world.result(created), Err(GroupsError::NoSpace(NodeId(2))));
    world.release();
    world.tell(2, 1, Input::StorageAvailable);
    assert_eq!(world.create(1, 1, ALL), Ok(()));
    world.tell(2, 1, Input::StorageFull);
    assert_eq!(world.create(1, 1, ALL), Ok(()), "the group exists");
}

#[test]
fn a_halted_replica_refuses_a_creation() {
    let mut world = World::new(3).with_groups(1, ALL);
    world.tell(3, 1, Input::StorageFailed);
    let refused = GroupsError::Refused(NodeId(3));
    assert_eq!(world.create(1, 1, ALL), Err(refused));
}

#[test]
fn stores_in_creation_count_towards_the_limit_of_replicas() {
    let mut world = World::with(2, |host, program| {
        program.host.replicas_max = [9, 1][usize::from(host == 2)]
    });
    world.hold(|work| matches!(work.output, GroupsOutput::CreateStore(_)));
    let first = world.begin_create(1, 1, &[2]);
    assert!(world.run_until(1_000, |world| !world.held.is_empty()));
    assert_eq!(world.create(1, 2, &[2]), Err(GroupsError::Full(NodeId(2))));
    world.release();
    assert_eq!(world.result(first), Ok(()));
    assert_eq!(world.create(1, 2, &[2]), Err(GroupsError::Full(NodeId(2))));
    assert_eq!(world.delete(2, 1, true), Ok(()));
    assert_eq!(world.create(1, 2, &[2]), Ok(()));
}

#[test]
fn a_creation_waits_for_a_silent_host_until_its_timeout() {
    let mut world = World::with(3, |_, program| {
        (program.host.call_timeout, program.host.replicas_max) = (Span::from_millis(1_000), 1);
        program.host.requires_all_answers = false;
    });
    world.crash(3);
    let request = world.begin_create(1, 1, ALL);
    assert_eq!(world.create(1, 2, ALL), Err(GroupsError::Busy));
    assert_eq!(world.result(request), Err(GroupsError::NoAnswer(NodeId(3))));
    assert_eq!(world.now, Time(0) + Span::from_millis(1_000));
    assert_eq!(world.status(2, 1).last.index, Index(0));
    assert!(world.is_silent());
    world.restart(3);
    assert_eq!(world.create(1, 1, ALL), Ok(()));
    check_group(&mut world, ALL);
}

#[test]
fn a_creation_survives_a_crash_of_any_host_at_any_step() {
    for (host, millis) in [1, 2]
        .into_iter()
        .flat_map(|host| (0..12).map(move |at| (host, at)))
    {
        let mut world = World::new(3);
        world.settle();
        let mut request = world.begin_create(1, 1, ALL);
        world.run(millis);
        world.crash(host);
        // Long enough for the others to elect a leader, if they have the configuration.
        world.run(600);
        world.restart(host);
        if host == 1 {
            request = world.begin_create(3, 1, ALL);
        }
        assert_eq!(world.result(request), Ok(()), "{host} after {millis} ms");
        check_group(&mut world, ALL);
    }
}

#[test]
fn a_creation_cannot_be_repeated_once_one_of_its_blank_stores_is_deleted() {
    let mut world = World::new(2);
    world.hold(|work| work.host == 2 && work.writes().is_some());
    assert_eq!(
        world.create(1, 1, &[1, 2]),
        Err(GroupsError::NoAnswer(NodeId(2)))
    );
    world.restart(2);
    world.heal();
    assert_eq!(world.status(2, 1).identity.cluster, ClusterId::NONE);
    assert_eq!(world.delete(2, 1, false), Ok(()));
    let result = world.create(1, 1, &[1, 2]);
    assert!(matches!(result, Err(GroupsError::OtherCluster { .. })));
    assert_eq!(world.delete(1, 1, true), Ok(()));
    assert_eq!(world.create(1, 1, &[1, 2]), Ok(()));
}

/// Otherwise the ids of their first sessions would be equal, and a client at the wrong group would get another's replies.
#[test]
fn groups_begin_in_different_terms() {
    let world = World::new(1).with_groups(2, &[1]);
    assert_ne!(world.status(1, 1).term, world.status(1, 2).term);
}
