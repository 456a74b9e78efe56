//! The summary of an incident for operators.

use std::collections::BTreeMap;
use std::fmt;

use raft_core::{LeaderChange, LeaderChangeReason, NodeId, Term, TransferCause};

use super::Incident;
use super::links;
use super::replayed::Replayed;

/// The number of broken rules that are listed.
const BROKEN_MAX: usize = 20;
/// The number of links with lost messages that are listed.
const OUTAGES_MAX: usize = 40;

/// A common time: of day, if the calendar is known.
pub(super) struct Moment(pub(super) i128);

impl fmt::Display for Moment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let millis = self.0.div_euclid(1_000_000);
        let (seconds, millis) = (millis.div_euclid(1_000), millis.rem_euclid(1_000));
        let of_day = seconds.rem_euclid(86_400);
        let (hours, minutes) = (of_day / 3_600, of_day / 60 % 60);
        write!(f, "{hours:02}:{minutes:02}:{:02}.{millis:03}", of_day % 60)
    }
}

/// A change of leader, as the recorded nodes have seen it.
#[derive(Default)]
struct Change {
    at: Option<i128>,
    /// Reasons in words, each with its weight.
    reasons: Vec<(u8, String)>,
}

/// Returns how much a reason tells. Those that tell less follow from the others.
const fn weight(reason: &LeaderChangeReason) -> u8 {
    if matches!(reason, LeaderChangeReason::LaterTerm(_)) {
        return 0;
    }
    let is_unknown = matches!(
        reason,
        LeaderChangeReason::Transferred(TransferCause::Unknown)
    );
    if is_unknown { 1 } else { 2 }
}

impl Incident {
    /// Returns the changes of leader, by the leaders before and after and the term.
    fn changes(&self) -> BTreeMap<(Term, NodeId, Option<NodeId>), Change> {
        let mut all = BTreeMap::<_, Change>::new();
        for (node, shift) in self.nodes.iter().zip(&self.shifts) {
            for seen in node.changes.iter().filter(|change| change.to.is_some()) {
                let change = all.entry((seen.term, seen.from, seen.to)).or_default();
                let at = shift.common(seen.at);
                change.at = Some(change.at.map_or(at, |before| before.min(at)));
                let reason = self.explain(node.node, at, seen);
                if !change.reasons.contains(&reason) {
                    change.reasons.push(reason);
                }
            }
        }
        all
    }

    /// Returns the reason that a node has seen, with its weight. Silence whose cause is known tells most.
    fn explain(&self, node: NodeId, at: i128, seen: &LeaderChange) -> (u8, String) {
        let reason = seen.explain(node);
        if let LeaderChangeReason::Silence(silence) = seen.reason
            && let Some(held) = links::held(&self.messages, (seen.from, node), at, silence)
        {
            let reason = format!("{reason}, because {held} messages were lost or late");
            return (3, reason);
        }
        (weight(&seen.reason), reason)
    }

    fn write_outages(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let lines = self.outages.iter().map(|outage| {
            let (since, until) = (Moment(outage.since), Moment(outage.until));
            let (from, to, (arrived, back)) = (outage.from, outage.to, outage.back);
            format!(
                "{since} to {until} node {from} to node {to}: {}, while {arrived} of {back} in the other direction \
                 arrived in time",
                outage.held
            )
        });
        let title = "links whose messages were lost or late";
        write_list(f, title, lines, OUTAGES_MAX)
    }

    fn write_node(&self, place: usize, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (node, shift) = (&self.nodes[place], self.shifts[place]);
        let (first, last) = (shift.common(node.first), shift.common(node.last));
        let (from, to) = (Moment(first), Moment(last));
        writeln!(f, "node {} ({}), {from} to {to}", node.node, node.name)?;
        let reason = &self.recordings[place].occasion().reason;
        writeln!(f, "  saved because: {reason}")?;
        match (&node.panic, node.differs) {
            (Some(panic), _) => writeln!(f, "  after {} calls, the replay {panic}", node.calls)?,
            (None, Some(call)) => writeln!(
                f,
                "  the replay differs from the node at call {call} of {}: the recording is incomplete, or the node ran \
                 another program",
                node.calls
            )?,
            (None, None) => writeln!(
                f,
                "  the replay of {} calls does what the node did",
                node.calls
            )?,
        }
        match shift.error {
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
        for place in 0..self.nodes.len() {
            self.write_node(place, f)?;
        }
        let mut changes: Vec<_> = self.changes().into_iter().collect();
        changes.sort_by_key(|(_, change)| change.at);
        let changes = changes.into_iter().map(|((term, from, to), change)| {
            let (at, to) = (Moment(change.at.unwrap_or(0)), to.unwrap_or_default());
            let most = change.reasons.iter().map(|(weight, _)| *weight).max();
            let reasons = change.reasons.iter();
            let reasons = reasons.filter(|(weight, _)| Some(*weight) == most);
            let reasons: Vec<&str> = reasons.map(|(_, reason)| reason.as_str()).collect();
            let reasons = reasons.join("; ");
            format!("{at} node {from} to node {to}, term {term}: {reasons}")
        });
        write_list(f, "changes of leader (times in UTC)", changes, usize::MAX)?;
        self.write_outages(f)?;
        write_failures(&self.nodes, f)?;
        write_list(f, "broken rules", self.broken().into_iter(), BROKEN_MAX)
    }
}

/// Writes a title, and at most `most` lines below it.
fn write_list(
    f: &mut fmt::Formatter<'_>,
    title: &str,
    lines: impl ExactSizeIterator<Item = String>,
    most: usize,
) -> fmt::Result {
    writeln!(f, "\n{title}")?;
    let count = lines.len();
    for line in lines.take(most) {
        writeln!(f, "  {line}")?;
    }
    match count {
        0 => writeln!(f, "  none"),
        _ if count > most => writeln!(f, "  and {} more", count - most),
        _ => Ok(()),
    }
}

fn write_failures(nodes: &[Replayed], f: &mut fmt::Formatter<'_>) -> fmt::Result {
    // A node that was restarted has several recordings.
    let mut all = BTreeMap::<(NodeId, &str), u64>::new();
    for node in nodes {
        for (error, times) in &node.failures {
            *all.entry((node.node, error)).or_default() += times;
        }
    }
    let line = |((node, error), times)| format!("{times} at node {node}: {error}");
    write_list(f, "failed requests", all.into_iter().map(line), usize::MAX)
}

#[cfg(test)]
mod tests {
    use super::Moment;

    #[test]
    fn moments_are_shown_as_time_of_day() {
        // 2026-12-22 14:02:11.123 UTC.
        let nanos = 1_797_948_131_123_456_789;
        assert_eq!(Moment(nanos).to_string(), "14:02:11.123");
        assert_eq!(Moment(-1).to_string(), "23:59:59.999");
    }
}
