//! Requests that need stores on other hosts: the creation of a group, and the first step of an attachment.
//!
//! A creation prepares a store on every host, and then sends each the initial configuration. The id of the cluster follows
//! from the group and these stores, so repetitions agree, from whichever host they come.
//!
//! Invariant: no configuration is sent while a host is known to have a store of another cluster.

use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec::Vec;

use rand_core::Rng;

use crate::membership::change::MEMBERS_MAX;
use crate::replica::StateMachine;
use crate::types::{ClusterId, GroupId, Member, NodeId, RequestId, Time};

use super::packet::{Content, NoStore, Store};
use super::{Groups, GroupsError, ReplicaId, draw_id, generator};

#[derive(Debug, Default)]
pub(super) struct Calls {
    open: BTreeMap<u64, Call>,
    /// When each call is repeated, in order of time. It may have ended by then.
    repetitions: VecDeque<(Time, u64)>,
}

#[derive(Debug)]
struct Call {
    request: RequestId,
    group: GroupId,
    /// The replica that attaches the host, unless the group is to be created.
    attaching: Option<ReplicaId>,
    until: Time,
    /// The hosts, with their stores once they have replied.
    hosts: BTreeMap<NodeId, Option<Store>>,
}

/// Returns the id of the cluster that begins with these voters.
pub(super) fn cluster_of(group: GroupId, voters: &[Member]) -> ClusterId {
    let mix = |id, voter: &Member| draw_id(&mut generator([id, voter.store.0], group.0));
    ClusterId(voters.iter().fold(0, mix))
}

impl Calls {
    pub(super) fn next_deadline(&self) -> Time {
        self.repetitions.front().map_or(Time::NEVER, |next| next.0)
    }
}

impl Call {
    /// Returns the voters, once all hosts have replied.
    fn voters(&self) -> Option<Vec<Member>> {
        let stores = self.hosts.iter().map(|(node, store)| (*node, *store));
        let member = |(node, store): (_, Option<Store>)| {
            store.map(|Store { id: store, .. }| Member { node, store })
        };
        stores.map(member).collect()
    }

    /// Returns the hosts that have to reply next, each with its message.
    fn questions(&self, call: u64) -> Vec<(NodeId, Content)> {
        let (group, voters) = (self.group, self.voters());
        let question = |store: Option<Store>| match (store, voters.clone()) {
            (None, _) => Some(Content::Prepare { call, group }),
            (Some(store), Some(voters)) if store.cluster == ClusterId::NONE => {
                Some(Content::Bootstrap {
                    call,
                    group,
                    voters,
                })
            }
            (Some(_), _) => None,
        };
        let hosts = self.hosts.iter();
        let questions = hosts.filter_map(|(host, store)| Some((*host, question(*store)?)));
        questions.collect()
    }

    /// Returns the result of a creation, once it is known.
    fn result(&self) -> Option<Result<(), GroupsError>> {
        let cluster = cluster_of(self.group, &self.voters()?);
        let mut result = Some(Ok(()));
        for (&host, store) in &self.hosts {
            match store.as_ref()?.cluster {
                ClusterId::NONE => result = None,
                found if found != cluster => {
                    return Some(Err(GroupsError::OtherCluster { host, found }));
                }
                _ => {}
            }
        }
        result
    }
}

impl<S: StateMachine> Groups<S> {
    pub(super) fn on_create(&mut self, request: RequestId, group: GroupId, hosts: &[NodeId]) {
        self.begin_call(request, group, None, hosts);
    }

    pub(super) fn on_attach(&mut self, request: RequestId, id: ReplicaId, host: NodeId) {
        match self.slots.of(id) {
            Some(_) => self.begin_call(request, id.group, Some(id), &[host]),
            None => self.finish(request, Err(GroupsError::NoReplica(id.group))),
        }
    }

    fn begin_call(
        &mut self,
        request: RequestId,
        group: GroupId,
        attaching: Option<ReplicaId>,
        hosts: &[NodeId],
    ) {
        let call = Call {
            request,
            group,
            attaching,
            until: self.now + self.options.call_timeout,
            hosts: hosts.iter().map(|host| (*host, None)).collect(),
        };
        let (found, different) = (hosts.len(), call.hosts.len());
        let is_known = |host: &NodeId| *host == self.node || self.links.contains_key(host);
        let error = if found != different || !(1..=MEMBERS_MAX).contains(&found) {
            GroupsError::Hosts { found, different }
        } else if let Some(host) = hosts.iter().find(|host| !is_known(host)) {
            GroupsError::UnknownHost(*host)
        } else if self.calls.open.len() >= self.options.replicas_max as usize {
            GroupsError::Busy
        } else {
            let number = self.random.next_u64();
            self.calls.open.insert(number, call);
            return self.repeat_call(number);
        };
        self.finish(request, Err(error));
    }

    /// Repeats the calls that are due, but at most so many.
    pub(super) fn repeat_calls(&mut self, most: usize) {
        for _ in 0..most {
            if self.calls.next_deadline() > self.now {
                return;
            }
            if let Some((_, number)) = self.calls.repetitions.pop_front() {
                self.repeat_call(number);
            }
        }
    }

    fn repeat_call(&mut self, number: u64) {
        let Some(call) = self.calls.open.get(&number) else {
            return;
        };
        let questions = call.questions(number);
        if let Some((host, _)) = questions.first().filter(|_| self.now >= call.until) {
            return self.end_call(number, Err(GroupsError::NoAnswer(*host)));
        }
        for (host, question) in questions {
            self.send(host, question);
        }
        let next = self.now + self.options.link_timeout;
        self.calls.repetitions.push_back((next, number));
    }

    pub(super) fn on_prepared(&mut self, host: NodeId, number: u64, store: Result<Store, NoStore>) {
        let call = self.calls.open.get_mut(&number);
        let Some(call) = call.filter(|call| call.hosts.contains_key(&host)) else {
            return;
        };
        let store = match store {
            Ok(store) => store,
            Err(NoStore::Refused) => return self.end_call(number, Err(GroupsError::Refused(host))),
            Err(NoStore::Full) => return self.end_call(number, Err(GroupsError::Full(host))),
        };
        if let Some(id) = call.attaching {
            let request = call.request;
            self.calls.open.remove(&number);
            return self.attach(request, id, host, store);
        }
        let was_prepared = call.voters().is_some();
        let known = call.hosts.entry(host).or_default().get_or_insert(store);
        // Replies arrive in any order, and a store stays in its cluster.
        if known.id == store.id && known.cluster == ClusterId::NONE {
            *known = store;
        }
        if let Some(result) = call.result() {
            self.end_call(number, result);
        } else if !was_prepared && call.voters().is_some() {
            for (host, question) in call.questions(number) {
                self.send(host, question);
            }
        }
    }

    fn end_call(&mut self, number: u64, result: Result<(), GroupsError>) {
        if let Some(call) = self.calls.open.remove(&number) {
            self.finish(call.request, result);
        }
    }
}
