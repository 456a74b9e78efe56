//! Stories: shrunk failures as text and as pictures.
//!
//! A failure that a state machine can cause is told by its commands, its replies and the faults. Any other is told by the
//! steps of the protocol.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;

use raft_core::collections::IdMap;
use raft_core::{NodeId, RoleKind, Time};

use super::shrink::Shrunk;
use super::timeline::Timeline;
use crate::events::class::EventClass;
use crate::events::trace::{Happening, Trace};
use crate::excerpts::{joined, shortened};
use crate::judge::{OUTSIDE_THE_LOG, PART, Violation};
use crate::panics::quietly;
use crate::simulation::{Asked, Keep, Runner, Simulation};
use crate::workload::Workload;
use crate::world::player::Play;

/// How often a shrunk run is tried, because it may depend on the order of a hash map.
const ATTEMPTS: usize = 20;
/// The most lines that are shown if the choice of the commands does not matter.
const ARBITRARY_LINES_MAX: usize = 12;
/// A failure that needs more requests than this needs their number, for example to fill a batch.
const BATCH_MIN: usize = 32;
/// The same for the lines of a story. They include the requests that extend a run, which no plan lists.
const LINES_MAX: usize = 200;

impl<W: Workload + Send + Sync + 'static> Simulation<W> {
    /// Formats a minimal run of this simulation.
    ///
    /// If the state machine can have caused the violation, the story has every applied command with its reply, the queries
    /// and the faults. Otherwise it has one line for each step of the protocol.
    #[must_use]
    pub fn story(&self, shrunk: &Shrunk) -> String {
        self.runner().story(shrunk)
    }

    /// Draws a minimal run of this simulation as a [`Timeline`], and returns the HTML page.
    #[must_use]
    pub fn picture(&self, shrunk: &Shrunk) -> String {
        self.runner().picture(shrunk)
    }
}

impl Runner {
    pub(crate) fn story(&self, shrunk: &Shrunk) -> String {
        if !shrunk.violation.invariant.concerns_machine() {
            return shrunk.steps(&self.request_texts(shrunk));
        }
        let Play { violation, trace } = self.again(shrunk);
        let mut story = title(violation.as_ref().unwrap_or(&shrunk.violation));
        if violation.is_none() {
            let _ = writeln!(
                story,
                "# The run passes when repeated: the machine {OUTSIDE_THE_LOG}"
            );
        }
        // A failure that comes and goes may not shrink, and its commands are not the cause.
        let is_luck = violation.is_none() || shrunk.violation.is_unrepeatable();
        let lines = lines(&trace, |_| true).into_iter();
        let lines = Vec::from_iter(lines.map(|(_, line)| shortened(&line)));
        let is_batch = shrunk.plan.requests.len() > BATCH_MIN || lines.len() > LINES_MAX;
        story
            + &joined(
                lines,
                if is_luck || is_batch {
                    ARBITRARY_LINES_MAX
                } else {
                    usize::MAX
                },
            )
    }

    pub(crate) fn picture(&self, shrunk: &Shrunk) -> String {
        let Play { violation, trace } = self.again(shrunk);
        let timeline = Timeline {
            title: &format!("seed {}, shrunk", shrunk.plan.seed),
            subtitle: "",
            nodes: shrunk.plan.servers(),
            trace: &trace,
            violation: violation.as_ref(),
        };
        timeline.page(true)
    }

    /// Repeats a minimal run with a trace. For a single node, the plan shows as little as the steps, and has times.
    fn again(&self, shrunk: &Shrunk) -> Play {
        let attempt = || {
            if shrunk.lines.is_empty() || shrunk.plan.servers() == 1 {
                let course = self.course(&shrunk.plan, Keep::TRACE);
                if shrunk.lines.is_empty() || course.report.violation.is_some() {
                    let violation = course.report.violation;
                    let trace = course.trace.unwrap_or_default();
                    return Play { violation, trace };
                }
            }
            self.play(&shrunk.plan, &shrunk.lines, true)
        };
        let failed = (1..ATTEMPTS).find_map(|_| {
            let Play { violation, trace } = quietly(attempt);
            let violation = Some(shrunk.violation.again(violation)?);
            Some(Play { violation, trace })
        });
        failed.unwrap_or_else(|| quietly(attempt))
    }

    fn request_texts(&self, shrunk: &Shrunk) -> BTreeMap<u64, String> {
        if shrunk.lines.is_empty() {
            return self.course(&shrunk.plan, Keep::SCHEDULE).requests;
        }
        let world = self.replayed(&shrunk.plan, &shrunk.lines, false);
        world.group.requester.texts()
    }
}

impl Shrunk {
    /// Formats the steps of the minimal run, without the commands. [`Simulation::story`] shows them.
    #[must_use]
    pub fn story(&self) -> String {
        let mut story = self.steps(&BTreeMap::new());
        if self.violation.invariant.concerns_machine() {
            story += "# `Simulation::story` shows the commands and their replies.\n";
        }
        story
    }

    /// Formats the minimal run, one line for each step, with the texts of requests.
    fn steps(&self, texts: &BTreeMap<u64, String>) -> String {
        let text = |op| match texts.get(&op) {
            Some(text) => format!(": {text}"),
            None => String::new(),
        };
        let mut story = title(&self.violation);
        if self.lines.is_empty() {
            for fault in &self.plan.faults {
                let _ = writeln!(story, "at {} ms: {fault}", fault.at.0 / 1_000_000);
            }
            for Asked { at, target, op } in &self.plan.requests {
                let at = at.0 / 1_000_000;
                let text = text(*op);
                let _ = writeln!(story, "at {at} ms: request {op} to {target}{text}");
            }
        }
        for line in &self.lines {
            let text = line.step.asks().map(text).unwrap_or_default();
            let _ = writeln!(story, "{line}{text}");
        }
        story
    }
}

/// Returns the first lines of a story: the violation, and each state that it describes.
pub(crate) fn title(violation: &Violation) -> String {
    format!("# {violation}\n").replace(PART, "\n#   ")
}

/// Returns the events of a trace that the author of a state machine or a client cares about. `shows` selects the requests.
pub(crate) fn lines(trace: &Trace, shows: impl Fn(u64) -> bool) -> Vec<(Time, String)> {
    let mut lines: Vec<(Time, String)> = Vec::new();
    let mut queries = IdMap::new();
    let mut started = BTreeSet::new();
    let mut leader = None::<NodeId>;
    let mut is_time_last = false;
    for event in &trace.events {
        let class = event.what.class();
        if let EventClass::Query { op, text } = class {
            queries.insert(op, text);
        }
        #[expect(clippy::wildcard_enum_match_arm, reason = "the rest is the protocol")]
        let line = match &event.what {
            Happening::Applied {
                index, op, text, ..
            } if op.is_none_or(&shows) => {
                format!("entry {index}: {text}")
            }
            Happening::Answer { node, op, text } if shows(*op) => match queries.remove(op) {
                Some(query) if class == EventClass::SuccessfulAnswer => {
                    format!("node {node} answers the query {query}: {text}")
                }
                Some(_) | None => continue,
            },
            Happening::Role {
                node,
                role: RoleKind::Leader,
                ..
            } if leader.replace(*node).is_some() => {
                format!("node {node} becomes the leader")
            }
            Happening::Up { node, .. } if !started.insert(*node) => {
                format!("node {node} starts again")
            }
            Happening::Disk { .. } if class == EventClass::RoutineDiskWork => continue,
            Happening::Down { .. } | Happening::Disk { .. } | Happening::Pause { .. } => {
                format!("node {}", event.what)
            }
            Happening::Cut { text, .. }
            | Happening::Heal { text, .. }
            | Happening::Clock { text, .. } => text.clone(),
            _ => continue,
        };
        // Of consecutive changes of the clock, the last one is enough.
        let is_time = class == EventClass::ClockEntry;
        lines.pop_if(|_| is_time && is_time_last);
        lines.push((event.at, line));
        is_time_last = is_time;
    }
    lines
}
