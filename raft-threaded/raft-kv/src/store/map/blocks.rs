//! The allocator's blocks for the pairs of a map: those in use, and the holes of removed pairs.
//!
//! An allocator keeps blocks of one size together, and gives a page to another size only once all of its blocks are free. So
//! a store whose values change their size can occupy much more memory than it uses.

/// The number of sizes between two powers of two, as a power of two. mimalloc and jemalloc have four.
const STEPS_LOG: u32 = 2;
/// The bytes of a block besides key and value.
const HEADER_BYTES: usize = 20;
/// The largest block that shares its page, as a power of two.
const SHARED_LOG: u32 = 19;
const CLASSES: usize = (SHARED_LOG << STEPS_LOG) as usize;
const KIB: u64 = 1 << 10;

/// The part of its page that a block of each class takes in mimalloc, with the unused rest.
const SHARES: [u64; CLASSES] = {
    let mut shares = [0; CLASSES];
    let mut class = 0;
    while class < CLASSES {
        let block = block_bytes(class).next_multiple_of(16);
        let page = if block <= 10 * KIB {
            64 * KIB
        } else if block <= 84 * KIB {
            512 * KIB
        } else {
            4_096 * KIB
        };
        // The header of the page is shorter than this.
        let usable = page - KIB / 2;
        shares[class] = page.div_ceil(usable / block);
        class += 1;
    }
    shares
};

/// The blocks of one map.
#[derive(Clone, Debug)]
pub(super) struct Blocks {
    used_bytes: u64,
    /// The number of free blocks of each class of sizes. Pages that became empty still count.
    holes: [u32; CLASSES],
}

impl Default for Blocks {
    fn default() -> Self {
        Self {
            used_bytes: 0,
            holes: [0; _],
        }
    }
}

/// Returns the memory for a pair with a key and value of this length.
pub(crate) fn memory_of(pair_bytes: usize) -> u64 {
    SHARES
        .get(class_of(pair_bytes))
        .copied()
        .unwrap_or_else(|| {
            // A larger block has a page of its own, whose header can take a slice of 64 KiB.
            let block = (pair_bytes + HEADER_BYTES) as u64;
            let step = match block / (1_024 * KIB) {
                0..2 => 64 * KIB,
                2..8 => 256 * KIB,
                8.. => 1_024 * KIB,
            };
            block.next_multiple_of(step) + 64 * KIB
        })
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

impl Blocks {
    pub(super) fn note_added(&mut self, pair_bytes: usize) {
        self.used_bytes += memory_of(pair_bytes);
        if let Some(blocks) = self.holes.get_mut(class_of(pair_bytes)) {
            *blocks = blocks.saturating_sub(1);
        }
    }

    pub(super) fn note_removed(&mut self, pair_bytes: usize) {
        self.used_bytes -= memory_of(pair_bytes);
        if let Some(blocks) = self.holes.get_mut(class_of(pair_bytes)) {
            *blocks = blocks.saturating_add(1);
        }
    }

    pub(super) const fn used_bytes(&self) -> u64 {
        self.used_bytes
    }

    pub(super) fn hole_bytes(&self) -> u64 {
        let classes = self.holes.iter().enumerate();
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
        let mut blocks = Blocks::default();
        blocks.note_added(4_100);
        blocks.note_added(1 << 20);
        blocks.note_removed(4_100);
        blocks.note_removed(1 << 20);
        for other in [0, 4_096 - HEADER_BYTES, 5_121 - HEADER_BYTES, 8 << 20] {
            blocks.note_added(other);
            assert_eq!(blocks.hole_bytes(), 5_120);
        }
        blocks.note_added(5_120 - HEADER_BYTES);
        assert_eq!(blocks.hole_bytes(), 0);
    }
}
