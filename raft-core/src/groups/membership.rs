//! Adding and removing the hosts of a group, with an [`Admin`] for each replica that has such a request. The changes and
//! transfers of procedures take the same way.
//!
//! Invariant: each of these requests ends in one `Done`, and its outcome is not also returned as an output of the replica. The
//! replica knows it by a random id, because the program may use the request's own id for another request to the replica.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::string::String;

use rand_core::Rng;

use crate::action::{Action, Observation, Rejection};
use crate::event::Input;
use crate::membership::change::{ChangeRefusal, MemberChange, MembershipChange};
use crate::replica::{Admin, AdminStep, Output, RequestError, StateMachine};
use crate::types::{ClusterId, GroupId, Member, NodeId, RequestId, Time};

use super::packet::Store;
use super::slot::Place;
use super::stores::Caller;
use super::{Groups, GroupsError, ReplicaId};

/// The pending changes of membership that were requested at one replica.
pub(super) struct Changes {
    admin: Admin,
    /// The changes, by the ids under which the replica and `admin` know them.
    open: BTreeMap<RequestId, Change>,
}

struct Change {
    asker: Asker,
    /// The input that the replica gets in its next turn.
    next: Option<Next>,
}

/// The receiver of the outcome of a change.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Asker {
    /// The driver, with its request to the host.
    Driver(RequestId),
    /// A host that runs a procedure.
    Host(Caller),
}

pub(super) enum Next {
    Change(MembershipChange),
    Transfer(Option<NodeId>),
}

impl Changes {
    pub(super) fn next_deadline(&self) -> Option<Time> {
        self.admin.next_deadline()
    }
}

impl<S: StateMachine> Groups<S> {
    /// Adds the store that a host has prepared.
    pub(super) fn attach(&mut self, request: RequestId, id: ReplicaId, host: NodeId, new: Store) {
        let member = Member {
            node: host,
            store: new.id,
        };
        if let Some(replica) = self.replica_mut(id) {
            let found = new.cluster;
            if found != ClusterId::NONE && found != replica.identity().cluster {
                return self.finish(request, Err(GroupsError::OtherCluster { host, found }));
            }
            replica.introduce(member, new.versions);
        }
        // Addresses belong to hosts, not to thousands of configurations.
        let address = String::new();
        self.begin_change(request, id, MemberChange::AddVoter { member, address });
    }

    pub(super) fn on_detach(&mut self, request: RequestId, id: ReplicaId, node: NodeId) {
        self.begin_change(request, id, MemberChange::Remove { node });
    }

    fn begin_change(&mut self, request: RequestId, id: ReplicaId, change: MemberChange) {
        let Some(place) = self.slots.of(id) else {
            return self.finish(request, Err(GroupsError::NoReplica(id.group)));
        };
        let change = MembershipChange::new([change]);
        self.begin_control(place, Asker::Driver(request), Next::Change(change));
    }

    pub(super) fn begin_control(&mut self, place: Place, asker: Asker, next: Next) {
        let slot = &mut self.slots[place];
        let admin = Admin::new(slot.replica.node().options(), self.options.call_timeout);
        let open = BTreeMap::new();
        slot.needs_full_turn = true;
        let changes = slot
            .changes
            .get_or_insert(Box::new(Changes { admin, open }));
        if changes.open.values().any(|open| open.asker == asker) {
            // The order of a procedure may be a repetition.
            if let Asker::Driver(request) = asker {
                self.finish(request, Err(GroupsError::RequestInUse));
            }
            return;
        }
        let inner = RequestId(self.random.next_u64());
        if let Next::Change(change) = next {
            changes.open.insert(inner, Change { asker, next: None });
            let step = changes
                .admin
                .attach(self.now, &slot.replica.status(), inner, change);
            self.take_step(place, inner, step);
        } else {
            let next = Some(next);
            changes.open.insert(inner, Change { asker, next });
            self.schedule.mark_ready(place);
        }
    }

    fn take_step(&mut self, place: Place, inner: RequestId, step: AdminStep) {
        let slot = &mut self.slots[place];
        let Some(changes) = &mut slot.changes else {
            return;
        };
        let Some(open) = changes.open.get_mut(&inner) else {
            return;
        };
        match step {
            // Members have no addresses to verify.
            AdminStep::Change(change) | AdminStep::Verify { change, .. } => {
                open.next = Some(Next::Change(change));
                self.schedule.mark_ready(place);
            }
            AdminStep::Answer(result) => {
                let asker = open.asker;
                changes.open.remove(&inner);
                slot.changes.take_if(|changes| changes.open.is_empty());
                let group = slot.id.group;
                self.tell_asker(asker, group, result.map(drop));
            }
        }
    }

    fn tell_asker(&mut self, asker: Asker, group: GroupId, result: Result<(), RequestError>) {
        let request = match asker {
            Asker::Driver(request) => request,
            Asker::Host(caller) => return self.answer_order(caller, result),
        };
        match result {
            Err(
                error @ RequestError::Rejected(Rejection::Change(ChangeRefusal::NotCaughtUp(host))),
            ) => {
                self.explain(request, group, host, error.into());
            }
            result => self.finish(request, result.map_err(GroupsError::Change)),
        }
    }

    /// Gives a replica the changes that are due, before its drain.
    #[inline]
    pub(super) fn continue_changes(&mut self, place: Place) {
        while let slot = &mut self.slots[place]
            && let Some(changes) = &mut slot.changes
        {
            let mut open = changes.open.iter_mut();
            let due = open.find_map(|(inner, change)| Some((*inner, change.next.take()?)));
            if let Some((request, next)) = due {
                let input = match next {
                    Next::Change(change) => Input::ChangeMembership { request, change },
                    Next::Transfer(to) => Input::TransferLeadership { request, to },
                };
                slot.give(self.now, input);
            } else if let Some((request, step)) =
                changes.admin.poll(self.now, &slot.replica.status())
            {
                self.take_step(place, request, step);
            } else {
                return;
            }
        }
    }

    /// Looks at an output of a replica, and returns whether it is the outcome of one of these changes.
    #[inline]
    pub(super) fn ends_change(&mut self, place: Place, output: &Output<S>) -> bool {
        let slot = &mut self.slots[place];
        let Some(changes) = &mut slot.changes else {
            return false;
        };
        let (request, result) = if let Output::Done { request, outcome } = output {
            (*request, Ok(*outcome))
        } else if let Output::Reply {
            request,
            result: Err(error),
        } = output
        {
            (*request, Err(*error))
        } else {
            if let Output::Action(Action::Observed(Observation::Configuration {
                id,
                configuration,
            })) = output
            {
                changes.admin.configured(*id, configuration);
            }
            return false;
        };
        let (is_own, status) = (changes.open.contains_key(&request), slot.replica.status());
        if is_own && let Some(step) = changes.admin.finished(self.now, &status, request, result) {
            self.take_step(place, request, step);
        }
        is_own
    }

    /// Ends the changes of a replica that is removed.
    pub(super) fn abandon_changes(&mut self, place: Place) {
        let changes = self.slots[place].changes.take();
        for change in changes.into_iter().flat_map(|it| it.open.into_values()) {
            let group = self.slots[place].id.group;
            self.tell_asker(change.asker, group, Err(RequestError::Unknown));
        }
    }
}
