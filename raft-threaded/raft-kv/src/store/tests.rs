//! Tests of the store as a whole, and helpers for the tests of its parts.

use raft_core::replica::Image;

use super::*;
use crate::fixtures::entry_id;

impl KvStore {
    /// Applies a command as the entry with this index.
    pub(crate) fn apply_at(&mut self, index: u64, command: KvCommand) -> KvReply {
        let id = entry_id(1, index);
        self.apply(Applied { id, command })
    }
}

pub(crate) fn set(key: &'static str, value: impl ToString) -> KvCommand {
    KvCommand::MSet(vec![(key.into(), value.to_string().into())])
}

/// Returns the image of a store as it is written.
fn bytes(image: &KvImage) -> Vec<u8> {
    let mut bytes = Vec::new();
    image.write(&mut bytes).unwrap();
    bytes
}

pub(super) fn with(keys: core::ops::Range<u32>) -> KvStore {
    let mut store = KvStore::default();
    for key in keys {
        let key = format!("key:{key}");
        store.put(key.as_bytes(), key.as_bytes());
    }
    store
}

#[test]
fn an_image_does_not_change_with_the_store() {
    let mut store = with(0..5_000);
    let image = store.image();
    store.remove(&[Bytes::from("key:7")]);
    store.put(b"key:8", b"new");
    store.put(b"more", b"");
    store.remove(&[Bytes::from("key:9"), Bytes::from("key:9")]);
    assert_eq!(store.len(), 4_999);
    store.restore(KvImage::read(&mut &bytes(&image)[..]).unwrap());
    assert_eq!(store.len(), 5_000);
    assert_eq!(store.get(b"key:8"), Some(&b"key:8"[..]));
    assert_eq!(store.get(b"more"), None);
}

/// Only some replicas know which keys a `FLUSHALL` removed, but all have to agree on the result of transactions.
#[test]
fn a_restored_replica_agrees_on_all_versions_after_a_removal_of_all_keys() {
    let mut store = with(0..3);
    let mut restored = KvStore::default();
    store.apply_at(4, KvCommand::FlushAll);
    store.apply_at(5, set("a", ""));
    restored.restore(KvImage::read(&mut &bytes(&store.image())[..]).unwrap());
    for store in [&mut store, &mut restored] {
        store.apply_at(6, KvCommand::FlushAll);
    }
    assert_eq!(bytes(&store.image()), bytes(&restored.image()));
    let versions = [&b"key:1"[..], b"a", b"absent"].map(|key| {
        assert_eq!(store.version(key), restored.version(key));
        let unchanged = [4, 5].map(|since| store.is_unchanged(key, Index(since)));
        (store.version(key), unchanged)
    });
    let expected = [[true, true], [false, false], [true, true]];
    assert_eq!(versions, expected.map(|unchanged| (Index(6), unchanged)));
    assert!(!restored.is_unchanged(b"absent", Index(3)));
}

/// The released program takes a time of day for a long lifetime. Its nodes never see one, but if they did, all replicas
/// would still have to do the same.
#[test]
fn a_time_of_day_has_its_meaning_only_after_the_agreement() {
    let expire = |millis| KvCommand::Expire {
        key: "key:0".into(),
        after: expiry::from_time_of_day(millis).unwrap(),
    };
    let mut store = with(0..1);
    assert_eq!(store.version_of(&expire(7)), 1);
    let steps = vec![Step::Write(KvCommand::FlushAll), Step::Write(expire(7))];
    let watched = Watched::default();
    assert_eq!(store.version_of(&KvCommand::All { watched, steps }), 1);
    assert_eq!(store.version_of(&KvCommand::FlushAll), 0);

    assert_eq!(store.execute(expire(7)), Reply::Integer(1));
    let left = store.expiries.left(b"key:0", Span(0));
    assert_eq!(left, Some(expiry::SPAN_MAX));
    assert_eq!(store.time_of_day(b"key:0"), None);
    store.version_agreed(entry_id(0, 9), 1);
    assert_eq!(store.execute(expire(7)), Reply::Integer(1));
    assert_eq!(store.expiries.left(b"key:0", Span(0)), left);
    assert_eq!(store.time_of_day(b"key:0"), Some(7));
    store.execute(KvCommand::Persist("key:0".into()));
    assert_eq!(store.execute(expire(7)), Reply::Integer(0));
}

/// Each node copied up to 64 MiB for a transaction of many small reads, outside of the memory for clients.
#[test]
fn a_large_reply_to_a_transaction_shares_its_values_with_the_store() {
    for query in [KvQuery::Get("a".into()), KvQuery::MGet(vec!["a".into()])] {
        let mut store = KvStore::default();
        store.apply_at(1, set("a", "x".repeat(4_000)));
        let steps = vec![Step::Read(query); 100];
        let mut last = store.do_all(&Watched::default(), steps);
        while let Reply::Array(mut replies) = last {
            last = replies.pop().unwrap();
        }
        let Reply::Bulk(value) = last else {
            panic!("expected a value, found {last:?}");
        };
        assert_eq!(value.as_ptr(), store.get(b"a").unwrap().as_ptr());
    }
}
