//! Client requests: executed at most once, never wrongly refused, and linearizable.
//!
//! An operation takes effect at its index in the log, and a read at the index that it was answered from. This
//! reduces linearizability to a comparison of two indexes, and of the replies with those of a reference machine
//! that executes the committed log once and never crashes.
//!
//! Invariant: the reference machine never passes an index at which an open read can still be answered, so every
//! reply is compared with the state at exactly its index.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use raft_core::replica::{Applied, Outbox, RequestError, StateMachine};
use raft_core::{Bytes, Configuration, EntryId, Index, NodeId, Span, Term, Time};

use super::invariant::Invariant;
use super::remote::REMOTE;
use super::sessions::Deed;
use crate::excerpts::contrasted;
use crate::panics::naming;
use crate::workload::coverage::{self, Coverage};
use crate::workload::events::events_text;
use crate::workload::machine::{Machine, OpId, Witnessed, query_name};
use crate::workload::{Hooks, Reference};

/// A broken invariant with its description, before the node is known.
pub(super) type Broken = (Invariant, String);
pub(super) type Checked<T = ()> = Result<T, Broken>;

/// The outcome of a client's request.
pub(crate) type Answer<S> = Result<Witnessed<<S as StateMachine>::Reply>, RequestError>;

#[derive(Debug)]
enum Call<C, Q> {
    /// The command is taken when the reference machine executes it.
    Write(Option<C>),
    Read(Q),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Ending {
    /// Not answered yet.
    Open,
    /// Answered.
    Done,
    /// Refused, and certainly without effect.
    Refused,
    /// Outcome unknown, because the node stopped or could not tell.
    Unknown,
}

struct Request<S: StateMachine> {
    node: NodeId,
    asked: Time,
    call: Call<S::Command, S::Query>,
    /// The entry of a write, once it is committed.
    committed: Option<Index>,
    /// The earlier request of the session that this one repeats, and whose index is `committed`.
    repeats: Option<OpId>,
    /// The last index that had taken effect when the request was made.
    floor: Index,
    /// For a lease read: the last index that was committed when the request was made, even if no node knew it yet.
    lease: Option<Index>,
    ending: Ending,
}

/// The part of a committed entry that concerns clients.
struct Fact<R> {
    term: Term,
    deed: Deed,
    /// The reply of the first state machine that executed the entry.
    reply: Option<R>,
    /// The other effects on the machine, until they are compared with those on the model.
    effects: Option<Effects>,
}

/// The effects of an entry on a state machine, besides its reply.
pub(super) struct Effects {
    /// The keys and values of its events, if it has an outbox.
    pub(super) events: Option<Vec<(Bytes, Bytes)>>,
    pub(super) deadline: Option<Span>,
    /// The last time that the machine was told. All deadlines up to it ask for a call at once.
    pub(super) clock: Span,
}

/// Answered reads of one index, with their replies.
type Answers<R> = Vec<(OpId, Witnessed<R>)>;

/// All client requests that can still matter.
pub(crate) struct Requests<S: Machine> {
    requests: BTreeMap<OpId, Request<S>>,
    /// The requests to nodes without an outcome. Most others are refused ones, which stay for long.
    open: BTreeSet<OpId>,
    /// Committed entries above `base`.
    facts: VecDeque<Fact<S::Reply>>,
    base: Index,
    /// The last index that has taken effect: a new operation must take effect after it.
    floor: Index,
    /// The last committed operation that is not a repetition.
    effective: Index,
    reference: Reference<S>,
    hooks: Hooks<S>,
    /// The committed configurations that it has not reached yet.
    pub(super) configurations: VecDeque<Arc<Configuration>>,
    /// Whether it has executed every command so far.
    is_model_whole: bool,
    /// The last entry that the reference machine executed.
    executed: Index,
    /// The last of these entries that changed the state. Reads are answered from its index.
    commanded: Index,
    /// Open reads, by the index below which they cannot be answered.
    open_reads: BTreeSet<(Index, OpId)>,
    /// Replies to compare when the reference machine reaches their index.
    answers: BTreeMap<Index, Answers<S::Reply>>,
    /// Refused requests and those with an unknown outcome, oldest first.
    watched: VecDeque<OpId>,
    pub(super) coverage: Coverage,
    pub(crate) acknowledged: u64,
    /// The number of acknowledged requests that changed the state.
    pub(crate) written: u64,
    /// The number of linearizable reads that were answered.
    pub(crate) read: u64,
}

/// The most refused or unknown requests that are watched. The oldest ones are dropped.
const WATCHED_MAX: usize = 1 << 16;

impl<S: Machine> Requests<S> {
    pub(super) fn new(hooks: Hooks<S>) -> Self {
        Self {
            requests: BTreeMap::new(),
            open: BTreeSet::new(),
            facts: VecDeque::new(),
            base: Index(0),
            floor: Index(0),
            effective: Index(0),
            reference: hooks.reference(),
            hooks,
            configurations: VecDeque::new(),
            is_model_whole: true,
            executed: Index(0),
            commanded: Index(0),
            open_reads: BTreeSet::new(),
            answers: BTreeMap::new(),
            watched: VecDeque::new(),
            coverage: Coverage::default(),
            acknowledged: 0,
            written: 0,
            read: 0,
        }
    }

    /// Tells the model the first voters.
    pub(super) fn founded(&mut self, configuration: &Configuration) {
        self.reference.members_changed(EntryId::ZERO, configuration);
    }

    pub(super) fn proposed(&mut self, op: OpId, node: NodeId, asked: Time, command: S::Command) {
        self.asked(op, node, asked, Call::Write(Some(command)));
    }

    pub(super) fn queried(&mut self, op: OpId, node: NodeId, asked: Time, query: S::Query) {
        self.open_reads.insert((self.floor, op));
        self.asked(op, node, asked, Call::Read(query));
    }

    fn asked(&mut self, op: OpId, node: NodeId, asked: Time, call: Call<S::Command, S::Query>) {
        let request = Request {
            node,
            asked,
            call,
            committed: None,
            repeats: None,
            floor: self.floor,
            lease: None,
            ending: Ending::Open,
        };
        self.requests.insert(op, request);
        if node != REMOTE {
            self.open.insert(op);
        }
    }

    /// Marks a new read that a leader may answer from its lease.
    pub(super) fn rests_on_a_lease(&mut self, op: OpId) {
        if let Some(request) = self.requests.get_mut(&op) {
            request.lease = Some(self.effective);
        }
    }

    /// Records the effect of the next committed entry.
    pub(super) fn committed(&mut self, term: Term, deed: Deed) -> Checked {
        let reply = None;
        self.facts.push_back(Fact {
            term,
            deed,
            reply,
            effects: None,
        });
        let op = match deed {
            Deed::Executes(op) => op,
            Deed::Repeats { op, first, at } => return self.repeated(op, first, at),
            Deed::Nothing | Deed::Tells(_) | Deed::Agrees(_) | Deed::Configures => return Ok(()),
        };
        let index = self.last_index();
        self.effective = index;
        let Some(request) = self.requests.get_mut(&op) else {
            return Ok(());
        };
        if let Some(before) = request.committed {
            let text = format!("request {op} is committed twice: as entries {before} and {index}");
            return Err((Invariant::AtMostOnce, text));
        }
        if let Call::Write(_) = request.call {
            request.committed = Some(index);
        }
        if request.ending == Ending::Refused {
            let text = format!("request {op} was refused, but is committed as entry {index}");
            return Err((Invariant::RefusedHasNoEffect, text));
        }
        Ok(())
    }

    /// Records a committed repetition of an earlier request in its session. Both have the same reply.
    fn repeated(&mut self, op: OpId, first: OpId, at: Index) -> Checked {
        let Some(request) = self.requests.get_mut(&op) else {
            return Ok(());
        };
        // All attempts of a remote client are one request.
        if request.node == REMOTE && op == first {
            return Ok(());
        }
        if let Call::Write(_) = request.call {
            request.committed = Some(at);
            request.repeats = Some(first);
        }
        if request.ending == Ending::Refused {
            let text = format!("request {op} was refused, but is committed");
            return Err((Invariant::RefusedHasNoEffect, text));
        }
        Ok(())
    }

    pub(super) fn last_index(&self) -> Index {
        Index(self.base.0 + self.facts.len() as u64)
    }

    fn fact_mut(&mut self, index: Index) -> Option<&mut Fact<S::Reply>> {
        let place = usize::try_from(index.0.checked_sub(self.base.0 + 1)?).ok()?;
        self.facts.get_mut(place)
    }

    /// Checks an operation that a node executed.
    pub(super) fn executed(&mut self, index: Index, op: OpId, reply: &S::Reply) -> Checked {
        if index <= self.base {
            return Ok(());
        }
        let Some(fact) = self.fact_mut(index) else {
            let text = format!("request {op} is executed at entry {index}, which is not committed");
            return Err((Invariant::StateMachineSafety, text));
        };
        if fact.deed != Deed::Executes(op) {
            let text = format!("request {op} is executed at entry {index}");
            let text = match fact.deed {
                Deed::Repeats { first, .. } => {
                    let text = format!("{text}, although it repeats request {first}");
                    return Err((Invariant::AtMostOnce, text));
                }
                Deed::Executes(other) => format!("{text}, where request {other} is committed"),
                Deed::Nothing | Deed::Tells(_) | Deed::Agrees(_) | Deed::Configures => {
                    text + ", where no request is committed"
                }
            };
            return Err((Invariant::StateMachineSafety, text));
        }
        match &fact.reply {
            None => fact.reply = Some(reply.clone()),
            Some(known) if known == reply => {}
            Some(known) => {
                let text = format!(
                    "the state machines diverge at entry {index}: one node replies \
                     {reply:?} to the command, and another one {known:?}"
                );
                return Err((Invariant::EqualLogsEqualStates, text));
            }
        }
        Ok(())
    }

    /// Checks a reply to a client.
    pub(super) fn answered(&mut self, op: OpId, result: &Answer<S>) -> Checked {
        let Some(request) = self.requests.get(&op) else {
            return Ok(());
        };
        if request.ending != Ending::Open {
            let text = format!("request {op} has a second outcome: {result:?}");
            return Err((Invariant::AtMostOnce, text));
        }
        let is_read = matches!(request.call, Call::Read(_));
        match result {
            Ok(witnessed) if is_read => self.read_answered(op, witnessed),
            Ok(witnessed) => self.write_answered(op, witnessed.at, Some(&witnessed.reply)),
            Err(RequestError::ReplyLost(id)) => self.write_answered(op, id.index, None),
            Err(
                RequestError::Rejected(_)
                | RequestError::Superseded(_)
                | RequestError::SessionExpired
                | RequestError::SequencePassed { .. }
                | RequestError::Unreadable
                | RequestError::Panicked
                | RequestError::VersionNotAgreed { .. }
                | RequestError::WindowFull { .. },
            ) => self.refused(op),
            Err(RequestError::Unknown) => {
                self.lose(op);
                Ok(())
            }
        }
    }

    /// Gives an open request its outcome.
    fn end(&mut self, op: OpId, ending: Ending) -> &Request<S> {
        let request = self.requests.get_mut(&op).expect("the request is open");
        request.ending = ending;
        self.open.remove(&op);
        self.open_reads.remove(&(request.floor, op));
        request
    }

    /// Ends an open request whose outcome stays unknown.
    fn lose(&mut self, op: OpId) {
        self.end(op, Ending::Unknown);
        self.forget_if_settled(op);
        self.watch(op);
    }

    fn write_answered(&mut self, op: OpId, at: Index, reply: Option<&S::Reply>) -> Checked {
        let request = self.end(op, Ending::Done);
        let (Call::Write(_), repeats, floor) = (&request.call, request.repeats, request.floor)
        else {
            return Ok(());
        };
        if request.committed != Some(at) {
            let text = format!("request {op} is acknowledged as entry {at}");
            let text = match request.committed {
                Some(other) => format!("{text}, but committed as entry {other}"),
                None => text + ", but not committed",
            };
            return Err((Invariant::AcknowledgedStays, text));
        }
        // A repeated request may have taken effect before it was sent again.
        if at <= floor && repeats.is_none() {
            let text = format!(
                "request {op} takes effect at entry {at}, but entry {floor} was acknowledged before \
                 the request was made"
            );
            return Err((Invariant::Linearizability, text));
        }
        if let Some(reply) = reply {
            self.executed(at, repeats.unwrap_or(op), reply)?;
        }
        self.acknowledged += 1;
        self.written += u64::from(repeats.is_none());
        self.floor = self.floor.max(at);
        match repeats {
            // The fact at its index does not refer to it.
            Some(_) => drop(self.requests.remove(&op)),
            None => self.forget_if_settled(op),
        }
        Ok(())
    }

    fn read_answered(&mut self, op: OpId, witnessed: &Witnessed<S::Reply>) -> Checked {
        self.read += 1;
        let &Request { floor, lease, .. } = self.end(op, Ending::Done);
        let at = witnessed.at;
        // This comes before the check of acknowledged requests: a lease read must also see entries that were
        // committed but not yet acknowledged.
        if let Some(effective) = lease
            && at < effective
        {
            let text = format!(
                "lease read {op} is answered from entry {at}, but entry {effective} was \
                 committed before the request was made"
            );
            return Err((Invariant::LeaseReads, text));
        }
        if at < floor {
            let text = format!(
                "read {op} is answered from entry {at}, but entry {floor} was acknowledged \
                 before the request was made"
            );
            return Err((Invariant::Linearizability, text));
        }
        let answers = self.answers.entry(at).or_default();
        answers.push((op, witnessed.clone()));
        self.acknowledged += 1;
        self.floor = self.floor.max(at);
        Ok(())
    }

    fn refused(&mut self, op: OpId) -> Checked {
        let request = self.end(op, Ending::Refused);
        if let Some(index) = request.committed {
            let text = format!("request {op} is refused, but committed as entry {index}");
            return Err((Invariant::RefusedHasNoEffect, text));
        }
        match request.call {
            Call::Write(_) => self.watch(op),
            Call::Read(_) => drop(self.requests.remove(&op)),
        }
        Ok(())
    }

    /// Keeps a request that may still appear in the log. The number of such requests is limited.
    fn watch(&mut self, op: OpId) {
        self.watched.push_back(op);
        if self.watched.len() > WATCHED_MAX
            && let Some(oldest) = self.watched.pop_front()
        {
            self.requests.remove(&oldest);
        }
    }

    /// Forgets a request that can have no further events.
    fn forget_if_settled(&mut self, op: OpId) {
        let settled = self.requests.get(&op).is_some_and(|request| {
            request.ending != Ending::Open
                && match request.call {
                    Call::Write(_) => request.committed.is_some_and(|at| at <= self.base),
                    Call::Read(_) => request.ending == Ending::Unknown,
                }
        });
        if settled {
            self.requests.remove(&op);
        }
    }

    /// Marks the open requests of a stopped node as unknown.
    pub(super) fn node_died(&mut self, node: NodeId) {
        let lost = self.open().filter(|(_, at, _)| *at == node);
        for op in lost.map(|(op, ..)| op).collect::<Vec<_>>() {
            self.lose(op);
        }
    }

    /// Executes committed entries on the reference machine, up to the first index that an open read may need, and
    /// compares replies.
    pub(super) fn advance(&mut self) -> Checked {
        let committed = self.last_index();
        let first = self.open_reads.first();
        let limit = first.map_or(committed, |(floor, _)| committed.min(*floor));
        loop {
            self.compare_answers()?;
            if self.executed >= limit {
                return Ok(());
            }
            self.execute_next()?;
        }
    }

    fn compare_answers(&mut self) -> Checked {
        while let Some(entry) = self.answers.first_entry()
            && *entry.key() <= self.executed
        {
            for (op, answer) in entry.remove() {
                if let Some(Call::Read(query)) =
                    self.requests.remove(&op).map(|request| request.call)
                {
                    self.compare(op, &query, &answer)?;
                }
            }
        }
        Ok(())
    }

    /// Compares the answer to a read with that of the reference machine, if both are as of the same entry.
    pub(super) fn compare(
        &self,
        op: OpId,
        query: &S::Query,
        answer: &Witnessed<S::Reply>,
    ) -> Checked {
        let Witnessed { at, clock, reply } = answer;
        let expected = naming(
            || format!("{} to the model", query_name(query, *clock)),
            || self.reference.query_at(query, *clock),
        );
        if *at == self.commanded && expected != *reply {
            let text = format!(
                "read {op} ({query:?}) is answered from entry {at} with {reply:?}; after \
                 that entry the model answers {expected:?}"
            );
            return Err((Invariant::Linearizability, text));
        }
        Ok(())
    }

    fn execute_next(&mut self) -> Checked {
        let index = self.executed.next();
        self.executed = index;
        let Some(&mut Fact { term, deed, .. }) = self.fact_mut(index) else {
            return Ok(());
        };
        let id = EntryId { term, index };
        // Events of a constructor belong to no entry.
        self.reference.outbox().map(Outbox::take);
        match deed {
            Deed::Executes(op) => self.execute(id, op)?,
            Deed::Agrees(version) => {
                self.reference.version_agreed(id, version);
                self.commanded = index;
            }
            Deed::Configures => {
                let configuration = self.configurations.pop_front();
                let configuration = configuration.expect("each such entry has queued one");
                self.reference.members_changed(id, &configuration);
                self.commanded = index;
            }
            Deed::Tells(clock) => {
                self.reference.elapsed(id, clock);
                self.commanded = index;
            }
            Deed::Nothing | Deed::Repeats { .. } => return Ok(()),
        }
        // The model lacks the commands of clients that are not checked.
        self.is_model_whole &= self.commanded == index;
        self.compare_effects(index)
    }

    /// Records the effects of the last committed entry on the machine.
    pub(super) fn expect(&mut self, index: Index, effects: Option<Effects>) {
        if let Some(fact) = self.fact_mut(index) {
            fact.effects = effects;
        }
    }

    fn compare_effects(&mut self, index: Index) -> Checked {
        let events = self.reference.outbox().map(Outbox::take);
        let deadline = self.reference.next_deadline();
        self.coverage
            .note(coverage::Fact::ModelHasOutbox, events.is_some());
        self.coverage
            .note(coverage::Fact::ModelHasDeadline, deadline.is_some());
        let Some(found) = self
            .fact_mut(index)
            .and_then(|fact| fact.effects.take())
            .filter(|_| self.is_model_whole)
        else {
            return Ok(());
        };
        let text = match (found.events.zip(events), deadline) {
            (Some((found, expected)), _) if found != expected => {
                let [found, expected] =
                    contrasted([found, expected].map(|events| events_text(&self.hooks, &events)));
                format!("the machine emits the events {found}, and the model {expected}")
            }
            // An earlier deadline only costs an entry.
            (_, Some(expected))
                if found
                    .deadline
                    .is_none_or(|own| own > expected.max(found.clock)) =>
            {
                format!(
                    "`next_deadline` of the machine is {:?}, and the model needs the time at {expected:?}",
                    found.deadline
                )
            }
            _ => return Ok(()),
        };
        Err((
            Invariant::EqualLogsEqualStates,
            format!("the machine and its model diverge at entry {index}: {text}"),
        ))
    }

    fn execute(&mut self, id: EntryId, op: OpId) -> Checked {
        let command = match self.requests.get_mut(&op).map(|request| &mut request.call) {
            Some(Call::Write(command)) => command.take(),
            Some(Call::Read(_)) | None => None,
        };
        let (index, Some(command)) = (id.index, command) else {
            return Ok(());
        };
        self.commanded = index;
        let name = || format!("`apply` of the model at entry {index}");
        let reply = naming(name, || self.reference.apply(Applied { id, command }));
        let known = self.fact_mut(index).and_then(|fact| fact.reply.as_ref());
        if let Some(known) = known.filter(|known| **known != reply) {
            let text = format!(
                "the machine and its model diverge at entry {index}: the machine replies {known:?}, and the model \
                 {reply:?}. The model gets each command as the client made it, and the machine after `encode` and `decode`"
            );
            return Err((Invariant::EqualLogsEqualStates, text));
        }
        self.executed(index, op, &reply)
    }

    /// Forgets the entries at or below an index that no request can refer to.
    pub(super) fn forget_below(&mut self, index: Index) {
        let index = index.min(self.executed);
        while self.base < index
            && let Some(fact) = self.facts.pop_front()
        {
            self.base = self.base.next();
            if let Deed::Executes(op) = fact.deed {
                self.forget_if_settled(op);
            }
        }
    }

    /// Returns the open requests: the operation, its node and the time of the request.
    pub(crate) fn open(&self) -> impl Iterator<Item = (OpId, NodeId, Time)> {
        let request = |op| {
            self.requests
                .get(op)
                .map(|request| (*op, request.node, request.asked))
        };
        self.open.iter().filter_map(request)
    }

    /// Returns the number of remembered facts, to test that it is bounded.
    pub(super) fn len(&self) -> usize {
        self.requests.len() + self.facts.len() + self.answers.len()
    }
}

#[cfg(test)]
mod tests {
    use raft_core::{Index, NodeId, Span, Term, Time};

    use super::{Arc, Deed, Invariant, Requests, Witnessed};
    use crate::workload::registers::RegisterWorkload;

    /// Commits two commands, the second one unacknowledged, and then answers a read from the state after the first.
    fn violation_of_a_stale_read(rests_on_a_lease: bool) -> Option<Invariant> {
        let mut requests = Requests::new(Arc::new(RegisterWorkload));
        for op in 1..=2 {
            let command = "a=5".parse().unwrap();
            requests.proposed(op, NodeId(1), Time(1), command);
            requests.committed(Term(op), Deed::Executes(op)).unwrap();
        }
        requests.queried(3, NodeId(1), Time(2), "a".parse().unwrap());
        if rests_on_a_lease {
            requests.rests_on_a_lease(3);
        }
        let at = Index(1);
        let clock = Span(0);
        let reply = Some(5);
        let answered = requests.answered(3, &Ok(Witnessed { at, clock, reply }));
        answered.err().map(|(invariant, _)| invariant)
    }

    /// A read confirmed by a heartbeat round may miss unacknowledged writes. A lease read must not, because a lease
    /// means that there is no newer leader.
    #[test]
    fn a_stale_lease_read_violates_i18() {
        assert_eq!(violation_of_a_stale_read(true), Some(Invariant::LeaseReads));
        assert_eq!(violation_of_a_stale_read(false), None);
    }
}
