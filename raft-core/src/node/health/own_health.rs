//! A node's knowledge of its own fitness to lead, and the pauses that keep leadership from
//! circling.
//!
//! Invariant: every pause ends, so a cluster gets a leader even if all of its nodes have had
//! trouble.

use alloc::boxed::Box;
use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use crate::action::HandOverReason;
use crate::log::raft_log::RaftLog;
use crate::message::DiskHealth;
use crate::node::health::backoff::Backoff;
use crate::node::reports::leader_change::TransferCause;
use crate::primitives::{Index, Member, Span, Term, Time};

/// Election timeouts before a follower asks for leadership, and between two transfers that a leader
/// starts without a request.
pub(super) const HANDOVER_TIMEOUTS: u64 = 4;

/// Election timeouts between two transfers of a node because of its slow disk. Leading itself may be
/// what makes a disk slow, and then no transfer helps.
const SLOW_DISK_TIMEOUTS: u64 = 240;

/// Election timeouts without trouble before a node asks for leadership again.
const RECOVERY_TIMEOUTS: u64 = 40;

/// Election timeouts for which a leader does not campaign after it has given way. Nodes with full
/// disks need up to eight for an election, and the next leader may fail in the same way.
const ABSTENTION_TIMEOUTS: u64 = 24;

/// Election timeouts that a node which is the last choice as a leader skips before it campaigns.
const SKIPPED_MAX: u8 = 3;

/// The troubles of a node, present and recent.
#[derive(Clone, Debug, Hash, Serialize, Deserialize)]
pub(crate) struct OwnHealth {
    /// The pause in which this node asks nobody for leadership, because its trouble may recur.
    request_backoff: Backoff,
    /// The cause of the last transfer that this node started without a request.
    handover_cause: TransferCause,
    /// The pause before the next transfer with that cause.
    handover_backoff: Backoff,
    /// Whether it has handed over because of its slow disk, until both pauses have ended.
    has_slow_disk: bool,
    unapplied: Option<Unapplied>,
    /// Whether the state machine is known to have a wrong state.
    is_wrong: bool,
    /// Whether a call of the state machine does not return.
    machine_hangs: bool,
    /// The other members whose states are known to be wrong. They may have forgotten it.
    wrong_peers: Option<Box<[Member]>>,
    abstention: Abstention,
}

/// An entry that the state machine could have applied since some time, and has not.
#[derive(Clone, Copy, Debug, Hash, Serialize, Deserialize)]
struct Unapplied {
    index: Index,
    since: Time,
}

/// A pause in campaigns, because the other voters could not store or receive this node's log.
#[derive(Clone, Copy, Debug, Hash, Serialize, Deserialize)]
struct Abstention {
    until: Time,
    /// The term in which this node gave way.
    term: Term,
}

impl Abstention {
    const NONE: Self = Self {
        until: Time(0),
        term: Term(0),
    };
}

impl OwnHealth {
    pub(in crate::node) const SOUND: Self = Self {
        request_backoff: Backoff::NONE,
        handover_cause: TransferCause::Unknown,
        handover_backoff: Backoff::NONE,
        has_slow_disk: false,
        unapplied: None,
        is_wrong: false,
        machine_hangs: false,
        wrong_peers: None,
        abstention: Abstention::NONE,
    };

    /// Returns whether no field has an effect any more.
    pub(in crate::node) fn is_unused(&self, now: Time) -> bool {
        let Self {
            request_backoff,
            // It only selects the pause.
            handover_cause: _,
            handover_backoff,
            // It only has an effect during the pauses.
            has_slow_disk: _,
            unapplied,
            is_wrong,
            machine_hangs,
            wrong_peers,
            abstention,
        } = self;
        request_backoff.is_over(now)
            && handover_backoff.is_over(now)
            && unapplied.is_none()
            && !is_wrong
            && !machine_hangs
            && wrong_peers.is_none()
            && abstention.until <= now
    }

    pub(crate) const fn is_wrong(&self) -> bool {
        self.is_wrong
    }

    /// Returns whether the state machine is neither known to be wrong nor to hang.
    #[inline]
    pub(crate) const fn is_machine_sound(&self) -> bool {
        !self.is_wrong && !self.machine_hangs
    }

    /// Returns the peers that get no leadership from this node, and serve no snapshots for it.
    pub(crate) fn wrong_peers(&self) -> &[Member] {
        self.wrong_peers.as_deref().unwrap_or_default()
    }

    pub(super) const fn set_wrong(&mut self, is_wrong: bool) {
        self.is_wrong = is_wrong;
    }

    pub(in crate::node) const fn set_machine_hangs(&mut self, hangs: bool) {
        self.machine_hangs = hangs;
    }

    pub(in crate::node) fn set_wrong_peers(&mut self, peers: Vec<Member>) {
        self.wrong_peers = (!peers.is_empty()).then(|| peers.into());
    }

    /// Watches one unapplied entry at a time. Returns whether the state machine keeps up: it has
    /// applied everything that it could have applied a `timeout` ago.
    pub(super) fn track_apply_lag(
        &mut self,
        applied: Index,
        applicable: Index,
        now: Time,
        timeout: Span,
    ) -> bool {
        if let Some(watched) = self.unapplied
            && applied < watched.index
        {
            return now < watched.since + timeout;
        }
        // No watched entry is left. The next one is the last that could be applied now.
        self.unapplied = (applied < applicable).then_some(Unapplied {
            index: applicable,
            since: now,
        });
        true
    }

    /// Returns whether this follower has handed over because of its slow disk, and that may not
    /// have recovered. Its pause starts again while it `has_slow_write`.
    pub(super) fn track_slow_disk(
        &mut self,
        has_slow_write: bool,
        now: Time,
        election_timeout: Span,
    ) -> bool {
        self.has_slow_disk &= !self.request_backoff.allows(now) || self.is_in_slow_disk_pause(now);
        if self.has_slow_disk && has_slow_write {
            self.note_issue(now, election_timeout);
        }
        self.has_slow_disk
    }

    /// Returns whether this node could not hand over because of its slow disk. It must not become
    /// leader by choice then: a time without writes shows no recovery.
    fn is_in_slow_disk_pause(&self, now: Time) -> bool {
        self.has_slow_disk && !self.handover_backoff.allows(now)
    }

    /// Records that a transfer has failed. The pause for its target then limits the attempts to
    /// leave a slow disk.
    pub(super) fn note_failed_transfer(&mut self, cause: TransferCause) {
        if cause == TransferCause::SlowDisk {
            self.handover_backoff = Backoff::NONE;
        }
    }

    /// Stops watching the state machine, because only a follower reports its lag.
    pub(in crate::node) const fn forget_apply_lag(&mut self) {
        self.unapplied = None;
    }

    /// Returns why a leader should hand over, if it should.
    pub(super) const fn unfitness(
        &self,
        disk: DiskHealth,
        misses_proposals: bool,
    ) -> Option<TransferCause> {
        match disk {
            DiskHealth::Stalled => Some(TransferCause::HandOver(HandOverReason::DiskStalled)),
            DiskHealth::Full => Some(TransferCause::HandOver(HandOverReason::DiskFull)),
            DiskHealth::Healthy if self.is_wrong => Some(TransferCause::WrongState),
            DiskHealth::Healthy if self.machine_hangs => Some(TransferCause::MachineHangs),
            DiskHealth::Healthy if misses_proposals => Some(TransferCause::LostMessages),
            DiskHealth::Healthy => None,
        }
    }

    /// Returns whether a transfer may begin: the last one had another cause, or its pause is over.
    /// Each transfer begins a pause, even one that succeeds.
    pub(super) fn admits_handover(
        &mut self,
        cause: TransferCause,
        now: Time,
        election_timeout: Span,
    ) -> bool {
        if self.handover_cause != cause {
            self.handover_cause = cause;
            self.handover_backoff = Backoff::NONE;
        } else if !self.handover_backoff.allows(now) {
            return false;
        }
        let is_slow = cause == TransferCause::SlowDisk;
        self.has_slow_disk |= is_slow;
        let timeouts = if is_slow {
            SLOW_DISK_TIMEOUTS
        } else {
            HANDOVER_TIMEOUTS
        };
        self.handover_backoff
            .fail(now, election_timeout.times(timeouts));
        true
    }

    /// Records that this node leads badly, cannot win an election, or does not hear its leader.
    pub(super) fn note_issue(&mut self, now: Time, election_timeout: Span) {
        let pause = election_timeout.times(RECOVERY_TIMEOUTS);
        self.request_backoff.fail(now, pause);
    }

    /// Returns whether this node is sound, and has had no trouble recently.
    pub(super) fn may_request_leadership(&self, now: Time) -> bool {
        self.request_backoff.allows(now)
            && !self.is_in_slow_disk_pause(now)
            && self.is_machine_sound()
    }

    /// Leaves the next elections to the other voters.
    pub(super) fn abstain(&mut self, term: Term, now: Time, election_timeout: Span) {
        let until = now + election_timeout.times(ABSTENTION_TIMEOUTS);
        self.abstention = Abstention { until, term };
    }

    /// Returns whether this node has given way, and no later leader has committed its log or
    /// replaced the end of it.
    ///
    /// An entry of a later term is no such sign. Its leader may have the same log, and then the two
    /// would take turns for ever.
    pub(super) fn abstains(&self, now: Time, log: &RaftLog) -> bool {
        now < self.abstention.until && log.committed().term <= self.abstention.term
    }

    /// Lets this node campaign again, because it has given up the end of its log for another
    /// node's.
    pub(in crate::node) const fn stop_abstaining(&mut self) {
        self.abstention = Abstention::NONE;
    }
}

/// The election timeouts that a node has left to other voters since the last message from a leader.
#[derive(Clone, Copy, Debug, Default, Hash, Serialize, Deserialize)]
pub(in crate::node) struct SkippedElections(u8);

impl SkippedElections {
    /// Returns whether to skip this election. The last choice as a leader does so a few times. Then
    /// it campaigns, because it may be the only node with every committed entry.
    pub(super) fn skips(&mut self, is_last_choice: bool) -> bool {
        let skips = is_last_choice && self.0 < SKIPPED_MAX;
        self.0 += u8::from(skips);
        skips
    }
}
