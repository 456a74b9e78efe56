//! Alignment of the nodes' clocks by the messages that they exchanged.
//!
//! A message arrives after it was sent. So each message from one node to another bounds the difference of their clocks on
//! one side, and each reply on the other side. The fastest messages give the narrowest bounds.

use raft_core::collections::IdMap;
use raft_core::record::Recording;
use raft_core::{NodeId, Time};

use super::replayed::{Message, Replayed};

/// Two clocks drift apart by at most one part in this many (100 ppm), which is the usual tolerance of a quartz.
const DRIFT_DIVISOR: u64 = 10_000;

/// The place of a node's clock on the common time line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Shift {
    /// Common time minus local time, in nanoseconds.
    pub(super) nanos: i128,
    /// The largest error, or `None` if only the calendar clocks of the machines are known.
    pub(super) error: Option<u64>,
}

impl Shift {
    /// Converts a time of the node's clock to the common time line.
    pub(super) fn common(self, at: Time) -> i128 {
        i128::from(at.0) + self.nanos
    }
}

/// A way to align a replay with one that is aligned already.
#[derive(Clone, Copy)]
struct Candidate {
    /// The error of this step alone, by which candidates are compared.
    step_error: u64,
    shift: Shift,
}

/// The difference of two clocks, in nanoseconds.
struct Difference {
    offset: i128,
    /// The largest error of the offset.
    error: u64,
}

/// Messages by their key: the time, or `None` if there were several.
type Once = IdMap<u64, Option<Time>>;

/// Returns the times of the messages to or from a peer. A message that was repeated has none, because it is not known which
/// departure belongs to which arrival.
fn once(messages: &[Message], peer: NodeId) -> Once {
    let mut all = Once::new();
    for message in messages.iter().filter(|message| message.peer == peer) {
        let at = all.get_or_insert_with(message.key, || Some(message.at));
        if *at != Some(message.at) {
            *at = None;
        }
    }
    all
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
///
/// Each step adds the replay that can be aligned most exactly with an aligned one (Prim's algorithm). The direct link to the
/// reference may be the one that has delayed all messages.
pub(super) fn align(replays: &[Replayed], calendars: &[i128]) -> Vec<Shift> {
    // The best candidate found so far for each replay.
    let mut best: Vec<Option<Candidate>> = vec![None; replays.len()];
    let mut shifts = IdMap::new();
    let mut open: Vec<usize> = (0..replays.len()).collect();
    while let Some(&first) = open.first() {
        let reached = open.iter().filter_map(|&place| Some((place, best[place]?)));
        let (known, base) = match reached.min_by_key(|(_, candidate)| candidate.step_error) {
            Some((place, candidate)) => (place, candidate.shift),
            // A process that exchanged no messages with the aligned ones is placed by its calendar clock.
            None => {
                let is_reference = first == 0;
                let by_calendar = Shift {
                    nanos: calendars[first],
                    error: is_reference.then_some(0),
                };
                (first, by_calendar)
            }
        };
        shifts.insert(known, base);
        open.retain(|place| *place != known);

        for &next in &open {
            let Some(Difference { offset, error }) = difference(&replays[known], &replays[next])
            else {
                continue;
            };
            if best[next].is_none_or(|candidate| error < candidate.step_error) {
                let shift = Shift {
                    nanos: base.nanos - offset,
                    error: base.error.map(|before| before.saturating_add(error)),
                };
                best[next] = Some(Candidate {
                    step_error: error,
                    shift,
                });
            }
        }
    }
    shifts.into_values().collect()
}

/// Returns the difference `next - known` of two clocks and its largest error, if they are of one process or messages went in
/// both directions.
fn difference(known: &Replayed, next: &Replayed) -> Option<Difference> {
    if next.is_of(known.node, known.boot) {
        // It is the same clock, but it drifts against the others in the pause between the recordings.
        let later_begin = known.first.max(next.first);
        let earlier_end = known.last.min(next.last);
        let pause = later_begin.0.saturating_sub(earlier_end.0);
        return Some(Difference {
            offset: 0,
            error: pause / DRIFT_DIVISOR,
        });
    }

    // Each direction bounds the difference on one side. The middle is off by at most half of the distance.
    let high = fastest(known, next)?;
    let low = -fastest(next, known)?;
    let error = u64::try_from((high - low).abs() / 2).unwrap_or(u64::MAX);
    Some(Difference {
        offset: (high + low) / 2,
        error,
    })
}

/// Returns the least difference between arrival and departure of the messages from one replay to another.
fn fastest(from: &Replayed, to: &Replayed) -> Option<i128> {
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

    const MINUTE: u64 = 60_000_000_000;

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
        for place in places {
            let replay = &mut replays[place];
            replay.first = replay.sent[0].at;
            replay.last = Time(at + 1_000 * replay.node.0);
        }
    }

    /// Returns the time that the first message of a replay seems to have taken to another one.
    fn delay(replays: &[Replayed], shifts: &[Shift], from: usize, to: usize) -> i128 {
        shifts[to].common(replays[to].received[0].at)
            - shifts[from].common(replays[from].sent[0].at)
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

    /// With one shift for all recordings of a process, a healthy link seemed to delay its messages by 144 ms.
    #[test]
    fn clocks_that_drift_between_recordings_make_no_message_late() {
        for pause in [4 * MINUTE, 240 * MINUTE] {
            let mut replays = replays([1, 2, 1, 2, 1, 2]);
            for round in 0..3 {
                let at = 10 + round as u64 * pause;
                let drifting = 2 * round + 1;
                exchange(&mut replays, [2 * round, drifting], at, [2, 2]);
                replays[drifting].sent[0].at.0 += at / 50_000;
                replays[drifting].received[0].at.0 += at / 50_000;
            }
            let shifts = align(&replays, &[0; 6]);
            for from in [0, 2, 4] {
                assert_eq!(delay(&replays, &shifts, from, from + 1), 2);
            }
        }
    }

    #[test]
    fn an_earlier_recording_aligns_a_node_whose_link_has_become_slow_or_dead() {
        let mut replays = replays([1, 2, 1, 2]);
        let calendars = [0, 300_000_000, -1_000_000_000, 300_000_000];
        exchange(&mut replays, [0, 1], 10, [2, 2]);
        exchange(&mut replays, [2, 3], 6 * MINUTE, [2, 400_000_000]);
        assert_eq!(delay(&replays, &align(&replays, &calendars), 2, 3), 2);

        replays[2].received.clear();
        let shifts = align(&replays, &calendars);
        assert_eq!(delay(&replays, &shifts, 2, 3), 2);
        assert_eq!(shifts[2].nanos, shifts[0].nanos);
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
