//! Keeps the verdict in the folder of a replica up to date.
//!
//! Invariant: a write that fails is repeated until the folder agrees with the replica. Otherwise a wrong state would serve
//! clients after a restart.

use raft_core::replica::{Replica, StateMachine};
use raft_core::{Span, Time};

use super::snapshots::Work;

/// The pause after a failed write. A host looks at a replica once more a second after its last job, so it must not be longer.
const RETRY_PAUSE: Span = Span::from_millis(1_000);

/// The verdict in the folder of a replica, once the queued work is done.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StoredVerdict {
    None,
    Wrong,
    /// A write has failed at this time.
    Unknown(Time),
}

impl StoredVerdict {
    pub(crate) const fn new(is_wrong: bool) -> Self {
        if is_wrong { Self::Wrong } else { Self::None }
    }

    /// Returns the work that makes the folder agree with a replica, if any is due.
    #[inline]
    pub(crate) fn follow<S: StateMachine>(
        &mut self,
        now: Time,
        replica: &Replica<S>,
    ) -> Option<Work<S::Image>> {
        let is_due = self.update(now, replica.is_wrong());
        is_due.then(|| Work::Verdict(replica.identity().member.store, replica.verdict()))
    }

    /// Returns whether a write is due, and counts it as done.
    #[inline]
    fn update(&mut self, now: Time, is_wrong: bool) -> bool {
        if matches!(*self, Self::Unknown(failed_at) if now < failed_at + RETRY_PAUSE) {
            return false;
        }
        let wanted = Self::new(is_wrong);
        core::mem::replace(self, wanted) != wanted
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Regression: after one failure, such as too many open files, the folder never got the verdict. After a restart of all
    /// members, the wrong state served clients.
    #[test]
    fn a_failed_write_is_repeated_after_a_pause() {
        for is_wrong in [true, false] {
            let mut stored = StoredVerdict::Unknown(Time(0));
            assert!(!stored.update(Time(1), is_wrong));
            let later = Time(0) + RETRY_PAUSE;
            assert!(stored.update(later, is_wrong));
            assert!(!stored.update(later, is_wrong));
        }
    }
}
