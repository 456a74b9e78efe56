//! One round of a host: a few groups get all of their inputs, and are served before the next ones.
//!
//! A thousand replicas do not fit into the processor's cache. If all inputs came first, then all drains, then all outputs and
//! then all state machines, each replica would be loaded four times.
//!
//! Invariant: a replica gets all of its inputs in a round before its timers run.

use raft_core::groups::{GroupsInput, Packet, ReplicaId};
use raft_core::replica::StateMachine;
use raft_core::{Body, Boot, Envelope, GroupId, Input, NodeId, PersistId, Span, StorageId, Time};

use super::Replicas;
use super::input_queue::InputQueue;
use crate::base::clock;
use crate::runtime::group::calls::Addressed;
use crate::runtime::group::{CALLS, SendMachine};
use crate::runtime::main_loop::io::{Io, Job};

/// A turn serves batches for at most one part in so many of the heartbeat interval, because pulses and messages wait
/// meanwhile. The other groups only get their inputs, and wait in the queue of `Groups`.
const SERVING_SHARE: u64 = 4;
/// The number of groups that go through each step together. One at a time, the code of all steps would not fit into the cache.
const BATCH_GROUPS: usize = 16;

/// An input for a replica. Large ones are kept apart.
enum Queued {
    Message(Box<Envelope>),
    Persisted {
        store: StorageId,
        boot: Boot,
        id: PersistId,
    },
    OfLog(Box<(ReplicaId, Input)>),
    MakeRoom {
        store: StorageId,
        boot: Boot,
    },
    /// A position in [`Round::calls`].
    Call(usize),
}

/// The inputs of the next round, or the rest of the present one.
pub(super) struct Round<S: StateMachine> {
    inputs: InputQueue<Queued>,
    calls: Vec<Option<Addressed<S>>>,
    /// They are reported after their last messages, which would otherwise make them leaders again.
    pub(super) ended_hosts: Vec<NodeId>,
    /// The groups to drain next. Those with tasks stay for another drain even if the time is over, because their clients have to
    /// learn of a lost leadership before the messages are sent.
    batch: Vec<GroupId>,
    /// The groups with which the batch began.
    served: Vec<GroupId>,
    /// A call that was taken during the round, and belongs to the next one.
    next_call: Option<Addressed<S>>,

    serves_until: Time,
}

impl<S: StateMachine> Default for Round<S> {
    fn default() -> Self {
        Self {
            inputs: InputQueue::default(),
            calls: Vec::new(),
            ended_hosts: Vec::new(),
            batch: Vec::new(),
            served: Vec::new(),
            next_call: None,

            serves_until: Time(0),
        }
    }
}

impl<S: StateMachine> Round<S> {
    pub(super) const fn is_empty(&self) -> bool {
        self.inputs.is_empty() && self.ended_hosts.is_empty()
    }

    pub(super) fn begin_turn(&mut self, now: Time, heartbeat_interval: Span) {
        self.serves_until = now + Span(heartbeat_interval.0 / SERVING_SHARE);
    }

    #[inline]
    fn push_of_log(&mut self, replica: ReplicaId, input: Input) {
        let queued = if let Input::Persisted { store, boot, id } = input
            && store == replica.store
            && boot == replica.boot
        {
            Queued::Persisted { store, boot, id }
        } else {
            Queued::OfLog(Box::new((replica, input)))
        };
        self.inputs.push(replica.group, queued);
    }

    pub(super) fn push_make_room(&mut self, ReplicaId { group, store, boot }: ReplicaId) {
        self.inputs.push(group, Queued::MakeRoom { store, boot });
    }

    #[inline]
    pub(super) fn push_call(&mut self, call: Addressed<S>) {
        self.inputs
            .push(call.0.group, Queued::Call(self.calls.len()));
        self.calls.push(Some(call));
    }
}

impl<S: SendMachine> Replicas<S> {
    /// Queues a message for the next round, unless it needs no turn.
    #[inline]
    pub(super) fn queue_message(&mut self, mut envelope: Box<Envelope>) {
        let group = envelope.from.group;
        if matches!(envelope.body, Body::AppendReply(_)) && !self.round.inputs.contains(group) {
            let Some(GroupsInput::Receive(Packet::Group(returned))) = self
                .groups
                .hold_back(GroupsInput::Receive(Packet::Group(envelope)))
            else {
                return;
            };
            envelope = returned;
        }
        self.round.inputs.push(group, Queued::Message(envelope));
    }

    /// The same for an input from the log. None overtakes an earlier input of its group.
    #[inline(always)]
    pub(super) fn queue_of_log(&mut self, replica: ReplicaId, input: Input) {
        if self.round.inputs.contains(replica.group) {
            self.round.push_of_log(replica, input);
        } else if let Some(GroupsInput::Replica(_, input)) =
            self.groups.hold_back(GroupsInput::Replica(replica, input))
        {
            self.round.push_of_log(replica, input);
        }
    }

    /// Goes on with the round until it is over, or until this thread has to call a state machine.
    pub(super) fn serve_round(&mut self, io: &mut Io) -> Option<Job> {
        self.leave_slow_call(io);
        if self.round.batch.is_empty() {
            self.send_prepared_replies(io);
        }
        while !self.round.batch.is_empty() || self.pass_follow_ups(io) || self.pass_next_inputs(io)
        {
            self.groups
                .drain_groups(&self.round.batch, &mut self.outputs, &mut self.direct.due);
            self.pass_outputs(io);
            self.round.batch.clear();
            self.round
                .batch
                .extend(self.direct.due.iter().map(|(id, _)| id.group));
            if let Some(job) = self.call_machines(io) {
                return Some(job);
            }
        }
        self.round.calls.clear();
        if let Some(call) = self.round.next_call.take() {
            self.round.push_call(call);
        }
        for host in self.round.ended_hosts.drain(..) {
            self.groups.handle(io.now, GroupsInput::HostDown(host));
        }
        None
    }

    /// Sends the replies for completed writes before a long round, so that their leaders can go on meanwhile.
    fn send_prepared_replies(&mut self, io: &mut Io) {
        if self.round.inputs.upcoming().len() > 2 * BATCH_GROUPS {
            self.groups
                .drain_groups(&[], &mut self.outputs, &mut self.direct.due);
            self.pass_outputs(io);
            io.transport
                .flush(io.now, &io.registry, &mut io.transport_events);
        }
    }

    /// Passes on the next calls if they are for the groups that were just served, and returns whether there are any. A client that
    /// sends a command for each reply then finds its replica in the cache.
    fn pass_follow_ups(&mut self, io: &mut Io) -> bool {
        for _ in 0..CALLS {
            // No later call may overtake one that was taken.
            if self.round.served.is_empty() || self.round.next_call.is_some() {
                break;
            }
            let Some((id, call)) = self.calls.1.take() else {
                break;
            };
            if !self.round.served.contains(&id.group) {
                self.round.next_call = Some((id, call));
                break;
            }
            self.on_call(io, id, call);
            if !self.round.batch.contains(&id.group) {
                self.round.batch.push(id.group);
            }
        }
        self.round.served.clear();
        !self.round.batch.is_empty()
    }

    /// Passes on the inputs of the next batch, and returns whether there is one to serve. Once the time is over, it passes on all.
    #[inline(never)]
    fn pass_next_inputs(&mut self, io: &mut Io) -> bool {
        loop {
            self.begin_batch();
            if self.round.batch.is_empty() {
                self.round.inputs.clear();
                return false;
            }
            for _ in 0..self.round.batch.len() {
                let group = self.round.inputs.next_group();
                while let Some(queued) = self.round.inputs.next_input() {
                    self.pass_input(io, group, queued);
                }
            }
            io.now = clock::now();
            if io.now < self.round.serves_until {
                self.round.served.clone_from(&self.round.batch);
                return true;
            }
            self.round.batch.clear();
        }
    }

    /// Chooses the next groups, and loads their memory together.
    fn begin_batch(&mut self) {
        let mut sum = 0;

        for (group, first) in self.round.inputs.upcoming().take(BATCH_GROUPS) {
            self.round.batch.push(group);
            if let Some(entry) = self.entries.get(&group) {
                sum ^= u64::from(entry.failure.is_some())
                    ^ entry
                        .active
                        .as_ref()
                        .map_or(0, |active| active.state.touch());
            }
            if let Some(Queued::Message(envelope)) = first {
                sum ^= envelope.session.counter ^ envelope.from.group.0;
                if let Body::AppendEntries { entries, .. } = &envelope.body {
                    sum ^= entries.first().map_or(0, |entry| entry.id.index.0);
                }
            }
        }
        std::hint::black_box(sum);
        self.groups.prefetch(&self.round.batch);
    }

    #[inline]
    fn pass_input(&mut self, io: &mut Io, group: GroupId, queued: Queued) {
        match queued {
            Queued::Message(envelope) => self
                .groups
                .handle(io.now, GroupsInput::Receive(Packet::Group(envelope))),
            Queued::Persisted { store, boot, id } => {
                let replica = ReplicaId { group, store, boot };
                self.groups.handle(
                    io.now,
                    GroupsInput::Replica(replica, Input::Persisted { store, boot, id }),
                );
            }
            Queued::OfLog(event) => {
                let (replica, input) = *event;
                self.groups
                    .handle(io.now, GroupsInput::Replica(replica, input));
            }
            Queued::MakeRoom { store, boot } => {
                if let Some(replica) = self.groups.replica_mut(ReplicaId { group, store, boot }) {
                    replica.make_room(io.now);
                }
            }
            Queued::Call(position) => {
                let (replica, call) = self.round.calls[position]
                    .take()
                    .expect("a call is queued once");
                self.on_call(io, replica, call);
            }
        }
    }
}
