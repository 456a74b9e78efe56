//! Requests that need other hosts: the creation of a group, the reservation of a group id, and the first step of an attachment.
//!
//! A creation surveys all linked hosts, prepares a store on each of its own hosts, and then sends these the initial
//! configuration. The id of the cluster follows from the group and these stores, so repetitions agree, from whichever host
//! they come.
//!
//! A *call* is such a request while it is under way. Messages may be lost, so it repeats its open questions until its timeout.
//! `replicas/stores.rs` has the side of the hosts that answer, and `survey.rs` the search for the group id.
//!
//! A store is *blank* while its cluster is `ClusterId::NONE`. A host sends `Confirm` with a *ticket* before it creates a store,
//! to learn whether the `Prepare` is still wanted. `finish` gives the driver the result of its request.
//!
//! *Rivals* are creations of one group id that are under way at once. Each surveys the host of the
//! other, which makes one of them wait: see `withholds_answer`.
//!
//! Invariant: no configuration is sent while a host is known to have a store of another cluster.

use alloc::collections::{BTreeSet, VecDeque};
use alloc::vec::Vec;

use rand_core::Rng;

use crate::collections::{IdMap, VecMap, set_of};
use crate::groups::protocol::link::{Link, PeerVersion};
use crate::groups::protocol::packet::{Content, NoStore, Store};
use crate::groups::{Groups, GroupsError, ReplicaId, draw_id, generator};
use crate::membership::change::MEMBERS_MAX;
use crate::primitives::{ClusterId, GroupId, Identity, Member, NodeId, RequestId, Time};
use crate::replica::StateMachine;

use super::survey::Survey;

/// The number of new calls that are under way at once. Thousands would be repeated faster than they are answered.
/// With fewer, quick hosts would need more than an election timeout to create 10,000 groups.
const WINDOW: usize = 512;

/// The link timeouts after which a call makes room for the next one, because it may wait for a host that is down.
const WINDOW_TIMEOUTS: u64 = 4;

/// The most rounds of questions in a call: a survey has two, and is renewed at most once. The number of a call is a multiple of
/// this, and a question adds its round.
const ROUNDS: u64 = 4;

/// The calls of a host, and the requests that wait to become calls.
#[derive(Debug, Default)]
pub(in crate::groups) struct Calls {
    /// The calls under way, by their random numbers.
    open: IdMap<u64, Call>,
    /// The group and the number of each open creation or reservation.
    creations: BTreeSet<(GroupId, u64)>,
    /// When each call is repeated, in order of time. It may have ended by then.
    repetitions: BTreeSet<Repetition>,
    /// The open calls that are in the window, each with the time at which it leaves.
    in_window: IdMap<u64, Time>,
    /// The requests that wait for the window.
    queued: VecDeque<Queued>,
}

/// The next repetition of the call with this number. Repetitions are ordered by their time first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Repetition {
    due: Time,
    number: u64,
}

/// A request that waits for the window.
#[derive(Debug)]
struct Queued {
    request: RequestId,
    group: GroupId,
    purpose: Purpose,
    hosts: Vec<NodeId>,
}

/// A request of the driver that waits for answers of hosts.
#[derive(Debug)]
struct Call {
    request: RequestId,
    group: GroupId,
    purpose: Purpose,
    /// Only `Create` and `Reserve` have one. The group of any other call exists.
    survey: Option<Survey>,
    /// When the call fails for lack of an answer.
    until: Time,
    /// The hosts whose stores the call needs, with those stores once the hosts have replied.
    hosts: VecMap<NodeId, Option<Store>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Purpose {
    /// Create a group with a voter on each host of the call.
    Create,
    /// Get a store on the host of the call, which this replica then adds to its group.
    Attach(ReplicaId),
    /// Survey the hosts, and then keep the id for this store. The call has no hosts of its own.
    Reserve(Identity),
    /// A change has failed with this error, because the member on the host did not catch up. Its disk may be the cause.
    Explain(GroupsError),
}

impl Purpose {
    const fn makes_group(self) -> bool {
        matches!(self, Self::Create | Self::Reserve(_))
    }
}

/// A message that a host has to answer.
#[derive(Debug)]
struct Question {
    host: NodeId,
    content: Content,
}

/// Returns the id of the cluster that begins with these voters. It depends only on the group and their stores, in this order.
pub(in crate::groups) fn cluster_of(group: GroupId, voters: &[Member]) -> ClusterId {
    // The generator serves as a hash function, which takes in one store after the other.
    let mut id = 0;
    for voter in voters {
        id = draw_id(&mut generator([id, voter.store.0], group.0));
    }
    ClusterId(id)
}

impl Calls {
    /// Returns the time of the earliest repetition.
    pub(in crate::groups) fn next_deadline(&self) -> Time {
        self.repetitions
            .first()
            .map_or(Time::NEVER, |next| next.due)
    }

    /// Returns whether a queued request can begin.
    pub(in crate::groups) fn can_begin(&self) -> bool {
        !self.queued.is_empty() && self.in_window.len() < WINDOW
    }

    /// Removes a call and returns it. Its repetition stays, and finds no call.
    fn remove(&mut self, number: u64) -> Option<Call> {
        self.in_window.remove(&number);
        let call = self.open.remove(&number)?;
        self.creations.remove(&(call.group, number));
        Some(call)
    }

    /// Returns the open creations of a group, each with its number.
    fn creations_of(&self, group: GroupId) -> impl Iterator<Item = (u64, &Call)> {
        let creations = self.creations.range((group, 0)..=(group, u64::MAX));
        creations.map(|(_, number)| (*number, &self.open[number]))
    }
}

impl Call {
    /// Returns the voters, once all hosts have replied.
    fn voters(&self) -> Option<Vec<Member>> {
        let mut voters = Vec::new();
        for (&node, store) in &self.hosts {
            let store = store.as_ref()?.id;
            voters.push(Member { node, store });
        }
        Some(voters)
    }

    /// Returns the open questions to the hosts of the call, whose number is `call`. Each host first has to name its store. Once
    /// all have, the blank stores get the configuration.
    fn questions(&self, call: u64) -> Vec<Question> {
        let group = self.group;
        let voters = self.voters();
        let mut questions = Vec::new();
        for (&host, store) in &self.hosts {
            let Some(store) = store else {
                let content = Content::Prepare { call, group };
                questions.push(Question { host, content });
                continue;
            };
            if store.cluster == ClusterId::NONE
                && let Some(voters) = voters.clone()
            {
                let content = Content::Bootstrap {
                    call,
                    group,
                    voters,
                };
                questions.push(Question { host, content });
            }
        }
        questions
    }

    /// Checks that the survey has found the group in no other cluster than this one. With `ClusterId::NONE`, it must have found
    /// none at all.
    fn check_survey(&self, cluster: ClusterId) -> Result<(), GroupsError> {
        match &self.survey {
            Some(survey) => survey.check(cluster),
            None => Ok(()),
        }
    }

    /// Returns the result of a call whose survey is over, or `None` while it waits for its hosts.
    fn result(&self) -> Option<Result<(), GroupsError>> {
        if let Purpose::Reserve(_) = self.purpose {
            return Some(self.check_survey(ClusterId::NONE));
        }

        // A store or a surveyed host that has this same cluster shows an earlier attempt, which this call continues.
        let cluster = cluster_of(self.group, &self.voters()?);
        let mut has_blank_store = false;
        for (&host, store) in &self.hosts {
            let found = store.as_ref()?.cluster;
            if found == ClusterId::NONE {
                has_blank_store = true;
            } else if found != cluster {
                return Some(Err(GroupsError::OtherCluster { host, found }));
            }
        }
        if let Err(error) = self.check_survey(cluster) {
            return Some(Err(error));
        }

        // The group exists once every store has the configuration.
        if has_blank_store { None } else { Some(Ok(())) }
    }

    /// Returns the survey of the call, unless it has none or that has ended.
    fn open_survey(&mut self) -> Option<&mut Survey> {
        self.survey.as_mut().filter(|survey| survey.ended.is_none())
    }

    /// Records the store that a host has named. Its first store counts for the whole call.
    fn note_store(&mut self, host: NodeId, store: Store) {
        let known = self.hosts.get_or_default(host).get_or_insert(store);
        // Replies arrive in any order, and a store stays in its cluster. So only a blank one is updated.
        if known.id == store.id && known.cluster == ClusterId::NONE {
            *known = store;
        }
    }

    /// Returns the error of a call whose time is over while these questions are open.
    fn timeout_error(&self, questions: &[Question]) -> GroupsError {
        // No better explanation was found.
        if let Purpose::Explain(error) = self.purpose {
            return error;
        }
        let Some(Question { host, content }) = questions.first() else {
            unreachable!("a call without a result waits for a host");
        };
        if matches!(content, Content::AskClusters { .. }) {
            GroupsError::NotSurveyed(*host)
        } else {
            GroupsError::NoAnswer(*host)
        }
    }
}

impl<S: StateMachine> Groups<S> {
    /// Queues the creation of a group on these hosts, unless their list is invalid.
    pub(in crate::groups) fn on_create(
        &mut self,
        request: RequestId,
        group: GroupId,
        hosts: &[NodeId],
    ) {
        let found = hosts.len();
        let different = set_of(hosts.iter().copied()).len();
        if found != different || !(1..=MEMBERS_MAX).contains(&found) {
            return self.finish(request, Err(GroupsError::Hosts { found, different }));
        }
        self.queue_call(request, group, Purpose::Create, hosts);
    }

    /// Queues the reservation of a group id for a store that the driver makes itself.
    pub(in crate::groups) fn on_reserve(&mut self, request: RequestId, identity: Identity) {
        self.queue_call(request, identity.group, Purpose::Reserve(identity), &[]);
    }

    /// Queues the first step of an attachment, which gets a store on the new host.
    pub(in crate::groups) fn on_attach(&mut self, request: RequestId, id: ReplicaId, host: NodeId) {
        match self.slots.of_replica(id) {
            Some(_) => self.queue_call(request, id.group, Purpose::Attach(id), &[host]),
            None => self.finish(request, Err(GroupsError::NoReplica(id.group))),
        }
    }

    /// Ends a request with its error, or with [`GroupsError::NoSpace`] if the host that did not catch up has a full disk.
    ///
    /// A `Prepare` to that host finds this out. The request waits at most one link timeout for the answer.
    pub(in crate::groups) fn explain(
        &mut self,
        request: RequestId,
        group: GroupId,
        host: NodeId,
        error: GroupsError,
    ) {
        // A host whose link is down cannot answer.
        if !self.links.get(&host).is_some_and(Link::is_up) {
            return self.finish(request, Err(error));
        }
        self.open_call(Call {
            request,
            group,
            purpose: Purpose::Explain(error),
            survey: None,
            until: self.now + self.options.link_timeout,
            hosts: VecMap::from_iter([(host, None)]),
        });
    }

    /// Queues a request, and begins the next call if the window has room. The request fails at once if it names a host without a
    /// link, or if too many are pending.
    fn queue_call(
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
        let pending = self.calls.open.len() + self.calls.queued.len();
        if pending >= self.options.replicas_max as usize {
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
        let Some(queued) = self.calls.queued.pop_front() else {
            return;
        };

        // A creation on the same hosts makes the same group, but any other one would make a twin.
        let hosts = set_of(queued.hosts.iter().copied());
        let is_rival = |(_, open): (u64, &Call)| {
            open.purpose != queued.purpose || !open.hosts.keys().eq(&hosts)
        };
        let makes_group = queued.purpose.makes_group();
        if makes_group && self.calls.creations_of(queued.group).any(is_rival) {
            return self.finish(queued.request, Err(GroupsError::InCreation(queued.group)));
        }

        let survey = makes_group.then(|| self.new_survey(queued.group, 0));
        self.open_call(Call {
            request: queued.request,
            group: queued.group,
            purpose: queued.purpose,
            survey,
            until: self.now + self.options.call_timeout,
            hosts: queued.hosts.iter().map(|host| (*host, None)).collect(),
        });
    }

    /// Begins a call, and sends its first questions.
    fn open_call(&mut self, call: Call) {
        let number = self.insert_call(call);
        self.repeat_call(number);
    }

    /// Gives a call a part of the window and a random number, which it returns.
    fn insert_call(&mut self, call: Call) -> u64 {
        // The number is rounded down, so that the questions of a survey can add their round to it.
        let number = self.random.next_u64() / ROUNDS * ROUNDS;
        if call.purpose.makes_group() {
            self.calls.creations.insert((call.group, number));
        }
        self.calls.open.insert(number, call);
        let leaves_window = self.now + self.options.link_timeout.times(WINDOW_TIMEOUTS);
        self.calls.in_window.insert(number, leaves_window);
        number
    }

    /// Returns whether the survey of another host gets no answer yet, because this host is creating
    /// the group. That host asks again, and finds the group once it exists.
    ///
    /// While both hosts still survey, the lower id goes first. The other one answers, and begins its
    /// own survey again: the answers so far say nothing about the group that its rival will create.
    pub(super) fn withholds_answer(&mut self, asker: NodeId, group: GroupId) -> bool {
        if !self.options.requires_all_answers || self.cluster_here(group).is_some() {
            return false;
        }
        let mut yielding = Vec::new();
        for (number, call) in self.calls.creations_of(group) {
            let survey = call.survey.as_ref();
            let has_surveyed = survey.is_some_and(|survey| survey.ended.is_some());
            if has_surveyed || self.node < asker {
                return true;
            }
            if survey.is_some_and(|survey| survey.has_asked) {
                yielding.push(number);
            }
        }

        for number in yielding {
            // Under a new number, late answers to the old survey do not count.
            if let Some(mut call) = self.calls.remove(number) {
                call.survey = Some(self.new_survey(group, 0));
                // Questions sent at once would restart the surveys of all higher rivals, and so
                // multiply from host to host.
                let due = call.until.min(self.now + self.options.link_timeout);
                let number = self.insert_call(call);
                self.calls.repetitions.insert(Repetition { due, number });
            }
        }
        false
    }

    /// Begins a survey with the answer of this host.
    fn new_survey(&self, group: GroupId, round: u64) -> Survey {
        let mut survey = Survey::new(self.now, round);
        survey.add(self.node, self.cluster_here(group));
        survey
    }

    /// Begins the calls that have room in the window and repeats those that are due, at most `calls_max` in all. It is called
    /// at each drain.
    pub(in crate::groups) fn repeat_calls(&mut self, calls_max: usize) {
        for _ in 0..calls_max {
            if self.calls.can_begin() {
                self.begin_next_call();
            } else if self.calls.next_deadline() > self.now {
                return;
            } else if let Some(repetition) = self.calls.repetitions.pop_first() {
                self.repeat_call(repetition.number);
            }
        }
    }

    /// Sends the open questions of a call, and schedules its next repetition. Ends the call instead if it has a result, or if its
    /// time is over.
    fn repeat_call(&mut self, number: u64) {
        let questions = self.advance_call(number);
        // The call may have ended, just now or before.
        let Some(call) = self.calls.open.get(&number) else {
            return;
        };
        if self.now >= call.until {
            let error = call.timeout_error(&questions);
            return self.end_call(number, Err(error));
        }

        let leaves_window = self.calls.in_window.get(&number);
        let stays_in_window = leaves_window.is_some_and(|leaves| self.now < *leaves);
        let timeouts = if stays_in_window {
            1
        } else {
            self.calls.in_window.remove(&number);
            // All calls outside of the window together are repeated as often as those in it.
            self.calls.open.len().div_ceil(WINDOW) as u64
        };
        // The last repetition comes at the timeout of the call, and ends it.
        let due = call
            .until
            .min(self.now + self.options.link_timeout.times(timeouts));
        self.calls.repetitions.insert(Repetition { due, number });

        self.ask(questions);
    }

    /// Asks a host the questions of all calls at once, because its version has become known.
    pub(in crate::groups) fn repeat_calls_with(&mut self, host: NodeId) {
        for number in Vec::from_iter(self.calls.open.keys().copied()) {
            let mut questions = self.advance_call(number);
            questions.retain(|question| question.host == host);
            self.ask(questions);
        }
    }

    /// Takes a call as far as its answers allow: through its survey, and to its end if it has a result. Returns its open
    /// questions without sending them. A call that has ended has none.
    fn advance_call(&mut self, number: u64) -> Vec<Question> {
        // No host is asked for a store while the survey goes on.
        let survey_questions = self.advance_survey(number);
        if !survey_questions.is_empty() {
            return survey_questions;
        }

        let Some(call) = self.calls.open.get(&number) else {
            return Vec::new();
        };
        let Some(result) = call.result() else {
            return call.questions(number);
        };
        self.end_call(number, result);
        Vec::new()
    }

    /// Begins the second round of a call's survey, or ends the survey, if it waits for no host. Returns the questions for the
    /// hosts that it waits for, so the result is empty unless the survey goes on. A second round follows if the first found
    /// nothing, because the group may have moved between two answers.
    fn advance_survey(&mut self, number: u64) -> Vec<Question> {
        let Some(group) = self.calls.open.get(&number).map(|call| call.group) else {
            return Vec::new();
        };
        let cluster_here = self.cluster_here(group);
        let Some(survey) = self.calls.open.get_mut(&number).and_then(Call::open_survey) else {
            return Vec::new();
        };

        let mut awaited = survey.awaited(self.now, &self.links, &self.options);
        if awaited.is_empty() && survey.needs_second_round() {
            survey.begin_second_round(self.now, &self.links);
            survey.add(self.node, cluster_here);
            awaited = survey.awaited(self.now, &self.links, &self.options);
        }
        if awaited.is_empty() {
            survey.ended = Some(self.now);
        }

        survey.has_asked = true;
        let mut questions = Vec::with_capacity(awaited.len());
        for host in awaited {
            // A host answers with any cluster that differs from the named one, so `NONE` finds every replica that has one.
            let content = Content::AskClusters {
                call: number + survey.round,
                groups: Vec::from([(group, ClusterId::NONE)]),
            };
            questions.push(Question { host, content });
        }
        questions
    }

    /// Sends these questions. Those of a survey go only to hosts whose version is known to be current.
    fn ask(&mut self, questions: Vec<Question>) {
        for Question { host, content } in questions {
            let is_for_survey = matches!(content, Content::AskClusters { .. });
            let version = self.links.get(&host).map(|link| link.peer_version);
            if !is_for_survey || version == Some(PeerVersion::Current) {
                self.send(host, content);
            }
        }
    }

    /// Records an answer if it belongs to the present round of a call's survey. The last answer of a round advances the call.
    ///
    /// `question` is the number of the call plus the round. `found` has the group with its cluster if the host has it.
    pub(in crate::groups) fn note_survey(
        &mut self,
        host: NodeId,
        question: u64,
        found: &[(GroupId, ClusterId)],
    ) {
        let round = question % ROUNDS;
        let number = question - round;
        let Some(survey) = self.calls.open.get_mut(&number).and_then(Call::open_survey) else {
            return;
        };
        if survey.round != round {
            return;
        }

        let cluster = found.first().map(|(_, cluster)| *cluster);
        survey.add(host, cluster);

        let awaited = survey.awaited(self.now, &self.links, &self.options);
        if awaited.is_empty() {
            let questions = self.advance_call(number);
            self.ask(questions);
        }
    }

    /// Handles the question of a host whether it should create a store. The host gets its ticket back if a procedure or a call
    /// with the number `call` still waits for that store. Otherwise it gets no reply, and creates none.
    pub(in crate::groups) fn on_confirm(&mut self, host: NodeId, call: u64, ticket: u64) {
        let wanted_by_procedure = self.procedures.wanted_store(host, call);
        let wanted = wanted_by_procedure.or_else(|| self.approve_store(host, call));
        if let Some(group) = wanted {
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
    fn approve_store(&mut self, host: NodeId, number: u64) -> Option<GroupId> {
        let call = self.calls.open.get(&number)?;
        // The host has to belong to the call, and must not have named a store already.
        if call.hosts.get(&host)?.is_some() {
            return None;
        }

        let approval = match call.purpose {
            // The call only asks about an existing store.
            Purpose::Explain(error) => Err(error),
            // The group may have been removed from all hosts, and the store would be left over.
            Purpose::Attach(id) if self.slots.of_replica(id).is_none() => {
                Err(GroupsError::NoReplica(id.group))
            }
            // With a new store, the cluster would be another one than any that the survey has found before.
            Purpose::Create | Purpose::Reserve(_) | Purpose::Attach(_) => {
                call.check_survey(ClusterId::NONE)
            }
        };
        if approval.is_err() {
            self.end_call(number, approval);
            return None;
        }
        Some(call.group)
    }

    /// Handles the reply of a host to `Prepare` or `Bootstrap`: its store, or the reason why it offers none. `NoStore::Full`
    /// means `replicas_max`, and `NoSpace` a full disk.
    pub(in crate::groups) fn on_prepared(
        &mut self,
        host: NodeId,
        number: u64,
        store: Result<Store, NoStore>,
    ) {
        // Procedures prepare stores with the same messages, and know their own replies by the number.
        self.procedures
            .on_prepared(self.now, host, number, store.map(drop));
        let call = self.calls.open.get(&number);
        let Some(call) = call.filter(|call| call.hosts.contains_key(&host)) else {
            return;
        };

        match (call.purpose, store) {
            (_, Err(NoStore::NoSpace)) => self.end_call(number, Err(GroupsError::NoSpace(host))),
            // The disk was not the cause, so the original error stands.
            (Purpose::Explain(error), _) => self.end_call(number, Err(error)),
            (_, Err(NoStore::Refused)) => self.end_call(number, Err(GroupsError::Refused(host))),
            (_, Err(NoStore::Closed)) => self.end_call(number, Err(GroupsError::Closed(host))),
            (_, Err(NoStore::Full)) => self.end_call(number, Err(GroupsError::Full(host))),
            // The call is over, and its request goes on as a change of membership.
            (Purpose::Attach(id), Ok(store)) => {
                let request = call.request;
                self.calls.remove(number);
                self.attach(request, id, host, store);
            }
            (Purpose::Create | Purpose::Reserve(_), Ok(store)) => {
                self.continue_creation(number, host, store)
            }
        }
    }

    /// Records the store of a host in a creation, and advances that call.
    fn continue_creation(&mut self, number: u64, host: NodeId, store: Store) {
        let Some(call) = self.calls.open.get_mut(&number) else {
            return;
        };
        let had_all_stores = call.voters().is_some();
        call.note_store(host, store);
        let is_last_store = !had_all_stores && call.voters().is_some();

        if is_last_store {
            self.renew_survey(number);
        }
        // Any reply can end the call, but only the last store brings new questions. The open ones wait for their repetition.
        let questions = self.advance_call(number);
        if is_last_store {
            self.ask(questions);
        }
    }

    /// Begins a new survey before the configuration is sent, if the stores have taken so long that the old one is outdated.
    ///
    /// It also does so if the old one has left out a host of the call. A blank store there proves nothing, because the group may
    /// have moved from there to a host that had answered already.
    fn renew_survey(&mut self, number: u64) {
        let Some(call) = self.calls.open.get(&number) else {
            return;
        };
        let Some(survey) = &call.survey else {
            return;
        };
        let may_be_missed = |host: &NodeId| survey.may_have_missed(*host);
        let has_gap = call.hosts.keys().any(may_be_missed);
        if !has_gap && !survey.is_outdated(self.now, &self.options) {
            return;
        }

        // The rounds go on counting, so that late answers to the old survey do not count for the new one.
        let renewed = self.new_survey(call.group, survey.round + 1);
        if let Some(call) = self.calls.open.get_mut(&number) {
            call.survey = Some(renewed);
        }
    }

    /// Removes a call, and ends its request with this result.
    fn end_call(&mut self, number: u64, result: Result<(), GroupsError>) {
        let Some(call) = self.calls.remove(number) else {
            return;
        };
        if let (Purpose::Reserve(identity), Ok(())) = (call.purpose, result) {
            self.twins.reserved.insert(call.group, identity);
        }
        self.finish(call.request, result);
    }
}
