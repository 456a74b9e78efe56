//! Changes of leader without a request: carries out the decisions on health and priority.
//!
//! Without a request, a leader transfers leadership to a voter that asked for it and has a higher
//! priority. While its own disk stalls, is full or is much slower than a majority, its state
//! machine is wrong or hangs, or proposals do not reach it, it transfers leadership to the best
//! voter that is caught up and healthy. Neither can go on forever:
//!
//! - Priorities do not change while a node runs, and a leader yields only to a higher one. So each
//!   of these transfers leads to a higher priority, and nodes of equal priority never ask each
//!   other.
//! - A node asks only while its own disk is healthy and its state is up to date, for the first time
//!   after `HANDOVER_TIMEOUTS` election timeouts under the leader, and then once in as many. So a
//!   node that can win elections but cannot lead takes over at most that often.
//! - A node starts transfers for one cause at most that often, regardless of their result. It waits
//!   twice as long whenever the next one follows soon, also in a later term, and whenever one to
//!   the same voter has failed.
//! - A node that led badly, lost the election of a transfer, or heard nothing from its leader for
//!   an election timeout, asks only after `RECOVERY_TIMEOUTS` without such trouble, and after twice
//!   as long each time that it recurs. Otherwise a process that pauses again and again, or has a
//!   slow disk, would depose every leader.
//! - A node that has handed over because of its slow disk also reports itself as unfit for that
//!   time, and until it could hand over again, so that no balancing returns its leadership. Each
//!   further slow write restarts the time.
//! - A leader whose disk stalls still commits through the disks of the other voters, and one whose
//!   disk is full still answers reads. So it transfers leadership only if the others can elect a
//!   leader and commit without it: a majority of every set of voters, not counting itself, is live
//!   and has healthy disks. Otherwise a new leader would wait for the same disks, so the old one
//!   continues to lead. A cluster of one always does.
//!
//! A node whose disk stalls does not campaign. A node whose disk is full leaves a few elections to
//! the others and then does, because votes and reads need almost no space, and a cluster needs a
//! leader even if every disk is full.

use crate::action::{Action, Alert, HandOverReason, Observation};
use crate::message::{Body, DiskHealth, Envelope};
use crate::node::Node;
use crate::node::reports::leader_change::{LeaderChangeReason, TransferCause};
use crate::primitives::Member;

use super::disk_lag::DiskLag;
use super::fitness::{Fitness, LeadershipRequest};
use super::obstacles::{StepDown, Symptoms};
use super::own_health::OwnHealth;
use super::readiness::{is_loading, loads_long};
use super::successors::Ranking;
use super::transfer::Otherwise;

impl Node {
    pub(crate) fn health(&self) -> &OwnHealth {
        &self.cold.health
    }

    /// Returns the possible successors of a leader; `None` in another role.
    pub(crate) fn ranking(&self) -> Option<Ranking<'_>> {
        let successors = &self.role.as_leader()?.successors;
        let wrong_peers = self.cold.health.wrong_peers();
        Some(Ranking::new(self.leader_view()?, successors, wrong_peers))
    }

    /// Raises an alert if the disk stalls. A leader that is unfit transfers leadership if that
    /// helps. It is called in any role: at each tick, when a write finds no space, and after a
    /// comparison of states.
    pub(in crate::node) fn check_fitness(&mut self) {
        let disk = self.disk_health();
        if self.disk.take_stall_alert(disk) {
            self.outbox.push(Action::Alert(Alert::DiskStalled));
        }
        let Some(leader) = self.role.as_leader() else {
            return;
        };
        let misses_proposals = leader
            .obstacles
            .misses_proposals(self.log.configuration(), self.now);
        let is_slow = self
            .leader_view()
            .is_some_and(|view| leader.disk_lag.is_handover_due(view));
        let cause = (self.cold.health.unfitness(disk, misses_proposals))
            .or(loads_long(self).then_some(TransferCause::Loading))
            .or(is_slow.then_some(TransferCause::SlowDisk));
        let blames_disk = disk != DiskHealth::Healthy || cause == Some(TransferCause::SlowDisk);
        if let Some(cause) = cause
            && let Some(successor) = self
                .ranking()
                .and_then(|ranking| ranking.replacement(blames_disk))
        {
            // This keeps a node of a high priority from asking for the leadership again at once.
            self.note_health_issue();
            self.hand_over_to(successor, cause);
        }
    }

    /// Steps down if a majority has not stored this leader's entries for too long, because its
    /// disks are full or the appends get lost. Returns whether it did.
    pub(in crate::node) fn step_down_if_stuck(&mut self) -> bool {
        let Some(view) = self.leader_view() else {
            return false;
        };
        let symptoms = Symptoms::of(view, self.disk.is_full());
        let timeout = self.options.election_timeout;
        let leader = self.role.as_leader_mut();
        let obstacles = leader.and_then(|leader| leader.obstacles.make_mut_if(symptoms.any()));
        let decision =
            obstacles.and_then(|obstacles| obstacles.observe(symptoms, self.now, timeout));
        let Some(StepDown { cause, abstains }) = decision else {
            return false;
        };
        if abstains {
            let health = &mut self.cold.make_mut().health;
            health.abstain(self.hard_state.term, self.now, timeout);
        }
        self.drop_leader(LeaderChangeReason::Transferred(cause));
        true
    }

    /// Returns whether this node leaves an election to the other voters: it has given way as a
    /// leader, has priority 0, a full disk, or a state machine that is wrong, hangs or replays.
    pub(in crate::node) fn skips_election(&mut self) -> bool {
        let health = &self.cold.health;
        let is_unfit = self.disk.is_full() || !health.is_machine_sound() || is_loading(self);
        let is_last_choice = self.options.priority == 0 || is_unfit;
        health.abstains(self.now, &self.log) || self.skipped_elections.skips(is_last_choice)
    }

    /// Records that this node leads badly, cannot win an election, or does not hear its leader. It
    /// then asks nobody for leadership for a time.
    #[cold]
    pub(in crate::node) fn note_health_issue(&mut self) {
        let health = &mut self.cold.make_mut().health;
        health.note_issue(self.now, self.options.election_timeout);
    }

    /// Records the result of a comparison of states. A wrong leader tries to hand over at once.
    pub(in crate::node) fn on_state_judged(&mut self, is_wrong: bool) {
        self.cold.make_mut().health.set_wrong(is_wrong);
        self.check_fitness();
    }

    /// Tells the leader the fitness of this follower, at intervals, while that differs from the
    /// assumed one, and once when it no longer does. It is called for each heartbeat, which carries
    /// `assumed_priority`, and for the first message of a new leader. That priority is not known
    /// then, so the caller passes this node's own, and at least 1.
    pub(in crate::node) fn report_fitness(
        &mut self,
        from_leader: &Envelope,
        assumed_priority: u32,
    ) {
        let now = self.now;
        let timeout = self.options.election_timeout;
        let applied = self.apply.applied;
        let applicable = self.applicable();
        // Entries that only this heartbeat makes known do not count. Otherwise most followers would
        // report a trouble after their start.
        let is_loading = applied < applicable && is_loading(self);
        let slow_write = DiskLag::slow_write(&self.options);
        let waits_since = self.persistence.waits_since();
        let has_slow_write = waits_since.is_some_and(|since| since + slow_write <= now);
        let is_healthy = self
            .cold
            .make_mut_if(applied < applicable)
            .is_none_or(|cold| {
                let keeps_up = cold
                    .health
                    .track_apply_lag(applied, applicable, now, timeout);
                let is_disk_slow = cold.health.track_slow_disk(has_slow_write, now, timeout);
                keeps_up && !is_loading && !is_disk_slow && cold.health.is_machine_sound()
            });
        // A node of a higher priority asks for leadership anyway, so it only has to stand out from
        // those of priority 0.
        let priority = self.options.priority.min(assumed_priority.max(1));
        let own = Fitness {
            priority,
            is_healthy,
        };
        let assumed = Fitness::assumed(assumed_priority);

        if let Some(follower) = self.role.as_follower_mut()
            && let Some(cold) = follower.cold.make_mut_if(own != assumed)
            && cold.fitness.take_due_report(own, assumed, now, timeout)
        {
            let body = Body::Fitness {
                priority,
                is_healthy,
            };
            self.reply(from_leader, body);
        }
    }

    /// Stores the report of a follower. Removed members get no record, so that it takes no memory.
    pub(in crate::node) fn on_fitness(
        &mut self,
        envelope: &Envelope,
        priority: u32,
        is_healthy: bool,
    ) {
        let member = envelope.from.member;
        if let Some(leader) = self.role.as_leader_mut()
            && self.log.configuration().contains(member)
        {
            let fitness = Fitness {
                priority,
                is_healthy,
            };
            let timeout = self.options.election_timeout;
            let successors = &mut leader.successors;
            successors.note_report(member, envelope.boot, fitness, self.now, timeout);
        }
    }

    /// Asks the leader for leadership, at intervals, if this node has a higher priority than the
    /// one in its `heartbeat`. That can be lower than the leader's own, to confirm a report.
    pub(in crate::node) fn maybe_request_leadership(
        &mut self,
        heartbeat: &Envelope,
        leader_priority: u32,
    ) {
        let priority = self.options.priority;
        let outranks = priority > leader_priority;
        let is_ready = outranks && self.is_ready_to_lead();
        let follower = self.role.as_follower_mut();
        let Some(cold) = follower.and_then(|follower| follower.cold.make_mut_if(outranks)) else {
            return;
        };
        if !outranks {
            cold.fitness.accept_leader();
            return;
        }
        match cold
            .fitness
            .outrank_leader(is_ready, self.now, self.options.election_timeout)
        {
            LeadershipRequest::Send => self.reply(heartbeat, Body::RequestLeadership { priority }),
            LeadershipRequest::Wait => {}
            LeadershipRequest::HoldBack => self.note_health_issue(),
        }
    }

    /// Returns whether this follower would be a good leader: it is a healthy voter, its state is up
    /// to date, and it has had no trouble recently.
    fn is_ready_to_lead(&self) -> bool {
        // The age is the staleness of the state: see `Replica::staleness`.
        let age = self.freshness.age(self.now);
        self.log.configuration().voters.contains(&self.me())
            && self.cold.health.may_request_leadership(self.now)
            && age.is_some_and(|age| age < self.options.election_timeout)
            && self.disk_health() == DiskHealth::Healthy
    }

    /// Hands over to a voter that asks for leadership, if it has a higher priority than this leader
    /// and can take over.
    pub(in crate::node) fn on_request_leadership(&mut self, member: Member, priority: u32) {
        if priority > self.options.priority
            && self
                .ranking()
                .is_some_and(|ranking| ranking.can_take_over(member))
        {
            self.hand_over_to(member, TransferCause::HandOver(HandOverReason::Priority));
        }
    }

    /// Starts a transfer to a voter that is caught up, unless the last one was too recent.
    fn hand_over_to(&mut self, to: Member, cause: TransferCause) {
        let health = &mut self.cold.make_mut().health;
        if !health.admits_handover(cause, self.now, self.options.election_timeout) {
            return;
        }
        if let TransferCause::HandOver(reason) = cause {
            let begins = Observation::HandsOver { to, reason };
            self.outbox.push(Action::Observed(begins));
        }
        self.begin_transfer(to, None, Otherwise::Lead, cause);
    }
}

/// Compares a leader's disk with the commits, at each heartbeat tick.
pub(in crate::node) fn watch_disk(node: &mut Node) {
    let Some(leader) = node.role.as_leader_mut() else {
        return;
    };
    let mut lag = core::mem::take(&mut leader.disk_lag);
    if let Some(view) = node.leader_view() {
        lag.observe(view);
    }
    if let Some(leader) = node.role.as_leader_mut() {
        leader.disk_lag = lag;
    }
}

/// Returns whether a leader has found its disk slow, so that its next tick may start a transfer.
pub(crate) fn wants_to_hand_over(node: &Node) -> bool {
    let leader = node.role.as_leader();
    leader.is_some_and(|leader| leader.disk_lag.is_slow()) && !node.role.hands_over()
}

/// Lets such a leader wait for a heartbeat interval, because other groups of its host hand over.
pub(in crate::node) fn postpone_handover(node: &mut Node) {
    if let Some(leader) = node.role.as_leader_mut() {
        let until = node.now + node.options.heartbeat_interval;
        leader.disk_lag.postpone(until);
    }
}
