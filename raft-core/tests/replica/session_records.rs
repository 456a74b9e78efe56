//! A machine's own store can keep each client session as a record.

use std::collections::BTreeMap;

use raft_core::replica::{
    Applied, Durable, Output, Replica, Sequence, Serde, Serial, SessionId, SnapshotDone,
    SnapshotJob, StateMachine,
};
use raft_core::{
    Action, Bytes, ClusterId, Configuration, Entry, GroupId, Identity, Input, Options, RequestId,
    RestoreError, Restored, Span, Time,
};

use super::restores::install;
use super::subject::{Subject, member};

/// Adds up the commands. A clone is the store as the next process finds it.
#[derive(Clone, Debug, Default)]
struct Store {
    sum: u64,
    durable: Durable,
    /// `None` if the machine keeps all sessions in `durable`.
    records: Option<BTreeMap<u64, Vec<u8>>>,
    written_bytes: usize,
}

impl Store {
    fn with_records() -> Self {
        Self {
            records: Some(BTreeMap::new()),
            ..Self::default()
        }
    }

    fn record_count(&self) -> usize {
        self.records.as_ref().unwrap().len()
    }
}

impl StateMachine for Store {
    type Command = Serde<u64>;
    type Query = ();
    type Reply = u64;
    type Image = Serde<u64>;

    fn apply(&mut self, entry: Applied<Serde<u64>>) -> u64 {
        self.sum += entry.command.0;
        self.sum
    }

    fn query(&self, (): &()) -> u64 {
        self.sum
    }

    fn image(&self) -> Serde<u64> {
        Serde(self.sum)
    }

    fn restore(&mut self, image: Serde<u64>) {
        self.sum = image.0;
    }

    fn durable(&self) -> Option<Durable> {
        Some(self.durable.clone())
    }

    fn settle(&mut self, durable: &Durable) {
        self.written_bytes += durable.sessions.len();
        self.durable = durable.clone();
    }

    fn stored_sessions(&self) -> Option<Vec<(u64, Vec<u8>)>> {
        self.records.clone().map(Vec::from_iter)
    }

    fn store_session(&mut self, key: u64, record: Option<&[u8]>) {
        let records = self.records.as_mut().unwrap();
        self.written_bytes += record.map_or(0, <[u8]>::len);
        match record {
            Some(record) => records.insert(key, record.to_vec()),
            None => records.remove(&key),
        };
    }

    fn encode_reply(reply: &u64) -> Option<Bytes> {
        Some(Bytes::copy_from_slice(&reply.to_le_bytes()))
    }

    fn decode_reply(bytes: &Bytes) -> Option<u64> {
        Some(u64::from_le_bytes(bytes[..].try_into().ok()?))
    }
}

/// The only voter of a cluster, with the log that it has written.
struct Node {
    subject: Subject<Store>,
    options: Options,
    log: Vec<Entry>,
}

fn restored(log: &[Entry]) -> Restored {
    let identity = Identity {
        group: GroupId(0),
        cluster: ClusterId(1),
        member: member(1),
    };
    let mut restored = Restored::new(identity, Configuration::of_voters([member(1)]));
    for entry in log {
        restored.hard_state.term = entry.id.term;
        restored.terms.append(entry.id);
        restored.tail.push(entry.clone());
    }
    restored
}

impl Node {
    fn start(options: Options, store: Store, log: Vec<Entry>) -> Self {
        let subject = Subject::of_store(options, restored(&log), store);
        let mut node = Self {
            subject,
            options,
            log,
        };
        let outputs = node.subject.tell(Input::Campaign);
        node.note(outputs);
        node
    }

    fn new(options: Options, store: Store) -> Self {
        Self::start(options, store, Vec::new())
    }

    fn restart(&self, store: Store) -> Self {
        Self::start(self.options, store, self.log.clone())
    }

    fn note(&mut self, outputs: Vec<Output<Store>>) -> Vec<Output<Store>> {
        for output in &outputs {
            if let Output::Action(Action::Persist(persist)) = output {
                self.log.extend(persist.entries.iter().cloned());
            }
        }
        outputs
    }

    fn act(&mut self, act: impl FnOnce(&mut Replica<Store>, Time)) -> Vec<Output<Store>> {
        let outputs = self.subject.act(act);
        self.note(outputs)
    }

    fn store(&self) -> &Store {
        self.subject.replica.unchecked_machine()
    }

    fn register(&mut self) -> SessionId {
        let outputs = self.act(|replica, at| replica.register(at, RequestId(1)));
        let session = outputs.into_iter().find_map(|output| match output {
            Output::Registered { session, .. } => Some(session),
            _ => None,
        });
        session.unwrap()
    }

    /// Proposes the first command of a session, and returns its reply.
    fn add(&mut self, session: SessionId, value: u64) -> Option<u64> {
        let serial = Serial {
            session,
            sequence: Sequence(1),
            lowest: Sequence(1),
        };
        let outputs = self.act(|replica, at| {
            replica.propose_in(at, RequestId(1), serial, &Serde(value));
        });
        outputs.into_iter().find_map(|output| match output {
            Output::Reply { result, .. } => result.ok(),
            _ => None,
        })
    }

    fn is_refused_with(&self, store: Store) -> bool {
        let started = Replica::new(Time(0), self.options, restored(&self.log), store, 0);
        matches!(started, Err(RestoreError::Sessions { .. }))
    }
}

#[test]
fn idle_sessions_add_no_bytes_to_the_write_of_a_command() {
    let bytes_beside = |idle: usize| {
        let mut node = Node::new(Options::default(), Store::with_records());
        let sessions = Vec::from_iter((0..=idle).map(|_| node.register()));
        assert_eq!(node.store().record_count(), idle + 1);
        let before = node.store().written_bytes;
        assert_eq!(node.add(sessions[0], 5), Some(5));
        node.store().written_bytes - before
    };
    assert_eq!(bytes_beside(10_000), bytes_beside(0));
}

#[test]
fn a_repeated_command_gets_its_reply_from_the_records_after_a_restart() {
    let mut node = Node::new(Options::default(), Store::with_records());
    let sessions = [node.register(), node.register()];
    assert_eq!(node.add(sessions[0], 5), Some(5));
    assert_eq!(node.add(sessions[1], 2), Some(7));

    let mut node = node.restart(node.store().clone());
    assert_eq!(node.add(sessions[0], 5), Some(5));
    assert_eq!(node.add(sessions[1], 2), Some(7));
    assert_eq!(node.store().sum, 7);
}

#[test]
fn the_record_of_an_ended_evicted_or_expired_session_is_deleted() {
    let options = Options {
        sessions_max: 2,
        session_timeout: Span::from_secs(60),
        ..Options::default()
    };
    let mut node = Node::new(options, Store::with_records());
    let sessions = [(); 3].map(|()| node.register());
    assert_eq!(node.store().record_count(), 2, "the first is evicted");
    node.act(|replica, at| assert!(replica.end_session(at, RequestId(1), sessions[1])));
    assert_eq!(node.store().record_count(), 1);
    for _ in 0..1_000 {
        node.subject.now = node.subject.now + Span::from_millis(200);
        let outputs = node.subject.tell(Input::Tick);
        node.note(outputs);
    }
    assert_eq!(node.store().record_count(), 0);
    assert!(!node.is_refused_with(node.store().clone()));
}

#[test]
fn a_store_changes_to_records_with_all_its_sessions() {
    let mut node = Node::new(Options::default(), Store::default());
    let sessions = [node.register(), node.register()];
    assert_eq!(node.add(sessions[0], 5), Some(5));

    let node = node.restart(Store {
        records: Some(BTreeMap::new()),
        ..node.store().clone()
    });
    assert_eq!(node.store().record_count(), 2);
    let mut node = node.restart(node.store().clone());
    assert_eq!(node.add(sessions[0], 5), Some(5));
    assert_eq!(node.add(sessions[1], 2), Some(7));
}

#[test]
fn a_store_whose_records_are_not_those_of_its_last_entry_is_refused() {
    let mut node = Node::new(Options::default(), Store::with_records());
    let sessions = [node.register(), node.register()];
    let outdated = node.store().records.clone();
    node.add(sessions[0], 5).unwrap();
    let mut incomplete = node.store().records.clone();
    incomplete.as_mut().unwrap().pop_last();

    assert!(!node.is_refused_with(node.store().clone()));
    for records in [outdated, incomplete, None] {
        let store = Store {
            records,
            ..node.store().clone()
        };
        assert!(node.is_refused_with(store));
    }
}

#[test]
fn a_snapshot_replaces_all_records() {
    let mut leader = Node::new(Options::default(), Store::with_records());
    let session = leader.register();
    leader.add(session, 5).unwrap();
    let outputs = leader.act(|replica, at| replica.snapshot(at, RequestId(1)));
    let taken = outputs.into_iter().find_map(|output| match output {
        Output::Job(SnapshotJob::Take(snapshot, image)) => Some((snapshot.id, image)),
        _ => None,
    });
    let (id, image) = taken.unwrap();

    let store = Store {
        records: Some(BTreeMap::from([(u64::MAX, vec![1])])),
        ..Store::default()
    };
    let mut follower = Subject::follower(Options::default(), store);
    install(&mut follower, id);
    follower.act(|replica, at| replica.complete(at, SnapshotDone::Restored(id, Ok(image))));
    let store = follower.replica.unchecked_machine();
    assert_eq!(store.durable.applied, id);
    assert_eq!(store.records, leader.store().records);
}
