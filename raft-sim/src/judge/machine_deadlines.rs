//! Checks of `next_deadline`: a deadline that has passed moves, and none is lost.

use raft_core::{Index, Span};

use super::invariant::Invariant;
use super::machine_images::restore;
use super::machines::{Kind, MachineCheck};
use super::requests::Checked;
use crate::workload::machine::{Machine, image_bytes};

/// The most calls of `elapsed` that a machine may need for one deadline: one for each earlier entry, within these bounds. After
/// that a leader slows the calls down, and a run would end before there are many more.
const OVERDUE_CALLS_MIN: u64 = 128;
const OVERDUE_CALLS_MAX: u64 = 1_000;
/// The entries with new deadlines that are remembered until their clients have the replies.
const SETTERS_KEPT: usize = 64;

impl<S: Machine> MachineCheck<S> {
    /// Returns when a leader with either program would tell the time next.
    pub(crate) fn next_deadline(&self) -> Option<Span> {
        // Only the original is checked for a deadline that stays due, and only until the checks stop.
        let old = self
            .old()
            .and_then(S::next_deadline)
            .filter(|deadline| *deadline > self.clock);
        let deadlines = self.original().next_deadline().into_iter().chain(old);
        deadlines.min().filter(|_| !self.is_stopped)
    }

    /// Returns the times for which the machine has set deadlines, such as the lengths of its leases, the longest first.
    pub(crate) fn deadline_distances(&self) -> Vec<Span> {
        let mut distances = Vec::from_iter(self.deadline_distances.values().copied());
        distances.reverse();
        distances
    }

    /// Whether a recent entry has set a deadline, or moved the next one.
    pub(crate) fn has_set_deadline(&self, index: Index) -> bool {
        self.deadline_setters.contains(&index)
    }

    pub(super) fn note_deadline(&mut self, deadline: Option<Span>) {
        if std::mem::replace(&mut self.deadline, deadline) != deadline && deadline.is_some() {
            self.deadline_setters.push_front(self.last.index);
            self.deadline_setters.truncate(SETTERS_KEPT);
        }
        let distance = deadline.map_or(0, |deadline| deadline.0.saturating_sub(self.clock.0));
        if let Some(magnitude) = distance.checked_ilog2() {
            let longest = self.deadline_distances.get_or_default(magnitude);
            *longest = Span(distance).max(*longest);
        }
    }

    /// Checks that `elapsed` moves a deadline that has passed. Otherwise the leader appends entries without end.
    pub(super) fn check_overdue(&mut self) -> Checked {
        let deadline = self.original().next_deadline();
        let due = deadline.filter(|deadline| *deadline <= self.clock);
        let (before, calls) = self.overdue;
        self.overdue = (due, if due == before { calls + 1 } else { 0 });
        let calls = self.overdue.1;
        let entries = self.last.index.0.saturating_sub(calls);
        if due.is_none() || calls < entries.clamp(OVERDUE_CALLS_MIN, OVERDUE_CALLS_MAX) {
            return Ok(());
        }
        let text = format!(
            "`next_deadline` still returns {due:?} after {calls} calls of `elapsed` with that time or a later one"
        );
        Err((Invariant::Own, text + &self.states(Kind::Original)))
    }

    /// Checks that a restored or reopened machine does not miss a deadline. A later one than the original's is no proof, because that
    /// may be out of date. It is a proof if a call of `elapsed` without any passing of time brings the earlier one back.
    pub(super) fn check_deadline(&self, kind: Kind, restored: &S) -> Checked {
        let deadline = |machine: &S| machine.next_deadline().unwrap_or(Span(u64::MAX));
        if deadline(restored) <= deadline(self.original()).max(self.clock) {
            return Ok(());
        }
        let image = image_bytes(&self.original().image());
        let mut probe = self.hooks.fresh();
        let agreed = self.agreed_version();
        let _ = restore(&mut probe, &image, self.last, &self.members, agreed);
        probe.elapsed(self.last, self.clock);
        if deadline(&probe) >= deadline(restored) {
            return Ok(());
        }
        let found = restored.next_deadline();
        let expected = self.original().next_deadline();
        let finding =
            format!("returns {found:?} from `next_deadline`, and the original {expected:?}");
        Err(self.blame(kind, &finding))
    }
}
