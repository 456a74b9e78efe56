//! Incidents: recordings of production nodes, replayed and put together.
//!
//! Read first: [`raft_core::record`]. Any subset of the nodes is enough, and several recordings of one node are possible.
//!
//! ```
//! use raft_core::Span;
//! use raft_core::record::Recording;
//! use raft_sim::incident::Incident;
//! use raft_sim::{RegisterWorkload, Simulation};
//!
//! let simulation = Simulation::new(RegisterWorkload).nodes(3).time(Span::from_millis(1_000));
//! let (_, files) = simulation.recordings(7, 16 << 20);
//! let recordings = files.iter().map(|(node, file)| {
//!     let recording = Recording::read(file).expect("the file is whole");
//!     (format!("node-{node}.rec"), recording)
//! });
//! let incident = Incident::new(recordings);
//! assert!(incident.is_clean(), "{incident}");
//! ```

mod clocks;
mod clusters;
mod evidence;
mod links;
mod members;
mod outages;
mod picture;
mod promises;
mod replayed;
mod schedule;
mod summary;

use std::collections::BTreeMap;

use raft_core::collections::{IdMap, set_of, sort_by_key};
use raft_core::record::{Archive, Calendar, History, Kind, Recording};
use raft_core::{ClusterId, NodeId, Term, Time};

use self::clocks::{Shift, align, calendar_offset};
use self::clusters::{Lineage, Source};
use self::evidence::{Covered, Evidence, Gap, Notes};
use self::links::{BadLink, Passed};
use self::members::Members;
use self::replayed::Replayed;

// Not part of the API: only the command `raft-sim` and the tests of this crate use these.
#[doc(hidden)]
pub use self::{
    outages::Outage,
    schedule::{Repeated, ScheduleRefusal},
};

/// The replays of some recordings on one time line. `Display` prints a summary for operators.
#[derive(Debug)]
pub struct Incident {
    recordings: Vec<Recording>,
    /// The replay of each recording.
    nodes: Vec<Replayed>,
    shifts: Vec<Shift>,
    messages: Vec<Passed>,
    bad_links: Vec<BadLink>,
    notes: Notes,
    outages: Vec<Outage>,
    gaps: Vec<Gap>,
    knows_members: bool,
    /// One for each history.
    lineages: Vec<Lineage>,
    /// A line about each history, and about each file that cannot be read.
    sources: Vec<String>,
}

/// The notes of the files that were read so far. The fields are those of [`Incident`], and the periods that the files cover.
#[derive(Default)]
struct Collected {
    notes: Notes,
    covered: Covered,
    lineages: Vec<Lineage>,
    sources: Vec<String>,
}

impl Collected {
    /// Adds the notes of a history that other copies of it have not provided.
    fn add_history(&mut self, name: &str, history: History) {
        let node = history.node;
        let configurations = history.notes.iter().filter_map(Members::of);
        self.lineages.push(Lineage {
            name: name.to_string(),
            clusters: configurations.map(|members| members.cluster).collect(),
        });

        let starts = history.notes.iter().map(|note| note.at);
        let ends = history.notes.iter().map(|note| note.at + note.length);
        let first = starts.min().unwrap_or_default();
        let last = ends.max().unwrap_or_default();
        self.sources.push(format!(
            "node {node} ({name}), history from {} to {}",
            Calendar(first),
            Calendar(last)
        ));
        if !history.notes.is_empty() {
            let files = self.covered.get_or_default(node);
            files.periods.push(first..last);
            files.are_histories = true;
        }

        // Copies of one history overlap. Their last notes only say when they were made, and have counted for `last`.
        let known = self.notes.get_or_default(node);
        let seen = set_of(known.notes.iter().map(ToString::to_string));
        let mut new = history.notes;
        new.retain(|note| {
            !matches!(note.kind, Kind::Running | Kind::Down) && !seen.contains(&note.to_string())
        });
        // The notes of the later copy come last, because they may end what the earlier one left open.
        let place = if last >= known.end {
            known.notes.len()
        } else {
            0
        };
        known.notes.splice(place..place, new);
        known.end = known.end.max(last);
    }

    /// Adds the notes of a replay, on the common time line. The replays of one node have to come in order.
    fn add_replay(&mut self, replay: &Replayed, shift: Shift) {
        let common = |at: Time| summary::moment(shift.common(at)).0;
        let known = self.notes.get_or_default(replay.node);
        if !replay.notes.is_empty() {
            known.replay_starts.push(known.notes.len());
        }
        for mut note in replay.notes.iter().cloned() {
            note.at = common(note.at);
            known.notes.push(note);
        }
        known.end = common(replay.last);

        if replay.has_events() {
            let files = self.covered.get_or_default(replay.node);
            files
                .periods
                .push(common(replay.first)..common(replay.last));
        }
    }
}

/// Returns the replay of each recording.
///
/// They are replayed in the order in which they were saved, so that an event in two recordings counts for the earlier one.
fn replay_all(names: &[String], recordings: &[Recording]) -> Vec<Replayed> {
    let mut order: Vec<usize> = (0..recordings.len()).collect();
    sort_by_key(&mut order, |place| recordings[*place].occasion().at);
    let mut replays = Vec::new();
    for place in &order {
        replays.push(Replayed::new(&names[*place], &recordings[*place], &replays));
    }

    let by_place: IdMap<usize, Replayed> = order.into_iter().zip(replays).collect();
    by_place.into_values().collect()
}

impl Incident {
    /// Replays recordings, each with its name.
    pub fn new(recordings: impl IntoIterator<Item = (String, Recording)>) -> Self {
        let mut archive = Archive::default();
        archive.recordings.extend(recordings);
        Self::of(archive)
    }

    /// Replays the recordings of an archive, and reads its histories. For a node without one, the replays provide it.
    #[must_use]
    pub fn of(archive: Archive) -> Self {
        let (names, recordings): (Vec<String>, Vec<Recording>) =
            archive.recordings.into_iter().unzip();
        let nodes = replay_all(&names, &recordings);
        let calendars: Vec<i128> = recordings.iter().map(calendar_offset).collect();
        let shifts = align(&nodes, &calendars);
        let messages = links::messages(&nodes, &shifts);

        let mut collected = Collected::default();
        for (name, history) in archive.histories {
            collected.add_history(&name, history);
        }
        // A history tells more than a replay, so only nodes without one get the notes of their replays.
        let mut replays: Vec<_> = nodes.iter().zip(&shifts).collect();
        replays.retain(|(replay, _)| !collected.notes.contains_key(&replay.node));
        sort_by_key(&mut replays, |(replay, _)| (replay.boot, replay.last));
        for (replay, shift) in replays {
            collected.add_replay(replay, *shift);
        }

        let Collected {
            notes,
            covered,
            lineages,
            mut sources,
        } = collected;
        for (name, error) in &archive.unreadable {
            sources.push(format!("left out ({name}): {error}"));
        }
        let evidence = Evidence::new(&notes, covered);
        Self {
            bad_links: links::bad_links(&messages),
            outages: outages::outages(&notes, &evidence),
            gaps: evidence.gaps(),
            knows_members: evidence.knows_members(),
            lineages,
            recordings,
            nodes,
            shifts,
            messages,
            notes,
            sources,
        }
    }

    /// Returns the periods in which clients were not served, in the order of time.
    #[doc(hidden)]
    pub fn outages(&self) -> &[Outage] {
        &self.outages
    }

    /// Returns whether every replay did what its node did, and no rule was broken.
    #[must_use]
    pub fn is_clean(&self) -> bool {
        let same = |node: &Replayed| node.differs.is_none() && node.panic.is_none();
        self.nodes.iter().all(same) && self.broken().is_empty()
    }

    /// Returns the names of two recordings or histories whose nodes never belonged to the same cluster, not even through the
    /// other nodes. The clusters of one history, such as those before and after `solo`, count as one.
    #[must_use]
    pub fn strangers(&self) -> Option<(&str, &str)> {
        let recordings = self.nodes.iter().map(Source::Recording);
        let histories = self.lineages.iter().map(Source::History);
        let mut others: Vec<Source<'_>> = recordings.chain(histories).collect();
        // A node that was in no cluster may have been about to join one.
        others.retain(|source| source.names_cluster());
        let first = *others.first()?;
        // The group around the first file grows by each file that shares a cluster with it. Any file that is left is a stranger.
        let mut reached = vec![first];
        while let Some(known) = reached.pop() {
            reached.extend(others.extract_if(.., |other| other.shares_cluster(known)));
        }
        Some((first.name(), others.first()?.name()))
    }

    /// Returns the broken rules, in words.
    #[must_use]
    pub fn broken(&self) -> Vec<String> {
        let own = self.nodes.iter().flat_map(|node| {
            let broken = node.broken.iter();
            broken.map(move |text| format!("node {}: {text}", node.node))
        });
        let mut broken: Vec<String> = own.collect();
        // A promise can be broken to several nodes.
        broken.dedup();

        // Each term of a cluster has at most one leader.
        let mut leaders = BTreeMap::<(ClusterId, Term), NodeId>::new();
        for Replayed { node, led, .. } in &self.nodes {
            for &(cluster, term) in led {
                let first = leaders.entry((cluster, term)).or_insert(*node);
                if first != node {
                    broken.push(format!("node {first} and node {node} both led term {term}"));
                }
            }
        }
        broken
    }
}
