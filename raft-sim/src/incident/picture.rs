//! The timeline of an incident.
//!
//! A busy node handles a hundred thousand messages a second. So the picture has those around the moments that matter:
//! changes of role, alerts, and the ends of recordings.
//!
//! Invariant: a role comes from a recording, or else from the node's own history. Where neither tells it, it is unknown.

use std::ops::Range;

use raft_core::collections::{sort, sort_by_key};
use raft_core::record::Kind;
use raft_core::{NodeId, RoleKind, Term, Time};
use serde_json::{Value, json};

use super::Incident;
use super::evidence::NodeNotes;
use super::links::Passed;
use crate::analysis::timeline::{event, page};
use crate::events::trace::Happening;

/// The nanoseconds before and after such a moment whose messages are drawn.
const AROUND: u128 = 500_000_000;
/// The number of messages that a browser can draw. Those nearest to the moments are kept.
const MESSAGES_MAX: usize = 20_000;
const MILLISECOND: i128 = 1_000_000;

/// An event of the page, at its common time.
type Drawn = (i128, Value);

/// The period of one recording, on the common time line.
struct Recorded {
    period: Range<i128>,
    /// The role and the term at its end, if the node had a leader then.
    settled: Option<(RoleKind, Term)>,
}

impl Incident {
    /// Returns the timeline as an HTML page.
    #[must_use]
    pub fn html(&self, title: &str) -> String {
        let mut events = self.cuts();
        let mut moments = Vec::new();
        for (node, shift) in self.nodes.iter().zip(&self.shifts) {
            let own = node.events.iter();
            events.extend(own.map(|(at, what)| drawn(shift.common(*at), what)));
            moments.push(shift.common(node.last));
        }
        moments.extend(events.iter().map(|(at, _)| *at));
        for (node, notes) in &self.notes {
            events.extend(self.unrecorded(*node, notes));
        }
        let messages = self.messages_near(moments);

        // The times of the page are nanoseconds since the millisecond of its first event.
        let times = events.iter().map(|(at, _)| *at);
        let start = times.chain(messages.iter().map(|passed| passed.sent)).min();
        let origin_ms = start.unwrap_or(0).div_euclid(MILLISECOND);
        let time = |at: i128| u64::try_from(at - origin_ms * MILLISECOND).unwrap_or(0);
        events.extend(messages.into_iter().map(|message| {
            let sent = &self.nodes[message.replay].sent[message.number];
            let what = Happening::Message {
                from: message.from,
                to: message.to,
                sent: Time(time(message.sent)),
                name: sent.name,
                text: sent.text.clone(),
                fate: message.fate,
            };
            drawn(message.at, &what)
        }));
        sort_by_key(&mut events, |(at, _)| *at);
        for (at, event) in &mut events {
            event["t"] = json!(time(*at));
        }

        let outages = self.outages.iter().map(|outage| {
            let [since, until] = [outage.since, outage.until].map(|at| time(at.0.into()));
            let cause = outage.causes.first();
            json!({ "t": since, "until": until, "open": outage.is_open, "cause": cause })
        });
        page(&json!({
            "title": title,
            "subtitle": "messages around changes and alerts only",
            "nodes": self.notes.keys().map(|node| node.0).collect::<Vec<u64>>(),
            "origin_ms": origin_ms,
            "outages": outages.collect::<Value>(),
            "events": events.into_iter().map(|(_, event)| event).collect::<Value>(),
        }))
    }

    /// Returns the messages that are drawn: those within [`AROUND`] of one of the moments, the nearest first.
    fn messages_near(&self, mut moments: Vec<i128>) -> Vec<&Passed> {
        sort(&mut moments);
        let distance = |message: &&Passed| {
            // The nearest moment is the last one before the message, or the first one after it.
            let next = moments.partition_point(|moment| *moment < message.at);
            let around = moments[next.saturating_sub(1)..].iter().take(2);
            around.map(|moment| moment.abs_diff(message.at)).min()
        };
        let mut messages: Vec<&Passed> = self.messages.iter().collect();
        messages.retain(|message| distance(message) <= Some(AROUND));
        messages.sort_by_cached_key(distance);
        messages.truncate(MESSAGES_MAX);
        messages
    }

    /// Returns the periods in which a node was recorded.
    fn recorded(&self, node: NodeId) -> Vec<Recorded> {
        let mut all = Vec::new();
        for (replay, shift) in self.nodes.iter().zip(&self.shifts) {
            if replay.node == node && replay.has_events() {
                all.push(Recorded {
                    period: shift.common(replay.first)..shift.common(replay.last),
                    settled: replay.settled,
                });
            }
        }
        all
    }

    /// Whether an outage affects a node at a time.
    fn has_outage(&self, node: NodeId, at: Time) -> bool {
        let mut periods = self
            .outages
            .iter()
            .filter_map(|outage| outage.nodes.get(&node));
        periods.any(|(since, until)| (*since..=*until).contains(&at))
    }

    /// Returns the notes of a node, and its roles outside of its recordings.
    fn unrecorded(&self, node: NodeId, own: &NodeNotes) -> Vec<Drawn> {
        let has_history = own.replay_starts.is_empty();
        let recordings = self.recorded(node);
        // The end of the recordings that cover a time, if any does.
        let recorded_until = |at: i128| {
            let covering = recordings
                .iter()
                .filter(|recording| recording.period.contains(&at));
            covering.map(|recording| recording.period.end).max()
        };

        // Nothing is known after the last note.
        let mut roles = vec![derived(own.end.0.into(), node, None)];
        for Recorded { period, settled } in &recordings {
            // A role lasts beyond a recording if the history would tell of a change. During an outage, it would not.
            let at = super::summary::moment(period.end).0;
            let lasts = has_history && at < own.end && !self.has_outage(node, at);
            roles.push(derived(period.end, node, settled.filter(|_| lasts)));
        }

        let mut marks = Vec::new();
        let mut elected = 0;
        for (place, note) in own.notes.iter().enumerate() {
            // The beginning of a replay is no event of its node.
            if own.replay_starts.contains(&place) {
                continue;
            }
            let at = i128::from(note.at.0);
            let text = note.text.clone();
            if matches!(note.kind, Kind::Leader | Kind::LeaderHeard) && has_history {
                // A loss of less than a millisecond has the same time, and came before.
                elected = at + 1;
                roles.push(derived(elected, node, role_after(node, &text)));
            }
            if note.kind == Kind::Outage {
                // It can outlast an election, whose leader may be lost again without a note.
                roles.push(derived(at.max(elected), node, None));
            } else if note.kind == Kind::Recovered {
                // A loss that lasted must not be hidden by an election with the same time.
                let has_lasted = note.length.0 > 0;
                roles.push(derived(at + i128::from(has_lasted), node, None));
            } else if matches!(note.kind, Kind::Stopped | Kind::Ended) {
                // A recording proves that the node ran until its end.
                let at = recorded_until(at).unwrap_or(at);
                marks.push(drawn(at, &Happening::down(node, &text)));
            } else if note.kind == Kind::Started && recorded_until(at).is_none() {
                marks.push(drawn(at, &Happening::Up { node, text }));
            } else {
                marks.push(drawn(at, &Happening::remark(node, text)));
            }
        }

        // Within a recording, its replay provides the exact roles.
        roles.retain(|(at, _)| recorded_until(*at).is_none());
        [roles, marks].concat()
    }

    /// Returns when links stopped delivering messages, and when they began again.
    fn cuts(&self) -> Vec<Drawn> {
        let mut all = Vec::new();
        for outage in &self.bad_links {
            let from = outage.from;
            let to = outage.to;
            let links = vec![(from, to)];
            let text = format!("messages from node {from} to node {to} are lost or late");
            all.push(drawn(outage.since, &Happening::Cut { links, text }));
            let links = vec![(from, to)];
            let text = format!("messages from node {from} to node {to} arrive in time again");
            all.push(drawn(outage.until, &Happening::Heal { links, text }));
        }
        all
    }
}

/// Returns an event for the page. It gets its time there once the origin is known.
fn drawn(at: i128, what: &Happening) -> Drawn {
    (at, event(Time(0), what))
}

/// Returns a role that no recording shows; `None` is an unknown one.
fn derived(at: i128, node: NodeId, role: Option<(RoleKind, Term)>) -> Drawn {
    let term = role.map(|(_, term)| term.0);
    let role = role.map_or("unknown", |(role, _)| role.as_str());
    let event = json!({ "k": "role", "n": node.0, "role": role, "term": term, "derived": true });
    (at, event)
}

/// Returns the role of a node after its note `node 1 to node 3, term 2: …` or `node 3, term 2: …`.
fn role_after(node: NodeId, text: &str) -> Option<(RoleKind, Term)> {
    let (nodes, rest) = text.split_once(", term ")?;
    let leader = nodes.rsplit(' ').next()?;
    let term = Term(rest.split(':').next()?.parse().ok()?);
    if leader.parse() == Ok(node.0) {
        return Some((RoleKind::Leader, term));
    }
    Some((RoleKind::Follower, term))
}
