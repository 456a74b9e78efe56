//! Proposals that were appended to a log and wait for their outcome. They stay here if their leader steps down, until
//! the committed log decides them or they time out.
//!
//! Invariant: only an entry committed at or after a proposal's index decides the proposal. A truncation does not,
//! because another node may still have the entry and commit it.

use alloc::boxed::Box;
use alloc::collections::VecDeque;
use core::cmp::Ordering;
use core::hash::{Hash, Hasher};

use serde::{Deserialize, Serialize};

use crate::primitives::{EntryId, Index, Term};

/// The outcome of a proposal.
#[derive(Clone, Copy, Debug, Hash, PartialEq, Eq)]
pub(crate) enum Decided {
    /// The proposal's own entry is committed.
    Committed,
    /// Another entry was committed in its place.
    Superseded,
    /// The entry was compacted into a snapshot, and its term is unknown.
    Unknown,
}

/// Waiting proposals `R`, in the order of their entries.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct ProposalQueue<R> {
    #[expect(
        clippy::box_collection,
        reason = "most nodes of a host have no proposals"
    )]
    waiting: Option<Box<VecDeque<(EntryId, R)>>>,
}

impl<R: Hash> Hash for ProposalQueue<R> {
    fn hash<H: Hasher>(&self, state: &mut H) {
        let Self { waiting } = self;
        // An empty queue acts like none.
        let waiting = waiting.as_ref().filter(|queue| !queue.is_empty());
        waiting.hash(state);
    }
}

impl<R: Copy> ProposalQueue<R> {
    pub(crate) const fn new() -> Self {
        Self { waiting: None }
    }

    /// Adds a request that was appended as the entry `id`.
    #[inline(always)]
    pub(crate) fn push(&mut self, id: EntryId, request: R) {
        let queue = self.waiting.get_or_insert_default();
        match queue.back() {
            // This is a late answer of an earlier leader.
            Some((last, _)) if *last > id => {
                let position = queue.partition_point(|(other, _)| *other < id);
                queue.insert(position, (id, request));
            }
            Some(_) | None => queue.push_back((id, request)),
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.waiting.as_ref().map_or(0, |queue| queue.len())
    }

    /// Returns the first proposal with its entry.
    #[inline]
    pub(crate) fn first(&self) -> Option<(EntryId, R)> {
        self.waiting.as_ref()?.front().copied()
    }

    /// Removes the first proposal.
    #[inline(always)]
    pub(crate) fn pop(&mut self) -> Option<R> {
        self.waiting
            .as_mut()?
            .pop_front()
            .map(|(_, request)| request)
    }

    /// Returns the next committed proposal of the same term as the last committed entry. One leader appended both
    /// entries, and leaders only append (§5.3, Log Matching), so there is no need to read the log. This is the usual
    /// case.
    #[inline(always)]
    pub(crate) fn committed(&mut self, committed: EntryId) -> Option<(R, EntryId)> {
        let (id, request) = self.first()?;
        let same = id.term == committed.term && id.index <= committed.index;
        same.then(|| self.pop()).map(|_| (request, id))
    }

    /// Returns the next proposal that is decided by committing the log up to `committed`, with its outcome.
    ///
    /// It is enough to check the proposals whose id is at most `committed`, in the order of ids. One of a lower term
    /// and a higher index can never be committed: terms do not decrease along a log, so every entry after `committed`
    /// has at least its term. The other proposals have a later term or a higher index, and are decided when the commit
    /// index reaches them.
    ///
    /// For entries before `base`, the beginning of the log, only the term of `base` is known.
    pub(crate) fn decided(
        &mut self,
        committed: EntryId,
        base: EntryId,
        term: impl Fn(Index) -> Option<Term>,
    ) -> Option<(R, EntryId, Decided)> {
        let (id, request) = self.first()?;
        if id > committed {
            return None;
        }
        self.pop();
        let decided = if id.index < base.index {
            decided_below(id, base)
        } else if id.index <= committed.index && term(id.index) == Some(id.term) {
            Decided::Committed
        } else {
            Decided::Superseded
        };
        Some((request, id, decided))
    }
}

/// Returns the outcome of a proposal whose index lies before `base`, the committed entry at which the log begins.
fn decided_below(id: EntryId, base: EntryId) -> Decided {
    match id.term.cmp(&base.term) {
        // One leader appended both entries, and it only appends. So its log contained this entry when it appended
        // `base` (§5.3, Leader Append-Only and Log Matching).
        Ordering::Equal => Decided::Committed,
        // Terms do not decrease along a log.
        Ordering::Greater => Decided::Superseded,
        Ordering::Less => Decided::Unknown,
    }
}

#[cfg(test)]
#[expect(clippy::cast_possible_truncation, reason = "small numbers")]
mod tests {
    use super::*;
    use alloc::collections::BTreeSet;
    use alloc::vec::Vec;

    properties! {
        /// The final log decides every proposal at most once. Each outcome is the one found in the full log, or
        /// unknown if the entry was compacted.
        fn each_proposal_is_decided_according_to_the_committed_log(
            proposals: BTreeSet<(u8, u8)>,
            log: Vec<bool>,
            steps: Vec<(u8, u8)>
        ) -> bool {
            let mut term = 1;
            let terms: Vec<u64> = log.iter().map(|rises| { term += u64::from(*rises); term }).collect();
            let mut queue = ProposalQueue::default();
            for (position, (term, index)) in proposals.iter().enumerate() {
                let id = EntryId::of(u64::from(*term % 8) + 1, u64::from(*index % 32) + 1);
                // A leader only appends, so all its later entries lie after this one.
                let after = terms.get(id.index.0 as usize - 1..).unwrap_or_default();
                if after.contains(&id.term.0) && after[0] != id.term.0 {
                    continue;
                }
                queue.push(id, position as u64);
            }
            let mut commit = 0;
            let mut base = EntryId::ZERO;
            let mut decided = BTreeSet::new();
            for (step, compacted) in steps {
                commit = (commit + usize::from(step % 4)).min(terms.len());
                let Some(term) = commit.checked_sub(1).map(|last| Term(terms[last])) else {
                    continue;
                };
                let committed = EntryId { term, index: Index(commit as u64) };
                let at = |index: Index| terms.get(index.0 as usize - 1).map(|term| Term(*term));
                let index = Index(base.index.0.max(u64::from(compacted) % (commit as u64 + 1)));
                base = at(index.max(Index(1))).filter(|_| index > Index(0))
                    .map_or(base, |term| EntryId { term, index });
                let kept = |index| at(index).filter(|_| index >= base.index);
                loop {
                    let plain = queue.committed(committed);
                    let plain = plain.map(|(request, id)| (request, id, Decided::Committed));
                    let next = plain.or_else(|| queue.decided(committed, base, kept));
                    let Some((request, id, how)) = next else {
                        break;
                    };
                    let own = id.index <= committed.index && at(id.index) == Some(id.term);
                    let right = match how {
                        Decided::Committed => own,
                        Decided::Superseded => !own,
                        Decided::Unknown => id.index < base.index && id.term < base.term,
                    };
                    assert!(right && decided.insert(request));
                    // Superseded is final: the rest of the log cannot contain the entry either.
                    assert!(how != Decided::Superseded || at(id.index) != Some(id.term));
                }
            }
            true
        }

        /// Answers of earlier leaders may be late.
        fn proposals_wait_in_the_order_of_their_entries(entries: Vec<(u8, u8)>) -> bool {
            let mut queue = ProposalQueue::default();
            let mut seen = BTreeSet::new();
            for (term, index) in entries {
                let term = u64::from(term % 4);
                let index = u64::from(index);
                if seen.insert((term, index)) {
                    queue.push(EntryId::of(term, index), term << 8 | index);
                }
            }
            seen.iter().all(|(term, index)| {
                let first = queue.first();
                queue.pop();
                first == Some((EntryId::of(*term, *index), term << 8 | index))
            }) && queue.len() == 0
        }
    }

    #[test]
    fn a_proposal_is_decided_as_soon_as_its_own_entry_is_committed() {
        let mut queue = ProposalQueue::default();
        queue.push(EntryId::of(2, 5), 1);
        queue.push(EntryId::of(2, 6), 2);
        assert_eq!(queue.committed(EntryId::of(2, 4)), None);
        assert_eq!(
            queue.committed(EntryId::of(2, 5)),
            Some((1, EntryId::of(2, 5)))
        );
        let decided = queue.decided(EntryId::of(2, 6), EntryId::ZERO, |_| Some(Term(2)));
        assert_eq!(decided, Some((2, EntryId::of(2, 6), Decided::Committed)));
    }
}
