//! State machines with a durable store of their own, which has to belong to the node's cluster.

use std::sync::{Arc, Mutex};

use raft_core::replica::{Applied, Durable, Serde, StateMachine};
use raft_core::{Bytes, NodeId, RestoreError, Span};
use raft_threaded::{
    Force, InitialMember, Server, ServerOptions, StartError, init, restore_backup, solo_stopped,
};
use tempfile::TempDir;

use crate::support::{eventually, free_port};

/// The contents of a store.
type Stored = (Vec<u64>, Durable);

/// Keeps numbers, and stores them after each batch.
struct Numbers(Vec<u64>, Arc<Mutex<Stored>>);

impl StateMachine for Numbers {
    type Command = Serde<u64>;
    type Query = ();
    type Reply = Vec<u64>;
    type Image = Serde<Vec<u64>>;

    fn apply(&mut self, entry: Applied<Serde<u64>>) -> Vec<u64> {
        self.0.push(entry.command.0);
        Vec::new()
    }

    fn query(&self, (): &()) -> Vec<u64> {
        self.0.clone()
    }

    fn image(&self) -> Self::Image {
        Serde(self.0.clone())
    }

    fn restore(&mut self, image: Self::Image) {
        self.0 = image.0;
    }

    fn durable(&self) -> Option<Durable> {
        Some(self.1.lock().unwrap().1.clone())
    }

    fn settle(&mut self, durable: &Durable) {
        *self.1.lock().unwrap() = (self.0.clone(), durable.clone());
    }

    fn encode_reply(_: &Vec<u64>) -> Option<Bytes> {
        None
    }

    fn decode_reply(_: &Bytes) -> Option<Vec<u64>> {
        None
    }
}

/// The only node of a cluster.
struct Node {
    seat: InitialMember,
    store: Arc<Mutex<Stored>>,
    folder: TempDir,
}

impl Node {
    /// Creates a cluster with these numbers.
    fn create(numbers: &[u64]) -> (Self, Server<Numbers>) {
        let folder = tempfile::tempdir().unwrap();
        let seat = InitialMember {
            node: NodeId(1),
            data: folder.path().join("node"),
            address: format!("127.0.0.1:{}", free_port()),
        };
        init(std::slice::from_ref(&seat)).unwrap();
        let store = Arc::default();
        let node = Self {
            seat,
            store,
            folder,
        };
        let server = node.start(Stored::default()).unwrap();
        write(&server, numbers);
        (node, server)
    }

    fn start(&self, stored: Stored) -> Result<Server<Numbers>, StartError> {
        let machine = Numbers(stored.0.clone(), Arc::clone(&self.store));
        *self.store.lock().unwrap() = stored;
        let mut options = ServerOptions::new(&self.seat.data, self.seat.address.parse().unwrap());
        // A slow disk causes no unknown outcomes.
        options.node.request_timeout = Span::from_millis(60_000);
        Server::start(options, machine)
    }

    fn stored(&self) -> Stored {
        self.store.lock().unwrap().clone()
    }

    #[track_caller]
    fn check_serves(&self, stored: Stored, expected: &[u64]) {
        assert_eq!(read(&self.start(stored).unwrap()), expected);
    }

    #[track_caller]
    fn check_refuses(&self, stored: Stored) {
        let result = self.start(stored).map(|server| read(&server));
        let is_refused = matches!(
            result,
            Err(StartError::Restore(RestoreError::StateMachine { .. }))
        );
        assert!(is_refused, "{result:?}");
    }
}

fn write(server: &Server<Numbers>, numbers: &[u64]) {
    read(server);
    for number in numbers {
        server.client().propose(Serde(*number)).unwrap();
    }
}

fn read(server: &Server<Numbers>) -> Vec<u64> {
    eventually("an answer", || server.client().query(()).ok())
}

/// Returns the store of another cluster, at the entry of its second number.
fn foreign() -> Stored {
    Node::create(&[1, 2]).0.stored()
}

/// The store was at a term and index that the log had, too. The node served a mixture of both clusters.
#[test]
fn a_node_does_not_start_on_the_store_of_another_cluster() {
    let (node, server) = Node::create(&[10, 20, 30]);
    drop(server);
    let own = node.stored();
    node.check_refuses(foreign());
    node.check_serves(own, &[10, 20, 30]);
}

/// The snapshot would overwrite the other cluster's data, and stale reads would see that until then.
#[test]
fn a_store_of_another_cluster_is_refused_although_the_snapshot_is_later() {
    let (node, server) = Node::create(&[10, 20, 30]);
    server.client().snapshot().unwrap();
    drop(server);
    node.check_refuses(foreign());
    node.check_serves(Stored::default(), &[10, 20, 30]);
}

#[test]
fn a_store_goes_on_after_solo_and_others_are_still_refused() {
    let (node, server) = Node::create(&[10, 20]);
    let early = node.stored();
    write(&server, &[30]);
    drop(server);
    let own = node.stored();
    solo_stopped(&node.seat.data, None, Force::No).unwrap();
    node.check_refuses(foreign());
    node.check_serves(own, &[10, 20, 30]);

    // Once more while the node runs. A store may lag behind, even by two clusters.
    let server = node.start(node.stored()).unwrap();
    server
        .client()
        .solo(server.identity().cluster, Force::No)
        .unwrap();
    write(&server, &[40]);
    drop(server);
    node.check_serves(node.stored(), &[10, 20, 30, 40]);
    let server = node.start(early.clone()).unwrap();
    assert_eq!(read(&server), [10, 20, 30, 40]);
    server.client().snapshot().unwrap();
    drop(server);
    node.check_serves(node.stored(), &[10, 20, 30, 40]);
    node.check_serves(early, &[10, 20, 30, 40]);
}

#[test]
fn a_restore_replaces_a_store_of_the_old_cluster_but_refuses_one_of_another_restore() {
    let (node, server) = Node::create(&[10]);
    let (early, backup) = (node.stored(), node.folder.path().join("backup"));
    write(&server, &[20]);
    server.client().backup(&backup).unwrap();
    drop(server);
    let restore = |stored: Stored, numbers: &[u64]| {
        let InitialMember { data, address, .. } = &node.seat;
        std::fs::remove_dir_all(data).unwrap();
        restore_backup(&backup, (NodeId(1), address), data).unwrap();
        let server = node.start(stored).unwrap();
        assert_eq!(read(&server), [10, 20]);
        write(&server, numbers);
        drop(server);
        node.stored()
    };
    restore(node.stored(), &[]);
    let first = restore(early, &[30]);
    // Both clusters have the same terms.
    let second = restore(Stored::default(), &[31, 32]);
    node.check_refuses(first);
    node.check_serves(second, &[10, 20, 31, 32]);
}
