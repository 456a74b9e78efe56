//! Clients that send requests at fixed times, whatever became of the earlier ones, and the record of their successes.

use std::collections::BTreeSet;
use std::ops::Range;

use raft_core::collections::IdMap;
use raft_core::{GroupId, NodeId, Span, Time};

use crate::workload::Request;
use crate::workload::machine::{Machine, OpId, padded_op};
use crate::workload::requests::RequestSource;
use crate::world::Cluster;

/// The bytes that are added to each command, so that its packets count as large and logs fill up.
pub(super) const PADDING_BYTES: u64 = 512;

/// The repetitions of a failed request. The first waits for an election timeout, and each further one twice as long.
const RETRIES_MAX: u32 = 4;

/// A request of a client.
#[derive(Clone, Copy, Debug)]
pub(super) struct Asked {
    pub(super) at: Time,
    pub(super) group: GroupId,
    /// The node of the first attempt.
    pub(super) node: Option<NodeId>,
    pub(super) is_command: bool,
    /// The time of the reply, if the first attempt succeeded within an election timeout.
    pub(super) succeeded: Option<Time>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Attempt {
    /// The position of its request in the record.
    request: usize,
    retries: u32,
}

pub(super) struct Clients {
    source: RequestSource,
    timeout: Span,
    /// The nodes that get the requests, in turn.
    pub(super) nodes: Vec<NodeId>,
    /// The number of groups that get them, in turn.
    pub(super) groups: u64,
    pub(super) interval: Span,
    pub(super) padding_bytes: u64,
    pub(super) repeats_failures: bool,
    /// The time of the next request; `None` while the clients are idle.
    pub(super) next: Option<Time>,
    asked: Vec<Asked>,
    attempts: u64,
    open: IdMap<OpId, Attempt>,
    retries: BTreeSet<(Time, Attempt)>,
}

impl Clients {
    pub(super) const fn new(
        source: RequestSource,
        timeout: Span,
        groups: u64,
        interval: Span,
    ) -> Self {
        Self {
            source,
            timeout,
            nodes: Vec::new(),
            groups,
            interval,
            padding_bytes: PADDING_BYTES,
            repeats_failures: false,
            next: None,
            asked: Vec::new(),
            attempts: 0,
            open: IdMap::new(),
            retries: BTreeSet::new(),
        }
    }

    pub(super) fn next_deadline(&self) -> Option<Time> {
        let retry = self.retries.first().map(|(at, _)| *at);
        self.next.into_iter().chain(retry).min()
    }

    /// Sends the request or the repetition that is due.
    pub(super) fn act(&mut self, cluster: &mut Cluster<impl Machine>) {
        let now = cluster.now();
        if self.next == Some(now) {
            self.next = Some(now + self.interval);
            let request = self.asked.len();
            let group = GroupId(request as u64 % self.groups);
            self.asked.push(Asked {
                at: now,
                group,
                node: None,
                is_command: false,
                succeeded: None,
            });
            self.attempt(
                cluster,
                Attempt {
                    request,
                    retries: 0,
                },
            );
        } else if let Some((_, attempt)) = self.retries.pop_first() {
            self.attempt(cluster, attempt);
        }
    }

    /// Records the outcomes that the nodes have reported.
    pub(super) fn listen(&mut self, cluster: &mut Cluster<impl Machine>) {
        let now = cluster.now();
        while let Some((request, result)) = cluster.take_reply() {
            let Some(attempt) = self.open.remove(&request.0) else {
                continue;
            };
            let asked = &mut self.asked[attempt.request];
            if result.is_err() {
                self.retry(now, attempt);
            } else if now <= asked.at + self.timeout {
                asked.succeeded = Some(now);
            }
        }
    }

    /// Sends the next request of the workload, without a record of it.
    pub(super) fn send(
        &mut self,
        cluster: &mut Cluster<impl Machine>,
        group: GroupId,
        node: NodeId,
    ) -> Sent {
        self.attempts += 1;
        let op = padded_op(self.attempts, self.padding_bytes);
        let now = cluster.now();
        let selected = cluster.select(group);
        let request = self.source.request(op, &*cluster.world.group.requester);
        let is_command = matches!(request, Request::Command(_));
        let is_taken =
            cluster.is_running(node) && cluster.capacity(node).take_input(now, 0).is_some();
        match request {
            _ if !is_taken => {}
            Request::Command(command) => cluster.propose_as(op, node, command),
            Request::Query(query) => cluster.query_as(op, node, query),
        }
        cluster.select(selected);
        Sent {
            op: is_taken.then_some(op),
            is_command,
        }
    }

    /// Returns the requests that were first sent in a period.
    pub(super) fn during(&self, period: &Range<Time>) -> &[Asked] {
        let position = |time| self.asked.partition_point(|asked| asked.at < time);
        &self.asked[position(period.start)..position(period.end)]
    }

    /// Returns the time from the start of a period to the last request in it that failed or was slow.
    pub(super) fn outage(&self, period: &Range<Time>) -> Span {
        let last = self
            .during(period)
            .iter()
            .rfind(|asked| asked.succeeded.is_none());
        last.map_or(Span(0), |asked| asked.at - period.start)
    }

    fn attempt(&mut self, cluster: &mut Cluster<impl Machine>, attempt: Attempt) {
        let group = self.asked[attempt.request].group;
        let round = attempt.request as u64 / self.groups;
        let turn = (round + group.0 + u64::from(attempt.retries)) % self.nodes.len() as u64;
        let node = self.nodes[usize::try_from(turn).unwrap_or(0)];
        let sent = self.send(cluster, group, node);
        if attempt.retries == 0 {
            self.asked[attempt.request].is_command = sent.is_command;
            self.asked[attempt.request].node = Some(node);
        }
        match sent.op {
            Some(op) => _ = self.open.insert(op, attempt),
            None => self.retry(cluster.now(), attempt),
        }
    }

    fn retry(&mut self, now: Time, failed: Attempt) {
        if self.repeats_failures && failed.retries < RETRIES_MAX {
            let due = now + self.timeout.times(1 << failed.retries);
            let retries = failed.retries + 1;
            self.retries.insert((due, Attempt { retries, ..failed }));
        }
    }
}

/// A request that was sent to a node.
pub(super) struct Sent {
    /// Its operation, unless the node is down or its queue is full.
    op: Option<OpId>,
    pub(super) is_command: bool,
}

/// Returns the share of the requests that succeeded in time, in percent; 0 if there are none.
pub(super) fn share<'a>(requests: impl IntoIterator<Item = &'a Asked>) -> u64 {
    let mut count = 0;
    let mut successes = 0;
    for asked in requests {
        count += 1;
        successes += u64::from(asked.succeeded.is_some());
    }
    100 * successes / count.max(1)
}
