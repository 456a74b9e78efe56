//! Serving a few groups at a time, from their inputs to their replies, while their replicas stay in the processor's cache.
//!
//! Read first: "Many active groups" in the [guide](crate::guide::many_groups). No driver has to use these methods.
//!
//! A *turn* collects the outputs of one replica: `serve` begins it, and `end_turn` ends it (`serve.rs`). A *task* takes the
//! state machine out of its replica, with the calls that are due.

use alloc::vec::Vec;

use crate::groups::replicas::slot::{Slot, SlotIndex};
use crate::groups::{Groups, GroupsOutput};
use crate::node::prefetch;
use crate::replica::{Done, StateMachine, Task};
use crate::types::{GroupId, ReplicaId, Time};

/// The number of replicas whose memory is loaded together.
pub(in crate::groups) const PREFETCHED_MAX: usize = 16;

impl<S: StateMachine> Groups<S> {
    /// Loads the replicas of the first 16 of these groups into the processor's cache, and changes nothing. Call it before you pass
    /// their inputs: the processor then waits for their memory only once.
    pub fn prefetch(&self, groups: &[GroupId]) {
        let slot_indexes = groups
            .iter()
            .filter_map(|group| self.slots.of_group(*group));
        self.prefetch_replicas(slot_indexes);
    }

    /// Appends the pending work of these groups to `outputs`. [`Groups::drain`] is still needed for all other work.
    ///
    /// Calls of state machines go to `tasks` instead of [`GroupsOutput::Task`], and such a replica gets its
    /// [`GroupsOutput::Drained`] with its next drain. Run quick tasks at once, pass their results to [`Groups::put_back`], and drain
    /// these groups again.
    #[inline(never)]
    pub fn drain_groups(
        &mut self,
        groups: &[GroupId],
        outputs: &mut Vec<GroupsOutput<S>>,
        tasks: &mut Vec<(ReplicaId, Task<S>)>,
    ) {
        self.begin_outputs(outputs);
        for group in groups {
            let Some(slot_index) = self.slots.of_group(*group) else {
                continue;
            };
            // This turn replaces the one for which the replica waits in the queue.
            self.schedule.mark_served(slot_index);
            self.serve(slot_index);

            let slot = &mut self.slots[slot_index];
            if let Some(task) = slot.take_due_task() {
                tasks.push((slot.id, task));
                // The next turn, which is usually the one after the task, also ends this one.
                self.schedule.mark_ready(slot_index);
            } else {
                self.end_turn(slot_index);
            }
        }
        self.end_outputs(outputs);
    }

    /// Takes a state machine back, as [`GroupsInput::TaskDone`](crate::groups::GroupsInput::TaskDone) does.
    #[inline]
    pub fn put_back(&mut self, at: Time, id: ReplicaId, done: Done<S>) {
        self.now = self.now.max(at);
        let Some(slot_index) = self.slot_for_input(id) else {
            // The replica is gone, but the requests in its task still need their outcomes.
            for outcome in done.abandon() {
                self.outbox.push(GroupsOutput::Replica(id, outcome));
            }
            return;
        };

        if self.slots[slot_index].replica.may_have_rare_work() {
            // Commands may have waited for the state machine, and they take from the budgets.
            self.admit_usual(slot_index);
        } else {
            self.admit_without_budgets(slot_index);
        }
        self.slots[slot_index].replica.put_back(self.now, done);
    }

    /// Loads the replicas in the first [`PREFETCHED_MAX`] of these slots, and their mailboxes, into the processor's cache.
    ///
    /// Safe code has no instruction for prefetching, so the `prefetch` methods read one field in each cache line. Their results have
    /// no meaning.
    #[inline]
    pub(in crate::groups) fn prefetch_replicas(
        &self,
        slot_indexes: impl Iterator<Item = SlotIndex>,
    ) {
        let mut slots = [None; PREFETCHED_MAX];
        let mut sum = 0;
        for (position, slot_index) in slot_indexes.take(PREFETCHED_MAX).enumerate() {
            slots[position] = Some(&self.slots[slot_index]);
            sum ^= self.mailboxes[slot_index].prefetch();
        }
        Self::prefetch_slots(&slots);
        // This keeps the compiler from removing the reads.
        core::hint::black_box(sum);
    }

    /// Reads the memory of these replicas in the four steps of `node/hosting/prefetch.rs`.
    ///
    /// Each step follows pointers that the step before has loaded. It runs for all replicas before the next step begins, so that
    /// the processor waits for their cache lines at the same time.
    #[inline(never)]
    fn prefetch_slots(slots: &[Option<&Slot<S>>]) {
        let mut sum = 0;
        for slot in slots.iter().flatten() {
            sum ^= slot.id.boot.0 ^ slot.usage.requests ^ slot.replica.prefetch_fields();
        }
        for slot in slots.iter().flatten() {
            sum ^= slot.replica.prefetch_parts();
        }
        for slot in slots.iter().flatten() {
            sum ^= prefetch::peers(slot.replica.node());
        }
        for slot in slots.iter().flatten() {
            sum ^= prefetch::command(slot.replica.node());
        }
        core::hint::black_box(sum);
    }
}
