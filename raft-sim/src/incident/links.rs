//! Messages between recorded nodes, and links that lost or delayed them.
//!
//! A message that its receiver did not record was lost, if the receiver was recorded at that time. After a short failure of a
//! link, TCP sends the messages again, so they arrive late.

use raft_core::collections::{IdMap, VecMap, sort_by_key};
use raft_core::{NodeId, Span};

use super::clocks::Shift;
use super::replayed::{Message, Replayed};
use crate::events::trace::Fate;

/// The nanoseconds after which a message that has not arrived is lost.
const PATIENCE: i128 = 500_000_000;
/// The nanoseconds on the way from which a message is late.
const LATE: i128 = 100_000_000;
/// The nanoseconds without messages after which nothing is known about a link, for example between two recordings.
const UNKNOWN: i128 = 5_000_000_000;
/// The number of messages in a row that must be lost or late for a link to be listed. A few are lost with every connection.
const HELD_MIN: usize = 3;

/// A message on the common time line.
#[derive(Debug)]
pub(super) struct Passed {
    /// The place of its sender among the replays.
    pub(super) replay: usize,
    /// Its place among the messages that this replay has sent.
    pub(super) number: usize,
    pub(super) from: NodeId,
    pub(super) to: NodeId,
    pub(super) sent: i128,
    /// The time of its arrival; for a lost message, that of its departure.
    pub(super) at: i128,
    pub(super) fate: Fate,
}

impl Passed {
    /// Whether it was lost or late.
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
    /// The messages in the other direction during this time.
    pub(super) back: Delivery,
}

/// The number of messages that were sent on a link, and of those that arrived in time.
#[derive(Clone, Copy, Debug)]
pub(super) struct Delivery {
    pub(super) sent: usize,
    pub(super) in_time: usize,
}

/// Returns all messages whose fate is known, in the order of their departure.
pub(super) fn messages(nodes: &[Replayed], shifts: &[Shift]) -> Vec<Passed> {
    let mut all = Vec::new();
    for (from, sender) in nodes.iter().enumerate() {
        // The arrivals of this sender's messages by their key. Each list has the latest first, so that equal messages are matched
        // in order from its end.
        let mut arrived = IdMap::<u64, Vec<(usize, &Message)>>::new();
        for (to, receiver) in nodes.iter().enumerate() {
            let received = receiver.received.iter().rev();
            for message in received.filter(|message| message.peer == sender.node) {
                arrived.get_or_default(message.key).push((to, message));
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
                    // The clocks are not aligned exactly, but no message arrives before it was sent.
                    (at.max(sent), Fate::Delivered)
                }
                None if is_recorded(nodes, shifts, message.peer, sent) => (sent, Fate::Lost),
                // No recording would show its arrival, so its fate is unknown.
                None => continue,
            };
            all.push(Passed {
                replay: from,
                number,
                from: sender.node,
                to: message.peer,
                sent,
                at,
                fate,
            });
        }
    }
    sort_by_key(&mut all, |message| message.sent);
    all
}

/// Returns whether a node was recorded at a time and for a while after it.
fn is_recorded(nodes: &[Replayed], shifts: &[Shift], node: NodeId, at: i128) -> bool {
    let mut recorded = nodes.iter().zip(shifts);
    recorded.any(|(other, shift)| {
        let first = shift.common(other.first);
        let last = shift.common(other.last);
        other.node == node && first <= at && at + PATIENCE <= last
    })
}

/// Returns the times in which links delivered nothing, in order.
pub(super) fn bad_links(messages: &[Passed]) -> Vec<BadLink> {
    let mut links = VecMap::<(NodeId, NodeId), Vec<&Passed>>::new();
    for message in messages {
        let link = (message.from, message.to);
        links.get_or_default(link).push(message);
    }

    // A run is a sequence of messages that were all held or all in time, without a long pause.
    let is_same_run = |one: &&Passed, next: &&Passed| {
        one.is_held() == next.is_held() && next.sent - one.sent < UNKNOWN
    };
    let mut all = Vec::new();
    for (&(from, to), passed) in &links {
        let reverse = links.get(&(to, from)).map_or(&[][..], Vec::as_slice);
        let mut end = 0;
        for run in passed.chunk_by(is_same_run) {
            end += run.len();
            if !run[0].is_held() || run.len() < HELD_MIN {
                continue;
            }
            let since = run[0].sent;
            let until = end_of_failure(run, passed.get(end).copied());
            all.push(BadLink {
                from,
                to,
                since,
                until,
                held: run.len(),
                back: delivery(reverse, since, until),
            });
        }
    }
    sort_by_key(&mut all, |link| link.since);
    all
}

/// Returns when a link worked again after a run of held messages: the first arrival of one of them, or of the `next` message.
/// If there is none, it is the departure of the last held message.
fn end_of_failure(run: &[&Passed], next: Option<&Passed>) -> i128 {
    let last_sent = run[run.len() - 1].sent;
    let late = run
        .iter()
        .copied()
        .filter(|message| message.fate == Fate::Delivered);
    // A message after a long pause does not tell when the link recovered.
    let next = next.filter(|message| message.sent - last_sent < UNKNOWN);
    let first_arrival = late.chain(next).map(|message| message.at).min();
    first_arrival.unwrap_or(last_sent)
}

/// Counts the messages of one link that were sent from `since` to `until`. They are in the order of their departure.
fn delivery(messages: &[&Passed], since: i128, until: i128) -> Delivery {
    let first = messages.partition_point(|message| message.sent < since);
    let end = messages.partition_point(|message| message.sent <= until);
    let sent = &messages[first..end.max(first)];
    Delivery {
        sent: sent.len(),
        in_time: sent.iter().filter(|message| !message.is_held()).count(),
    }
}

/// Returns how many messages were on their way from one node to another while the receiver heard nothing, in the `silence`
/// before `until`. Returns `None` if none was sent or one arrived, because the link does not explain the silence then.
pub(super) fn held(
    messages: &[Passed],
    from: NodeId,
    to: NodeId,
    until: i128,
    silence: Span,
) -> Option<usize> {
    // The last message that arrived may seem later than it was, because clocks are not aligned exactly. So the first eighth
    // of the silence is left out.
    let since = until - i128::from(silence.0) * 7 / 8;
    let first = messages.partition_point(|message| message.sent < since);
    let sent = messages[first..].iter();
    let sent = sent.take_while(|message| message.sent < until);
    let mut sent = sent.filter(|message| message.from == from && message.to == to);
    let is_held = |message: &Passed| message.fate == Fate::Lost || message.at >= until;
    let held = sent.clone().count();
    (held > 0 && sent.all(is_held)).then_some(held)
}
