//! The node as seen from outside: its status, reports of changes to the driver, and functions for the replica.
//!
//! Invariant: every change of term, role and leader is reported to the driver once.

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::hash::{Hash, Hasher};

use serde::{Deserialize, Serialize};

use crate::action::{Action, Observation, Refusal, RoleKind};
use crate::membership::configuration::{Configuration, Configurations};
use crate::message::{Body, DiskHealth, Envelope, Session};
use crate::node::parts::progress::{Progress, ProgressState};
use crate::node::{HaltReason, LeaderChange, LeaderChangeReason, Node, Role};
use crate::options::Options;
use crate::types::{
    Boot, ClusterId, EntryId, Identity, Index, Member, NodeId, Span, StorageId, Term, Time,
};

use super::pending::Whole;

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
    /// Latest configuration without this node that other nodes reported, unless the log has a later one or has committed
    /// it: the node was removed while it was away.
    pub removed: Option<EntryId>,
    /// Counts of refused messages.
    pub refused: &'a Refused,
    /// Requests of this node's own callers without an outcome.
    pub pending_requests: u32,
    /// Bytes that the entries in memory take.
    pub tail_bytes: u64,
    /// Last of the committed entries that this node had acknowledged and its disk has lost. Until all of them are
    /// durable again, the node does not campaign, and votes only for candidates that have them.
    pub recovering: Option<Index>,
    /// The last entry that the leader had committed at its latest heartbeat, if this node has not applied it yet.
    pub awaits: Option<Index>,
    /// Whether the disk has space and completes writes in time.
    pub disk: DiskHealth,
    /// Reason for the halt, if the node has halted.
    pub halted: Option<HaltReason>,
    /// The last change of leader, or the one in progress. `None` if this node has known only one leader since its
    /// start.
    pub leader_change: Option<&'a LeaderChange>,
    /// Whether the leader's disk is full: it refused a proposal of this node for that reason in the last 10 s, and has
    /// appended nothing since.
    pub leader_full: bool,
    /// The node whose caller requested the change of membership that this leader is carrying out.
    pub change_requested_at: Option<NodeId>,
    /// The configuration to which the change of membership in progress leads. Followers do not know it while new voters
    /// catch up.
    pub change_to: Option<&'a Configuration>,
    now: Time,
    configurations: &'a Configurations,
    full_disks: &'a [(Member, Time)],
    role_state: &'a Role,
    pub(in crate::node) node: Whole<'a>,
}

impl<'a> Status<'a> {
    /// Returns the leader's view of its peers' logs: member, last entry known to match, next entry to send. Empty
    /// unless this node leads.
    pub fn peers(&self) -> impl Iterator<Item = (Member, Index, Index)> + 'a {
        self.progress()
            .map(|(member, peer)| (member, peer.match_index, peer.next_index))
    }

    /// Returns how a leader sends entries to each of its peers. Empty unless this node leads.
    pub fn replication(&self) -> impl Iterator<Item = (Member, ProgressState)> + 'a {
        self.progress().map(|(member, peer)| (member, peer.state))
    }

    /// Returns when a leader last received a message from each of its peers, and the state of the peer's disk at that time.
    /// Empty unless this node leads. For a peer whose [claim](crate::groups) is in force, it is the time of the last input.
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

    /// Returns whether the log has a configuration with this node. If the latest one is without it, the node was removed;
    /// otherwise it has not received the entry yet that adds it.
    #[must_use]
    pub fn was_member(&self) -> bool {
        let own = self.identity.member;
        let mut known = self.configurations.since(Index(0));
        known.any(|configuration| configuration.contains(own))
    }

    /// Returns whether this node is a voter in the committed configuration, or in a later one of its log.
    pub(crate) fn may_be_voter(&self) -> bool {
        self.node.0.log.may_be_voter(self.identity.member)
    }

    /// Returns the other members whose disk is full, as far as this node knows. A leader knows it of all that answer it;
    /// the others are told by these members, unless those run the first release of 0.1.0.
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

    fn progress(&self) -> impl Iterator<Item = (Member, &'a Progress)> + 'a {
        let leader = self.role_state.as_leader();
        leader.into_iter().flat_map(|leader| leader.peers.iter())
    }
}

/// Counters of the messages of peers that were dropped, one for each [`Refusal`].
#[doc(alias("DroppedMessages"))]
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Refused {
    /// Messages of another cluster or group.
    pub foreign: u64,
    /// Messages to another member.
    pub misaddressed: u64,
    /// Messages from an earlier boot of the sender.
    pub earlier_boot: u64,
    /// Replies in a session that has ended. Some are normal after a change of leader.
    pub stale_session: u64,
    /// Messages that no correct peer sends.
    pub malformed: u64,
    /// Messages from a second leader of one term.
    pub second_leader: u64,
    /// Appends that arrived while too many bytes waited for the disk, or while it was full.
    pub undurable: u64,
    /// Completions of the log lane from another boot of this node.
    pub stale_completions: u64,
}

/// Not part of a node's hash, because only alerts depend on it.
impl Hash for Refused {
    fn hash<H: Hasher>(&self, _state: &mut H) {}
}

impl Refused {
    /// Returns how many messages were refused for a reason that needs attention.
    ///
    /// The others are part of normal operation: messages of earlier boots and sessions arrive after a restart, a pause
    /// or a change of leader, and appends that the disk cannot take show in `Status::disk`.
    #[must_use]
    pub const fn unexpected(&self) -> u64 {
        self.foreign + self.misaddressed + self.malformed + self.second_leader
    }

    pub(super) const fn none() -> Self {
        Self {
            foreign: 0,
            misaddressed: 0,
            earlier_boot: 0,
            stale_session: 0,
            malformed: 0,
            second_leader: 0,
            undurable: 0,
            stale_completions: 0,
        }
    }

    /// Counts one refusal, and returns how many of its kind there were.
    pub(in crate::node) fn count(&mut self, refusal: Refusal) -> u64 {
        let counter = match refusal {
            Refusal::Foreign => &mut self.foreign,
            Refusal::Misaddressed => &mut self.misaddressed,
            Refusal::EarlierBoot => &mut self.earlier_boot,
            Refusal::StaleSession => &mut self.stale_session,
            Refusal::Malformed => &mut self.malformed,
            Refusal::SecondLeader => &mut self.second_leader,
            Refusal::Undurable => &mut self.undurable,
        };
        *counter += 1;
        *counter
    }
}

/// How long the refusal of a proposal shows that the leader's disk is full. Clients usually try again within this time.
const LEADER_FULL_KNOWN: Span = Span::from_millis(10_000);

/// Reports for operators, in one box, because idle nodes have none.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(in crate::node) struct Reports {
    refused: Option<Box<Refused>>,
    /// The last change of leader, once the new leader is known.
    pub(in crate::node) leader_change: Option<Box<LeaderChange>>,
    /// The change in progress, while no new leader is known.
    pub(in crate::node) leader_lost: Option<Box<LeaderChange>>,
    /// When the leader last refused a proposal because its disk is full, and the last entry of this log at that time.
    leader_full: Option<(Time, Index)>,
    /// The last delay of this leader, and until when it can be the reason for the next change.
    pub(in crate::node) delayed: Option<Box<(Time, LeaderChangeReason)>>,
    /// Members that told that their disk is full, and until when that is known.
    pub(in crate::node) full_disks: Vec<(Member, Time)>,
}

impl Reports {
    /// Forgets old delays and full disks, and returns whether all of it can be dropped.
    pub(in crate::node) fn is_over(&mut self, now: Time) -> bool {
        let Self {
            refused,
            leader_change,
            leader_lost,
            leader_full,
            delayed,
            full_disks,
        } = self;
        delayed.take_if(|delayed| {
            let (until, _) = **delayed;
            until <= now
        });
        leader_full.take_if(|(at, _)| *at + LEADER_FULL_KNOWN <= now);
        full_disks.retain(|(_, until)| now < *until);

        refused.is_none()
            && leader_change.is_none()
            && leader_lost.is_none()
            && leader_full.is_none()
            && delayed.is_none()
            && full_disks.is_empty()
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
        let reports = self.reports.as_deref();
        let refused = reports.and_then(|reports| reports.refused.as_deref());
        let leader_change = reports.and_then(|reports| {
            reports
                .leader_lost
                .as_ref()
                .or(reports.leader_change.as_ref())
        });
        let leader_full = reports.and_then(|reports| reports.leader_full);
        Status {
            identity: self.identity,
            boot: self.boot,
            term: self.hard_state.term,
            role: self.role.kind(),
            leader: self.leader(),
            commit_index: self.log.commit_index,
            last_applied: self.apply.applied,
            restoring: self.restoring(),
            snapshot: self.snapshots().durable,
            first: self.log.base().index.next(),
            last: self.log.last(),
            durable: self.log.durable(),
            configuration: self.log.configuration(),
            configured: self.log.configurations.latest_id(),
            removed: self.removed_by(),
            refused: refused.unwrap_or(const { &Refused::none() }),
            pending_requests: self.own_requests(),
            tail_bytes: self.log.tail_bytes(),
            recovering: self.loss().map(|loss| loss.index),
            awaits: self.freshness.awaits(),
            disk: self.disk_health(),
            halted: self.cold.halted,
            leader_change: leader_change.map(Box::as_ref),
            leader_full: leader_full.is_some_and(|(at, last)| {
                self.now < at + LEADER_FULL_KNOWN && self.log.last().index <= last
            }),
            change_requested_at: self.change_requested_at(),
            change_to: self.change_leads_to(),
            now: self.now,
            configurations: &self.log.configurations,
            full_disks: reports.map_or(&[], |reports| &reports.full_disks),
            role_state: &*self.role,
            node: Whole(self),
        }
    }

    /// Returns the counts of refused messages, to add to them.
    pub(in crate::node) fn refused(&mut self) -> &mut Refused {
        let reports = self.reports.get_or_insert_default();
        reports.refused.get_or_insert_default()
    }

    /// Records that the leader refused a proposal because its disk is full.
    pub(in crate::node) fn note_leader_full(&mut self) {
        let found = (self.now, self.log.last().index);
        self.reports.get_or_insert_default().leader_full = Some(found);
    }

    /// Counts a message that the driver refused.
    pub(crate) fn count_refused(&mut self, refusal: Refusal) {
        self.refused().count(refusal);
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
        self.note_leader();
        let term = self.hard_state.term;
        let role = self.role.kind();
        let leader = self.leader();
        if (term, role) != (reported_role.term, reported_role.role) {
            self.outbox
                .push(Action::Observed(Observation::Role { term, role }));
        }
        if leader != reported_role.leader {
            self.outbox
                .push(Action::Observed(Observation::Leader { term, leader }));
        }
    }

    /// Returns whether a message between replicas belongs to this cluster, is addressed to this node and comes from the
    /// current boot of its sender.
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

    /// Counts a message of another replica that no correct replica sends.
    pub(crate) fn refuse_malformed(&mut self, from: Member) {
        self.refuse(from, Refusal::Malformed);
    }

    /// Sends a message to another replica.
    pub(crate) fn say(&mut self, to: Member, session: Session, body: Body) {
        if self.cold.halted.is_none() {
            self.send(to, session, body);
        }
    }

    /// Records that a peer asked for a new part of a snapshot, which is progress.
    pub(crate) fn note_fetching(&mut self, member: Member) {
        if let Some(peer) = self.role.peer_mut(member)
            && let Some(offer) = &mut peer.offer
        {
            offer.fetched = self.now;
        }
    }

    /// Records the size of a snapshot file.
    pub(crate) fn note_snapshot_bytes(&mut self, bytes: u64) {
        if bytes != self.snapshots().bytes {
            self.snapshots.get_or_insert_default().bytes = bytes;
        }
    }

    /// Returns the identity of this node. A driver asks for it after every drain, and a whole status would take longer.
    pub(crate) const fn identity(&self) -> Identity {
        self.identity
    }

    /// Returns the bytes of entries in memory, those of them that are not durable, and the requests of own callers.
    #[inline]
    pub(crate) fn usage(&self) -> (u64, u64, u32) {
        let requests = self.own_requests();
        // After a halt, no entry waits for the disk.
        let undurable = u64::from(!self.is_stopped) * self.log.undurable_bytes();
        (self.log.tail_bytes(), undurable, requests)
    }

    #[inline]
    pub(crate) fn is_halted(&self) -> bool {
        self.cold.halted.is_some()
    }

    /// Returns the cluster and the store in whose name this node sends messages. A change invalidates all work that
    /// began before it.
    #[inline]
    pub(crate) fn speaks_as(&self) -> (ClusterId, StorageId) {
        (self.cluster(), self.identity.member.store)
    }

    /// Returns the latest snapshot that this node took or installed, whether or not its mark is durable.
    pub(crate) fn latest_snapshot(&self) -> Option<EntryId> {
        self.snapshots().latest
    }

    /// Returns the latest snapshot whose mark is durable.
    pub(crate) fn durable_snapshot(&self) -> Option<EntryId> {
        self.snapshots().durable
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
}
