//! The timeline of an incident.
//!
//! A busy node handles a hundred thousand messages a second. So the picture has those around the moments that matter:
//! changes of role, alerts, and the end.

use raft_core::Time;

use super::Incident;
use super::links::Passed;
use crate::timeline::Timeline;
use crate::trace::{Happening, Trace};

/// The time before and after such a moment whose messages are drawn.
const AROUND: i128 = 500_000_000;
/// The number of messages that a browser can draw.
const MESSAGES_MAX: usize = 20_000;

impl Incident {
    /// Returns the timeline as an HTML page.
    #[must_use]
    pub fn html(&self, title: &str) -> String {
        let mut events: Vec<(i128, Happening)> = Vec::new();
        for (node, shift) in self.nodes.iter().zip(&self.shifts) {
            let own = node.events.iter();
            events.extend(own.map(|(at, what)| (shift.common(*at), what.clone())));
        }
        events.extend(self.cuts());
        let mut moments: Vec<i128> = events.iter().map(|(at, _)| *at).collect();
        let ends = self.nodes.iter().zip(&self.shifts);
        moments.extend(ends.map(|(node, shift)| shift.common(node.last)));
        moments.sort_unstable();
        let is_near = |at: i128| {
            let next = moments.partition_point(|moment| *moment < at - AROUND);
            moments
                .get(next)
                .is_some_and(|moment| *moment <= at + AROUND)
        };
        let near = self.messages.iter().filter(|message| is_near(message.at));
        let mut messages: Vec<&Passed> = near.collect();
        messages.sort_by_key(|message| message.at);
        let surplus = messages.len().saturating_sub(MESSAGES_MAX);
        messages.drain(..surplus);

        let sent = messages.iter().map(|message| message.sent);
        let start = events.iter().map(|(at, _)| *at).chain(sent).min();
        let start = start.unwrap_or(0);
        let time = |at: i128| Time(u64::try_from(at - start).unwrap_or(0));
        events.extend(messages.into_iter().map(|message| {
            let sent = &self.nodes[message.place.0].sent[message.place.1];
            let what = Happening::Message {
                from: message.from,
                to: message.to,
                sent: time(message.sent),
                name: sent.name,
                text: sent.text.clone(),
                fate: message.fate,
            };
            (message.at, what)
        }));
        events.sort_by_key(|(at, _)| *at);
        let mut trace = Trace::default();
        for (at, what) in events {
            trace.note(time(at), what);
        }
        let highest = self.nodes.iter().map(|node| node.node.0).max();
        let begins = super::summary::moment(start);
        let subtitle = format!("begins at {begins} UTC; messages around changes and alerts only");
        Timeline {
            title,
            subtitle: &subtitle,
            nodes: highest.unwrap_or(0),
            trace: &trace,
            violation: None,
        }
        .page(true)
    }

    /// Returns when links stopped delivering messages, and when they began again.
    fn cuts(&self) -> Vec<(i128, Happening)> {
        let mut all = Vec::new();
        for outage in &self.bad_links {
            let (from, to) = (outage.from, outage.to);
            let links = vec![(from, to)];
            let text = format!("messages from node {from} to node {to} are lost or late");
            all.push((outage.since, Happening::Cut { links, text }));
            let links = vec![(from, to)];
            let text = format!("messages from node {from} to node {to} arrive in time again");
            all.push((outage.until, Happening::Heal { links, text }));
        }
        all
    }
}
