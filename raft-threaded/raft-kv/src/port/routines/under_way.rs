//! The transactions that are proposed and not answered, and the routines that may run meanwhile.
//!
//! A routine runs on the applied state, so it would lose against a transaction under way that
//! writes one of its keys. It waits instead, and shares the next transaction with all others that
//! do. A hot key then costs one entry for many routines. Routines with other keys need not wait.
//!
//! Invariant: a wrong guess about the keys of a routine only makes it run again.

use super::client::Queue;
use crate::execute::declare_keys;
use crate::parse::Routine;
use crate::store::Step;
use crate::store::key_versions::place_of;

/// The most transactions of one queue. More would mostly be smaller, and cost more for each routine.
const TRANSACTIONS_MAX: usize = 2;

#[derive(Debug, Default)]
pub(super) struct UnderWay(Vec<Transaction>);

#[derive(Debug)]
struct Transaction {
    number: u64,
    queue: Queue,
    /// The places of the versions that it changes, in order. Before `agree`, keys that share a
    /// version conflict.
    written: Vec<usize>,
}

impl UnderWay {
    pub(super) const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn add(&mut self, number: u64, queue: Queue, steps: &[Step]) {
        let keys = steps.iter().flat_map(Step::keys);
        let mut written = Vec::from_iter(keys.map(|key| place_of(key)));
        written.sort_unstable();
        self.0.push(Transaction {
            number,
            queue,
            written,
        });
    }

    pub(super) fn remove(&mut self, number: u64) {
        self.0.retain(|transaction| transaction.number != number);
    }

    fn of(&self, queue: Queue) -> impl Iterator<Item = &Transaction> {
        let all = self.0.iter();
        all.filter(move |transaction| transaction.queue == queue)
    }

    pub(super) fn contains(&self, queue: Queue) -> bool {
        self.of(queue).next().is_some()
    }

    /// Whether a queue may have one more transaction beside its present ones.
    pub(super) fn has_room(&self, queue: Queue) -> bool {
        matches!(queue, Queue::Usual(_)) && self.of(queue).count() < TRANSACTIONS_MAX
    }

    /// Whether a transaction of a queue writes a key that a routine declares.
    pub(super) fn blocks(&self, queue: Queue, routine: &Routine) -> bool {
        if !self.contains(queue) {
            return false;
        }
        let mut keys = Vec::new();
        declare_keys(routine, &mut keys);
        let mut places = keys.into_iter().map(|key| place_of(key));
        places.any(|place| {
            self.of(queue)
                .any(|transaction| transaction.written.binary_search(&place).is_ok())
        })
    }
}
