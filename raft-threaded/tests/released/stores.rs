//! Data of a state machine with a durable store of its own: the bytes that it gets in `settle`,
//! with the sessions, the agreement and the cluster.

use std::fs;
use std::path::Path;
use std::sync::{Arc, Mutex};

use raft_core::replica::{
    Applied, Durable, Sequence, Serde, Serial, SessionId, StateMachine, decode_reply, encode_reply,
};
use raft_core::{Bytes, EntryId, Index, RestoreError, Term};
use raft_threaded::{Server, ServerOptions, StartError};
use serde::{Deserialize, Serialize};

use super::support::{eventually, free_port};
use super::{begin, options, verify};

/// The members of this cluster have agreed, so its store names the cluster.
const AGREED: &str = "agreed";
/// Those of this one have not, and its store has only the sessions.
const NOT_AGREED: &str = "not-agreed";
/// The store of a third cluster, whose entries have the same ids as those of [`AGREED`].
const FOREIGN_STORE: &str = "foreign.json";
const STORE: &str = "store.json";

/// The contents of a machine's own store.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct Store {
    numbers: Vec<u64>,
    applied_term: u64,
    applied_index: u64,
    sessions: Vec<u8>,
}

impl Store {
    fn read(file: &Path) -> Self {
        serde_json::from_slice(&fs::read(file).unwrap()).unwrap()
    }

    fn write(&self, file: &Path) {
        fs::write(file, serde_json::to_vec(self).unwrap()).unwrap();
    }
}

/// A list of numbers. Commands and queries return all of them.
#[derive(Default)]
pub(super) struct Numbers {
    pub(super) numbers: Vec<u64>,
    /// `None` in a machine that is in memory only.
    store: Option<Arc<Mutex<Store>>>,
}

impl StateMachine for Numbers {
    type Command = Serde<u64>;
    type Query = ();
    type Reply = Vec<u64>;
    type Image = Serde<Vec<u64>>;

    fn apply(&mut self, entry: Applied<Serde<u64>>) -> Vec<u64> {
        self.numbers.push(entry.command.0);
        self.numbers.clone()
    }

    fn query(&self, (): &()) -> Vec<u64> {
        self.numbers.clone()
    }

    fn encode_reply(reply: &Vec<u64>) -> Option<Bytes> {
        Some(encode_reply(reply))
    }

    fn decode_reply(bytes: &Bytes) -> Option<Vec<u64>> {
        decode_reply(bytes)
    }

    fn image(&self) -> Serde<Vec<u64>> {
        Serde(self.numbers.clone())
    }

    fn restore(&mut self, image: Serde<Vec<u64>>) {
        // The snapshot and the log have everything, too, and would hide a store that is not read.
        assert!(self.store.is_none(), "the snapshot replaces the store");
        self.numbers = image.0;
    }

    fn durable(&self) -> Option<Durable> {
        let store = self.store.as_ref()?.lock().unwrap();
        Some(Durable {
            applied: entry_id(store.applied_term, store.applied_index),
            sessions: store.sessions.clone(),
        })
    }

    fn settle(&mut self, durable: &Durable) {
        if let Some(store) = &self.store {
            *store.lock().unwrap() = Store {
                numbers: self.numbers.clone(),
                applied_term: durable.applied.term.0,
                applied_index: durable.applied.index.0,
                sessions: durable.sessions.clone(),
            };
        }
    }
}

pub(super) fn entry_id(term: u64, index: u64) -> EntryId {
    EntryId {
        term: Term(term),
        index: Index(index),
    }
}

fn start(options: ServerOptions, store: &Arc<Mutex<Store>>) -> Result<Server<Numbers>, StartError> {
    let machine = Numbers {
        numbers: store.lock().unwrap().numbers.clone(),
        store: Some(Arc::clone(store)),
    };
    Server::start(options, machine)
}

/// Adds a number in a session, or returns the reply that the session has kept.
fn add_once(server: &Server<Numbers>, session: SessionId, sequence: u64) -> Vec<u64> {
    let serial = Serial {
        session,
        sequence: Sequence(sequence),
        lowest: Sequence(1),
    };
    let add = || server.client().propose_in(serial, Serde(100 * sequence));
    eventually("a reply", || add().ok())
}

/// Writes a data folder, and a store that is ahead of its snapshot and behind its log. The first
/// two numbers are the id of the session.
fn write_cluster(folder: &Path, agrees: bool) {
    let store = Arc::default();
    let server = start(begin(folder.join("node-1")), &store).unwrap();
    let client = server.client();
    if agrees {
        eventually("the agreement", || client.agree_version(0).ok());
    }
    let session = eventually("a session", || client.register().ok());
    client.propose(Serde(session.0.term.0)).unwrap();
    client.propose(Serde(session.0.index.0)).unwrap();
    add_once(&server, session, 1);
    client.snapshot().unwrap();
    let numbers = add_once(&server, session, 2);
    let settled = eventually("the store to have both", || {
        Some(store.lock().unwrap().clone()).filter(|store| store.numbers == numbers)
    });
    settled.write(&folder.join(STORE));
    add_once(&server, session, 3);
    server.shutdown().unwrap();
}

pub(super) fn write(folder: &Path) {
    write_cluster(&folder.join(AGREED), true);
    write_cluster(&folder.join(NOT_AGREED), false);
    let foreign = tempfile::tempdir().unwrap();
    write_cluster(foreign.path(), true);
    fs::copy(foreign.path().join(STORE), folder.join(FOREIGN_STORE)).unwrap();
}

fn check_cluster(folder: &Path) {
    let data = folder.join("node-1");
    verify(&data);
    let store = Store::read(&folder.join(STORE));
    let [term, index, 100, 200] = store.numbers[..] else {
        panic!("expected a session and two numbers, found {store:?}");
    };
    let session = SessionId(entry_id(term, index));
    let all = [term, index, 100, 200, 300];
    let store = Arc::new(Mutex::new(store));
    // The second start finds what this version has stored.
    for _ in 0..2 {
        let server = start(options(&data, free_port()), &store).unwrap();
        assert_eq!(add_once(&server, session, 1), all[..3]);
        assert_eq!(add_once(&server, session, 2), all[..4]);
        assert_eq!(add_once(&server, session, 3), all);
        assert_eq!(server.client().query(()).unwrap(), all);
        server.shutdown().unwrap();
    }
}

pub(super) fn check(folder: &Path) {
    let foreign = Arc::new(Mutex::new(Store::read(&folder.join(FOREIGN_STORE))));
    let data = folder.join(AGREED).join("node-1");
    let refusal = start(options(&data, free_port()), &foreign).err();
    let is_refused = matches!(
        refusal,
        Some(StartError::Restore(RestoreError::StateMachine { .. }))
    );
    assert!(is_refused, "the store of another cluster: {refusal:?}");
    check_cluster(&folder.join(AGREED));
    check_cluster(&folder.join(NOT_AGREED));
}
