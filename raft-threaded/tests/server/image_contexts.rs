//! The end of an image context, which may own a database.

use std::sync::Mutex;
use std::sync::mpsc::{Sender, channel};

use raft_core::replica::{Applied, ImageContext, Serde, StateMachine};
use raft_core::{Bytes, ClusterId, GroupId, NodeId};
use raft_threaded::{Force, Host, HostOptions, init_host};

use crate::support::{eventually, free_port};

/// Reports its end, and then panics.
struct Database(Sender<&'static str>);

impl Drop for Database {
    fn drop(&mut self) {
        self.0.send("closed").unwrap();
        panic!("planned panic");
    }
}

/// Returns its context only once, so that the replica is its only owner.
struct Machine(Mutex<Option<Database>>);

impl StateMachine for Machine {
    type Command = Serde<()>;
    type Query = ();
    type Reply = ();
    type Image = Serde<()>;

    fn apply(&mut self, _: Applied<Serde<()>>) {}

    fn query(&self, (): &()) {}

    fn image(&self) -> Serde<()> {
        Serde(())
    }

    fn image_context(&self) -> Option<ImageContext> {
        self.0.lock().unwrap().take().map(ImageContext::new)
    }

    fn restore(&mut self, _: Serde<()>) {}

    fn encode_reply(_: &()) -> Option<Bytes> {
        None
    }

    fn decode_reply(_: &Bytes) -> Option<()> {
        None
    }
}

/// The driving thread dropped the context of a deleted replica, so a panic stopped all groups.
#[test]
fn a_host_survives_the_drop_of_a_context_and_calls_on_deleted_after_it() {
    let folder = tempfile::tempdir().unwrap();
    init_host(NodeId(1), ClusterId(1), folder.path()).unwrap();
    let address = format!("127.0.0.1:{}", free_port());
    let listen = address.parse().unwrap();
    let mut options = HostOptions::new(folder.path(), listen, [(NodeId(1), address)]);
    options.log.segment_bytes = 1 << 20;
    let (report, reports) = channel();
    let deleted = report.clone();
    options.on_deleted(move |_| deleted.send("deleted").unwrap());
    let machine = move |_| Some(Machine(Some(Database(report.clone())).into()));
    let host = Host::start(options, machine).unwrap();

    let groups = [1, 2, 3, 4].map(GroupId);
    host.create_all(groups.map(|group| (group, vec![NodeId(1)])))
        .unwrap();
    let client = host.client(groups[1]).unwrap();
    eventually("a snapshot", || client.snapshot().ok());
    for group in &groups[..2] {
        host.delete(*group, Force::Yes).unwrap();
        assert_eq!(Vec::from_iter(reports.try_iter()), ["closed", "deleted"]);
    }
    // A second panic while the first unwinds would abort the process.
    host.shutdown().unwrap();
    assert_eq!(Vec::from_iter(reports.try_iter()), ["closed", "closed"]);
}
