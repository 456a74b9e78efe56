//! The search's view of completed operations: the remaining history, and the set of operations that are done.
//!
//! Invariant: `put_back` reverses `take_out` if calls are nested.

/// The invocations and returns of all completed operations, ordered by time. Operations can be removed and put
/// back: the "linked list" of Lowe, *Testing for linearizability*, 2016.
#[derive(Debug)]
pub(super) struct Events {
    /// Position 0 is both ends. `places` has the positions of each operation.
    links: Vec<Link>,
    places: Vec<(usize, usize)>,
}

#[derive(Clone, Copy, Debug)]
struct Link {
    event: Event,
    next: usize,
    previous: usize,
}

/// The event at a position of [`Events`].
#[derive(Clone, Copy, Debug)]
pub(super) enum Event {
    /// The end of the list.
    End,
    /// The invocation of this operation.
    Invoked(usize),
    /// The return of an operation, at this time.
    Returned(u64),
}

impl Events {
    /// Creates the list from invocation and return times.
    pub(super) fn new(times: &[(u64, u64)]) -> Self {
        // At equal times invocations come first, because such operations are concurrent.
        let mut events: Vec<(u64, bool, usize)> = Vec::with_capacity(times.len() * 2);
        for (operation, (invoked, returned)) in times.iter().enumerate() {
            events.push((*invoked, false, operation));
            events.push((*returned, true, operation));
        }
        events.sort_unstable();
        let mut links = vec![Link {
            event: Event::End,
            next: 1,
            previous: events.len(),
        }];
        let mut places = vec![(0, 0); times.len()];
        for (time, is_return, operation) in events {
            let place = links.len();
            let event = if is_return {
                places[operation].1 = place;
                Event::Returned(time)
            } else {
                places[operation].0 = place;
                Event::Invoked(operation)
            };
            links.push(Link {
                event,
                next: place + 1,
                previous: place - 1,
            });
        }
        let last = links.len() - 1;
        links[last].next = 0;
        Self { links, places }
    }

    /// Returns the first remaining position, or 0 if there is none.
    pub(super) fn first(&self) -> usize {
        self.links[0].next
    }

    pub(super) fn event(&self, place: usize) -> Event {
        self.links[place].event
    }

    pub(super) fn next(&self, place: usize) -> usize {
        self.links[place].next
    }

    /// Returns the position after the invocation of `operation`, which must be in the list.
    pub(super) fn after_invocation(&self, operation: usize) -> usize {
        self.next(self.places[operation].0)
    }

    /// Returns the same position as if `operation` were removed.
    pub(super) fn next_without(&self, operation: usize) -> usize {
        let next = self.after_invocation(operation);
        if next == self.places[operation].1 {
            self.next(next)
        } else {
            next
        }
    }

    pub(super) fn take_out(&mut self, operation: usize) {
        let (invoked, returned) = self.places[operation];
        for place in [invoked, returned] {
            let Link { next, previous, .. } = self.links[place];
            self.links[previous].next = next;
            self.links[next].previous = previous;
        }
    }

    /// Reverses the latest `take_out` that was not reversed yet.
    pub(super) fn put_back(&mut self, operation: usize) {
        let (invoked, returned) = self.places[operation];
        for place in [returned, invoked] {
            let Link { next, previous, .. } = self.links[place];
            self.links[previous].next = place;
            self.links[next].previous = place;
        }
    }

    /// Returns the remaining operations that were invoked before the first remaining return, and its time.
    pub(super) fn window(&self) -> (Vec<usize>, Option<u64>) {
        let mut operations = Vec::new();
        let mut place = self.first();
        loop {
            match self.event(place) {
                Event::Invoked(operation) => operations.push(operation),
                Event::Returned(time) => return (operations, Some(time)),
                Event::End => return (operations, None),
            }
            place = self.next(place);
        }
    }
}

/// A set of operations, optimized for sets that consist mostly of the first ones.
#[derive(Debug)]
pub(super) struct Done {
    words: Vec<u64>,
    /// The number of leading words that are full.
    low: usize,
    /// The index after the last word that is not empty.
    high: usize,
}

impl Done {
    /// Returns an empty set for this number of operations.
    pub(super) fn new(operations: usize) -> Self {
        Self {
            words: vec![0; operations.div_ceil(64)],
            low: 0,
            high: 0,
        }
    }

    pub(super) fn insert(&mut self, operation: usize) {
        let word = operation / 64;
        self.words[word] |= 1 << (operation % 64);
        self.high = self.high.max(word + 1);
        while self.words.get(self.low) == Some(&u64::MAX) {
            self.low += 1;
        }
    }

    pub(super) fn remove(&mut self, operation: usize) {
        let word = operation / 64;
        self.words[word] &= !(1 << (operation % 64));
        self.low = self.low.min(word);
        while self.high > 0 && self.words[self.high - 1] == 0 {
            self.high -= 1;
        }
    }

    pub(super) fn contains(&self, operation: usize) -> bool {
        self.words[operation / 64] >> (operation % 64) & 1 == 1
    }

    /// Returns all words up to the last one that is not empty.
    pub(super) fn words(&self) -> &[u64] {
        &self.words[..self.high]
    }

    /// Returns the number of leading full words, and the words after them up to the last one that is not empty. Two
    /// sets of the same capacity are equal if and only if these are.
    pub(super) fn compact(&self) -> (usize, &[u64]) {
        (self.low, &self.words[self.low..self.high.max(self.low)])
    }
}

#[cfg(test)]
mod tests {
    use super::{Done, Event, Events};
    use std::collections::BTreeSet;

    properties! {
        fn completed_operations_match_a_plain_set(steps: Vec<(bool, u8)>) -> bool {
            let mut set = BTreeSet::new();
            let mut done = Done::new(256);
            // Insert most of the low operations, so that some words are full.
            for operation in (0..130).filter(|operation| operation % 40 != 7) {
                set.insert(operation);
                done.insert(operation);
            }
            for (insert, operation) in steps {
                let operation = usize::from(operation);
                if insert {
                    set.insert(operation);
                    done.insert(operation);
                } else {
                    set.remove(&operation);
                    done.remove(operation);
                }
                let mut fresh = Done::new(256);
                for operation in &set {
                    fresh.insert(*operation);
                }
                if done.compact() != fresh.compact() {
                    return false;
                }
            }
            (0..256).all(|operation| done.contains(operation) == set.contains(&operation))
        }
    }

    #[test]
    fn removed_operations_can_be_restored_in_reverse_order() {
        let mut events = Events::new(&[(1, 4), (2, 3), (4, 5), (5, 6)]);
        assert_eq!(events.window(), (vec![0, 1], Some(3)));
        events.take_out(1);
        assert_eq!(events.window(), (vec![0, 2], Some(4)));
        events.take_out(0);
        events.take_out(2);
        assert_eq!(events.window(), (vec![3], Some(6)));
        events.take_out(3);
        assert!(matches!(events.event(events.first()), Event::End));
        for operation in [3, 2, 0, 1] {
            events.put_back(operation);
        }
        assert_eq!(events.window(), (vec![0, 1], Some(3)));
    }
}
