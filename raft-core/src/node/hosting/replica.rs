//! The calls of the replica that drives a node, and of its host, apart from the public inputs.
//!
//! Read first: `record/mod.rs`, through which all changes pass, so that they can be recorded.

use alloc::vec::Vec;

use crate::action::{HaltReason, Refusal};
use crate::membership::versions::Versions;
use crate::message::{Body, Envelope, Session};
use crate::node::Node;
use crate::node::membership::upgrade::Upgrade;
use crate::primitives::{ClusterId, EntryId, Identity, Index, Member, StorageId, Term, Time};

/// A fact that only the replica or its host knows.
#[derive(Debug)]
pub(crate) enum Notice {
    /// The replica refused a message of another one.
    RefusedFrom(Member, Refusal),
    /// The driver refused a message.
    Refused(Refusal),
    /// A peer asked for a new part of a snapshot, which is progress.
    Fetching(Member),
    /// A snapshot file has this size.
    SnapshotBytes(u64),
    /// The snapshot to restore holds an image of other types.
    SnapshotUnknown(EntryId),
    /// The attempts to restore a snapshot have failed for some time.
    RestoreFails,
    /// A restore has failed, and the later snapshot that the node has installed takes its place.
    RestoreSkipped,
    /// The program of this node knows these versions, and enables this version of the commands
    /// without a request.
    KnownVersions { known: Versions, automatic: u32 },
    /// Other hosts may lack the automatic versions, so a restored group must not begin with them.
    PostponeAgreement,
    /// A node that is to become a member knows these versions.
    Introduced(Member, Versions),
    /// The state machine has applied an agreement on these versions.
    Agreed(Versions),
    /// The members have agreed on versions that this program does not know.
    Outdated(Versions),
    /// The states of these peers are known to be wrong.
    WrongPeers(Vec<Member>),
    /// Whether a call of the state machine does not return.
    MachineHangs(bool),
    /// Whether the uncommitted entries have used up this node's share of the host's memory.
    UncommittedLimited(bool),
    /// The host sets the timer of a follower without a leader. A vote that it grants, or a message
    /// from a leader, restarts it as usual.
    ElectionTimer(Time),
    /// A test acts as if this node had forwarded so many messages of each kind.
    SkipNumbers(u64),
}

/// The part of a host's budgets that a node uses.
#[derive(Clone, Copy, Debug)]
pub(crate) struct NodeUsage {
    /// The bytes of the entries in memory.
    pub(crate) tail_bytes: u64,
    pub(crate) undurable_bytes: u64,
    /// The bytes of the entries that a leader cannot evict before they are committed.
    pub(crate) uncommitted_bytes: u64,
    /// The pending requests of the node's own callers.
    pub(crate) requests: u32,
}

impl NodeUsage {
    #[inline]
    pub(crate) fn of(node: &Node) -> Self {
        let tail_bytes = node.log.tail_bytes();
        Self {
            tail_bytes,
            // After a halt, no entry waits for the disk.
            undurable_bytes: u64::from(!node.is_stopped) * node.log.undurable_bytes(),
            uncommitted_bytes: match node.role.as_leader() {
                // The entries of earlier terms are not counted one by one.
                Some(leader) if node.log.commit_index < leader.noop => tail_bytes,
                Some(leader) => leader.uncommitted_bytes,
                None => 0,
            },
            requests: node.own_requests(),
        }
    }
}

/// Returns an index before the entries of all proposals that a node has forwarded without a reply
/// so far. Later entries may turn out to be its own.
#[inline]
pub(crate) fn unanswered_after(node: &Node) -> Option<Index> {
    node.cold.existing()?.outgoing.unanswered_after()
}

impl Node {
    pub(crate) fn notify(&mut self, notice: Notice) {
        match notice {
            Notice::RefusedFrom(from, refusal) => self.refuse(from, refusal),
            Notice::Refused(refusal) => _ = self.diagnostics.make_mut().count_refusal(refusal),
            Notice::Fetching(member) => {
                if let Some(peer) = self.role.peer_mut(member)
                    && let Some(offer) = &mut peer.offer
                {
                    offer.fetched = self.now;
                }
            }
            Notice::SnapshotBytes(bytes) => {
                self.snapshots
                    .make_mut()
                    .compaction
                    .set_snapshot_bytes(bytes);
            }
            Notice::SnapshotUnknown(id) => self.halt(HaltReason::SnapshotUnknown { id }),
            Notice::RestoreFails => {
                self.cold.make_mut().restores.note_failures();
                // The leader offers no snapshot to a follower that has its log.
                if let Some(at_least) = self.cold.restores.wanted_replacement()
                    && let Some(leader) = self.leader()
                    && !self.snapshots.is_receiving()
                {
                    self.fetch_snapshot(at_least, leader);
                }
            }
            Notice::RestoreSkipped => {
                if self.cold.make_mut().restores.skip() {
                    self.apply.handed = self.apply.applied;
                }
            }
            Notice::KnownVersions { known, automatic } => {
                self.cold.make_mut().upgrade = Upgrade::new(known, automatic);
            }
            Notice::PostponeAgreement => self.cold.make_mut().upgrade.postpone(),
            Notice::Introduced(member, versions) => {
                self.cold.make_mut().upgrade.introduce(member, versions)
            }
            Notice::Agreed(agreed) => self.note_agreement(agreed),
            Notice::Outdated(agreed) => {
                let known = self.cold.upgrade.known();
                self.halt(HaltReason::ProgramOutdated { agreed, known });
            }
            Notice::WrongPeers(peers) => self.cold.make_mut().health.set_wrong_peers(peers),
            Notice::MachineHangs(hangs) => self.cold.make_mut().health.set_machine_hangs(hangs),
            Notice::UncommittedLimited(is_limited) => {
                self.cold.make_mut().is_uncommitted_limited = is_limited;
            }
            Notice::SkipNumbers(count) => self.counters.get_or_insert_default().numbers.skip(count),
            Notice::ElectionTimer(due) => {
                if let Some(follower) = self.role.as_follower_mut()
                    && follower.leader.is_none()
                {
                    follower.deadline = due;
                }
            }
        }
    }

    /// Returns whether a message between replicas belongs to this cluster, is addressed to this
    /// node and comes from the current boot of its sender.
    pub(crate) fn admits(&mut self, envelope: &Envelope) -> bool {
        if self.cold.halted.is_some() {
            return false;
        }
        let checked = self.check_identity(envelope);
        if let Err(refusal) = checked {
            self.refuse(envelope.from.member, refusal);
        }
        checked.is_ok()
    }

    /// Sends a message to another replica.
    pub(crate) fn say(&mut self, to: Member, session: Session, body: Body) {
        if self.cold.halted.is_some() {
            return;
        }
        // The replica refuses proposals that its program cannot execute. That reply may be lost.
        if let Body::ForwardProposalsReply { outcomes } = &body
            && self.log.configuration().contains(to)
        {
            let incoming = &mut self.counters.get_or_insert_default().incoming;
            incoming.note_reply(to, session, outcomes, &self.options);
        }
        self.send(to, session, body);
    }

    /// Returns whether the latest term and vote are durable.
    pub(crate) fn is_hard_state_durable(&self) -> bool {
        self.persistence.hard_state_is_durable()
    }

    /// Returns the identity of this node. A driver asks for it after every drain, and a whole
    /// status would take longer.
    pub(crate) const fn identity(&self) -> Identity {
        self.identity
    }

    #[inline]
    pub(crate) fn is_halted(&self) -> bool {
        self.cold.halted.is_some()
    }

    /// Returns the cluster and the store in whose name this node sends messages. A change
    /// invalidates all work that began before it.
    #[inline]
    pub(crate) fn speaks_as(&self) -> (ClusterId, StorageId) {
        (self.cluster(), self.identity.member.store)
    }

    /// Returns the term that this node leads, if any.
    #[inline]
    pub(crate) fn leads(&self) -> Option<Term> {
        self.role.as_leader().map(|_| self.hard_state.term)
    }

    #[inline]
    pub(crate) fn leads_as_voter(&self) -> bool {
        self.role
            .as_leader()
            .is_some_and(|leader| leader.stays_voter)
    }

    /// Returns the commit index, once that is known to be past the entries of all earlier leaders.
    pub(crate) fn current_commit_index(&self) -> Option<Index> {
        let commit = self.log.commit_index;
        let is_current = self.log.term(commit) == Some(self.hard_state.term);
        (is_current && self.leader().is_some()).then_some(commit)
    }

    /// Returns the size of the committed entries that are not applied yet.
    pub(crate) fn unapplied_bytes(&self) -> u64 {
        let sizes = self.log.sizes();
        sizes.between(self.apply.applied, self.log.commit_index)
    }
}
