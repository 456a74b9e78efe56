//! The parts of the store that routines read on other threads: single keys, or a frozen copy of all.

use std::collections::BTreeMap;
use std::fmt::Debug;

use bytes::Bytes;
use raft_core::{Index, Span};

pub(crate) use super::map::pair::Pair;
use super::size::KeySize;
use super::{KvStore, hash};

/// A state that does not change, and that may lack keys.
pub(crate) trait Base: Debug {
    /// Returns a key as it is at a time of the clock, or none if this state lacks it.
    fn key(&self, key: &[u8], clock: Span) -> Option<KeyState>;

    /// Returns the store, if this state has all keys.
    fn whole(&self) -> Option<&KvStore>;

    /// Returns the version of the commands on which the members have agreed.
    fn agreed(&self) -> u32;
}

/// All that commands can find out about a key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct KeyState {
    /// The key with its value, which shares the memory of the store.
    pub(crate) pair: Option<Pair>,
    /// The remaining lifetime.
    pub(crate) left: Option<Span>,
    /// Whether that lifetime has started, so that its end is fixed.
    pub(crate) has_deadline: bool,
    /// The time of day at which it expires, in milliseconds since 1970, if a client has named it.
    pub(crate) time_of_day: Option<u64>,
    /// The entry that wrote it last, or another key that shares its version.
    pub(crate) version: Index,
    /// The last entry that may have changed it. It is earlier if all keys were removed while this one did not exist.
    pub(crate) changed: Index,
}

impl KeyState {
    pub(crate) fn size(&self) -> Option<KeySize> {
        Some(KeySize {
            value_bytes: self.pair.as_ref()?.value().len(),
            expires: self.left.is_some(),
        })
    }
}

/// Some keys of a store at one time. It costs much less than a frozen copy, and later writes need not copy shards.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Excerpt {
    pub(crate) keys: BTreeMap<Bytes, KeyState>,
    pub(crate) agreed: u32,
}

impl Base for Excerpt {
    fn key(&self, key: &[u8], _: Span) -> Option<KeyState> {
        self.keys.get(key).cloned()
    }

    fn whole(&self) -> Option<&KvStore> {
        None
    }

    fn agreed(&self) -> u32 {
        self.agreed
    }
}

impl Base for KvStore {
    fn key(&self, key: &[u8], clock: Span) -> Option<KeyState> {
        Some(self.key_state(key, clock))
    }

    fn whole(&self) -> Option<&KvStore> {
        Some(self)
    }

    fn agreed(&self) -> u32 {
        self.agreed
    }
}

impl KvStore {
    /// Returns a key as it is at a time of the clock.
    pub(crate) fn key_state(&self, key: &[u8], clock: Span) -> KeyState {
        let pair = self.pair(key);
        KeyState {
            pair: pair.cloned(),
            left: pair.and_then(|_| self.expiries.left(key, clock)),
            has_deadline: self.expiries.has_deadline(key),
            time_of_day: pair.and_then(|_| self.expiries.time_of_day(key)),
            version: self.version(key),
            changed: self.changed(key),
        }
    }

    pub(crate) fn key_size(&self, key: &[u8]) -> Option<KeySize> {
        self.key_state(key, self.expiries.clock()).size()
    }

    /// Adds a key of another store. For stores that only serve computations.
    pub(crate) fn insert(&mut self, key: &[u8], state: &KeyState) {
        let Some(pair) = &state.pair else {
            return;
        };
        self.put(key, &[]);
        self.values.share(hash(key), pair);
        if let Some(left) = state.left {
            self.expiries.set(key, left);
        }
        if let Some(millis) = state.time_of_day {
            self.expiries.set_time_of_day(key, millis);
        }
    }

    /// Returns a copy that shares the data, and in which no key expires.
    pub(crate) fn frozen(&self) -> Self {
        Self {
            values: self.values.clone(),
            expiries: self.expiries.frozen(),
            versions: self.versions.clone(),
            at: self.at,
            agreed: self.agreed,
            ..Self::default()
        }
    }
}
