//! Subscribers to the events of the state machine, and the checks of the answers that they get.
//!
//! Invariant: subscribers only read, and draw no random numbers, so a run takes the same course without them. The expected
//! events come from the checker's own state machine.

use raft_core::replica::{Batch, Filter, Position, WatchRefusal};
use raft_core::{ClusterId, Index, NodeId, RequestId, Time};

use super::state::World;
use crate::excerpts::contrasted;
use crate::judge::Invariant;
use crate::workload::machine::{Machine, OpId};

/// The memory that the guide counts for an event besides its key and value.
const EVENT_BYTES: usize = 512;
/// The size of the batches of every other subscriber. Runs have too few events to fill one of the default size.
const BATCH_BYTES: usize = 5 * EVENT_BYTES;
/// The age of a state, in election timeouts, from which the guide promises a refusal.
const CUT_OFF_TIMEOUTS: u64 = 4;
/// The memory for the events of each replica, by the remainder of the seed.
pub(super) const BUDGETS: [usize; 3] = [64 << 20, 4 * EVENT_BYTES, 100 * EVENT_BYTES];
/// The drains from one request of each subscriber to the next. The first subscriber changes its node after each batch.
const PACES: [u64; 4] = [23, 53, 307, 2_003];

type Answer = Result<Batch, WatchRefusal>;

/// The progress of a subscriber.
#[derive(Clone, Copy, Default)]
pub(crate) struct Subscriber {
    /// The place of its node among the servers.
    pub(crate) place: usize,
    /// `None` while it waits for the reply to a query.
    pub(crate) position: Option<Position>,
    /// Refusals of its position since the last batch.
    refusals: usize,
}

impl<S: Machine> World<S> {
    /// Checks the position of a query that saw the entry `read` last, and starts the waiting subscribers from it.
    pub(super) fn subscribe(&mut self, node: NodeId, op: OpId, read: Index) {
        let replica = self.replica(node);
        if let Some(position) = replica.and_then(|replica| replica.position_of(RequestId(op))) {
            self.group.judge.positioned(node, read, position.index);
            for subscriber in &mut self.group.subscribers {
                subscriber.position.get_or_insert(position);
            }
        }
    }

    /// Lets the subscribers ask that are due after a drain.
    pub(super) fn serve_due(&mut self) {
        self.group.drains += 1;
        for (number, pace) in PACES.into_iter().enumerate() {
            if self.group.drains.is_multiple_of(pace) {
                let computer = &self.computers[self.group.subscribers[number].place];
                let process = &computer.server(self.group.id).process;
                self.serve(
                    process.as_ref().map_or(Time(0), |process| process.now),
                    number,
                );
            }
        }
    }

    /// Lets a subscriber ask its node once. Returns the batch, if it gets one.
    pub(crate) fn serve(&mut self, at: Time, number: usize) -> Option<Batch> {
        let answer = self.ask(at, number);
        let subscriber = &mut self.group.subscribers[number];
        match &answer {
            Some(Ok(batch)) => {
                subscriber.position = Some(batch.end);
                subscriber.refusals = 0;
            }
            // These concern the node, and say nothing against the position.
            Some(Err(WatchRefusal::CutOff | WatchRefusal::WrongState)) | None => {}
            Some(Err(_)) => subscriber.refusals += 1,
        }
        if subscriber.refusals >= self.computers.len() {
            // Every node has had its turn, so the subscriber reads the state again.
            subscriber.position = None;
            subscriber.refusals = 0;
        }

        let batch = answer.and_then(Result::ok);
        // The first subscriber changes its node after each batch, the others only if they get none.
        if batch.is_none() || number == 0 {
            subscriber.place = (subscriber.place + 1) % self.computers.len();
        }
        batch
    }

    /// Returns the checked answer of a subscriber's node, unless that does not run or has a history that is not known.
    fn ask(&mut self, at: Time, number: usize) -> Option<Answer> {
        let after = self.group.subscribers[number].position?;
        let node = self.nodes().nth(self.group.subscribers[number].place)?;
        let replica = self.replica(node)?;
        let cluster = replica.identity().cluster;
        let is_current = at < replica.current_until();
        let is_foreign = cluster != self.group.cluster || self.group.judge.is_stranger(node);
        if self.is_leaving(node) || (is_foreign && cluster == after.cluster) {
            return None;
        }
        let filter = match number {
            1 => Filter::key("a"),
            2 => Filter::prefix("b"),
            _ => Filter::ALL,
        };
        let answer = match replica.event_log() {
            Ok(log) if number.is_multiple_of(2) => {
                log.read(after, &filter, BATCH_BYTES, is_current)
            }
            Ok(_) | Err(_) => replica.events(at, after, &filter),
        };
        if let Some((invariant, text)) = self.fault((at, node), after, &filter, &answer) {
            let text = format!("a subscriber at entry {} {text}", after.index);
            self.report(node, invariant, text);
        }
        Some(answer)
    }

    /// Returns what is wrong with the answer of a node.
    fn fault(
        &self,
        (at, node): (Time, NodeId),
        after: Position,
        filter: &Filter,
        answer: &Answer,
    ) -> Option<(Invariant, String)> {
        let process = self.process(node)?;
        let status = self.status(node)?;
        let replica = self.replica(node)?;
        let cluster = status.identity.cluster;
        let own = |index| Position::after(status.identity, index);
        let applied = own(status.last_applied);
        let is_own = after.cluster == cluster;
        let known = self.group.judge.events_after(after)?;
        let up_to = |end| {
            known
                .clone()
                .take_while(move |(position, ..)| is_own && *position <= end)
        };
        let selected = |end| up_to(end).filter(|(_, key, _)| filter.matches(key));
        let bytes = |end| up_to(end).map(|(_, key, value)| EVENT_BYTES + key.len() + value.len());
        let borrowed = |end| {
            let total: usize = bytes(end).sum();
            total.saturating_sub(self.event_bytes_max)
        };
        let hosting = self.setup.hosting;
        let shared_bytes = hosting.map_or(0, |hosting| hosting.options.shared_event_bytes);
        let equal_share = shared_bytes / self.group.all.len();
        let batch = match answer {
            Ok(batch) => batch,
            Err(refusal) => {
                // Solo and verdicts about a state remove events, too.
                let forgets = self.group.alone.contains_key(&node) || self.counts.differences > 0;
                let lacks = || {
                    after < own(process.since) || borrowed(own(status.commit_index)) > equal_share
                };
                let is_true = match refusal {
                    WatchRefusal::Behind { .. } => is_own && (forgets || lacks()),
                    WatchRefusal::OtherCluster { .. } => !is_own && cluster != ClusterId::NONE,
                    WatchRefusal::CutOff => selected(applied).count() == 0,
                    WatchRefusal::WrongState => replica.is_wrong(),
                    WatchRefusal::NoEvents => known.count() == 0 || self.runs_old_program(node),
                };
                let text = || format!("is refused without a cause: {refusal}");
                return (!is_true).then(|| (Invariant::FollowersCatchUp, text()));
            }
        };
        let end = batch.end;
        let commit = own(self.group.judge.commit_index());
        let limit = CUT_OFF_TIMEOUTS * self.setup.options.election_timeout.0;
        let found = (batch.events.iter()).map(|event| (event.position, &event.key, &event.value));
        // On hosts, pulses keep a node up to date until it loses its leader, and the limit counts from then.
        let is_recent = (status.leader_change).is_some_and(|lost| (at - lost.at).0 <= limit);
        let is_linked = self.is_hosted() && (status.leader.is_some() || is_recent);
        let is_stale = !is_linked && replica.staleness(at).is_none_or(|age| age.0 > limit);
        if !is_own || replica.is_wrong() || !(after..=commit).contains(&end) {
            let text = "is served by another cluster or a wrong state, or is sent back or beyond the commit index";
            Some((Invariant::EqualLogsEqualStates, text.into()))
        } else if !found.clone().eq(selected(end)) {
            let lists: [Vec<_>; 2] = [found.collect(), selected(end).collect()];
            let named = |(position, key, value): (Position, _, _)| {
                format!("{key:?}={value:?} of {}", position.index)
            };
            let lists =
                lists.map(|list| list.into_iter().map(named).collect::<Vec<_>>().join(", "));
            let [found, expected] = contrasted(lists.map(|list| format!("[{list}]")));
            let text = format!("gets the events {found}, and the committed log has {expected}");
            Some((Invariant::EqualLogsEqualStates, text))
        } else if borrowed(applied) > shared_bytes {
            let text = "finds more events than the budget allows";
            Some((Invariant::BoundedMemory, text.into()))
        } else if !batch.has_more && (end < applied || (is_stale && end == after)) {
            let text = "is left waiting, although the node has applied more or is cut off";
            Some((Invariant::FollowersCatchUp, text.into()))
        } else {
            None
        }
    }
}
