//! Full disks: what a leader refuses because of them, and how every node learns which members have one.
//!
//! A leader learns the state of its peers' disks from their replies to heartbeats. Entries cannot be committed while the
//! disks of too many voters are full, so it refuses proposals until one of them has space again.
//!
//! A member with a full disk also tells the other members, so that each of them can name it, with and without a leader.
//! The message is a reply to no heartbeat: a `HeartbeatReply` without a session. The release 56d1120 ignores it.
//!
//! Invariant: what a node is told by other members than its followers only appears in its status.

use crate::action::Action;
use crate::message::{Body, DiskHealth, Envelope, Session};
use crate::quorum::Tally;
use crate::types::{Index, Round, Span, Term};

use super::{Node, Role};

/// Election timeouts for which a full disk is known after its node has told of it. The node does so in each of them.
const KNOWN_TIMEOUTS: u64 = 4;

impl Node {
    pub(super) fn on_storage_full(&mut self) {
        self.storage_full = true;
        self.make_room();
        self.tell_full_disk();
        self.check_fitness();
    }

    pub(super) fn on_storage_available(&mut self) {
        self.storage_full = false;
        let told = self.rare.as_mut().map(|rare| rare.tell_full_at.take());
        if told.flatten().is_some() {
            self.tell_disk(DiskHealth::Healthy);
        }
    }

    /// Tells the other members that the disk of this node is full, once in each election timeout.
    pub(super) fn tell_full_disk(&mut self) {
        let due = self.rare().tell_full_at.is_none_or(|at| at <= self.now);
        if self.storage_full && due {
            let next = self.now + self.options.election_timeout;
            self.rare_mut().tell_full_at = Some(next);
            self.tell_disk(DiskHealth::Full);
        }
    }

    fn tell_disk(&mut self, disk: DiskHealth) {
        let (me, leader) = (self.me(), self.leader());
        let configuration = self.configuration().clone();
        if !configuration.contains(me) {
            return;
        }
        // The leader learns it from the replies to its heartbeats.
        let others = configuration.members().into_iter();
        for other in others.filter(|other| *other != me && Some(*other) != leader) {
            let body = Body::HeartbeatReply {
                round: Round(0),
                received: Index(0),
                matched: Index(0),
                promised: Span(0),
                disk,
            };
            // The report must not change the receiver's term.
            let mut envelope = self.envelope(other, Session::default(), body);
            envelope.term = Term(0);
            self.outbox.push(Action::Send(envelope));
        }
    }

    /// Handles a follower's message that belongs to no session of this leadership: it may tell the state of a disk.
    /// Returns whether it does.
    #[cold]
    pub(super) fn is_told_disk(&mut self, envelope: &Envelope) -> bool {
        let from = envelope.from.member;
        let Body::HeartbeatReply { disk, .. } = envelope.body else {
            return false;
        };
        if envelope.session != Session::default() {
            return false;
        }
        let now = self.now;
        let is_full = disk == DiskHealth::Full && self.configuration().contains(from);
        let known = &mut self.reports.get_or_insert_default().full_disks;
        known.retain(|(member, until)| *member != from && now < *until);
        if is_full {
            let patience = self.options.election_timeout.times(KNOWN_TIMEOUTS);
            known.push((from, now + patience));
        }
        true
    }

    /// Updates whether too few voters have space for entries, apart from this leader's own disk.
    #[cold]
    pub(super) fn count_full_disks(&mut self) {
        let Role::Leader(leader) = &self.role else {
            return;
        };
        let is_full = |member| {
            let peer = leader.peers.get(member);
            peer.is_some_and(|peer| peer.disk == DiskHealth::Full)
        };
        let tally = self.configuration().tally(|member| Some(!is_full(member)));
        if let Role::Leader(leader) = &mut self.role {
            leader.lacks_space = tally != Tally::Won;
        }
    }
}
