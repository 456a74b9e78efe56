//! A client of servers that belong to different clusters, or change their cluster.

use std::collections::BTreeMap;

use raft_core::remote::{
    Absence, Access, AdminRequest, Backend, Client, ClientInput, ClientOptions, ClientOutput,
    Failure, LinkError, LinkId, MemberList, Port, PortInput, PortOptions, PortOutput, Response,
    Subscriber, Task, Work,
};
use raft_core::replica::{EventLog, Filter, Interface, Position, Serde, WatchRefusal};
use raft_core::{Bytes, ClusterId, GroupId, NodeId, Span, Time};

use super::network::{position, query};

const STEP: Span = Span::from_millis(20);
const OWN: ClusterId = ClusterId(1);
const OTHER: ClusterId = ClusterId(2);

type Types = Interface<Serde<i32>, (), Serde<()>>;

/// The options of the client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Mode {
    Default,
    WithoutDiscovery,
    FollowsRecovery,
}

/// The replica behind a port.
struct Member {
    roster: MemberList,
    /// Whether the port knows the roster. It does not when it has just been opened.
    is_known: bool,
}

/// A server that answers requests for the position if it has a leader, and refuses all others for the moment.
struct Server {
    port: Port,
    member: Member,
    is_down: bool,
    /// Whether the port learns the roster right after its first welcome.
    learns_roster: bool,
    hellos: u32,
    /// The number of refused requests, which a real replica might have carried out.
    requests: u32,
}

/// Node `n` has the index and the address `n - 1`.
struct World {
    servers: Vec<Server>,
    client: Client,
    /// The server and its end of each link.
    links: BTreeMap<LinkId, (usize, LinkId)>,
    now: Time,
    /// The text of the last request's error.
    error: String,
}

impl Backend for Member {
    fn access(&self, _: &[u8]) -> Access {
        Access::Admin
    }

    fn roster(&mut self, _: Option<GroupId>) -> Result<Option<MemberList>, Absence> {
        Ok(self.is_known.then(|| self.roster.clone()))
    }

    fn with_events<T>(
        &self,
        _: Option<GroupId>,
        read: impl FnOnce(&EventLog) -> T,
    ) -> Result<T, WatchRefusal> {
        let cluster = self.roster.cluster;
        Ok(read(&EventLog::new(Position {
            cluster,
            ..position(0)
        })))
    }
}

impl Server {
    fn step(&mut self, now: Time) {
        let mut outputs = Vec::new();
        self.port.handle(now, PortInput::Tick);
        self.port.drain(&mut self.member, &mut outputs);
        for output in outputs {
            if let PortOutput::Work(work) = output {
                let response = self.respond(&work);
                self.port.handle(now, PortInput::Done(work.id(), response));
            }
        }
    }

    fn respond(&mut self, work: &Work) -> Response {
        let cluster = self.member.roster.cluster;
        // A driver reports the status by itself, without the replica's check of the cluster.
        let is_status = matches!(
            work.order(),
            Some(AdminRequest::Status | AdminRequest::Members)
        );
        if !is_status && work.cluster().is_some_and(|bound| bound != cluster) {
            return Response::other_cluster();
        }
        // Work shows that it is a query only by calling the decoder.
        let is_query = work.clone().decode_with::<Types>(|_| None).is_err();
        if is_query || work.is_write() || work.order().is_some() {
            self.requests += 1;
        } else if self.member.roster.is_current {
            let position = Position {
                cluster,
                ..position(1)
            };
            return Response::value(&position, &[]);
        }
        Response::failed(Failure::NotDone, "not now")
    }
}

impl World {
    /// Creates servers with these rosters, and a client that is given the first `given` of them.
    fn new(rosters: &[MemberList], given: usize, mode: Mode) -> Self {
        let mut options = ClientOptions::new((0..given).map(|index| index.to_string()));
        options.follows_recovery = mode == Mode::FollowsRecovery;
        options.follows_members = mode != Mode::WithoutDiscovery;
        let servers = rosters.iter().zip(1..).map(|(roster, node)| Server {
            port: Port::new(PortOptions::new(NodeId(node))),
            member: Member {
                roster: roster.clone(),
                is_known: true,
            },
            is_down: false,
            learns_roster: false,
            hellos: 0,
            requests: 0,
        });
        Self {
            servers: servers.collect(),
            client: Client::new(options, 0).unwrap(),
            links: BTreeMap::new(),
            now: Time(0),
            error: String::new(),
        }
    }

    /// Creates a healthy cluster of three, and an idle client that follows it at the first node.
    fn following(given: usize, mode: Mode) -> Self {
        let mut world = Self::new(&vec![led(OWN, &[1, 2, 3]); 3], given, mode);
        world.ask(Task::position(), 1);
        world
    }

    fn set_roster(&mut self, index: usize, roster: MemberList) {
        let server = &mut self.servers[index];
        server.member.roster = roster;
        server.port.handle(self.now, PortInput::Changed(None));
    }

    /// Ends all links, as a restart of the servers does.
    fn cut(&mut self) {
        for (near, (index, far)) in std::mem::take(&mut self.links) {
            let port = &mut self.servers[index].port;
            port.handle(self.now, PortInput::Closed(far));
            self.client
                .handle(self.now, ClientInput::Closed(near, LinkError::Ended));
        }
    }

    /// Makes a request, and runs until its timeout.
    fn ask(&mut self, task: Task, seconds: u64) {
        let timeout = Span::from_millis(1_000 * seconds);
        self.client.ask(self.now, None, task, timeout);
        self.run(seconds);
    }

    fn run(&mut self, seconds: u64) {
        let end = self.now + Span::from_millis(1_000 * seconds);
        while self.now < end {
            self.now = self.now + STEP;
            let mut outputs = Vec::new();
            self.client.handle(self.now, ClientInput::Tick);
            self.client.drain(&mut outputs);
            for output in outputs {
                self.carry_out(output);
            }
            self.exchange();
        }
    }

    fn carry_out(&mut self, output: ClientOutput) {
        let now = self.now;
        if let ClientOutput::Connect(near, address) = output {
            let index: usize = address.parse().unwrap();
            let server = &mut self.servers[index];
            let input = if server.is_down {
                ClientInput::Closed(near, LinkError::Failed("down".into()))
            } else {
                server.hellos += 1;
                self.links.insert(near, (index, server.port.accept(now)));
                ClientInput::Connected(near, Bytes::new())
            };
            self.client.handle(now, input);
        } else if let ClientOutput::Done(_, Err(error)) = output {
            self.error = error.to_string();
        } else if let ClientOutput::Close(near) = output
            && let Some((index, far)) = self.links.remove(&near)
        {
            self.servers[index].port.handle(now, PortInput::Closed(far));
        }
    }

    /// Carries the bytes of each link to its server, and the answers back.
    fn exchange(&mut self) {
        let now = self.now;
        for (&near, &(index, far)) in &self.links {
            let server = &mut self.servers[index];
            let sent = self.client.unsent(near).to_vec();
            if !sent.is_empty() {
                self.client
                    .handle(now, ClientInput::Written(near, sent.len()));
                server.port.handle(now, PortInput::Received(far, &sent));
            }
            server.step(now);
            let answer = server.port.unsent(far).to_vec();
            if !answer.is_empty() {
                server
                    .port
                    .handle(now, PortInput::Written(far, answer.len()));
                self.client
                    .handle(now, ClientInput::Received(near, &answer));
                if server.learns_roster {
                    server.member.is_known = true;
                    server.port.handle(now, PortInput::Changed(None));
                }
            }
        }
    }
}

/// Returns the roster of a node that has no leader.
fn leaderless(cluster: ClusterId, members: &[u64]) -> MemberList {
    let mut roster = MemberList::default();
    roster.cluster = cluster;
    for node in members {
        let address = (node - 1).to_string();
        roster.members.push((NodeId(*node), Some(address)));
    }
    roster
}

/// Returns the roster of a node that has a leader.
fn led(cluster: ClusterId, members: &[u64]) -> MemberList {
    let mut roster = leaderless(cluster, members);
    roster.is_current = true;
    roster
}

fn command() -> Task {
    Task::command(&Serde(1))
}

/// A port that was just opened names no cluster in its welcome. The client accepted it, and read from and wrote to the other cluster
/// although a member of its own still answered.
#[test]
fn a_cluster_that_is_named_after_the_welcome_gets_no_request() {
    for mode in [Mode::Default, Mode::FollowsRecovery] {
        let tasks = [
            command(),
            query(1),
            Task::query_stale(&()),
            Task::order(None, AdminRequest::Members),
            Task::order(None, AdminRequest::AgreeVersion(1)),
            Task::order(None, AdminRequest::Transfer(None)),
            Task::order(Some(NodeId(2)), AdminRequest::Transfer(None)),
        ];
        for task in tasks {
            for learns_roster in [false, true] {
                let mut world = World::new(&[leaderless(OWN, &[1]), led(OTHER, &[2])], 2, mode);
                world.servers[1].member.is_known = false;
                world.servers[1].learns_roster = learns_roster;
                world.ask(task.clone(), 3);
                let other = &world.servers[1];
                assert!(other.hellos > 0, "{task:?}");
                assert_eq!(other.requests, 0, "{task:?}, {learns_roster}");
            }
        }
    }
}

/// The client followed the roster that a member sent after `solo`, and wrote there while the other members still had a leader.
#[test]
fn a_member_that_goes_solo_gets_no_command() {
    for mode in [Mode::Default, Mode::FollowsRecovery] {
        for given in [1, 3] {
            let mut world = World::following(given, mode);
            world.set_roster(0, led(OTHER, &[1]));
            world.run(3);
            world.ask(command(), 5);
            assert_eq!(world.servers[0].requests, 0);
            assert!(world.servers[1].requests > 0);
        }
    }
}

#[test]
fn the_only_survivor_is_used_after_solo() {
    let mut world = World::following(1, Mode::FollowsRecovery);
    world.servers[1].is_down = true;
    world.servers[2].is_down = true;
    world.set_roster(0, led(OTHER, &[1]));
    world.run(1);
    world.ask(command(), 3);
    assert!(world.servers[0].requests > 0);
}

/// After a restore, the former members wait to be attached. The client took them for members of the old cluster, and never used the
/// new one.
#[test]
fn a_new_cluster_is_used_while_former_members_wait() {
    for is_named_in_welcome in [false, true] {
        let mut world = World::following(3, Mode::FollowsRecovery);
        for index in 0..3 {
            world.set_roster(index, MemberList::default());
        }
        if is_named_in_welcome {
            world.set_roster(0, led(OTHER, &[1]));
        }
        world.cut();
        world.run(3);
        world.set_roster(0, led(OTHER, &[1]));
        world.ask(command(), 5);
        assert!(world.servers[0].requests > 0, "{is_named_in_welcome}");
    }
}

/// The client's own roster changes only when the new cluster has a leader. Its rosters before that must not end the link.
#[test]
fn a_new_cluster_without_a_leader_keeps_its_link() {
    let mut world = World::following(1, Mode::FollowsRecovery);
    world.servers[1].is_down = true;
    world.servers[2].is_down = true;
    world.set_roster(0, leaderless(OTHER, &[1, 2]));
    world.run(5);
    let hellos = world.servers[0].hellos;
    world.ask(Task::query_stale(&()), 5);
    assert_eq!(world.servers[0].hellos, hellos);
    assert!(world.servers[0].requests > 0);
}

/// The position, by which the client usually asks for the cluster, needs a leader. The roster does not.
#[test]
fn a_port_that_was_just_opened_serves_stale_reads_without_a_leader() {
    for mode in [Mode::Default, Mode::FollowsRecovery] {
        let mut world = World::new(&[leaderless(OWN, &[1])], 1, mode);
        world.ask(Task::position(), 1);
        let server = &mut world.servers[0];
        server.port = Port::new(PortOptions::new(NodeId(1)));
        server.member.is_known = false;
        server.learns_roster = true;
        world.cut();
        world.ask(Task::query_stale(&()), 3);
        assert!(world.servers[0].requests > 0);
    }
}

#[test]
fn a_node_without_a_cluster_gets_the_orders_that_need_none() {
    for mode in [Mode::Default, Mode::FollowsRecovery] {
        for order in [
            AdminRequest::Status,
            AdminRequest::Init(NodeId(2), "db2:7100".into()),
        ] {
            let mut world = World::new(&[led(OWN, &[1]), MemberList::default()], 2, mode);
            world.ask(Task::order(Some(NodeId(2)), order), 1);
            assert!(world.servers[1].requests > 0);
        }
    }
}

/// A member that waited counts as gone. Once it is attached again, it must keep the client with its cluster.
#[test]
fn a_member_that_is_attached_again_counts_again() {
    for mode in [Mode::Default, Mode::FollowsRecovery] {
        let own = leaderless(OWN, &[1]);
        let mut world = World::new(&[own.clone(), led(OTHER, &[2])], 2, mode);
        world.ask(Task::position(), 1);
        world.servers[1].is_down = true;
        world.set_roster(0, MemberList::default());
        world.run(3);
        world.set_roster(0, own);
        world.run(3);
        world.servers[1].is_down = false;
        world.ask(command(), 3);
        assert_eq!(world.servers[1].requests, 0);
    }
}

/// The port knew no cluster for its welcome, and the client learned it from a roster. After `solo`, nothing kept the queries on that
/// connection from the new cluster.
#[test]
fn a_cluster_that_is_named_in_a_roster_binds_the_connection() {
    for mode in [Mode::Default, Mode::FollowsRecovery] {
        let mut world = World::new(&vec![led(OWN, &[1, 2, 3]); 3], 1, mode);
        world.servers[0].member.is_known = false;
        world.servers[0].learns_roster = true;
        // This order needs no position, which would bind the connection, too.
        world.ask(Task::order(Some(NodeId(1)), AdminRequest::Status), 1);
        world.run(1);

        // The port does not hear of the change, so no roster warns the client.
        world.servers[0].member.roster = led(OTHER, &[1]);
        world.servers[0].requests = 0;
        world.ask(query(1), 1);
        assert_eq!(world.servers[0].requests, 0);
        assert!(world.servers[1].requests > 0);
    }
}

/// The poll for the members waited at another node. So the client missed `solo`, and took the only member of the new cluster for all
/// members of its own.
#[test]
fn a_member_that_goes_solo_is_not_asked_for_the_members() {
    for mode in [Mode::Default, Mode::FollowsRecovery] {
        let mut world = World::following(3, mode);
        world.ask(Task::order(Some(NodeId(2)), AdminRequest::Status), 1);
        world.set_roster(1, led(OTHER, &[2]));
        world.run(1);

        world.servers[1].requests = 0;
        world.ask(Task::order(None, AdminRequest::Members), 1);
        assert_eq!(world.servers[1].requests, 0);
        assert!(world.servers[2].requests > 0);
    }
}

/// While its own cluster was down, the client read and wrote another one at its address.
#[test]
fn a_cluster_that_replaces_the_first_one_gets_no_request() {
    let tasks = [
        command(),
        query(1),
        Task::query_stale(&()),
        Task::query_with_position(&()),
        Task::position(),
        Subscriber::new(position(0), Filter::ALL).poll(),
        Task::order(None, AdminRequest::Members),
        Task::order(None, AdminRequest::AgreeVersion(1)),
        Task::order(Some(NodeId(1)), AdminRequest::Status),
        Task::order(Some(NodeId(1)), AdminRequest::Snapshot),
        Task::order(Some(NodeId(1)), AdminRequest::Record(None)),
        Task::order(Some(NodeId(1)), AdminRequest::Init(NodeId(1), "db1".into())),
    ];
    for task in tasks {
        for mode in [Mode::Default, Mode::WithoutDiscovery] {
            for is_named_in_welcome in [false, true] {
                check_replacement(task.clone(), mode, is_named_in_welcome);
            }
        }
    }
}

/// Replaces the first of three nodes by one of another cluster, while the others are down.
fn check_replacement(task: Task, mode: Mode, is_named_in_welcome: bool) {
    let case = format!("{task:?}, {mode:?}, {is_named_in_welcome}");
    let mut world = World::following(3, mode);
    world.servers[1].is_down = true;
    world.servers[2].is_down = true;
    let server = &mut world.servers[0];
    server.port = Port::new(PortOptions::new(NodeId(1)));
    server.member.roster = led(OTHER, &[1]);
    server.member.is_known = is_named_in_welcome;
    server.learns_roster = true;
    world.cut();

    world.ask(task, 5);
    world.run(2);
    assert_eq!(world.servers[0].requests, 0, "{case}");
    let cause = format!("cluster {OWN}, found one of cluster {OTHER}");
    assert!(world.error.contains(&cause), "{case}: {}", world.error);

    world.servers[1].is_down = false;
    world.ask(query(1), 3);
    assert!(world.servers[1].requests > 0, "{case}");
}

/// A port that was just opened names no cluster, so its replies would leave the client unbound.
#[test]
fn the_first_request_binds_a_client_even_if_the_welcome_names_no_cluster() {
    for task in [query(1), Task::query_stale(&())] {
        let mut world = World::new(&[led(OWN, &[1])], 1, Mode::WithoutDiscovery);
        world.servers[0].member.is_known = false;
        world.servers[0].learns_roster = true;
        world.ask(task.clone(), 1);
        assert!(world.servers[0].requests > 0);

        world.set_roster(0, led(OTHER, &[1]));
        world.cut();
        world.servers[0].requests = 0;
        world.ask(task, 1);
        assert_eq!(world.servers[0].requests, 0);
    }
}
