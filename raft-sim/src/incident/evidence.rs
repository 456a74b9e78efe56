//! The times at which the files tell something about each node, and the periods about which they tell nothing.
//!
//! Invariant: a node counts as running or as down only at times that its own files cover.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use raft_core::collections::{VecMap, set_of, sort_by_key};
use raft_core::record::{Kind, Note};
use raft_core::{NodeId, Span, Time};

use super::members::Members;

/// The difference up to which files count as beginning or ending together. A history is touched once a second, and the files
/// are collected one after the other.
const TOLERANCE: Span = Span::from_millis(2_000);

/// The notes of each node.
pub(super) type Notes = VecMap<NodeId, NodeNotes>;

/// The notes of one node, from its histories, or else from the replays of its recordings.
#[derive(Debug, Default)]
pub(super) struct NodeNotes {
    pub(super) notes: Vec<Note>,
    /// The last time that they cover.
    pub(super) end: Time,
    /// The places of the notes that mark the beginning of a replay. A history has none.
    pub(super) replay_starts: Vec<usize>,
}

/// The files of each node.
pub(super) type Covered = VecMap<NodeId, Files>;

/// The periods that the files of one node cover.
#[derive(Debug, Default)]
pub(super) struct Files {
    pub(super) periods: Vec<Range<Time>>,
    /// Whether these are histories. Recordings have nothing that a port refused before it reached the node.
    pub(super) are_histories: bool,
}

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
enum Lack {
    NoFiles,
    NotCovered,
    OnlyRecordings,
    /// The cause with this place among the node's [`Course::lost`].
    Noted(usize),
}

/// A period in which too little is known about a member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Gap {
    pub(super) node: NodeId,
    pub(super) period: Range<Time>,
    lack: Lack,
    pub(super) why: String,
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
    nodes: VecMap<NodeId, Course>,
    /// The configurations, each with the time at which a node first noted it.
    configurations: Vec<(Time, Members)>,
    /// The times at which a state can change, in order. The last one is the end of the files.
    moments: Vec<Time>,
}

/// The states of one node over time.
#[derive(Debug)]
struct Course {
    files: Files,
    lost: Vec<LostNotes>,
    /// Each state with its beginning, in order.
    changes: Vec<(Time, State)>,
}

/// A period about which a history lacks notes.
#[derive(Debug)]
struct LostNotes {
    period: Range<Time>,
    cause: String,
}

impl Course {
    /// Derives the states of a node from its notes.
    fn new(node: NodeId, notes: &[Note], files: Files) -> Self {
        let mut changes = Vec::new();
        let mut lost = Vec::new();
        // The last note about each kind of failure, since the start of the process.
        let mut failures = BTreeMap::<&str, &Note>::new();
        for note in notes {
            if note.kind == Kind::Started {
                changes.push((note.at, State::Serving));
                failures.clear();
            } else if note.kind == Kind::Stopped {
                changes.push((note.at, State::Down));
            } else if note.kind == Kind::Ended {
                changes.push((note.at, State::Down));
                // The process may have counted failures that it never noted. The earliest such period contains the others.
                let periods = failures
                    .values()
                    .filter_map(|failure| uncounted(failure, note.at));
                lost.extend(periods.min_by_key(|lost| lost.period.start));
            } else if note.kind == Kind::Failed {
                failures.insert(&note.text, note);
            } else if note.kind == Kind::Gap {
                lost.push(LostNotes {
                    period: note.at..note.at + note.length,
                    cause: note.text.clone(),
                });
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
        sort_by_key(&mut changes, |(at, _)| *at);
        Self {
            files,
            lost,
            changes,
        }
    }

    /// Returns the state at a time, which is unknown where notes were lost or no file covers it.
    fn state(&self, at: Time) -> State {
        if let Some(place) = self.lost.iter().position(|lost| lost.period.contains(&at)) {
            State::Unknown(Lack::Noted(place))
        } else if self.files.periods.iter().any(|period| period.contains(&at)) {
            self.noted(at)
        } else {
            State::Unknown(Lack::NotCovered)
        }
    }

    /// Returns the state that the latest note up to a time gives, whether or not a file covers that time.
    fn noted(&self, at: Time) -> State {
        // The oldest notes of a long history are dropped, so it may begin without a start.
        latest(&self.changes, at).copied().unwrap_or(State::Serving)
    }

    /// Returns the state at a time, or at the end of a file that was collected just before.
    fn recent_state(&self, at: Time) -> State {
        let state = self.state(at);
        let has_just_ended =
            |period: &Range<Time>| (period.end..period.end + TOLERANCE).contains(&at);
        if state == State::Unknown(Lack::NotCovered)
            && self.files.periods.iter().any(has_just_ended)
        {
            self.noted(at)
        } else {
            state
        }
    }

    /// Returns the times at which [`Course::state`] or [`Course::recent_state`] can change, in any order.
    fn moments(&self) -> impl Iterator<Item = Time> {
        let covered = &self.files.periods;
        let periods = covered
            .iter()
            .chain(self.lost.iter().map(|lost| &lost.period));
        let ends = periods.flat_map(|period| [period.start, period.end]);
        let tolerated = covered.iter().map(|period| period.end + TOLERANCE);
        let changes = self.changes.iter().map(|(at, _)| *at);
        ends.chain(tolerated).chain(changes)
    }
}

/// Returns the period before the sudden end of a process in which it may have counted further failures like its last ones.
///
/// A journal doubles the interval of its notes about repetitions, and keeps the count in memory meanwhile.
fn uncounted(failure: &Note, end: Time) -> Option<LostNotes> {
    let noted_until = failure.at + failure.length;
    // The next note was due after twice the interval of this one. Three times leaves a margin.
    let next_note = noted_until + failure.length.times(3) + TOLERANCE;
    let why = "its process ended before it had noted whether further requests failed";
    (end < next_note).then(|| LostNotes {
        period: noted_until..end,
        cause: why.to_string(),
    })
}

/// Returns the last value of an ordered list that begins no later than a time.
fn latest<T>(list: &[(Time, T)], at: Time) -> Option<&T> {
    let count = list.partition_point(|(since, _)| *since <= at);
    list[..count].last().map(|(_, value)| value)
}

impl Evidence {
    /// Derives the states of the nodes that have files, and the configurations of their cluster.
    pub(super) fn new(notes: &Notes, covered: Covered) -> Self {
        let periods = covered.values().flat_map(|files| &files.periods);
        let end = periods.map(|period| period.end).max();
        let mut nodes = VecMap::new();
        for (node, files) in covered {
            nodes.insert(node, Course::new(node, &notes[&node].notes, files));
        }
        let moments = nodes.values().flat_map(Course::moments);
        let moments = set_of(moments.filter(|at| Some(*at) <= end));

        let mut all: Vec<&Note> = notes.values().flat_map(|own| &own.notes).collect();
        sort_by_key(&mut all, |note| note.at);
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

    /// Returns why too little is known about a node at a time, if so.
    fn lack(&self, node: NodeId, at: Time) -> Option<Lack> {
        let Some(course) = self.nodes.get(&node) else {
            return Some(Lack::NoFiles);
        };
        match course.state(at) {
            State::Unknown(lack) => Some(lack),
            State::Serving | State::Idle | State::Down => {
                (!course.files.are_histories).then_some(Lack::OnlyRecordings)
            }
        }
    }

    /// Returns the reason for a lack of evidence in words.
    fn explain(&self, node: NodeId, lack: Lack) -> String {
        let why = match lack {
            Lack::NoFiles => "none of the files is from this node",
            Lack::NotCovered => "its files do not cover this period",
            Lack::OnlyRecordings => {
                "its history is missing, and a recording lacks the errors of its port"
            }
            Lack::Noted(place) => &self.nodes[&node].lost[place].cause,
        };
        why.to_string()
    }

    /// Returns whether any note names the members.
    pub(super) const fn knows_members(&self) -> bool {
        !self.configurations.is_empty()
    }

    /// Returns the members at a time. Before any note names them, these are the first known ones, and the nodes that have files.
    fn members(&self, at: Time) -> BTreeSet<NodeId> {
        if let Some(members) = latest(&self.configurations, at) {
            return members.all.clone();
        }
        let first = self
            .configurations
            .first()
            .into_iter()
            .flat_map(|(_, members)| &members.all);
        first.chain(self.nodes.keys()).copied().collect()
    }

    /// Returns the periods without evidence, by their beginning.
    pub(super) fn gaps(&self) -> Vec<Gap> {
        let mut gaps: Vec<Gap> = Vec::new();
        // The place of each node's latest gap.
        let mut places = VecMap::<NodeId, usize>::new();
        for (&start, &end) in self.moments.iter().zip(self.moments.iter().skip(1)) {
            for node in self.members(start) {
                let Some(lack) = self.lack(node, start) else {
                    continue;
                };
                // A gap with the same cause that ends here is extended.
                let last = places.get(&node).map(|place| &mut gaps[*place]);
                if let Some(last) = last.filter(|gap| gap.lack == lack && gap.period.end == start) {
                    last.period.end = end;
                } else {
                    places.insert(node, gaps.len());
                    let period = start..end;
                    let why = self.explain(node, lack);
                    gaps.push(Gap {
                        node,
                        period,
                        lack,
                        why,
                    });
                }
            }
        }

        // Files that were collected one after the other end at slightly different times, which is no gap.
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

    /// Whether the cluster is known to be down at a time: no recorded node serves, and at least half of the voters are down.
    fn is_down(&self, at: Time) -> bool {
        let state_of = |node: &NodeId| self.nodes.get(node).map(|course| course.recent_state(at));
        if self
            .nodes
            .keys()
            .any(|node| state_of(node) == Some(State::Serving))
        {
            return false;
        }

        let is_down = |node: &&NodeId| state_of(node) == Some(State::Down);
        match latest(&self.configurations, at) {
            Some(members) => {
                2 * members.voters.iter().filter(is_down).count() >= members.voters.len()
            }
            // Histories of release 0.1.0 name the members only when they change. One node alone says nothing about the others.
            None => self.nodes.keys().filter(is_down).count() > 1,
        }
    }
}
