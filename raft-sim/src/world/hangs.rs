//! Parts of a machine that hang while the others go on.

use raft_core::{GroupId, Time};

use super::event_loop::{What, Work};

/// The time until which each part of a machine completes no work.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Hangs {
    pub(crate) log: Time,
    pub(crate) snapshots: Time,
    pub(crate) calls: Time,
    /// The first group whose calls go on, if there is one.
    pub(crate) first_spared: Option<GroupId>,
    /// One group whose calls wait, apart from `calls`.
    pub(crate) group_calls: Option<(GroupId, Time)>,
    /// The number of events that have had to wait, also for a pause of the whole process.
    pub(crate) postponed: u64,
}

impl Hangs {
    /// Returns the earliest time of an event.
    pub(super) fn end_for(&self, what: What) -> Time {
        let is_spared = |group| self.first_spared.is_some_and(|first| group >= first);
        match what {
            What::SharedLog(..) | What::Process(.., Work::Lane | Work::Retry) => self.log,
            What::Process(.., Work::Snapshots) => self.snapshots,
            What::Process(group, .., Work::Call) if !is_spared(group) => match self.group_calls {
                Some((busy, until)) if busy == group => self.calls.max(until),
                Some(_) | None => self.calls,
            },
            What::Process(..)
            | What::Arrive { .. }
            | What::Deliver(_)
            | What::Letter(..)
            | What::Tick(_) => Time(0),
        }
    }
}
