//! The state machines of a host whose calls keep taking long, as warnings for operators.
//!
//! A call counts from the moment at which it is due, so it includes the wait for a thread of the
//! pool. Many slow state machines therefore slow the quick ones down, and the cause tells them
//! apart.
//!
//! Invariant: only groups with a series of slow calls have a record, and it ends with the group.

use raft_core::collections::IdMap;
use raft_core::{GroupId, Span, Time};
use tracing::warn;

/// The slow calls of one series that make a warning.
const CALLS_MIN: u8 = 3;
/// How long a warning lasts after the last slow call, and the interval between lines in the log.
const MEMORY: Span = Span::from_millis(10_000);

/// One call of a state machine, which has ended.
#[derive(Clone, Copy, Debug)]
pub(super) struct EndedCall {
    /// The time since it was due.
    pub(super) waited: Span,
    /// The part of that time in which it ran.
    pub(super) took: Span,
}

/// The groups with a series of slow calls.
#[derive(Debug, Default)]
pub(super) struct SlowMachines {
    groups: IdMap<GroupId, SlowCalls>,
    /// No line is logged before this time.
    quiet_until: Time,
}

#[derive(Clone, Copy, Debug)]
struct SlowCalls {
    count: u8,
    last: EndedCall,
    ended: Time,
}

impl SlowCalls {
    /// Returns the cause, while these calls make a warning.
    fn cause(&self, now: Time) -> Option<&'static str> {
        let cause = if self.last.took.0 >= self.last.waited.0 / 2 {
            "its calls take longer than a heartbeat interval"
        } else {
            "its calls wait for a thread, because the state machines of many groups are slow"
        };
        (self.count >= CALLS_MIN && now < self.ended + MEMORY).then_some(cause)
    }
}

impl SlowMachines {
    /// Records a call. It is slow from `limit` on.
    pub(super) fn note(&mut self, group: GroupId, call: EndedCall, limit: Span, now: Time) {
        if call.waited < limit {
            // Quick calls, such as those of sessions, come between the slow ones. They end the
            // series only after a quiet time as long as its last call.
            let is_over = |calls: &SlowCalls| now >= calls.ended + calls.last.waited;
            if self.groups.get(&group).is_some_and(is_over) {
                self.forget(group);
            }
            return;
        }
        let earlier = self.groups.get(&group).map_or(0, |calls| calls.count);
        let calls = SlowCalls {
            count: earlier.saturating_add(1),
            last: call,
            ended: now,
        };
        self.groups.insert(group, calls);

        if let Some(cause) = calls.cause(now)
            && now >= self.quiet_until
        {
            self.quiet_until = now + MEMORY;
            let slow = self.groups.values().filter_map(|calls| calls.cause(now));
            warn!(
                groups = slow.count(),
                "the state machine of group {group} answers slowly: {cause}; the last call took {} ms in all",
                call.waited.0 / 1_000_000
            );
        }
    }

    pub(super) fn forget(&mut self, group: GroupId) {
        self.groups.remove(&group);
    }

    /// Returns why the state machine of a group answers slowly, if it does.
    pub(super) fn cause(&self, group: GroupId, now: Time) -> Option<&'static str> {
        self.groups.get(&group)?.cause(now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GROUP: GroupId = GroupId(7);

    /// Returns the cause at some time after consecutive calls, which have waited and run for so many
    /// milliseconds.
    fn cause_after(calls: &[(u64, u64)], pause: Span) -> Option<&'static str> {
        let mut machines = SlowMachines::default();
        let mut now = Time(0);
        for (waited, took) in calls {
            let call = EndedCall {
                waited: Span::from_millis(*waited),
                took: Span::from_millis(*took),
            };
            now = now + call.waited;
            machines.note(GROUP, call, Span::from_millis(50), now);
        }
        machines.cause(GROUP, now + pause)
    }

    #[test]
    fn only_a_recent_series_of_slow_calls_makes_a_warning() {
        let slow = (60, 60);
        let quick = (30, 30);
        assert!(cause_after(&[slow, quick, slow, quick, slow], Span(0)).is_some());
        assert_eq!(cause_after(&[slow; 3], MEMORY), None);
        assert_eq!(
            cause_after(&[slow, slow, quick, quick, slow], Span(0)),
            None
        );
    }

    #[test]
    fn a_quick_state_machine_that_waits_for_a_thread_is_not_blamed() {
        let cause = cause_after(&[(60, 1); 3], Span(0));
        assert!(cause.is_some_and(|cause| cause.contains("wait for a thread")));
    }
}
