//! Alignment of the nodes' clocks by the messages that they exchanged.
//!
//! A message arrives after it was sent. So each message from one node to another bounds the difference of their clocks on
//! one side, and each reply on the other side. The fastest messages give the narrowest bounds.

use std::collections::BTreeMap;

use raft_core::record::Recording;
use raft_core::{Boot, NodeId, Time};

use super::replayed::{Message, Replayed};

/// The longest pause between two recordings of a process that are aligned together, in nanoseconds. Clocks drift apart: at
/// 100 ppm by 30 ms in these five minutes, which is still too little to make a message look late.
const PAUSE_MAX: u64 = 300_000_000_000;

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

fn once(messages: &[&Message], peer: NodeId) -> Once {
    let mut all = Once::new();
    for message in messages.iter().filter(|message| message.peer == peer) {
        let at = all.entry(message.key).or_insert(Some(message.at));
        if *at != Some(message.at) {
            *at = None;
        }
    }
    all
}

/// One run of a node, which has one clock, in a period without long pauses between its recordings. Each of them may have only
/// some of its messages.
struct Process<'a> {
    node: NodeId,
    boot: Boot,
    sent: Vec<&'a Message>,
    received: Vec<&'a Message>,
    /// The calendar time of its machine minus its own time, or 0 if that is unknown.
    calendar: i128,
}

impl Process<'_> {
    /// Returns whether a replay is of this process and this period.
    fn includes(&self, replay: &Replayed) -> bool {
        let own = span(self.sent.iter().chain(&self.received).copied());
        let other = span(replay.sent.iter().chain(&replay.received));
        let pause = match (own, other) {
            (Some((begin, end)), Some((other_begin, other_end))) => {
                begin.max(other_begin).saturating_sub(end.min(other_end))
            }
            _ => 0,
        };
        replay.is_of(self.node, self.boot) && pause <= PAUSE_MAX
    }
}

/// Returns the times of the first and the last message.
fn span<'a>(messages: impl Iterator<Item = &'a Message> + Clone) -> Option<(u64, u64)> {
    let times = messages.map(|message| message.at.0);
    times.clone().min().zip(times.max())
}

/// Returns the calendar time of a recording's machine minus the time of its node, or 0 if that is unknown.
pub(super) fn calendar_offset(recording: &Recording) -> i128 {
    let occasion = recording.occasion();
    if occasion.unix_nanos == 0 {
        return 0;
    }
    i128::from(occasion.unix_nanos) - i128::from(occasion.at.0)
}

/// Returns the shift of each replay, given their [calendar offsets](calendar_offset). The first one's clock is the reference.
pub(super) fn align(replays: &[Replayed], calendars: &[i128]) -> Vec<Shift> {
    let mut processes: Vec<Process<'_>> = Vec::new();
    let mut places = Vec::new();
    for (replay, calendar) in replays.iter().zip(calendars) {
        let is_same = |process: &Process<'_>| process.includes(replay);
        let place = processes.iter().position(is_same).unwrap_or_else(|| {
            processes.push(Process {
                node: replay.node,
                boot: replay.boot,
                sent: Vec::new(),
                received: Vec::new(),
                calendar: *calendar,
            });
            processes.len() - 1
        });
        processes[place].sent.extend(&replay.sent);
        processes[place].received.extend(&replay.received);
        places.push(place);
    }
    let shifts = align_processes(&processes);
    places.into_iter().map(|place| shifts[place]).collect()
}

/// Aligns each process over the chain of links with the least error (Dijkstra's algorithm). The direct link to the reference
/// may be the one that has delayed all messages.
fn align_processes(processes: &[Process<'_>]) -> Vec<Shift> {
    // The least error found so far for each process, with the shift that has it.
    let mut best: Vec<Option<(u64, Shift)>> = vec![None; processes.len()];
    let mut shifts = BTreeMap::new();
    let mut open: Vec<usize> = (0..processes.len()).collect();
    while let Some(&first) = open.first() {
        let reached = open.iter().filter_map(|&place| Some((place, best[place]?)));
        // A process that exchanged no messages with the aligned ones is placed by its calendar clock.
        let by_calendar = Shift {
            nanos: processes[first].calendar,
            error: (first == 0).then_some(0),
        };
        let (known, (distance, base)) = reached
            .min_by_key(|(_, (distance, _))| *distance)
            .unwrap_or((first, (0, by_calendar)));
        shifts.insert(known, base);
        open.retain(|place| *place != known);
        for &next in &open {
            let Some((offset, error)) = difference(&processes[known], &processes[next]) else {
                continue;
            };
            let distance = distance.saturating_add(error);
            if best[next].is_none_or(|(least, _)| distance < least) {
                let shift = Shift {
                    nanos: base.nanos - offset,
                    error: base.error.map(|_| distance),
                };
                best[next] = Some((distance, shift));
            }
        }
    }
    shifts.into_values().collect()
}

/// Returns the difference `next - known` of two clocks and its largest error, if messages went in both directions.
fn difference(known: &Process<'_>, next: &Process<'_>) -> Option<(i128, u64)> {
    let high = fastest(known, next)?;
    let low = -fastest(next, known)?;
    let error = u64::try_from((high - low).abs() / 2).unwrap_or(u64::MAX);
    Some(((high + low) / 2, error))
}

/// Returns the least difference between arrival and departure of the messages from one process to another.
fn fastest(from: &Process<'_>, to: &Process<'_>) -> Option<i128> {
    let sent = once(&from.sent, to.node);
    let received = once(&to.received, from.node);
    let both = received.iter().filter_map(|(key, arrived)| {
        let left = (*sent.get(key)?)?;
        Some(i128::from((*arrived)?.0) - i128::from(left.0))
    });
    both.min()
}

#[cfg(test)]
mod tests {
    use raft_core::{NodeId, Time};

    use super::{Message, Replayed, Shift, align};

    fn replays<const COUNT: usize>(nodes: [u64; COUNT]) -> [Replayed; COUNT] {
        nodes.map(|node| {
            let mut replay = Replayed::default();
            replay.node = NodeId(node);
            replay
        })
    }

    /// Adds a message and its reply, with their delays. The clock of node N is 1,000 N ahead of the true time.
    fn exchange(replays: &mut [Replayed], places: [usize; 2], at: u64, delays: [u64; 2]) {
        let [one, other] = places;
        for (from, to, sent, delay) in
            [(one, other, at, delays[0]), (other, one, at + 1, delays[1])]
        {
            let message = |at, own: NodeId, peer| Message {
                at: Time(at + 1_000 * own.0),
                key: sent,
                peer,
                name: "",
                text: String::new(),
            };
            let sender = replays[from].node;
            let receiver = replays[to].node;
            replays[from].sent.push(message(sent, sender, receiver));
            let arrival = message(sent + delay, receiver, sender);
            replays[to].received.push(arrival);
        }
    }

    fn shift(nanos: i128, error: u64) -> Shift {
        let error = Some(error);
        Shift { nanos, error }
    }

    /// A server saves a recording at an incident, and an operator saves another one. Each was aligned by its own messages, one
    /// of them 221 ms off. The summary then blamed a healthy link, and missed the cause of three changes of leader.
    #[test]
    fn the_recordings_of_one_process_have_one_clock() {
        let mut replays = replays([1, 2, 2]);
        exchange(&mut replays, [0, 1], 10, [400, 2]);
        exchange(&mut replays, [0, 2], 20, [2, 2]);
        let expected = [shift(0, 0), shift(-1_000, 2), shift(-1_000, 2)];
        assert_eq!(align(&replays, &[0; 3]), expected);
    }

    /// With one shift for both periods, a healthy link seemed to delay its messages by 144 ms.
    #[test]
    fn recordings_that_are_hours_apart_are_aligned_apart() {
        let four_hours = 4 * 3_600 * 1_000_000_000;
        let drift = 288_000_000;
        let mut replays = replays([1, 2, 1, 2]);
        exchange(&mut replays, [0, 1], 10, [2, 2]);
        exchange(&mut replays, [2, 3], four_hours, [2, 2]);
        replays[3].sent[0].at.0 += drift;
        replays[3].received[0].at.0 += drift;
        let shifts = align(&replays, &[0; 4]);
        for (from, to) in [(0, 1), (1, 0), (2, 3), (3, 2)] {
            let left = shifts[from].common(replays[from].sent[0].at);
            let arrived = shifts[to].common(replays[to].received[0].at);
            assert_eq!(arrived - left, 2);
        }
    }

    #[test]
    fn a_slow_link_does_not_align_a_node_that_has_fast_ones() {
        let mut replays = replays([1, 2, 3]);
        exchange(&mut replays, [0, 1], 10, [400, 2]);
        exchange(&mut replays, [0, 2], 20, [2, 2]);
        exchange(&mut replays, [2, 1], 30, [3, 3]);
        let expected = [shift(0, 0), shift(-1_000, 5), shift(-2_000, 2)];
        assert_eq!(align(&replays, &[0; 3]), expected);
    }

    #[test]
    fn nodes_without_messages_to_the_first_are_placed_by_a_calendar() {
        let mut replays = replays([1, 2, 3]);
        exchange(&mut replays, [1, 2], 10, [2, 2]);
        let shifts = align(&replays, &[5, 7_000, 9]);
        let unaligned = |nanos| Shift { nanos, error: None };
        assert_eq!(shifts, [shift(5, 0), unaligned(7_000), unaligned(6_000)]);
    }
}
