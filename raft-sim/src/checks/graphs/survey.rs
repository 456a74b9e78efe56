//! Summary of the results of many graphs.

use std::cmp::Reverse;
use std::fmt;

use raft_core::Span;
use raft_core::collections::{set_of, sort, sort_by_key};

use super::course::{Course, Outcome, timeouts};
use super::digraph::Digraph;
use super::table::table;

/// A graph with the results of its runs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GraphReport {
    /// The graph.
    pub graph: Digraph,
    /// Results of the runs: every kind of node leads once in every round.
    pub courses: Vec<(Course, Outcome)>,
}

impl GraphReport {
    /// Runs a graph `rounds` times with each kind of node as the leader at the cut.
    pub fn run(graph: Digraph, rounds: u64) -> Self {
        let courses = Course::all_of(graph, rounds);
        let courses = courses.map(|course| (course, course.run())).collect();
        Self { graph, courses }
    }

    /// Returns the runs in which a new command was committed.
    pub fn commits(&self) -> impl Iterator<Item = &Course> {
        let courses = self.courses.iter();
        let commits = courses.filter(|(_, outcome)| outcome.committed.is_some());
        commits.map(|(course, _)| course)
    }

    /// Returns the runs that violate an invariant.
    pub fn broken(&self) -> impl Iterator<Item = &(Course, Outcome)> {
        let courses = self.courses.iter();
        courses.filter(|(_, outcome)| outcome.violation.is_some())
    }
}

/// Connectivity of a graph, best first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Class {
    /// The largest fully connected set is a majority; `missing` nodes are outside it.
    Mutual { missing: u32 },
    /// Some node has links in both directions to a majority, but these nodes are not fully connected.
    Center,
    /// No node has links in both directions to a majority.
    Nobody,
}

impl Class {
    fn of(graph: Digraph) -> Self {
        if graph.has_mutual_majority() {
            let missing = graph.nodes() - graph.largest_mutual_set();
            return Self::Mutual { missing };
        }
        if graph.centers().is_empty() {
            return Self::Nobody;
        }
        Self::Center
    }

    fn name(self, nodes: u32) -> String {
        match self {
            Self::Mutual { missing } => format!("{} nodes, fully connected", nodes - missing),
            Self::Center => "one node with a majority".to_string(),
            Self::Nobody => "no node with a majority".to_string(),
        }
    }
}

/// The results of many graphs.
#[derive(Clone, Debug)]
pub struct Survey {
    nodes: u32,
    rounds: u64,
    reports: Vec<GraphReport>,
}

impl Survey {
    /// Creates a summary of graphs that all have `nodes` nodes. Keeps the order of the reports.
    pub const fn new(nodes: u32, rounds: u64, reports: Vec<GraphReport>) -> Self {
        Self {
            nodes,
            rounds,
            reports,
        }
    }

    /// Returns the reports, one for each graph.
    pub fn reports(&self) -> &[GraphReport] {
        &self.reports
    }

    /// Returns whether any graph has a node with links to and from a majority. Only such graphs can make progress.
    pub fn proves_something(&self) -> bool {
        let mut graphs = self.reports.iter().map(|report| report.graph);
        graphs.any(|graph| !graph.centers().is_empty())
    }

    /// Returns whether any run violates an invariant.
    pub fn is_broken(&self) -> bool {
        self.reports.iter().flat_map(GraphReport::broken).count() > 0
    }

    fn of(&self, wanted: impl Fn(Digraph) -> bool) -> impl Iterator<Item = &GraphReport> {
        self.reports
            .iter()
            .filter(move |report| wanted(report.graph))
    }

    /// Returns the totals of some graphs as cells: the numbers of graphs, runs, runs with a new commit and steady runs,
    /// and the median and longest time until commits were steady.
    fn tally(&self, wanted: impl Fn(Digraph) -> bool) -> Vec<String> {
        let reports: Vec<&GraphReport> = self.of(wanted).collect();
        if reports.is_empty() {
            return vec!["–".to_string(); 6];
        }
        let courses = reports.iter().flat_map(|report| &report.courses);
        let commits = reports.iter().flat_map(|report| report.commits()).count();
        let steady = courses.clone().filter(|(_, outcome)| outcome.is_steady());
        let mut waits: Vec<Span> = steady.filter_map(|(_, outcome)| outcome.settled).collect();
        sort(&mut waits);
        let wait = |span: Option<&Span>| span.map_or("–".to_string(), |span| timeouts(*span));
        let counts = [reports.len(), courses.count(), commits, waits.len()];
        let mut cells: Vec<String> = counts.map(|count| count.to_string()).into();
        cells.extend([wait(waits.get(waits.len() / 2)), wait(waits.last())]);
        cells
    }

    fn by_class(&self) -> String {
        let head = [
            "links in both directions",
            "graphs",
            "runs",
            "commit",
            "steady",
            "median wait",
            "longest wait",
        ];
        let classes = set_of(self.reports.iter().map(|report| Class::of(report.graph)));
        let rows = classes.into_iter().map(|class| {
            let mut row = vec![class.name(self.nodes)];
            row.extend(self.tally(|graph| Class::of(graph) == class));
            row
        });
        table(&head, rows)
    }

    fn by_links(&self) -> String {
        let head = [
            "links left",
            "graphs with a connected majority",
            "runs",
            "steady",
            "median wait",
            "longest wait",
            "other graphs",
            "runs",
            "steady",
        ];
        let counts = set_of(self.reports.iter().map(|report| report.graph.links()));
        let rows = counts.into_iter().map(|links| {
            let of = |graph: &Digraph| graph.links() == links;
            let demanded = self.tally(|graph| of(&graph) && graph.has_mutual_majority());
            let others = self.tally(|graph| of(&graph) && !graph.has_mutual_majority());
            let mut row = vec![links.to_string()];
            row.extend(demanded[..2].iter().chain(&demanded[3..]).cloned());
            row.extend(others[..2].iter().chain(&others[3..4]).cloned());
            row
        });
        table(&head, rows)
    }

    /// Returns the runs of graphs with a fully connected majority, slowest first.
    fn slowest(&self) -> Vec<&(Course, Outcome)> {
        let demanded = self.of(Digraph::has_mutual_majority);
        let mut courses: Vec<_> = demanded.flat_map(|report| &report.courses).collect();
        sort_by_key(&mut courses, |(course, outcome)| {
            (Reverse(outcome.settled), *course)
        });
        courses
    }

    /// Returns the other graphs that commit in some of their runs, but not in all.
    fn undecided(&self) -> Vec<&GraphReport> {
        let undecided =
            |report: &&GraphReport| (1..report.courses.len()).contains(&report.commits().count());
        let others = self.of(|graph| !graph.has_mutual_majority());
        others.filter(undecided).collect()
    }

    /// Returns the runs in which commits were not steady, or terms began after the time limit.
    fn unsteady(&self) -> Vec<&(Course, Outcome)> {
        let courses = self.reports.iter().flat_map(|report| &report.courses);
        let unsteady = |(_, outcome): &&(Course, Outcome)| {
            outcome.late_terms > 0 || (outcome.committed.is_some() && !outcome.is_steady())
        };
        courses.filter(unsteady).collect()
    }
}

/// Number of items printed of each list; the rest is only counted.
const SHOWN: usize = 5;

fn show<T>(
    f: &mut fmt::Formatter<'_>,
    title: &str,
    of: &[T],
    line: impl Fn(&T) -> String,
) -> fmt::Result {
    if of.is_empty() {
        return writeln!(f, "\n{title}: none.");
    }
    writeln!(f, "\n{title}: {}.\n", of.len())?;
    for one in of.iter().take(SHOWN) {
        writeln!(f, "- {}", line(one))?;
    }
    match of.len() {
        more if more > SHOWN => writeln!(f, "- and {} more", more - SHOWN),
        _ => Ok(()),
    }
}

impl fmt::Display for Survey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let courses: usize = self.reports.iter().map(|report| report.courses.len()).sum();
        let graphs = self.reports.len();
        let nodes = self.nodes;
        let rounds = self.rounds;
        let size = format!("{graphs} graphs of {nodes} nodes, {courses} runs");
        writeln!(f, "{size} (rounds: {rounds})\n")?;
        write!(f, "{}\n{}", self.by_class(), self.by_links())?;
        let title = "Runs with a fully connected majority, longest wait first";
        show(f, title, &self.slowest(), |(course, outcome)| {
            let wait = outcome.settled.map_or("never steady".to_string(), timeouts);
            format!("{wait}: {course}")
        })?;
        let title = "Other graphs that commit in some runs only";
        show(f, title, &self.undecided(), |report| {
            let commits = report.commits().count();
            let of = report.courses.len();
            format!("`{}`: in {commits} of {of}", report.graph)
        })?;
        let title = "Runs that commit, but not steadily, or that begin terms after the time limit";
        show(f, title, &self.unsteady(), |(course, outcome)| {
            let wait = outcome.settled.map_or("never".to_string(), timeouts);
            let terms = outcome.late_terms;
            format!("{course}: steady after: {wait}, terms begun after the time limit: {terms}")
        })?;
        let broken: Vec<_> = self.reports.iter().flat_map(GraphReport::broken).collect();
        show(f, "Violated invariants", &broken, |(course, outcome)| {
            let violation = outcome.violation.as_ref().map(ToString::to_string);
            format!("{course}: {}", violation.unwrap_or_default())
        })
    }
}
