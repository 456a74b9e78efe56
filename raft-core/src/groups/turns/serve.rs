//! The turn of one replica: its timers, its drain, and the routing of its outputs.
//!
//! A full turn also looks after claims, campaigns, permits and changes of membership. A short one skips them. It is enough while
//! the host has no such work, and the replica gets only requests and the usual inputs of replication. With
//! `Options::check_invariants`, each short turn checks that.
//!
//! One of the `admit` methods comes before each input. A turn is [`Groups::serve`], followed by [`Groups::end_turn`].
//!
//! *Rare work* is all that a replica does beyond requests and replication, such as snapshots (`replica/drain.rs`). The
//! *budgets* are those of `replicas/budget.rs`. A *mailbox* keeps inputs that need no turn of their own (`replicas/mailbox.rs`). `Slot::give`
//! passes an input to the replica, and makes the turn a full one.
//!
//! Invariant: after a turn, the status of the replica shows nothing that its outputs do not.

use alloc::boxed::Box;
use alloc::vec::Vec;

use crate::action::{Action, Observation, Persist};
use crate::event::Input;
use crate::groups::replicas::permits::SnapshotNeeds;
use crate::groups::replicas::slot::{Slot, SlotIndex};
use crate::groups::{Groups, GroupsOutput, Packet, ReplicaId};
use crate::message::Envelope;
use crate::node::wants_to_hand_over;
use crate::primitives::{NodeId, Time};
use crate::replica::{Output, PassOn, SnapshotJob, StateMachine};

/// Memory for the drain of one replica. All share it, so it stays in the processor's cache.
pub(in crate::groups) struct Scratch<S: StateMachine> {
    actions: Vec<Action>,
    /// The outputs of the drain that have not gone directly to the outbox.
    outputs: Vec<Output<S>>,
}

impl<S: StateMachine> Default for Scratch<S> {
    fn default() -> Self {
        Self {
            actions: Vec::new(),
            outputs: Vec::new(),
        }
    }
}

impl<S: StateMachine> Groups<S> {
    /// Prepares a replica for any input, and queues it for a full turn.
    pub(in crate::groups) fn admit(&mut self, slot_index: SlotIndex) {
        self.admit_usual(slot_index);
        self.slots[slot_index].needs_full_turn = true;
    }

    /// Prepares a replica for an append or a request, and queues it for its turn. Such an input gives the host no work, but may
    /// take from the budgets.
    #[inline]
    pub(in crate::groups) fn admit_usual(&mut self, slot_index: SlotIndex) {
        self.admit_without_budgets(slot_index);
        self.apply_budgets(slot_index);
        self.last_admitted = Some(slot_index);
    }

    /// Prepares a replica for an input that takes nothing from the budgets, and queues it for its turn. That turn accounts for the
    /// memory that the input frees.
    #[inline(always)]
    pub(in crate::groups) fn admit_without_budgets(&mut self, slot_index: SlotIndex) {
        let slot = &mut self.slots[slot_index];
        slot.idle_at = self.now + self.options.link_timeout;
        let has_link_changes = slot.has_link_changes;

        // Inputs that were held back and changes of links are older than this input, so the replica gets them first.
        if slot.has_open_mailbox {
            self.close_mailbox(slot_index);
        }
        if has_link_changes {
            self.exchange_claims(slot_index);
        }

        self.schedule.mark_ready(slot_index);
    }

    /// Begins the turn of a replica: gives it the inputs that are due, drains it, and moves its outputs to the outbox.
    /// [`Groups::end_turn`] or another turn has to follow.
    // `benches/host-costs` of `raft-threaded` counts its calls.
    #[inline(never)]
    pub(in crate::groups) fn serve(&mut self, slot_index: SlotIndex) {
        // Inputs that were held back come before the timers.
        if self.slots[slot_index].has_open_mailbox {
            self.close_mailbox(slot_index);
        }

        let slot = &self.slots[slot_index];
        let is_due = slot.due() <= self.now;
        if slot.needs_full_turn || slot.has_link_changes || is_due || self.exceeds_tail_budget() {
            self.begin_full_turn(slot_index);
        }

        // While the replica has no rare work, its messages and writes go directly to the outbox. All else goes to `scratch`.
        let slot = &mut self.slots[slot_index];
        let mut outbox = Outbox {
            outputs: &mut self.outbox,
            host: self.node,
            id: &slot.id,
        };
        slot.replica.drain_with(
            &mut self.scratch.actions,
            &mut self.scratch.outputs,
            &mut outbox,
        );

        // The drain may have found rare work, which turns a short turn into a full one.
        slot.needs_full_turn |= slot.replica.may_have_rare_work();
        if slot.needs_full_turn {
            self.route_all(slot_index);
        } else if !self.scratch.outputs.is_empty() {
            // Only the outcomes of requests are left. Other outputs are rare work.
            let outcomes = self.scratch.outputs.drain(..);
            self.outbox
                .extend(outcomes.map(|outcome| GroupsOutput::Replica(slot.id, outcome)));
        }
    }

    /// Ends the turn of a replica: updates its usage and its timer, and reports `Drained`.
    #[inline]
    pub(in crate::groups) fn end_turn(&mut self, slot_index: SlotIndex) {
        // This turn accounts for the replica's usage below.
        if self.last_admitted == Some(slot_index) {
            self.last_admitted = None;
        }

        // Without a summary of the claims, or with another one than before, the claims may have changed.
        let slot = &mut self.slots[slot_index];
        let steady_claims = slot.replica.node().claims().steady();
        if slot.needs_full_turn || steady_claims.is_none() || steady_claims != slot.steady_claims {
            self.end_full_turn(slot_index);
        } else {
            slot.deadline = slot.replica.usual_deadline().unwrap_or(Time::NEVER);
            if slot.replica.node().options().check_invariants {
                slot.check_short_turn();
            }
        }

        self.account(slot_index);
        let slot = &self.slots[slot_index];
        self.schedule.set_deadline(slot_index, slot.due());
        push_in_place(&mut self.outbox, || GroupsOutput::Drained(slot.id));

        if self.uses_mailboxes && slot.expects_short_turn() {
            self.open_mailbox(slot_index);
        }
    }

    /// Returns whether the entries in memory of all replicas are above their budget, so that active replicas have to evict some.
    #[inline(always)]
    const fn exceeds_tail_budget(&self) -> bool {
        self.usage.tail_bytes > self.options.tail_bytes_max
    }

    /// Does the work of a full turn that comes before the drain of the replica.
    #[inline(never)]
    fn begin_full_turn(&mut self, slot_index: SlotIndex) {
        let slot = &mut self.slots[slot_index];
        slot.needs_full_turn = true;
        slot.replica.expect_rare_work();

        // The budgets may have room again.
        if slot.is_throttled || slot.is_uncommitted_limited {
            self.apply_budgets(slot_index);
        }
        if self.slots[slot_index].has_link_changes {
            self.exchange_claims(slot_index);
        }
        if self.slots[slot_index].wants_to_receive {
            self.use_receiving_permit(slot_index);
        }
        self.release_memory_if_due(slot_index);
        self.run_timers(slot_index);
        self.continue_changes(slot_index);
    }

    /// Frees the buffers of a replica that has become idle. An active one evicts entries if the host has too many in memory.
    fn release_memory_if_due(&mut self, slot_index: SlotIndex) {
        if self.slots[slot_index].idle_at <= self.now {
            let slot = &mut self.slots[slot_index];
            slot.idle_at = Time::NEVER;
            slot.replica.release_memory(self.now);
            // The shared buffers would otherwise keep the size of the largest drain.
            self.scratch = Scratch::default();
        } else if self.exceeds_tail_budget() {
            self.slots[slot_index].give(self.now, Input::ReleaseMemory);
        }

        // A follower that refused entries would prevent the commits that free the memory. So it
        // evicts the uncommitted ones beyond its share, and reads them again once they are committed.
        if self.exceeds_tail_budget() {
            let bytes_max = self.options.tail_bytes_max / self.slots.len() as u64;
            let slot = &mut self.slots[slot_index];
            if slot.usage.tail_bytes > bytes_max {
                slot.give(self.now, Input::EvictEntries { bytes_max });
            }
        }
    }

    /// Runs the timers of a replica and of its slot, if one of them has expired.
    fn run_timers(&mut self, slot_index: SlotIndex) {
        let now = self.now;
        let slot = &mut self.slots[slot_index];
        // `deadline` is from the last turn. An input may have postponed it since.
        if slot.deadline > now || slot.next_deadline() > now {
            return;
        }

        // The state machine has produced no image in time. It may hang, so the replica gives up its permit for a snapshot.
        if slot.permit_ends <= now {
            slot.permit_ends = Time::NEVER;
            slot.replica.end_postponement();
        }

        // The `Tick` would start a campaign, so the host first decides whether that has to wait.
        if slot.replica.node().is_campaign_due(now) {
            self.on_campaign_due(slot_index);
        }

        if wants_to_hand_over(self.slots[slot_index].replica.node()) {
            self.tick_slow_leader(slot_index);
        } else {
            self.slots[slot_index].give(now, Input::Tick);
        }
    }

    /// Moves the outputs of a full turn from `scratch` to the outbox, followed by the snapshot jobs that are due.
    #[inline(never)]
    fn route_all(&mut self, slot_index: SlotIndex) {
        let mut outputs = core::mem::take(&mut self.scratch.outputs);
        let id = self.slots[slot_index].id;

        // The outcomes of the changes that the host has requested are not for the driver.
        if self.slots[slot_index].changes.is_some() {
            outputs.retain(|output| !self.consume_for_changes(slot_index, output));
        }
        for output in outputs.drain(..) {
            self.route(slot_index, id, output);
        }
        // The vector is empty now, and keeps its capacity for the next turn.
        self.scratch.outputs = outputs;

        // An image that waits for a permit may have one by now.
        if let Some(job) = self.slots[slot_index].late_image.take() {
            self.write_image(slot_index, *job);
        }
    }

    /// Passes one output of a replica to the driver: as a packet, as a snapshot job, or unchanged.
    fn route(&mut self, slot_index: SlotIndex, id: ReplicaId, output: Output<S>) {
        if let Output::Action(Action::Send(envelope)) = output {
            send(&mut self.outbox, self.node, envelope);
        } else if let Output::Job(job) = output {
            // Only the job that writes an image needs the permit to take a snapshot.
            if matches!(job, SnapshotJob::Take(..)) {
                self.write_image(slot_index, job);
            } else {
                self.outbox.push(GroupsOutput::Snapshot(id, job));
            }
        } else {
            if let Output::Action(Action::Observed(observation)) = &output {
                self.note_observation(slot_index, id, observation);
            }
            self.outbox.push(GroupsOutput::Replica(id, output));
        }
    }

    /// Updates the state of the host after a replica has observed a new configuration or a new leader.
    fn note_observation(
        &mut self,
        slot_index: SlotIndex,
        id: ReplicaId,
        observation: &Observation,
    ) {
        if let Observation::Configuration { .. } = observation {
            // The replica may have joined a cluster, and another host may have the same group id in another one.
            self.compare_cluster(id.group);
        } else if let Observation::Leader {
            leader: Some(leader),
            ..
        } = observation
        {
            // The replica has to hear of a failure of its leader's host. The exchange of claims usually enters it into the
            // index, but a group with leases exchanges none.
            self.by_host.insert(leader.node, slot_index);
        }
    }

    /// Does the work of a full turn that comes after the drain of the replica, and decides whether the next turn is a full one.
    #[inline(never)]
    fn end_full_turn(&mut self, slot_index: SlotIndex) {
        self.exchange_claims(slot_index);
        self.answer_caller(slot_index);
        if self.slots[slot_index].campaigner.is_active() {
            self.follow_campaign(slot_index);
        }

        let slot = &mut self.slots[slot_index];
        self.agreements.observe(&slot.replica);
        slot.deadline = slot.next_deadline();
        slot.steady_claims = slot.replica.node().claims().steady();

        let needs = SnapshotNeeds {
            takes: slot.replica.is_taking(),
            source: slot.snapshot_source(),
        };
        self.update_permits(slot_index, needs);
        if needs.takes {
            self.follow_image(slot_index);
        }
        if needs.source.is_some() {
            self.follow_fetch(slot_index);
        }
        if self.slots[slot_index].replica.is_in_slow_call() {
            self.note_slow_call(slot_index);
        }

        let slot = &mut self.slots[slot_index];
        slot.needs_full_turn = slot.has_host_work();
    }
}

impl<S: StateMachine> Slot<S> {
    /// Returns whether the next turn is a short one, unless an unusual input or a timer comes first.
    #[inline(always)]
    const fn expects_short_turn(&self) -> bool {
        !self.needs_full_turn && !self.replica.may_have_rare_work() && self.steady_claims.is_some()
    }

    /// Checks that a short turn has skipped no work.
    ///
    /// # Panics
    ///
    /// If a full turn would have done more.
    #[cold]
    fn check_short_turn(&self) {
        assert!(!self.has_host_work(), "work of the host causes a full turn");
        assert!(
            !self.replica.is_taking() && self.snapshot_source().is_none(),
            "the need for a permit causes a full turn"
        );
        assert!(
            self.are_partners_unchanged(),
            "a change of claims causes a full turn"
        );
        assert_eq!(
            self.deadline,
            self.next_deadline(),
            "a short turn knows all deadlines"
        );
    }
}

/// The outputs of a host, as one of its replicas adds to them.
struct Outbox<'a, S: StateMachine> {
    outputs: &'a mut Vec<GroupsOutput<S>>,
    /// The id of this host.
    host: NodeId,
    /// The replica that is drained.
    id: &'a ReplicaId,
}

impl<S: StateMachine> PassOn<S> for Outbox<'_, S> {
    #[inline(always)]
    fn send(&mut self, envelope: Box<Envelope>, _: &mut Vec<Output<S>>) {
        send(self.outputs, self.host, envelope);
    }

    #[inline(always)]
    fn persist(&mut self, persist: Persist, _: &mut Vec<Output<S>>) {
        push_in_place(self.outputs, || {
            GroupsOutput::Replica(*self.id, Output::Action(Action::Persist(persist)))
        });
    }
}

/// Adds the message of a replica to the outbox, unless it is addressed to `host`, which is this host.
#[inline(always)]
fn send<S: StateMachine>(outbox: &mut Vec<GroupsOutput<S>>, host: NodeId, envelope: Box<Envelope>) {
    // A host has one store of a group, so another member on this host is a store that was deleted.
    if envelope.to.node != host {
        push_in_place(outbox, || GroupsOutput::Send(Packet::Group(envelope)));
    }
}

/// Builds an output in its place. `push` would copy it there, with the size of the largest variant.
#[inline(always)]
fn push_in_place<T>(outbox: &mut Vec<T>, output: impl FnOnce() -> T) {
    outbox.extend(core::iter::once_with(output));
}
