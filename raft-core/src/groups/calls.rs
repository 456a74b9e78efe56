//! Requests that need other hosts: the creation of a group, the check of a group id, and the first step of an attachment.
//!
//! A creation surveys all linked hosts, prepares a store on each of its own hosts, and then sends these the initial
//! configuration. The id of the cluster follows from the group and these stores, so repetitions agree, from whichever host
//! they come.
//!
//! Invariant: no configuration is sent while a host is known to have a store of another cluster.

use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::vec::Vec;

use rand_core::Rng;

use crate::membership::change::MEMBERS_MAX;
use crate::replica::StateMachine;
use crate::types::{ClusterId, GroupId, Member, NodeId, RequestId, Time};

use super::link::{Link, Peer};
use super::packet::{Content, NoStore, Store};
use super::survey::Survey;
use super::{Groups, GroupsError, ReplicaId, draw_id, generator};

/// The number of new calls that are under way at once. Thousands would be repeated faster than they are answered.
/// With fewer, quick hosts would need more than an election timeout to create 10,000 groups.
const WINDOW: usize = 512;

/// The link timeouts after which a call makes room for the next one, because it may wait for a host that is down.
const WINDOW_TIMEOUTS: u64 = 4;

/// The most rounds of questions in a call: a survey has two, and is renewed at most once. The number of a call is a multiple of
/// this, and a question adds its round.
const ROUNDS: u64 = 4;

#[derive(Debug, Default)]
pub(super) struct Calls {
    open: BTreeMap<u64, Call>,
    /// When each call is repeated, in order of time. It may have ended by then.
    repetitions: BTreeSet<(Time, u64)>,
    /// The open calls that are in the window, each with the time at which it leaves.
    in_window: BTreeMap<u64, Time>,
    /// The requests that wait for the window.
    queued: VecDeque<Queued>,
}

#[derive(Debug)]
struct Queued {
    request: RequestId,
    group: GroupId,
    purpose: Purpose,
    hosts: Vec<NodeId>,
}

#[derive(Debug)]
struct Call {
    request: RequestId,
    group: GroupId,
    purpose: Purpose,
    /// An attachment has none, because its group exists.
    survey: Option<Survey>,
    until: Time,
    /// The hosts, with their stores once they have replied.
    hosts: BTreeMap<NodeId, Option<Store>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Purpose {
    Create,
    /// The host is attached by this replica.
    Attach(ReplicaId),
    CheckUnused,
    /// A change has failed with this error, because the member on the host did not catch up. Its disk may be the cause.
    Explain(GroupsError),
}

/// Returns the id of the cluster that begins with these voters.
pub(super) fn cluster_of(group: GroupId, voters: &[Member]) -> ClusterId {
    let mix = |id, voter: &Member| draw_id(&mut generator([id, voter.store.0], group.0));
    ClusterId(voters.iter().fold(0, mix))
}

impl Calls {
    pub(super) fn next_deadline(&self) -> Time {
        self.repetitions.first().map_or(Time::NEVER, |next| next.0)
    }

    /// Returns whether a queued request can begin.
    pub(super) fn can_begin(&self) -> bool {
        !self.queued.is_empty() && self.in_window.len() < WINDOW
    }

    fn remove(&mut self, number: u64) -> Option<Call> {
        self.in_window.remove(&number);
        self.open.remove(&number)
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

    /// Checks that the survey has found the group in no other cluster than this one.
    fn check_survey(&self, cluster: ClusterId) -> Result<(), GroupsError> {
        let survey = self.survey.as_ref();
        survey.map_or(Ok(()), |survey| survey.check(cluster))
    }

    /// Returns the result of a call whose survey is over, once it is known.
    fn result(&self) -> Option<Result<(), GroupsError>> {
        if self.purpose == Purpose::CheckUnused {
            return Some(self.check_survey(ClusterId::NONE));
        }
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
        self.check_survey(cluster).err().map(Err).or(result)
    }

    fn open_survey(&mut self) -> Option<&mut Survey> {
        self.survey.as_mut().filter(|survey| survey.ended.is_none())
    }
}

impl<S: StateMachine> Groups<S> {
    pub(super) fn on_create(&mut self, request: RequestId, group: GroupId, hosts: &[NodeId]) {
        let found = hosts.len();
        let different = BTreeSet::from_iter(hosts).len();
        if found != different || !(1..=MEMBERS_MAX).contains(&found) {
            return self.finish(request, Err(GroupsError::Hosts { found, different }));
        }
        self.begin_call(request, group, Purpose::Create, hosts);
    }

    pub(super) fn on_check_unused(&mut self, request: RequestId, group: GroupId) {
        self.begin_call(request, group, Purpose::CheckUnused, &[]);
    }

    pub(super) fn on_attach(&mut self, request: RequestId, id: ReplicaId, host: NodeId) {
        match self.slots.of(id) {
            Some(_) => self.begin_call(request, id.group, Purpose::Attach(id), &[host]),
            None => self.finish(request, Err(GroupsError::NoReplica(id.group))),
        }
    }

    /// Ends a request with its error, or with [`GroupsError::NoSpace`] if the host that did not catch up has a full disk.
    pub(super) fn explain(
        &mut self,
        request: RequestId,
        group: GroupId,
        host: NodeId,
        error: GroupsError,
    ) {
        if !self.links.get(&host).is_some_and(Link::can_answer) {
            return self.finish(request, Err(error));
        }
        self.open_call(Call {
            request,
            group,
            purpose: Purpose::Explain(error),
            survey: None,
            until: self.now + self.options.link_timeout,
            hosts: BTreeMap::from([(host, None)]),
        });
    }

    fn begin_call(
        &mut self,
        request: RequestId,
        group: GroupId,
        purpose: Purpose,
        hosts: &[NodeId],
    ) {
        let is_known = |host: &NodeId| *host == self.node || self.links.contains_key(host);
        if let Some(host) = hosts.iter().find(|host| !is_known(host)) {
            return self.finish(request, Err(GroupsError::UnknownHost(*host)));
        }
        if self.calls.open.len() + self.calls.queued.len() >= self.options.replicas_max as usize {
            return self.finish(request, Err(GroupsError::Busy));
        }
        let hosts = hosts.to_vec();
        self.calls.queued.push_back(Queued {
            request,
            group,
            purpose,
            hosts,
        });
        self.begin_next_call();
    }

    /// Begins the request that has waited longest, if the window has room. Its timeout runs from now.
    fn begin_next_call(&mut self) {
        if !self.calls.can_begin() {
            return;
        }
        let Some(Queued {
            request,
            group,
            purpose,
            hosts,
        }) = self.calls.queued.pop_front()
        else {
            return;
        };
        let survey = match purpose {
            Purpose::Create | Purpose::CheckUnused => Some(self.new_survey(group, 0)),
            Purpose::Attach(_) | Purpose::Explain(_) => None,
        };
        self.open_call(Call {
            request,
            group,
            purpose,
            survey,
            until: self.now + self.options.call_timeout,
            hosts: hosts.iter().map(|host| (*host, None)).collect(),
        });
    }

    fn open_call(&mut self, call: Call) {
        let number = self.random.next_u64() / ROUNDS * ROUNDS;
        self.calls.open.insert(number, call);
        let leaves = self.now + self.options.link_timeout.times(WINDOW_TIMEOUTS);
        self.calls.in_window.insert(number, leaves);
        self.repeat_call(number);
    }

    /// Begins a survey with the answer of this host.
    fn new_survey(&self, group: GroupId, round: u64) -> Survey {
        let mut survey = Survey::new(self.now, round);
        survey.add(self.node, self.cluster_here(group));
        survey
    }

    /// Begins the calls that have room and repeats those that are due, but at most so many.
    pub(super) fn repeat_calls(&mut self, most: usize) {
        for _ in 0..most {
            if self.calls.can_begin() {
                self.begin_next_call();
            } else if self.calls.next_deadline() > self.now {
                return;
            } else if let Some((_, number)) = self.calls.repetitions.pop_first() {
                self.repeat_call(number);
            }
        }
    }

    fn repeat_call(&mut self, number: u64) {
        let questions = self.advance_call(number);
        let Some(call) = self.calls.open.get(&number) else {
            return;
        };
        if self.now >= call.until {
            if let Purpose::Explain(error) = call.purpose {
                return self.end_call(number, Err(error));
            }
            let error = match questions.first() {
                Some((host, Content::AskClusters { .. })) if self.options.requires_all_answers => {
                    GroupsError::NotSurveyed(*host)
                }
                Some((host, _)) => GroupsError::NoAnswer(*host),
                None => unreachable!("a call without a result waits for a host"),
            };
            return self.end_call(number, Err(error));
        }
        // All calls outside of the window together are repeated as often as those in it.
        let mut rounds = 1;
        if self
            .calls
            .in_window
            .get(&number)
            .is_none_or(|leaves| *leaves <= self.now)
        {
            self.calls.in_window.remove(&number);
            rounds = self.calls.open.len().div_ceil(WINDOW) as u64;
        }
        let next = call
            .until
            .min(self.now + self.options.link_timeout.times(rounds));
        self.calls.repetitions.insert((next, number));
        self.ask(questions);
    }

    /// Asks a host the questions of all calls at once, because its version has become known.
    pub(super) fn repeat_calls_with(&mut self, host: NodeId) {
        for number in Vec::from_iter(self.calls.open.keys().copied()) {
            let mut questions = self.advance_call(number);
            questions.retain(|(asked, _)| *asked == host);
            self.ask(questions);
        }
    }

    /// Ends the survey of a call, and the call itself, if they wait for nobody. Returns the questions that are open otherwise.
    fn advance_call(&mut self, number: u64) -> Vec<(NodeId, Content)> {
        let Some(group) = self.calls.open.get(&number).map(|call| call.group) else {
            return Vec::new();
        };
        let here = self.cluster_here(group);
        let call = self.calls.open.get_mut(&number).expect("it was just found");
        if let Some(survey) = call.open_survey() {
            let mut awaited = survey.awaited(self.now, &self.links, &self.options);
            if awaited.is_empty() && survey.repeat(self.now, &self.links) {
                survey.add(self.node, here);
                awaited = survey.awaited(self.now, &self.links, &self.options);
            }
            if !awaited.is_empty() {
                let question = Content::AskClusters {
                    call: number + survey.round,
                    groups: Vec::from([(group, ClusterId::NONE)]),
                };
                return awaited
                    .into_iter()
                    .map(|host| (host, question.clone()))
                    .collect();
            }
            survey.ended = Some(self.now);
        }
        let Some(result) = call.result() else {
            return call.questions(number);
        };
        self.end_call(number, result);
        Vec::new()
    }

    fn ask(&mut self, questions: Vec<(NodeId, Content)>) {
        for (host, question) in questions {
            let peer = self.links.get(&host).map(|link| link.peer);
            if peer == Some(Peer::Current) || !matches!(question, Content::AskClusters { .. }) {
                self.send(host, question);
            }
        }
    }

    /// Handles an answer if it belongs to the survey of a call.
    pub(super) fn note_survey(
        &mut self,
        host: NodeId,
        question: u64,
        found: &[(GroupId, ClusterId)],
    ) {
        let round = question % ROUNDS;
        let number = question - round;
        let survey = self.calls.open.get_mut(&number).and_then(Call::open_survey);
        let Some(survey) = survey.filter(|survey| survey.round == round) else {
            return;
        };
        survey.add(host, found.first().map(|(_, cluster)| *cluster));
        if survey
            .awaited(self.now, &self.links, &self.options)
            .is_empty()
        {
            let questions = self.advance_call(number);
            self.ask(questions);
        }
    }

    /// Tells a host that has no store to create one, if a call still waits for that.
    pub(super) fn on_confirm(&mut self, host: NodeId, number: u64, ticket: u64) {
        let group = self.procedures.wanted_store(host, number);
        if let Some(group) = group.or_else(|| self.wanted_store(host, number)) {
            let call = number;
            self.send(
                host,
                Content::Confirmed {
                    call,
                    group,
                    ticket,
                },
            );
        }
    }

    /// Returns the group for which a call still needs a new store on a host. Ends the call if that store could not help it.
    fn wanted_store(&mut self, host: NodeId, number: u64) -> Option<GroupId> {
        let call = self.calls.open.get(&number);
        let call = call.filter(|call| call.hosts.get(&host) == Some(&None))?;
        let error = match call.purpose {
            Purpose::Explain(error) => Some(error),
            // The group may have been removed from all hosts, and the store would be left over.
            Purpose::Attach(id) if self.slots.of(id).is_none() => {
                Some(GroupsError::NoReplica(id.group))
            }
            // With a new store, the cluster would be another one than any that the survey has found before.
            Purpose::Create | Purpose::CheckUnused | Purpose::Attach(_) => {
                call.check_survey(ClusterId::NONE).err()
            }
        };
        let Some(error) = error else {
            return Some(call.group);
        };
        self.end_call(number, Err(error));
        None
    }

    pub(super) fn on_prepared(&mut self, host: NodeId, number: u64, store: Result<Store, NoStore>) {
        self.procedures
            .on_prepared(self.now, host, number, store.map(drop));
        let call = self.calls.open.get_mut(&number);
        let Some(call) = call.filter(|call| call.hosts.contains_key(&host)) else {
            return;
        };
        if let Purpose::Explain(error) = call.purpose
            && store != Err(NoStore::NoSpace)
        {
            return self.end_call(number, Err(error));
        }
        let store = match store {
            Ok(store) => store,
            Err(NoStore::Refused) => return self.end_call(number, Err(GroupsError::Refused(host))),
            Err(NoStore::Full) => return self.end_call(number, Err(GroupsError::Full(host))),
            Err(NoStore::NoSpace) => return self.end_call(number, Err(GroupsError::NoSpace(host))),
        };
        if let Purpose::Attach(id) = call.purpose {
            let request = call.request;
            self.calls.remove(number);
            return self.attach(request, id, host, store);
        }
        let was_prepared = call.voters().is_some();
        let known = call.hosts.entry(host).or_default().get_or_insert(store);
        // Replies arrive in any order, and a store stays in its cluster.
        if known.id == store.id && known.cluster == ClusterId::NONE {
            *known = store;
        }
        let is_last_store = !was_prepared && call.voters().is_some();
        if is_last_store {
            self.renew_survey(number);
        }
        let questions = self.advance_call(number);
        if is_last_store {
            self.ask(questions);
        }
    }

    /// Repeats a survey before the configuration is sent, if the stores have taken long.
    fn renew_survey(&mut self, number: u64) {
        let Some(call) = self.calls.open.get(&number) else {
            return;
        };
        let is_outdated = |survey: &&Survey| survey.is_outdated(self.now, &self.options);
        if let Some(outdated) = call.survey.as_ref().filter(is_outdated) {
            let survey = Some(self.new_survey(call.group, outdated.round + 1));
            self.calls
                .open
                .entry(number)
                .and_modify(|call| call.survey = survey);
        }
    }

    fn end_call(&mut self, number: u64, result: Result<(), GroupsError>) {
        if let Some(call) = self.calls.remove(number) {
            self.finish(call.request, result);
        }
    }
}
