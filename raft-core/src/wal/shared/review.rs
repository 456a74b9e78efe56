//! The decision after errors that leave the log intact: try again, give a record up, or stop the host.
//!
//! Read first: "Errors of the disk" in `docs/shared-log-format.md`.
//!
//! A round is one `sync` and one `maintain`. A record that is *given up* counts as damaged, because the medium does not return it.
//! A full disk is not among these errors: replicas wait for space without a timeout. They also wait for
//! the end of a shortage of descriptors.
//!
//! Invariant: no task waits for longer than [`RETRY_TIMEOUT`] for an operation that fails otherwise.

use alloc::vec::Vec;

use crate::primitives::{GroupId, Span, Time};
use crate::wal::disk::{Disk, DiskError};

use super::{SharedEvent, SharedWal};

/// The pause after a round with an error. Its cause, such as a lack of descriptors, needs time to pass.
const RETRY_PAUSE: Span = Span::from_millis(50);
/// How long tasks wait for an operation that keeps failing. Then the host stops and names the error, rather than hang.
const RETRY_TIMEOUT: Span = Span::from_millis(9_000);

/// The result of [`SharedWal::review`] for a host that goes on.
#[derive(Debug)]
#[non_exhaustive]
pub struct SharedReview {
    /// After an error, the pause before the next round, whether or not the log has work. A new task may end it.
    pub retry_after: Option<Span>,
    /// The first error of a series, for the operator.
    pub new_error: Option<DiskError>,
    /// The groups with records that now count as damaged, and the cause, for the operator.
    pub unreadable: Vec<(GroupId, DiskError)>,
}

/// The errors of the latest round.
#[derive(Debug, Default)]
pub(super) struct Errors {
    /// The error of the last [`SharedWal::sync`].
    pub(super) of_sync: Option<DiskError>,
    /// The error of the last [`SharedWal::maintain`].
    pub(super) of_maintenance: Option<DiskError>,
    /// Set while every round fails: the time since which tasks have waited without progress.
    since: Option<Time>,
}

impl<D: Disk> SharedWal<D> {
    /// Decides how to go on after the errors of [`SharedWal::sync`] and [`SharedWal::maintain`]. Call it after each round
    /// of both, whatever they have returned. A driver that stops at the first error does not need it.
    ///
    /// A record that [stays unreadable](Disk::is_unreadable) for two seconds counts as damaged, which concerns only its
    /// replica. No other error discards anything.
    ///
    /// # Errors
    ///
    /// The cause for which the host has to stop: the log has failed, or tasks wait for an operation that has failed for
    /// nine seconds, and not for a [shortage](Disk::is_shortage).
    pub fn review(&mut self, now: Time) -> Result<SharedReview, DiskError> {
        self.files.check_failed()?;
        let affected = self.files.unreadable.end_round(now);

        // The state machine has usually applied the unreadable entries, so its snapshot can still replace them.
        for group in affected.new {
            if let Some(store) = self.stores.get(group) {
                self.notices
                    .push(SharedEvent::MakeRoom(store.id(self.head.boot)));
            }
        }
        let mut review = SharedReview {
            retry_after: None,
            new_error: None,
            unreadable: affected.given_up,
        };

        let of_sync = self.errors.of_sync.take();
        let of_maintenance = self.errors.of_maintenance.take();
        // A failing sync always holds up tasks. Failing maintenance does only if tasks wait for cleaning or for the next segment.
        let do_tasks_wait =
            of_sync.is_some() || !self.tasks.is_empty() || self.files.is_closed_to_commands();
        let Some(error) = of_sync.or(of_maintenance) else {
            self.errors.since = None;
            return Ok(review);
        };

        // Passing a bad area is progress, however large it is.
        let has_progressed = !review.unreadable.is_empty();
        let is_shortage = self.files.is_shortage(&error);
        match self.errors.since {
            // The first error of a series.
            None => {
                self.errors.since = Some(now);
                review.new_error = Some(error);
            }
            // The timeout counts only the time in which tasks wait in vain.
            Some(_) if !do_tasks_wait || has_progressed || is_shortage => {
                self.errors.since = Some(now)
            }
            Some(since) if now >= since + RETRY_TIMEOUT => return Err(error),
            Some(_) => {}
        }

        // A round that gives records up makes progress, so it follows at once.
        let pause = if self.files.unreadable.is_giving_up() {
            Span(0)
        } else {
            RETRY_PAUSE
        };
        review.retry_after = Some(pause);
        Ok(review)
    }
}
