//! One round of a host: a few groups get all of their inputs, and are served before the next ones.
//!
//! A thousand replicas do not fit into the processor's cache. If all inputs came first, then all drains, then all outputs and
//! then all state machines, each replica would be loaded four times.
//!
//! Read first: [`Replicas::serve_round`]. A turn of the main loop has one or more rounds, and a round has batches of groups.
//!
//! This code runs on the driving thread. To serve a replica is to drain it and carry out its outputs. A task is its state machine
//! with the calls that are due, and a job is a list of tasks that this thread runs itself. A call is a request of a client in this
//! process, or of a client port. `Groups::drain` follows each round, and serves the replicas that the round has left.
//!
//! Invariant: a replica gets all of its inputs in a round before its timers run.

use raft_core::groups::{GroupsInput, Packet, ReplicaId};
use raft_core::replica::StateMachine;
use raft_core::wal::LaneEvent;
use raft_core::{Body, Boot, Envelope, GroupId, Input, NodeId, PersistId, Span, StorageId, Time};

use super::input_queue::{InputQueue, Upcoming};
use super::{Replicas, prefetch};
use crate::os::clock;
use crate::runtime::group::calls::Addressed;
use crate::runtime::group::{CALLS, SendMachine};
use crate::runtime::main_loop::io::{Io, Job};

/// A turn serves batches for at most `heartbeat_interval / SERVING_SHARE`, because pulses and messages wait meanwhile. The other
/// groups only get their inputs, and wait in the queue of `Groups`.
const SERVING_SHARE: u64 = 4;
/// The number of groups that go through each step together. One at a time, the code of all steps would not fit into the cache.
const BATCH_GROUPS: usize = 16;
/// A round with more groups than this is long: replies that are ready are sent before it. A shorter one ends soon, and they leave
/// with its messages.
const SHORT_ROUND_GROUPS_MAX: usize = 2 * BATCH_GROUPS;

/// An input for the replica of a group. Large ones are kept apart, so that the queue stays small.
enum Queued {
    /// A message of a peer.
    Message(Box<Envelope>),
    /// A completed write. It is the usual input from the log, and needs no allocation in this form.
    Persisted {
        store: StorageId,
        boot: Boot,
        id: PersistId,
    },
    /// Any other input from the log.
    FromLog(Box<LogInput>),
    /// The log is short of space, and asks the replica for a snapshot.
    MakeRoom { store: StorageId, boot: Boot },
    /// The call of a client, as its position in [`Round::calls`].
    Call(usize),
}

/// An input from the log, and the replica that it is for.
struct LogInput {
    replica: ReplicaId,
    input: Input,
}

/// The inputs of the next round, or the rest of the present one.
pub(super) struct Round<S: StateMachine> {
    inputs: InputQueue<Queued>,
    /// The calls to which `inputs` refers. Each is `None` once it was passed on.
    calls: Vec<Option<Addressed<S>>>,
    /// Hosts whose processes have ended. They are reported after their last messages, which would otherwise make them leaders again.
    pub(super) ended_hosts: Vec<NodeId>,
    /// The groups to drain next. Those with tasks stay for another drain even if the time is over, because their clients have to
    /// learn of a lost leadership before the messages are sent.
    batch: Vec<GroupId>,
    /// The groups with which the batch began. Their replicas are still in the cache.
    served: Vec<GroupId>,
    /// A call that was taken during the round, and belongs to the next one.
    next_call: Option<Addressed<S>>,
    /// The time from which this turn serves no further batch.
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
    /// Returns whether nothing waits for the next round. Call it between two rounds.
    pub(super) const fn is_empty(&self) -> bool {
        let Self {
            inputs,
            ended_hosts,
            // Each of these calls is also in `inputs`.
            calls: _,
            // These matter only during a round.
            batch: _,
            served: _,
            next_call: _,
            serves_until: _,
        } = self;
        inputs.is_empty() && ended_hosts.is_empty()
    }

    /// Starts the time for which the rounds of this turn may serve batches.
    pub(super) fn begin_turn(&mut self, now: Time, heartbeat_interval: Span) {
        self.serves_until = now + Span(heartbeat_interval.0 / SERVING_SHARE);
    }

    /// Queues an input from the log.
    #[inline]
    fn push_log_input(&mut self, replica: ReplicaId, input: Input) {
        // The short form has the store and the boot only once, so they must be the same in the input and in the id.
        let queued = if let Input::Persisted { store, boot, id } = input
            && store == replica.store
            && boot == replica.boot
        {
            Queued::Persisted { store, boot, id }
        } else {
            Queued::FromLog(Box::new(LogInput { replica, input }))
        };
        self.inputs.push(replica.group, queued);
    }

    /// Queues the request of the log that a replica take a snapshot.
    pub(super) fn push_make_room(&mut self, replica: ReplicaId) {
        let ReplicaId { group, store, boot } = replica;
        self.inputs.push(group, Queued::MakeRoom { store, boot });
    }

    /// Queues the call of a client.
    #[inline]
    pub(super) fn push_call(&mut self, call: Addressed<S>) {
        let (replica, _) = &call;
        let position = self.calls.len();
        self.inputs.push(replica.group, Queued::Call(position));
        self.calls.push(Some(call));
    }

    /// Removes the calls that wait for the next round, which must never come.
    pub(super) fn take_calls(&mut self) -> impl Iterator<Item = Addressed<S>> {
        self.calls.drain(..).flatten()
    }
}

impl<S: SendMachine> Replicas<S> {
    /// Queues a message for the next round, unless `Groups` can take it without serving its replica. That is so for replies which
    /// acknowledge only committed entries.
    #[inline]
    pub(super) fn queue_message(&mut self, mut envelope: Box<Envelope>) {
        let group = envelope.from.group;
        // A reply that `Groups` takes now would overtake the inputs of its group that are queued.
        if matches!(envelope.body, Body::AppendReply(_)) && !self.round.inputs.contains(group) {
            let input = GroupsInput::Receive(Packet::Group(envelope));
            // `hold_back` returns the input unchanged if it does not take it.
            let Some(GroupsInput::Receive(Packet::Group(returned))) = self.groups.hold_back(input)
            else {
                return;
            };
            envelope = returned;
        }
        self.round.inputs.push(group, Queued::Message(envelope));
    }

    /// Queues an input from the log for the next round, unless `Groups` can take it without serving its replica. That is so for
    /// most completed writes. `hold_back` returns `None` if it has taken the input, and otherwise the input itself.
    #[inline(always)]
    pub(super) fn queue_log_input(&mut self, replica: ReplicaId, input: Input) {
        if self.round.inputs.contains(replica.group) {
            // It must not overtake an earlier input of its group.
            self.round.push_log_input(replica, input);
        } else if let Some(GroupsInput::Replica(_, returned)) =
            self.groups.hold_back(GroupsInput::Replica(replica, input))
        {
            self.round.push_log_input(replica, returned);
        }
    }

    /// Begins a round, or goes on with the present one. Returns a job if this thread has to call state machines: the main loop runs
    /// it, gives it back, and calls this again. If the job lasts too long, another thread takes over and calls this without the
    /// job. Returns `None` when the round is over.
    pub(super) fn serve_round(&mut self, io: &mut Io) -> Option<Job> {
        self.leave_slow_call(io);
        // A round that goes on after a job still has the groups of that job in its batch.
        let is_new_round = self.round.batch.is_empty();
        if is_new_round {
            self.send_prepared_replies(io);
        }

        while self.find_batch(io) {
            self.groups
                .drain_groups(&self.round.batch, &mut self.outputs, &mut self.direct.due);
            self.pass_outputs(io);

            // Groups with tasks are drained again, for the replies of their state machines.
            let groups_with_tasks = self.direct.due.iter().map(|(id, _)| id.group);
            self.round.batch.clear();
            self.round.batch.extend(groups_with_tasks);
            if let Some(job) = self.call_machines(io) {
                return Some(job);
            }
        }

        self.end_round(io);
        None
    }

    /// Ensures that the batch has groups to drain, and passes them their inputs. Returns false if the round has none left.
    #[inline]
    fn find_batch(&mut self, io: &mut Io) -> bool {
        // Replicas that are in the cache come first: those that had tasks, then those with new calls. Only then are others loaded.
        if !self.round.batch.is_empty() {
            return true;
        }
        self.pass_follow_ups(io) || self.pass_next_inputs(io)
    }

    /// Prepares the next round, and reports the hosts that have ended, now that their last messages were passed on.
    #[inline]
    fn end_round(&mut self, io: &Io) {
        self.round.calls.clear();
        if let Some(call) = self.round.next_call.take() {
            self.round.push_call(call);
        }
        for host in self.round.ended_hosts.drain(..) {
            self.groups.handle(io.now, GroupsInput::HostDown(host));
        }
    }

    /// Sends the followers' acknowledgments of completed writes before a long round, so that their leaders can go on meanwhile.
    fn send_prepared_replies(&mut self, io: &mut Io) {
        if self.round.inputs.upcoming().len() <= SHORT_ROUND_GROUPS_MAX {
            return;
        }
        // A drain of no group serves no replica. It returns the outputs that are ready, such as the replies that `hold_back` released.
        self.groups
            .drain_groups(&[], &mut self.outputs, &mut self.direct.due);
        self.pass_outputs(io);
        io.transport
            .flush(io.now, &io.registry, &mut io.transport_events);
    }

    /// Passes on the next calls of clients as long as they are for the groups that were just served, and makes those groups the batch.
    /// Returns whether there are any. A client that sends a command for each reply then finds its replica in the cache.
    fn pass_follow_ups(&mut self, io: &mut Io) -> bool {
        for _ in 0..CALLS {
            // No later call may overtake one that was put aside for the next round.
            if self.round.served.is_empty() || self.round.next_call.is_some() {
                break;
            }
            let Some((id, call)) = self.calls.inbox.take() else {
                break;
            };
            if !self.round.served.contains(&id.group) {
                // The queue of inputs takes nothing during a round.
                self.round.next_call = Some((id, call));
                break;
            }

            self.on_call(io, id, call);
            if !self.round.batch.contains(&id.group) {
                self.round.batch.push(id.group);
            }
        }

        // A batch gets follow-ups only once. Otherwise its clients could keep all other groups waiting.
        self.round.served.clear();
        !self.round.batch.is_empty()
    }

    /// Makes the next groups the batch, and passes them all of their inputs. Returns whether there is a batch to serve.
    ///
    /// Once the time for serving is over, it passes on the inputs of all remaining groups, and returns false. Later drains of `Groups`
    /// serve those.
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

    /// Puts the next groups into the batch, and loads their memory into the cache. The processor then waits for all of it at once,
    /// instead of once for each group.
    fn begin_batch(&mut self) {
        // Safe code has no instruction for prefetching, so it reads. The sum has no meaning.
        let mut sum = 0;
        for Upcoming { group, first_input } in self.round.inputs.upcoming().take(BATCH_GROUPS) {
            self.round.batch.push(group);
            if let Some(entry) = self.entries.get(&group) {
                sum ^= prefetch::entry(entry);
            }
            if let Some(Queued::Message(envelope)) = first_input {
                sum ^= prefetch::message(envelope);
            }
        }
        // This keeps the compiler from removing the reads.
        std::hint::black_box(sum);

        self.groups.prefetch(&self.round.batch);
    }

    /// Passes one queued input to the replica of its group.
    #[inline]
    fn pass_input(&mut self, io: &mut Io, group: GroupId, queued: Queued) {
        match queued {
            Queued::Message(envelope) => self
                .groups
                .handle(io.now, GroupsInput::Receive(Packet::Group(envelope))),
            Queued::Persisted { store, boot, id } => {
                let replica = ReplicaId { group, store, boot };
                let input = Input::Persisted { store, boot, id };
                self.groups
                    .handle(io.now, GroupsInput::Replica(replica, input));
            }
            Queued::FromLog(log_input) => {
                let LogInput { replica, input } = *log_input;
                self.groups
                    .handle(io.now, GroupsInput::Replica(replica, input));
            }
            Queued::MakeRoom { store, boot } => {
                if let Some(replica) = self.groups.replica_mut(ReplicaId { group, store, boot }) {
                    replica.complete(io.now, LaneEvent::RunningOut);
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
