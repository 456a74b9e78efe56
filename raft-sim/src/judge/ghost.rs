//! Shadow state of a node: its promises and its store's contents, recorded outside the node so that crashes do not
//! affect them.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use raft_core::{
    Configuration, EntryId, HardState, Index, Member, NodeId, PersistId, Restored, Session, Term,
    Time,
};

use super::chain::{Chain, Link};

/// A write that was handed to the disk and is not durable yet.
#[derive(Clone, Debug)]
pub(super) struct Pending {
    pub(super) id: PersistId,
    pub(super) hard_state: Option<HardState>,
    /// The snapshot that takes effect with this write.
    pub(super) mark: Option<EntryId>,
    /// The log that replaces the whole previous log.
    pub(super) installed: Option<Chain>,
    pub(super) first: Index,
    pub(super) links: Vec<Link>,
}

/// A configuration in a log, and the link of its entry.
#[derive(Clone, Debug)]
pub(super) struct Configured {
    pub(super) index: Index,
    pub(super) link: Link,
    pub(super) configuration: Arc<Configuration>,
}

/// The promises of one store, over all boots of its node.
#[derive(Clone, Debug, Default)]
pub(super) struct Ghost {
    /// The member that the store belongs to.
    pub(super) member: Member,
    /// The log as it was handed to the disk.
    pub(super) handed: Chain,
    /// The part of the log that is certainly durable.
    pub(super) durable: Chain,
    /// The term and vote that are certainly durable.
    pub(super) hard_state: HardState,
    /// The snapshot that is certainly durable.
    pub(super) mark: Option<EntryId>,
    /// Writes that were handed to the disk and are not durable yet.
    pub(super) lane: VecDeque<Pending>,
    /// Votes in the latest terms.
    pub(super) votes: BTreeMap<Term, NodeId>,
    /// The session of the first proposal that the node forwarded in each boot, and whether this boot is among them.
    pub(super) first_forwards: Vec<Session>,
    pub(super) has_forwarded: bool,
    /// Term and indexes that the node reported in this boot.
    pub(super) term: Term,
    pub(super) commit: Index,
    pub(super) applied: Index,
    /// The index up to which the node's committed entries were compared.
    pub(super) compared: Index,
    /// The store no longer takes part.
    pub(super) lost: bool,
    /// The node belongs to a cluster that is not checked.
    pub(super) stranger: bool,
    /// Whether the disk was full in the latest status.
    pub(super) had_full_disk: bool,
    /// The term in which the node is the leader.
    pub(super) leading: Option<Term>,
    /// Whether the whole log was handed to the disk at some moment of this leadership.
    pub(super) leads_for_certain: bool,
    /// The last index acknowledged to the leader of each of the latest terms.
    pub(super) acknowledged: BTreeMap<Term, Index>,
    /// Configurations that were written to the log. Some may have been truncated since.
    pub(super) configurations: Vec<Configured>,
    /// Configurations that an installed snapshot replaced, until the snapshot is durable.
    pub(super) replaced: Option<Vec<Configured>>,
    /// The last configuration that the node reported in this boot.
    pub(super) shown: Option<Arc<Configuration>>,
    /// The last configuration that the node reported in earlier boots.
    pub(super) shown_before: Option<Arc<Configuration>>,
    /// The entry that removed the node as a voter, if its commitment is durable on the node.
    pub(super) removed_at: Option<Index>,
    /// The node's clock at its last input, and when each member last sent it a message while it led.
    pub(super) clock: Time,
    pub(super) answers: BTreeMap<Member, Time>,
    /// Match indexes that the node counted for its followers, in this leadership.
    pub(super) matches: BTreeMap<Member, Index>,
}

impl Configured {
    pub(super) fn new(index: Index, link: Link, configuration: &Arc<Configuration>) -> Self {
        Self {
            index,
            link,
            configuration: configuration.clone(),
        }
    }
}

impl Pending {
    /// Keeps only the entries after an index that a log has. The others are in a snapshot, or were replaced.
    fn keep_after(&mut self, last: Index, log: &Chain) {
        let indexed = (self.first.0..).map(Index).zip(&self.links);
        let kept = indexed.filter(|(index, link)| *index > last && log.get(*index) == Some(**link));
        self.links = kept.map(|(_, link)| *link).collect();
        self.first = self.first.max(last.next());
        self.installed = None;
    }

    /// Returns the last entry of a log after this write.
    fn end(&self, before: EntryId) -> EntryId {
        let before = self.installed.as_ref().map_or(before, Chain::last_id);
        self.links.last().map_or(before, |link| EntryId {
            term: link.term,
            index: Index(self.first.0 + self.links.len() as u64 - 1),
        })
    }
}

impl Ghost {
    /// Whether the store never held an entry or gave a vote. Its node belongs to no cluster and may answer leaders of
    /// different clusters, so its term may decrease.
    pub(super) fn is_blank(&self) -> bool {
        self.handed.last_id().index == Index(0) && self.votes.is_empty()
    }

    /// Returns the state of an empty store.
    pub(super) fn new(member: Member) -> Self {
        Self {
            member,
            ..Self::default()
        }
    }

    /// Marks all writes up to this one as durable.
    pub(super) fn synced(&mut self, id: PersistId) {
        while self.lane.front().is_some_and(|pending| pending.id <= id)
            && let Some(pending) = self.lane.pop_front()
        {
            self.write(pending);
        }
    }

    /// Marks the hard state and the mark of the writes up to this one as durable, with the entries in that snapshot.
    pub(super) fn synced_ahead(&mut self, id: PersistId) {
        let count = self.lane.partition_point(|pending| pending.id <= id);
        let mut whole = self.clone();
        whole.synced(id);
        self.hard_state = whole.hard_state;
        let is_marked = core::mem::replace(&mut self.mark, whole.mark) != whole.mark;
        let replaced = |pending: &Pending| match pending.installed {
            Some(_) => Some(Index(0)),
            None => (!pending.links.is_empty()).then_some(pending.first),
        };
        // A later installation had not reached the log yet. Otherwise its own mark would have gone ahead.
        let first_waiting = self.lane.iter().take(count).filter_map(replaced).min();
        let in_snapshot = whole.mark.map(|mark| mark.index);
        let in_snapshot = in_snapshot
            .filter(|last| is_marked && first_waiting.is_some_and(|first| first <= *last));
        for pending in self.lane.iter_mut().take(count) {
            pending.hard_state = None;
            pending.mark = None;
            if let Some(last) = in_snapshot {
                pending.keep_after(last, &whole.durable);
            }
        }
        if let Some(last) = in_snapshot {
            whole.durable.truncate(last.next());
            self.durable = whole.durable;
            self.replaced = whole.replaced;
        }
    }

    /// Returns the state after a crash between a write of a hard state ahead of entries and its report, if that was found.
    fn find_unreported_ahead(&self, restored: &Restored) -> Option<Self> {
        let ids = || self.lane.iter().map(|pending| pending.id);
        let mut before = [PersistId(0)].into_iter().chain(ids());
        before.find_map(|synced| {
            ids().filter(|ahead| *ahead > synced).find_map(|ahead| {
                let mut ghost = self.clone();
                ghost.synced(synced);
                ghost.synced_ahead(ahead);
                ghost.survivors(restored).map(|_| ghost)
            })
        })
    }

    /// Returns how many of the unsynced writes a start has found; `None` if no number explains its result.
    fn survivors(&self, restored: &Restored) -> Option<usize> {
        let found = restored.terms.last();
        let term = restored.hard_state.term;
        let vote = restored.hard_state.voted_for;
        let snapshot = restored.snapshot.as_ref().map(|snapshot| snapshot.id);
        let matches = |end: EntryId, state: HardState, mark: Option<EntryId>| {
            (end, state.term, state.voted_for, mark) == (found, term, vote, snapshot)
        };
        let mut end = self.durable.last_id();
        let mut hard_state = self.hard_state;
        let mut mark = self.mark;
        let mut survived = matches(end, hard_state, mark).then_some(0);
        for (place, pending) in self.lane.iter().enumerate() {
            end = pending.end(end);
            hard_state = pending.hard_state.unwrap_or(hard_state);
            mark = pending.mark.or(mark);
            if matches(end, hard_state, mark) {
                survived = Some(place + 1);
            }
        }
        survived
    }

    fn write(&mut self, pending: Pending) {
        self.mark = pending.mark.or(self.mark);
        if let Some(chain) = pending.installed {
            self.replaced = None;
            self.durable = chain;
        }
        if !pending.links.is_empty() {
            self.durable.truncate(pending.first);
            for link in pending.links {
                self.durable.push(link);
            }
        }
        if let Some(hard_state) = pending.hard_state {
            self.hard_state = hard_state;
        }
    }

    /// Starts a new boot from the recovered state. It must be the durable state plus a prefix of the later writes.
    /// Returns an error that describes any difference.
    pub(super) fn recovered(&mut self, restored: &Restored) -> Result<(), String> {
        if self.survivors(restored).is_none()
            && let Some(ahead) = self.find_unreported_ahead(restored)
        {
            *self = ahead;
        }
        let found = restored.terms.last();
        let term = restored.hard_state.term;
        let vote = restored.hard_state.voted_for;
        let Some(survived) = self.survivors(restored) else {
            return Err(format!(
                "recovery found a log that ends with entry {} of term {} and term {term} with a vote \
                 for {}; what was synced ends with entry {} of term {} and term {}, followed by {} \
                 unsynced writes",
                found.index,
                found.term,
                vote.map_or("no node".to_string(), |vote| format!("node {}", vote.node)),
                self.durable.last_index(),
                self.durable.last().term,
                self.hard_state.term,
                self.lane.len()
            ));
        };
        for pending in core::mem::take(&mut self.lane).into_iter().take(survived) {
            self.write(pending);
        }
        // A snapshot that did not survive the restart has replaced nothing.
        if let Some(before) = self.replaced.take() {
            self.configurations = before;
        }
        self.check_contents(restored)?;
        self.handed = self.durable.clone();
        self.term = term;
        self.commit = Index(0);
        self.compared = Index(0);
        self.applied = Index(0);
        self.leading = None;
        self.shown_before = self.shown.take().or(self.shown_before.take());
        Ok(())
    }

    /// Starts a new boot from a disk that lost durable data, and has this log.
    pub(super) fn rolled_back(&mut self, log: Chain) {
        self.lane.clear();
        self.durable = log.clone();
        self.handed = log;
    }

    /// Forgets the links below a committed index, and the configurations there that were truncated.
    pub(super) fn forget_below(&mut self, floor: Index) {
        let log = &self.handed;
        let forgotten = self.handed.base()..floor;
        self.configurations.retain(|entry| {
            !forgotten.contains(&entry.index) || log.get(entry.index) == Some(entry.link)
        });
        self.durable.forget_below(floor);
        self.handed.forget_below(floor);
    }

    fn check_contents(&self, restored: &Restored) -> Result<(), String> {
        for &EntryId { term, index } in restored.terms.runs() {
            if self
                .durable
                .get(index)
                .is_some_and(|link| link.term != term)
            {
                let text = format!("entry {index} was written with a different term than {term}");
                return Err(text);
            }
        }
        let before = restored.tail.first().map(|first| first.id.index.previous());
        let Some(mut link) = before.and_then(|before| self.durable.get(before)) else {
            return Ok(());
        };
        for entry in &restored.tail {
            link = link.then(entry);
            if self.durable.get(entry.id.index) != Some(link) {
                let index = entry.id.index;
                let text = format!("entry {index} differs from the one that was written");
                return Err(text);
            }
        }
        Ok(())
    }
}
