//! The inputs of one round, collected by group, so that each replica is loaded into the processor's cache once.
//!
//! Only the driving thread uses it. A round is one pass over the groups that have inputs, see `round.rs`.
//!
//! Invariant: the inputs of a group keep their order, and groups come in the order of their first inputs.

use std::collections::hash_map::Entry;
use std::num::NonZeroUsize;

use raft_core::GroupId;

use super::group_table::GroupTable;

/// The capacity that stays after a burst. Clearing the table takes time for all of it.
const KEPT_MAX: usize = 4_096;

/// A linked list of inputs for each group, all in one vector.
///
/// It is filled between two rounds. A round calls [`InputQueue::next_group`] for each group, takes the inputs of that group with
/// [`InputQueue::next_input`], and ends with [`InputQueue::clear`].
pub(super) struct InputQueue<T> {
    /// In the order of arrival. All positions refer to this vector.
    inputs: Vec<Link<T>>,
    /// The groups that have inputs, in the order of their first ones.
    groups: Vec<Head>,
    /// The position of the last input of each group.
    last: GroupTable<usize>,
    /// The number of groups that the present round has begun.
    begun: usize,
    /// The position of the next input of the present group.
    cursor: Option<usize>,
}

/// The beginning of the list of a group.
#[derive(Clone, Copy)]
struct Head {
    group: GroupId,
    /// The position of its first input.
    first: usize,
}

/// An element of the list of a group.
struct Link<T> {
    /// `None` once it was taken.
    input: Option<T>,
    /// The position of the next input of the same group. It arrived later, so it is never at position 0.
    next: Option<NonZeroUsize>,
}

/// A group that the present round has not begun.
pub(super) struct Upcoming<'a, T> {
    pub(super) group: GroupId,
    pub(super) first_input: Option<&'a T>,
}

impl<T> Default for InputQueue<T> {
    fn default() -> Self {
        Self {
            inputs: Vec::new(),
            groups: Vec::new(),
            last: GroupTable::default(),
            begun: 0,
            cursor: None,
        }
    }
}

impl<T> InputQueue<T> {
    pub(super) const fn is_empty(&self) -> bool {
        self.groups.is_empty()
    }

    /// Returns whether an input of this group was added since the last round ended.
    #[inline]
    pub(super) fn contains(&self, group: GroupId) -> bool {
        self.last.contains_key(&group)
    }

    /// Adds an input behind the others of its group, between two rounds.
    #[inline]
    pub(super) fn push(&mut self, group: GroupId, input: T) {
        assert!(self.begun == 0, "no input is added during a round");
        let position = self.inputs.len();
        self.inputs.push(Link {
            input: Some(input),
            next: None,
        });

        match self.last.entry(group) {
            Entry::Occupied(mut last) => {
                let previous = last.insert(position);
                self.inputs[previous].next = NonZeroUsize::new(position);
            }
            Entry::Vacant(last) => {
                last.insert(position);
                self.groups.push(Head {
                    group,
                    first: position,
                });
            }
        }
    }

    /// Returns the groups that were not begun, in order.
    #[inline]
    pub(super) fn upcoming(&self) -> impl ExactSizeIterator<Item = Upcoming<'_, T>> {
        self.groups[self.begun..].iter().map(|head| Upcoming {
            group: head.group,
            first_input: self.inputs[head.first].input.as_ref(),
        })
    }

    /// Begins the first of the upcoming groups, and returns it. There must be one.
    #[inline]
    pub(super) fn next_group(&mut self) -> GroupId {
        let Head { group, first } = self.groups[self.begun];
        self.begun += 1;
        self.cursor = Some(first);
        group
    }

    /// Takes the next input of the present group, or returns `None` after its last one.
    #[inline]
    pub(super) fn next_input(&mut self) -> Option<T> {
        let link = &mut self.inputs[self.cursor?];
        self.cursor = link.next.map(NonZeroUsize::get);
        link.input.take()
    }

    /// Ends the round, and frees the memory that an earlier burst has left.
    pub(super) fn clear(&mut self) {
        // `next_group` sets the cursor before it is read again.
        let Self {
            inputs,
            groups,
            last,
            begun,
            cursor: _,
        } = self;

        // A vector grows by doubling. With this capacity, rounds of the same size allocate nothing.
        let capacity = KEPT_MAX.max(2 * inputs.len());
        *begun = 0;
        inputs.clear();
        inputs.shrink_to(capacity);
        groups.clear();
        groups.shrink_to(capacity);
        last.clear();
        last.shrink_to(capacity);
    }
}

#[cfg(test)]
mod tests {

    use super::*;

    properties! {
        fn each_round_is_sorted_stably_by_the_first_input_of_each_group(rounds: Vec<Vec<u8>>) -> bool {
            let mut queue = InputQueue::default();
            rounds.iter().all(|round| {
                let groups = Vec::from_iter(round.iter().map(|number| GroupId(u64::from(number % 16) << 40)));
                let mut expected = Vec::from_iter(groups.iter().copied().enumerate());
                for &(input, group) in &expected {
                    queue.push(group, input);
                }
                expected.sort_by_key(|(_, group)| groups.iter().position(|first| first == group));
                let mut found = Vec::new();
                while queue.upcoming().len() > 0 {
                    let group = queue.next_group();
                    while let Some(input) = queue.next_input() {
                        found.push((input, group));
                    }
                }
                queue.clear();
                found == expected && queue.is_empty()
            })
        }
    }
}
