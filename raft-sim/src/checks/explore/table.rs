//! A compact hash table from fingerprints to words. A slot takes 16 bytes.

/// Uses open addressing, with a load factor of at most 3/4.
#[derive(Debug)]
pub(super) struct Table {
    /// Fingerprint and word. The fingerprint 0 marks an empty slot, so a real 0 is stored as 1.
    slots: Vec<(u64, u64)>,
    length: usize,
}

impl Table {
    pub(super) fn new() -> Self {
        Self {
            slots: vec![(0, 0); 1 << 10],
            length: 0,
        }
    }

    fn place(&self, print: u64) -> usize {
        let mask = self.slots.len() - 1;
        // The low bits select one of several tables.
        let mut place = usize::try_from(print >> 8).unwrap_or(usize::MAX) & mask;
        while self.slots[place].0 != print && self.slots[place].0 != 0 {
            place = (place + 1) & mask;
        }
        place
    }

    pub(super) fn get(&self, print: u64) -> Option<u64> {
        let (found, word) = self.slots[self.place(print.max(1))];
        (found != 0).then_some(word)
    }

    /// Adds a fingerprint. Returns false and changes nothing if it is present.
    pub(super) fn insert(&mut self, print: u64, word: u64) -> bool {
        let print = print.max(1);
        let place = self.place(print);
        if self.slots[place].0 != 0 {
            return false;
        }
        self.slots[place] = (print, word);
        self.length += 1;
        if self.length > self.slots.len() / 4 * 3 {
            self.grow();
        }
        true
    }

    fn grow(&mut self) {
        let larger = vec![(0, 0); self.slots.len() * 2];
        for (print, word) in std::mem::replace(&mut self.slots, larger) {
            if print != 0 {
                let place = self.place(print);
                self.slots[place] = (print, word);
            }
        }
    }
}
