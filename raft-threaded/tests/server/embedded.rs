//! Embedded servers with a custom state machine, in one process.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::mpsc;
use std::thread;

use raft_core::replica::{ClientSession, RequestError, Serde, SessionId};
use raft_core::{Consistency, EntryId, HaltReason, NodeId, Span};
use raft_threaded::{
    ClientError, Force, InitialMember, InvalidAddress, Joiner, MemberRole, ProbeError, Server,
    ServerOptions, StopError, init, init_joiner,
};

use crate::support::{Counter, add, elect, eventually, free_port, server_options};

fn seat(folder: &Path, node: u64) -> InitialMember {
    InitialMember {
        node: NodeId(node),
        data: folder.join(format!("node-{node}")),
        address: format!("localhost:{}", free_port()),
    }
}

fn seats(folder: &Path, nodes: u64) -> Vec<InitialMember> {
    let seats: Vec<InitialMember> = (1..=nodes).map(|node| seat(folder, node)).collect();
    init(&seats).unwrap();
    seats
}

fn options_of(seat: &InitialMember) -> ServerOptions {
    let port: u16 = seat.address.rsplit_once(':').unwrap().1.parse().unwrap();
    let listen = SocketAddr::from(([127, 0, 0, 1], port));
    server_options(&seat.data, listen)
}

fn start(seat: &InitialMember) -> Server<Counter> {
    Server::start(options_of(seat), Counter::default()).unwrap()
}

fn start_all(seats: &[InitialMember]) -> Vec<Server<Counter>> {
    let servers = Vec::from_iter(seats.iter().map(start));
    elect(&servers[0]);
    servers
}

#[test]
fn three_servers_replicate_and_survive_a_restart() {
    let folder = tempfile::tempdir().unwrap();
    let seats = seats(folder.path(), 3);
    for round in 1..=2 {
        let servers = start_all(&seats);
        for (place, server) in servers.iter().enumerate() {
            let expected = (round - 1) * 3 + place as u64 + 1;
            assert_eq!(add(&server.client(), 10), (expected * 10, expected));
        }
        for server in &servers {
            let client = server.client();
            let read = eventually("a leader", || client.query(()).ok());
            assert_eq!(read, (round * 30, round * 3));
            assert_eq!(server.status().unwrap().voters, [1, 2, 3]);
        }
        for server in servers {
            server.shutdown().unwrap();
        }
    }
}

/// The program on `docs/embedding.md`: all nodes start alike, and an operator creates the cluster with one of them.
#[test]
fn waiting_servers_form_a_cluster_on_request() {
    let folder = tempfile::tempdir().unwrap();
    let seats = [1, 2].map(|node| seat(folder.path(), node));
    let [first, second] = seats.each_ref().map(|seat| {
        init_joiner(seat.node, &seat.data).unwrap();
        start(seat)
    });
    let (client, [seat, other]) = (first.client(), seats);
    let waits = client.propose(Serde(1));
    assert_eq!(waits, Err(ClientError::NoCluster { node: NodeId(1) }));
    assert_eq!(client.init(seat.node, seat.address.as_str()), Ok(true));
    assert_eq!(client.init(seat.node, seat.address), Ok(false));
    let joiner = Joiner {
        node: other.node,
        address: other.address,
        part: MemberRole::Voter,
    };
    client.attach(vec![joiner]).unwrap();
    assert_eq!(add(&second.client(), 3), (3, 1));
    assert_eq!(first.status().unwrap().voters, [1, 2]);
}

#[test]
fn commands_of_many_threads_take_effect_once() {
    let folder = tempfile::tempdir().unwrap();
    let seats = seats(folder.path(), 1);
    let server = start(&seats[0]);
    add(&server.client(), 0);
    thread::scope(|scope| {
        for _ in 0..8 {
            let client = server.client();
            scope.spawn(move || {
                for _ in 0..100 {
                    client.propose(Serde(1)).unwrap();
                }
            });
        }
    });
    assert_eq!(server.client().query(()).unwrap(), (800, 801));
}

/// Dissertation §6.3: a client without a reply sends its command again.
#[test]
fn a_session_command_sent_again_elsewhere_takes_effect_once() {
    let folder = tempfile::tempdir().unwrap();
    let seats = seats(folder.path(), 3);
    let servers = start_all(&seats);
    let session = eventually("a session", || servers[0].client().register().ok());
    let serial = ClientSession::new(session).begin().unwrap();
    for server in &servers {
        let client = server.client();
        let reply = eventually("a reply", || client.propose_in(serial, Serde(7)).ok());
        assert_eq!(reply, (7, 1));
    }
    let expired = SessionId(EntryId::ZERO);
    let serial = ClientSession::new(expired).begin().unwrap();
    assert_eq!(
        servers[0].client().propose_in(serial, Serde(7)),
        Err(ClientError::Request(RequestError::SessionExpired))
    );
    for server in servers {
        server.shutdown().unwrap();
    }
}

#[test]
fn a_server_without_its_peers_answers_only_stale_reads() {
    let folder = tempfile::tempdir().unwrap();
    let seats = seats(folder.path(), 3);
    let mut servers = start_all(&seats);
    let client = servers[2].client();
    add(&client, 7);
    let leased = eventually("a leader", || {
        client.query_with(Consistency::Lease, ()).ok()
    });
    assert_eq!(leased, (7, 1));
    let known = eventually("its age to be known", || {
        let stale = client.query_stale(()).unwrap();
        stale.age.is_some().then_some(stale)
    });
    assert_eq!(known.reply, (7, 1));
    servers.clear();
    assert_eq!(client.query_stale(()), Err(ClientError::Stopped));

    let last = start(&seats[2]);
    let client = last.client().without_retries();
    assert!(client.query(()).is_err(), "there is no majority");
    assert!(client.query_with(Consistency::Lease, ()).is_err());
    // Without a leader, the age of the applied state is unknown.
    assert_eq!(client.query_stale(()).unwrap().age, None::<Span>);
}

/// Regression: calls after the shutdown waited forever.
#[test]
fn calls_fail_after_the_server_has_stopped() {
    let folder = tempfile::tempdir().unwrap();
    let seats = seats(folder.path(), 1);
    let server = start(&seats[0]);
    let client = server.client();
    add(&client, 1);
    thread::scope(|scope| {
        for _ in 0..4 {
            let client = client.clone();
            scope.spawn(move || while client.propose(Serde(1)).is_ok() {});
        }
        server.shutdown().unwrap();
    });
    assert_eq!(client.propose(Serde(1)), Err(ClientError::Closed));
    assert_eq!(client.query(()), Err(ClientError::Closed));
}

/// A panic of the state machine stops its server, and pending calls return an error.
#[test]
fn a_state_machine_panic_stops_the_server_and_pending_calls() {
    let folder = tempfile::tempdir().unwrap();
    let seats = seats(folder.path(), 1);
    let server = start(&seats[0]);
    let client = server.client();
    add(&client, 1);
    assert_eq!(client.propose(Serde(1_000)), Err(ClientError::Stopped));
    assert!(matches!(server.wait(), Err(StopError::Machine(_))));
}

/// Regression: a callback that panicked while the thread was already unwinding aborted the process.
#[test]
fn a_callback_panic_during_unwinding_does_not_abort_the_process() {
    let folder = tempfile::tempdir().unwrap();
    let server = start(&seats(folder.path(), 1)[0]);
    let client = server.client();
    add(&client, 1);
    let (go_on, held) = mpsc::channel();
    let hold = move |_| held.recv().unwrap();
    client.submit(Serde(1), hold).unwrap();
    for _ in 0..2 {
        client
            .submit(Serde(1_000), |reply| assert_ne!(reply.unwrap().0, 0))
            .unwrap();
    }
    go_on.send(()).unwrap();
    assert!(matches!(server.wait(), Err(StopError::Machine(_))));
}

/// Creates the folder of a node that waits to be attached.
fn joiner(folder: &Path, node: u64) -> (InitialMember, Joiner) {
    let seat = seat(folder, node);
    init_joiner(seat.node, &seat.data).unwrap();
    let joiner = Joiner {
        node: seat.node,
        address: seat.address.clone(),
        part: MemberRole::Voter,
    };
    (seat, joiner)
}

#[test]
fn new_addresses_are_normalized_or_refused() {
    let folder = tempfile::tempdir().unwrap();
    let seats = seats(folder.path(), 1);
    let server = start(&seats[0]);
    let client = server.client();
    add(&client, 1);
    let refused = |address: &str, error| {
        let address = address.to_string();
        Err(ClientError::Address { address, error })
    };
    let joiner = Joiner {
        node: NodeId(2),
        address: "db2".to_string(),
        part: MemberRole::Voter,
    };
    assert_eq!(
        client.attach(vec![joiner]),
        refused("db2", InvalidAddress::NoPort)
    );
    let list = client.set_address(NodeId(1), "a:1,b:2", Force::Yes);
    assert_eq!(list, refused("a:1,b:2", InvalidAddress::List));
    let typed = format!(" tcp://{}/", seats[0].address);
    client.set_address(NodeId(1), typed, Force::Yes).unwrap();
    let members = client.members().unwrap();
    assert_eq!(members[0].address.as_ref(), Some(&seats[0].address));
}

#[test]
fn a_program_can_change_members_and_transfer_leadership() {
    let folder = tempfile::tempdir().unwrap();
    let seats = seats(folder.path(), 1);
    let first = start(&seats[0]);
    let client = first.client();
    add(&client, 1);
    let (second, third) = (joiner(folder.path(), 2), joiner(folder.path(), 3));
    let nobody = client.attach(vec![second.1.clone(), third.1.clone()]);
    assert!(
        matches!(
            nobody,
            Err(ClientError::Probe(ProbeError::Silent {
                node: NodeId(2),
                ..
            }))
        ),
        "{nobody:?}"
    );
    let (two, three) = (start(&second.0), start(&third.0));
    let waits = ClientError::NoCluster { node: NodeId(2) };
    assert_eq!(two.client().query(()), Err(waits.clone()));
    assert_eq!(two.client().propose(Serde(1)), Err(waits));
    let id = client.attach(vec![second.1, third.1]).unwrap();
    assert_eq!(two.client().query(()).unwrap(), (1, 1));
    assert_eq!(
        first.status().unwrap().configuration_id,
        format!("{}.{}", id.term, id.index)
    );
    client.transfer_leadership(Some(NodeId(2))).unwrap();
    let leads = |server: &Server<Counter>| server.status().is_some_and(|s| s.is_leader());
    eventually("node 2 to lead", || leads(&two).then_some(()));
    assert_eq!(add(&three.client(), 2), (3, 2));
    let member = three.client().members().unwrap();
    assert_eq!(
        member.iter().map(|member| member.id).collect::<Vec<_>>(),
        [1, 2, 3]
    );
    eventually("the change to be taken", || {
        two.client().demote(NodeId(3)).ok()
    });
    client.promote(NodeId(3)).unwrap();
    client.detach(&[NodeId(3)]).unwrap();
    assert_eq!(first.status().unwrap().voters, [1, 2]);
    two.client().step_down().unwrap();
    add(&client, 1);
}

#[test]
fn a_reset_server_stops_and_can_be_attached_again() {
    let folder = tempfile::tempdir().unwrap();
    let seats = seats(folder.path(), 2);
    let (one, two) = (start(&seats[0]), start(&seats[1]));
    elect(&one);
    add(&one.client(), 5);
    let refused = two.client().reset(Force::No);
    assert_eq!(refused, Err(ClientError::StillAMember { node: NodeId(2) }));
    eventually("the change to be taken", || {
        one.client().detach(&[NodeId(2)]).ok()
    });
    let before = two.identity();
    two.client().reset(Force::Yes).unwrap();
    let emptied = StopError::Halted(HaltReason::Emptied);
    assert_eq!(two.wait(), Err(emptied));
    let two = start(&seats[1]);
    assert_ne!(two.identity().member.store, before.member.store);
    let joiner = Joiner {
        node: NodeId(2),
        address: seats[1].address.clone(),
        part: MemberRole::Learner,
    };
    eventually("the change to be taken", || {
        one.client().attach(vec![joiner.clone()]).ok()
    });
    let read = eventually("a leader", || two.client().query(()).ok());
    assert_eq!(read, (5, 1));
}

#[test]
fn a_server_continues_alone_and_restarts_from_a_snapshot() {
    let folder = tempfile::tempdir().unwrap();
    let seats = seats(folder.path(), 2);
    let (one, two) = (start(&seats[0]), start(&seats[1]));
    elect(&one);
    add(&one.client(), 5);
    let (cluster, client) = (one.identity().cluster, one.client());
    let others = 1;
    let refused = client.solo(cluster, Force::No);
    assert_eq!(refused, Err(ClientError::OtherVoters { others }));
    drop(two);
    let alone = client.solo(cluster, Force::Yes).unwrap();
    assert!(alone.committed <= alone.last);
    assert_eq!(add(&client, 1), (6, 2));
    let snapshot = client.snapshot().unwrap();
    assert!(snapshot.index.0 > alone.last);
    one.shutdown().unwrap();
    let one = start(&seats[0]);
    assert_ne!(one.identity().cluster, cluster);
    let read = eventually("a leader", || one.client().query(()).ok());
    assert_eq!(read, (6, 2));
}
