//! The invariant checker: checks every invariant after every event, with a record that crashes do not affect.
//!
//! Read first: §5.2 to §5.4 and Figure 3 of the paper. [`Invariant`] lists the invariants.
//!
//! Invariant: the checker takes durable state from the disk and promises from messages, and counts committed
//! entries independently. A node's own state is used only for its claims and its configuration.

mod chain;
mod commit;
mod configuration;
mod failure_points;
mod ghost;
mod invariant;
mod log;
mod machine_deadlines;
mod machine_images;
mod machine_queries;
mod machine_restarts;
mod machines;
mod own_store;
mod promises;
mod remote;
mod requests;
mod sessions;
mod snapshot;
mod state;

use std::collections::{BTreeMap, VecDeque};

use raft_core::collections::map_of;
use raft_core::replica::Position;
use raft_core::{
    Bytes, Consistency, DiskHealth, Index, Member, NodeId, Options, Payload, Persist, PersistId,
    Restored, RoleKind, Span, Status, Term, Time,
};

use self::chain::{Chain, Link};
use self::ghost::Ghost;
pub use self::invariant::{Invariant, Violation};
pub(crate) use self::invariant::{OUTSIDE_THE_LOG, PART};
use self::machines::MachineCheck;
pub(crate) use self::requests::Answer;
use self::requests::{Checked, Requests};
use self::sessions::GhostSessions;
use self::snapshot::ImageHasher;
pub(crate) use self::snapshot::ImageOf;
use self::state::GhostState;
use crate::workload::Hooks;
use crate::workload::coverage::{Coverage, Fact};
use crate::workload::machine::{Execution, Machine, OpId, Witnessed, place};

/// The checker's record of a cluster.
pub(crate) struct Judge<S: Machine> {
    ghosts: Vec<Ghost>,
    /// Durable logs of stores that were emptied. Their acknowledgements still count.
    lost_logs: BTreeMap<Member, Chain>,
    /// Known entries at each index above `known_base`: one per term, with its payload.
    known: VecDeque<Vec<(Link, Payload)>>,
    known_base: Index,
    /// Client sessions as of the last committed entry.
    sessions: GhostSessions,
    committed: Chain,
    /// Whether an entry of the first leader is committed.
    has_begun: bool,
    /// The highest index that leaders up to each term have committed.
    commits: BTreeMap<Term, Index>,
    leaders: BTreeMap<Term, NodeId>,
    pub(crate) requests: Requests<S>,
    /// The commands that have taken effect, if somebody collects them.
    pub(crate) commands: Option<Vec<(Index, Bytes)>>,
    /// The state that results from the committed log.
    state: GhostState<S>,
    pub(crate) machines: MachineCheck<S>,
    pub(crate) hasher: ImageHasher,
    /// Snapshots that nodes took, by the index of their last entry.
    snapshots: BTreeMap<Index, snapshot::Known>,
    limits: Limits,
    violation: Option<Violation>,
    /// An injected fault broke a promise that the protocol relies on: later violations are recorded as excused.
    pub(crate) lenient: bool,
    /// The first excused violation.
    pub(crate) excused: Option<Violation>,
    /// The node whose state was damaged on purpose.
    pub(crate) damaged: Option<NodeId>,
    /// Number of comparisons. A run with few of them proves little.
    pub(crate) checks: u64,
    until_pruned: u32,
    /// Whether nodes can still join. For a new node, a member takes a snapshot at its applied index, even while it
    /// replays its log after a restart. Without new nodes, more can be forgotten.
    pub(crate) fills_newcomers: bool,
}

/// The record of a store that no node runs on.
pub(crate) struct KeptStore(Ghost);

/// Limits on a node's memory and queues (P5), derived from its options.
#[derive(Clone, Copy, Debug)]
struct Limits {
    requests: u32,
    tail_bytes: u64,
    /// The age up to which an answer is recent.
    recent: Span,
    /// The limit for each input.
    actions: usize,
}

/// Number of terms whose leaders and votes are remembered. Messages of older terms are rejected anyway.
const TERMS_KEPT: usize = 256;
/// Number of links kept below the entries that all nodes agree on, because restarted nodes apply these again.
const LINKS_KEPT: u64 = 1_024;
/// Number of observations between two prunings.
const PRUNE_EVERY: u32 = 1_024;

/// Removes the lowest keys until at most `most` are left.
fn keep_latest<K: Ord, V>(map: &mut BTreeMap<K, V>, most: usize) {
    while map.len() > most {
        map.pop_first();
    }
}

impl<S: Machine> Judge<S> {
    pub(crate) fn new(members: &[Member], options: &Options, hooks: Hooks<S>) -> Self {
        let nodes = members.len();
        let largest = options.command_bytes_max.min(1 << 20) + 4_096;
        let limits = Limits {
            requests: options.requests_max,
            recent: options.election_timeout,
            tail_bytes: options
                .tail_bytes_max
                .saturating_add(options.undurable_bytes_max)
                .saturating_add(options.uncommitted_bytes_max)
                .saturating_add(2 * options.append_bytes_max + largest),
            actions: 64
                + 8 * nodes * (1 + options.inflight_appends_max.min(64) as usize)
                + options.inflight_persists_max as usize,
        };
        let requests = Requests::new(hooks.clone());
        let machines = MachineCheck::new(hooks.clone());
        let is_canonical = machines.original().canonical_image().is_some();
        Self {
            ghosts: members.iter().copied().map(Ghost::new).collect(),
            lost_logs: BTreeMap::new(),
            known: VecDeque::new(),
            sessions: GhostSessions::default(),
            known_base: Index(0),
            committed: Chain::default(),
            has_begun: false,
            commits: BTreeMap::new(),
            leaders: BTreeMap::new(),
            requests,
            commands: None,
            state: GhostState::new(is_canonical.then_some(hooks)),
            machines,
            hasher: ImageHasher { is_canonical },
            snapshots: BTreeMap::new(),
            limits,
            violation: None,
            lenient: false,
            excused: None,
            damaged: None,
            checks: 0,
            until_pruned: PRUNE_EVERY,
            fills_newcomers: true,
        }
    }

    pub(crate) fn violation(&self) -> Option<&Violation> {
        self.violation.as_ref()
    }

    /// Records a violation. Only the first one is kept, because it may cause the later ones.
    pub(crate) fn report(&mut self, node: Option<NodeId>, invariant: Invariant, text: String) {
        let holds_on_any_disk = matches!(
            invariant,
            Invariant::NothingPanics | Invariant::StartsStayApart
        );
        let excused = self.lenient && !holds_on_any_disk;
        let slot = if excused {
            &mut self.excused
        } else {
            &mut self.violation
        };
        slot.get_or_insert(Violation::new(invariant, node, text));
    }

    /// Keeps all entries, because a disk may go back to any of them.
    pub(crate) const fn forget_nothing(&mut self) {
        self.until_pruned = u32::MAX;
    }

    /// Marks a store as lost, so that nothing is kept for it.
    pub(crate) fn lost(&mut self, node: NodeId) {
        self.ghost_mut(node).lost = true;
    }

    /// Replaces a node's store with an empty one of a new member.
    pub(crate) fn replaced(&mut self, member: Member) {
        let before = core::mem::replace(self.ghost_mut(member.node), Ghost::new(member));
        self.lost_logs.insert(before.member, before.durable);
    }

    /// Returns the record of a node's store, for its return with [`Judge::remounted`].
    pub(crate) fn store_of(&self, node: NodeId) -> KeptStore {
        KeptStore(self.ghost(node).clone())
    }

    /// Replaces a node's store with an earlier one, whose volume was missing.
    pub(crate) fn remounted(&mut self, KeptStore(ghost): KeptStore) {
        let member = ghost.member;
        self.replaced(member);
        self.lost_logs.remove(&member);
        *self.ghost_mut(member.node) = ghost;
    }

    /// Whether a node can become a cluster of its own without losing acknowledged entries, and no violation is
    /// excused.
    pub(crate) fn may_go_alone(&self, node: NodeId) -> bool {
        !self.lenient && self.may_be_judged_by(node)
    }

    /// Whether a node has all acknowledged entries, so that the checker can continue with it as a cluster of its own.
    pub(crate) fn may_be_judged_by(&self, node: NodeId) -> bool {
        !self.is_stranger(node) && !self.ghost(node).lost && self.has_all(node)
    }

    /// Continues with a node that left its cluster with all of its data to run alone. The others are no longer
    /// checked.
    pub(crate) fn alone(&mut self, member: Member) {
        let own = self.ghost_mut(member.node);
        own.member = member;
        let own = own.handed.clone();
        let base = self.known_base.0;
        for (known, index) in self.known.iter_mut().zip(base + 1..) {
            known.retain(|(link, _)| own.get(Index(index)) == Some(*link));
        }
        // Later terms of the other nodes do not concern this one, and it has everything committed in its terms.
        let commit = self.commit_index();
        self.leaders.clear();
        self.commits = map_of([(Term(0), commit)]);
    }

    /// Stops checking a node that belongs to another cluster, until its store is emptied.
    pub(crate) fn estrange(&mut self, node: NodeId) {
        if !self.is_stranger(node) {
            self.ghost_mut(node).stranger = true;
            self.requests.node_died(node);
        }
    }

    /// Whether a node belongs to a cluster that is not checked.
    pub(crate) fn is_stranger(&self, node: NodeId) -> bool {
        self.ghost(node).stranger
    }

    /// Whether the cluster has voters, and none of its nodes knows this member.
    pub(crate) fn is_nobody(&self, member: Member) -> bool {
        let others = self.ghosts.iter();
        let mut others =
            others.filter(|ghost| ghost.member != member && !ghost.lost && !ghost.stranger);
        others.clone().any(Ghost::takes_part) && !others.any(|ghost| ghost.knows(member))
    }

    fn check(&mut self, node: NodeId, result: Checked) {
        self.checks += 1;
        if let Err((invariant, text)) = result {
            self.report(Some(node), invariant, text);
        }
    }

    /// Reports a violation that is not one node's.
    fn reported<T>(&mut self, result: Checked<T>) -> Option<T> {
        let report = |(invariant, text)| self.report(None, invariant, text);
        result.map_err(report).ok()
    }

    fn ghost(&self, node: NodeId) -> &Ghost {
        &self.ghosts[place(node)]
    }

    fn ghost_mut(&mut self, node: NodeId) -> &mut Ghost {
        &mut self.ghosts[place(node)]
    }

    /// Returns the largest number of client sessions that the committed log has had at once.
    pub(crate) const fn most_sessions(&self) -> u64 {
        self.sessions.most
    }

    pub(crate) fn commit_index(&self) -> Index {
        self.committed.last_index()
    }

    /// Records a write to the log of a stopped node.
    pub(crate) fn written(&mut self, node: NodeId, persist: &Persist) {
        self.persisting(node, persist, None);
        self.synced(node, persist.id);
    }

    /// Returns the version of the commands that a node must use after an entry; `None` if it is not known.
    pub(crate) fn agreed_at(&self, node: NodeId, index: Index) -> Option<u32> {
        let known = !self.is_stranger(node) && index <= self.commit_index();
        known.then(|| self.state.agreed_at(index)).flatten()
    }

    /// Whether the committed entry at an index is still known.
    pub(crate) fn remembers(&self, index: Index) -> bool {
        self.committed.get(index).is_some()
    }

    /// Returns the terms of a node's log, as far as they are known.
    pub(crate) fn terms(&self, node: NodeId) -> Vec<Term> {
        self.ghost(node).handed.terms()
    }

    /// Records the start of a node with the state that it recovered.
    pub(crate) fn started(&mut self, node: NodeId, restored: &Restored) {
        if self.is_stranger(node) {
            return;
        }
        self.ghost_mut(node).has_forwarded = false;
        if let Err(text) = self.ghost_mut(node).recovered(restored) {
            self.report(Some(node), Invariant::RecoversWhatWasSynced, text);
            // Nodes whose disks lose data on purpose are excused, and go on.
            let log = self.written_before(&restored.terms);
            self.ghost_mut(node).rolled_back(log);
        }
    }

    /// Records the end of a node's process, for any reason.
    pub(crate) fn ended(&mut self, node: NodeId) {
        if !self.is_stranger(node) {
            self.ghost_mut(node).leading = None;
            self.requests.node_died(node);
        }
    }

    /// Returns the last index of a node's log that is certainly durable.
    pub(crate) fn durable_index(&self, node: NodeId) -> Index {
        self.ghost(node).durable.last_index()
    }

    /// Marks a node's writes up to this one as durable.
    pub(crate) fn synced(&mut self, node: NodeId, id: PersistId) {
        if !self.is_stranger(node) {
            self.ghost_mut(node).synced(id);
        }
    }

    /// Records that the hard state and the mark of a write are durable, although entries wait for space.
    pub(crate) fn synced_ahead(&mut self, node: NodeId, id: PersistId) {
        if !self.is_stranger(node) {
            self.ghost_mut(node).synced_ahead(id);
        }
    }

    /// Whether a node's whole log was handed to the disk. The number of writes in progress is limited, so this can
    /// lag.
    fn has_handed_all(&self, node: NodeId, status: &Status<'_>) -> bool {
        self.ghost(node).handed.last_id() == status.last
    }

    /// Checks a node's state after a number of inputs, and the number of actions that it returned.
    pub(crate) fn observe(
        &mut self,
        node: NodeId,
        status: &Status<'_>,
        inputs: usize,
        actions: usize,
    ) {
        if self.is_stranger(node) {
            return;
        }
        self.checks += 1;
        if status.halted.is_some() {
            let ghost = self.ghost(node);
            // A leader's last messages may tell its followers what it committed in the step in which it halted.
            if ghost.leading == Some(status.term) && status.commit_index > ghost.commit {
                self.claim(node, status, true);
            }
            return;
        }
        let ghost = self.ghost_mut(node);
        let term = ghost.term;
        let commit = ghost.commit;
        ghost.term = status.term;
        // No committed entry may be dropped.
        let is_shorter = (commit..ghost.handed.last_index()).contains(&status.last.index);
        let is_full = status.disk == DiskHealth::Full;
        // The disk may have got space later in the same step.
        let was_full = core::mem::replace(&mut ghost.had_full_disk, is_full);
        if is_shorter && (is_full || was_full) && status.role != RoleKind::Leader {
            // It has dropped entries without space. They stay in the lane, and may still reach the disk.
            ghost.handed.truncate(status.last.index.next());
        }
        ghost.commit = status.commit_index;
        // The node may have committed entries and stepped down in the same step.
        let led = ghost.leading == Some(status.term);
        if ghost.leading.is_some() && status.role != RoleKind::Leader {
            ghost.leading = None;
        }
        self.check_leader(node, status);
        if status.term < term && !self.ghost(node).is_blank() {
            let text = format!("its term decreases from {term} to {}", status.term);
            self.report(Some(node), Invariant::TermsNeverFall, text);
        }
        if status.commit_index < commit {
            let lower = status.commit_index;
            let text = format!("its commit index decreases from {commit} to {lower}");
            self.report(Some(node), Invariant::CommittedStays, text);
        } else if status.commit_index > commit {
            self.claim(node, status, led);
        }
        self.check_claim(node, status);
        if status.role == RoleKind::Leader {
            self.check_matches(node, status);
        }
        self.check_configuration(node, status);
        self.check_bounds(node, status, inputs, actions);
        self.until_pruned -= 1;
        if self.until_pruned == 0 {
            self.until_pruned = PRUNE_EVERY;
            self.prune();
        }
    }

    fn check_bounds(&mut self, node: NodeId, status: &Status<'_>, inputs: usize, actions: usize) {
        let limits = self.limits;
        // When leadership ends, all waiting reads, and requests delayed by a transfer, are answered at the same time.
        let owed = 2 * u64::from(limits.requests);
        let actions_max = owed + (limits.actions * (1 + inputs)) as u64;
        let mut check = |found: u64, what: &str, limit: u64| {
            if found > limit {
                let text = format!("{found} {what}, limit {limit}");
                self.report(Some(node), Invariant::BoundedMemory, text);
            }
        };
        let open = u64::from(status.pending_requests);
        let tail = status.tail_bytes;
        check(open, "requests without an outcome", limits.requests.into());
        check(tail, "bytes of entries in memory", limits.tail_bytes);
        check(actions as u64, "actions after one event", actions_max);
    }

    /// Records an operation that a node's state machine executed.
    pub(crate) fn executed(&mut self, node: NodeId, execution: &Execution<S::Reply>) {
        if self.is_stranger(node) {
            return;
        }
        self.machines.coverage.note(Fact::AppliedOnNode, true);
        let ghost = self.ghost_mut(node);
        let before = ghost.applied;
        ghost.applied = execution.at;
        let result = if execution.at <= before {
            let text = format!("executes entry {} after entry {before}", execution.at);
            Err((Invariant::StateMachineSafety, text))
        } else {
            self.requests
                .executed(execution.at, execution.op, &execution.reply)
        };
        self.check(node, result);
    }

    pub(crate) fn proposed(&mut self, op: OpId, node: NodeId, at: Time, command: S::Command) {
        if !self.is_stranger(node) {
            self.requests.proposed(op, node, at, command);
        }
    }

    pub(crate) fn queried(
        &mut self,
        op: OpId,
        node: NodeId,
        at: Time,
        (query, consistency): (S::Query, Consistency),
    ) {
        if self.is_stranger(node) {
            return;
        }
        let result = self.machines.query(&query, self.machines.clock);
        self.reported(result);
        self.requests.queried(op, node, at, query);
        if consistency == Consistency::Lease {
            self.requests.rests_on_a_lease(op);
        }
    }

    /// Answers a query after all committed entries, and compares the answer with the model's. No node may run any more.
    pub(crate) fn pretend_read(
        &mut self,
        op: OpId,
        query: &S::Query,
        clock: Span,
    ) -> Option<Witnessed<S::Reply>> {
        let result = self
            .requests
            .advance()
            .and(self.machines.query(query, clock));
        let answer = self.reported(result)??;
        self.reported(self.requests.compare(op, query, &answer))?;
        Some(answer)
    }

    /// Records a reply to a client.
    pub(crate) fn answered(&mut self, node: NodeId, op: OpId, result: &Answer<S>) {
        if self.is_stranger(node) {
            return;
        }
        let result = self.requests.answered(op, result);
        let result = result.and_then(|()| self.requests.advance());
        self.check(node, result);
    }

    /// Checks the position of a query that saw the entry `read` last.
    pub(crate) fn positioned(&mut self, node: NodeId, read: Index, position: Index) {
        let changed = self.state.changed_at(position);
        let is_exact = changed.map_or(read <= position, |changed| changed == read);
        if !is_exact && self.knows_events() && !self.is_stranger(node) {
            let text = format!("a query reads entry {read}, but has the position {position}");
            self.report(Some(node), Invariant::Linearizability, text);
        }
    }

    /// Returns the positions, keys and values of the committed events after a position, if they are known.
    pub(crate) fn events_after(
        &self,
        after: Position,
    ) -> Option<impl Iterator<Item = (Position, &Bytes, &Bytes)> + Clone> {
        let all = &self.machines.events;
        let later = all
            [all.partition_point(|(position, _)| *position <= (after.index, after.events))..]
            .iter();
        let at = move |(index, events)| Position {
            index,
            events,
            ..after
        };
        // The events of the entry at the base are forgotten, too.
        let is_kept = (after.index, after.events) >= (self.known_base, u32::MAX);
        let is_known = self.knows_events() && is_kept;
        is_known.then_some(later.map(move |(place, (key, value))| (at(*place), key, value)))
    }

    /// Whether events are checked. An excused violation would change the course of a run.
    const fn knows_events(&self) -> bool {
        !self.lenient && !self.machines.is_stopped
    }

    pub(crate) fn coverage(&self) -> Coverage {
        let mut coverage = self.requests.coverage.clone();
        coverage.merge(&self.machines.coverage);
        if let Some(store) = &self.machines.store {
            store.note_writes(&mut coverage);
        }
        coverage
    }

    /// Whether all committed entries are durable on a node.
    pub(crate) fn has_all(&self, node: NodeId) -> bool {
        let commit = self.commit_index();
        self.durable(node, commit) == self.committed.get(commit)
    }

    /// Forgets entries that are durable on every node.
    fn prune(&mut self) {
        let ghosts = self.ghosts.iter();
        let ghosts = ghosts.filter(|ghost| !ghost.lost && !ghost.stranger);
        let agreed = ghosts.clone().map(|ghost| {
            let index = ghost.durable.last_index().min(self.commit_index());
            let agrees = ghost.durable.get(index) == self.committed.get(index);
            if agrees { index } else { self.known_base }
        });
        let agreed = agreed.min().unwrap_or_default();
        // A snapshot on one node may still be installed on another.
        let mark = |ghost: &Ghost| match ghost.mark {
            Some(mark) => Some(mark.index.previous()),
            None => self.fills_newcomers.then_some(Index(0)),
        };
        let oldest = ghosts.filter_map(mark).min();
        let floor = Index(agreed.0.saturating_sub(LINKS_KEPT));
        let floor = oldest.map_or(floor, |oldest| floor.min(oldest));
        if floor <= self.known_base {
            return;
        }
        while self.known_base < floor && self.known.pop_front().is_some() {
            self.known_base = self.known_base.next();
        }
        self.committed.forget_below(floor);
        for ghost in &mut self.ghosts {
            ghost.forget_below(floor);
        }
        for chain in self.lost_logs.values_mut() {
            chain.forget_below(floor);
        }
        self.requests.forget_below(floor);
        self.state.forget_below(floor);
        self.machines
            .events
            .retain(|((index, _), _)| *index > floor);
    }

    /// Returns the number of remembered facts, to test that it is bounded.
    pub(crate) fn remembered(&self) -> usize {
        let ghosts = self.ghosts.iter();
        let links: usize = ghosts
            .map(|ghost| ghost.durable.len() + ghost.handed.len())
            .sum();
        let links = links + self.known.len() + self.committed.len();
        links + self.requests.len() + self.state.len()
    }
}
