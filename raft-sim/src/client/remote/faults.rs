//! The faults during the calls of remote clients.
//!
//! Invariant: call faults of one class do not overlap, so that a client that keeps trying gets through.

use std::collections::{BTreeMap, BTreeSet};

use raft_core::collections::VecMap;
use raft_core::remote::PortInput;
use raft_core::{GroupId, NodeId, Options, Span, Time};

use super::call::{Call, Kind};
use super::link::{FarEnd, Stream};
use super::site::RemoteSite;
use crate::client::fault::{Disturbance, NODES, RemoteFault};
use crate::client::site::CALM;
use crate::draw::Draw;
use crate::simulation::{Fault, FaultKind, MILLI, TOLERATED, Target};
use crate::workload::machine::place;

/// The number of sessions in a cluster. So many new ones end all others.
pub(super) const SESSIONS_MAX: u32 = 32;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Class {
    Load,
    Query,
    Link,
    Node,
    Process,
}

/// The call faults of a run.
#[derive(Default)]
pub(super) struct FaultState {
    pub(super) allows_replacement: bool,
    /// Whether new clients move on to the cluster that replaces their own.
    pub(super) clients_follow_recovery: bool,
    /// The calls whose disturbances are to come.
    pub(super) due: BTreeSet<(Time, usize)>,
    calm_until: VecMap<Class, Time>,
    /// The time by which all have ended.
    pub(super) quiet_at: Time,
    /// The end of the last fault of each node, or stall of links to it.
    pub(super) impaired_until: BTreeMap<NodeId, Time>,
    /// The last time at which a new cluster was starting.
    pub(super) replaced: Time,
    /// The node of the last lag, and its end.
    lag: Option<(NodeId, Time)>,
    /// Whether an outage was longer than all deadlines that the state machine had set.
    pub(super) has_outlasted_deadlines: bool,
}

impl RemoteFault {
    /// Draws a fault for this share of the calls.
    pub(super) fn draw(draw: &mut Draw, percent: u64, may_crash: bool) -> Option<Self> {
        if !draw.percent(percent) {
            return None;
        }
        let mut lasts = Span::from_millis(draw.pick(&[100, 1_500, 3_000, 8_000, 20_000]));
        let kind = match draw.below(if may_crash { 28 } else { 14 }) {
            14..=18 => Disturbance::Crash,
            19..=21 => Disturbance::Pause,
            22..=25 => return Some(Self::Expiry),
            26.. => {
                // A client needs some seconds to give up on two nodes.
                lasts = Span::from_millis(8_000);
                Disturbance::Lag
            }
            0 => return Some(Self::LargeCommand(draw.pick(&[10_000, 140_000]))),
            1 | 2 => return Some(Self::SlowQuery(lasts)),
            3 | 4 => Disturbance::Load {
                reply_bytes: draw.pick(&[0, 20_000, 100_000]),
                is_slow: draw.percent(60),
            },
            5 | 6 => Disturbance::Stall {
                only_replies: draw.percent(50),
            },
            7 | 8 => {
                lasts = Span(0);
                Disturbance::Reset {
                    ends_sessions: draw.percent(40),
                }
            }
            9 => Disturbance::Replacement,
            10 => {
                // A restart, after which the client may be there before the leader.
                lasts = Span::from_millis(draw.pick(&[1, 20]));
                Disturbance::Fault {
                    kind: FaultKind::Crash { actions: None },
                    at_leader: false,
                }
            }
            _ => Disturbance::Fault {
                kind: draw.pick(&TOLERATED)(draw, NODES),
                at_leader: draw.percent(50),
            },
        };
        // Within the time of one request, or of the several that open a session or take a backup.
        let within = draw.pick(&[3 * MILLI, 12 * MILLI]);
        Some(Self::Disturbance {
            kind,
            after: Span(1 + draw.below(within)),
            lasts,
        })
    }
}

impl FaultState {
    /// Returns whether a fault can happen to a new call, and plans it if so.
    pub(super) fn schedule(&mut self, fault: &RemoteFault, call: &Call, options: &Options) -> bool {
        match fault {
            RemoteFault::LargeCommand(bytes) => {
                matches!(&call.kind, Kind::Command(command) if 2 * (bytes + command.len() as u64) <= options.command_bytes_max)
            }
            RemoteFault::Expiry => matches!(call.kind, Kind::Command(_)),
            RemoteFault::Overdue(_) => true,
            RemoteFault::Outage { after, .. } => {
                self.due.insert((call.began + *after, call.number))
            }
            RemoteFault::SlowQuery(takes) => {
                matches!(call.kind, Kind::Query(..))
                    && self.reserve(Class::Query, call.began, *takes)
            }
            RemoteFault::Disturbance { kind, after, lasts } => {
                let class = match kind {
                    Disturbance::Replacement if !self.allows_replacement => return false,
                    Disturbance::Crash | Disturbance::Pause => Class::Process,
                    Disturbance::Load { .. } => Class::Load,
                    Disturbance::Stall { .. } | Disturbance::Reset { .. } => Class::Link,
                    Disturbance::Fault { .. } | Disturbance::Replacement | Disturbance::Lag => {
                        Class::Node
                    }
                };
                let at = if class == Class::Load {
                    call.began
                } else {
                    call.began + *after
                };
                self.reserve(class, at, *lasts) && self.due.insert((at, call.number))
            }
        }
    }

    fn reserve(&mut self, class: Class, at: Time, lasts: Span) -> bool {
        let calm_until = self.calm_until.get_or_default(class);
        if at < *calm_until {
            return false;
        }
        *calm_until = at + lasts + CALM;
        self.quiet_at = self.quiet_at.max(*calm_until);
        true
    }

    pub(super) fn impair(&mut self, node: NodeId, until: Time) {
        let known = self.impaired_until.entry(node).or_default();
        *known = until.max(*known);
    }
}

impl RemoteSite {
    pub(super) fn strike_due(&mut self) {
        while self
            .faults
            .due
            .first()
            .is_some_and(|(due, _)| *due <= self.now())
            && let Some((_, number)) = self.faults.due.pop_first()
        {
            match self.calls[&number].fault.clone() {
                Some(RemoteFault::Disturbance { kind, lasts, .. }) => {
                    self.strike(number, kind, lasts)
                }
                Some(RemoteFault::Outage { kind, timeouts, .. }) => {
                    self.outlast_timeouts(number, kind, timeouts)
                }
                Some(RemoteFault::Overdue(kind)) => self.outlast_deadlines(number, kind),
                Some(_) | None => {}
            }
        }
    }

    fn strike(&mut self, number: usize, kind: Disturbance, lasts: Span) {
        let Call { client, group, .. } = self.calls[&number];
        let node = self.clients[client].node;
        let group = group.unwrap_or(GroupId(0));
        let mut leader = node;
        self.run
            .cluster
            .in_group(group, |cluster| leader = cluster.leader().unwrap_or(node));
        if !matches!(kind, Disturbance::Load { .. }) {
            self.hinder_all();
        }
        match kind {
            Disturbance::Load {
                reply_bytes,
                is_slow,
            } => self.load(client, reply_bytes, is_slow, lasts),
            Disturbance::Stall { only_replies } => self.stall(client, node, only_replies, lasts),
            Disturbance::Reset { ends_sessions } => {
                self.note(format!(
                    "the link from client {} to node {node} is reset",
                    client + 1
                ));
                self.reset(client, node);
                if ends_sessions && !self.run.cluster.is_paused(leader) {
                    self.note("new sessions displace all others".into());
                    self.run.cluster.in_group(group, |cluster| {
                        (0..SESSIONS_MAX).for_each(|_| _ = cluster.register(leader))
                    });
                }
            }
            Disturbance::Fault { kind, at_leader } => {
                self.fault(if at_leader { leader } else { node }, group, kind, lasts)
            }
            Disturbance::Replacement => self.replace(),
            Disturbance::Lag => {
                let other = self
                    .run
                    .cluster
                    .nodes()
                    .into_iter()
                    .find(|other| ![node, leader].contains(other))
                    .unwrap_or(node);
                self.faults.lag = Some((other, self.now() + lasts));
                self.fault(
                    other,
                    group,
                    FaultKind::Isolate {
                        inbound: true,
                        outbound: true,
                    },
                    lasts,
                );
            }
            Disturbance::Crash => self.crash(client, lasts),
            Disturbance::Pause => {
                self.note(format!(
                    "client {} pauses for {} ms",
                    client + 1,
                    lasts.0 / MILLI
                ));
                self.stop_until(client, self.now() + lasts);
            }
        }
    }

    /// Lets a client reach only the node that lags, if there is one. Otherwise a stale query would almost always see the client's own writes.
    pub(super) fn divert(&mut self, client: usize) {
        let now = self.now();
        let Some((lagging, until)) = self.faults.lag.filter(|(_, until)| now < *until) else {
            return;
        };
        self.hinder_all();
        for node in self.run.cluster.nodes() {
            let blocked_until = self.clients[client].blocked_until.entry(node).or_default();
            if node != lagging && *blocked_until < until {
                *blocked_until = until;
                self.stall(client, node, false, until - now);
                self.reset(client, node);
            }
        }
    }

    /// Keeps the client of a command away from all nodes, until its session has ended.
    pub(super) fn expire(&mut self, number: usize) {
        let client = self.calls[&number].client;
        let until = self.now() + Span::from_millis(100);
        for node in self.run.cluster.nodes() {
            self.reset(client, node);
            self.block(client, node, until);
        }
        self.strike(
            number,
            Disturbance::Reset {
                ends_sessions: true,
            },
            Span(0),
        );
    }

    /// Lets a client open no connection to a node until a time.
    pub(super) fn block(&mut self, client: usize, node: NodeId, until: Time) {
        let blocked_until = self.clients[client].blocked_until.entry(node).or_default();
        *blocked_until = until.max(*blocked_until);
    }

    /// Ends a client. Its bytes that are on their way still arrive, and its calls have no result.
    pub(super) fn crash(&mut self, client: usize, lasts: Span) {
        let now = self.now();
        let process = &mut self.clients[client];
        let Some(waker) = process.task.take() else {
            return;
        };
        process.has_crashed = true;
        self.stop_until(client, now + lasts);
        self.wake(waker);
        self.note(format!("client {} crashes", client + 1));
        self.links
            .iter_mut()
            .filter(|link| link.client == client)
            .for_each(|link| link.near = None);
        self.abandon_calls(client);
    }

    fn load(&mut self, client: usize, reply_bytes: usize, is_slow: bool, lasts: Span) {
        let until = self.now() + lasts;
        let process = &mut self.clients[client];
        process.padding_bytes = reply_bytes;
        process.padded_until = until;
        if is_slow {
            process.slow_until = until;
        }
        let links = if is_slow { " on slow links" } else { "" };
        self.note(format!(
            "for {} ms, client {} gets replies with {reply_bytes} more bytes{links}",
            lasts.0 / MILLI,
            client + 1
        ));
    }

    fn stall(&mut self, client: usize, node: NodeId, only_replies: bool, lasts: Span) {
        let until = self.now() + lasts;
        self.stall_links(client, node, only_replies, until);
        let what = if only_replies {
            "no replies"
        } else {
            "nothing"
        };
        self.note(format!(
            "for {} ms, the link from client {} to node {node} delivers {what}",
            lasts.0 / MILLI,
            client + 1
        ));
    }

    pub(super) fn stall_links(
        &mut self,
        client: usize,
        node: NodeId,
        only_replies: bool,
        until: Time,
    ) {
        let mut has_link = false;
        for link in &mut self.links {
            if link.client == client && link.node == node {
                has_link = true;
                link.down.stalled_until = until.max(link.down.stalled_until);
                if !only_replies {
                    link.up.stalled_until = until.max(link.up.stalled_until);
                }
            }
        }
        if has_link && !only_replies {
            self.block(client, node, until);
        }
        self.clients[client].disconnected = until.max(self.clients[client].disconnected);
        self.faults.impair(node, until);
    }

    /// Ends links at both ends, and drops the bytes on their way.
    pub(super) fn reset(&mut self, client: usize, node: NodeId) {
        let now = self.now();
        self.clients[client].disconnected = self.clients[client].disconnected.max(now);
        for link in self
            .links
            .iter_mut()
            .filter(|link| link.client == client && link.node == node)
        {
            if let FarEnd::Open(far) = link.far
                && let Some(process) = &mut self.servers[place(node)].process
            {
                process.port.handle(now, PortInput::Closed(far));
            }
            link.far = FarEnd::Closed;
            link.down = Stream::default();
        }
    }

    pub(super) fn fault(&mut self, node: NodeId, group: GroupId, kind: FaultKind, lasts: Span) {
        // The group of a fault follows from its time.
        let groups = self.run.cluster.groups().count() as u64;
        let at = Time(self.now().0.next_multiple_of(groups) + group.0);
        let impaired = if matches!(kind, FaultKind::Cut { .. }) {
            self.run.cluster.nodes()
        } else {
            vec![node]
        };
        impaired
            .into_iter()
            .for_each(|node| self.faults.impair(node, at + lasts));
        self.note(format!(
            "a fault strikes node {node} for {} ms ({})",
            lasts.0 / MILLI,
            kind.name()
        ));
        self.run
            .add_fault(Fault::new(at, Target::Node(node), kind, lasts));
    }

    fn replace(&mut self) {
        if self.run.cluster.violation().is_some() {
            return;
        }
        self.notes.extend(self.cluster_story());
        self.note("an empty cluster replaces this one".into());
        for node in self.run.cluster.nodes() {
            (0..self.clients.len()).for_each(|client| self.reset(client, node));
            self.stop_port(node);
        }
        self.run = (self.launch)(self.now());
        self.faults.replaced = self.now();
        for client in &mut self.clients {
            client.is_stranded = !client.follows_recovery;
        }
        self.commit_progress.clear();
        self.open
            .clone()
            .into_iter()
            .for_each(|number| self.announce(number));
    }
}
