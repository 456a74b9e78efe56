//! One run on a graph of links: a healthy cluster elects a leader, then most links are cut at one moment, for
//! good.
//!
//! Read first: Howard and Abraham, "Raft does not guarantee liveness in the face of network faults" (2020).
//!
//! Invariant: the graph, the leader at the cut and the round determine a run completely.

use std::fmt;

use raft_core::{Input, NodeId, Options, RequestId, RoleKind, Span, Term, Time};

use super::digraph::Digraph;
use crate::draw::Draw;
use crate::events::trace::{Happening, Trace};
use crate::hash::mix;
use crate::judge::{Invariant, Violation};
use crate::workload::registers::{RegisterCommand, Registers};
use crate::world::{Cluster, Network, Setup};

/// Time limit for the first new commit after the cut, in election timeouts. The cluster is observed for the same
/// time again after that.
pub const BOUND: u64 = 10;

/// A graph, and the conditions under which its links are cut.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Course {
    /// Remaining links.
    pub graph: Digraph,
    /// Leader when the other links are cut.
    pub leader: NodeId,
    /// Number of the random draw of timeouts and of the moment of the cut, from 0. Round 0 begins with a healthy
    /// cluster; in all others, only the links of another random graph remain for some time before.
    pub round: u64,
}

/// Result of a run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Outcome {
    /// Violated invariant; [`Invariant::LinkedMajorityGoesOn`] if a cluster that has to make progress did not.
    pub violation: Option<Violation>,
    /// Time from the cut until the first new command was known to be committed.
    pub committed: Option<Span>,
    /// Time from the cut to the first commit after which no pause is longer than an election timeout.
    pub settled: Option<Span>,
    /// Terms that began after the time limit.
    pub late_terms: u64,
    /// Leaders elected after the cut.
    pub elections: u64,
    /// Number of events.
    pub events: u64,
}

/// Returns the election timeout, the unit of time in this module.
pub fn election_timeout() -> Span {
    Options::default().election_timeout
}

fn bound() -> Span {
    Span(BOUND * election_timeout().0)
}

/// A cluster with clients that send a command to every leader at each heartbeat interval.
struct Run {
    cluster: Cluster<Registers>,
    command: RegisterCommand,
    draw: Draw,
    open: Vec<RequestId>,
    /// Times at which commands proposed after the cut were known to be committed.
    commits: Vec<Time>,
    outcome: Outcome,
}

impl fmt::Display for Course {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let graph = self.graph;
        let leader = self.leader;
        write!(f, "`{graph}` led by {leader}, round {}", self.round)
    }
}

impl Outcome {
    /// Returns whether commits continued steadily from some moment within the time limit, and no term began
    /// after it.
    pub fn is_steady(&self) -> bool {
        self.settled.is_some_and(|span| span <= bound()) && self.late_terms == 0
    }
}

impl Course {
    /// Returns the runs of a graph: `rounds` for each distinguishable leader.
    pub fn all_of(graph: Digraph, rounds: u64) -> impl Iterator<Item = Self> {
        let leaders = graph.kinds_of_nodes().into_iter();
        leaders.flat_map(move |leader| {
            (0..rounds).map(move |round| Self {
                graph,
                leader,
                round,
            })
        })
    }

    /// Runs it.
    pub fn run(&self) -> Outcome {
        Run::new(self).all(self).0
    }

    /// Runs it and records the events.
    pub fn trace(&self) -> (Outcome, Trace) {
        let mut run = Run::new(self);
        run.cluster.start_trace();
        run.all(self)
    }
}

impl Run {
    fn new(course: &Course) -> Self {
        let graph = course.graph;
        let seed = [graph.bits.into(), course.leader.0, course.round];
        let seed = seed.into_iter().fold(graph.nodes().into(), mix);
        let mut setup = Setup::plain(graph.nodes().into(), 0, Options::default());
        setup.seed = seed;
        Self {
            cluster: Cluster::stopped(setup, Network::default()),
            command: "a+=1".parse().expect("a command"),
            draw: Draw::new(seed, 0),
            open: Vec::new(),
            commits: Vec::new(),
            outcome: Outcome {
                violation: None,
                committed: None,
                settled: None,
                late_terms: 0,
                elections: 0,
                events: 0,
            },
        }
    }

    /// Returns the result, and the events if they are recorded.
    fn all(mut self, course: &Course) -> (Outcome, Trace) {
        let result = crate::panics::caught(|| {
            self.begin(course.leader);
            if course.round > 0 {
                self.pass_through_another_graph(course.graph.nodes());
            }
            self.cut(course.graph);
            self.watch(course.graph);
        });
        if let Err(text) = result {
            self.report(Invariant::NothingPanics, text);
        }
        self.outcome.violation = self.cluster.violation().cloned();
        self.outcome.events = self.cluster.events();
        let trace = self.cluster.world.group.trace.take();
        (self.outcome, trace.unwrap_or_default())
    }

    /// Elects the wanted leader while all nodes are connected. The last command may still be in flight at the
    /// end.
    fn begin(&mut self, leader: NodeId) {
        for node in self.cluster.nodes() {
            self.cluster.start(node).expect("a new log opens");
        }
        let now = self.cluster.now();
        self.cluster.world.handle(now, leader, Input::Campaign);
        self.cluster.world.drain(leader);
        self.cluster.collect(leader);
        // One heartbeat interval is enough for the election; the random rest varies the moment of the cut.
        let interval = Options::default().heartbeat_interval.0;
        let rest = self.draw.below(interval);
        self.run_to(now + Span(interval + rest));
        let rule = "the first candidate wins in a healthy cluster";
        assert_eq!(self.cluster.leader(), Some(leader), "{rule}");
        self.cluster.propose(leader, self.command);
        let way = self.draw.below(2_000_000);
        self.run_to(self.cluster.now() + Span(way));
    }

    /// Leaves other links for some time, so that terms and logs diverge and the leader may change.
    fn pass_through_another_graph(&mut self, nodes: u32) {
        let other = Digraph::draw(nodes, &mut self.draw);
        self.cut(other);
        let end = self.cluster.now() + Span(self.draw.below(bound().0));
        self.serve_until(end);
        // Earlier proposals prove nothing about the next graph.
        self.open.clear();
        self.commits.clear();
        self.cluster.heal();
    }

    fn cut(&mut self, graph: Digraph) {
        let links: Vec<_> = graph.cut_links().collect();
        for (from, to) in &links {
            self.cluster.cut(*from, *to);
        }
        let text = format!("remaining links: {graph}");
        self.cluster.world.note(|| Happening::Cut { links, text });
    }

    fn watch(&mut self, graph: Digraph) {
        let cut_at = self.cluster.now();
        let elections = self.cluster.world.counts.elections;
        self.serve_until(cut_at + bound());
        let term = self.last_term();
        let end = cut_at + bound() + bound();
        self.serve_until(end);
        self.outcome.committed = self.commits.first().map(|at| *at - cut_at);
        self.outcome.settled = self.settled(end).map(|at| at - cut_at);
        self.outcome.elections = self.cluster.world.counts.elections - elections;
        self.outcome.late_terms = self.last_term().0 - term.0;
        if self.outcome.is_steady() {
            return;
        }
        let mut centers = graph.centers().into_iter();
        if graph.has_mutual_majority() {
            self.complain("a majority is fully connected");
        } else if let Some(node) = centers.find(|center| self.can_win(graph, *center)) {
            self.complain(&format!(
                "node {node} has the longest log of a majority that it is connected to"
            ));
        }
    }

    /// Returns whether this node can win an election (§5.4.1): it has links in both directions to a majority
    /// whose logs are not ahead of its own.
    fn can_win(&self, graph: Digraph, center: NodeId) -> bool {
        let last = |node: NodeId| self.cluster.world.status(node).map(|status| status.last);
        let linked = graph.linked_with(center);
        let willing = linked.filter(|node| last(*node) <= last(center));
        willing.count() + 1 >= graph.majority() as usize
    }

    /// Returns the time of the first commit after which there was no long pause.
    fn settled(&self, end: Time) -> Option<Time> {
        let mut settled = end;
        for commit in self.commits.iter().rev() {
            if settled - *commit > election_timeout() {
                break;
            }
            settled = *commit;
        }
        (settled < end).then_some(settled)
    }

    /// Reports a cluster that made no steady progress.
    fn complain(&mut self, although: &str) {
        let after = |span: Option<Span>| span.map_or("never".to_string(), timeouts);
        let text = format!(
            "{although}, so commands must commit steadily within {BOUND} election timeouts, and terms must not change; \
             first commit after: {}; steadily after: {}; later terms: {}; {:?}",
            after(self.outcome.committed),
            after(self.outcome.settled),
            self.outcome.late_terms,
            self.cluster
        );
        let text = text.trim_end().replace('\n', ";");
        self.report(Invariant::LinkedMajorityGoesOn, text);
    }

    fn report(&mut self, invariant: Invariant, text: String) {
        self.cluster.world.group.judge.report(None, invariant, text);
    }

    /// Returns the highest term of any node.
    fn last_term(&self) -> Term {
        let world = &self.cluster.world;
        let statuses = world.nodes().filter_map(|node| world.status(node));
        statuses.map(|status| status.term).max().unwrap_or_default()
    }

    /// Lets clients propose commands and collect the replies.
    fn serve_until(&mut self, end: Time) {
        let interval = Options::default().heartbeat_interval;
        while self.cluster.now() < end && self.cluster.violation().is_none() {
            self.propose();
            let next = self.cluster.now() + interval;
            self.run_to(next.min(end));
        }
    }

    fn propose(&mut self) {
        for node in self.cluster.nodes() {
            let status = self.cluster.world.status(node);
            if status.is_some_and(|status| status.role == RoleKind::Leader) {
                self.open.push(self.cluster.propose(node, self.command));
            }
        }
    }

    fn run_to(&mut self, end: Time) {
        let mut acknowledged = self.cluster.world.group.judge.requests.acknowledged;
        while self.cluster.next_event().is_some_and(|at| at <= end)
            && self.cluster.violation().is_none()
        {
            self.cluster.step();
            let now_acknowledged = self.cluster.world.group.judge.requests.acknowledged;
            if now_acknowledged > acknowledged {
                acknowledged = now_acknowledged;
                self.collect_answers();
            }
        }
        self.cluster.world.now = end;
    }

    fn collect_answers(&mut self) {
        let cluster = &self.cluster;
        let commits = &mut self.commits;
        self.open.retain(|request| {
            let reply = cluster.reply(*request);
            commits.extend(reply.is_some_and(Result::is_ok).then(|| cluster.now()));
            reply.is_none()
        });
    }
}

/// Formats a time in election timeouts, with two decimals.
pub fn timeouts(span: Span) -> String {
    let hundredths = span.0 * 100 / election_timeout().0;
    format!("{}.{:02}", hundredths / 100, hundredths % 100)
}
