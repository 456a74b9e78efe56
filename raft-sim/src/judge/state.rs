//! The state and the configuration at each index, computed independently from the committed log.
//!
//! Invariant: both result from committed entries alone, in log order, and never from the work of a node.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use raft_core::replica::{Applied, Command, StateMachine};
use raft_core::{Bytes, Configuration, EntryId, Index, Span};

use super::own_store::settle;
use super::snapshot::ImageHasher;
use crate::panics::naming;
use crate::workload::Hooks;
use crate::workload::machine::{Machine, Tagged, Watched, image_bytes, read_image};

/// A change of the state machine.
#[derive(Clone, Debug)]
pub(super) enum Change {
    /// A command is executed.
    Command(Bytes),
    /// The replicated clock has this value.
    Time(Span),
    /// The members agree on this version of the commands.
    Agreed(u32),
    /// This configuration is committed.
    Members(Arc<Configuration>),
}

/// Configurations with the entries that made them, oldest first.
#[derive(Default)]
pub(super) struct ConfigurationLog(VecDeque<(EntryId, Arc<Configuration>)>);

impl ConfigurationLog {
    pub(super) fn push(&mut self, id: EntryId, configuration: &Arc<Configuration>) {
        self.0.push_back((id, configuration.clone()));
    }

    /// Repeats the configuration at an index, as a replica does after a start or a snapshot.
    pub(super) fn repeat(&self, index: Index, machine: &mut impl StateMachine) {
        if let Some((id, configuration)) = self.0.iter().rfind(|(id, _)| id.index <= index) {
            let name = || "a repeated `members_changed`".into();
            naming(name, || machine.members_changed(*id, configuration));
        }
    }

    /// Forgets the configurations that were replaced by this index.
    fn forget_below(&mut self, index: Index) {
        let past = self.0.partition_point(|(id, _)| id.index <= index);
        self.0.drain(..past.saturating_sub(1));
    }
}

/// The checker's own state machine.
pub(super) struct GhostState<S: Machine> {
    /// `None` if the images are not canonical: no states are computed then, because they cannot be compared.
    hooks: Option<Hooks<S>>,
    /// Changes after the earliest state.
    changes: VecDeque<(EntryId, Change)>,
    /// States by index. Later states are computed from them.
    states: BTreeMap<Index, Watched<S>>,
    /// Committed configurations: the latest one that may still be needed, and all after it.
    configurations: VecDeque<(Index, Arc<Configuration>)>,
    /// Agreements on versions of the commands: the latest one that may still be needed, and all after it.
    agreements: VecDeque<(EntryId, u32)>,
    /// The members that a state machine is told, in the same way. They include the first voters.
    members: ConfigurationLog,
    /// Whether the content of a committed entry is unknown, so that no state can be computed.
    has_gap: bool,
}

/// The most states that are kept. Few are enough, because nodes take snapshots at similar indexes.
const STATES_KEPT: usize = 4;

impl<S: Machine> GhostState<S> {
    pub(super) const fn new(hooks: Option<Hooks<S>>) -> Self {
        Self {
            hooks,
            changes: VecDeque::new(),
            states: BTreeMap::new(),
            configurations: VecDeque::new(),
            agreements: VecDeque::new(),
            members: ConfigurationLog(VecDeque::new()),
            has_gap: false,
        }
    }

    /// Records the next change.
    pub(super) fn happens(&mut self, id: EntryId, change: Change) {
        if let Change::Agreed(version) = change {
            self.agreements.push_back((id, version));
        } else if let Change::Members(configuration) = &change {
            self.members.push(id, configuration);
        }
        self.changes.push_back((id, change));
    }

    /// Records the first voters, whom no entry names.
    pub(super) fn founded(&mut self, configuration: &Arc<Configuration>) {
        self.members.push(EntryId::ZERO, configuration);
    }

    /// Records the next configuration.
    pub(super) fn configured(&mut self, index: Index, configuration: &Arc<Configuration>) {
        self.configurations
            .push_back((index, configuration.clone()));
    }

    /// Records a committed entry whose content is unknown.
    pub(super) fn misses(&mut self) {
        self.has_gap = true;
    }

    /// Returns the configurations that are not forgotten, with their indexes. The latest one never is.
    pub(super) fn configurations(&self) -> impl Iterator<Item = (Index, &Configuration)> {
        self.configurations
            .iter()
            .map(|(index, configuration)| (*index, &**configuration))
    }

    /// Returns the latest configuration at or below an index. `None` if it is the initial one, or forgotten.
    pub(super) fn configuration_at(&self, index: Index) -> Option<(Index, &Configuration)> {
        let mut known = self.configurations.iter().rev();
        let (at, configuration) = known.find(|(at, _)| *at <= index)?;
        Some((*at, configuration))
    }

    /// Returns the version of the commands that is in force after an entry; `None` if it is not known.
    pub(super) fn agreed_at(&self, index: Index) -> Option<u32> {
        let found = self.agreement_at(index);
        (!self.has_gap).then(|| found.map_or(0, |(_, version)| version))
    }

    /// Returns the version of the commands after all changes.
    pub(super) fn agreed(&self) -> u32 {
        self.agreements.back().map_or(0, |(_, version)| *version)
    }

    /// Returns the latest agreement at or below an index, if there is one.
    fn agreement_at(&self, index: Index) -> Option<(EntryId, u32)> {
        let mut known = self.agreements.iter().rev();
        known.find(|(id, _)| id.index <= index).copied()
    }

    /// Returns the last entry up to an index that changed the state; `None` if there is none, or it is forgotten.
    pub(super) fn changed_at(&self, index: Index) -> Option<Index> {
        let end = self.changes.partition_point(|(id, _)| id.index <= index);
        let (id, _) = self.changes.range(..end).next_back()?;
        Some(id.index)
    }

    /// Returns the hash of the state at an index, or `None` if it cannot be computed any more.
    pub(super) fn hash_at(&mut self, index: Index) -> Option<u64> {
        if self.has_gap || !self.make(index) {
            return None;
        }
        let hash = ImageHasher { is_canonical: true }.machine(&self.states.get(&index)?.image());
        // Keep the earliest state, because all others are computed from it.
        while self.states.len() > STATES_KEPT
            && let Some(second) = self.states.keys().nth(1).copied()
        {
            self.states.remove(&second);
        }
        Some(hash)
    }

    /// Computes the state at an index. Returns false if states are not computed, or all remembered ones are later.
    fn make(&mut self, index: Index) -> bool {
        let Some(hooks) = &self.hooks else {
            return false;
        };
        let mut state = Watched::new(hooks.fresh());
        let mut from = Index(0);
        if !self.states.is_empty() {
            let Some((at, before)) = self.states.range(..=index).next_back() else {
                return false;
            };
            from = *at;
            let Ok(image) = read_image(&state, &image_bytes(&before.image())) else {
                return false;
            };
            state.restore(image);
            self.members.repeat(from, &mut state);
            // As replicas do after a snapshot: the machine may behave differently after an agreement.
            if let Some((id, version)) = self.agreement_at(from) {
                state.version_agreed(id, version);
            }
        } else if index > Index(0) && !self.make(Index(0)) {
            return false;
        } else {
            self.members.repeat(from, &mut state);
        }
        let first = self.changes.partition_point(|(id, _)| id.index <= from);
        let changes = self.changes.range(first..);
        for (id, change) in changes.take_while(|(id, _)| id.index <= index) {
            match change {
                Change::Command(command) => {
                    // Commands that cannot be decoded are not executed.
                    if let Ok(command) = Tagged::decode(command) {
                        state.apply(Applied { id: *id, command });
                    }
                }
                Change::Time(clock) => state.elapsed(*id, *clock),
                Change::Agreed(version) => state.version_agreed(*id, *version),
                Change::Members(configuration) => state.members_changed(*id, configuration),
            }
        }
        settle(
            &mut state.machine,
            EntryId {
                index,
                ..EntryId::default()
            },
        );
        state.executions.get_mut().clear();
        self.states.insert(index, state);
        true
    }

    /// Forgets everything before the state at an index.
    pub(super) fn forget_below(&mut self, index: Index) {
        if self.make(index) {
            self.states = self.states.split_off(&index);
        }
        let past = self.changes.partition_point(|(id, _)| id.index <= index);
        self.changes.drain(..past);
        let past = self.configurations.partition_point(|(at, _)| *at <= index);
        self.configurations.drain(..past.saturating_sub(1));
        let past = self.agreements.partition_point(|(id, _)| id.index <= index);
        self.agreements.drain(..past.saturating_sub(1));
        self.members.forget_below(index);
    }

    /// Returns the number of remembered facts, to test that it is bounded.
    pub(super) fn len(&self) -> usize {
        self.changes.len() + self.configurations.len()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use raft_core::replica::{Command, StateMachine};
    use raft_core::{Bytes, EntryId, Index, Term};

    use super::{Change, GhostState, ImageHasher};
    use crate::workload::machine::{Tagged, Watched};
    use crate::workload::registers::{RegisterCommand, RegisterWorkload, Registers};

    fn command(op: u64) -> Bytes {
        let command: RegisterCommand = "a+=1".parse().unwrap();
        Tagged::new(op, command).encode()
    }

    /// Returns a state after ten commands that each change it.
    fn ghost() -> GhostState<Registers> {
        let mut ghost = GhostState::new(Some(Arc::new(RegisterWorkload)));
        for index in 1..=10 {
            let term = Term(1);
            let index = Index(index);
            ghost.happens(EntryId { term, index }, Change::Command(command(index.0)));
        }
        ghost
    }

    #[test]
    fn state_hashes_do_not_depend_on_the_query_order() {
        let mut in_order = ghost();
        let hashes: Vec<_> = (0..=10)
            .map(|index| in_order.hash_at(Index(index)))
            .collect();
        let empty = Watched::new(Registers::default()).image();
        let hasher = ImageHasher { is_canonical: true };
        assert_eq!(hashes[0], Some(hasher.machine(&empty)));
        for pair in hashes.windows(2) {
            assert_ne!(pair[0], pair[1]);
        }
        let mut backwards = ghost();
        for (index, hash) in hashes.into_iter().enumerate().rev() {
            assert_eq!(backwards.hash_at(Index(index as u64)), hash);
        }
    }

    #[test]
    fn forgetting_removes_only_states_below_the_index() {
        let (mut ghost, mut whole) = (ghost(), ghost());
        ghost.forget_below(Index(7));
        assert_eq!(ghost.hash_at(Index(6)), None);
        for index in 7..=10 {
            assert_eq!(ghost.hash_at(Index(index)), whole.hash_at(Index(index)));
        }
        assert_eq!(ghost.len(), 3);
        ghost.misses();
        assert_eq!(ghost.hash_at(Index(9)), None);
    }
}
