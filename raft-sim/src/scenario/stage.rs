//! The cluster of a scenario. It uses no randomness, and time passes only on command.

use std::fmt::{Display, Write as _};

use raft_core::{Input, NodeId, Options, Span, Term, Time};

use crate::analysis::schedule::set_option;
use crate::events::step::{Line, STEPS, Step};
use crate::events::trace::{Fate, Happening};
use crate::workload::registers::Registers;
use crate::world::{Setup, World};

use super::traffic::{Block, Flight, Link, Stop, Traffic};

/// A command that is invalid or impossible.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("expected {expected}, found \"{found}\"")]
pub struct CommandError {
    /// Expected text or state.
    pub expected: String,
    /// Actual text.
    pub found: String,
}

fn wrong(expected: &str, found: impl Display) -> CommandError {
    CommandError {
        expected: expected.to_string(),
        found: found.to_string(),
    }
}

const COMMANDS: &str = "log, campaign, wait, propose, read, partition, cut, heal, block, hold, deliver, drop, release, \
                        show, or a step of schedules, like start, kill, lose-power, order or fail-sync, and a node";

/// Limit of steps that may follow from one command.
const STEPS_MAX: u32 = 100_000;

/// Limit of `wait`; a [`crate::Simulation`] is the tool for longer times.
const WAIT_MAX: Span = Span::from_millis(60_000);

/// Time that each command and message takes in the trace, to make their order visible. The clocks of the nodes
/// do not advance.
const STEP: Span = Span(1_000_000);

pub(super) struct Stage {
    pub(super) world: World<Registers>,
    /// Time on the clocks of all nodes.
    now: Time,
    /// Time in the trace.
    told: Time,
    pub(super) traffic: Traffic,
    answers: Vec<String>,
    last_op: u64,
    election_timeout: Span,
    shows_logs: bool,
    shows_members: bool,
}

impl Stage {
    pub(super) fn new(line: &str) -> Result<Self, CommandError> {
        let first = "cluster, a number of nodes from 1 to 64, and optionally OPTION=VALUE";
        let mut words = line.split_whitespace();
        let nodes = match (words.next(), words.next()) {
            (Some("cluster"), Some(nodes)) => nodes.parse().ok(),
            _ => None,
        };
        let nodes = nodes.filter(|nodes| (1..=64).contains(nodes));
        let nodes = nodes.ok_or_else(|| wrong(first, line))?;
        let mut options = Options::default();
        let mut spares = 0;
        let mut seed = 0;
        for word in words {
            if let Some(number) = word.strip_prefix("spares=") {
                let number = number.parse().ok().filter(|number| *number <= 64);
                spares = number.ok_or_else(|| wrong("at most 64 spares", word))?;
                continue;
            }
            if let Some(number) = word.strip_prefix("seed=") {
                seed = number.parse().map_err(|_| wrong("a number", word))?;
                continue;
            }
            let (name, value) = word.split_once('=').ok_or_else(|| wrong(first, word))?;
            set_option(&mut options, name, value)
                .map_err(|error| wrong(error.expected, &error.found))?;
        }
        options
            .validate()
            .map_err(|error| wrong("options within their limits", error))?;
        let mut setup = Setup::plain(nodes, spares, options);
        setup.seed = seed;
        Ok(Self {
            world: World::new(setup),
            now: Time(1),
            told: Time(0),
            traffic: Traffic::default(),
            answers: Vec::new(),
            last_op: 0,
            election_timeout: options.election_timeout,
            shows_logs: false,
            shows_members: false,
        })
    }

    pub(super) fn command(&mut self, line: &str) -> Result<(), CommandError> {
        self.go_on();
        let words: Vec<&str> = line.split_whitespace().collect();
        match words.as_slice() {
            ["log", node, terms @ ..] => self.log(line, node, terms)?,
            ["campaign", node] => {
                let node = self.running(node)?;
                // Nodes that recently received a message from a leader refuse to vote.
                self.now = self.now + Span(2 * self.election_timeout.0);
                self.give(node, Input::Campaign);
            }
            ["wait", span] => self.wait(span)?,
            ["propose", node, command] => self.request(node, command, false)?,
            ["read", node, query] => self.request(node, query, true)?,
            ["partition", ..] => self.partition(line)?,
            ["cut", link] => self.cut(self.links(link)?, line),
            ["block", link, words @ ..] => self.block(link, words, Stop::Lose, line)?,
            ["hold", link, words @ ..] => self.block(link, words, Stop::Hold, line)?,
            ["deliver", which @ ..] => {
                for flight in self.taken(which, line)? {
                    self.arrive(flight);
                }
            }
            ["drop", which @ ..] => {
                for flight in self.taken(which, line)? {
                    self.tell(&flight, Fate::Lost);
                }
            }
            ["release"] => self.traffic.release(),
            ["heal"] => self.heal(),
            ["show", "logs"] => self.shows_logs = true,
            ["show", "members"] => self.shows_members = true,
            _ => self.step(line)?,
        }
        self.settle(line)
    }

    fn node(&self, text: &str) -> Result<NodeId, CommandError> {
        let known = text.parse().ok().map(NodeId);
        let known = known.filter(|node| self.world.nodes().any(|other| other == *node));
        known.ok_or_else(|| wrong("a node of the cluster", text))
    }

    /// Returns a running node. Starts all nodes if none was started before.
    fn running(&mut self, text: &str) -> Result<NodeId, CommandError> {
        let node = self.node(text)?;
        self.start_all()?;
        if self.world.status(node).is_none() {
            return Err(wrong("a running node", text));
        }
        Ok(node)
    }

    /// Starts all nodes, unless one was started before.
    fn start_all(&mut self) -> Result<(), CommandError> {
        if self.world.counts.starts > 0 {
            return Ok(());
        }
        let nodes: Vec<NodeId> = self.world.nodes().collect();
        nodes.into_iter().try_for_each(|node| self.start(node))
    }

    fn start(&mut self, node: NodeId) -> Result<(), CommandError> {
        if self.world.status(node).is_some() {
            return Err(wrong("a stopped node", node));
        }
        let result = self.world.start(self.now, node);
        result.map_err(|error| wrong("a valid log", error))
    }

    fn log(&mut self, line: &str, node: &str, terms: &[&str]) -> Result<(), CommandError> {
        let node = self.node(node)?;
        let terms: Option<Vec<Term>> = terms
            .iter()
            .map(|term| term.parse().ok().map(Term))
            .collect();
        let terms = terms.filter(|terms| terms.is_sorted() && terms.first() > Some(&Term(0)));
        let terms = terms.ok_or_else(|| wrong("non-decreasing terms from 1", line))?;
        if self.world.counts.starts > 0 {
            return Err(wrong("log before the first start of a node", line));
        }
        self.world.write_log(node, &terms);
        Ok(())
    }

    fn give(&mut self, node: NodeId, input: Input) {
        self.world.handle(self.now, node, input);
        self.world.drain(node);
    }

    fn wait(&mut self, text: &str) -> Result<(), CommandError> {
        let millis = text.strip_suffix("ms");
        let millis = millis.and_then(|millis| millis.parse().ok());
        let span = millis
            .map(Span::from_millis)
            .filter(|span| *span <= WAIT_MAX);
        let span = span.ok_or_else(|| wrong("milliseconds like 100ms, at most 60000ms", text))?;
        self.start_all()?;
        let end = self.now + span;
        loop {
            self.settle(text)?;
            let due = self.world.nodes().filter_map(|node| {
                let deadline = self.world.next_deadline(node)?;
                Some((deadline, node))
            });
            let Some((deadline, node)) = due.min().filter(|(deadline, _)| *deadline <= end) else {
                break;
            };
            self.now = self.now.max(deadline);
            self.give(node, Input::Tick);
        }
        self.now = end;
        Ok(())
    }

    /// Sends a client's query if `reads`, and otherwise its command.
    fn request(&mut self, node: &str, text: &str, reads: bool) -> Result<(), CommandError> {
        let node = self.running(node)?;
        let op = self.last_op + 1;
        if reads {
            let expected = |_| wrong("a register from a to z", text);
            let query = text.parse().map_err(expected)?;
            self.world.query(self.now, node, op, query);
        } else {
            let expected = |_| wrong("a register command like a=5, a+=5 or a:3>5", text);
            let command = text.parse().map_err(expected)?;
            self.world.propose(self.now, node, op, (command, None));
        }
        self.last_op = op;
        self.world.drain(node);
        Ok(())
    }

    /// Executes a command that has the format of a step in a schedule.
    fn step(&mut self, line: &str) -> Result<(), CommandError> {
        let parsed: Result<Line, _> = line.parse();
        let step = parsed.map_err(|error| match error.expected {
            STEPS => wrong(COMMANDS, line),
            expected => wrong(expected, &error.found),
        })?;
        let step = step.step;
        let node = self.node(&step.node().to_string())?;
        if let Step::Order { order, .. } = step {
            self.running(&node.to_string())?;
            if let Some(joiner) = order.joins() {
                self.node(&joiner.to_string())?;
            }
        } else if step.asks().is_some() || matches!(step, Step::Register { .. }) {
            return Err(wrong(COMMANDS, line));
        }
        if let Step::Start { .. } = step {
            return self.start(node);
        }
        let result = self.world.step(self.now, &step);
        result.map_err(|error| wrong("a valid log", error))?;
        if self.world.status(node).is_some() {
            self.world.drain(node);
        }
        Ok(())
    }

    fn partition(&mut self, line: &str) -> Result<(), CommandError> {
        let groups = line.trim_start_matches("partition");
        let mut parsed = Vec::new();
        for group in groups.split('|') {
            let nodes = group.split(',').map(|node| self.node(node.trim()));
            parsed.push(nodes.collect::<Result<Vec<NodeId>, CommandError>>()?);
        }
        let mut links = Vec::new();
        for (place, one) in parsed.iter().enumerate() {
            for other in parsed.iter().skip(place + 1) {
                links.extend(pairs(one, other).chain(pairs(other, one)));
            }
        }
        self.cut(links, line);
        Ok(())
    }

    fn cut(&mut self, links: Vec<Link>, text: &str) {
        self.traffic.cut.extend(&links);
        let text = text.to_string();
        self.world.note(|| Happening::Cut { links, text });
    }

    fn heal(&mut self) {
        let links = self.traffic.heal();
        let text = "heal".to_string();
        self.world.note(|| Happening::Heal { links, text });
    }

    /// Parses links like `1>2`, where `*` stands for any node.
    fn links(&self, text: &str) -> Result<Vec<Link>, CommandError> {
        let ends = text.split_once('>');
        let (from, to) = ends.ok_or_else(|| wrong("a link like 1>2 or 1>*", text))?;
        let end = |end: &str| match end {
            "*" => Ok(self.world.nodes().collect()),
            node => self.node(node).map(|node| vec![node]),
        };
        Ok(pairs(&end(from)?, &end(to)?).collect())
    }

    fn block(
        &mut self,
        link: &str,
        words: &[&str],
        stop: Stop,
        line: &str,
    ) -> Result<(), CommandError> {
        let (words, passes) = after(words, line)?;
        if stop == Stop::Lose && words.is_empty() {
            return Err(wrong("words of the messages after the link", line));
        }
        for link in self.links(link)? {
            self.traffic.blocks.push(Block {
                link,
                words: words.iter().map(ToString::to_string).collect(),
                passes,
                stop,
            });
        }
        Ok(())
    }

    /// Removes and returns held messages: the oldest that matches, or all.
    fn taken(&mut self, which: &[&str], line: &str) -> Result<Vec<Flight>, CommandError> {
        let taken = match which {
            ["all"] => self.traffic.take_all(),
            [link, words @ ..] => {
                let links = self.links(link)?;
                let taken = self.traffic.take(&links, words);
                taken.into_iter().collect()
            }
            [] => return Err(wrong("a link like 1>2 or *>*, or \"all\"", line)),
        };
        if taken.is_empty() {
            return Err(wrong("a held message", line));
        }
        Ok(taken)
    }

    /// Processes everything that follows from the last command, without time passing.
    fn settle(&mut self, line: &str) -> Result<(), CommandError> {
        for _ in 0..STEPS_MAX {
            self.collect();
            let world = &self.world;
            let nodes = || self.world.nodes();
            let busy = nodes().find(|node| world.lane_is_busy(*node));
            let moves = nodes().find(|node| world.snapshot_lane_is_busy(*node));
            if let Some(node) = busy {
                self.world.lane(self.now, node);
                self.world.drain(node);
            } else if let Some(node) = moves {
                self.world.snapshot_lane(self.now, node);
                self.world.drain(node);
            } else if let Some(flight) = self.traffic.next() {
                self.arrive(flight);
            } else {
                return Ok(());
            }
        }
        let expected = "a command after which the cluster becomes idle";
        Err(wrong(expected, line))
    }

    fn arrive(&mut self, flight: Flight) {
        let to = flight.envelope.to.node;
        let mut fate = self.traffic.fate(&flight);
        if fate == Fate::Delivered && self.world.status(to).is_none() {
            fate = Fate::Nobody;
        }
        self.tell(&flight, fate);
        if fate == Fate::Delivered {
            self.give(to, Input::Receive(flight.envelope));
        }
    }

    fn tell(&mut self, flight: &Flight, fate: Fate) {
        self.go_on();
        self.world.note(|| flight.happening(fate));
    }

    /// Advances the time in the trace.
    fn go_on(&mut self) {
        self.told = self.told + STEP;
        self.world.now = self.told;
    }

    fn collect(&mut self) {
        let sent = self.world.group.effects.sent.drain(..);
        self.traffic.send(self.told, sent);
        for (op, result) in self.world.group.effects.replies.drain(..) {
            self.answers.push(match result {
                Ok(Some(value)) => format!("request {op}: {value}"),
                Ok(None) => format!("request {op}: nothing"),
                Err(error) => format!("request {op}: {error}"),
            });
        }
        for (_, order, result) in self.world.group.effects.ordered.drain(..) {
            self.answers.push(order.told(&result));
        }
        self.world.group.effects.clear_answers();
    }

    /// Formats the states of all nodes, and the replies and alerts since the last call.
    pub(super) fn states(&mut self) -> String {
        let mut out = String::new();
        for node in self.world.nodes() {
            let Some(status) = self.world.status(node) else {
                let _ = writeln!(out, "{node}: down");
                continue;
            };
            let _ = write!(
                out,
                "{node}: {} term={} commit={} last={}",
                status.role.as_str(),
                status.term,
                status.commit_index,
                status.last.index
            );
            if self.shows_logs {
                let terms = self.world.group.judge.terms(node);
                let terms: Vec<String> = terms.iter().map(Term::to_string).collect();
                let _ = write!(out, " log={}", terms.join(","));
            }
            if self.shows_members && !status.configuration.voters.is_empty() {
                let _ = write!(out, " {}", status.configuration);
            }
            out.push('\n');
        }
        for answer in self.answers.drain(..) {
            let _ = writeln!(out, "{answer}");
        }
        for (node, alert) in self.world.group.alerts.drain(..) {
            let _ = writeln!(out, "{node} alerts: {alert}");
        }
        out
    }
}

/// Splits a trailing `after N` from the words; N is the number of matching messages that pass.
fn after<'a>(words: &'a [&'a str], line: &str) -> Result<(&'a [&'a str], u32), CommandError> {
    let [words @ .., "after", passes] = words else {
        return Ok((words, 0));
    };
    let expected = |_| wrong("a number after \"after\"", line);
    Ok((words, passes.parse().map_err(expected)?))
}

fn pairs(from: &[NodeId], to: &[NodeId]) -> impl Iterator<Item = Link> {
    let links = move |&from: &NodeId| to.iter().map(move |&to| (from, to));
    from.iter().flat_map(links).filter(|(from, to)| from != to)
}
