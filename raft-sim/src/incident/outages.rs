//! The periods in which clients were not served, from the notes of all nodes.

use std::collections::BTreeMap;

use raft_core::collections::sort_by_key;
use raft_core::record::{Kind, Note};
use raft_core::{NodeId, Span, Time};

use super::evidence::{Downtime, Evidence, Notes};

/// The gap up to which periods count as one.
const GAP: Span = Span::from_millis(500);
/// The number of earlier outages that a period may belong to.
const OVERLAPPING_MAX: usize = 16;
/// The length below which a period without failed requests is not listed. A planned transfer of leadership is shorter.
const NOTICEABLE: Span = Span::from_millis(100);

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

/// An outage while its parts are joined.
struct Period {
    outage: Outage,
    /// The errors of requests. They are only symptoms, so they become the last of the causes.
    errors: Vec<String>,
}

/// Returns the outages in the order of time. The periods of all nodes are joined where they overlap or nearly do.
pub(super) fn outages(notes: &Notes, evidence: &Evidence) -> Vec<Outage> {
    let mut periods = Vec::new();
    for (node, own) in notes {
        periods.extend(periods_of(*node, &own.notes, own.end));
    }
    periods.extend(evidence.downtimes().into_iter().map(Period::of_downtime));
    sort_by_key(&mut periods, |period| period.outage.since);

    let mut joined: Vec<Period> = Vec::new();
    for period in periods {
        let mut latest = joined.iter_mut().rev().take(OVERLAPPING_MAX);
        match latest.find(|earlier| earlier.outage.goes_on_with(&period.outage)) {
            Some(earlier) => earlier.join(period),
            None => joined.push(period),
        }
    }

    let outages = joined.into_iter().map(Period::into_outage);
    outages.filter(Outage::is_noticeable).collect()
}

impl Outage {
    /// Whether a period that begins later is a part of this outage.
    fn goes_on_with(&self, next: &Self) -> bool {
        // A period without nodes is one in which none ran. That is always an outage of its own.
        if next.nodes.is_empty() {
            return false;
        }
        // A node that has served meanwhile begins another outage, even if a node that is cut off prolongs this one. So the
        // node's own end counts, if it has one.
        let own = next.nodes.keys().find_map(|node| self.nodes.get(node));
        let until = own.map_or(self.until, |(_, until)| *until);
        next.since <= until + GAP
    }

    /// Whether clients can have noticed it, so that it is listed.
    fn is_noticeable(&self) -> bool {
        self.is_open || self.failed > 0 || self.until - self.since >= NOTICEABLE
    }
}

impl Period {
    /// Returns a period of one node that begins with a note, whose text is the cause.
    fn of_note(node: NodeId, note: &Note, until: Time) -> Self {
        let outage = Outage {
            since: note.at,
            until,
            nodes: [(node, (note.at, until))].into(),
            causes: vec![note.text.clone()],
            ..Outage::default()
        };
        Self {
            outage,
            errors: Vec::new(),
        }
    }

    fn of_downtime(downtime: Downtime) -> Self {
        let outage = Outage {
            since: downtime.period.start,
            until: downtime.period.end,
            is_open: downtime.is_open,
            causes: vec!["none of the recorded nodes ran".to_string()],
            ..Outage::default()
        };
        Self {
            outage,
            errors: Vec::new(),
        }
    }

    /// Adds a period that does not begin earlier.
    fn join(&mut self, next: Self) {
        let Outage {
            since: _,
            until,
            is_open,
            nodes,
            causes,
            failed,
        } = next.outage;
        let outage = &mut self.outage;

        // The later end decides: others may have recovered after the files of one node end.
        if until >= outage.until {
            outage.until = until;
            outage.is_open = is_open;
        }
        outage.failed = outage.failed.saturating_add(failed);
        for (node, (since, until)) in nodes {
            let (_, known_until) = outage.nodes.entry(node).or_insert((since, until));
            *known_until = until.max(*known_until);
        }
        add_missing(&mut outage.causes, causes);
        add_missing(&mut self.errors, next.errors);
    }

    fn into_outage(mut self) -> Outage {
        self.outage.causes.extend(self.errors);
        self.outage
    }
}

/// Appends the texts that a list does not contain yet.
fn add_missing(known: &mut Vec<String>, texts: Vec<String>) {
    for text in texts {
        if !known.contains(&text) {
            known.push(text);
        }
    }
}

/// Returns the periods in which one node did not serve, from its notes. `end` is the last time that they cover.
fn periods_of(node: NodeId, notes: &[Note], end: Time) -> Vec<Period> {
    let mut all = Vec::new();
    // The beginning of an outage whose end no note has told yet.
    let mut open: Option<&Note> = None;
    for note in notes {
        let until = note.at + note.length;
        if note.kind == Kind::Outage {
            open = Some(note);
        } else if note.kind == Kind::Recovered {
            // This note has the whole period, so it replaces the note of its beginning. An outage that began later stays open.
            open.take_if(|open| open.at <= until);
            let mut period = Period::of_note(node, note, until);
            if note.count > 1 {
                period.outage.causes[0] = format!(
                    "{} times, each for less than a second: {}",
                    note.count, note.text
                );
            }
            all.push(period);
        } else if note.kind == Kind::Failed {
            let mut period = Period::of_note(node, note, until);
            period.outage.failed = note.count;
            period.outage.causes.clear();
            period
                .errors
                .push(format!("requests failed: {}", note.text));
            all.push(period);
        } else if matches!(note.kind, Kind::Started | Kind::Stopped | Kind::Ended)
            && let Some(open) = open.take()
        {
            // The process that noted the outage is gone, and will never note its end.
            all.push(Period::of_note(node, open, note.at.max(open.at)));
        }
    }

    if let Some(open) = open {
        let mut period = Period::of_note(node, open, end.max(open.at));
        period.outage.is_open = true;
        all.push(period);
    }
    all
}
