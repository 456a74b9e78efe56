//! The turn of one replica: its timers, its drain, and the routing of its outputs.
//!
//! A full turn also looks after claims, campaigns, permits and changes of membership. A short one skips them. It is enough while
//! the host has no such work, and the replica gets only requests and the usual inputs of replication. With
//! `Options::check_invariants`, each short turn checks that.
//!
//! Invariant: after a turn, the status of the replica shows nothing that its outputs do not.

use alloc::boxed::Box;
use alloc::vec::Vec;

use crate::action::{Action, Observation, Persist};
use crate::event::Input;
use crate::message::Envelope;
use crate::replica::{Output, PassOn, SnapshotJob, StateMachine};
use crate::types::{NodeId, Time};

use super::slot::{Place, Slot};
use super::{Groups, GroupsOutput, Packet, ReplicaId};

/// Memory for the drain of one replica. All share it, so it stays in the processor's cache.
pub(super) struct Scratch<S: StateMachine> {
    actions: Vec<Action>,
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
    pub(super) fn admit(&mut self, place: Place) {
        self.admit_usual(place);
        self.slots[place].needs_full_turn = true;
    }

    /// Prepares a replica for an input that gives the host no work, and queues it for its turn.
    #[inline]
    pub(super) fn admit_usual(&mut self, place: Place) {
        self.note_input(place);
        self.limit(place);
        self.last_given = Some(place);
    }

    /// The same for an input that takes nothing from the budgets. Its turn accounts for what it frees.
    #[inline(always)]
    pub(super) fn note_input(&mut self, place: Place) {
        let slot = &mut self.slots[place];
        slot.idle_at = self.now + self.options.link_timeout;
        let has_news = slot.has_news;
        if slot.has_open_mailbox {
            self.close_mailbox(place);
        }
        if has_news {
            self.exchange_claims(place);
        }
        self.schedule.mark_ready(place);
    }

    /// Begins the turn of a replica. [`Groups::end_turn`] or another turn has to follow.
    // `benches/host-costs` of `raft-threaded` counts its calls.
    #[inline(never)]
    pub(super) fn serve(&mut self, place: Place) {
        if self.slots[place].has_open_mailbox {
            self.close_mailbox(place);
        }
        let slot = &self.slots[place];
        let is_due = slot.due() <= self.now;
        if slot.needs_full_turn
            || slot.has_news
            || is_due
            || self.usage.tail_bytes > self.options.tail_bytes_max
        {
            self.begin_full_turn(place);
        }
        let slot = &mut self.slots[place];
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
        slot.needs_full_turn |= slot.replica.may_have_rare_work();
        if slot.needs_full_turn {
            self.route_all(place);
        } else if !self.scratch.outputs.is_empty() {
            // Only the outcomes of requests are left.
            let outcomes = self.scratch.outputs.drain(..);
            self.outbox
                .extend(outcomes.map(|outcome| GroupsOutput::Replica(slot.id, outcome)));
        }
    }

    /// Updates what the host knows of a replica after its drain.
    #[inline]
    pub(super) fn end_turn(&mut self, place: Place) {
        self.last_given.take_if(|last| *last == place);
        let slot = &mut self.slots[place];
        let steady_claims = slot.replica.node().steady_claims();
        if slot.needs_full_turn || steady_claims.is_none() || steady_claims != slot.steady_claims {
            self.end_full_turn(place);
        } else {
            slot.deadline = slot.replica.usual_deadline().unwrap_or(Time::NEVER);
            if slot.replica.node().options().check_invariants {
                slot.check_short_turn();
            }
        }
        self.account(place);
        let slot = &self.slots[place];
        self.schedule.set_deadline(place, slot.due());
        put(&mut self.outbox, || GroupsOutput::Drained(slot.id));
        if self.uses_mailboxes
            && !slot.needs_full_turn
            && !slot.replica.may_have_rare_work()
            && slot.steady_claims.is_some()
        {
            self.open_mailbox(place);
        }
    }

    #[inline(never)]
    fn begin_full_turn(&mut self, place: Place) {
        let slot = &mut self.slots[place];
        slot.needs_full_turn = true;
        slot.replica.expect_rare_work();
        if slot.is_throttled || slot.is_uncommitted_limited {
            self.limit(place);
        }
        if self.slots[place].has_news {
            self.exchange_claims(place);
        }
        self.give_what_is_due(place);
    }

    /// Passes on the outputs of a full turn.
    #[inline(never)]
    fn route_all(&mut self, place: Place) {
        let mut outputs = core::mem::take(&mut self.scratch.outputs);
        let id = self.slots[place].id;
        if self.slots[place].changes.is_some() {
            outputs.retain(|output| !self.ends_change(place, output));
        }
        for output in outputs.drain(..) {
            self.route(place, id, output);
        }
        self.scratch.outputs = outputs;
        if let Some(job) = self.slots[place].late_image.take() {
            self.write_image(place, *job);
        }
        if let Some(state) = self.slots[place].replica.take_frozen() {
            self.outbox
                .push(GroupsOutput::Snapshot(id, SnapshotJob::Hash(state)));
        }
    }

    #[inline(never)]
    fn end_full_turn(&mut self, place: Place) {
        self.exchange_claims(place);
        self.answer_caller(place);
        if self.slots[place].campaigner.is_active() {
            self.follow_campaign(place);
        }
        let slot = &mut self.slots[place];
        slot.deadline = slot.next_deadline();
        slot.steady_claims = slot.replica.node().steady_claims();
        let takes = slot.replica.is_taking();
        let source = slot.source();
        self.set_permits(place, takes, source);
        if takes {
            self.follow_image(place);
        }
        if self.slots[place].replica.is_in_slow_call() {
            self.note_slow_call(place);
        }
        let slot = &mut self.slots[place];
        slot.needs_full_turn = slot.has_host_work();
    }

    /// Gives a replica the inputs that come from the host itself.
    fn give_what_is_due(&mut self, place: Place) {
        if self.slots[place].wants_to_receive {
            self.use_receiving_permit(place);
        }
        let now = self.now;
        let slot = &mut self.slots[place];
        if slot.idle_at <= now {
            slot.idle_at = Time::NEVER;
            slot.replica.release_memory(now);
            self.scratch = Default::default();
        } else if self.usage.tail_bytes > self.options.tail_bytes_max {
            slot.give(now, Input::ReleaseMemory);
        }
        if slot.deadline <= now && slot.next_deadline() <= now {
            if slot.permit_ends <= now {
                slot.permit_ends = Time::NEVER;
                slot.replica.end_postponement();
            }
            if slot.replica.node().is_campaign_due(now) {
                self.on_campaign_due(place);
            }
            let slot = &mut self.slots[place];
            slot.give(now, Input::Tick);
            slot.backoff.poll(&mut slot.replica, now);
        }
        self.continue_changes(place);
    }

    fn route(&mut self, place: Place, id: ReplicaId, output: Output<S>) {
        if let Output::Action(Action::Send(envelope)) = output {
            send(&mut self.outbox, self.node, envelope);
        } else if output.ends_request() || matches!(output, Output::Action(_)) {
            if let Output::Action(Action::Observed(Observation::Configuration { .. })) = output {
                self.compare_cluster(id.group);
            } else if let Output::Action(Action::Observed(Observation::Leader {
                leader: Some(leader),
                ..
            })) = output
            {
                // A group with leases has no partners.
                self.by_host.insert(leader.node, place);
            }
            self.outbox.push(GroupsOutput::Replica(id, output));
        } else if let Some(job) = output.into_snapshot_job() {
            if matches!(job, SnapshotJob::Take(..)) {
                self.write_image(place, job);
            } else {
                self.outbox.push(GroupsOutput::Snapshot(id, job));
            }
        }
    }
}

impl<S: StateMachine> Slot<S> {
    /// # Panics
    ///
    /// If a full turn would have done more.
    #[cold]
    fn check_short_turn(&self) {
        assert!(!self.has_host_work(), "work of the host causes a full turn");
        assert!(
            !self.replica.is_taking() && self.source().is_none(),
            "the need for a permit causes a full turn"
        );
        assert!(
            self.knows_partners(),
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
    host: NodeId,
    id: &'a ReplicaId,
}

impl<S: StateMachine> PassOn<S> for Outbox<'_, S> {
    #[inline(always)]
    fn send(&mut self, envelope: Box<Envelope>, _: &mut Vec<Output<S>>) {
        send(self.outputs, self.host, envelope);
    }

    #[inline(always)]
    fn persist(&mut self, persist: Persist, _: &mut Vec<Output<S>>) {
        put(self.outputs, || {
            GroupsOutput::Replica(*self.id, Output::Action(Action::Persist(persist)))
        });
    }
}

#[inline(always)]
fn send<S: StateMachine>(outbox: &mut Vec<GroupsOutput<S>>, host: NodeId, envelope: Box<Envelope>) {
    // Another member on this host is a store that was deleted.
    if envelope.to.node != host {
        put(outbox, || GroupsOutput::Send(Packet::Group(envelope)));
    }
}

/// Builds an output in its place. `push` would copy it there, with the size of the largest variant.
#[inline(always)]
fn put<T>(outbox: &mut Vec<T>, output: impl FnOnce() -> T) {
    outbox.extend(core::iter::once_with(output));
}
