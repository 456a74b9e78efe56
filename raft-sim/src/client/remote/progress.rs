//! Checks that each call of a remote client makes progress, or ends with a true error.
//!
//! Invariant: the load of another client is no reason to wait, and neither is a lasting fault of a minority or of another group.

use raft_core::remote::TaskError;
use raft_core::replica::{Filter, Position};
use raft_core::{GroupId, Index, NodeId, Options, Span, Time};

use super::call::{Call, Kind, Value};
use super::ports::SlowQuery;
use super::site::RemoteSite;
use crate::client::fault::RemoteFault;
use crate::judge::Invariant;
use crate::simulation::MILLI;
use crate::workload::machine::place;

/// The longest time of a call without a hindrance: a node's request timeout, and the client's patience with each of the nodes.
const CALL_MAX: Span = Span::from_millis(12_000);
/// The age of an event from which a node has it, or knows that it is behind.
const NEWS_MAX: Span = Span::from_millis(5_000);
/// The time by which a call may miss its timeout: the last pause between attempts, or the wait of a poll.
const TOLERANCE: Span = Span::from_millis(1_000);

impl RemoteSite {
    /// Returns a time of this module for the options of the cluster, whose timeouts may be longer than the default ones.
    fn scaled(&self, span: Span) -> Span {
        let own = &self.run.cluster.world.setup.options;
        let usual = Options::default();
        let elections = own.election_timeout.0.div_ceil(usual.election_timeout.0);
        let requests = own.request_timeout.0.div_ceil(usual.request_timeout.0);
        span.times(elections.max(requests))
    }

    /// Lets the time of all calls begin again.
    pub(super) fn hinder_all(&mut self) {
        for number in &self.open {
            self.calls
                .entry(*number)
                .and_modify(|call| call.hindered = call.hindered.max(self.run.cluster.now()));
        }
    }

    pub(super) fn check_progress(&mut self) {
        let now = self.now();
        for node in self.run.cluster.nodes() {
            if self.servers[place(node)].process.is_none() {
                self.faults.impair(node, now);
            }
        }
        if !self.is_created() {
            self.faults.replaced = now;
        }
        if now < self.progress_due {
            return;
        }
        self.progress_due = now + Span::from_millis(100);
        for number in self.open.clone() {
            let call = &self.calls[&number];
            if now > call.began + call.timeout + TOLERANCE {
                self.report(
                    Invariant::CallsProgress,
                    format!("{call} outlasts its timeout"),
                );
            } else if self.is_hindered(call) {
                self.calls
                    .entry(number)
                    .and_modify(|call| call.hindered = call.hindered.max(now));
            } else if now > call.hindered + self.scaled(CALL_MAX) {
                let text = format!(
                    "{call} has no result, although nothing has hindered it for {} ms",
                    self.scaled(CALL_MAX).0 / MILLI
                );
                self.report(Invariant::CallsProgress, text);
            }
        }
    }

    /// Checks that an early error, a gap or the lack of news has a cause.
    pub(super) fn check_cause(&mut self, number: usize, result: &Result<Value, TaskError>) {
        let call = &self.calls[&number];
        let text = match (&call.kind, result) {
            (Kind::Events(after, filter), Ok(Value::Events(Ok(batch))))
                if batch.end == *after && self.has_old_event(call, *after, filter) =>
            {
                format!(
                    "{call} gets no news, although an event is {} ms old",
                    self.scaled(NEWS_MAX).0 / MILLI
                )
            }
            (Kind::Events(after, _), Ok(Value::Events(Err(gap))))
                if self.could_serve(call, *after) =>
            {
                format!("{call} is refused, although a healthy node has the events: {gap}")
            }
            (_, Err(error)) if !self.may_fail(call) => {
                format!("{call} fails early without a cause: {error}")
            }
            _ => return,
        };
        self.report(Invariant::CallsProgress, text);
    }

    fn slow_queries(
        &self,
        node: NodeId,
        group: Option<GroupId>,
    ) -> impl Iterator<Item = &SlowQuery> {
        let queries = self.servers[place(node)]
            .process
            .iter()
            .flat_map(|process| &process.slow_queries);
        queries.filter(move |query| query.job.work.group() == group)
    }

    fn is_impaired(&self, node: NodeId, group: Option<GroupId>, since: Time) -> bool {
        self.faults
            .impaired_until
            .get(&node)
            .is_some_and(|until| *until >= since)
            || self.slow_queries(node, group).next().is_some()
    }

    fn is_hindered(&self, call: &Call) -> bool {
        let now = self.now();
        let cluster = &self.run.cluster;
        let mut members = cluster.nodes();
        members.retain(|node| cluster.has_store_in(call.group, *node));
        let impaired = members
            .iter()
            .filter(|node| self.is_impaired(**node, call.group, now))
            .count();
        let lacks_nodes = 2 * impaired >= members.len()
            || matches!(call.kind, Kind::Backup(node, _) if self.is_impaired(node, call.group, now) || !members.contains(&node));
        let mut slow_queries = members
            .iter()
            .flat_map(|node| self.slow_queries(*node, call.group));
        let waits_for_query = slow_queries.any(|query| query.job.query == Some(call.number));
        // A backup stays with its cluster, which may be at an address that does not answer.
        let seeks_its_cluster = now < self.clients[call.client].disconnected
            && matches!(call.kind, Kind::Backup(_, Some((position, _))) if position.cluster != self.group(call.group).cluster);
        lacks_nodes
            || seeks_its_cluster
            || waits_for_query
            || self.faults.replaced == now
            || self.clients[call.client].is_stranded
            || now < self.clients[call.client].slow_until
    }

    fn may_fail(&self, call: &Call) -> bool {
        let cluster = &self.run.cluster;
        let is_impossible = match &call.kind {
            // No other node can take the snapshot for one that has no replica, or a fault.
            Kind::Backup(node, _) => {
                !cluster.has_store_in(call.group, *node)
                    || self.is_impaired(*node, call.group, call.began)
            }
            // The state machine has no outbox, or its state is known to be wrong.
            Kind::Events(..) => cluster
                .world
                .nodes()
                .filter_map(|node| cluster.replica_in(call.group, node))
                .any(|replica| replica.event_log().is_err()),
            // It exceeds `command_bytes_max`.
            Kind::Command(command) => command.len() > 256 << 10,
            // A query that was found executing ends with its link.
            Kind::Query(..) => matches!(call.fault, Some(RemoteFault::SlowQuery(_))),
            Kind::Position => false,
        };
        let is_late = self.now() + TOLERANCE >= call.began + call.timeout;
        is_impossible
            || is_late
            || self.clients[call.client].is_stranded
            || self.clients[call.client].refused.max(self.faults.replaced) >= call.began
    }

    fn has_old_event(&self, call: &Call, after: Position, filter: &Filter) -> bool {
        let commits = self
            .commit_progress
            .get(&call.group)
            .into_iter()
            .flat_map(|progress| &progress.commits);
        let old = commits
            .take_while(|(at, _)| *at + self.scaled(NEWS_MAX) <= call.began)
            .last()
            .map_or(Index(0), |(_, index)| *index);
        let mut events = self
            .group(call.group)
            .judge
            .events_after(after)
            .into_iter()
            .flatten();
        events.any(|(position, key, _)| position.index <= old && filter.matches(key))
    }

    /// Returns whether a node that the client could use all the time has the events after a position.
    fn could_serve(&self, call: &Call, after: Position) -> bool {
        let cluster = &self.run.cluster;
        let since = Time(call.began.0.saturating_sub(self.scaled(NEWS_MAX).0));
        let healthy = cluster
            .world
            .nodes()
            .filter(|node| !self.is_impaired(*node, call.group, since));
        let mut logs =
            healthy.filter_map(|node| cluster.replica_in(call.group, node)?.event_log().ok());
        let client = &self.clients[call.client];
        let was_free = call.hindered == call.began
            && client.slow_until < since
            && client.refused < call.began
            && call.timeout > self.scaled(CALL_MAX);
        was_free
            && logs.any(|log| {
                !log.ends_before(after) && log.read(after, &Filter::ALL, 0, true).is_ok()
            })
    }
}
