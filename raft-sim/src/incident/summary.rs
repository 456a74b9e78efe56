//! The summary of an incident for operators.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use raft_core::collections::sort_by_key;
use raft_core::record::{Calendar, Kind, Note};
use raft_core::{LeaderChangeReason, NodeId, Span, Time};

use super::evidence::Gap;
use super::links::{BadLink, Delivery};
use super::members::Members;
use super::{Incident, Outage, links};

/// The number of broken rules that are listed.
const BROKEN_MAX: usize = 20;
/// The number of links with lost messages that are listed.
const LINKS_MAX: usize = 40;
/// The number of causes that are listed for an outage.
const CAUSES_MAX: usize = 4;

/// A change of leader, from the notes of all nodes.
struct Change {
    /// The time of the first note.
    at: Time,
    /// The kind of the notes that know most about it.
    kind: Kind,
    /// The different reasons in the notes of that kind.
    reasons: Vec<String>,
}

/// Returns a common time as date and time of day. Without a calendar, the date is in 1970.
pub(super) fn moment(common: i128) -> Calendar {
    Calendar(Time(u64::try_from(common).unwrap_or(0)))
}

/// Returns a length of time in the unit that suits it.
fn length(span: Span) -> String {
    match span.0 / 1_000_000 {
        millis @ ..1_000 => format!("{millis} ms"),
        millis @ ..120_000 => format!("{}.{} s", millis / 1_000, millis / 100 % 10),
        millis => format!("{} h {} min", millis / 3_600_000, millis / 60_000 % 60),
    }
}

impl fmt::Display for Outage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let since = Calendar(self.since);
        let lasted = length(self.until - self.since);
        write!(f, "{since} for {lasted}")?;
        if self.is_open {
            write!(f, ", and has not ended")?;
        }
        let mut causes = self.causes.iter().take(CAUSES_MAX);
        write!(f, ": {}", causes.next().map_or("", String::as_str))?;
        causes.try_for_each(|cause| write!(f, "\n    also: {cause}"))?;
        write!(f, "\n    ")?;
        for (node, (since, until)) in &self.nodes {
            write!(f, "at node {node} for {}, ", length(*until - *since))?;
        }
        write!(f, "failed requests: {}", self.failed)
    }
}

impl fmt::Display for Gap {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [from, to] = [self.period.start, self.period.end].map(Calendar);
        write!(f, "node {} from {from} to {to}: {}", self.node, self.why)
    }
}

impl Incident {
    /// Returns the words for a list without entries. It is a plain "none" only if the files would show every entry.
    fn nothing_noted(&self) -> &'static str {
        if self.notes.values().all(|own| own.notes.is_empty()) {
            "not known: the files have no history and no recording"
        } else if !self.knows_members {
            "not known: the files do not name the members, so they may lack some; otherwise none"
        } else if self.gaps.is_empty() {
            "none"
        } else {
            "not known for the periods without evidence; otherwise none"
        }
    }

    /// Returns the notes of all nodes whose kind meets a condition, in the order of time.
    fn notes_of(&self, kinds: impl Fn(Kind) -> bool) -> Vec<(NodeId, &Note)> {
        let all = self.notes.iter();
        let all = all.flat_map(|(node, own)| own.notes.iter().map(|note| (*node, note)));
        let mut notes: Vec<_> = all.filter(|(_, note)| kinds(note.kind)).collect();
        sort_by_key(&mut notes, |(_, note)| note.at);
        notes
    }

    /// Returns the changes of leader, each with the reasons of the nodes that know most about it.
    fn changes(&self) -> Vec<(Time, String)> {
        // All nodes name a change in the same words, before the first colon of their note.
        let mut all = BTreeMap::<&str, Change>::new();
        for (_, note) in self.notes_of(|kind| matches!(kind, Kind::Leader | Kind::LeaderHeard)) {
            let (subject, reason) = note.text.split_once(": ").unwrap_or((&note.text, ""));
            let change = all.entry(subject).or_insert(Change {
                at: note.at,
                kind: note.kind,
                reasons: Vec::new(),
            });
            // A node that knows the cause outranks those that have only heard of the change.
            if note.kind == Kind::Leader && change.kind == Kind::LeaderHeard {
                change.kind = Kind::Leader;
                change.reasons.clear();
            }
            if note.kind == change.kind && !change.reasons.iter().any(|known| known == reason) {
                change.reasons.push(reason.to_string());
            }
        }

        let changes = all
            .into_iter()
            .map(|(subject, Change { at, reasons, .. })| {
                let lost = self.lost_messages(subject);
                let reason = lost.unwrap_or_else(|| reasons.join("; "));
                (at, format!("leader: {subject}: {reason}"))
            });
        changes.collect()
    }

    /// Returns the reason for a change of leader, if the replays show why a node heard nothing. `subject` names the change in the
    /// words of a history, which has no other key for it.
    fn lost_messages(&self, subject: &str) -> Option<String> {
        for (node, shift) in self.nodes.iter().zip(&self.shifts) {
            for seen in &node.changes {
                let at = shift.common(seen.at);
                if let (LeaderChangeReason::Silence(silence), Some(to)) = (&seen.reason, seen.to)
                    && subject == format!("node {} to node {to}, term {}", seen.from, seen.term)
                    && let Some(held) =
                        links::held(&self.messages, seen.from, node.node, at, *silence)
                {
                    let why = seen.explain(node.node);
                    return Some(format!("{why}, because {held} messages were lost or late"));
                }
            }
        }
        None
    }

    /// Returns all events besides outages and failed requests, in the order of time.
    pub(super) fn events(&self) -> Vec<(Time, String)> {
        let mut events = self.changes();
        let mut configurations = BTreeSet::new();
        let kinds = [
            Kind::Started,
            Kind::Stopped,
            Kind::Ended,
            Kind::Members,
            Kind::Disk,
            Kind::Order,
            Kind::Remark,
            Kind::Gap,
            Kind::Erased,
        ];
        for (node, note) in self.notes_of(|kind| kinds.contains(&kind)) {
            if note.kind != Kind::Members {
                let mut text = format!("node {node}: {}", note.text);
                if note.count > 1 {
                    text += &format!(" ({} times in {})", note.count, length(note.length));
                }
                events.push((note.at, text));
            } else if Members::of(note).is_some() && configurations.insert(&note.text) {
                // Every node notes each configuration, which is listed once.
                events.push((note.at, format!("members: {}", note.text)));
            }
        }

        for link in self.bad_links.iter().take(LINKS_MAX) {
            let BadLink { from, to, held, .. } = link;
            let Delivery { sent, in_time } = link.back;
            let since = moment(link.since).0;
            let lasted = length(moment(link.until).0 - since);
            let text = format!(
                "link: {held} messages from node {from} to node {to} were lost or late in {lasted}, while {in_time} of {sent} in \
                 the other direction arrived in time"
            );
            events.push((since, text));
        }
        if let Some(link) = self.bad_links.get(LINKS_MAX) {
            let count = self.bad_links.len() - LINKS_MAX;
            let text = format!("link: {count} further periods with lost or late messages");
            events.push((moment(link.since).0, text));
        }
        sort_by_key(&mut events, |(at, _)| *at);
        events
    }

    /// Describes the recording at a place: its period, why it was saved, the result of its replay, and how its clock is aligned.
    fn write_node(&self, place: usize, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let node = &self.nodes[place];
        let shift = self.shifts[place];
        if node.has_events() {
            let from = moment(shift.common(node.first));
            let to = moment(shift.common(node.last));
            writeln!(f, "node {} ({}), {from} to {to}", node.node, node.name)?;
        } else {
            writeln!(f, "node {} ({}), without any event", node.node, node.name)?;
        }
        let reason = &self.recordings[place].occasion().reason;
        writeln!(f, "  saved because: {reason}")?;
        let calls = node.calls;
        match (&node.panic, node.differs) {
            (Some(panic), _) => writeln!(f, "  after {calls} calls, the replay {panic}")?,
            (None, Some(call)) => writeln!(
                f,
                "  the replay differs from the node at call {call} of {calls}: the recording is incomplete, or the node ran \
                 another program"
            )?,
            (None, None) => writeln!(f, "  the replay of {calls} calls does what the node did")?,
        }
        match shift.error {
            // The clock is the reference, or is aligned exactly.
            Some(0) => Ok(()),
            Some(error) => writeln!(
                f,
                "  its clock is aligned by messages, to within {}.{:03} ms",
                error / 1_000_000,
                error / 1_000 % 1_000
            ),
            None => writeln!(f, "  its clock is that of its machine, not aligned"),
        }
    }
}

impl fmt::Display for Incident {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let outages = self.outages.iter().map(Outage::to_string);
        let nothing = self.nothing_noted();
        write_list(f, "outages (times in UTC)", outages, usize::MAX, nothing)?;
        if !self.gaps.is_empty() {
            let gaps = self.gaps.iter().map(Gap::to_string);
            write_list(f, "\nperiods without evidence", gaps, usize::MAX, "")?;
        }

        let events = self.events().into_iter();
        let events = events.map(|(at, text)| format!("{} {text}", Calendar(at)));
        write_list(f, "\nevents", events, usize::MAX, nothing)?;

        let failed = self.notes_of(|kind| matches!(kind, Kind::Failed | Kind::Refused));
        let failed = failed.into_iter().map(|(node, note)| {
            let at = Calendar(note.at);
            let count = note.count;
            let lasted = length(note.length);
            format!("{at} {count} in {lasted} at node {node}: {}", note.text)
        });
        write_list(f, "\nfailed requests", failed, usize::MAX, nothing)?;

        let unbroken = if self.nodes.is_empty() {
            "not known: the files have no recording that can be replayed"
        } else {
            "none in the recordings"
        };
        write_list(
            f,
            "\nbroken rules",
            self.broken().into_iter(),
            BROKEN_MAX,
            unbroken,
        )?;

        writeln!(f)?;
        if let Some((one, other)) = self.strangers() {
            writeln!(
                f,
                "{one} and {other} are from different clusters, whose events are mixed here"
            )?;
        }
        for line in &self.sources {
            writeln!(f, "{line}")?;
        }
        (0..self.nodes.len()).try_for_each(|place| self.write_node(place, f))
    }
}

/// Writes a title, and at most `most` lines below it, or else the text `empty`.
fn write_list(
    f: &mut fmt::Formatter<'_>,
    title: &str,
    lines: impl ExactSizeIterator<Item = String>,
    most: usize,
    empty: &str,
) -> fmt::Result {
    writeln!(f, "{title}")?;
    let count = lines.len();
    for line in lines.take(most) {
        writeln!(f, "  {line}")?;
    }
    match count {
        0 => writeln!(f, "  {empty}"),
        _ if count > most => writeln!(f, "  and {} more", count - most),
        _ => Ok(()),
    }
}
