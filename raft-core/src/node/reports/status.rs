//! The node as seen from outside: its status, and reports of changes to the driver.
//!
//! Invariant: every change of term, role and leader is reported to the driver once.

use serde::{Deserialize, Serialize};

use crate::action::{Action, Observation, RoleKind};
use crate::membership::configuration::{Configuration, Configurations};
use crate::message::DiskHealth;
use crate::node::peers::{Progress, ProgressState};
use crate::node::{HaltReason, LeaderChange, Node, Role};
use crate::options::Options;
use crate::primitives::{Boot, EntryId, Identity, Index, Member, NodeId, Term, Time};

use super::pending::Whole;
use super::refused::Refused;

/// Status of a node at one moment.
#[derive(Clone, Copy, Debug, Hash)]
pub struct Status<'a> {
    /// Its identity.
    pub identity: Identity,
    /// Number of its current boot.
    pub boot: Boot,
    /// Its current term.
    pub term: Term,
    /// Its role in that term.
    pub role: RoleKind,
    /// Leader of the term, if known; it may be this node.
    pub leader: Option<Member>,
    /// Last index known to be committed.
    pub commit_index: Index,
    /// Last entry that the state machine has reported as applied.
    pub last_applied: Index,
    /// The snapshot that the state machine still has to restore, if any.
    pub restoring: Option<EntryId>,
    /// The latest snapshot whose mark is durable.
    pub snapshot: Option<EntryId>,
    /// First index that the log can contain. Everything before it is in a snapshot.
    pub first: Index,
    /// Last entry of the log.
    pub last: EntryId,
    /// Last durable entry of the log.
    pub durable: Index,
    /// Latest configuration in the log, which is in force.
    pub configuration: &'a Configuration,
    /// Entry that contains this configuration.
    pub configured: EntryId,
    /// Latest configuration without this node that other nodes reported, unless the log has a later
    /// one or has committed it: the node was removed while it was away.
    pub removed: Option<EntryId>,
    /// Counts of refused messages.
    #[doc(hidden)]
    pub refused: &'a Refused,
    /// Requests of this node's own callers without an outcome.
    pub pending_requests: u32,
    /// Bytes that the entries in memory take.
    pub tail_bytes: u64,
    /// Last of the committed entries that this node had acknowledged and its disk has lost. Until
    /// all of them are durable again, the node does not campaign, and votes only for candidates
    /// that have them.
    pub recovering: Option<Index>,
    /// The last entry that the leader had committed at its latest heartbeat, if this node has not
    /// applied it yet.
    pub awaits: Option<Index>,
    /// Whether the disk has space and completes writes in time.
    pub disk: DiskHealth,
    /// Reason for the halt, if the node has halted.
    pub halted: Option<HaltReason>,
    /// The last change of leader, or the one in progress. `None` if this node has known only one
    /// leader since its start.
    #[doc(hidden)]
    pub leader_change: Option<&'a LeaderChange>,
    /// Whether the leader's disk is full: it refused a proposal of this node for that reason in the
    /// last 10 s, and has appended nothing since.
    pub leader_full: bool,
    /// The node whose caller requested the change of membership that this leader is carrying out.
    pub change_requested_at: Option<NodeId>,
    /// The configuration to which the change of membership in progress leads. Followers do not know
    /// it while new voters catch up.
    pub change_to: Option<&'a Configuration>,
    now: Time,
    configurations: &'a Configurations,
    full_disks: &'a [(Member, Time)],
    role_state: &'a Role,
    pub(in crate::node) node: Whole<'a>,
}

impl<'a> Status<'a> {
    /// Returns the leader's view of its peers' logs: member, last entry known to match, next entry
    /// to send. Empty unless this node leads.
    pub fn peers(&self) -> impl Iterator<Item = (Member, Index, Index)> + 'a {
        self.progress()
            .map(|(member, peer)| (member, peer.match_index, peer.next_index))
    }

    /// Returns how a leader sends entries to each of its peers. Empty unless this node leads.
    #[doc(hidden)]
    pub fn replication(&self) -> impl Iterator<Item = (Member, ProgressState)> + 'a {
        self.progress().map(|(member, peer)| (member, peer.state))
    }

    /// Returns when a leader last received a message from each of its peers, and the state of the
    /// peer's disk at that time. Empty unless this node leads. For a peer whose
    /// [claim](crate::groups) is in force, it is the time of the last input.
    pub fn contacts(&self) -> impl Iterator<Item = (Member, Time, DiskHealth)> + 'a {
        let now = self.now;
        self.progress()
            .map(move |(member, peer)| (member, peer.contact(now), peer.disk))
    }

    /// Returns the time of the node's last input, to which [`Status::contacts`] refers.
    #[must_use]
    pub const fn at(&self) -> Time {
        self.now
    }

    /// Returns whether this node leads but is giving up its leadership. New proposals then wait for
    /// the next leader.
    #[must_use]
    pub const fn hands_over(&self) -> bool {
        self.role_state.hands_over()
    }

    /// Returns whether the log has a configuration with this node. If the latest one is without it,
    /// the node was removed; otherwise it has not received the entry yet that adds it.
    #[must_use]
    pub fn was_member(&self) -> bool {
        let own = self.identity.member;
        let mut known = self.configurations.since(Index(0));
        known.any(|configuration| configuration.contains(own))
    }

    /// Returns the committed configurations of the log with their indexes, oldest first.
    pub(crate) fn committed_configurations(
        &self,
    ) -> impl Iterator<Item = (Index, &'a Configuration)> + 'a {
        let commit_index = self.commit_index;
        let configurations = self.configurations.iter();
        let committed = configurations.take_while(move |(id, _)| id.index <= commit_index);
        committed.map(|(id, configuration)| (id.index, &**configuration))
    }

    /// Returns whether this node is a voter in the committed configuration, or in a later one of
    /// its log.
    pub(crate) fn may_be_voter(&self) -> bool {
        self.node.0.log.may_be_voter(self.identity.member)
    }

    /// Returns the other members whose disk is full, as far as this node knows. A leader knows it
    /// of all that answer it; the others are told by these members.
    pub fn full_disks(&self) -> impl Iterator<Item = Member> + 'a {
        let now = self.now;
        let found = self.contacts();
        let found =
            found.filter_map(|(member, _, disk)| (disk == DiskHealth::Full).then_some(member));
        let reported = self.full_disks.iter();
        let leads = self.role == RoleKind::Leader;
        let reported = reported.filter(move |(_, until)| !leads && now < *until);
        found.chain(reported.map(|(member, _)| *member))
    }

    /// Returns whether this node leads, and needs voters that keep answering its heartbeats late.
    pub(crate) fn has_slow_links(&self, now: Time) -> bool {
        let node = self.node.0;
        let links = &node.diagnostics.slow_links;
        node.leader_view()
            .is_some_and(|view| links.delay_commits(view, now))
    }

    fn progress(&self) -> impl Iterator<Item = (Member, &'a Progress)> + 'a {
        let leader = self.role_state.as_leader();
        leader.into_iter().flat_map(|leader| leader.peers.iter())
    }
}

/// The last reported term, role and leader.
#[derive(Clone, Copy, Debug, Hash, Serialize, Deserialize)]
pub(in crate::node) struct ReportedRole {
    term: Term,
    role: RoleKind,
    pub(in crate::node) leader: Option<Member>,
}

impl Node {
    /// Returns the options of this node.
    #[must_use]
    pub fn options(&self) -> &Options {
        &self.options
    }

    /// Returns the current status.
    #[must_use]
    pub fn status(&self) -> Status<'_> {
        Status {
            identity: self.identity,
            boot: self.boot,
            term: self.hard_state.term,
            role: self.role.kind(),
            leader: self.leader(),
            commit_index: self.log.commit_index,
            last_applied: self.apply.applied,
            restoring: self.cold.restores.pending(),
            snapshot: self.snapshots.durable(),
            first: self.log.base().index.next(),
            last: self.log.last(),
            durable: self.log.durable(),
            configuration: self.log.configuration(),
            configured: self.log.configurations.latest_id(),
            removed: self.cold.reported_removal.ahead_of(&self.log),
            refused: self.diagnostics.refused(),
            pending_requests: self.own_requests(),
            tail_bytes: self.log.tail_bytes(),
            recovering: self.cold.rollback.loss(&self.log).map(|loss| loss.index),
            awaits: self.freshness.awaits(),
            disk: self.disk_health(),
            halted: self.cold.halted.as_deref().copied(),
            leader_change: self.diagnostics.leader_change(),
            leader_full: self
                .diagnostics
                .is_leader_full(self.now, self.log.last().index),
            change_requested_at: self
                .role
                .change()
                .and_then(|change| Some(self.cold.table.asked_at(change.asker?, self.me()))),
            change_to: self.role.change_goal(&self.log),
            now: self.now,
            configurations: &self.log.configurations,
            full_disks: self.diagnostics.full_disks(),
            role_state: &self.role,
            node: Whole(self),
        }
    }

    /// Keeps the reported term, role and leader before one of them changes.
    pub(in crate::node) fn remember_reported_role(&mut self) {
        let term = self.hard_state.term;
        let role = self.role.kind();
        let leader = self.leader();
        let reported_role = &mut self.cold.make_mut().reported_role;
        reported_role.get_or_insert(ReportedRole { term, role, leader });
    }

    /// Reports what has changed since the last report.
    #[cold]
    pub(in crate::node) fn observe(&mut self) {
        let Some(reported_role) = self
            .cold
            .existing_mut()
            .and_then(|cold| cold.reported_role.take())
        else {
            return;
        };
        let term = self.hard_state.term;
        let role = self.role.kind();
        let leader = self.leader();
        if let Some(leader) = leader
            && let Some(diagnostics) = self.diagnostics.existing_mut()
        {
            diagnostics.note_leader(leader.node, term);
        }
        if (term, role) != (reported_role.term, reported_role.role) {
            self.outbox
                .push(Action::Observed(Observation::Role { term, role }));
        }
        if leader != reported_role.leader {
            self.outbox
                .push(Action::Observed(Observation::Leader { term, leader }));
        }
    }
}
