//! Checks on logs: log matching, append-only leaders, and no truncation of committed entries.
//!
//! Read first: §5.3, Figure 3 "Log Matching" and "Leader Append-Only".

use raft_core::{
    Entry, HardState, Index, NodeId, Payload, Persist, RoleKind, SnapshotMark, Status, Term,
    TermRuns,
};

use super::Judge;
use super::chain::{Chain, Link};
use super::ghost::{Configured, Pending};
use super::invariant::Invariant;
use crate::workload::machine::Machine;

impl<S: Machine> Judge<S> {
    /// Checks a write that a node hands to its disk. `status` is the node's state, or an earlier one in which it was
    /// not the leader.
    pub(crate) fn persisting(
        &mut self,
        node: NodeId,
        persist: &Persist,
        status: Option<&Status<'_>>,
    ) {
        if self.is_stranger(node) {
            return;
        }
        let ghost = self.ghost(node);
        // A leader handed its whole log to the disk before it requested votes.
        let leads = status
            .filter(|status| status.role == RoleKind::Leader && ghost.leading == Some(status.term));
        let leads_for_certain = ghost.leads_for_certain;
        let hard_state = persist.hard_state.as_deref().copied();
        if let Some(hard_state) = hard_state {
            self.check_promises(node, hard_state);
        }
        let mark = persist.snapshot.as_deref();
        let mut installed = None;
        if let Some(SnapshotMark::Installed(meta)) = mark {
            if !self.installing(node, meta) {
                return;
            }
            installed = Some(self.ghost(node).handed.clone());
        }
        let ghost = self.ghost(node);
        let mut links = Vec::new();
        let first = persist
            .entries
            .first()
            .map_or(Index(0), |entry| entry.id.index);
        if !persist.entries.is_empty() {
            let last = ghost.handed.last_index();
            if first > last.next() {
                let text = format!("writes entry {first} after entry {last}");
                return self.report(Some(node), Invariant::LogMatching, text);
            }
            if let Some(status) = leads
                && first <= last
            {
                let text = format!("leader of term {} replaces its entry {first}", status.term);
                self.report(Some(node), Invariant::LeaderAppendOnly, text);
            }
            links = self.append(node, first, &persist.entries);
            let changes = |entry: &Entry| matches!(entry.payload, Payload::Configuration(_));
            if let Some(status) = leads
                && leads_for_certain
                && persist.entries.iter().any(changes)
            {
                self.check_changes(node, first, status);
            }
        }
        self.ghost_mut(node).lane.push_back(Pending {
            id: persist.id,
            hard_state,
            mark: mark.map(|mark| mark.meta().id),
            installed,
            first,
            links,
        });
    }

    fn append(&mut self, node: NodeId, first: Index, entries: &[Entry]) -> Vec<Link> {
        let mut links = Vec::with_capacity(entries.len());
        let handed = &self.ghost(node).handed;
        let cut = (first.0..=handed.last_index().min(self.commit_index()).0).map(Index);
        let mut cut: Vec<_> = cut.map(|index| (index, handed.get(index))).collect();
        self.ghost_mut(node).handed.truncate(first);
        for entry in entries {
            let handed = &mut self.ghost_mut(node).handed;
            let link = handed.last().then(entry);
            handed.push(link);
            links.push(link);
            if let Payload::Configuration(configuration) = &entry.payload {
                let new = Configured::new(entry.id.index, link, configuration);
                self.ghost_mut(node).configured(new);
            }
            self.know(node, entry, link);
        }
        // A leader has all entries committed in terms up to its own, so it never truncates them on a follower. A
        // leader that was already replaced can truncate entries of later terms.
        let term = entries.last().map_or(Term(0), |entry| entry.id.term);
        let earlier = self.commits.range(..=term).next_back();
        let safe = earlier.map_or(Index(0), |(_, index)| *index);
        let safe = safe.max(self.ghost(node).commit);
        cut.retain(|(index, _)| *index <= safe);
        for (index, before) in cut {
            let was_committed = before.is_some() && before == self.committed.get(index);
            if was_committed && self.ghost(node).handed.get(index) != before {
                let text = format!("truncates entry {index}, which is committed");
                self.report(Some(node), Invariant::CommittedStays, text);
            }
        }
        links
    }

    /// Returns the log with these terms, as far as nodes have written its entries before.
    pub(super) fn written_before(&self, terms: &TermRuns) -> Chain {
        let mut log = self.committed.clone();
        log.truncate(terms.base().index.next());
        for (known, index) in self.known.iter().zip(self.known_base.0 + 1..) {
            let term = terms.term(Index(index));
            let found = known.iter().find(|(link, _)| Some(link.term) == term);
            if let Some((link, _)) = found.filter(|_| log.last_index().next() == Index(index)) {
                log.push(*link);
            }
        }
        log
    }

    /// Checks that a new hard state keeps earlier promises: the term does not decrease, and the vote of a term does
    /// not change.
    fn check_promises(&mut self, node: NodeId, next: HardState) {
        let ghost = self.ghost_mut(node);
        let mut states = ghost.lane.iter().filter_map(|pending| pending.hard_state);
        let before = states.next_back().unwrap_or(ghost.hard_state);
        let changes_vote = before.voted_for.is_some() && next.voted_for != before.voted_for;
        if next.term < before.term && !ghost.is_blank() {
            let text = format!("writes term {} after term {}", next.term, before.term);
            self.report(Some(node), Invariant::TermsNeverFall, text);
        } else if next.term == before.term && changes_vote {
            let text = format!("replaces or clears its vote in term {}", next.term);
            self.report(Some(node), Invariant::OneVotePerTerm, text);
        }
    }

    /// Checks log matching: logs with the same index and term are identical up to it.
    fn know(&mut self, node: NodeId, entry: &Entry, link: Link) {
        let index = entry.id.index;
        let Some(place) = index.0.checked_sub(self.known_base.0 + 1) else {
            return;
        };
        let place = usize::try_from(place).unwrap_or(usize::MAX);
        while self.known.len() <= place {
            self.known.push_back(Vec::new());
        }
        let there = &mut self.known[place];
        match there.iter().find(|(known, _)| known.term == link.term) {
            Some((known, _)) if *known == link => {}
            Some(_) => {
                let text = format!(
                    "entry {index} of term {} differs from another node's entry {index} of that term",
                    link.term
                );
                self.report(Some(node), Invariant::LogMatching, text);
            }
            None => there.push((link, entry.payload.clone())),
        }
        self.checks += 1;
    }
}
