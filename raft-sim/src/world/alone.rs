//! Nodes that leave their cluster with all of their data and run alone.
//!
//! A node belongs to its new cluster of one as soon as it is requested (P6), and forgets that if it stops before
//! the change is durable. Until then the old cluster is checked. Afterwards the checker continues with the cluster
//! that has all acknowledged entries.
//!
//! Invariant: writes that a node makes under its new identity are not checked before that identity is durable.

use raft_core::replica::Receiving;
use raft_core::wal::{SnapshotStore, Wal};
use raft_core::{
    Action, ClusterId, EntryId, Event, Identity, Input, Member, Node, NodeId, Persist, PersistId,
    RequestId, Restored, SnapshotMark, Status,
};

use super::forming::Sign;
use super::state::World;
use crate::disk::MemoryDisk;
use crate::events::order::AdminCommand;
use crate::judge::Invariant;
use crate::workload::machine::Machine;

/// A node that is becoming a cluster of its own.
pub(super) struct Leaving {
    /// Its new identity.
    member: Member,
    cluster: ClusterId,
    /// Writes that it handed to the disk under the new identity.
    writes: Vec<Persist>,
}

/// Outcomes of requests to run alone.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct AloneCounts {
    /// Nodes that stopped before the change was durable, and remain members of the old cluster.
    pub(crate) undone: u64,
    /// Nodes that stopped after the change was durable, but before it was reported.
    pub(crate) untold: u64,
    /// Nodes that missed later entries of the old cluster, so that both clusters serve different histories.
    pub(crate) behind: u64,
    /// Nodes that were changed while they were stopped.
    pub(crate) stopped: u64,
}

impl Leaving {
    const fn new(member: Member, cluster: ClusterId) -> Self {
        Self {
            member,
            cluster,
            writes: Vec::new(),
        }
    }

    /// Keeps a write that is made under the new identity. Returns false if it was made under the old one.
    pub(super) fn keeps(&mut self, persist: &Persist) -> bool {
        let as_itself = persist.store == self.member.store;
        if as_itself {
            self.writes.push(persist.clone());
        }
        as_itself
    }
}

impl<S: Machine> World<S> {
    /// Whether a node can run alone without losing acknowledged entries. The node must be a voter, and its disk must
    /// work.
    pub(crate) fn may_go_alone(&self, node: NodeId) -> bool {
        self.may_leave(node) && self.group.judge.may_go_alone(node)
    }

    /// Whether a node can run alone, even if acknowledged entries are lost.
    pub(crate) fn may_leave(&self, node: NodeId) -> bool {
        let server = self.server(node);
        let sound = server
            .process
            .as_ref()
            .is_some_and(|process| process.log.is_sound());
        let voter = |status: Status<'_>| status.configuration.is_voter(status.identity.member);
        sound
            && !self.is_leaving(node)
            && server.disk.is_sound()
            && self.status(node).is_some_and(voter)
            && !self.group.judge.lenient
            && !self.group.judge.is_stranger(node)
    }

    /// Returns the progress of the snapshot that a node receives.
    pub(crate) fn receiving(&self, node: NodeId) -> Option<Receiving> {
        self.replica(node)?.diagnostics().receiving
    }

    /// Whether a node has received a snapshot completely, and its store still has to verify it.
    pub(crate) fn verifies(&self, node: NodeId) -> bool {
        self.process(node)
            .is_some_and(|process| process.snapshots.verifies())
    }

    /// Checks that a cluster of one installs no snapshot: no node sends it one, so it would come from the old
    /// cluster.
    pub(super) fn check_alone(&mut self, node: NodeId, persist: &Persist) {
        let mark = persist.snapshot.as_deref();
        let installs = matches!(mark, Some(SnapshotMark::Installed(_)));
        let member = self.status(node).map(|status| status.identity.member);
        if installs && member.is_some() && self.group.alone.get(&node).copied() == member {
            let text = "is a cluster of one, but installs a received snapshot".to_string();
            self.report(node, Invariant::SnapshotsMatchLog, text);
        }
    }

    /// Whether a node is becoming a cluster of its own, and the outcome is open.
    pub(crate) fn is_leaving(&self, node: NodeId) -> bool {
        self.group.leaving.contains_key(&node)
    }

    /// Whether the node of a member has since become a cluster of its own, under another identity.
    pub(crate) fn precedes_solo(&self, member: Member) -> bool {
        let alone = self.group.alone.get(&member.node);
        alone.is_some_and(|alone| *alone != member)
    }

    /// Returns the ID of the cluster that a command creates, a new one for each `Solo`.
    pub(super) fn next_cluster(&mut self, order: AdminCommand) -> ClusterId {
        if matches!(order, AdminCommand::Solo) {
            self.group.last_cluster.0 += 1;
        }
        self.group.last_cluster
    }

    /// Records that a running node has started to change its identity to `member`.
    pub(super) fn leaves(&mut self, member: Member) {
        let node = member.node;
        let identity = self.status(node).map(|status| status.identity);
        let changed = identity
            .filter(|identity| identity.member == member && self.server(node).member != member);
        if let Some(Identity { cluster, .. }) = changed {
            self.group
                .leaving
                .insert(node, Leaving::new(member, cluster));
        }
    }

    /// Turns a stopped node into a cluster of its own, by changing its disk as `raft-kv solo --data` does. The
    /// machine may turn off before this is complete.
    pub(super) fn leave_stopped(&mut self, member: Member) {
        let node = member.node;
        let disk = self.server(node).disk.clone();
        let Ok((mut wal, restored)) = Wal::recover(disk.clone(), self.setup.wal_options) else {
            return;
        };
        self.recovered(node, &restored);
        let identity = restored.identity;
        let votes = |alone: &Node| alone.status().configuration.is_voter(identity.member);
        let seed = self.setup.seed.into();
        let alone = Node::new(self.now, self.setup.options, restored, seed);
        let Some(mut alone) = alone.ok().filter(votes) else {
            return;
        };
        if !self.group.judge.may_go_alone(node) {
            return;
        }
        let cluster = self.next_cluster(AdminCommand::Solo);
        self.counts.alone.stopped += 1;
        self.group
            .leaving
            .insert(node, Leaving::new(member, cluster));
        let mut inputs = vec![Input::Solo {
            request: RequestId(self.group.last_order),
            expect: identity.cluster,
            cluster,
            store: member.store,
            term_min: raft_core::Term(0),
        }];
        while let Some(input) = inputs.pop() {
            let at = self.now;
            for action in alone.step(Event { at, input }) {
                let done = if let Action::Persist(persist) = action {
                    self.write_stopped(node, &mut wal, &persist)
                } else if let Action::RestoreSnapshot { snapshot } = action {
                    // There is no state machine to restore here, but the snapshot must be readable.
                    whole(&disk, snapshot.id)
                } else {
                    continue;
                };
                let Some(input) = done else {
                    return;
                };
                inputs.push(input);
            }
        }
        // If closing fails, the next start finds out.
        let _ = wal.close();
    }

    /// Writes and syncs immediately. Returns `None` if the machine is off.
    fn write_stopped(
        &mut self,
        node: NodeId,
        wal: &mut Wal<MemoryDisk>,
        persist: &Persist,
    ) -> Option<Input> {
        let leaving = self.group.leaving.get_mut(&node);
        if !leaving.is_some_and(|leaving| leaving.keeps(persist)) {
            self.group.judge.persisting(node, persist, None);
        }
        wal.append(persist).ok()?;
        wal.sync().ok()?;
        let store = persist.store;
        let boot = persist.boot;
        let id = persist.id;
        self.settle_synced(node, id);
        self.group.judge.synced(node, id);
        Some(Input::Persisted { store, boot, id })
    }

    /// Handles writes that became durable: a new identity among them makes the node a cluster of its own.
    pub(super) fn settle_synced(&mut self, node: NodeId, id: PersistId) {
        let mut writes = self
            .group
            .leaving
            .get(&node)
            .into_iter()
            .flat_map(|leaving| &leaving.writes);
        let named = writes.find(|write| write.identity.is_some());
        let done = named.is_some_and(|write| write.id <= id);
        if done && let Some(leaving) = self.group.leaving.remove(&node) {
            self.is_alone(leaving);
        }
    }

    /// Handles the start of a node whose change of identity was open. Its disk decides.
    pub(super) fn settle_restored(&mut self, node: NodeId, restored: &Restored) {
        let Some(leaving) = self.group.leaving.remove(&node) else {
            return;
        };
        if restored.identity.member == leaving.member {
            self.counts.alone.untold += 1;
            self.is_alone(leaving);
        } else {
            self.counts.alone.undone += 1;
        }
    }

    /// Handles a node that is certainly a cluster of its own.
    fn is_alone(&mut self, leaving: Leaving) {
        let member = leaving.member;
        let node = leaving.member.node;
        if self.setup.forms_cluster {
            self.check_cluster(node, leaving.cluster);
            self.sign(node, || Sign::Created(member));
        } else {
            self.group.alone.insert(node, member);
        }
        if !self.group.judge.may_be_judged_by(node) {
            self.counts.alone.behind += 1;
            let former = self.server(node).member;
            self.group.left.insert(former);
            self.is_now(node, member);
            self.group.judge.estrange(node);
            return;
        }
        self.server_mut(node).member = member;
        self.group.removed.clear();
        self.group.cluster = leaving.cluster;
        self.group.judge.alone(member);
        let others: Vec<NodeId> = self.nodes().filter(|other| *other != node).collect();
        for other in others {
            if self.belongs_to_a_cluster(other) {
                self.group.judge.estrange(other);
            }
        }
        for write in &leaving.writes {
            self.group.judge.persisting(node, write, None);
        }
    }

    fn belongs_to_a_cluster(&self, node: NodeId) -> bool {
        if let Some(status) = self.status(node) {
            return status.identity.cluster != ClusterId::NONE;
        }
        // The log cannot be read, for example because the disk is full.
        let disk = self.server(node).disk.image();
        let found = Wal::recover(disk, self.setup.wal_options);
        !found.is_ok_and(|(_, restored)| restored.identity.cluster == ClusterId::NONE)
    }
}

/// Returns the input that reports a restored snapshot if the snapshot can be read completely.
fn whole(disk: &MemoryDisk, id: EntryId) -> Option<Input> {
    let mut snapshots = SnapshotStore::open(disk.clone()).ok()?;
    snapshots.read(id).ok()?.finish().ok()?;
    Some(Input::SnapshotRestored { id })
}

#[cfg(test)]
mod tests {
    use crate::Schedule;

    /// Node 3 is killed during its `solo`, and misses a commit of its old cluster before it starts.
    #[test]
    fn a_node_that_left_behind_is_checked_under_its_new_identity() {
        let text = "
            nodes 3
            spares 2
            profile tolerated
            option seed 1096
            segment_bytes 8192
            start 1
            start 2
            start 3
            timeout 1
            hold deliver 1>3 RequestPreVote term=1 last=0@0
            act 3
            deliver 3>1 PreVoteReply term=1 granted=true
            disk 1
            hold deliver 1>3 RequestVote term=1 last=0@0
            act 3
            disk 3
            deliver 3>1 VoteReply term=1 granted=true
            hold deliver 1>2 AppendEntries term=1 previous=0@0 last=1@1 commit=0
            call 2
            disk 2
            order 3 solo
            kill 3
            disk 1
            deliver 2>1 AppendReply term=1 matched=1
            start 3
        ";
        Schedule::parse(text).unwrap().assert_clean();
    }
}
