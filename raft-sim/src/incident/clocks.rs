//! Alignment of the nodes' clocks by the messages that they exchanged.
//!
//! A message arrives after it was sent. So each message from one node to another bounds the difference of their clocks on
//! one side, and each reply on the other side. The fastest messages give the narrowest bounds.

use std::collections::BTreeMap;

use raft_core::Time;
use raft_core::record::Recording;

use super::replayed::{Message, Replayed};

/// The place of a node's clock on the common time line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Shift {
    /// Common time minus local time, in nanoseconds.
    pub(super) nanos: i128,
    /// The largest error, or `None` if only the calendar clocks of the machines are known.
    pub(super) error: Option<u64>,
}

impl Shift {
    pub(super) fn common(self, at: Time) -> i128 {
        i128::from(at.0) + self.nanos
    }
}

/// Messages by their key: the time, or `None` if there were several.
type Once = BTreeMap<u64, Option<Time>>;

fn once<'a>(messages: impl Iterator<Item = &'a Message>) -> Once {
    let mut all = Once::new();
    for message in messages {
        let at = all.entry(message.key).or_insert(Some(message.at));
        if *at != Some(message.at) {
            *at = None;
        }
    }
    all
}

/// Returns the least difference between arrival and departure of the messages from one node to another.
fn fastest(from: &Replayed, to: &Replayed) -> Option<i128> {
    let sent = once(from.sent.iter().filter(|sent| sent.peer == to.node));
    let received = to.received.iter().filter(|got| got.peer == from.node);
    let received = once(received);
    let both = received.iter().filter_map(|(key, arrived)| {
        let left = (*sent.get(key)?)?;
        Some(i128::from((*arrived)?.0) - i128::from(left.0))
    });
    both.min()
}

/// Returns the shift of each node. The first node's clock is the reference.
pub(super) fn align(nodes: &[Replayed], recordings: &[Recording]) -> Vec<Shift> {
    let calendar = |recording: &Recording| {
        let unix = recording.occasion().unix_nanos;
        let known = i128::from(unix) - i128::from(recording.occasion().at.0);
        if unix == 0 { 0 } else { known }
    };
    let mut shifts: Vec<Option<Shift>> = vec![None; nodes.len()];
    for start in 0..nodes.len() {
        if shifts[start].is_some() {
            continue;
        }
        // Nodes that exchanged no messages with earlier ones are placed by their calendar clocks.
        shifts[start] = Some(Shift {
            nanos: calendar(&recordings[start]),
            error: (start == 0).then_some(0),
        });
        let mut reached = vec![start];
        while let Some(known) = reached.pop() {
            for next in 0..nodes.len() {
                if shifts[next].is_none()
                    && let Some(base) = shifts[known]
                    && let Some(shift) = beside(&nodes[known], base, &nodes[next])
                {
                    shifts[next] = Some(shift);
                    reached.push(next);
                }
            }
        }
    }
    shifts.into_iter().flatten().collect()
}

/// Returns the shift of `next`, given that of a node with which it exchanged messages.
fn beside(known: &Replayed, base: Shift, next: &Replayed) -> Option<Shift> {
    if next.is_of(known.node, known.boot) {
        return Some(base);
    }
    // The difference `next - known` of the clocks lies between these bounds.
    let (high, low) = (fastest(known, next)?, -fastest(next, known)?);
    let error = u64::try_from((high - low).abs() / 2).unwrap_or(u64::MAX);
    Some(Shift {
        nanos: base.nanos - (high + low) / 2,
        error: base.error.map(|before| before.saturating_add(error)),
    })
}
