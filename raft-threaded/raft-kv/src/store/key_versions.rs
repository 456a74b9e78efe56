//! The entries that last wrote the keys, for `WATCH`.
//!
//! Keys share a fixed number of versions by their hashes. If two keys share one, a write to either
//! changes both. The list of recent writes then tells which key was written. A transaction fails
//! without need only if the list does not reach back far enough; it never succeeds wrongly.
//!
//! The versions decide whether a transaction is executed, so they are the same on all replicas. A removal of all keys
//! changes all of them, also those of keys that did not exist. Each replica remembers for itself which keys it removed:
//! see [`Versions::changed`].

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use raft_core::Index;
use raft_core::replica::{ImageError, Sink, Source};

use super::image::read_array;
use super::recent_writes::{RecentWrites, Write};

/// The number of versions.
const COUNT: usize = 1 << 16;
/// The number of versions in a page.
const PAGE: usize = 1 << 8;
/// The size of an encoded version with its position.
const WRITTEN_BYTES: usize = 12;
/// The flag in the encoded number of versions if the recent writes follow them.
const HAS_RECENT: u32 = 1 << 31;

/// The flag in the version of an overdue key, whose expiry is a change that no entry has recorded yet.
pub(super) const OVERDUE: u64 = 1 << 62;

/// Whether a key whose last change is `changed` is as it was at `since`.
pub(crate) fn is_unchanged(changed: Index, since: Index) -> bool {
    changed <= since && changed.0 & OVERDUE == since.0 & OVERDUE
}

/// The index of the last entry that wrote each key, or a key with the same version.
#[derive(Clone, Debug)]
pub(crate) struct Versions {
    /// The last entry that removed all keys.
    floor: Index,
    /// The last entry of which this replica does not know the keys that it removed.
    unknown: Index,
    /// The versions by hash, without the effect of `floor` on keys that did not exist. A page is created by its first
    /// write, and shared with frozen copies until it changes.
    pages: Vec<Option<Arc<[Index; PAGE]>>>,
    recent: RecentWrites,
    /// Whether all replicas have the same recent writes. Until then, each knows those that it has
    /// applied, and images have none.
    is_recent_replicated: bool,
}

impl Default for Versions {
    fn default() -> Self {
        Self {
            floor: Index(0),
            unknown: Index(0),
            pages: vec![None; COUNT / PAGE],
            recent: RecentWrites::default(),
            is_recent_replicated: false,
        }
    }
}

fn place(hash: u64) -> usize {
    // Computed in 64 bits, so that the result does not depend on the processor.
    usize::try_from(hash % COUNT as u64).unwrap_or_default()
}

/// Returns a number that is equal for keys that share a version.
pub(crate) fn place_of(key: &[u8]) -> usize {
    place(super::hash(key))
}

impl Versions {
    pub(crate) fn get(&self, hash: u64) -> Index {
        self.written(hash).max(self.floor)
    }

    fn written(&self, hash: u64) -> Index {
        let place = place(hash);
        let page = self.pages[place / PAGE].as_ref();
        page.map_or(Index(0), |page| page[place % PAGE])
    }

    /// Returns the last entry that changed a key, or one with the same version, as far as this replica knows. It is earlier
    /// than the version if all keys were removed since, and this key did not exist.
    pub(crate) fn changed(&self, hash: u64) -> Index {
        self.written(hash).max(self.unknown)
    }

    /// Records a write of the key with this hash.
    #[inline]
    pub(crate) fn set(&mut self, hash: u64, index: Index) {
        let previous = self.replace(hash, index).max(self.floor);
        self.recent.push(Write { hash, previous });
    }

    #[inline(always)]
    fn replace(&mut self, hash: u64, index: Index) -> Index {
        let place = place(hash);
        let page = self.pages[place / PAGE].get_or_insert_with(|| Arc::new([Index(0); PAGE]));
        core::mem::replace(&mut Arc::make_mut(page)[place % PAGE], index)
    }

    /// Changes all versions, because all keys were removed: those with these hashes, if they are known.
    pub(super) fn set_all(&mut self, index: Index, removed: Option<impl Iterator<Item = u64>>) {
        match removed {
            Some(removed) => {
                for hash in removed {
                    self.replace(hash, index);
                }
            }
            None => self.unknown = index,
        }
        self.floor = index;
        self.recent.clear();
    }

    /// Makes the recent writes a part of the replicated state. All replicas begin with none.
    pub(super) fn replicate_recent(&mut self) {
        if !core::mem::replace(&mut self.is_recent_replicated, true) {
            self.recent.clear();
        }
    }

    pub(super) const fn is_recent_replicated(&self) -> bool {
        self.is_recent_replicated
    }

    /// Frees the recent writes. For stores that only serve computations.
    pub(super) fn forget_recent(&mut self) {
        self.recent.clear();
    }

    pub(super) const fn quarter(&self) -> u64 {
        self.recent.quarter()
    }

    /// Takes hashes of keys, each with an earlier version. Returns for each whether the recent
    /// writes prove that only other keys have changed that version.
    pub(super) fn are_unwritten(&self, keys: &[(u64, Index)]) -> Vec<bool> {
        let mut are_unwritten = vec![false; keys.len()];
        if keys.is_empty() {
            return are_unwritten;
        }
        let mut is_wanted = vec![false; COUNT];
        let mut undecided = BTreeMap::<_, Vec<usize>>::new();
        for (number, (hash, since)) in keys.iter().enumerate() {
            is_wanted[place(*hash)] = true;
            let numbers = undecided.entry((place(*hash), *since)).or_default();
            numbers.push(number);
        }
        // Go back to the write that replaced the earlier version. All later ones are known by then.
        let mut written = BTreeSet::new();
        let writes = self.recent.iter().rev();
        for write in writes.filter(|write| is_wanted[place(write.hash)]) {
            written.insert(write.hash);
            let decided = undecided.remove(&(place(write.hash), write.previous));
            for number in decided.unwrap_or_default() {
                let (hash, _) = keys[number];
                are_unwritten[number] = !written.contains(&hash);
            }
            if undecided.is_empty() {
                break;
            }
        }
        are_unwritten
    }

    /// Returns the last entry that removed all keys.
    pub(crate) const fn removed_all(&self) -> Index {
        self.floor
    }

    /// Writes only versions above `floor`, which are few in a small store.
    pub(crate) fn write(&self, sink: &mut dyn Sink) -> Result<(), ImageError> {
        let mut known = Vec::new();
        for (number, page) in self.pages.iter().enumerate() {
            let page = page.iter().flat_map(|page| page.iter()).enumerate();
            let page = page.filter(|(_, index)| **index > self.floor);
            known.extend(page.map(|(place, index)| (number * PAGE + place, index)));
        }
        let mut count = u32::try_from(known.len()).unwrap_or(u32::MAX);
        if self.is_recent_replicated {
            count |= HAS_RECENT;
        }
        sink.write(&self.floor.0.to_le_bytes())?;
        sink.write(&count.to_le_bytes())?;
        for (place, index) in known {
            let place = u32::try_from(place).unwrap_or(u32::MAX);
            sink.write(&place.to_le_bytes())?;
            sink.write(&index.0.to_le_bytes())?;
        }
        if self.is_recent_replicated {
            self.recent.write(sink)?;
        }
        Ok(())
    }

    pub(crate) fn read(source: &mut dyn Source) -> Result<Self, ImageError> {
        let floor = Index(u64::from_le_bytes(read_array(source)?));
        let mut versions = Self {
            floor,
            unknown: floor,
            ..Self::default()
        };
        let count = u32::from_le_bytes(read_array(source)?);
        for _ in 0..count & !HAS_RECENT {
            let [a, b, c, d, index @ ..] = read_array::<WRITTEN_BYTES>(source)?;
            let place = u32::from_le_bytes([a, b, c, d]);
            if place as usize >= COUNT {
                let why = "a version has an invalid position";
                return Err(ImageError::Malformed(why.to_string()));
            }
            versions.replace(place.into(), Index(u64::from_le_bytes(index)));
        }
        if count & HAS_RECENT != 0 {
            versions.recent = RecentWrites::read(source)?;
            versions.is_recent_replicated = true;
        }
        Ok(versions)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_image_keeps_the_version_of_every_key() {
        let mut versions = Versions::default();
        for hash in 0..2_000_u64 {
            versions.set(hash * 77, Index(hash));
        }
        versions.set_all(Index(1_000), Some([77].into_iter()));
        versions.set(5, Index(3_000));
        let mut bytes = Vec::new();
        versions.write(&mut bytes).unwrap();
        let read = Versions::read(&mut &bytes[..]).unwrap();
        assert!((0..200_000).all(|hash| read.get(hash) == versions.get(hash)));
        assert_eq!(read.get(5), Index(3_000));
        // An image has no versions before the removal of all keys, so that images of all replicas are equal.
        let changed = |of: &Versions| [5, 77, 154].map(|hash| of.changed(hash).0);
        assert_eq!(changed(&versions), [3_000, 1_000, 2]);
        assert_eq!(changed(&read), [3_000, 1_000, 1_000]);
        for end in 0..bytes.len().min(100) {
            assert!(Versions::read(&mut &bytes[..end]).is_err());
        }
    }
}
