//! All changes of a node's log, of its commit index, and of the configurations in its entries.
//!
//! Read first: `log/raft_log.rs`, which has the queries.
//!
//! The commit index begins at its stored value (`CurrentLog::restored`), and rises in `commit_to`
//! and `CurrentLog::install`.
//!
//! Invariant: the commit index never decreases, and committed entries are never truncated. Other
//! modules can only read the fields.

use alloc::sync::Arc;
use core::ops::Deref;

use serde::{Deserialize, Serialize};

use crate::entry::{Entry, Payload};
use crate::log::Log;
use crate::log::raft_log::RaftLog;
use crate::membership::configuration::Configurations;
use crate::node::Node;
use crate::primitives::Index;
use crate::snapshot::SnapshotMeta;

/// The log of a node.
#[derive(Clone, Debug, Hash, Serialize, Deserialize)]
pub(in crate::node) struct CurrentLog(RaftLog);

impl Deref for CurrentLog {
    type Target = RaftLog;

    #[inline]
    fn deref(&self) -> &RaftLog {
        &self.0
    }
}

impl CurrentLog {
    pub(in crate::node) const fn restored(
        entries: Log,
        commit_index: Index,
        configurations: Configurations,
    ) -> Self {
        Self(RaftLog {
            commit_index,
            entries,
            configurations,
        })
    }

    pub(in crate::node) const fn get(&self) -> &RaftLog {
        &self.0
    }

    /// Replaces all entries and configurations with a snapshot, which is committed (S60).
    pub(in crate::node) fn install(&mut self, snapshot: &SnapshotMeta) {
        let log = &mut self.0;
        log.entries.install(snapshot.id, log.commit_index);
        log.commit_index = snapshot.id.index;
        let configuration = snapshot.configuration.clone();
        log.configurations = Configurations::new(snapshot.configured, configuration);
    }

    /// Removes the entries up to `base`, which a durable snapshot contains.
    pub(in crate::node) fn compact(&mut self, base: Index) {
        self.0.entries.compact(base);
        self.0.configurations.compact(base);
    }

    // The other methods change only where the entries are kept.

    #[inline(always)]
    pub(in crate::node) fn set_durable(&mut self, durable: Index) {
        self.0.entries.set_durable(durable);
    }

    /// Returns entries from memory with their size. Later callers can share them.
    #[inline(always)]
    pub(in crate::node) fn slice(
        &mut self,
        from: Index,
        to: Index,
        bytes_max: u64,
    ) -> (Arc<[Entry]>, u64) {
        self.0.entries.slice(from, to, bytes_max)
    }

    /// Evicts the oldest committed and durable entries while the memory has more than `bytes_max`.
    #[inline(always)]
    pub(in crate::node) fn evict(&mut self, bytes_max: u64) {
        self.0.entries.evict(self.0.commit_index, bytes_max);
    }

    /// Evicts the entries before `first`, which must be committed and durable.
    #[inline]
    pub(in crate::node) fn evict_before(&mut self, first: Index) {
        self.0.entries.leave_memory(first);
    }

    /// Evicts all entries that are committed and durable.
    pub(in crate::node) fn release(&mut self) {
        self.0.entries.release(self.0.commit_index);
    }

    pub(in crate::node) fn shrink_to_fit(&mut self) {
        self.0.entries.shrink_to_fit();
    }
}

impl Node {
    /// Evicts durable entries, committed or not, unless this node leads. A leader needs the sizes
    /// of its own entries for its quota.
    pub(in crate::node) fn on_evict_entries(&mut self, bytes_max: u64) {
        if self.role.as_leader().is_none() {
            let last = self.log.last().index;
            self.log.0.entries.evict(last, bytes_max);
        }
    }

    /// Appends an entry. A configuration takes effect at once, before it is committed (S25).
    #[inline(always)]
    pub(in crate::node) fn append(&mut self, entry: Entry) {
        let configuration = match &entry.payload {
            Payload::Configuration(configuration) => Some(configuration.clone()),
            Payload::Noop | Payload::Command(_) => None,
        };
        let id = entry.id;
        self.log.0.entries.append(entry);
        if let Some(configuration) = configuration {
            self.log.0.configurations.append(id, configuration);
            self.configuration_changed();
        }
    }

    /// Appends the entries of a message, apart from the first `known` ones.
    #[inline(always)]
    pub(in crate::node) fn append_received(&mut self, entries: &Arc<[Entry]>, known: usize) {
        let configures = |entry: &Entry| matches!(entry.payload, Payload::Configuration(_));
        if known == 0 && !entries.iter().any(configures) {
            // The log shares the memory of the message.
            self.log.0.entries.append_run(entries.clone());
            return;
        }
        for entry in &entries[known..] {
            self.append(entry.clone());
        }
    }

    /// Removes the entries from `from` on, and reverts their configurations.
    #[cold]
    pub(in crate::node) fn truncate(&mut self, from: Index) {
        assert!(
            from > self.log.commit_index,
            "committed entries are never truncated"
        );
        self.log.0.entries.truncate(from);
        self.persistence.truncated(from);
        if self.log.0.configurations.truncate(from) {
            self.configuration_changed();
        }
        if let Some(follower) = self.role.as_follower_mut() {
            follower.truncated(from);
        }
    }

    /// Marks the entries up to `index` as committed.
    ///
    /// | caller | evidence |
    /// | --- | --- |
    /// | `advance_commit` | a majority has stored an entry of this leader's term |
    /// | `on_append_entries`, `on_heartbeat` | the leader's commit index, as far as the logs agree |
    /// | `skip_to` | a snapshot ends at an entry of this log |
    /// | `check_for_loss` | the leader has committed more than this prefix of its log |
    #[inline(always)]
    pub(in crate::node) fn commit_to(&mut self, index: Index) {
        if index <= self.log.commit_index {
            return;
        }
        assert!(
            index <= self.log.last().index,
            "committed entries are in the log"
        );
        if let Some(leader) = self.role.as_leader_mut() {
            leader.release_quota(&self.log, index);
        }
        self.log.0.commit_index = index;
    }
}
