//! Serving a few groups at a time, from their inputs to their replies, while their replicas stay in the processor's cache.
//!
//! Read first: "Many active groups" in the [guide](crate::guide::many_groups). No driver has to use these methods.
//!
//! A *turn* collects the outputs of one replica: `serve` begins it, and `end_turn` ends it (`serve.rs`). A *task* takes the
//! state machine out of its replica, with the calls that are due.

use alloc::vec::Vec;

use crate::groups::{Groups, GroupsOutput};
use crate::primitives::{GroupId, ReplicaId, Time};
use crate::replica::{Done, StateMachine, Task};

impl<S: StateMachine> Groups<S> {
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
}
