//! Adding and removing the hosts of a group, with an [`Admin`] for each replica that has such a request. The changes and
//! transfers of procedures take the same way.
//!
//! A *turn* is the drain of one replica (`turns/serve.rs`). `finish` sends the `Done` to the driver. For a procedure, `answer_order`
//! sends the outcome to its host instead.
//!
//! Invariant: each of these requests ends in one `Done`, and its outcome is not also returned as an output of the replica. The
//! replica knows it by a random id, because the program may use the request's own id for another request to the replica.

use alloc::boxed::Box;
use alloc::string::String;

use rand_core::Rng;

use crate::action::{Action, Observation, Rejection};
use crate::collections::IdMap;
use crate::event::Input;
use crate::groups::protocol::packet::Store;
use crate::groups::{Groups, GroupsError, ReplicaId};
use crate::membership::change::{ChangeRefusal, MemberChange, MembershipChange};
use crate::primitives::{ClusterId, GroupId, Member, NodeId, RequestId, Time};
use crate::replica::{Admin, AdminStep, Output, RequestError, StateMachine};

use super::slot::SlotIndex;
use super::stores::Caller;

/// The pending changes of membership that were requested at one replica.
pub(in crate::groups) struct Changes {
    /// Decides the next step of each change, and continues an addition after a change of leader.
    admin: Admin,
    /// The changes, by the ids under which the replica and `admin` know them.
    open: IdMap<RequestId, Change>,
}

/// One change of membership or transfer of leadership.
struct Change {
    asker: Asker,
    /// The input that the replica gets in its next turn.
    next: Option<Next>,
}

/// The receiver of the outcome of a change.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::groups) enum Asker {
    /// The driver, with its request to the host.
    Driver(RequestId),
    /// A host that runs a procedure.
    Host(Caller),
}

/// A request that a replica has yet to get.
pub(in crate::groups) enum Next {
    /// Change the members.
    Change(MembershipChange),
    /// Transfer the leadership to this node, or to one that the leader chooses.
    Transfer(Option<NodeId>),
}

impl Changes {
    /// Returns when `admin` has to be polled.
    pub(in crate::groups) fn next_deadline(&self) -> Option<Time> {
        self.admin.next_deadline()
    }

    /// Takes the first request that waits for the replica, and returns it as an input.
    fn take_next_input(&mut self) -> Option<Input> {
        for (&request, open) in &mut self.open {
            match open.next.take() {
                Some(Next::Change(change)) => {
                    return Some(Input::ChangeMembership { request, change });
                }
                Some(Next::Transfer(to)) => return Some(Input::TransferLeadership { request, to }),
                None => {}
            }
        }
        None
    }
}

impl<S: StateMachine> Groups<S> {
    /// Continues an `Attach` once the other host has prepared its store: begins the change that makes that store a voter.
    pub(in crate::groups) fn attach(
        &mut self,
        request: RequestId,
        id: ReplicaId,
        host: NodeId,
        new: Store,
    ) {
        let member = Member {
            node: host,
            store: new.id,
        };
        // If the replica is gone, `begin_change` reports that.
        if let Some(replica) = self.replica_mut(id) {
            // The store has to be blank, or to belong to this cluster already.
            let found = new.cluster;
            if found != ClusterId::NONE && found != replica.identity().cluster {
                return self.finish(request, Err(GroupsError::OtherCluster { host, found }));
            }
            // The change is refused unless the new member is known to support the version that the members have agreed on.
            replica.introduce(member, new.versions);
        }

        // Addresses belong to hosts, not to thousands of configurations.
        let address = String::new();
        self.begin_change(request, id, MemberChange::AddVoter { member, address });
    }

    /// Begins the change that removes the member on the host `node`.
    pub(in crate::groups) fn on_detach(&mut self, request: RequestId, id: ReplicaId, node: NodeId) {
        self.begin_change(request, id, MemberChange::Remove { node });
    }

    /// Begins a change of one member for a request of the driver. The request fails if the replica is gone.
    fn begin_change(&mut self, request: RequestId, id: ReplicaId, change: MemberChange) {
        let Some(slot_index) = self.slots.of_replica(id) else {
            return self.finish(request, Err(GroupsError::NoReplica(id.group)));
        };
        let change = MembershipChange::new([change]);
        self.begin_control(slot_index, Asker::Driver(request), Next::Change(change));
    }

    /// Begins a change of membership or a transfer of leadership at a replica. `asker` gets the outcome.
    pub(in crate::groups) fn begin_control(
        &mut self,
        slot_index: SlotIndex,
        asker: Asker,
        next: Next,
    ) {
        let slot = &mut self.slots[slot_index];
        slot.needs_full_turn = true;
        let changes = slot.changes.get_or_insert_with(|| {
            Box::new(Changes {
                admin: Admin::new(slot.replica.node().options(), self.options.call_timeout),
                open: IdMap::new(),
            })
        });

        let is_pending = changes.open.values().any(|open| open.asker == asker);
        if is_pending {
            match asker {
                Asker::Driver(request) => self.finish(request, Err(GroupsError::RequestInUse)),
                // A procedure repeats its order until it gets the outcome, which the pending change will send.
                Asker::Host(_) => {}
            }
            return;
        }

        // The program may use the id of its request to the host for another request to the replica.
        let inner_id = RequestId(self.random.next_u64());
        match next {
            // `admin` decides when the replica gets the change. Its `attach` begins any change, also a removal.
            Next::Change(change) => {
                changes.open.insert(inner_id, Change { asker, next: None });
                let status = slot.replica.status();
                let step = changes.admin.attach(self.now, &status, inner_id, change);
                self.take_step(slot_index, inner_id, step);
            }
            // The replica gets a transfer in its next turn.
            Next::Transfer(_) => {
                let next = Some(next);
                changes.open.insert(inner_id, Change { asker, next });
                self.schedule.mark_ready(slot_index);
            }
        }
    }

    /// Carries out the step that `admin` has decided for a change: queues a request for the replica, or ends the change.
    fn take_step(&mut self, slot_index: SlotIndex, inner_id: RequestId, step: AdminStep) {
        let slot = &mut self.slots[slot_index];
        let Some(changes) = &mut slot.changes else {
            return;
        };
        let Some(open) = changes.open.get_mut(&inner_id) else {
            return;
        };

        match step {
            // Members have no addresses to verify.
            AdminStep::Change(change) | AdminStep::Verify { change, .. } => {
                open.next = Some(Next::Change(change));
                self.schedule.mark_ready(slot_index);
            }
            AdminStep::Answer(result) => {
                let asker = open.asker;
                changes.open.remove(&inner_id);
                // A slot with `changes` gets only full turns.
                if changes.open.is_empty() {
                    slot.changes = None;
                }
                let group = slot.id.group;
                self.notify_asker(asker, group, result.map(drop));
            }
        }
    }

    /// Passes the outcome of a change to the driver or to the host that has asked for it.
    fn notify_asker(&mut self, asker: Asker, group: GroupId, result: Result<(), RequestError>) {
        let request = match asker {
            Asker::Driver(request) => request,
            Asker::Host(caller) => return self.answer_order(caller, result),
        };

        if let Err(error) = result
            && let RequestError::Rejected(Rejection::Change(refusal)) = error
            && let ChangeRefusal::NotCaughtUp(host) = refusal
        {
            // The new member may have a full disk. Its host is asked first, so that the error names the cause.
            self.explain(request, group, host, error.into());
        } else {
            self.finish(request, result.map_err(GroupsError::Change));
        }
    }

    /// Gives a replica the requests that wait for it, and takes the steps that `admin` has due, until neither is left. It is called
    /// before the drain of the replica.
    #[inline]
    pub(in crate::groups) fn continue_changes(&mut self, slot_index: SlotIndex) {
        loop {
            let slot = &mut self.slots[slot_index];
            // A step may have ended the last change.
            let Some(changes) = &mut slot.changes else {
                return;
            };

            if let Some(input) = changes.take_next_input() {
                slot.give(self.now, input);
                continue;
            }
            let Some((inner_id, step)) = changes.admin.poll(self.now, &slot.replica.status())
            else {
                return;
            };
            self.take_step(slot_index, inner_id, step);
        }
    }

    /// Shows an output of a replica to its pending changes. Returns whether it is the outcome of one of them, which the driver
    /// must not get. It runs for each output of a full turn, and for the last outcomes of a replica that is removed.
    #[inline]
    pub(in crate::groups) fn consume_for_changes(
        &mut self,
        slot_index: SlotIndex,
        output: &Output<S>,
    ) -> bool {
        let slot = &mut self.slots[slot_index];
        let Some(changes) = &mut slot.changes else {
            return false;
        };

        // `admin` has to see even a configuration that is replaced at once: otherwise it could repeat an addition that has succeeded
        // and was undone since. The driver gets the observation too.
        if let Output::Action(Action::Observed(observation)) = output
            && let Observation::Configuration { id, configuration } = observation
        {
            changes.admin.configured(*id, configuration);
            return false;
        }

        // A change ends in `Done`, or in a `Reply` with an error.
        let request;
        let result;
        if let Output::Done {
            request: ended,
            outcome,
        } = output
        {
            request = *ended;
            result = Ok(*outcome);
        } else if let Output::Reply {
            request: failed,
            result: Err(error),
        } = output
        {
            request = *failed;
            result = Err(*error);
        } else {
            return false;
        }
        if !changes.open.contains_key(&request) {
            return false;
        }

        // Only a failed addition gets no step: it waits for a leader, until `admin` is polled. Any other result is the answer.
        let status = slot.replica.status();
        if let Some(step) = changes.admin.finished(self.now, &status, request, result) {
            self.take_step(slot_index, request, step);
        }
        true
    }

    /// Ends the changes of a replica that is removed. Their outcome is unknown, because the group may still complete them.
    pub(super) fn abandon_changes(&mut self, slot_index: SlotIndex) {
        let slot = &mut self.slots[slot_index];
        let group = slot.id.group;
        let Some(changes) = slot.changes.take() else {
            return;
        };
        for change in changes.open.into_values() {
            self.notify_asker(change.asker, group, Err(RequestError::Unknown));
        }
    }
}
