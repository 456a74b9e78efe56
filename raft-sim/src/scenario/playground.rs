//! A scenario that is built interactively.
//!
//! Invariant: the lines determine the state completely, so `back` replays all lines but the last.

use std::fmt;

use crate::events::trace::{Happening, Trace, TraceEvent};
use crate::judge::Violation;

use super::stage::Stage;
use super::{ScenarioError, carry_out, updated, violated};

/// An interactive cluster that executes one command at a time and can undo them.
///
/// ```
/// use raft_sim::scenario::Playground;
///
/// // Hold every message until a command delivers it.
/// let mut playground = Playground::new("cluster 3\nhold *>*")?;
/// playground.command("campaign 1")?;
/// assert_eq!(playground.held().count(), 2);
/// // Node 2 grants its pre-vote. With that majority, node 1 starts an election.
/// playground.command("deliver 1>2")?;
/// playground.command("deliver 2>1")?;
/// assert!(playground.states().starts_with("1: candidate term=1"));
///
/// assert_eq!(playground.back().as_deref(), Some("deliver 2>1"));
/// assert!(playground.states().starts_with("1: pre-candidate term=0"));
/// // `raft-sim scenario` and tests can run this text.
/// println!("{}", playground.scenario());
/// # Ok::<(), raft_sim::scenario::ScenarioError>(())
/// ```
pub struct Playground {
    /// Commands and comments, and a `----` wherever states are compared.
    lines: Vec<String>,
    /// Lines that were undone, the latest last.
    undone: Vec<String>,
    stage: Option<Stage>,
    /// States after the last command.
    states: String,
    /// Number of events in the trace before the last command.
    told: usize,
    violation: Option<Violation>,
}

impl Playground {
    /// Executes the commands of a scenario. Does not compare the expected states.
    ///
    /// # Errors
    ///
    /// The first command that is invalid or impossible. A violated invariant is not an error here: see
    /// [`Playground::violation`].
    pub fn new(scenario: &str) -> Result<Self, ScenarioError> {
        let mut playground = Self {
            lines: Vec::new(),
            undone: Vec::new(),
            stage: None,
            states: String::new(),
            told: 0,
            violation: None,
        };
        let mut is_expected = false;
        for (place, line) in scenario.lines().map(str::trim).enumerate() {
            if !is_expected && !line.is_empty() && playground.violation.is_none() {
                playground.play(place + 1, line)?;
            }
            is_expected = (is_expected || line == "----") && !line.is_empty();
        }
        Ok(playground)
    }

    /// Executes a command, or adds a comment. `----` adds the current states; they are compared when the
    /// scenario is run.
    ///
    /// # Errors
    ///
    /// The command is invalid or impossible, and the state is unchanged; or an invariant is violated, and only
    /// [`Playground::back`] can continue.
    pub fn command(&mut self, line: &str) -> Result<(), ScenarioError> {
        if self.violation.is_none() {
            let result = self.play(self.lines.len() + 1, line.trim());
            // A command that fails may have been executed in part.
            result.inspect_err(|_| self.replay())?;
            self.undone.clear();
        }
        violated(self.lines.len(), self.violation.clone())
    }

    /// Undoes the last line and returns it.
    pub fn back(&mut self) -> Option<String> {
        // The first command creates the cluster and cannot be undone.
        let mut commands = self.lines.iter().filter(|line| is_command(line));
        let is_first = commands.next() == self.lines.last();
        let line = (!is_first).then(|| self.lines.pop())??;
        self.undone.push(line.clone());
        self.replay();
        Some(line)
    }

    /// Repeats the line that was undone last and returns it.
    pub fn forward(&mut self) -> Option<String> {
        let line = self.undone.pop()?;
        // This cannot fail: the line succeeded before in the same state.
        let _ = self.play(self.lines.len() + 1, &line);
        Some(line)
    }

    /// Returns the state of every node, and the replies since the previous command.
    pub fn states(&self) -> &str {
        &self.states
    }

    /// Returns the held messages, oldest first.
    pub fn held(&self) -> impl Iterator<Item = Happening> + use<'_> {
        self.stage.iter().flat_map(|stage| stage.traffic.held())
    }

    /// Returns the events that followed from the last command.
    pub fn events(&self) -> &[TraceEvent] {
        self.trace().map_or(&[], |trace| &trace.events[self.told..])
    }

    /// Returns all events; `None` before there is a cluster. Each command and each message takes a millisecond
    /// of the trace's time, and `wait` takes none.
    pub fn trace(&self) -> Option<&Trace> {
        self.stage.as_ref()?.world.group.trace.as_ref()
    }

    /// Returns the number of nodes.
    pub fn nodes(&self) -> u64 {
        let stage = self.stage.as_ref();
        stage.map_or(0, |stage| stage.world.nodes().count() as u64)
    }

    /// Returns the violated invariant, if any.
    pub const fn violation(&self) -> Option<&Violation> {
        self.violation.as_ref()
    }

    /// Returns all lines as a scenario that ends with the current states.
    pub fn scenario(&self) -> String {
        let mut text = String::new();
        let ends = self.lines.last().is_some_and(|line| line == "----");
        let last = (!ends).then_some("----");
        for line in self.lines.iter().map(String::as_str).chain(last) {
            text.push_str(line);
            text.push_str(if line == "----" { "\n\n" } else { "\n" });
        }
        // A scenario that violates an invariant has no states to expect, and is returned without them.
        updated(&text).map_or(text, |text| format!("{}\n", text.trim_end()))
    }

    fn play(&mut self, number: usize, line: &str) -> Result<(), ScenarioError> {
        self.told = self.trace().map_or(0, |trace| trace.events.len());
        if is_command(line) {
            match carry_out(&mut self.stage, number, line) {
                Err(ScenarioError::Violation { violation, .. }) => self.violation = Some(violation),
                result => result?,
            }
        }
        if let Some(stage) = &mut self.stage {
            stage.world.group.trace.get_or_insert_default();
            self.states = stage.states();
        }
        self.lines.push(line.to_string());
        Ok(())
    }

    fn replay(&mut self) {
        let lines = std::mem::take(&mut self.lines);
        self.stage = None;
        self.violation = None;
        for (place, line) in lines.iter().enumerate() {
            // This cannot fail: each line succeeded before in the same state.
            let _ = self.play(place + 1, line);
        }
    }
}

/// Returns whether a line is a command, not a comment or `----`.
fn is_command(line: &str) -> bool {
    line != "----" && !line.starts_with('#')
}

impl fmt::Debug for Playground {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Playground")
            .field("lines", &self.lines)
            .field("undone", &self.undone)
            .finish_non_exhaustive()
    }
}
