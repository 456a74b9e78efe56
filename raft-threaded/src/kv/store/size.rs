//! The size of the data in memory and on disk, and its growth by a command. No reply of the store depends on them.
//!
//! Invariant: the figures for memory are at least what the allocator takes, and a command adds at most its [`Growth`].

use core::iter::Sum;
use core::ops::Add;

use super::map::Shards;
use super::{Expiry, KvCommand, Step};

/// The memory of a key besides its name and value. The reference counts, the length and their rounding take up to 48 bytes,
/// and its slot takes 24 in a vector that is at least half full.
const KEY_MEMORY_BYTES: u64 = 96;
/// The memory of a lifetime besides two copies of the key: a pair with two times, and a place in a half-full tree.
const LIFETIME_MEMORY_BYTES: u64 = KEY_MEMORY_BYTES + 112;
/// The space that counts for a pair on disk, besides its bytes. A snapshot needs less.
const PAIR_DISK_BYTES: u64 = 64;

/// Returns the memory for keys and values of this length.
///
/// mimalloc rounds a block up by as much as a quarter, and the blocks of one size leave up to a tenth of their page unused.
/// Every block counts with the worst case. Its true size would jump when a single byte is appended.
const fn allocated(bytes: usize) -> u64 {
    bytes as u64 * 11 / 8
}

/// The size of some data.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Size {
    pub(crate) memory_bytes: u64,
    pub(crate) disk_bytes: u64,
}

impl Size {
    pub(super) const fn of(values: &Shards, lifetimes: &Shards) -> Self {
        let keys = values.len() as u64;
        let expiring = lifetimes.len() as u64;
        // The queue of deadlines has another copy of each key that expires.
        let bytes = values.bytes() + 2 * lifetimes.bytes();
        Self {
            memory_bytes: allocated(bytes)
                + keys * KEY_MEMORY_BYTES
                + expiring * LIFETIME_MEMORY_BYTES,
            disk_bytes: bytes as u64 + (keys + 2 * expiring) * PAIR_DISK_BYTES,
        }
    }
}

/// The most that a write can add to the memory of the data.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Growth {
    pub(crate) bytes: u64,
    pub(crate) stores_value: bool,
}

impl Growth {
    const fn of_value(key: &[u8], value_bytes: usize) -> Self {
        Self {
            // One more for the rounding of the sum.
            bytes: allocated(key.len() + value_bytes) + 1 + KEY_MEMORY_BYTES,
            stores_value: true,
        }
    }

    const fn of_lifetime(key: &[u8]) -> Self {
        // A deadline, and a time of day.
        let times = 2 * size_of::<u64>();
        Self {
            bytes: allocated(2 * (key.len() + times)) + 1 + LIFETIME_MEMORY_BYTES,
            stores_value: false,
        }
    }
}

impl Add for Growth {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self {
            bytes: self.bytes + other.bytes,
            stores_value: self.stores_value || other.stores_value,
        }
    }
}

impl Sum for Growth {
    fn sum<I: Iterator<Item = Self>>(all: I) -> Self {
        all.fold(Self::default(), Self::add)
    }
}

impl KvCommand {
    /// Returns the growth if none of its keys has a value or a lifetime yet.
    pub(crate) fn growth(&self) -> Growth {
        match self {
            Self::Set {
                key,
                value,
                expiry: Expiry::After(_),
                ..
            } => Growth::of_value(key, value.len()) + Growth::of_lifetime(key),
            Self::Set { key, value, .. }
            | Self::SetNx { key, value }
            | Self::Append { key, value } => Growth::of_value(key, value.len()),
            Self::IncrBy { key, .. } => Growth::of_value(key, super::NUMBER_BYTES_MAX),
            Self::MSet(pairs) => pairs
                .iter()
                .map(|(key, value)| Growth::of_value(key, value.len()))
                .sum(),
            Self::Expire { key, .. } => Growth::of_lifetime(key),
            Self::All { steps, .. } => steps.iter().map(Step::growth).sum(),
            Self::GetDel(_) | Self::Del(_) | Self::FlushAll | Self::Persist(_) => Growth::default(),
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

impl Step {
    pub(crate) fn growth(&self) -> Growth {
        match self {
            Self::Write(command) => command.growth(),
            Self::Read(_) => Growth::default(),
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use raft_core::Span;

    use super::*;
    use crate::kv::store::expiry::from_time_of_day;
    use crate::kv::store::{Condition, KvStore};

    fn command(kind: u8, key: Bytes, value: Bytes) -> KvCommand {
        let set = |key, value, expiry| KvCommand::Set {
            key,
            value,
            condition: Condition::Always,
            get: false,
            expiry,
        };
        match kind % 10 {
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
            _ => KvCommand::GetDel(key),
        }
    }

    properties! {
        /// Regression: `EXPIRE` counted as free, and almost tripled the data of full nodes, which aborted.
        fn no_command_adds_more_than_its_growth(steps: Vec<(u8, u8, u8)>) -> bool {
            let mut store = KvStore::default();
            store.accept(2);
            steps.into_iter().all(|(kind, key, value)| {
                let key = vec![b'k'; usize::from(key % 4) * 67];
                let command = command(kind, key.into(), vec![b'v'; value.into()].into());
                let most = store.size().memory_bytes + command.growth().bytes;
                store.execute(command);
                store.size().memory_bytes <= most
            })
        }
    }
}
