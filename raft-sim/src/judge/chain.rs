//! Chain hashes: one number identifies a whole log up to an index.
//!
//! Invariant: two logs with the same link at an index are identical up to it, except for collisions of the 64-bit
//! hash.

use std::collections::VecDeque;

use raft_core::{Entry, EntryId, Index, Payload, Term};

use crate::hash::{mix, mix_bytes};

/// The last entry of a log, with the chain hash of the log up to it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Link {
    pub(crate) term: Term,
    pub(crate) hash: u64,
}

impl Link {
    /// Returns the link of the entry that follows this one.
    pub(crate) fn then(self, entry: &Entry) -> Self {
        let term = entry.id.term;
        let hash = mix(self.hash, term.0);
        let hash = match &entry.payload {
            Payload::Noop => mix(hash, 1),
            Payload::Command(command) => mix_bytes(mix(hash, 2), command),
            Payload::Configuration(configuration) => {
                let members = configuration.members();
                members.iter().fold(mix(hash, 3), |hash, member| {
                    let vote = u64::from(configuration.is_voter(*member));
                    mix(mix(hash, member.node.0), vote)
                })
            }
        };
        Self { term, hash }
    }
}

/// The links of a log, above a base below which they are forgotten.
#[derive(Clone, Debug, Default)]
pub(crate) struct Chain {
    base: u64,
    base_link: Link,
    links: VecDeque<Link>,
}

impl Chain {
    /// Returns an empty chain after a base of which only the link is known.
    pub(crate) const fn beginning(base: Index, base_link: Link) -> Self {
        Self {
            base: base.0,
            base_link,
            links: VecDeque::new(),
        }
    }

    /// Returns the ID of the last entry.
    pub(crate) fn last_id(&self) -> EntryId {
        let term = self.last().term;
        let index = self.last_index();
        EntryId { term, index }
    }

    pub(crate) fn last_index(&self) -> Index {
        Index(self.base + self.links.len() as u64)
    }

    /// Returns the index below which links are forgotten.
    pub(crate) const fn base(&self) -> Index {
        Index(self.base)
    }

    pub(crate) fn last(&self) -> Link {
        self.links.back().copied().unwrap_or(self.base_link)
    }

    /// Returns the link at an index, or `None` if it is above the end or below the base.
    pub(crate) fn get(&self, index: Index) -> Option<Link> {
        if index.0 == self.base {
            return Some(self.base_link);
        }
        let place = usize::try_from(index.0.checked_sub(self.base + 1)?).ok()?;
        self.links.get(place).copied()
    }

    /// Removes all links from an index on.
    pub(crate) fn truncate(&mut self, from: Index) {
        let keep = from.0.saturating_sub(self.base + 1);
        self.links
            .truncate(usize::try_from(keep).unwrap_or(usize::MAX));
    }

    pub(crate) fn push(&mut self, link: Link) {
        self.links.push_back(link);
    }

    /// Forgets the links below an index.
    pub(crate) fn forget_below(&mut self, index: Index) {
        while self.base < index.0
            && let Some(link) = self.links.pop_front()
        {
            self.base += 1;
            self.base_link = link;
        }
    }

    pub(crate) fn terms(&self) -> Vec<Term> {
        self.links.iter().map(|link| link.term).collect()
    }

    pub(crate) fn len(&self) -> usize {
        self.links.len()
    }
}

#[cfg(test)]
mod tests {
    use super::{Chain, Link};
    use raft_core::{Bytes, Entry, EntryId, Index, Payload, Term};

    fn entry(term: u64, index: u64, command: &'static str) -> Entry {
        let term = Term(term);
        let index = Index(index);
        let id = EntryId { term, index };
        let payload = Payload::Command(Bytes::from_static(command.as_bytes()));
        Entry { id, payload }
    }

    #[test]
    fn links_of_different_logs_are_different() {
        let same = Link::default().then(&entry(1, 1, "a"));
        let one = same.then(&entry(1, 2, "b"));
        assert_eq!(one, same.then(&entry(1, 2, "b")));
        assert_ne!(one, same.then(&entry(1, 2, "c")));
        assert_ne!(one, same.then(&entry(2, 2, "b")));
        let other = Link::default().then(&entry(1, 1, "x"));
        assert_ne!(one, other.then(&entry(1, 2, "b")));
        let zeros = Link::default().then(&entry(1, 1, "\0"));
        assert_ne!(zeros, Link::default().then(&entry(1, 1, "\0\0")));
    }

    #[test]
    fn forgetting_removes_only_links_below_the_index() {
        let mut chain = Chain::default();
        for index in 1..=10 {
            chain.push(chain.last().then(&entry(1, index, "x")));
        }
        let seven = chain.get(Index(7));
        chain.forget_below(Index(7));
        assert_eq!(chain.get(Index(6)), None);
        assert_eq!(chain.get(Index(7)), seven);
        chain.truncate(Index(9));
        assert_eq!(chain.last_index(), Index(8));
        assert_eq!(chain.get(Index(9)), None);
    }
}
