//! Programs that read the store of their state machine directly, after a read barrier.

use std::path::Path;
use std::pin::pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use raft_core::replica::{
    Applied, Durable, Image, ImageContext, ImageError, Serde, Sink, Source, StateMachine,
};
use raft_core::{Bytes, ClusterId, Configuration, EntryId, GroupId, Lag, NodeId, Rejection, Span};
use raft_threaded::{
    Client, Host, HostOptions, InitialMember, Joiner, MemberRole, Server, init, init_host,
    init_joiner,
};

use crate::support::{LONG_ELECTION_TIMEOUT, elect, eventually, free_port, server_options};

const PATIENCE: Duration = Duration::from_secs(60);

/// The database of one node.
#[derive(Default)]
struct Database {
    /// The settled value, and the number of members.
    committed: Mutex<(u64, usize)>,
    /// Holding it makes `settle` slow.
    commits: Mutex<()>,
    /// The values of the images that were read for this node.
    staged: Mutex<Vec<u64>>,
}

/// Keeps the last command.
struct Register {
    value: u64,
    members: usize,
    database: Arc<Database>,
}

struct Staged(Serde<u64>);

impl Register {
    fn on(database: &Arc<Database>) -> Self {
        Self {
            value: 0,
            members: 0,
            database: Arc::clone(database),
        }
    }
}

impl Image for Staged {
    fn write(&self, sink: &mut dyn Sink) -> Result<(), ImageError> {
        self.0.write(sink)
    }

    fn read(source: &mut dyn Source) -> Result<Self, ImageError> {
        let database = ImageContext::of::<Arc<Database>>(source)?;
        let value = Serde::read(source)?;
        database.staged.lock().unwrap().push(value.0);
        Ok(Self(value))
    }
}

impl StateMachine for Register {
    type Command = Serde<u64>;
    type Query = ();
    type Reply = ();
    type Image = Staged;

    fn apply(&mut self, entry: Applied<Serde<u64>>) {
        self.value = entry.command.0;
    }

    fn members_changed(&mut self, _: EntryId, configuration: &Configuration) {
        self.members = configuration.members().len();
    }

    fn query(&self, (): &()) {}

    fn image(&self) -> Staged {
        Staged(Serde(self.value))
    }

    fn image_context(&self) -> Option<ImageContext> {
        Some(ImageContext::new(Arc::clone(&self.database)))
    }

    fn restore(&mut self, Staged(Serde(value)): Staged) {
        self.value = value;
    }

    fn durable(&self) -> Option<Durable> {
        Some(Durable::default())
    }

    fn settle(&mut self, _: &Durable) {
        let _commit = self.database.commits.lock();
        *self.database.committed.lock().unwrap() = (self.value, self.members);
    }

    fn encode_reply(_: &()) -> Option<Bytes> {
        None
    }

    fn decode_reply(_: &Bytes) -> Option<()> {
        None
    }
}

fn write(client: &Client<Register>, value: u64) {
    eventually("a write", || client.propose(Serde(value)).ok());
}

/// Checks a second member, which has joined after the value 100 was written.
fn check_reads(leader: &Client<Register>, member: &Client<Register>, database: &Database) {
    let read = || *database.committed.lock().unwrap();
    // `attach` can return before a learner knows its cluster.
    eventually("a barrier", || member.read_barrier().ok());
    assert_eq!(read(), (100, 2));
    assert_eq!(*database.staged.lock().unwrap(), [100]);

    for value in 1..=40 {
        let slow_commit = database.commits.lock().unwrap();
        write(leader, value);
        let mut barrier = pin!(member.to_async().read_barrier());
        // The barrier has its read index once this later request has one.
        eventually("a position", || member.position().ok());
        assert_ne!(read().0, value, "a position waits for nothing");
        let polled = barrier
            .as_mut()
            .poll(&mut Context::from_waker(Waker::noop()));
        assert!(!matches!(polled, Poll::Ready(Ok(_))), "a stale read");
        drop(slow_commit);
        member.with_timeout(PATIENCE).read_barrier().unwrap();
        assert_eq!(read().0, value, "a stale read");
    }
}

fn seat(folder: &Path, node: u64) -> InitialMember {
    InitialMember {
        node: NodeId(node),
        data: folder.join(node.to_string()),
        address: format!("127.0.0.1:{}", free_port()),
    }
}

/// Programs took `position` for a barrier, and read stale data at a follower whose `settle` was slow.
#[test]
fn no_read_after_a_barrier_is_stale_at_a_follower_or_a_learner() {
    for part in [MemberRole::Voter, MemberRole::Learner] {
        let folder = tempfile::tempdir().unwrap();
        let seats = [1, 2].map(|node| seat(folder.path(), node));
        init(&seats[..1]).unwrap();
        init_joiner(NodeId(2), &seats[1].data).unwrap();
        let databases: [Arc<Database>; 2] = Default::default();
        let [leader, member] = [0, 1].map(|place| {
            let seat = &seats[place];
            let mut options = server_options(&seat.data, seat.address.parse().unwrap());
            options.node.request_timeout = Span::from(PATIENCE);
            Server::start(options, Register::on(&databases[place])).unwrap()
        });
        elect(&leader);
        write(&leader.client(), 100);
        let joiner = Joiner {
            node: NodeId(2),
            address: seats[1].address.clone(),
            part,
        };
        eventually("a member", || {
            leader.client().attach(vec![joiner.clone()]).ok()
        });
        check_reads(&leader.client(), &member.client(), &databases[1]);
    }
}

#[test]
fn no_read_after_a_barrier_is_stale_on_a_host() {
    const GROUP: GroupId = GroupId(1);
    let folder = tempfile::tempdir().unwrap();
    let seats = [1, 2].map(|node| seat(folder.path(), node));
    let peers = seats.clone().map(|seat| (seat.node, seat.address));
    let databases: [Arc<Database>; 2] = Default::default();
    let hosts = [0, 1].map(|place| {
        let seat = &seats[place];
        init_host(seat.node, ClusterId(7), &seat.data).unwrap();
        let listen = seat.address.parse().unwrap();
        let mut options = HostOptions::new(&seat.data, listen, peers.clone());
        options.log.segment_bytes = 1 << 20;
        options.node.election_timeout = LONG_ELECTION_TIMEOUT;
        options.node.request_timeout = Span::from(PATIENCE);
        let database = Arc::clone(&databases[place]);
        Host::start(options, move |_| Some(Register::on(&database))).unwrap()
    });
    hosts[0].create(GROUP, &[NodeId(1)]).unwrap();
    let leader = hosts[0].client(GROUP).unwrap();
    write(&leader, 100);
    eventually("a member", || hosts[0].attach(GROUP, NodeId(2)).ok());
    check_reads(&leader, &hosts[1].client(GROUP).unwrap(), &databases[1]);
}

/// Regression: reads at a follower that restored a large snapshot blamed the majority.
#[test]
fn a_read_at_a_loading_follower_says_so() {
    let folder = tempfile::tempdir().unwrap();
    let seats = [1, 2, 3].map(|node| seat(folder.path(), node));
    init(&seats).unwrap();
    let start = |seat: &InitialMember, database: &Arc<Database>| {
        let mut options = server_options(&seat.data, seat.address.parse().unwrap());
        options.node.election_timeout = Span::from_millis(500);
        options.node.request_timeout = Span::from_secs(1);
        Server::start(options, Register::on(database)).unwrap()
    };
    let [first, _second, third] = seats.each_ref().map(|seat| start(seat, &Arc::default()));
    write(&third.client(), 1);
    eventually("a snapshot", || third.client().snapshot().ok());
    third.shutdown().unwrap();
    write(&first.client(), 2);

    let database = Arc::<Database>::default();
    let third;
    // A failed test drops this before the server, which waits for its image.
    let slow_image = database.staged.lock().unwrap();
    third = start(&seats[2], &database);
    let client = third.client().without_retries();
    let loading = Some(Rejection::Behind(Lag::LoadingSnapshot).into());
    eventually("the cause", || {
        (client.query(()).err() == loading).then_some(())
    });
    eventually("the cause", || {
        (client.read_barrier().err() == loading).then_some(())
    });
    drop(slow_image);
    client.with_timeout(PATIENCE).read_barrier().unwrap();
}
