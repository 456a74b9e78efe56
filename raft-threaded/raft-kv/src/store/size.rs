//! The size of the data, its memory, and their growth by a command. No reply of the store depends on them.
//!
//! Invariant: the figures for memory are at least what the allocator takes, and a command adds at most its [`Growth`].

use core::iter::Sum;
use core::ops::{Add, Sub};

use super::map::{Shards, blocks};
use super::{Expiry, KvCommand, Step};

/// The memory of the slot of a pair: 24 bytes in a vector that is at least half full.
const SLOT_BYTES: u64 = 48;
/// The memory of a key besides its name and value. The reference counts, the length and their
/// rounding take up to 48 bytes.
const KEY_MEMORY_BYTES: u64 = 48 + SLOT_BYTES;
/// The memory of a lifetime besides two copies of the key: a pair with two times, and a place in a half-full tree.
const LIFETIME_MEMORY_BYTES: u64 = KEY_MEMORY_BYTES + 112;
/// The size that counts for a pair besides its bytes. A snapshot needs less.
const PAIR_DATA_BYTES: u64 = 64;

/// Returns the most memory for keys and values of this length.
///
/// mimalloc rounds a block up by as much as a quarter, and the blocks of one size leave up to a
/// tenth of their page unused.
const fn allocated(bytes: usize) -> u64 {
    bytes as u64 * 11 / 8
}

/// The size of some data.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Size {
    /// The size for a configured quota and for the disk. Operators have chosen their quotas by this
    /// count, so it must never rise for the same data.
    pub(crate) data_bytes: u64,
    pub(crate) memory_bytes: u64,
}

impl Size {
    pub(super) const fn of(values: &Shards, lifetimes: &Shards) -> Self {
        let keys = values.len() as u64;
        let expiring = lifetimes.len() as u64;
        // The queue of deadlines has another copy of each key that expires.
        let lifetime_bytes = 2 * lifetimes.bytes();
        let bytes = (values.bytes() + lifetime_bytes) as u64;
        Self {
            data_bytes: bytes + (keys + 2 * expiring) * PAIR_DATA_BYTES,
            memory_bytes: values.block_bytes()
                + keys * SLOT_BYTES
                + allocated(lifetime_bytes)
                + expiring * LIFETIME_MEMORY_BYTES,
        }
    }

    /// Returns the size of data like this that takes so much memory.
    pub(crate) fn data_bytes_at(self, memory_bytes: u64) -> u64 {
        let product = u128::from(memory_bytes) * u128::from(self.data_bytes);
        let scaled = product.checked_div(self.memory_bytes.into());
        scaled.map_or(memory_bytes, |bytes| bytes.try_into().unwrap_or(u64::MAX))
    }

    /// Returns the most memory that counts once values have brought the data to this size.
    pub(crate) const fn memory_bytes_at(self, data_bytes: u64) -> u64 {
        let added = data_bytes.saturating_sub(self.data_bytes);
        let removed = self.data_bytes.saturating_sub(data_bytes);
        // Empty pairs have the most memory for their size.
        let added = (added / PAIR_DATA_BYTES).saturating_mul(KEY_MEMORY_BYTES);
        self.memory_bytes
            .saturating_add(added)
            .saturating_sub(removed)
    }
}

impl Add<Growth> for Size {
    type Output = Self;

    fn add(self, growth: Growth) -> Self {
        Self {
            data_bytes: self.data_bytes + growth.data_bytes,
            memory_bytes: self.memory_bytes + growth.memory_bytes,
        }
    }
}

/// The properties of a key that decide its size, besides its name.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct KeySize {
    pub(crate) value_bytes: usize,
    pub(crate) expires: bool,
}

/// Looks up a key; `None` if it is absent or not known.
pub(crate) type StoredSize<'a> = &'a dyn Fn(&[u8]) -> Option<KeySize>;

impl KeySize {
    /// Returns its part of [`Size::data_bytes`]. It leaves out the few bytes of a time of day, so
    /// that any lifetime can replace any other.
    pub(super) const fn data_bytes(self, key: &[u8]) -> u64 {
        let pair = key.len() as u64 + PAIR_DATA_BYTES;
        let lifetime = 2 * (pair + size_of::<u64>() as u64);
        pair + self.value_bytes as u64 + if self.expires { lifetime } else { 0 }
    }
}

/// The most that a write can add to the data.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Growth {
    /// The size of the keys and values that it stores, without their lifetimes.
    pub(crate) data_bytes: u64,
    pub(crate) memory_bytes: u64,
}

impl Growth {
    pub(crate) const fn stores_value(self) -> bool {
        self.data_bytes > 0
    }

    fn of_value(key: &[u8], value_bytes: usize) -> Self {
        let pair_bytes = key.len() + value_bytes;
        Self {
            data_bytes: pair_bytes as u64 + PAIR_DATA_BYTES,
            memory_bytes: blocks::memory_of(pair_bytes) + SLOT_BYTES,
        }
    }

    fn of_append(key: &[u8], appended_bytes: usize, stored: StoredSize<'_>) -> Self {
        let mut growth = Self::of_value(key, appended_bytes);
        if let Some(size) = stored(key) {
            // A single byte can move a large value into a much larger block.
            let before = key.len() + size.value_bytes;
            let step = blocks::memory_of(before + appended_bytes) - blocks::memory_of(before);
            growth.memory_bytes = growth.memory_bytes.max(step);
        }
        growth
    }

    const fn of_lifetime(key: &[u8]) -> Self {
        // A deadline, and a time of day.
        let times = 2 * size_of::<u64>();
        Self {
            data_bytes: 0,
            // One more for the rounding of the sum.
            memory_bytes: allocated(2 * (key.len() + times)) + 1 + LIFETIME_MEMORY_BYTES,
        }
    }
}

impl Add for Growth {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self {
            data_bytes: self.data_bytes + other.data_bytes,
            memory_bytes: self.memory_bytes + other.memory_bytes,
        }
    }
}

impl Sub for Growth {
    type Output = Self;

    fn sub(self, other: Self) -> Self {
        Self {
            data_bytes: self.data_bytes - other.data_bytes,
            memory_bytes: self.memory_bytes - other.memory_bytes,
        }
    }
}

impl Sum for Growth {
    fn sum<I: Iterator<Item = Self>>(all: I) -> Self {
        all.fold(Self::default(), Self::add)
    }
}

impl KvCommand {
    /// Returns the growth if it replaces no value and no lifetime.
    pub(crate) fn growth(&self, stored: StoredSize<'_>) -> Growth {
        match self {
            Self::Set {
                key,
                value,
                expiry: Expiry::After(_),
                ..
            } => Growth::of_value(key, value.len()) + Growth::of_lifetime(key),
            Self::Set { key, value, .. } | Self::SetNx { key, value } => {
                Growth::of_value(key, value.len())
            }
            Self::Append { key, value } => Growth::of_append(key, value.len(), stored),
            Self::IncrBy { key, .. } => Growth::of_value(key, super::NUMBER_BYTES_MAX),
            Self::MSet(pairs) => pairs
                .iter()
                .map(|(key, value)| Growth::of_value(key, value.len()))
                .sum(),
            Self::Expire { key, .. } => Growth::of_lifetime(key),
            Self::All { steps, .. } => {
                let commands = steps.iter().filter_map(Step::command);
                commands.map(|command| command.growth(stored)).sum()
            }
            Self::GetDel(_)
            | Self::Del(_)
            | Self::FlushAll
            | Self::Persist(_)
            | Self::Calendar(_) => Growth::default(),
        }
    }

    /// Returns whether its reply can contain values, which a session would keep.
    pub(crate) const fn returns_values(&self) -> bool {
        matches!(
            self,
            Self::Set { get: true, .. } | Self::GetDel(_) | Self::All { .. }
        )
    }
}

#[cfg(test)]
pub(super) mod tests {
    use bytes::Bytes;
    use raft_core::Span;

    use super::*;
    use crate::store::expiry::from_time_of_day;
    use crate::store::{Condition, KvStore};

    /// Returns one of all kinds of commands, for one of four keys.
    pub(crate) fn command((kind, key, value): (u8, u8, u8)) -> KvCommand {
        let condition =
            [Condition::Always, Condition::Absent, Condition::Present][usize::from(key % 3)];
        let key = Bytes::from(vec![b'k'; usize::from(key % 4) * 67]);
        let value = Bytes::from(vec![b'v'; value.into()]);
        let set = |key, value, expiry| KvCommand::Set {
            key,
            value,
            condition,
            get: false,
            expiry,
        };
        match kind % 12 {
            0 => set(key, value, Expiry::After(Span(9))),
            1 => set(key, value, Expiry::Kept),
            2 => KvCommand::SetNx { key, value },
            3 => KvCommand::MSet(vec![(value.clone(), key.clone()), (key, value)]),
            4 => KvCommand::Append { key, value },
            5 => KvCommand::IncrBy { key, by: i64::MIN },
            6 => KvCommand::Expire {
                key,
                after: Span(9),
            },
            7 => KvCommand::Expire {
                key,
                after: from_time_of_day(9).unwrap(),
            },
            8 => KvCommand::Persist(key),
            9 => set(key, value, Expiry::Never),
            10 => KvCommand::Del(vec![key.clone(), key]),
            _ => KvCommand::GetDel(key),
        }
    }

    /// Release 0.1.1 counts this bound against its default quota, which must not tighten.
    #[test]
    fn the_memory_of_a_pair_rises_with_its_length_and_stays_within_the_worst_case() {
        let mut previous = 0;
        for bytes in (0..70_000).chain((70_000..16 << 20).step_by(499)) {
            let memory = Growth::of_value(b"", bytes).memory_bytes;
            let possible = previous.max(bytes as u64)..=allocated(bytes) + KEY_MEMORY_BYTES;
            assert!(possible.contains(&memory), "{memory} for {bytes}");
            previous = memory;
        }
    }

    properties! {
        /// Regression: `EXPIRE` counted as free, and almost tripled the data of full nodes, which aborted.
        fn no_command_adds_more_than_its_growth(steps: Vec<(u8, u8, u8)>) -> bool {
            let mut store = KvStore::default();
            store.accept(2);
            steps.into_iter().map(command).all(|command| {
                let most = (store.size() + command.growth(&|key| store.key_size(key))).memory_bytes;
                store.execute(command);
                store.size().memory_bytes <= most
            })
        }
    }
}
