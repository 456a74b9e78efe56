//! The file format of schedules, in which shrunk failures are saved.
//!
//! A header describes the cluster. Each of the following lines is one step. `raft-sim replay` plays such a file.
//! A test calls [`Schedule::parse`], then [`Schedule::assert_clean`].

use std::collections::BTreeMap;
use std::fmt;

use raft_core::wal::WalOptions;
use raft_core::{Options, Span};
use serde_json::Value;

use super::shrink::Shrunk;
use crate::draw::Draw;
use crate::events::step::{Line, LineError};
use crate::events::trace::Trace;
use crate::judge::Violation;
use crate::simulation::{Plan, Profile, Scope, register_setup};
use crate::workload::registers::{RegisterCommand, RegisterQuery, RegisterWorkload};
use crate::workload::{Request, Workload as _};
use crate::world::WAL_OPTIONS;
use crate::world::player::{Play, play};

/// A cluster of registers, and the steps of a run, as `raft-sim shrink --schedule` writes them.
///
/// ```
/// let schedule = raft_sim::Schedule::parse("
///     nodes 1
///     start 1
///     timeout 1
///     disk 1
///     disk 1
///     request 1 1 a=5
///     disk 1
/// ")?;
/// schedule.assert_clean();
/// # Ok::<(), raft_sim::ScheduleError>(())
/// ```
#[derive(Clone, Debug)]
pub struct Schedule {
    /// Configuration of the cluster.
    pub plan: Plan,
    /// Id of the planted bug that the failure needs, in builds that contain planted bugs.
    pub plant: Option<String>,
    /// Requests of clients, by number.
    pub(crate) requests: BTreeMap<u64, Request<RegisterCommand, RegisterQuery>>,
    /// The steps.
    pub(crate) lines: Vec<Line>,
}

/// A text that is not a schedule.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("line {line}: {error}")]
pub struct ScheduleError {
    /// Number of the line, from 1.
    pub line: usize,
    /// Reason.
    pub(crate) error: LineError,
}

/// Returns all options by name. A header may contain those that are numbers.
fn fields(options: &Options) -> BTreeMap<String, Value> {
    let fields = serde_json::to_value(options).and_then(serde_json::from_value);
    fields.unwrap_or_else(|error| unreachable!("options have names: {error}"))
}

/// Sets an option by its name.
pub(crate) fn set_option(options: &mut Options, name: &str, value: &str) -> Result<(), LineError> {
    let wrong = LineError::new;
    let mut fields = fields(options);
    let field = fields.get_mut(name).filter(|field| field.is_u64());
    let field = field.ok_or_else(|| wrong("an option of raft_core::Options", name))?;
    let number: u64 = value.parse().map_err(|_| wrong("a number", value))?;
    *field = number.into();
    *options = serde_json::to_value(fields)
        .and_then(serde_json::from_value)
        .map_err(|_| wrong("a smaller number", value))?;
    Ok(())
}

impl Schedule {
    /// Creates the schedule of a shrunk failure of the built-in workload.
    #[must_use]
    pub fn of(shrunk: &Shrunk, plant: Option<String>) -> Self {
        let request = |op| RegisterWorkload.request(&mut Draw::new(shrunk.plan.seed, op));
        let requests = shrunk.ops().into_iter().map(|op| (op, request(op)));
        Self {
            plan: Plan {
                faults: Vec::new(),
                requests: Vec::new(),
                ..shrunk.plan.clone()
            },
            plant,
            requests: requests.collect(),
            lines: shrunk.lines.clone(),
        }
    }

    /// Returns a schedule for three nodes, without steps.
    pub(crate) fn empty() -> Self {
        let scope = Scope {
            nodes: Some(3),
            time: Span(0),
            profile: Profile::Quiet,
        };
        Self {
            plan: Plan::draw(0, &scope),
            plant: None,
            requests: BTreeMap::new(),
            lines: Vec::new(),
        }
    }

    /// Parses a schedule.
    ///
    /// # Errors
    ///
    /// The first invalid line.
    pub fn parse(text: &str) -> Result<Self, ScheduleError> {
        let mut schedule = Self::empty();
        let in_line = |line| move |error| ScheduleError { line, error };
        for (line, number) in text.lines().map(str::trim).zip(1..) {
            if !line.is_empty() && !line.starts_with('#') {
                schedule.take(line).map_err(in_line(number))?;
            }
        }
        schedule.check().map_err(in_line(text.lines().count()))?;
        Ok(schedule)
    }

    /// Checks rules that concern several lines.
    fn check(&self) -> Result<(), LineError> {
        let ranges = self.plan.options.validate();
        let ranges = ranges.and_then(|()| self.plan.wal_options.validate());
        ranges
            .map_err(|error| LineError::new("options within their limits", &error.to_string()))?;
        let mut asked = self.lines.iter().filter_map(|line| line.step.asks());
        match asked.find(|op| !self.requests.contains_key(op)) {
            None => Ok(()),
            Some(op) => Err(LineError {
                expected: "a command or a register after the number of a request",
                found: format!("request {op} without one"),
            }),
        }
    }

    fn take(&mut self, line: &str) -> Result<(), LineError> {
        let wrong = |expected| LineError::new(expected, line);
        let number = |word: &str, expected| word.parse().map_err(|_| wrong(expected));
        let words: Vec<&str> = line.split_whitespace().collect();
        match words.as_slice() {
            ["nodes", nodes] => {
                let nodes = nodes.parse().ok().filter(|nodes| (1..=64).contains(nodes));
                self.plan.nodes = nodes.ok_or_else(|| wrong("a number of nodes from 1 to 64"))?;
            }
            ["spares", spares] => {
                let spares = spares.parse().ok().filter(|spares| *spares <= 64);
                self.plan.spares = spares.ok_or_else(|| wrong("at most 64 spares"))?;
            }
            ["profile", profile] => {
                let profile = profile.parse();
                self.plan.profile =
                    profile.map_err(|_| wrong("profile and the name of a profile"))?;
            }
            ["priorities", priorities @ ..] => {
                let priorities = priorities.iter().map(|priority| priority.parse().ok());
                let priorities: Option<Vec<u32>> = priorities.collect();
                self.plan.priorities =
                    priorities.ok_or_else(|| wrong("priorities and a number for each server"))?;
            }
            ["plant", bug] => self.plant = Some((*bug).to_string()),
            ["segment_bytes", bytes] => {
                self.plan.wal_options.segment_bytes = number(bytes, "segment_bytes and a number")?;
            }
            ["log_tail_bytes_max", bytes] => {
                self.plan.wal_options.tail_bytes_max =
                    number(bytes, "log_tail_bytes_max and a number")?;
            }
            ["option", "seed", seed] => self.plan.seed = number(seed, "seed and a number")?,
            ["option", name, value] => set_option(&mut self.plan.options, name, value)?,
            _ => self.take_step(line, words)?,
        }
        Ok(())
    }

    fn take_step(&mut self, line: &str, mut words: Vec<&str>) -> Result<(), LineError> {
        // The command or query follows the number of the request.
        let behind = words
            .iter()
            .enumerate()
            .find_map(|(place, word)| match *word {
                "request" => Some(place + 3),
                "in-session" => Some(place + 7),
                _ => None,
            });
        let is_request = |at: &usize| words.get(*at).is_some_and(|word| !word.starts_with('@'));
        let Some(behind) = behind.filter(is_request) else {
            self.lines.push(line.parse()?);
            return Ok(());
        };
        let what = words.remove(behind);
        let line: Line = words.join(" ").parse()?;
        if let Some(op) = line.step.asks() {
            let command = what.parse().map(Request::Command);
            let request = command.or_else(|_| what.parse().map(Request::Query));
            let expected = "a register command like a=5, a+=5 or a:3>5, or a register";
            let request = request.map_err(|_| LineError::new(expected, what))?;
            self.requests.insert(op, request);
        }
        self.lines.push(line);
        Ok(())
    }

    /// Plays the schedule to its end, or to the first violation.
    pub(crate) fn play(&self, trace: bool) -> Play {
        let ask = |op, _: &_| self.requests.get(&op).cloned();
        Play::of(play(register_setup(&self.plan), &self.lines, trace, &ask))
    }

    /// Plays the schedule and returns the violation, if any.
    #[must_use]
    pub fn violation(&self) -> Option<Violation> {
        self.play(false).violation
    }

    /// Plays the schedule and returns its events.
    #[must_use]
    pub fn trace(&self) -> Trace {
        self.play(true).trace
    }

    /// Returns the number of steps.
    #[must_use]
    pub const fn step_count(&self) -> usize {
        self.lines.len()
    }

    /// Plays the schedule in a test.
    ///
    /// # Panics
    ///
    /// If an invariant is violated.
    pub fn assert_clean(&self) {
        if let Some(violation) = self.violation() {
            panic!("{violation}");
        }
    }
}

impl fmt::Display for Schedule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "nodes {}", self.plan.nodes)?;
        if self.plan.spares > 0 {
            writeln!(f, "spares {}", self.plan.spares)?;
        }
        if self.plan.profile != Profile::Quiet {
            writeln!(f, "profile {}", self.plan.profile)?;
        }
        if !self.plan.priorities.is_empty() {
            let priorities: Vec<String> = self.plan.priorities.iter().map(u32::to_string).collect();
            writeln!(f, "priorities {}", priorities.join(" "))?;
        }
        if let Some(plant) = &self.plant {
            writeln!(f, "plant {plant}")?;
        }
        let default = fields(&Options::default());
        for (name, value) in fields(&self.plan.options) {
            if value.is_u64() && default.get(&name) != Some(&value) {
                writeln!(f, "option {name} {value}")?;
            }
        }
        if self.plan.seed != 0 {
            writeln!(f, "option seed {}", self.plan.seed)?;
        }
        let WalOptions {
            segment_bytes,
            tail_bytes_max,
        } = self.plan.wal_options;
        if segment_bytes != WAL_OPTIONS.segment_bytes {
            writeln!(f, "segment_bytes {segment_bytes}")?;
        }
        if tail_bytes_max != WAL_OPTIONS.tail_bytes_max {
            writeln!(f, "log_tail_bytes_max {tail_bytes_max}")?;
        }
        for line in &self.lines {
            // The command or query follows the number of the request.
            let text = line.to_string();
            let op = line.step.asks();
            let (head, at) = text.split_at(text.find(" @").unwrap_or(text.len()));
            match op.and_then(|op| self.requests.get(&op)) {
                Some(Request::Command(command)) => writeln!(f, "{head} {command}{at}")?,
                Some(Request::Query(query)) => writeln!(f, "{head} {query}{at}")?,
                None => writeln!(f, "{text}")?,
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::Schedule;

    #[test]
    fn a_parsed_schedule_prints_the_same_text() {
        let text = "nodes 3\npriorities 1 2 1\nplant E02\noption election_timeout 500000000\nsegment_bytes 4096\n\
                    seed 1 7\nstart 1\nhold timeout 1 @17\n\
                    deliver 1>2 RequestVote term=1 last=0@0 #2\nrequest 1 7 a:1>2 @99\nrequest 2 8 b\nregister 1 9\n\
                    in-session 1 10 9 1 1 7 a:1>2 @5\n\
                    lose-power 2 77\ndoom 3 4\ndoom 3 4 5\nact 1\nflip 1 spare 17\nroom 2 100\nroom 2\n\
                    turn-off 1 3\nfail-sync 3\nmend-disk 3\nunreachable 1 2\ndown 1 2\n";
        let schedule = Schedule::parse(text).unwrap();
        assert_eq!(schedule.to_string(), text);
    }

    #[test]
    fn invalid_lines_are_reported_with_their_number() {
        for (text, line) in [
            ("nodes 3\n\n# fine\nexplode 1", 4),
            ("nodes 0", 1),
            ("option no_such 1", 1),
            ("start", 1),
            ("deliver 1-2 Heartbeat", 1),
            ("request 1 1 a-5", 1),
            ("lose-power 1 x", 1),
            ("option election_timeout 1", 1),
            ("segment_bytes 17\nnodes 3", 2),
            ("request 1 5", 1),
        ] {
            let error = Schedule::parse(text).unwrap_err();
            assert_eq!(error.line, line, "{text}: {error}");
        }
    }
}
