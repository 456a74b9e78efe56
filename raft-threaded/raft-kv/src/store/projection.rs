//! Predicts whether writes enlarge the data, so that a full node accepts those that do not.
//!
//! Writes that are accepted but not applied are part of the prediction. Otherwise each write of a
//! pipeline could spend the room of the same deleted key. Writes at other nodes are not known.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use super::size::{KeySize, StoredSize};
use super::{Condition, Expiry, KvCommand, NUMBER_BYTES_MAX, Step, hash};

/// The most keys that are looked up for one write, because the node does nothing else meanwhile.
const KEYS_MAX: usize = 10_000;

/// The sizes that keys will have after the pending writes, by the hash of the key.
#[derive(Debug, Default)]
pub(crate) struct Projection(BTreeMap<u64, Pending>);

#[derive(Debug, Default)]
struct Pending {
    writes: usize,
    size: Option<KeySize>,
    /// Whether the key may be larger than `size`, or exist although that is `None`.
    is_uncertain: bool,
}

/// The predicted effect of one write.
#[derive(Debug, Default)]
pub(crate) struct Change {
    sizes: BTreeMap<u64, Option<KeySize>>,
    /// For a transaction that its watched keys can abort: the smallest size that each key may have
    /// afterwards. Later writes can rely only on that.
    smallest: Option<BTreeMap<u64, Option<KeySize>>>,
    added_bytes: u64,
    removed_bytes: u64,
    removes_all: bool,
}

impl Change {
    pub(crate) const fn adds_data(&self) -> bool {
        // The other steps after `FLUSHALL` are a single write to an empty store.
        self.added_bytes > self.removed_bytes && !self.removes_all
    }
}

impl Projection {
    /// Predicts the effect of commands that are applied together. Returns `None` for too many keys.
    pub(crate) fn predict<'a>(
        &self,
        commands: impl IntoIterator<Item = &'a KvCommand>,
        stored: StoredSize<'_>,
    ) -> Option<Change> {
        let mut prediction = Prediction {
            pending: self,
            stored,
            change: Change::default(),
        };
        for command in commands {
            prediction.execute(command)?;
        }
        Some(prediction.change)
    }

    /// Notes that a write is accepted.
    pub(crate) fn add(&mut self, change: &Change) {
        for (key, size) in change.smallest.as_ref().unwrap_or(&change.sizes) {
            let pending = self.0.entry(*key).or_default();
            pending.writes += 1;
            pending.size = *size;
            pending.is_uncertain |= change.smallest.is_some();
        }
    }

    /// Notes that an accepted write has its answer.
    pub(crate) fn remove(&mut self, change: &Change) {
        for key in change.sizes.keys() {
            if let Entry::Occupied(mut pending) = self.0.entry(*key) {
                pending.get_mut().writes -= 1;
                if pending.get().writes == 0 {
                    pending.remove();
                }
            }
        }
    }
}

struct Prediction<'a> {
    pending: &'a Projection,
    stored: StoredSize<'a>,
    change: Change,
}

impl Prediction<'_> {
    fn execute(&mut self, command: &KvCommand) -> Option<()> {
        let lasting = |value_bytes| {
            Some(KeySize {
                value_bytes,
                expires: false,
            })
        };
        match command {
            KvCommand::Set {
                key,
                value,
                condition,
                expiry,
                ..
            } => {
                let pending = self.pending.0.get(&hash(key));
                let may_exist = pending.is_some_and(|pending| pending.is_uncertain);
                let condition = if *condition == Condition::Present && may_exist {
                    Condition::Always
                } else {
                    *condition
                };
                self.update(key, |before| {
                    after_set(before, value.len(), condition, *expiry)
                })
            }
            KvCommand::SetNx { key, value } => {
                self.update(key, |before| before.or(lasting(value.len())))
            }
            KvCommand::MSet(pairs) => pairs
                .iter()
                .try_for_each(|(key, value)| self.update(key, |_| lasting(value.len()))),
            // A counter can gain only a few digits, and must not stop at 9 or 99.
            KvCommand::IncrBy { key, .. } => {
                self.update(key, |before| before.or(lasting(NUMBER_BYTES_MAX)))
            }
            KvCommand::Append { key, value } => self.update(key, |before| {
                let mut size = before.unwrap_or_default();
                size.value_bytes += value.len();
                Some(size)
            }),
            KvCommand::Expire { key, .. } => self.set_expires(key, true),
            KvCommand::Persist(key) => self.set_expires(key, false),
            KvCommand::Calendar(_) => Some(()),
            KvCommand::GetDel(key) => self.update(key, |_| None),
            KvCommand::Del(keys) => keys.iter().try_for_each(|key| self.update(key, |_| None)),
            KvCommand::FlushAll => {
                self.change.removes_all = true;
                Some(())
            }
            KvCommand::All { watched, steps } => {
                if !watched.0.is_empty() {
                    self.change.smallest = Some(self.change.sizes.clone());
                }
                steps
                    .iter()
                    .filter_map(Step::command)
                    .try_for_each(|command| self.execute(command))
            }
        }
    }

    fn set_expires(&mut self, key: &[u8], expires: bool) -> Option<()> {
        self.update(key, |before| before.map(|size| KeySize { expires, ..size }))
    }

    fn update(
        &mut self,
        key: &[u8],
        effect: impl FnOnce(Option<KeySize>) -> Option<KeySize>,
    ) -> Option<()> {
        let hash = hash(key);
        let before = match (self.change.sizes.get(&hash), self.pending.0.get(&hash)) {
            (Some(size), _) => *size,
            (None, Some(pending)) => pending.size,
            (None, None) => (self.stored)(key),
        };
        let after = effect(before);
        let bytes = |size: &Option<KeySize>| size.map_or(0, |size| size.data_bytes(key));
        self.change.removed_bytes += bytes(&before);
        self.change.added_bytes += bytes(&after);
        if let Some(sizes) = &mut self.change.smallest {
            let smallest = sizes.entry(hash).or_insert(before);
            *smallest = core::cmp::min_by_key(*smallest, after, bytes);
        }
        self.change.sizes.insert(hash, after);
        (self.change.sizes.len() <= KEYS_MAX).then_some(())
    }
}

fn after_set(
    before: Option<KeySize>,
    value_bytes: usize,
    condition: Condition,
    expiry: Expiry,
) -> Option<KeySize> {
    if !condition.holds(before.is_some()) {
        return before;
    }
    let expires = match expiry {
        Expiry::Never => false,
        Expiry::Kept => before.is_some_and(|size| size.expires),
        Expiry::After(_) => true,
    };
    Some(KeySize {
        value_bytes,
        expires,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::KvStore;
    use crate::store::size::tests::command;

    properties! {
        fn predictions_are_exact_however_many_writes_are_pending(steps: Vec<(u8, u8, u8)>, applied: u8) -> bool {
            let commands = steps.into_iter().map(command);
            // The digits of counters are left out on purpose.
            let mut commands = commands.filter(|command| !matches!(command, KvCommand::IncrBy { .. }));
            let mut store = KvStore::default();
            for command in commands.by_ref().take(usize::from(applied % 16)) {
                store.execute(command);
            }
            let behind = store.frozen();
            let mut projection = Projection::default();
            let mut changes = Vec::new();
            for command in commands {
                let change = projection.predict([&command], &|key| behind.key_size(key)).unwrap();
                let expected = store.size().data_bytes + change.added_bytes - change.removed_bytes;
                store.execute(command);
                assert_eq!(store.size().data_bytes, expected);
                projection.add(&change);
                changes.push(change);
            }
            changes.iter().for_each(|change| projection.remove(change));
            projection.0.is_empty()
        }
    }
}
