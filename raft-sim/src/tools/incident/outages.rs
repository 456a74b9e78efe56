//! The periods in which clients were not served, from the notes of all nodes.

use std::collections::BTreeMap;

use raft_core::record::{Kind, Note};
use raft_core::{NodeId, Span, Time};

use super::evidence::{Downtime, Evidence, Notes};

/// The gap up to which periods count as one.
const GAP: Span = Span::from_millis(500);
/// The number of earlier outages that a period may belong to.
const OVERLAPPING_MAX: usize = 16;
/// The length below which a period without failed requests is not listed. A planned transfer of leadership is shorter.
const NOTICEABLE: Span = Span::from_millis(100);

/// The beginning of a cause that only repeats an error of requests.
const FAILED: &str = "requests failed: ";

/// A period in which a node had no leader, its requests failed, or no majority and none of the recorded nodes ran.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Outage {
    /// The beginning, in nanoseconds since 1970. Without a calendar, it is on the clock of the first recording.
    pub since: Time,
    /// The end, or the last time that the files cover.
    pub until: Time,
    /// Whether it had not ended then.
    pub is_open: bool,
    /// The beginning and the end at each affected node.
    pub nodes: BTreeMap<NodeId, (Time, Time)>,
    /// The causes that the nodes have seen, in the order of time, and then the errors of requests.
    pub causes: Vec<String>,
    /// The number of requests that failed.
    pub failed: u64,
}

pub(super) fn outages(notes: &Notes, evidence: &Evidence) -> Vec<Outage> {
    let periods = notes
        .iter()
        .flat_map(|(node, (notes, end))| periods(*node, notes, *end));
    let downtimes = evidence.downtimes().into_iter().map(of_downtime);
    let mut periods: Vec<Outage> = periods.chain(downtimes).collect();
    periods.sort_by_key(|period| period.since);
    let mut all: Vec<Outage> = Vec::new();
    for period in periods {
        let mut latest = all.iter_mut().rev().take(OVERLAPPING_MAX);
        match latest.find(|outage| outage.goes_on_with(&period)) {
            Some(last) => last.join(period),
            None => all.push(period),
        }
    }
    all.iter_mut()
        .for_each(|outage| outage.causes.sort_by_key(|cause| cause.starts_with(FAILED)));
    all.retain(|outage| {
        outage.is_open || outage.failed > 0 || outage.until - outage.since >= NOTICEABLE
    });
    all
}

impl Outage {
    /// A node that has served meanwhile begins another outage, even if a node that is cut off prolongs this one. So does the
    /// end of all nodes, which is a period of none.
    fn goes_on_with(&self, next: &Self) -> bool {
        let own = next.nodes.keys().find_map(|node| self.nodes.get(node));
        !next.nodes.is_empty() && next.since <= own.map_or(self.until, |(_, until)| *until) + GAP
    }

    fn join(&mut self, next: Self) {
        // The later end decides: others may have recovered after the files of one node end.
        if next.until >= self.until {
            (self.until, self.is_open) = (next.until, next.is_open);
        }
        self.failed = self.failed.saturating_add(next.failed);
        for (node, (since, until)) in next.nodes {
            let known = self.nodes.entry(node).or_insert((since, until));
            known.1 = known.1.max(until);
        }
        for cause in next.causes {
            if !self.causes.contains(&cause) {
                self.causes.push(cause);
            }
        }
    }
}

/// Returns the periods of one node.
fn periods(node: NodeId, notes: &[Note], end: Time) -> Vec<Outage> {
    let period = |note: &Note, until: Time| Outage {
        since: note.at,
        until,
        nodes: [(node, (note.at, until))].into(),
        causes: vec![note.text.clone()],
        ..Outage::default()
    };
    let (mut all, mut open) = (Vec::new(), None::<&Note>);
    for note in notes {
        let until = note.at + note.length;
        if note.kind == Kind::Outage {
            open = Some(note);
        } else if note.kind == Kind::Recovered {
            open.take_if(|open| open.at <= until);
            let mut period = period(note, until);
            if note.count > 1 {
                period.causes[0] = format!(
                    "{} times, each for less than a second: {}",
                    note.count, note.text
                );
            }
            all.push(period);
        } else if note.kind == Kind::Failed {
            all.push(Outage {
                failed: note.count,
                causes: vec![format!("{FAILED}{}", note.text)],
                ..period(note, until)
            });
        } else if matches!(note.kind, Kind::Started | Kind::Stopped | Kind::Ended) {
            all.extend(open.take().map(|open| period(open, note.at.max(open.at))));
        }
    }
    all.extend(open.map(|open| Outage {
        is_open: true,
        ..period(open, end.max(open.at))
    }));
    all
}

fn of_downtime(downtime: Downtime) -> Outage {
    Outage {
        since: downtime.period.start,
        until: downtime.period.end,
        is_open: downtime.is_open,
        causes: vec!["none of the recorded nodes ran".to_string()],
        ..Outage::default()
    }
}
