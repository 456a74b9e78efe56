//! The cluster of a connection, and a server that has none.

use raft_core::remote::{AdminRequest, LinkId, PortInput};
use raft_core::replica::{Applied, Output, Replica, Serde, StateMachine};
use raft_core::{
    Bytes, ClusterId, Configuration, GroupId, Identity, Index, Member, NodeId, Options, Outcome,
    RequestId, Restored, StorageId, Time,
};

use super::driver::Driver;
use super::wire;

const CLUSTER: ClusterId = ClusterId(0xc1);

struct Stateless;

impl StateMachine for Stateless {
    type Command = Serde<()>;
    type Query = ();
    type Reply = ();
    type Image = Serde<()>;

    fn apply(&mut self, _: Applied<Serde<()>>) {}

    fn query(&self, (): &()) {}

    fn image(&self) -> Serde<()> {
        Serde(())
    }

    fn restore(&mut self, _: Serde<()>) {}

    fn encode_reply(_: &()) -> Option<Bytes> {
        None
    }

    fn decode_reply(_: &Bytes) -> Option<()> {
        None
    }
}

fn replica() -> Replica<Stateless> {
    let member = Member {
        node: NodeId(1),
        store: StorageId(1),
    };
    let identity = Identity {
        group: GroupId(0),
        cluster: CLUSTER,
        member,
    };
    let restored = Restored::new(identity, Configuration::of_voters([member]));
    Replica::new(Time(0), Options::default(), restored, Stateless, 0).expect("a valid state")
}

/// Lets a replica of [`CLUSTER`] answer a request for its position. Returns the cluster to which the next query is bound.
fn cluster_after(driver: &mut Driver, link: LinkId, position: &[u8]) -> Option<ClusterId> {
    driver.send(link, 1, position);
    let work = driver.take_work();
    let id = work.id();
    let work = work.decode::<Stateless>().expect("nothing to decode");
    let mut replica = replica();
    let request = RequestId(1);
    let submitted = work.submit(driver.now, request, &mut replica);
    let receipt = submitted.expect("the replica takes the request");
    let outcome = Outcome::ReadReady(Index(1));
    let response = receipt.respond(driver.now, &replica, Output::Done { request, outcome });
    driver.handle(PortInput::Done(id, response.encode::<Stateless>()));

    driver.send(link, 2, &wire::query());
    driver.take_work().cluster()
}

#[test]
fn the_first_position_binds_a_connection_to_its_cluster() {
    let mut driver = Driver::new(|_| {});
    let link = driver.connect();
    let cluster = cluster_after(&mut driver, link, &wire::position());
    assert_eq!(cluster, Some(CLUSTER));
}

/// The groups of a host may belong to different clusters.
#[test]
fn the_position_of_a_named_group_does_not_bind_the_connection() {
    let mut driver = Driver::new(|options| options.host_cluster = Some(ClusterId(1)));
    let link = driver.connect();
    let position = wire::in_group(7, &wire::position());
    assert_eq!(cluster_after(&mut driver, link, &position), None);
}

#[test]
fn a_server_without_a_cluster_explains_why_it_has_no_members() {
    let mut driver = Driver::new(|_| {});
    driver.replicas.roster.is_current = false;
    let link = driver.connect();
    driver.send(link, 1, &wire::order(&AdminRequest::Members));
    let answer = driver.read(link).remove(0);
    assert_eq!(answer.kind, wire::NOT_DONE);
    let why = String::from_utf8_lossy(&answer.fields);
    assert!(why.contains("is in no cluster"), "{why}");
}
