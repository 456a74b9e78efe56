//! Messages between recorded nodes, and links that lost or delayed them.
//!
//! A message that its receiver did not record was lost, if the receiver was recorded at that time. After a short failure of a
//! link, TCP sends the messages again, so they arrive late.

use std::collections::BTreeMap;

use raft_core::{NodeId, Span};

use super::clocks::Shift;
use super::replayed::{Message, Replayed};
use crate::events::trace::Fate;

/// The time after which a message that has not arrived is lost.
const PATIENCE: i128 = 500_000_000;
/// The time on the way from which a message is late.
const LATE: i128 = 100_000_000;
/// The time without messages after which nothing is known about a link, for example between two recordings.
const UNKNOWN: i128 = 5_000_000_000;
/// The number of messages in a row that must be lost or late for a link to be listed. A few are lost with every connection.
const HELD_MIN: usize = 3;

/// A message on the common time line.
#[derive(Debug)]
pub(super) struct Passed {
    /// The place of its sender, and its own place among the sent messages.
    pub(super) place: (usize, usize),
    pub(super) from: NodeId,
    pub(super) to: NodeId,
    pub(super) sent: i128,
    /// The time of its arrival; for a lost message, that of its departure.
    pub(super) at: i128,
    pub(super) fate: Fate,
}

impl Passed {
    fn is_held(&self) -> bool {
        self.fate == Fate::Lost || self.at - self.sent > LATE
    }
}

/// A time in which a link delivered nothing.
#[derive(Debug)]
pub(super) struct BadLink {
    pub(super) from: NodeId,
    pub(super) to: NodeId,
    /// When the first of the messages was sent.
    pub(super) since: i128,
    /// When the next message arrived, or the last one was sent if none did.
    pub(super) until: i128,
    /// The number of messages that were lost or late.
    pub(super) held: usize,
    /// The messages in the other direction that arrived in time, and all of them.
    pub(super) back: (usize, usize),
}

/// Returns all messages whose fate is known, in the order of their departure.
pub(super) fn messages(nodes: &[Replayed], shifts: &[Shift]) -> Vec<Passed> {
    let mut all = Vec::new();
    for (from, sender) in nodes.iter().enumerate() {
        let mut arrived = BTreeMap::<u64, Vec<(usize, &Message)>>::new();
        for (to, receiver) in nodes.iter().enumerate() {
            let received = receiver.received.iter().rev();
            for message in received.filter(|message| message.peer == sender.node) {
                arrived.entry(message.key).or_default().push((to, message));
            }
        }
        for (number, message) in sender.sent.iter().enumerate() {
            let sent = shifts[from].common(message.at);
            let found = arrived.get_mut(&message.key).and_then(Vec::pop);
            let (at, fate) = match found {
                Some((to, arrived)) => {
                    if sent < shifts[to].common(nodes[to].first) {
                        // It waited for its receiver to start.
                        continue;
                    }
                    let at = shifts[to].common(arrived.at);
                    (at.max(sent), Fate::Delivered)
                }
                None if is_recorded(nodes, shifts, message.peer, sent) => (sent, Fate::Lost),
                None => continue,
            };
            all.push(Passed {
                place: (from, number),
                from: sender.node,
                to: message.peer,
                sent,
                at,
                fate,
            });
        }
    }
    all.sort_by_key(|message| message.sent);
    all
}

/// Returns whether a node was recorded at a time and for a while after it.
fn is_recorded(nodes: &[Replayed], shifts: &[Shift], node: NodeId, at: i128) -> bool {
    let mut recorded = nodes.iter().zip(shifts);
    recorded.any(|(other, shift)| {
        let (first, last) = (shift.common(other.first), shift.common(other.last));
        other.node == node && first <= at && at + PATIENCE <= last
    })
}

/// Returns the times in which links delivered nothing, in order.
pub(super) fn bad_links(messages: &[Passed]) -> Vec<BadLink> {
    let mut links = BTreeMap::<(NodeId, NodeId), Vec<&Passed>>::new();
    for message in messages {
        let link = (message.from, message.to);
        links.entry(link).or_default().push(message);
    }
    let mut all = Vec::new();
    for ((from, to), passed) in &links {
        let mut start = 0;
        for run in passed
            .chunk_by(|one, next| one.is_held() == next.is_held() && next.sent - one.sent < UNKNOWN)
        {
            let end = start + run.len();
            if run[0].is_held() && run.len() >= HELD_MIN {
                let (since, last) = (run[0].sent, run[run.len() - 1].sent);
                let late = run.iter().filter(|it| it.fate == Fate::Delivered);
                let after = passed.get(end).filter(|it| it.sent - last < UNKNOWN);
                let next = late.chain(after).map(|it| it.at).min();
                let until = next.unwrap_or(last);
                let back = links.get(&(*to, *from));
                let back = back.map_or((0, 0), |back| arrived(back, since, until));
                all.push(BadLink {
                    from: *from,
                    to: *to,
                    since,
                    until,
                    held: run.len(),
                    back,
                });
            }
            start = end;
        }
    }
    all.sort_by_key(|outage| outage.since);
    all
}

/// Returns how many of the messages that were sent in a time arrived in time, and how many there were.
fn arrived(messages: &[&Passed], since: i128, until: i128) -> (usize, usize) {
    let first = messages.partition_point(|message| message.sent < since);
    let end = messages.partition_point(|message| message.sent <= until);
    let sent = &messages[first..end.max(first)];
    let arrived = sent.iter().filter(|it| !it.is_held());
    (arrived.count(), sent.len())
}

/// Returns how many messages were on their way while their receiver heard nothing, if none arrived.
pub(super) fn held(
    messages: &[Passed],
    link: (NodeId, NodeId),
    until: i128,
    silence: Span,
) -> Option<usize> {
    // The last message that arrived may seem later than it was, because clocks are not aligned exactly.
    let since = until - i128::from(silence.0) * 7 / 8;
    let first = messages.partition_point(|message| message.sent < since);
    let sent = messages[first..].iter();
    let sent = sent.take_while(|message| message.sent < until);
    let mut sent = sent.filter(|message| (message.from, message.to) == link);
    let is_held = |message: &Passed| message.fate == Fate::Lost || message.at >= until;
    let held = sent.clone().count();
    (held > 0 && sent.all(is_held)).then_some(held)
}
