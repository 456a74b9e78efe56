//! The memory of removed pairs that no later pair has reused.
//!
//! An allocator keeps blocks of one size together, and gives a page to another size only once all of its blocks are free. So
//! a store whose values change their size can occupy much more memory than it uses.

/// The number of sizes between two powers of two, as a power of two. mimalloc and jemalloc have four.
const STEPS_LOG: u32 = 2;
/// The bytes of a block besides key and value.
const HEADER_BYTES: usize = 20;
/// The largest block that shares its page, as a power of two.
const SHARED_LOG: u32 = 19;

/// An upper bound for the free blocks between the pairs of one map. Pages that became empty still count.
#[derive(Clone, Debug)]
pub(super) struct Holes {
    /// The number of free blocks of each class of sizes.
    blocks: [u32; (SHARED_LOG << STEPS_LOG) as usize],
}

impl Default for Holes {
    fn default() -> Self {
        Self { blocks: [0; _] }
    }
}

/// Returns the class of a pair with a key and value of this length.
const fn class_of(pair_bytes: usize) -> usize {
    let last = pair_bytes + HEADER_BYTES - 1;
    let power = last.ilog2();
    let step = (last >> (power - STEPS_LOG)) % (1 << STEPS_LOG);
    (power << STEPS_LOG) as usize + step
}

const fn block_bytes(class: usize) -> u64 {
    let power = class >> STEPS_LOG;
    let steps = (1 << STEPS_LOG) + class % (1 << STEPS_LOG) + 1;
    ((steps as u64) << power) >> STEPS_LOG
}

impl Holes {
    pub(super) fn note_added(&mut self, pair_bytes: usize) {
        if let Some(blocks) = self.blocks.get_mut(class_of(pair_bytes)) {
            *blocks = blocks.saturating_sub(1);
        }
    }

    pub(super) fn note_removed(&mut self, pair_bytes: usize) {
        if let Some(blocks) = self.blocks.get_mut(class_of(pair_bytes)) {
            *blocks = blocks.saturating_add(1);
        }
    }

    pub(super) fn bytes(&self) -> u64 {
        let classes = self.blocks.iter().enumerate();
        classes
            .map(|(class, blocks)| u64::from(*blocks) * block_bytes(class))
            .sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_pair_of_about_the_same_size_fills_a_hole() {
        let mut holes = Holes::default();
        holes.note_removed(4_100);
        holes.note_removed(1 << 20);
        for other in [0, 4_096 - HEADER_BYTES, 5_121 - HEADER_BYTES, 8 << 20] {
            holes.note_added(other);
            assert_eq!(holes.bytes(), 5_120);
        }
        holes.note_added(5_120 - HEADER_BYTES);
        assert_eq!(holes.bytes(), 0);
    }
}
