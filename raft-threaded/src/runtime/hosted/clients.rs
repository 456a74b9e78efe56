//! The clients of a host's replicas. A replica has the state for them only while it is in use.

use raft_core::groups::{Groups, GroupsError, GroupsInput, ReplicaId};
use raft_core::replica::{Output, Replica, StateMachine};
use raft_core::{Input, NodeId, Outcome, Span, Time};
use tracing::info_span;

use super::Replicas;
use super::snapshots::Lane;
use crate::base::mutex::lock;
use crate::runtime::front::NoFront;
use crate::runtime::group::calls::{Call, CallOutlet};
use crate::runtime::group::replies::Waiter;
use crate::runtime::group::requests::discard;
use crate::runtime::group::{Group, GroupState, SendMachine};
use crate::runtime::main_loop::io::Io;
use crate::runtime::report::Reporter;
use crate::runtime::request::{AdminOp, AdminOutcome, LocalOp, Request};
use crate::types::address::InvalidAddress;
use crate::types::error::ClientError;
use crate::types::host_error::HostError;

/// The time without use after which the state of a replica is dropped.
const IDLE: Span = Span::from_millis(1_000);
/// The maximum number of timers in a turn.
const TIMERS_MAX: usize = 256;

/// The state of a replica that is in use.
// Each request uses `used` and the beginning of `state`.
#[repr(C)]
pub(super) struct Active<S: StateMachine> {
    used: Time,
    pub(super) state: GroupState<S, NoFront>,
    pub(super) lane: Option<Box<Lane<S::Image>>>,
    /// Its place in the timers of the host.
    timer: Time,
}

impl<S: SendMachine> Replicas<S> {
    /// Returns the state of a replica for a use, unless the replica has halted or is gone.
    pub(super) fn activate(
        &mut self,
        now: Time,
        id: ReplicaId,
    ) -> Option<(&mut Active<S>, &mut Groups<S>)> {
        let entry = self.entries.get_mut(&id.group);
        let entry = entry.filter(|entry| entry.id == id && entry.failure.is_none())?;
        entry.needs_settling = true;
        let active = entry.active.get_or_insert_with(|| {
            let (outlet, timer) = (self.calls.0.clone(), now + IDLE);
            let outlet = CallOutlet { outlet, to: id };
            let mut state =
                GroupState::new(&self.setup.options, NoFront, Reporter::default(), outlet);
            state.ids = entry.ids;
            state.reporter.snapshot_failure = self.snapshot_failures.remove(&id.group);
            self.timers.insert((timer, id.group));
            Box::new(Active {
                state,
                lane: None,

                used: now,
                timer,
            })
        });
        active.used = now;
        Some((active, &mut self.groups))
    }

    /// Returns a replica for inputs, and queues it for a drain.
    pub(super) fn group(&mut self, now: Time, id: ReplicaId) -> Option<Group<'_, S, NoFront>> {
        let (Active { state, .. }, groups) = self.activate(now, id)?;
        let replica = groups.replica_mut(id)?;
        Some(Group { replica, state })
    }

    #[inline]
    pub(super) fn on_call(&mut self, io: &mut Io, id: ReplicaId, call: Call<S>) {
        let waits_only_for_reply = matches!(
            call,
            Call::Request(
                Request::Propose(_)
                    | Request::ProposeIn(..)
                    | Request::ProposeInTerm(..)
                    | Request::Query(..),
                _
            ) | Call::Remote(..)
        );
        if waits_only_for_reply
            && let Some(entry) = self.entries.get_mut(&id.group)
            && let Some(active) = &mut entry.active
            && let Some(replica) = self.groups.replica_mut(id)
        {
            active.used = io.now;
            let state = &mut active.state;
            Group { replica, state }.on_call(io, call);
            entry.needs_settling |= state.takes_writes;
        } else {
            self.on_any_call(io, id, call);
        }
    }

    #[inline(never)]
    fn on_any_call(&mut self, io: &mut Io, id: ReplicaId, mut call: Call<S>) {
        let (node, mut _span) = (self.setup.host.member.node, None);
        if let Call::Request(Request::Admin(op), _) | Call::InCluster(_, Request::Admin(op), _) =
            &mut call
        {
            _span = Some(info_span!("group", id = id.group.0).entered());
            if let Some(refusal) = refusal(op) {
                return fail(call, refusal);
            }
        }
        if let Call::Request(Request::Admin(AdminOp::Local(LocalOp::Reset(force))), waiter) = call {
            return self.delete(
                io,
                id,
                force,
                Box::new(move |result| end_reset(waiter, node, result)),
            );
        }
        // A call that is dropped reports that the replica has stopped.
        let Some(mut group) = self.group(io.now, id) else {
            return discard(call);
        };
        if matches!(call, Call::Status(_)) {
            // The times in the status of an idle replica are those of its last input.
            group.input(io.now, Input::Tick);
        }
        group.on_call(io, call);
        if let Some(copy) = group.state.copies.pop() {
            self.queue_snapshot_work(io, id, copy);
        }
    }

    pub(super) fn end_request(&mut self, io: &mut Io, id: ReplicaId, output: Output<S>) {
        // A replica keeps its state while a client waits.
        if let Some(entry) = self.entries.get_mut(&id.group)
            && let Some(active) = &mut entry.active
            && let Some(replica) = self.groups.replica_after_drain(id)
        {
            entry.needs_settling |= !matches!(output, Output::Reply { result: Ok(_), .. });
            active.used = io.now;
            let state = &mut active.state;
            Group { replica, state }.end_request(io, output);
        } else {
            discard(output);
        }
    }

    #[inline]
    pub(super) fn on_drained(&mut self, io: &mut Io, id: ReplicaId) {
        self.store_verdict(io, id);
        let replica = self.groups.replica_after_drain(id);
        if let Some(notice) = replica.and_then(Replica::take_log_notice) {
            self.log_tasks.push((id, notice));
        }
        let Some(entry) = self.entries.get(&id.group) else {
            return;
        };
        if entry.needs_settling {
            self.settle(io, id);
        } else {
            debug_assert!(
                entry
                    .active
                    .as_ref()
                    .is_none_or(|active| !active.state.follows_drains()),
                "work for clients is announced"
            );
        }
    }

    /// Reports to the clients of a replica after its drain or at its timer, and sets the timer again.
    #[inline(never)]
    fn settle(&mut self, io: &mut Io, id: ReplicaId) {
        let Some(entry) = self.entries.get_mut(&id.group) else {
            return;
        };
        let Some(active) = &mut entry.active else {
            entry.needs_settling = false;
            return;
        };
        let Some(replica) = self.groups.replica_after_drain(id) else {
            return;
        };
        let mut group = Group {
            replica,
            state: &mut active.state,
        };
        group.state.takes_writes = false;
        group.state.leadership.report(io.now, group.replica);
        group.state.publisher.publish(io.now, group.replica);
        group.report_hanging_machine(io);
        if group.state.admin.next_deadline().is_some() {
            group.poll_admin(io);
        }
        if let Some(panic) = group.replica.take_image_panic() {
            self.summary
                .warn("replicas cannot take snapshots", id.group, &panic);
            group.state.reporter.note_snapshot_panic(panic);
        }
        group.begin_export(io);
        let first_part = group.state.copies.pop();
        let reads = group.state.has_reads().then(|| group.replica.take_task());
        // Other replicas wait for the permit of an image that pauses.
        let interval = if active.lane.as_ref().is_some_and(|lane| lane.is_running()) {
            IDLE.min(self.setup.options.heartbeat_interval)
        } else {
            IDLE
        };
        let deadline = group.state.next_deadline();
        let due = deadline.into_iter().fold(io.now + interval, Time::min);
        if core::mem::take(&mut group.state.has_input) {
            self.groups.replica_mut(id);
        }
        // A call of the state machine may turn out to hang.
        entry.needs_settling = active.state.follows_drains() || entry.calling_since.is_some();
        if due < active.timer {
            self.timers.remove(&(active.timer, id.group));
            self.timers.insert((due, id.group));
            active.timer = due;
        }
        if let Some(copy) = first_part {
            self.queue_snapshot_work(io, id, copy);
        }
        if let Some(task) = reads.flatten() {
            self.call_in_pool(io, id, task);
        }
    }

    /// Looks at the replicas whose timers have expired, and drops the state of those that are no longer in use.
    pub(super) fn run_timers(&mut self, io: &mut Io) {
        for _ in 0..TIMERS_MAX {
            let Some((due, group)) = self.timers.first().copied().filter(|it| it.0 <= io.now)
            else {
                return;
            };
            self.timers.pop_first();
            let Some(entry) = self.entries.get_mut(&group) else {
                continue;
            };
            let Some(active) = entry.active.as_mut().filter(|it| it.timer == due) else {
                continue;
            };
            let id = entry.id;
            if let Some(lane) = active.lane.as_mut().filter(|lane| lane.is_running())
                && let Some(replica) = self.groups.replica_mut(id)
            {
                replica.set_image_pause(lane.pause(io.now));
            }
            let replica = self.groups.replica(id);
            let is_busy = replica.is_some_and(|it| it.is_calling() || it.receiving().is_some())
                || active
                    .lane
                    .as_mut()
                    .is_some_and(|lane| lane.is_busy(io.now));
            if active.used + IDLE <= io.now && active.state.is_unused(io.now) && !is_busy {
                if let Some(failure) = active.state.reporter.snapshot_failure.take() {
                    self.snapshot_failures.insert(group, failure);
                }
                (entry.ids, entry.active) = (active.state.ids, None);
            } else {
                active.timer = Time(u64::MAX);
                self.settle(io, id);
            }
        }
    }

    /// Halts a replica because of a failure that it does not know of.
    pub(super) fn halt(&mut self, io: &Io, id: ReplicaId, failure: String) {
        self.groups
            .handle(io.now, GroupsInput::Replica(id, Input::StorageFailed));
        self.note_failure(id, failure);
    }

    /// Ends the requests of a replica that has halted. The first reason is kept.
    pub(super) fn note_failure(&mut self, id: ReplicaId, failure: String) {
        let entry = self.entries.get_mut(&id.group);
        if let Some(entry) = entry.filter(|entry| entry.id == id && entry.failure.is_none()) {
            self.summary
                .warn("replicas have halted", id.group, &failure);
            entry.failure = Some(failure.into());
            lock(&self.directory)
                .entry(id.group)
                .and_modify(|listed| listed.has_halted = true);
            entry.is_dropping = entry.calling_since.take().is_some();
            discard(entry.active.take());
        }
    }
}

/// Returns the error for an order that names an address: only hosts have addresses, not their replicas.
fn refusal(op: &mut AdminOp) -> Option<ClientError> {
    let address = match op {
        AdminOp::Local(LocalOp::Init { address, .. }) => address,
        AdminOp::Members(op) => op.addresses_mut().pop()?,
        AdminOp::Leader(_) | AdminOp::AgreeVersion(_) | AdminOp::Local(_) => return None,
    };
    Some(ClientError::address(address, InvalidAddress::OfReplica))
}

fn fail<S: StateMachine>(call: Call<S>, error: ClientError) {
    if let Call::Request(_, Waiter::Admin(client)) | Call::InCluster(.., Waiter::Admin(client)) =
        call
    {
        client.end(Err(error));
    }
}

/// Answers a reset, which deletes the replica.
fn end_reset<R>(waiter: Waiter<R>, node: NodeId, result: Result<(), HostError>) {
    if let Waiter::Admin(client) = waiter {
        client.end(match result {
            Ok(()) => Ok(AdminOutcome::Node(Outcome::Emptied)),
            Err(HostError::Groups(GroupsError::StillAMember(_))) => {
                Err(ClientError::StillAMember { node })
            }
            Err(_) => Err(ClientError::Stopped),
        });
    }
}
