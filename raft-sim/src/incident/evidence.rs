//! The times at which the files tell something about each node, and the periods about which they tell nothing.
//!
//! Invariant: a node counts as running or as down only at times that its own files cover.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use raft_core::record::{Kind, Note};
use raft_core::{NodeId, Span, Time};

use super::members::Members;

/// The difference up to which files count as beginning or ending together. A history is touched once a second, and the files
/// are collected one after the other.
const TOLERANCE: Span = Span::from_millis(2_000);

/// The notes of each node, and the last time that they cover.
pub(super) type Notes = BTreeMap<NodeId, (Vec<Note>, Time)>;

/// The periods that the files of each node cover.
pub(super) type Covered = BTreeMap<NodeId, Vec<Range<Time>>>;

/// The state of a node, as far as the files tell it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    /// It runs, and takes itself for a member.
    Serving,
    /// It runs, and waits to be attached or was removed.
    Idle,
    Down,
    Unknown(Lack),
}

/// The reason why nothing is known about a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Lack {
    NoFiles,
    NotCovered,
    NotesLost,
}

/// A period in which nothing is known about a member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Gap {
    pub(super) node: NodeId,
    pub(super) period: Range<Time>,
    pub(super) lack: Lack,
}

/// A period in which none of the recorded nodes served, and too few others were left to do so.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Downtime {
    pub(super) period: Range<Time>,
    /// Whether it lasts until the end of the files.
    pub(super) is_open: bool,
}

/// The states of all nodes over time.
#[derive(Debug)]
pub(super) struct Evidence {
    nodes: BTreeMap<NodeId, Course>,
    /// The configurations, each with the time at which a node first noted it.
    configurations: Vec<(Time, Members)>,
    /// The times at which a state can change, in order. The last one is the end of the files.
    moments: Vec<Time>,
}

/// The states of one node over time.
#[derive(Debug)]
struct Course {
    covered: Vec<Range<Time>>,
    /// The periods whose notes the node could not write.
    lost: Vec<Range<Time>>,
    /// Each state with its beginning, in order.
    changes: Vec<(Time, State)>,
}

impl Course {
    fn new(node: NodeId, notes: &[Note], covered: Vec<Range<Time>>) -> Self {
        let mut changes = Vec::new();
        let mut lost = Vec::new();
        for note in notes {
            if note.kind == Kind::Started {
                changes.push((note.at, State::Serving));
            } else if matches!(note.kind, Kind::Stopped | Kind::Ended) {
                changes.push((note.at, State::Down));
            } else if note.kind == Kind::Gap {
                lost.push(note.at..note.at + note.length);
            } else if note.kind == Kind::Members {
                let is_member =
                    Members::of(note).is_some_and(|members| members.all.contains(&node));
                let state = if is_member {
                    State::Serving
                } else {
                    State::Idle
                };
                changes.push((note.at, state));
            }
        }
        changes.sort_by_key(|(at, _)| *at);
        Self {
            covered,
            lost,
            changes,
        }
    }

    fn state(&self, at: Time) -> State {
        if self.lost.iter().any(|period| period.contains(&at)) {
            return State::Unknown(Lack::NotesLost);
        }
        // The oldest notes of a long history are dropped, so it may begin without a start.
        let noted = latest(&self.changes, at).copied().unwrap_or(State::Serving);
        let is_covered = self.covered.iter().any(|period| period.contains(&at));
        // A node that has ended notes nothing more.
        let has_ended = noted == State::Down && self.covered.iter().all(|period| period.end <= at);
        if is_covered || has_ended {
            noted
        } else {
            State::Unknown(Lack::NotCovered)
        }
    }

    /// Returns whether the node served at a time, or at the end of a file that was collected just before.
    fn serves(&self, at: Time) -> bool {
        let state = self.state(at);
        let earlier = Time(at.0.saturating_sub(TOLERANCE.0));
        let has_just_served = state == State::Unknown(Lack::NotCovered)
            && self.covered.iter().any(|period| {
                let last = Time(period.end.0.saturating_sub(1));
                earlier < period.end && period.end <= at && self.state(last) == State::Serving
            });
        state == State::Serving || has_just_served
    }

    fn moments(&self) -> impl Iterator<Item = Time> {
        let periods = self.covered.iter().chain(&self.lost);
        let ends = periods.flat_map(|period| [period.start, period.end]);
        let tolerated = self.covered.iter().map(|period| period.end + TOLERANCE);
        let changes = self.changes.iter().map(|(at, _)| *at);
        ends.chain(tolerated).chain(changes)
    }
}

/// Returns the last value of an ordered list that begins no later than a time.
fn latest<T>(list: &[(Time, T)], at: Time) -> Option<&T> {
    let count = list.partition_point(|(since, _)| *since <= at);
    list[..count].last().map(|(_, value)| value)
}

impl Evidence {
    pub(super) fn new(notes: &Notes, covered: Covered) -> Self {
        let end = covered.values().flatten().map(|period| period.end).max();
        let mut nodes = BTreeMap::new();
        for (node, periods) in covered {
            nodes.insert(node, Course::new(node, &notes[&node].0, periods));
        }
        let moments = nodes.values().flat_map(Course::moments);
        let moments: BTreeSet<Time> = moments.filter(|at| Some(*at) <= end).collect();
        let mut all: Vec<&Note> = notes.values().flat_map(|(notes, _)| notes).collect();
        all.sort_by_key(|note| note.at);
        // A node that was away notes an old configuration again.
        let mut seen = BTreeSet::new();
        all.retain(|note| note.kind == Kind::Members && seen.insert(&note.text));
        let configurations = all
            .iter()
            .filter_map(|note| Some((note.at, Members::of(note)?)));
        Self {
            nodes,
            configurations: configurations.collect(),
            moments: moments.into_iter().collect(),
        }
    }

    fn state(&self, node: NodeId, at: Time) -> State {
        let course = self.nodes.get(&node);
        course.map_or(State::Unknown(Lack::NoFiles), |course| course.state(at))
    }

    /// Returns the members at a time. If no note names them, these are the nodes that have files.
    fn members(&self, at: Time) -> BTreeSet<NodeId> {
        match latest(&self.configurations, at) {
            Some(members) => members.all.clone(),
            None => self.nodes.keys().copied().collect(),
        }
    }

    /// Returns the periods without evidence, by their beginning.
    pub(super) fn gaps(&self) -> Vec<Gap> {
        let mut gaps: Vec<Gap> = Vec::new();
        // The place of each node's latest gap.
        let mut places = BTreeMap::<NodeId, usize>::new();
        for (&start, &end) in self.moments.iter().zip(self.moments.iter().skip(1)) {
            for node in self.members(start) {
                let State::Unknown(lack) = self.state(node, start) else {
                    continue;
                };
                let last = places.get(&node).map(|place| &mut gaps[*place]);
                if let Some(last) = last.filter(|gap| gap.lack == lack && gap.period.end == start) {
                    last.period.end = end;
                } else {
                    places.insert(node, gaps.len());
                    let period = start..end;
                    gaps.push(Gap { node, period, lack });
                }
            }
        }
        gaps.retain(|gap| {
            gap.lack != Lack::NotCovered || gap.period.end - gap.period.start > TOLERANCE
        });
        gaps
    }

    /// Returns the periods in which the cluster was down. While a member runs, its own notes tell of an outage.
    pub(super) fn downtimes(&self) -> Vec<Downtime> {
        let mut all: Vec<Downtime> = Vec::new();
        for &at in &self.moments {
            let is_down = self.is_down(at);
            if let Some(open) = all.last_mut().filter(|last| last.is_open) {
                open.period.end = at;
                open.is_open = is_down;
            } else if is_down {
                all.push(Downtime {
                    period: at..at,
                    is_open: true,
                });
            }
        }
        all
    }

    fn is_down(&self, at: Time) -> bool {
        if self.nodes.values().any(|course| course.serves(at)) {
            return false;
        }
        let is_down = |node: &&NodeId| self.state(**node, at) == State::Down;
        match latest(&self.configurations, at) {
            Some(members) => {
                2 * members.voters.iter().filter(is_down).count() >= members.voters.len()
            }
            // Histories of release 951e40cc name the members only when they change. One node alone says nothing about the others.
            None => self.nodes.keys().filter(is_down).count() > 1,
        }
    }
}
