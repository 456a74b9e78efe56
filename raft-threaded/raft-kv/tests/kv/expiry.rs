//! Keys that have expired and still wait for their removal, in the store as a state machine.

use raft_core::replica::{Applied, Image, StateMachine};
use raft_core::{Bytes, EntryId, Index, Span, Term};
use raft_kv::resp::Reply;
use raft_kv::{KvCommand, KvImage, KvQuery, KvStore, Step, Watched};

const LOCK: Bytes = Bytes::from_static(b"lock");

fn id(index: u64) -> EntryId {
    let (term, index) = (Term(1), Index(index));
    EntryId { term, index }
}

fn apply(store: &mut KvStore, index: u64, command: KvCommand) -> Reply {
    let id = id(index);
    store.apply(Applied { id, command }).reply
}

fn image(store: &KvStore) -> Vec<u8> {
    let mut bytes = Vec::new();
    store.image().write(&mut bytes).unwrap();
    bytes
}

/// Returns a transaction that watches the lock from now on, and increments it.
fn watching(store: &KvStore) -> KvCommand {
    let reply = store.query(&KvQuery::Versions(vec![LOCK])).reply;
    let Reply::Array(versions) = reply else {
        panic!("expected versions, found {reply:?}");
    };
    let [Reply::Integer(version)] = versions[..] else {
        panic!("expected one version, found {versions:?}");
    };
    KvCommand::All {
        watched: Watched(vec![(LOCK, Index(version.unsigned_abs()))]),
        steps: vec![Step::Write(KvCommand::IncrBy { key: LOCK, by: 1 })],
    }
}

/// Returns a store in version 1, whose lock has expired behind as many keys as one entry removes.
fn with_backlog() -> KvStore {
    let mut store = KvStore::default();
    store.version_agreed(id(1), 1);
    let others = (0..10_000).map(|key| (Bytes::from(key.to_string()), Span(1)));
    for (key, after) in others.chain([(LOCK, Span(2))]) {
        apply(
            &mut store,
            2,
            KvCommand::MSet(vec![(key.clone(), "7".into())]),
        );
        apply(&mut store, 2, KvCommand::Expire { key, after });
    }
    store.elapsed(id(3), Span(0));
    store.elapsed(id(4), Span(2));
    store
}

/// A lock that expired behind a million other keys stayed readable for seconds.
#[test]
fn an_overdue_key_is_absent_after_the_agreement_also_in_a_restored_store() {
    let (mut store, mut restored) = (with_backlog(), KvStore::default());
    restored.restore(KvImage::read(&mut &image(&store)[..]).unwrap());
    restored.version_agreed(id(1), 1);
    let scan = KvQuery::Scan {
        cursor: 0,
        pattern: None,
        count: 10,
        kind: None,
    };
    let empty_page = Reply::Array(vec![Reply::Bulk("0".into()), Reply::Array(Vec::new())]);
    for store in [&mut store, &mut restored] {
        assert_eq!(store.get(&LOCK), Some(&b"7"[..]));
        let while_alive = watching(store);
        store.version_agreed(id(5), 2);
        assert_eq!(store.query(&KvQuery::Get(LOCK)).reply, Reply::Null);
        assert_eq!(store.query(&KvQuery::PTtl(LOCK)).reply, Reply::Integer(-2));
        assert_eq!(store.query(&scan).reply, empty_page);
        assert_eq!(apply(store, 6, while_alive), Reply::NullArray);
        let again = watching(store);
        let first = Reply::Array(vec![Reply::Integer(1)]);
        assert_eq!(apply(store, 7, again), first);
        assert_eq!(store.query(&KvQuery::PTtl(LOCK)).reply, Reply::Integer(-1));
    }
    assert_eq!(image(&store), image(&restored));
}

#[test]
fn a_transaction_that_watched_an_overdue_key_fails_only_if_it_is_written() {
    let mut store = with_backlog();
    store.version_agreed(id(5), 2);
    let while_overdue = watching(&store);
    let first = Reply::Array(vec![Reply::Integer(1)]);
    assert_eq!(apply(&mut store, 6, while_overdue.clone()), first);
    assert_eq!(apply(&mut store, 7, while_overdue), Reply::NullArray);
}

#[test]
fn a_write_does_not_revive_an_overdue_key() {
    let mut store = with_backlog();
    store.version_agreed(id(5), 2);
    let reply = apply(&mut store, 6, KvCommand::Persist(LOCK));
    assert_eq!((reply, store.get(&LOCK)), (Reply::Integer(0), None));
}
