//! Decides whether the watched keys of a transaction have changed.
//!
//! Read first: `key_versions.rs`.
//!
//! Invariant: [`KvStore::has_conflict`] uses only replicated state. [`KvStore::renew`] also uses
//! what only this replica knows, and so decides only what is proposed.

use bytes::Bytes;
use raft_core::Index;

use super::key_versions::OVERDUE;
use super::{KvStore, Watched, hash};

/// A watched key with its version.
type Watch = (Bytes, Index);

impl KvStore {
    /// Whether a watched key may have changed.
    pub(super) fn has_conflict(&self, watched: &Watched) -> bool {
        let differs = |(key, version): &&Watch| self.version(key) != *version;
        let mut others = watched.0.iter().filter(differs);
        if !self.versions.is_recent_replicated() {
            return others.next().is_some();
        }
        let others: Option<Vec<_>> = others.map(|watch| self.to_look_up(watch)).collect();
        others.is_none_or(|others| self.versions.are_unwritten(&others).contains(&false))
    }

    /// Gives watched keys their present versions, if this replica knows that they are unchanged.
    pub(crate) fn renew<'a>(&self, watched: impl IntoIterator<Item = &'a mut Watch>) {
        let mut others = Vec::new();
        let mut looked_up = Vec::new();
        for watch in watched {
            let (key, version) = watch;
            if self.is_unchanged(key, *version) {
                // This replica may be behind the one that answered the `WATCH`.
                *version = self.version(key).max(*version);
            } else if let Some(key) = self.to_look_up(watch) {
                looked_up.push(key);
                others.push(watch);
            }
        }
        let are_unwritten = self.versions.are_unwritten(&looked_up);
        for ((key, version), is_unwritten) in others.into_iter().zip(are_unwritten) {
            if is_unwritten {
                *version = self.version(key);
            }
        }
    }

    /// Returns a number whose change tells that watched keys should be renewed, before the recent
    /// writes no longer reach back to their versions.
    pub(crate) const fn renewal_round(&self) -> u64 {
        self.versions.quarter()
    }

    /// Returns the hash and the version of a watched key as the recent writes have them. None if
    /// the key has become overdue, which is a change without a write.
    fn to_look_up(&self, (key, version): &Watch) -> Option<(u64, Index)> {
        let was_overdue = version.0 & OVERDUE != 0;
        (was_overdue == self.is_overdue(key)).then(|| (hash(key), Index(version.0 & !OVERDUE)))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use raft_core::Span;
    use raft_core::replica::{Command, Image, StateMachine};

    use super::*;
    use crate::fixtures::entry_id;
    use crate::store::{Condition, Expiry, KvCommand, KvImage};

    fn write(store: &mut KvStore, keys: impl IntoIterator<Item = Bytes>) {
        let pairs = keys.into_iter().map(|key| (key, Bytes::new()));
        store.apply_at(store.at.0 + 1, KvCommand::MSet(pairs.collect()));
    }

    fn keys(prefix: &str, count: usize) -> impl Iterator<Item = Bytes> {
        (0..count).map(move |number| format!("{prefix}:{number}").into())
    }

    fn watch(store: &KvStore, keys: impl Iterator<Item = Bytes>) -> Watched {
        Watched(keys.map(|key| (key.clone(), store.version(&key))).collect())
    }

    fn agreed() -> KvStore {
        let mut store = KvStore::default();
        store.version_agreed(entry_id(1, 1), 3);
        store
    }

    fn image(store: &KvStore) -> Vec<u8> {
        let mut bytes = Vec::new();
        store.image().write(&mut bytes).unwrap();
        bytes
    }

    fn restored(store: &KvStore) -> KvStore {
        let mut copy = KvStore::default();
        copy.restore(KvImage::read(&mut &image(store)[..]).unwrap());
        copy.version_agreed(entry_id(1, 1), store.agreed);
        copy.at = store.at;
        copy
    }

    /// The oracle is the last write of each key. All of these keys share one version.
    #[test]
    fn a_key_conflicts_exactly_if_it_was_written_itself() {
        let shares = |key: &Bytes| hash(key) % (1 << 16) == 7;
        let sharing: Vec<Bytes> = keys("k", usize::MAX).filter(shares).take(3).collect();
        for order in 0..3_usize.pow(5) {
            let mut store = agreed();
            let mut written = BTreeMap::new();
            let mut watches = Vec::new();
            for turn in 0..5 {
                for key in &sharing {
                    watches.push((turn, watch(&store, [key.clone()].into_iter())));
                }
                let key = &sharing[order / 3_usize.pow(turn) % 3];
                write(&mut store, [key.clone(), key.clone()]);
                written.insert(key, turn);
            }
            for (turn, mut watched) in watches {
                let expected = written.get(&watched.0[0].0) >= Some(&turn);
                assert_eq!(store.has_conflict(&watched), expected, "{order}");
                store.renew(&mut watched.0);
                let (key, version) = &watched.0[0];
                assert_eq!(store.version(key) != *version, expected, "{order}");
            }
        }
    }

    #[test]
    fn before_the_agreement_only_a_renewal_tells_keys_apart() {
        let mut store = KvStore::default();
        let mut watched = watch(&store, keys("watched", 1_000));
        write(&mut store, keys("other", 1_000));
        assert!(store.has_conflict(&watched), "as earlier releases decide");
        assert_eq!(image(&store), image(&restored(&store)));
        store.renew(&mut watched.0);
        assert!(!store.has_conflict(&watched));
    }

    #[test]
    fn replicas_that_knew_different_writes_are_equal_after_the_agreement() {
        let mut store = KvStore::default();
        let watched = watch(&store, keys("watched", 1_000));
        write(&mut store, keys("other", 1_000));
        let mut copy = restored(&store);
        for store in [&mut store, &mut copy] {
            store.version_agreed(entry_id(1, 2), 3);
            assert!(store.has_conflict(&watched));
            write(store, keys("later", 10));
        }
        assert_eq!(image(&store), image(&copy));
    }

    #[test]
    fn a_restored_replica_forgets_the_same_writes_and_a_renewal_outlasts_them() {
        let mut store = agreed();
        let old = watch(&store, keys("watched", 100));
        let mut renewed = old.clone();
        write(&mut store, keys("other", 40_001));
        let mut copy = restored(&store);
        assert!(!store.has_conflict(&old) && !copy.has_conflict(&old));
        assert!(store.renewal_round() > 0);
        store.renew(&mut renewed.0);
        for store in [&mut store, &mut copy] {
            write(store, keys("other", 40_000));
            assert!(store.has_conflict(&old));
            assert!(!store.has_conflict(&renewed));
        }
        assert!(image(&store) == image(&copy));
    }

    #[test]
    fn a_removal_of_all_keys_is_a_conflict() {
        let mut store = agreed();
        write(&mut store, keys("watched", 1));
        let mut watched = watch(&store, keys("watched", 1));
        store.apply_at(9, KvCommand::FlushAll);
        write(&mut store, keys("other", 10));
        store.renew(&mut watched.0);
        assert!(store.has_conflict(&watched));
    }

    #[test]
    fn an_encoded_write_of_an_overdue_key_has_the_effect_of_a_decoded_one() {
        let set = |key: Bytes, expiry| KvCommand::Set {
            key,
            value: "v".into(),
            condition: Condition::Always,
            get: false,
            expiry,
        };
        let mut store = agreed();
        for key in keys("k", 10_050) {
            store.apply_at(2, set(key, Expiry::After(Span(1))));
        }
        for index in 3..6 {
            store.elapsed(entry_id(1, index), Span(10));
        }
        store.elapsed(entry_id(1, 6), Span(100));
        let overdue = keys("k", 10_050).find(|key| store.is_overdue(key));
        let command = set(overdue.unwrap(), Expiry::Never);
        let mut copy = restored(&store);
        if store
            .apply_encoded(entry_id(1, 7), &command.encode())
            .is_none()
        {
            store.apply_at(7, command.clone());
        }
        copy.apply_at(7, command);
        assert!(image(&store) == image(&copy));
    }
}
