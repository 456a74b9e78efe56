//! The clients of a host's replicas. A replica has the state for them only while it is in use.
//!
//! Read first: [`Active`]. The first use of a replica creates it, and a timer drops it once the replica is idle.
//!
//! This code runs on the driving thread. "Active" and "idle" refer only to that state: a replica without it still takes part in
//! Raft. A call is a request from another thread, and an order is a request of an administrator. A `Group` is one replica together
//! with its state for clients, as a server has it, too.
//!
//! Invariant: a replica whose state for clients has work after a drain has `needs_settling` set. Plain requests and their replies
//! therefore skip all checks for rare work.

use raft_core::groups::{Groups, GroupsError, GroupsInput, ReplicaId};
use raft_core::replica::{Notice, Output, Replica, ReplicaInput, StateMachine};
use raft_core::{GroupId, Input, NodeId, Outcome, Span, Time};
use tracing::info_span;

use super::Replicas;
use super::snapshots::SnapshotQueue;
use crate::address::InvalidAddress;
use crate::error::ClientError;
use crate::error::admin::AdminError;
use crate::mutex::lock;
use crate::runtime::front::NoFront;
use crate::runtime::group::calls::{Call, CallOutlet};
use crate::runtime::group::replies::Waiter;
use crate::runtime::group::requests::discard;
use crate::runtime::group::retries::Repeatable;
use crate::runtime::group::{Group, GroupState, SendMachine};
use crate::runtime::main_loop::io::Io;
use crate::runtime::report::Reporter;
use crate::runtime::request::{AdminOp, AdminOutcome, LocalOp, Request};
use crate::storage::snapshots::Work;

/// The time without use after which the state of a replica is dropped, so that idle groups take little memory.
const IDLE: Span = Span::from_millis(1_000);
/// The most timers that run in one turn, so that many of them do not delay messages.
const TIMERS_MAX: usize = 256;
/// The value of [`Active::timer`] while no timer is set. Every deadline is earlier.
const NO_TIMER: Time = Time(u64::MAX);

/// The state of a replica that is in use.
// Each request uses `used_at` and the beginning of `state`.
#[repr(C)]
pub(super) struct Active<S: StateMachine> {
    used_at: Time,
    pub(super) state: GroupState<S, NoFront>,
    /// `None` before its first job on snapshots.
    pub(super) snapshots: Option<Box<SnapshotQueue<S::Image>>>,
    /// When its [`Timer`] is due.
    timer: Time,
}

/// The time at which the host looks at an active replica again. Timers are ordered by that time.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Timer {
    pub(super) due: Time,
    group: GroupId,
}

/// The state of a replica that is in use, borrowed together with the owner of the replica.
pub(super) struct Activated<'a, S: StateMachine> {
    pub(super) active: &'a mut Active<S>,
    pub(super) groups: &'a mut Groups<S>,
}

impl<S: StateMachine> Active<S> {
    /// Returns when the host has to look at this replica again, even if nothing happens to it.
    fn next_check(&self, now: Time, heartbeat_interval: Span) -> Time {
        let has_snapshot_job = self
            .snapshots
            .as_ref()
            .is_some_and(|queue| queue.is_running());
        // A snapshot that makes no progress has to be noticed soon: other replicas wait for the permit to take theirs.
        let interval = if has_snapshot_job {
            IDLE.min(heartbeat_interval)
        } else {
            IDLE
        };

        match self.state.next_deadline() {
            Some(deadline) => deadline.min(now + interval),
            None => now + interval,
        }
    }

    /// Returns whether this state can be dropped: it was not used for [`IDLE`], and neither a client nor a job needs it.
    fn is_idle(&self, now: Time, replica: Option<&Replica<S>>) -> bool {
        let Self {
            used_at,
            state,
            snapshots,
            timer: _,
        } = self;
        let is_replica_busy = replica.is_some_and(|replica| {
            replica.is_calling() || replica.diagnostics().receiving.is_some()
        });
        let has_snapshot_work = snapshots.as_ref().is_some_and(|queue| queue.is_busy(now));
        let is_busy = is_replica_busy || has_snapshot_work;
        *used_at + IDLE <= now && state.is_unused(now) && !is_busy
    }
}

impl<S: SendMachine> Replicas<S> {
    /// Notes a use of a replica, and returns its state, which is created if the replica was idle. Returns `None` if the replica has
    /// halted or is gone.
    pub(super) fn activate(&mut self, now: Time, id: ReplicaId) -> Option<Activated<'_, S>> {
        let entry = self.entries.get_mut(&id.group)?;
        if !entry.is_running_as(id) {
            return None;
        }
        entry.needs_settling = true;

        let active = entry.active.get_or_insert_with(|| {
            let outlet = CallOutlet {
                outlet: self.calls.outlet.clone(),
                to: id,
            };
            let mut state =
                GroupState::new(&self.setup.options, NoFront, Reporter::default(), outlet);
            // A replica exists only because some host has begun to make it a member.
            state.joins_by_itself = true;
            // The host has kept these two since it dropped the previous state.
            state.ids = core::mem::take(&mut entry.ids);
            state.reporter.snapshot_failure = self.snapshot_failures.remove(&id.group);

            let due = now + IDLE;
            self.timers.insert(Timer {
                due,
                group: id.group,
            });
            Box::new(Active {
                used_at: now,
                state,
                snapshots: None,
                timer: due,
            })
        });
        active.used_at = now;
        Some(Activated {
            active,
            groups: &mut self.groups,
        })
    }

    /// Activates a replica, queues it for a drain, and returns it for inputs. Returns `None` if it has halted or is gone.
    pub(super) fn group_for_input(
        &mut self,
        now: Time,
        id: ReplicaId,
    ) -> Option<Group<'_, S, NoFront>> {
        let Activated { active, groups } = self.activate(now, id)?;
        let replica = groups.replica_mut(id)?;
        Some(Group {
            replica,
            state: &mut active.state,
        })
    }

    /// Passes the call of a client to its replica. A plain request to an active replica takes a fast path, which does not make the
    /// replica settle after its drain.
    #[inline]
    pub(super) fn on_call(&mut self, io: &mut Io, id: ReplicaId, call: Call<S>) {
        if waits_only_for_reply(&call)
            && let Some(entry) = self.entries.get_mut(&id.group)
            && let Some(active) = &mut entry.active
            && let Some(replica) = self.groups.replica_mut(id)
        {
            active.used_at = io.now;
            let state = &mut active.state;
            Group { replica, state }.on_call(io, call);
            // `takes_writes` means that a write was accepted, and lets further ones skip their check. It must not outlast the next
            // drain, so `settle` has to clear it.
            entry.needs_settling |= state.takes_writes || state.retries_due() < active.timer;
        } else {
            self.on_any_call(io, id, call);
        }
    }

    /// Passes any call to its replica, and activates that. The host itself handles the orders that differ from those of a server.
    #[inline(never)]
    fn on_any_call(&mut self, io: &mut Io, id: ReplicaId, mut call: Call<S>) {
        // While this is set, log lines name the group.
        let mut _span = None;
        if let Call::Request(Request::Admin(order), _)
        | Call::InCluster(_, Request::Admin(order), _) = &mut call
        {
            _span = Some(info_span!("group", id = id.group.0).entered());
            if let Some(error) = address_error(order) {
                return fail_order(call, error);
            }
        }

        // A reset empties the folder of a server. On a host, it deletes the replica.
        if let Call::Request(Request::Admin(AdminOp::Local(LocalOp::Reset(force))), waiter) = call {
            let node = self.setup.host.member.node;
            let done = Box::new(move |result| end_reset(waiter, node, result));
            return self.delete(io, id, force, done);
        }

        let Some(mut group) = self.group_for_input(io.now, id) else {
            // A call that is dropped tells its client that the replica has stopped.
            return discard(call);
        };
        if matches!(call, Call::Status(_)) {
            // Otherwise the times in the status of an idle replica would be those of its last input.
            group.input(io.now, Input::Tick);
        }
        group.on_call(io, call);

        // The call may have asked for a part of a backup.
        if let Some(backup_read) = group.state.copies.pop() {
            self.queue_snapshot_work(io, id, Work::Backup(backup_read));
        }
    }

    /// Passes an output that ends a request to the client that waits for it.
    pub(super) fn end_request(&mut self, io: &Io, id: ReplicaId, output: Output<S>) {
        if let Some(entry) = self.entries.get_mut(&id.group)
            && let Some(active) = &mut entry.active
            && let Some(replica) = self.groups.replica_after_drain(id)
        {
            // Any other result may leave further work, such as the next step of an order.
            let is_plain_reply = matches!(output, Output::Reply { result: Ok(_), .. });
            entry.needs_settling |= !is_plain_reply;
            active.used_at = io.now;
            let state = &mut active.state;
            Group { replica, state }.end_request(io, output);
            // The place of a command in its session may be due to another one.
            entry.needs_settling |= state.retries_due() < active.timer;
        } else {
            // A replica keeps its state while a client waits, so nobody waits for this output.
            discard(output);
        }
    }

    pub(super) fn on_notice(&mut self, io: &Io, id: ReplicaId, notice: Notice) {
        if let Notice::ImagePanicked(panic) = &notice {
            self.summary
                .warn("replicas cannot take snapshots", id.group, panic);
        }
        if let Some(mut group) = self.group_for_input(io.now, id) {
            group.on_notice(notice);
        }
    }

    /// Does the work that follows the last output of a replica in a drain. It runs for each replica that was drained, also for one
    /// without a state for clients.
    #[inline]
    pub(super) fn on_drained(&mut self, io: &Io, id: ReplicaId) {
        let Some(entry) = self.entries.get(&id.group) else {
            return;
        };
        if entry.needs_settling {
            self.settle(io, id);
        } else if let Some(active) = &entry.active {
            debug_assert!(
                !active.state.follows_drains(),
                "work for clients is announced"
            );
        }
    }

    /// Does the rare work of an active replica, after its drain or at its timer: reports to its clients, starts the jobs that they
    /// wait for, and sets the timer again.
    #[inline(never)]
    fn settle(&mut self, io: &Io, id: ReplicaId) {
        let Some(entry) = self.entries.get_mut(&id.group) else {
            return;
        };
        let Some(active) = &mut entry.active else {
            entry.needs_settling = false;
            return;
        };
        // Attempts are inputs, so they queue the replica for another drain.
        if active.state.retries_due() <= io.now
            && let Some(replica) = self.groups.replica_mut(id)
        {
            let state = &mut active.state;
            Group { replica, state }.run_retries(io);
        }
        let Some(replica) = self.groups.replica_after_drain(id) else {
            return;
        };
        let mut group = Group {
            replica,
            state: &mut active.state,
        };

        // The drain may have changed the node, so the next write has to be checked again.
        group.state.takes_writes = false;
        report_to_clients(io, &mut group);
        // An export is a backup without a snapshot on the disk. The read for a backup and the task are only taken here, and started
        // last, because that needs all of `self`.
        group.refuse_exports_if_halted(io);
        let backup_read = group.state.copies.pop();
        // The replica does not know of inspections and stale queries, so it asks for no task on their behalf.
        let task_for_reads = if group.state.has_reads() {
            group.replica.take_task()
        } else {
            None
        };

        // `replica_after_drain` has not queued the replica, so the outputs of an input from above would stay in it.
        if core::mem::take(&mut active.state.has_input) {
            queue_for_drain(&mut self.groups, id);
        }
        // A call of the state machine on another thread may turn out to hang, which has to be reported.
        entry.needs_settling = active.state.follows_drains() || entry.calling_since.is_some();

        // A timer is only moved to an earlier time. One that expires too early just sets the next one.
        let due = active.next_check(io.now, self.setup.options.heartbeat_interval);
        if due < active.timer {
            let group = id.group;
            self.timers.remove(&Timer {
                due: active.timer,
                group,
            });
            self.timers.insert(Timer { due, group });
            active.timer = due;
        }

        if let Some(backup_read) = backup_read {
            self.queue_snapshot_work(io, id, Work::Backup(backup_read));
        }
        if let Some(task) = task_for_reads {
            self.call_in_pool(io, id, task);
        }
    }

    /// Runs the timers that have expired, but at most [`TIMERS_MAX`]. The others stay for the next turn.
    pub(super) fn run_timers(&mut self, io: &Io) {
        for _ in 0..TIMERS_MAX {
            let Some(&timer) = self.timers.first() else {
                return;
            };
            if io.now < timer.due {
                return;
            }
            self.timers.pop_first();
            self.on_timer(io, timer);
        }
    }

    /// Drops the state of a replica that has become idle. Any other replica settles, which sets its next timer.
    fn on_timer(&mut self, io: &Io, timer: Timer) {
        // This may start jobs, which keep the replica active.
        if let Some(id) = self.entries.get(&timer.group).map(|entry| entry.id) {
            self.release_copies(io, id);
        }

        // Timers are not removed when a replica halts or is deleted, so this one may be left over.
        let Some(entry) = self.entries.get_mut(&timer.group) else {
            return;
        };
        let Some(active) = &mut entry.active else {
            return;
        };
        if active.timer != timer.due {
            return;
        }
        let id = entry.id;

        // A replica whose image has stopped writing lets other replicas take their snapshots meanwhile.
        if let Some(queue) = &mut active.snapshots
            && queue.is_running()
            && let Some(replica) = self.groups.replica_mut(id)
        {
            replica.report(
                io.now,
                ReplicaInput::ImagePaused(queue.measure_pause(io.now)),
            );
        }

        if active.is_idle(io.now, self.groups.replica(id)) {
            // Two things outlive the state: the status still shows the failure, and no request id may be used twice.
            if let Some(failure) = active.state.reporter.snapshot_failure.take() {
                self.snapshot_failures.insert(timer.group, failure);
            }
            entry.ids = core::mem::take(&mut active.state.ids);
            entry.active = None;
        } else {
            active.timer = NO_TIMER;
            self.settle(io, id);
        }
    }

    /// Halts a replica because of a failure that it does not know of, such as one of its snapshots. The input is `StorageFailed`
    /// for any cause; the status shows `failure` instead. Other replicas go on.
    pub(super) fn halt(&mut self, io: &Io, id: ReplicaId, failure: String) {
        self.groups
            .handle(io.now, GroupsInput::Replica(id, Input::StorageFailed));
        self.note_failure(id, failure);
    }

    /// Records why a replica has halted, and ends its requests. The first reason is kept.
    pub(super) fn note_failure(&mut self, id: ReplicaId, failure: String) {
        let Some(entry) = self.entries.get_mut(&id.group) else {
            return;
        };
        if !entry.is_running_as(id) {
            return;
        }

        self.summary
            .warn("replicas have halted", id.group, &failure);
        entry.failure = Some(failure.into());
        if let Some(listed) = lock(&self.directory).get_mut(&id.group) {
            listed.has_halted = true;
        }

        // A state machine that is on another thread is dropped when its call returns. A deletion has to wait for that.
        entry.is_dropping = entry.calling_since.take().is_some();
        // Dropping the state tells all waiting clients that the replica has stopped.
        discard(entry.active.take());
    }
}

/// Returns whether a call is a plain request: a command or a query, for which the host has nothing to do but to pass on the reply.
#[inline]
const fn waits_only_for_reply<S: StateMachine>(call: &Call<S>) -> bool {
    matches!(
        call,
        Call::Request(
            Request::Propose(_)
                | Request::ProposeIn(..)
                | Request::ProposeInTerm(..)
                | Request::Query(..),
            _
        ) | Call::Retried(Repeatable::Command(_) | Repeatable::Query(..), ..)
            | Call::Remote(..)
    )
}

/// Tells the clients of a replica of its leadership, its new events and a state machine that hangs.
#[inline]
fn report_to_clients<S: SendMachine>(io: &Io, group: &mut Group<'_, S, NoFront>) {
    group.state.leadership.report(io.now, group.replica);
    group.state.publisher.publish(io.now, group.replica);
    group.report_hanging_machine(io);
}

/// Makes the next drain include a replica.
fn queue_for_drain<S: StateMachine>(groups: &mut Groups<S>, id: ReplicaId) {
    // `Groups` queues every replica that it lends for requests.
    let _ = groups.replica_mut(id);
}

/// Returns the error for an order that names an address: only hosts have addresses, not their replicas. Returns `None` if the order
/// may go on. The order is not changed: `pop` takes from a temporary list of references.
fn address_error(order: &mut AdminOp) -> Option<ClientError> {
    let address = match order {
        AdminOp::Local(LocalOp::Init { address, .. }) => address,
        AdminOp::Members(change) => change.addresses_mut().pop()?,
        AdminOp::Leader(_) | AdminOp::AgreeVersion(_) | AdminOp::Local(_) => return None,
    };
    Some(ClientError::address(address, InvalidAddress::OfReplica))
}

/// Answers the call of an administrator with an error.
fn fail_order<S: StateMachine>(call: Call<S>, error: ClientError) {
    if let Call::Request(_, Waiter::Admin(client)) | Call::InCluster(.., Waiter::Admin(client)) =
        call
    {
        client.end(Err(error));
    }
}

/// Answers a reset with the result of the deletion that it has caused, in the terms of a server.
fn end_reset<R>(waiter: Waiter<R>, node: NodeId, deletion: Result<(), AdminError>) {
    let Waiter::Admin(client) = waiter else {
        return;
    };
    let answer = match deletion {
        Ok(()) => Ok(AdminOutcome::Node(Outcome::Emptied)),
        Err(AdminError::Group(GroupsError::StillAMember(_))) => {
            Err(ClientError::StillAMember { node })
        }
        // The replica of this client is gone already.
        Err(_) => Err(ClientError::Stopped),
    };
    client.end(answer);
}
