//! The JSON format of `raft-sim graphs --json`.

use serde::Serialize;

use super::survey::GraphReport;
use crate::analysis::sweep::Broken;

/// The results of one graph, written as a line of JSON.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
struct GraphRecord {
    /// Version of the simulator.
    version: &'static str,
    /// Number of nodes.
    nodes: u32,
    /// Remaining links.
    graph: String,
    /// Number of links; each direction counts.
    links: u32,
    /// Size of the largest fully connected set of nodes.
    mutual: u32,
    /// Nodes with links in both directions to a majority.
    centers: Vec<u64>,
    /// Results of the runs.
    courses: Vec<CourseRecord>,
}

/// The result of one run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
struct CourseRecord {
    /// Leader when the links were cut.
    leader: u64,
    /// Number of the random draw.
    round: u64,
    /// Time from the cut until the first new command was known to be committed.
    committed_ns: Option<u64>,
    /// Time from the cut until commits continued without a long pause.
    settled_ns: Option<u64>,
    /// Terms that began after the time limit.
    late_terms: u64,
    /// Leaders elected after the cut.
    elections: u64,
    /// Number of events.
    events: u64,
    /// Violated invariant.
    violation: Option<Broken>,
}

impl GraphReport {
    /// Returns the JSON record of the graph.
    pub fn record(&self) -> impl Serialize + use<> {
        let courses = self.courses.iter().map(|(course, outcome)| CourseRecord {
            leader: course.leader.0,
            round: course.round,
            committed_ns: outcome.committed.map(|span| span.0),
            settled_ns: outcome.settled.map(|span| span.0),
            late_terms: outcome.late_terms,
            elections: outcome.elections,
            events: outcome.events,
            violation: outcome.violation.as_ref().map(Broken::of),
        });
        GraphRecord {
            version: env!("CARGO_PKG_VERSION"),
            nodes: self.graph.nodes(),
            graph: self.graph.to_string(),
            links: self.graph.links(),
            mutual: self.graph.largest_mutual_set(),
            centers: self.graph.centers().iter().map(|node| node.0).collect(),
            courses: courses.collect(),
        }
    }
}
