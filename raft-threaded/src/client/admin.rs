//! Administration of a node by a program that embeds it: membership, leadership and the store.

use std::path::Path;

use raft_core::replica::{SnapshotRefusal, StateMachine};
use raft_core::wal::SnapshotError;
use raft_core::{ClusterId, EntryId, Index, MemberChange, MembershipChange, NodeId, Term};

use crate::client::Client;
use crate::error::ClientError;
use crate::error::storage::StorageError;
use crate::membership::{Force, Joiner, SoloOutcome};
use crate::status::MemberStatus;
use crate::storage::folder::backup::{save_backup, save_export};

impl<S: StateMachine> Client<S> {
    /// Changes the membership atomically; returns the entry with the new configuration.
    ///
    /// Any node accepts the call. It waits until new voters have caught up, which may take minutes. To add nodes, use
    /// [`Client::attach`]: once the members have agreed on a version of the commands, this call refuses new members, because
    /// it does not ask them which versions they know.
    ///
    /// # Errors
    ///
    /// A refused change has no effect. After `Unknown` or `Stopped` the change may have taken effect or may still do
    /// so: check [`Client::members`] on the leader.
    pub fn change_membership(&self, change: MembershipChange) -> Result<EntryId, ClientError> {
        self.requests.change_membership(change).wait()
    }

    /// Adds nodes that run and wait to be attached, after asking each for the id of its store. If the leader changes
    /// in the meantime, the call continues with the next leader, and waits up to 30 seconds for one.
    ///
    /// # Errors
    ///
    /// As [`Client::change_membership`], or the joiner that did not answer as expected. After `Unknown` or `Stopped`
    /// some of the nodes may be learners: repeat the call to finish, or revert it with [`Client::detach`].
    pub fn attach(&self, joiners: Vec<Joiner>) -> Result<EntryId, ClientError> {
        self.requests.attach(joiners).wait()
    }

    /// Replaces a member that has lost its disk with the empty node that runs at `address`. The
    /// node keeps its id and its role. Call it on any other member; the others need a majority.
    ///
    /// The call can be repeated after any error, and has no effect once the node is replaced.
    ///
    /// # Errors
    ///
    /// As [`Client::attach`], or if the node is no member.
    pub fn replace(
        &self,
        node: NodeId,
        address: impl Into<String>,
    ) -> Result<EntryId, ClientError> {
        self.requests.replace(node, address).wait()
    }

    /// Removes nodes from the cluster.
    ///
    /// # Errors
    ///
    /// As [`Client::change_membership`].
    pub fn detach(&self, nodes: &[NodeId]) -> Result<EntryId, ClientError> {
        self.requests.detach(nodes).wait()
    }

    /// Makes a learner a voter.
    ///
    /// # Errors
    ///
    /// As [`Client::change_membership`].
    pub fn promote(&self, node: NodeId) -> Result<EntryId, ClientError> {
        self.requests.promote(node).wait()
    }

    /// Makes a voter a learner.
    ///
    /// # Errors
    ///
    /// As [`Client::change_membership`].
    pub fn demote(&self, node: NodeId) -> Result<EntryId, ClientError> {
        self.requests.demote(node).wait()
    }

    /// Ends the wait of writes after an import or a restore, although no majority of the
    /// [listed nodes](crate::Server::set_peers) has become voters. An acknowledged write may then
    /// have a single copy.
    ///
    /// # Errors
    ///
    /// As [`Client::change_membership`].
    pub fn allow_writes(&self) -> Result<EntryId, ClientError> {
        let change = MemberChange::AwaitVoters { voters: 0 };
        self.change_membership(MembershipChange::new([change]))
    }

    /// Changes the address of a member, after checking that the member answers there. With [`Force::Yes`] it skips
    /// the check: for a member that is down and will be started at the new address, or that must stay reachable at
    /// both addresses because the other voters are no majority without it.
    ///
    /// # Errors
    ///
    /// As [`Client::change_membership`], or a description of what answered at the address.
    pub fn set_address(
        &self,
        node: NodeId,
        address: impl Into<String>,
        force: Force,
    ) -> Result<EntryId, ClientError> {
        self.requests.set_address(node, address, force).wait()
    }

    /// Lets the members agree on a version of the commands, so that commands up to this version are accepted; returns an
    /// entry from which on they are. Call it once all nodes run a program that knows the version
    /// ([`StateMachine::commands_version`]), by hand or from the program.
    ///
    /// Until then nothing in the log is new, and each node can return to the earlier program. Afterwards an earlier program
    /// refuses to run, and loses nothing. If the members have agreed on this version before, the call changes nothing.
    ///
    /// A new cluster needs no call: it begins with the latest version that its founders know.
    ///
    /// # Errors
    ///
    /// [`ChangeRefusal::MembersOutdated`](raft_core::ChangeRefusal::MembersOutdated) names members that do not know the
    /// version, hold their versions, or did not answer: a member that is down may return with an earlier program. Nothing was changed. After
    /// `Unknown` or `Stopped` repeat the call.
    pub fn agree_version(&self, version: u32) -> Result<EntryId, ClientError> {
        self.requests.agree_version(version).wait()
    }

    /// Transfers leadership to the given voter, or to a healthy one that is up to date. Returns the former leader's
    /// term afterwards, which is no fencing token.
    ///
    /// # Errors
    ///
    /// If the leader keeps its role. After `Unknown` or `Stopped` leadership may have moved.
    pub fn transfer_leadership(&self, to: Option<NodeId>) -> Result<Term, ClientError> {
        self.requests.transfer_leadership(to).wait()
    }

    /// Makes the leader step down. Returns its term afterwards.
    ///
    /// # Errors
    ///
    /// As [`Client::transfer_leadership`].
    pub fn step_down(&self) -> Result<Term, ClientError> {
        self.requests.step_down().wait()
    }

    /// Makes this node the leader: the current leader transfers leadership to it, or it campaigns if there is none.
    /// Returns the term of the election.
    ///
    /// # Errors
    ///
    /// As [`Client::transfer_leadership`].
    pub fn campaign(&self) -> Result<Term, ClientError> {
        self.requests.campaign().wait()
    }

    /// Creates a cluster with this node as its only voter. Call it once for each cluster, on a node that waits
    /// ([`crate::init_joiner`]), when an operator says so: a program that creates a cluster because its data is missing
    /// creates a second one after the loss of a disk. Add the other nodes with [`Client::attach`].
    ///
    /// `address` is where peers reach this node: `shared:port`. Returns false if the node already is a member at this
    /// address, so an interrupted call can be repeated.
    ///
    /// The state machine must be empty. To begin with existing data, call [`import`](crate::import).
    ///
    /// # Errors
    ///
    /// If this is another node than `node`, if it belongs to a cluster with another address, or if it is being attached
    /// to one. Nothing was changed.
    pub fn init(&self, node: NodeId, address: impl Into<String>) -> Result<bool, ClientError> {
        self.requests.init(node, address).wait()
    }

    /// Makes this node a single-node cluster with all entries in its log. The other nodes are not told. The node must
    /// be reset before it can be attached to them again.
    ///
    /// After the loss of a majority, choose the survivor with the highest
    /// [`last_term`](crate::NodeStatus::last_term), and among those the highest `last_index`. Keep
    /// the data of the others until you have checked the result.
    ///
    /// # Errors
    ///
    /// If the node is not in the expected cluster. Also if other voters may still be running, unless forced: the two
    /// clusters would serve diverging histories.
    pub fn solo(&self, expect: ClusterId, force: Force) -> Result<SoloOutcome, ClientError> {
        self.requests.solo(expect, force).wait()
    }

    /// Deletes all data of this node and gives its store a new id, so that it can be attached to a cluster. The
    /// server then stops with `HaltReason::Emptied` and must be started again.
    ///
    /// # Errors
    ///
    /// If the node is a member according to its configuration, unless forced. Nothing was deleted.
    pub fn reset(&self, force: Force) -> Result<(), ClientError> {
        self.requests.reset(force).wait()
    }

    /// Takes a snapshot of the applied state, unless there already is one; returns the last entry in it once the
    /// snapshot is durable.
    ///
    /// # Errors
    ///
    /// If the snapshot could not be written. The log is not compacted then. Also if the latest one is known to be damaged or
    /// missing, until the next write is applied.
    pub fn snapshot(&self) -> Result<EntryId, ClientError> {
        self.requests.snapshot().wait()
    }

    /// Returns the members according to this node's log, or `None` once the server has stopped.
    pub fn members(&self) -> Option<Vec<MemberStatus>> {
        self.status().map(|status| status.members)
    }

    /// Writes a backup of this node's state to a new file while the node goes on, even if its own disk is full. Returns the last
    /// entry in it.
    ///
    /// It has all writes that were acknowledged before the call, so this node has to catch up with a
    /// leader. [`restore_backup`](crate::restore_backup) makes a new cluster from it.
    ///
    /// # Errors
    ///
    /// As [`Client::read_barrier`]. Also if the state cannot be encoded, or the file cannot be
    /// written. An existing file is not replaced.
    pub fn backup(&self, to: &Path) -> Result<EntryId, StorageError> {
        self.without_retries().read_barrier()?;
        self.backup_stale(to)
    }

    /// Writes a backup of what this node has applied, even without a leader. Acknowledged writes
    /// may be missing.
    ///
    /// # Errors
    ///
    /// If the state cannot be encoded, or the file cannot be written. An existing file is not replaced.
    pub fn backup_stale(&self, to: &Path) -> Result<EntryId, StorageError> {
        let read = |id, offset| {
            let part = self.requests.read_snapshot(id, offset).wait()?;
            Ok::<_, StorageError>(part?)
        };
        match self.snapshot() {
            Ok(id) => match save_backup(to, |offset| read(id, offset)) {
                // The node has a later snapshot, and needed the space of this one.
                Err(StorageError::Snapshot(SnapshotError::Missing { .. })) => {
                    save_export(to, Index(0), read)
                }
                saved => saved.map(|()| id),
            },
            Err(ClientError::Snapshot(SnapshotRefusal::Failed)) => save_export(to, Index(0), read),
            Err(error) => Err(error.into()),
        }
    }
}
