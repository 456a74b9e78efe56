//! Members whose state machines begin with different states.

#![expect(clippy::disallowed_types, reason = "users' states have hash maps")]

use std::collections::HashMap;
use std::path::Path;
use std::time::Duration;

use raft_core::replica::{Applied, Described, RequestError, SessionId, Simple, SimpleMachine};
use raft_core::{ClusterId, EntryId, GroupId, Index, PeerList, Term};
use raft_threaded::{
    ClientError, Host, HostOptions, ImportOptions, InitialMember, Joiner, MemberRole, Server,
    import, init, init_host, init_if_empty, init_joiner,
};

use crate::imports::seat;
use crate::support::{elect, eventually, server_options};

const PATIENCE: Duration = Duration::from_secs(60);

/// Counters whose image has another order on each node. A query returns their sum.
struct Counters(HashMap<u64, u64>);

impl SimpleMachine for Counters {
    type Command = u64;
    type Query = ();
    type Reply = u64;
    type Image = Vec<(u64, u64)>;

    fn apply(&mut self, entry: Applied<u64>) -> u64 {
        *self.0.entry(entry.command).or_default() += 1;
        self.query(&())
    }

    fn query(&self, (): &()) -> u64 {
        self.0.values().sum()
    }

    fn image(&self) -> Vec<(u64, u64)> {
        self.0.clone().into_iter().collect()
    }

    fn restore(&mut self, image: Vec<(u64, u64)>) {
        self.0 = image.into_iter().collect();
    }
}

type Node = Server<Simple<Counters>>;

/// Starts a node with so many counters of 1.
fn start(seat: &InitialMember, counters: u64) -> Node {
    let machine = Counters((0..counters).map(|key| (key, 1)).collect());
    let options = server_options(&seat.data, seat.address.parse().unwrap());
    Server::start(options, Simple(machine)).unwrap()
}

fn cluster(folder: &Path, counters: [u64; 3]) -> ([InitialMember; 3], [Node; 3]) {
    let seats = [1, 2, 3].map(|node| seat(folder, node));
    init(&seats).unwrap();
    let nodes = [0, 1, 2].map(|place| start(&seats[place], counters[place]));
    (seats, nodes)
}

fn read(node: &Node) -> u64 {
    node.client()
        .with_timeout(PATIENCE)
        .query(Described(()))
        .unwrap()
}

/// Checks that a node answers nothing, and stops with the cause once it has met the others.
fn assert_refused(node: Node) {
    eventually("the halt", || {
        node.client().campaign().ok();
        let answer = node.client().query_stale(Described(()));
        // A blank state is no data, and looks like that of any new node.
        assert!(
            !answer.as_ref().is_ok_and(|stale| stale.reply > 0),
            "{answer:?}"
        );
        (answer == Err(ClientError::Stopped)).then_some(())
    });
    node.client().query(Described(())).unwrap_err();
    let said = node.shutdown().unwrap_err().to_string();
    assert!(
        said.contains("another state") && said.contains("`import`"),
        "{said}"
    );
}

/// Linearizable reads gave 1001 and 1, and no node reported it.
#[test]
fn a_member_that_begins_with_another_state_than_the_majority_serves_nothing() {
    for (minority, majority) in [(1_000, 0), (0, 1_000), (999, 1_000)] {
        let folder = tempfile::tempdir().unwrap();
        let (_, [odd, second, third]) = cluster(folder.path(), [minority, majority, majority]);
        elect(&second);
        second
            .client()
            .with_timeout(PATIENCE)
            .propose(Described(1))
            .unwrap();
        assert_eq!([read(&second), read(&third)], [majority + 1; 2]);
        assert_refused(odd);
    }
}

/// A member that restarted without the data replayed its log on an empty state.
#[test]
fn equal_states_in_another_order_serve_and_outlast_any_later_start() {
    let folder = tempfile::tempdir().unwrap();
    let (seats, nodes) = cluster(folder.path(), [1_000; 3]);
    elect(&nodes[0]);
    assert_eq!(nodes.each_ref().map(read), [1_000; 3]);
    eventually("the snapshot", || nodes[2].status()?.snapshot_id);
    drop(nodes);

    for counters in [0, 7, 1_000] {
        let alone = start(&seats[2], counters);
        eventually("a stale read", || {
            let stale = alone.client().query_stale(Described(())).ok()?;
            (stale.reply == 1_000).then_some(())
        });
        let second = start(&seats[1], 1_000);
        elect(&second);
        assert_eq!(read(&alone), 1_000);
    }
}

/// It matched the machines of the others, replayed the log without the data, and answered 0.
#[test]
fn a_late_member_without_the_data_halts_although_the_others_no_longer_start_with_it() {
    let folder = tempfile::tempdir().unwrap();
    let seats = [1, 2, 3].map(|node| seat(folder.path(), node));
    init(&seats).unwrap();
    let nodes = [0, 1].map(|place| start(&seats[place], 1_000));
    elect(&nodes[0]);
    for node in &nodes {
        eventually("the snapshot", || node.status()?.snapshot_id);
    }
    drop(nodes);

    let nodes = [0, 1].map(|place| start(&seats[place], 0));
    elect(&nodes[0]);
    assert_refused(start(&seats[2], 0));
    assert_eq!(nodes.each_ref().map(read), [1_000; 2]);
}

/// Starts a node with so many counters, and lets a member attach it as a voter.
fn attach(member: &Node, seat: &InitialMember, counters: u64) -> Node {
    init_joiner(seat.node, &seat.data).unwrap();
    let node = start(seat, counters);
    let joiner = Joiner {
        node: seat.node,
        address: seat.address.clone(),
        part: MemberRole::Voter,
    };
    member.client().attach(vec![joiner]).unwrap();
    node
}

/// Only first members were compared, so linearizable reads gave 0 and 1,000.
#[test]
fn a_first_member_that_restarts_with_data_does_not_follow_a_later_member() {
    let folder = tempfile::tempdir().unwrap();
    let (seats, [first, _second, third]) = cluster(folder.path(), [0; 3]);
    elect(&first);
    assert_eq!(read(&third), 0);
    let later = attach(&first, &seat(folder.path(), 4), 0);
    elect(&later);
    drop(third);
    assert_refused(start(&seats[2], 1_000));
    assert_eq!(read(&later), 0);
}

/// The joiners halted, because the first node had started with the machine that had the data.
#[test]
fn joiners_whose_new_state_is_not_empty_get_an_imported_state() {
    let folder = tempfile::tempdir().unwrap();
    let seats = [1, 2].map(|node| seat(folder.path(), node));
    let machine = Counters((0..1_000).map(|key| (key, 1)).collect());
    let place = (seats[0].node, &*seats[0].address);
    import(
        &seats[0].data,
        place,
        &Simple(machine),
        &ImportOptions::default(),
    )
    .unwrap();
    let first = start(&seats[0], 1_000);
    elect(&first);
    assert_eq!(read(&attach(&first, &seats[1], 1)), 1_000);
}

/// The others could not tell how they had begun, and their snapshot replaced the data.
#[test]
fn a_late_member_keeps_its_data_after_the_others_have_restarted_with_compacted_logs() {
    let folder = tempfile::tempdir().unwrap();
    let seats = [1, 2, 3].map(|node| seat(folder.path(), node));
    init(&seats).unwrap();
    let start_compacting = |seat: &InitialMember| {
        let mut options = server_options(&seat.data, seat.address.parse().unwrap());
        options.node.snapshot_log_bytes = 1 << 10;
        options.node.compact_keep_bytes = 0;
        options.node.compact_wait_bytes_max = 0;
        Server::start(options, Simple(Counters(HashMap::new()))).unwrap()
    };
    let nodes = [&seats[1], &seats[2]].map(start_compacting);
    elect(&nodes[0]);
    let client = nodes[0].client().with_timeout(PATIENCE);
    eventually("compacted logs", || {
        client.propose(Described(1)).unwrap();
        let is_compacted = |node: &Node| node.status().unwrap().first_index > 2;
        nodes.iter().all(is_compacted).then_some(())
    });
    drop(nodes);

    let nodes = [&seats[1], &seats[2]].map(start_compacting);
    elect(&nodes[0]);
    assert_refused(start(&seats[0], 1_000));
    assert_eq!(read(&start(&seats[0], 0)), read(&nodes[0]));
}

/// Forms a cluster from a list of peers.
fn formed(folder: &Path, counters: [u64; 3]) -> ([InitialMember; 3], [Node; 3]) {
    let seats = [1, 2, 3].map(|node| seat(folder, node));
    let list = PeerList::new(seats.iter().map(|seat| (seat.node, &*seat.address))).form_cluster();
    let nodes = [0, 1, 2].map(|place| {
        init_if_empty(seats[place].node, &seats[place].data).unwrap();
        let node = start(&seats[place], counters[place]);
        node.set_peers(list.clone()).unwrap();
        node
    });
    (seats, nodes)
}

#[test]
fn the_members_of_a_cluster_from_a_list_are_compared() {
    for (minority, majority) in [(1_000, 0), (0, 1_000)] {
        let folder = tempfile::tempdir().unwrap();
        let (_, [odd, second, third]) = formed(folder.path(), [minority, majority, majority]);
        elect(&second);
        assert_eq!([read(&second), read(&third)], [majority; 2]);
        assert_refused(odd);
    }
}

#[test]
fn a_member_of_a_cluster_from_a_list_is_compared_again_after_a_restart() {
    // A node that misses the founding gets a snapshot, which rightly replaces any later start.
    let (_folder, seats, nodes) = eventually("a third node without a snapshot", || {
        let folder = tempfile::tempdir().unwrap();
        let (seats, nodes) = formed(folder.path(), [0; 3]);
        elect(&nodes[0]);
        assert_eq!(nodes.each_ref().map(read), [0; 3]);
        let snapshot = nodes[2].status().unwrap().snapshot_id;
        snapshot.is_none().then_some((folder, seats, nodes))
    });

    let [_first, _second, third] = nodes;
    drop(third);
    assert_refused(start(&seats[2], 7));
}

#[test]
fn the_replicas_of_a_group_are_compared() {
    let folder = tempfile::tempdir().unwrap();
    let seats = [1, 2, 3].map(|node| seat(folder.path(), node));
    let list = Vec::from_iter(seats.iter().map(|seat| (seat.node, seat.address.clone())));
    // The counters on each host, by group.
    let groups: [[u64; 3]; 3] = [[5, 5, 5], [0, 0, 1_000], [5, 5, 0]];
    let hosts = [0, 1, 2].map(|place| {
        let seat = &seats[place];
        init_host(seat.node, ClusterId(7), &seat.data).unwrap();
        let mut options = HostOptions::new(&seat.data, seat.address.parse().unwrap(), list.clone());
        options.set_election_timeout(Duration::from_secs(1));
        let machine = move |group: GroupId| {
            let counters = groups[usize::try_from(group.0).unwrap() - 1][place];
            Some(Simple(Counters(
                (0..counters).map(|key| (key, 1)).collect(),
            )))
        };
        Host::start(options, machine).unwrap()
    });

    for (group, counters) in (1..).map(GroupId).zip(groups) {
        let nodes = seats.each_ref().map(|seat| seat.node);
        hosts[0].create(group, &nodes).unwrap();
        for (host, own) in hosts.iter().zip(counters) {
            let is_equal = own == counters[0];
            let patience = if is_equal {
                PATIENCE
            } else {
                Duration::from_secs(3)
            };
            let client = host.client(group).ok();
            let sum =
                client.and_then(|client| client.with_timeout(patience).query(Described(())).ok());
            assert_eq!(sum, is_equal.then_some(own), "{counters:?}");
        }
    }
}

#[test]
fn a_snapshot_replaces_the_data_of_a_joiner_only_if_the_cluster_began_with_it() {
    let folder = tempfile::tempdir().unwrap();
    let seats = [1, 2, 3].map(|node| seat(folder.path(), node));
    init(&seats[..1]).unwrap();
    let first = start(&seats[0], 5);
    elect(&first);
    let join = |seat: &InitialMember, counters| {
        init_joiner(seat.node, &seat.data).unwrap();
        let node = start(seat, counters);
        let joiner = Joiner {
            node: seat.node,
            address: seat.address.clone(),
            part: MemberRole::Learner,
        };
        (node, first.client().to_async().attach(vec![joiner]))
    };

    let (equal, attached) = join(&seats[1], 5);
    attached.wait().unwrap();
    let sum = eventually("the snapshot", || equal.client().query(Described(())).ok());
    assert_eq!(sum, 5);

    let (other, _attaching) = join(&seats[2], 1_000);
    assert_refused(other);
}

/// The entry was taken for the hash of initial data, and every member halted at it, at each start.
#[test]
fn a_client_cannot_end_the_session_that_stands_for_initial_data() {
    let folder = tempfile::tempdir().unwrap();
    let (_, nodes) = cluster(folder.path(), [0; 3]);
    elect(&nodes[0]);
    let session = SessionId(EntryId {
        term: Term(1),
        index: Index(u64::MAX),
    });
    for node in &nodes {
        assert_eq!(read(node), 0);
        let expired = ClientError::Request(RequestError::SessionExpired);
        assert_eq!(node.client().end_session(session), Err(expired));
    }
    assert_eq!(nodes.each_ref().map(read), [0; 3]);
}

/// The next version of the program, with a further field whose default is not zero.
struct WithLimit {
    counters: Counters,
    limit: u64,
}

impl SimpleMachine for WithLimit {
    type Command = u64;
    type Query = ();
    type Reply = u64;
    type Image = (Vec<(u64, u64)>, u64);

    fn apply(&mut self, entry: Applied<u64>) -> u64 {
        self.counters.apply(entry)
    }

    fn query(&self, (): &()) -> u64 {
        self.counters.query(&())
    }

    fn image(&self) -> Self::Image {
        (self.counters.image(), self.limit)
    }

    fn restore(&mut self, (counters, limit): Self::Image) {
        self.counters.restore(counters);
        self.limit = limit;
    }
}

/// The first upgraded member of a cluster with a short log became the leader, and logged its own
/// hash as that of the cluster's start. The other members halted at it.
#[test]
fn an_upgraded_leader_does_not_state_how_its_cluster_began() {
    for begin in [cluster, formed] {
        // A node that misses the founding gets a snapshot, which only its own program can read.
        let (_folder, seats, nodes) = eventually("nodes without a snapshot", || {
            let folder = tempfile::tempdir().unwrap();
            let (seats, nodes) = begin(folder.path(), [0; 3]);
            elect(&nodes[0]);
            assert_eq!(nodes.each_ref().map(read), [0; 3]);
            let has_snapshot = |node: &Node| node.status().unwrap().snapshot_id.is_some();
            (!nodes.iter().any(has_snapshot)).then_some((folder, seats, nodes))
        });
        let [first, second, third] = nodes;
        let client = first.client().with_timeout(PATIENCE);
        client.propose(Described(1)).unwrap();
        drop(first);

        let options = server_options(&seats[0].data, seats[0].address.parse().unwrap());
        let machine = WithLimit {
            counters: Counters(HashMap::new()),
            limit: 100,
        };
        let upgraded = Server::start(options, Simple(machine)).unwrap();
        let list = PeerList::new(seats.iter().map(|seat| (seat.node, &*seat.address)));
        upgraded.set_peers(list).unwrap();
        elect(&upgraded);
        let patient = upgraded.client().with_timeout(PATIENCE);
        assert_eq!(patient.propose(Described(1)), Ok(2));
        assert_eq!([read(&second), read(&third)], [2; 2]);
    }
}
